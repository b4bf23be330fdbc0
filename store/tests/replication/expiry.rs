//! Tests expiry in real stores: every entry expires once, at the same point on all replicas, and
//! never early, even if the owner dies meanwhile. Also tests that notes of seen entries reach all
//! replicas.
//!
//! All times are those in the log. The tests measure no durations.

use nearstate_store::disk::{DiskConfig, Durability};
use nearstate_store::flow::FlowMachine;
use nearstate_store::flow::machine::{Machine, Reply, SnapshotBegun, SnapshotError};
use nearstate_store::flow::upkeep::{Upkeep, UpkeepClock};
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::link::LinkCompletion;
use nearstate_store::server::driver::{Store, StoreConfig};
use nearstate_store::transaction::{Condition, SeenNote, WRITES_MAX};
use nearstate_store::{
    Doorbell, Endpoint, Fill, Key, LogIndex, NodeId, Outcome, ShardId, SlotId, SlotSet, SoftTerms,
    Tally, TenantId, Transaction, TransactionId, Value, Write, decode_batch,
};
use nearstate_test_rig::stores::{self, FlowShard, TestStore, owns, until};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

const SHARD: ShardId = ShardId(1);
const CAPACITY: u32 = 1000;
const SOFT: SoftTerms = SoftTerms { within_ms: 200 };

/// The effects of the log as one replica applied it.
#[derive(Debug, Default)]
struct Seen {
    /// The shard's time at each put.
    put: BTreeMap<Key, u64>,
    /// Entries that expired, with the shard's time.
    expired: Vec<(Key, u64)>,
    told: Vec<SeenNote>,
    /// Number of entries after the last batch.
    entries: u64,
}

/// A flow machine that records what it applies.
struct Watched(FlowMachine, Arc<Mutex<Seen>>);

impl Machine for Watched {
    fn check(payload: &[u8]) -> Result<(), nearstate_store::flow::machine::PayloadError> {
        FlowMachine::check(payload)
    }

    fn apply(&mut self, index: LogIndex, payload: &[u8]) -> Reply {
        let reply = self.0.apply(index, payload);
        let batch = decode_batch(payload).expect("was checked");
        let Reply::Outcomes(outcomes) = &reply else { panic!("{reply:?}") };
        let mut seen = self.1.lock().unwrap();
        let time_ms = self.0.time_ms();
        let decided = batch.transactions.iter().zip(outcomes);
        for (transaction, _) in decided.filter(|(_, o)| matches!(o, Outcome::Committed(_))) {
            match transaction.conditions.first() {
                Some(Condition::Expired(key, _)) => seen.expired.push((*key, time_ms)),
                _ => seen.put.extend(transaction.writes.iter().filter_map(|write| match write {
                    Write::Put { key, .. } => Some((*key, time_ms)),
                    _ => None,
                })),
            }
        }
        seen.told.extend(batch.seen);
        seen.entries = self.0.reader().entries();
        reply
    }

    fn upkeep(&mut self, clock: &UpkeepClock, work: &mut Upkeep) {
        self.0.upkeep(clock, work);
    }

    fn time_ms(&self) -> u64 {
        self.0.time_ms()
    }

    fn begin_snapshot(&mut self) -> SnapshotBegun {
        self.0.begin_snapshot()
    }

    fn snapshot_piece(&mut self, out: &mut Vec<u8>) -> bool {
        self.0.snapshot_piece(out)
    }

    fn give_up_snapshot(&mut self) {
        self.0.give_up_snapshot();
    }

    fn install(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        self.0.install(snapshot)
    }

    fn state_hash(&self) -> u64 {
        self.0.state_hash()
    }
}

struct Node {
    store: Arc<Store>,
    seen: Arc<Mutex<Seen>>,
    address: SocketAddr,
}

impl Node {
    async fn start(id: u64) -> Self {
        Self::start_with(stores::config(1, id)).await
    }

    async fn start_with(config: StoreConfig) -> Self {
        Self::with_table(config, CAPACITY, &[]).await
    }

