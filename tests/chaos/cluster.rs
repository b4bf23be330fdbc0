//! Controls three nodes in separate processes, and applies faults to them.
//!
//! A node with logs in memory is replaced by a new one when its process is killed. A node with logs
//! on a disk comes back (`comebacks`). A fault counts only if every node has answered clients since
//! the previous fault, the victim reported just before that it owns a shard, and the system
//! confirmed the signal.

mod comebacks;

use crate::record_file::{RecordFile, path_of};
use crate::replica::{Role, region_path};
use crate::wires::{Flow, Wires};
use comebacks::Host;
use nearstate::store::consensus::Timing;
use nearstate::store::{NodeId, ShardId, Time};
use nearstate_sim::dice::Dice;
use nearstate_sim::evidence::{Record, SHARDS, Scribe as _};
use nearstate_test_rig::Failure;
use nearstate_test_rig::process::{self, ReplicaProcess};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Nodes at any time.
const NODES: usize = 3;
/// Number of operations that each node must answer before a fault.
const FLOOR: u64 = 50;
/// Largest number of attempts for requests that may fail while owners change.
const TRIES: u32 = 200;
/// Pause between two attempts, and between two checks of another process.
const AGAIN: Duration = Duration::from_millis(5);
/// Timeout of every wait. Only a hang reaches it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Largest delay of a slow connection.
const LATE_US: u64 = 20_000;
/// Largest error of a wall clock, in either direction.
const WALL_OFF_MS: u64 = 100 * 24 * 3_600_000;
/// Largest random delay before a fault.
const DELAY_US: u64 = 60_000;

/// A fault of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGKILL; a new node replaces it.
    Kill,
    /// SIGSTOP for ten lease times, then SIGCONT.
    Pause,
    /// SIGSTOP until another node owns its shard and has served clients, then SIGCONT.
    LongPause,
    /// SIGSTOP for ten lease times during a leader transfer.
    PauseInHandOver,
    /// A leader transfer without a fault.
    HandOver,
    /// Connections from or to it are interrupted, if possible until another node has served
    /// clients.
    Cut(Cut),
    /// All its messages are delayed for ten lease times.
    Slow,
    /// Its wall clock jumps forward or back.
    WallClock,
    /// SIGKILL; it comes back with its logs.
    Restart,
    /// SIGKILL for all nodes at once; all come back.
    Storm,
    /// One node after the other ends, by a shutdown or a kill, and comes back.
    Rolling,
    /// SIGKILL; it comes back on a host with other clocks.
    OtherClock,
    /// Its disk is full until another node owns its shard and serves all clients.
    FullDisk,
    /// The disks of the other nodes are full until a write is refused. Its own disk is full when it
    /// comes back.
    FullDisks,
}

/// Directions of an interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    /// From the node to all others.
    Out,
    /// From all others to the node.
    In,
    Both,
    /// Both directions, to one other node only.
    One,
}

/// Number of applied faults by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    pub(crate) kills: u64,
    pub(crate) pauses: u64,
    /// Pauses after which another node owned the shard.
    pub(crate) succeeded_pauses: u64,
    pub(crate) hand_overs: u64,
    pub(crate) cuts: u64,
    pub(crate) slow: u64,
    pub(crate) wall_clocks: u64,
    pub(crate) restarts: u64,
    pub(crate) storms: u64,
    pub(crate) rolls: u64,
    pub(crate) other_clocks: u64,
    pub(crate) full_disks: u64,
}

/// The nodes under test. See the module documentation.
pub(crate) struct Cluster {
    processes: Vec<ReplicaProcess>,
    /// Hosts of all nodes that ever existed; `None` if logs are in memory.
    hosts: Option<BTreeMap<NodeId, Host>>,
    records: tempfile::TempDir,
    regions: tempfile::TempDir,
    recorder: RecordFile,
    wires: Wires,
    /// Number of operations that the process of each node had answered at the last question.
    done: BTreeMap<NodeId, u64>,
    next_id: u64,
    origin: Time,
    dice: Dice,
    pub(crate) faults: Faults,
}

/// Creates the directory for table files, on a memory file system if there is one.
fn region_directory() -> Result<tempfile::TempDir, std::io::Error> {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }
}

