//! Speakers on a simulated link that can lose, repeat and reorder packets.

mod collisions;
mod policies;
mod restarts;
mod routes;
mod scripted;
mod sessions;

use crate::random::Random;
use crate::*;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

const LINK: LinkId = LinkId(7);

fn address(node: usize) -> IpAddr {
    [192, 0, 2, 1 + node as u8].into()
}

fn neighbour(node: usize) -> Neighbour {
    Neighbour { link: LINK, address: address(node) }
}

fn list<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> Vec<T> {
    text.split_terminator(',').map(|item| item.parse().unwrap()).collect()
}

/// Returns the settings of node 0 and of its peers, which exchange all routes with it.
fn star(asns: &[u32]) -> Vec<SpeakerConfig> {
    let config = |own: usize| {
        let peer = |other: usize| PeerConfig {
            accept: list("all"),
            announce: list("pools"),
            hold_time: Duration::from_secs(30),
            has_bfd: true,
            ..PeerConfig::new(neighbour(other), asns[other], address(own))
        };
        let peers = if own == 0 { 1..asns.len() } else { 0..1 }.map(peer).collect();
        SpeakerConfig { peers, ..SpeakerConfig::new(asns[own], Ipv4Addr::from(1 + own as u32)) }
    };
    (0..asns.len()).map(config).collect()
}

fn many_prefixes(count: u32) -> Vec<IpNet> {
    (0..count)
        .map(|n| IpNet::new_assert(Ipv4Addr::from(0x0a00_0000 + (n << 8)).into(), 24))
        .collect()
}

struct Node {
    config: SpeakerConfig,
    speaker: Speaker,
    fib: Arc<Fib>,
    events: Vec<Event>,
}

impl Node {
    fn new(config: SpeakerConfig, seed: u64, now: Instant) -> Self {
        let writer = FibWriter::new();
        let fib = writer.reader();
        Self {
            speaker: Speaker::new(config.clone(), writer, seed, now),
            config,
            fib,
            events: vec![],
        }
    }
}

struct Network {
    nodes: Vec<Node>,
    now: Instant,
    random: Random,
    loss_percent: u64,
    /// Packets with their receivers, by time of arrival.
    wire: BTreeMap<Instant, Vec<(IpAddr, Vec<u8>)>>,
}

impl Network {
    fn new(configs: Vec<SpeakerConfig>, seed: u64) -> Self {
        let (mut random, now) = (Random::new(seed), Instant(1));
        let nodes = configs.into_iter().map(|it| Node::new(it, random.next(), now)).collect();
        Self { nodes, now, random, loss_percent: 0, wire: BTreeMap::new() }
    }

    /// Returns two nodes after `change` has edited the settings of their peers, and a second more.
    fn pair(change: impl Fn(usize, &mut PeerConfig)) -> Self {
        let mut configs = star(&[65001, 4_200_000_002]);
        configs.iter_mut().enumerate().for_each(|(node, it)| change(node, &mut it.peers[0]));
        let mut network = Self::new(configs, 1);
        network.run(1);
        network
    }

    /// Runs each speaker only when it has a packet or a deadline.
    fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        (0..self.nodes.len()).for_each(|node| self.poll(node));
        for _ in 0..1_000_000 {
            let deadlines = self.nodes.iter().filter_map(|node| node.speaker.next_deadline());
            let next = deadlines.chain(self.wire.keys().next().copied()).fold(end, Instant::min);
            self.now = self.now.max(next);
            if self.now == end {
                return;
            }
            for (to, packet) in self.wire.remove(&self.now).unwrap_or_default() {
                let node = self.nodes.iter_mut().enumerate().find(|(index, node)| {
                    node.config.peers.first().map_or(address(*index), |it| it.local) == to
                });
                node.unwrap().1.speaker.on_packet(self.now, LINK, &packet);
            }
            (0..self.nodes.len()).for_each(|node| self.poll(node));
        }
        panic!("a speaker spins");
    }

    fn poll(&mut self, node: usize) {
        let Node { speaker, events, .. } = &mut self.nodes[node];
        if speaker.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            speaker.poll(self.now);
        }
        events.extend(std::iter::from_fn(|| speaker.poll_event()));
        let mut packet = Vec::new();
        while let Some(to) = speaker.poll_packet(self.now, &mut packet) {
            assert!(packet.len() <= 1500);
            let mut happens = || self.random.next() % 100 < self.loss_percent;
            let copies = if happens() { 0 } else { 1 + usize::from(happens()) };
            for _ in 0..copies {
                let delay_us = 100 + self.random.next() % (1 + 200 * self.loss_percent);
                let arrivals = self.wire.entry(self.now + Duration::from_micros(delay_us));
                arrivals.or_default().push((to.address, packet.clone()));
            }
        }
    }

    fn offer(&mut self, node: usize, pools: Vec<IpNet>) {
        let offer = Offer {
            can_forward: true,
            pools,
            services: list("203.0.113.9/32"),
            ..Offer::default()
        };
        self.nodes[node].speaker.set_offer(self.now, offer);
    }

    /// Changes the settings of a node's first peer, and runs for a second.
    fn change(&mut self, node: usize, change: impl FnOnce(&mut PeerConfig)) {
        let Node { config, speaker, .. } = &mut self.nodes[node];
        change(&mut config.peers[0]);
        speaker.reconfigure(self.now, config.clone());
        self.run(1);
    }

    fn peer(&self, node: usize) -> PeerReport {
        self.nodes[node].speaker.peers(self.now).remove(0)
    }

    fn count(&self, node: usize, name: &str) -> u64 {
        self.peer(node).counts[name]
    }

    fn is_established(&self) -> bool {
        (0..self.nodes.len()).all(|node| self.peer(node).state == "established")
    }

    fn routes(&self, node: usize) -> Vec<RouteReport> {
        self.nodes[node].speaker.routes(&RouteQuery::new(usize::MAX))
    }

    fn prefixes(&self, node: usize) -> String {
        self.routes(node).iter().map(|it| it.prefix.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns the number of a node's events that have these words.
    fn told(&self, node: usize, words: &str) -> usize {
        self.nodes[node].events.iter().filter(|event| event.to_string().contains(words)).count()
    }
}
