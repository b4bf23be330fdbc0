//! A node in a separate process: a store with flow shards in shared memory, its clients, and the
//! commands of the test.
//!
//! The test starts its own program again for each node. The process ends when its input closes, and
//! at the latest with the test.

use crate::load::{self, CLIENTS, HABITS};
use crate::record_file::{RecordFile, path_of};
use nearstate::store::consensus::{Compaction, ProposeError, ShardStatus};
use nearstate::store::disk::{DiskConfig, Durability, SEGMENT_BYTES_MIN};
use nearstate::store::host::clock::boot_now;
use nearstate::store::host::world::set_wall_ahead_ms;
use nearstate::store::server::driver::{Store, StoreConfig, runtime};
use nearstate::store::transaction::Batch;
use nearstate::store::{
    Doorbell, LogIndex, NodeId, Outcome, ShardId, SlotId, SlotMap, Time, encode_batch,
};
use nearstate_sim::client::{CLUSTER, Client, Place, Replica, key_at};
use nearstate_sim::evidence::{
    Contents, Kind, Record, Recorder, SHARDS, SLOTS, Scribe as _, shard_of,
};
use nearstate_sim::replica::{Memory, held, replace, replica, watch_leader};
use nearstate_test_rig::process::ReplicaProcess;
use nearstate_test_rig::stores::TestStore;
use nearstate_test_rig::{Failure, TIMEOUT, child};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Environment variable with the [`Role`] of the process.
pub(crate) const VARIABLE: &str = "NEARSTATE_CHAOS_NODE";

/// Capacity of a table: enough for all keys.
const CAPACITY: u32 = 16_384;
/// Log entries between two snapshots. New nodes get a snapshot instead of the log.
const SNAPSHOT_EVERY: u64 = 500;
/// Timeout of a test write, until a node with free disk space owns the shard.
const TRY: Duration = Duration::from_millis(300);

/// Identity and directories of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Role {
    pub(crate) node: NodeId,
    /// Number of this process among the processes of the node, from 1.
    pub(crate) life: u64,
    /// Lineage of the cluster. Another cluster on this machine may get the port of a dead node.
    pub(crate) lineage: u64,
    /// Directories of all nodes.
    pub(crate) records: PathBuf,
    pub(crate) regions: PathBuf,
    /// Directory of the node's logs; `None` if the logs are in memory.
    pub(crate) logs: Option<PathBuf>,
}

impl Role {
    /// Starts the process. The command runs this program, directly or through another one.
    pub(crate) fn spawn(&self, mut command: Command) -> Result<ReplicaProcess, Failure> {
        command.args(["--exact", "a_node", "--ignored", "--nocapture", "--test-threads=1"]);
        ReplicaProcess::spawn(self.node, command.env(VARIABLE, self.to_text()))
    }

    /// The role as text for [`VARIABLE`].
    fn to_text(&self) -> String {
        let Self { node, life, lineage, records, regions, logs } = self;
        let logs = logs.as_deref().unwrap_or(Path::new("")).display();
        let records = records.display();
        let regions = regions.display();
        format!("{}\n{life}\n{lineage}\n{records}\n{regions}\n{logs}", node.0)
    }

    fn of_text(text: &str) -> Result<Self, Failure> {
        let [node, life, lineage, records, regions, logs] =
            text.split('\n').collect::<Vec<_>>()[..]
        else {
            return Err("a role has six lines".into());
        };
        Ok(Self {
            node: NodeId(node.parse()?),
            life: life.parse()?,
            lineage: lineage.parse()?,
            records: records.into(),
            regions: regions.into(),
            logs: (!logs.is_empty()).then(|| logs.into()),
        })
    }

    /// The configuration of the node's store.
    fn config(&self) -> StoreConfig {
        // All processes of a node have the same nonce.
        let nonce = self.lineage.wrapping_add(self.node.0);
        let durability = match self.logs.clone() {
            Some(directory) => Durability::Disk(DiskConfig {
                directory,
                must_exist: self.life > 1,
                segment_bytes: SEGMENT_BYTES_MIN,
            }),
            None => Durability::Memory,
        };
        StoreConfig {
            lineage: self.lineage,
            compaction: Compaction::after(SNAPSHOT_EVERY),
            durability,
            ..StoreConfig::new(CLUSTER, self.node, nonce)
        }
    }
}