fn shards() -> impl Iterator<Item = ShardId> {
    (1..=SHARDS).map(ShardId)
}

impl Cluster {
    /// Starts three nodes that vote in every shard, with clients in all of them.
    pub(crate) fn form(seed: u64, have_disks: bool) -> Result<Self, Failure> {
        let records = tempfile::tempdir()?;
        let regions = region_directory()?;
        let recorder = RecordFile::create(&path_of(records.path(), NodeId(0), 1))?;
        let (_, origin) = recorder.look();
        let mut cluster = Self {
            processes: Vec::new(),
            hosts: have_disks.then(BTreeMap::new),
            records,
            regions,
            recorder,
            wires: Wires::default(),
            done: BTreeMap::new(),
            next_id: 1,
            origin,
            dice: Dice::new(seed),
            faults: Faults::default(),
        };
        for _ in 0..NODES {
            let id = cluster.join()?;
            cluster.recorder.write(&[Record::Promoted { at: cluster.origin, node: id }]);
        }
        cluster.introduce()?;
        let voters: Vec<String> = cluster.processes.iter().map(|p| p.id.0.to_string()).collect();
        for shard in shards() {
            cluster.processes[0].ask(&format!("form {} {}", shard.0, voters.join(" ")))?;
            cluster.owner(shard, None)?;
        }
        let load = cluster.load();
        cluster.processes.iter_mut().try_for_each(|process| process.ask(&load).map(drop))?;
        Ok(cluster)
    }

    /// Directory of the records.
    pub(crate) fn records(&self) -> &Path {
        self.records.path()
    }

    /// Keeps the records after the test, and returns their directory.
    pub(crate) fn keep_records(&mut self) -> &Path {
        self.records.disable_cleanup(true);
        self.records.path()
    }

    fn load(&self) -> String {
        format!("load {}", self.origin.0)
    }

    /// Starts a node under a new id. The other nodes do not know it yet.
    fn join(&mut self) -> Result<NodeId, Failure> {
        let id = NodeId(self.next_id);
        if let Some(hosts) = &mut self.hosts {
            hosts.insert(id, Host::new()?);
        }
        let mut process = self.begin(id)?;
        process.greet()?;
        self.processes.push(process);
        self.next_id += 1;
        self.set_wall_clock(id)?;
        Ok(id)
    }

    /// Starts the next process of a node.
    fn begin(&mut self, node: NodeId) -> Result<ReplicaProcess, Failure> {
        let host = self.hosts.as_mut().and_then(|hosts| hosts.get_mut(&node));
        let (life, logs, command) = match host {
            Some(host) => host.begin()?,
            None => (1, None, Command::new(std::env::current_exe()?)),
        };
        let records = self.records.path().into();
        let regions = self.regions.path().into();
        let role = Role { node, life, lineage: self.origin.0, records, regions, logs };
        self.done.insert(node, 0);
        role.spawn(command)
    }

    /// Sets a node's wall clock to a random time.
    fn set_wall_clock(&mut self, node: NodeId) -> Result<(), Failure> {
        let ahead_ms = self.dice.below(2 * WALL_OFF_MS) as i64 - WALL_OFF_MS as i64;
        self.process(node)?.ask(&format!("wall {ahead_ms}"))?;
        Ok(())
    }

    /// Tells all nodes the addresses of the others.
    fn introduce(&mut self) -> Result<(), Failure> {
        let all: Vec<_> = self.processes.iter().map(|peer| (peer.id, peer.address())).collect();
        for process in &mut self.processes {
            let mut line = "peers".to_owned();
            for &(peer, address) in &all {
                let door = self.wires.door(process.id, peer, address)?;
                line += &format!(" {}={door}", peer.0);
            }
            process.ask(&line)?;
        }
        Ok(())
    }

    fn process(&mut self, id: NodeId) -> Result<&mut ReplicaProcess, Failure> {
        let process = self.processes.iter_mut().find(|process| process.id == id);
        process.ok_or_else(|| format!("{id} is not there").into())
    }

