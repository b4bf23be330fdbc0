//! Real pipes under decisions, and what they measure.

use super::Feedback;
use super::book::{self, Book, Full};
use super::decision::{Action, Decision, POLICY};
use super::orders::{Order, Party};
use super::reports::Report;
use super::signals::{ClientKey, Signals};
use crate::extension::{Fate, TestCluster};
use crate::nf::test_store::{ACK, FIN, RST, SYN, SYN_ACK};
use crate::packet::{self, PacketBuilder};
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_placement::system::records::{RECORDS_BYTES_MAX, Records};
use nearstate_store::Endpoint;

const WEB: Endpoint = Endpoint::v4([203, 0, 113, 80], 80);
const NOW_S: u64 = 1_000_000;
const FIRST: &str = "10.0.1.1:8000";

fn client(host: u8, port: u16) -> Endpoint {
    Endpoint::v4([198, 51, 100, host], 2000 + port)
}

fn document(keys: &str, service_keys: &str) -> String {
    let backends = [0, 1, 2, 3].map(|at| format!("{{ endpoint = '10.0.1.1:800{at}' }}")).join(",");
    let service = |protocol| {
        format!(
            "[[chain.load_balancer.service]]\nprotocol = '{protocol}'\naddress = '{WEB}'\n\
             backends = [{backends}]\n{service_keys}\n"
        )
    };
    format!(
        "[chain]\nfunctions = ['firewall', 'load-balancer', 'feedback']\n\
         firewall.rules = ['allow in any', 'allow out any']\n[chain.feedback]\n{keys}\n\
         [chain.load_balancer]\ntable_size = 1009\n{}{}",
        service("tcp"),
        service("udp")
    )
}

/// A cluster in which the nodes take turns at the packets.
struct Site {
    cluster: TestCluster,
    records: Records,
    turn: usize,
    step: usize,
}

impl Site {
    fn new(keys: &str, service_keys: &str) -> Self {
        let cluster = TestCluster::new(&document(keys, service_keys)).unwrap();
        Self { cluster, records: Records::default(), turn: 0, step: 1 }
    }

    fn feedback(&self) -> &Feedback {
        Feedback::of(self.cluster.chain().chain()).unwrap()
    }

    fn decisions(&self, subject: &str, action: Action) -> Result<Vec<Decision>, String> {
        self.feedback().decisions_of(&Order::new(subject.parse()?, action, 60), NOW_S)
    }

    fn store(&mut self, tenant: &str, by: &str, subject: &str, action: Action) {
        let mut book = Book::open(&self.records);
        for decision in self.decisions(subject, action).unwrap() {
            book.put(tenant, &Decision { by: by.into(), ..decision }, &[], NOW_S).unwrap();
        }
        self.records.apply(&book.changes()[0]).unwrap();
        self.impose_at(NOW_S);
    }

    fn impose_at(&self, now_s: u64) {
        self.feedback().impose(self.cluster.chain().chain(), "a", &self.records, now_s);
    }

