//! The bad inputs of docs/bad-inputs.md, by their numbers. Each is a frame that is sent through a
//! pipe with existing flows.
//!
//! The tests check how the frame ends and which counters change. They check that no state is
//! created or changed, and that nothing leaves except the packet itself, on the other side and not
//! longer than before. After each table they check that the existing flows still work.

mod kernel;
mod network;
mod other;
mod state;
mod tcp;

use super::nat::{Ends, NOW, pipe_of, send};
use crate::counters::{CounterSnapshot, Event};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::tcp::flags::{ACK, SYN};
use crate::packet::{PacketBuilder, parse};
use crate::pipe::Pipe;
use crate::state::baseline::Baseline;
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Endpoint, Machine as _};
use std::collections::BTreeSet;

const IN: Side = Side::Outside;
const OUT: Side = Side::Inside;

/// Offsets of the headers in IPv4 frames without options.
const IP: usize = 14;
const L4: usize = 34;

/// A NAT; a firewall and a NAT; a NAT that accepts packets only from contacted endpoints; a NAT
/// with a list of inside prefixes.
const NAT: &str = "functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]";
const FIREWALL: &str =
    "functions = [\"firewall\", \"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]";
const STRICT: &str = "functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]\n\
                      filtering = \"address-and-port-dependent\"";
const GUARDED: &str = "functions = [\"nat\"]\ninside = [\"10.0.0.0/8\", \"2001:db8::/32\"]\n\
                       [nat]\naddresses = [\"198.19.0.0/28\"]\n[[nat.static]]\n\
                       external = \"203.0.113.9\"\ninside = \"10.0.0.9\"";

const HOST: Endpoint = Endpoint::v4([10, 0, 0, 1], 1000);
const PING: Endpoint = Endpoint::v4([10, 0, 0, 1], 77);
const WEB: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);
const NTP: Endpoint = Endpoint::v4([192, 0, 2, 2], 123);
/// An endpoint that has no flows.
const STRANGER: Endpoint = Endpoint::v4([198, 51, 100, 9], 443);
/// An unused endpoint of the pool: ports below 1024 are never allocated.
const UNUSED: Endpoint = Endpoint::v4([198, 19, 0, 5], 100);
const ROUTER: Endpoint = Endpoint::v4([203, 0, 113, 1], 0);

/// The result for a bad input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The packet is dropped, and this reason is counted.
    Drop(DropReason),
    /// The packet passes and changes nothing.
    Pass,
}
use End::{Drop, Pass};

