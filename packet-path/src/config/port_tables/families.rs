//! Groups the rows of a NAT by uplink and named pool. Each slot gets ports of each group.

use super::rows_of;
use crate::config::address_plan::{Addresses, by_uplink};
use crate::config::chain::ChainConfig;
use nearstate_store::PoolSpec;
use std::collections::BTreeSet;

/// Rows that a request for a port can avoid. With more, a new uplink takes those of an earlier one.
pub(crate) const AVOIDABLE_ROWS: usize = 15;

/// The rows with the addresses of one uplink.
#[derive(Debug, Default)]
pub(super) struct Family<'a> {
    /// Empty if the uplink is new.
    pub(super) rows: Vec<&'a PoolSpec>,
    /// The number of last rows that are left from other uplinks. They get no new address, because
    /// their uplink may return.
    pub(super) orphans: usize,
    /// The uplink's addresses that no row has yet.
    pub(super) added: Addresses,
    /// Whether the rows also have addresses of a later uplink.
    pub(super) is_mixed: bool,
}

/// Returns the families of a NAT under these settings. Each row is in exactly one.
pub(super) fn families<'a>(nat: u8, rows: &'a [PoolSpec], config: &ChainConfig) -> Vec<Family<'a>> {
    let groups = by_uplink(config, nat);
    let known: Addresses = rows_of(nat, rows).flat_map(PoolSpec::addresses).copied().collect();
    let family = |group: &Addresses| Family { added: group - &known, ..Family::default() };
    let mut all: Vec<Family<'a>> = groups.iter().map(family).collect();
    all.resize_with(all.len().max(1), Family::default);
    let mut unwanted = Vec::new();
    for row in rows_of(nat, rows) {
        let is_home = |at: &usize| row.addresses().iter().any(|it| groups[*at].contains(it));
        let mut homes = (0..groups.len()).filter(is_home);
        match homes.next() {
            Some(at) => {
                all[at].rows.push(row);
                all[at].is_mixed |= homes.next().is_some();
            }
            None => unwanted.push(row),
        }
    }
    let is_new = |family: &Family<'_>| family.rows.is_empty() && !family.added.is_empty();
    let has_groups = !config.uplinks.is_empty() || !config.pools_with_rows().is_empty();
    let has_room = has_groups && rows_of(nat, rows).count() < AVOIDABLE_ROWS;
    let keeper = all.iter().position(|family| has_room && !family.rows.is_empty());
    for row in unwanted {
        let heir = keeper.or_else(|| all.iter().position(is_new)).unwrap_or(0);
        let heir = &mut all[heir];
        heir.rows.push(row);
        match keeper {
            Some(_) => heir.orphans += 1,
            None => heir.rows.sort_by_key(|row| row.id()),
        }
    }
    all.retain(|family| !family.rows.is_empty() || !family.added.is_empty());
    all
}

/// Returns the ids of the rows of each family.
pub(super) fn division(nat: u8, rows: &[PoolSpec], config: &ChainConfig) -> BTreeSet<BTreeSet<u8>> {
    let ids = |family: Family<'_>| family.rows.iter().map(|row| row.id().0).collect();
    families(nat, rows, config).into_iter().map(ids).collect()
}
