//! The expiry of a flow machine's entries, and the owner's reports of soft state to other replicas.
//!
//! An entry expires when no packet has used it for its lifetime. All replicas know roughly when the
//! entry was last seen (its [`Life`]). The owner knows the time more exactly, from its marks.
//!
//! **Invariant:** An entry expires only by a transaction whose conditions the log decides: the
//! entry was not refreshed and not changed, and its lifetime is over in the shard's time. A refresh
//! that came first therefore wins, and only one of several proposals takes effect. Test:
//! `an_entry_expires_once_on_time_unless_a_refresh_came_first`.
//!
//! **Invariant:** If an operator ends an entry, the transaction requires only that the entry is
//! unchanged. Test: `an_operator_ends_entries_that_are_in_use`.
//!
//! **Invariant:** No entry expires early. Even a packet that a lost owner has not reported counts,
//! if it came within two lifetimes of the last one in the log. Test:
//! `no_entry_expires_early_or_twice_with_any_changes_of_owner`.
//!
//! The owner adds to each deadline the time within which other nodes report packets. A new owner
//! does not know the last packets of the previous owner. It therefore counts every entry as seen at
//! the start of its own ownership. An unused entry expires one lifetime after the change of owner
//! at the latest. If a holder of a replica lease ends without its last report, the owner adds up to
//! an eighth of the lifetime to the entries of that time ([`super::holder_notes`]).
//!
//! **Invariant:** Repeated changes of owner or shard do not keep an unused entry. It expires after
//! [`EXTENDED_LIFETIMES_MAX`] lifetimes, once an owner has served for [`NEW_OWNER_WAIT_MS`]. Test:
//! `unused_mappings_expire_although_no_owner_lasts_a_lifetime`.
//!
//! *Bounded.* Each call checks a limited number of timers and cells, and returns a limited number
//! of proposals. It changes no replicated state and reads no clock.
//!
//! **Invariant:** Reports of soft state change lifetimes and packet counts, but no version. Test:
//! `packet_counts_reach_every_replica_within_their_time_and_add_up`.

use super::FlowMachine;
use super::pool_check::{PoolLeak, PoolReport, pool_check};
use super::upkeep::{
    CELLS_AT_ONCE, EXPIRIES_MAX, EndWatcher, Ending, EntryRules, EntryTimer, Expiry, PlainRules,
    SoftTerms, TALLY_PASSES, TIMERS_AT_ONCE, Upkeep, UpkeepClock,
};
use crate::limits::SEEN_NOTES_MAX;
use crate::table::lifetimes::Life;
use crate::transaction::{Condition, SeenNote, Write};
use crate::types::{SlotId, Term, Time};
use crate::{Entry, Key, Tally, Value};
use std::sync::Arc;

/// Most lifetimes after its last known packet to which changes of owner extend an entry. Without a
/// limit, a node that fails again and again would fill tables and use up ports.
const EXTENDED_LIFETIMES_MAX: u64 = 3;
/// Time before a new owner applies that limit. After a long outage all entries look unused, so
/// their flows need time to send again.
const NEW_OWNER_WAIT_MS: u64 = 30_000;

/// Progress of the scan through the marks.
#[derive(Clone, Copy, Debug, Default)]
struct Scan {
    next_cell: u32,
    /// Number of completed passes over all cells.
    passes: u32,
    /// Start of the current pass over all cells; `None` before the first pass.
    began: Option<Time>,
}

/// Rules and progress of a machine's upkeep. Not replicated.
#[derive(Debug)]
pub(crate) struct UpkeepState {
    rules: Arc<dyn EntryRules>,
    watcher: Option<Arc<dyn EndWatcher>>,
    soft: SoftTerms,
    /// The term in which this node owns the shard, and the shard's time at the start of that
    /// ownership.
    ownership: Option<(Term, u64)>,
    scan: Scan,
    due: Vec<(Key, Entry)>,
}

impl Default for UpkeepState {
    fn default() -> Self {
        Self {
            rules: Arc::new(PlainRules),
            watcher: None,
            soft: SoftTerms::default(),
            ownership: None,
            scan: Scan::default(),
            due: Vec::with_capacity(EXPIRIES_MAX),
        }
    }
}

/// The data from which the owner computes deadlines.
#[derive(Clone, Copy, Debug)]
struct OwnerView {
    clock: UpkeepClock,
    /// The shard's time at the start of the ownership.
    since_ms: u64,
    /// Until this time of the shard, a lost follower may have seen entries without a report.
    unreported_ms: u64,
    soft: SoftTerms,
}

