//! Plans a transaction's writes against a flow machine's state and each other: the new entries, and
//! the taken and returned ports. Planning changes nothing except for taken ports, which are
//! returned if the plan fails.

use super::FlowMachine;
use super::block_changes::BlockChange;
use super::machine::Machine;
use super::tenants::ports::Owner;
use crate::Entry;
use crate::bucket::{BUCKET_AT, Bucket};
use crate::key::{Key, VALUE_BYTES, Value};
use crate::splitmix::mixed;
use crate::table::cell::{Content, VERSION_MAX};
use crate::table::lifetimes::TTL_MAX_S;
use crate::transaction::{Fill, Refusal, Take, Transaction, WRITES_MAX, Write};
use crate::types::SlotId;
use arrayvec::ArrayVec;

/// A port: index of its pool in the machine's list, protocol, address and port.
type PlannedPort = (u8, u8, [u8; 6]);

/// What happens to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// It is removed.
    Removal,
    /// It is written, with this lifetime in seconds. `None` keeps the old lifetime.
    Write(Option<u32>),
}

/// The change of one entry. The content has the form of a cell, so that it is not copied again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Planned {
    /// Its version and slot are set when it is written.
    pub(crate) content: Content,
    pub(crate) change: Change,
}

impl Planned {
    #[inline]
    const fn new(key: &Key, value: &Value, change: Change) -> Self {
        let entry = Entry { value: *value, ..Content::EMPTY.entry };
        Self { content: Content { key: *key, entry }, change }
    }
}

/// The effects of a transaction.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Each key once.
    pub(crate) entries: ArrayVec<Planned, WRITES_MAX>,
    /// Whether any write was a removal.
    pub(crate) may_remove: bool,
    /// The owner of the pools with the taken and returned ports.
    pub(crate) owner: Owner,
    pub(crate) taken: ArrayVec<PlannedPort, WRITES_MAX>,
    /// Port blocks that were given to a holder for these ports.
    pub(crate) blocks: ArrayVec<BlockChange, WRITES_MAX>,
    pub(crate) returned: ArrayVec<PlannedPort, WRITES_MAX>,
}

impl Plan {
    fn set(&mut self, planned: Planned) {
        match self.entries.iter_mut().find(|old| old.content.key == planned.content.key) {
            Some(old) => *old = planned,
            None => self.entries.push(planned),
        }
    }

    /// Notes the owner of a port's pool. All ports of a transaction have the same one.
    #[inline(always)]
    fn use_pools_of(&mut self, owner: Owner) -> Result<(), Refusal> {
        let is_first = self.taken.is_empty() && self.returned.is_empty();
        if owner != self.owner && !is_first {
            return Err(Refusal::Malformed);
        }
        self.owner = owner;
        Ok(())
    }

    /// Plans the removal of an entry.
    pub(super) fn delete(&mut self, key: &Key) {
        self.may_remove = true;
        self.set(Planned::new(key, &Value::ZERO, Change::Removal));
    }

    /// Plans a put, and writes the taken endpoint into key and value.
    #[inline(always)]
    pub(super) fn put(
        &mut self,
        key: &Key,
        value: &Value,
        ttl_s: u32,
        fill: Fill,
    ) -> Result<(), Refusal> {
        // Filled in place: copying data that was just written in pieces is slow.
        self.entries.push(Planned::new(key, value, Change::Write(Some(ttl_s))));
        let Some((new, before)) = self.entries.split_last_mut() else {
            unreachable!("the entry was just pushed");
        };
        let Content { key, entry } = &mut new.content;
        let taken = || self.taken.last().map(|(_, _, endpoint)| *endpoint);
        if let Some(at) = fill.key_at {
            write_endpoint(&mut key.0, at, taken()).ok_or(Refusal::Malformed)?;
        }
        if let Some(at) = fill.value_at {
            write_endpoint(&mut entry.value.0, at, taken()).ok_or(Refusal::Malformed)?;
        }
        // Kind 0 marks an empty cell.
        if key.kind() == 0 {
            return Err(Refusal::Malformed);
        }
        // The first word is compared separately. It differs for most keys, so the rest need not be
        // read.
        let is_same = |other: &Key| other.0[0] == key.0[0] && other == key;
        if let Some(old) = before.iter_mut().find(|old| is_same(&old.content.key)) {
            *old = *new;
            self.entries.pop();
        }
        Ok(())
    }
}

