//! Measures how long a slot's writes are delayed while the slot moves to another shard.
//!
//! Three processes run a system shard and two flow shards, and drive moves as nodes do: orders,
//! phases and the new map go through the system shard's log. In the process that owns the source
//! shard, a client writes to the slot continuously, one transaction at a time, as a pipe would.
//!
//! The result of a move is its longest write, which includes the delay by the seal. A second row
//! measures writes for the same duration without a move, which shows the delays that this machine
//! causes anyway.

use crate::replica::CLUSTER;
use crate::report::Report;
use hdrhistogram::Histogram;
use nearstate_placement::planning::mover::drive;
use nearstate_placement::planning::service::ControlError;
use nearstate_placement::system::{SystemCommand, SystemMachine, SystemReply};
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::host::clock::boot_now;
use nearstate_store::link::{LinkCompletion, PipeLink};
use nearstate_store::server::driver::{ShardSetup, Store, StoreConfig, runtime};
use nearstate_store::{
    Doorbell, Endpoint, Fill, Key, NodeId, Outcome, Reply, ShardId, SlotId, SlotMap, SlotSet,
    TenantId, Transaction, TransactionId, Value, Write,
};
use nearstate_test_rig::stores::{self, FlowShard, TestStore, owns};
use nearstate_test_rig::{Failure, child, process};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The first argument of a replica's process.
pub(crate) const ARGUMENT: &str = "--moving-replica";

const P50: &str = "slot_move_hold_p50_ms";
const P99: &str = "slot_move_hold_p99_ms";
const STILL: &str = "slot_move_still_p99_ms";
const WHOLE: &str = "slot_move_whole_p50_ms";

const SLOTS: u32 = 1024;
const SHARDS: u16 = 2;
/// Number of entries in the source shard.
const ENTRIES: u64 = 100_000;
const CAPACITY: u32 = 200_000;
const SOURCE: ShardId = ShardId(1);
const TARGET: ShardId = ShardId(2);
/// Number of concurrent writes while the shard is filled.
const FILL_DEPTH: u64 = 512;
const DEADLINE_MS: u64 = 30_000;
/// Number of polls before the client waits, as in a pipe.
const IDLE_ROUNDS: u32 = 64;

/// The state of a replica's process.
struct ReplicaServer {
    store: Arc<Store>,
    slots: SlotMap,
    map: watch::Receiver<Arc<Map>>,
    client: u64,
}

fn flow_shard(config: &StoreConfig, shard: ShardId) -> ShardSetup {
    let mut slots = SlotSet::none(SLOTS);
    let of_shard = (0..).zip(Map::first_slots(SLOTS, SHARDS)).filter(|(_, of)| *of == shard.0);
    of_shard.for_each(|(slot, _)| slots.insert(SlotId(slot)));
    FlowShard::new(config, shard, CAPACITY, slots).setup().0
}

fn system_shard(slots: &SlotMap) -> (ShardSetup, watch::Receiver<Arc<Map>>) {
    let (publish, map) = watch::channel(Arc::new(Map::unformed()));
    let slots = slots.clone();
    let machine = SystemMachine::new(Arc::new(move |map| {
        slots.load(&map.slot_to_shard);
        publish.send_replace(map);
    }));
    (stores::shard(ShardId::SYSTEM, machine), map)
}

/// Runs a replica's process. Its argument is the node id.
pub(crate) fn serve(mut arguments: impl Iterator<Item = String>) -> Result<(), Failure> {
    let node: u64 = arguments.next().ok_or("a node id is missing")?.parse()?;
    let runtime = runtime()?;
    let slots = SlotMap::new(Map::first_slots(SLOTS, SHARDS));
    let (system, map) = system_shard(&slots);
    let config = StoreConfig::new(CLUSTER, NodeId(node), node * 7 + u64::from(std::process::id()));
    let setups = vec![system, flow_shard(&config, SOURCE), flow_shard(&config, TARGET)];
    let TestStore { store, address } = runtime.block_on(TestStore::start(config, setups));
    store.follow_slots(slots.clone());
    runtime.spawn(run_driver(store.clone(), map.clone()));
    let server = ReplicaServer { store, slots, map, client: node << 16 };
    child::serve(&runtime, &server.store, address, &mut |word, rest| {
        server.answer(&runtime, word, rest)
    })?;
    runtime.shutdown_background();
    Ok(())
}

