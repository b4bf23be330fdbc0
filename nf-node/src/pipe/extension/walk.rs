//! One pass of a packet through a chain with functions of the interface.

use super::{Extension, Seat};
use crate::counters::Counters;
use crate::extension::program::{Desk, Reader, Scene, Wanted};
use crate::frame::Frame;
use crate::nf::entry_rules::FunctionRules;
use crate::nf::{Changes, Packet};
use crate::pipe::burst::Lane;
use crate::pipe::fast_path::ReadLog;
use crate::pipe::flow_order::stateless_key;
use crate::pipe::fragments::Work;
use crate::pipe::parking::{Answer, Answers, Arrived, Parked};
use crate::pipe::walk::{Counted, Progress, Purpose, Stop};
use crate::pipe::{Output, Pipe, STAGES_MAX, Stages};
use crate::state_access::{ReadAnswer, StateAccess, Token};
use crate::tail::TailSize;
use crate::verdict::Verdict;
use nearstate_store::{Entry, EntryRules, Key, KeyHash, SlotId, Tally, Time};

/// A packet that begins a pass.
struct Walker<'a, S> {
    access: &'a mut S,
    counters: &'a Counters,
    now: Time,
    token: Token,
    slot: SlotId,
    tail: TailSize,
    tally: Tally,
    is_fragment: bool,
    counted: &'a mut Counted,
    /// The answers that a parked packet has got.
    answers: Option<&'a Answers<'a>>,
    /// The key that the burst has prefetched, and its hash.
    prefetched: Option<(&'a Key, KeyHash)>,
    log: &'a mut ReadLog,
    reads: Reads,
}

/// What the reads of a pass have given so far.
struct Reads {
    /// Number of reads of entries that count packets.
    tallied: usize,
    valid_until: Time,
    stop: Stop,
}

impl Reads {
    const NONE: Self = Self { tallied: 0, valid_until: Time(u64::MAX), stop: Stop::Unavailable };
}

impl<S: StateAccess> Walker<'_, S> {
    /// Numbers a read. Only entries with counts need a number of their own.
    #[inline]
    fn purpose(&mut self, wanted: Wanted<'_>) -> Purpose {
        const LAST: usize = STAGES_MAX - 1;
        let is_tallied = wanted.binds && FunctionRules::default().tally(wanted.key).is_some();
        let stage = if is_tallied { self.reads.tallied.min(LAST) } else { LAST };
        self.reads.tallied += usize::from(is_tallied);
        Purpose { stage, keeps_alive: wanted.keeps_alive }
    }

    /// Returns whether the entry exists, and the end of its lease.
    #[inline]
    fn ask(
        &mut self,
        Wanted { slot, key, keeps_alive, .. }: Wanted<'_>,
        tally: Tally,
        into: &mut Entry,
    ) -> Result<(bool, Time), Stop> {
        if let Some(answer) = self.answers.and_then(|all| Answer::find(all, self.now, key)) {
            if keeps_alive && answer.entry.is_some() {
                self.access.saw((self.now, tally), slot, key);
            }
            return Ok((answer.entry.map(|entry| *into = entry).is_some(), answer.valid_until));
        }
        let known = self.prefetched.filter(|(known, _)| *known == key && slot == self.slot);
        let wanted = (key, known.map_or(KeyHash::UNKNOWN, |(_, hash)| hash));
        let answer = if keeps_alive {
            self.access.read_seen((self.now, tally), (self.token, slot), wanted, into)
        } else {
            self.access.read(self.now, (self.token, slot), wanted, into)
        };
        match answer {
            ReadAnswer::Here { found, access, valid_until } => {
                self.counters.add_accesses(access, 1);
                Ok((found, valid_until))
            }
            ReadAnswer::Later => Err(Stop::ReadPending(*key)),
            ReadAnswer::Unavailable => Err(Stop::Unavailable),
        }
    }
}

impl<S: StateAccess> Reader for Walker<'_, S> {
    fn renew(&mut self, slot: SlotId, key: &Key) {
        self.access.saw((self.now, Tally::ZERO), slot, key);
    }

    fn read(&mut self, wanted: Wanted<'_>, into: &mut Entry) -> Option<bool> {
        let purpose = self.purpose(wanted);
        let asked = self.ask(wanted, self.counted.tally(purpose, self.tally), into);
        let (found, until) = asked.map_err(|stop| self.reads.stop = stop).ok()?;
        self.reads.valid_until = self.reads.valid_until.min(until);
        if wanted.binds {
            if found {
                self.counted.note(purpose);
            }
            // The flow cache checks the entries of one slot only.
            let stamp = (found && wanted.slot == self.slot).then(|| into.stamp());
            self.log.note(wanted.key, stamp, purpose);
        }
        Some(found)
    }
}

