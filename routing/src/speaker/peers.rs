//! All peers of a speaker: it finds the one for a segment, and lets them send in turn.

use super::closing::Closing;
use super::ending::Ending;
use super::exchange::Exchange;
use super::peer::Peer;
use crate::config::SpeakerConfig;
use crate::neighbour::{LinkId, Neighbour, is_host};
use crate::random::Random;
use crate::report::{Event, RefusedRoute, RouteQuery};
use crate::tcp::Segment;
use crate::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;

/// What all peers use.
pub(crate) struct Shared<R> {
    pub(crate) asn: u32,
    pub(crate) router_id: Ipv4Addr,
    pub(super) is_shut_down: bool,
    /// The peers that an operator wants no session with.
    pub(super) shut: BTreeSet<Neighbour>,
    pub(crate) routes: R,
    pub(super) closing: Closing,
    pub(crate) events: VecDeque<Event>,
    pub(crate) random: Random,
}

pub(crate) struct Peers<E: Exchange> {
    /// In the order of the settings.
    pub(crate) all: Vec<Peer<E>>,
    pub(crate) places: BTreeMap<Neighbour, usize>,
    /// The peer that `poll_packet` asks first.
    turn: usize,
    pub(crate) shared: Shared<E::Routes>,
}

impl<E: Exchange> Peers<E> {
    /// Returns a speaker that lacks all settings.
    pub(crate) fn new(routes: E::Routes, random: Random) -> Self {
        let (closing, events, shut) = Default::default();
        let router_id = Ipv4Addr::UNSPECIFIED;
        let shared = Shared {
            asn: 0,
            router_id,
            is_shut_down: false,
            shut,
            routes,
            closing,
            events,
            random,
        };
        Self { all: Vec::new(), places: BTreeMap::new(), turn: 0, shared }
    }

    /// Takes new settings. A session goes on unless its AS, addresses, id, families or key change.
    pub(crate) fn reconfigure(&mut self, now: Instant, config: SpeakerConfig) {
        let shared = &mut self.shared;
        let is_new_speaker = (shared.asn, shared.router_id) != (config.asn, config.router_id);
        (shared.asn, shared.router_id) = (config.asn, config.router_id);
        let mut old: BTreeMap<_, _> =
            self.all.drain(..).map(|peer| (peer.config.neighbour, peer)).collect();
        self.places.clear();
        for config in config.peers {
            if *self.places.entry(config.neighbour).or_insert(self.all.len()) < self.all.len() {
                continue;
            }
            self.all.push(match old.remove(&config.neighbour) {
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

    pub(crate) fn on_segment(&mut self, now: Instant, link: LinkId, segment: &Segment) {
        let sender = Neighbour { link, address: segment.ends.remote.ip() };
        let is_unicast = is_host(sender.address) && is_host(segment.ends.local.ip());
        if !is_unicast || self.shared.closing.on_segment(now, link, segment) {
            return;
        }
        match self.places.get(&sender) {
            Some(place) => self.all[*place].on_segment(now, segment, &mut self.shared),
            None => self.shared.closing.refuse_stranger(now, sender, segment),
        }
    }

    pub(crate) fn on_bfd(&mut self, now: Instant, neighbour: Neighbour, is_up: bool) {
        if let Some(place) = self.places.get(&neighbour) {
            self.all[*place].on_bfd(now, is_up, &mut self.shared);
        }
    }

    /// Ends the sessions with these peers, and allows all others. Returns whether that is new.
    pub(crate) fn set_shut(&mut self, now: Instant, shut: &BTreeSet<Neighbour>) -> bool {
        if self.shared.shut == *shut {
            return false;
        }
        self.shared.shut.clone_from(shut);
        for peer in self.all.iter_mut().filter(|it| shut.contains(&it.config.neighbour)) {
            peer.end_all(now, &Ending::Shut, &mut self.shared);
            peer.idle = Default::default();
        }
        true
    }

    /// Ends a peer's session, and any wait after its faults. Returns whether the peer exists.
    pub(crate) fn clear(&mut self, now: Instant, neighbour: Neighbour) -> bool {
        let Some(peer) = self.places.get(&neighbour).map(|at| &mut self.all[*at]) else {
            return false;
        };
        (peer.retry, peer.idle) = Default::default();
        peer.end_all(now, &Ending::Cleared, &mut self.shared);
        true
    }

    /// Returns refused routes of the peers on one link, or of all.
    pub(crate) fn refused(&self, link: Option<LinkId>, query: &RouteQuery) -> Vec<RefusedRoute> {
        let chosen =
            self.all.iter().filter(|it| link.is_none_or(|link| it.config.neighbour.link == link));
        chosen.flat_map(|it| it.journal.refused.list(&it.config, query)).take(query.limit).collect()
    }

    pub(crate) fn poll(&mut self, now: Instant) {
        self.all.iter_mut().for_each(|peer| peer.poll(now, &mut self.shared));
        self.shared.closing.run_timers(now);
    }

    pub(crate) fn poll_packet(&mut self, now: Instant, buffer: &mut Vec<u8>) -> Option<Neighbour> {
        // The end of an old connection must reach the peer before the start of a new one.
        if let Some(neighbour) = self.shared.closing.poll_packet(now, buffer) {
            return Some(neighbour);
        }
        let count = self.all.len();
        let mut places = (0..count).map(|step| (self.turn + step) % count);
        let place = places.find(|place| self.all[*place].poll_packet(now, buffer))?;
        self.turn = place + 1;
        Some(self.all[place].config.neighbour)
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        let peers = self.all.iter().map(|peer| peer.next_deadline(&self.shared));
        peers.fold(self.shared.closing.next_deadline(), Instant::min)
    }
}
