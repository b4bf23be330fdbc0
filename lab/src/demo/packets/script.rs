//! Groups the packets of a capture into flows, and assigns a sender to each packet.
//!
//! A packet belongs to the flow of its canonical tuple. An ICMP error belongs to the flow that it
//! quotes. A later fragment belongs to the flow of its datagram's first fragment, wherever that is
//! in the capture. The first sender of a flow is its initiator.
//!
//! The initiator is inside. With a load balancer it is outside, and its packets are readdressed to
//! the virtual endpoint. Behind a NAT64 the initiator's IPv4 packets are translated to IPv6, and go
//! to the address behind the NAT64's prefix. Its peers reply over IPv4, as in the capture.
//!
//! A packet that does not parse is a flow of its own. Packets that no node could take (truncated by
//! the capture, or longer than a buffer) are refused here, with a counted reason.

use super::datagrams::{Datagrams, is_later};
use super::frames::Frames;
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::nat64_prefix::Nat64Prefix;
use nearstate_nf_node::packet::parsed::Parsed;
use nearstate_nf_node::packet::rewrite;
use nearstate_nf_node::packet::{parse, parse_fragment, translation};
use nearstate_placement::{FlowKey, FlowTuple, Side};
use nearstate_store::{Endpoint, TenantId};
use std::collections::BTreeMap;

/// Longest frame that a shared-memory port can carry.
pub(crate) const FRAME_BYTES_MAX: usize = nearstate_nf_node::port::shm::SLOT_FRAME_BYTES;
/// Tenant of the demo's packets.
pub(crate) const DEMO_TENANT: TenantId = TenantId(0);

const ICMP: u8 = 1;
const ICMPV6: u8 = 58;

/// The side that begins flows, and the destination of its packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FlowRoles {
    /// Side of the flows' initiators.
    pub(crate) initiator: Side,
    /// Virtual endpoints by protocol; empty without a load balancer.
    pub(crate) services: Vec<(u8, Endpoint)>,
    /// Prefixes for initiators that use IPv6 behind a NAT64.
    pub(crate) ipv6: Option<Ipv6Prefixes>,
}

/// Prefixes that turn IPv4 addresses of a capture into IPv6 addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ipv6Prefixes {
    /// Prefix of the inside hosts.
    pub(crate) hosts: Nat64Prefix,
    /// Prefix of the NAT64, for all other addresses.
    pub(crate) world: Nat64Prefix,
    /// Whether all hosts use IPv6, or only those with an even address.
    pub(crate) is_for_all: bool,
}

impl Ipv6Prefixes {
    /// The IPv6 tuple for an IPv4 packet of an inside host.
    fn flow(&self, tuple: &FlowTuple) -> Option<FlowTuple> {
        let behind = |prefix: &Nat64Prefix, end: &Endpoint| {
            Some(Endpoint { address: prefix.embed(end.ipv4()?), port: end.port })
        };
        if !self.is_for_all && tuple.source.ipv4()?.to_bits() % 2 == 1 {
            return None;
        }
        let protocol = if tuple.protocol == ICMP { ICMPV6 } else { tuple.protocol };
        let source = behind(&self.hosts, &tuple.source)?;
        let destination = behind(&self.world, &tuple.destination)?;
        Some(FlowTuple { protocol, source, destination })
    }
}

impl FlowRoles {
    /// Inside hosts begin flows to other networks.
    pub(crate) const fn inside_initiators() -> Self {
        Self { initiator: Side::Inside, services: Vec::new(), ipv6: None }
    }

    fn service_for(&self, tuple: &FlowTuple) -> Option<Endpoint> {
        let is_v4 = tuple.source.ipv4().is_some();
        self.services
            .iter()
            .find(|(protocol, service)| {
                *protocol == tuple.protocol && service.ipv4().is_some() == is_v4
            })
            .map(|&(_, service)| service)
    }
}

/// What to do with a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send the packet.
    Send {
        /// The packet's flow, an index into [`Script::flows`].
        flow: u32,
        /// Whether the flow's initiator sends the packet.
        from_initiator: bool,
        /// The parsed headers; `None` if the packet is malformed.
        parsed: Option<Parsed>,
        /// The packet's datagram if the packet is a fragment, an index into [`Script::datagrams`].
        datagram: Option<u32>,
    },
    /// Drop the packet without sending it to a node.
    Refuse(DropReason),
}

