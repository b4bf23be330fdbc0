//! The passes over a burst: the shortest code path, for nearly every packet.
//!
//! First, the fast path looks up each packet in the flow cache (`fast_path`). Pass 1 parses the
//! packets without a cache entry and prefetches their state, in two steps with overlapping memory
//! accesses. Pass 2 checks cache entries and runs the other packets through the chain, up to the
//! first packet that must wait. Pass 3 reads the clock once and sends the decided packets. The
//! packet that must wait is parked, and the passes continue after it. This keeps packets in order
//! even if some of them are parked.
//!
//! If a lease ended before the clock was read, the packets that depend on it and all packets after
//! them are processed again, one by one.

use crate::counters::Event;
use crate::frame::{BURST_MAX, Burst, Frame};
use crate::nf::Packet;
use crate::nf::decisions::Decisions;
use crate::nf::rules::Point;
use crate::packet::headers::tcp::flags::RST;
use crate::packet::parsed::{Parsed, Transport};
use crate::packet::{Verify, parse_verifying};
use crate::pipe::deferral::Leaving;
use crate::pipe::extension::{Ending, Position};
use crate::pipe::fast_path::{self, Lookup, ReadLog, rewrite_cached};
use crate::pipe::flow_cache::NO_LINE;
use crate::pipe::flow_order::stateless_key;
use crate::pipe::fragments::Work;
use crate::pipe::parking::Arrived;
use crate::pipe::walk::{AssumedAbsent, Counted, Progress, Start, Stop, take_answer, walk};
use crate::pipe::{CacheTag, Output, Pipe, Stages};
use crate::state_access::StateAccess;
use crate::tail::TailSize;
use crate::verdict::DropReason;
use nearstate_placement::FlowTuple;
use nearstate_store::{Key, KeyHash, SlotId, Time};

/// State of one packet of a burst.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lane {
    /// The reason if the frame is invalid. The other fields are then unset.
    malformed: Option<DropReason>,
    pub(super) parsed: Parsed,
    pub(super) slot: SlotId,
    /// The first key that the packet reads, and its stage.
    pub(super) key: Option<Key>,
    first_stage: usize,
    /// Whether that stage has named no key, and `key` is that of a later one.
    pub(super) is_key_late: bool,
    /// Hash of `key`.
    pub(super) hash: KeyHash,
    pub(super) counted: Counted,
    decisions: Decisions,
    verdict: Result<(), DropReason>,
    /// The translated flow, if the chain changed it.
    pub(super) translated: Option<FlowTuple>,
}

impl Lane {
    /// Parses a frame and prefetches the index of its first entry.
    #[inline(always)]
    fn prepare(
        &mut self,
        frame: &Frame,
        verify: Option<Verify>,
        chain: &impl Stages,
        access: &impl StateAccess,
    ) {
        let bytes = frame.as_slice();
        let side = frame.side;
        let tenant = chain.tenant();
        let Self { parsed, translated, .. } = self;
        *translated = None;
        self.counted = Counted::default();
        self.decisions = Decisions::NONE;
        self.is_key_late = false;
        self.malformed = match parse_verifying(bytes, verify, parsed) {
            Ok(()) if frame.is_own => None,
            Ok(()) => chain.refuses_source(side, bytes, parsed),
            Err(reason) => Some(reason),
        };
        if self.malformed.is_some() {
            return;
        }
        self.slot = chain.slot(side, &parsed.tuple);
        let packet = Packet::new((bytes, side), parsed, tenant, translated);
        (self.first_stage, self.key) = chain.first_key(&packet);
        self.hash = match &self.key {
            Some(key) => access.prefetch(self.slot, key),
            None => KeyHash::UNKNOWN,
        };
    }

    /// Returns the progress of a frame that a burst does not give to the chain.
    #[inline(always)]
    pub(super) fn without_chain(&self) -> Option<Progress> {
        self.malformed.map(|reason| match reason {
            DropReason::Fragment => Progress::Stopped(Stop::Fragment),
            reason => Progress::Decided { verdict: Err(reason), valid_until: Time(u64::MAX) },
        })
    }

