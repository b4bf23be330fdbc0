//! One pass of a packet through a chain with functions of the interface.

use super::surroundings::{Around, TailSource};
use super::{ChainCounts, Extension, PassBuffers, Position};
use crate::counters::Counters;
use crate::extension::locals::LocalMemory;
use crate::extension::pass::{Pass, TALLIED_MAX, TalliedKinds};
use crate::extension::program::{PassInput, PassOutput, Program, Reader, Wanted};
use crate::frame::Frame;
use crate::functions::entry_rules::FunctionRules;
use crate::nf::{Changes, Packet};
use crate::packet::Transport;
use crate::pipe::burst::Lane;
use crate::pipe::deferral::DeferralPass;
use crate::pipe::fast_path::ReadLog;
use crate::pipe::flow_order::stateless_key;
use crate::pipe::fragments::Work;
use crate::pipe::parking::{Arrived, KnownAnswers};
use crate::pipe::tenants::TenantChain;
use crate::pipe::walk::{AssumedAbsent, Counted, Progress, Purpose, Stop, take_answer};
use crate::pipe::{Output, Pipe, STAGES_MAX, Stages, SteeredChain};
use crate::state_access::{StateAccess, Token};
use crate::tail::TailSize;
use crate::verdict::Verdict;
use core::ops::Range;
use nearstate_placement::FlowTuple;
use nearstate_store::large::LargeRequest;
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
    answers: Option<KnownAnswers<'a>>,
    /// The key that the burst has prefetched, and its hash.
    prefetched: Option<(&'a Key, KeyHash)>,
    log: &'a mut ReadLog,
    reads: Reads,
    local_memory: Option<&'a mut LocalMemory>,
    deferral: DeferralPass<'a>,
    /// Only the first pass assumes that entries are absent. It needs the packet's transport.
    assumed: Option<(&'a mut AssumedAbsent, Transport)>,
}

/// What the reads of a pass have given so far.
struct Reads {
    kinds: TalliedKinds,
    /// A bit for each place in `kinds` that a read of this pass has taken.
    taken: u8,
    valid_until: Time,
    stop: Stop,
}

impl Reads {
    const NONE: Self =
        Self { kinds: [0; _], taken: 0, valid_until: Time(u64::MAX), stop: Stop::Unavailable };

    /// Numbers the read of an entry with counts. A function may read more in a later pass, so the
    /// position of a read would let the entries behind it count the packet again.
    #[inline]
    fn number(&mut self, kind: u8) -> Option<usize> {
        let is_for_kind = |at: usize| self.kinds[at] == 0 || self.kinds[at] == kind;
        let fits = |at: &usize| self.taken >> at & 1 == 0 && is_for_kind(*at);
        let at = (0..self.kinds.len()).find(fits)?;
        self.kinds[at] = kind;
        self.taken |= 1 << at;
        Some(at)
    }
}

impl<S: StateAccess> Walker<'_, S> {
    /// Numbers a read. Only entries with counts need a number of their own.
    #[inline]
    fn purpose(&mut self, wanted: Wanted<'_>) -> Purpose {
        const { assert!(TALLIED_MAX < STAGES_MAX) };
        let is_tallied = wanted.binds && FunctionRules::default().tally(wanted.key).is_some();
        let number = if is_tallied { self.reads.number(wanted.key.kind()) } else { None };
        Purpose { stage: number.unwrap_or(TALLIED_MAX), keeps_alive: wanted.keeps_alive }
    }

    /// Returns whether the entry exists, and the end of its lease.
    #[inline]
    fn ask(
        &mut self,
        Wanted { slot, key, keeps_alive, .. }: Wanted<'_>,
        tally: Tally,
        into: &mut Entry,
    ) -> Result<(bool, Time), Stop> {
        if let Some(answer) = self.answers.and_then(|all| all.find(self.now, key)) {
            if keeps_alive && answer.entry.is_some() {
                self.access.saw((self.now, tally), slot, key);
            }
            return Ok((answer.entry.map(|entry| *into = entry).is_some(), answer.valid_until));
        }
        if let Some((assumed, transport)) = &mut self.assumed
            && assumed.takes(self.access, self.now, *transport, slot, key)
        {
            return Ok((false, Time(u64::MAX)));
        }
        let known = self.prefetched.filter(|(known, _)| *known == key && slot == self.slot);
        let wanted = (key, known.map_or(KeyHash::UNKNOWN, |(_, hash)| hash));
        let answer = if keeps_alive {
            self.access.read_seen((self.now, tally), (self.token, slot), wanted, into)
        } else {
            self.access.read(self.now, (self.token, slot), wanted, into)
        };
        take_answer(answer, key, self.counters)
    }
}

