//! Generates traffic between inside hosts and outside servers, from one seed.
//!
//! Flow sizes have a heavy-tailed distribution (bounded Pareto): most flows have few packets, and a
//! few flows have most of the packets. There are TCP connections with handshake, data and FIN or
//! RST, UDP requests and responses, pings, and some ICMP errors. Flows overlap in time, hosts have
//! several flows at once, and many flows go to popular servers. No packet is malformed; captures
//! contain such packets.

use super::conversation::{self, Conversation, Transport};
use super::frames::Frames;
use crate::demo::random::Random;
use nearstate_store::Endpoint;
use std::collections::BTreeSet;

/// Largest number of generated flows.
pub const FLOWS_MAX: u32 = 1_000_000;
/// Largest number of generated packets.
pub const PACKETS_MAX: u32 = 10_000_000;
/// Largest number of packets per flow.
const FLOW_PACKETS_MAX: f64 = 2_500.0;
/// Exponent of the flow size distribution. A smaller value means a heavier tail.
const SIZE_ALPHA: f64 = 1.1;
/// All flows begin within this time.
const BEGIN_WITHIN_US: u64 = 30_000_000;
/// Longest duration of a flow.
const LAST_MAX_US: u64 = 30_000_000;
/// Average number of flows per inside host.
const FLOWS_PER_HOST: u32 = 20;
/// Number of outside servers.
const SERVERS: u64 = 600;

/// Amount of traffic to generate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrafficSpec {
    /// Number of flows.
    pub(crate) flows: u32,
    /// Approximate number of packets.
    pub(crate) packets: u32,
    /// Seed of all random choices.
    pub(crate) seed: u64,
}

impl TrafficSpec {
    /// Describes traffic with about this many packets in this many flows.
    #[must_use]
    pub const fn new(flows: u32, packets: u32, seed: u64) -> Self {
        Self { flows, packets, seed }
    }
}

/// Generates the frames in order of time, as a capture in front of the cluster would contain them.
pub(crate) fn generate(spec: &TrafficSpec) -> Frames {
    let mut random = Random::new(spec.seed, 1);
    let sizes = flow_sizes(spec, &mut random);
    let mut pairs = EndpointPairs::new(spec.flows);
    let mut plan: Vec<(u64, u32, u32)> = Vec::with_capacity(spec.packets as usize);
    let mut conversations = Vec::with_capacity(sizes.len());
    for (flow, &size) in (0u32..).zip(&sizes) {
        let conversation = conversation::generate(pairs.new_pair(&mut random), size, &mut random);
        let turns = conversation.turns.len() as u32;
        let begin = random.below(BEGIN_WITHIN_US);
        let longest = LAST_MAX_US.min(u64::from(turns) * 400_000);
        let gap = random.below(longest) / u64::from(turns);
        plan.extend((0..turns).map(|turn| (begin + u64::from(turn) * gap, flow, turn)));
        conversations.push(conversation);
    }
    plan.sort_unstable();
    let mut frames = Frames::default();
    for (at_us, flow, turn) in plan {
        let frame = conversation::frame(&conversations[flow as usize], turn as usize);
        frames.push(&frame, frame.len() as u32, at_us);
    }
    frames
}

/// Number of packets of each flow, with a total close to the wanted one.
fn flow_sizes(spec: &TrafficSpec, random: &mut Random) -> Vec<u32> {
    let tail = FLOW_PACKETS_MAX.powf(-SIZE_ALPHA);
    let raw: Vec<f64> = (0..spec.flows)
        .map(|_| (1.0 - random.unit() * (1.0 - tail)).powf(-1.0 / SIZE_ALPHA))
        .collect();
    let factor = f64::from(spec.packets) / raw.iter().sum::<f64>();
    raw.iter().map(|size| (size * factor).round().clamp(1.0, FLOW_PACKETS_MAX) as u32).collect()
}

/// Chooses the endpoints of flows.
pub(crate) struct EndpointPairs {
    hosts: u64,
    /// The last used port of each host.
    ports: Vec<u16>,
    /// Endpoint pairs that are already in use.
    known: BTreeSet<(u8, Endpoint, Endpoint)>,
}

impl EndpointPairs {
    /// Makes up inside hosts for this many flows.
    pub(crate) fn new(flows: u32) -> Self {
        let hosts = (flows / FLOWS_PER_HOST).clamp(1, 60_000);
        Self { hosts: hosts.into(), ports: vec![20_000; hosts as usize], known: BTreeSet::new() }
    }