    /// Starts a node with a table that has entries for these keys.
    async fn with_table(config: StoreConfig, capacity: u32, keys: &[Key]) -> Self {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let shard = FlowShard::new(&config, SHARD, capacity, SlotSet::all(4));
        let (setup, _) = shard.setup_with(|mut machine| {
            // Owners replicate only the packets that come a good while after the last known one.
            let a_minute_ago = wall_ms() - 60_000;
            for (serial, keys) in (1..).zip(keys.chunks(WRITES_MAX)) {
                let id = TransactionId { client: 1, serial };
                let fill = Fill::default();
                let put =
                    |key: &Key| Write::Put { key: *key, value: Value::ZERO, fill, ttl_s: 300 };
                let writes = keys.iter().map(put).collect();
                machine.apply_one(
                    LogIndex(0),
                    a_minute_ago,
                    &Transaction { id, writes, ..Default::default() },
                );
            }
            Watched(machine.with_soft_state(SOFT), seen.clone())
        });
        let TestStore { store, address } = TestStore::start(config, vec![setup]).await;
        Self { store, seen, address }
    }

    fn owns(&self) -> bool {
        owns(&self.store, SHARD)
    }

    /// Commits a put through a link, on any node.
    async fn put(&self, key: Key, ttl_s: u32) {
        let bell = Arc::new(Doorbell::new().unwrap());
        let client = u64::from(key.ends().0.port) << 16 | self.store.node().0;
        let mut link = self.store.pipe_link(client, bell);
        let put = Write::Put { key, value: Value::ZERO, fill: Fill::default(), ttl_s };
        let transaction = Transaction {
            id: TransactionId { client, serial: 1 },
            slot: SlotId(1),
            conditions: Default::default(),
            writes: [put].into_iter().collect(),
        };
        link.submit(1, SHARD, &transaction, boot_now().plus_ms(60_000)).unwrap();
        let answered = until(|| link.poll()).await;
        let outcome = matches!(
            answered,
            LinkCompletion::Transaction { outcome: Ok(Outcome::Committed(_)), .. }
        );
        assert!(outcome, "{answered:?}");
    }
}

fn key(number: u16) -> Key {
    Key::new(1, 17, TenantId(0), (Endpoint::v4([10, 0, 0, 1], number), Endpoint::default()))
}

async fn form() -> Vec<Node> {
    let mut nodes = vec![];
    for id in 1..=3 {
        nodes.push(Node::start(id).await);
    }
    let voters = stores::introduce(nodes.iter().map(|node| (&*node.store, node.address)));
    nodes[0].store.initialize(SHARD, &voters).await.unwrap();
    nodes
}

async fn owner(nodes: &[Node]) -> usize {
    until(|| nodes.iter().position(Node::owns)).await
}

const ENTRIES: u16 = 40;

const fn ttl_s(number: u16) -> u32 {
    number as u32 % 4 + 1
}