/// Drives moves as a node does.
async fn run_driver(store: Arc<Store>, mut map: watch::Receiver<Arc<Map>>) {
    loop {
        let first = map.borrow_and_update().moves.first().copied();
        if let Some(order) = first.filter(|order| owns(&store, order.from)) {
            let ask = |command: SystemCommand| {
                let store = store.clone();
                let asked: nearstate_placement::planning::service::BoxFuture<'_, _> =
                    Box::pin(async move { ask_system(&store, &command).await });
                asked
            };
            drive(order, &*store, &ask).await;
        }
        let _ = tokio::time::timeout(Duration::from_millis(50), map.changed()).await;
    }
}

async fn ask_system(store: &Store, command: &SystemCommand) -> Result<Reply, ControlError> {
    let proposed = store.propose(ShardId::SYSTEM, command.encode()).await;
    proposed.map_err(|error| ControlError(error.to_string()))
}

impl ReplicaServer {
    fn answer(
        &self,
        runtime: &tokio::runtime::Runtime,
        word: &str,
        rest: &str,
    ) -> Result<String, Failure> {
        match word {
            "map" => runtime.block_on(self.form_map(rest)),
            "fill" => self.fill(runtime),
            "moves" => self.measure(runtime, rest.parse()?),
            _ => Err(format!("unknown request {word}").into()),
        }
    }

    /// Writes the first map, with these members.
    async fn form_map(&self, members: &str) -> Result<String, Failure> {
        let voters = child::node_ids(members)?;
        let member = |id: &NodeId| Member {
            id: *id,
            name: format!("n{}", id.0),
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            ports: vec![],
            state: MemberState::Alive,
        };
        let members = voters.iter().map(member).collect();
        let form =
            SystemCommand::Form { members, slots: SLOTS, shards: SHARDS, replicas: 3, lineage: 7 };
        loop {
            if ask_system(&self.store, &form).await.is_ok() {
                return Ok("ok".into());
            }
        }
    }

    fn link(&self, runtime: &tokio::runtime::Runtime, number: u64) -> Result<Client, Failure> {
        let bell = Arc::new(Doorbell::new()?);
        let _inside = runtime.enter();
        let client = self.client | number;
        let link = self.store.pipe_link(client, bell.clone());
        Ok(Client { link, bell, client, serial: 0, slots: self.slots.clone() })
    }

    /// Creates the entries of the source shard, the same number in each slot.
    fn fill(&self, runtime: &tokio::runtime::Runtime) -> Result<String, Failure> {
        let mut client = self.link(runtime, 1)?;
        let mut submitted = 0;
        let mut done = 0;
        while done < ENTRIES {
            while submitted < ENTRIES && submitted - done < FILL_DEPTH {
                client.put(submitted)?;
                submitted += 1;
            }
            done += client.wait()?;
        }
        Ok("ok".into())
    }

    /// Moves `count` slots one after the other. Returns percentiles in nanoseconds.
    fn measure(&self, runtime: &tokio::runtime::Runtime, count: u16) -> Result<String, Failure> {
        let mut client = self.link(runtime, 2)?;
        let histogram = || Histogram::<u64>::new(3);
        let mut held = histogram()?;
        let mut still = histogram()?;
        let mut whole = histogram()?;
        for number in 0..u64::from(count) {
            let began = Instant::now();
            let slot = source_slot(number);
            runtime.block_on(self.order(slot))?;
            let mut longest = 0;
            // Continue with a few writes after the new map: the last one may still be delayed.
            let mut after = 0;
            while after < 3 {
                let moved = {
                    let map = self.map.borrow();
                    map.shard_of(slot) == Some(TARGET)
                };
                after += u32::from(moved);
                longest = longest.max(client.timed_put(number)?);
            }
            held.record(longest)?;
            let mut map = self.map.clone();
            runtime.block_on(map.wait_for(|map| map.moves.is_empty()))?;
            let took = began.elapsed();
            whole.record(took.as_nanos() as u64)?;
            let began = Instant::now();
            let mut longest = 0;
            while began.elapsed() < took {
                longest = longest.max(client.timed_put(number)?);
            }
            still.record(longest)?;
        }
        let p50 = held.value_at_quantile(0.5);
        let p99 = held.value_at_quantile(0.99);
        let still = still.value_at_quantile(0.99);
        let whole = whole.value_at_quantile(0.5);
        Ok(format!("{p50} {p99} {still} {whole}"))
    }