    /// Allows all earlier pairs again, so that endless traffic needs no endless memory.
    pub(crate) fn forget_pairs(&mut self) {
        self.known.clear();
    }

    /// Chooses an unused pair of endpoints.
    pub(crate) fn new_pair(&mut self, random: &mut Random) -> Conversation {
        loop {
            let host = random.below(self.hosts);
            let transport = match random.below(100) {
                0..74 => Transport::Tcp,
                74..95 => Transport::Udp,
                _ => Transport::Echo,
            };
            // Some programs use one port for many servers, which share one NAT mapping (RFC 4787
            // REQ-1).
            let again = transport == Transport::Udp && random.percent(15);
            let port = self.port(host as usize, again);
            let inside = Endpoint::v4(host_address(host), port);
            let outside = server(transport, port, random);
            if self.known.insert((transport.protocol(), inside, outside)) {
                return Conversation { transport, inside, outside, turns: Vec::new() };
            }
        }
    }

    fn port(&mut self, host: usize, again: bool) -> u16 {
        let next = &mut self.ports[host];
        if !again {
            *next = if *next == u16::MAX { 1_024 } else { *next + 1 };
        }
        *next
    }
}

fn host_address(host: u64) -> [u8; 4] {
    [10, 16 + (host / 62_500) as u8, (host / 250 % 250) as u8, (host % 250) as u8 + 1]
}

/// Chooses a server. Low numbers are more popular.
fn server(transport: Transport, port: u16, random: &mut Random) -> Endpoint {
    let unit = random.unit();
    let number = (unit * unit * unit * SERVERS as f64) as u64;
    let address = [203, 0, 112 + (number / 250) as u8, (number % 250) as u8 + 1];
    let port = match transport {
        Transport::Tcp => [443, 443, 443, 80, 22, 8443][random.below(6) as usize],
        Transport::Udp => [53, 53, 443, 123, 3478][random.below(5) as usize],
        Transport::Echo => port,
    };
    Endpoint::v4(address, port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::packets::script::{FlowRoles, Script, Step};
    use nearstate_nf_node::packet::parse;

    const SPEC: TrafficSpec = TrafficSpec { flows: 2_000, packets: 40_000, seed: 3 };

    #[test]
    fn the_same_seed_generates_the_same_traffic() {
        let small = |seed| TrafficSpec { flows: 50, packets: 500, seed };
        let all = |frames: &Frames| -> Vec<Vec<u8>> {
            (0..frames.len() as u32).map(|number| frames.frame(number).to_vec()).collect()
        };
        assert_eq!(all(&generate(&small(1))), all(&generate(&small(1))));
        assert_ne!(all(&generate(&small(1))), all(&generate(&small(2))));
    }

    #[test]
    fn the_number_of_packets_is_close_to_the_wanted_one_and_all_parse() {
        let frames = generate(&SPEC);
        assert!((30_000..50_000).contains(&frames.len()), "{}", frames.len());
        for number in 0..frames.len() as u32 {
            parse(frames.frame(number)).unwrap();
            assert!(number == 0 || frames.at_us(number - 1) <= frames.at_us(number));
        }
    }

    #[test]
    fn flows_begin_inside_and_have_a_heavy_tailed_size_distribution() {
        let script = Script::new(generate(&SPEC), &FlowRoles::inside_initiators());
        assert_eq!(script.flows().len(), SPEC.flows as usize);
        let mut sizes: Vec<usize> = script.flows().iter().map(Vec::len).collect();
        sizes.sort_unstable();
        let largest: usize = sizes[sizes.len() * 9 / 10..].iter().sum();
        assert!(largest * 2 > script.len(), "a tenth of the flows has half of the packets");
        let mut answers = 0;
        for number in 0..script.len() as u32 {
            let Step::Send { from_initiator, parsed: Some(parsed), .. } = script.step(number)
            else {
                panic!("packet {number} does not go in");
            };
            let [first, ..] = parsed.tuple.source.ip().to_string().into_bytes()[..] else {
                panic!("an address is not empty");
            };
            assert_eq!(from_initiator, first == b'1', "inside hosts are in 10.0.0.0/8");
            answers += usize::from(!from_initiator);
        }
        assert!(answers * 10 > script.len() * 3, "both directions");
    }
}
