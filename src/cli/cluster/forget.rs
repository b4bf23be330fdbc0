//! `nearstate forget`: continues without nodes that are lost for good, also in shards that lost
//! their majority.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::report_text::success_if;
use clap::Args;
use nearstate_control::{ForgetPlan, LastReplica};
use nearstate_placement::Member;
use serde::Serialize;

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
    query: Query,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Names of the lost nodes
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
}

/// The output of `--json`.
#[derive(Serialize)]
struct ForgetReport<'a> {
    #[serde(flatten)]
    plan: &'a ForgetPlan,
    /// Names and ids of the nodes that the command gives up.
    nodes: Vec<String>,
    /// Whether the plan was carried out.
    applied: bool,
}

/// Runs the command.
pub(in crate::cli) async fn run(
    ForgetArgs { query, dry_run, names }: &ForgetArgs,
) -> CommandResult {
    let client = query.client()?;
    let plan = client.plan_forget(names).await?;
    let nodes: Vec<String> = plan.to_give_up().iter().map(Member::label).collect();
    for LastReplica { shard, node, .. } in &plan.last_replicas {
        query.print_progress(&format!("{shard} goes on with what {node} has"));
    }
    for shard in &plan.lost_shards {
        query.print_progress(&format!(
            "{shard} is lost: no replica is left. Form a new cluster to serve its flows"
        ));
    }
    if plan.last_replicas.is_empty() && plan.lost_shards.is_empty() {
        query.print_progress("every shard keeps its majority, so no state is lost");
    }
    if nodes.is_empty() {
        query.print_progress(&format!("the cluster has already given up {}", names.join(", ")));
    }
    if *dry_run {
        for node in &nodes {
            query.print_progress(&format!("{node} would be forgotten"));
        }
        query.print_progress("nothing was done");
    } else {
        let print = |node: &Member| query.print_progress(&format!("{} is forgotten", node.label()));
        client.forget(&plan, print).await?;
    }
    query.print(&ForgetReport { plan: &plan, nodes, applied: !dry_run }, |_| {});
    Ok(success_if(*dry_run || plan.lost_shards.is_empty()))
}
