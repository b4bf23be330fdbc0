//! `nearstate nat subscribers`: lists the inside addresses with the most external ports.

use super::{PoolAddresses, held_pools, pool_addresses};
use crate::cli::CommandResult;
use crate::cli::cluster::status_table::screen_width;
use crate::cli::node_query::{NodeQuery, silent_shards_text};
use crate::cli::text_table::{Align, TextTable, counted, grouped};
use clap::Args;
use nearstate_placement::store_api::HeldPools;
use nearstate_store::pool_use::{HolderUse, most};
use nearstate_store::{Address, PoolId};
use serde_json::json;
use std::collections::BTreeMap;
use std::process::ExitCode;

/// The options of `nearstate nat subscribers`.
#[derive(Debug, Args)]
#[command(after_help = "A subscriber is an inside address. Columns: `pool`: external addresses; \
    `blocks`: port blocks of 64 ports that the subscriber has; `ports`: ports that its mappings \
    use; `resting`: returned ports that wait before another host gets them. Exit code 1 if the \
    owner of a shard does not answer.")]
pub(in crate::cli) struct SubscribersArgs {
    #[command(flatten)]
    query: NodeQuery,
    /// Maximum number of subscribers to list
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    limit: usize,
}

/// Runs the command.
pub(super) fn run(args: &SubscribersArgs) -> CommandResult {
    let (node, map) = args.query.map()?;
    let (held, silent) = held_pools(&args.query, &map);
    let (holders, is_all) = add_up(&held, args.limit);
    if args.query.json {
        let silent: Vec<u16> = silent.iter().map(|shard| shard.0).collect();
        let listed: Vec<_> = holders
            .iter()
            .map(|one| {
                json!({
                    "subscriber": address(one),
                    "pool": one.pool.0,
                    "blocks": one.blocks,
                    "live": one.live,
                    "resting": one.resting,
                })
            })
            .collect();
        println!("{:#}", json!({ "subscribers": listed, "is_all": is_all, "no_answer": silent }));
    } else {
        let addresses = pool_addresses(&args.query, node);
        print!("{}", as_table(&holders, &addresses).render(screen_width()));
        let more = if is_all { "" } else { "; there are more: raise --limit" };
        println!("{}{more}", counted(holders.len(), "subscriber"));
        silent_shards_text(&silent).iter().for_each(|line| println!("{line}"));
    }
    Ok(if silent.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Adds up the ports of each subscriber over all shards, and sorts by the number of ports. Returns
/// also whether the list is complete.
fn add_up(held: &[HeldPools], limit: usize) -> (Vec<HolderUse>, bool) {
    let mut all: BTreeMap<(PoolId, [u8; 16]), HolderUse> = BTreeMap::new();
    for one in held.iter().flat_map(|held| &held.holders) {
        let none = HolderUse { pool: one.pool, holder: one.holder, blocks: 0, live: 0, resting: 0 };
        let sum = all.entry((one.pool, one.holder)).or_insert(none);
        sum.blocks += one.blocks;
        sum.live += one.live;
        sum.resting += one.resting;
    }
    let is_listed = |held: &HeldPools| held.holders.len() as u64 == u64::from(held.holders_count);
    let is_all = held.iter().all(is_listed) && all.len() <= limit;
    (most(all.into_values().collect(), limit), is_all)
}

fn address(one: &HolderUse) -> String {
    Address::from_octets(one.holder).ip().to_string()
}

fn as_table(holders: &[HolderUse], addresses: &PoolAddresses) -> TextTable {
    let mut table = TextTable::new(&[
        ("subscriber", Align::Left),
        ("pool", Align::Left),
        ("blocks", Align::Right),
        ("ports", Align::Right),
        ("resting", Align::Right),
    ]);
    for one in holders {
        let cells = vec![
            address(one),
            addresses.get(&one.pool).map_or(one.pool.0.to_string(), |ranges| ranges.join(", ")),
            grouped(one.blocks.into()),
            grouped(one.live),
            grouped(one.resting),
        ];
        table.row(cells, None);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::store_api::PortHolder;

    #[test]
    fn a_subscriber_with_ports_in_several_shards_is_one_line() {
        let holder = |last: u8, blocks| {
            let holder = Address::v4([10, 0, 0, last]).octets();
            PortHolder { pool: PoolId(1), holder, blocks, live: 5, resting: 1 }
        };
        let shard = |holders: Vec<PortHolder>, holders_count| HeldPools {
            is_current: true,
            pools: vec![],
            holders,
            holders_count,
        };
        let held = [shard(vec![holder(1, 2), holder(2, 3)], 2), shard(vec![holder(1, 2)], 1)];
        let (listed, is_all) = add_up(&held, 10);
        let found: Vec<_> = listed.iter().map(|one| (address(one), one.blocks, one.live)).collect();
        assert_eq!(found, [("10.0.0.1".to_owned(), 4, 10), ("10.0.0.2".to_owned(), 3, 5)]);
        assert!(is_all && !add_up(&held, 1).1);
        assert!(!add_up(&[shard(vec![holder(1, 2)], 9)], 10).1, "a node lists only a part");
    }
}
