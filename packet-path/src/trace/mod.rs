//! Traces one packet through a chain, for `nearstate trace`. The result is a list of typed records
//! that can be printed.
//!
//! The trace runs the production router, parser, steering, functions and rewriting on one frame.
//! The caller answers the reads. The trace changes neither the frame nor any state. Where a packet
//! would wait for a commit, the commit is simulated, so the trace also shows the packet that leaves
//! afterwards.

mod passes;
mod router_steps;
mod simulated_commit;
#[doc(hidden)]
pub mod take_over;
mod tenant_steps;
mod text;

pub use router_steps::TraceRouter;
pub use tenant_steps::TracedTenant;

use crate::chain::Chain;
use crate::extension::Program;
use crate::extension::pass::Pass;
use crate::frame::Frame;
use crate::functions::entry_words::entry_words;
use crate::nf::Changes;
use crate::nf::fragments::{self, Decision, FragmentNames, Joining};
use crate::packet;
use crate::packet::fragment::{Datagram, Fragment, Piece};
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::parsed::{Parsed, Transport};
use crate::packet::translation;
use crate::pipe::reason_of;
use crate::router::Arrival;
use crate::state_access::Access;
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::{FlowTuple, Side, Steering};
use nearstate_store::{Condition, Endpoint, Entry, Key, Refusal, ShardId, SlotId, Time, Write};
use simulated_commit::SimulatedCommit;

/// The result of reading a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The entry, if it exists.
    pub entry: Option<Entry>,
    /// The shard of the key.
    pub shard: ShardId,
    /// How the key was read. `None` if the caller has no flow state, so no entry is ever found.
    pub access: Option<Access>,
}

/// A packet that leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    /// The side that it leaves on.
    pub side: Side,
    /// Length of the frame in bytes.
    pub bytes: usize,
    /// The rewritten frame, parsed again. `None` if it cannot be parsed.
    pub packet: Option<(Transport, FlowTuple)>,
    /// The flow before the rewrite.
    pub before: FlowTuple,
    /// Set if the packet leaves after a commit. Then holds an example of the allocated endpoint, if
    /// the commit allocates one.
    pub after_commit: Option<Option<Endpoint>>,
}

/// One step of the trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TraceRecord {
    /// A valid packet came in.
    Parsed {
        /// The side that it came in on.
        side: Side,
        /// Length of the frame in bytes.
        bytes: usize,
        /// The type of the packet.
        transport: Transport,
        /// The flow of the packet.
        tuple: FlowTuple,
    },
    /// A frame came in that cannot be parsed.
    Unreadable {
        /// The side that it came in on.
        side: Side,
        /// Length of the frame in bytes.
        bytes: usize,
    },
    /// The frame is addressed to this other station. The trace continues as if it were addressed to
    /// the router.
    Readdressed(MacAddress),
    /// The decision of the node's router.
    Routed(Arrival),
    /// The slot of the packet's state.
    Steered {
        /// The slot.
        slot: SlotId,
    },
    /// A function begins to process the packet.
    Step {
        /// Number of the function, from 1.
        number: usize,
        /// Number of functions in the chain.
        of: usize,
        /// Name of the function.
        function: &'static str,
    },
    /// A function reads state. With a key of kind 0, `meaning` is a remark of the function.
    Read {
        /// The key that it reads for this packet.
        key: Key,
        /// The result; `None` if no owner could be asked.
        found: Option<Found>,
        /// A description of the entry.
        meaning: String,
    },
    /// A function has decided.
    Spoken {
        /// Its verdict.
        verdict: Verdict,
        /// Whether it requests changes of state.
        changes: bool,
        /// The flow before and after the function, if it translated the packet.
        translated: Option<(FlowTuple, FlowTuple)>,
    },
    /// A condition of the requested transaction.
    Requires(Condition),
    /// A write of the requested transaction.
    Writes(Write),
    /// The owner would refuse the transaction.
    Refused(DropReason),
    /// The owner was not asked whether it would refuse the transaction.
    MayBeRefused,
    /// The packet waits for its transaction and is then processed again from the start.
    Commits,
    /// Hairpin: the packet is addressed to one of the chain's own addresses. It is processed again
    /// as if from outside, which the next records show.
    TurnsRound,
    /// The packet is a fragment. The slot holds the record of its datagram.
    Fragment {
        /// The datagram.
        datagram: Datagram,
        /// The position of the fragment in the datagram.
        piece: Piece,
        /// The slot of the record.
        slot: SlotId,
    },
    /// The first fragment of the datagram must pass before this one.
    WaitsForFirst,
    /// The packet leaves.
    Leaves(Departure),
    /// The packet waits, because the store does not answer.
    Waits,
    /// The packet is dropped.
    Dropped(DropReason),
}

