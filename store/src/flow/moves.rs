//! The part of a flow machine in the move of a slot, as source and as target.
//!
//! *Source.* A sealed slot is read but not written. A closed slot is neither read nor written. Its
//! entries stay in the table until they are dropped or the move is cancelled.
//!
//! *Target.* Imported entries are stored in the table under a slot that the shard does not hold, so
//! readers ignore them. Showing the slot makes it readable; adopting it makes the shard hold it.
//! Entries keep their idle times from level 3 on; before, their lifetimes start again. Resting
//! ports rest for the remaining time.
//!
//! **Invariant:** From the seal on, no transaction of the slot takes effect at the source. The
//! target gets the outcomes of earlier ones, so a retry there has no second effect. Test:
//! `a_slot_moves_completely_despite_repeated_late_and_lost_steps`.
//!
//! **Invariant:** The versions of a key only rise over a move. Entries keep their versions, and the
//! target raises its count of mutations to the source's. Test:
//! `a_slot_moves_completely_despite_repeated_late_and_lost_steps`.
//!
//! **Invariant:** Late and repeated steps change nothing. The numbers of moves rise, and one move
//! is in progress at a time, so one number says which moves are over in a shard. Test:
//! `a_slot_moves_completely_despite_repeated_late_and_lost_steps`.
//!
//! **Invariant:** A shard takes part in one move at a time. A step that would start a second part
//! is refused as too early. After any steps, the shard's snapshot can be installed. Test:
//! `a_shard_takes_part_in_one_move_at_a_time`.
//!
//! A replica can also record the changes of a slot while it copies the slot ([`Watch`]). This
//! record is not replicated.

pub(super) mod large;

use super::FlowMachine;
use super::move_steps::{
    GIVE_UP_MAX, MoveEntry, MoveReply, MovedEntry, Obstacle, PIECE_KEYS_MAX, PIECE_OUTCOMES_MAX,
    POOLS_BYTES_MAX, Piece, Step, TakeOut, TakenOut, entry_of,
};
use super::tenants::ports::{FittedPool, Misfit, StoredPool, write_pools};
use crate::byte_reader::ByteReader;
use crate::key::Key;
use crate::limits::JOURNAL_MAX;
use crate::mutant::{self, Mutant};
use crate::transaction::{Outcome, Transaction, TransactionId};
use crate::types::{ShardId, SlotId};
use std::collections::{BTreeMap, BTreeSet};

/// Cells to scan between two log entries, which wait for the scan.
const SCAN_AT_ONCE: u32 = 1 << 12;

/// A slot that moves to another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outgoing {
    pub(crate) number: u64,
    pub(crate) slot: SlotId,
    pub(crate) to: ShardId,
    /// Whether the slot is still readable here.
    pub(crate) is_read: bool,
}

/// A slot that moves to this shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Incoming {
    pub(crate) number: u64,
    pub(crate) attempt: u64,
    pub(crate) slot: SlotId,
    /// Number of imported pieces.
    pub(crate) pieces: u32,
    /// Received bytes of the slot's pools.
    pub(crate) pools: Vec<u8>,
    /// Whether the slot is complete and readable here.
    pub(crate) is_read: bool,
    /// Keys of the slot's entries in the table. Derived from the table.
    pub(crate) keys: BTreeSet<Key>,
}

/// Changes of a slot since its copy started.
#[derive(Debug)]
struct Watch {
    slot: SlotId,
    /// Keys of entries that were added, changed or removed.
    changed: BTreeSet<Key>,
    outcomes: Vec<(TransactionId, Outcome)>,
    /// Whether there were too many changes to record.
    is_lost: bool,
    /// Entries found by the scan that do not fill a piece yet.
    found: Vec<MovedEntry>,
    large: large::DueValues,
}

