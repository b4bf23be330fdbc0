//! Changes of a flow shard's pools, as entries of its log, and the machine's part in them.
//!
//! An entry contains all pools of a new version ([`PoolSet`]), so a repeated or late entry changes
//! nothing. Released nodes of version 0.1 do not know these entries. A caller orders a change only
//! when all nodes of the cluster know them.
//!
//! **Invariant:** No change moves a used port to another slot or takes it from its holder. Pools
//! are added and never removed, and used blocks keep their addresses. Test:
//! `ports_keep_their_holder_and_slot_through_changes_and_moves`.
//!
//! ```text
//! entry  format 1, time 8, pools as in `pools/pool_set.rs`
//! ```

use super::FlowMachine;
pub use super::drained_ports::DrainedPorts;
use super::machine::PayloadError;
use super::tenants::ports::Ports;
use crate::batch::{self, STAMP_AT, check_time};
use crate::byte_reader::ByteReader;
use crate::consensus::PAYLOAD_BYTES_MAX;
pub use crate::pools::pool_set::{PoolSet, PoolSetError};
use crate::pools::rows::{Row, choose_row};
use crate::pools::spec::PoolSpec;
use crate::transaction::{Refusal, Take};
use crate::types::{PoolId, SlotId};
use core::net::Ipv4Addr;
use std::collections::VecDeque;

/// The first byte of such an entry. Batches and steps of moves start with others.
pub(crate) const FORMAT: u8 = 7;
/// The first byte if a pool has a table of its ports, from level 2 on.
const FORMAT_WITH_TABLES: u8 = 8;
const _: () = assert!(FORMAT > batch::FORMAT && FORMAT > super::move_steps::FORMAT);
const HEAD_BYTES: usize = 9;

/// A shard's answer to new pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolsReply {
    /// Pools of this version are in force in the shard. It is the ordered version or a later one.
    InForce(u64),
    /// The shard keeps its pools: with the new ones, ports of this pool would change their place.
    Refused(PoolId),
}

impl PoolsReply {
    /// Encodes the reply as a machine returns it.
    #[must_use]
    pub fn encode(self) -> Box<[u8]> {
        let (kind, number) = match self {
            Self::InForce(version) => (0, version),
            Self::Refused(pool) => (1, pool.0.into()),
        };
        let mut bytes = vec![kind];
        bytes.extend_from_slice(&number.to_le_bytes());
        bytes.into()
    }

    /// Decodes a reply. `None` if the bytes are invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, number) = bytes.split_first()?;
        let number = u64::from_le_bytes(number.try_into().ok()?);
        match kind {
            0 => Some(Self::InForce(number)),
            1 => Some(Self::Refused(PoolId(u8::try_from(number).ok()?))),
            _ => None,
        }
    }
}

/// Ports in use that no holder gets any longer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortsLeft {
    /// All closing addresses.
    pub closing: Vec<ClosingAddress>,
    /// Ports of reserved blocks: port class ([`crate::pools::port_class`]), address and port in
    /// network order.
    pub reserved: Vec<(u8, [u8; 6])>,
}

/// A closing address and the ports that its mappings still use in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosingAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The pool of the address.
    pub pool: PoolId,
    /// Ports in use.
    pub live: u64,
}

/// Whether a payload sets the pools.
pub(crate) fn is_pool_change(payload: &[u8]) -> bool {
    matches!(payload.first(), Some(&(FORMAT | FORMAT_WITH_TABLES))) && payload.len() >= HEAD_BYTES
}

fn format_for(pools: &PoolSet) -> u8 {
    if pools.has_tables() { FORMAT_WITH_TABLES } else { FORMAT }
}

/// Encodes new pools for the log, without a time, which the shard's owner will set.
#[must_use]
pub fn encode_pools(pools: &PoolSet) -> Vec<u8> {
    let mut out = vec![format_for(pools)];
    debug_assert_eq!(out.len(), STAMP_AT);
    out.extend_from_slice(&0_u64.to_le_bytes());
    pools.write(&mut out);
    out
}

/// Decodes the time and the pools of an entry.
///
/// # Errors
/// If the bytes are invalid or exceed a limit.
pub fn decode_pools(payload: &[u8]) -> Result<(u64, PoolSet), PayloadError> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        let count = payload.len();
        let limit = PAYLOAD_BYTES_MAX;
        return Err(PayloadError::TooMany { count, limit });
    }
    let mut reader = ByteReader(payload);
    let [format] = reader.array()?;
    if !matches!(format, FORMAT | FORMAT_WITH_TABLES) {
        return Err("not a change of pools".into());
    }
    let time_ms = reader.u64()?;
    check_time(time_ms)?;
    let pools = PoolSet::read(&mut reader)?;
    reader.end()?;
    if format != format_for(&pools) {
        return Err("pools of another format".into());
    }
    Ok((time_ms, pools))
}

/// The first pool that new pools would remove, move or renumber. New pools have higher ids than all
/// others, so that pools keep their place in the list.
fn obstacle(now: &[PoolSpec], next: &[PoolSpec], slots: u32) -> Option<PoolId> {
    let changed = now.iter().zip(next).find(|(old, new)| !old.may_become(new));
    let lost = now.get(next.len());
    let foreign = next.iter().find(|pool| !pool.fits(slots));
    changed.map(|(old, _)| old).or(lost).or(foreign).map(PoolSpec::id)
}

