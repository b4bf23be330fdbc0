//! Which slot has which ports of a pool, and gives them out: by the equal division or by the table.

use super::{BLOCK_PORTS, BLOCKS_PER_ADDRESS, PoolSpec};
use crate::mutant::{self, Mutant};
use crate::pools::allotment::PortRun;
use crate::types::SlotId;
use core::net::Ipv4Addr;
use core::ops::Range;

/// The position of a port in the sequence of a pool's ports.
const fn position(block: u32, port: u16) -> u32 {
    block * BLOCK_PORTS as u32 + (port % BLOCK_PORTS) as u32
}

impl PoolSpec {
    /// The slot that gives out this port.
    #[inline]
    #[must_use]
    pub fn slot_of(&self, address: Ipv4Addr, port: u16) -> Option<SlotId> {
        let is_renumbered = mutant::is(Mutant::RenumbersAddresses);
        let gone = self.closing.iter().filter(|one| is_renumbered && **one < address).count();
        let block = self.block_of(address, port)?.saturating_sub(gone as u32 * BLOCKS_PER_ADDRESS);
        if let Some(table) = &self.allotment {
            return table.run_at(position(block, port)).map(|run| run.slot);
        }
        Some(SlotId((u64::from(block) * u64::from(self.slots) / u64::from(self.blocks())) as u16))
    }

    /// The blocks of a slot by the equal division. A table ([`PoolSpec::allotted_runs`]) replaces
    /// them.
    #[must_use]
    pub fn blocks_of(&self, slot: SlotId) -> Range<u32> {
        let edge = |slot: u64| {
            // The first block b with b * slots / blocks >= slot.
            (slot.min(self.slots.into()) * u64::from(self.blocks())).div_ceil(u64::from(self.slots))
                as u32
        };
        edge(u64::from(slot.0))..edge(u64::from(slot.0) + 1)
    }

    /// The longest sequence of blocks in which a slot gives out ports, apart from excluded ones.
    #[must_use]
    pub fn main_blocks_of(&self, slot: SlotId) -> Range<u32> {
        let Some(table) = &self.allotment else { return self.blocks_of(slot) };
        let open = table.runs_of(slot).iter().filter(|run| run.is_open);
        open.map(PortRun::blocks).max_by_key(Range::len).unwrap_or_default()
    }

    /// The blocks in which a slot gives out ports, in order.
    pub(crate) fn given_blocks(&self, slot: SlotId) -> impl Iterator<Item = u32> + '_ {
        let equal = if self.allotment.is_none() { self.blocks_of(slot) } else { 0..0 };
        let allotted = self.allotment.iter().flat_map(move |table| table.open_blocks(slot));
        let allotted = allotted.filter(|block| !self.is_excluded(*block));
        equal.filter(|block| self.gives(*block)).chain(allotted)
    }

    /// Number of blocks that a slot gives out.
    #[must_use]
    pub fn blocks_given(&self, slot: SlotId) -> u32 {
        if !self.closing.is_empty() || self.allotment.is_some() {
            return self.given_blocks(slot).count() as u32;
        }
        let run = self.blocks_of(slot);
        let excluded = self.excluded.iter().filter(|block| run.contains(block)).count();
        run.len() as u32 - excluded as u32
    }

    /// Whether each slot gives out all its blocks completely.
    #[inline(always)]
    pub(crate) fn gives_all(&self) -> bool {
        self.excluded.is_empty() && self.closing.is_empty() && self.allotment.is_none()
    }

    /// Whether ports of a block are given out.
    #[must_use]
    #[inline(always)]
    pub fn gives(&self, block: u32) -> bool {
        self.gives_all() || self.search_given_ports(None, block) != 0
    }

    /// The ports that a slot gives out in one of its blocks, one bit each.
    #[inline(always)]
    pub(crate) fn given_ports(&self, slot: SlotId, block: u32) -> u64 {
        if self.gives_all() { u64::MAX } else { self.search_given_ports(Some(slot), block) }
    }

    /// The ports of a block that one slot or any slot gives out.
    #[inline(never)]
    fn search_given_ports(&self, slot: Option<SlotId>, block: u32) -> u64 {
        match &self.allotment {
            _ if self.is_excluded(block) => 0,
            Some(table) => {
                let is_given = |run: &&PortRun| run.is_open && slot.is_none_or(|of| of == run.slot);
                table.runs_in(block).filter(is_given).map(|run| run.bits_in(block)).sum()
            }
            None if self.closing.binary_search(&self.block_start(block).0).is_ok() => 0,
            None => u64::MAX,
        }
    }

    /// The ports of a block that belong to a slot, whether it gives them out or not.
    pub(crate) fn ports_of(&self, slot: SlotId, block: u32) -> u64 {
        match &self.allotment {
            Some(table) => {
                let own = table.runs_in(block).filter(|run| run.slot == slot);
                own.map(|run| run.bits_in(block)).sum()
            }
            None if self.blocks_of(slot).contains(&block) => u64::MAX,
            None => 0,
        }
    }

    /// Address and first port of a slot's part of a block.
    pub(crate) fn part_start(&self, slot: SlotId, block: u32) -> (Ipv4Addr, u16) {
        let (address, port) = self.block_start(block);
        let own = if self.allotment.is_some() { self.ports_of(slot, block) } else { u64::MAX };
        (address, port + own.trailing_zeros() as u16 % BLOCK_PORTS)
    }

    fn is_excluded(&self, block: u32) -> bool {
        self.excluded.binary_search(&block).is_ok()
    }

    /// Whether this port can be given out.
    #[must_use]
    pub fn gives_port(&self, address: Ipv4Addr, port: u16) -> bool {
        let is_given =
            |block| self.search_given_ports(None, block) >> (port % BLOCK_PORTS) & 1 == 1;
        self.block_of(address, port).is_some_and(is_given)
    }
}
