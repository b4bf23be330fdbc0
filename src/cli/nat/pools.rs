//! `nearstate nat pools`: shows the use of each port pool, and when it will be full at the current
//! growth.

use super::closing::Closing;
use super::{PoolAddresses, held_pools, pool_addresses};
use crate::cli::CommandResult;
use crate::cli::cluster::status_table::screen_width;
use crate::cli::node_query::{NodeQuery, silent_shards_text};
use crate::cli::text_table::{Align, TextTable, counted, grouped};
use clap::Args;
use nearstate_placement::store_api::{HeldPool, HeldPools};
use nearstate_store::pools::block_journal::BlockShare;
use nearstate_store::{PoolId, ShardId};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The options of `nearstate nat pools`.
#[derive(Debug, Args)]
#[command(
    after_help = "A NAT assigns ports to inside addresses (subscribers) in blocks of 64. Columns:
  blocks                port blocks of the pool
  in use                blocks that a subscriber has, and their share of all blocks
  fullest               the same share in the slot with the fewest free blocks: each slot has its
                        own blocks, and at 100 % its subscribers get no new one
  TCP, UDP, ICMP ports  external ports (for ICMP: identifiers) that mappings use
  resting               returned ports that wait before another host gets them
  blocks/s, full in     growth during --interval, and time until no block is free at this growth
A subscriber that has a block can still open flows with its ports when the pool is full.
After the table, a line names addresses that the NAT is to lose, with the mappings that they still
have. Their blocks do not count.
Exit code 1 if the owner of a shard does not answer."
)]
pub(in crate::cli) struct PoolsArgs {
    #[command(flatten)]
    query: NodeQuery,
    /// Seconds between the two measurements for the growth; 0 measures once and shows no growth
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=3600))]
    interval: u64,
}

/// Use of one pool, added up over all shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PoolTotal {
    blocks: u64,
    blocks_held: u64,
    /// Used blocks and all blocks of the fullest slot.
    fullest: (u32, u32),
    blocks_per_holder_max: u16,
    live: [u64; 3],
    resting: [u64; 3],
    /// Subscribers that have nearly all blocks that they may have.
    subscribers_short: u32,
}

impl PoolTotal {
    fn add(&mut self, part: &HeldPool) {
        self.blocks += u64::from(part.blocks);
        self.blocks_held += u64::from(part.blocks_held);
        if share(part.fullest) >= share(self.fullest) {
            self.fullest = part.fullest;
        }
        self.blocks_per_holder_max = part.blocks_per_holder_max;
        for class in 0..3 {
            self.live[class] += part.live[class];
            self.resting[class] += part.resting[class];
        }
    }

    /// Seconds until no block is free, at this growth. `None` if the use does not grow.
    fn full_in_s(&self, blocks_a_second: f64) -> Option<u64> {
        let free = self.blocks.saturating_sub(self.blocks_held);
        (blocks_a_second > 0.0).then(|| (free as f64 / blocks_a_second) as u64)
    }
}

/// The share in percent.
fn share((held, all): (u32, u32)) -> f64 {
    f64::from(held) * 100.0 / f64::from(all.max(1))
}

fn totals(held: &[HeldPools]) -> BTreeMap<PoolId, PoolTotal> {
    let mut totals: BTreeMap<PoolId, PoolTotal> = BTreeMap::new();
    for part in held.iter().flat_map(|held| &held.pools) {
        totals.entry(part.pool).or_default().add(part);
    }
    for holder in held.iter().flat_map(|held| &held.holders) {
        if let Some(total) = totals.get_mut(&holder.pool) {
            let of = total.blocks_per_holder_max.into();
            let share = BlockShare { held: holder.blocks, of };
            total.subscribers_short += u32::from(share.is_nearly_used_up());
        }
    }
    totals
}

/// A pool, its use, and its growth in blocks per second if known.
type Row = (PoolId, PoolTotal, Option<f64>);

