//! Tells which way the pipes of this node would take with a packet.

use crate::service::messages::detours::DetourState;
use crate::service::messages::ways::{PacketWay, ReplicaObstacle, ServedBy};
use crate::service::state::node_state::NodeState;
use nearstate_placement::Side;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Entry, Key, ShardId, TableReader};

/// What the way of a packet depends on, at a node that is not its owner.
#[derive(Clone, Copy, Debug)]
pub(super) struct WayFacts {
    pub(super) replica: Result<(), ReplicaObstacle>,
    /// `None` while detours are off.
    pub(super) detour: Option<DetourState>,
    /// Whether the node would hand the packet to the owner over TCP.
    pub(super) hands_over: bool,
}

impl WayFacts {
    /// Decides in the order of a pipe.
    pub(super) fn way(self) -> PacketWay {
        use DetourState::{Owned, Replica, Used};
        let way = match self.replica {
            _ if self.detour == Some(Used) => ServedBy::Detour,
            _ if self.hands_over => ServedBy::Forwarding,
            Ok(()) => ServedBy::Replica,
            Err(_) => ServedBy::RemoteRead,
        };
        let no_detour = self.detour.filter(|state| !matches!(state, Used | Owned | Replica));
        PacketWay { way, no_replica_read: self.replica.err(), no_detour }
    }
}

/// Returns the state of the detours to a shard's owner, if detours are on.
pub(super) fn detour(state: &NodeState, shard: ShardId, side: Side) -> Option<DetourState> {
    let report = state.pipes.get()?.detour_report.borrow();
    let found = report.shards.iter().find(|it| it.shard == shard.0)?;
    Some(if side == Side::Inside { found.inside } else { found.outside })
}

/// Returns the replica that the pipes read as a follower, as soon as they have its lease.
pub(super) fn usable_replica(
    state: &NodeState,
    shard: ShardId,
) -> Result<&TableReader, ReplicaObstacle> {
    let store = state.cluster.store().filter(|store| store.has_part(shard));
    let leases = store.and_then(|store| store.replica_leases(shard));
    let (leases, table) = leases.zip(state.tables.get(shard)).ok_or(ReplicaObstacle::NoReplica)?;
    let is_on = state.pipes.get().is_some_and(|pipes| pipes.reads_replicas);
    if !is_on {
        Err(ReplicaObstacle::SwitchedOff)
    } else if leases.is_refused {
        Err(ReplicaObstacle::Refused)
    } else {
        Ok(&table.reader)
    }
}

/// Repeats reads at a replica, given what the owner has found. Marks nothing.
pub(super) fn read_as_follower<'a>(
    replica: &TableReader,
    reads: impl IntoIterator<Item = (&'a Key, Option<Entry>)>,
) -> Result<(), ReplicaObstacle> {
    let now = boot_now();
    if now >= replica.replica_lease_end() {
        return Err(ReplicaObstacle::NoLease);
    }
    for (key, found) in reads {
        let mut entry = found.ok_or(ReplicaObstacle::KeyAbsent)?;
        let wanted = (key, replica.hash(key));
        let hit = replica.get_as_follower(now, entry.slot, wanted, None, &mut entry);
        hit.ok_or(ReplicaObstacle::KeyChanging)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_names_what_rules_the_faster_ones_out() {
        use DetourState::{OwnerSilent, Replica, Used};
        use ReplicaObstacle::{KeyChanging, NoReplica, Refused};
        for (replica, detour, hands_over, words) in [
            (Ok(()), Some(Replica), false, "serves it from its own replica"),
            (Err(KeyChanging), None, false, "reads at the owner: a key is changing"),
            (
                Err(NoReplica),
                Some(Used),
                true,
                "sends it on a detour to the owner: it has no replica",
            ),
            (
                Err(Refused),
                Some(Replica),
                true,
                "forwards it to the owner over TCP: the owner refuses it a replica lease",
            ),
            (
                Err(NoReplica),
                Some(OwnerSilent),
                false,
                "reads at the owner: it has no replica; no detour: the owner is silent",
            ),
        ] {
            assert_eq!(WayFacts { replica, detour, hands_over }.way().to_string(), words);
        }
    }
}
