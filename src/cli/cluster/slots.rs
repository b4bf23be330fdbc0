//! `nearstate slots`: shows how many slots each shard has, and moves slots to another shard while
//! packets flow.
//!
//! The cluster moves the slots itself, one at a time. This command only gives the order, and then
//! follows the map until the order is done. Ending the command does not stop the moves.

use super::status_table::screen_width;
use crate::cli::CommandResult;
use crate::cli::text_table::{Align, TextTable, grouped};
use crate::node_request::{AskError, ClusterName, NODE_ADDRESS, NodeAddress, ask};
use clap::{Args, Subcommand};
use nearstate_placement::api::{Request, Response};
use nearstate_placement::{Map, SlotMove};
use nearstate_store::{Epoch, ShardId};
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::Range;
use std::process::ExitCode;
use std::str::FromStr;
use thiserror::Error;

/// Time that one request waits for a newer map.
const MAP_WAIT_MS: u32 = 1_000;

/// The options of `nearstate slots`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "`leaving` and `arriving` count the slots that are about to move to another \
    shard, or to this one.

Examples:
  nearstate slots --node 127.0.0.1:7001
  nearstate slots move --slots 0..64 --to 2 --node 127.0.0.1:7001
  nearstate slots move --from 1 --count 100 --to 3 --node 127.0.0.1:7001"
)]
pub(in crate::cli) struct SlotsArgs {
    #[command(subcommand)]
    command: Option<SlotsCommand>,
    /// Address of a running node
    #[arg(long, value_name = NODE_ADDRESS, required = true)]
    node: Option<NodeAddress>,
    #[command(flatten)]
    cluster: ClusterName,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum SlotsCommand {
    /// Move slots to another shard, without interrupting packets
    Move(MoveArgs),
    /// Cancel the moves that are not switching yet; slots that have moved stay in their new shard
    Cancel(NodeOptions),
}

#[derive(Debug, Args)]
struct NodeOptions {
    /// Address of a running node
    #[arg(long, value_name = NODE_ADDRESS)]
    node: NodeAddress,
    #[command(flatten)]
    cluster: ClusterName,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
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
    at: NodeOptions,
}

/// A range of slots on the command line: `7` or `0..64`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SlotRange(Range<u16>);

impl FromStr for SlotRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |part: &str| {
            part.trim().parse::<u16>().map_err(|_| {
                format!("{part:?} is not a slot: give a slot or a range, such as 7 or 0..64")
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
            return Err(format!("{text:?} is an empty range: A..B ends before B"));
        }
        Ok(Self(range))
    }
}

/// Why slots did not move.
#[derive(Debug, Error)]
enum SlotsError {
    /// The source shard has fewer slots.
    #[error("{shard} has {has} slots, not {wanted}: give a smaller --count")]
    TooFew {
        /// The source shard.
        shard: ShardId,
        /// Number of slots that the shard has.
        has: usize,
        /// Number of slots in the order.
        wanted: usize,
    },
    /// An operator cancelled the order, or the target has no room.
    #[error(
        "{left} of {all} slots did not move: the order was cancelled, or {to} has no room for \
         their entries (see `nearstate status`); the logs of the nodes say which"
    )]
    NotMoved {
        /// Number of slots that did not move.
        left: usize,
        /// Number of slots in the order.
        all: usize,
        /// The target shard.
        to: ShardId,
    },
}

/// Runs the command.
pub(in crate::cli) fn run(args: &SlotsArgs) -> CommandResult {
    match (&args.command, &args.node) {
        (Some(SlotsCommand::Move(args)), _) => order(args),
        (Some(SlotsCommand::Cancel(at)), _) => cancel(at),
        (None, Some(node)) => {
            let map = map_of(&args.cluster, node)?;
            if args.json {
                println!("{:#}", as_json(&map));
            } else {
                print!("{}", as_text(&map, screen_width()));
            }
            Ok(ExitCode::SUCCESS)
        }
        (None, None) => unreachable!("clap requires --node"),
    }
}