impl OwnerView {
    /// Converts a mark to the shard's time.
    fn marked_ms(self, mark: Time) -> u64 {
        self.clock.time_ms.saturating_sub(self.age_ms(mark))
    }

    fn age_ms(self, mark: Time) -> u64 {
        self.clock.now.since_ns(mark) / 1_000_000
    }

    /// Deadline of an entry, as far as the owner knows.
    fn due_ms(self, life: Life, mark: Option<Time>) -> u64 {
        if life == Life::ENDLESS {
            return u64::MAX;
        }
        let marked_ms = mark.map_or(0, |mark| self.marked_ms(mark));
        let seen_ms = marked_ms.max(life.seen_ms());
        let limit_ms = (seen_ms + EXTENDED_LIFETIMES_MAX * life.ttl_ms())
            .max(self.since_ms + NEW_OWNER_WAIT_MS);
        let extended_ms = self.end_ms(life, self.since_ms).min(limit_ms);
        self.end_ms(life, seen_ms).max(extended_ms) + self.soft.within_ms
    }

    /// End of the lifetime of an entry that was seen at this time.
    fn end_ms(self, life: Life, seen_ms: u64) -> u64 {
        // The follower has reported any later packet, except those since its last pass.
        let unreported_ms = seen_ms + self.soft.worth_ms(life.ttl_ms()) + self.soft.within_ms;
        seen_ms.max(unreported_ms.min(self.unreported_ms)) + life.ttl_ms()
    }
}

