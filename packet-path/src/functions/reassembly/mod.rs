//! TCP reassembly: an ordered stream of bytes for each direction, in which the first copy wins.
//!
//! The recent bytes of a flow lie in the large value of its entry (`connection`). A frame is added
//! to a draft of its flow (`intake`), shown to a [`StreamReader`], and committed before it leaves
//! (`passage`). Pipes cache the bytes (`cache`), so that only another node has to load them.
//! Fragments are collected in the same way (`datagrams`).

mod blocked;
mod cache;
mod connection;
mod datagrams;
mod edits;
mod encoding;
mod firewall_mark;
mod half;
mod handshake;
mod intake;
mod memo;
mod pages;
mod passage;
mod reader;
mod segment;
mod settings;
mod storage;
mod terms;
#[cfg(test)]
pub(crate) mod tests;

pub use reader::{Interest, Reading, Ruling, STATE_BYTES_MAX, StoredState, StreamReader};
pub use terms::mark_restored_stream;
pub(crate) use terms::{DOMAIN_STREAMS, STREAMS};

use super::ftp::InsideNumbers;
use crate::extension::{
    self, Call, Definition, Halt, Local, Loss, Note, PacketFunction, SettingsError, Setup, State,
};
use crate::frame::Frame;
use crate::nf::state_key;
use crate::nf::timeouts::Timeouts;
use crate::packet::headers::ipv4::{Ipv4Packet, PROTOCOL_ICMP};
use crate::packet::headers::ipv6::{Ipv6Packet, PROTOCOL_ICMPV6};
use crate::packet::headers::tcp::flags::SYN;
use crate::packet::headers::tcp::{self, flags::URG};
use crate::packet::parsed::{IpVersion, Parsed, Transport};
use crate::verdict::DropReason;
use cache::{Cache, View};
use connection::{Phase, Summary};
use core::any::Any;
use firewall_mark::Mark;
use intake::{Events, Fault, Intake};
use memo::{Memo, Step};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::large::{LargeAnswer, LargeQuota};
use nearstate_store::{Endpoint, Key};
use passage::Arrived;
use segment::Segment;
use settings::{Midstream, Settings, WhenFull};
use terms::Counts;

/// A segment that fills a hole may exceed a bound by one of so many bytes, or its flow would stall.
const RESERVE_ONE_OF: u64 = 4;

pub(super) static REASSEMBLY: Definition = Definition::new(
    "reassembly",
    "Orders the bytes of TCP connections, and drops repeats that differ from the first copy.",
    build,
)
.in_phase(extension::Phase::Inspection)
.states(&[STREAMS])
.counters(terms::COUNTERS)
.reasons(terms::REASONS)
.losses(&[
    Loss::of_node("its waiting packets, which their senders repeat; no byte that has left"),
    Loss::of_majority("flows in the shard stop while they are reassembled"),
]);

/// Intrusion prevention brings its own reassembler, with the settings of this one.
fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    if setup.chain().function_names().contains(&super::ips::IPS.name) {
        return setup.settings::<Settings>()?.checked().map(drop);
    }
    Reassembler::add(setup, &STREAMS, NoReader)
}

#[derive(Debug)]
struct NoReader;

impl StreamReader for NoReader {
    type State = ();
    type Memory = ();

    fn memory(&self) {}

    fn read(&self, (): &mut (), (): &mut (), _: Reading<'_>) -> bool {
        false
    }
}

/// A function that gives a [`StreamReader`] every packet, with the ordered bytes of its stream.
#[derive(Debug)]
pub struct Reassembler<R> {
    reader: R,
    kind: &'static State,
    settings: Settings,
    timeouts: Timeouts,
    counts: Counts,
    /// Only the shipped reassemblers have one.
    mark: Mark,
    ftp: Option<InsideNumbers>,
}

/// What one pipe has for a reassembler.
struct PipeMemory<M> {
    cache: Cache,
    reader: M,
    /// Room for a whole datagram.
    datagram: Box<[u8]>,
}

impl<R: StreamReader> Reassembler<R> {
    /// Adds a reassembler to a chain, with the bounds of `[chain.reassembly]`. It keeps its flows
    /// in entries of this kind. In a chain with a firewall it sees what the firewall lets pass.
    ///
    /// # Errors
    /// Names a bound that is invalid.
    pub fn add(
        setup: &mut Setup<'_>,
        kind: &'static State,
        reader: R,
    ) -> Result<(), SettingsError> {
        let wraps_firewall = setup.chain().function_names().contains(&"firewall");
        let marks = [(STREAMS.kind, Mark::OF_STREAMS), (DOMAIN_STREAMS.kind, Mark::OF_DOMAINS)];
        let mark = marks
            .into_iter()
            .find(|it| wraps_firewall && it.0 == kind.kind)
            .map_or(Mark::NONE, |it| it.1);
        let own = &mut setup.borrowing(&REASSEMBLY);
        let mut settings = own.settings::<Settings>()?.checked()?;
        if mark == Mark::OF_DOMAINS {
            (settings.when_full, settings.midstream) = (WhenFull::Drop, Midstream::Inspect);
        }
        if reader.is_passive() {
            settings.when_full = WhenFull::Pass;
            if settings.midstream == Midstream::Drop {
                settings.midstream = Midstream::Pass;
            }
        }
        let counts = Counts::new(own);
        let timeouts = setup.chain().timeouts;
        let ftp = InsideNumbers::of(setup)?;
        let function = Self { reader, kind, settings, timeouts, counts, mark, ftp };
        if wraps_firewall {
            setup.wrap("firewall", function)
        } else {
            setup.add(function)
        }
        Ok(())
    }

