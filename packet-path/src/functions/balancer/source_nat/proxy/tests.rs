//! A client and a backend with TCP's numbers, and a random node for each segment.

use super::GAP;
use crate::extension::{Fate, TestCluster};
use crate::functions::branches::hosts::{Hosts, TCP, Traffic, arrival, settings};
use crate::packet::headers::tcp::TcpSegment;
use crate::packet::headers::tcp::flags::{ACK, RST, SYN};
use crate::packet::{PacketBuilder, parse};
use crate::tail::TailSize;
use std::collections::BTreeMap;

const CHAINS: [&str; 3] = ["load-balancer", "load-balancer firewall", "firewall nat load-balancer"];
/// The client's first number. The gap lies across the end of TCP's numbers.
const FIRST: u32 = 9;
const LINE: &[u8] = b"PROXY TCP4 192.0.2.1 203.0.113.80 4000 80\r\n";

struct Talk {
    hosts: Hosts,
    way: Traffic,
    seen: Traffic,
    /// The number of the first byte that the backend expects.
    start: u32,
    /// The bytes that it has, by their offsets.
    received: BTreeMap<u32, u8>,
}

impl Talk {
    /// Sends a SYN with data.
    fn begin(functions: &str, version: u8, client: &str) -> Self {
        let [service, backend, source] = match client.starts_with('[') {
            true => ["[2001:db8::80]:80", "[fd00::2]:80", "fd00::1"],
            false => ["203.0.113.80:80", "10.0.1.1:80", "10.0.0.1"],
        };
        let table = format!(
            "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{service}'\n\
             backends = [{{ endpoint = '{backend}' }}]\nsource_nat = '{source}'\n\
             proxy_protocol = {version}\n"
        );
        let mut hosts = Hosts::new(&settings(functions, &table));
        let way = Traffic::new(TCP, client, service);
        let syn = way.packet(SYN).seq(FIRST).payload(b"early").build();
        let fate = hosts.cluster.send(0, way.side, &syn);
        let syn = segment(&fate).unwrap();
        assert_eq!(syn.payload(), b"");
        let start = syn.sequence().wrapping_add(1);
        Self { hosts, way, seen: arrival(&fate).unwrap(), start, received: BTreeMap::new() }
    }

    fn stream(&self) -> Vec<u8> {
        (0..).map_while(|at| self.received.get(&at).copied()).collect()
    }

    /// Returns how many bytes the backend's segment acknowledges to the client.
    fn answer(&mut self, flags: u8) -> Option<u32> {
        let next = self.start.wrapping_add(self.stream().len() as u32);
        let next = if flags & SYN == 0 { next } else { self.start };
        let packet = self.seen.reversed().packet(flags).seq((flags == ACK).into()).ack(next);
        let node = self.hosts.roll(TestCluster::NODES);
        let fate = self.hosts.cluster.send(node, self.seen.side, &packet.build());
        Some(segment(&fate)?.acknowledgement().checked_sub(FIRST + 1).unwrap())
    }

    fn send(&mut self, offset: i32, data: &[u8], arrives: bool) {
        let number = (FIRST + 1).wrapping_add_signed(offset);
        let packet = self.way.packet(ACK).seq(number).ack(1).payload(data).build();
        let node = self.hosts.roll(TestCluster::NODES);
        let fate = self.hosts.cluster.send(node, self.way.side, &packet);
        let Some(tcp) = segment(&fate).filter(|_| arrives) else { return };
        for (at, byte) in (tcp.sequence().wrapping_sub(self.start)..).zip(tcp.payload()) {
            assert_eq!(self.received.entry(at).or_insert(*byte), byte, "copies differ at {at}");
        }
    }
}

fn segment(fate: &Fate) -> Option<TcpSegment<&[u8]>> {
    let Fate::Left(_, frame) = fate else { return None };
    let parsed = parse(frame).unwrap();
    TcpSegment::new_checked(&frame[parsed.transport_at.into()..parsed.end.into()]).ok()
}

#[test]
fn a_backend_that_speaks_first_gets_its_header_and_the_flow_is_cached() {
    let binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\xcb\0\x71\x50\x0f\xa0\0\x50";
    for functions in CHAINS {
        for (version, client, header) in [
            (1, "192.0.2.1:4000", LINE),
            (2, "192.0.2.1:4000", binary),
            (1, "[2001:db8:7::1]:4000", b"PROXY TCP6 2001:db8:7::1 2001:db8::80 4000 80\r\n"),
        ] {
            let mut talk = Talk::begin(functions, version, client);
            assert_eq!(talk.answer(SYN | ACK), Some(0));
            talk.send(0, b"", true);
            assert_eq!(talk.stream(), header);
            assert_eq!(talk.answer(ACK), Some(0));
            assert_eq!(talk.hosts.cluster.entries(GAP.kind), []);
            talk.hosts.assert_cached(talk.way, talk.seen);
        }
    }
}