/// The moves that a machine takes part in.
#[derive(Debug, Default)]
pub(crate) struct MoveState {
    /// Moves up to this number are over in this shard.
    pub(crate) over: u64,
    pub(crate) out: Option<Outgoing>,
    pub(crate) coming: Option<Incoming>,
    /// Not replicated.
    watch: Option<Watch>,
    /// The shard's time at the adoption of each slot. This shard does not know when entries were
    /// last seen before that. Not replicated, because a later owner only knows the time since its
    /// own election.
    pub(crate) adopted: BTreeMap<SlotId, u64>,
}

impl Watch {
    /// Discards the record if there are too many changes. An incomplete record is useless, and the
    /// task that reads it may have ended.
    fn check(&mut self) {
        if self.changed.len() > JOURNAL_MAX || self.outcomes.len() > JOURNAL_MAX {
            (self.changed, self.outcomes) = (BTreeSet::new(), Vec::new());
            (self.found, self.is_lost) = (Vec::new(), true);
        }
    }
}

impl MoveState {
    /// The record of changes for a slot, if it is being copied.
    #[inline]
    fn watch_of(&mut self, slot: SlotId) -> Option<&mut Watch> {
        self.watch.as_mut().filter(|watch| watch.slot == slot && !watch.is_lost)
    }

    /// The target shard of a slot that is moving away. Its transactions must go there.
    #[inline]
    pub(crate) fn moving_to(&self, slot: SlotId) -> Option<ShardId> {
        self.out.filter(|out| out.slot == slot).map(|out| out.to)
    }

    /// Restores the state from a snapshot without moves.
    pub(crate) fn with_over(over: u64) -> Self {
        Self { over, ..Self::default() }
    }

    /// Whether the table may contain entries of this slot although the shard does not hold it.
    pub(crate) fn is_in_transit(&self, slot: SlotId) -> bool {
        self.moving_to(slot).is_some()
            || self.coming.as_ref().is_some_and(|coming| coming.slot == slot)
    }

    /// Whether a slot that moves from or to this shard is readable here.
    pub(crate) fn is_read(&self, slot: SlotId) -> bool {
        self.out.is_some_and(|out| out.slot == slot && out.is_read)
            || self.coming.as_ref().is_some_and(|coming| coming.slot == slot && coming.is_read)
    }

    /// Whether the changes of a slot are being recorded.
    pub(crate) const fn is_watched(&self) -> bool {
        self.watch.is_some()
    }

    /// Records that a transaction changed the entries of these keys.
    #[inline]
    pub(crate) fn note_changes<'a>(
        &mut self,
        slot: SlotId,
        keys: impl IntoIterator<Item = &'a Key>,
    ) {
        if let Some(watch) = self.watch_of(slot) {
            watch.changed.extend(keys);
            watch.check();
        }
    }

    /// Records the outcome of a transaction.
    #[inline]
    pub(crate) fn note_outcome(&mut self, transaction: &Transaction, outcome: Outcome) {
        if let Some(watch) = self.watch_of(transaction.slot) {
            watch.outcomes.push((transaction.id, outcome));
            watch.check();
        }
    }
}

impl FlowMachine {
    /// Applies one step of a move.
    pub(crate) fn move_step(&mut self, entry: MoveEntry) -> MoveReply {
        let sealed = self.moving.out.map(|out| out.slot);
        let reply = self.decide_step(entry);
        self.tell_move(sealed);
        self.publish_moves();
        reply
    }

    fn decide_step(&mut self, entry: MoveEntry) -> MoveReply {
        let MoveEntry { number, step, .. } = entry;
        if number <= self.moving.over {
            let slot = match step {
                Step::Begin { slot, .. }
                | Step::GiveUp { slot }
                | Step::Seal { slot, .. }
                | Step::Close { slot }
                | Step::Unseal { slot } => Some(slot),
                _ => None,
            };
            let holds = slot.is_some_and(|slot| self.slots.contains(slot));
            return MoveReply::Over { holds };
        }
        match step {
            Step::Begin { attempt, slot } => self.begin_import(number, attempt, slot),
            Step::Piece { attempt, place, piece } => {
                self.import(number, attempt, place, |it, coming| it.import_piece(coming, &piece))
            }
            Step::Show { attempt, pieces, last } => self.show_slot(number, attempt, pieces, &last),
            Step::Adopt { attempt } => self.adopt(number, attempt),
            Step::GiveUp { .. } => self.give_up(number),
            Step::Seal { slot, to } => self.seal(number, slot, to),
            Step::Close { .. } => self.close(number),
            Step::Unseal { .. } => self.unseal(number),
            Step::Drop { keys, is_last } => self.drop_moved(number, &keys, is_last),
        }
    }