impl FlowMachine {
    /// Completes an empty plan. If the transaction is refused, the state is unchanged.
    pub(crate) fn plan(
        &mut self,
        transaction: &Transaction,
        plan: &mut Plan,
    ) -> Result<(), Refusal> {
        let planned = transaction
            .writes
            .iter()
            .enumerate()
            .try_for_each(|(number, write)| self.plan_write(plan, transaction, number, write))
            .and_then(|()| self.check_room(transaction.slot, plan));
        if planned.is_err() {
            for (at, protocol, endpoint) in plan.taken.drain(..).rev() {
                let (spec, pool) = self.slot_pool(plan.owner, at, transaction.slot);
                pool.undo_take(spec, protocol, endpoint);
            }
        }
        planned
    }

    fn plan_write(
        &mut self,
        plan: &mut Plan,
        transaction: &Transaction,
        number: usize,
        write: &Write,
    ) -> Result<(), Refusal> {
        match write {
            Write::Put { key, value, fill, ttl_s } => {
                if *ttl_s > TTL_MAX_S {
                    return Err(Refusal::Malformed);
                }
                plan.put(key, value, *ttl_s, *fill)?;
            }
            Write::Delete(key) => plan.delete(key),
            Write::Touch(key) => {
                if let Some(planned) = self.planned(plan, key) {
                    plan.set(planned);
                }
            }
            Write::Add { key, at: BUCKET_AT, amount } => {
                self.plan_bucket(plan, key, *amount, self.time_ms)?;
            }
            Write::Add { key, at, amount } => {
                let at = usize::from(*at);
                if !at.is_multiple_of(8) || at >= VALUE_BYTES {
                    return Err(Refusal::Malformed);
                }
                // An add to a missing entry has no effect.
                if let Some(mut planned) = self.planned(plan, key) {
                    let word = &mut planned.content.entry.value.0[at / 8];
                    *word = word.wrapping_add_signed(*amount);
                    plan.set(planned);
                }
            }
            Write::Take(take) => self.plan_take(plan, transaction, number, take)?,
            Write::Return { pool, protocol, endpoint } => {
                let owner = self.owner_of(transaction, *pool)?;
                plan.use_pools_of(owner)?;
                let Some(at) = self.ports(owner).row_of(*pool, *endpoint) else {
                    // The entries of a tenant may outlast its rows.
                    return owner.map(drop).ok_or(Refusal::Malformed);
                };
                let (spec, slot_pool) = self.slot_pool(owner, at, transaction.slot);
                if !slot_pool.owns(spec, *protocol, *endpoint) {
                    return Err(Refusal::Malformed);
                }
                plan.returned.push((at, *protocol, *endpoint));
            }
        }
        Ok(())
    }

    /// Plans an addition to a bucket.
    #[inline(never)]
    pub(super) fn plan_bucket(
        &self,
        plan: &mut Plan,
        key: &Key,
        amount: i64,
        time_ms: u64,
    ) -> Result<(), Refusal> {
        let Some(mut planned) = self.planned(plan, key) else { return Ok(()) };
        let value = &mut planned.content.entry.value;
        *value = Bucket::after(value, amount, time_ms).ok_or(Refusal::QuotaReached)?;
        plan.set(planned);
        Ok(())
    }

    fn plan_take(
        &mut self,
        plan: &mut Plan,
        transaction: &Transaction,
        number: usize,
        take: &Take,
    ) -> Result<(), Refusal> {
        let owner = self.owner_of(transaction, take.nat())?;
        let slot = transaction.slot;
        plan.use_pools_of(owner)?;
        let (at, elsewhere) = self.ports(owner).row_for(slot, take)?;
        let now_ms = self.time_ms();
        let seed = seed_of(transaction, number, take);
        let (spec, pool) = self.slot_pool(owner, at, slot);
        pool.release_rested(now_ms);
        let held = pool.blocks_held();
        let endpoint = pool.take_beside(spec, take, elsewhere, now_ms, seed)?;
        plan.taken.push((at, take.protocol, endpoint));
        if pool.blocks_held() > held {
            let block = pool.block_of(spec, take.protocol, endpoint);
            let holder = take.holder;
            plan.blocks.push(BlockChange { owner, at, slot, block, holder, is_given: true });
        }
        Ok(())
    }