    /// Returns the packet's new destination, or why it was dropped.
    fn send(&mut self, side: Side, packet: &PacketBuilder) -> Result<Endpoint, &'static str> {
        self.turn += self.step;
        match self.cluster.send(self.turn % TestCluster::NODES, side, &packet.build()) {
            Fate::Left(_, frame) => Ok(packet::parse(&frame).unwrap().tuple.destination),
            Fate::Dropped(reason) | Fate::Rejected(reason, _) => Err(reason),
        }
    }

    fn syn(&mut self, from: Endpoint) -> Result<Endpoint, &'static str> {
        self.send(Outside, &PacketBuilder::tcp(from, WEB).flags(SYN).seq(100))
    }

    /// Opens a connection with a handshake of 3 ms, and returns its backend.
    fn open(&mut self, from: Endpoint) -> Endpoint {
        let backend = self.syn(from).unwrap();
        self.cluster.advance_ms(3);
        self.answer(backend, from, SYN_ACK, 500, b"");
        self.ask(from, ACK, b"").unwrap();
        backend
    }

    fn ask(&mut self, from: Endpoint, flags: u8, data: &[u8]) -> Result<Endpoint, &'static str> {
        let packet = PacketBuilder::tcp(from, WEB).flags(flags).seq(101).ack(501).payload(data);
        self.send(Outside, &packet)
    }

    fn answer(&mut self, backend: Endpoint, to: Endpoint, flags: u8, sequence: u32, data: &[u8]) {
        let packet = PacketBuilder::tcp(backend, to).flags(flags).seq(sequence).ack(101);
        self.send(Inside, &packet.payload(data)).unwrap();
    }

    /// Returns how many of 1,000 new flows reach the first backend.
    fn first_per_mille(&mut self, host: u8) -> usize {
        (0..1000).filter(|port| self.syn(client(host, *port)).unwrap().port == 8000).count()
    }

    /// Lets the node allocate its tables.
    fn warmed_up(mut self) -> Self {
        self.open(client(9, 0));
        self.feedback().take_signals();
        self
    }
}

#[test]
fn open_flows_outlast_weights_limits_and_blocks() {
    let mut site = Site::new("", "");
    let open: Vec<_> = (0..40).map(|port| site.open(client(1, port))).collect();
    let datagram = |port| PacketBuilder::udp(client(1, port), WEB);
    let udp = site.send(Outside, &datagram(0));
    site.store("a", "me", FIRST, Action::Weight { percent: 1 });
    site.store("a", "me", "198.51.100.0/24", Action::Limit { flows_per_s: 1 });
    site.store("a", "me", "198.51.100.1", Action::Block);
    (0..TestCluster::NODES).for_each(|node| site.cluster.kill(node));
    for (port, backend) in (0..).zip(open) {
        assert_eq!(site.ask(client(1, port), ACK, b"more"), Ok(backend));
    }
    assert_eq!(site.send(Outside, &datagram(0)), udp);
    assert_eq!(site.send(Outside, &datagram(1)), Err("client-blocked"));
    assert_eq!(site.syn(client(1, 50)), Err("client-blocked"));
    assert_eq!(site.ask(client(1, 51), ACK, b"midstream").map_err(drop), Err(()));
    // The block also holds beside the services, but not for answers to hosts inside.
    let host = Endpoint::v4([10, 0, 0, 7], 53);
    let inbound = PacketBuilder::udp(client(1, 0), host);
    assert_eq!(site.send(Outside, &inbound), Err("client-blocked"));
    site.send(Inside, &PacketBuilder::udp(host, client(1, 0))).unwrap();
    assert_eq!(site.send(Outside, &inbound), Ok(host));
    site.impose_at(NOW_S + 60);
    assert!((50..55).all(|port| site.syn(client(1, port)).is_ok()));
}

#[test]
fn the_policys_weights_count_only_in_the_mode_act_and_operators_overrule_them() {
    for method in ["hash", "least-connections"] {
        for (keys, expected) in [("", 210..290), ("mode = 'act'", 15..50)] {
            let mut site = Site::new(keys, &format!("method = '{method}'"));
            site.store("a", POLICY, FIRST, Action::Weight { percent: 10 });
            let share = site.first_per_mille(1);
            assert!(expected.contains(&share), "{method}, {keys}: {share}");
        }
    }
    let mut site = Site::new("mode = 'act'", "");
    site.store("a", POLICY, FIRST, Action::Weight { percent: 10 });
    site.store("a", "me", FIRST, Action::Weight { percent: 100 });
    assert!((210..290).contains(&site.first_per_mille(1)));
}