/// Answers a read. Returns `None` if no owner answers.
type Read<'a> = &'a mut dyn FnMut(SlotId, &Key) -> Option<Found>;

/// Result of a dry run: what the owner says about a transaction without executing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DryRun {
    /// The owner was not asked.
    Unknown,
    /// The owner does not answer.
    Silent,
    /// The transaction would take effect. Includes the endpoint that it would allocate, if any:
    /// IPv4 address and port in network byte order.
    Commits(Option<[u8; 6]>),
    /// The transaction would be refused.
    Refused(Refusal),
}

/// The store that answers the reads and dry runs of a trace.
pub trait TraceStore {
    /// Reads an entry. Returns `None` if no owner answers; the trace ends there.
    fn read(&mut self, _slot: SlotId, key: &Key) -> Option<Found>;

    /// Asks the owner of a slot for the result of these changes, without executing them.
    fn dry_run(&mut self, _slot: SlotId, _changes: &Changes) -> DryRun {
        DryRun::Unknown
    }
}

struct Reads<'a>(Read<'a>);

impl TraceStore for Reads<'_> {
    fn read(&mut self, slot: SlotId, key: &Key) -> Option<Found> {
        (self.0)(slot, key)
    }
}

/// Traces packets through the chain of a node.
#[derive(Clone, Copy, Debug)]
pub struct ChainTracer<'a> {
    /// The chain.
    pub chain: &'a Chain,
    /// Computes the slots of packets.
    pub steering: &'a Steering,
    /// The time of the trace.
    pub now: Time,
}

/// Traces a frame through a chain. `read` answers the reads. If it returns `None`, the trace ends.
pub fn trace_packet(
    chain: &Chain,
    steering: &Steering,
    now: Time,
    packet: (Side, &[u8]),
    read: Read<'_>,
) -> Vec<TraceRecord> {
    ChainTracer { chain, steering, now }.trace(packet, None, &mut Reads(read))
}

impl ChainTracer<'_> {
    /// Traces a frame through the router, if there is one, and through the chain.
    pub fn trace(
        &self,
        (side, bytes): (Side, &[u8]),
        router: Option<&mut TraceRouter>,
        store: &mut dyn TraceStore,
    ) -> Vec<TraceRecord> {
        let Some(router) = router else { return self.trace_routed(side, bytes, None, store) };
        let mut frame = Frame::new();
        if frame.copy_from(bytes).is_err() {
            return self.trace_routed(side, bytes, None, store);
        }
        frame.side = side;
        let mut router_records = Vec::new();
        let on = router.attach(&mut frame);
        router_records.extend(router.readdress(&mut frame, on).map(TraceRecord::Readdressed));
        let arrival = router.arrive(self.now, &mut frame);
        router_records.push(TraceRecord::Routed(arrival));
        let mut records = match arrival {
            // The router gives a lateral packet the side that the chain sees.
            Arrival::ForPipe => {
                self.trace_routed(frame.side, frame.as_slice(), Some(router), store)
            }
            _ => vec![received(side, bytes)],
        };
        if let Arrival::Dropped(reason) | Arrival::Refused(reason) = arrival {
            router_records.push(TraceRecord::Dropped(reason));
        }
        // The record of the incoming packet stays first.
        drop(records.splice(1..1, router_records));
        records
    }

    /// Traces a frame that has passed the router.
    fn trace_routed(
        &self,
        side: Side,
        frame: &[u8],
        router: Option<&mut TraceRouter>,
        store: &mut dyn TraceStore,
    ) -> Vec<TraceRecord> {
        if let Ok((parsed, _)) = parse(frame)
            && let Some(reason) = self.chain.refuses_source(side, frame, &parsed)
        {
            return vec![received(side, frame), TraceRecord::Dropped(reason)];
        }
        trace_checked(self, side, frame, false, router, store)
    }
}

