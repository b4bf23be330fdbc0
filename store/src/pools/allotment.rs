//! The slots of a pool's ports as a table, for pools that no longer follow the equal division.
//!
//! The equal division ([`super::spec`]) depends on the whole list of addresses. With a table, the
//! list can grow, an address can take the place of a lost one, and ports can pass from one slot to
//! another.
//!
//! All ports of a pool form one sequence, address by address. A *run* is a part of it that one slot
//! has. The slot gives out the ports of an *open* run. A run that is not open *drains*: its
//! mappings go on, and its ports are free for another slot once the last one has rested. Runs
//! consist of whole blocks, unless the NAT has fewer blocks than the cluster has slots.

use super::spec::{BLOCK_PORTS, BLOCKS_PER_ADDRESS, PoolSpecError};
use crate::types::SlotId;
use core::net::Ipv4Addr;
use core::ops::Range;

/// Number of ports of one address that a pool gives out.
pub const PORTS_PER_ADDRESS: u32 = BLOCKS_PER_ADDRESS * BLOCK;
/// Most runs of all pools. They fit into one log entry.
pub const RUNS_MAX: usize = 24_576;

const BLOCK: u32 = BLOCK_PORTS as u32;

/// Consecutive ports of a pool that belong to one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PortRun {
    /// Position of the first port in the sequence of the pool's ports.
    pub first: u32,
    /// Position after the last port.
    pub end: u32,
    /// The slot of the mappings with these ports.
    pub slot: SlotId,
    /// Whether the slot gives out these ports.
    pub is_open: bool,
}

impl PortRun {
    /// Makes a run of the ports at these positions.
    #[must_use]
    pub const fn new(ports: Range<u32>, slot: SlotId, is_open: bool) -> Self {
        Self { first: ports.start, end: ports.end, slot, is_open }
    }

    /// The blocks that contain a port of the run.
    pub(crate) const fn blocks(&self) -> Range<u32> {
        self.first / BLOCK..self.end.div_ceil(BLOCK)
    }

    /// The positions of the run's ports in one of its blocks.
    pub(crate) fn part_in(&self, block: u32) -> Range<u32> {
        self.first.max(block * BLOCK)..self.end.min((block + 1) * BLOCK)
    }

    /// The run's ports in one of its blocks, one bit each.
    pub(crate) fn bits_in(&self, block: u32) -> u64 {
        let part = self.part_in(block);
        u64::MAX >> (BLOCK - part.len() as u32) << (part.start % BLOCK)
    }
}

/// An address and its place in the pool's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    address: Ipv4Addr,
    number: u32,
}

/// The runs of a pool, with indexes for packets and slots.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Allotment {
    /// In the order of their ports.
    runs: Vec<PortRun>,
    /// The same runs, in the order of their slots.
    by_slot: Vec<PortRun>,
    /// In the order of their addresses.
    places: Vec<Place>,
}

impl Allotment {
    pub(super) fn new(
        addresses: &[Ipv4Addr],
        runs: Vec<PortRun>,
        slots: u32,
    ) -> Result<Self, PoolSpecError> {
        let places = addresses.iter().zip(0..);
        let mut places: Vec<_> =
            places.map(|(&address, number)| Place { address, number }).collect();
        places.sort_unstable();
        if let Some(pair) = places.windows(2).find(|pair| pair[0].address == pair[1].address) {
            return Err(PoolSpecError::Twice(pair[0].address));
        }
        let ports = addresses.len() as u32 * PORTS_PER_ADDRESS;
        let is_valid = |run: &PortRun| {
            run.first < run.end && run.end <= ports && u32::from(run.slot.0) < slots
        };
        if !runs.iter().all(is_valid) || !runs.is_sorted_by(|one, next| one.end <= next.first) {
            return Err(PoolSpecError::Runs);
        }
        let mut by_slot = runs.clone();
        by_slot.sort_unstable_by_key(|run| (run.slot, run.first));
        Ok(Self { runs, by_slot, places })
    }

    pub(super) fn runs(&self) -> &[PortRun] {
        &self.runs
    }

    pub(super) fn place_of(&self, address: Ipv4Addr) -> Option<usize> {
        let at = self.places.binary_search_by_key(&address, |place| place.address).ok()?;
        Some(self.places[at].number as usize)
    }

    /// The run with the port at this position.
    pub(super) fn run_at(&self, position: u32) -> Option<&PortRun> {
        let run = self.runs.get(self.runs.partition_point(|run| run.end <= position))?;
        (run.first <= position).then_some(run)
    }

    /// The runs with ports in a block.
    pub(super) fn runs_in(&self, block: u32) -> impl Iterator<Item = &PortRun> {
        let from = self.runs.partition_point(|run| run.end <= block * BLOCK);
        self.runs[from..].iter().take_while(move |run| run.first < (block + 1) * BLOCK)
    }

    /// The runs of a slot, in the order of their ports.
    pub(super) fn runs_of(&self, slot: SlotId) -> &[PortRun] {
        let from = self.by_slot.partition_point(|run| run.slot < slot);
        let to = self.by_slot.partition_point(|run| run.slot <= slot);
        &self.by_slot[from..to]
    }

    /// The blocks in which a slot gives out ports, in order.
    pub(super) fn open_blocks(&self, slot: SlotId) -> impl Iterator<Item = u32> + '_ {
        let blocks = self.runs_of(slot).iter().filter(|run| run.is_open).flat_map(PortRun::blocks);
        let mut last = None;
        // Two runs of the slot may lie in one block.
        blocks.filter(move |block| last.replace(*block) != Some(*block))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(203, 0, 113, 9), Ipv4Addr::new(198, 19, 0, 1)];

    fn run(ports: Range<u32>, slot: u16) -> PortRun {
        PortRun::new(ports, SlotId(slot), true)
    }

    #[test]
    fn ports_are_found_by_position_block_and_slot() {
        let runs = vec![run(0..80, 1), run(80..96, 0), run(96..192, 1), run(256..320, 2)];
        let table = Allotment::new(&ADDRESSES, runs, 4).unwrap();
        assert_eq!(ADDRESSES.map(|address| table.place_of(address)), [Some(0), Some(1)]);
        let slots =
            [0, 79, 80, 191, 192, 256, 320].map(|at| table.run_at(at).map(|run| run.slot.0));
        assert_eq!(slots, [Some(1), Some(1), Some(0), Some(1), None, Some(2), None]);
        let bits: Vec<u64> = table.runs_in(1).map(|run| run.bits_in(1)).collect();
        assert_eq!(bits, [0xffff, 0xffff_0000, 0xffff_ffff_0000_0000]);
        assert_eq!(table.open_blocks(SlotId(1)).collect::<Vec<_>>(), [0, 1, 2]);
        assert_eq!(table.open_blocks(SlotId(3)).count(), 0);
    }

    #[test]
    fn runs_that_overlap_or_lie_outside_are_refused() {
        for runs in [
            vec![run(0..65, 0), run(64..128, 1)],
            vec![run(64..64, 0)],
            vec![run(0..64, 4)],
            vec![run(0..2 * PORTS_PER_ADDRESS + 1, 0)],
        ] {
            assert_eq!(Allotment::new(&ADDRESSES, runs, 4), Err(PoolSpecError::Runs));
        }
        let twice = Allotment::new(&[ADDRESSES[0]; 2], vec![], 4);
        assert_eq!(twice, Err(PoolSpecError::Twice(ADDRESSES[0])));
    }
}
