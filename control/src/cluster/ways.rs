//! The shares of the ways that a node's packets took to their state, and its replica leases. Pure.

use crate::cluster::status::{ClusterStatus, MemberStatus};
use core::fmt;
use nearstate_nf_node::service::live::WayCounts;
use nearstate_store::{NodeId, ShardId};
use serde::Serialize;
use utoipa::ToSchema;

/// The shares of the packets that have arrived at a node. They add up to 1. The packets that the
/// node has processed itself are divided as their reads are.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct WayShares {
    /// The node owns their state.
    pub owner: f64,
    /// It has read its own replica.
    pub replica: f64,
    /// It has sent them to the owner's Ethernet address.
    pub detoured: f64,
    /// It has read the owner's memory, mapped or by RDMA.
    pub one_sided: f64,
    /// It has asked the owner over TCP.
    pub asked: f64,
    /// It has sent them to the owner over TCP.
    pub forwarded: f64,
}

impl WayShares {
    /// Returns `None` if no packet has needed state.
    pub(crate) fn of(counts: &WayCounts) -> Option<Self> {
        let WayCounts { owner_reads, replica_reads, one_sided_reads, asked_reads, .. } = *counts;
        let reads = [owner_reads, replica_reads, one_sided_reads, asked_reads].map(|it| it as f64);
        let all_reads: f64 = reads.iter().sum();
        let processed = if all_reads > 0.0 { counts.processed.max(1) as f64 } else { 0.0 };
        let detoured = counts.detoured as f64;
        let forwarded = counts.forwarded as f64;
        let all = processed + detoured + forwarded;
        (all > 0.0).then(|| {
            let share = |reads| reads / all_reads.max(1.0) * (processed / all);
            let [owner, replica, one_sided, asked] = reads.map(share);
            let detoured = detoured / all;
            let forwarded = forwarded / all;
            Self { owner, replica, detoured, one_sided, asked, forwarded }
        })
    }

    /// Whether the node has owned the state of all its packets.
    #[must_use]
    pub fn is_only_owner(&self) -> bool {
        self.used().all(|(words, _)| words == AS_OWNER)
    }

    /// The ways that packets took, in words, with their shares.
    pub fn used(&self) -> impl Iterator<Item = (&'static str, f64)> + use<> {
        let all = [
            (AS_OWNER, self.owner),
            ("at its replica", self.replica),
            ("detoured", self.detoured),
            ("one-sided", self.one_sided),
            ("asked over TCP", self.asked),
            ("forwarded", self.forwarded),
        ];
        all.into_iter().filter(|(_, share)| *share > 0.0)
    }
}

const AS_OWNER: &str = "as owner";

impl fmt::Display for WayShares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.used().map(|(way, share)| format!("{:.1} % {way}", share * 100.0));
        f.write_str(&words.collect::<Vec<_>>().join(", "))
    }
}

/// What has become of a follower's request for a replica lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ReplicaLease {
    /// The follower reads its replica.
    Held,
    /// The follower has delayed writes, or the owner's release is older.
    Refused,
}

impl MemberStatus {
    /// The ways of the member's packets since its start, if any has needed state.
    #[must_use]
    pub fn ways(&self) -> Option<WayShares> {
        WayShares::of(&WayCounts::of(|name| self.counter(name)))
    }

    /// The member's replica lease of a shard. A follower asks for it only while packets need it.
    #[must_use]
    pub fn replica_lease(&self, shard: ShardId) -> Option<ReplicaLease> {
        let is = |word| self.counter(&format!("replica_lease_{word}:{}", shard.0)) > 0;
        let held = is("held").then_some(ReplicaLease::Held);
        is("refused").then_some(ReplicaLease::Refused).or(held)
    }
}

impl ClusterStatus {
    /// The followers of a shard that report this state of their replica lease.
    #[must_use]
    pub fn followers_with(&self, shard: ShardId, lease: ReplicaLease) -> Vec<NodeId> {
        let those = self.members.iter().filter(|it| it.replica_lease(shard) == Some(lease));
        those.map(|it| it.member.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(counters: &[(&str, u64)]) -> Option<String> {
        let counter = |name: &str| counters.iter().find(|it| it.0 == name).map_or(0, |it| it.1);
        WayShares::of(&WayCounts::of(counter)).map(|shares| shares.to_string())
    }

    #[test]
    fn packets_with_several_reads_weigh_as_much_as_those_that_leave_unread() {
        let all = [
            ("packets_in", 50),
            ("access:local", 70),
            ("replica_reads", 40),
            ("access:remote_shm", 8),
            ("access:remote_rdma", 12),
            ("access:remote_tcp", 10),
            ("detoured", 45),
            ("forwarded", 5),
        ];
        let expected = "15.0 % as owner, 20.0 % at its replica, 45.0 % detoured, \
                        10.0 % one-sided, 5.0 % asked over TCP, 5.0 % forwarded";
        assert_eq!(words(&all).unwrap(), expected);
        assert_eq!(words(&[("packets_in", 9)]), None);
        assert_eq!(words(&[("packets_in", 9), ("detoured", 1)]).unwrap(), "100.0 % detoured");
        let uneven = [("packets_in", 1), ("access:local", 2), ("replica_reads", 3)];
        assert_eq!(words(&uneven).unwrap(), "100.0 % at its replica");
    }
}