/// Returns the record of an incoming frame.
fn received(side: Side, frame: &[u8]) -> TraceRecord {
    let bytes = frame.len();
    match parse(frame) {
        Ok((Parsed { transport, tuple, .. }, _)) => {
            TraceRecord::Parsed { side, bytes, transport, tuple }
        }
        Err(_) => TraceRecord::Unreadable { side, bytes },
    }
}

/// Parses a packet or a fragment. For a fragment, also returns its datagram and position.
fn parse(frame: &[u8]) -> Result<(Parsed, Option<Fragment>), DropReason> {
    match packet::parse(frame) {
        Err(DropReason::Fragment) => packet::parse_fragment(frame).map(|f| (f.parsed, Some(f))),
        parsed => parsed.map(|parsed| (parsed, None)),
    }
}

/// Traces a frame with a checked source address. The source of a hairpin is not checked again.
fn trace_checked(
    chain_tracer: &ChainTracer<'_>,
    side: Side,
    frame: &[u8],
    is_hairpin: bool,
    router: Option<&mut TraceRouter>,
    store: &mut dyn TraceStore,
) -> Vec<TraceRecord> {
    let ChainTracer { chain, steering, now } = *chain_tracer;
    let (parsed, fragment) = match parse(frame) {
        Ok(found) => found,
        Err(reason) => return vec![received(side, frame), TraceRecord::Dropped(reason)],
    };
    let slot = steering.slot(chain.tenant(), side, &parsed.tuple);
    let mut records = vec![received(side, frame), TraceRecord::Steered { slot }];
    let tracer =
        PacketTracer { chain, steering, now, slot, side, frame, parsed: &parsed, is_hairpin };
    if let Some(fragment) = fragment {
        let Fragment { datagram, piece, .. } = fragment;
        let slot = steering.slot(chain.tenant(), side, &datagram.tuple);
        records.push(TraceRecord::Fragment { datagram, piece, slot });
        if chain.ends_fragment(side, frame, &parsed) {
            let reason = translation::refuses_piece(frame, &parsed);
            records.push(TraceRecord::Dropped(reason.unwrap_or(DropReason::Fragment)));
            return records;
        }
        if !piece.is_first() {
            if let Some((frame, departure)) =
                tracer.follow_first_fragment(&fragment, slot, store, &mut records)
            {
                tracer.leave(frame, departure, router, &mut records);
            }
            return records;
        }
    }
    let plain = Program::of_built_in(chain.len());
    let program = chain.program().map_or(&plain, |program| program);
    let passed = tracer.follow_program(program, fragment.is_some(), store, &mut records);
    let Some(Passed { tuple, after_commit, pass }) = passed else { return records };
    match tracer.rewritten(tuple, &pass) {
        Err(reason) => records.push(TraceRecord::Dropped(reason)),
        Ok(frame) if chain.turns_round(side, &tuple) => {
            records.push(TraceRecord::TurnsRound);

            records.extend(trace_checked(
                chain_tracer,
                side.opposite(),
                frame.as_slice(),
                true,
                router,
                store,
            ));
        }
        Ok(frame) => {
            let departure = tracer.departure(&frame, after_commit);
            tracer.leave(frame, departure, router, &mut records);
        }
    }
    records
}

/// Traces one packet through the functions of a chain.
struct PacketTracer<'a> {
    chain: &'a Chain,
    steering: &'a Steering,
    now: Time,
    slot: SlotId,
    side: Side,
    frame: &'a [u8],
    parsed: &'a Parsed,
    is_hairpin: bool,
}