    fn begin_import(&mut self, number: u64, attempt: u64, slot: SlotId) -> MoveReply {
        if self.slots.contains(slot) || u32::from(slot.0) >= self.slots.slot_count() {
            return MoveReply::Impossible(Obstacle::Contradiction);
        }
        if self.moving.out.is_some() {
            return MoveReply::OutOfTurn;
        }
        match self.moving.coming.take() {
            Some(coming) if coming.number == number && coming.attempt == attempt => {
                self.moving.coming = Some(coming);
                return MoveReply::Done;
            }
            Some(later) if later.number > number => {
                self.moving.coming = Some(later);
                return MoveReply::OutOfTurn;
            }
            // The source is closed or about to be closed, so this shard has all data of the slot.
            Some(shown) if shown.number == number && shown.is_read => {
                self.moving.coming = Some(Incoming { attempt, ..shown });
                return MoveReply::Shown;
            }
            Some(mut before) => {
                let is_forgotten = self.discard_import(&mut before);
                if !is_forgotten {
                    self.moving.coming = Some(before);
                    return MoveReply::More;
                }
            }
            None => {}
        }
        self.moving.coming = Some(Incoming {
            number,
            attempt,
            slot,
            pieces: 0,
            pools: Vec::new(),
            is_read: false,
            keys: BTreeSet::new(),
        });
        MoveReply::Done
    }

    /// Calls `import` if the piece at this place is the next one.
    fn import(
        &mut self,
        number: u64,
        attempt: u64,
        place: u32,
        import: impl FnOnce(&mut Self, &mut Incoming) -> MoveReply,
    ) -> MoveReply {
        let Some(mut coming) = self.moving.coming.take() else { return MoveReply::OtherAttempt };
        let reply = if coming.number != number || coming.attempt != attempt || place > coming.pieces
        {
            MoveReply::OtherAttempt
        } else if place < coming.pieces {
            // This piece was imported before.
            MoveReply::Done
        } else if coming.is_read {
            // No piece can follow the last one.
            MoveReply::OtherAttempt
        } else {
            import(self, &mut coming)
        };
        self.moving.coming = Some(coming);
        reply
    }

    /// Imports a whole piece, or nothing.
    fn import_piece(&mut self, coming: &mut Incoming, piece: &Piece) -> MoveReply {
        let is_new = |moved: &&MovedEntry| !coming.keys.contains(&moved.key);
        let new: BTreeSet<&Key> =
            piece.entries.iter().filter(is_new).map(|moved| &moved.key).collect();
        if new.iter().any(|key| self.table.get(key).is_some()) {
            return MoveReply::Impossible(Obstacle::KeyElsewhere);
        }
        if self.table.len() as usize + new.len() > self.specs.entries_max() as usize {
            return MoveReply::Impossible(Obstacle::TableFull);
        }
        if coming.pools.len() + piece.pools.len() > POOLS_BYTES_MAX {
            return MoveReply::Impossible(Obstacle::Contradiction);
        }
        for moved in &piece.entries {
            let entry = entry_of(moved, coming.slot);
            let life = moved.life(self.time_ms);
            self.table
                .put_living(&moved.key, entry, Some(life.ttl_s()), life.seen_ms())
                .expect("a table has a place for every entry of its capacity");
            coming.keys.insert(moved.key);
        }
        for key in &piece.removed {
            if coming.keys.remove(key) {
                self.remove_moved(key);
            }
        }
        let forgets = mutant::is(Mutant::MovesEntriesOnly);
        for (id, outcome) in piece.outcomes.iter().filter(|_| !forgets) {
            self.memory.remember_late(*id, coming.slot, *outcome);
        }
        coming.pools.extend_from_slice(&piece.pools);
        coming.pieces += 1;
        self.mutations = self.mutations.max(piece.mutations);
        MoveReply::Done
    }