    /// Waits until all running nodes report the same running node as the owner of a shard.
    fn owner(&mut self, shard: ShardId, stopped: Option<NodeId>) -> Result<NodeId, Failure> {
        let running = self.processes.iter_mut().filter(|process| Some(process.id) != stopped);
        Ok(process::owner(running, shard)?.1)
    }

    /// Waits until every running node has answered clients since the previous call.
    fn until_load(&mut self, stopped: Option<NodeId>) -> Result<(), Failure> {
        let began = Instant::now();
        for process in self.processes.iter_mut().filter(|p| Some(p.id) != stopped) {
            loop {
                let done: u64 = process.ask("done")?.parse()?;
                if done >= self.done[&process.id] + FLOOR {
                    self.done.insert(process.id, done);
                    break;
                }
                if began.elapsed() > TIMEOUT {
                    return Err(format!("clients of {} are not answered", process.id).into());
                }
                std::thread::sleep(AGAIN);
            }
        }
        Ok(())
    }

    /// Waits for a random moment under load. Returns a shard and its current owner.
    fn victim(&mut self) -> Result<(ShardId, NodeId), Failure> {
        self.until_load(None)?;
        loop {
            let shard = ShardId(1 + self.dice.below(SHARDS.into()) as u16);
            let owner = self.owner(shard, None)?;
            let delay = self.dice.below(DELAY_US);
            std::thread::sleep(Duration::from_micros(delay));
            if self.process(owner)?.ask(&format!("owns {}", shard.0))? != "0" {
                return Ok((shard, owner));
            }
        }
    }

    /// Applies a fault to an owner, and repairs the cluster.
    pub(crate) fn strike(&mut self, fault: Fault) -> Result<(), Failure> {
        let (shard, victim) = self.victim()?;
        match fault {
            Fault::Kill => self.kill(victim),
            Fault::Pause => self.pause(shard, victim, false),
            Fault::LongPause => self.pause(shard, victim, true),
            Fault::PauseInHandOver => self.pause_in_hand_over(shard, victim),
            Fault::HandOver => self.hand_over(shard, victim),
            Fault::Cut(cut) => self.cut(victim, cut),
            Fault::Slow => {
                let ways = self.ways(victim);
                let delay = Duration::from_micros(self.dice.below(LATE_US));
                self.wires.set(&ways, Flow { is_cut: false, delay });
                std::thread::sleep(Duration::from_millis(10 * Timing::default().lease_ms));
                self.wires.set(&ways, Flow::default());
                self.faults.slow += 1;
                Ok(())
            }
            Fault::WallClock => {
                self.set_wall_clock(victim)?;
                self.faults.wall_clocks += 1;
                Ok(())
            }
            Fault::Restart => self.restart(victim),
            Fault::Storm => self.storm(),
            Fault::Rolling => self.roll(),
            Fault::OtherClock => self.other_clock(victim),
            Fault::FullDisk => self.fill_disk(shard, victim),
            Fault::FullDisks => self.fill_disks(shard, victim),
        }
    }

    fn kill(&mut self, victim: NodeId) -> Result<(), Failure> {
        self.process(victim)?.kill()?;
        self.processes.retain(|process| process.id != victim);
        // The node's disk is lost too.
        if let Some(hosts) = &mut self.hosts {
            hosts.remove(&victim);
        }
        for shard in shards() {
            // Waits until the other nodes report a live owner.
            self.owner(shard, None)?;
            // Processes that have mapped the file can still read it.
            let _ = std::fs::remove_file(region_path(self.regions.path(), victim, shard));
        }
        self.faults.kills += 1;
        let new = self.join()?;
        self.introduce()?;
        let (_, at) = self.recorder.look();
        self.recorder.write(&[Record::Promoted { at, node: new }]);
        for shard in shards() {
            self.replace(shard, victim, new)?;
        }
        let load = self.load();
        self.process(new)?.ask(&load)?;
        Ok(())
    }

    /// Replaces a lost voter by a new node. Repeats the request, because owners may change.
    fn replace(&mut self, shard: ShardId, old: NodeId, new: NodeId) -> Result<(), Failure> {
        let mut refused = String::new();
        for _ in 0..TRIES {
            let owner = self.owner(shard, Some(new))?;
            match self.process(owner)?.ask(&format!("replace {} {} {}", shard.0, old.0, new.0)) {
                Ok(_) => return Ok(()),
                Err(error) => refused = error.to_string(),
            }
            std::thread::sleep(AGAIN);
        }
        Err(format!("{new} gets no vote in {shard}: {refused}").into())
    }

