//! Resets both ends of the TCP connections that an operator has ended.
//!
//! The store has no sequence numbers, so a reset needs a segment of one end. The router asks for
//! one by an ACK outside the window, which its receiver answers (RFC 9293 section 3.10.7.4).
//!
//! **Invariant:** After its first second, a note concerns only segments that the chain has dropped.
//! So it cannot harm a new connection. Test: `a_later_segment_is_reset_only_if_the_chain_drops_it`.

use crate::frame::{Frame, FramePool, Mark};
use crate::packet::reset::{self, Number, SeenSegment};
use crate::router::{Arrival, OUTPUT_MAX, Output, Router};
use crate::verdict::DropReason;
use core::net::SocketAddr;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, TenantId, Time};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// Most connections that a router remembers. The oldest then lose only the resets of late segments.
const ENDED_MAX: usize = 16_384;
/// Time in which the router takes the segments of an ended connection before the chain does. A
/// balancer would forward them.
const WATCH_MS: u64 = 1_000;
/// Time in which the inside host of an ended mapping also resets remote hosts. The port then rests.
const MAPPING_MS: u64 = 60_000;
/// Most connections for one call of [`Router::provoke`]. Their frames fit into the output queue.
pub const PROVOKED_MAX: usize = OUTPUT_MAX / 4;

/// The segments of one host, as they arrive. A NAT's mapping does not know the remote endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Direction {
    /// Whether they arrive on the inside.
    pub is_from_inside: bool,
    /// The host's endpoint.
    pub source: Option<SocketAddr>,
    /// The endpoint that it sends to.
    pub destination: Option<SocketAddr>,
}

/// A connection, or all of a mapping, without entries any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EndedConnection {
    /// 0 for the cluster's own chain.
    pub tenant: u16,
    /// One for each end.
    pub directions: [Direction; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lookup {
    tenant: TenantId,
    source: Option<SocketAddr>,
    destination: Option<SocketAddr>,
}

#[derive(Clone, Copy, Debug)]
struct Note {
    own: Direction,
    other: Direction,
    since: Time,
}

/// The connections that have ended last.
#[derive(Debug, Default)]
pub(in crate::router) struct EndedConnections {
    notes: BTreeMap<Lookup, Note>,
    /// The keys of the notes, the oldest first.
    order: VecDeque<Lookup>,
    watched_until: Time,
}

impl Direction {
    const fn side(self) -> Side {
        if self.is_from_inside { Side::Inside } else { Side::Outside }
    }

    /// Returns the flow of a packet to this host, if both endpoints are known and fit together.
    fn back(self) -> Option<FlowTuple> {
        let ends = self.source.zip(self.destination).filter(|(a, b)| a.is_ipv4() == b.is_ipv4())?;
        let [destination, source] = [ends.0, ends.1].map(|it| Endpoint::new(it.ip(), it.port()));
        Some(FlowTuple { protocol: crate::packet::headers::tcp::PROTOCOL, source, destination })
    }
}

impl Lookup {
    const fn of(tenant: TenantId, Direction { source, destination, .. }: Direction) -> Self {
        Self { tenant, source, destination }
    }
}

impl EndedConnections {
    fn add(&mut self, key: Lookup, note: Note) {
        if self.notes.insert(key, note).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > 2 * ENDED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.notes.remove(&oldest);
        }
    }

    /// Returns the note of a segment's connection or mapping, with the segment's endpoints.
    fn find(&self, now: Time, key: Lookup, side: Side) -> Option<Note> {
        let of_mapping = match side {
            Side::Inside => Lookup { destination: None, ..key },
            Side::Outside => Lookup { source: None, ..key },
        };
        let mut note = *self.notes.get(&key).or_else(|| self.notes.get(&of_mapping))?;
        // Any outside host may send to a mapping, so its segment causes no packet on the inside.
        if note.own.destination.is_none() && now < note.since.plus_ms(MAPPING_MS) {
            note.other.source = key.destination;
        }
        note.own = Direction { source: key.source, destination: key.destination, ..note.own };
        Some(note)
    }
}

impl Router {
    /// Remembers connections, so that their next segments cause resets.
    #[doc(hidden)]
    pub fn note_ended(&mut self, now: Time, connections: &[EndedConnection]) {
        for &EndedConnection { tenant, directions: [first, second] } in connections {
            for (own, other) in [(first, second), (second, first)] {
                self.ended.add(Lookup::of(TenantId(tenant), own), Note { own, other, since: now });
            }
        }
        self.ended.watched_until = now.plus_ms(WATCH_MS);
    }

    /// Makes the hosts of up to [`PROVOKED_MAX`] connections send a segment.
    #[doc(hidden)]
    pub fn provoke(&mut self, now: Time, connections: &[EndedConnection], pool: &mut FramePool) {
        for EndedConnection { tenant, directions } in connections {
            for to in directions {
                self.send_segment(now, TenantId(*tenant), *to, Number::Unacceptable, pool);
            }
        }
    }