/// The packets of a capture, grouped into flows.
#[derive(Debug)]
pub(crate) struct Script {
    frames: Frames,
    steps: Vec<Step>,
    flows: Vec<Vec<u32>>,
    sequences: Sequences,
    datagrams: Datagrams,
    initiator: Side,
}

impl Script {
    /// Groups the packets of a capture.
    pub(crate) fn new(mut frames: Frames, roles: &FlowRoles) -> Self {
        let mut sorter =
            FlowSorter { datagrams: Datagrams::find(&frames), ..FlowSorter::default() };
        let mut steps = Vec::with_capacity(frames.len());
        let count = u32::try_from(frames.len()).unwrap_or(u32::MAX);
        for number in 0..count {
            steps.push(sorter.step(number, &mut frames, roles));
        }
        let sequences = Sequences::new(sorter.joined_sequences(), &steps);
        let FlowSorter { flows, datagrams, .. } = sorter;
        Self { frames, steps, flows, sequences, datagrams, initiator: roles.initiator }
    }

    /// Number of packets.
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Packet numbers by flow, in the order in which they are sent.
    pub(crate) fn flows(&self) -> &[Vec<u32>] {
        &self.flows
    }

    /// The sequences of packets that keep their order.
    pub(crate) fn sequences(&self) -> &Sequences {
        &self.sequences
    }

    /// The fragmented datagrams.
    pub(crate) fn datagrams(&self) -> &Datagrams {
        &self.datagrams
    }

    /// Number of flows, not counting malformed packets.
    pub(crate) fn flow_count(&self) -> u64 {
        let parses =
            |flow: &&Vec<u32>| !matches!(self.step(flow[0]), Step::Send { parsed: None, .. });
        self.flows.iter().filter(parses).count() as u64
    }

    /// What to do with a packet.
    pub(crate) fn step(&self, number: u32) -> Step {
        self.steps[number as usize]
    }

    /// The bytes of a packet as its sender sends them.
    pub(crate) fn frame(&self, number: u32) -> &[u8] {
        self.frames.frame(number)
    }

    /// Capture time of a packet in microseconds.
    pub(crate) fn at_us(&self, number: u32) -> u64 {
        self.frames.at_us(number)
    }

    /// The side on which a packet goes in.
    pub(crate) fn side(&self, number: u32) -> Side {
        match self.step(number) {
            Step::Send { from_initiator: false, .. } => self.initiator.opposite(),
            Step::Send { .. } | Step::Refuse(_) => self.initiator,
        }
    }
}

/// The packets of all flows that one endpoint began, in order. Such flows share a NAT mapping (RFC
/// 4787 REQ-1), so the outcome of a packet may depend on a packet of another flow. Flows that have
/// datagrams with the same fragment key also share a sequence. A sequence has the number of its
/// first flow; the other numbers have no packets.
#[derive(Debug)]
pub(crate) struct Sequences {
    packets: Vec<Vec<u32>>,
    /// The sequence of each flow.
    sequence_of: Vec<u32>,
}

impl Sequences {
    fn new(sequence_of: Vec<u32>, steps: &[Step]) -> Self {
        let mut packets = vec![Vec::new(); sequence_of.len()];
        for (number, step) in (0u32..).zip(steps) {
            if let Step::Send { flow, .. } = step {
                packets[sequence_of[*flow as usize] as usize].push(number);
            }
        }
        Self { packets, sequence_of }
    }

    /// Number of sequences.
    pub(crate) fn len(&self) -> usize {
        self.packets.len()
    }

    /// The sequence of a flow.
    pub(crate) fn of_flow(&self, flow: u32) -> usize {
        self.sequence_of[flow as usize] as usize
    }

    /// The packet at a position of a sequence.
    pub(crate) fn packet(&self, sequence: usize, at: u32) -> Option<u32> {
        self.packets[sequence].get(at as usize).copied()
    }
}

/// Assigns a flow to each packet.
#[derive(Default)]
struct FlowSorter {
    flows: Vec<Vec<u32>>,
    /// The sequence of each flow.
    sequence_of: Vec<u32>,
    /// The sequence of each endpoint that began a flow.
    by_end: BTreeMap<(u8, Endpoint), u32>,
    /// Flow and initiator by canonical key.
    by_key: BTreeMap<FlowKey, (u32, Endpoint)>,
    /// Flows by client endpoint. All flows of one client endpoint become one, because it calls only
    /// the service.
    by_client: BTreeMap<(u8, Endpoint), u32>,
    datagrams: Datagrams,
    /// Flows of datagrams without a first fragment.
    orphans: BTreeMap<u32, u32>,
    /// Flows by fragmented datagram.
    of_datagram: BTreeMap<u32, u32>,
    /// Sequences that were merged into an earlier one.
    merged_into: BTreeMap<u32, u32>,
}

