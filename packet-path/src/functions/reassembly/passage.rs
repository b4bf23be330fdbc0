//! The way of one frame through the reassembler: read the flow, take the frame, settle, commit.
//!
//! **Invariant:** No byte leaves before it is committed with the reader's state. Test:
//! `a_signature_is_found_at_every_split_across_nodes_and_kills`.

use super::cache::Cache;
use super::connection::{BOTH, Connection, Phase, Record, Summary};
use super::firewall_mark::Handshake;
use super::intake::{Events, Fault, Intake, Stop};
use super::memo::{Memo, Step};
use super::reader::{Ruling, StreamReader};
use super::segment::Segment;
use super::settings::{Midstream, WhenFull};
use super::storage::{Change, Found};
use super::{Reassembler, edits};
use crate::extension::{Call, Counter, Halt, Waiting};
use crate::packet::headers::tcp::flags::{FIN, RST, SYN, URG};
use nearstate_placement::Side;
use nearstate_store::SlotId;
use nearstate_store::mutant::AnyMutant;

/// A commit takes the bytes of waiting packets up to this number.
const JOINT_BYTES_MAX: usize = 160 << 10;
/// A commit looks at so many waiting packets.
const JOINT_PACKETS_MAX: usize = 256;
/// Acknowledgements wait for another commit until they free one of so many bytes of the bound.
const SLACK_ONE_OF: u64 = 8;

/// A frame, or a whole datagram.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrived<'a> {
    pub(super) head: Segment<'a>,
    /// The payload of further segments.
    pub(super) tail: &'a [u8],
    /// The slot of its flow.
    pub(super) slot: SlotId,
}

impl Arrived<'_> {
    /// Whether it may add bytes to the cache, or begin another connection. The end of a handshake
    /// needs a commit anyway, so it takes the bytes behind it along.
    fn writes(&self, stored: Option<Summary>) -> bool {
        let head = &self.head;
        let is_first = |it: Summary| !it.has_spoken[it.direction_of(&head.tuple) as usize];
        head.takes_numbers() || head.is_tcp() && !head.has(RST) && stored.is_some_and(is_first)
    }
}

/// A frame during one pass.
pub(super) struct Passage<'a, 'c, R: StreamReader> {
    function: &'a Reassembler<R>,
    call: &'a mut Call<'c>,
    intake: Intake<'a, R>,
    found: Found,
    arrived: Arrived<'a>,
    /// See [`Arrived::writes`].
    writes: bool,
    /// For a new entry: the condition that no mark has come meanwhile.
    guard: Option<nearstate_store::Condition>,
}

impl<R: StreamReader> Reassembler<R> {
    /// Decides on a frame of a flow that has no mark at the firewall.
    pub(super) fn follow(
        &self,
        call: &mut Call<'_>,
        cache: &mut Cache,
        memory: &mut R::Memory,
        arrived: Arrived<'_>,
    ) -> Result<Ruling, Halt> {
        if let Some(ruling) = self.earlier_ruling(call)? {
            call.keep_from_cache();
            return Ok(ruling);
        }
        let Arrived { head, slot, .. } = arrived;
        let key = self.key(call, &head.tuple);
        let mut found = Found { slot, key, entry: call.read(slot, &key)? };
        let mut guard = None;
        if found.entry.is_none() {
            // A mark may have replaced the entry since the first look. A local read shows that now.
            // A packet keeps the answer of a remote one, so only its commit can notice.
            guard = self.mark.unchanged(call, slot, &head.tuple)?;
            if self.passes_by_mark(call, arrived)? {
                return Ok(Ruling::Pass);
            }
        }
        let stored = found.head().map(|it| it.summary);
        let is_released = stored.is_some_and(|it| it.phase == Phase::Released);
        if is_released
            && (!head.has(SYN | FIN | RST) || self.mark.is_old_answer(call, slot, &head)?)
        {
            return Ok(Ruling::Pass);
        }
        call.keep_from_cache();
        let writes = arrived.writes(stored);
        if writes && !head.has(SYN | FIN) {
            call.gather()?;
        }
        if writes && call.is_being_changed(&key) {
            return Err(call.wait());
        }
        let line = cache.find(&key);
        found.entry = cache.update(line, found.entry);
        let mut intake = self.intake(memory, cache.view(line));
        if writes {
            intake.view.begin_draft();
        }
        Passage { function: self, call, intake, found, arrived, writes, guard }.run()
    }