impl<S: StateAccess> Reader for Walker<'_, S> {
    fn show_steps(&mut self, packet: &Packet<'_>, wanted: Wanted<'_>, entry: &mut Entry) {
        self.deferral.show(packet, wanted.key, entry, wanted.binds);
    }

    fn renew(&mut self, slot: SlotId, key: &Key) {
        self.access.saw((self.now, Tally::ZERO), slot, key);
    }

    fn local_memory(&mut self) -> Option<&mut LocalMemory> {
        self.local_memory.as_deref_mut()
    }

    fn gather(&mut self) {
        self.reads.stop = Stop::BurstNotOver;
    }

    fn load(&mut self, request: &LargeRequest) {
        if self.access.load_large(self.now, self.token, request).is_ok() {
            self.reads.stop = Stop::ReadPending(request.key());
        }
    }

    fn read(&mut self, wanted: Wanted<'_>, into: &mut Entry) -> Option<bool> {
        let purpose = self.purpose(wanted);
        let asked = self.ask(wanted, self.counted.tally(purpose, self.tally), into);
        let (found, until) = asked.map_err(|stop| self.reads.stop = stop).ok()?;
        self.reads.valid_until = self.reads.valid_until.min(until);
        if wanted.binds {
            self.deferral.count_read();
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

/// The parts of an [`Extension`] for one pass.
struct PassParts<'a> {
    chain: &'a SteeredChain,
    program: &'a Program,
    pass: &'a mut Pass,
    memory: &'a mut [u64],
    around: &'a Around<'a>,
}

impl PassParts<'_> {
    #[inline(always)]
    fn walk<S: StateAccess>(
        self,
        packet: Packet<'_>,
        changes: &mut Changes,
        mut walker: Walker<'_, S>,
    ) -> Progress {
        let Self { chain, program, pass, memory, around: surroundings } = self;
        let Walker { now, slot, tail, is_fragment, .. } = walker;
        let built_in = chain.chain().built_in();
        let steering = chain.steering();
        let is_traced = false;
        let input =
            PassInput { built_in, steering, now, slot, tail, is_fragment, is_traced, surroundings };
        walker.reads.kinds = pass.tallied_kinds;
        let output = PassOutput { reader: &mut walker, changes, pass, memory };
        let verdict = program.run(input, packet, output);
        pass.tallied_kinds = walker.reads.kinds;
        if pass.avoids_cache || !pass.watches.is_empty() {
            walker.deferral.keep_from_kernel();
        }
        let decided =
            |verdict| Progress::Decided { verdict, valid_until: walker.reads.valid_until };
        let mut progress = match verdict {
            None => Progress::Stopped(walker.reads.stop),
            Some(Verdict::Commit) if pass.own_commit.is_some() => Progress::OwnChanges,
            Some(Verdict::Forward) if walker.deferral.lets_leave(now, changes) => decided(Ok(())),
            Some(Verdict::Commit | Verdict::Forward) => Progress::Changes,
            Some(Verdict::Choose) => Progress::Choice,
            Some(Verdict::Drop(reason)) => decided(Err(reason)),
        };
        if let Some((assumed, _)) = walker.assumed {
            progress = assumed.check(progress, pass.moved_to.unwrap_or(slot), changes);
        }
        if !matches!(progress, Progress::Decided { .. }) {
            pass.decision = None;
        }
        progress
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Runs the packet of the first of the remaining lanes through the chain.
    #[inline(never)]
    pub(in crate::pipe) fn walk_extended_lane(
        &mut self,
        now: Time,
        Range { start: at, end }: Range<usize>,
        frame: &Frame,
        tail: TailSize,
        tails: &dyn TailSource,
    ) -> Progress {
        let Self { access, tenants, counters, lanes, changes, flow_order, buffers, .. } = self;
        let TenantChain { chain, extension: Some(extension), .. } = tenants.of_mut(frame) else {
            unreachable!("the caller has checked it")
        };
        let position = Position::Lane(at);
        buffers.clear(position);
        buffers.pass(position).lasting.passed_cached = core::mem::take(&mut buffers.passed_cached);
        let [lane, later @ ..] = &mut lanes.lanes[at..end] else { unreachable!("it has a lane") };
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
        let mut assumed = AssumedAbsent::default();
        let Extension { chain: steered, counts, memory, local_memory, .. } = &mut **extension;
        let PassBuffers { passes, writers, .. } = buffers;
        let parking = &self.parking;
        let around =
            &Around { frame, place: None, later, parking, flow_order, tails, counters, writers };
        let walker = Walker {
            access,
            counters,
            now,
            token: parking.next_token(),
            slot: *slot,
            tail,
            tally: tail.tally(frame),
            is_fragment: false,
            counted,
            answers: None,
            prefetched: prefetched.as_ref().map(|key| (key, *hash)),
            log: &mut log,
            deferral: self.deferral.begin(Some(steered), counters),
            assumed: Some((&mut assumed, parsed.transport)),
            reads: Reads::NONE,
            local_memory: local_memory.as_deref_mut(),
        };
        let packet = Packet::new((frame.as_slice(), frame.side), parsed, tenant, translated);
        let pass = &mut passes[position.index()];
        let progress = PassParts { chain: steered, program: &counts.program, pass, memory, around }
            .walk(packet, changes, walker);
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
        let mut translated = None;
        let progress = self.walk_in_place(now, place, &mut translated, out);
        self.translated = translated;
        progress
    }

    /// Lets functions decide on a later fragment that its record lets leave.
    #[inline(never)]
    pub(in crate::pipe) fn show_fragment(
        &mut self,
        now: Time,
        place: u32,
        joined: Progress,
        out: &impl Output,
    ) -> Progress {
        let Progress::Decided { verdict: Ok(()), valid_until: until } = joined else {
            return joined;
        };
        let is_later = self.parking.get(place).arrived.parsed.transport == Transport::LaterFragment;
        let extension = self.tenant_at(place).extension.as_ref();
        if !is_later || !extension.is_some_and(|it| it.counts.program.sees_later_fragments()) {
            return joined;
        }
        match self.walk_in_place(now, place, &mut None, out) {
            Progress::Decided { verdict, valid_until } => {
                Progress::Decided { verdict, valid_until: valid_until.min(until) }
            }
            undecided => undecided,
        }
    }

    fn walk_in_place(
        &mut self,
        now: Time,
        place: u32,
        translated: &mut Option<FlowTuple>,
        out: &impl Output,
    ) -> Progress {
        let Self { access, counters, changes, parking, flow_order, tenants, buffers, .. } = self;
        let Arrived { ref frame, ref parsed, slot, mut counted, work, .. } =
            parking.get(place).arrived;
        let Some(extension) = &mut tenants.of_mut(frame).extension else {
            unreachable!("the caller has checked it")
        };
        let Extension { chain, counts: ChainCounts { program, .. }, memory, local_memory, .. } =
            &mut **extension;
        let PassBuffers { passes, writers, .. } = buffers;
        let tail = out.tail_of(frame);
        let walker = Walker {
            access,
            counters,
            now,
            token: parking.token_of(place),
            slot,
            tail,
            tally: tail.tally(frame),
            is_fragment: work != Work::Packet,
            counted: &mut counted,
            answers: Some(parking.answers(place)),
            prefetched: None,
            log: &mut ReadLog::new(false),
            deferral: self.deferral.begin(Some(chain), counters),
            assumed: None,
            reads: Reads::NONE,
            local_memory: local_memory.as_deref_mut(),
        };
        let packet =
            Packet::new((frame.as_slice(), frame.side), parsed, chain.tenant(), translated);
        let tails = out;
        let around = &Around {
            frame,
            place: Some(place),
            later: &[],
            parking,
            flow_order,
            tails,
            counters,
            writers,
        };
        let pass = &mut passes[Position::Parked(place).index()];
        let progress =
            PassParts { chain, program, pass, memory, around }.walk(packet, changes, walker);
        let parked_total = parking.parked_total();
        let parked = parking.get_mut(place);
        parked.arrived.counted = counted;
        if matches!(progress, Progress::Stopped(Stop::ReadPending(_))) {
            parked.parked_before = parked_total;
        }
        if let Some(slot) = pass.moved_to {
            parked.move_to(slot);
        }
        progress
    }
}
