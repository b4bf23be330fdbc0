//! A speaker against a peer that keeps two connections open, as FRR does.

use super::*;
use crate::bgp::{self, Kind, Notification};
use crate::speaker::BGP_PORT;
use crate::speaker::fuzzing::Script;
use crate::tcp::{ACK, Ends, Header, Outgoing, SYN, Segment};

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
    now: Instant,
}

fn keepalive() -> Vec<u8> {
    bgp::message(Kind::Keepalive, &[])
}

impl Collision {
    /// No side has called yet. The speaker wants to do so at its first turn.
    fn before_calls() -> Self {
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
        let now = Instant(1);
        let speaker = Speaker::new(config, FibWriter::new(), 1, now);
        Self { speaker, lines: [line(BGP_PORT, 0), line(50_000, BGP_PORT)], now }
    }

    /// The speaker confirms its own call, and then gets an OPEN on the peer's.
    fn new() -> Self {
        let mut both = Self::before_calls();
        both.listen();
        both.wait(Duration::from_secs(1));
        both.send_with(INBOUND, SYN, &[]);
        both.send_with(OUTBOUND, SYN | ACK, &[]);
        [OUTBOUND, INBOUND].into_iter().for_each(|at| both.send(at, &Script::open().to_message()));
        assert!(both.has_heard(OUTBOUND, &keepalive()) && !both.has_heard(INBOUND, &keepalive()));
        both
    }

    fn send_with(&mut self, at: usize, flags: u8, payload: &[u8]) {
        let Line { ends, header, .. } = &mut self.lines[at];
        let mut packet = Vec::new();
        Outgoing { ends: *ends, header: Header { flags, ..*header }, payload: payload.to_vec() }
            .write(None, &mut packet);
        header.sequence += payload.len() as u32 + u32::from(flags & SYN != 0);
        self.speaker.on_packet(self.now, LinkId(0), &packet);
        self.listen();
    }

    fn send(&mut self, at: usize, payload: &[u8]) {
        self.send_with(at, ACK, payload);
    }

    fn listen(&mut self) {
        self.speaker.poll(self.now);
        let mut packet = Vec::new();
        while self.speaker.poll_packet(self.now, &mut packet).is_some() {
            let Segment { ends, header, payload, .. } = Segment::parse(&packet).unwrap();
            let line = &mut self.lines[usize::from(ends.local.port() != BGP_PORT)];
            let length = payload.len() as u32 + u32::from(header.has(SYN));
            (line.ends, line.header.acknowledged) = (ends, header.sequence.wrapping_add(length));
            line.heard.extend(payload);
        }
    }

    fn wait(&mut self, time: Duration) {
        self.now = self.now + time;
        self.listen();
    }

    /// Whether the speaker has sent a SYN on this connection.
    fn has_syn(&self, at: usize) -> bool {
        self.lines[at].header.acknowledged != 0
    }

    fn has_heard(&self, at: usize, last: &[u8]) -> bool {
        self.lines[at].heard.ends_with(last)
    }

    fn is_established(&self) -> bool {
        self.speaker.peers(self.now)[0].state == "established"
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

#[test]
fn a_call_of_the_peer_gets_no_answer_while_the_own_one_becomes_a_session() {
    let mut both = Collision::before_calls();
    both.listen();
    let open = Script::open().to_message();
    for (flags, payload) in [(SYN | ACK, &[][..]), (ACK, &open), (ACK, &keepalive())] {
        both.send_with(INBOUND, SYN, &[]);
        both.send_with(OUTBOUND, flags, payload);
        both.wait(Duration::from_millis(500));
    }
    both.send_with(INBOUND, SYN, &[]);
    assert!(both.is_established() && !both.has_syn(INBOUND));
    both.wait(Duration::from_secs(4));
    both.send_with(INBOUND, SYN, &[]);
    assert!(both.has_syn(INBOUND), "a peer that has restarted must get through");
}

#[test]
fn the_speaker_calls_only_if_a_call_of_the_peer_does_not_go_on() {
    for (has_handshake, patience_ms) in [(false, 200), (true, 4000)] {
        let mut both = Collision::before_calls();
        both.send_with(INBOUND, SYN, &[]);
        if has_handshake {
            both.send(INBOUND, &[]);
        }
        both.wait(Duration::from_millis(patience_ms - 1));
        assert!(both.has_syn(INBOUND) && !both.has_syn(OUTBOUND));
        both.wait(Duration::from_millis(1));
        assert!(both.has_syn(OUTBOUND));
    }
}