    /// Imports the last piece and makes the slot readable.
    fn show_slot(&mut self, number: u64, attempt: u64, pieces: u32, last: &Piece) -> MoveReply {
        let ours = |coming: &mut Incoming| (coming.number, coming.attempt) == (number, attempt);
        let Some(mut coming) = self.moving.coming.take_if(ours) else {
            return MoveReply::OtherAttempt;
        };
        let reply = match coming.is_read {
            true => MoveReply::Done,
            false if coming.pieces != pieces => MoveReply::OtherAttempt,
            false => self.import_piece(&mut coming, last),
        };
        let reply = match (reply, self.pools_of_moved(&coming.pools, coming.slot)) {
            (MoveReply::Done, Err(obstacle)) => obstacle,
            (reply, _) => reply,
        };
        if reply == MoveReply::Done {
            coming.is_read = true;
            self.table.set_held(coming.slot, true);
        }
        self.moving.coming = Some(coming);
        reply
    }

    fn adopt(&mut self, number: u64, attempt: u64) -> MoveReply {
        let fits = |coming: &mut Incoming| {
            (coming.number, coming.attempt) == (number, attempt) && coming.is_read
        };
        let Some(coming) = self.moving.coming.take_if(fits) else {
            return MoveReply::OtherAttempt;
        };
        let slot = coming.slot;
        let pools = self
            .pools_of_moved(&coming.pools, slot)
            .expect("the pools were checked when the slot was shown");
        let forgets = mutant::is(Mutant::MovesEntriesOnly);
        let pools = if forgets { Vec::new() } else { pools };
        self.pools.remove_slot(slot);
        self.tenants.remove_slot(slot);
        self.insert_pools(pools);
        self.moving.over = number;
        self.moving.adopted.insert(slot, self.time_ms);
        self.tell_adoption(slot, &coming.keys);
        self.set_slot_held(slot, true);
        MoveReply::Done
    }

    /// Reads the pools that a source has written, and converts their times to this shard's time.
    /// The error is the reply to the step.
    fn pools_of_moved(&self, bytes: &[u8], slot: SlotId) -> Result<Vec<FittedPool>, MoveReply> {
        const WRONG: MoveReply = MoveReply::Impossible(Obstacle::Contradiction);
        let wrong = |_| WRONG;
        let mut pools = Vec::new();
        let mut names = BTreeSet::new();
        let mut reader = ByteReader(bytes);
        let time_ms = reader.u64().map_err(wrong)?;
        for _ in 0..reader.u32().map_err(wrong)? {
            let mut stored = StoredPool::read(&mut reader).map_err(wrong)?;
            stored.shift(time_ms, self.time_ms);
            let name = stored.name;
            match stored.fit(self.specs.pools(), &self.tenants) {
                Ok(pool) if name.slot == slot && names.insert((name.owner, name.row)) => {
                    pools.push(pool);
                }
                // The source's last change of pools has not reached this shard yet.
                Err(Misfit::Unknown) => return Err(MoveReply::OutOfTurn),
                Err(Misfit::Gone) => {}
                Ok(_) | Err(Misfit::Inconsistent) => return Err(WRONG),
            }
        }
        reader.end().map_err(wrong)?;
        Ok(pools)
    }

    fn give_up(&mut self, number: u64) -> MoveReply {
        if self.moving.out.is_some_and(|out| out.number <= number) {
            return MoveReply::OutOfTurn;
        }
        if let Some(mut coming) = self.moving.coming.take() {
            let is_later = coming.number > number;
            if is_later || !self.discard_import(&mut coming) {
                self.moving.coming = Some(coming);
                return if is_later { MoveReply::OutOfTurn } else { MoveReply::More };
            }
        }
        self.moving.over = number;
        MoveReply::Done
    }

