//! Which slot has which external ports, in a cluster that has changed its addresses at level 2.
//!
//! A slot gives out only its own ports, and at first these lie on one or two addresses. So when an
//! address closes, some slots need ports of other slots. These ports *pass*: their slot stops
//! giving them out, and the other slot gets them once no mapping uses them and they have rested.
//! Meanwhile a slot that has too few others goes on giving out ports of its closing address.
//!
//! A new address takes the place of a lost one, or a new place in the NAT's first row. So addresses
//! can be added any number of times. Rows without a table keep their equal division.
//!
//! With uplinks all this happens within a *family*: the rows with the addresses of one uplink.
//!
//! The tables are stored beside the [`AddressPlan`]. This module is pure.
//!
//! **Invariant:** A port changes its slot only after the shard has reported it as drained, and each
//! slot always gives out some port. Test:
//! `through_any_changes_ports_move_only_when_drained_and_slots_keep_a_fair_share`.

pub(crate) mod families;
mod pieces;
mod shares;
mod table;
#[cfg(test)]
mod tests;

use crate::config::address_plan::{AddressPlan, AddressPlanError, Addresses, addresses_of};
use crate::config::address_plan::{NAT64_POOL, NATS, Section, section};
use crate::config::address_range::covering;
use crate::config::chain::ChainConfig;
use core::cmp::Reverse;
use core::net::Ipv4Addr;
use core::ops::Range;
use families::{Family, division, families};
use nearstate_store::pools::RUNS_MAX;
use nearstate_store::pools::spec::{BLOCK_PORTS, FIRST_PORT, PoolSpecError};
use nearstate_store::{PoolId, PoolSpec};
use pieces::{Grounds, Pieces};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use table::{Fate, Table};

/// The level from which pools may have tables.
const TABLES_LEVEL: u32 = 2;
/// Most slots of a cluster with tables. Each slot needs a few runs.
pub const SLOTS_WITH_TABLES_MAX: u32 = 8192;
/// Most runs up to which ports pass in parts. The rest is room for the next change.
const RUNS_FOR_PARTS_MAX: usize = RUNS_MAX * 2 / 3;

const MIXED_UPLINKS: &str = "uplinks: the NAT got addresses of several uplinks before they were \
    named, so new mappings cannot avoid one of these when it is down; give it other addresses";

/// Returns whether a cluster of this level and number of slots can have tables of ports.
pub const fn are_possible(level: u32, slots: u32) -> bool {
    level >= TABLES_LEVEL && slots <= SLOTS_WITH_TABLES_MAX
}

/// The tables of the rows that have one, and the blocks that no slot gives out for now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortTables {
    #[serde(default, rename = "ports", skip_serializing_if = "Vec::is_empty")]
    tables: Vec<Table>,
    /// From level 3 on.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    kept: BTreeSet<KeptBlock>,
}

/// A block that stays reserved without a forward, until no member can translate it any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct KeptBlock {
    address: Ipv4Addr,
    /// Its first port.
    port: u16,
}

/// Returns the blocks that forwards take from the pools.
fn forwarded_blocks(config: &ChainConfig) -> BTreeSet<KeptBlock> {
    let mut blocks = BTreeSet::new();
    for nat in NATS.map(|nat| section(config, nat)) {
        let addresses = nat.all_addresses();
        let taken =
            nat.forwarded().filter(|(at, port)| *port >= FIRST_PORT && addresses.contains(at));
        blocks.extend(
            taken.map(|(address, port)| KeptBlock { address, port: port - port % BLOCK_PORTS }),
        );
    }
    blocks
}

/// Ports of a pool that their shard neither gives out nor uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drained {
    pub pool: u8,
    pub ports: Range<u32>,
}

/// A change of the settings, as far as addresses depend on it.
#[derive(Clone, Copy)]
pub struct AddressChange<'a> {
    /// All rows of the settings in force.
    pub rows: &'a [PoolSpec],
    /// The plan of the settings in force.
    pub plan: &'a AddressPlan,
    pub old: &'a ChainConfig,
    pub new: &'a ChainConfig,
    /// The number of the new settings.
    pub number: u64,
    /// Whether a port may be in use. Otherwise ports pass at once.
    pub has_flows: bool,
}

/// The plan of new settings.
#[derive(Debug)]
pub struct Planned {
    pub plan: AddressPlan,
    pub tables: PortTables,
    /// What the change does to slots, for the operator.
    pub effects: Vec<String>,
}

impl PortTables {
    /// Reads the tables from the text of a plan.
    #[inline]
    pub fn from_text(text: &str) -> Result<Self, String> {
        toml::from_str(text)
            .map_err(|error| format!("the tables of external ports are invalid: {error}"))
    }

    /// Returns the text in which the cluster's settings contain a plan with these tables.
    #[inline]
    pub fn text_with(&self, plan: &AddressPlan) -> String {
        plan.to_text() + &toml::to_string(self).expect("plain values can be written as TOML")
    }

