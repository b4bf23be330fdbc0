//! Finds the sequence numbers at which the streams of a connection begin.
//!
//! A sender can make a segment end before its receiver, for example by a low TTL. So no segment of
//! one end alone may move a stream that has begun: a new SYN counts once the other end answers it.

use super::connection::{Connection, Phase, Reopening, Summary};
use super::reader::StoredState;
use super::segment::Segment;
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use nearstate_inspect::Direction;
use nearstate_placement::FlowTuple;
use nearstate_store::splitmix::mix;

/// What a segment is to its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It belongs to the streams.
    Belongs,
    /// It begins another connection under the same ports.
    Restarts,
    /// It is no part of the streams, so it may pass only without data.
    Apart,
    /// It contradicts the handshake.
    Contradicts,
}

pub(super) const fn opposite(direction: Direction) -> Direction {
    match direction {
        Direction::ToServer => Direction::ToClient,
        Direction::ToClient => Direction::ToServer,
    }
}

/// Guesses whether a segment in the middle of a connection comes from the server.
fn seems_to_answer(segment: &Segment<'_>) -> bool {
    // Servers have the lowest ports, and clients the highest. Between them, ports tell nothing.
    let rank = |port: u16| u8::from(port >= 1024) + u8::from(port >= 32_768);
    let FlowTuple { source, destination, .. } = segment.tuple;
    segment.payload.starts_with(b"HTTP/") || rank(source.port) < rank(destination.port)
}

/// Returns a flow as its client sends it, from the first packet that the function sees.
fn as_of_client(first: &Segment<'_>) -> FlowTuple {
    let is_answer = match first.has(SYN) {
        true => first.has(ACK),
        false => first.is_tcp() && seems_to_answer(first),
    };
    if is_answer { first.tuple.reversed() } else { first.tuple }
}

impl<S: StoredState> Connection<S> {
    /// Creates the flow of a packet, which it has not taken yet.
    pub(super) fn begun_by(first: &Segment<'_>) -> Self {
        let FlowTuple { protocol, source, destination } = as_of_client(first);
        let number = match (first.has(SYN), first.has(ACK)) {
            (true, true) => first.header.tcp_ack,
            (true, false) => first.first_number(),
            (false, _) => 0,
        };
        let ports = u64::from(source.port) << 16 | u64::from(destination.port);
        let words = [source.address.words(), destination.address.words()];
        let start = mix(u64::from(number) << 32 | ports) ^ u64::from(protocol);
        let flow_id = words.as_flattened().iter().fold(start, |id, word| mix(id ^ word)) >> 16;
        let summary =
            Summary { is_client_high: source > destination, flow_id, ..Summary::default() };
        Self { summary, ..Self::default() }
    }

    /// Whether a packet follows the handshake. As in Suricata, its bare third segment does not.
    pub(super) fn is_established_at(&self, segment: &Segment<'_>) -> bool {
        let Summary { has_spoken: [client, server], .. } = self.summary;
        if !segment.is_tcp() {
            return client && server;
        }
        let halves = &self.record.halves;
        let is_open =
            halves.iter().all(|it| it.base.is_some()) && (client || !segment.payload.is_empty());
        !segment.has(SYN) && (is_open || halves.iter().any(|it| it.is_midstream))
    }

    /// Takes the flags and numbers of a TCP segment. A passive function believes every SYN.
    pub(super) fn shake_hands(&mut self, segment: &Segment<'_>, is_passive: bool) -> Standing {
        let direction = self.summary.direction_of(&segment.tuple);
        match (segment.has(SYN), segment.has(ACK)) {
            (true, false) => self.on_syn(direction, segment.first_number(), is_passive),
            (true, true) => self.on_syn_ack(direction, segment, is_passive),
            (false, _) if self.summary.phase != Phase::Followed => Standing::Apart,
            (false, _) => self.on_other(direction, segment, is_passive),
        }
    }

    fn on_syn(&mut self, direction: Direction, base: u32, is_passive: bool) -> Standing {
        let own = &mut self.record.halves[direction as usize];
        if self.summary.phase == Phase::Followed && *own.base.get_or_insert(base) == base {
            return Standing::Belongs;
        }
        self.summary.reopening = Some(Reopening { direction, base });
        if is_passive { Standing::Restarts } else { Standing::Apart }
    }

    fn on_syn_ack(
        &mut self,
        direction: Direction,
        segment: &Segment<'_>,
        is_passive: bool,
    ) -> Standing {
        let base = segment.first_number();
        let ack = segment.header.tcp_ack;
        let answered = Reopening { direction: opposite(direction), base: ack };
        if self.summary.reopening == Some(answered) {
            return Standing::Restarts;
        }
        if self.summary.phase != Phase::Followed {
            return Standing::Apart;
        }
        let [a, b] = &mut self.record.halves;
        let (own, peer) = if direction == Direction::ToServer { (a, b) } else { (b, a) };
        peer.base.get_or_insert(ack);
        // After several SYNs, the data of the first one may belong to none that has arrived.
        let data_bytes = if self.summary.reopening.is_some() { 0 } else { peer.high() as i64 };
        let fits = peer.offset_of(ack).is_some_and(|at| (0..=data_bytes).contains(&at));
        if !fits {
            let is_empty = own.high() == 0 && peer.high() == 0;
            return if is_passive && is_empty { Standing::Restarts } else { Standing::Contradicts };
        }
        if *own.base.get_or_insert(base) == base {
            return if own.is_ambiguous { Standing::Apart } else { Standing::Belongs };
        }
        if own.high() > 0 {
            return Standing::Contradicts;
        }
        // With SYN cookies, a server answers a repeated SYN with another number.
        own.is_ambiguous = true;
        Standing::Apart
    }

    fn on_other(
        &mut self,
        direction: Direction,
        segment: &Segment<'_>,
        is_passive: bool,
    ) -> Standing {
        let [a, b] = &mut self.record.halves;
        let (own, peer) = if direction == Direction::ToServer { (a, b) } else { (b, a) };
        if segment.has(ACK) && !segment.has(RST) && core::mem::take(&mut peer.is_ambiguous) {
            peer.base = Some(segment.header.tcp_ack);
        }
        if own.base.is_some() && !own.is_ambiguous {
            return Standing::Belongs;
        }
        if segment.has(RST) || segment.payload.is_empty() && !segment.has(FIN) {
            return Standing::Belongs;
        }
        // The function has seen the SYN of the other end, so it would have seen this one's too.
        let lacks_syn = peer.base.is_some() && !peer.is_midstream;
        if (lacks_syn || own.is_ambiguous) && !is_passive {
            return Standing::Apart;
        }
        own.base = Some(segment.first_number());
        (own.is_ambiguous, own.is_midstream) = (false, true);
        Standing::Belongs
    }
}
