//! The ways of packets to their state: how often a node took each, and the way of one packet.

use super::detours::DetourState;
use core::fmt;
use serde::{Deserialize, Serialize};

/// What a node has counted on each way. A packet may read several entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WayCounts {
    /// Packets that the node has processed itself.
    pub processed: u64,
    /// Packets sent to the Ethernet address of their owner.
    pub detoured: u64,
    /// Packets sent to their owner over TCP.
    pub forwarded: u64,
    /// Reads as the owner.
    pub owner_reads: u64,
    /// Reads at its replica, under a replica lease.
    pub replica_reads: u64,
    /// Reads in the owner's memory, mapped or by RDMA.
    pub one_sided_reads: u64,
    /// Reads that the owner has answered over TCP.
    pub asked_reads: u64,
}

impl WayCounts {
    /// Collects the counts from counters with the names of a status report.
    pub fn of(counter: impl Fn(&str) -> u64) -> Self {
        let local = counter("access:local");
        // The node does not read its counters at one instant.
        let replica_reads = counter("replica_reads").min(local);
        let [mapped, by_card] = ["access:remote_shm", "access:remote_rdma"].map(&counter);
        Self {
            processed: counter("packets_in"),
            detoured: counter("detoured"),
            forwarded: counter("forwarded"),
            owner_reads: local - replica_reads,
            replica_reads,
            one_sided_reads: mapped.saturating_add(by_card),
            asked_reads: counter("access:remote_tcp"),
        }
    }
}

/// How a node serves a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ServedBy {
    /// The node owns the packet's state.
    Owner,
    /// It reads its own replica.
    Replica,
    /// It sends the frame to the owner's Ethernet address.
    Detour,
    /// It sends the packet to the owner over TCP.
    Forwarding,
    /// It reads the owner's state: one-sided if it can, otherwise over TCP.
    RemoteRead,
    /// The packet waits, because the node knows no owner with a lease.
    Waiting,
    /// A way of a later release.
    #[serde(other)]
    Unknown,
}

/// Why a node that is not the owner does not serve a packet from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ReplicaObstacle {
    /// The node has no replica of the shard.
    NoReplica,
    /// Its configuration has `replica-reads = false`, or the chain `remote = "forward"`.
    SwitchedOff,
    /// The owner refuses it a replica lease.
    Refused,
    /// It has no replica lease now.
    NoLease,
    /// The packet reads a key that does not exist.
    KeyAbsent,
    /// The replica has yet to apply a change of a key that the packet reads.
    KeyChanging,
    /// A reason of a later release.
    #[serde(other)]
    Unknown,
}

impl ReplicaObstacle {
    const fn meaning(self) -> &'static str {
        match self {
            Self::NoReplica => "it has no replica",
            Self::SwitchedOff => "it has `replica-reads = false`, or `remote` is \"forward\"",
            Self::Refused => "the owner refuses it a replica lease",
            Self::NoLease => "it has no replica lease at the moment",
            Self::KeyAbsent => "only the owner can tell that a key is absent",
            Self::KeyChanging => "a key is changing",
            Self::Unknown => "a reason of a later release keeps it from its replica",
        }
    }
}

/// The way of one packet at one node. Its text continues a sentence that begins with the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PacketWay {
    /// The way.
    pub way: ServedBy,
    /// Why the node reads no replica of its own.
    pub no_replica_read: Option<ReplicaObstacle>,
    /// Why it takes no detour, although detours are on.
    pub no_detour: Option<DetourState>,
}

impl fmt::Display for PacketWay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.way {
            ServedBy::Owner => "serves it as the owner",
            ServedBy::Replica => "serves it from its own replica",
            ServedBy::Detour => "sends it on a detour to the owner",
            ServedBy::Forwarding => "forwards it to the owner over TCP",
            ServedBy::RemoteRead => "reads at the owner",
            ServedBy::Waiting => "lets it wait for an owner",
            ServedBy::Unknown => "serves it in a way of a later release",
        })?;
        if let Some(obstacle) = self.no_replica_read {
            write!(f, ": {}", obstacle.meaning())?;
        }
        self.no_detour.map_or(Ok(()), |state| write!(f, "; no detour: {}", state.meaning()))
    }
}