impl FlowSorter {
    /// The sequence of each flow, after merging.
    fn joined_sequences(&self) -> Vec<u32> {
        self.sequence_of.iter().map(|sequence| self.merged_sequence(*sequence)).collect()
    }

    fn merged_sequence(&self, mut sequence: u32) -> u32 {
        while let Some(earlier) = self.merged_into.get(&sequence) {
            sequence = *earlier;
        }
        sequence
    }

    /// Merges the sequence of `flow` with that of the previous datagram with the same fragment key.
    fn join_sequences(&mut self, datagram: u32, flow: u32) {
        self.of_datagram.insert(datagram, flow);
        let before = self.datagrams.get(datagram).before;
        let Some(before) = before.and_then(|before| self.of_datagram.get(&before)) else { return };
        let sequences =
            [flow, *before].map(|flow| self.merged_sequence(self.sequence_of[flow as usize]));
        let later = sequences[0].max(sequences[1]);
        let earlier = sequences[0].min(sequences[1]);
        if later != earlier {
            self.merged_into.insert(later, earlier);
        }
    }

    fn step(&mut self, number: u32, frames: &mut Frames, roles: &FlowRoles) -> Step {
        let length = frames.frame(number).len();
        if length < frames.wire_length(number) {
            return Step::Refuse(DropReason::CutShort);
        }
        if length > FRAME_BYTES_MAX {
            return Step::Refuse(DropReason::FrameTooLong);
        }
        if let Some(datagram) = self.datagrams.of(number) {
            return self.step_of_fragment(number, datagram, frames, roles);
        }
        let Ok(parsed) = parse(frames.frame(number)) else {
            let flow = self.begin(number);
            return Step::Send { flow, from_initiator: true, parsed: None, datagram: None };
        };
        let (flow, initiator) = self.flow_of(&parsed.tuple, roles);
        self.flows[flow as usize].push(number);
        let from_initiator = parsed.tuple.source == initiator;
        let parsed = match (from_initiator, roles.ipv6) {
            (true, Some(ipv6)) => over_ipv6(frames, number, parsed, ipv6),
            (true, None) => readdress(frames.frame_mut(number), parsed, roles),
            (false, _) => parsed,
        };
        Step::Send { flow, from_initiator, parsed: Some(parsed), datagram: None }
    }

    fn step_of_fragment(
        &mut self,
        number: u32,
        datagram: u32,
        frames: &mut Frames,
        roles: &FlowRoles,
    ) -> Step {
        let parsed = parse_fragment(frames.frame(number)).expect("its datagram was found").parsed;
        let named = self.datagrams.get(datagram).flow;
        let Some(named) = named else {
            // Without a first fragment the flow is unknown, so the datagram gets a flow of its own.
            let next = self.flows.len() as u32;
            let flow = *self.orphans.entry(datagram).or_insert(next);
            if flow == next {
                self.flows.push(Vec::new());
                self.sequence_of.push(next);
            }
            self.flows[flow as usize].push(number);
            self.join_sequences(datagram, flow);
            let from_initiator = true;
            let datagram = Some(datagram);
            return Step::Send { flow, from_initiator, parsed: Some(parsed), datagram };
        };
        let (flow, initiator) = self.flow_of(&named, roles);
        self.flows[flow as usize].push(number);
        self.join_sequences(datagram, flow);
        let from_initiator = named.source == initiator;
        let service = if from_initiator { roles.service_for(&named) } else { None };
        let parsed = match service {
            Some(service) => {
                let port = if is_later(parsed.transport) { 0 } else { service.port };
                readdress_to(frames.frame_mut(number), parsed, Endpoint { port, ..service })
            }
            None => parsed,
        };
        Step::Send { flow, from_initiator, parsed: Some(parsed), datagram: Some(datagram) }
    }

    fn begin(&mut self, number: u32) -> u32 {
        self.flows.push(vec![number]);
        let flow = self.flows.len() as u32 - 1;
        self.sequence_of.push(flow);
        flow
    }

