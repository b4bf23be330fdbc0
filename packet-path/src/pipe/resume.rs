//! Parked packets: parks them, resumes them after an answer or a deadline, and sends or drops them.
//!
//! Each time, a parked packet is processed from the start with the answers that it already has. Its
//! [`Phase`] says what it waits for. When it is done, the packets that waited for it are processed
//! in order.
//!
//! **Invariant:** Every parked packet has a deadline, whatever it waits for. Test:
//! `with_any_failures_packets_stay_in_order_and_end_once`.

use crate::counters::Event;
use crate::extension::Refused;
use crate::frame::Frame;
use crate::nf::Packet;
use crate::packet::{self, Verify};
use crate::pipe::deferral::Leaving;
use crate::pipe::extension::{Ending, Position};
use crate::pipe::fragments::{self, FragmentInfo, Work};
use crate::pipe::parking::{Answer, Arrived, FlowCount, Parked, Phase};
use crate::pipe::settings_check::{DropCheck, MarkerNeed};
use crate::pipe::walk::{Progress, Start, Stop, take_answer, walk};
use crate::pipe::{
    End, GIVE_UP_NS, LEASES_OVER_MAX, Output, Pipe, QUICK_TRIES, QUICK_TRY_NS, SLOW_TRY_NS,
    SWEEP_NS, Stages,
};
use crate::state_access::{Access, Completion, ReadAnswer, StateAccess, Token};
use crate::verdict::DropReason;
use nearstate_store::host::region::prefetch_bytes;
use nearstate_store::link::Undecided;
use nearstate_store::{Entry, KeyHash, Outcome, Refusal, Time};

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Handles a parked packet that a burst could not decide.
    #[inline(always)]
    pub(super) fn wait_or_end(
        &mut self,
        now: Time,
        place: u32,
        progress: Progress,
        out: &mut impl Output,
    ) {
        let end = match progress {
            _ if self.lacks_route(place, &progress, out) => Some(End::Drop(DropReason::NoRoute)),
            Progress::Changes => self.commit(now, place),
            Progress::IfAbsent { is_choice } => {
                let progress = if is_choice { Progress::Choice } else { Progress::Changes };
                // A quota or a lack of ports must not drop a packet of a flow that exists.
                match self.wait_or_commit(now, place, progress) {
                    Some(_) => return self.resume(now, place, out),
                    None => None,
                }
            }
            progress => self.wait_or_commit(now, place, progress),
        };
        if let Some(end) = end {
            self.finish(place, end, out);
            self.run_ready(now, out);
        }
    }

    /// Parks a packet and returns its place. Drops the packet and returns `None` if there is no
    /// room.
    #[inline(always)]
    pub(super) fn park(
        &mut self,
        now: Time,
        arrived: Arrived,
        out: &mut impl Output,
    ) -> Option<u32> {
        let (shard, is_one_of_many) = self.access.shard(arrived.slot);
        if self.parking.is_full(if is_one_of_many { Some(shard) } else { None })
            || !self.takes_place(&arrived.frame)
        {
            // The packet may have requested a read under the token that the next packet gets.
            self.parking.invalidate_next_token();
            self.send_or_drop(arrived.frame, Err(DropReason::ParkingFull), out);
            return None;
        }
        if self.parking.is_empty() {
            self.sweep_at = Some(now.plus_ns(SWEEP_NS));
        }
        let parked_before = self.parking.parked_total();
        let tenant = self.tenants.of(&arrived.frame);
        let parked = Parked {
            marked_version: tenant.settings.marked_version(arrived.slot),
            marker: MarkerNeed::Required,
            arrived,
            first_key: None,
            first_stage: None,
            hash: KeyHash::UNKNOWN,
            since: now,
            number: 0,
            phase: Phase::Waiting,
            transactions: 0,
            ports_tried: 0,
            tries: 0,
            flow: FlowCount::Unasked,
            parked_before,
        };
        let place = self.parking.insert(parked, shard);
        if tenant.is_extended() {
            self.buffers.clear(Position::Parked(place));
        }
        self.counters.note_parked(self.parking.len());
        Some(place)
    }

    /// Processes a hairpin as if it came from outside. Its headers are checked again; its checksums
    /// were already verified.
    fn process_hairpin(
        &mut self,
        now: Time,
        frame: Frame,
        info: Option<FragmentInfo>,
        out: &mut impl Output,
    ) {
        self.counters.add(Event::Hairpins, 1);
        let parsed = match info {
            None => packet::parse_with(frame.as_slice(), Verify::Headers),
            Some(_) => packet::parse_fragment(frame.as_slice()).map(|fragment| fragment.parsed),
        };
        match parsed {
            Ok(parsed) => {
                let slot = self.tenants.of(&frame).chain.slot(frame.side, &parsed.tuple);
                // The packet is counted again, because it uses other entries on its way in.
                let work = if info.is_some() { Work::FirstFragment } else { Work::Packet };
                let arrived = Arrived::new(frame, parsed, slot, work);
                let place = match info {
                    None => self.park(now, arrived, out),
                    Some(info) => self.park_fragment(now, arrived, info, out),
                };
                let Some(place) = place else { return };
                if self.is_extended_at(place) {
                    self.buffers.pass(Position::Parked(place)).lasting.is_hairpin = true;
                }
                // Its first pass has counted its flow.
                self.parking.get_mut(place).flow = FlowCount::Counted;
                self.ready.push_back(place);
            }
            Err(reason) => self.send_or_drop(frame, Err(reason), out),
        }
    }

    /// Drops a packet for a function. The sender of a hairpin is inside, so its reset needs the
    /// translation of an answer.
    #[inline(never)]
    pub(super) fn refuse(
        &mut self,
        is_hairpin: bool,
        mut frame: Frame,
        why: Refused,
        out: &mut impl Output,
    ) {
        self.counters.add_drop(why.class);
        if !(is_hairpin && why.tells_sender) {
            return out.refused(frame, why);
        }
        if out.tail_of(&frame).segments > 0 || packet::reset::answer(&mut frame) != Some(true) {
            return out.refused(frame, Refused { tells_sender: false, ..why });
        }
        self.counters.add(Event::PacketsIn, 1);
        self.mark_as_answer(&mut frame);
        self.hairpins.push_back((frame, None));
    }

    /// Prefetches the frame and the state that the packet of an answer will read.
    #[inline(always)]
    pub(super) fn prefetch_state(&mut self, answer: &Completion) {
        if let Completion::Transaction { token, outcome: Ok(_) } = answer
            && let Some(place) = self.parking.find(*token)
        {
            let Parked { arrived, hash, .. } = self.parking.get_mut(place);
            prefetch_bytes(&*arrived.frame.bytes);
            *hash = self.access.prefetch_entry(arrived.slot, *hash);
        }
    }

    /// Processes the answer to a read.
    pub(super) fn on_read(
        &mut self,
        now: Time,
        token: Token,
        answer: Option<(Option<Entry>, Access, Time)>,
        out: &mut impl Output,
    ) {
        let Some(place) = self.parking.find(token) else {
            return self.on_record_read(now, token, answer);
        };
        let parked = self.parking.get_mut(place);
        let Phase::Reading(key) = parked.phase else {
            return self.counters.add(Event::StaleCompletions, 1);
        };
        match answer {
            Some((entry, access, valid_until)) => {
                let answer =
                    Answer { key, entry, valid_until, parked_before: parked.parked_before };
                answer.keep_in(self.parking.answers_mut(place));
                self.counters.add_accesses(access, 1);
                self.resume(now, place, out);
            }
            None => self.retry_or_end(now, place, out),
        }
    }

    /// Processes the answer to a transaction.
    pub(super) fn on_transaction(
        &mut self,
        now: Time,
        token: Token,
        outcome: Result<Outcome, Undecided>,
        out: &mut impl Output,
    ) {
        let place = self.parking.find(token);
        let is_committing = |phase| matches!(phase, Phase::Committing { .. });
        let Some(place) = place.filter(|at| is_committing(self.parking.get_mut(*at).phase)) else {
            return self.on_record_outcome(now, token, outcome);
        };
        if self.tenants.are_marked {
            self.meter_flow(place, matches!(outcome, Ok(Outcome::Committed(_))));
        }
        let (parked, mut answers) = self.parking.both_mut(place);
        if let Phase::Committing { since } = parked.phase {
            self.counters.commit_times.add(now.since_ns(since));
        }
        // Earlier reads are outdated, whatever the outcome.
        answers.clear();
        let work = parked.arrived.work;
        let is_extended = self.tenants.is_extended(&parked.arrived.frame);
        let contended = parked.transactions >= work.transactions_max(is_extended);
        if work == Work::JoinRecord {
            self.note_outcome(place, matches!(outcome, Ok(Outcome::Committed(_))));
        }
        if is_extended && outcome.is_ok_and(|it| self.tell_functions(place, it)) {
            return self.resume(now, place, out);
        }
        match outcome {
            Ok(Outcome::Committed(_)) => {
                self.counters.add(Event::Commits, 1);
                if work == Work::PcpRequest {
                    self.note_committed(place);
                }
                if self.tenants.has_rule_counts() {
                    self.count_opening(place);
                }
                self.resume(now, place, out);
            }
            Ok(Outcome::ConditionFailed(_)) => {
                self.counters.add(Event::ConditionsFailed, 1);
                let slot = self.parking.get_mut(place).arrived.slot;
                self.tenant_at_mut(place).settings.forget(slot);
                if contended {
                    self.end(now, place, DropReason::Contention, out);
                } else {
                    self.resume(now, place, out);
                }
            }
            Ok(Outcome::Refused(refusal)) => {
                self.counters.add(Event::Refusals, 1);
                match reason_of(refusal) {
                    Some(DropReason::TableFull) if self.needs_no_room(place) => {
                        self.resume(now, place, out)
                    }
                    _ if self.replies_with_refusal(place, refusal) => self.resume(now, place, out),
                    Some(reason) => self.end(now, place, reason, out),
                    None => self.retry_or_end(now, place, out),
                }
            }
            // The link follows a slot that moves by itself. If this outcome arrives nevertheless,
            // the packet retries.
            Ok(Outcome::Elsewhere(_)) => self.retry_or_end(now, place, out),
            Err(Undecided::Silence) => self.end(now, place, DropReason::StoreUnavailable, out),
            Err(Undecided::DiskFull) => self.end(now, place, DropReason::DiskFull, out),
        }
    }

    /// Processes a parked packet, and then the packets that waited for it.
    pub(super) fn resume(&mut self, now: Time, place: u32, out: &mut impl Output) {
        debug_assert!(self.ready.is_empty(), "no packet is left from the last call");
        if let Some(end) = self.process(now, place, out) {
            self.finish(place, end, out);
        }
        if !self.ready.is_empty() || !self.hairpins.is_empty() {
            self.run_ready(now, out);
        }
    }

    /// Processes ready packets and hairpins until none are left.
    pub(super) fn run_ready(&mut self, now: Time, out: &mut impl Output) {
        loop {
            if let Some(place) = self.ready.pop_front() {
                if let Some(end) = self.process(now, place, out) {
                    self.finish(place, end, out);
                }
            } else if let Some((frame, info)) = self.hairpins.pop_front() {
                self.process_hairpin(now, frame, info, out);
            } else {
                return;
            }
        }
    }

    pub(super) fn retry_or_end(&mut self, now: Time, place: u32, out: &mut impl Output) {
        if let Some(end) = self.retry_later(now, place) {
            self.finish(place, end, out);
            self.run_ready(now, out);
        }
    }

    fn end(&mut self, now: Time, place: u32, reason: DropReason, out: &mut impl Output) {
        self.finish(place, End::Drop(reason), out);
        self.run_ready(now, out);
    }

    /// Runs a parked packet through the chain again. Returns `None` if it stays parked.
    #[inline(always)]
    fn process(&mut self, now: Time, place: u32, out: &mut impl Output) -> Option<End> {
        self.process_within(LEASES_OVER_MAX, now, place, out)
    }

    /// Does [`Self::process`], and retries later if the leases of so many runs end too early.
    #[inline(never)]
    fn process_within(
        &mut self,
        runs: u8,
        now: Time,
        place: u32,
        out: &mut impl Output,
    ) -> Option<End> {
        let progress = self.walk_parked(now, place, out);
        let Progress::Decided { verdict, valid_until } = progress else {
            if self.lacks_route(place, &progress, out) {
                return Some(End::Drop(DropReason::NoRoute));
            }
            return self.wait_or_commit(now, place, progress);
        };
        if let Some(key) = self.claimed_stateless_key(place) {
            return self.wait_or_commit(now, place, Progress::Stopped(Stop::KeyClaimed(key)));
        }
        match verdict.map_err(|reason| self.check_drop(now, place, reason)) {
            Ok(()) | Err(DropCheck::Allowed) => {}
            Err(DropCheck::ReadAgain) => {
                return self.process_again(LEASES_OVER_MAX, now, place, out);
            }
            Err(DropCheck::Undecided(end)) => return end,
        }
        let after = out.clock();
        if after > valid_until {
            self.counters.add(Event::LeasesOver, 1);
            self.parking.answers_mut(place).clear();
            return self.process_again(runs - 1, after, place, out);
        }
        match verdict {
            Ok(()) if self.begin_join(after, place) => {
                self.process_again(LEASES_OVER_MAX, after, place, out)
            }
            Ok(()) => {
                self.offer_young(after, Leaving::Parked(place), out);
                Some(End::Leave(valid_until))
            }
            Err(reason) => Some(End::Drop(reason)),
        }
    }

    /// A separate function, because a loop would make the first run slower.
    #[inline(never)]
    fn process_again(
        &mut self,
        runs: u8,
        now: Time,
        place: u32,
        out: &mut impl Output,
    ) -> Option<End> {
        match runs {
            0 => self.retry_later(now, place),
            _ => self.process_within(runs, now, place, out),
        }
    }

    /// Runs a parked packet through the chain, and leaves its translation in `translated`.
    #[inline(always)]
    fn walk_parked(&mut self, now: Time, place: u32, out: &impl Output) -> Progress {
        self.translated = None;
        let arrived = &self.parking.get(place).arrived;
        let tenant = self.tenants.of(&arrived.frame);
        match arrived.work {
            Work::Packet | Work::FirstFragment if !tenant.is_extended() => {}
            Work::Packet | Work::FirstFragment => {
                return self.walk_extended_parked(now, place, out);
            }
            Work::JoinRecord => {
                let (progress, tuple) = self.join_record(now, place);
                self.translated = Some(tuple);
                return self.show_fragment(now, place, progress, out);
            }
            Work::PcpRequest => return self.process_pcp_request(now, place),
        }
        let Self { access, counters, changes, parking, flow_order, translated, .. } = self;
        let chain = &tenant.chain;
        let token = parking.token_of(place);
        let parked_total = parking.parked_total();
        let (parked, answers) = parking.both_mut(place);
        let Parked { arrived, first_key, first_stage, hash, parked_before, .. } = parked;
        let Arrived { frame, parsed, slot, counted, decisions, .. } = arrived;
        let slot = *slot;
        let side = frame.side;
        let bytes = frame.as_slice();
        let mut packet = Packet::new((bytes, side), parsed, chain.tenant(), translated);
        let ((stage, first), mut hash) = match first_stage {
            Some(stage) => ((usize::from(*stage), *first_key), *hash),
            None => (chain.first_key(&packet), KeyHash::UNKNOWN),
        };
        let start = Start { packet: &mut packet, stage, key: first.as_ref(), decisions };
        let deferral = self.deferral.begin(chain.steered(), counters);
        walk(chain, now, start, changes, deferral, |key, purpose, into| {
            if first_key.is_none() {
                *first_key = Some(*key);
                if flow_order.is_claimed(key) {
                    return Err(Stop::KeyClaimed(*key));
                }
            }
            let seen = (now, counted.tally(purpose, out.tail_of(frame).tally(frame)));
            let wanted = (key, core::mem::replace(&mut hash, KeyHash::UNKNOWN));
            if let Some(answer) = Answer::find(&answers, now, key) {
                if purpose.keeps_alive && answer.entry.is_some() && !seen.1.is_zero() {
                    access.saw(seen, slot, key);
                    counted.note(purpose);
                }
                let found = answer.entry.map(|entry| *into = entry).is_some();
                return Ok((found, answer.valid_until));
            }
            let answer = if purpose.keeps_alive {
                access.read_seen(seen, (token, slot), wanted, into)
            } else {
                access.read(now, (token, slot), wanted, into)
            };
            match answer {
                ReadAnswer::Here { found: true, .. } => counted.note(purpose),
                ReadAnswer::Later => *parked_before = parked_total,
                _ => {}
            }
            take_answer(answer, key, counters)
        })
    }

    /// Handles an undecided packet: it waits, retries or commits. Returns `None` if it stays
    /// parked.
    pub(super) fn wait_or_commit(
        &mut self,
        now: Time,
        place: u32,
        progress: Progress,
    ) -> Option<End> {
        match progress {
            Progress::Decided { .. } => unreachable!("the packet is undecided"),
            Progress::Stopped(Stop::KeyClaimed(key)) => {
                self.counters.add(Event::WaitsBehind, 1);
                self.flow_order.wait(&key, place);
                // A first fragment may still be in the phase of its last read. It now waits for the
                // packet before it, so it must not time out by itself.
                self.parking.get_mut(place).phase = Phase::Waiting;
                None
            }
            Progress::Stopped(Stop::ReadPending(key)) => {
                self.counters.add(Event::WaitsForRead, 1);
                self.parking.get_mut(place).phase = Phase::Reading(key);
                self.claim_first_key(place);
                None
            }
            Progress::Stopped(Stop::BurstNotOver) => {
                self.resume_after_burst(place);
                self.parking.get_mut(place).phase = Phase::Waiting;
                self.claim_first_key(place);
                None
            }
            Progress::Stopped(Stop::Unavailable) => self.retry_later(now, place),
            Progress::Stopped(Stop::FirstFragmentMissing) => self.wait_for_first(now, place),
            Progress::Stopped(Stop::Fragment | Stop::Unchecked) | Progress::IfAbsent { .. } => {
                unreachable!("only a burst stops so")
            }
            Progress::Changes => self.commit(now, place),
            Progress::OwnChanges => self.commit_own(now, place),
            Progress::Choice => self.choose(now, place),
        }
    }

    /// Schedules a retry, or drops the packet after its timeout. Returns `None` if it stays parked.
    pub(super) fn retry_later(&mut self, now: Time, place: u32) -> Option<End> {
        let parked = self.parking.get_mut(place);
        if now.since_ns(parked.since) >= GIVE_UP_NS {
            return Some(End::Drop(DropReason::StoreUnavailable));
        }
        let is_slow = parked.tries >= QUICK_TRIES;
        parked.tries = parked.tries.saturating_add(1);
        parked.phase = Phase::Retrying;
        let wait = if is_slow { SLOW_TRY_NS } else { QUICK_TRY_NS };
        self.retries[usize::from(is_slow)].push_back((now.plus_ns(wait), place));
        self.counters.add(Event::Retries, 1);
        self.claim_first_key(place);
        None
    }

    /// Removes a packet and sends or drops it. The caller must then process the ready packets:
    /// those that waited for this one. They take over the answers that were requested after they
    /// arrived, because they must not see older state.
    fn finish(&mut self, place: u32, end: End, out: &mut impl Output) {
        let arrived = self.parking.remove(place);
        let mut frame = arrived.frame;
        self.leaves_place(&frame);
        let parsed = &arrived.parsed;
        let work = arrived.work;
        let fragment = if work == Work::Packet { None } else { self.parked_fragments.take(place) };
        if let Some(fragment) = &fragment {
            self.release_fragment(place, fragment, matches!(end, End::Leave(..)));
        } else {
            let Self { flow_order, parking, ready, .. } = self;
            flow_order.release(place, |next| {
                parking.inherit_answers(next, place);
                ready.push_back(next);
            });
        }
        if self.parking.is_empty() {
            self.sweep_at = None;
        }
        if work == Work::PcpRequest {
            return self.send_pcp_reply(place, frame, parsed, end, out);
        }
        let tenant = self.tenants.of(&frame);
        let (sent, valid_until) = match end {
            End::Leave(until) => {
                (tenant.rewrite_frame(&mut frame, parsed, self.translated.as_ref()), until)
            }
            End::Drop(reason) => (Err(reason), Time(0)),
        };
        let decisions = arrived.decisions;
        if tenant.is_extended() || decisions.rule.is_some() {
            let position = Position::Parked(place);
            let ending = Ending { position, decisions, tuple: &parsed.tuple, end: sent.map(drop) };
            let Some(edited) = self.conclude(ending, frame, out) else { return };
            frame = edited;
        }
        match (sent, &fragment) {
            (Ok(_), Some(fragment)) if work == Work::JoinRecord => {
                fragments::finish_frame(&mut frame, parsed, fragment);
            }
            (Ok(true), _) => return self.hairpins.push_back((frame, fragment.map(|it| it.info))),
            (Err(class), _)
                if class.tells_sender()
                    && self.tenants.of(&frame).is_hairpin(frame.side, &parsed.tuple) =>
            {
                let why = Refused { class, reason: None, tells_sender: true };
                return self.refuse(true, frame, why, out);
            }
            _ => {}
        }
        let end = sent.map(|_| valid_until);
        self.send_or_drop(frame, end, out);
    }

    /// Drops packets that never got an answer to their read or transaction. The transaction may
    /// have taken effect. That does no harm, because its packet has not left.
    pub(super) fn sweep(&mut self, now: Time, out: &mut impl Output) {
        let mut from = 0;
        while let Some(place) = self.parking.next_timed_out(from, now) {
            self.end(now, place, DropReason::StoreUnavailable, out);
            from = place + 1;
        }
        self.sweep_at = (!self.parking.is_empty()).then_some(now.plus_ns(SWEEP_NS));
    }
}

/// Returns the reason to drop a packet after a refused transaction, or `None` if it should retry.
pub(crate) const fn reason_of(refusal: Refusal) -> Option<DropReason> {
    match refusal {
        Refusal::TableFull => Some(DropReason::TableFull),
        Refusal::PoolEmpty => Some(DropReason::PortsExhausted),
        Refusal::QuotaReached => Some(DropReason::QuotaReached),
        // The outcome of a forgotten transaction is unknown. The retry reads the state and requests
        // only what is still missing.
        Refusal::NotThisSlot | Refusal::IdForgotten => None,
        Refusal::Malformed | Refusal::VersionsUsedUp => Some(DropReason::StoreRefused),
    }
}