    /// Prepares a packet after its cache entry has become invalid.
    #[cold]
    #[inline(never)]
    pub(super) fn prepare_after_miss(
        &mut self,
        frame: &Frame,
        chain: &impl Stages,
        access: &impl StateAccess,
    ) {
        // Only plain packets have cache entries, and the lookup has verified their checksums.
        self.prepare(frame, None, chain, access);
    }
}

/// Buffers for the state of a burst's packets.
#[derive(Debug)]
pub(super) struct Lanes {
    pub(super) lookups: Box<[Lookup; BURST_MAX]>,
    pub(super) lanes: Box<[Lane; BURST_MAX]>,
}

impl Lanes {
    pub(super) fn new() -> Self {
        let empty = Lane {
            malformed: None,
            parsed: Parsed::BLANK,
            slot: SlotId(0),
            key: None,
            first_stage: 0,
            is_key_late: false,
            hash: KeyHash::UNKNOWN,
            counted: Counted::default(),
            decisions: Decisions::NONE,
            verdict: Err(DropReason::ShortEthernet),
            translated: None,
        };
        let lookups = Box::new([Lookup::empty(); BURST_MAX]);
        Self { lookups, lanes: Box::new([empty; BURST_MAX]) }
    }
}

/// Result of pass 2.
struct Decided {
    /// Lane of the first packet that is left in the burst.
    from: usize,
    /// Number of decided packets, from the start of the burst.
    count: usize,
    /// The earliest end of a lease for their reads.
    valid_until: Time,
    /// Why the next packet is undecided.
    stopped: Option<Progress>,
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Processes a burst. `frames` is empty afterwards.
    pub fn on_burst(&mut self, now: Time, frames: &mut Burst, out: &mut impl Output) {
        self.counters.add(Event::PacketsIn, frames.len() as u64);
        let bytes = frames.iter().fold(0_u64, |sum, frame| sum.wrapping_add(frame.len.into()));
        self.counters.add(Event::BytesIn, bytes);
        if self.look_up_flows(frames) {
            self.prepare(frames);
        }
        let mut done = 0;
        while !frames.is_empty() {
            let decided = self.decide(now, frames, done, out);
            // The clock matters only if packets leave.
            if decided.count > 0 {
                let after = out.clock();
                if after > decided.valid_until {
                    // Only this rare case needs to know which packets are too late.
                    self.redo_expired(after, frames, decided, out);
                    return self.end_gathering(after, out);
                }
                if self.kernel.is_some() {
                    self.offer_to_kernel(now, &frames.as_slice()[..decided.count], done, out);
                }
                self.send_decided(frames, done, decided.count, out);
                done += decided.count;
            }
            if let Some(progress) = decided.stopped
                && let Some(frame) = frames.pop_at(0)
            {
                self.park_lane(now, frame, done, Some(progress), out);
                done += 1;
            }
            // Must follow the parking: the parked packet has used the token of the next place, and
            // its requested changes are in `changes`.
            if !self.hairpins.is_empty() {
                self.run_ready(now, out);
            }
        }
        self.end_gathering(now, out);
    }

    /// Parses the packet of a lane by the chain of its tenant.
    #[inline(always)]
    fn prepare_lane(&mut self, at: usize, frame: &Frame) {
        let Self { access, lanes, flow_cache, kernel, tenants, .. } = self;
        // The lookup has verified the checksums of a plain packet.
        let verify = (!lanes.lookups[at].is_plain).then_some(Verify::All);
        lanes.lanes[at].prepare(frame, verify, &tenants.of(frame).chain, access);
        let Lane { malformed, parsed, .. } = &mut lanes.lanes[at];
        if let (None, Transport::Tcp { flags }) = (malformed, parsed.transport)
            && flags & RST != 0
        {
            let tag = if tenants.are_marked { tenants.tag_of(frame) } else { CacheTag::NONE };
            parsed.is_stray =
                fast_path::is_unexpected_reset(frame, flow_cache, kernel.as_deref(), tag);
        }
    }

