//! Tests of the interface, with a function that gives each flow a ticket from a shared bucket.

use super::*;
use crate::config::cluster_document::ClusterDocument;
use crate::counters::Event;
use crate::frame::Frame;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::tcp::flags::{RST, SYN};
use crate::packet::{PacketBuilder, Parsed, Transport, parse};
use crate::trace::{Found, trace_packet};
use crate::verdict::Verdict;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{Bucket, Endpoint, Entry, Key, ShardId, TenantId, Time, Value, Write};
use serde::Deserialize;

const TICKET: State = State::new(250, "ticket", "A flow that may pass.")
    .described_by(|_, value| format!("has a ticket: {}", value.is_some()));
const STOCK: State = State::new(251, "stock", "The sold tickets.").ended_by(close);
const CLOSED: State = State::new(252, "closed", "What the timer leaves.");
const SOLD: Term = Term::new("sold", "Tickets.");
const SEEN: Term = Term::new("seen", "Packets.");
const SOLD_OUT: Term = Term::new("sold-out", "No ticket is left.");
static OFFICE: Definition = Definition::new("ticket-office", "Sells tickets.", build)
    .states(&[TICKET, STOCK, CLOSED])
    .counters(&[SOLD, SEEN])
    .reasons(&[SOLD_OUT]);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    tickets_max: u64,
    #[serde(default)]
    marks: bool,
}

#[derive(Debug)]
struct Office {
    settings: Settings,
    sold: Counter,
    seen: Counter,
    sold_out: Reason,
}

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let office = Office {
        settings: setup.settings()?,
        sold: setup.counter(&SOLD, ""),
        seen: setup.counter(&SEEN, "all"),
        sold_out: setup.reason(&SOLD_OUT),
    };
    setup.add(office);
    Ok(())
}

fn only(state: State) -> Key {
    state.key(TenantId(0), 0, Endpoint::default(), Endpoint::default())
}

fn close(key: &Key, entry: &Entry, ending: &mut Ending) {
    ending.writes.extend([Write::Delete(*key), Write::put(only(CLOSED), entry.value)]);
}

impl PacketFunction for Office {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let tuple = if call.side() == Inside { call.tuple() } else { call.tuple().reversed() };
        let ticket = TICKET.key(call.tenant(), tuple.protocol, tuple.source, tuple.destination);
        call.count(self.seen, 1);
        if call.read(call.slot(), &ticket)?.is_some() {
            return if self.settings.marks { call.edit([4; 4]) } else { Ok(()) };
        }
        let stock = only(STOCK);
        let slot = call.slot_of(&stock);
        if call.peek(slot, &stock)?.is_none() {
            let bucket = Bucket::new(self.settings.tickets_max, 0).encode();
            return Err(call.put(slot, stock, None, bucket, 60));
        }
        Err(match call.take_outcome() {
            None => call.try_commit(slot, |changes| changes.writes.push(Bucket::add(stock, 1))),
            Some(Err(_)) => self.sold_out.reject(),
            Some(Ok(())) => {
                call.count_commit(self.sold, 1);
                call.log_commit(self.sold);
                call.put(call.slot(), ticket, None, Value::ZERO, 10)
            }
        })
    }

    fn edit(&self, note: &Note, frame: &mut Frame, parsed: &Parsed) {
        let mut packet = Ipv4Packet::new_unchecked(&mut frame.bytes[parsed.ip.into()..]);
        packet.set_ttl(packet.ttl() - note[0] as u8);
        packet.fill_checksum();
    }
}

fn settings(table: &str) -> String {
    register(&OFFICE).unwrap();
    format!(
        "[chain]\nfunctions = ['firewall', 'ticket-office', 'nat']\n\
         nat.addresses = ['198.19.0.0/28']\nfirewall.rules = ['allow in tcp']\n\
         nat.static = [{{ external = '198.19.0.1:80', inside = '10.0.0.9:80', \
         protocol = 'tcp' }}]\n\
         [chain.ticket-office]\n{table}"
    )
}

const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);

fn datagram(host: u8) -> Vec<u8> {
    PacketBuilder::udp(Endpoint::v4([10, 0, 0, host], 4000), SERVER).ttl(20).build()
}

#[test]
fn outputs_happen_once_however_often_a_packet_passes() {
    let mut cluster = TestCluster::new(&settings("tickets-max = 40\nmarks = true")).unwrap();
    let frames: Vec<_> = (1..=90).map(|host| (host.into(), Inside, datagram(host))).collect();
    for round in 1..=3 {
        let mut left = 0;
        for fate in cluster.send_all(&frames) {
            let Fate::Left(Outside, frame) = fate else {
                assert_eq!(fate, Fate::Rejected("sold-out", None));
                continue;
            };
            let ip = usize::from(parse(&frame).unwrap().ip);
            assert_eq!(Ipv4Packet::new_unchecked(&frame[ip..]).ttl(), 16);
            left += 1;
        }
        assert_eq!((left, cluster.count("sold", "")), (40, 40));
        assert_eq!(cluster.count("seen", "all"), 90 * round);
        assert_eq!(cluster.count("sold-out", ""), 50 * round);
        cluster.apply(&settings("tickets-max = 40\nmarks = true")).unwrap();
    }
    assert_eq!(cluster.take_log().len(), 40);
}

