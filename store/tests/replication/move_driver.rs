//! Tests the move of a slot between shards of three stores during writes. The driver of the move
//! dies at every possible step, and another one completes the move. No entry is lost or duplicated.
//!
//! A driver is a future, and it dies by being dropped. This happens right after it has sent a
//! message, which may or may not arrive, or when an answer wakes it.

#![expect(clippy::disallowed_methods, reason = "tests own tasks")]

use core::cell::Cell;
use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use nearstate_store::server::driver::{Store, StoreConfig};
use nearstate_store::server::slot_mover::{MoveError, SlotOrder};
use nearstate_store::transaction::Batch;
use nearstate_store::{
    Endpoint, Fill, Key, Outcome, Reply, ShardId, SlotId, SlotSet, TableReader, TenantId,
    Transaction, TransactionId, Value, Write, encode_batch,
};
use nearstate_test_rig::TIMEOUT;
use nearstate_test_rig::stores::{self, FlowShard, PATIENT_TIMING, TestStore, owns, until};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::timeout;

const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
const SLOTS: u32 = 4;
/// The slot that moves.
const SLOT: SlotId = SlotId(1);
const CAPACITY: u32 = 2_000;
/// Number of entries that are written once only. They need more than one piece of a copy.
const STILL: u16 = 700;
/// Number of entries that are written continuously.
const BUSY: u16 = 50;
/// More steps than any move has.
const STEPS_MAX: usize = 500;

struct Node {
    store: Arc<Store>,
    readers: Vec<TableReader>,
    address: SocketAddr,
}

impl Node {
    async fn start(id: u64) -> Self {
        let config = StoreConfig { timing: PATIENT_TIMING, ..stores::config(1, id) };
        let (setups, readers) = SHARDS
            .into_iter()
            .zip([SlotSet::all(SLOTS), SlotSet::none(SLOTS)])
            .map(|(shard, slots)| FlowShard::new(&config, shard, CAPACITY, slots).setup())
            .unzip();
        // Slots move within one thread on the first node, and between two on the others.
        let TestStore { store, address } =
            TestStore::start(config.on_threads(id as usize), setups).await;
        Self { store, readers, address }
    }
}

async fn form() -> Vec<Node> {
    let mut nodes = vec![];
    for id in 1..=3 {
        nodes.push(Node::start(id).await);
    }
    let voters = stores::introduce(nodes.iter().map(|node| (&*node.store, node.address)));
    for (shard, node) in SHARDS.into_iter().zip(&nodes) {
        node.store.initialize(shard, &voters).await.unwrap();
    }
    nodes
}

async fn owner(nodes: &[Node], shard: ShardId) -> &Node {
    until(|| nodes.iter().find(|node| owns(&node.store, shard))).await
}

fn key(number: u16) -> Key {
    Key::new(1, 17, TenantId(0), (Endpoint::v4([10, 0, 0, 1], number), Endpoint::default()))
}

fn value(number: u64) -> Value {
    let mut value = Value::ZERO;
    value.0[0] = number;
    value
}

/// A client, with all values that were acknowledged to it.
struct Client {
    store: Arc<Store>,
    /// The shard that last held the slot, as far as the client knows.
    at: ShardId,
    serial: u64,
    acknowledged: BTreeMap<u16, u64>,
}