    /// Pass 1.
    fn prepare(&mut self, frames: &Burst) {
        for (at, frame) in frames.iter().enumerate() {
            if self.lanes.lookups[at].line == NO_LINE {
                self.prepare_lane(at, frame);
            }
        }
        let Self { access, lanes, tenants, .. } = self;
        let Lanes { lookups, lanes } = lanes;
        let all = || lookups.iter().zip(frames).enumerate();
        // By now the first prefetches are complete or nearly so.
        for (at, _) in all().filter(|(_, (lookup, _))| lookup.line == NO_LINE) {
            let lane = &mut lanes[at];
            if lane.malformed.is_none() {
                lane.hash = access.prefetch_entry(lane.slot, lane.hash);
            }
        }
        let only = tenants.first.chain.steered().filter(|_| !tenants.has_further());
        if let Some(rules) = only.and_then(|it| it.chain().firewall_rules()) {
            let unknown = all().filter(|(_, (lookup, _))| lookup.line == NO_LINE);
            let point = |at: usize, side| Point::of_flow(side, &lanes[at].parsed.tuple);
            rules.warm(unknown.map(|(at, (_, frame))| point(at, frame.side)));
        }
    }

    /// Pass 2, from lane `done`.
    fn decide(&mut self, now: Time, frames: &[Frame], done: usize, out: &impl Output) -> Decided {
        let valid_until = Time(u64::MAX);
        let mut decided = Decided { from: done, count: 0, valid_until, stopped: None };
        loop {
            let left = &frames[decided.count..];
            let at = done + decided.count;
            let (taken, until) = match self.lanes.lookups.get(at) {
                Some(lookup) if lookup.line != NO_LINE => self.take_fast_path(now, left, at, out),
                _ => (0, valid_until),
            };
            decided.count += taken;
            decided.valid_until = decided.valid_until.min(until);
            let Some(frame) = left.get(taken) else { break };
            let tail = out.tail_of(frame);
            let progress = match self.tenants.is_extended(frame) {
                false => self.walk_lane(now, at + taken, frame, tail),
                true => self.walk_extended_lane(now, at + taken..at + left.len(), frame, tail, out),
            };
            match progress {
                Progress::Decided { verdict: Err(reason), .. }
                    if !self
                        .tenants
                        .of(frame)
                        .settings
                        .allows_drop(self.lanes.lanes[at + taken].slot, reason) =>
                {
                    decided.stopped = Some(Progress::Stopped(Stop::Unchecked));
                    break;
                }
                Progress::Decided { verdict, valid_until } => {
                    if verdict.is_ok() {
                        self.offer_young(now, Leaving::Lane(at + taken, frame), out);
                    }
                    self.lanes.lanes[at + taken].verdict = verdict;
                    self.lanes.lookups[at + taken].valid_until = valid_until;
                    decided.valid_until = decided.valid_until.min(valid_until);
                    decided.count += 1;
                }
                progress => {
                    decided.stopped = Some(progress);
                    break;
                }
            }
        }
        decided
    }

