//! A function's view of one packet, of the store and of its outputs.

mod bytes;
mod requests;

pub use bytes::LOADS_MAX;

use super::function::Note;
use super::halt::{Cause, Halt};
use super::pass::{Count, Noted, OwnCommit, When};
use super::program::{PassInput, PassOutput, Program, Sight, Stage, Wanted};
use crate::chain::{Chain, Function};
use crate::function_counts::Counter;
use crate::functions::connection_tag::Layout;
use crate::nf::decisions::Decisions;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::tcp::TcpSegment;
use crate::packet::headers::tcp::flags;
use crate::packet::headers::udp;
use crate::packet::parsed::{Parsed, Transport};
use crate::tail::TailSize;
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::steering::steer::steer_hash;
use nearstate_placement::{FlowTuple, Side, Steering};
use nearstate_store::{Condition, Entry, Fill, Key, SlotId, Tally, TenantId, Time, Value, Write};
use requests::append;

/// Most reads of all functions in one pass. With more, the packet is dropped as `store-refused`.
pub const READS_MAX: usize = 40;
/// Most transactions of all functions for one packet. With more, it is dropped as `contention`.
pub const COMMITS_MAX: u8 = 32;

/// One pass of a packet through a function.
pub struct Call<'a> {
    program: &'a Program,
    input: PassInput<'a>,
    packet: Packet<'a>,
    output: PassOutput<'a>,
    running: Running<'a>,
    skipped: Skipped,
    decisions: Decisions,
    reads: usize,
    /// A read had no answer. The packet then waits, whatever the function returns.
    must_wait: bool,
}

/// The function that runs, and the stage that it wraps.
#[derive(Clone, Copy)]
struct Running<'a> {
    number: u8,
    inner: Option<&'a Stage>,
}

/// Built-in functions that a packet does not pass: bit `n` stands for function `n`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Skipped(u8);

impl Skipped {
    pub(crate) fn of(chain: &Chain, is_skipped: impl Fn(&Function) -> bool) -> Self {
        Self(chain.built_in().iter().rfold(0, |bits, it| bits << 1 | u8::from(is_skipped(it))))
    }

    const fn has(self, at: usize) -> bool {
        self.0 >> at & 1 == 1
    }
}

/// The packet.
impl<'a> Call<'a> {
    /// Returns the packet, which the pipe has parsed once for all functions.
    #[must_use]
    #[inline]
    pub const fn packet(&self) -> &Packet<'a> {
        &self.packet
    }

    /// Returns the packet, for a translation.
    #[inline]
    pub const fn packet_mut(&mut self) -> &mut Packet<'a> {
        &mut self.packet
    }

    /// Returns the flow as translated by the functions so far.
    #[must_use]
    #[inline]
    pub fn tuple(&self) -> FlowTuple {
        *self.packet.tuple()
    }

    /// Returns the side that the packet came in on.
    #[must_use]
    #[inline]
    pub const fn side(&self) -> Side {
        self.packet.side
    }

    /// Returns the tenant, which is a part of every key.
    #[must_use]
    #[inline]
    pub const fn tenant(&self) -> TenantId {
        self.packet.tenant
    }

    /// Returns the time by this node's clock. Other nodes have other times, so never store it.
    #[must_use]
    #[inline]
    pub const fn now(&self) -> Time {
        self.input.now
    }

    /// Returns the TCP header with the data behind it, if the packet is a TCP segment.
    #[must_use]
    #[inline]
    pub fn tcp(&self) -> Option<TcpSegment<&'a [u8]>> {
        let Transport::Tcp { .. } = self.packet.parsed.transport else { return None };
        TcpSegment::new_checked(self.transport_bytes()).ok()
    }

    /// Returns the data of TCP or UDP in this frame. See [`Call::is_whole`].
    #[must_use]
    pub fn payload(&self) -> &'a [u8] {
        let header_bytes = match self.packet.parsed.transport {
            Transport::Udp => Some(udp::HEADER_BYTES),
            _ => self.tcp().map(|segment| segment.header_len()),
        };
        header_bytes.and_then(|at| self.transport_bytes().get(at..)).unwrap_or_default()
    }

    #[inline]
    fn transport_bytes(&self) -> &'a [u8] {
        let Packet { frame, parsed, .. } = self.packet;
        frame.get(parsed.transport_at.into()..parsed.end.into()).unwrap_or_default()
    }

    /// Whether the frame has all data that the verdict applies to. A first fragment and the head
    /// of a long frame do not.
    #[must_use]
    #[inline]
    pub const fn is_whole(&self) -> bool {
        !self.input.is_fragment && self.input.tail.segments == 0
    }

    /// Whether the packet came from inside, and now passes the chain as if from outside.
    #[must_use]
    #[inline]
    pub const fn is_hairpin(&self) -> bool {
        self.output.pass.lasting.is_hairpin
    }

    /// Whether this function's [`super::PacketFunction::passes_cached`] has accepted the packet,
    /// and a later watcher or a changed entry has sent it through the chain.
    #[must_use]
    #[inline]
    pub const fn has_passed_cached(&self) -> bool {
        self.output.pass.lasting.passed_cached >> self.running.number & 1 == 1
    }

    /// Returns the size of the segments behind the frame, if it is the head of a long one.
    #[must_use]
    #[inline]
    pub const fn tail(&self) -> TailSize {
        self.input.tail
    }

    /// Returns the packets and bytes of the frame and its tail, with their Ethernet headers.
    #[must_use]
    #[inline]
    pub fn tally(&self) -> Tally {
        self.input.tail.tally_behind(self.packet.frame.len() as u16)
    }
}

