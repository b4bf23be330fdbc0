//! Short TCP connections through firewall, NAT and balancer, with deferred changes of their phase.
//!
//! The run ends after the short lifetime. Open connections must then have all their entries. Those
//! that have ended or never opened must have none, unless they met a fault.

use super::hosts::socket_address;
use super::{Fate, Hosts, Question, Script, Step, Verdict};
use crate::traffic::wires::Tenant;
use core::net::Ipv4Addr;
use nearstate_nf_node::packet::headers::tcp::{self, flags::*};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_nf_node::service::adoption::{AdoptionQuestion, OpenConnection};
use nearstate_nf_node::service::typed::About;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Entry, Key, Time};

const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);
const SERVICE: Endpoint = Endpoint::v4([203, 0, 113, 80], 80);
/// The address of a named pool.
const NAMED: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 9);
/// Behind a NAT for servers, one of so many talks brings its external port.
const ADOPTED_EVERY: usize = 6;
const TRANSITORY_S: u64 = 5;
/// The document with the check of handshakes.
const STRICT: usize = 3;
/// A late acknowledgement comes about when the pipe of the SYN settles the entry.
const LATE_MS: u64 = 240;
const LATE_SPREAD_MS: u64 = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    Client(u8),
    Server(u8),
    LateAck,
}

use Sent::{Client, LateAck, Server};

const OPEN: &[Sent] = &[Client(SYN), Server(SYN | ACK), Client(ACK)];
const CLOSE: &[Sent] = &[Server(FIN | ACK), Client(FIN | ACK), Server(ACK)];

/// The segments of a talk, and whether its connection stays open.
const COURSES: [(&[&[Sent]], bool); 7] = [
    (&[OPEN], true),
    (&[OPEN, CLOSE], false),
    (&[OPEN, CLOSE, OPEN], true),
    (&[OPEN, &[Client(SYN)]], true),
    (&[&[Client(SYN), Server(SYN | ACK), Server(SYN | ACK)]], false),
    (&[&[Client(SYN), Server(SYN | ACK), LateAck]], true),
    (&[&[Client(SYN), Server(RST | ACK)]], false),
];

/// Returns the host that gets the named pool by a document.
const fn selected_host(document: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, if document == 1 { 12 } else { 10 })
}

struct Talk {
    segments: Vec<Sent>,
    stays_open: bool,
    /// The client's side, and its packets as it sends them and as the server gets them.
    side: Side,
    sent: FlowTuple,
    received: Option<FlowTuple>,
    began: Option<Time>,
    is_done: bool,
    /// Whether a late copy of a segment may still end the connection, or open it again.
    has_copies: bool,
    is_undisturbed: bool,
    is_adopted: bool,
}

impl Talk {
    fn send(&mut self, hosts: &mut Hosts, step: Step) {
        let Some(&segment) = self.segments.get(step.number) else { return self.is_done = true };
        let (side, tuple, flags) = match (segment, self.received) {
            (Server(flags), Some(tuple)) => (self.side.opposite(), tuple.reversed(), flags),
            (Client(flags), _) => (self.side, self.sent, flags),
            _ => (self.side, self.sent, ACK),
        };
        let packet = PacketBuilder::tcp(tuple.source, tuple.destination).flags(flags);
        let pause_ms =
            if segment == LateAck { LATE_MS + hosts.dice.below(LATE_SPREAD_MS) } else { 0 };
        hosts.send_after(pause_ms, step, side, packet.seq(step.number as u32).build());
    }

    /// Whether a segment has left with the translation of its connection.
    fn is_translated(&mut self, number: usize, frame: &[u8]) -> bool {
        let Ok(parsed) = parse(frame) else { return false };
        match self.segments[number] {
            Server(_) => parsed.tuple == self.sent.reversed(),
            _ => *self.received.get_or_insert(parsed.tuple) == parsed.tuple,
        }
    }

    /// Whether the client has the named pool, although no document gives it to that client.
    fn has_foreign_address(&self) -> bool {
        let is_selected = |document| self.sent.source.ipv4() == Some(selected_host(document));
        let is_named = self.received.is_some_and(|flow| flow.source.ipv4() == Some(NAMED));
        is_named && !(0..=STRICT).any(is_selected)
    }

    /// Returns the number of entries that must name the client at the end, if that is certain.
    fn expected_entries(&self) -> Option<usize> {
        let may_be_closed = self.has_copies && self.segments.contains(&CLOSE[0]);
        match self.stays_open {
            _ if !self.is_done => None,
            true => (!may_be_closed).then_some(if self.side == Side::Inside { 2 } else { 4 }),
            // The NAT takes an adopted connection for open.
            false if self.is_adopted && !self.segments.contains(&CLOSE[0]) => None,
            false => (self.is_undisturbed && !self.has_copies).then_some(0),
        }
    }
}

