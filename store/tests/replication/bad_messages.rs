//! Tests invalid messages: each is refused for one reason, counted once, and changes no shard's
//! state.

#![expect(clippy::disallowed_methods, reason = "tests own sockets")]

use crate::cluster::{CLUSTER, Echo, Held, SHARD, SumMachine, TIMEOUT, config};
use futures::FutureExt;
use futures::future::BoxFuture;
use nearstate_store::host::clock::boot_now;
use nearstate_store::net::frame::{self, FRAME_BODY_MAX, FrameKind, WIRE_VERSION};
use nearstate_store::net::messages::{
    Append, AskVote, Ballot, EntryBody, HandOver, Hello, LogEntry, Members, Payload, Position,
    Request, Response, SnapshotChunk, Transactions,
};
use nearstate_store::net::transport::CLIENTS_MAX;
use nearstate_store::server::driver::{AppHandler, Store, StoreConfig};
use nearstate_store::{
    Key, LogIndex, NodeId, Outcome, RefusalReason, ShardId, SlotId, SlotSet, Transaction,
    TransactionId, Value, Write,
};
use nearstate_test_rig::stores::{self, FlowShard, TestStore};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A shard with a replica on this node and another owner.
const FOREIGN: ShardId = ShardId(2);
const LINEAGE: u64 = 0xa;
/// Requests of one connection that are served at a time.
const SERVED_MAX: u64 = 4096;
/// The node id that the test uses.
const PEER: u64 = 6;
const RETIRED: u64 = 8;

/// Never answers requests with the text `wait`.
struct Slow;

impl AppHandler for Slow {
    fn handle(&self, from: Option<NodeId>, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        if request == b"wait" {
            futures::future::pending().boxed()
        } else {
            Echo.handle(from, request)
        }
    }
}

struct Node {
    store: Arc<Store>,
    address: SocketAddr,
}

impl Node {
    /// Starts a node that owns one shard with some contents, and has a replica of another shard.
    async fn start() -> Self {
        let config = StoreConfig { lineage: LINEAGE, ..config(5) };
        let (own, _) = FlowShard::new(&config, SHARD, 64, SlotSet::all(16)).setup();
        let foreign = stores::shard(FOREIGN, SumMachine(Arc::new(Mutex::new(Held::default()))));
        let started = TestStore::try_start(config, vec![own, foreign], Arc::new(Slow));
        let TestStore { store, address } = started.await.unwrap();
        store.initialize(SHARD, &[NodeId(5)]).await.unwrap();
        let mut watch = store.watch(SHARD).unwrap();
        let owns = watch.wait_for(|status| status.owns(boot_now()));
        tokio::time::timeout(TIMEOUT, owns).await.expect("a lone node owns").unwrap();
        Self { store, address }
    }

    /// Lets another node lead for a term, so that there is an outdated term.
    async fn pass_terms(&self) {
        let _led = self.send(&request_bytes(PEER, &append(ballot(3, PEER), vec![]))).await;
        let mut watch = self.store.watch(SHARD).unwrap();
        let owns = watch.wait_for(|status| status.term.0 > 3 && status.owns(boot_now()));
        tokio::time::timeout(TIMEOUT, owns).await.expect("it owns again").unwrap();
    }

    /// Returns the state of every shard.
    async fn state(&self) -> Vec<(ShardId, LogIndex, Option<u64>)> {
        let mut states = Vec::new();
        for shard in [SHARD, FOREIGN] {
            let seen = self.store.inspect(shard, true).await.unwrap();
            assert!(seen.state_hash.is_some());
            states.push((shard, seen.applied, seen.state_hash));
        }
        states
    }

    fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.store.refusals().named().into_iter().collect()
    }

    /// Waits until the counts change, and returns the differences.
    async fn counted_since(
        &self,
        before: &BTreeMap<&'static str, u64>,
    ) -> Vec<(&'static str, u64)> {
        let more = async {
            loop {
                let now = self.counts();
                if now != *before {
                    let rise = |(name, count): (&'static str, u64)| (name, count - before[name]);
                    return now.into_iter().map(rise).filter(|(_, rise)| *rise > 0).collect();
                }
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, more).await.unwrap_or_default()
    }

    async fn send(&self, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        // The node may close the connection before it has read everything.
        let _ = stream.write_all(bytes).await;
        stream
    }
}

fn hello(from: u64) -> Hello {
    let to = if from == 0 { 0 } else { 5 };
    Hello { cluster: CLUSTER, lineage: LINEAGE, from, to, nonce: from }
}

fn hello_bytes(hello: Hello) -> Vec<u8> {
    framed(FrameKind::Hello, 0, &hello.encode().unwrap())
}

fn framed(kind: FrameKind, id: u64, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::encode(kind, id, body, &mut bytes);
    bytes
}

/// Returns a connection's bytes with one request from node `from`, or from a client if it is 0.
fn request_bytes(from: u64, request: &Request) -> Vec<u8> {
    let request = framed(FrameKind::Request, 1, &request.encode().unwrap());
    [hello_bytes(hello(from)), request].concat()
}

/// Returns the bytes of a request that is not checked before sending.
fn unchecked_request(request: &Request) -> Vec<u8> {
    let body = rkyv::to_bytes::<rkyv::rancor::Error>(request).unwrap();
    [hello_bytes(hello(PEER)), framed(FrameKind::Request, 1, &body)].concat()
}

/// Returns a valid frame with one byte changed.
fn with_byte(at: usize, change: impl Fn(u8) -> u8) -> Vec<u8> {
    let mut bytes = hello_bytes(hello(0));
    bytes[at] = change(bytes[at]);
    bytes
}

fn header_only(length: u32) -> Vec<u8> {
    let mut bytes = hello_bytes(hello(0))[..frame::FRAME_HEADER].to_vec();
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    bytes
}

fn put(serial: u64) -> Transaction {
    Transaction {
        id: TransactionId { client: 9, serial },
        slot: SlotId(3),
        conditions: Default::default(),
        writes: core::iter::once(Write::put(Key([1, 2, 3, 4, 5]), Value([serial; 8]))).collect(),
    }
}

type Row = (&'static str, Vec<u8>, RefusalReason);

fn bad_connections() -> Vec<Row> {
    use RefusalReason as R;
    let too_long = FRAME_BODY_MAX as u32 + 1;
    vec![
        ("another cluster", hello_bytes(Hello { cluster: 1, ..hello(PEER) }), R::Cluster),
        ("another lineage", hello_bytes(Hello { lineage: 0xb, ..hello(PEER) }), R::Lineage),
        ("for another node", hello_bytes(Hello { to: 4, ..hello(PEER) }), R::WrongNode),
        ("an older node dials", hello_bytes(hello(3)), R::Direction),
        (
            "another incarnation of an id",
            hello_bytes(Hello { nonce: 77, ..hello(PEER) }),
            R::Reincarnated,
        ),
        ("a removed id", hello_bytes(hello(RETIRED)), R::Retired),
        ("no hello", Vec::new(), R::Silent),
        ("another version", with_byte(8, |_| WIRE_VERSION + 1), R::Version),
        ("another kind of frame", with_byte(9, |_| 9), R::Garbage),
        ("reserved bytes that are not zero", with_byte(10, |_| 1), R::Garbage),
        ("a flipped bit in the body", with_byte(frame::FRAME_HEADER, |byte| byte ^ 1), R::Garbage),
        ("an empty frame", header_only(0), R::Garbage),
        ("a frame that is too long", header_only(too_long), R::Oversize),
        ("the longest frame of all", header_only(u32::MAX), R::Oversize),
        (
            "a frame that is too long, from a node",
            [hello_bytes(hello(PEER)), header_only(too_long)].concat(),
            R::Oversize,
        ),
        ("no hello", framed(FrameKind::Request, 1, &[1; 64]), R::Message),
        ("an invalid hello", framed(FrameKind::Hello, 1, &[1; 3]), R::Message),
        (
            "a second hello",
            [hello_bytes(hello(PEER)), hello_bytes(hello(PEER))].concat(),
            R::Message,
        ),
        (
            "an invalid request",
            [hello_bytes(hello(PEER)), framed(FrameKind::Request, 1, &[0xff; 64])].concat(),
            R::Message,
        ),
        (
            "no transaction",
            unchecked_request(&Request::Transactions(SHARD, Transactions::default())),
            R::Message,
        ),
        (
            "too many transactions",
            unchecked_request(&Request::Transactions(SHARD, vec![put(1); 65].iter().collect())),
            R::Message,
        ),
        (
            "a payload that is too long",
            unchecked_request(&Request::Propose(SHARD, vec![0; 300 << 10])),
            R::Message,
        ),
    ]
}

/// Returns the vote of a leader.
fn ballot(term: u64, node: u64) -> Ballot {
    Ballot { term, node, committed: true }
}

fn append(ballot: Ballot, entries: Vec<LogEntry>) -> Request {
    Request::Append(SHARD, Append { ballot, prev: None, entries, commit: None })
}

fn vote(term: u64, node: u64) -> Request {
    let ballot = Ballot { term, node, committed: false };
    let ask = AskVote { ballot, last_log: None, transfer: false, pre: false, orphaned: false };
    Request::Vote(SHARD, ask)
}

fn hand_over(ballot: Ballot) -> Request {
    Request::HandOver(SHARD, HandOver { ballot, to: 5, last_log: None })
}

fn snapshot(ballot: Ballot, offset: u64, crc: u32) -> Request {
    let last_log = Some(Position { term: 0, index: 900 });
    let members = Members { configs: vec![vec![PEER]], nodes: vec![PEER] };
    let bytes = vec![7; 10];
    let members_at = last_log;
    let total = offset + 10;
    let transfer = 1;
    let chunk = SnapshotChunk {
        ballot,
        transfer,
        last_log,
        members_at,
        members,
        total,
        crc,
        offset,
        bytes,
    };
    Request::Snapshot(SHARD, chunk)
}

fn bad_requests() -> Vec<Row> {
    use RefusalReason as R;
    let node_request = |request| request_bytes(PEER, &request);
    let crc = crc32fast::hash(&[7; 10]);
    let old = ballot(2, PEER);
    let other = ballot(99, 7);
    let nonsense = |term| LogEntry {
        at: Position { term, index: 0 },
        body: EntryBody::Payload(Payload::copy_of(&[1, 2, 3])),
    };
    let crowd = (0..=SERVED_MAX).flat_map(|id| {
        framed(FrameKind::Request, id, &Request::App(b"wait".to_vec()).encode().unwrap())
    });
    vec![
        ("a client proposes", request_bytes(0, &Request::Propose(SHARD, vec![1])), R::ClientMayNot),
        (
            "a client asks for a lease",
            request_bytes(0, &Request::ReadLease(SHARD)),
            R::ClientMayNot,
        ),
        ("a client leads", request_bytes(0, &append(ballot(99, PEER), vec![])), R::ClientMayNot),
        ("leads in the name of another node", node_request(append(other, vec![])), R::ForeignVoice),
        ("a candidacy in the name of another node", node_request(vote(99, 7)), R::ForeignVoice),
        (
            "a snapshot in the name of another node",
            node_request(snapshot(other, 0, crc)),
            R::ForeignVoice,
        ),
        (
            "a hand-over in the name of another node",
            node_request(hand_over(other)),
            R::ForeignVoice,
        ),
        ("a leader of an old term", node_request(append(old, vec![])), R::StaleTerm),
        ("an entry of an old term", node_request(append(old, vec![nonsense(2)])), R::Malformed),
        ("a candidate of an old term", node_request(vote(2, PEER)), R::StaleTerm),
        ("a snapshot of an old term", node_request(snapshot(old, 0, crc)), R::StaleTerm),
        ("a hand-over of an old term", node_request(hand_over(old)), R::StaleTerm),
        (
            "an entry that the machine refuses",
            node_request(append(ballot(99, PEER), vec![nonsense(99)])),
            R::Malformed,
        ),
        ("a snapshot that is damaged", node_request(snapshot(old, 0, !crc)), R::Malformed),
        ("a chunk without its first chunk", node_request(snapshot(old, 10, crc)), R::Busy),
        ("an invalid payload", node_request(Request::Propose(SHARD, vec![1])), R::Malformed),
        ("no such shard", node_request(Request::ReadLease(ShardId(9))), R::NoSuchShard),
        (
            "a read lease for a shard without a region",
            node_request(Request::ReadLease(SHARD)),
            R::Malformed,
        ),
        (
            "transactions for a shard with another owner",
            node_request(Request::Transactions(FOREIGN, [put(1)].iter().collect())),
            R::NotOwner,
        ),
        (
            "a proposal for a shard with another owner",
            node_request(Request::Propose(FOREIGN, vec![0; 8])),
            R::NotOwner,
        ),
        (
            "one request too many",
            hello_bytes(hello(PEER)).into_iter().chain(crowd).collect(),
            R::Busy,
        ),
    ]
}

async fn transact(stream: &mut TcpStream, id: u64, transaction: Transaction) -> Outcome {
    let request = Request::Transactions(SHARD, [transaction].iter().collect()).encode().unwrap();
    stream.write_all(&framed(FrameKind::Request, id, &request)).await.unwrap();
    let mut decoder = frame::FrameDecoder::new();
    let mut buffer = [0; 4096];
    loop {
        while let Some(frame) = decoder.next_frame().unwrap() {
            if frame.kind == FrameKind::Response && frame.id == id {
                match Response::decode(&frame.body).unwrap() {
                    Response::Outcomes(outcomes) => return outcomes[0],
                    other => panic!("{other:?}"),
                }
            }
        }
        let read = tokio::time::timeout(TIMEOUT, stream.read(&mut buffer)).await.unwrap().unwrap();
        assert!(read > 0, "the node closed the connection");
        decoder.feed(&buffer[..read]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_messages_are_counted_by_reason_and_change_no_state() {
    let node = Node::start().await;
    node.store.set_peers(&[(NodeId(RETIRED), node.address)]);
    node.store.set_peers(&[]);
    let mut stream = node.send(&hello_bytes(hello(PEER))).await;
    assert!(matches!(transact(&mut stream, 1, put(1)).await, Outcome::Committed(_)));
    node.pass_terms().await;
    let first = node.state().await;
    assert!(node.counts().values().all(|count| *count == 0), "{:?}", node.counts());

    for (name, bytes, reason) in bad_connections().into_iter().chain(bad_requests()) {
        let before = node.counts();
        let stream = node.send(&bytes).await;
        let counted = node.counted_since(&before).await;
        assert_eq!(counted, [(reason.name(), 1)], "{name}");
        assert_eq!(node.state().await, first, "{name}");
        drop(stream);
    }

    // The number of clients is limited: one more replaces the first.
    let before = node.counts();
    let mut clients = Vec::new();
    for _ in 0..=CLIENTS_MAX {
        let mut client = node.send(&hello_bytes(hello(0))).await;
        client.read_u8().await.unwrap();
        clients.push(client);
    }
    assert_eq!(node.counted_since(&before).await, [(RefusalReason::NoRoom.name(), 1)]);
    let mut rest = Vec::new();
    tokio::time::timeout(TIMEOUT, clients[0].read_to_end(&mut rest)).await.unwrap().unwrap();
    assert_eq!(node.state().await, first);
    node.store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_transactions_take_effect_once_and_refusals_by_the_log_are_remembered() {
    let node = Node::start().await;
    let mut stream = node.send(&hello_bytes(hello(PEER))).await;
    let first = transact(&mut stream, 1, put(1)).await;
    assert!(matches!(first, Outcome::Committed(_)));
    // A repeated message gets the outcome of the first one.
    assert_eq!(transact(&mut stream, 2, put(1)).await, first);
    let elsewhere = Transaction { slot: SlotId(99), ..put(2) };
    let unheld = transact(&mut stream, 3, elsewhere).await;
    assert!(matches!(unheld, Outcome::Refused(_)), "{unheld:?}");
    let seen = node.store.inspect(SHARD, true).await.unwrap();
    let decisions = seen.decisions.unwrap();
    assert_eq!((decisions.committed, decisions.repeated, decisions.refused), (1, 1, 1));
    // The shard may receive the slot later, so this refusal is not remembered.
    assert_eq!(seen.outcomes_remembered, 1);
    let add = Write::Add { key: Key([9, 9, 9, 9, 9]), at: 200, amount: 1 };
    let lost = Transaction { writes: core::iter::once(add).collect(), ..put(3) };
    let refused = transact(&mut stream, 4, lost.clone()).await;
    assert!(matches!(refused, Outcome::Refused(_)), "{refused:?}");
    assert_eq!(transact(&mut stream, 5, lost).await, refused);
    let seen = node.store.inspect(SHARD, true).await.unwrap();
    assert_eq!(seen.outcomes_remembered, 2, "a refusal is state, so that it is given once");
    assert_eq!(seen.decisions.unwrap().repeated, 2);
    node.store.shutdown().await;
}
