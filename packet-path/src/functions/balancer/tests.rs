//! Real pipes under verdicts and counts, and a model of the properties L1 to L3.

mod limits;
mod options;
mod ports;

use super::connections::Connections;
use super::findings::ProbeFailure;
use super::outages::{News, Outages};
use super::settings::CHECKED_MAX;
use super::verdicts::{BackendId, Verdicts, is_newer_choice};
use crate::chain::Chain;
use crate::config::chain::{ServiceConfig, WhenAllDown};
use crate::config::cluster_document::ClusterDocument;
use crate::extension::{Fate, TestCluster};
use crate::nf::state_key::{KeyKind, SOURCE_PORT};
use crate::nf::test_store::{ACK, FIN, RST, SYN, SYN_ACK};
use crate::packet::parsed::Transport;
use crate::packet::{self, PacketBuilder};
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_placement::system::records::{RecordChange, Records};
use nearstate_store::Endpoint;
use nearstate_store::splitmix::splitmix64;
use std::collections::{BTreeMap, BTreeSet};

const WEB: Endpoint = Endpoint::v4([203, 0, 113, 80], 80);
const SHOP: Endpoint = Endpoint::v4([203, 0, 113, 81], 80);
const CHECK: &str = "check = { kind = 'tcp' }";
const REJECTING: &str = "check = { kind = 'tcp', when_all_down = 'reject' }";

fn client(host: u8, port: u16) -> Endpoint {
    Endpoint::v4([198, 51, 100, host], 2000 + port)
}

fn backend(number: usize) -> Endpoint {
    Endpoint::v4([10, 0, 1, 1], 8000 + number as u16)
}

fn service(address: Endpoint, weights: &[u16], keys: &str) -> String {
    let one = |(at, weight)| format!("{{ endpoint = '{}', weight = {weight} }},", backend(at));
    let backends: String = weights.iter().enumerate().map(one).collect();
    format!(
        "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{address}'\n\
         backends = [{backends}]\n{keys}\n"
    )
}

fn document(services: &str) -> String {
    format!(
        "[chain]\nfunctions = ['firewall', 'load-balancer']\nfirewall.rules = ['allow in any']\n\
         [chain.load_balancer]\ntable_size = 1009\n{services}"
    )
}

fn tcp(flags: u8, from: Endpoint, to: Endpoint) -> Vec<u8> {
    PacketBuilder::tcp(from, to).flags(flags).build()
}

/// Returns the backend that a client's packet has reached, or why it has reached none.
fn reached(fate: &Fate) -> Result<usize, &'static str> {
    match fate {
        Fate::Left(_, frame) => {
            Ok(usize::from(packet::parse(frame).unwrap().tuple.destination.port - 8000))
        }
        Fate::Rejected(reason, _) => Err(reason),
        Fate::Dropped(reason) => panic!("dropped silently as {reason}"),
    }
}

/// A cluster in which each packet goes to a random node.
struct Site {
    cluster: TestCluster,
    document: String,
    services: Vec<ServiceConfig>,
    records: Records,
    random: u64,
}

impl Site {
    fn new(services: &str) -> Self {
        let document = document(services);
        let services = ClusterDocument::parse(&document).unwrap().chain.services().to_vec();
        let cluster = TestCluster::new(&document).unwrap();
        Self { cluster, document, services, records: Records::default(), random: 1 }
    }

    fn below(&mut self, limit: usize) -> usize {
        (splitmix64(&mut self.random) % limit as u64) as usize
    }

    fn id(&self, backend: usize) -> BackendId {
        BackendId::new(&self.services[0], &self.services[0].backends[backend])
    }

    fn set_up(&mut self, backend: usize, is_up: bool) {
        let verdict = if is_up { Ok(()) } else { Err(ProbeFailure::Refused) };
        let change = self.id(backend).judge(RecordChange::new(), &self.records, verdict, 0);
        self.records.apply(&change).unwrap();
        self.restart_with(&self.records.clone());
    }

    /// Gives the nodes a chain that knows only these records, and empty flow caches.
    fn restart_with(&mut self, records: &Records) {
        self.cluster.apply(&self.document).unwrap();
        Verdicts::read(records).impose(&self.services, self.cluster.chain().chain());
    }