    /// Runs the packet of a lane through the chain.
    #[inline(never)]
    fn walk_lane(&mut self, now: Time, at: usize, frame: &Frame, tail: TailSize) -> Progress {
        let Self { access, tenants, counters, lanes, changes, parking, flow_order, .. } = self;
        let chain = &tenants.of(frame).chain;
        let lookup = &lanes.lookups[at];
        let lane = &mut lanes.lanes[at];
        if let Some(progress) = lane.without_chain() {
            return progress;
        }
        let tenant = chain.tenant();
        let token = parking.next_token();
        let Lane { parsed, translated, slot, key: first, hash, counted, decisions, .. } = lane;
        let bytes = frame.as_slice();
        let side = frame.side;
        let mut packet = Packet::new((bytes, side), parsed, tenant, translated);
        let mut is_first = true;
        let mut found_first = None;
        let mut hash = Some(*hash);
        let mut read_log = ReadLog::new(lookup.is_plain);
        let start =
            Start { packet: &mut packet, stage: lane.first_stage, key: first.as_ref(), decisions };
        let deferral = self.deferral.begin(chain.steered(), counters);
        let mut assumed = AssumedAbsent::default();
        let progress = walk(chain, now, start, changes, deferral, |key, purpose, into| {
            if core::mem::take(&mut is_first) {
                if first.is_none() {
                    found_first = Some(*key);
                }
                if flow_order.is_claimed(key) {
                    return Err(Stop::KeyClaimed(*key));
                }
            }
            let wanted = (key, hash.take().unwrap_or(KeyHash::UNKNOWN));
            if assumed.takes(access, now, parsed.transport, *slot, key) {
                return Ok((false, Time(u64::MAX)));
            }
            let answer = if purpose.keeps_alive {
                let seen = (now, counted.tally(purpose, tail.tally(frame)));
                access.read_seen(seen, (token, *slot), wanted, into)
            } else {
                access.read(now, (token, *slot), wanted, into)
            };
            let (found, valid_until) = take_answer(answer, key, counters)?;
            if found {
                counted.note(purpose);
            }
            read_log.note(key, found.then(|| into.stamp()), purpose);
            Ok((found, valid_until))
        });
        let progress = assumed.check(progress, *slot, changes);
        if is_first && !flow_order.is_empty() {
            let key = stateless_key(tenant, &packet.parsed.tuple);
            if flow_order.is_claimed(&key) {
                (*first, lane.is_key_late) = (Some(key), true);
                return Progress::Stopped(Stop::KeyClaimed(key));
            }
        }
        let is_cacheable = matches!(progress, Progress::Decided { verdict: Ok(()), .. })
            && lookup.is_plain
            && !chain.turns_round(side, packet.tuple());
        if found_first.is_some() {
            *first = found_first;
            lane.is_key_late = true;
        }
        if is_cacheable {
            self.cache_flow(at, frame, tail, &read_log);
        }
        progress
    }

    /// Pass 3: sends the first `count` packets. Hairpins are queued for their second run.
    fn send_decided(
        &mut self,
        frames: &mut Burst,
        done: usize,
        count: usize,
        out: &mut impl Output,
    ) {
        let lookups = &self.lanes.lookups[done..done + count];
        let cached = rewrite_cached(lookups, frames, &self.flow_cache.sets());
        self.counters.add(Event::Shortcuts, cached as u64);
        out.expect(&frames.as_slice()[..count]);
        if cached == count {
            return self.send_cached(lookups, frames, out);
        }
        for (at, frame) in (done..).zip(frames.drain(..count)) {
            let Lookup { line, valid_until, .. } = self.lanes.lookups[at];
            if line == NO_LINE {
                self.send_walked(at, frame, out);
            } else {
                self.send_or_drop(frame, Ok(valid_until), out);
            }
        }
    }

    /// Sends a rewritten packet for each lookup, and counts them together.
    #[inline(never)]
    fn send_cached(&self, lookups: &[Lookup], frames: &mut Burst, out: &mut impl Output) {
        let mut count = lookups.len() as u64;
        let mut bytes = 0_u64;
        // With `zip` the compiler would check each frame once more, and copy it in pieces.
        let mut leases = lookups.iter().map(|lookup| lookup.valid_until);
        for frame in frames.drain(..lookups.len()) {
            let len = frame.len;
            match out.leave(frame, leases.next().unwrap_or_default()) {
                Ok(()) => bytes = bytes.wrapping_add(len.into()),
                Err((frame, reason)) => {
                    count -= 1;
                    self.send_or_drop(frame, Err(reason), out);
                }
            }
        }
        self.counters.add(Event::PacketsOut, count);
        self.counters.add(Event::BytesOut, bytes);
    }

