//! An edge of three nodes between the routers of two customers and a far edge, on links that can
//! lose, repeat and reorder packets. A list stands for the replicated log.

mod routes;
mod scripted;
mod takeovers;

use super::*;
use crate::random::Random;
use crate::*;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

const RED: TableId = TableId(1);
const BLUE: TableId = TableId(2);
const ASN: u32 = 65000;
const SITE_AS: u32 = 65101;
const KEY_FILE: &str = "key";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn list<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> Vec<T> {
    text.split_terminator(',').map(|item| item.parse().unwrap()).collect()
}

fn key() -> Md5Key {
    Md5Key::new(b"secret").unwrap()
}

fn prefixes(range: std::ops::Range<u32>) -> Vec<IpNet> {
    range.map(|n| IpNet::new_assert(Ipv4Addr::from(0x1400_0000 + (n << 8)).into(), 24)).collect()
}

fn open_peer(address: &str, asn: u32, local: &str) -> PeerPlan {
    PeerPlan {
        accept: list("all"),
        announce: list("all"),
        hold_time_s: 9,
        key_file: Some(KEY_FILE.into()),
        ..PeerPlan::new(ip(address), asn, ip(local))
    }
}

/// Returns the plan of edge 1 or 2. Only the first has routers of customers.
fn plan(edge: u8) -> Plan {
    let (own, other) = (format!("192.0.2.{edge}"), format!("192.0.2.{}", 3 - edge));
    let core = PeerPlan {
        families: vec![Family::Vpnv4, Family::Vpnv6, Family::Ipv4Labelled],
        bfd: Some(BfdPlan::new(500, 4)),
        ..open_peer(&other, ASN, &own)
    };
    let own = TablePlan {
        networks: list("192.0.2.0/24"),
        addresses: list(&own),
        peers: vec![core],
        ..TablePlan::default()
    };
    let customer = |id: TableId| {
        let labels =
            [0, 1].map(|at| Label::from_bits(u32::from(edge) * 1000 + u32::from(id.0) * 10 + at));
        let targets = list(&format!("65000:{}", id.0));
        let distinguisher = format!("{edge}:{}", id.0).parse().unwrap();
        let networks: Vec<IpNet> = list(&format!("10.{edge}.0.0/24,2001:db8:{edge}::/64"));
        let site = PeerPlan {
            families: Family::UNICAST.into(),
            ..open_peer("10.1.0.2", SITE_AS, "10.1.0.1")
        };
        let table = TablePlan {
            dead_hops: vec![],
            name: format!("customer-{}", id.0),
            vpn: Some(Vpn {
                import: targets.clone(),
                export: targets,
                ..Vpn::new(distinguisher, labels)
            }),
            routes: networks.iter().map(|it| OwnRoute::new(*it, true)).collect(),
            networks,
            addresses: list(&format!("10.{edge}.0.1,2001:db8:{edge}::1")),
            peers: Vec::from_iter((edge == 1).then_some(site)),
        };
        (id, table)
    };
    let tables = [(TableId::OWN, own), customer(RED), customer(BLUE)].into();
    Plan { core: Some(CorePlan::new(ASN, Ipv4Addr::new(10, 255, 0, edge))), tables }
}

fn node(plan: &Plan, seed: u64) -> Edge {
    let mut edge = Edge::new(seed);
    edge.set_level(3);
    edge.set_plan(Some(plan.clone()));
    edge.set_keys([(KEY_FILE.to_owned(), key())].into());
    edge.set_log_bytes_min(8 << 10);
    edge
}

struct Parcel {
    table: TableId,
    is_for_cluster: bool,
    bytes: Vec<u8>,
}

struct World {
    now: Instant,
    random: Random,
    plan: Plan,
    nodes: Vec<Edge>,
    /// The nodes that are told to speak.
    speakers: BTreeSet<usize>,
    log: BTreeMap<u64, Vec<u8>>,
    /// Proposals with the times of their commits.
    proposals: BTreeMap<usize, (Instant, Proposal)>,
    far: Edge,
    far_plan: Plan,
    sites: BTreeMap<TableId, Speaker>,
    wire: BTreeMap<Instant, Vec<Parcel>>,
    loss_percent: u64,
    /// Whether packets of BFD are lost on their way to the cluster.
    loses_bfd: bool,
    releases_early: bool,
    bytes_logged: usize,
}