    /// Returns the first endpoint of each block that stays reserved without a forward.
    #[doc(hidden)]
    pub fn kept(&self) -> impl ExactSizeIterator<Item = (Ipv4Addr, u16)> {
        self.kept.iter().map(|block| (block.address, block.port))
    }

    /// Keeps the blocks reserved that lose their last forward by a change.
    #[doc(hidden)]
    pub fn keep_blocks(&mut self, old: &ChainConfig, new: &ChainConfig) {
        self.kept = &(&self.kept | &forwarded_blocks(old)) - &forwarded_blocks(new);
    }

    /// Frees the kept blocks, and returns whether there were any. Shards then need new pools.
    #[doc(hidden)]
    pub fn free_blocks(&mut self) -> bool {
        !core::mem::take(&mut self.kept).is_empty()
    }

    /// Returns a row with its table, if it has one.
    pub(crate) fn applied_to(&self, row: PoolSpec) -> Result<PoolSpec, PoolSpecError> {
        match self.of(row.id()) {
            Some(table) => table.applied_to(row),
            None => Ok(row),
        }
    }

    fn of(&self, pool: PoolId) -> Option<&Table> {
        self.tables.iter().find(|table| table.pool == pool.0)
    }

    /// Returns whether some ports wait to leave their slot.
    pub fn is_draining(&self) -> bool {
        self.tables.iter().flat_map(|table| &table.runs).any(|run| run.fate != Fate::Stays)
    }

    /// Returns the addresses of which some slot gives out ports by a table.
    pub fn open_addresses(&self) -> Addresses {
        self.tables.iter().flat_map(Table::open_addresses).collect()
    }

    /// Returns plan and tables for new settings.
    ///
    /// # Errors
    /// If a NAT cannot have its addresses.
    pub fn next(&self, change: AddressChange<'_>) -> Result<Planned, AddressPlanError> {
        let AddressChange { rows, plan, old, new, number, has_flows } = change;
        let known = NATS.map(|nat| {
            rows_of(nat, rows).flat_map(|row| row.addresses().iter().copied()).collect()
        });
        let plan = plan.with_addresses(&known, old, new, number)?;
        let mut next = Planned { plan, tables: self.clone(), effects: Vec::new() };
        let highest = rows.iter().map(|row| row.id().0).fold(NAT64_POOL, u8::max);
        for nat in NATS {
            let Some(first) = rows_of(nat, rows).next() else { continue };
            let has_table = rows_of(nat, rows).any(|row| self.of(row.id()).is_some());
            let [before, after] = [old, new].map(|config| section(config, nat));
            // A reserved block counts for no slot, and needs a slot again when its forward is gone.
            // Their order must not count, because it gives the shards no new version of the pools.
            let forwarded = |section: Section<'_>| section.forwarded().collect::<BTreeSet<_>>();
            let is_changed = before.all_addresses() != after.all_addresses()
                || (has_table && forwarded(before) != forwarded(after))
                || division(nat, rows, old) != division(nat, rows, new);
            if is_changed {
                next.plan.version = number;
            }
            for family in families(nat, rows, new) {
                if family.is_mixed && (is_changed || old.uplinks != new.uplinks) {
                    next.effects.push(MIXED_UPLINKS.to_owned());
                }
                if !is_changed {
                    continue;
                } else if !family.rows.is_empty() {
                    next.share_anew(family, after, has_flows)?;
                    continue;
                }
                let id = PoolId(next.plan.add_row(highest, nat, &family.added)?);
                let row = first.another_row(id, family.added.into_iter().collect());
                let row = row.map_err(|_| AddressPlanError::Rows)?;
                // No port of a new row is in use.
                next.share_anew(Family { rows: vec![&row], ..Family::default() }, after, false)?;
            }
        }
        // The rows of several uplinks or pools may change alike.
        next.effects.dedup();
        Ok(next)
    }

    /// Returns the tables after shards have reported these ports as drained.
    pub fn after_draining(
        &self,
        rows: &[PoolSpec],
        plan: &AddressPlan,
        config: &ChainConfig,
        drained: Vec<Drained>,
    ) -> Self {
        let drained = self.worth_passing(drained);
        self.changed(rows, plan, config, &drained, |pieces| pieces.release(&drained))
    }

    /// Returns the tables in which slots wait for other ports than those that have not drained.
    pub fn with_other_ports(
        &self,
        rows: &[PoolSpec],
        plan: &AddressPlan,
        config: &ChainConfig,
    ) -> Self {
        self.changed(rows, plan, config, &[], |pieces| {
            pieces.share().expect("these addresses were shared before");
        })
    }