    /// Sends, queues or drops a packet that has passed the chain.
    #[inline]
    fn send_walked(&mut self, at: usize, mut frame: Frame, out: &mut impl Output) {
        let Lane { ref parsed, ref translated, verdict, decisions, .. } = self.lanes.lanes[at];
        let tenant = self.tenants.of(&frame);
        let sent =
            verdict.and_then(|()| tenant.rewrite_frame(&mut frame, parsed, translated.as_ref()));
        if tenant.is_extended() || decisions.rule.is_some() {
            let tuple = parsed.tuple;
            let ending = Ending {
                position: Position::Lane(at),
                decisions,
                tuple: &tuple,
                end: sent.map(drop),
            };
            let Some(edited) = self.conclude(ending, frame, out) else { return };
            frame = edited;
        }
        match sent {
            Ok(true) => self.hairpins.push_back((frame, None)),
            Ok(false) => self.send_or_drop(frame, Ok(self.lanes.lookups[at].valid_until), out),
            Err(reason) => self.send_or_drop(frame, Err(reason), out),
        }
    }

    /// Handles a lease that ended during the passes. The packets before the first expired one
    /// leave. All others are processed again, one by one.
    fn redo_expired(
        &mut self,
        after: Time,
        frames: &mut Burst,
        Decided { from: done, count, stopped, .. }: Decided,
        out: &mut impl Output,
    ) {
        if matches!(stopped, Some(Progress::Stopped(Stop::ReadPending(_)))) {
            // The packet requested a read under the token of the next place, which another packet
            // may get now.
            self.parking.invalidate_next_token();
        }
        let has_expired = |lookup: &Lookup| after > lookup.valid_until;
        let decided = &self.lanes.lookups[done..done + count];
        let valid = decided.iter().position(has_expired).unwrap_or(count);
        let expired = decided.iter().filter(|lane| has_expired(lane)).count();
        self.counters.add(Event::LeasesOver, expired as u64);
        self.send_decided(frames, done, valid, out);
        self.run_ready(after, out);
        self.prepare_again(frames, done + valid, done + count);
        for (lane, frame) in (done + valid..).zip(frames.drain(..)) {
            self.park_lane(after, frame, lane, None, out);
        }
    }

    /// Prepares the packets from lane `from` on to run through the chain instead of the fast path.
    /// Packets before `decided` had used their cache entries and were counted there; they are not
    /// counted again.
    #[cold]
    fn prepare_again(&mut self, frames: &[Frame], from: usize, decided: usize) {
        for (at, frame) in (from..).zip(frames) {
            let Self { access, tenants, lanes, flow_cache, .. } = self;
            let line = core::mem::replace(&mut lanes.lookups[at].line, NO_LINE);
            let Some(cached) = flow_cache.sets().get(line) else { continue };
            lanes.lanes[at].prepare_after_miss(frame, &tenants.of(frame).chain, access);
            if at < decided {
                lanes.lanes[at].counted = cached.counted();
            }
        }
    }

    /// Parks the packet of a lane. `progress` is its progress in the chain, if it is still valid.
    #[inline(always)]
    fn park_lane(
        &mut self,
        now: Time,
        frame: Frame,
        lane: usize,
        progress: Option<Progress>,
        out: &mut impl Output,
    ) {
        match self.lanes.lanes[lane].malformed {
            None => {
                let Lane { parsed, slot, counted, decisions, .. } = self.lanes.lanes[lane];
                let arrived =
                    Arrived { frame, parsed, slot, counted, work: Work::Packet, decisions };
                let Some(place) = self.park(now, arrived, out) else { return };
                if self.is_extended_at(place) && progress.is_some() {
                    self.buffers.park(lane, place);
                }
                match progress {
                    None | Some(Progress::Stopped(Stop::Unchecked)) => {
                        self.resume(now, place, out);
                    }
                    Some(progress) => {
                        let lane = &self.lanes.lanes[lane];
                        let parked = self.parking.get_mut(place);
                        (parked.first_key, parked.hash) = (lane.key, lane.hash);
                        let is_of_stage = lane.key.is_some() && !lane.is_key_late;
                        parked.first_stage = is_of_stage.then_some(lane.first_stage as u8);
                        self.wait_or_end(now, place, progress, out);
                    }
                }
            }
            Some(DropReason::Fragment) => self.park_burst_fragment(now, frame, out),
            Some(reason) => self.send_or_drop(frame, Err(reason), out),
        }
    }
}