    fn pause(&mut self, shard: ShardId, victim: NodeId, long: bool) -> Result<(), Failure> {
        self.process(victim)?.pause()?;
        std::thread::sleep(Duration::from_millis(10 * Timing::default().lease_ms));
        if long {
            self.owner(shard, Some(victim))?;
            // The state that the victim has becomes old.
            self.until_load(Some(victim))?;
        }
        let mut succeeded = false;
        for process in self.processes.iter_mut().filter(|process| process.id != victim) {
            let said = process.ask(&format!("leader {}", shard.0))?;
            succeeded |= said != victim.0.to_string() && said != "0";
        }
        self.process(victim)?.resume()?;
        self.faults.pauses += 1;
        self.faults.succeeded_pauses += u64::from(succeeded);
        Ok(())
    }

    /// The directions from a node to all others.
    fn ways(&self, of: NodeId) -> Vec<(NodeId, NodeId)> {
        let others = self.processes.iter().map(|process| process.id).filter(|id| *id != of);
        others.map(|other| (of, other)).collect()
    }

    fn cut(&mut self, victim: NodeId, cut: Cut) -> Result<(), Failure> {
        let out = self.ways(victim);
        let back: Vec<_> = out.iter().map(|(from, to)| (*to, *from)).collect();
        let ways = match cut {
            Cut::Out => out,
            Cut::In => back,
            Cut::Both => [out, back].concat(),
            Cut::One => vec![out[0], back[0]],
        };
        self.wires.set(&ways, Flow { is_cut: true, ..Flow::default() });
        std::thread::sleep(Duration::from_millis(10 * Timing::default().lease_ms));
        if cut != Cut::One {
            // The others have a majority.
            self.until_load(Some(victim))?;
        }
        self.wires.set(&ways, Flow::default());
        self.faults.cuts += 1;
        Ok(())
    }

    /// One of the other nodes.
    fn other(&mut self, than: NodeId) -> NodeId {
        let others: Vec<NodeId> =
            self.processes.iter().map(|process| process.id).filter(|id| *id != than).collect();
        others[self.dice.below(others.len() as u64) as usize]
    }

    fn hand_over(&mut self, shard: ShardId, owner: NodeId) -> Result<(), Failure> {
        let to = self.other(owner);
        // On a busy host the owner may have changed.
        let asked = self.process(owner)?.ask(&format!("transfer {} {}", shard.0, to.0));
        self.faults.hand_overs += u64::from(asked.is_ok());
        Ok(())
    }

    /// Stops an owner during a leader transfer. Its read leases must have ended before the new
    /// owner serves.
    fn pause_in_hand_over(&mut self, shard: ShardId, owner: NodeId) -> Result<(), Failure> {
        let to = self.other(owner);
        self.process(owner)?.send(&format!("transfer {} {}", shard.0, to.0))?;
        let lease_us = Timing::default().lease_ms * 1000;
        let delay = self.dice.below(lease_us);
        std::thread::sleep(Duration::from_micros(delay));
        self.pause(shard, owner, false)?;
        let heard = self.process(owner)?.receive();
        self.faults.hand_overs += u64::from(heard.is_ok());
        Ok(())
    }

    /// Ends the test after the last fault. Waits until all nodes have answered clients, stops the
    /// clients, and records the content of every table at the same log index. Returns the voters.
    pub(crate) fn settle(&mut self) -> Result<Vec<NodeId>, Failure> {
        self.until_load(None)?;
        self.processes.iter_mut().try_for_each(|process| process.ask("rest").map(drop))?;
        for shard in shards() {
            let owner = self.owner(shard, None)?;
            let end = self.process(owner)?.ask(&format!("end {}", shard.0))?;
            for process in &mut self.processes {
                process.ask(&format!("dump {} {end}", shard.0))?;
            }
        }
        Ok(self.processes.iter().map(|process| process.id).collect())
    }
}
