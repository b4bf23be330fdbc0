//! The BGP speaker: its peers, and the calls through which its driver runs it.
//!
//! The driver passes waiting packets, calls `poll`, sends what `poll_packet` gives, and sleeps
//! until the next packet or deadline. Learned routes are never announced.

mod arrival;
mod closing;
mod ending;
mod exchange;
pub mod fuzzing;
mod journal;
mod outbox;
mod own_routes;
mod peer;
mod peers;
mod refused;
mod restarts;
mod session;
#[cfg(test)]
mod tests;

use crate::config::{Offer, SpeakerConfig, Withheld};
use crate::fib::FibWriter;
use crate::neighbour::{LinkId, Neighbour};
use crate::random::Random;
use crate::report::{Event, PeerReport, RefusedRoute, RouteQuery, RouteReport, Supply};
use crate::rib::Rib;
use crate::tcp::Segment;
use crate::time::Instant;
use own_routes::{OwnExchange, OwnRoutes};
use peer::Backoff;
use std::collections::BTreeSet;
use std::fmt;

pub(crate) use ending::Ending;
pub(crate) use exchange::{Exchange, read_update};
pub(crate) use journal::Journal;
pub(crate) use peer::Peer;
pub(crate) use peers::{Peers, Shared};
pub(crate) use refused::Heard;
pub(crate) use restarts::REFILL_TIME;
pub(crate) use session::{Agreement, QUEUE_BYTES_MAX, Session, Stage};

/// The TCP port on which speakers listen. Their own connections use ports from 49152 on.
pub const BGP_PORT: u16 = 179;

/// Speaks BGP with peers on the node's links, and writes their routes to the forwarding table.
pub struct Speaker {
    peers: Peers<OwnExchange>,
}

impl Speaker {
    /// Returns a speaker that offers nothing yet. The seed must be secret, and new at each start.
    pub fn new(config: SpeakerConfig, fib: FibWriter, seed: u64, now: Instant) -> Self {
        let mut random = Random::new(seed);
        let (offer, withheld, restarts) = Default::default();
        let routes = OwnRoutes { offer, withheld, restarts, rib: Rib::new(fib, random.next()) };
        let mut speaker = Self { peers: Peers::new(routes, random) };
        speaker.reconfigure(now, config);
        speaker
    }

    /// Takes new settings. A session goes on unless its AS, addresses, id, families or key change.
    ///
    /// A wider filter also ends a session if the peer cannot send its routes again.
    pub fn reconfigure(&mut self, now: Instant, mut config: SpeakerConfig) {
        config.peers.iter_mut().for_each(|peer| peer.families.retain(|it| !it.has_labels()));
        let OwnRoutes { rib, restarts, .. } = &mut self.peers.shared.routes;
        config.peers.iter().for_each(|peer| restarts.reconfigure(peer, rib));
        self.peers.reconfigure(now, config);
    }

    /// Sets the traffic that the node can take, and announces or withdraws the difference.
    pub fn set_offer(&mut self, _now: Instant, offer: Offer) {
        self.set_offer_without(offer, Withheld::new());
    }

    /// Does the same with exceptions for single peers.
    #[doc(hidden)]
    pub fn set_offer_without(&mut self, offer: Offer, withheld: Withheld) {
        let routes = &mut self.peers.shared.routes;
        if offer == routes.offer && withheld == routes.withheld {
            return;
        }
        (routes.offer, routes.withheld) = (offer, withheld);
        for Peer { sessions, config, journal, .. } in &mut self.peers.all {
            for session in sessions {
                if let Stage::Established(exchange) = &mut session.stage {
                    exchange.plan(config, journal, &mut self.peers.shared);
                }
            }
        }
    }

    /// Ends the sessions with these peers, and allows those with all others.
    #[doc(hidden)]
    pub fn set_shut(&mut self, now: Instant, shut: &BTreeSet<Neighbour>) {
        self.peers.set_shut(now, shut);
    }

    /// Ends a peer's session, so that a new one begins.
    #[doc(hidden)]
    pub fn clear(&mut self, now: Instant, peer: Neighbour) {
        self.peers.clear(now, peer);
    }

    #[doc(hidden)]
    pub fn refused(&self, query: &RouteQuery) -> Vec<RefusedRoute> {
        self.peers.refused(None, query)
    }

    /// Returns the next hops of each peer's routes, with those of a graceful restart.
    #[doc(hidden)]
    pub fn supply(&self) -> Vec<Supply> {
        self.peers.shared.routes.rib.supply().collect()
    }

