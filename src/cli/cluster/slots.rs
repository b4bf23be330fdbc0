//! `nearstate slots`: shows how many slots each shard has, and moves slots to another shard while
//! packets flow.
//!
//! The cluster moves the slots itself, one at a time. This command only gives the order, and then
//! follows the map until the order is done. Ending the command does not stop the moves.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::report_text::screen_width;
use clap::{Args, Subcommand};
use nearstate_control::{MoveReport, PendingMove, ShardSlots, SlotSelection, SlotsReport};
use nearstate_placement::MovePhase;
use nearstate_store::ShardId;
use nearstate_text::{Align, TextTable, grouped};
use std::ops::Range;
use std::process::ExitCode;
use std::str::FromStr;

/// The options of `nearstate slots`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "`leaving` and `arriving` count the slots that are about to move to another \
    shard, or to this one. A cluster without a majority cannot change its map, so the map may name \
    owners that are gone: `nearstate status` shows the present ones.

Examples:
  nearstate slots
  nearstate slots move --slots 0..64 --to 2
  nearstate slots move --from 1 --count 100 --to 3 --node 127.0.0.1:7001"
)]
pub(in crate::cli) struct SlotsArgs {
    #[command(subcommand)]
    command: Option<SlotsCommand>,
    #[command(flatten)]
    query: Query,
}

#[derive(Debug, Subcommand)]
enum SlotsCommand {
    /// Move slots to another shard, without interrupting packets
    Move(MoveArgs),
    /// Cancel the moves that are not switching yet; slots that have moved stay in their new shard
    Cancel(Query),
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("which").required(true).args(["slots", "from"]))]
struct MoveArgs {
    /// Target shard
    #[arg(long, value_name = "SHARD", value_parser = clap::value_parser!(u16).range(1..))]
    to: u16,
    /// Slots to move: one slot, or A..B for the slots from A up to, but not including, B
    #[arg(long, value_name = "A..B")]
    slots: Option<SlotRange>,
    /// Source shard: moves the slots with the lowest numbers
    #[arg(long, value_name = "SHARD", requires = "count")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    from: Option<u16>,
    /// Number of slots to move out of the shard --from
    #[arg(long, value_name = "N", requires = "from")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    count: Option<u16>,
    /// Return at once, without waiting until the slots have moved
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    query: Query,
}

/// A range of slots on the command line: `7` or `0..64`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SlotRange(Range<u16>);

impl FromStr for SlotRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |part: &str| {
            part.trim().parse::<u16>().map_err(|_| {
                format!("\"{part}\" is not a slot: give a slot or a range, such as 7 or 0..64")
            })
        };
        let range = match text.split_once("..") {
            Some((from, to)) => number(from)?..number(to)?,
            None => {
                let slot = number(text)?;
                slot..slot.checked_add(1).ok_or("the largest slot here is 65534")?
            }
        };
        if range.is_empty() {
            return Err(format!("\"{text}\" is an empty range: A..B ends before B"));
        }
        Ok(Self(range))
    }
}

