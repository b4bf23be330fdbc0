//! Captures with rules, and the number of flows in which Suricata finds each rule.

use crate::reassembler::Flow;
use core::net::{IpAddr, SocketAddr};
use nearstate_inspect::{
    Action, Direction, Engine, Header, Match, Packet, RuleFile, RuleSet, Scratch, Variables,
};
use pcap_file::pcap::PcapReader;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const SYN: u8 = 2;
const ACK: u8 = 0x10;
/// The reassembler ignores a segment that lies further ahead.
const OFFSET_MAX: u32 = 16 << 20;

fn word(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn long(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Decodes a frame of Ethernet. Its direction is still to be found.
fn decode(frame: &[u8]) -> Option<Packet<'_>> {
    let at = (12..).step_by(4).find(|&at| !matches!(word(frame, at), Some(0x8100 | 0x88A8)))?;
    let (ip, mut header) = (frame.get(at + 2..)?, Header::default());
    let (addresses, body): ([IpAddr; 2], _) = match word(frame, at)? {
        0x0800 if word(ip, 6)? & 0x1FFF == 0 => {
            [header.ttl, header.protocol] = word(ip, 8)?.to_be_bytes();
            let address = |at| Some(long(ip, at)?.to_be_bytes().into());
            let body = ip.get(usize::from(ip[0] & 15) * 4..word(ip, 2)?.into())?;
            ([address(12)?, address(16)?], body)
        }
        0x86DD => {
            [header.protocol, header.ttl] = word(ip, 6)?.to_be_bytes();
            let address = |at: usize| Some((*ip.get(at..)?.first_chunk::<16>()?).into());
            ([address(8)?, address(24)?], ip.get(40..40 + usize::from(word(ip, 4)?))?)
        }
        _ => return None,
    };
    let (ports, length) = match header.protocol {
        6 => {
            (header.tcp_seq, header.tcp_flags) = (long(body, 4)?, *body.get(13)?);
            ([word(body, 0)?, word(body, 2)?], usize::from(body[12] >> 4) * 4)
        }
        17 => ([word(body, 0)?, word(body, 2)?], 8),
        1 | 58 => {
            header.icmp = *body.first_chunk()?;
            ([0; 2], 8)
        }
        _ => ([0; 2], 0),
    };
    let [source, destination] = [0, 1].map(|end| SocketAddr::new(addresses[end], ports[end]));
    Some(Packet::new(source, destination, header, Direction::ToServer, body.get(length..)?))
}

struct Connection {
    number: usize,
    client: SocketAddr,
    flow: Flow,
    /// The sequence number of each direction's first byte.
    starts: [Option<u32>; 2],
    has_sent: [bool; 2],
}

impl Connection {
    fn new(number: usize, first: &Packet<'_>) -> Self {
        let is_answer = first.header.tcp_flags & (SYN | ACK) == SYN | ACK;
        let client = if is_answer { first.destination } else { first.source };
        Self { number, client, flow: Flow::new(), starts: [None; 2], has_sent: [false; 2] }
    }

    /// Whether the packet opens another connection between the same ports.
    fn is_replaced_by(&self, packet: &Packet<'_>) -> bool {
        packet.header.tcp_flags & (SYN | ACK) == SYN
            && packet.source == self.client
            && self.starts[0] != Some(packet.header.tcp_seq.wrapping_add(1))
    }

    fn inspect(
        &mut self,
        engine: &Engine,
        scratch: &mut Scratch,
        mut packet: Packet<'_>,
    ) -> Vec<Match> {
        if packet.source != self.client {
            packet.direction = Direction::ToClient;
        }
        let (side, is_syn) = (packet.direction as usize, packet.header.tcp_flags & SYN != 0);
        self.has_sent[side] = true;
        packet.is_established = self.has_sent == [true; 2] && !is_syn;
        let first = packet.header.tcp_seq.wrapping_add(is_syn.into());
        if is_syn || (self.starts[side].is_none() && packet.header.protocol == 6) {
            self.starts[side] = Some(first);
        }
        let offset = self.starts[side].map(|start| first.wrapping_sub(start));
        let offset = offset.filter(|&offset| offset < OFFSET_MAX).map(|offset| offset as usize);
        self.flow.inspect(engine, scratch, &packet, offset)
    }
}

/// Returns for each rule the flows in which it alerts.
fn replay(engine: &Engine, capture: &Path, has_caches: bool) -> BTreeMap<u32, BTreeSet<usize>> {
    let mut reader = PcapReader::new(std::fs::File::open(capture).unwrap()).unwrap();
    let (mut scratch, mut count) = (engine.scratch(), 0);
    let mut connections = BTreeMap::<_, Connection>::new();
    let mut flows = BTreeMap::<_, BTreeSet<_>>::new();
    while let Some(frame) = reader.next_raw_packet() {
        let frame = frame.unwrap();
        let Some(packet) = decode(&frame.data) else { continue };
        count += 1;
        let mut ends = [packet.source, packet.destination];
        ends.sort();
        let new = || Connection::new(count, &packet);
        let connection = connections.entry((packet.header.protocol, ends)).or_insert_with(new);
        if connection.is_replaced_by(&packet) {
            *connection = new();
        }
        if !has_caches {
            connection.flow.forget_caches();
        }
        for found in connection.inspect(engine, &mut scratch, packet) {
            if found.rule.action != Action::Pass {
                flows.entry(found.rule.sid).or_default().insert(connection.number);
            }
        }
    }
    flows
}

#[test]
fn each_case_alerts_in_the_expected_flows() {
    let Some(cases) = nearstate_test_needs::capture("ids") else { return };
    let cases: Vec<_> = cases.read_dir().unwrap().map(|case| case.unwrap().path()).collect();
    assert!(!cases.is_empty());
    let mut wrong = Vec::new();
    for case in cases {
        let read = |name| std::fs::read_to_string(case.join(name)).unwrap();
        let expected: serde_json::Value = serde_json::from_str(&read("expected.json")).unwrap();
        let mut variables = Variables::default();
        for (name, value) in expected["vars"].as_object().into_iter().flatten() {
            variables.set(name, value.as_str().unwrap()).unwrap();
        }
        let rules = RuleSet::parse(&[RuleFile { name: "rules", text: &read("rules") }], &variables);
        let engine = Engine::new(rules.unwrap());
        assert_eq!(engine.skipped(), [], "{case:?}");
        let flows = replay(&engine, &case.join("input.pcap"), true);
        assert_eq!(flows, replay(&engine, &case.join("input.pcap"), false), "{case:?}");
        for (sid, count) in expected["flows"].as_object().unwrap() {
            let found = flows.get(&sid.parse().unwrap()).map_or(0, BTreeSet::len);
            if *count != found {
                wrong.push(format!("{case:?}: sid {sid} in {found} flows instead of {count}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