fn map_of(cluster: &ClusterName, node: &NodeAddress) -> Result<Map, AskError> {
    match ask(cluster, node, &Request::GetMap { newer_than: Epoch(0), wait_ms: 0 })? {
        (_, Response::Map(map)) => Ok(map),
        (address, other) => Err(AskError::unexpected(address, &other)),
    }
}

fn ordered(at: &NodeOptions, request: &Request) -> Result<Epoch, AskError> {
    match ask(&at.cluster, &at.node, request)? {
        (_, Response::Ordered(epoch)) => Ok(epoch),
        (address, other) => Err(AskError::unexpected(address, &other)),
    }
}

fn cancel(at: &NodeOptions) -> CommandResult {
    let epoch = ordered(at, &Request::CancelMoves)?;
    let map = map_since(at, epoch)?;
    let left = map.moves.len();
    if at.json {
        println!("{}", json!({ "still_moving": left }));
    } else if left == 0 {
        println!("no slot is moving");
    } else {
        println!("cancelled; only this move is completed: {}", move_words(&map.moves[0]));
    }
    Ok(ExitCode::SUCCESS)
}

/// The slots of an order.
fn wanted(args: &MoveArgs, map: &Map) -> Result<Vec<u16>, SlotsError> {
    if let Some(SlotRange(range)) = &args.slots {
        return Ok(range.clone().collect());
    }
    let (shard, count) = (args.from.unwrap_or(0), usize::from(args.count.unwrap_or(0)));
    let theirs = (0_u16..).zip(&map.slot_to_shard).filter(|(_, has)| **has == shard);
    let slots: Vec<u16> = theirs.map(|(slot, _)| slot).take(count).collect();
    if slots.len() < count {
        let (has, shard) = (slots.len(), ShardId(shard));
        return Err(SlotsError::TooFew { shard, has, wanted: count });
    }
    Ok(slots)
}

