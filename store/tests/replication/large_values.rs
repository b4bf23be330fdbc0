//! Tests large values in real stores: through links, a move of their slot, the end of their owner,
//! a restart from files, and a backup.

use nearstate_store::disk::{DiskConfig, Durability};
use nearstate_store::flow::first_state::FirstState;
use nearstate_store::host::clock::boot_now;
use nearstate_store::large::{LargeAnswer, LargeEdit, LargeQuota, LargeRequest};
use nearstate_store::link::{LinkFull, PipeLink};
use nearstate_store::server::driver::StoreConfig;
use nearstate_store::server::slot_mover::SlotOrder;
use nearstate_store::{
    Address, Doorbell, Key, NodeId, Outcome, ShardId, SlotId, SlotSet, Time, Transaction,
    TransactionId, Value, Version, Write,
};
use nearstate_test_rig::stores::{self, FlowShard, PATIENT_TIMING, TestStore, owns, until};
use std::sync::Arc;

const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
const SLOTS: u32 = 4;
const SLOT: SlotId = SlotId(1);
const CAPACITY: u32 = 100;
const LARGEST: u64 = LargeEdit::BYTES_MAX as u64;

fn config(node: u64) -> StoreConfig {
    StoreConfig { timing: PATIENT_TIMING, ..stores::config(1, node) }
}

/// Starts a store. Its first shard has all slots.
async fn start(config: StoreConfig) -> TestStore {
    let shards = SHARDS.into_iter().zip([SlotSet::all(SLOTS), SlotSet::none(SLOTS)]);
    let setup = |(shard, slots)| FlowShard::new(&config, shard, CAPACITY, slots).setup().0;
    TestStore::start(config.clone(), shards.map(setup).collect()).await
}

async fn owner(nodes: &[TestStore], shard: ShardId) -> usize {
    until(|| nodes.iter().position(|node| owns(&node.store, shard))).await
}

fn soon() -> Time {
    boot_now().plus_ms(30_000)
}

fn key(stream: u64) -> Key {
    Key([1, 0, 0, 0, stream])
}

fn content(stream: u64, range: core::ops::Range<u64>) -> Vec<u8> {
    range.map(|offset| (offset % 251 + stream) as u8).collect()
}

/// A packet thread that writes streams.
struct Client {
    link: PipeLink,
    id: TransactionId,
    in_flight: usize,
}

impl Client {
    fn new(node: &TestStore, client: u64) -> Self {
        let link = node.store.pipe_link(client, Arc::new(Doorbell::new().unwrap()));
        Self { link, id: TransactionId { client, serial: 0 }, in_flight: 0 }
    }

    fn write(&mut self, stream: u64, range: core::ops::Range<u64>) -> Result<(), LinkFull> {
        let mut edit = LargeEdit::new();
        edit.begin(key(stream), LargeQuota::new(Address::default(), u64::MAX, u64::MAX));
        edit.write(range.start, &content(stream, range)).unwrap();
        self.id.serial += 1;
        let writes = [Write::put(key(stream), Value::ZERO)].into_iter().collect();
        let transaction = Transaction { id: self.id, slot: SLOT, writes, ..Transaction::default() };
        self.link.submit_large(0, SHARDS[0], &transaction, &edit, soon())?;
        self.in_flight += 1;
        Ok(())
    }

    async fn until_committed(&mut self) {
        for _ in 0..core::mem::take(&mut self.in_flight) {
            let (_, outcome) = until(|| self.link.poll_transaction()).await;
            assert!(matches!(outcome, Ok(Outcome::Committed(_))), "{outcome:?}");
        }
    }

    /// Loads a stream. No replica has the version, so the owner answers.
    async fn load(&mut self, shard: ShardId, stream: u64) -> LargeAnswer {
        let ranges = [0..LARGEST, LARGEST..u64::MAX];
        let request = LargeRequest::new(SLOT, key(stream), Version(u64::MAX), &ranges);
        self.link.load_large(stream, shard, &request, soon()).unwrap();
        let (token, answer) = until(|| self.link.poll_large()).await;
        assert_eq!(token, stream);
        answer.expect("an owner lives")
    }