impl World {
    /// Returns the world after all sessions have come up.
    fn new(seed: u64) -> Self {
        let (mut random, now) = (Random::new(seed), Instant(1));
        let mut site = |table: TableId| {
            let neighbour = Neighbour { link: LinkId(0), address: ip("10.1.0.1") };
            let peer = PeerConfig {
                accept: list("all"),
                announce: list("pools"),
                families: Family::UNICAST.into(),
                hold_time: Duration::from_secs(9),
                key: Some(key()),
                on_link: list("2001:db8:1::/64"),
                next_hop_v6: "2001:db8:1::2".parse().ok(),
                ..PeerConfig::new(neighbour, ASN, ip("10.1.0.2"))
            };
            let config = SpeakerConfig {
                peers: vec![peer],
                ..SpeakerConfig::new(SITE_AS, [10, 1, 0, 2].into())
            };
            (table, Speaker::new(config, FibWriter::new(), random.next(), now))
        };
        let mut world = Self {
            sites: [site(RED), site(BLUE)].into(),
            nodes: (0..3).map(|_| node(&plan(1), random.next())).collect(),
            far: node(&plan(2), random.next()),
            now,
            random,
            plan: plan(1),
            far_plan: plan(2),
            speakers: [0].into(),
            log: BTreeMap::new(),
            proposals: BTreeMap::new(),
            wire: BTreeMap::new(),
            loss_percent: 0,
            loses_bfd: false,
            releases_early: false,
            bytes_logged: 0,
        };
        world.run_ms(3000);
        world
    }

    fn run_ms(&mut self, time_ms: u64) {
        for _ in 0..time_ms / 5 {
            self.now = self.now + Duration::from_millis(5);
            let later = self.wire.split_off(&self.now);
            for parcel in std::mem::replace(&mut self.wire, later).into_values().flatten() {
                self.deliver(&parcel);
            }
            (0..self.nodes.len()).for_each(|node| self.poll_node(node));
            self.poll_others();
        }
    }

    fn deliver(&mut self, Parcel { table, is_for_cluster, bytes }: &Parcel) {
        match self.sites.get_mut(table) {
            _ if *is_for_cluster
                && self.loses_bfd
                && crate::tcp::Segment::parse(bytes).is_none() => {}
            _ if *is_for_cluster => {
                self.nodes.iter_mut().for_each(|it| it.on_packet(self.now, *table, bytes))
            }
            Some(site) => site.on_packet(self.now, LinkId(0), bytes),
            None => self.far.on_packet(self.now, *table, bytes),
        }
    }

    fn send(&mut self, table: TableId, is_for_cluster: bool, bytes: &[u8]) {
        let mut happens = || self.random.next() % 100 < self.loss_percent;
        for _ in 0..if happens() { 0 } else { 1 + usize::from(happens()) } {
            let delay = Duration::from_micros(self.random.next() % (1 + 2000 * self.loss_percent));
            let parcel = Parcel { table, is_for_cluster, bytes: bytes.to_vec() };
            self.wire.entry(self.now + delay).or_default().push(parcel);
        }
    }

    fn end(&self) -> u64 {
        self.log.last_key_value().map_or(FIRST_ENTRY, |(last, _)| last + 1)
    }

    fn poll_node(&mut self, at: usize) {
        let now = self.now;
        if self.proposals.get(&at).is_some_and(|(due, _)| *due <= now)
            && let Some((_, Proposal { number, keep_from, bytes })) = self.proposals.remove(&at)
            && number == self.end()
        {
            self.bytes_logged += bytes.len();
            self.log = self.log.split_off(&keep_from);
            self.log.insert(number, bytes);
        }
        let edge = &mut self.nodes[at];
        if let Some(first) = self.log.keys().next().filter(|first| **first > edge.position()) {
            edge.begin_anew(*first);
        }
        edge.set_speaking(now, self.speakers.contains(&at));
        while edge.next_deadline().is_some_and(|due| due <= now)
            || self.log.contains_key(&edge.position())
        {
            if let Some(entry) = self.log.get(&edge.position()).filter(|_| !edge.is_busy()) {
                edge.apply(now, entry).unwrap();
            }
            edge.poll(now);
        }
        if let Some(proposal) = edge.proposal() {
            let due = now + Duration::from_millis(self.random.next() % 15);
            self.proposals.entry(at).or_insert((due, proposal));
        }
        if self.releases_early {
            edge.release_early();
        }
        let mut packet = Vec::new();
        while let Some(table) = self.nodes[at].poll_packet(&mut packet) {
            self.send(table, false, &packet);
        }
    }

