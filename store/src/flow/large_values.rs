//! The part of a flow machine in large values: it decides edits, frees values and answers loads.

use super::FlowMachine;
use super::plan::Plan;
use crate::consensus::SNAPSHOT_BYTES_MAX;
use crate::key::Key;
use crate::large::area::LargeRoom;
use crate::large::runs::Runs;
use crate::large::{LargeAnswer, LargeEdit, LargeRequest};
use crate::large_edit::EditView;
use crate::limits::LARGE_BYTES_MAX;
use crate::transaction::{Outcome, Refusal, Transaction, Write};
use crate::types::LogIndex;

/// The most bytes of large values beside a table for this many entries. Both fit into a snapshot.
#[must_use]
pub fn large_bytes_max(entries_max: u32) -> u64 {
    LARGE_BYTES_MAX.min((SNAPSHOT_BYTES_MAX as u64).saturating_sub(u64::from(entries_max) * 128))
}

impl FlowMachine {
    /// Decides one transaction with an edit, like [`FlowMachine::apply_one`].
    pub fn apply_large(
        &mut self,
        index: LogIndex,
        time_ms: u64,
        transaction: &Transaction,
        edit: &LargeEdit,
    ) -> Outcome {
        self.advance_time(time_ms);
        self.transact(index, transaction, edit.view().as_ref())
    }

    /// Writes the answer to a load into `answer`. Returns `false`, and writes nothing, if the slot
    /// cannot be read here.
    pub fn load_large(&self, request: &LargeRequest, answer: &mut LargeAnswer) -> bool {
        // The values of a slot that is still being imported may be incomplete.
        let is_readable = self.slots.contains(request.slot) || self.moving.is_read(request.slot);
        if is_readable {
            let entry = self.table.get(&request.key).filter(|entry| entry.slot == request.slot);
            let value = entry.and_then(|_| self.large.get(&request.key));
            answer.fill(request, entry, value.map_or(&Runs::default(), |value| &value.runs));
        }
        is_readable
    }

    /// Whether this replica has at least the version of the entry that a load asks for.
    pub(crate) fn is_current_for(&self, request: &LargeRequest) -> bool {
        self.table.get(&request.key).is_some_and(|entry| entry.version >= request.version)
    }

    /// The bytes that all large values count for in quotas.
    #[must_use]
    pub fn large_bytes(&self) -> u64 {
        self.large.cost()
    }

    /// Checks that the transaction puts the edit's entry, and that the edit keeps its bounds.
    #[inline(never)]
    pub(super) fn admit_edit(
        &mut self,
        transaction: &Transaction,
        edit: &EditView<'_>,
    ) -> Result<(), Refusal> {
        let puts = |write: &Write| match write {
            Write::Put { key, fill, .. } => *key == edit.key && fill.key_at.is_none(),
            _ => false,
        };
        let writes = &transaction.writes;
        if !writes.iter().any(puts) || writes.contains(&Write::Delete(edit.key)) {
            return Err(Refusal::Malformed);
        }
        let room = LargeRoom {
            shard_bytes: large_bytes_max(self.specs.entries_max()),
            tenant_bytes: self.tenants.large_bytes_max(edit.key.tenant(), &self.slots),
            has_tenants: !self.tenants.is_empty(),
        };
        self.large.admit(edit, room)
    }

    /// Makes the changes of large values that a committed transaction has.
    #[inline]
    pub(super) fn change_large(
        &mut self,
        transaction: &Transaction,
        plan: &Plan,
        edit: Option<&EditView<'_>>,
    ) {
        if plan.may_remove && !self.large.is_empty() {
            // The plan has no removal for an entry that the transaction puts again.
            for write in &transaction.writes {
                if let Write::Delete(key) = write {
                    self.large.remove(key);
                }
            }
        }
        if let Some(edit) = edit {
            self.large.apply(edit);
        }
    }

    /// Removes an entry of a moving slot with its large value.
    pub(super) fn remove_moved(&mut self, key: &Key) {
        self.table.remove(key);
        self.large.remove(key);
    }
}

#[cfg(test)]
mod tests;