impl MoveArgs {
    fn selection(&self) -> SlotSelection {
        match (&self.slots, self.from, self.count) {
            (Some(SlotRange(range)), ..) => SlotSelection::Numbers(range.clone().collect()),
            (None, Some(from), Some(count)) => {
                SlotSelection::FirstOf { shard: ShardId(from), count: count.into() }
            }
            _ => unreachable!("clap requires --slots, or --from and --count"),
        }
    }
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &SlotsArgs) -> CommandResult {
    match &args.command {
        Some(SlotsCommand::Move(args)) => move_slots(args).await,
        Some(SlotsCommand::Cancel(query)) => cancel(query).await,
        None => {
            let report = args.query.client()?.slots().await?;
            args.query.print(&report, |report| print!("{}", as_text(report, screen_width())));
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn cancel(query: &Query) -> CommandResult {
    let report = query.client()?.cancel_moves().await?;
    query.print_line(&report, &cancel_words(&report.still_moving));
    Ok(ExitCode::SUCCESS)
}

/// Describes what is left after a cancellation. A move that is being taken back counts as gone.
fn cancel_words(left: &[PendingMove]) -> String {
    match left.iter().find(|it| it.phase != MovePhase::Cancelling) {
        None => "no slot is moving any more; those that have moved stay in their new shard".into(),
        Some(last) => format!("cancelled; only this move is completed: {last}"),
    }
}

async fn move_slots(args: &MoveArgs) -> CommandResult {
    let query = &args.query;
    let client = query.client()?;
    let order = client.move_slots(args.selection(), ShardId(args.to)).await?;
    let all = order.slots.len();
    let to = order.to;
    if args.no_wait {
        let text = format!("ordered: {all} slots to {to}; `nearstate slots` shows the progress");
        query.print_line(&order, &text);
        return Ok(ExitCode::SUCCESS);
    }
    let mut printed = None;
    // Prints only every tenth part, so that logs of the output stay short.
    let print_progress = |MoveReport { moved, .. }| {
        let tenth = moved * 10 / all;
        if printed.replace(tenth) != Some(tenth) {
            query.print_progress(&format!("{moved} of {all} slots are in {to}"));
        }
    };
    let report = client.wait_for_moves(&order, print_progress).await?;
    let complete = report.check();
    if complete.is_ok() || query.json {
        query.print_line(&report, &format!("done: {all} slots are in {to}"));
    }
    complete?;
    Ok(ExitCode::SUCCESS)
}

/// Describes the pending moves; `None` if there are none.
pub(super) fn moves_words(moves: &[PendingMove]) -> Option<String> {
    let (first, others) = moves.split_first()?;
    Some(match others.len() {
        0 => format!("moving: {first}"),
        waiting => format!("moving: {first}; {} more wait", grouped(waiting as u64)),
    })
}

fn as_text(report: &SlotsReport, width: usize) -> String {
    let mut table = TextTable::new(&[
        ("shard", Align::Left),
        ("slots", Align::Right),
        ("leaving", Align::Right),
        ("arriving", Align::Right),
        ("owner in the last map", Align::Left),
    ]);
    for ShardSlots { shard, count, owner_label, .. } in &report.shards {
        let leaving = report.moves.iter().filter(|pending| pending.from == *shard).count();
        let arriving = report.moves.iter().filter(|pending| pending.to == *shard).count();
        let mut cells = vec![shard.to_string()];
        cells.extend([*count, leaving, arriving].map(|count| grouped(count as u64)));
        cells.push(owner_label.clone().unwrap_or_else(|| "none".to_owned()));
        table.row(cells, None);
    }
    let mut text = table.render(width);
    text.extend(moves_words(&report.moves).map(|words| format!("\n{words}\n")));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::to_json;
    use nearstate_placement::{Map, ShardPlacement, SlotMove};
    use nearstate_store::{Epoch, NodeId, SlotId};
    use serde_json::json;

    fn map() -> Map {
        let shard = |number| ShardPlacement {
            shard: ShardId(number),
            replicas: vec![NodeId(1)],
            preferred: NodeId(1),
            owner: None,
        };
        let order = |number, slot| SlotMove {
            number,
            slot: SlotId(slot),
            from: ShardId(1),
            to: ShardId(2),
            phase: MovePhase::Copying,
        };
        Map {
            epoch: Epoch(3),
            slots: 4,
            slot_to_shard: vec![1, 2, 1, 1],
            shards: (0..3).map(shard).collect(),
            moves: vec![order(5, 0), order(6, 3)],
            ..Map::unformed()
        }
    }

    #[test]
    fn ranges_of_slots_are_read() {
        assert_eq!("0..64".parse(), Ok(SlotRange(0..64)));
        assert_eq!("7".parse(), Ok(SlotRange(7..8)));
        for wrong in ["", "a", "5..5", "9..3", "-1", "0..70000", "1..2..3"] {
            assert!(wrong.parse::<SlotRange>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_table_shows_slots_owners_and_moves() {
        let text = as_text(&SlotsReport::from(&map()), 100);
        let line = text.lines().find(|line| line.starts_with("shard-1")).unwrap();
        let cells: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(cells, ["shard-1", "3", "2", "0", "none"]);
        assert!(text.contains("moving: slot-0 from shard-1 to shard-2 (copying); 1 more wait"));
        assert!(!text.contains("shard-0"), "the system shard has no slots");
        let json = to_json(&SlotsReport::from(&map()));
        assert_eq!(json["shards"][0]["slots"], json!([0, 2, 3]));
        assert_eq!(json["moves"][1]["number"], 6);
    }

    #[test]
    fn a_cancellation_names_only_a_move_that_is_completed() {
        for (phase, is_named) in [(MovePhase::Cancelling, false), (MovePhase::Switching, true)] {
            let mut map = map();
            map.moves.truncate(1);
            map.moves[0].phase = phase;
            let words = cancel_words(&SlotsReport::from(&map).moves);
            assert_eq!(words.contains("is completed"), is_named, "{words}");
        }
    }
}