    fn key(&self, call: &Call<'_>, tuple: &FlowTuple) -> Key {
        let (low, high) = state_key::firewall(call.tenant(), tuple).ends();
        self.kind.key(call.tenant(), tuple.protocol, low, high)
    }

    /// Returns the lifetime of a flow. It is at least that of its entry at a firewall.
    fn lifetime_s(&self, summary: &Summary, tuple: &FlowTuple) -> u32 {
        let is_open = summary.has_spoken == [true; 2] || summary.phase != Phase::Followed;
        let to_server = summary.direction_of(tuple) == nearstate_inspect::Direction::ToServer;
        let server = if to_server { tuple.destination } else { tuple.source };
        match tuple.protocol {
            tcp::PROTOCOL
                if is_open && (!summary.is_closing || summary.phase == Phase::Blocked) =>
            {
                self.timeouts.tcp_established_s
            }
            tcp::PROTOCOL => self.timeouts.tcp_transitory_s,
            protocol => self.timeouts.of_flow(protocol, server.port),
        }
    }

    /// Returns the bounds for bytes of a packet's flow. Its subscriber is the host inside.
    fn quota(&self, call: &Call<'_>, tuple: &FlowTuple, fills_hole: bool) -> LargeQuota {
        let host = if call.side() == Side::Inside { tuple.source } else { tuple.destination };
        let bound = |bytes: u64| bytes + if fills_hole { bytes / RESERVE_ONE_OF } else { 0 };
        LargeQuota::new(
            host.address,
            bound(self.settings.subscriber_bytes),
            bound(self.settings.shard_bytes),
        )
    }

    fn intake<'a>(&'a self, memory: &'a mut R::Memory, view: View<'a>) -> Intake<'a, R> {
        self.reader.begin(memory);
        let direction_bytes = self.settings.direction_bytes;
        Intake { reader: &self.reader, memory, view, direction_bytes, events: Events::default() }
    }

    fn passes_by_mark(&self, call: &mut Call<'_>, arrived: Arrived<'_>) -> Result<bool, Halt> {
        let Arrived { head, slot, .. } = arrived;
        let is_marked = self.mark.is_set(call, slot, &head.tuple)?;
        if is_marked && head.is_bare_syn() && slot == call.slot() {
            let key = self.key(call, &head.tuple);
            self.mark.withdraw(call, key, &head, self.timeouts.tcp_established_s)?;
        }
        Ok(is_marked)
    }

    fn follow_unless_marked(
        &self,
        call: &mut Call<'_>,
        cache: &mut Cache,
        memory: &mut R::Memory,
        arrived: Arrived<'_>,
    ) -> Result<Ruling, Halt> {
        if self.passes_by_mark(call, arrived)? {
            return Ok(Ruling::Pass);
        }
        let ruling = self.follow(call, cache, memory, arrived)?;
        if ruling == Ruling::Pass && arrived.head.has(URG) && !self.reader.is_passive() {
            edits::request_no_urgency(call)?;
        }
        Ok(ruling)
    }

    fn decide(
        &self,
        call: &mut Call<'_>,
        local: &mut PipeMemory<R::Memory>,
    ) -> Result<Ruling, Halt> {
        let frame = call.packet().frame;
        let parsed = call.packet().parsed;
        if call.is_fragment() && self.sees_later_fragments() {
            // Later fragments do not come again when their first one turns round.
            return if call.is_hairpin() { Ok(Ruling::Pass) } else { self.collect(call, local) };
        }
        // The first fragment of a datagram tells its protocol, but a stream would lack bytes.
        if call.is_fragment() && call.tuple().protocol == tcp::PROTOCOL {
            let passes =
                self.reader.is_passive() || self.mark.is_set(call, call.slot(), &call.tuple())?;
            return if passes { Ok(Ruling::Pass) } else { Err(DropReason::Fragment.into()) };
        }
        let is_error = matches!(parsed.transport, Transport::IcmpError { .. });
        let tuple = if is_error { outer_tuple(frame, parsed) } else { call.tuple() };
        let tail = call.tail_payload();
        let is_whole = tail.len() == usize::from(call.tail().payload_bytes);
        let head = Segment::of_frame(frame, parsed, tuple).filter(|_| is_whole);
        let mut head = head.ok_or_else(|| self.counts.reason(Fault::Misplaced).drop())?;
        // The streams have the bytes of the inside host, and not the texts that replace them.
        if let Some(ftp) = self.ftp.as_ref().filter(|_| !is_error && !head.has(SYN)) {
            head.header.tcp_ack = ftp.acknowledgement(call, head.header.tcp_ack)?;
        }
        let PipeMemory { cache, reader, .. } = local;
        if !is_error {
            return self.follow_unless_marked(
                call,
                cache,
                reader,
                Arrived { head, tail, slot: call.slot() },
            );
        }
        let memo = Memo::of(call);
        if memo.step == Step::Decided {
            return Ok(memo.ruling);
        }
        match self.peek(call)?.head().map(|it| it.summary) {
            Some(Summary { phase: Phase::Blocked, .. }) if !self.reader.is_passive() => {
                return Err(self.counts.reason(Fault::Blocked).drop());
            }
            Some(Summary { is_passed: true, .. }) => return Ok(Ruling::Pass),
            None if self.mark.is_passed(call)? => {
                return Ok(Ruling::Pass);
            }
            _ => {}
        }
        let line = cache.find(&self.key(call, &tuple));
        self.read_alone(call, &mut self.intake(reader, cache.view(line)), &head)
    }

    /// Decides without a pipe, and so without the bytes of the flow.
    fn explain(&self, call: &mut Call<'_>) -> Result<Ruling, Halt> {
        let slot = call.slot();
        let tuple = call.tuple();
        if self.mark.is_set(call, slot, &tuple)? {
            call.remark(|| "the flow needs no more inspection".to_owned());
            return Ok(Ruling::Pass);
        }
        match self.peek(call)?.head().map_or(Phase::Followed, |head| head.summary.phase) {
            Phase::Blocked => return Err(self.counts.reason(Fault::Blocked).drop()),
            Phase::Followed => {
                call.remark(|| "a real packet is inspected here, and may be dropped".to_owned())
            }
            Phase::Released => {}
        }
        Ok(Ruling::Pass)
    }
}