    /// Takes an IP packet with TCP for an own address. The caller has verified its checksums.
    pub fn on_packet(&mut self, now: Instant, link: LinkId, ip_packet: &[u8]) {
        if let Some(segment) = Segment::parse(ip_packet) {
            self.peers.on_segment(now, link, &segment);
        }
    }

    /// Takes the state of BFD with a peer. Only a change from up to down ends its session.
    pub fn on_bfd(&mut self, now: Instant, neighbour: Neighbour, is_up: bool) {
        self.peers.on_bfd(now, neighbour, is_up);
    }

    /// Takes the state of a link. A link counts as up until the caller says otherwise.
    pub fn on_link(&mut self, now: Instant, link: LinkId, is_up: bool) {
        let down_links = &mut self.peers.shared.closing.down_links;
        let has_changed = if is_up { down_links.remove(&link) } else { down_links.insert(link) };
        let is_affected = |peer: &&mut Peer<_>| has_changed && peer.config.neighbour.link == link;
        for peer in self.peers.all.iter_mut().filter(is_affected) {
            match is_up {
                true => peer.retry = Backoff::default(),
                false => peer.end_all(now, &Ending::LinkDown, &mut self.peers.shared),
            }
        }
    }

    /// Runs the timers, and about a millisecond of the work that waits in the background.
    pub fn poll(&mut self, now: Instant) {
        let Peers { all, places, shared, .. } = &mut self.peers;
        for late in shared.routes.restarts.expire(now, &mut shared.routes.rib) {
            let text = "its graceful restart has not ended in time, so its old routes are removed";
            all[places[&late]].journal.report(&mut shared.events, true, text.to_owned());
        }
        shared.routes.rib.sweep();
        self.peers.poll(now);
    }

    /// Replaces the content of `buffer` by the next IP packet, and returns its receiver.
    pub fn poll_packet(&mut self, now: Instant, buffer: &mut Vec<u8>) -> Option<Neighbour> {
        self.peers.poll_packet(now, buffer)
    }

    /// Returns when `poll` and `poll_packet` have work. The time is in the past while work waits.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.peers.shared.routes.rib.is_sweeping() {
            return Some(Instant::PAST);
        }
        let first =
            self.peers.next_deadline().min(self.peers.shared.routes.restarts.next_deadline());
        (first != Instant::NEVER).then_some(first)
    }

    /// Returns the next event for the log.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.peers.shared.events.pop_front()
    }

    /// Tells whether the TCP of each established peer has acknowledged all updates.
    pub fn is_flushed(&self) -> bool {
        self.peers.all.iter().all(Peer::is_flushed)
    }

    /// Ends all sessions with a notification, and begins no more.
    pub fn shut_down(&mut self, now: Instant) {
        self.peers.shared.is_shut_down = true;
        for peer in &mut self.peers.all {
            peer.end_all(now, &Ending::ShutDown, &mut self.peers.shared);
        }
    }

    /// Tells whether all connections have ended after `shut_down`, which takes at most 3 s.
    pub fn is_closed(&self) -> bool {
        self.peers.shared.is_shut_down && self.peers.shared.closing.is_done()
    }

    /// Returns the state of each peer, in the order of the settings.
    pub fn peers(&self, now: Instant) -> Vec<PeerReport> {
        let shared = &self.peers.shared;
        let rib = &self.peers.shared.routes.rib;
        let report = |peer: &Peer<OwnExchange>| {
            let announced = peer.exchange().into_iter().flat_map(OwnExchange::announced);
            PeerReport {
                accepted: peer.exchange().map_or(0, |exchange| rib.accepted(exchange.source))
                    + shared.routes.restarts.routes_of(peer.config.neighbour, rib),
                announced: announced.map(ToString::to_string).collect(),
                ..peer.report(now, shared)
            }
        };
        self.peers.all.iter().map(report).collect()
    }

    /// Returns the number of accepted paths of all peers.
    pub fn route_count(&self) -> u64 {
        self.peers.shared.routes.rib.path_count()
    }

    /// Returns accepted paths in the order of their prefixes, and the best of each prefix first.
    pub fn routes(&self, query: &RouteQuery) -> Vec<RouteReport> {
        self.peers.shared.routes.rib.routes(query)
    }
}

impl fmt::Debug for Speaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Speaker").field("peers", &self.peers.places.keys()).finish_non_exhaustive()
    }
}
