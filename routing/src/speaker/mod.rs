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
mod peer;
mod session;
#[cfg(test)]
mod tests;

use crate::config::{Offer, SpeakerConfig};
use crate::fib::FibWriter;
use crate::neighbour::{LinkId, Neighbour, is_host};
use crate::random::Random;
use crate::report::{Event, PeerReport, RouteQuery, RouteReport};
use crate::rib::Rib;
use crate::tcp::Segment;
use crate::time::Instant;
use closing::Closing;
use ending::Ending;
use peer::{Backoff, Peer};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::Ipv4Addr;

/// The TCP port on which speakers listen. Their own connections use ports from 49152 on.
pub const BGP_PORT: u16 = 179;

/// What all peers use.
struct Shared {
    asn: u32,
    router_id: Ipv4Addr,
    offer: Offer,
    is_shut_down: bool,
    rib: Rib,
    closing: Closing,
    events: VecDeque<Event>,
    random: Random,
}

/// Speaks BGP with peers on the node's links, and writes their routes to the forwarding table.
pub struct Speaker {
    /// In the order of the settings.
    peers: Vec<Peer>,
    places: BTreeMap<Neighbour, usize>,
    /// The peer that `poll_packet` asks first.
    turn: usize,
    shared: Shared,
}

impl Speaker {
    /// Returns a speaker that offers nothing yet. The seed must be secret, and new at each start.
    pub fn new(config: SpeakerConfig, fib: FibWriter, seed: u64, now: Instant) -> Self {
        let mut random = Random::new(seed);
        let shared = Shared {
            asn: config.asn,
            router_id: config.router_id,
            offer: Offer::default(),
            is_shut_down: false,
            rib: Rib::new(fib, random.next()),
            closing: Closing::default(),
            events: VecDeque::new(),
            random,
        };
        let mut speaker = Self { peers: Vec::new(), places: BTreeMap::new(), turn: 0, shared };
        speaker.reconfigure(now, config);
        speaker
    }

    /// Takes new settings. A session goes on unless its AS, addresses, id, families or key change.
    ///
    /// A wider filter also ends a session if the peer cannot send its routes again.
    pub fn reconfigure(&mut self, now: Instant, config: SpeakerConfig) {
        let shared = &mut self.shared;
        let is_new_speaker = (shared.asn, shared.router_id) != (config.asn, config.router_id);
        (shared.asn, shared.router_id) = (config.asn, config.router_id);
        let mut old: BTreeMap<_, _> =
            self.peers.drain(..).map(|peer| (peer.config.neighbour, peer)).collect();
        self.places.clear();
        for config in config.peers {
            if *self.places.entry(config.neighbour).or_insert(self.peers.len()) < self.peers.len() {
                continue;
            }
            self.peers.push(match old.remove(&config.neighbour) {
                Some(mut peer) => {
                    peer.reconfigure(now, config, is_new_speaker, shared);
                    peer
                }
                None => Peer::new(now, config),
            });
        }
        for peer in old.values_mut() {
            peer.end_all(now, &Ending::Removed, shared);
        }
    }

    /// Sets the traffic that the node can take, and announces or withdraws the difference.
    pub fn set_offer(&mut self, _now: Instant, offer: Offer) {
        if offer != self.shared.offer {
            self.shared.offer = offer;
            self.peers.iter_mut().for_each(|peer| peer.plan(&mut self.shared));
        }
    }

    /// Takes an IP packet with TCP for an own address. The caller has verified its checksums.
    pub fn on_packet(&mut self, now: Instant, link: LinkId, ip_packet: &[u8]) {
        let Some(segment) = Segment::parse(ip_packet) else { return };
        let sender = Neighbour { link, address: segment.ends.remote.ip() };
        let is_unicast = is_host(sender.address) && is_host(segment.ends.local.ip());
        if !is_unicast || self.shared.closing.on_segment(now, link, &segment) {
            return;
        }
        match self.places.get(&sender) {
            Some(place) => self.peers[*place].on_segment(now, &segment, &mut self.shared),
            None => self.shared.closing.refuse_stranger(now, sender, &segment),
        }
    }

