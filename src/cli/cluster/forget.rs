//! `nearstate forget`: continues without nodes that are lost for good, also in shards that lost
//! their majority.

use crate::cli::CommandResult;
use crate::cli::report_text::success_if;
use crate::cli::target::TargetOptions;
use clap::Args;
use nearstate_control::LastReplica;
use std::process::ExitCode;

/// The options of `nearstate forget`.
#[derive(Debug, Args)]
#[command(after_help = "Use this if `nearstate status` shows shards without a majority, and the \
    missing nodes have lost their memory or disk. Each such shard continues with the state of one \
    remaining replica. State that only the lost nodes had is gone, mostly their last moments. Name \
    all lost nodes at once, and make sure that none of them still runs behind a broken network: \
    it would continue to serve its flows. Before you restart a lost node that has a disk, delete \
    its files (`*.disk`). Exit code 1 if a shard has no replica left.")]
pub(in crate::cli) struct ForgetArgs {
    #[command(flatten)]
    target: TargetOptions,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Names of the lost nodes
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &ForgetArgs) -> CommandResult {
    let client = args.target.client()?;
    let plan = client.plan_forget(&args.names).await?;
    for LastReplica { shard, node, .. } in &plan.last_replicas {
        println!("{shard} goes on with what {node} has");
    }
    for shard in &plan.lost_shards {
        println!("{shard} is lost: no replica is left. Form a new cluster to serve its flows");
    }
    if args.dry_run {
        println!("nothing was done");
        return Ok(ExitCode::SUCCESS);
    }
    client.forget(&plan, |member| println!("{} is forgotten", member.label())).await?;
    Ok(success_if(plan.lost_shards.is_empty()))
}
