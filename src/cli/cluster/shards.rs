//! `nearstate shards`: adds shards to a running cluster, and shows how far that is.

use super::Query;
use crate::cli::CommandResult;
use clap::Args;
use nearstate_control::ShardsReport;
use nearstate_text::counted;
use std::process::ExitCode;

/// The options of `nearstate shards`.
#[derive(Debug, Args)]
#[command(after_help = "More shards let more nodes own flows, and more threads commit them. A \
    node reserves the tables of all shards when it starts. So after the order, restart one node \
    after the other, each once `nearstate status` shows all replicas again. The cluster then adds \
    the shards and moves slots to them, while packets flow. Without COUNT, the command shows what \
    is left to do. A running cluster cannot get fewer shards.")]
pub(in crate::cli) struct ShardsArgs {
    /// New number of shards
    #[arg(value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    wanted: Option<u16>,
    #[command(flatten)]
    query: Query,
}

/// Runs the command.
pub(in crate::cli) async fn run(ShardsArgs { wanted, query }: &ShardsArgs) -> CommandResult {
    let client = query.client()?;
    let report = match wanted {
        Some(wanted) => client.add_shards(*wanted).await?,
        None => client.shards().await?,
    };
    query.print(&report, |report| println!("{}", describe(report)));
    Ok(ExitCode::SUCCESS)
}

fn describe(report: &ShardsReport) -> String {
    let ShardsReport { shards, wanted, to_restart, slots_to_move, .. } = report;
    let has = format!("the cluster has {}", counted((*shards).into(), "shard"));
    if !to_restart.is_empty() {
        let nodes = to_restart.join(", ");
        format!(
            "{has}, and gets {wanted} once these nodes have been restarted, one after the other: \
             {nodes}"
        )
    } else if shards < wanted {
        format!("{has}, and gets {wanted} in a moment")
    } else if *slots_to_move > 0 {
        format!("{has}, and {} still to move", counted(*slots_to_move, "slot"))
    } else {
        has
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_says_what_is_left_to_do() {
        let progress = |shards, nodes: &[&str], moves| {
            let mut report = ShardsReport::default();
            report.shards = shards;
            report.wanted = 4;
            report.to_restart = nodes.iter().map(ToString::to_string).collect();
            report.slots_to_move = moves;
            describe(&report)
        };
        let first = progress(2, &["n1 (id 1)", "n2 (id 2)"], 0);
        assert!(first.ends_with("one after the other: n1 (id 1), n2 (id 2)"), "{first}");
        assert_eq!(progress(2, &[], 0), "the cluster has 2 shards, and gets 4 in a moment");
        assert_eq!(progress(4, &[], 1), "the cluster has 4 shards, and 1 slot still to move");
        assert_eq!(progress(4, &[], 0), "the cluster has 4 shards");
    }
}