    /// Removes as many imported entries as one step may. Returns whether none is left.
    fn discard_import(&mut self, coming: &mut Incoming) -> bool {
        if core::mem::take(&mut coming.is_read) {
            self.table.set_held(coming.slot, false);
        }
        // Later pieces of this attempt are refused.
        coming.attempt = 0;
        for _ in 0..GIVE_UP_MAX {
            let Some(key) = coming.keys.pop_first() else { break };
            self.remove_moved(&key);
        }
        coming.keys.is_empty()
    }

    fn seal(&mut self, number: u64, slot: SlotId, to: ShardId) -> MoveReply {
        match self.moving.out {
            Some(out) if out.number == number && out.slot == slot => MoveReply::Done,
            Some(_) => MoveReply::OutOfTurn,
            None if self.moving.coming.is_some() => MoveReply::OutOfTurn,
            None if !self.slots.contains(slot) => MoveReply::Impossible(Obstacle::NotHeld),
            None => {
                self.moving.out = Some(Outgoing { number, slot, to, is_read: true });
                // Redirects readers to `to`.
                self.table.set_leaving(Some((slot, to)));
                self.slots.remove(slot);
                self.recount_tenants();
                MoveReply::Done
            }
        }
    }

    fn close(&mut self, number: u64) -> MoveReply {
        let ours = |out: &&mut Outgoing| out.number == number;
        let Some(out) = self.moving.out.as_mut().filter(ours) else { return MoveReply::OutOfTurn };
        out.is_read = false;
        self.table.set_held(out.slot, false);
        MoveReply::Done
    }

    fn unseal(&mut self, number: u64) -> MoveReply {
        match self.moving.out {
            Some(out) if out.number != number => return MoveReply::OutOfTurn,
            Some(out) => self.set_slot_held(out.slot, true),
            None if self.moving.coming.as_ref().is_some_and(|coming| coming.number <= number) => {
                return MoveReply::OutOfTurn;
            }
            None => {}
        }
        self.end_outgoing(number);
        MoveReply::Done
    }

    fn drop_moved(&mut self, number: u64, keys: &[Key], is_last: bool) -> MoveReply {
        let ours = |out: &Outgoing| out.number == number && !out.is_read;
        let Some(out) = self.moving.out.filter(ours) else { return MoveReply::OutOfTurn };
        for key in keys {
            if self.table.get(key).is_some_and(|entry| entry.slot == out.slot) {
                self.remove_moved(key);
            }
        }
        // The caller learns that it has missed some entries.
        if !is_last || self.table.entries_of(out.slot) > 0 {
            return MoveReply::More;
        }
        self.pools.remove_slot(out.slot);
        self.tenants.remove_slot(out.slot);
        for resting in &mut self.resting {
            resting.retain(|(_, slot)| *slot != out.slot);
        }
        self.end_outgoing(number);
        MoveReply::Done
    }

    fn end_outgoing(&mut self, number: u64) {
        self.moving.out = None;
        self.moving.over = number;
        self.table.set_leaving(None);
    }

    fn set_slot_held(&mut self, slot: SlotId, holds: bool) {
        if holds {
            self.slots.insert(slot);
        } else {
            self.slots.remove(slot);
        }
        self.table.set_held(slot, holds);
        self.recount_tenants();
    }