#[test]
fn a_limit_holds_for_all_nodes_together_and_spares_listed_clients() {
    let mut site = Site::new("never_block = ['198.51.100.3']", "");
    site.store("a", "me", "198.51.100.0/24", Action::Limit { flows_per_s: 10 });
    let mut passed = 0;
    for port in 0..400 {
        let (from, datagram) = (client(1, port), PacketBuilder::udp(client(2, port), WEB));
        let fate = if port % 2 == 0 { site.syn(from) } else { site.send(Outside, &datagram) };
        assert!(matches!(fate, Ok(_) | Err("client-limited")), "{fate:?}");
        passed += u32::from(fate.is_ok());
        site.syn(client(3, port)).unwrap();
        site.cluster.advance_ms(10);
    }
    // A burst of one second, and four seconds of the rate.
    assert!((45..=50).contains(&passed), "{passed}");
}

#[test]
fn a_node_times_handshakes_and_first_answers_and_counts_failures() {
    let mut site = Site::new("", "").warmed_up();
    site.step = 0;
    let from = client(1, 0);
    let backend = site.open(from);
    site.ask(from, ACK, b"GET").unwrap();
    (0..3).for_each(|_| site.answer(backend, from, ACK, 501, b""));
    site.cluster.advance_ms(200);
    site.answer(backend, from, ACK, 501, b"OK");
    site.cluster.advance_ms(900);
    site.answer(backend, from, FIN | ACK, 503, b"later");
    let refused = site.syn(client(1, 1)).unwrap();
    site.answer(refused, client(1, 1), RST | ACK, 0, b"");
    let half_open = site.syn(client(1, 2)).unwrap();
    site.cluster.advance_ms(3);
    site.answer(half_open, client(1, 2), SYN_ACK, 500, b"");
    let Signals { backends, clients, opened, .. } = site.feedback().take_signals();
    let sum = backends.values().copied().reduce(|mut sum, one| (sum.add(&one), sum).1).unwrap();
    assert_eq!([opened, sum.opened, sum.accepted, sum.resets], [3, 3, 2, 1]);
    let times = [sum.handshakes, sum.answers].map(|it| (it.count, it.typical_us().unwrap() + 500));
    assert_eq!(times.map(|(count, time_us)| (count, time_us / 1000)), [(2, 3), (1, 200)]);
    let own = clients[&ClientKey::of(from.address)];
    assert_eq!([own.opened, own.accepted, own.established, own.proven], [3, 2, 1, 1]);
    assert_eq!(site.feedback().take_signals(), Signals::default());

    // A client that gives up shows a backend that hangs.
    site.open(client(1, 3));
    site.ask(client(1, 3), ACK, b"GET").unwrap();
    site.cluster.advance_ms(5_000);
    site.ask(client(1, 3), FIN | ACK, b"").unwrap();
    let hung = site.feedback().take_signals().backends.into_values().next().unwrap();
    assert!(hung.answers.typical_us() > Some(4_900_000), "{hung:?}");
}

#[test]
fn a_flood_of_sources_does_not_hide_a_busy_client() {
    let mut site = Site::new("", "").warmed_up();
    for number in 0..4000_u16 {
        let [high, low] = number.to_be_bytes();
        site.syn(Endpoint::v4([100, 64, high, low], 2000)).unwrap();
        if number % 20 == 0 {
            site.syn(client(1, number)).unwrap();
        }
    }
    let signals = site.feedback().take_signals();
    assert!(signals.clients[&ClientKey::of(client(1, 0).address)].opened > 190);
    assert!(signals.clients.len() <= 32 && signals.untracked > 0 && signals.opened == 4200);
}

#[test]
fn tenants_with_the_same_addresses_share_nothing() {
    let (mut site, other) = (Site::new("", ""), Site::new("", ""));
    for tenant in ["a-b", "ab", "default"] {
        site.store(tenant, "me", "198.51.100.1", Action::Block);
        site.store(tenant, "me", FIRST, Action::Weight { percent: 1 });
    }
    assert!((210..290).contains(&site.first_per_mille(1)));
    site.feedback().note_reports(&[Report::new(FIRST.parse().unwrap(), 0, 50)]).unwrap();
    assert_eq!(other.feedback().take_signals(), Signals::default());
    assert_eq!(book::read(&site.records, "a"), []);
}