    fn flow_of(&mut self, tuple: &FlowTuple, roles: &FlowRoles) -> (u32, Endpoint) {
        let key = FlowKey::canonical(DEMO_TENANT, tuple);
        if let Some(&known) = self.by_key.get(&key) {
            return known;
        }
        let next = self.flows.len() as u32;
        let flow = match roles.service_for(tuple) {
            Some(_) => *self.by_client.entry((tuple.protocol, tuple.source)).or_insert(next),
            None => next,
        };
        if flow == next {
            self.flows.push(Vec::new());
            let sequence = *self.by_end.entry((tuple.protocol, tuple.source)).or_insert(next);
            self.sequence_of.push(sequence);
        }
        self.by_key.insert(key, (flow, tuple.source));
        (flow, tuple.source)
    }
}

/// Readdresses an initiator's packet to the service of its protocol, if there is one.
fn readdress(frame: &mut [u8], parsed: Parsed, roles: &FlowRoles) -> Parsed {
    match roles.service_for(&parsed.tuple) {
        Some(service) => readdress_to(frame, parsed, service),
        None => parsed,
    }
}

fn readdress_to(frame: &mut [u8], parsed: Parsed, destination: Endpoint) -> Parsed {
    let tuple = FlowTuple { destination, ..parsed.tuple };
    rewrite::apply(frame, &parsed, &tuple);
    Parsed { tuple, ..parsed }
}

