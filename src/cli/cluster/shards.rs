//! `nearstate shards`: adds shards to a running cluster, and shows how far that is.

use crate::cli::CommandResult;
use crate::cli::node_query::NodeQuery;
use crate::cli::text_table::counted;
use crate::node_request::{AskError, question};
use clap::Args;
use nearstate_nf_node::config::address_plan::AddressPlan;
use nearstate_placement::Map;
use nearstate_placement::presence::{Answer, Question};
use serde_json::json;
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
    query: NodeQuery,
}

/// What is left to do until the cluster has all wanted shards.
struct Progress {
    shards: u16,
    wanted: u16,
    to_restart: Vec<String>,
    moves: usize,
}

/// Runs the command.
pub(in crate::cli) fn run(args: &ShardsArgs) -> CommandResult {
    let ShardsArgs { wanted, query } = args;
    if let Some(wanted) = *wanted {
        question(&query.cluster, &query.node, &Question::SetShards { wanted })?;
    }
    let (_, map) = query.map()?;
    let progress = Progress::read(query, &map, *wanted)?;
    if query.json {
        let Progress { shards, wanted, to_restart, moves } = &progress;
        let all = json!({
            "shards": shards, "wanted": wanted, "to_restart": to_restart, "slots_to_move": moves,
        });
        println!("{all:#}");
    } else {
        println!("{}", progress.describe());
    }
    Ok(ExitCode::SUCCESS)
}

impl Progress {
    /// `ordered` is the number that the cluster has just accepted. The asked node may not know it
    /// yet.
    fn read(query: &NodeQuery, map: &Map, ordered: Option<u16>) -> Result<Self, AskError> {
        let ask = |asked| question(&query.cluster, &query.node, &asked);
        let (shards, moves) = (map.flow_shards(), map.moves.len());
        let plan = match ask(Question::Settings { newer_than: (0, 0), wait_ms: 0 })?.1 {
            Answer::Settings(settings) => AddressPlan::from_text(&settings.address_plan),
            _ => Ok(AddressPlan::default()),
        };
        let planned = plan.unwrap_or_default().wanted_shards as u16;
        let wanted = ordered.unwrap_or(planned).max(shards);
        let members = match ask(Question::Levels {})? {
            (_, Answer::Levels { members, .. }) => members,
            (address, _) => return Err(AskError::Unexpected { address }),
        };
        let lack_tables = members.into_iter().filter(|member| member.tables < wanted);
        let to_restart = lack_tables.map(|member| member.member).collect();
        Ok(Self { shards, wanted, to_restart, moves })
    }

    fn describe(&self) -> String {
        let has = format!("the cluster has {}", counted(self.shards.into(), "shard"));
        if !self.to_restart.is_empty() {
            let nodes = self.to_restart.join(", ");
            return format!(
                "{has}, and gets {} once these nodes have been restarted, one after the other: \
                 {nodes}",
                self.wanted
            );
        }
        if self.shards < self.wanted {
            return format!("{has}, and gets {} in a moment", self.wanted);
        }
        if self.moves > 0 {
            return format!("{has}, and {} still to move", counted(self.moves, "slot"));
        }
        has
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_says_what_is_left_to_do() {
        let progress = |shards, nodes: &[&str], moves| {
            let to_restart = nodes.iter().map(ToString::to_string).collect();
            Progress { shards, wanted: 4, to_restart, moves }.describe()
        };
        let first = progress(2, &["n1 (id 1)", "n2 (id 2)"], 0);
        assert!(first.ends_with("one after the other: n1 (id 1), n2 (id 2)"), "{first}");
        assert_eq!(progress(2, &[], 0), "the cluster has 2 shards, and gets 4 in a moment");
        assert_eq!(progress(4, &[], 1), "the cluster has 4 shards, and 1 slot still to move");
        assert_eq!(progress(4, &[], 0), "the cluster has 4 shards");
    }
}
