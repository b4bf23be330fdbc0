//! Connections through real pipes, with and without deferred steps.

use super::records::DELAY_MS;
use crate::counters::{Event, ExtraEvent};
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use crate::packet::{PacketBuilder, parse};
use crate::test_cluster::{Fate, TestCluster};
use core::net::SocketAddr;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::mutant::AnyMutant;
use nearstate_store::{Endpoint, Key};
use proptest::prelude::*;

const SETTLED_MS: u64 = DELAY_MS + 40;
const SHORT_LIFETIME_OVER_MS: u64 = 45_000;
const FIREWALL: &str = "firewall = { check_handshake = false, rules = ['allow in tcp port 8080'] }";
const NAT: &str = "nat.addresses = ['198.19.0.1']";
const SERVICE: &str = "[[chain.load_balancer.service]]\nprotocol = 'tcp'\n\
                       address = '203.0.113.80:80'\nbackends = [{ endpoint = '10.0.1.1:8080' }]";

/// A chain, and a client with its side and its server.
#[derive(Clone, Copy, Debug)]
struct Route(&'static str, &'static [&'static str], (Side, [&'static str; 2]));

const OUT: (Side, [&str; 2]) = (Side::Inside, ["10.0.0.5:4000", "192.0.2.1:80"]);
const IN: (Side, [&str; 2]) = (Side::Outside, ["192.0.2.5:4000", "203.0.113.80:80"]);
const GATEWAY: Route = Route("'firewall', 'nat'", &[FIREWALL, NAT], OUT);
const HAIRPIN: Route = Route(
    "'firewall', 'load-balancer'",
    &[FIREWALL, SERVICE],
    (Side::Inside, ["10.0.0.5:4000", "203.0.113.80:80"]),
);
const ROUTES: &[Route] = &[
    GATEWAY,
    Route("'firewall'", &[FIREWALL], OUT),
    Route("'nat'", &[NAT], OUT),
    Route("'firewall', 'nat'", &[FIREWALL, NAT, "nat.mapping = 'address-and-port-dependent'"], OUT),
    Route("'load-balancer'", &[SERVICE], IN),
    Route("'load-balancer'", &[SERVICE, "method = 'client-address'"], IN),
    Route(
        "'firewall', 'nat', 'load-balancer'",
        &[FIREWALL, NAT, SERVICE, "source_nat = ['10.9.9.1']"],
        IN,
    ),
    Route(
        "'firewall', 'nat64'",
        &[FIREWALL, "nat64 = { prefix = '2001:db8:64::/96', addresses = ['198.19.0.1'] }"],
        (Side::Inside, ["[2001:db8:1::5]:4000", "[2001:db8:64::c000:201]:80"]),
    ),
    HAIRPIN,
];