    /// Returns the ruling of an earlier pass, if its commit has succeeded or has no chance.
    fn earlier_ruling(&self, call: &mut Call<'_>) -> Result<Option<Ruling>, Halt> {
        let Memo { step, ruling, .. } = Memo::of(call);
        let next = match step {
            Step::Unread | Step::Decided => step,
            Step::Committing | Step::GivingUp => match call.take_outcome() {
                None if step == Step::GivingUp => step,
                None if AnyMutant::LeavesUncommitted.is_present() => Step::Decided,
                None => Step::Unread,
                Some(Ok(())) => Step::Decided,
                Some(Err(_)) if ruling != Ruling::Pass => Step::Decided,
                Some(Err(_)) if step == Step::GivingUp => {
                    call.count(self.counts.unseen, 1);
                    Step::Decided
                }
                Some(Err(_)) if self.settings.when_full == WhenFull::Pass => Step::GivingUp,
                Some(Err(_)) => return Err(self.counts.reason(Fault::Full).drop()),
            },
        };
        Memo::note(call, next, ruling);
        Ok((next == Step::Decided).then_some(ruling))
    }

    /// Decides on a packet that belongs to no flow.
    pub(super) fn read_alone(
        &self,
        call: &mut Call<'_>,
        intake: &mut Intake<'_, R>,
        segment: &Segment<'_>,
    ) -> Result<Ruling, Halt> {
        intake.show_alone(segment);
        while self.must_read_again(call, intake)? {
            intake.show_alone(segment);
        }
        let ruling = self.settle(call, intake)?;
        Memo::note(call, Step::Decided, ruling);
        Ok(ruling)
    }

    fn must_read_again(
        &self,
        call: &mut Call<'_>,
        intake: &mut Intake<'_, R>,
    ) -> Result<bool, Halt> {
        let attempt = Memo::of(call).attempt;
        Ok(intake.events.has_findings && self.reader.fetch(intake.memory, call, attempt)?)
    }

    fn settle(&self, call: &mut Call<'_>, intake: &mut Intake<'_, R>) -> Result<Ruling, Halt> {
        if !core::mem::take(&mut intake.events.has_findings) {
            return Ok(Ruling::Pass);
        }
        let attempt = Memo::of(call).attempt;
        let ruling = self.reader.settle(intake.memory, call, attempt)?;
        Ok(if self.reader.is_passive() { Ruling::Pass } else { ruling })
    }
}