    /// Gives the pipes new counts, and returns them.
    fn count(&self) -> Vec<u32> {
        let mut all = Connections::default();
        let entries = self.cluster.entries(KeyKind::BalanceReply as u8);
        entries
            .iter()
            .for_each(|(key, entry)| all.count(key, &entry.value, self.cluster.chain().chain()));
        all.impose(&self.services[0], self.cluster.chain().chain(), TestCluster::NODES as u16);
        (0..self.services[0].backends.len()).map(|backend| all.of(self.id(backend))).collect()
    }

    fn send(&mut self, side: Side, frame: &[u8]) -> Fate {
        let node = self.below(TestCluster::NODES);
        self.cluster.send(node, side, frame)
    }

    fn request(
        &mut self,
        flags: u8,
        client: Endpoint,
        to: Endpoint,
    ) -> Result<usize, &'static str> {
        reached(&self.send(Outside, &tcp(flags, client, to)))
    }

    /// Returns the source with which a backend's segment reaches the client.
    fn answer(&mut self, flags: u8, from: usize, client: Endpoint) -> Endpoint {
        match self.send(Inside, &tcp(flags, backend(from), client)) {
            Fate::Left(_, frame) => packet::parse(&frame).unwrap().tuple.source,
            fate => panic!("{fate:?}"),
        }
    }

    fn connect(&mut self, client: Endpoint, to: Endpoint) -> Result<usize, &'static str> {
        let backend = self.request(SYN, client, to)?;
        assert_eq!(self.answer(SYN_ACK, backend, client), to);
        assert_eq!(self.request(ACK, client, to), Ok(backend));
        Ok(backend)
    }

    fn close(&mut self, client: Endpoint, to: Endpoint) {
        let backend = self.request(FIN, client, to).unwrap();
        assert_eq!(self.answer(FIN, backend, client), to);
    }
}

#[test]
fn a_client_of_a_dead_backend_gets_a_reset_and_then_another_backend() {
    let mut site = Site::new(&service(WEB, &[1, 1], CHECK));
    let client = client(1, 0);
    let dead = site.connect(client, WEB).unwrap();
    (0..20).for_each(|_| assert_eq!(site.request(ACK, client, WEB), Ok(dead)));
    assert!(site.cluster.pipe_counts().event(crate::counters::Event::Shortcuts) > 0);
    site.set_up(dead, false);
    let fate = site.send(Outside, &tcp(ACK, client, WEB));
    let Fate::Rejected("backend-down", Some(reset)) = fate else { panic!("{fate:?}") };
    let reset = packet::parse(&reset).unwrap();
    assert_eq!((reset.tuple.source, reset.transport), (WEB, Transport::Tcp { flags: RST }));
    assert_eq!(site.count(), [0, 0]);
    assert_eq!(site.cluster.count("backend-down", "tcp 203.0.113.80:80"), 1);
    assert_eq!(site.connect(client, WEB), Ok(1 - dead));
}

#[test]
fn the_reset_frees_a_limit_of_the_firewall() {
    let limit = "[[chain.firewall.limit]]\nname = 'one'\nmatch = 'in tcp'\nper = 'all'\n\
                 connections = 1\naction = 'reject'";
    for order in ["'firewall', 'load-balancer'", "'load-balancer', 'firewall'"] {
        let mut site = Site::new(&(service(WEB, &[1, 1], CHECK) + limit));
        site.document = site.document.replace("'firewall', 'load-balancer'", order);
        site.restart_with(&Records::default());
        let dead = site.connect(client(1, 0), WEB).unwrap();
        site.set_up(dead, false);
        assert_eq!(site.connect(client(2, 0), WEB), Err("connection-limit"));
        assert_eq!(site.request(ACK, client(1, 0), WEB), Err("backend-down"));
        assert_eq!(site.connect(client(2, 0), WEB), Ok(1 - dead));
    }
}

