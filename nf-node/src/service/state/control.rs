//! Gives the placement service access to a node, by means of the store driver.

use super::system_view::SystemView;
use crate::service::messages::routing_log::LogMessage;
use nearstate_placement::Map;
use nearstate_placement::messages::api::{Request, Response, ShardRole, ShardStatus};
use nearstate_placement::planning::mover::SlotMover;
use nearstate_placement::planning::reconcile::GroupStatus;
use nearstate_placement::planning::service::{BoxFuture, ClusterControl, ControlError, Wake};
use nearstate_placement::system::records::Records;
use nearstate_store::consensus;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use nearstate_store::{LogIndex, NodeId, Reply, ShardId, Time};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for another node's report of its replica. Planning waits for it.
const REPLICA_TIMEOUT: Duration = Duration::from_millis(100);
/// The level from which moved entries keep their idle times.
const IDLE_TIMES_LEVEL: u32 = 3;

/// A node as the placement service sees it.
pub(crate) struct Control {
    /// This node.
    pub(crate) me: NodeId,
    /// The store with this node's shards.
    pub(crate) store: Arc<Store>,
    /// The newest map, with notifications.
    pub(crate) view: SystemView,
}

/// Converts the store's status of a group to that of placement.
pub(crate) fn group_status(me: NodeId, now: Time, status: consensus::ShardStatus) -> GroupStatus {
    let is_owner = status.owns(now);
    let matched = status.matched.iter().filter_map(|(node, at)| Some((*node, (*at)?))).collect();
    GroupStatus {
        shard: status.shard,
        me,
        term: status.term,
        leader: status.leader,
        is_owner,
        voters: status.voters,
        learners: status.learners,
        matched,
        last: status.last_log.unwrap_or(LogIndex(0)),
        is_changing: status.changing,
    }
}

impl Control {
    /// Whether another node could go on with the sessions of an edge, if the cluster has any.
    async fn can_speak(&self, node: NodeId) -> bool {
        let has_log = self.view.routing_log().borrow().is_used();
        let ask = || self.store.call(node, LogMessage::Ready.encode(), REPLICA_TIMEOUT);
        !has_log || ask().await.is_ok_and(|answer| answer == [1])
    }

    /// Asks another node for the status of its replica.
    async fn ask_replica(&self, node: NodeId, shard: ShardId) -> Option<GroupStatus> {
        let request = Request::Shard(shard).encode();
        let answer = self.store.call(node, request, REPLICA_TIMEOUT).await.ok()?;
        match Response::decode(&answer) {
            Ok(Response::Shard(status)) => status.map(|status| reported_status(node, status)),
            _ => None,
        }
    }
}

/// Converts the status that another node reports to that of placement.
fn reported_status(me: NodeId, status: ShardStatus) -> GroupStatus {
    let known = |lag: &&(NodeId, u64)| lag.1 < u64::MAX;
    let behind = status.lag.iter().filter(known).map(|(_, lag)| *lag).max().unwrap_or(0);
    let last = status.applied.0.max(behind);
    let matched = status.lag.iter().filter(known).map(|(id, lag)| (*id, LogIndex(last - lag)));
    // A leader reports the lag of all other members.
    let members = status.lag.iter().map(|(id, _)| *id);
    let learners = members.filter(|id| !status.voters.contains(id)).collect();
    GroupStatus {
        shard: status.shard,
        me,
        term: status.term,
        leader: status.leader,
        is_owner: status.role == ShardRole::Owner,
        matched: matched.collect(),
        voters: status.voters,
        learners,
        last: LogIndex(last),
        is_changing: status.changing,
    }
}

impl ClusterControl for Control {
    fn me(&self) -> NodeId {
        self.me
    }

    fn now(&self) -> Time {
        boot_now()
    }

    fn map(&self) -> Arc<Map> {
        self.view.map()
    }

    fn level(&self) -> u32 {
        self.view.settings().level
    }

    fn records(&self) -> Arc<Records> {
        self.view.records()
    }