    async fn check(&mut self, shard: ShardId, stream: u64, length: u64) {
        let answer = self.load(shard, stream).await;
        let bytes = answer.pieces().map(|(_, piece)| piece).collect::<Vec<_>>().concat();
        assert!(bytes == content(stream, 0..length), "{} bytes of {stream}", bytes.len());
        self.link.recycle_large(answer);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_survive_their_owner_and_the_move_of_their_slot() {
    let mut nodes = vec![start(config(1)).await, start(config(2)).await, start(config(3)).await];
    let voters = stores::introduce(nodes.iter().map(|node| (&*node.store, node.address)));
    for shard in SHARDS {
        nodes[0].store.initialize(shard, &voters).await.unwrap();
    }
    let first = owner(&nodes, SHARDS[0]).await;
    let mut client = Client::new(&nodes[(first + 1) % 3], 1);
    let streams = (0..99).take_while(|stream| client.write(*stream, 0..LARGEST).is_ok()).count();
    assert_eq!(streams, 8, "the bytes in flight are limited");
    client.until_committed().await;
    client.check(SHARDS[0], 7, LARGEST).await;
    assert_eq!(client.load(SHARDS[0], 99).await.entry(), None);

    // Together these edits exceed a message.
    (0..8).for_each(|stream| client.write(stream, LARGEST..LARGEST + 200_000).unwrap());
    nodes.remove(first).store.shutdown().await;
    client.until_committed().await;
    let mut length = LARGEST + 200_000;
    client.check(SHARDS[0], 0, length).await;

    let order = SlotOrder { number: 1, slot: SLOT, from: SHARDS[0], to: SHARDS[1] };
    owner(&nodes, order.to).await;
    let driver = nodes[owner(&nodes, order.from).await].store.clone();
    let mut copied = driver.copy_slot(&order).await.ok();
    (0..8).for_each(|stream| client.write(stream, length..length + 1500).unwrap());
    client.until_committed().await;
    length += 1500;
    while driver.switch_slot(&order, copied.take()).await.is_err() {}
    while driver.drop_slot(&order).await.is_err() {}
    for stream in 0..8 {
        client.check(order.to, stream, length).await;
    }
    let bytes = 8 * (length + LargeQuota::VALUE_BYTES + LargeQuota::RUN_BYTES);
    for TestStore { store, .. } in &nodes {
        let held = || SHARDS.map(|shard| store.large_bytes(shard));
        until(|| (held() == [Some(0), Some(bytes)]).then_some(())).await;
    }

    // A replica with the wanted version answers without an owner.
    let entry = client.load(order.to, 0).await.entry().unwrap();
    let alone = nodes.remove(1 - owner(&nodes, order.to).await);
    nodes[0].store.shutdown().await;
    let mut link = Client::new(&alone, 2).link;
    let request = LargeRequest::new(SLOT, key(0), entry.version, &[]);
    link.load_large(0, order.to, &request, soon()).unwrap();
    assert_eq!(until(|| link.poll_large()).await.1.unwrap().entry(), Some(entry));
    let newer = LargeRequest::new(SLOT, key(0), Version(u64::MAX), &[]);
    link.load_large(1, order.to, &newer, boot_now().plus_ms(20)).unwrap();
    assert_eq!(until(|| link.poll_large()).await, (1, None));
    alone.store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_return_from_a_backup_and_from_files() {
    let old = start(config(1)).await;
    old.store.initialize(SHARDS[0], &[NodeId(1)]).await.unwrap();
    let mut client = Client::new(&old, 1);
    client.write(1, 0..5000).unwrap();
    client.until_committed().await;
    until(|| owns(&old.store, SHARDS[0]).then_some(())).await;
    let mut state = FirstState::new(SlotSet::all(SLOTS), CAPACITY, &[], 1);
    state.add(&old.store.copy_state(SHARDS[0]).await.unwrap().bytes).unwrap();
    old.store.shutdown().await;

    let directory = tempfile::tempdir().unwrap();
    let durability = Durability::Disk(DiskConfig::new(directory.path().join("node")));
    let durable = StoreConfig { durability, ..config(1) };
    let new = start(durable.clone()).await;
    new.store.initialize_from(SHARDS[0], state.finish().unwrap()).await.unwrap();
    let mut client = Client::new(&new, 1);
    client.write(1, 5000..5000 + LARGEST).unwrap();
    client.until_committed().await;
    new.store.shutdown().await;
    drop((client, new));

    // The first bytes are in the snapshot's file, and the others in the largest log entry.
    let again = start(durable).await;
    Client::new(&again, 2).check(SHARDS[0], 1, 5000 + LARGEST).await;
    again.store.shutdown().await;
}
