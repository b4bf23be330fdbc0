//! `nearstate nat pools`: shows the use of each port pool, and when it will be full at the current
//! growth.

use super::address_list;
use crate::cli::report_text::{addresses_wait, screen_width, silent_shards, success_if_complete};
use crate::cli::target::{TargetOptions, TenantOption};
use crate::cli::{CommandResult, to_json};
use clap::Args;
use core::cmp::Reverse;
use nearstate_control::{ClosingAddress, PoolUse, PoolsReport};
use nearstate_text::{Align, TextTable, counted, grouped};
use std::time::Duration;

/// Most closing addresses that the text names.
const NAMED_MAX: usize = 5;
const FULLEST: &str = "fullest: use of the fullest slot; at 100 % its hosts get no new port block\n\
                       a named pool counts with the other addresses, and can be full sooner\n";
const BUSIEST: &str = "fullest: without blocks, one slot's ports at the busiest server; near \
                       100 % some flows to it fail\n";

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
A NAT for servers uses no blocks. There `fullest` is the use of one slot's ports at one server.
After the table, a line names addresses that the NAT is to lose, with the mappings that they still
have. Their blocks do not count.
Exit code 1 if the owner of a shard does not answer."
)]
pub(in crate::cli) struct PoolsArgs {
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    /// Seconds between the two measurements for the growth; 0 measures once and shows no growth
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=3600))]
    interval: u64,
}

/// Runs the command.
pub(super) async fn run(args: &PoolsArgs) -> CommandResult {
    let client = args.tenant.of(args.target.client()?).await?;
    let report = client.nat_pools(Duration::from_secs(args.interval)).await?;
    if args.json {
        println!("{:#}", to_json(&report));
    } else {
        print!("{}", text(&report));
    }
    Ok(success_if_complete(&client, report.no_answer.is_empty()).await)
}

fn text(report: &PoolsReport) -> String {
    let PoolsReport { pools, no_answer, closing, waiting_forwards, .. } = report;
    let mut text = match (pools.is_empty(), no_answer.is_empty()) {
        (true, true) => "this cluster has no pool, because its chain has no nat\n".to_owned(),
        (true, false) => "the use of the pools cannot be read\n".to_owned(),
        (false, _) if pools.iter().any(maps_connections) => {
            table(pools).render(screen_width()) + BUSIEST
        }
        (false, _) => table(pools).render(screen_width()) + FULLEST,
    };
    for pool in pools.iter().filter(|pool| pool.subscribers_short > 0) {
        text += &format!(
            "{} of pool {} with nearly all of the {} blocks that each may have: see \
             `nearstate nat subscribers`\n",
            counted(pool.subscribers_short as usize, "subscriber"),
            pool.pool,
            pool.blocks_per_subscriber
        );
    }
    text += &silent_shards(no_answer);
    if !closing.is_empty() {
        text += &closing_text(closing);
    }
    if !waiting_forwards.is_empty() {
        let waiting = waiting_forwards.join(", ");
        text += &format!("port forwards that wait until a host frees {waiting}\n");
    }
    text + &addresses_wait(&report.addresses_wait_for)
}

/// Whether a NAT uses ports without their blocks, as one for servers does.
const fn maps_connections(pool: &PoolUse) -> bool {
    pool.total.blocks_held == 0 && pool.fullest_slot.blocks_held > 0
}

fn table(pools: &[PoolUse]) -> TextTable {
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
    for pool in pools {
        let of_blocks = |cell: String| if maps_connections(pool) { "-".to_owned() } else { cell };
        let growth = pool.blocks_per_second.map_or("-".to_owned(), |it| format!("{it:.1}"));
        let cells = vec![
            pool.pool.to_string(),
            of_blocks(grouped(pool.total.blocks)),
            of_blocks(grouped(pool.total.blocks_held)),
            of_blocks(format!("{:.1} %", pool.total.percent())),
            format!("{:.0} %", pool.fullest_slot.percent()),
            grouped(pool.live.tcp),
            grouped(pool.live.udp),
            grouped(pool.live.icmp),
            grouped(pool.resting.sum()),
            of_blocks(growth),
            match pool.total.blocks_held >= pool.total.blocks {
                true => "full".to_owned(),
                false => pool.full_in_s.map_or("-".to_owned(), span),
            },
        ];
        let addresses = pool.addresses.as_deref().map(|all| match &pool.closing[..] {
            [] => address_list(all),
            closing => {
                format!("{}; closing: {}", address_list(&pool.staying), address_list(closing))
            }
        });
        table.row(cells, addresses.map(|list| format!("addresses: {list}")));
    }
    table
}