#[test]
fn the_clients_of_a_removed_backend_get_a_reset_and_their_units_back() {
    let limit = "[[chain.firewall.limit]]\nname = 'one'\nmatch = 'in tcp'\nper = 'all'\n\
                 connections = 1\naction = 'reject'";
    for (keys, reason) in [("", "no-backend"), (CHECK, "backend-down")] {
        let mut site = Site::new(&(service(WEB, &[1], keys) + limit));
        site.connect(client(1, 0), WEB).unwrap();
        site.cluster.apply(&site.document.replace(":8000", ":8001")).unwrap();
        assert_eq!(site.request(ACK, client(1, 0), WEB), Err(reason));
        assert_eq!(site.request(RST, client(1, 0), WEB), Ok(0));
        assert_eq!(site.connect(client(2, 0), WEB), Ok(1));
    }
}

#[test]
fn only_the_method_client_host_gives_a_client_one_host_for_several_ports() {
    let split = |method: &str| {
        let services = [(WEB, 8000), (SHOP, 9000)].map(|(address, port)| {
            let hosts = (1..=3).map(|host| format!("{{ endpoint = '10.0.1.{host}:{port}' }},"));
            service(address, &[], &format!("method = '{method}'"))
                .replace("[]", &format!("[{}]", String::from_iter(hosts)))
        });
        let mut site = Site::new(&services.concat());
        let mut host = |client, to| match site.send(Outside, &tcp(SYN, client, to)) {
            Fate::Left(_, frame) => packet::parse(&frame).unwrap().tuple.destination.address,
            fate => panic!("{fate:?}"),
        };
        let pairs = (1..=60).map(|it| [host(client(it, 0), WEB), host(client(it, 1), SHOP)]);
        let pairs: Vec<_> = pairs.collect();
        assert_eq!(BTreeSet::from_iter(pairs.iter().flatten()).len(), 3);
        pairs.iter().filter(|[a, b]| a != b).count()
    };
    assert_eq!(split("client-host"), 0);
    assert!(split("client-address") > 20);
}

#[test]
fn a_late_segment_of_the_backend_revives_no_connection_that_was_reset() {
    let mut site = Site::new(&service(WEB, &[1], REJECTING));
    site.connect(client(1, 0), WEB).unwrap();
    for is_up in [false, true] {
        site.set_up(0, is_up);
        assert_eq!(site.request(ACK, client(1, 0), WEB), Err("backend-down"));
        site.answer(ACK, 0, client(1, 0));
        assert_eq!(site.count(), [0]);
    }
    assert_eq!((site.connect(client(1, 0), WEB), site.count()), (Ok(0), vec![1]));
}

#[test]
fn checks_and_shared_backends_work_with_source_nat() {
    let keys = format!("source_nat = ['10.0.9.1']\nmethod = 'least-connections'\n{CHECK}");
    let mut site = Site::new(&[WEB, SHOP].map(|address| service(address, &[1, 1], &keys)).concat());
    for dead in [0, 1] {
        site.set_up(dead, false);
        let fate = site.send(Outside, &tcp(SYN, client(1, 0), WEB));
        let Fate::Left(_, syn) = fate else { panic!("{fate:?}") };
        let source = packet::parse(&syn).unwrap().tuple.source;
        assert_eq!(source.ipv4(), Some([10, 0, 9, 1].into()));
        assert_eq!(site.answer(SYN_ACK, 1 - dead, source), WEB);
        site.set_up(dead, true);
        site.set_up(1 - dead, false);
        assert_eq!(site.request(ACK, client(1, 0), WEB), Err("backend-down"));
    }
}

#[test]
fn the_reset_frees_a_port_of_source_nat_unless_the_client_connects_again() {
    let mut site = Site::new(&service(WEB, &[1], &format!("source_nat = '10.0.9.1'\n{REJECTING}")));
    let connect = |site: &mut Site, client| {
        let fate = site.send(Outside, &tcp(SYN, client, WEB));
        let Fate::Left(_, syn) = fate else { panic!("{fate:?}") };
        site.answer(SYN_ACK, 0, packet::parse(&syn).unwrap().tuple.source);
        assert_eq!(site.request(ACK, client, WEB), Ok(0));
    };
    for client in [client(1, 0), client(2, 0)] {
        connect(&mut site, client);
        site.set_up(0, false);
        assert_eq!(site.request(ACK, client, WEB), Err("backend-down"));
        site.set_up(0, true);
    }
    connect(&mut site, client(2, 0));
    site.cluster.advance_ms(300_000);
    assert_eq!(site.cluster.entries(SOURCE_PORT).len(), 1);
}