    fn status(&self, shard: ShardId) -> Option<GroupStatus> {
        let status = self.store.status(shard)?;
        let is_member = status.voters.contains(&self.me) || status.learners.contains(&self.me);
        (is_member && self.store.has_part(shard)).then(|| group_status(self.me, boot_now(), status))
    }

    fn ask_status(&self, shard: ShardId) -> BoxFuture<'_, Option<GroupStatus>> {
        Box::pin(async move {
            let map = self.view.map();
            let placement = map.shard(shard)?;
            // An owner that is to leave the group is no longer one of its wanted replicas.
            let owner = placement.owner.map(|(owner, _)| owner);
            let leaving = owner.filter(|owner| !placement.replicas.contains(owner));
            let holders = placement.replicas.iter().copied().chain(leaving);
            let others = holders.filter(|node| *node != self.me && map.state_of(*node).is_live());
            let asked = others.map(|node| self.ask_replica(node, shard));
            let answers = futures::future::join_all(asked).await;
            // A leader knows most. If two replicas claim to lead, the one with the later term is
            // right.
            answers.into_iter().flatten().max_by_key(|status| (status.is_leader(), status.term))
        })
    }

    fn peer_contacts(&self) -> Vec<(NodeId, Time)> {
        self.store.peer_contacts()
    }

    fn form_group(&self, shard: ShardId) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(
            async move { self.store.initialize(shard, &[self.me]).await.map_err(control_error) },
        )
    }

    fn propose(
        &self,
        shard: ShardId,
        payload: Vec<u8>,
    ) -> BoxFuture<'_, Result<Reply, ControlError>> {
        Box::pin(async move { self.store.propose(shard, payload).await.map_err(control_error) })
    }

    fn add_learner(&self, shard: ShardId, node: NodeId) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(async move { self.store.add_learner(shard, node).await.map_err(control_error) })
    }

    fn change_voters(
        &self,
        shard: ShardId,
        voters: Vec<NodeId>,
    ) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(
            async move { self.store.change_voters(shard, voters).await.map_err(control_error) },
        )
    }

    fn remove_learner(
        &self,
        shard: ShardId,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(async move { self.store.remove_learner(shard, node).await.map_err(control_error) })
    }

    fn leave_group(&self, shard: ShardId) {
        self.store.set_part(shard, false);
    }

    fn transfer_leader(
        &self,
        shard: ShardId,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(async move {
            if shard == ShardId::SYSTEM && !self.can_speak(node).await {
                return Err(ControlError("that node still reads the routes of the edge".into()));
            }
            self.store.transfer_leader(shard, node).await.map_err(control_error)
        })
    }

    fn mover(&self) -> Option<&dyn SlotMover> {
        if self.view.settings().level >= IDLE_TIMES_LEVEL {
            self.store.move_idle_times();
        }
        Some(&*self.store)
    }

    fn changes(&self) -> u64 {
        self.view.changes()
    }

    fn wait(&self, seen: u64, at_most_ms: u64) -> BoxFuture<'_, Wake> {
        Box::pin(self.view.wait(seen, at_most_ms))
    }
}

fn control_error(error: impl ToString) -> ControlError {
    ControlError(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::Term;

    #[test]
    fn the_report_of_a_leader_has_its_role_and_the_lag_of_followers() {
        let status = ShardStatus {
            shard: ShardId(2),
            role: ShardRole::Owner,
            term: Term(4),
            leader: Some(NodeId(7)),
            applied: LogIndex(100),
            last_log: LogIndex(100),
            lease_left_ms: 1,
            entries: 0,
            capacity: 1,
            voters: vec![NodeId(7), NodeId(8), NodeId(9)],
            changing: true,
            lag: vec![(NodeId(8), 3), (NodeId(9), u64::MAX), (NodeId(10), u64::MAX)],
        };
        let told = reported_status(NodeId(7), status.clone());
        assert!(told.is_leader() && told.is_owner && told.is_changing);
        let lags = [7, 8, 9].map(|node| told.lag(NodeId(node)));
        assert_eq!(lags, [Some(0), Some(3), None]);
        assert_eq!(told.learners, [NodeId(10)]);
        let follower = reported_status(NodeId(8), ShardStatus { lag: vec![], ..status });
        assert!(!follower.is_leader());
    }
}