impl Client {
    /// Puts the next value into an entry once, on the shard that holds the slot.
    async fn put(&mut self, number: u16) {
        self.serial += 1;
        let key = key(number);
        let value = value(self.serial);
        let fill = Fill::default();
        let transaction = Transaction {
            id: TransactionId { client: 1 << 16, serial: self.serial },
            slot: SLOT,
            conditions: Default::default(),
            writes: [Write::Put { key, value, fill, ttl_s: 0 }].into_iter().collect(),
        };
        let batch = Batch { time_ms: 0, transactions: vec![transaction], seen: vec![] };
        let payload = encode_batch(&batch);
        loop {
            let Ok(reply) = self.store.propose(self.at, payload.clone()).await else { continue };
            let Reply::Outcomes(outcomes) = reply else { panic!("{reply:?}") };
            match outcomes[0] {
                Outcome::Committed(_) => break,
                Outcome::Elsewhere(shard) => self.at = shard,
                // The shard has not adopted the slot yet, or it left the shard so long ago that the
                // shard no longer names its successor. A real client would consult the cluster's
                // map.
                Outcome::Refused(_) => {
                    self.at = if self.at == SHARDS[0] { SHARDS[1] } else { SHARDS[0] };
                    tokio::task::yield_now().await;
                }
                failed @ Outcome::ConditionFailed(_) => panic!("{failed:?}"),
            }
        }
        self.acknowledged.insert(number, self.serial);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Copying,
    Switching,
    Dropping,
    Over,
}

/// Completes a move. `phase` stands for the phase in the cluster's map, and survives the driver.
async fn drive(store: &Store, order: SlotOrder, phase: &Cell<Phase>) {
    let mut copied = None;
    while phase.get() != Phase::Over {
        let done = match phase.get() {
            Phase::Copying => store.copy_slot(&order).await.map(|done| copied = Some(done)),
            Phase::Switching => store.switch_slot(&order, copied.take()).await,
            _ => store.drop_slot(&order).await,
        };
        match done {
            Ok(()) => phase.set(match phase.get() {
                Phase::Copying => Phase::Switching,
                Phase::Switching => Phase::Dropping,
                _ => Phase::Over,
            }),
            Err(MoveError::Again(_)) => tokio::task::yield_now().await,
            Err(error) => panic!("{order:?} in {phase:?}: {error}"),
        }
    }
}

/// The moment at which a driver dies after its last turn.
#[derive(Clone, Copy, Debug)]
enum Death {
    /// Right after the last turn.
    AtOnce,
    /// When an event would have given the driver another turn.
    WhenWoken,
}

/// Runs a driver for at most `turns` turns. Returns whether it completed.
async fn run_driver(driver: impl Future<Output = ()>, turns: usize, death: Death) -> bool {
    let mut driver = pin!(driver);
    let mut had = 0;
    poll_fn(|context| {
        if had == turns {
            return Poll::Ready(false);
        }
        had += 1;
        match driver.as_mut().poll(context) {
            Poll::Pending if had == turns && matches!(death, Death::AtOnce) => Poll::Ready(false),
            turn => turn.map(|()| true),
        }
    })
    .await
}

/// Checks that the target shard holds the slot with all acknowledged values, and the other shard
/// holds nothing of it.
async fn check(nodes: &[Node], client: &Client, to: usize) {
    let at = owner(nodes, SHARDS[to]).await;
    let holder = &at.readers[to];
    let other = &owner(nodes, SHARDS[1 - to]).await.readers[1 - to];
    assert!(holder.holds(SLOT) && !other.holds(SLOT));
    assert_eq!((holder.entries(), other.entries()), (client.acknowledged.len() as u64, 0));
    for (number, acknowledged) in &client.acknowledged {
        let found = holder.get(&key(*number)).expect("it is lost");
        assert_eq!(found.value, value(*acknowledged), "entry {number}");
    }
}

/// Writes until `is_over` is set.
async fn keep_writing(client: Arc<Mutex<Client>>, is_over: Arc<std::sync::atomic::AtomicBool>) {
    let mut number = 0;
    while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
        client.lock().await.put(STILL + number % BUSY).await;
        number += 1;
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_move_completes_if_its_driver_dies_at_any_step() {
    let nodes = form().await;
    let at = owner(&nodes, SHARDS[0]).await.store.clone();
    let mut client = Client { store: at, at: SHARDS[0], serial: 0, acknowledged: BTreeMap::new() };
    for number in 0..STILL {
        client.put(number).await;
    }
    let client = Arc::new(Mutex::new(client));
    let is_over = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let writer = tokio::spawn(keep_writing(client.clone(), is_over.clone()));

    let mut number = 0;
    let mut to = 1;
    let mut deaths = BTreeMap::new();
    for death in [Death::AtOnce, Death::WhenWoken] {
        for turns in 1..STEPS_MAX {
            number += 1;
            let order = SlotOrder { number, slot: SLOT, from: SHARDS[1 - to], to: SHARDS[to] };
            let phase = Cell::new(Phase::Copying);
            let first = owner(&nodes, order.from).await;
            let driver = run_driver(drive(&first.store, order, &phase), turns, death);
            let completed = timeout(TIMEOUT, driver).await.expect("the first driver hangs");
            *deaths.entry(format!("{:?}", phase.get())).or_insert(0) += u32::from(!completed);
            // Another node continues the move.
            let next = nodes.iter().find(|node| node.store.node() != first.store.node()).unwrap();
            let driver = drive(&next.store, order, &phase);
            timeout(TIMEOUT, driver).await.expect("the second driver hangs");
            check(&nodes, &*client.lock().await, to).await;
            to = 1 - to;
            if completed {
                break;
            }
        }
    }
    is_over.store(true, std::sync::atomic::Ordering::Relaxed);
    writer.await.unwrap();
    println!("{number} moves, {} writes, deaths by phase: {deaths:?}", client.lock().await.serial);
    for phase in [Phase::Copying, Phase::Switching, Phase::Dropping] {
        assert!(deaths[&format!("{phase:?}")] > 0, "no driver died while {phase:?}: {deaths:?}");
    }
    for node in &nodes {
        node.store.shutdown().await;
    }
}