/// Checks that each entry has expired once and in time, equally on all replicas.
fn check_expiries(nodes: &[Node], dead: &Node) {
    let [one, two] = [&nodes[0], &nodes[1]].map(|node| node.seen.lock().unwrap());
    assert_eq!((one.entries, two.entries), (0, 0));
    assert_eq!(one.expired, two.expired, "replicas disagree");
    let mut keys: Vec<Key> = one.expired.iter().map(|(key, _)| *key).collect();
    keys.sort_unstable();
    let mut expected: Vec<Key> = (0..ENTRIES).map(key).collect();
    expected.sort_unstable();
    assert_eq!(keys, expected, "every entry expired once");
    for (expired, at_ms) in &one.expired {
        let least = one.put[expired] + u64::from(ttl_s(expired.ends().0.port)) * 1000;
        assert!(*at_ms >= least, "{expired:?} expired {} ms early", least - at_ms);
    }
    let known = dead.seen.lock().unwrap();
    assert_eq!(known.expired[..], one.expired[..known.expired.len()], "the log has not changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_entry_expires_once_and_never_early_even_if_the_owner_dies() {
    let mut nodes = form().await;
    owner(&nodes).await;
    for number in 0..ENTRIES {
        nodes[usize::from(number) % 3].put(key(number), ttl_s(number)).await;
    }
    // Some entries have expired, and others will.
    let first = owner(&nodes).await;
    until(|| (nodes[first].seen.lock().unwrap().expired.len() >= 5).then_some(())).await;
    let dead = nodes.remove(first);
    dead.store.shutdown().await;
    for node in &nodes {
        let all = || node.seen.lock().unwrap().expired.len() >= usize::from(ENTRIES);
        until(|| all().then_some(())).await;
    }
    check_expiries(&nodes, &dead);
    for node in nodes {
        node.store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_seen_on_another_node_are_reported_to_all_replicas() {
    let nodes = form().await;
    let at = owner(&nodes).await;
    let other = &nodes[(at + 1) % 3];
    other.put(key(7), 16).await;
    let mut link = other.store.pipe_link(99, Arc::new(Doorbell::new().unwrap()));
    let told = |node: &Node| node.seen.lock().unwrap().told.iter().any(|n| n.key == key(7));
    until(|| {
        link.note_seen(SHARD, &key(7), (boot_now(), Tally::ZERO));
        nodes.iter().all(told).then_some(())
    })
    .await;
    assert_eq!(link.notes_lost(), 0);
    let counts: u64 = nodes
        .iter()
        .filter_map(|node| node.store.upkeep_counts(SHARD))
        .map(|counts| counts.told)
        .sum();
    assert!(counts >= 1, "{counts}");
    for node in nodes {
        node.store.shutdown().await;
    }
}

/// Each flow has one keep-alive, and all come at once. Without its note a flow would expire.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_packet_of_each_of_200_000_flows_is_reported_to_their_owner() {
    const FLOWS: u32 = 200_000;
    let keys: Vec<Key> = (0..FLOWS.into()).map(|number| Key([2, number, 0, 0, 0])).collect();
    let start = |id, keys| {
        let config = StoreConfig { timing: stores::PATIENT_TIMING, ..stores::config(1, id) };
        Node::with_table(config, FLOWS, keys)
    };
    let nodes = [start(1, &keys).await, start(2, &[]).await];
    stores::introduce(nodes.iter().map(|node| (&*node.store, node.address)));
    let [owner, other] = &nodes;
    owner.store.initialize(SHARD, &[NodeId(1)]).await.unwrap();
    until(|| owner.owns().then_some(())).await;
    let mut link = other.store.pipe_link(99, Arc::new(Doorbell::new().unwrap()));
    keys.iter().for_each(|key| link.note_seen(SHARD, key, (boot_now(), Tally::ZERO)));
    assert_eq!(link.notes_lost(), 0);
    let mut is_told = vec![false; keys.len()];
    let mut missing = FLOWS;
    let deadline = boot_now().plus_ms(120_000);
    let mut polls = tokio::time::interval(core::time::Duration::from_millis(10));
    while missing > 0 {
        polls.tick().await;
        while link.must_poll() {
            link.poll();
        }
        assert_eq!(link.notes_lost(), 0);
        let told = core::mem::take(&mut owner.seen.lock().unwrap().told);
        for note in told {
            missing -= u32::from(!core::mem::replace(&mut is_told[note.key.0[1] as usize], true));
        }
        assert!(boot_now() < deadline, "{missing} flows are not reported");
    }
    for node in nodes {
        node.store.shutdown().await;
    }
}

/// A durable node returns under its old id, and the log remembers its owner's proposals. The
/// expiries after the restart must differ from them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_expire_after_a_restart_as_before() {
    let scratch = tempfile::tempdir().unwrap();
    let durability = || Durability::Disk(DiskConfig::new(scratch.path().join("n1")));
    let start = || {
        Node::start_with(StoreConfig {
            durability: durability(),
            ..StoreConfig::new(1, NodeId(1), 1)
        })
    };
    let mut expired_before = 0;
    for life in 0..3_u16 {
        let node = start().await;
        node.store.set_peers(&[(NodeId(1), node.address)]);
        if life == 0 {
            node.store.initialize(SHARD, &[NodeId(1)]).await.unwrap();
        }
        until(|| node.owns().then_some(())).await;
        for number in 0..20 {
            node.put(key(100 * life + number), 1).await;
        }
        // A restarted node applies the log again, so earlier expiries count again.
        let expired = || node.seen.lock().unwrap().expired.len();
        until(|| (expired() == expired_before + 20).then_some(())).await;
        expired_before += 20;
        assert_eq!(node.seen.lock().unwrap().entries, 0);
        // The counters rise slightly later than the machine.
        let counts = || node.store.upkeep_counts(SHARD).unwrap();
        until(|| (counts().expired == 20).then_some(())).await;
        assert_eq!(counts().undecided, 0, "life {life}: {:?}", counts());
        node.store.shutdown().await;
    }
}