/// Runs the command.
pub(super) fn run(args: &PoolsArgs) -> CommandResult {
    let (node, map) = args.query.map()?;
    let addresses = pool_addresses(&args.query, node);
    let first = (args.interval > 0).then(|| {
        let (held, silent) = held_pools(&args.query, &map);
        let looked = (totals(&held), silent, Instant::now());
        std::thread::sleep(Duration::from_secs(args.interval));
        looked
    });
    let (held, silent) = held_pools(&args.query, &map);
    let now = Instant::now();
    let growth = |pool: &PoolId, total: &PoolTotal| {
        // The growth is known only if both measurements cover the same shards.
        let (before, _, at) = first.as_ref().filter(|(_, then, _)| *then == silent)?;
        let before = before.get(pool)?.blocks_held as f64;
        Some((total.blocks_held as f64 - before) / now.duration_since(*at).as_secs_f64())
    };
    let closing = Closing::ask(&args.query, &map);
    let rows: Vec<Row> =
        totals(&held).into_iter().map(|(id, total)| (id, total, growth(&id, &total))).collect();
    if args.query.json {
        let silent: Vec<u16> = silent.iter().map(|shard| shard.0).collect();
        let pool_json = |row: &Row| {
            let mut pool = as_json(row);
            pool["addresses"] = json!(addresses.get(&row.0));
            pool
        };
        let pools: Vec<Value> = rows.iter().map(pool_json).collect();
        let (closing, waiting) = closing.as_json();
        println!(
            "{:#}",
            json!({
                "pools": pools, "no_answer": silent,
                "closing": closing, "waiting_forwards": waiting,
            })
        );
    } else {
        print!("{}{}", as_text(&rows, &addresses, &silent), closing.as_text());
    }
    Ok(if silent.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn as_json((id, total, growth): &Row) -> Value {
    let classes = |[tcp, udp, icmp]: [u64; 3]| json!({ "tcp": tcp, "udp": udp, "icmp": icmp });
    json!({
        "pool": id.0,
        "blocks": total.blocks,
        "blocks_held": total.blocks_held,
        "fullest_slot": { "blocks": total.fullest.1, "blocks_held": total.fullest.0 },
        "blocks_per_subscriber": total.blocks_per_holder_max,
        "subscribers_short": total.subscribers_short,
        "live": classes(total.live),
        "resting": classes(total.resting),
        "blocks_per_second": growth,
        "full_in_s": growth.and_then(|growth| total.full_in_s(growth)),
    })
}

const FULLEST: &str =
    "fullest: use of the fullest slot; at 100 % its hosts get no new port block\n";

fn as_text(rows: &[Row], addresses: &PoolAddresses, silent: &[ShardId]) -> String {
    let mut table = TextTable::new(&[
        ("pool", Align::Right),
        ("blocks", Align::Right),
        ("in use", Align::Right),
        ("", Align::Right),
        ("fullest", Align::Right),
        ("TCP ports", Align::Right),
        ("UDP ports", Align::Right),
        ("ICMP ports", Align::Right),
        ("resting", Align::Right),
        ("blocks/s", Align::Right),
        ("full in", Align::Right),
    ]);
    for (id, total, growth) in rows {
        let held = total.blocks_held as f64 * 100.0 / (total.blocks.max(1)) as f64;
        let full = growth.and_then(|growth| total.full_in_s(growth));
        let [tcp, udp, icmp] = total.live.map(grouped);
        let cells = vec![
            id.0.to_string(),
            grouped(total.blocks),
            grouped(total.blocks_held),
            format!("{held:.1} %"),
            format!("{:.0} %", share(total.fullest)),
            tcp,
            udp,
            icmp,
            grouped(total.resting.iter().sum()),
            growth.map_or("-".to_owned(), |growth| format!("{growth:.1}")),
            match total.blocks_held >= total.blocks {
                true => "full".to_owned(),
                false => full.map_or("-".to_owned(), span),
            },
        ];
        let ranges = addresses.get(id).map(|ranges| format!("addresses: {}", ranges.join(", ")));
        table.row(cells, ranges);
    }
    let mut text = if rows.is_empty() && !silent.is_empty() {
        "no pool is known\n".to_owned()
    } else if rows.is_empty() {
        "this cluster has no pool, because its chain has no nat\n".to_owned()
    } else {
        table.render(screen_width()) + FULLEST
    };
    for (id, total, _) in rows.iter().filter(|(_, total, _)| total.subscribers_short > 0) {
        let (short, most) = (total.subscribers_short, total.blocks_per_holder_max);
        text.push_str(&format!(
            "{} of pool {} with nearly all of the {most} blocks that each may have: see \
             `nearstate nat subscribers`\n",
            counted(short as usize, "subscriber"),
            id.0
        ));
    }
    if let Some(line) = silent_shards_text(silent) {
        text.push_str(&format!("{line}\n"));
    }
    text
}

/// A duration with a suitable unit.
fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::store_api::PortHolder;

    fn held(blocks_held: u32) -> HeldPools {
        let (live, resting) = ([10, 20, 30], [1, 2, 3]);
        let pool = HeldPool {
            pool: PoolId(1),
            blocks: 100,
            blocks_held,
            fullest: (blocks_held / 10, 10),
            blocks_per_holder_max: 4,
            live,
            resting,
        };
        let holder = |blocks| PortHolder {
            pool: PoolId(1),
            holder: [blocks as u8; 16],
            blocks,
            live: 0,
            resting: 0,
        };
        let holders = vec![holder(4), holder(3)];
        HeldPools { is_current: true, pools: vec![pool], holders, holders_count: 2 }
    }

    #[test]
    fn pools_are_added_up_over_shards_and_growth_predicts_when_they_are_full() {
        let totals = totals(&[held(40), held(10)]);
        let total = totals[&PoolId(1)];
        assert_eq!((total.blocks, total.blocks_held), (200, 50));
        assert_eq!((total.live, total.resting), ([20, 40, 60], [2, 4, 6]));
        assert_eq!(total.full_in_s(0.5), Some(300));
        assert_eq!((total.full_in_s(0.0), total.full_in_s(-3.0)), (None, None));
        let row = (PoolId(1), total, Some(0.5));
        let addresses =
            PoolAddresses::from([(PoolId(1), vec!["198.19.0.0-198.19.0.15".to_owned()])]);
        let text = as_text(&[row], &addresses, &[]);
        assert!(text.contains("\n    addresses: 198.19.0.0-198.19.0.15\n"), "{text}");
        assert!(
            ["25.0 %", " 40 %"].iter().all(|said| text.contains(said)) && text.contains("5 min"),
            "{text}"
        );
        assert!(text.contains("2 subscribers of pool 1 with nearly all of the 4"), "{text}");
        assert_eq!(as_json(&row)["full_in_s"], json!(300));
        assert_eq!(as_json(&row)["subscribers_short"], json!(2));
        let text = as_text(&[], &addresses, &[ShardId(2)]);
        assert!(text.contains("no pool is known") && text.contains("without shard-2"), "{text}");
    }

    #[test]
    fn durations_have_a_suitable_unit() {
        let said = [0, 119, 120, 7_199, 7_200, 172_800].map(span);
        assert_eq!(said, ["0 s", "119 s", "2 min", "119 min", "2 h", "2 days"]);
    }
}