impl<R: StreamReader> PacketFunction for Reassembler<R> {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        call.inner()?;
        if call.has_requests() {
            self.reader.amend(call)?;
            // The packet comes again after that commit, unless a limit refuses its flow.
            let is_marked = self.mark.is_set(call, call.slot(), &call.tuple())?;
            // The segment of a blocked connection must not bring its long lifetime back.
            if is_marked || self.block_of(call)?.is_none() {
                return Ok(());
            }
        }
        if !self.reader.follows(call, self.key(call, &call.tuple()))? {
            return Ok(());
        }
        let ruling = call.with_local(|call, local| self.decide(call, local));
        let is_refused = |it: Result<Ruling, Halt>| {
            it.map_or_else(|halt| halt.dropped_as().is_some(), |it| it >= Ruling::Block)
        };
        if ruling.is_some_and(is_refused) {
            self.abort(call)?;
        }
        let refusal = || self.reader.reason().map_or(DropReason::RuleDenied.into(), |it| it.drop());
        match ruling.unwrap_or_else(|| self.explain(call))? {
            Ruling::Pass => Ok(()),
            Ruling::Drop | Ruling::Block => Err(refusal()),
            Ruling::Reject | Ruling::BlockAndReject => Err(refusal().rejecting()),
        }
    }

    fn local(&self) -> Option<Box<dyn Local>> {
        let datagram = vec![0; datagrams::DATAGRAM_BYTES_MAX].into();
        Some(Box::new(PipeMemory { cache: Cache::new(), reader: self.reader.memory(), datagram }))
    }

    fn loaded(&self, local: &mut dyn Any, answer: &LargeAnswer) {
        if let Some(local) = local.downcast_mut::<PipeMemory<R::Memory>>() {
            local.cache.fill(answer);
        }
    }

    fn sees_later_fragments(&self) -> bool {
        self.mark != Mark::OF_DOMAINS
    }

    fn edit(&self, note: &Note, frame: &mut Frame, _: &Parsed) {
        edits::apply(note, frame);
    }
}

/// Returns the addresses of an ICMP error itself. Its parsed flow is the one that it quotes.
fn outer_tuple(frame: &[u8], parsed: &Parsed) -> FlowTuple {
    let ip = &frame[parsed.ip.into()..];
    let (protocol, source, destination) = if parsed.version == IpVersion::V4 {
        let ip = Ipv4Packet::new_unchecked(ip);
        (PROTOCOL_ICMP, ip.source().into(), ip.destination().into())
    } else {
        let ip = Ipv6Packet::new_unchecked(ip);
        (PROTOCOL_ICMPV6, ip.source().into(), ip.destination().into())
    };
    FlowTuple {
        protocol,
        source: Endpoint::new(source, 0),
        destination: Endpoint::new(destination, 0),
    }
}