#[test]
fn a_backend_gets_the_header_once_whatever_is_lost() {
    let data = Vec::from_iter((0..3000).map(|at| (at % 251) as u8));
    for seed in 0..30 {
        let mut talk = Talk::begin(CHAINS[seed % 3], 1, "192.0.2.1:4000");
        (0..seed * 50).for_each(|_| _ = talk.hosts.roll(2));
        let mut acknowledged = talk.answer(SYN | ACK).unwrap() as usize;
        let size = [300, 1400][seed % 2];
        for _ in 0..400 {
            match talk.hosts.roll(12) {
                0 if acknowledged == 0 => talk.hosts.cluster.kill(seed % TestCluster::NODES),
                1 if acknowledged == 0 => assert!(talk.answer(SYN | ACK) <= Some(0)),
                0..6 => acknowledged = talk.answer(ACK).map_or(acknowledged, |it| it as usize),
                roll => {
                    let at = (acknowledged + roll % 2 * size).min(data.len());
                    talk.send(at as i32, &data[at..(at + size).min(data.len())], roll > 7);
                }
            }
        }
        assert_eq!(talk.stream(), [LINE, &data].concat(), "seed {seed}");
        assert_eq!(acknowledged, data.len());
    }
}

#[test]
fn a_client_cannot_write_into_the_gap_also_after_a_pause_or_by_a_long_frame() {
    let mut talk = Talk::begin(CHAINS[0], 1, "192.0.2.1:4000");
    let before = -(LINE.len() as i32);
    // These segments fill the flow caches.
    (0..20).for_each(|_| talk.send(0, b"", false));
    talk.answer(SYN | ACK);
    talk.send(5, b"", true);
    talk.hosts.cluster.advance_ms(600_000);
    talk.hosts.cluster.set_tail_payload(&[b'x'; 100], 100);
    talk.send(before, &[b'x'; 100], true);
    talk.hosts.cluster.set_tail(TailSize::NONE);
    (0..20).for_each(|_| talk.send(before, &[b'x'; 100], true));
    assert_eq!(talk.stream(), LINE);
    talk.hosts.cluster.advance_ms(9_000_000);
    assert_eq!(talk.hosts.cluster.entries(GAP.kind), []);
}

#[test]
fn a_refusal_reaches_the_client_with_its_own_number() {
    let mut talk = Talk::begin(CHAINS[2], 2, "192.0.2.1:4000");
    let syn = talk.seen.packet(SYN).seq(talk.start.wrapping_sub(1)).build();
    let error = PacketBuilder::icmp_error(talk.seen.tuple.destination, (3, 3), &syn).build();
    let Fate::Left(_, frame) = talk.hosts.cluster.send(1, talk.seen.side, &error) else { panic!() };
    let quoted_at = usize::from(parse(&frame).unwrap().transport_at) + 8 + 20;
    assert_eq!(frame[quoted_at + 4..][..4], FIRST.to_be_bytes());
    assert_eq!(talk.answer(RST | ACK), Some(0));
}

#[test]
fn the_gap_of_a_late_answer_ends_with_the_next_segment_of_the_backend() {
    let mut talk = Talk::begin(CHAINS[0], 1, "192.0.2.1:4000");
    talk.answer(SYN | ACK);
    talk.send(0, b"", true);
    for _ in 0..10 {
        (0..20).for_each(|_| _ = talk.answer(ACK));
        assert_eq!([SYN | ACK, ACK].map(|flags| talk.answer(flags)), [Some(0); 2]);
        assert_eq!(talk.hosts.cluster.entries(GAP.kind), []);
    }
}

#[test]
fn the_header_of_a_client_inside_names_the_address_of_the_service() {
    let mut talk = Talk::begin(CHAINS[2], 1, "10.0.0.7:4000");
    assert_eq!(talk.answer(SYN | ACK), Some(0));
    talk.send(0, b"text", true);
    let stream = String::from_utf8(talk.stream()).unwrap();
    assert!(
        stream.starts_with("PROXY TCP4 203.0.113.80 ") && stream.ends_with("\ntext"),
        "{stream}"
    );
    assert_eq!(talk.answer(ACK), Some(4));
}
