//! A speaker against a peer that keeps two connections open, as FRR does.

use super::*;
use crate::bgp::{self, Kind, Notification};
use crate::speaker::BGP_PORT;
use crate::speaker::fuzzing::Script;
use crate::tcp::{ACK, Ends, Header, Outgoing, SYN, Segment};

const NOW: Instant = Instant(1);
/// The speaker's call, and that of the peer. The peer has the higher id, so its call is preferred.
const OUTBOUND: usize = 0;
const INBOUND: usize = 1;

/// The peer's end of a connection.
struct Line {
    ends: Ends,
    header: Header,
    heard: Vec<u8>,
}

struct Collision {
    speaker: Speaker,
    lines: [Line; 2],
}

fn keepalive() -> Vec<u8> {
    bgp::message(Kind::Keepalive, &[])
}

impl Collision {
    /// The speaker confirms its own call, and then gets an OPEN on the peer's.
    fn new() -> Self {
        let mut config = Script::config();
        config.peers[0].is_passive = false;
        let line = |own_port: u16, speaker_port: u16| Line {
            ends: Ends {
                local: (address(1), own_port).into(),
                remote: (address(0), speaker_port).into(),
            },
            header: Header { window: 9999, ..Header::default() },
            heard: Vec::new(),
        };
        let speaker = Speaker::new(config, FibWriter::new(), 1, NOW);
        let mut both = Self { speaker, lines: [line(BGP_PORT, 0), line(50_000, BGP_PORT)] };
        both.listen();
        for (at, flags) in [(OUTBOUND, SYN | ACK), (INBOUND, SYN)] {
            both.send_with(at, flags, &[]);
            both.send(at, &Script::open().to_message());
        }
        assert!(both.has_heard(OUTBOUND, &keepalive()) && !both.has_heard(INBOUND, &keepalive()));
        both
    }

    fn send_with(&mut self, at: usize, flags: u8, payload: &[u8]) {
        let Line { ends, header, .. } = &mut self.lines[at];
        let mut packet = Vec::new();
        Outgoing { ends: *ends, header: Header { flags, ..*header }, payload: payload.to_vec() }
            .write(None, &mut packet);
        header.sequence += payload.len() as u32 + u32::from(flags & SYN != 0);
        self.speaker.on_packet(NOW, LinkId(0), &packet);
        self.listen();
    }

    fn send(&mut self, at: usize, payload: &[u8]) {
        self.send_with(at, ACK, payload);
    }

    fn listen(&mut self) {
        self.speaker.poll(NOW);
        let mut packet = Vec::new();
        while self.speaker.poll_packet(NOW, &mut packet).is_some() {
            let Segment { ends, header, payload, .. } = Segment::parse(&packet).unwrap();
            let line = &mut self.lines[usize::from(ends.local.port() != BGP_PORT)];
            let length = payload.len() as u32 + u32::from(header.has(SYN));
            (line.ends, line.header.acknowledged) = (ends, header.sequence.wrapping_add(length));
            line.heard.extend(payload);
        }
    }

    fn has_heard(&self, at: usize, last: &[u8]) -> bool {
        self.lines[at].heard.ends_with(last)
    }

    fn is_established(&self) -> bool {
        self.speaker.peers(NOW)[0].state == "established"
    }
}

#[test]
fn a_session_that_the_peer_has_established_survives_a_late_collision() {
    let mut both = Collision::new();
    both.send(OUTBOUND, &keepalive());
    assert!(both.is_established());
    assert!(both.has_heard(INBOUND, &Notification::COLLISION.to_message()));
}

#[test]
fn the_preferred_connection_goes_on_once_the_peer_has_ended_the_other() {
    let mut both = Collision::new();
    both.send(OUTBOUND, &Notification::COLLISION.to_message());
    assert!(both.has_heard(INBOUND, &keepalive()));
    both.send(INBOUND, &keepalive());
    assert!(both.is_established());
}