    /// The entry of a key after the writes planned so far.
    fn planned(&self, plan: &Plan, key: &Key) -> Option<Planned> {
        let unchanged = |entry: Entry| Planned::new(key, &entry.value, Change::Write(None));
        match plan.entries.iter().find(|planned| planned.content.key == *key) {
            Some(planned) => (planned.change != Change::Removal).then_some(*planned),
            None => self.table.get(key).map(unchanged),
        }
    }

    /// Checks that the shard may have the planned entries.
    #[inline(always)]
    pub(super) fn check_room(&self, slot: SlotId, plan: &Plan) -> Result<(), Refusal> {
        if self.mutations + plan.entries.len() as u64 > VERSION_MAX {
            return Err(Refusal::VersionsUsedUp);
        }
        if !self.tenants.is_empty() {
            self.check_quota(slot, plan)?;
        }
        let entries = u64::from(self.table.len());
        let capacity = u64::from(self.specs.entries_max());
        if entries + plan.entries.len() as u64 <= capacity {
            // There is enough room even if all entries are new.
            return Ok(());
        }
        self.check_last_room(plan, capacity)
    }

    /// Checks a nearly full table, where it matters which of the planned entries are new.
    #[cold]
    fn check_last_room(&self, plan: &Plan, capacity: u64) -> Result<(), Refusal> {
        let mut entries = u64::from(self.table.len());
        for Planned { content, change } in &plan.entries {
            match (self.table.get(&content.key).is_some(), *change != Change::Removal) {
                (false, true) => entries += 1,
                (true, false) => entries -= 1,
                _ => {}
            }
        }
        if entries > capacity { Err(Refusal::TableFull) } else { Ok(()) }
    }
}

/// The seed for the choice of a port. It depends on the secret dice, the transaction, and the
/// position of the write.
pub(super) const fn seed_of(transaction: &Transaction, number: usize, take: &Take) -> u64 {
    let serial = transaction.id.serial.wrapping_add((number as u64) << 48);
    mixed(transaction.id.client ^ mixed(serial ^ (take.dice as u64) << 32))
}

/// Writes an endpoint over the six bytes from `at` on. `None` if they are out of range, or if there
/// is no endpoint. The words are little-endian.
#[inline(always)]
pub(super) fn write_endpoint(words: &mut [u64], at: u8, endpoint: Option<[u8; 6]>) -> Option<()> {
    const MASK: u64 = (1 << 48) - 1;
    let [a, b, c, d, e, f] = endpoint?;
    let bits = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let first = usize::from(at / 8);
    let shift = u32::from(at % 8) * 8;
    if shift > 16 {
        let second = words.get_mut(first + 1)?;
        *second = *second & !(MASK >> (64 - shift)) | bits >> (64 - shift);
    }
    let first = words.get_mut(first)?;
    *first = *first & !(MASK << shift) | bits << shift;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KEY_BYTES;

    #[test]
    fn an_endpoint_replaces_its_six_bytes_at_each_offset_where_it_fits() {
        let endpoint = [1, 2, 3, 4, 5, 6];
        for at in 0..=u8::MAX {
            let mut key = Key([u64::MAX; 5]);
            let mut bytes = [u8::MAX; KEY_BYTES];
            let expected = bytes.get_mut(at.into()..usize::from(at) + endpoint.len());
            let expected = expected.map(|place| place.copy_from_slice(&endpoint));
            assert_eq!(write_endpoint(&mut key.0, at, Some(endpoint)), expected, "at {at}");
            assert_eq!(key.to_bytes(), bytes, "at {at}");
        }
    }
}