/// The file of a node's table.
pub(crate) fn region_path(directory: &Path, node: NodeId, shard: ShardId) -> PathBuf {
    directory.join(format!("{}.{}.region", node.0, shard.0))
}

struct Node {
    store: Arc<Store>,
    address: SocketAddr,
    runtime: Arc<tokio::runtime::Runtime>,
    id: NodeId,
    life: u64,
    recorder: Arc<RecordFile>,
    replicas: Arc<[Replica]>,
    origin: Time,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

/// Runs the node until its input closes.
pub(crate) fn run(description: &str) -> Result<(), Failure> {
    // Ends this process with the test, even if the process is stopped.
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    // A panic of any thread is a fault, so it ends the process and the test notices it.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    let role = Role::of_text(description)?;
    let mut node = Node::start(&role)?;
    let runtime = node.runtime.clone();
    let store = node.store.clone();
    child::serve(&runtime, &store, node.address, &mut |word, rest| {
        node.serve(word, &rest.split_whitespace().collect::<Vec<_>>())
    })?;
    node.rest();
    // Regions remove their files when they are dropped.
    node.runtime.block_on(node.store.shutdown());
    Ok(())
}

impl Node {
    fn start(role: &Role) -> Result<Self, Failure> {
        let Role { node: id, life, records, regions, .. } = role;
        let id = *id;
        let life = *life;
        let records = Arc::new(RecordFile::create(&path_of(records, id, life))?);
        let recorder: Recorder = records.clone();
        let contents = Contents::registers();
        let mut setups = Vec::new();
        let mut replicas = Vec::new();
        for number in 1..=SHARDS {
            let path = region_path(regions, id, ShardId(number));
            let memory = Memory { path, capacity: CAPACITY };
            let replica = replica((ShardId(number), id), memory, &contents, &recorder);
            let (setup, replica) = replica?;
            setups.push(setup);
            replicas.push(replica);
        }
        let runtime = Arc::new(runtime()?);
        let TestStore { store, address } =
            runtime.block_on(TestStore::start(role.config(), setups));
        for number in 1..=SHARDS {
            runtime.spawn(watch_leader(store.clone(), ShardId(number), recorder.clone()));
        }
        Ok(Self {
            store,
            address,
            runtime,
            id,
            life,
            recorder: records,
            replicas: replicas.into(),
            origin: Time(0),
            stop: Arc::default(),
            clients: Vec::new(),
        })
    }

    fn serve(&mut self, word: &str, rest: &[&str]) -> Result<String, Failure> {
        let numbers =
            || -> Result<Vec<u64>, Failure> { rest.iter().map(|word| Ok(word.parse()?)).collect() };
        match (word, rest) {
            ("load", _) => {
                let [origin] = numbers()?[..] else { return Err("load ORIGIN".into()) };
                self.load(Time(origin))
            }
            ("wall", [ahead_ms]) => {
                set_wall_ahead_ms(ahead_ms.parse()?);
                Ok("ok".into())
            }
            ("done", []) => Ok(self.recorder.told().to_string()),
            ("rest", []) => {
                self.rest();
                Ok("ok".into())
            }
            (_, [shard, ..]) => {
                let shard = ShardId(shard.parse()?);
                self.serve_shard(word, shard, &numbers()?[1..])
            }
            _ => Err(format!("{word} means nothing").into()),
        }
    }