impl<'c, R: StreamReader> Passage<'_, 'c, R> {
    fn run(mut self) -> Result<Ruling, Halt> {
        let head = self.arrived.head;
        let summary = self.found.head().map(|it| it.summary);
        let sent = summary.filter(|_| self.writes).map(|it| it.direction_of(&head.tuple));
        let stored = self.found.open(self.call, &mut self.intake.view, sent)?;
        let is_new = stored.is_none();
        let old = stored.unwrap_or_else(|| Connection::begun_by(&head));
        if Memo::of(self.call).step == Step::GivingUp {
            return self.give_up(&old);
        }
        if is_new
            && head.is_tcp()
            && !head.has(SYN)
            && let Some(ruling) = self.pick_up(&old)?
        {
            return Ok(ruling);
        }
        let mut new = old.clone();
        if is_new
            && head.has(SYN)
            && head.payload.is_empty()
            && !self.function.reader.reads_handshake()
        {
            if head.is_bare_syn() {
                return self.decide(Ruling::Pass);
            }
            // This gives the long lifetime, which the SYN of an outside client must not get.
            new.summary.has_spoken = [self.call.side() == Side::Outside; 2];
        }
        loop {
            self.add_waiting_acks(&mut new);
            if let Err(stop) = self.intake.take_frame(&mut new, head, self.arrived.tail) {
                return self.on_stop(&old, stop);
            }
            if !self.function.must_read_again(self.call, &mut self.intake)? {
                break;
            }
            new.clone_from(&old);
            if self.writes {
                self.intake.view.begin_draft();
            }
        }
        let ruling = self.function.settle(self.call, &mut self.intake)?;
        if !self.apply(ruling, &mut new) {
            return self.decide(ruling);
        }
        let slack_bytes = self.function.settings.direction_bytes / SLACK_ONE_OF;
        let must_commit = is_new || new.must_replace(&old, slack_bytes);
        self.intake.view.line().acked = new.record.halves.each_ref().map(|half| half.acked);
        if !must_commit || head.has(FIN) && AnyMutant::FinLeavesUncommitted.is_present() {
            return self.decide(ruling);
        }
        if self.writes && ruling == Ruling::Pass {
            self.add_waiting_packets(&mut new);
        } else if ruling == Ruling::Pass
            && self.call.is_being_changed(&self.found.key)
            && !new.must_replace(&old, u64::MAX)
        {
            // The next commit frees the bytes as well.
            return self.decide(ruling);
        }
        Err(self.commit(&old, &new, Step::Committing, ruling))
    }

    /// Applies a ruling to the flow's draft. Returns whether that may be committed.
    fn apply(&self, ruling: Ruling, flow: &mut Connection<R::State>) -> bool {
        let head = &self.arrived.head;
        let reader = &self.function.reader;
        if ruling != Ruling::Pass {
            flow.summary.blocking_rule = reader.blocking_rule(self.intake.memory);
        }
        match ruling {
            Ruling::Pass => true,
            // The rule drops each repeat of a SYN too, so a scan leaves no state.
            _ if head.is_bare_syn() || self.intake.events.is_apart => false,
            Ruling::Block | Ruling::BlockAndReject => {
                flow.end_as(Phase::Blocked);
                true
            }
            // A later packet may complete a name that allows the flow.
            Ruling::Drop if head.takes_numbers() => reader.rereads(&flow.record.state),
            Ruling::Drop => reader.keeps_dropped() && flow.record != Record::default(),
            Ruling::Reject => false,
        }
    }

    /// Applies the policy for a connection without a known start. Returns `None` to follow it.
    fn pick_up(&mut self, flow: &Connection<R::State>) -> Result<Option<Ruling>, Halt> {
        let Reassembler { settings, counts, .. } = self.function;
        let head = self.arrived.head;
        if head.has(RST) || head.payload.is_empty() {
            return self.function.read_alone(self.call, &mut self.intake, &head).map(Some);
        }
        if settings.midstream == Midstream::Drop {
            return Err(counts.midstream.drop());
        }
        self.call.count_commit(counts.picked_up, 1);
        if settings.midstream == Midstream::Inspect {
            return Ok(None);
        }
        Err(self.release(flow, Step::Committing))
    }

    fn on_stop(&mut self, old: &Connection<R::State>, stop: Stop) -> Result<Ruling, Halt> {
        let Reassembler { settings, counts, .. } = self.function;
        match stop {
            Stop::Lacks(bytes) => Err(self.found.load(self.call, bytes)),
            Stop::Fault(Fault::Full) if settings.when_full == WhenFull::Pass => self.give_up(old),
            Stop::Fault(fault) => Err(counts.reason(fault).drop()),
            Stop::Repair(_) if !self.arrived.tail.is_empty() => {
                Err(counts.reason(Fault::Conflict).drop())
            }
            Stop::Repair(byte) => {
                self.call.count(counts.conflicts, 1);
                edits::request_byte(self.call, byte).map(|()| Ruling::Pass)
            }
        }
    }

    fn give_up(&mut self, old: &Connection<R::State>) -> Result<Ruling, Halt> {
        self.call.count_commit(self.function.counts.unseen, 1);
        Err(self.release(old, Step::GivingUp))
    }

    fn release(&mut self, old: &Connection<R::State>, step: Step) -> Halt {
        let mut new = old.clone();
        new.end_as(Phase::Released);
        new.summary.has_spoken = [true; 2];
        self.commit(old, &new, step, Ruling::Pass)
    }

    fn decide(&mut self, ruling: Ruling) -> Result<Ruling, Halt> {
        self.count_events(Call::count);
        Memo::note(self.call, Step::Decided, ruling);
        Ok(ruling)
    }

    fn count_events(&mut self, count: fn(&mut Call<'c>, Counter, u64)) {
        let counts = &self.function.counts;
        let Events { has_skipped, has_conflict, .. } = self.intake.events;
        let has_loaded = Memo::of(self.call).has_loaded;
        let events = [
            (has_skipped, counts.gaps),
            (has_conflict, counts.conflicts),
            (has_loaded, counts.loads),
        ];
        for (_, counter) in events.into_iter().filter(|(has_happened, _)| *has_happened) {
            count(self.call, counter, 1);
        }
    }

    /// Adds the acknowledgements that this pipe has seen since the last commit.
    fn add_waiting_acks(&mut self, flow: &mut Connection<R::State>) {
        if flow.summary.phase == Phase::Followed {
            let waiting = self.intake.view.line().acked;
            for (half, acked) in flow.record.halves.iter_mut().zip(waiting) {
                half.acked = half.acked.max(acked);
            }
            self.intake.trim(flow);
        }
    }

    /// Takes the packets behind this one, up to the first that needs a decision of its own. They
    /// then find their bytes committed.
    fn add_waiting_packets(&mut self, flow: &mut Connection<R::State>) {
        let mut bytes = 0;
        for waiting in self.call.waiting().take(JOINT_PACKETS_MAX) {
            let is_followed = flow.summary.phase == Phase::Followed;
            let Some(head) = self.of_same_flow(&waiting).filter(|_| is_followed) else { break };
            bytes += head.payload.len() + waiting.tail_payload.len();
            if head.has(SYN | RST | URG) || bytes > JOINT_BYTES_MAX {
                break;
            }
            if head.payload.is_empty() && !head.has(FIN) {
                self.intake.take_ack(flow, &head);
                continue;
            }
            let before = flow.clone();
            let events = self.intake.events;
            self.function.reader.begin(self.intake.memory);
            let taken = self.intake.take_frame(flow, head, waiting.tail_payload);
            if taken.is_err() || self.intake.events.has_findings {
                (*flow, self.intake.events) = (before, events);
                self.intake.view.abandon();
                break;
            }
        }
    }

    fn of_same_flow<'w>(&self, waiting: &Waiting<'w>) -> Option<Segment<'w>> {
        let packet = self.call.packet();
        let own = packet.parsed.tuple;
        let tuple = self.arrived.head.tuple;
        let is_tcp = matches!(waiting.parsed.transport, crate::packet::Transport::Tcp { .. });
        let tuple = match waiting.parsed.tuple {
            _ if !is_tcp || self.call.is_fragment() => None,
            other if waiting.side == packet.side => (other == own).then_some(tuple),
            other => (other == own.reversed() && own == tuple).then_some(other),
        };
        Segment::of_frame(waiting.frame, waiting.parsed, tuple?)
    }

    fn commit(
        &mut self,
        old: &Connection<R::State>,
        new: &Connection<R::State>,
        step: Step,
        ruling: Ruling,
    ) -> Halt {
        let function = self.function;
        let tuple = self.arrived.head.tuple;
        if !self.writes {
            if self.call.is_being_changed(&self.found.key) {
                return self.call.wait();
            }
            self.intake.view.begin_draft();
        }
        Memo::note(self.call, step, ruling);
        self.count_events(Call::count_commit);

        if new.summary.phase == Phase::Released && old.summary.phase != Phase::Released {
            self.call.count_commit(function.counts.released, 1);
            let [client, server] = BOTH.map(|it| old.half(it).base);
            let handshake = client.zip(server).map(|(client, server)| Handshake { client, server });
            if let Ok(Some(halt)) | Err(halt) =
                function.mark.set(self.call, &self.found, &tuple, new.summary.is_passed, handshake)
            {
                return halt;
            }
        }
        let needed_from =
            BOTH.map(|it| self.intake.needed_from(new.half(it).ordered, &new.record.state, it));
        let fills_hole = BOTH
            .into_iter()
            .any(|it| old.half(it).ordered < new.half(it).ordered.min(old.half(it).high()));
        let change = Change {
            old,
            new,
            has_restarted: self.intake.events.has_restarted,
            needed_from,
            ttl_s: function.lifetime_s(&new.summary, &tuple),
            quota: function.quota(self.call, &tuple, fills_hole),
            guard: self.guard,
        };
        let (halt, bytes) = self.found.commit(self.call, &mut self.intake.view, &change);
        self.call.count_commit(function.counts.stored, bytes);
        halt
    }
}