/// Sums the closing addresses up, and names those with the most mappings.
fn closing_text(closing: &[ClosingAddress]) -> String {
    if closing.iter().all(|one| !one.counted && one.mappings == 0) {
        let addresses = counted(closing.len(), "address");
        return format!("closing: {addresses}; the shards have not counted the mappings yet\n");
    }
    let at_least = if closing.iter().all(|one| one.counted) { "" } else { "at least " };
    let left: u64 = closing.iter().map(|one| one.mappings).sum();
    let sums = format!(
        "closing: {} with {at_least}{} left",
        counted(closing.len(), "address"),
        counted(left as usize, "mapping")
    );
    if left == 0 {
        return sums + "\n";
    }
    let mut used: Vec<_> = closing.iter().filter(|one| one.mappings > 0).collect();
    used.sort_by_key(|one| Reverse(one.mappings));
    let named = used.iter().take(NAMED_MAX);
    let mut named: Vec<String> =
        named.map(|one| format!("{} ({})", one.address, grouped(one.mappings))).collect();
    if let Some(more @ 1..) = used.len().checked_sub(NAMED_MAX) {
        named.push(format!("{more} more"));
    }
    format!(
        "{sums}, on {}\n`nearstate end --host ADDRESS` ends the mappings of an address\n",
        named.join(", ")
    )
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
    use nearstate_store::ShardId;

    #[test]
    fn a_pool_is_shown_with_its_shares_and_the_time_until_it_is_full() {
        let mut pool = PoolUse::default();
        pool.total.blocks = 200;
        pool.total.blocks_held = 50;
        pool.fullest_slot.blocks = 10;
        pool.fullest_slot.blocks_held = 4;
        pool.blocks_per_subscriber = 4;
        pool.subscribers_short = 2;
        pool.full_in_s = Some(300);
        let mut report = PoolsReport::default();
        report.no_answer.push(ShardId(2));
        assert!(text(&report).starts_with("the use of the pools cannot be read\nwithout shard-2"));
        report.pools.push(pool);
        report.waiting_forwards.push("198.19.1.1:8443".to_owned());
        let text = text(&report);
        for said in [
            "25.0 %",
            " 40 %",
            "5 min",
            "2 subscribers of pool 0 with nearly all of the 4",
            "frees 198.19.1.1:8443\n",
        ] {
            assert!(text.contains(said), "{said}: {text}");
        }
    }

    #[test]
    fn a_nat_for_servers_is_shown_without_blocks() {
        let mut pool = PoolUse::default();
        pool.total.blocks = 777;
        pool.fullest_slot.blocks = 10;
        pool.fullest_slot.blocks_held = 4;
        let text = table(&[pool]).render(screen_width());
        assert!(text.contains(" 40 %") && !text.contains("777"), "{text}");
    }

    #[test]
    fn closing_addresses_are_summed_up_and_those_with_most_mappings_named() {
        let closing =
            |last: u8| ClosingAddress::new([198, 19, 0, last].into(), u64::from(last) * 200);
        let text = closing_text(&(0..9).map(closing).collect::<Vec<_>>());
        assert!(text.starts_with("closing: 9 addresses with 7200 mappings left, on "), "{text}");
        assert!(text.contains("198.19.0.8 (1,600), ") && text.contains(", 3 more\n"), "{text}");
        assert_eq!(closing_text(&[closing(0)]), "closing: 1 address with 0 mappings left\n");
    }

    #[test]
    fn durations_have_a_suitable_unit() {
        let said = [0, 119, 120, 7_199, 7_200, 172_800].map(span);
        assert_eq!(said, ["0 s", "119 s", "2 min", "119 min", "2 h", "2 days"]);
    }
}