    fn serve_shard(&self, word: &str, shard: ShardId, rest: &[u64]) -> Result<String, Failure> {
        match (word, rest) {
            ("owns", []) => {
                let status = self.store.status(shard).ok_or("no such shard")?;
                let owns = status.owns(boot_now());
                Ok(if owns { status.term.0.to_string() } else { "0".to_owned() })
            }
            ("leader", []) => {
                let status = self.store.status(shard).ok_or("no such shard")?;
                Ok(status.leader.map_or(0, |leader| leader.0).to_string())
            }
            ("replace", &[old, new]) => {
                let nodes = (NodeId(old), NodeId(new));
                self.runtime.block_on(replace(&self.store, shard, nodes))?;
                Ok("ok".into())
            }
            ("transfer", &[to]) => {
                let asked = self.store.transfer_leader(shard, NodeId(to));
                self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, asked).await })??;
                Ok("ok".into())
            }
            ("full", []) => Ok(u64::from(self.store.disk_is_full(shard)).to_string()),
            ("try", []) => self.try_nothing(shard),
            ("end", []) => Ok(self.last_word(shard)?.0.to_string()),
            ("dump", &[applied]) => self.dump(shard, LogIndex(applied)),
            _ => Err(format!("{word} {rest:?} means nothing").into()),
        }
    }

    fn load(&mut self, origin: Time) -> Result<String, Failure> {
        self.origin = origin;
        for pipe in 1..=CLIENTS {
            let (client, bell) = self.client(pipe)?;
            let stop = self.stop.clone();
            self.clients.push(std::thread::spawn(move || load::run(client, &bell, &stop)));
        }
        Ok("ok".into())
    }

    fn client(&self, pipe: u64) -> Result<(Client, Arc<Doorbell>), Failure> {
        // The clients of a restarted node have new ids.
        let number = self.id.0 << 16 | self.life << 3 | pipe;
        let bell = Arc::new(Doorbell::new()?);
        let link = {
            let _inside = self.runtime.enter();
            self.store.pipe_link(number, bell.clone())
        };
        let place = Place {
            replicas: self.replicas.clone(),
            slots: SlotMap::new((0..SLOTS as u16).map(|slot| shard_of(SlotId(slot)).0)),
            recorder: self.recorder.clone(),
            origin: self.origin,
            habits: HABITS,
        };
        Ok((Client::new(place, (number, number), link).that_reads_replicas(), bell))
    }

    /// Proposes an empty log entry. Returns whether there was disk space for it.
    fn try_nothing(&self, shard: ShardId) -> Result<String, Failure> {
        let nothing = encode_batch(&Batch::default());
        let asked = self.store.propose_within(shard, nothing, TRY);
        match self.runtime.block_on(asked) {
            Ok(_) => Ok("done".into()),
            Err(ProposeError::DiskFull) => Ok("full".into()),
            // Only this node had free disk space.
            Err(ProposeError::Unknown | ProposeError::NoOwner) => Ok("unknown".into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes once after all other clients have stopped. Returns the log index of the write.
    fn last_word(&self, shard: ShardId) -> Result<LogIndex, Failure> {
        let (mut client, bell) = self.client(CLIENTS + u64::from(shard.0))?;
        // The time window of this key is over, so no other client writes it.
        let key = (0..).map(key_at).find(|key| key.shard() == shard).ok_or("a shard has keys")?;
        client.say(key);
        load::run_to_end(&mut client, &bell);
        match client.last_word() {
            Some((_, Some(Outcome::Committed(index)))) => Ok(index),
            other => Err(format!("a last write is lost: {other:?}").into()),
        }
    }

    fn rest(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().expect("a panic ends the process");
        }
    }

    /// Records the content of the table, after all log entries up to an index are applied and all
    /// entries with a lifetime have expired. No client writes any more.
    fn dump(&self, shard: ShardId, applied: LogIndex) -> Result<String, Failure> {
        let reader = &self.replicas[usize::from(shard.0) - 1].reader;
        let holds =
            |status: &ShardStatus| held((shard, status.applied.unwrap_or_default()), reader);
        let status = self.runtime.block_on(child::wait_for(&self.store, shard, |status| {
            let is_mortal = |record: &Record| {
                matches!(record, Record::Final { key, .. } if key.kind() == Kind::Mortal)
            };
            let holds = holds(status).unwrap_or_default();
            status.applied >= Some(applied) && !holds.iter().any(is_mortal)
        }))?;
        let records = holds(&status)?;
        self.recorder.write(&records);
        Ok(records.len().to_string())
    }
}