/// A packet that the chain forwards.
struct Passed {
    tuple: FlowTuple,
    /// As in [`Departure`].
    after_commit: Option<Option<Endpoint>>,
    pass: Pass,
}

impl PacketTracer<'_> {
    /// Requests the first mapping without ports that no other host has.
    fn choose(
        &self,
        tuple: &FlowTuple,
        changes: &mut Changes,
        store: &mut dyn TraceStore,
    ) -> Result<(), DropReason> {
        let mut is_taken =
            |key: &Key| store.read(self.slot, key).is_some_and(|it| it.entry.is_some());
        self.chain.choose(self.steering, tuple, &mut is_taken, changes)
    }

    /// Records the requested changes and returns the simulated commit. Returns `None` if the owner
    /// refuses the changes or does not answer.
    fn commit(
        &self,
        changes: &Changes,
        store: &mut dyn TraceStore,
        records: &mut Vec<TraceRecord>,
    ) -> Option<SimulatedCommit> {
        records.extend(changes.conditions.iter().copied().map(TraceRecord::Requires));
        records.extend(changes.writes.iter().copied().map(TraceRecord::Writes));
        let taken = match store.dry_run(self.slot, changes) {
            DryRun::Commits(taken) => taken,
            DryRun::Unknown => {
                records.push(TraceRecord::MayBeRefused);
                None
            }
            DryRun::Refused(refusal) => {
                records.extend(match reason_of(refusal) {
                    Some(reason) => {
                        vec![TraceRecord::Refused(reason), TraceRecord::Dropped(reason)]
                    }
                    None => vec![TraceRecord::Waits],
                });
                return None;
            }
            DryRun::Silent => {
                records.push(TraceRecord::Waits);
                return None;
            }
        };
        records.push(TraceRecord::Commits);
        Some(SimulatedCommit::new(self.chain, self.slot, changes, taken))
    }

    /// Sends the packet through the router, if there is one.
    fn leave(
        &self,
        mut frame: Frame,
        departure: Departure,
        router: Option<&mut TraceRouter>,
        records: &mut Vec<TraceRecord>,
    ) {
        frame.side = departure.side;
        let routed = router.map_or(Arrival::ForPipe, |router| router.leave(self.now, frame));
        match routed {
            Arrival::Dropped(reason) | Arrival::Refused(reason) => {
                records.extend([TraceRecord::Routed(routed), TraceRecord::Dropped(reason)]);
            }
            _ => records.push(TraceRecord::Leaves(departure)),
        }
    }

    /// Translates a later fragment in the same way as the first one. `slot` is that of the whole
    /// datagram. Returns `None` if the fragment does not leave.
    fn follow_first_fragment(
        &self,
        Fragment { datagram, piece, .. }: &Fragment,
        slot: SlotId,
        store: &mut dyn TraceStore,
        records: &mut Vec<TraceRecord>,
    ) -> Option<(Frame, Departure)> {
        let tenant = self.chain.tenant();
        let name = FragmentNames::new(self.steering.seed()).name(tenant, self.side, datagram);
        let key = fragments::record_key(tenant, name.name);
        let found = store.read(slot, &key);
        let entry = found.and_then(|found| found.entry);
        let meaning = entry_words(&key, entry.as_ref().map(|entry| &entry.value));
        records.push(TraceRecord::Read { key, found, meaning });
        if found.is_none() {
            records.push(TraceRecord::Waits);
            return None;
        }
        let prefix = self.chain.prefix();
        let joining = Joining { datagram, piece, opening: None, joined: None, prefix };
        let ends = match fragments::decide(&joining, entry.as_ref()) {
            Decision::Leave(departs) => Ok((departs, None)),
            Decision::Put { joins: Some(departs), .. } => {
                records.push(TraceRecord::Commits);
                Ok((departs, Some(None)))
            }
            Decision::Put { joins: None, .. } => Err(Some(DropReason::FragmentOverlap)),
            Decision::Early => Err(None),
            Decision::Drop(reason) => Err(Some(reason)),
        };
        let left = ends.and_then(|(departs, after_commit)| {
            let frame = self.rewritten(departs.tuple, &Pass::default()).map_err(Some)?;
            let mut departure = self.departure(&frame, after_commit);
            if departs.is_turned {
                departure.side = self.side;
            }
            Ok((frame, departure))
        });
        let end =
            |dropped: Option<_>| dropped.map_or(TraceRecord::WaitsForFirst, TraceRecord::Dropped);
        left.map_err(|dropped| records.push(end(dropped))).ok()
    }

    fn rewritten(&self, tuple: FlowTuple, pass: &Pass) -> Result<Frame, DropReason> {
        let mut frame = Frame::new();
        frame.copy_from(self.frame).map_err(|_| DropReason::FrameTooLong)?;
        self.chain.rewrite(&mut frame, self.parsed, &tuple)?;
        self.chain.program().map_or(Ok(()), |program| program.edit(pass, &mut frame))?;
        Ok(frame)
    }

    /// Parses the rewritten frame again.
    fn departure(&self, frame: &Frame, after_commit: Option<Option<Endpoint>>) -> Departure {
        let frame = frame.as_slice();
        let parsed = match packet::parse(frame) {
            Err(DropReason::Fragment) => packet::parse_fragment(frame).map(|f| f.parsed),
            parsed => parsed,
        };
        let packet = parsed.ok().map(|parsed| (parsed.transport, parsed.tuple));
        let side = self.side.opposite();
        let before = self.parsed.tuple;
        Departure { side, bytes: frame.len(), packet, before, after_commit }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::chain::ChainConfig;
    use crate::packet::PacketBuilder;
    use nearstate_store::{Endpoint, Value, Version};

    fn chain(text: &str) -> Chain {
        let config: ChainConfig = toml::from_str(text).unwrap();
        Chain::new(&config, 1024).unwrap()
    }

    fn text_of(records: &[TraceRecord]) -> String {
        records.iter().map(|record| format!("{record}\n")).collect()
    }

    fn udp(from: Endpoint, to: Endpoint) -> Vec<u8> {
        PacketBuilder::udp(from, to).build()
    }

    const INSIDE: Endpoint = Endpoint::v4([10, 0, 0, 7], 4000);
    const OUTSIDE: Endpoint = Endpoint::v4([192, 0, 2, 1], 53);

    #[test]
    fn a_hairpin_through_the_nat_is_traced_to_its_destination() {
        let chain = chain(
            "functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]\n\
             [[nat.static]]\nexternal = \"198.19.0.1:53\"\ninside = \"10.0.0.9:5353\"\n\
             protocol = \"udp\"",
        );
        let no_entry = Found { entry: None, shard: ShardId(1), access: Some(Access::Local) };
        let frame = udp(INSIDE, Endpoint::v4([198, 19, 0, 1], 53));
        let packet = (Side::Inside, &frame[..]);
        let records =
            trace_packet(&chain, &chain.steering(7), Time(5), packet, &mut |_, _| Some(no_entry));
        let text = text_of(&records);
        assert!(records.contains(&TraceRecord::TurnsRound), "{text}");
        let Some(TraceRecord::Leaves(departure)) = records.last() else { panic!("{text}") };
        assert_eq!(departure.side, Side::Inside);
        let (_, tuple) = departure.packet.unwrap();
        assert_eq!(tuple.destination, Endpoint::v4([10, 0, 0, 9], 5353), "{text}");
        assert!(chain.pools()[0].holds(tuple.source.ipv4().unwrap()), "{text}");
    }

    #[test]
    fn the_denying_rule_stands_below_the_read_whether_rules_count_or_not() {
        for counts in [false, true] {
            let chain = chain(&format!(
                "functions = ['firewall']\n[firewall]\ncount_rules = {counts}\n\
                 rules = ['allow out tcp', 'deny out udp']"
            ));
            let found = Found { entry: None, shard: ShardId(1), access: Some(Access::Local) };
            let packet = (Side::Inside, &udp(INSIDE, OUTSIDE)[..]);
            let records =
                trace_packet(&chain, &chain.steering(7), Time(5), packet, &mut |_, _| Some(found));
            let text = text_of(&records);
            assert!(text.contains("\n  rule    number 2: deny out udp\n"), "{text}");
        }
    }

    #[test]
    fn a_new_flow_through_firewall_and_nat_needs_one_transaction() {
        let chain = chain(
            "functions = [\"firewall\", \"nat\"]\n[firewall]\n\
             [nat]\naddresses = [\"198.19.0.0/28\"]",
        );
        let steering = chain.steering(7);
        let frame = udp(INSIDE, OUTSIDE);
        let no_entry = Found { entry: None, shard: ShardId(1), access: Some(Access::Local) };
        let mut reads = vec![];
        let now = Time::from_ms(5);
        let records = trace_packet(&chain, &steering, now, (Side::Inside, &frame), &mut |s, k| {
            reads.push((s, *k));
            Some(no_entry)
        });
        let text = text_of(&records);
        assert!(records.contains(&TraceRecord::Commits), "{text}");
        assert_eq!(reads.len(), 4, "each function reads before and after the commit\n{text}");
        assert!(text.contains("from inside: UDP, udp 10.0.0.7:4000 -> 192.0.2.1:53"), "{text}");
        let Some(TraceRecord::Leaves(departure)) = records.last() else { panic!("{text}") };
        let Some((Transport::Udp, leaves)) = departure.packet else { panic!("{text}") };
        assert_eq!(Some(Some(leaves.source)), departure.after_commit, "the allocated port");
        let pool = &chain.pools()[0];
        let external = (leaves.source.ipv4().unwrap(), leaves.source.port);
        assert_eq!(leaves.destination, OUTSIDE);
        let flow = "  reads   the flow udp 10.0.0.7:4000 <-> 192.0.2.1:53";
        assert!(text.contains(&format!("step 1/2  firewall\n{flow}")), "{text}");
        assert!(text.contains("commit    take a port of pool-0 for 10.0.0.7"), "{text}");
        assert!(text.contains("rewritten: source 10.0.0.7:4000 -> "), "{text}");
        assert!(!text.contains("kind"), "{text}");
        let slot =
            steering.slot(chain.tenant(), Side::Inside, &packet::parse(&frame).unwrap().tuple);
        assert!(reads.iter().all(|(read_slot, _)| *read_slot == slot));
        assert_eq!(
            pool.slot_of(external.0, external.1),
            Some(slot),
            "the port belongs to the slot"
        );
    }

    #[test]
    fn a_packet_through_a_nat64_leaves_as_ipv4() {
        let chain = chain(
            "functions = [\"nat64\"]\n[nat64]\nprefix = \"2001:db8:64::/96\"\n\
             addresses = [\"198.19.0.0/28\"]",
        );
        let end = |text: &str, port| Endpoint::new(text.parse().unwrap(), port);
        let host = end("2001:db8::5", 4000);
        let web = end("2001:db8:64::192.0.2.1", 53);
        let frame = PacketBuilder::udp(host, web).payload(b"question").build();
        let no_entry = Found { entry: None, shard: ShardId(1), access: Some(Access::Local) };
        let packet = (Side::Inside, &frame[..]);
        let steering = chain.steering(7);
        let records = trace_packet(&chain, &steering, Time(5), packet, &mut |_, _| Some(no_entry));
        let text = text_of(&records);
        let Some(TraceRecord::Leaves(departure)) = records.last() else { panic!("{text}") };
        assert_eq!(departure.bytes, frame.len() - 20, "{text}");
        let (_, tuple) = departure.packet.unwrap();
        assert_eq!(tuple.destination, Endpoint::v4([192, 0, 2, 1], 53), "{text}");
        assert!(text.contains("the mapping of inside endpoint udp [2001:db8::5]:4000"), "{text}");
        assert!(text.contains("rewritten: source [2001:db8::5]:4000 -> 198.19.0."), "{text}");
        assert!(text.contains("take a port of pool-1 for 2001:db8::5"), "{text}");
        // An IPv4 packet that is too long for IPv6 ends here.
        let long = PacketBuilder::udp(end("192.0.2.1", 53), end("10.0.0.7", 9));
        let long = long.payload(&[0; crate::frame::FRAME_BYTES - 50]).build();
        let parsed = packet::parse(&long).unwrap();
        let tuple = FlowTuple { source: web, destination: host, ..parsed.tuple };
        let slot = steering.slot(chain.tenant(), Side::Outside, &parsed.tuple);
        let side = Side::Outside;
        let now = Time(5);
        let frame = &long[..];
        let chain = &chain;
        let steering = &steering;
        let tracer = PacketTracer {
            chain,
            steering,
            now,
            slot,
            side,
            frame,
            parsed: &parsed,
            is_hairpin: false,
        };
        assert_eq!(tracer.rewritten(tuple, &Pass::default()).err(), Some(DropReason::FrameTooLong));
    }

    #[test]
    fn a_packet_from_outside_without_state_is_dropped_with_its_reason() {
        let chain = chain("functions = [\"firewall\"]\n[firewall]");
        let steering = chain.steering(7);
        let frame = udp(OUTSIDE, INSIDE);
        let found = Found { entry: None, shard: ShardId(2), access: Some(Access::RemoteShm) };
        let now = Time::from_ms(5);
        let records =
            trace_packet(&chain, &steering, now, (Side::Outside, &frame), &mut |_, _| Some(found));
        let text = text_of(&records);
        let Some(TraceRecord::Dropped(reason)) = records.last() else { panic!("{text}") };
        assert!(text.ends_with(&format!("dropped   {reason}\n")), "{text}");
        assert!(
            text.contains("in the owner's memory, mapped\n  finds   nothing: no flow"),
            "{text}"
        );
        assert!(text.contains(&format!("drop, {reason}: {}", reason.meaning())), "{text}");
    }

    #[test]
    fn an_invalid_frame_or_an_unavailable_store_ends_the_trace() {
        let chain = chain("functions = [\"firewall\"]\n[firewall]");
        let steering = chain.steering(7);
        let now = Time::from_ms(5);
        let short = (Side::Inside, &[0u8; 5][..]);
        let records = trace_packet(&chain, &steering, now, short, &mut |_, _| unreachable!());
        let expected = "packet    5 bytes from inside that cannot be followed\n\
                        dropped   short-ethernet\n";
        assert_eq!(text_of(&records), expected);
        let frame = udp(INSIDE, OUTSIDE);
        let records =
            trace_packet(&chain, &steering, now, (Side::Inside, &frame), &mut |_, _| None);
        assert_eq!(records.last(), Some(&TraceRecord::Waits));
        assert!(text_of(&records).contains("no answer from the owner"));
    }

    #[test]
    fn every_condition_and_write_is_described() {
        let key = Key::new(3, 6, chain("functions = [\"firewall\"]\n[firewall]").tenant(), {
            (Endpoint::v4([10, 0, 0, 7], 1), Endpoint::default())
        });
        let put = Write::Put { key, value: Value::ZERO, fill: Default::default(), ttl_s: 0 };
        let endpoint = [198, 19, 0, 1, 4, 1];
        let pool = nearstate_store::PoolId(0);
        let rows = [
            (TraceRecord::Requires(Condition::Version(key, Version(9))), "still has version 9"),
            (TraceRecord::Requires(Condition::Present(key)), "exists"),
            (TraceRecord::Writes(put), "put the flow tcp 10.0.0.7:1 <->"),
            (TraceRecord::Writes(Write::Add { key, at: 0, amount: -1 }), "add -1 to"),
            (
                TraceRecord::Writes(Write::Return { pool, protocol: 6, endpoint }),
                "return 198.19.0.1:1025 to pool-0",
            ),
        ];
        for (record, expected) in rows {
            assert!(record.to_string().contains(expected), "{record}");
        }
    }
}