/// The state.
impl<'a> Call<'a> {
    /// Returns the slot of the packet's flow. Both directions have the same.
    #[must_use]
    #[inline]
    pub const fn slot(&self) -> SlotId {
        self.input.slot
    }

    /// Gives the flow another slot than steering did. No function may have used the slot yet.
    #[inline]
    pub(crate) const fn move_to(&mut self, slot: SlotId) {
        self.input.slot = slot;
        self.output.pass.moved_to = Some(slot);
    }

    /// Returns the slot for an entry that several flows share. It depends only on the key.
    #[must_use]
    pub fn slot_of(&self, key: &Key) -> SlotId {
        let words = key.0.map(|word| [word as u32, (word >> 32) as u32]);
        let steering = self.input.steering;
        steering.mask(steer_hash(steering.seed(), words.as_flattened()))
    }

    /// Returns the steering, which gives the slots of other flows.
    #[must_use]
    #[inline]
    pub const fn steering(&self) -> &'a Steering {
        self.input.steering
    }

    /// Reads an entry, and renews its lifetime unless the packet is a reset or an ICMP error.
    ///
    /// The flow cache takes the flow only if the chain has read at most three entries in this way,
    /// and has found all of them in the flow's slot. A key must always be used with one slot.
    ///
    /// # Errors
    /// If the packet must wait for the answer.
    #[inline]
    pub fn read(&mut self, slot: SlotId, key: &Key) -> Result<Option<Entry>, Halt> {
        let mut entry = Entry::BLANK;
        Ok(self.fetch(self.binding(slot, key), &mut entry)?.then_some(entry))
    }

    /// Reads an entry without renewing its lifetime. A cached decision outlasts its changes.
    ///
    /// # Errors
    /// If the packet must wait for the answer.
    #[inline]
    pub fn peek(&mut self, slot: SlotId, key: &Key) -> Result<Option<Entry>, Halt> {
        let mut entry = Entry::BLANK;
        let wanted = Wanted { slot, key, keeps_alive: false, binds: false };
        Ok(self.fetch(wanted, &mut entry)?.then_some(entry))
    }

    /// Renews the lifetime of an entry in any slot, if it exists. The packet does not wait for it.
    #[inline]
    pub fn renew(&mut self, slot: SlotId, key: &Key) {
        self.output.reader.renew(slot, key);
    }

    #[inline(always)]
    fn binding<'k>(&self, slot: SlotId, key: &'k Key) -> Wanted<'k> {
        Wanted { slot, key, keeps_alive: self.packet.keeps_alive(key), binds: true }
    }

    #[inline(always)]
    fn fetch(&mut self, wanted: Wanted<'_>, into: &mut Entry) -> Result<bool, Halt> {
        if self.must_wait || self.reads >= READS_MAX {
            return Err(DropReason::StoreRefused.into());
        }
        self.reads += 1;
        let found = self.output.reader.read(wanted, into);
        self.must_wait = found.is_none();
        if Layout::may_have_tag(&into.value) && found == Some(true) {
            self.output.reader.show_steps(&self.packet, wanted, into);
        }
        found.ok_or(Halt(Cause::Read))
    }

    /// Commits a new value if the entry is still as it was `found`. It lives for `ttl_s` seconds
    /// after its last [`Call::read`], or without an end for 0.
    pub fn put(
        &mut self,
        slot: SlotId,
        key: Key,
        found: Option<&Entry>,
        value: Value,
        ttl_s: u32,
    ) -> Halt {
        self.commit(slot, |changes| {
            let unchanged = |entry: &Entry| Condition::Version(key, entry.version);
            changes.conditions.push(found.map_or(Condition::Absent(key), unchanged));
            changes.writes.push(Write::Put { key, value, fill: Fill::default(), ttl_s });
        })
    }

    /// Commits a transaction in a slot: `fill` adds up to 4 conditions, and 1 to 6 writes.
    ///
    /// The packet then passes the chain again, also after a failed condition. It is dropped if the
    /// store refuses the transaction.
    #[inline]
    pub fn commit(&mut self, slot: SlotId, fill: impl FnOnce(&mut Changes)) -> Halt {
        fill(self.begin_commit(slot, false));
        Halt(Cause::Commit)
    }

    /// Does [`Call::commit`], but leaves a refusal to the function: see [`Call::take_outcome`].
    #[inline]
    pub fn try_commit(&mut self, slot: SlotId, fill: impl FnOnce(&mut Changes)) -> Halt {
        fill(self.begin_commit(slot, true));
        Halt(Cause::Commit)
    }

    fn begin_commit(&mut self, slot: SlotId, wants_outcome: bool) -> &mut Changes {
        let PassOutput { pass, changes, .. } = &mut self.output;
        let function = self.running.number;
        pass.own_commit = Some(OwnCommit { slot, function, wants_outcome, has_edit: false });
        // The built-in functions request their changes again in the next pass.
        changes.clear();
        self.decisions = Decisions::NONE;
        changes
    }

    /// Returns the outcome of this packet's [`Call::try_commit`], once. A full
    /// [`nearstate_store::Bucket`] gives [`DropReason::QuotaReached`]; a failed condition nothing.
    #[inline]
    pub fn take_outcome(&mut self) -> Option<Result<(), DropReason>> {
        self.output.pass.lasting.outcomes[usize::from(self.running.number)].take()
    }

    /// Returns a word that the function keeps over the passes of this packet. It is 0 at first.
    #[inline]
    pub fn memo(&mut self) -> &mut u32 {
        &mut self.output.pass.lasting.memos[usize::from(self.running.number)]
    }

    /// Returns the function's derived state in this pipe. It is 0 after each change of settings.
    #[inline]
    pub fn memory(&mut self) -> &mut [u64] {
        let words = &self.program.functions[usize::from(self.running.number)].words;
        &mut self.output.memory[words.clone()]
    }
}