    /// Cuts the ports of each family that has a table into pieces, and returns the changed tables.
    fn changed(
        &self,
        rows: &[PoolSpec],
        plan: &AddressPlan,
        config: &ChainConfig,
        drained: &[Drained],
        change: impl Fn(&mut Pieces),
    ) -> Self {
        let mut next = self.clone();
        let of_nat = |nat| families(nat, rows, config).into_iter().map(move |it| (nat, it.rows));
        for (nat, rows) in NATS.into_iter().flat_map(of_nat) {
            if rows.iter().any(|row| self.of(row.id()).is_some()) {
                let grounds = Grounds::new(plan, section(config, nat));
                let mut pieces =
                    Pieces::cut(self.all_of(&rows), &grounds, drained, rows[0].slots());
                change(&mut pieces);
                next.keep_changed(&rows, plan, pieces.joined());
            }
        }
        next
    }

    /// Selects the drained ports that leave their slot now: whole runs, and the longest parts of
    /// runs for which another slot waits. The result is sorted.
    fn worth_passing(&self, mut drained: Vec<Drained>) -> Vec<Drained> {
        let runs: usize = self.tables.iter().map(|table| table.runs.len()).sum();
        // A part can cut one run into three.
        let mut parts_left = RUNS_FOR_PARTS_MAX.saturating_sub(runs) / 2;
        drained.sort_by_key(|one| Reverse(one.ports.len()));
        drained.retain(|Drained { pool, ports }| {
            let run = self.of(PoolId(*pool)).and_then(|table| table.run_at(ports.start));
            match run.filter(|run| !ports.is_empty() && ports.end <= run.ports.end) {
                Some(run) if run.ports == *ports => run.fate != Fate::Stays,
                Some(run) if matches!(run.fate, Fate::PassesTo(_)) && parts_left > 0 => {
                    parts_left -= 1;
                    true
                }
                _ => false,
            }
        });
        drained.sort_by_key(|one| (one.pool, one.ports.start));
        drained
    }

    /// Returns a table for each row: its own, or one with its equal division.
    fn all_of(&self, rows: &[&PoolSpec]) -> Vec<Table> {
        let closing = |row: &PoolSpec| row.closing().iter().copied().collect();
        let equal = |row: &PoolSpec| Table::equal(row, &closing(row));
        rows.iter().map(|row| self.of(row.id()).cloned().unwrap_or_else(|| equal(row))).collect()
    }

    /// Stores the new tables of rows. A row needs none while the equal division describes it.
    fn keep_changed(&mut self, rows: &[&PoolSpec], plan: &AddressPlan, tables: Vec<Table>) {
        let closing = addresses_of(&plan.closing).chain(addresses_of(&plan.lost)).collect();
        for (row, table) in rows.iter().zip(tables) {
            match self.tables.iter_mut().find(|old| old.pool == table.pool) {
                Some(old) => *old = table,
                None if table != Table::equal(row, &closing) => self.tables.push(table),
                None => {}
            }
        }
    }
}

impl Planned {
    /// Gives the new addresses of a family their places, and each slot its share of the ports.
    fn share_anew(
        &mut self,
        family: Family<'_>,
        new: Section<'_>,
        has_flows: bool,
    ) -> Result<(), AddressPlanError> {
        let rows = &family.rows[..];
        let first = family.rows[0];
        let mut tables = self.tables.all_of(rows);
        let mut lost = addresses_of(&self.plan.lost).collect();
        place(&mut tables[..rows.len() - family.orphans], family.added, &mut lost);
        self.plan.lost = covering(&lost);
        let mut pieces = Pieces::cut(tables, &Grounds::new(&self.plan, new), &[], first.slots());
        let shared = pieces.share()?;
        if !has_flows {
            pieces.pass_at_once();
        }
        self.tables.keep_changed(rows, &self.plan, pieces.joined());

        if shared.waiting_slots > 0 {
            self.effects.push(format!(
                "port blocks: {} of {} slots get blocks of other slots; until enough of these are \
                 free, they go on giving out ports of closing addresses",
                shared.waiting_slots,
                first.slots()
            ));
        }
        let quota = u32::from(first.blocks_per_holder_max()) * u32::from(BLOCK_PORTS);
        if shared.average_ports < quota {
            self.effects.push(format!(
                "port blocks: each of the {} slots has only about {} ports for all its \
                 subscribers, and one subscriber may use {quota}",
                first.slots(),
                shared.average_ports
            ));
        }
        Ok(())
    }
}

fn rows_of(nat: u8, rows: &[PoolSpec]) -> impl Iterator<Item = &PoolSpec> {
    rows.iter().filter(move |row| row.nat().0 == nat)
}

/// Gives each wanted address the place of a drained lost address, or a new one.
fn place(tables: &mut [Table], mut wanted: Addresses, lost: &mut Addresses) {
    for table in &mut *tables {
        for place in 0..table.addresses.len() {
            let before: Ipv4Addr = table.addresses[place];
            if lost.contains(&before)
                && !table.has_runs_at(place)
                && let Some(address) = wanted.pop_first()
            {
                lost.remove(&before);
                table.addresses[place] = address;
            }
        }
    }
    tables[0].addresses.extend(wanted);
}