impl FlowMachine {
    /// Limits the entries to the number with which the cluster was formed. All replicas need the
    /// same number, and their tables may have more room.
    ///
    /// # Panics
    /// If the table has less room, or the machine has applied log entries.
    #[must_use]
    pub fn with_entries_max(mut self, entries_max: u32) -> Self {
        assert!(entries_max <= self.table.capacity() && self.time_ms == 0, "a new, larger table");
        self.founding = PoolSet::founding(entries_max, self.founding.pools().to_vec());
        self.set_specs(self.founding.clone());
        self
    }

    /// Applies new pools.
    pub(crate) fn change_pools(&mut self, next: PoolSet) -> PoolsReply {
        if next.version() > self.specs.version() {
            let now = self.specs.pools();
            let slots = self.slots.slot_count();
            let obstacle = obstacle(now, next.pools(), slots);
            if let Some(pool) = obstacle.or_else(|| self.pool_that_loses_ports(next.pools())) {
                return PoolsReply::Refused(pool);
            }
            self.set_specs(next);
            self.tell_new_pools();
        }
        PoolsReply::InForce(self.specs.version())
    }

    /// Replaces the list of pools.
    pub(crate) fn set_specs(&mut self, specs: PoolSet) {
        self.resting.resize_with(specs.pools().len(), VecDeque::new);
        self.moves.publish_pools(specs.version(), specs.entries_max());
        self.specs = specs;
    }

    /// Returns the pools since their last change by the log. `None` for the founding pools.
    pub(crate) fn changed_pools(&self) -> Option<PoolSet> {
        (self.specs.version() > 0).then(|| self.specs.clone())
    }

    /// Finds the ports in use that are no longer given out.
    pub(crate) fn find_ports_left(&self) -> PortsLeft {
        let mut left = PortsLeft::default();
        for (at, spec) in (0..).zip(self.specs.pools()) {
            let pool = spec.id();
            let first = left.closing.len();
            let closing = spec.closing().iter();
            left.closing.extend(closing.map(|one| ClosingAddress { address: *one, pool, live: 0 }));
            if left.closing.len() == first && !spec.has_reserved() {
                continue;
            }
            // A moving slot is counted at its target.
            let is_here =
                |((of, slot), _): &((u8, SlotId), _)| *of == at && self.slots.contains(*slot);
            let held = self.pools.iter().filter(is_here);
            for (class, endpoint) in held.flat_map(|(_, pool)| pool.live_ports(spec)) {
                let [a, b, c, d, high, low] = endpoint;
                let address = Ipv4Addr::new(a, b, c, d);
                if let Ok(place) = spec.closing().binary_search(&address) {
                    left.closing[first + place].live += 1;
                }
                if spec.is_reserved(address, u16::from_be_bytes([high, low])) {
                    left.reserved.push((class, endpoint));
                }
            }
        }
        left
    }
}

impl Ports<'_> {
    /// Returns the index of the row that gives out a port, and the number of open blocks that the
    /// holder has in the NAT's other rows.
    #[inline(always)]
    pub(super) fn row_for(self, slot: SlotId, take: &Take) -> Result<(u8, u32), Refusal> {
        match self.specs {
            [only] if only.nat() == take.pool => Ok((0, 0)),
            _ => self.search_row(slot, take),
        }
    }

    fn search_row(self, slot: SlotId, take: &Take) -> Result<(u8, u32), Refusal> {
        let mut rows = take.rows_among(self.specs);
        let all = rows.clone();
        let (first, _) = rows.next().ok_or(match take.nat().is_of_tenant() {
            // The tenant was removed, or the terms with its first row are under way.
            true => Refusal::NotThisSlot,
            false => Refusal::Malformed,
        })?;
        if rows.next().is_none() {
            return Ok((first, 0));
        }
        let all = all.map(|(at, spec)| Row { at, spec, pool: self.pools.get(at, slot) });
        choose_row(all, slot, take).ok_or(Refusal::Malformed)
    }

    /// Number of open blocks that a holder has in other rows of the same NAT.
    pub(super) fn open_blocks_elsewhere(self, at: u8, slot: SlotId, holder: [u8; 16]) -> u32 {
        let specs = self.specs;
        let nat = specs[usize::from(at)].nat();
        let others = (0..).zip(specs).filter(|(other, spec)| *other != at && spec.nat() == nat);
        let pools = others.filter_map(|(at, spec)| Some((spec, self.pools.get(at, slot)?)));
        pools.map(|(spec, pool)| pool.open_blocks(spec, holder)).sum()
    }

    /// Returns the index of the row with this port.
    pub(super) fn row_of(self, nat: PoolId, [a, b, c, d, high, low]: [u8; 6]) -> Option<u8> {
        let address = Ipv4Addr::new(a, b, c, d);
        let port = u16::from_be_bytes([high, low]);
        let has_port =
            |spec: &PoolSpec| spec.nat() == nat && spec.block_of(address, port).is_some();
        self.specs.iter().position(has_port).map(|at| at as u8)
    }
}

#[cfg(test)]
mod tests;