/// The outputs. Each takes effect once, however often the packet passes.
impl Call<'_> {
    /// Adds to a counter if this pass decides the packet. Packets in the flow cache do not pass.
    #[inline]
    pub fn count(&mut self, counter: Counter, amount: u64) {
        self.note_count(counter, Some(amount), When::Decided);
    }

    /// Writes the packet to the node's log under a counter's name, if this pass decides it.
    pub fn log(&mut self, counter: Counter) {
        self.note_count(counter, None, When::Decided);
    }

    /// Adds to a counter if the transaction that the function requests in this pass commits.
    #[inline]
    pub fn count_commit(&mut self, counter: Counter, amount: u64) {
        self.note_count(counter, Some(amount), When::Committed);
    }

    /// Does [`Call::log`] if the transaction that the function requests in this pass commits.
    pub fn log_commit(&mut self, counter: Counter) {
        self.note_count(counter, None, When::Committed);
    }

    #[inline]
    fn note_count(&mut self, counter: Counter, amount: Option<u64>, when: When) {
        let function = self.running.number;
        let is_line = amount.is_none();
        let count = Count { function, counter, amount: amount.unwrap_or(0), is_line, when };
        let pass = &mut *self.output.pass;
        if pass.counts.try_push(count).is_err() {
            pass.counts_lost = pass.counts_lost.saturating_add(1);
        }
    }

    /// Whether the packet only serves a trace, and never leaves.
    #[inline]
    pub(crate) const fn is_traced(&self) -> bool {
        self.input.is_traced
    }

    /// Adds a line to the packet's trace. Only `nearstate trace` calls `text`.
    #[inline]
    pub fn remark(&mut self, text: impl FnOnce() -> String) {
        if self.input.is_traced {
            self.output.reader.observe(Sight::Remark(text()));
        }
    }

    /// Requests [`super::PacketFunction::edit`] for the frame, and keeps its flow from the cache.
    ///
    /// # Errors
    /// Drops a fragment, and a packet with more than [`super::NOTES_MAX`] edits.
    pub fn edit(&mut self, note: Note) -> Result<(), Halt> {
        if self.input.is_fragment {
            return Err(DropReason::Fragment.into());
        }
        self.keep_from_cache();
        let noted = Noted { function: self.running.number, note };
        self.output.pass.edits.try_push(noted).map_err(|_| DropReason::StoreRefused.into())
    }

    /// Keeps this decision from the flow cache and the kernel, so that the next packet comes too.
    #[inline]
    pub const fn keep_from_cache(&mut self) {
        self.output.pass.avoids_cache = true;
    }

    /// Requests [`super::PacketFunction::passes_cached`] for later packets in this direction. The
    /// flow stays out of the kernel.
    #[inline]
    pub fn watch(&mut self, note: Note) {
        let noted = Noted { function: self.running.number, note };
        if self.output.pass.watches.try_push(noted).is_err() {
            self.keep_from_cache();
        }
    }
}

