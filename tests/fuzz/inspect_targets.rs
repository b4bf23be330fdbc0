//! Fuzz targets of intrusion prevention: rule files, the parsers of protocols, and flow states.
//!
//! A conversation is a list of turns. Each has a control byte, a length, and so many bytes.

use crate::engine::Target;
use crate::seal;
use arrayvec::ArrayVec;
use core::net::SocketAddr;
use core::ops::Range;
use nearstate_inspect::domains::{Claim, DomainFinder, DomainState, Sighting};
use nearstate_inspect::samples;
use nearstate_inspect::{
    Arrival, CONTEXT_BYTES, Direction, Engine, FlowState, Header, Match, Packet, RuleFile, RuleSet,
    Scratch, Stream, Variables,
};
use std::sync::LazyLock;

/// The bits of a control byte. Its upper half is the length of the segments, or 0 for one segment.
const FROM_SERVER: u8 = 1;
const DATAGRAM: u8 = 2;
const ON_PORT_53: u8 = 4;
const ENDS: u8 = 8;
const SEGMENT_BYTES_AT: u8 = 4;
/// Most packets of a conversation that are inspected.
const PACKETS_MAX: usize = 256;

const PAYLOAD_RULES: &str = r#"# Rules for bytes
drop tcp $HOME_NET any -> any [80,1000:2000] (msg:"a \"b\""; flow:established,to_server; \
  content:"GET|20|"; depth:4; content:"WORD"; nocase; distance:1; within:90; sid:1; rev:2;)
alert ip any any <> !192.0.2.9 any (content:"|00 01|"; byte_test:1,<,9,0,relative; \
  byte_jump:1,0,relative; isdataat:1,relative; metadata:a b; reference:url,a.test; sid:2;)
alert udp any any -> any any (dsize:>3; pcre:"/w[a-o]+r?d/i"; \
  threshold:type limit, track by_src, count 1, seconds 9; sid:3;)
"#;
const MESSAGE_RULES: &str = r#"# Rules for messages
alert http any any -> any any (http.uri; content:"word"; flowbits:set,asked; sid:11;)
alert http any any -> any any (http.host; content:"word"; sid:12;)
alert http any any -> any any (http.header; content:"word"; sid:13;)
alert http any any -> any any (http.request_body; content:"word"; sid:14;)
alert http any any -> any any (file.data; content:"word"; sid:15;)
alert http any any -> any any (flowbits:isset,asked; http.stat_code; content:"200"; sid:16;)
alert dns any any -> any any (dns.query; content:"word"; bsize:>4; sid:17;)
alert tls any any -> any any (tls.sni; content:"word"; sid:18;)
alert ssh any any -> any any (content:"word"; sid:19;)
alert tls any any -> any any (ssl_state:client_hello; ja3.string; content:","; ja4.hash; \
  content:"t"; flowint:hellos,+,1; xbits:set,a,track ip_src,expire 9; sid:20;)
alert quic any any -> any any (quic.sni; content:"word"; bypass; sid:21;)
"#;

pub(crate) const SIGNATURES: Target = Target {
    name: "signatures",
    samples: || vec![("messages", MESSAGE_RULES.into()), ("payloads", PAYLOAD_RULES.into())],
    is_fresh: false,
    read: read_rules,
    seal: seal::nothing,
};

pub(crate) const PROTOCOLS: Target =
    Target { name: "protocols", samples: conversations, read: read_conversation, ..SIGNATURES };

pub(crate) const INSPECTED_FLOWS: Target =
    Target { name: "inspected-flows", samples: states, read: read_state, ..SIGNATURES };

static ENGINE: LazyLock<Engine> = LazyLock::new(|| {
    let engine = engine_of(&format!("{PAYLOAD_RULES}{MESSAGE_RULES}")).unwrap();
    assert_eq!(engine.skipped(), []);
    engine
});

fn engine_of(text: &str) -> Option<Engine> {
    let file = RuleFile { name: "rules", text };
    RuleSet::parse(&[file], &Variables::default()).ok().map(Engine::new)
}

fn turns(list: &[(u8, &[u8])]) -> Vec<u8> {
    let turn = |&(control, bytes): &(u8, &[u8])| {
        [&[control, u8::try_from(bytes.len()).unwrap()][..], bytes].concat()
    };
    list.iter().flat_map(turn).collect()
}

const GET: &[u8] = b"GET /a/../%77ord?word HTTP/1.1\r\nHost: word.test\r\n\r\n";
/// The body is `a word`, in one stored block.
const COMPRESSED: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n\
    \x1f\x8b\x08\0\0\0\0\0\0\x03\x01\x06\0\xf9\xffa word\x55\xf8\x1e\x51\x06\0\0\0";
const CHUNKED: &[u8] = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
    2\r\nwo\r\n2;a\r\nrd\r\n0\r\n\r\n";
