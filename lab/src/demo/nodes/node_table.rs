//! Keeps the state of the run's nodes: whether they live, the slots that they own, and their
//! counters.
//!
//! It translates between the cluster's node ids and the driver's node indices.

use crate::demo::evaluation::report::{Accesses, KillReport, NodeReport};
use crate::demo::sending::steerer::NodeIndex;
use nearstate_placement::{Map, SteeringTable};
use nearstate_store::{NodeId, SlotId};

/// One start of a node, until its process ends.
#[derive(Clone, Debug)]
struct NodeRecord {
    name: String,
    id: NodeId,
    alive: bool,
    accesses: Accesses,
    commits: u64,
}

/// All nodes of the run, in the order of their start.
#[derive(Debug, Default)]
pub(crate) struct NodeTable {
    seen: Vec<NodeRecord>,
    owners: Vec<Option<NodeIndex>>,
    kills: Vec<KillReport>,
}

impl NodeTable {
    /// Adds a node that serves, and returns its index.
    pub(crate) fn handle_ready(&mut self, name: &str, id: NodeId) -> NodeIndex {
        assert!(self.index(id).is_none(), "{id} is ready twice; ids are never used again");
        let accesses = Accesses::default();
        let commits = 0;
        self.seen.push(NodeRecord { name: name.to_owned(), id, alive: true, accesses, commits });
        self.seen.len() - 1
    }

    /// Marks a node as dead.
    pub(crate) fn handle_died(&mut self, id: NodeId) -> Option<NodeIndex> {
        let index = self.index(id)?;
        self.seen[index].alive = false;
        Some(index)
    }

    /// Records the replacement of a dead node.
    pub(crate) fn handle_replaced(&mut self, old: NodeId, new: NodeId) {
        let new = self.index(new).map(|index| format!("{} (id {})", self.seen[index].name, new.0));
        if let Some(kill) = self.kills.iter_mut().find(|kill| kill.id == old.0) {
            kill.replaced_by = new;
        }
    }

    /// Handles a newer map. Returns the owner of each slot.
    pub(crate) fn handle_map(&mut self, map: &Map) -> Vec<Option<NodeIndex>> {
        let table = SteeringTable::compile(map);
        let slots = 0..map.slot_to_shard.len() as u32;
        self.owners = slots
            .map(|slot| table.owner_of(SlotId(slot as u16)).and_then(|id| self.index(id)))
            .collect();
        self.owners.clone()
    }

    /// Stores the counters of a node.
    pub(crate) fn handle_counters(&mut self, id: NodeId, counters: &[(String, u64)]) {
        let Some(index) = self.index(id) else { return };
        let count = |name: &str| {
            counters.iter().find(|(counter, _)| counter == name).map_or(0, |(_, count)| *count)
        };
        let seen = &mut self.seen[index];
        seen.commits = count("commits");
        seen.accesses = Accesses {
            local: count("access:local"),
            local_at_replica: count("replica_reads"),
            remote_shm: count("access:remote_shm"),
            remote_tcp: count("access:remote_tcp"),
            remote_rdma: count("access:remote_rdma"),
        };
    }

    /// Records that a node is killed now.
    pub(crate) fn handle_kill(&mut self, node: NodeIndex, at_packet: u64, at_ms: f64) {
        let NodeRecord { name, id, .. } = &self.seen[node];
        self.kills.push(KillReport {
            name: name.clone(),
            id: id.0,
            at_packet,
            at_ms,
            inside: 0,
            replaced_by: None,
        });
    }

    /// Records how many packets were inside a node that died.
    pub(crate) fn record_lost_packets(&mut self, node: NodeIndex, inside: u64) {
        let id = self.seen[node].id.0;
        if let Some(kill) = self.kills.iter_mut().find(|kill| kill.id == id) {
            kill.inside += inside;
        }
    }

