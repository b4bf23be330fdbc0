//! Faults of nodes that come back with their logs: of their processes, clocks and disks.

use super::{AGAIN, Cluster, TIMEOUT, shards};
use crate::host::{Clock, Disk};
use nearstate::store::{NodeId, ShardId};
use nearstate_sim::evidence::Scribe as _;
use nearstate_test_rig::Failure;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

/// Largest offset of a clock.
const AHEAD_S: u64 = 100 * 24 * 3600;
/// Boot clock of a host that has just started.
const STARTED_S: i64 = 2;

/// The parts of a node that outlive its process.
pub(super) struct Host {
    logs: tempfile::TempDir,
    /// Replaces `logs` if the test may create disks.
    disk: Option<Disk>,
    /// The clock of the host; `None` for the test's own clock.
    clock: Option<Clock>,
    /// Number of started processes.
    lives: u64,
}

impl Host {
    pub(super) fn new() -> Result<Self, Failure> {
        Ok(Self { logs: tempfile::tempdir()?, disk: Disk::new()?, clock: None, lives: 0 })
    }

    /// Returns number, log directory and command of the next process.
    pub(super) fn begin(&mut self) -> Result<(u64, Option<PathBuf>, Command), Failure> {
        self.lives += 1;
        let place = self.disk.as_ref().map_or(self.logs.path(), Disk::path);
        let program = std::env::current_exe()?;
        let command = match &self.clock {
            Some(clock) => clock.command(&program),
            None => Command::new(program),
        };
        Ok((self.lives, Some(place.join("logs")), command))
    }
}

impl Cluster {
    fn host(&mut self, node: NodeId) -> Result<&mut Host, Failure> {
        let host = self.hosts.as_mut().and_then(|hosts| hosts.get_mut(&node));
        host.ok_or_else(|| format!("{node} has nothing that outlives it").into())
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.processes.iter().map(|process| process.id).collect()
    }

    /// Whether the test may fill disks, and set clocks.
    pub(crate) fn can_have(&mut self) -> Result<(bool, bool), Failure> {
        let first = self.nodes()[0];
        Ok((self.host(first)?.disk.is_some(), Clock::ahead(1)?.is_some()))
    }

    /// Restarts nodes whose processes have ended, all at once.
    fn revive(&mut self, nodes: &[NodeId]) -> Result<(), Failure> {
        for node in nodes {
            let process = self.begin(*node)?;
            *self.process(*node)? = process;
        }
        for node in nodes {
            self.process(*node)?.greet()?;
            self.set_wall_clock(*node)?;
        }
        self.introduce()
    }

    /// Restarts nodes, waits for owners, and starts the nodes' clients.
    fn bring_back(&mut self, nodes: &[NodeId]) -> Result<(), Failure> {
        self.revive(nodes)?;
        for shard in shards() {
            self.owner(shard, None)?;
        }
        let load = self.load();
        nodes.iter().try_for_each(|node| self.process(*node)?.ask(&load).map(drop))
    }

    pub(super) fn restart(&mut self, victim: NodeId) -> Result<(), Failure> {
        self.process(victim)?.kill()?;
        self.bring_back(&[victim])?;
        self.faults.restarts += 1;
        Ok(())
    }

    pub(super) fn storm(&mut self) -> Result<(), Failure> {
        // Kills all nodes before one of them can react.
        self.processes.iter().try_for_each(|process| process.shoot())?;
        self.processes.iter_mut().try_for_each(|process| process.kill())?;
        self.bring_back(&self.nodes())?;
        self.faults.storms += 1;
        Ok(())
    }

    pub(super) fn roll(&mut self) -> Result<(), Failure> {
        let mut nodes = self.nodes();
        self.dice.shuffle(&mut nodes);
        for node in nodes {
            let in_good_order = self.dice.below(2) == 0;
            let process = self.process(node)?;
            if in_good_order {
                process.end()?
            } else {
                process.kill()?
            }
            self.bring_back(&[node])?;
            self.until_load(None)?;
        }
        self.faults.rolls += 1;
        Ok(())
    }

    /// Restarts a node on a host with a random boot clock, or on a host that has just started.
    pub(super) fn other_clock(&mut self, victim: NodeId) -> Result<(), Failure> {
        let (now, _) = self.recorder.look();
        let ahead_s = match self.dice.below(2) {
            0 => self.dice.below(AHEAD_S) as i64,
            _ => STARTED_S - (now.0 / 1_000_000_000) as i64,
        };
        let clock = Clock::ahead(ahead_s)?.ok_or("there was a clock before")?;
        self.process(victim)?.kill()?;
        self.host(victim)?.clock = Some(clock);
        self.bring_back(&[victim])?;
        self.faults.other_clocks += 1;
        Ok(())
    }

    fn fill(&mut self, node: NodeId) -> Result<(), Failure> {
        let disk = self.host(node)?.disk.as_ref().ok_or("there was a disk before")?;
        Ok(disk.fill()?)
    }

    /// Frees the disk, and waits until the node has noticed.
    fn free(&mut self, node: NodeId) -> Result<(), Failure> {
        self.host(node)?.disk.as_ref().ok_or("there was a disk before")?.free()?;
        for shard in shards() {
            self.until("has room again", |cluster| cluster.says(node, "full", shard, "0"))?;
        }
        Ok(())
    }

    fn says(
        &mut self,
        node: NodeId,
        asked: &str,
        shard: ShardId,
        expected: &str,
    ) -> Result<bool, Failure> {
        Ok(self.process(node)?.ask(&format!("{asked} {}", shard.0))? == expected)
    }

    /// Checks a condition repeatedly, because other processes send no events about their disks.
    fn until(
        &mut self,
        what: &str,
        mut is_so: impl FnMut(&mut Self) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        while !is_so(self)? {
            if began.elapsed() > TIMEOUT {
                return Err(format!("never: {what}").into());
            }
            std::thread::sleep(AGAIN);
        }
        Ok(())
    }

    pub(super) fn fill_disk(&mut self, shard: ShardId, victim: NodeId) -> Result<(), Failure> {
        // The node uses preallocated space first, and frees space when it removes old segments.
        self.until("its disk is full", |cluster| {
            cluster.fill(victim)?;
            cluster.says(victim, "full", shard, "1")
        })?;
        self.until("a node with free space takes over", |cluster| {
            cluster.fill(victim)?;
            Ok(cluster.owner(shard, None)? != victim)
        })?;
        self.until_load(None)?;
        self.free(victim)?;
        self.faults.full_disks += 1;
        Ok(())
    }

    pub(super) fn fill_disks(&mut self, shard: ShardId, victim: NodeId) -> Result<(), Failure> {
        let nodes = self.nodes();
        // The owner has free space, but must report that no write is possible.
        self.until("a write is refused", |cluster| {
            let mut others = nodes.iter().filter(|node| **node != victim);
            others.try_for_each(|node| cluster.fill(*node))?;
            cluster.says(victim, "try", shard, "full")
        })?;
        // A node can also start with a full disk.
        self.process(victim)?.kill()?;
        self.fill(victim)?;
        self.revive(&[victim])?;
        nodes.iter().try_for_each(|node| self.free(*node))?;
        for shard in shards() {
            self.owner(shard, None)?;
        }
        let load = self.load();
        self.process(victim)?.ask(&load)?;
        self.until_load(None)?;
        self.faults.full_disks += 1;
        Ok(())
    }
}
