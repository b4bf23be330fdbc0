//! Two services with the PROXY protocol: one retries at a backend that refuses, one has affinity.

use super::{Fate, Hosts, Script, Step, Verdict};
use nearstate_nf_node::packet::headers::tcp::{self, TcpSegment, flags::*};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Address, Endpoint};
use std::collections::BTreeMap;

const RETRYING: Endpoint = Endpoint::v4([203, 0, 113, 80], 80);
const STICKY: Endpoint = Endpoint::v4([203, 0, 113, 80], 81);
const REFUSING: Endpoint = Endpoint::v4([10, 0, 1, 1], 80);
/// The sequence number of each client's first byte.
const FIRST: u32 = 1000;
const REQUEST: &[u8] = b"request";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    Syn,
    Refusal,
    Answer,
    Ack,
    HeaderAck,
    Request,
}

struct Talk {
    flow: FlowTuple,
    /// The flow as its backend has seen the last SYN.
    seen: FlowTuple,
    last: Sent,
    /// Whether a late copy of a segment may still change the connection.
    has_copies: bool,
}

impl Talk {
    fn header(&self) -> Vec<u8> {
        let FlowTuple { source: from, destination: to, .. } = self.flow;
        format!("PROXY TCP4 {} {} {} {}\r\n", from.ip(), to.ip(), from.port, to.port).into_bytes()
    }

    fn header_start(&self) -> u32 {
        FIRST - self.header().len() as u32
    }

    fn send(&mut self, hosts: &mut Hosts, step: Step, sent: Sent) {
        self.last = sent;
        let client = PacketBuilder::tcp(self.flow.source, self.flow.destination).flags(ACK);
        let backend = PacketBuilder::tcp(self.seen.destination, self.seen.source);
        let backend = backend.seq(0).ack(self.header_start());
        let (side, packet) = match sent {
            Sent::Syn => (Side::Outside, client.flags(SYN).seq(FIRST - 1)),
            Sent::Refusal => (Side::Inside, backend.flags(RST | ACK)),
            Sent::Answer => (Side::Inside, backend.flags(SYN | ACK)),
            Sent::Ack => (Side::Outside, client.seq(FIRST)),
            Sent::HeaderAck => (Side::Inside, backend.flags(ACK).seq(1).ack(FIRST)),
            Sent::Request => (Side::Outside, client.seq(FIRST).payload(REQUEST)),
        };
        hosts.send(step, side, packet.build());
    }

    /// Whether the last segment has left with the right endpoints, numbers and bytes.
    fn is_right(&mut self, frame: &[u8]) -> bool {
        let Ok(parsed) = parse(frame) else { return false };
        let tcp = TcpSegment::new_unchecked(&frame[parsed.transport_at.into()..parsed.end.into()]);
        let start = self.header_start();
        let has = |at, bytes: &[u8]| {
            parsed.tuple == self.seen && tcp.sequence() == at && tcp.payload() == bytes
        };
        match self.last {
            Sent::Syn => {
                self.seen = parsed.tuple;
                tcp.sequence() + 1 == start && self.seen.source != self.flow.source
            }
            Sent::Refusal => false,
            Sent::Answer | Sent::HeaderAck => {
                parsed.tuple == self.flow.reversed() && tcp.acknowledgement() == FIRST
            }
            Sent::Ack => has(start, &self.header()),
            Sent::Request => {
                let repeated = [&self.header(), REQUEST].concat();
                has(FIRST, REQUEST) || self.has_copies && has(start, &repeated)
            }
        }
    }

    fn next(&self) -> Option<Sent> {
        match self.last {
            Sent::Syn if self.seen.destination == REFUSING => Some(Sent::Refusal),
            Sent::Syn => Some(Sent::Answer),
            Sent::Refusal => Some(Sent::Syn),
            Sent::Answer => Some(Sent::Ack),
            Sent::Ack => Some(Sent::HeaderAck),
            Sent::HeaderAck => Some(Sent::Request),
            Sent::Request => None,
        }
    }
}

#[derive(Default)]
pub(super) struct Proxied {
    talks: Vec<Talk>,
    /// The backend of each client of the service with affinity.
    backends: BTreeMap<Address, Endpoint>,
}

fn document(method: &str) -> String {
    let services = [(RETRYING, "retries = 10"), (STICKY, "affinity_s = 600")].map(|(at, key)| {
        let port = at.port;
        format!(
            "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{at}'\n{key}\n\
             method = '{method}'\nsource_nat = '10.9.9.1'\nproxy_protocol = 1\nslow_start_s = 2\n\
             backends = [{{ endpoint = '10.0.1.1:{port}' }}, {{ endpoint = '10.0.1.2:{port}' }}]\n"
        )
    });
    let head = "[chain]\nfunctions = ['load-balancer']\n[chain.load_balancer]\ntable_size = 1009";
    format!("{head}\n{}", services.concat())
}

impl Script for Proxied {
    fn documents(&self) -> Vec<String> {
        ["hash", "round-robin"].map(document).into()
    }

    fn begin(&mut self, hosts: &mut Hosts, talk: usize) {
        // Talks in a row have one client, so that they race for its affinity during a fault.
        let source = Endpoint::v4([192, 0, 2, 1 + (talk / 8 % 200) as u8], 2000 + talk as u16);
        let destination = [RETRYING, STICKY][talk % 2];
        let flow = FlowTuple { protocol: tcp::PROTOCOL, source, destination };
        self.talks.push(Talk { flow, seen: flow, last: Sent::Syn, has_copies: false });
        self.talks[talk].send(hosts, Step { talk, number: 0 }, Sent::Syn);
    }

    fn on_verdict(&mut self, hosts: &mut Hosts, verdict: &Verdict) {
        let talk = &mut self.talks[verdict.step.talk];
        talk.has_copies |= verdict.copies > 1;
        // Each copy of a SYN is a retry, until a backend's answer has passed.
        let may_have_moved = talk.has_copies && talk.flow.destination == RETRYING;
        let is_right = match (&verdict.fate, talk.last) {
            (Fate::Dropped("backend-refused"), Sent::Refusal) => true,
            (_, Sent::Refusal) | (Fate::Dropped("no-state"), Sent::Answer) if may_have_moved => {
                return;
            }
            (Fate::Left(_, frame), _) => talk.is_right(frame),
            _ => false,
        };
        let backend = talk.seen.destination;
        let sticks = talk.flow.destination != STICKY
            || *self.backends.entry(talk.flow.source.address).or_insert(backend) == backend;
        if !is_right || !sticks {
            return hosts
                .report(format!("{:?} of {} at {backend}: {verdict}", talk.last, talk.flow));
        }
        if let Some(next) = talk.next() {
            talk.send(hosts, Step { number: verdict.step.number + 1, ..verdict.step }, next);
        }
    }
}