    async fn order(&self, slot: SlotId) -> Result<(), Failure> {
        let command = SystemCommand::MoveSlots { slots: vec![slot.0], to: TARGET };
        match ask_system(&self.store, &command).await? {
            Reply::System(bytes) => match SystemReply::decode(&bytes)? {
                SystemReply::Done(_) => Ok(()),
                other => Err(format!("no order: {other:?}").into()),
            },
            other => Err(format!("no answer: {other:?}").into()),
        }
    }
}

/// Returns the slot of an entry, one of the initial slots of the source shard.
fn source_slot(number: u64) -> SlotId {
    let shards = u64::from(SHARDS);
    SlotId((number % (u64::from(SLOTS) / shards) * shards) as u16)
}

/// A client that writes over a link, as a pipe does.
struct Client {
    link: PipeLink,
    bell: Arc<Doorbell>,
    client: u64,
    serial: u64,
    slots: SlotMap,
}

impl Client {
    /// Writes entry `number`. Consecutive entries are in consecutive slots of the source shard.
    fn put(&mut self, number: u64) -> Result<(), Failure> {
        self.serial += 1;
        let [.., b3, b2, b1, b0] = number.to_be_bytes();
        let end = Endpoint::v4([10, b2, b1, b0], u16::from(b3));
        let key = Key::new(3, 17, TenantId(0), (end, Endpoint::default()));
        let value = Value([self.serial; 8]);
        let fill = Fill::default();
        let transaction = Transaction {
            id: TransactionId { client: self.client, serial: self.serial },
            slot: source_slot(number),
            conditions: Default::default(),
            writes: [Write::Put { key, value, fill, ttl_s: 0 }].into_iter().collect(),
        };
        let shard = self.slots.shard_of(transaction.slot);
        let deadline = boot_now().plus_ms(DEADLINE_MS);
        Ok(self.link.submit(self.serial, shard, &transaction, deadline)?)
    }

    /// Writes one entry and waits for it. Returns the duration in nanoseconds.
    fn timed_put(&mut self, number: u64) -> Result<u64, Failure> {
        let write = Instant::now();
        self.put(number)?;
        self.wait()?;
        Ok(write.elapsed().as_nanos() as u64)
    }

    /// Waits for completions. Returns their number.
    fn wait(&mut self) -> Result<u64, Failure> {
        let mut idle = 0;
        loop {
            let seen = self.bell.count();
            let mut taken = 0;
            while let Some(completion) = self.link.poll() {
                match completion {
                    LinkCompletion::Transaction { outcome: Ok(Outcome::Committed(_)), .. } => {}
                    other => return Err(format!("no commit: {other:?}").into()),
                }
                taken += 1;
            }
            if taken > 0 {
                return Ok(taken);
            }
            idle += 1;
            if idle < IDLE_ROUNDS {
                core::hint::spin_loop();
            } else {
                self.bell.wait(seen, Duration::from_secs(1));
            }
        }
    }
}

/// Measures the rows of this file.
pub(crate) fn run(report: &mut Report) -> Result<(), Failure> {
    if !report.wants_any(&[P50, P99, STILL, WHOLE]) {
        return Ok(());
    }
    // The source shard has 512 slots.
    let moves = if report.quick() { 200 } else { 500 };
    let mut replicas = process::start_group(ARGUMENT, &[], &[ShardId::SYSTEM, SOURCE, TARGET])?;
    replicas[0].ask("map 1 2 3")?;
    let (owner, _) = process::owner(&mut replicas, SOURCE)?;
    replicas[owner].ask("fill")?;
    let said = replicas[owner].ask(&format!("moves {moves}"))?;
    let numbers = said.split(' ').map(str::parse::<f64>).collect::<Result<Vec<_>, _>>()?;
    let [p50, p99, still, whole] = numbers[..] else {
        return Err("four numbers are wanted".into());
    };
    report.row(P50, p50 / 1e6, "ms");
    report.row(P99, p99 / 1e6, "ms");
    report.row(STILL, still / 1e6, "ms");
    report.row(WHOLE, whole / 1e6, "ms");
    Ok(())
}