/// A bad input: its number, its defect, the side that it comes in on, the frame and the result.
type Row = (u8, &'static str, Side, Vec<u8>, End);

/// A pipe with three flows of one host: a TCP connection to `WEB`, a UDP flow to `NTP` and a ping.
/// Also has their external endpoints.
struct Rig {
    pipe: Pipe<Baseline>,
    tcp: Endpoint,
    udp: Endpoint,
    echo: Endpoint,
}

/// The state that a bad input must not change.
type StateSummary = (u32, u64, u64);

impl Rig {
    fn new(chain: &str) -> Self {
        let mut pipe = pipe_of(chain, 64);
        let mut leaves = |frame: Vec<u8>| {
            let ends = send(&mut pipe, &[(OUT, frame)]);
            ends.left.first().expect("the flow opens").2.tuple.source
        };
        let tcp = leaves(PacketBuilder::tcp(HOST, WEB).flags(SYN).seq(999).build());
        let udp = leaves(PacketBuilder::udp(HOST, NTP).payload(b"asks").build());
        let echo = leaves(PacketBuilder::echo_request(PING, WEB).build());
        let mut rig = Self { pipe, tcp, udp, echo };
        let answer = PacketBuilder::tcp(WEB, tcp).flags(SYN | ACK).seq(4999).ack(1000);
        assert_eq!(rig.send(IN, answer.build()).left.len(), 1);
        assert_eq!(rig.send(OUT, rig.segment(OUT).build()).left.len(), 1);
        rig.check_flows();
        rig
    }

    fn send(&mut self, side: Side, frame: Vec<u8>) -> Ends {
        send(&mut self.pipe, &[(side, frame)])
    }

    /// Returns the next segment of the connection from one side.
    fn segment(&self, side: Side) -> PacketBuilder {
        match side {
            OUT => PacketBuilder::tcp(HOST, WEB).seq(1000).ack(5000),
            IN => PacketBuilder::tcp(WEB, self.tcp).seq(5000).ack(1000),
        }
    }

    /// Returns another question, or its answer.
    fn datagram(&self, side: Side) -> PacketBuilder {
        match side {
            OUT => PacketBuilder::udp(HOST, NTP).payload(b"asks again"),
            IN => PacketBuilder::udp(NTP, self.udp).payload(b"answers"),
        }
    }

    fn counts(&self) -> CounterSnapshot {
        self.pipe.counters().snapshot()
    }

    /// Returns the number of entries, the number of ports in use, and a hash of all hard state.
    fn state_summary(&mut self) -> StateSummary {
        let machine = self.pipe.access_mut().machine();
        let live = machine.pool_check().expect("every port has one entry").live;
        (machine.table_stats().entries, live, machine.state_hash())
    }

    /// Checks that the flows of the host still work both ways with the same endpoints.
    fn check_flows(&mut self) {
        let tcp = self.tcp;
        let udp = self.udp;
        let echo = self.echo;
        let question = PacketBuilder::echo_request(PING, WEB).build();
        let out = [self.segment(OUT).build(), self.datagram(OUT).build(), question];
        for (frame, external) in out.into_iter().zip([tcp, udp, echo]) {
            let ends = self.send(OUT, frame);
            assert_eq!(ends.left.first().map(|left| left.2.tuple.source), Some(external));
        }
        let reply = PacketBuilder::echo_reply(Endpoint { port: echo.port, ..WEB }, echo).build();
        let back = [self.segment(IN).build(), self.datagram(IN).build(), reply];
        for (frame, inside) in back.into_iter().zip([HOST, HOST, PING]) {
            let ends = self.send(IN, frame);
            assert_eq!(ends.left.first().map(|left| left.2.tuple.destination), Some(inside));
        }
    }

    /// Sends and checks all rows one by one. Returns their numbers.
    fn check(&mut self, rows: &[Row]) -> BTreeSet<u8> {
        for (number, what, side, frame, end) in rows {
            let place = format!("bad input {number}, {what}, {side:?}");
            let state_summary = self.state_summary();
            let counts = self.counts();
            let ends = self.send(*side, frame.clone());
            let now = self.counts();
            assert_eq!(self.state_summary(), state_summary, "{place}: state has changed");
            let moved = |event| now.event(event) - counts.event(event);
            assert_eq!(moved(Event::PacketsIn), 1, "{place}");
            assert_eq!(moved(Event::Commits), 0, "{place}");
            assert_eq!(self.pipe.parked(), 0, "{place}");
            match end {
                Drop(reason) => {
                    assert_eq!(ends.dropped, [(0, *reason)], "{place}");
                    assert!(ends.left.is_empty(), "{place}: a packet left");
                    assert_eq!(now.drops(*reason) - counts.drops(*reason), 1, "{place}");
                    assert_eq!(now.drops_total() - counts.drops_total(), 1, "{place}");
                    assert_eq!(moved(Event::PacketsOut), 0, "{place}");
                }
                Pass => {
                    assert!(ends.dropped.is_empty(), "{place}: {:?}", ends.dropped);
                    assert_eq!(moved(Event::PacketsOut), 1, "{place}");
                    let [(_, left_on, _)] = ends.left[..] else {
                        panic!("{place}: one packet leaves")
                    };
                    assert_eq!(left_on, side.opposite(), "{place}: not an answer");
                    assert!(ends.frames[0].len() <= frame.len(), "{place}: the packet is longer");
                }
            }
        }
        self.check_flows();
        rows.iter().map(|row| row.0).collect()
    }
}

/// A chain, and the rows for it.
type Table<'a> = (&'a str, fn(&Rig) -> Vec<Row>);

/// Checks the tables of several chains, and that they contain exactly these numbers.
fn check(numbers: impl IntoIterator<Item = u8>, tables: &[Table<'_>]) {
    let mut found = BTreeSet::new();
    for (chain, table) in tables {
        let mut rig = Rig::new(chain);
        let rows = table(&rig);
        found.extend(rig.check(&rows));
    }
    assert_eq!(found, numbers.into_iter().collect());
}

/// Returns a frame with changed bytes, without an update of its checksums.
fn edited(mut frame: Vec<u8>, edits: &[(usize, u8)]) -> Vec<u8> {
    for (at, value) in edits {
        frame[*at] = *value;
    }
    frame
}

/// Does the same and corrects the checksum of the IPv4 header.
fn header_edited(frame: Vec<u8>, edits: &[(usize, u8)]) -> Vec<u8> {
    let mut frame = edited(frame, edits);
    Ipv4Packet::new_unchecked(&mut frame[IP..]).fill_checksum();
    frame
}