    /// Takes the state of BFD with a peer. Only a change from up to down ends its session.
    pub fn on_bfd(&mut self, now: Instant, neighbour: Neighbour, is_up: bool) {
        if let Some(place) = self.places.get(&neighbour) {
            self.peers[*place].on_bfd(now, is_up, &mut self.shared);
        }
    }

    /// Takes the state of a link. A link counts as up until the caller says otherwise.
    pub fn on_link(&mut self, now: Instant, link: LinkId, is_up: bool) {
        let down_links = &mut self.shared.closing.down_links;
        let has_changed = if is_up { down_links.remove(&link) } else { down_links.insert(link) };
        let is_affected = |peer: &&mut Peer| has_changed && peer.config.neighbour.link == link;
        for peer in self.peers.iter_mut().filter(is_affected) {
            match is_up {
                true => peer.retry = Backoff::default(),
                false => peer.end_all(now, &Ending::LinkDown, &mut self.shared),
            }
        }
    }

    /// Runs the timers, and about a millisecond of the work that waits in the background.
    pub fn poll(&mut self, now: Instant) {
        self.shared.rib.sweep();
        self.peers.iter_mut().for_each(|peer| peer.poll(now, &mut self.shared));
        self.shared.closing.run_timers(now);
    }

    /// Replaces the content of `buffer` by the next IP packet, and returns its receiver.
    pub fn poll_packet(&mut self, now: Instant, buffer: &mut Vec<u8>) -> Option<Neighbour> {
        // The end of an old connection must reach the peer before the start of a new one.
        if let Some(neighbour) = self.shared.closing.poll_packet(now, buffer) {
            return Some(neighbour);
        }
        let count = self.peers.len();
        let mut places = (0..count).map(|step| (self.turn + step) % count);
        let place = places.find(|place| self.peers[*place].poll_packet(now, buffer))?;
        self.turn = place + 1;
        Some(self.peers[place].config.neighbour)
    }

    /// Returns when `poll` and `poll_packet` have work. The time is in the past while work waits.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.shared.rib.is_sweeping() {
            return Some(Instant::PAST);
        }
        let peers = self.peers.iter().map(|peer| peer.next_deadline(&self.shared));
        let first = peers.fold(self.shared.closing.next_deadline(), Instant::min);
        (first != Instant::NEVER).then_some(first)
    }

    /// Returns the next event for the log.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.shared.events.pop_front()
    }

    /// Tells whether the TCP of each established peer has acknowledged all updates.
    pub fn is_flushed(&self) -> bool {
        self.peers.iter().all(Peer::is_flushed)
    }

    /// Ends all sessions with a notification, and begins no more.
    pub fn shut_down(&mut self, now: Instant) {
        self.shared.is_shut_down = true;
        for peer in &mut self.peers {
            peer.end_all(now, &Ending::ShutDown, &mut self.shared);
        }
    }

    /// Tells whether all connections have ended after `shut_down`, which takes at most 3 s.
    pub fn is_closed(&self) -> bool {
        self.shared.is_shut_down && self.shared.closing.is_done()
    }

    /// Returns the state of each peer, in the order of the settings.
    pub fn peers(&self, now: Instant) -> Vec<PeerReport> {
        self.peers.iter().map(|peer| peer.report(now, &self.shared)).collect()
    }

    /// Returns the number of accepted paths of all peers.
    pub fn route_count(&self) -> u64 {
        self.shared.rib.path_count()
    }

    /// Returns accepted paths in the order of their prefixes, and the best of each prefix first.
    pub fn routes(&self, query: &RouteQuery) -> Vec<RouteReport> {
        self.shared.rib.routes(query)
    }
}

impl fmt::Debug for Speaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Speaker").field("peers", &self.places.keys()).finish_non_exhaustive()
    }
}
