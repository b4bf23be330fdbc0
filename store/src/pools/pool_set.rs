//! All pools of a flow shard and its largest number of entries, at one version. The shard's log
//! contains each later version, so all replicas change them at the same index.
//!
//! The pools of version 0 are those of the configuration that founded the cluster. Later versions
//! add, close and open addresses, and reserve blocks. They never change the slot of a used port.
//!
//! ```text
//! set    version 8, most entries 4, pools 1, then each pool:
//! pool   id 1, id of the first row 1, slots 4, blocks of a holder 2, rest in ms 8,
//!        bits of a subscriber 1, flags 1 (1 second address, 2 table), addresses,
//!        closing addresses, excluded blocks, table if it has one
//! list   runs 4, then for each run of consecutive numbers: the first 4, count 4
//! table  parts 4, then for each: ports 4, kind 1 (0 of no slot, 1 draining, 2 open), slot 2
//! ```
//!
//! Numbers are little-endian. The reader is bounded, and accepts only what the writer produces.

use super::allotment::{PortRun, RUNS_MAX};
use super::spec::{ADDRESSES_MAX, PoolSpec, PoolSpecError, check_rows};
use crate::byte_reader::ByteReader;
use crate::consensus::PAYLOAD_BYTES_MAX;
use crate::limits::POOLS_MAX;
use crate::slot_set::SlotSet;
use crate::types::{PoolId, SlotId};
use core::net::Ipv4Addr;
use std::collections::BTreeSet;
use thiserror::Error;

/// Most addresses of all pools of a cluster. Steerers have room for so many.
pub const ADDRESSES_OF_ALL_MAX: usize = 2 * ADDRESSES_MAX;
/// Most port blocks of a pool that are reserved for port forwards.
pub const RESERVED_BLOCKS_MAX: usize = 1024;
/// Most bytes of an encoded set with tables. The rest of a log entry is for its head.
const SET_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 64;

const HAS_SECOND_ADDRESS: u8 = 1;
const HAS_TABLE: u8 = 2;

/// Reasons why pools do not fit together.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PoolSetError {
    /// There are too many pools.
    #[error(
        "the NATs would have {0} address pools, and {POOLS_MAX} are possible: add more addresses \
         at once"
    )]
    Pools(usize),
    /// Version 0 stands for the founding pools.
    #[error("the versions of changed pools begin at 1")]
    Version,
    /// There are too many addresses.
    #[error("the NATs would have {0} addresses, and {ADDRESSES_OF_ALL_MAX} are possible")]
    Addresses(usize),
    /// There are too many reserved blocks.
    #[error(
        "port forwards use ports of {0} blocks of {1}, and {RESERVED_BLOCKS_MAX} are possible: \
         choose ports that are closer together"
    )]
    Reserved(usize, PoolId),
    /// The tables of ports have too many runs.
    #[error(
        "the ports of the NATs would be divided into too many parts ({RUNS_MAX} are possible): \
         wait until `nearstate nat pools` shows no closing address, or change fewer addresses"
    )]
    Runs,
    /// Two pools have one address.
    #[error("two address pools contain {0}")]
    Overlap(Ipv4Addr),
    /// The pools' ids or common settings contradict each other.
    #[error("{0} does not fit to the other pools")]
    Unlike(PoolId),
    /// A pool is invalid, or a slot has no ports.
    #[error(transparent)]
    Pool(#[from] PoolSpecError),
}

/// The pools of a flow shard, and its largest number of entries, at one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolSet {
    version: u64,
    entries_max: u32,
    /// Sorted by id.
    pools: Vec<PoolSpec>,
}

impl PoolSet {
    /// Makes a set of pools for shards with up to `entries_max` entries. Versions rise from 1 on.
    /// Clusters without NAT have no pools.
    ///
    /// # Errors
    /// If the pools do not fit together.
    pub fn new(
        version: u64,
        entries_max: u32,
        mut pools: Vec<PoolSpec>,
    ) -> Result<Self, PoolSetError> {
        pools.sort_by_key(PoolSpec::id);
        if version == 0 {
            return Err(PoolSetError::Version);
        }
        if pools.len() > POOLS_MAX {
            return Err(PoolSetError::Pools(pools.len()));
        }
        let slots = pools.iter().map(PoolSpec::slots).max().unwrap_or(0);
        let mut addresses = BTreeSet::new();
        for (at, pool) in pools.iter().enumerate() {
            let mut earlier = pools[..at].iter();
            let is_new = earlier.clone().all(|other| other.id() != pool.id());
            let fits = match pool.id() == pool.nat() {
                true => true,
                false => earlier.any(|first| first.id() == pool.nat() && is_alike(first, pool)),
            };
            if !is_new || !fits || !pool.fits(slots) {
                return Err(PoolSetError::Unlike(pool.id()));
            }
            if pool.excluded().len() > RESERVED_BLOCKS_MAX {
                return Err(PoolSetError::Reserved(pool.excluded().len(), pool.id()));
            }
            if let Some(twice) = pool.addresses().iter().find(|one| !addresses.insert(**one)) {
                return Err(PoolSetError::Overlap(*twice));
            }
        }
        if addresses.len() > ADDRESSES_OF_ALL_MAX {
            return Err(PoolSetError::Addresses(addresses.len()));
        }
        for first in pools.iter().filter(|pool| pool.id() == pool.nat()) {
            let rows = pools.iter().filter(|pool| pool.nat() == first.id()).cloned();
            check_rows(&rows.collect::<Vec<_>>())?;
        }
        let set = Self { version, entries_max, pools };
        if set.has_tables() && !set.fits_into_an_entry() {
            return Err(PoolSetError::Runs);
        }
        Ok(set)
    }