#[test]
fn a_client_inside_gets_its_reset_too() {
    let mut site = Site::new(&service(WEB, &[1, 1], CHECK));
    let client = Endpoint::v4([10, 0, 0, 7], 4000);
    let Fate::Left(_, syn) = site.send(Inside, &tcp(SYN, client, WEB)) else { panic!("no way") };
    let syn = packet::parse(&syn).unwrap().tuple;
    site.send(Inside, &tcp(SYN_ACK, syn.destination, syn.source));
    site.set_up(usize::from(syn.destination == backend(1)), false);
    let fate = site.send(Inside, &tcp(ACK, client, WEB));
    let Fate::Left(Inside, reset) = fate else { panic!("{fate:?}") };
    let reset = packet::parse(&reset).unwrap();
    assert_eq!((reset.tuple.destination, reset.transport), (client, Transport::Tcp { flags: RST }));
}

#[test]
fn datagrams_and_repeated_syns_move_but_kept_connections_stay() {
    let keeping = service(WEB, &[1, 1], "check = { kind = 'http', keeps_connections = true }");
    let datagram = PacketBuilder::udp(client(1, 0), WEB).build();
    for (protocol, frame) in [("udp", datagram), ("tcp", tcp(SYN, client(1, 0), WEB))] {
        let mut site = Site::new(&keeping.replace("tcp", protocol));
        let dead = reached(&site.send(Outside, &frame)).unwrap();
        site.set_up(dead, false);
        assert_eq!(reached(&site.send(Outside, &frame)), Ok(1 - dead), "{protocol}");
        assert_eq!(site.count()[dead], 0);
    }
    let mut site = Site::new(&keeping);
    let sick = site.connect(client(1, 0), WEB).unwrap();
    site.set_up(sick, false);
    assert_eq!([SYN, ACK].map(|flags| site.request(flags, client(1, 0), WEB)), [Ok(sick); 2]);
}

#[test]
fn a_node_with_an_old_verdict_leaves_newer_connections_alone() {
    let mut site = Site::new(&service(WEB, &[1], REJECTING));
    site.set_up(0, false);
    let old = site.records.clone();
    site.set_up(0, true);
    site.connect(client(1, 0), WEB).unwrap();
    let choice = site.cluster.entries(KeyKind::Balance as u8)[0].1.value;
    let is_newer =
        |it: &Records| is_newer_choice(&choice, site.cluster.chain().chain(), it.revision());
    assert!(is_newer(&old) && !is_newer(&site.records));
    site.restart_with(&old);
    assert_eq!(site.request(ACK, client(1, 0), WEB), Ok(0));
    site.set_up(0, false);
    assert_eq!(site.request(ACK, client(1, 0), WEB), Err("backend-down"));
}

#[test]
fn a_node_with_an_old_verdict_leaves_reopened_connections_alone() {
    for method in ["hash", "least-connections"] {
        for end in [FIN, RST] {
            let mut site =
                Site::new(&service(WEB, &[1], &format!("method = '{method}'\n{REJECTING}")));
            site.connect(client(1, 0), WEB).unwrap();
            site.request(if end == FIN { FIN } else { ACK }, client(1, 0), WEB).unwrap();
            site.answer(end, 0, client(1, 0));
            site.set_up(0, false);
            let old = site.records.clone();
            site.set_up(0, true);
            site.connect(client(1, 0), WEB).unwrap();
            site.restart_with(&old);
            assert_eq!(site.request(ACK, client(1, 0), WEB), Ok(0), "{method} {end}");
        }
    }
}