impl Route {
    fn settings(self) -> String {
        let tables = self.1.join("\n");
        format!("[chain]\nfunctions = [{}]\ntimeouts.tcp_transitory_s = 30\n{tables}", self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sent {
    Client(u8),
    Server(u8),
}

use Sent::{Client, Server};

const OPEN: &[Sent] = &[Client(SYN), Server(SYN | ACK), Client(ACK)];
const DATA: &[Sent] = &[Client(ACK), Server(ACK)];
const CLOSE: &[Sent] = &[Server(FIN | ACK), Client(FIN | ACK), Server(ACK)];

struct Talk {
    cluster: TestCluster,
    client: (Side, FlowTuple),
    server: Option<(Side, FlowTuple)>,
    /// Each SYN has another sequence number.
    syns: u32,
}

impl Talk {
    fn new(route: Route) -> Self {
        let cluster = TestCluster::new(&route.settings()).unwrap();
        cluster.chain().chain().set_level(3);
        let (side, ends) = route.2;
        let ends = ends.map(|it| it.parse::<SocketAddr>().unwrap());
        let [source, destination] = ends.map(|it| Endpoint::new(it.ip(), it.port()));
        let client = (side, FlowTuple { protocol: 6, source, destination });
        Self { cluster, client, server: None, syns: 0 }
    }

    fn send(&mut self, node: usize, sent: Sent) -> Result<(), &'static str> {
        let ((side, tuple), flags) = match sent {
            Client(flags) => (self.client, flags),
            Server(flags) => (self.server.unwrap(), flags),
        };
        self.syns += u32::from(flags == SYN);
        let segment = PacketBuilder::tcp(tuple.source, tuple.destination).flags(flags);
        let answerer = match self.cluster.send(node, side, &segment.seq(self.syns).build()) {
            Fate::Left(side, frame) => (side, parse(&frame).unwrap().tuple.reversed()),
            Fate::Dropped(reason) | Fate::Rejected(reason, _) => return Err(reason),
        };
        match sent {
            Client(_) => assert_eq!(*self.server.get_or_insert(answerer), answerer),
            Server(_) => assert_eq!(self.client, answerer),
        }
        Ok(())
    }

    /// Sends the segments of the client to the first node, and those of the server to the second.
    fn run(&mut self, nodes: [usize; 2], parts: &[&[Sent]]) {
        for sent in parts.concat() {
            self.send(nodes[usize::from(matches!(sent, Server(_)))], sent).unwrap();
        }
    }

    fn waits(&self) -> u64 {
        self.cluster.pipe_counts().event(Event::Commits)
    }

    fn keys(&self) -> Vec<Key> {
        let kinds = [1, 2, 3, 4, 5, 11, 12, 56, 57].into_iter();
        kinds.flat_map(|kind| self.cluster.entries(kind)).map(|(key, _)| key).collect()
    }

    /// Returns how many entries outlast the short lifetime, and how many there were.
    fn survivors(&mut self) -> [usize; 2] {
        let before = self.keys().len();
        self.cluster.advance_ms(SHORT_LIFETIME_OVER_MS);
        [self.keys().len(), before]
    }

    fn stays_open(&mut self) -> bool {
        let [left, all] = self.survivors();
        left == all
    }
}

#[test]
fn a_connection_waits_once_on_a_switch_and_behind_ecmp_and_then_leaves_the_table() {
    for route in ROUTES {
        for nodes in [[0, 0], [0, 1], [2, 1]] {
            let mut talk = Talk::new(*route);
            talk.run(nodes, &[OPEN, DATA, CLOSE]);
            let slots = if route.2 == HAIRPIN.2 { 2 } else { 1 };
            assert_eq!(talk.waits(), slots, "{route:?} at {nodes:?}");
            assert_eq!(talk.survivors()[0], 0, "{route:?} at {nodes:?}");
        }
    }
}

#[test]
fn a_long_connection_waits_once_too() {
    let mut talk = Talk::new(GATEWAY);
    talk.run([0, 1], &[OPEN]);
    assert!(talk.stays_open());
    talk.run([1, 2], &[DATA, CLOSE]);
    assert_eq!((talk.waits(), talk.survivors()[0]), (1, 0));
}

#[test]
fn the_check_of_handshakes_an_older_level_and_exact_features_keep_five_commits() {
    let loose = GATEWAY.settings();
    for (text, level) in [
        (loose.replace("check_handshake = false,", ""), 3),
        (loose.replace("= false", "= true"), 3),
        (loose.replace("= false", "= false, tcp_window = {}"), 3),
        (loose.clone(), 2),
    ] {
        let mut talk = Talk { cluster: TestCluster::new(&text).unwrap(), ..Talk::new(GATEWAY) };
        talk.cluster.chain().chain().set_level(level);
        talk.send(0, Client(SYN)).unwrap();
        assert!(talk.send(0, Client(ACK)).is_err(), "{text}");
        if !text.contains("tcp_window") {
            talk.run([0, 0], &[&OPEN[1..], CLOSE]);
            assert_eq!(talk.waits(), 5, "{text}");
        }
    }
}

#[test]
fn a_flood_gets_the_short_lifetime_also_when_the_queue_is_full() {
    let mut talk = Talk::new(GATEWAY);
    for port in 1..1200 {
        talk.client.1.source.port = port;
        talk.server = None;
        talk.run([0, 1], &[&OPEN[..2]]);
    }
    assert!(talk.cluster.pipe_counts().extra(ExtraEvent::DeferralsRefused) > 0);
    talk.send(0, Client(ACK)).unwrap();
    assert_eq!(talk.survivors(), [3, 3 * 1199], "only the last connection is open");
}

#[test]
fn rules_judge_a_new_syn_while_other_nodes_hold_the_fins() {
    let mut talk = Talk::new(GATEWAY);
    talk.run([0, 0], &[OPEN]);
    talk.cluster.advance_ms(SETTLED_MS);
    talk.run([0, 1], &[CLOSE]);
    assert_eq!(talk.send(2, Server(SYN)), Err("no-state"));
    talk.cluster
        .apply(&GATEWAY.settings().replace("allow in tcp port 8080", "deny out tcp"))
        .unwrap();
    assert_eq!(talk.send(2, Client(SYN)), Err("rule-denied"));
}

#[test]
fn a_simultaneous_open_passes_and_stays_open() {
    for nodes in [[0, 0], [0, 1]] {
        let mut talk = Talk::new(GATEWAY);
        talk.run(nodes, &[&[Client(SYN), Server(SYN), Client(SYN | ACK), Server(SYN | ACK)]]);
        assert!(talk.stays_open());
    }
}

#[test]
fn a_port_that_goes_to_another_server_at_once_keeps_its_short_lifetime() {
    let mut talk = Talk::new(GATEWAY);
    talk.run([0, 0], &[OPEN, CLOSE]);
    talk.client.1.destination.port += 1;
    talk.server = None;
    talk.run([0, 0], &[OPEN, CLOSE]);
    assert_eq!(talk.survivors()[0], 0);
}

#[test]
fn a_young_connection_stays_open_when_the_check_returns() {
    let mut talk = Talk::new(GATEWAY);
    talk.run([0, 0], &[&OPEN[..2]]);
    talk.cluster.apply(&GATEWAY.settings().replace("= false", "= true")).unwrap();
    talk.send(1, Client(ACK)).unwrap();
    assert!(talk.stays_open());
}

#[test]
fn a_reset_passes_after_window_checks_were_added() {
    let mut talk = Talk::new(GATEWAY);
    talk.run([0, 0], &[OPEN]);
    talk.cluster.apply(&GATEWAY.settings().replace("= false", "= false, tcp_window = {}")).unwrap();
    talk.run([0, 0], &[&[Client(RST)]]);
    assert_eq!(talk.survivors()[0], 0);
}

#[test]
fn a_young_connection_stays_open_when_the_lifetimes_change() {
    let table = "\nservice_timeout = [{ protocol = 'tcp', port = 80, transitory_s = 5 }]";
    let mut talk = Talk::new(GATEWAY);
    talk.run([0, 0], &[OPEN]);
    talk.cluster
        .apply(&(GATEWAY.settings() + table + "\ntimeouts.tcp_established_s = 8000"))
        .unwrap();
    assert!(talk.stays_open());
}

#[test]
fn deferred_fins_spare_the_next_connection_with_the_same_sequence_number() {
    for nodes in [[0, 0], [0, 1]] {
        let mut talk = Talk::new(GATEWAY);
        talk.run(nodes, &[OPEN, CLOSE]);
        talk.syns = 0;
        talk.run(nodes, &[OPEN]);
        assert!(talk.stays_open(), "{nodes:?}");
    }
}

#[test]
fn an_acknowledgement_commits_while_the_opener_shortens_the_lifetime() {
    let stays_open = |mutant| {
        AnyMutant::set(mutant);
        let mut talk = Talk::new(GATEWAY);
        talk.run([0, 0], &[&OPEN[..2]]);
        talk.cluster.begin_due(talk.cluster.now().plus_ms(SETTLED_MS));
        talk.send(0, Client(ACK)).unwrap();
        talk.cluster.advance_ms(1);
        talk.cluster.kill(0);
        talk.stays_open()
    };
    assert_eq!(stays_open(Some(AnyMutant::OpenerDefersAfterSettling)), !cfg!(debug_assertions));
    assert!(stays_open(None));
}

#[test]
fn a_follower_writes_a_new_flow_without_reading_and_reads_before_a_drop() {
    let reads = |has_replica: bool| {
        let mut talk = Talk::new(GATEWAY);
        if has_replica {
            talk.cluster.give_far_node_a_replica(true);
        }
        talk.send(2, Client(SYN)).unwrap();
        talk.cluster.pipe_counts().event(Event::WaitsForRead)
    };
    assert_eq!(reads(false) - reads(true), 2, "those of firewall and NAT");
    for route in ROUTES {
        let mut talk = Talk::new(*route);
        talk.cluster.give_far_node_a_replica(false);
        talk.send(0, Client(SYN)).unwrap();
        let keys = talk.keys();
        talk.syns -= 1;
        talk.send(2, Client(SYN)).unwrap();
        talk.send(2, Server(SYN)).unwrap();
        assert_eq!(talk.keys(), keys, "{route:?}");
    }
}

/// The node of a segment, and what happens after it.
fn turns(events: u8) -> impl Strategy<Value = Vec<(usize, u8)>> {
    prop::collection::vec((prop_oneof![Just(0), 0..TestCluster::NODES], 0..events), 16)
}

fn disturbed(route: Route, parts: &[&[Sent]], turns: &[(usize, u8)]) -> Talk {
    let mut talk = Talk::new(route);
    for (sent, &(node, event)) in parts.concat().into_iter().zip(turns) {
        talk.send(node, sent).unwrap();
        match event {
            0 => talk.cluster.advance_ms(SETTLED_MS),
            1 => talk.cluster.advance_ms(DELAY_MS / 2),
            2 => talk.cluster.begin_due(talk.cluster.now().plus_ms(SETTLED_MS)),
            3..8 => {}
            _ => talk.cluster.kill(usize::from(event) % TestCluster::NODES),
        }
    }
    talk
}

const OPEN_COURSES: &[&[&[Sent]]] = &[
    &[OPEN],
    &[OPEN, &[Client(SYN)]],
    &[OPEN, DATA, &[Client(FIN | ACK)]],
    &[OPEN, CLOSE, OPEN],
    &[OPEN, &[Client(FIN | ACK), Client(RST)], OPEN],
    &[&[Client(SYN), Server(RST | ACK)], OPEN],
];
const ENDED_COURSES: &[&[&[Sent]]] = &[
    &[OPEN, DATA, CLOSE],
    &[OPEN, CLOSE, OPEN, CLOSE],
    &[OPEN, &[Client(RST)]],
    &[OPEN, &[Client(FIN | ACK), Server(RST)]],
    &[&[Client(SYN), Server(SYN | ACK), Server(SYN | ACK)]],
    &[&[Client(SYN), Server(RST | ACK)]],
];

proptest! {
    #[test]
    fn no_order_of_nodes_pauses_and_kills_shortens_an_open_connection(
        route in prop::sample::select(ROUTES),
        course in prop::sample::select(OPEN_COURSES),
        turns in turns(11),
    ) {
        prop_assert!(disturbed(route, course, &turns).stays_open());
    }

    #[test]
    fn without_a_kill_an_ended_connection_leaves_the_table(
        route in prop::sample::select(ROUTES),
        course in prop::sample::select(ENDED_COURSES),
        turns in turns(8),
    ) {
        prop_assert_eq!(disturbed(route, course, &turns).survivors()[0], 0);
    }
}