    fn fits_into_an_entry(&self) -> bool {
        let runs: usize =
            self.pools.iter().filter_map(PoolSpec::allotted_runs).map(<[_]>::len).sum();
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        runs <= RUNS_MAX && bytes.len() <= SET_BYTES_MAX
    }

    /// Whether a pool has a table of its ports. Only clusters from level 2 on can read such a set.
    pub(crate) fn has_tables(&self) -> bool {
        self.pools.iter().any(|pool| pool.allotted_runs().is_some())
    }

    /// The founding pools, which no log contains.
    pub(crate) const fn founding(entries_max: u32, pools: Vec<PoolSpec>) -> Self {
        Self { version: 0, entries_max, pools }
    }

    /// The pools of a tenant. They have ports only in its slots.
    pub(crate) fn of_tenant(version: u64, entries_max: u32, mut pools: Vec<PoolSpec>) -> Self {
        pools.sort_by_key(PoolSpec::id);
        Self { version, entries_max, pools }
    }

    /// The version, or 0 for the founding pools.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Largest number of entries of a shard. The shard refuses further ones.
    #[must_use]
    pub const fn entries_max(&self) -> u32 {
        self.entries_max
    }

    /// Returns the set with another largest number of entries.
    #[must_use]
    pub(crate) fn with_entries_max(self, entries_max: u32) -> Self {
        Self { entries_max, ..self }
    }