#[derive(Default)]
pub(super) struct Short<const MAPS_CONNECTIONS: bool> {
    talks: Vec<Talk>,
}

impl<const MAPS_CONNECTIONS: bool> Script for Short<MAPS_CONNECTIONS> {
    fn documents(&self) -> Vec<String> {
        let mapping =
            if MAPS_CONNECTIONS { "address-and-port-dependent" } else { "endpoint-independent" };
        let document = |number: usize| {
            format!(
                "[chain]\nfunctions = ['firewall', 'nat', 'load-balancer']\n\
                 timeouts.tcp_transitory_s = {TRANSITORY_S}\n\
                 nat.addresses = ['198.19.0.0/30']\nnat.mapping = '{mapping}'\n\
                 nat.pool = [{{ name = 'a', addresses = ['{NAMED}'], \
                 match = ['out tcp from {}'] }}]\n\
                 firewall.check_handshake = {}\n\
                 firewall.rules = ['allow in tcp port 8080', 'deny out udp port 1{number}']\n\
                 [[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{SERVICE}'\n\
                 backends = [{{ endpoint = '10.0.1.1:8080' }}, {{ endpoint = '10.0.1.2:8080' }}]\n\
                 source_nat = ['10.9.9.1']\n",
                selected_host(number),
                number == STRICT
            )
        };
        (0..=STRICT).map(document).collect()
    }

    fn keeps_node(&self, talk: usize) -> bool {
        talk % 4 < 2
    }

    fn questions(&self, tenant: Tenant, talk: usize) -> Vec<Question> {
        let Some(&Talk { sent, received: Some(received), is_adopted: true, .. }) =
            self.talks.get(talk)
        else {
            return Vec::new();
        };
        let [inside, external, remote] =
            [sent.source, received.source, sent.destination].map(socket_address);
        let connection = OpenConnection { protocol: sent.protocol, inside, external, remote };
        let question = AdoptionQuestion::AdoptConnections(vec![connection]);
        let tenant = (tenant != Tenant::Default).then(|| tenant.id());
        vec![Question::of(&About { tenant, question })]
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        let (parts, stays_open) = COURSES[talk % COURSES.len()];
        let host = 10 + (talk % 16) as u8;
        let (side, client, destination) = match talk % 2 {
            0 => (Side::Inside, [10, 0, 0, host], SERVER),
            _ => (Side::Outside, [192, 0, 2, host], SERVICE),
        };
        let source = Endpoint::v4(client, 10_000 + talk as u16);
        let sent = FlowTuple { protocol: tcp::PROTOCOL, source, destination };
        let is_adopted = MAPS_CONNECTIONS && talk.is_multiple_of(ADOPTED_EVERY);
        // The NAT itself chooses no port below 1024.
        let external = Endpoint::v4([198, 19, 0, 1], 1 + (talk / ADOPTED_EVERY) as u16);
        self.talks.push(Talk {
            segments: parts.concat(),
            stays_open,
            side,
            sent,
            received: is_adopted.then_some(FlowTuple { source: external, ..sent }),
            is_adopted,
            began: None,
            is_done: false,
            has_copies: false,
            is_undisturbed: hosts.is_healthy,
        });
        self.talks[talk].send(hosts, Step { talk, number: 0 });
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let step = verdict.step;
        let talk = &mut self.talks[step.talk];
        talk.has_copies |= verdict.copies > 1;
        talk.is_undisturbed &= verdict.document != STRICT;
        let began = *talk.began.get_or_insert(verdict.sent_at);
        // A handshake may expire during a fault.
        if verdict.at >= began.plus_ms(TRANSITORY_S * 900) {
            return;
        }
        match &verdict.fate {
            Fate::Left(_, frame) if talk.is_translated(step.number, frame) => {
                talk.send(hosts, Step { number: step.number + 1, ..step });
            }
            // A late copy of the SYN has opened the closed connection again, with the check.
            Fate::Dropped("tcp-state") if talk.has_copies => {}
            _ => hosts.report(format!("a segment of {}: {verdict}", talk.sent)),
        }
    }

    fn rest_ms(&self) -> u64 {
        15_000
    }

    fn finish(&mut self, hosts: &mut Hosts, entries: &[(Key, Entry)]) {
        for (number, talk) in self.talks.iter().enumerate() {
            if talk.has_foreign_address() {
                hosts.report(format!("talk {number} ({}) has got {NAMED}", talk.sent));
            }
            let ends = entries.iter().map(|(key, _)| <[Endpoint; 2]>::from(key.ends()));
            let found = ends.filter(|ends| ends.contains(&talk.sent.source)).count();
            if let Some(expected) = talk.expected_entries().filter(|expected| *expected != found) {
                let flow = talk.sent;
                hosts.report(format!("talk {number} ({flow}) has {found} entries, not {expected}"));
            }
        }
    }
}