    /// Restores all data that depends on the state, after a snapshot was installed.
    pub(crate) fn moves_installed(&mut self) {
        (self.moving.watch, self.moving.adopted) = (None, BTreeMap::new());
        self.table.end_scan();
        if let Some(coming) = &mut self.moving.coming {
            let slot = coming.slot;
            let of_slot = self.table.iter().filter(|(_, entry)| entry.slot == slot);
            coming.keys = of_slot.map(|(key, _)| key).collect();
        }
        let leaving = self.moving.out.map(|out| (out.slot, out.to));
        self.table.set_leaving(leaving);
        self.table.set_held_slots(&self.slots);
        let going = self.moving.out.filter(|out| out.is_read).map(|out| out.slot);
        let coming = self.moving.coming.as_ref().filter(|coming| coming.is_read);
        for slot in going.into_iter().chain(coming.map(|coming| coming.slot)) {
            self.table.set_held(slot, true);
        }
        self.publish_moves();
    }

    /// Publishes the moves. Must follow the matching changes of the table.
    pub(crate) fn publish_moves(&self) {
        let coming = self.moving.coming.as_ref().map(|coming| coming.slot);
        self.moves.publish(coming, self.moving.out.map(|out| out.number));
        self.moves.publish_large_bytes(self.large.cost());
    }

    /// Returns a part of a slot; see [`super::machine::Machine::take_out`].
    pub(crate) fn export_slot(&mut self, ask: TakeOut) -> TakenOut {
        match ask {
            TakeOut::Watch(slot) => {
                let outcomes = self.memory.of_slot(slot).collect();
                let (changed, is_lost, found, large) = Default::default();
                self.moving.watch = Some(Watch { slot, changed, outcomes, is_lost, found, large });
                self.table.begin_scan(slot);
                TakenOut::Watching
            }
            TakeOut::Next => self.next_piece(),
            TakeOut::Pools { number } => match self.moving.out {
                Some(out) if out.number == number => TakenOut::Pools(self.pools_to_move(out.slot)),
                _ => TakenOut::NotYet,
            },
            TakeOut::Forget => {
                self.moving.watch = None;
                self.table.end_scan();
                TakenOut::Watching
            }
        }
    }

    fn next_piece(&mut self) -> TakenOut {
        let Some(watch) = self.moving.watch.as_mut().filter(|watch| !watch.is_lost) else {
            return TakenOut::Lost;
        };
        let slot = watch.slot;
        let mut piece = Piece { mutations: self.mutations, ..Piece::default() };
        let time_ms = self.moves.copies_idle_times().then_some(self.time_ms);
        let moved = |key, entry, life| MovedEntry::new(key, entry, life, time_ms);
        // Entries that were moved past the scan count as changed.
        let mut displaced = Vec::new();
        let room = PIECE_KEYS_MAX - watch.found.len();
        let is_scanned = self.table.continue_scan(SCAN_AT_ONCE, room, &mut displaced, |k, e, l| {
            watch.found.push(moved(k, e, l));
        });
        watch.changed.extend(displaced);
        if !is_scanned && watch.found.len() < PIECE_KEYS_MAX {
            return TakenOut::Piece(Box::new(piece), false);
        }
        piece.entries = core::mem::take(&mut watch.found);
        if is_scanned {
            while piece.entries.len() + piece.removed.len() < PIECE_KEYS_MAX
                && let Some(key) = watch.changed.pop_first()
            {
                match self.table.get_living(&key).filter(|(entry, _)| entry.slot == slot) {
                    Some((entry, life)) => piece.entries.push(moved(key, entry, life)),
                    None => piece.removed.push(key),
                }
            }
        }
        self.moves.publish_large_due(watch.large.follow(&piece, &self.large));
        let outcomes = watch.outcomes.len().min(PIECE_OUTCOMES_MAX);
        piece.outcomes.extend(watch.outcomes.drain(..outcomes));
        let is_all = is_scanned && watch.changed.is_empty() && watch.outcomes.is_empty();
        TakenOut::Piece(Box::new(piece), is_all)
    }

    fn pools_to_move(&self, slot: SlotId) -> Vec<u8> {
        let mut out = self.time_ms.to_le_bytes().to_vec();
        write_pools(&mut out, self.used_pools().filter(|(name, ..)| name.slot == slot));
        out
    }
}

#[cfg(test)]
mod tests;