const POST: &[u8] = b"POST / HTTP/1.1\r\nContent-Type: multipart/form-data; boundary=b\r\n\
    Content-Length: 66\r\n\r\n\
    --b\r\nContent-Disposition: form-data; filename=\"f\"\r\n\r\nword\r\n--b--\r\n";
const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x04word\x04test\0\0\x01\0\x01";
const HELLO: &[u8] = b"\x16\x03\x01\0\x41\x01\0\0\x3d\x03\x03thirty-two bytes that are random\
    \0\0\x02\x13\x01\x01\0\0\x12\0\0\0\x0e\0\x0c\0\0\x09word.test";
const NEW_KEYS: &[u8] = b"\0\0\0\x0c\x0a\x15\0\0\0\0\0\0\0\0\0\0";

fn conversations() -> Vec<(&'static str, Vec<u8>)> {
    let requests = [samples::get2(1, Some("word.test"), "/"), samples::get2(3, None, "/word")];
    let answer = samples::answer("word.test", [192, 0, 2, 1]);
    vec![
        (
            "dns-answer",
            turns(&[
                (DATAGRAM | ON_PORT_53, QUERY),
                (DATAGRAM | ON_PORT_53 | FROM_SERVER, &answer),
            ]),
        ),
        (
            "hellos",
            turns(&[
                (0, &samples::records(22, &samples::hello(&["word.test"], 0))),
                (FROM_SERVER, &samples::server_hello()),
            ]),
        ),
        (
            "http2",
            turns(&[
                (0, &samples::preface()),
                (0x70, &requests.concat()),
                (0, &samples::frame(0, 1, 3, b"word")),
            ]),
        ),
        ("chunked", turns(&[(0x70, GET), (0x30 | FROM_SERVER, CHUNKED)])),
        ("compressed", turns(&[(0, GET), (0x50 | FROM_SERVER | ENDS, COMPRESSED)])),
        ("dns-tcp", turns(&[(ON_PORT_53, b"\0\x1b"), (0x90 | ON_PORT_53, QUERY)])),
        ("dns-udp", turns(&[(DATAGRAM | ON_PORT_53, QUERY)])),
        ("form", turns(&[(0xf0, POST)])),
        ("ssh", turns(&[(FROM_SERVER, b"SSH-2.0-a\r\n"), (0, b"SSH-2.0-word\r\n"), (0, NEW_KEYS)])),
        ("tls", turns(&[(0xb0, HELLO), (FROM_SERVER, b"\x17\x03\x03\0\x01a")])),
    ]
}

/// A stream that checks that the engine stays within its run.
struct Checked<'a> {
    bytes: &'a [u8],
    run: Range<u64>,
}

impl Stream for Checked<'_> {
    fn bytes(&mut self, range: Range<u64>) -> &[u8] {
        if range.is_empty() {
            return &[];
        }
        assert!(self.run.start <= range.start && range.end <= self.run.end, "{range:?}");
        &self.bytes[range.start as usize..range.end as usize]
    }
}

/// Whether a flow stays at one node, or each packet comes to one that has not seen the flow.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caches {
    Warm,
    Cold,
}

/// A flow in the hands of a reassembler.
struct Flow<'a> {
    engine: &'a Engine,
    scratch: Scratch,
    caches: Caches,
    streams: [Vec<u8>; 2],
    /// The first state, and the one after each packet.
    states: Vec<FlowState>,
    matches: Vec<Match>,
    notes: Vec<u8>,
    firewall: Firewall,
}

/// The reader of domains beside the engine.
#[derive(Default)]
struct Firewall {
    finder: DomainFinder,
    state: DomainState,
    notes: Vec<u8>,
    claims: Vec<Claim>,
}

impl Firewall {
    fn read(&mut self, packet: &Packet<'_>, stream: Option<(&Arrival, &mut dyn Stream)>) {
        let Self { finder, state, notes, claims } = self;
        finder.notes().load(notes);
        finder.read(state, packet, stream, &mut |sighting| {
            if let Sighting::Claim(claim) = sighting {
                claims.push(*claim);
            }
        });
        finder.notes().changed().inspect(|new| *notes = new.to_vec());
        assert_eq!(DomainState::decode(&state.encode()).as_ref(), Some(&*state));
    }
}

impl<'a> Flow<'a> {
    fn new(engine: &'a Engine, state: FlowState, caches: Caches) -> Self {
        let (streams, matches, notes, firewall) = Default::default();
        Self {
            engine,
            scratch: engine.scratch(),
            caches,
            streams,
            states: vec![state],
            matches,
            notes,
            firewall,
        }
    }

    fn hear(mut self, mut conversation: &[u8]) -> Self {
        while let [control, length, rest @ ..] = conversation {
            let (turn, later) = rest.split_at(rest.len().min(usize::from(*length)));
            let size = match control >> SEGMENT_BYTES_AT {
                0 => usize::MAX,
                size => size.into(),
            };
            turn.chunks(size).for_each(|payload| self.inspect(control & !ENDS, payload));
            if control & ENDS != 0 {
                self.inspect(*control, &[]);
            }
            conversation = later;
        }
        self
    }

