//! Stores deferred steps: reads their entry, and writes it if it still has their connection.

use super::records::{Record, State};
use crate::counters::{Event, ExtraEvent};
use crate::functions::connection_tag::TaggedEntry;
use crate::pipe::{Pipe, Stages, SteeredChain};
use crate::state_access::{Access, ReadAnswer, StateAccess, Token};
use nearstate_store::link::Undecided;
use nearstate_store::mutant::AnyMutant;
use nearstate_store::{Condition, Entry, KeyHash, Outcome, Time, TransactionId};

/// The lower half of a record's token. No parked packet has this place.
const NO_PLACE: u32 = u32::MAX;
/// Most attempts that begin in one call, so that packets do not wait long.
const ATTEMPTS_AT_ONCE: usize = 128;

const fn token_of(number: u64) -> Token {
    Token(number << 32 | NO_PLACE as u64)
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Begins to settle the records that are due.
    #[inline(never)]
    pub(in crate::pipe) fn settle_due(&mut self, now: Time) {
        while let Some(number) = self.deferral.records.timed_out(now) {
            self.settle_later(now, number);
        }
        for _ in 0..ATTEMPTS_AT_ONCE {
            let Some(number) = self.deferral.records.begin(now) else { break };
            self.read_for_record(now, number);
        }
    }

    fn read_for_record(&mut self, now: Time, number: u64) {
        let Some(record) = self.deferral.records.get(number) else { return };
        record.end_lines(self.deferral.kernel.as_deref());
        let Record { key, slot, syn, .. } = *record;
        if syn.is_some_and(|syn| self.parking.find(syn).is_some()) {
            return self.settle_later(now, number);
        }
        let mut entry = Entry::BLANK;
        // The lease of this read does not matter, because the transaction checks the version.
        match self.access.read(now, (token_of(number), slot), (&key, KeyHash::UNKNOWN), &mut entry)
        {
            ReadAnswer::Here { found, access, .. } => {
                self.counters.add_accesses(access, 1);
                self.settle(now, number, found.then_some(&entry));
            }
            ReadAnswer::Later => {}
            ReadAnswer::Unavailable => self.settle_later(now, number),
        }
    }

    fn settle(&mut self, now: Time, number: u64, found: Option<&Entry>) {
        let Some(record) = self.deferral.records.get(number) else { return };
        let changed = found.and_then(|entry| {
            let mut tagged = TaggedEntry::of(&record.key, &entry.value)?;
            let stored = tagged.tag;
            let fits = stored.id == record.id || AnyMutant::FinsIgnoreTag.is_present();
            tagged.tag = record.conclude(stored);
            (fits && tagged.tag != stored).then_some((tagged, entry.version))
        });
        let Some((tagged, version)) = changed else {
            self.deferral.records.finish(number);
            return;
        };
        record.state = State::Committing(record.steps);
        self.changes.clear();
        self.changes.id = TransactionId { client: self.client, serial: self.serial + 1 };
        self.changes.slot = record.slot;
        self.changes.conditions.push(Condition::Version(record.key, version));
        // The keys of `default` may have any number.
        let tenant = self.tenants.get(record.key.tenant()).unwrap_or(&self.tenants.first);
        let Some(chain) = tenant.chain.steered().map(SteeredChain::chain) else {
            return self.settle_later(now, number);
        };
        tagged.put(true, chain.timeouts().into(), &mut self.changes);
        chain.shorten_lifetimes(&mut self.changes);
        match self.access.submit(now, token_of(number), &self.changes) {
            Ok(()) => self.serial += 1,
            Err(_) => self.settle_later(now, number),
        }
    }

    fn settle_later(&mut self, now: Time, number: u64) {
        if !self.deferral.records.repeat(now, number) {
            self.counters.add_extra(ExtraEvent::DeferralsLost, 1);
        }
    }

    /// Returns the number and the content of the record with a token.
    fn record_of(&mut self, token: Token) -> Option<(u64, &Record)> {
        let number = self.deferral.records.number_of((token.0 >> 32) as u32);
        let record = self.deferral.records.get(number).filter(|_| token.0 as u32 == NO_PLACE)?;
        Some((number, record))
    }

    /// Processes the answer to a read that no parked packet waits for.
    #[inline(never)]
    pub(in crate::pipe) fn on_record_read(
        &mut self,
        now: Time,
        token: Token,
        answer: Option<(Option<Entry>, Access, Time)>,
    ) {
        let Some((number, Record { state: State::Reading, .. })) = self.record_of(token) else {
            return self.counters.add(Event::StaleCompletions, 1);
        };
        let Some((entry, access, _)) = answer else { return self.settle_later(now, number) };
        self.counters.add_accesses(access, 1);
        self.settle(now, number, entry.as_ref());
    }

    /// Processes the outcome of a transaction that no parked packet waits for.
    #[inline(never)]
    pub(in crate::pipe) fn on_record_outcome(
        &mut self,
        now: Time,
        token: Token,
        outcome: Result<Outcome, Undecided>,
    ) {
        let Some((number, &Record { state: State::Committing(sent), steps, .. })) =
            self.record_of(token)
        else {
            return self.counters.add(Event::StaleCompletions, 1);
        };
        let is_committed = matches!(outcome, Ok(Outcome::Committed(_)));
        self.counters.add_extra(ExtraEvent::DeferredCommits, is_committed.into());
        if is_committed && sent == steps {
            self.deferral.records.finish(number);
        } else {
            self.settle_later(now, number);
        }
    }
}