/// Other functions.
impl<'a> Call<'a> {
    /// Runs what this function wraps ([`super::Setup::wrap`]).
    ///
    /// # Errors
    /// If a wrapped function ends the pass.
    #[inline]
    pub fn inner(&mut self) -> Result<(), Halt> {
        self.running.inner.map_or(Ok(()), |inner| self.run_stage(inner))
    }

    /// Leaves built-in functions out of the rest of this pass. Their wrappers still run.
    #[inline]
    pub(crate) const fn skip(&mut self, skipped: Skipped) {
        self.skipped = skipped;
    }

    /// Runs a function with one entry in the flow's slot. Its changes join those of the built-in
    /// functions. If they exceed one transaction, the packet is dropped as `store-refused`.
    ///
    /// # Errors
    /// If the function ends the pass.
    #[inline]
    pub fn run(&mut self, function: &impl NetworkFunction) -> Result<(), Halt> {
        let mut entry = Entry::BLANK;
        let is_there = match &function.key(&self.packet) {
            Some(key) => self.fetch(self.binding(self.input.slot, key), &mut entry)?,
            None => false,
        };
        let state = is_there.then_some(&entry);
        let Self { input, packet, decisions, .. } = self;
        let decide = |it: &mut Changes| function.decide(input.now, packet, state, it, decisions);
        match append(self.output.changes, decide)? {
            Verdict::Forward => Ok(()),
            Verdict::Commit => Err(Halt(Cause::Commit)),
            Verdict::Choose => Err(Halt(Cause::Choose)),
            Verdict::Drop(reason) => Err(reason.into()),
        }
    }

    /// Commits what the built-in functions would change if this segment were a valid reset.
    /// Returns false if one of them would drop that.
    pub(crate) fn abort_connection(&mut self) -> Result<bool, Halt> {
        let transport = Transport::Tcp { flags: flags::RST | flags::ACK };
        let parsed = Parsed { transport, is_stray: false, ..*self.packet.parsed };
        let Packet { frame, side, tenant, .. } = self.packet;
        let mut translated = None;
        let mut reset = Packet::new((frame, side), &parsed, tenant, &mut translated);
        let mut changes = Changes::default();
        let mut decisions = Decisions::NONE;
        let all = self.built_in();
        let order =
            (0..all.len()).map(|at| if side == Side::Inside { at } else { all.len() - 1 - at });
        let skipped = self.skipped;
        for function in order.filter(|at| !skipped.has(*at)).map(|at| &all[at]) {
            let state =
                function.key(&reset).map_or(Ok(None), |key| self.peek(self.slot(), &key))?;
            let decide = |it: &mut Changes| {
                function.decide(self.now(), &mut reset, state.as_ref(), it, &mut decisions)
            };
            if append(&mut changes, decide)? != Verdict::Forward {
                return Ok(false);
            }
        }
        if changes.writes.is_empty() {
            Ok(true)
        } else {
            Err(self.commit(self.slot(), |it| *it = changes))
        }
    }