fn order(args: &MoveArgs) -> CommandResult {
    let at = &args.at;
    let slots = wanted(args, &map_of(&at.cluster, &at.node)?)?;
    let to = ShardId(args.to);
    let epoch = ordered(at, &Request::MoveSlots { slots: slots.clone(), to })?;
    if args.no_wait {
        let all = slots.len();
        if at.json {
            println!("{}", json!({ "ordered": all, "to": to.0 }));
        } else {
            println!("ordered: {all} slots to {to}; `nearstate slots` shows the progress");
        }
        return Ok(ExitCode::SUCCESS);
    }
    let left = follow(at, epoch, &slots, to)?;
    let all = slots.len();
    if at.json {
        println!("{}", json!({ "moved": all - left, "not_moved": left, "to": to.0 }));
    }
    if left > 0 {
        return Err(SlotsError::NotMoved { left, all, to }.into());
    }
    if !at.json {
        println!("done: {all} slots are in {to}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Waits for a map of at least this epoch.
fn map_since(at: &NodeOptions, epoch: Epoch) -> Result<Map, AskError> {
    let newer_than = Epoch(epoch.0.saturating_sub(1));
    loop {
        match ask(&at.cluster, &at.node, &Request::GetMap { newer_than, wait_ms: MAP_WAIT_MS })? {
            (_, Response::Map(map)) => return Ok(map),
            (_, Response::NoNewerMap) => {}
            (address, other) => return Err(AskError::unexpected(address, &other)),
        }
    }
}

/// Waits until none of the slots is moving. Returns how many are not in the target shard.
fn follow(at: &NodeOptions, from: Epoch, slots: &[u16], to: ShardId) -> Result<usize, AskError> {
    let ordered: BTreeSet<u16> = slots.iter().copied().collect();
    let mut epoch = from;
    let mut told = None;
    loop {
        let map = map_since(at, epoch)?;
        epoch = Epoch(map.epoch.0 + 1);
        let arrived = |slot: &&u16| map.slot_to_shard.get(usize::from(**slot)) == Some(&to.0);
        let there = ordered.iter().filter(arrived).count();
        let ours = |order: &&SlotMove| ordered.contains(&order.slot.0);
        let under_way = map.moves.iter().filter(ours).count();
        // Prints only every tenth part, so that logs of the output stay short.
        let tenth = there * 10 / ordered.len().max(1);
        if !at.json && under_way > 0 && told.replace(tenth) != Some(tenth) {
            println!("{there} of {} slots are in {to}", ordered.len());
        }
        if under_way == 0 {
            return Ok(ordered.len() - there);
        }
    }
}

fn move_words(order: &SlotMove) -> String {
    format!("{} from {} to {} ({})", order.slot, order.from, order.to, order.phase)
}

/// Describes the pending moves for `nearstate status`; `None` if there are none.
pub(in crate::cli) fn moves_words(map: &Map) -> Option<String> {
    let first = map.moves.first()?;
    let waits = match map.moves.len() - 1 {
        0 => String::new(),
        waiting => format!("; {} more wait", grouped(waiting as u64)),
    };
    Some(format!("moving: {}{waits}", move_words(first)))
}

fn as_text(map: &Map, width: usize) -> String {
    let mut table = TextTable::new(&[
        ("shard", Align::Left),
        ("slots", Align::Right),
        ("leaving", Align::Right),
        ("arriving", Align::Right),
        ("owner", Align::Left),
    ]);
    for (placement, slots) in map.shards.iter().zip(map.slot_counts()).skip(1) {
        let shard = placement.shard;
        let count = |is: &dyn Fn(&SlotMove) -> bool| {
            grouped(map.moves.iter().filter(|order| is(order)).count() as u64)
        };
        let owner = placement.owner.map_or_else(|| "none".into(), |(id, _)| map.label(id));
        let cells = vec![
            shard.to_string(),
            grouped(slots.into()),
            count(&|order| order.from == shard),
            count(&|order| order.to == shard),
            owner,
        ];
        table.row(cells, None);
    }
    let mut text = table.render(width);
    text.extend(moves_words(map).map(|words| format!("\n{words}\n")));
    text
}

fn as_json(map: &Map) -> serde_json::Value {
    let shards = map.shards.iter().skip(1).map(|placement| {
        let shard = placement.shard.0;
        let theirs = (0_u16..).zip(&map.slot_to_shard).filter(|(_, has)| **has == shard);
        let slots: Vec<u16> = theirs.map(|(slot, _)| slot).collect();
        let owner = placement.owner.map(|(id, _)| id.0);
        json!({ "shard": shard, "owner": owner, "count": slots.len(), "slots": slots })
    });
    let shards: Vec<_> = shards.collect();
    json!({ "epoch": map.epoch.0, "shards": shards, "moves": moves_json(map) })
}

/// The pending moves in their order, as JSON.
pub(in crate::cli) fn moves_json(map: &Map) -> serde_json::Value {
    let moves = map.moves.iter().map(|order| {
        json!({
            "number": order.number,
            "slot": order.slot.0,
            "from": order.from.0,
            "to": order.to.0,
            "phase": order.phase.name(),
        })
    });
    moves.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::{MovePhase, ShardPlacement};
    use nearstate_store::{NodeId, SlotId};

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
        let text = as_text(&map(), 100);
        let line = text.lines().find(|line| line.starts_with("shard-1")).unwrap();
        let cells: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(cells, ["shard-1", "3", "2", "0", "none"]);
        assert!(text.contains("moving: slot-0 from shard-1 to shard-2 (copying); 1 more wait"));
        assert!(!text.contains("shard-0"), "the system shard has no slots");
        let json = as_json(&map());
        assert_eq!(json["shards"][0]["slots"], json!([0, 2, 3]));
        assert_eq!(json["moves"][1]["number"], 6);
    }
}
