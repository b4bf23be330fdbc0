//! Frees the ports of a machine after their rest, and records each change of a block's holder.

use super::FlowMachine;
use super::holdings::HeldBlock;
use super::tenants::ports::Owner;
use crate::pools::block_journal::{BlockRecord, BlockShare};
use crate::types::SlotId;

/// A block that was given to a holder, or is free again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockChange {
    pub(super) owner: Owner,
    /// The index of the row.
    pub(super) at: u8,
    pub(super) slot: SlotId,
    pub(super) block: u32,
    pub(super) holder: [u8; 16],
    pub(super) is_given: bool,
}

impl FlowMachine {
    /// Advances the shard's time and frees ports with a rest that is over.
    pub(super) fn advance_time(&mut self, time_ms: u64) {
        self.time_ms = self.time_ms.max(time_ms);
        let now_ms = self.time_ms;
        for at in 0..self.resting.len() {
            while let Some((_, slot)) = self.resting[at].pop_front_if(|(until, _)| *until <= now_ms)
            {
                self.release_rested(None, at as u8, slot);
            }
        }
        self.release_rested_of_tenants();
    }

    pub(super) fn release_rested(&mut self, owner: Owner, at: u8, slot: SlotId) {
        let now_ms = self.time_ms;
        let mut freed = Vec::new();
        let tell = &mut |block, holder| freed.push((block, holder));
        self.slot_pool(owner, at, slot).1.release_rested_with(now_ms, tell);
        for (block, holder) in freed {
            self.record_block(BlockChange { owner, at, slot, block, holder, is_given: false });
        }
    }

    pub(super) fn record_block(&mut self, change: BlockChange) {
        let BlockChange { owner, at, slot, block, holder, is_given } = change;
        let time_ms = self.time_ms;
        let ports = self.ports(owner);
        if self.tap.is_on() {
            let spec = &ports.specs[usize::from(at)];
            self.tap.tell_block(HeldBlock::new(owner, spec, slot, block, holder), is_given);
        }
        let nat = ports.specs[usize::from(at)].nat();
        let of_slot = ports.blocks_of_nat(nat, slot);
        let elsewhere = ports.open_blocks_elsewhere(at, slot, holder);
        let (spec, theirs) = self.slot_pool(owner, at, slot);
        let record = BlockRecord {
            time_ms,
            pool: nat,
            slot,
            first: spec.part_start(slot, block),
            holder,
            is_given,
            of_holder: BlockShare {
                held: theirs.open_blocks(spec, holder) + elsewhere,
                // No warning follows when a block is free again, so the search is left out.
                of: if is_given { theirs.blocks_in_reach(spec, holder) + elsewhere } else { 0 },
            },
            of_slot,
        };
        self.journal.push(record);
    }
}
