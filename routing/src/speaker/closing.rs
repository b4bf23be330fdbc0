//! Segments that belong to no running session: the ends of connections, and resets.

use crate::config::Md5Key;
use crate::neighbour::{LinkId, Neighbour};
use crate::tcp::{Connection, Outgoing, SYN, Segment, Signature};
use crate::time::Instant;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The time in which the peer must take the last message and close its side.
const CLOSE_TIME: Duration = Duration::from_secs(3);
/// The most connections that close at once. A further one replaces the oldest.
const CLOSING_MAX: usize = 4096;
/// The most resets in a second, for all strangers together, and again for all peers.
const RESETS_PER_SECOND: u32 = 100;

struct Parting {
    peer: Neighbour,
    key: Option<Md5Key>,
    tcp: Connection,
    until: Instant,
}

struct Reset {
    peer: Neighbour,
    key: Option<Md5Key>,
    segment: Outgoing,
}

#[derive(Default)]
struct Budget {
    ends_at: Instant,
    left: u32,
}

impl Budget {
    fn spend(&mut self, now: Instant) -> bool {
        if now >= self.ends_at {
            *self = Self { ends_at: now + Duration::from_secs(1), left: RESETS_PER_SECOND };
        }
        self.left.checked_sub(1).map(|left| self.left = left).is_some()
    }
}

#[derive(Default)]
pub(crate) struct Closing {
    /// A connection on one of these links keeps its reset until the link is back.
    pub(crate) down_links: BTreeSet<LinkId>,
    connections: VecDeque<Parting>,
    resets: VecDeque<Reset>,
    for_strangers: Budget,
    for_peers: Budget,
}

impl Closing {
    /// Takes over a connection that was closed or aborted.
    pub(crate) fn add(
        &mut self,
        now: Instant,
        peer: Neighbour,
        key: Option<Md5Key>,
        tcp: Connection,
    ) {
        if self.connections.len() >= CLOSING_MAX {
            self.connections.pop_front();
        }
        self.connections.push_back(Parting { peer, key, tcp, until: now + CLOSE_TIME });
    }

    /// Returns true if the segment belongs to a closing connection.
    pub(crate) fn on_segment(&mut self, now: Instant, link: LinkId, segment: &Segment) -> bool {
        let is_for = |it: &&mut Parting| it.peer.link == link && it.tcp.ends == segment.ends;
        let Some(parting) = self.connections.iter_mut().find(is_for) else { return false };
        if segment.header.has(SYN) || parting.tcp.is_finished() {
            return false;
        }
        if segment.signature(parting.key.as_ref()) == Signature::Good {
            parting.tcp.on_segment(now, segment);
        }
        true
    }

    /// Answers a segment of a stranger with a reset.
    pub(crate) fn refuse_stranger(&mut self, now: Instant, sender: Neighbour, segment: &Segment) {
        if segment.signature(None) == Signature::Good && self.for_strangers.spend(now) {
            self.queue_reset(sender, None, segment);
        }
    }

    /// Answers a segment of a peer with a reset. The segment must have a good signature.
    pub(crate) fn refuse_peer(
        &mut self,
        now: Instant,
        peer: Neighbour,
        key: Option<&Md5Key>,
        segment: &Segment,
    ) {
        if self.for_peers.spend(now) {
            self.queue_reset(peer, key.cloned(), segment);
        }
    }

    fn queue_reset(&mut self, peer: Neighbour, key: Option<Md5Key>, segment: &Segment) {
        if self.resets.len() < 2 * RESETS_PER_SECOND as usize {
            self.resets.extend(segment.reset().map(|segment| Reset { peer, key, segment }));
        }
    }

    pub(crate) fn run_timers(&mut self, now: Instant) {
        for parting in &mut self.connections {
            parting.tcp.run_timer(now);
            if now >= parting.until {
                parting.tcp.abort();
            }
        }
        self.connections.retain(|parting| !parting.tcp.is_finished());
    }

    pub(crate) fn poll_packet(&mut self, now: Instant, buffer: &mut Vec<u8>) -> Option<Neighbour> {
        if let Some(Reset { peer, key, segment }) = self.resets.pop_front() {
            segment.write(key.as_ref(), buffer);
            return Some(peer);
        }
        let is_up = |parting: &&mut Parting| !self.down_links.contains(&parting.peer.link);
        self.connections.iter_mut().filter(is_up).find_map(|parting| {
            parting.tcp.poll_segment(now)?.write(parting.key.as_ref(), buffer);
            Some(parting.peer)
        })
    }

    fn unfinished(&self) -> impl Iterator<Item = &Parting> {
        let is_up = |parting: &&Parting| !self.down_links.contains(&parting.peer.link);
        self.connections.iter().filter(is_up).filter(|parting| !parting.tcp.is_finished())
    }

    pub(crate) fn is_done(&self) -> bool {
        self.unfinished().next().is_none()
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        let resets = if self.resets.is_empty() { Instant::NEVER } else { Instant::PAST };
        self.unfinished().map(|it| it.until.min(it.tcp.next_deadline())).fold(resets, Instant::min)
    }
}
