//! `nearstate rebalance`: evens out the packets and entries of the nodes.
//!
//! The cluster moves shards and slots itself, while packets flow. This command shows the plan,
//! gives the order, and shows the progress. Ending the command does not cancel the order.

use super::Query;
use super::drain::handover_words;
use crate::cli::CommandResult;
use crate::cli::report_text::screen_width;
use clap::{Args, ValueEnum};
use nearstate_control::{NodeForecast, RebalancePlan, RebalanceProgress, Share, SlotMoves};
use nearstate_nf_node::service::placement::WINDOW_MS_MAX;
use nearstate_store::ShardId;
use nearstate_text::{Align, TextTable, counted, grouped, wrapped};
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;

/// Number of lines that report the progress of the slots.
const PROGRESS_LINES: usize = 5;

/// The options of `nearstate rebalance`.
#[derive(Debug, Args)]
#[command(after_help = "The owners count the packets and entries of each slot. The plan changes \
    owners and moves slots until the nodes have as many packets, and then as many entries. It is \
    empty if they differ by less than a fifth of the mean. A node without a shard gets one of \
    another node, or a new one if all nodes have a spare table (`tables`).

The table shows what each node owns now, and what it will own. `packets/s` are those of its slots, \
    wherever they arrive. `nearstate slots cancel` stops the moves.")]
pub(in crate::cli) struct RebalanceArgs {
    /// Show the plan and the expected load, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Return after the order, without waiting until the slots have moved
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// Count packets for this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=u64::from(WINDOW_MS_MAX / 1000)))]
    measure: u64,
    /// Let the cluster rebalance by itself from now on, or no longer
    #[arg(long, value_name = "STATE", conflicts_with_all = ["dry_run", "no_wait", "measure"])]
    auto: Option<Switch>,
    /// With --auto on: seconds between two measurements
    #[arg(long, value_name = "SECONDS", default_value_t = 30, requires = "auto")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=86_400))]
    every: u32,
    #[command(flatten)]
    query: Query,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &RebalanceArgs) -> CommandResult {
    let RebalanceArgs { dry_run, no_wait, measure, auto, every, query } = args;
    let client = query.client()?;
    if let Some(switch) = auto {
        let interval_s = (*switch == Switch::On).then_some(*every);
        client.set_rebalance_interval(interval_s).await?;
        let text = match interval_s {
            Some(seconds) => {
                format!("the cluster measures every {seconds} s, and rebalances by itself")
            }
            None => "the cluster does not rebalance by itself".to_owned(),
        };
        query.print_line(&json!({ "interval_s": interval_s }), &text);
        return Ok(ExitCode::SUCCESS);
    }
    let plan = client.plan_rebalance_over(Duration::from_secs(*measure)).await?;
    query.print_progress(&describe(&plan, screen_width()));
    let last_line = if plan.is_empty() {
        "nothing to do: no move would make the load clearly more even"
    } else if *dry_run {
        "nothing was changed"
    } else if *no_wait {
        client.rebalance(&plan).await?;
        "ordered: `nearstate slots` shows the progress"
    } else {
        let order = client.rebalance(&plan).await?;
        let all = plan.slots_to_move();
        let mut shown = 0;
        let progress = |RebalanceProgress { slots_moved, .. }| {
            let line = slots_moved * PROGRESS_LINES / all.max(1);
            if core::mem::replace(&mut shown, line) < line {
                query.print_progress(&format!("{slots_moved} of {all} slots have moved"));
            }
        };
        client.wait_for_rebalance(&order, progress).await?;
        "done"
    };
    query.print(&plan, |_| println!("{last_line}"));
    Ok(ExitCode::SUCCESS)
}

/// The table of the nodes, and a line for each step.
fn describe(plan: &RebalancePlan, width: usize) -> String {
    let mut lines = Vec::new();
    if let Some((now, expected)) = plan.busiest_now().zip(plan.busiest_expected()) {
        let later = if plan.is_empty() { String::new() } else { format!(", then {expected:.2}") };
        lines.push(format!("the busiest node has {now:.2} times the mean of packets{later}"));
    }
    let begins = |shard: &u16| {
        let owner = plan.owners.get(usize::from(*shard).checked_sub(1)?)?;
        Some(format!("{}: is added on {owner}", ShardId(*shard)))
    };
    lines.extend(plan.new_shards.iter().filter_map(begins));
    lines.extend(plan.handovers.iter().map(|it| handover_words("ownership", it)));
    lines.extend(plan.moves.iter().map(|SlotMoves { from, to, slots, .. }| {
        format!("{}: gives {} to {}", ShardId(*from), counted(slots.len(), "slot"), ShardId(*to))
    }));
    lines.extend(plan.notes.iter().flat_map(|note| wrapped(note, width)));
    let lines: String = lines.iter().map(|line| format!("\n{line}")).collect();
    nodes_table(plan).render(width) + &lines
}

fn nodes_table(plan: &RebalancePlan) -> TextTable {
    let mut table = TextTable::new(&[
        ("node", Align::Left),
        ("shards", Align::Right),
        ("slots", Align::Right),
        ("entries", Align::Right),
        ("packets/s", Align::Right),
    ]);
    let numbers = |it: &Share| [it.shards.into(), it.slots.into(), it.entries, it.packets_per_s];
    for NodeForecast { name, now, expected, .. } in &plan.nodes {
        let cells = numbers(now).into_iter().zip(numbers(expected)).map(|(now, expected)| {
            if now == expected {
                grouped(now)
            } else {
                format!("{} -> {}", grouped(now), grouped(expected))
            }
        });
        table.row([name.clone()].into_iter().chain(cells).collect(), None);
    }
    table
}
