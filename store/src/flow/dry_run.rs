//! Dry runs predict the outcome of a transaction, for traces. They change nothing, and take ports
//! from a copy of the slot's pool.

use super::FlowMachine;
use super::plan::Plan;
use crate::bucket::BUCKET_AT;
use crate::pools::SlotPool;
use crate::transaction::{Refusal, Transaction, Write};

/// Seeds the choice of the port. The real choice depends on the transaction's id.
const SEED: u64 = 0;

impl FlowMachine {
    /// Implements [`super::machine::Machine::dry_run`].
    pub(crate) fn predict_outcome(
        &self,
        transaction: &Transaction,
        time_ms: u64,
    ) -> Result<Option<[u8; 6]>, Refusal> {
        let slot = transaction.slot;
        if !self.slots.contains(slot) {
            return Err(Refusal::NotThisSlot);
        }
        let mut plan = Plan::default();
        for write in &transaction.writes {
            match write {
                Write::Take(take) => {
                    let ports = self.ports(self.owner_of(transaction, take.nat())?);
                    let (at, elsewhere) = ports.row_for(slot, take)?;
                    let spec = &ports.specs[usize::from(at)];
                    let pool = ports.pools.get(at, slot).cloned();
                    let mut pool = pool.unwrap_or_else(|| SlotPool::new(spec, slot));
                    let now_ms = time_ms.max(self.time_ms);
                    let taken = pool.take_beside(spec, take, elsewhere, now_ms, SEED)?;
                    plan.taken.push((at, take.protocol, taken));
                }
                Write::Put { key, value, fill, ttl_s } => {
                    plan.put(key, value, *ttl_s, *fill)?;
                }
                Write::Delete(key) => plan.delete(key),
                Write::Add { key, at: BUCKET_AT, amount } => {
                    self.plan_bucket(&mut plan, key, *amount, time_ms.max(self.time_ms))?;
                }
                // These writes need no room.
                Write::Touch(_) | Write::Add { .. } | Write::Return { .. } => {}
            }
        }
        self.check_room(slot, &plan)?;
        Ok(plan.taken.last().map(|(_, _, endpoint)| *endpoint))
    }
}
