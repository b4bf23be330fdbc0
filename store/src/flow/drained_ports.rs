//! Finds the ports that a shard no longer needs, so that other slots can get them, and keeps a
//! change of pools from taking any others.
//!
//! **Invariant:** A port leaves its slot only after it has rested. Test:
//! `ports_pass_to_another_slot_only_after_their_rest`.

use super::FlowMachine;
use crate::pools::SlotPool;
use crate::pools::allotment::PortRun;
use crate::pools::spec::PoolSpec;
use crate::types::PoolId;
use core::ops::Range;

/// The ports of a shard's draining runs that no mapping uses and that do not rest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DrainedPorts {
    /// The version of the shard's pools.
    pub version: u64,
    /// Positions of these ports, each range with its pool.
    pub ranges: Vec<(PoolId, Range<u32>)>,
}

impl FlowMachine {
    pub(crate) fn find_drained_ports(&self) -> DrainedPorts {
        let mut ranges = Vec::new();
        for (at, spec) in (0..).zip(self.specs.pools()) {
            let runs = spec.allotted_runs().unwrap_or_default().iter();
            for run in runs.filter(|run| !run.is_open && self.slots.contains(run.slot)) {
                let unused = unused_parts(run, self.pools.get(at, run.slot));
                ranges.extend(unused.into_iter().map(|range| (spec.id(), range)));
            }
        }
        DrainedPorts { version: self.specs.version(), ranges }
    }

    /// The first pool in which new pools would take a used or resting port from its slot.
    pub(super) fn pool_that_loses_ports(&self, next: &[PoolSpec]) -> Option<PoolId> {
        self.pools.iter().find_map(|((at, slot), pool)| {
            let old = &self.specs.pools()[usize::from(at)];
            let new = &next[usize::from(at)];
            // Without a table, a pool keeps the slots of all its ports.
            new.allotted_runs()?;
            let loses = |(block, used): (u32, u64)| {
                let lost = old.ports_of(slot, block) & !new.ports_of(slot, block);
                used & lost != 0 || old.block_start(block) != new.block_start(block)
            };
            pool.used_ports(0..old.blocks()).any(loses).then_some(old.id())
        })
    }
}

/// The parts of a run between the blocks in which it has used or resting ports.
fn unused_parts(run: &PortRun, pool: Option<&SlotPool>) -> Vec<Range<u32>> {
    let mut parts = Vec::new();
    let mut from = run.first;
    for (block, used) in pool.into_iter().flat_map(|pool| pool.used_ports(run.blocks())) {
        if used & run.bits_in(block) != 0 {
            let part = run.part_in(block);
            parts.push(from..part.start);
            from = part.end;
        }
    }
    parts.push(from..run.end);
    parts.retain(|part| !part.is_empty());
    parts
}