    /// Whether frames need [`Router::on_watched_arrival`].
    #[inline]
    pub(crate) fn watches_ended(&self, now: Time) -> bool {
        now < self.ended.watched_until
    }

    /// Does [`Router::on_arrival`], and resets both ends of a connection that has just ended. The
    /// address of a removed service may lead to the router itself, or back to the same side.
    #[cold]
    pub(crate) fn on_watched_arrival(
        &mut self,
        now: Time,
        frame: &mut Frame,
        pool: &mut FramePool,
    ) -> Arrival {
        use DropReason::{SameSide, TcpMidstream, ToRouter};
        let segment = SeenSegment::of(frame);
        let arrival = self.on_arrival(now, frame);
        let after_resets = match arrival {
            Arrival::ForPipe => Arrival::Dropped(TcpMidstream),
            Arrival::Dropped(SameSide | ToRouter) | Arrival::Refused(ToRouter) => arrival,
            _ => return arrival,
        };
        let is_ended = segment.is_some_and(|it| self.resets_arrived(now, frame, it, pool));
        if is_ended { after_resets } else { arrival }
    }

    fn resets_arrived(
        &mut self,
        now: Time,
        frame: &Frame,
        segment: SeenSegment,
        pool: &mut FramePool,
    ) -> bool {
        let key = self.lookup_of(frame, segment);
        let is_fresh = |note: &Note| now < note.since.plus_ms(WATCH_MS);
        let Some(note) = self.ended.notes.get(&key).copied().filter(is_fresh) else { return false };
        if segment.is_syn {
            // The hosts open another connection.
            for key in [key, Lookup::of(key.tenant, note.other)] {
                self.ended.notes.get_mut(&key).into_iter().for_each(|it| it.since = Time(0));
            }
            return false;
        }
        self.reset_both(now, key.tenant, note, segment, pool);
        true
    }

    /// Resets both ends if a dropped frame is of an ended connection. Returns whether it is.
    #[inline]
    pub(crate) fn resets_dropped(
        &mut self,
        now: Time,
        frame: &Frame,
        reason: DropReason,
        pool: &mut FramePool,
    ) -> bool {
        use DropReason::{Filtered, NoMapping, NoState, NotServed, TcpMidstream};
        let lacks_state =
            matches!(reason, TcpMidstream | NoState | NoMapping | Filtered | NotServed);
        if !lacks_state || self.ended.notes.is_empty() {
            return false;
        }
        let Some(segment) = SeenSegment::of(frame).filter(|it| !it.is_syn) else { return false };
        let key = self.lookup_of(frame, segment);
        let Some(note) = self.ended.find(now, key, frame.side) else { return false };
        self.reset_both(now, key.tenant, note, segment, pool);
        true
    }

    #[cold]
    fn lookup_of(&self, frame: &Frame, segment: SeenSegment) -> Lookup {
        let tenant = if self.has_tenants() { frame.mark().tenant } else { Mark::CLUSTER };
        let FlowTuple { source, destination, .. } = segment.tuple;
        let [source, destination] =
            [source, destination].map(|end| Some(SocketAddr::new(end.ip(), end.port)));
        Lookup { tenant, source, destination }
    }

    /// If the receiver expects another number, it answers, and that segment comes here too.
    #[cold]
    fn reset_both(
        &mut self,
        now: Time,
        tenant: TenantId,
        note: Note,
        segment: SeenSegment,
        pool: &mut FramePool,
    ) {
        if let Some(expected) = segment.acknowledged {
            self.send_segment(now, tenant, note.own, Number::Sequence(expected), pool);
        }
        self.send_segment(now, tenant, note.other, Number::Sequence(segment.sequence), pool);
    }

    /// Sends a segment to a host, past the chain. If it is lost, the next one causes another.
    fn send_segment(
        &mut self,
        now: Time,
        tenant: TenantId,
        to: Direction,
        number: Number,
        pool: &mut FramePool,
    ) {
        let Some(tuple) = to.back().filter(|_| self.own.output.len() < OUTPUT_MAX) else { return };
        let Some(mut frame) = pool.take() else { return };
        // An ICMP error about an own frame would pass a chain that no longer translates it.
        (frame.side, frame.tag, frame.is_own) = (to.side(), 0, true);
        frame.set_mark(Mark { is_answer: true, ..Mark::of(tenant) });
        reset::write_frame(&mut frame, &tuple, number);
        let forever = Time(u64::MAX);
        match self.on_leaving(now, (frame, forever), pool) {
            Ok(routed) => self.own.output.extend(routed.map(|frame| Output::Send(frame, forever))),
            Err((frame, _)) => pool.give(frame),
        }
    }
}