#[test]
fn decisions_stay_within_their_room() {
    let (site, mut records) = (Site::new("", ""), Records::default());
    let block = |number: u32| {
        let subject = core::net::Ipv4Addr::from_bits(0x6440_0000 + number).to_string();
        Decision {
            reason: "r".repeat(120),
            ..site.decisions(&subject, Action::Block).unwrap()[0].clone()
        }
    };
    let mut book = Book::open(&records);
    let mut fill = |tenant| (0..).find_map(|at| book.put(tenant, &block(at), &[], NOW_S).err());
    assert_eq!([fill("a"), fill("default")], [Some(Full::Tenant), Some(Full::Cluster)]);
    book.changes().iter().for_each(|change| assert!(records.apply(change).is_ok()));
    assert!(serde_json::to_vec(&records).unwrap().len() < RECORDS_BYTES_MAX * 3 / 8);
    let (mut book, stored) = (Book::open(&records), book::read(&records, "a"));
    assert_eq!(book.put("a", &block(0), &stored, NOW_S), Ok(()));
    assert_eq!(book.put("a", &block(70), &stored, NOW_S), Err(Full::Tenant));
    assert_eq!(book.put("a", &block(70), &stored, NOW_S + 60), Ok(()));
    let mut book = Book::open(&Records::default());
    let mut put = |tenant: &str, at| book.put(tenant, &block(at), &[], NOW_S);
    assert_eq!((0..).find_map(|at| put(&format!("t{at}"), 0).err()), Some(Full::Cluster));
    assert!((0..100).all(|at| put("default", at).is_ok()));
}

#[test]
fn wrong_orders_reports_and_settings_are_refused_with_a_remedy() {
    let site = Site::new("never_block = ['192.0.2.0/24']", "");
    for (subject, action, words) in [
        ("0.0.0.0/0", Action::Block, "use a rule"),
        ("192.0.2.7", Action::Block, "`never_block` has 192.0.2.0/24"),
        ("::ffff:192.0.2.7", Action::Block, "`never_block`"),
        ("198.51.100.7/24", Action::Block, "first address"),
        ("a\u{1b}[2J", Action::Block, "'a\\u{1b}[2J' is not an IP address"),
        (FIRST, Action::Block, "without a port"),
        (FIRST, Action::Weight { percent: 0 }, "drains"),
        ("10.0.1.1:9", Action::Weight { percent: 5 }, "no service has"),
        ("198.51.100.7", Action::Limit { flows_per_s: 0 }, "or block"),
    ] {
        let error = site.decisions(subject, action).unwrap_err();
        assert!(error.contains(words), "{subject}: {error}");
    }
    let report = |subject: &str, bad, latency_us| Report {
        latency_us,
        ..Report::new(subject.parse::<Party>().unwrap(), 0, bad)
    };
    for (wrong, words) in [
        (report(FIRST, u64::MAX, None), "report 2: give at most"),
        (report(FIRST, 1, Some(u64::MAX)), "milliseconds"),
        (report("198.51.100.7", 1, Some(5)), "only a backend"),
        (report("198.51.100.0/24", 1, None), "one client"),
    ] {
        let error = site.feedback().note_reports(&[report(FIRST, 1, None), wrong]).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
    assert_eq!(site.feedback().take_signals(), Signals::default());
    let many = |net| (0..200).map(|it| report(&format!("100.64.{net}.{it}"), 1, None)).collect();
    let noted = [0, 1, 0].map(many).map(|all: Vec<_>| site.feedback().note_reports(&all));
    assert_eq!(noted, [Ok(0), Ok(144), Ok(0)]);
    for (keys, words) in [("mode = 'on'", "may be show, act"), ("lifetime_s = '10s'", "20 to")] {
        let error = TestCluster::new(&document(keys, "")).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}
