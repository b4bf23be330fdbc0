//! Checks that no port has leaked, by a scan of all entries and pools.
//!
//! **Invariant:** Each port in use belongs to exactly one entry, and each entry's port is in use.
//! Test: `no_entry_expires_early_or_twice_with_any_changes_of_owner`.

use super::upkeep::{EntryRules, PoolPort};
use crate::Entry;
use crate::key::Key;
use crate::pools::spec::PoolSpec;
use crate::pools::{PoolCounts, SlotPool, port_class};
use crate::types::PoolId;
use core::net::SocketAddrV4;
use std::collections::BTreeMap;
use thiserror::Error;

/// Port usage of a shard. `live + resting` ports are not free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolReport {
    /// Number of blocks with a holder.
    pub blocks_held: u64,
    /// Number of ports in use, each for one entry.
    pub live: u64,
    /// Number of returned ports that rest.
    pub resting: u64,
}

/// An inconsistency between ports and entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PoolLeak {
    /// A port is in use without an entry.
    #[error(
        "port {} (class {class}) of {pool} is in use, and no entry holds it",
        address(*.1), pool = .0, class = .2
    )]
    NoEntry(PoolId, [u8; 6], u8),
    /// Two entries hold one port.
    #[error("{} is held by two entries: {} and {}", port(.0), entry(.1), entry(.2))]
    TwoEntries(PoolPort, Key, Key),
    /// An entry holds a port that is free or resting, or not one of the shard's.
    #[error("entry {} holds {}, which is not in use", entry(.1), port(.0))]
    NoPort(PoolPort, Key),
}

fn address([a, b, c, d, high, low]: [u8; 6]) -> SocketAddrV4 {
    SocketAddrV4::new([a, b, c, d].into(), u16::from_be_bytes([high, low]))
}

fn port(PoolPort { pool, protocol, endpoint }: &PoolPort) -> String {
    format!("port {} (protocol {protocol}) of {pool}", address(*endpoint))
}

fn entry(key: &Key) -> String {
    let (one, other) = key.ends();
    format!("{one} - {other} (kind {}, protocol {})", key.kind(), key.protocol())
}

/// The identity of a port: id of its NAT's first pool, protocol class, endpoint.
type Port = (PoolId, u8, [u8; 6]);

/// Checks entries against `pools`, which must contain all pools of all slots with used ports.
///
/// # Errors
/// Describes the first inconsistency.
pub fn pool_check<'a>(
    entries: impl Iterator<Item = (Key, Entry)>,
    pools: impl Iterator<Item = (&'a PoolSpec, &'a SlotPool)>,
    rules: &dyn EntryRules,
) -> Result<PoolReport, PoolLeak> {
    let mut held: BTreeMap<Port, (PoolPort, Key)> = BTreeMap::new();
    for (key, entry) in entries {
        let Some(port) = rules.port(&key, &entry) else { continue };
        let class = port_class(port.protocol).ok_or(PoolLeak::NoPort(port, key))?;
        if let Some((_, other)) = held.insert((port.pool, class, port.endpoint), (port, key)) {
            return Err(PoolLeak::TwoEntries(port, other, key));
        }
    }
    let mut report = PoolReport::default();
    for (spec, pool) in pools {
        let PoolCounts { blocks_held, live, resting, .. } = pool.counts();
        report.blocks_held += u64::from(blocks_held);
        report.live += live;
        report.resting += resting;
        for (class, endpoint) in pool.live_ports(spec) {
            if held.remove(&(spec.nat(), class, endpoint)).is_none() {
                return Err(PoolLeak::NoEntry(spec.id(), endpoint, class));
            }
        }
    }
    match held.into_values().next() {
        Some((port, key)) => Err(PoolLeak::NoPort(port, key)),
        None => Ok(report),
    }
}