    fn poll_others(&mut self) {
        let (now, mut packet) = (self.now, Vec::new());
        self.far.poll_alone(now);
        while let Some(table) = self.far.poll_packet(&mut packet) {
            self.send(table, true, &packet);
        }
        for table in [RED, BLUE] {
            self.site(table).poll(now);
            while self.site(table).poll_packet(now, &mut packet).is_some() {
                self.send(table, true, &packet);
            }
        }
    }

    fn site(&mut self, table: TableId) -> &mut Speaker {
        self.sites.get_mut(&table).unwrap()
    }

    fn offer(&mut self, table: TableId, pools: Vec<IpNet>) {
        self.site(table)
            .set_offer(Instant(0), Offer { can_forward: true, pools, ..Offer::default() });
    }

    /// Gives a table of the far edge these routes beside its networks.
    fn offer_far(&mut self, table: TableId, more: Vec<IpNet>) {
        let plan = self.far_plan.tables.get_mut(&table).unwrap();
        plan.routes =
            plan.networks.iter().chain(&more).map(|it| OwnRoute::new(*it, true)).collect();
        self.far.set_plan(Some(self.far_plan.clone()));
    }

    fn change(&mut self, change: impl FnOnce(&mut Plan)) {
        change(&mut self.plan);
        self.nodes.iter_mut().for_each(|node| node.set_plan(Some(self.plan.clone())));
    }

    fn change_table(&mut self, table: TableId, change: impl FnOnce(&mut TablePlan)) {
        self.change(|plan| change(plan.tables.get_mut(&table).unwrap()));
        self.run_ms(1000);
    }

    /// Replaces a node by one without memory. Its proposal may still take effect.
    fn kill(&mut self, at: usize) {
        if self.random.next().is_multiple_of(2) {
            self.proposals.remove(&at);
        }
        self.speakers.remove(&at);
        self.nodes[at] = node(&self.plan, self.random.next());
    }

    fn speaker(&self) -> &Edge {
        self.nodes.iter().find(|node| node.is_speaker()).unwrap()
    }

    /// Returns the sessions that the far edge and the sites have had.
    fn sessions_of_peers(&self) -> Vec<u64> {
        let far = self.far.sessions(self.now).into_iter().map(|it| it.peer);
        let all = far.chain(self.sites.values().flat_map(|site| site.peers(self.now)));
        all.map(|it| it.counts["sessions-established"] * u64::from(it.state == "established"))
            .collect()
    }

    fn site_routes(&self, table: TableId) -> BTreeSet<String> {
        self.sites[&table]
            .routes(&RouteQuery::new(usize::MAX))
            .into_iter()
            .map(|it| it.prefix)
            .collect()
    }
}

fn paths(edge: &Edge, table: TableId) -> Vec<PathReport> {
    edge.paths(table, &RouteQuery::new(usize::MAX))
}

/// Returns the prefixes of a table that have a path of this kind.
fn routes(edge: &Edge, table: TableId, kind: &str) -> BTreeSet<String> {
    paths(edge, table).into_iter().filter(|it| it.kind == kind).map(|it| it.prefix).collect()
}

/// Returns these prefixes with the networks of an edge.
fn with_networks(edges: &[u8], more: &[IpNet]) -> BTreeSet<String> {
    let networks = edges
        .iter()
        .flat_map(|edge| [format!("10.{edge}.0.0/24"), format!("2001:db8:{edge}::/64")]);
    networks.chain(more.iter().map(ToString::to_string)).collect()
}

fn way(edge: &Edge, table: TableId, to: &str) -> Option<Way> {
    Some(edge.forwarding().table(table)?.look_up(ip(to), |_| true)?.via)
}