/// Translates an initiator's packet to IPv6. Packets without an IPv6 form, and IPv6 packets, stay
/// unchanged.
fn over_ipv6(frames: &mut Frames, number: u32, parsed: Parsed, ipv6: Ipv6Prefixes) -> Parsed {
    let Some(tuple) = ipv6.flow(&parsed.tuple) else { return parsed };
    let Ok(frame) = translation::translated(frames.frame(number), &parsed, &tuple, &ipv6.hosts)
    else {
        return parsed;
    };
    let Ok(parsed_again) = parse(&frame) else { return parsed };
    frames.replace(number, &frame);
    parsed_again
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::packet::PacketBuilder;

    const CLIENT: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);
    const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);
    const OTHER: Endpoint = Endpoint::v4([192, 0, 2, 2], 80);
    const SERVICE: Endpoint = Endpoint::v4([203, 0, 113, 80], 80);

    fn script(frames: &[Vec<u8>], roles: &FlowRoles) -> Script {
        let mut all = Frames::default();
        for frame in frames {
            all.push(frame, frame.len() as u32, 0);
        }
        Script::new(all, roles)
    }

    fn flow_and_direction(script: &Script, number: u32) -> (u32, bool) {
        match script.step(number) {
            Step::Send { flow, from_initiator, .. } => (flow, from_initiator),
            Step::Refuse(reason) => panic!("packet {number} is refused: {reason}"),
        }
    }

    #[test]
    fn both_directions_and_their_icmp_errors_are_one_flow() {
        let out = PacketBuilder::tcp(CLIENT, SERVER).build();
        let back = PacketBuilder::tcp(SERVER, CLIENT).build();
        let other = PacketBuilder::tcp(OTHER, CLIENT).build();
        let error = PacketBuilder::icmp_error(OTHER, (3, 4), &out).build();
        let script = script(&[back, out, error, other], &FlowRoles::inside_initiators());
        assert_eq!(script.flows(), [vec![0, 1, 2], vec![3]]);
        let directions: Vec<_> = (0..4).map(|n| flow_and_direction(&script, n)).collect();
        assert_eq!(directions, [(0, true), (0, false), (0, true), (1, true)]);
        assert_eq!(script.side(0), Side::Inside, "the server sends first in this capture");
        assert_eq!(script.side(1), Side::Outside);
    }

    #[test]
    fn malformed_packets_are_flows_of_their_own_and_truncated_ones_are_refused() {
        let whole = PacketBuilder::udp(CLIENT, SERVER).payload(&[0; 100]).build();
        let mut frames = Frames::default();
        frames.push(&whole, whole.len() as u32, 0);
        frames.push(&whole[..40], whole.len() as u32, 1);
        frames.push(&whole[..20], 20, 2);
        frames.push(&whole[..20], 20, 3);
        frames.push(&[0; FRAME_BYTES_MAX + 1], FRAME_BYTES_MAX as u32 + 1, 4);
        let script = Script::new(frames, &FlowRoles::inside_initiators());
        assert_eq!(script.flows(), [vec![0], vec![2], vec![3]]);
        assert_eq!(script.step(1), Step::Refuse(DropReason::CutShort));
        assert_eq!(script.step(4), Step::Refuse(DropReason::FrameTooLong));
        let alone = Step::Send { flow: 2, from_initiator: true, parsed: None, datagram: None };
        assert_eq!(script.step(3), alone);
        assert_eq!((script.side(3), script.at_us(3)), (Side::Inside, 3));
    }

    #[test]
    fn flows_that_one_endpoint_began_are_one_sequence() {
        let frames = [
            PacketBuilder::tcp(CLIENT, SERVER).build(),
            PacketBuilder::tcp(CLIENT, OTHER).build(),
            PacketBuilder::udp(CLIENT, SERVER).build(),
            PacketBuilder::tcp(SERVER, CLIENT).build(),
            PacketBuilder::tcp(OTHER, SERVER).build(),
            PacketBuilder::tcp(CLIENT, OTHER).build(),
        ];
        let script = script(&frames, &FlowRoles::inside_initiators());
        assert_eq!(script.flows(), [vec![0, 3], vec![1, 5], vec![2], vec![4]]);
        let sequences = script.sequences();
        let of_flows: Vec<_> = (0..4).map(|flow| sequences.of_flow(flow)).collect();
        assert_eq!(
            of_flows,
            [0, 0, 2, 3],
            "a mapping belongs to one protocol and one inside endpoint"
        );
        let packets = |sequence| {
            (0..).map_while(move |at| sequences.packet(sequence, at)).collect::<Vec<_>>()
        };
        let all: Vec<_> = (0..sequences.len()).map(packets).collect();
        assert_eq!(all, [vec![0, 1, 3, 5], vec![], vec![2], vec![4]]);
    }

    #[test]
    fn clients_of_a_load_balancer_call_the_service_from_outside() {
        let roles =
            FlowRoles { initiator: Side::Outside, services: vec![(6, SERVICE)], ipv6: None };
        let frames = [
            PacketBuilder::tcp(CLIENT, SERVER).build(),
            PacketBuilder::tcp(CLIENT, OTHER).build(),
            PacketBuilder::tcp(OTHER, CLIENT).build(),
            PacketBuilder::udp(CLIENT, SERVER).build(),
        ];
        let script = script(&frames, &roles);
        assert_eq!(script.flows(), [vec![0, 1, 2], vec![3]], "one client, one service");
        for (number, to, side) in
            [(0, SERVICE, Side::Outside), (1, SERVICE, Side::Outside), (2, CLIENT, Side::Inside)]
        {
            let parsed = parse(script.frame(number)).unwrap();
            assert_eq!((parsed.tuple.destination, script.side(number)), (to, side));
        }
        assert_eq!(parse(script.frame(3)).unwrap().tuple.destination, SERVER, "no UDP service");
    }

    #[test]
    fn behind_a_nat64_initiators_use_ipv6_and_their_peers_ipv4() {
        let prefix = |text: &str| text.parse::<Nat64Prefix>().unwrap();
        let hosts = prefix("2001:db8:a::/96");
        let world = prefix("2001:db8:64::/96");
        let ipv6 = Ipv6Prefixes { hosts, world, is_for_all: true };
        let roles = FlowRoles { ipv6: Some(ipv6), ..FlowRoles::inside_initiators() };
        let end = |text: &str, port| Endpoint::new(text.parse().unwrap(), port);
        let host = end("2001:db8:a::a00:1", 4000);
        let world = end("2001:db8:64::c000:201", 80);
        let question = PacketBuilder::udp(CLIENT, SERVER).payload(b"question").build();
        let answer = PacketBuilder::udp(SERVER, CLIENT).payload(b"answer").build();
        let refusal = PacketBuilder::icmp_error(CLIENT, (3, 3), &answer).build();
        let already = PacketBuilder::udp(host, world).build();
        let odd =
            FlowRoles { ipv6: Some(Ipv6Prefixes { is_for_all: false, ..ipv6 }), ..roles.clone() };
        assert_eq!(
            script(core::slice::from_ref(&question), &odd).frame(0),
            &question[..],
            "10.0.0.1 is odd"
        );
        let script = script(&[question, answer.clone(), refusal, already.clone()], &roles);
        assert_eq!(script.flows(), [vec![0, 1, 2], vec![3]]);
        for number in [0, 2] {
            let tuple = parse(script.frame(number)).unwrap().tuple;
            assert_eq!((tuple.source, tuple.destination, tuple.protocol), (host, world, 17));
            let Step::Send { parsed: Some(parsed), .. } = script.step(number) else { panic!() };
            assert_eq!(parsed.tuple, tuple);
        }
        assert_eq!((script.frame(1), script.frame(3)), (&answer[..], &already[..]));
    }
}