#[test]
fn a_total_outage_is_no_recovery() {
    let mut site = Site::new(&service(WEB, &[1, 1], CHECK));
    let down = [0, 1].map(|backend| News::Down(site.id(backend), ProbeFailure::Refused));
    let all = News::AllDown("tcp 203.0.113.80:80".into(), WhenAllDown::UseAll);
    let mut outages = Outages::default();
    for (backend, is_up, expected) in [
        (0, false, vec![down[0].clone()]),
        (1, false, vec![down[1].clone(), all]),
        (1, false, vec![]),
        (0, true, vec![News::Up(site.id(0))]),
    ] {
        site.set_up(backend, is_up);
        assert_eq!(outages.update(&Verdicts::read(&site.records), &site.services), expected);
    }
    assert_eq!(outages.update(&Verdicts::read(&site.records), &[]), []);
}

#[test]
fn a_verdict_moves_only_the_clients_of_its_backend() {
    let keys = format!("method = 'Client_Address'\n{CHECK}");
    let mut site = Site::new(&service(WEB, &[1000, 1000, 1000, 1], &keys));
    let visit = |site: &mut Site, port| -> Vec<usize> {
        let backends =
            (1..=60).map(|host| site.connect(client(host, port), WEB).unwrap()).collect();
        (1..=60).for_each(|host| site.close(client(host, port), WEB));
        backends
    };
    let first = visit(&mut site, 0);
    site.set_up(0, false);
    let without = visit(&mut site, 1);
    let moves = first.iter().zip(&without).filter(|(from, to)| from != to);
    assert_eq!(moves.collect::<BTreeSet<_>>(), [(&0, &1), (&0, &2)].into());
    (1..=2).for_each(|backend| site.set_up(backend, false));
    assert_eq!(visit(&mut site, 2), [3; 60]);
    (1..=2).for_each(|backend| site.set_up(backend, true));
    assert_eq!(visit(&mut site, 3), without);
    site.set_up(0, true);
    assert_eq!(visit(&mut site, 2), first, "clients return, also from ports that they reuse");
}

#[test]
fn least_connections_fills_a_gap_by_weight_without_overshooting() {
    let keys = format!("method = 'least-connections'\n{CHECK}");
    let mut site = Site::new(&service(WEB, &[1, 1, 2], &keys));
    site.set_up(0, false);
    for (host, flows, expected) in
        [(1, 90, [0, 30, 60]), (2, 15, [15, 30, 60]), (3, 135, [60, 60, 120])]
    {
        site.count();
        (0..flows).for_each(|port| assert!(site.connect(client(host, port), WEB).is_ok()));
        let counts = site.count();
        assert!(counts.iter().zip(expected).all(|(it, due)| it.abs_diff(due) <= 3), "{counts:?}");
        site.set_up(0, true);
    }
}

#[test]
fn a_shared_backend_answers_as_the_service_of_each_flow() {
    let both = |weights| [WEB, SHOP].map(|address| service(address, weights, "")).concat();
    let mut site = Site::new(&both(&[1]));
    site.connect(client(1, 0), WEB).unwrap();
    site.connect(client(1, 1), SHOP).unwrap();
    assert_eq!(site.connect(client(1, 0), SHOP), Err("backend-taken"));
    site.close(client(1, 0), WEB);
    assert_eq!(site.connect(client(1, 0), SHOP), Ok(0));
    assert_eq!(site.cluster.entries(KeyKind::Balance as u8).len(), 2);

    let mut site = Site::new(&both(&[1, 1]));
    for client in (0..20).map(|port| client(1, port)) {
        let race = [(0, Outside, tcp(SYN, client, WEB)), (1, Outside, tcp(SYN, client, SHOP))];
        for (fate, service) in site.cluster.send_all(&race).iter().zip([WEB, SHOP]) {
            assert_eq!(site.answer(SYN_ACK, reached(fate).unwrap(), client), service);
        }
    }
}

/// The balancer as operators know it. Backend 3 has the weight 0.
#[derive(Default)]
struct Model {
    rejects: bool,
    is_down: [bool; 4],
    open: BTreeMap<Endpoint, usize>,
}

impl Model {
    fn usable(&self) -> Vec<usize> {
        let up: Vec<_> = (0..3).filter(|backend| !self.is_down[*backend]).collect();
        if up.is_empty() && !self.rejects { (0..3).collect() } else { up }
    }