impl FlowMachine {
    /// Sets the rules for the ends of entries.
    #[must_use]
    pub fn with_rules(mut self, rules: Arc<dyn EntryRules>) -> Self {
        self.upkeep_state.rules = rules;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_end_watcher(mut self, watcher: Arc<dyn EndWatcher>) -> Self {
        self.upkeep_state.watcher = Some(watcher);
        self
    }

    fn watcher_of(&self, key: &Key) -> Option<&dyn EndWatcher> {
        self.upkeep_state.watcher.as_deref().filter(|it| it.watches(key))
    }

    /// Sets the terms for soft state. All replicas should use the same.
    #[must_use]
    pub fn with_soft_state(mut self, soft: SoftTerms) -> Self {
        self.upkeep_state.soft = soft;
        self
    }

    /// Checks that every port in use belongs to exactly one entry, and every entry's port is in
    /// use. Scans everything.
    ///
    /// # Errors
    /// Describes the first inconsistency.
    pub fn pool_check(&self) -> Result<PoolReport, PoolLeak> {
        // The data of a moving slot belongs to another shard, or will.
        let held = |slot: SlotId| self.slots.contains(slot);
        let pools = self.used_pools().filter(|(name, ..)| held(name.slot));
        let pools = pools.map(|(_, spec, pool)| (spec, pool));
        let entries = self.table.iter().filter(|(_, entry)| held(entry.slot));
        let entries = entries.filter(|(key, _)| !self.tenants.is_removed(key.tenant()));
        pool_check(entries, pools, &*self.upkeep_state.rules)
    }

    /// Copies the packet counts of the old value. The client may have read the value before the
    /// last report of packets.
    pub(crate) fn keep_tally(&self, key: &Key, old: &Entry, value: &mut Value) {
        if let Some(at) = self.upkeep_state.rules.tally(key)
            && let (Some(new), Some(old)) =
                (value.0.get_mut(at..at + 2), old.value.0.get(at..at + 2))
        {
            new.copy_from_slice(old);
        }
    }

    /// Applies a report of seen packets.
    pub(crate) fn note_seen(&mut self, note: SeenNote) {
        let seen_ms = self.time_ms.saturating_sub(note.age_ms.into());
        let (tally, at) = match self.upkeep_state.rules.tally(&note.key) {
            Some(at) => (note.tally, at),
            None => (Tally::ZERO, 0),
        };
        self.table.note_seen(&note.key, seen_ms, tally, at);
        // The copy of a moving slot must contain the new counts.
        if self.moving.is_watched()
            && !tally.is_zero()
            && let Some(entry) = self.table.get(&note.key)
        {
            self.moving.note_changes(entry.slot, [&note.key]);
        }
        self.stats.seen_notes += 1;
    }

    /// Lifetime and idle time of an entry. The idle time comes from this node's mark, if it is
    /// later than the time in the log.
    pub(crate) fn entry_timer(&self, key: &Key, time_ms: u64, now: Time) -> Option<EntryTimer> {
        let (_, life, mark) = self.table.last_seen(key)?;
        let told_ms = time_ms.max(self.time_ms).saturating_sub(life.seen_ms());
        let idle_ms = mark.map_or(told_ms, |mark| told_ms.min(now.since_ns(mark) / 1_000_000));
        Some(EntryTimer { ttl_s: life.ttl_s(), idle_ms })
    }

    /// Number of entries with a timer.
    #[must_use]
    pub fn timers(&self) -> u32 {
        self.table.timers()
    }

    /// Collects due proposals; see [`super::machine::Machine::upkeep`].
    pub(crate) fn collect_upkeep(&mut self, clock: &UpkeepClock, work: &mut Upkeep) {
        let mut clock = *clock;
        clock.time_ms = clock.time_ms.max(super::machine::Machine::time_ms(self));
        let since_ms = match self.upkeep_state.ownership {
            Some((term, since_ms)) if term == clock.term => since_ms,
            _ => clock.time_ms,
        };
        self.upkeep_state.ownership = Some((clock.term, since_ms));
        let mut known =
            OwnerView { clock, since_ms, unreported_ms: 0, soft: self.upkeep_state.soft };
        let unreported_until = self.table.following().unreported_until();
        if unreported_until > Time(0) {
            known.unreported_ms = known.marked_ms(unreported_until);
        }
        if let Some(from) = work.tells_all_from {
            return self.report_all(known, from, work);
        }
        self.end_expired(known, work);
        self.end_removed(work);
        work.is_more |= self.journal.hand_out(clock.term, since_ms, &mut work.blocks);
        if work.wants_seen {
            self.report_seen(known, work);
        }
    }

    fn end_expired(&mut self, known: OwnerView, work: &mut Upkeep) {
        let mut due = core::mem::take(&mut self.upkeep_state.due);
        let room = EXPIRIES_MAX.saturating_sub(work.expiries.len()) as u32;
        let turned = self.table.turn_timers(
            known.clock.time_ms,
            // Every timer may be due.
            TIMERS_AT_ONCE.min(room),
            |life, mark| known.due_ms(life, mark),
            |key, entry| due.push((key, entry)),
        );
        work.steps += turned.steps;
        work.is_more |= turned.is_more;
        for (key, entry) in due.drain(..) {
            let Some(expiry) = self.expiry(known, &key, &entry) else { continue };
            work.expiries.push(expiry);
            if let Some(watcher) = self.watcher_of(&key) {
                let timer = self.entry_timer(&key, known.clock.time_ms, known.clock.now);
                watcher.on_end(&key, &entry, timer.map(|it| it.idle_ms));
            }
        }
        self.upkeep_state.due = due;
    }

    /// Makes the proposal that ends a due entry. `None` if one of its partners is not due.
    fn expiry(&mut self, mut known: OwnerView, key: &Key, entry: &Entry) -> Option<Expiry> {
        // Entries of a moving slot do not expire. Their timers will expire again later.
        if self.moving.is_in_transit(entry.slot) {
            return None;
        }
        // The previous shard may have seen the entry until the adoption, like a previous owner.
        if let Some(&adopted_ms) = self.moving.adopted.get(&entry.slot) {
            known.since_ms = known.since_ms.max(adopted_ms);
            let (_, life, mark) = self.table.last_seen(key)?;
            if self.postpone(known, key, known.due_ms(life, mark)) {
                return None;
            }
        }
        let mut ending = Ending::default();
        let look = |other: &Key| self.table.get(other);
        self.upkeep_state.rules.expire((key, entry), &look, &mut ending);
        let Ending { partners, unchanged, writes } = ending;
        let mut expiry = Expiry { slot: entry.slot, conditions: [].into_iter().collect(), writes };
        expiry.conditions.push(Condition::Expired(*key, entry.version));
        expiry.conditions.extend(unchanged.map(|(key, version)| Condition::Version(key, version)));
        for partner in partners {
            let Some((other, life, mark)) = self.table.last_seen(&partner) else { continue };
            if self.postpone(known, key, known.due_ms(life, mark)) {
                return None;
            }
            expiry.conditions.push(Condition::Expired(partner, other.version));
        }
        (!expiry.writes.is_empty()).then_some(expiry)
    }

    /// Makes the proposal that ends an entry at once, even if it was seen recently. `None` if the
    /// entry does not exist, or only ends together with another one.
    pub(crate) fn ending(&self, key: &Key) -> Option<Expiry> {
        let entry = self.table.get(key)?;
        if self.moving.is_in_transit(entry.slot) {
            return None;
        }
        let rules = &self.upkeep_state.rules;
        let mut ending = Ending::default();
        let slot = entry.slot;
        rules.end(key, &entry, &mut ending);
        self.watcher_of(key).inspect(|it| it.on_end(key, &entry, None));
        let Ending { partners, mut writes, .. } = ending;
        let mut expiry =
            Expiry { slot, conditions: [].into_iter().collect(), writes: writes.clone() };
        expiry.conditions.push(Condition::Version(*key, entry.version));
        for partner in partners {
            let mut partner_ending = Ending::default();
            let other = self.table.get(&partner);
            other.iter().for_each(|other| rules.end(&partner, other, &mut partner_ending));
            match other.filter(|_| partner_ending.partners.contains(key)) {
                Some(other) => expiry.conditions.push(Condition::Version(partner, other.version)),
                // The partner entry now belongs to another entry.
                None => writes.retain(|write| *write != Write::Delete(partner)),
            }
        }
        (!writes.is_empty()).then_some(Expiry { writes, ..expiry })
    }

    /// Sets the timer of an entry to a deadline that lies ahead. Returns whether it does.
    fn postpone(&mut self, known: OwnerView, key: &Key, due_ms: u64) -> bool {
        let is_early = due_ms > known.clock.time_ms;
        if is_early {
            self.table.arm_timer(key, due_ms, known.clock.time_ms);
        }
        is_early
    }

    /// Scans the marks, and completes one pass in each [`SoftTerms::within_ms`].
    fn report_seen(&mut self, known: OwnerView, work: &mut Upkeep) {
        let cells = self.table.cells();
        let now = known.clock.now;
        let mut scan = self.upkeep_state.scan;
        let within_ns = known.soft.within_ms.max(1).saturating_mul(1_000_000);
        let began = match scan.began {
            Some(began) if scan.next_cell < cells || now.since_ns(began) < within_ns => began,
            _ => {
                (scan.next_cell, scan.passes) = (0, scan.passes.wrapping_add(1));
                now
            }
        };
        scan.began = Some(began);
        // The number of cells that should be scanned by now. Each call scans at least a few.
        let share = u128::from(now.since_ns(began).min(within_ns)) * u128::from(cells);
        let wanted = (share / u128::from(within_ns)) as u32;
        let little = CELLS_AT_ONCE.min(cells / 64 + 1);
        let wanted = wanted.max(scan.next_cell.saturating_add(little)).min(cells);
        let end = wanted.min(scan.next_cell.saturating_add(CELLS_AT_ONCE));
        let begin = scan.next_cell;
        // Each pass reports the counts of some cells only, to limit the number of reports.
        let tells = |cell: u32| cell.wrapping_add(scan.passes).is_multiple_of(TALLY_PASSES);
        scan.next_cell = self.report_marked(known, begin, end, tells, work);
        work.cells += scan.next_cell - begin;
        work.is_more |= scan.next_cell < wanted;
        self.upkeep_state.scan = scan;
    }

    /// Scans the marks from a cell on, whatever the schedule, and reports all packet counts.
    fn report_all(&mut self, known: OwnerView, from: u32, work: &mut Upkeep) {
        let cells = self.table.cells();
        let end = cells.min(from.saturating_add(CELLS_AT_ONCE));
        let next = self.report_marked(known, from, end, |_| true, work);
        work.cells += next - from;
        work.is_more |= next < cells;
        work.tells_all_from = Some(next);
    }

    /// Scans the marks of some cells. Reports the packet counts of cells that `tells` accepts.
    /// Returns the first cell that was not scanned because the report is full.
    fn report_marked(
        &mut self,
        known: OwnerView,
        mut cell: u32,
        end: u32,
        tells: impl Fn(u32) -> bool,
        work: &mut Upkeep,
    ) -> u32 {
        while cell < end && work.seen.len() < SEEN_NOTES_MAX {
            cell = self.table.first_marked(cell, end);
            if cell == end {
                break;
            }
            let worth = |life: Life, mark: Time| {
                let worth_ms = known.soft.worth_ms(life.ttl_ms());
                known.marked_ms(mark) >= life.seen_ms() + worth_ms
            };
            if let Some((key, mark, tally)) = self.table.take_marked(cell, worth, tells(cell)) {
                let age_ms = u32::try_from(known.age_ms(mark)).unwrap_or(u32::MAX);
                work.seen.push(SeenNote { key, age_ms, tally });
            }
            cell += 1;
        }
        cell
    }
}

#[cfg(test)]
mod tests;