    /// The pools, sorted by id.
    #[must_use]
    pub fn pools(&self) -> &[PoolSpec] {
        &self.pools
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.version.to_le_bytes());
        out.extend_from_slice(&self.entries_max.to_le_bytes());
        out.push(self.pools.len() as u8);
        for pool in &self.pools {
            out.extend_from_slice(&[pool.id().0, pool.nat().0]);
            out.extend_from_slice(&pool.slots().to_le_bytes());
            out.extend_from_slice(&pool.blocks_per_holder_max().to_le_bytes());
            out.extend_from_slice(&pool.hold_down_ms().to_le_bytes());
            let second = if pool.has_second_address() { HAS_SECOND_ADDRESS } else { 0 };
            let table = if pool.allotted_runs().is_some() { HAS_TABLE } else { 0 };
            out.extend_from_slice(&[pool.subscriber_bits(), second | table]);
            write_numbers(out, pool.addresses().iter().map(|address| address.to_bits()));
            write_numbers(out, pool.closing().iter().map(|address| address.to_bits()));
            write_numbers(out, pool.excluded().iter().copied());
            if let Some(runs) = pool.allotted_runs() {
                write_table(out, runs);
            }
        }
    }

    pub(crate) fn read(reader: &mut ByteReader<'_>) -> Result<Self, &'static str> {
        let Self { version, entries_max, pools } = Self::read_parts(reader)?;
        Self::new(version, entries_max, pools).map_err(|_| "pools that do not fit together")
    }

    /// Reads a set of [`PoolSet::of_tenant`].
    pub(crate) fn read_of_tenant(reader: &mut ByteReader<'_>) -> Result<Self, &'static str> {
        let set = Self::read_parts(reader)?;
        let is_row = |row: &PoolSpec| {
            row.nat().is_of_tenant() && row.id().is_of_tenant() && row.allotted_runs().is_some()
        };
        let is_valid = set.pools.iter().all(is_row)
            && set.pools.is_sorted_by(|one, next| one.id() < next.id());
        is_valid.then_some(set).ok_or("pools that no tenant can have")
    }

    fn read_parts(reader: &mut ByteReader<'_>) -> Result<Self, &'static str> {
        let version = reader.u64()?;
        let entries_max = reader.u32()?;
        let [count] = reader.array()?;
        let pools = (0..count).map(|_| read_pool(reader)).collect::<Result<Vec<_>, _>>()?;
        let is_sorted = pools.is_sorted_by_key(PoolSpec::id);
        if is_sorted {
            Ok(Self { version, entries_max, pools })
        } else {
            Err("pools in a wrong order")
        }
    }
}

/// Whether two rows of a NAT have the same rules for holders.
fn is_alike(one: &PoolSpec, other: &PoolSpec) -> bool {
    let rules = |pool: &PoolSpec| {
        let settings = (pool.subscriber_bits(), pool.has_second_address(), pool.hold_down_ms());
        (settings, pool.blocks_per_holder_max())
    };
    rules(one) == rules(other)
}

fn read_pool(reader: &mut ByteReader<'_>) -> Result<PoolSpec, &'static str> {
    const WRONG: &str = "an invalid pool";
    let [id, nat] = reader.array()?;
    let slots = reader.u32()?;
    let blocks_per_holder_max = reader.u16()?;
    let rest_ms = reader.u64()?;
    let [subscriber_bits, flags] = reader.array()?;
    let addresses = read_addresses(reader)?;
    let closing = read_addresses(reader)?;
    let excluded = read_numbers(reader, RESERVED_BLOCKS_MAX)?;
    let runs = (flags & HAS_TABLE != 0).then(|| read_table(reader)).transpose()?;
    let is_in_order =
        is_rising(&closing) && is_rising(&excluded) && (runs.is_some() || addresses.is_sorted());
    let has_known_flags = flags <= HAS_SECOND_ADDRESS | HAS_TABLE;
    if slots == 0 || slots > SlotSet::SLOTS_MAX || !is_in_order || !has_known_flags {
        return Err(WRONG);
    }

    let of_row =
        |list| PoolSpec::of_row(PoolId(id), PoolId(nat), list, slots, blocks_per_holder_max);
    let row = match runs {
        Some(runs) => {
            let any = of_row(vec![Ipv4Addr::UNSPECIFIED]);
            any.and_then(|row| row.with_runs(addresses, runs))
        }
        None => of_row(addresses),
    };
    let pool = row
        .and_then(|pool| pool.with_subscriber_bits(subscriber_bits))
        .and_then(|pool| pool.with_hold_down(rest_ms))
        .map_err(|_| WRONG)?
        .with_second_address(flags & HAS_SECOND_ADDRESS != 0);
    if !closing.iter().all(|one| pool.holds(*one)) || excluded.last() >= Some(&pool.blocks()) {
        return Err(WRONG);
    }
    Ok(pool.with_closing(closing.into_iter()).with_excluded(excluded))
}

fn read_addresses(reader: &mut ByteReader<'_>) -> Result<Vec<Ipv4Addr>, &'static str> {
    Ok(read_numbers(reader, ADDRESSES_OF_ALL_MAX)?.into_iter().map(Ipv4Addr::from_bits).collect())
}

fn is_rising<T: Ord>(list: &[T]) -> bool {
    list.is_sorted_by(|one, next| one < next)
}

fn write_table(out: &mut Vec<u8>, runs: &[PortRun]) {
    let mut parts = Vec::new();
    let mut count = 0_u32;
    let mut write = |ports: u32, kind: u8, slot: u16| {
        parts.extend_from_slice(&ports.to_le_bytes());
        parts.push(kind);
        parts.extend_from_slice(&slot.to_le_bytes());
        count += 1;
    };
    let mut end = 0;
    for run in runs {
        if run.first > end {
            write(run.first - end, 0, 0);
        }
        write(run.end - run.first, 1 + u8::from(run.is_open), run.slot.0);
        end = run.end;
    }
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&parts);
}

fn read_table(reader: &mut ByteReader<'_>) -> Result<Vec<PortRun>, &'static str> {
    const WRONG: &str = "an invalid table of ports";
    let mut runs: Vec<PortRun> = Vec::new();
    let mut first = 0_u32;
    let follows_a_run = |runs: &[PortRun], first| runs.last().map_or(0, |run| run.end) == first;
    for _ in 0..reader.u32()? {
        let end = first.checked_add(reader.u32()?).filter(|end| *end > first).ok_or(WRONG)?;
        let [kind] = reader.array()?;
        match (kind, reader.u16()?) {
            (0, 0) if follows_a_run(&runs, first) => {}
            (1 | 2, slot) => runs.push(PortRun::new(first..end, SlotId(slot), kind == 2)),
            _ => return Err(WRONG),
        }
        first = end;
    }
    if follows_a_run(&runs, first) { Ok(runs) } else { Err(WRONG) }
}

/// Writes numbers, and shortens those that follow each other.
fn write_numbers(out: &mut Vec<u8>, numbers: impl Iterator<Item = u32>) {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match runs.last_mut() {
            Some((first, count)) if first.checked_add(*count) == Some(number) => *count += 1,
            _ => runs.push((number, 1)),
        }
    }
    out.extend_from_slice(&(runs.len() as u32).to_le_bytes());
    for (first, count) in runs {
        out.extend_from_slice(&first.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
    }
}

fn read_numbers(reader: &mut ByteReader<'_>, limit: usize) -> Result<Vec<u32>, &'static str> {
    const WRONG: &str = "an invalid list of numbers";
    let mut numbers: Vec<u32> = Vec::new();
    for _ in 0..reader.u32()? {
        let first = reader.u32()?;
        let count = reader.u32()?;
        let continues = numbers.last().is_some_and(|last| last.checked_add(1) == Some(first));
        if continues || count == 0 || count as usize > limit - numbers.len() {
            return Err(WRONG);
        }
        numbers.extend(first..=first.checked_add(count - 1).ok_or(WRONG)?);
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(198, 19, 0, last)
    }

    fn pool(id: u8, addresses: &[u8]) -> PoolSpec {
        let addresses = addresses.iter().copied().map(address).collect();
        PoolSpec::new(PoolId(id), addresses, 16, 4).unwrap()
    }

    fn row(of: &PoolSpec, id: u8, last: u8) -> PoolSpec {
        of.another_row(PoolId(id), vec![address(last)]).unwrap()
    }

    fn read(bytes: &[u8]) -> Result<PoolSet, &'static str> {
        let mut reader = ByteReader(bytes);
        let set = PoolSet::read(&mut reader)?;
        reader.end()?;
        Ok(set)
    }

    #[test]
    fn a_set_is_read_as_it_was_written_and_damage_is_an_error_or_another_set() {
        let first = pool(0, &[1, 2, 3, 9, 11]).with_subscriber_bits(56).unwrap();
        let first = first.with_closing([address(2), address(9)].into_iter());
        let first = first.with_reserved([(address(1), 8443), (address(11), 8443)].into_iter());
        let other = pool(1, &[20]).with_second_address(false).with_hold_down(150_000).unwrap();
        let later = row(&first, 2, 30);
        let runs = [64..96, 96..128, 70_000..70_064].into_iter().zip([true, false, true]);
        let runs = runs.map(|(ports, is_open)| PortRun::new(ports, SlotId(3), is_open)).collect();
        let table = row(&first, 3, 40).with_runs([42, 43, 41].map(address).into(), runs).unwrap();
        let table = table.with_closing([address(41)].into_iter());
        let set = PoolSet::new(7, 1 << 20, vec![later, first, other, table]).unwrap();
        let mut bytes = Vec::new();
        set.write(&mut bytes);
        assert_eq!(read(&bytes), Ok(set));
        for at in 0..bytes.len() {
            assert!(read(&bytes[..at]).is_err(), "{at} bytes");
            for change in [1, 2, 0x80, 0xff] {
                let mut bad = bytes.clone();
                bad[at] ^= change;
                if let Ok(other) = read(&bad) {
                    let mut again = Vec::new();
                    other.write(&mut again);
                    assert_eq!(again, bad, "one form for each set");
                }
            }
        }
    }

    #[test]
    fn pools_that_do_not_fit_together_are_refused() {
        let first = pool(0, &[1, 2]);
        let refused = |pools: Vec<PoolSpec>| PoolSet::new(1, 64, pools).unwrap_err();
        let twice = PoolSetError::Overlap(address(2));
        assert_eq!(refused(vec![first.clone(), pool(1, &[2])]), twice);
        let unlike = |id| PoolSetError::Unlike(PoolId(id));
        assert_eq!(refused(vec![first.clone(), pool(0, &[3])]), unlike(0));
        assert_eq!(refused(vec![row(&first, 2, 3)]), unlike(2), "its first row is missing");
        let other = row(&first, 2, 3).with_second_address(false);
        assert_eq!(refused(vec![first.clone(), other]), unlike(2));
        let many = (3..3 + POOLS_MAX as u8).map(|id| row(&first, id, id));
        let many = many.chain([first.clone()]).collect();
        assert_eq!(refused(many), PoolSetError::Pools(POOLS_MAX + 1));
        let closing = first.with_closing([address(1), address(2)].into_iter());
        let nothing = PoolSpecError::NothingLeft(crate::types::SlotId(0));
        assert_eq!(refused(vec![closing]), PoolSetError::Pool(nothing));
        assert_eq!(PoolSet::new(0, 64, vec![pool(0, &[1])]), Err(PoolSetError::Version));
    }
}