    fn step(&mut self, site: &mut Site, client: Endpoint) {
        let usable = self.usable();
        match self.open.remove(&client) {
            None if usable.is_empty() => assert_eq!(site.connect(client, WEB), Err("service-down")),
            None => {
                let backend = site.connect(client, WEB).unwrap();
                assert!(usable.contains(&backend));
                self.open.insert(client, backend);
            }
            Some(backend) if !usable.contains(&backend) => {
                assert_eq!(site.request(ACK, client, WEB), Err("backend-down"));
            }
            Some(_) if site.below(4) == 0 => site.close(client, WEB),
            Some(backend) => {
                assert_eq!(site.request(ACK, client, WEB), Ok(backend));
                self.open.insert(client, backend);
            }
        }
    }
}

#[test]
fn random_packets_verdicts_and_kills_agree_with_the_model() {
    for seed in 0..6 {
        let method = ["hash", "client-address", "least-connections"][seed % 3];
        let mut model = Model { rejects: seed % 2 == 0, ..Model::default() };
        let keys =
            format!("method = '{method}'\n{}", if model.rejects { REJECTING } else { CHECK });
        let mut site =
            Site { random: seed as u64, ..Site::new(&service(WEB, &[1, 2, 1, 0], &keys)) };
        for _ in 0..40 {
            let (backend, node) = (site.below(4), site.below(TestCluster::NODES));
            model.is_down[backend] ^= true;
            site.set_up(backend, !model.is_down[backend]);
            site.cluster.kill(node);
            let open = |backend| model.open.values().filter(|it| **it == backend).count() as u32;
            assert_eq!(site.count(), [0, 1, 2, 3].map(open), "seed {seed}");
            for _ in 0..30 {
                let client = client(1 + site.below(6) as u8, site.below(4) as u16);
                model.step(&mut site, client);
            }
        }
    }
}

#[test]
fn checks_are_read_as_people_type_them_and_written_back() {
    let read = |keys| ClusterDocument::parse(&document(&service(WEB, &[1], keys))).unwrap().chain;
    let typed = read("check = { kind = 'HTTP', interval-ms = '1s', status = '2XX, 301 - 302,' }\r");
    let clean =
        read("check = { kind = 'http', interval_ms = 1000, status = ['200-299', '301-302'] }");
    assert_eq!(typed, clean);
    for chain in [clean, read("check = { kind = 'udp', send = 'ping', expect = 'hex:00' }")] {
        assert_eq!(ClusterDocument::parse(&ClusterDocument::text_of(&chain)).unwrap().chain, chain);
    }
    let plain = read("method = 'hash'");
    assert!(!ClusterDocument::text_of(&plain).contains("method"));
    assert!(Chain::new(&plain, 16).unwrap().program().is_none());
}

#[test]
fn a_wrong_check_is_refused_with_its_remedy() {
    let refusal = |services: &str| TestCluster::new(&document(services)).map(drop).unwrap_err();
    for (keys, remedy) in [
        ("kind = 'ping'", "https"),
        ("kind = 'tcp', path = '/'", "set kind = \"http\""),
        ("kind = 'tcp', interval_ms = 2", "give 100 to"),
        ("kind = 'tcp', fall = 0", "give 1 to 100"),
        ("kind = 'http', path = 'health'", "begin with /"),
        ("kind = 'http', path = \"/\\r\\nA: b\"", "begin with /"),
        ("kind = 'http', host = 'shop.test:80'", "without a port"),
        ("kind = 'http', status = '299-200'", "from 200 to 599"),
        ("kind = 'http', status = []", "from 200 to 599"),
        ("kind = 'udp', send = 'hex: 0'", "two digits"),
    ] {
        let said = refusal(&service(WEB, &[1], &format!("check = {{ {keys} }}")));
        assert!(said.contains(remedy), "{keys}: {said}");
    }
    let many = service(WEB, &[1; CHECKED_MAX], CHECK) + &service(SHOP, &[1], CHECK);
    assert!(refusal(&many).contains("at most 1024 backends"));
}