    /// Returns the built-in functions of the chain.
    #[inline]
    pub(crate) const fn built_in(&self) -> &'a [Function] {
        self.input.built_in
    }

    #[inline(always)]
    pub(super) const fn new(
        program: &'a Program,
        input: PassInput<'a>,
        packet: Packet<'a>,
        output: PassOutput<'a>,
    ) -> Self {
        let running = Running { number: 0, inner: None };
        Self {
            program,
            input,
            packet,
            output,
            running,
            skipped: Skipped(0),
            decisions: Decisions::NONE,
            reads: 0,
            must_wait: false,
        }
    }

    /// Ends the pass. Returns `None` if the packet waits for a read.
    #[inline(always)]
    pub(super) fn finish(self) -> Option<PassOutput<'a>> {
        (!self.must_wait).then_some(self.output)
    }

    #[inline]
    pub(super) fn run_stage(&mut self, stage: &'a Stage) -> Result<(), Halt> {
        if self.input.is_traced { self.trace_stage(stage) } else { self.enter(stage) }
    }

    #[inline(always)]
    fn enter(&mut self, stage: &'a Stage) -> Result<(), Halt> {
        match stage {
            Stage::BuiltIn(at) if self.skipped.has(*at) => Ok(()),
            Stage::BuiltIn(at) => self.run_built_in(*at),
            Stage::Row(stages) => self.run_row(stages),
            Stage::Added { number, inner } => {
                let running = Running { number: *number, inner: inner.as_deref() };
                let outer = core::mem::replace(&mut self.running, running);
                let ended = self.program.functions[usize::from(*number)].function.process(self);
                self.running = outer;
                ended
            }
        }
    }

    #[inline(never)]
    fn run_built_in(&mut self, at: usize) -> Result<(), Halt> {
        self.run(&self.built_in()[at])
    }

    #[inline(never)]
    fn run_row(&mut self, stages: &'a [Stage]) -> Result<(), Halt> {
        match self.packet.side {
            Side::Inside => stages.iter().try_for_each(|stage| self.run_stage(stage)),
            Side::Outside => stages.iter().rev().try_for_each(|stage| self.run_stage(stage)),
        }
    }

    /// Runs a stage as a step of the trace. A wrapper is no step, but its reads and remarks show.
    #[cold]
    fn trace_stage(&mut self, stage: &'a Stage) -> Result<(), Halt> {
        let name = match stage {
            Stage::BuiltIn(at) => self.built_in()[*at].name(),
            Stage::Added { number, inner: None } => {
                self.program.functions[usize::from(*number)].name
            }
            _ => return self.enter(stage),
        };
        self.output.reader.observe(Sight::Begins(name));
        let before = self.tuple();
        let writes = self.output.changes.writes.len();
        let ended = self.enter(stage);
        let verdict = match ended {
            Ok(()) => Verdict::Forward,
            Err(Halt(Cause::Drop(dropping))) => Verdict::Drop(dropping.class),
            Err(Halt(Cause::Commit)) => Verdict::Commit,
            Err(Halt(Cause::Choose)) => Verdict::Choose,
            Err(Halt(Cause::Read)) => return ended,
        };
        let asks = self.output.changes.writes.len() > writes;
        let after = self.tuple();
        if let Stage::BuiltIn(at) = stage
            && let Function::Firewall(firewall) = &self.built_in()[*at]
            && verdict == Verdict::Drop(DropReason::RuleDenied)
            && let Some(rule) = self.decisions.rule
        {
            let text = firewall.rules().all()[rule.position()].shown();
            self.output.reader.observe(Sight::Denies { number: rule.position() + 1, text });
        }
        self.output.reader.observe(Sight::Ends { verdict, asks, before, after });
        ended
    }
}