#[test]
fn known_flows_use_the_cache_and_timers_end_their_entries() {
    let mut cluster = TestCluster::new(&settings("tickets_max = 1")).unwrap();
    for _ in 0..6 {
        assert!(matches!(cluster.send(0, Inside, &datagram(1)), Fate::Left(..)));
        cluster.advance_ms(5_000);
    }
    assert_eq!(cluster.pipe_counts().event(Event::Shortcuts), 4);
    cluster.advance_ms(10_000);
    assert_eq!(cluster.send(0, Inside, &datagram(1)), Fate::Rejected("sold-out", None));
    cluster.advance_ms(40_000);
    assert_eq!([TICKET, STOCK, CLOSED].map(|state| cluster.entries(state.kind).len()), [0, 0, 1]);
}

#[test]
fn the_reset_for_a_hairpin_reaches_the_host_inside() {
    let mut cluster = TestCluster::new(&settings("tickets_max = 1")).unwrap();
    let client = Endpoint::v4([10, 0, 0, 1], 4000);
    let forward = Endpoint::v4([198, 19, 0, 1], 80);
    let fate = cluster.send(0, Inside, &PacketBuilder::tcp(client, forward).flags(SYN).build());
    let Fate::Left(Inside, frame) = fate else { panic!("{fate:?}") };
    let Parsed { tuple, transport, .. } = parse(&frame).unwrap();
    assert_eq!((tuple.source, tuple.destination), (forward, client));
    assert!(matches!(transport, Transport::Tcp { flags } if flags & RST != 0));
}

#[test]
fn a_trace_shows_all_commits_of_a_function() {
    let cluster = TestCluster::new(&settings("tickets_max = 1")).unwrap();
    let chain = cluster.chain();
    let mut read = |_, _: &Key| Some(Found { entry: None, shard: ShardId(1), access: None });
    let packet = (Inside, &datagram(1)[..]);
    let records = trace_packet(chain.chain(), chain.steering(), cluster.now(), packet, &mut read);
    let text: String = records.iter().map(|record| format!("{record}\n")).collect();
    for words in
        ["step 2/3  ticket-office", "has a ticket: false", "counts  sold", "leaves    then"]
    {
        assert!(text.contains(words), "{words} is missing in\n{text}");
    }
}

#[test]
fn settings_keep_their_order_and_errors_name_their_key() {
    let good = settings("tickets_max = 1");
    let chain = ClusterDocument::parse(&good).unwrap().chain;
    assert_eq!(chain.function_names(), ["firewall", "ticket-office", "nat"]);
    assert_eq!(ClusterDocument::parse(&ClusterDocument::text_of(&chain)).unwrap().chain, chain);
    for (from, to, words) in [
        ("max = 1", "max = 'one'", "`chain.ticket_office.tickets_max`: it is a text"),
        ("tickets_max", "ticket_max", "did you mean `tickets_max`?"),
        ("tickets_max = 1", "", "`tickets_max` is missing"),
        ("max = 1", "max = 1\ntickets-max = 2", "is set twice"),
        ("'ticket-office',", "", "does not list ticket-office"),
        ("'firewall',", "'firewall', 'ticket-office',", "stands twice"),
        ("'ticket-office'", "'ticket-ofice'", "did you mean `ticket-office`?"),
    ] {
        let error = TestCluster::new(&good.replace(from, to)).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}

/// Requests six writes for each packet, so that no other function has room.
#[derive(Debug)]
struct Greedy;

impl NetworkFunction for Greedy {
    fn name(&self) -> &'static str {
        "greedy"
    }

    fn key(&self, _: &Packet<'_>) -> Option<Key> {
        None
    }

    fn process(
        &self,
        _: Time,
        _: &mut Packet<'_>,
        _: Option<&Entry>,
        all: &mut Changes,
    ) -> Verdict {
        all.writes.extend([Write::Delete(only(CLOSED)); 6]);
        Verdict::Forward
    }
}

impl PacketFunction for Greedy {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        call.run(self)
    }
}

#[test]
fn changes_beyond_one_transaction_drop_their_packet() {
    static GREEDY: Definition = Definition::new("greedy", "Fills the transaction.", |setup| {
        setup.add(Greedy);
        Ok(())
    });
    register(&GREEDY).unwrap();
    let balancer = "load_balancer.service = [{ protocol = 'udp', address = '192.0.2.1:80', \
                    method = 'client-address', backends = [{ endpoint = '10.0.1.1:80' }] }]";
    for (functions, side, more) in [
        ("'firewall', 'greedy'", Inside, ""),
        ("'greedy', 'firewall'", Inside, ""),
        ("'load-balancer', 'greedy'", Outside, balancer),
    ] {
        let settings = format!("[chain]\nfunctions = [{functions}]\n{more}");
        let fate = TestCluster::new(&settings).unwrap().send(0, side, &datagram(1));
        assert_eq!(fate, Fate::Dropped("store-refused"), "{functions}");
    }
}

#[test]
fn names_and_kinds_have_one_function() {
    const fn named(name: &'static str) -> Definition {
        Definition::new(name, "", build)
    }
    static REFUSED: [(Definition, RegisterError); 6] = [
        (named("Gate"), RegisterError::BadName("Gate")),
        (named("nat"), RegisterError::NameTaken("nat")),
        (named("timeouts"), RegisterError::NameTaken("timeouts")),
        (named("gate").reasons(&[SOLD_OUT]), RegisterError::NameTaken("sold-out")),
        (named("gate").states(&[TICKET]), RegisterError::Kind(250)),
        (named("gate").states(&[State::new(127, "low", "")]), RegisterError::Kind(127)),
    ];
    register(&OFFICE).unwrap();
    for (definition, error) in &REFUSED {
        assert_eq!(register(definition).as_ref(), Err(error));
    }
    for state in definitions().flat_map(|definition| definition.states) {
        assert_eq!(registry::state(state.kind).unwrap().name, state.name);
    }
}