    /// The live node with the most packets, among the nodes that own slots. If none owns slots,
    /// among all live nodes.
    pub(crate) fn busiest(&self, answered: impl Fn(NodeIndex) -> u64) -> Option<NodeIndex> {
        let owns = |node: &NodeIndex| self.owners.contains(&Some(*node));
        let living = || (0..self.seen.len()).filter(|&node| self.seen[node].alive);
        let most = |node: &NodeIndex| (answered(*node), std::cmp::Reverse(*node));
        living().filter(owns).max_by_key(most).or_else(|| living().max_by_key(most))
    }

    /// The node's id in the cluster.
    pub(crate) fn id(&self, node: NodeIndex) -> NodeId {
        self.seen[node].id
    }

    /// The node's name.
    pub(crate) fn name(&self, node: NodeIndex) -> &str {
        &self.seen[node].name
    }

    /// The live nodes, with the number of slots that each owns in the newest map.
    pub(crate) fn owned(&self) -> Vec<(String, usize)> {
        let slots = |node| self.owners.iter().filter(|owner| **owner == Some(node)).count();
        let living = self.seen.iter().enumerate().filter(|(_, seen)| seen.alive);
        living.map(|(node, seen)| (seen.name.clone(), slots(node))).collect()
    }

    /// Whether every killed node has been replaced.
    pub(crate) fn are_all_replaced(&self) -> bool {
        self.kills.iter().all(|kill| kill.replaced_by.is_some())
    }

    /// The nodes, for the report.
    pub(crate) fn node_reports(&self, answered: impl Fn(NodeIndex) -> u64) -> Vec<NodeReport> {
        let report = |(index, seen): (NodeIndex, &NodeRecord)| NodeReport {
            name: seen.name.clone(),
            id: seen.id.0,
            alive: seen.alive,
            packets: answered(index),
            accesses: seen.accesses,
            commits: seen.commits,
        };
        self.seen.iter().enumerate().map(report).collect()
    }

    /// The kills, for the report.
    pub(crate) fn kill_reports(&self) -> Vec<KillReport> {
        self.kills.clone()
    }

    fn index(&self, id: NodeId) -> Option<NodeIndex> {
        self.seen.iter().position(|seen| seen.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_becomes_ready_is_killed_and_replaced() {
        let mut node_table = NodeTable::default();
        for id in 1..=3 {
            node_table.handle_ready(&format!("n{id}"), NodeId(id));
        }
        node_table.owners = vec![Some(0), Some(2)];
        let answered = |node: NodeIndex| [5, 9, 5][node];
        assert_eq!(node_table.busiest(answered), Some(0), "the busiest node owns nothing");
        node_table.handle_kill(0, 10, 1.5);
        assert_eq!(node_table.handle_died(NodeId(1)), Some(0));
        node_table.record_lost_packets(0, 4);
        assert_eq!(node_table.busiest(answered), Some(2));
        assert!(!node_table.are_all_replaced());
        assert_eq!(node_table.handle_ready("n1", NodeId(4)), 3);
        node_table.handle_replaced(NodeId(1), NodeId(4));
        assert!(node_table.are_all_replaced());
        let kill = &node_table.kill_reports()[0];
        assert_eq!((kill.inside, kill.replaced_by.as_deref()), (4, Some("n1 (id 4)")));
        let owned = [("n2", 0), ("n3", 1), ("n1", 0)].map(|(name, n)| (name.to_owned(), n));
        assert_eq!(node_table.owned(), owned);
        assert_eq!(node_table.handle_died(NodeId(9)), None);
    }

    #[test]
    fn counters_are_found_by_their_names() {
        let mut node_table = NodeTable::default();
        node_table.handle_ready("n1", NodeId(1));
        let counters = [("commits", 3), ("access:remote_shm", 2), ("access:local", 6)]
            .map(|(name, count)| (name.to_owned(), count));
        node_table.handle_counters(NodeId(1), &counters);
        let report = &node_table.node_reports(|_| 7)[0];
        assert_eq!((report.commits, report.packets, report.accesses.local), (3, 7, 6));
        assert_eq!(report.accesses.locality(), 0.75);
    }
}