    fn inspect(&mut self, control: u8, payload: &[u8]) {
        let number = self.states.len();
        if number > PACKETS_MAX {
            return;
        }
        let mut state = self.states[number - 1].clone();
        let packet = packet(control, payload);
        self.scratch.notes().load(&self.notes);
        if control & DATAGRAM == 0 {
            let bytes = &mut self.streams[packet.direction as usize];
            let start = bytes.len() as u64;
            bytes.extend_from_slice(payload);
            let context = start.saturating_sub(CONTEXT_BYTES as u64);
            let kept_from = state.keep_from(packet.direction).map_or(context, |it| it.min(context));
            let mut arrival = Arrival::default();
            arrival.cache_id = if self.caches == Caches::Cold { number as u64 } else { 1 };
            arrival.fresh = start..bytes.len() as u64;
            arrival.ordered = arrival.fresh.clone();
            arrival.run = kept_from..arrival.fresh.end;
            arrival.is_last = control & ENDS != 0;
            let mut checked = Checked { bytes: &bytes[..], run: arrival.run.clone() };
            let stream: &mut dyn Stream = &mut checked;
            self.engine.inspect(&mut self.scratch, &mut state, &packet, Some((&arrival, stream)));
            let kept_from = self.firewall.state.keep_from(packet.direction);
            arrival.run.start = kept_from.map_or(context, |it| it.min(context));
            checked.run = arrival.run.clone();
            self.firewall.read(&packet, Some((&arrival, &mut checked)));
        } else {
            self.engine.inspect(&mut self.scratch, &mut state, &packet, None);
            self.firewall.read(&packet, None);
        }
        self.scratch.notes().changed().inspect(|new| self.notes = new.to_vec());
        assert_eq!(FlowState::decode(&encoded(&state)).as_ref(), Some(&state));
        self.states.push(state);
        self.matches.extend_from_slice(self.scratch.matches());
    }
}

fn packet(control: u8, payload: &[u8]) -> Packet<'_> {
    let client = SocketAddr::from(([10, 0, 0, 1], 4000));
    let server =
        SocketAddr::from(([192, 0, 2, 1], if control & ON_PORT_53 == 0 { 80 } else { 53 }));
    let mut header = Header::default();
    header.protocol = if control & DATAGRAM == 0 { 6 } else { 17 };
    let mut packet = match control & FROM_SERVER {
        0 => Packet::new(client, server, header, Direction::ToServer, payload),
        _ => Packet::new(server, client, header, Direction::ToClient, payload),
    };
    packet.is_established = true;
    packet
}

fn encoded(state: &FlowState) -> Vec<u8> {
    let mut bytes = ArrayVec::new();
    state.encode(&mut bytes);
    bytes.to_vec()
}

/// Runs rules over some packets of each protocol.
fn read_rules(bytes: &[u8]) -> bool {
    let engine = engine_of(&String::from_utf8_lossy(bytes));
    let Some(engine) = engine.filter(|engine| engine.rules().next().is_some()) else {
        return false;
    };
    let http = turns(&[(0, GET), (FROM_SERVER, CHUNKED)]);
    for conversation in [http, turns(&[(DATAGRAM | ON_PORT_53, QUERY)]), turns(&[(0, HELLO)])] {
        Flow::new(&engine, FlowState::default(), Caches::Warm).hear(&conversation);
    }
    true
}

/// Checks that the result does not depend on what a node has cached.
fn read_conversation(bytes: &[u8]) -> bool {
    let [warm, cold] = [Caches::Warm, Caches::Cold]
        .map(|caches| Flow::new(&ENGINE, FlowState::default(), caches).hear(bytes));
    assert_eq!(warm.states, cold.states);
    assert_eq!(warm.matches, cold.matches);
    assert_eq!(warm.firewall.claims, cold.firewall.claims);
    warm.states.iter().any(|state| state.application().is_some())
}

/// Returns the state in the middle of each conversation.
fn states() -> Vec<(&'static str, Vec<u8>)> {
    let middle = |(name, conversation): (&'static str, Vec<u8>)| {
        let flow = Flow::new(&ENGINE, FlowState::default(), Caches::Warm).hear(&conversation);
        (name, encoded(&flow.states[flow.states.len() / 2]))
    };
    conversations().into_iter().map(middle).collect()
}

/// The engine must go on from any state that it accepts, also with bytes that do not fit.
fn read_state(bytes: &[u8]) -> bool {
    let Some(state) = FlowState::decode(bytes) else { return false };
    assert_eq!(FlowState::decode(&encoded(&state)).as_ref(), Some(&state));
    let conversation = turns(&[(0, POST), (FROM_SERVER, CHUNKED), (ENDS, HELLO)]);
    Flow::new(&ENGINE, state, Caches::Cold).hear(&conversation);
    true
}