impl Extension {
    #[inline(always)]
    fn walk<S: StateAccess>(
        &mut self,
        seat: Seat,
        packet: Packet<'_>,
        changes: &mut Changes,
        mut walker: Walker<'_, S>,
    ) -> Progress {
        let Walker { now, slot, tail, is_fragment, .. } = walker;
        let built_in = self.chain.chain().built_in();
        let steering = self.chain.steering();
        let scene = Scene { built_in, steering, now, slot, tail, is_fragment, is_traced: false };
        let pass = &mut self.passes[seat.index()];
        let desk = Desk { reader: &mut walker, changes, pass, memory: &mut self.memory };
        let verdict = match self.program.run(scene, packet, desk) {
            None => return Progress::Stopped(walker.reads.stop),
            Some(Verdict::Commit) if pass.own_commit.is_some() => return Progress::OwnChanges,
            Some(Verdict::Commit) => return Progress::Changes,
            Some(Verdict::Choose) => return Progress::Choice,
            Some(Verdict::Forward) => Ok(()),
            Some(Verdict::Drop(reason)) => Err(reason),
        };
        Progress::Decided { verdict, valid_until: walker.reads.valid_until }
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Runs the packet of a lane through the chain.
    #[inline(never)]
    pub(in crate::pipe) fn walk_extended_lane(
        &mut self,
        now: Time,
        at: usize,
        frame: &Frame,
        tail: TailSize,
    ) -> Progress {
        let Self { access, chain, counters, lanes, changes, flow_order, extension, .. } = self;
        let Some(extension) = extension else { unreachable!("the caller has checked it") };
        let seat = Seat::Lane(at);
        extension.clear(seat);
        extension.pass(seat).lasting.passed_cached = core::mem::take(&mut extension.passed_cached);
        let lane = &mut lanes.lanes[at];
        if let Some(progress) = lane.without_chain() {
            return progress;
        }
        let Lane { parsed, translated, slot, key, hash, counted, is_key_late, .. } = lane;
        let tenant = chain.tenant();
        let flow = stateless_key(tenant, &parsed.tuple);
        let prefetched = key.replace(flow);
        *is_key_late = true;
        if flow_order.is_claimed(&flow) {
            return Progress::Stopped(Stop::KeyClaimed(flow));
        }
        let is_plain = lanes.lookups[at].is_plain;
        let mut log = ReadLog::new(is_plain);
        let walker = Walker {
            access,
            counters,
            now,
            token: self.parking.next_token(),
            slot: *slot,
            tail,
            tally: tail.tally(frame),
            is_fragment: false,
            counted,
            answers: None,
            prefetched: prefetched.as_ref().map(|key| (key, *hash)),
            log: &mut log,
            reads: Reads::NONE,
        };
        let packet = Packet::new((frame.as_slice(), frame.side), parsed, tenant, translated);
        let progress = extension.walk(seat, packet, changes, walker);
        let pass = extension.pass(seat);
        *slot = pass.moved_to.unwrap_or(*slot);
        let is_cacheable = is_plain
            && pass.decision == Some(Ok(()))
            && !pass.avoids_cache
            && !chain.turns_round(frame.side, translated.as_ref().unwrap_or(&parsed.tuple));
        if is_cacheable {
            self.cache_flow(at, frame, tail, &log);
        }
        progress
    }

    /// Runs a parked packet through the chain, and leaves its translation in `translated`.
    #[inline(never)]
    pub(in crate::pipe) fn walk_extended_parked(
        &mut self,
        now: Time,
        place: u32,
        out: &impl Output,
    ) -> Progress {
        if let Some(key) = self.claimed_stateless_key(place) {
            return Progress::Stopped(Stop::KeyClaimed(key));
        }
        let Self { access, chain, counters, changes, parking, translated, extension, .. } = self;
        let Some(extension) = extension else { unreachable!("the caller has checked it") };
        let token = parking.token_of(place);
        let parked_total = parking.parked_total();
        let (Parked { arrived, parked_before, .. }, answers) = parking.both_mut(place);
        let Arrived { frame, parsed, slot, counted, work } = arrived;
        let tail = out.tail_of(frame);
        let walker = Walker {
            access,
            counters,
            now,
            token,
            slot: *slot,
            tail,
            tally: tail.tally(frame),
            is_fragment: *work == Work::FirstFragment,
            counted,
            answers: Some(&answers),
            prefetched: None,
            log: &mut ReadLog::new(false),
            reads: Reads::NONE,
        };
        let packet =
            Packet::new((frame.as_slice(), frame.side), parsed, chain.tenant(), translated);
        let progress = extension.walk(Seat::Parked(place), packet, changes, walker);
        if matches!(progress, Progress::Stopped(Stop::ReadPending(_))) {
            *parked_before = parked_total;
        }
        if let Some(slot) = extension.pass(Seat::Parked(place)).moved_to {
            parking.get_mut(place).move_to(slot);
        }
        progress
    }
}
