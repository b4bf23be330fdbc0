//! Control loops of a node.
//!
//! Every node makes its groups match the map, reports the shards that it owns, and moves the slots
//! that leave these shards. The owner of the system shard also judges the members, plans the next
//! map and proposes it.
//!
//! Pure code takes all decisions, afresh at each turn. Only the failure detector keeps state
//! between turns, so failures and normal operation take one path. The loops reach the node only
//! through [`ClusterControl`] and run unchanged in a simulation. They never touch a clock or a
//! socket.
//!
//! **Invariant:** The packet path never waits for these loops.
//!
//! **Invariant:** A founder that replays a capture hands all its shards to the first node that
//! takes packets, as if it were leaving. Test:
//! `a_founder_that_replays_a_capture_hands_all_shards_to_the_first_node_that_takes_packets`.
//!
//! **Invariant:** A replica stands for election as long as it votes. It leaves only when the owner
//! says that the group has removed it. Test: `any_sequence_of_single_failures_heals`.

use super::log_words::{describe, with_names};
use crate::map::{Map, MemberState, ShardPlacement};
use crate::planning::membership::{MemberChange, Membership, Thresholds};
use crate::planning::mover::{SlotMover, mover_turn};
use crate::planning::planner::{PlanPolicy, ShardFact, plan_with};
use crate::planning::preferences::Preferences;
use crate::planning::reconcile::{GroupAction, GroupStatus, Waiting, may_act, next_action_with};
use crate::planning::stalls;
use crate::system::check;
use crate::system::records::Records;
use crate::system::{SystemCommand, SystemReply};
use core::future::Future;
use core::pin::Pin;
use futures::future::{join, join_all, join3};
use nearstate_store::{Epoch, NodeId, Reply, ShardId, Term, Time};
use std::collections::BTreeSet;
use std::sync::Arc;
use thiserror::Error;

/// Longest time between two turns of an idle loop. Every change that matters wakes the loop
/// earlier. A node may have many shards, and each plan asks the owners of all of them.
const REST_MS: u64 = 500;

/// A future of the control loops.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A request to the cluster that failed. The loops repeat it at the next turn.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct ControlError(pub String);

/// Why a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wake {
    /// The map or the status of a group has changed.
    Changed,
    /// The time limit was reached.
    Tick,
    /// The node shuts down.
    Stop,
}

/// What the control loops need of a node. Every call ends within a bounded time, if need be with an
/// error.
pub trait ClusterControl: Send + Sync {
    /// Id of this node.
    fn me(&self) -> NodeId;

    /// The current time.
    fn now(&self) -> Time;

    /// The newest map that this node has.
    fn map(&self) -> Arc<Map>;

    /// The level of the cluster ([`crate::system::settings`]). The default returns that of release
    /// 0.1.0.
    fn level(&self) -> u32 {
        0
    }

    /// The newest records that this node has. A change of them ends [`ClusterControl::wait`].
    fn records(&self) -> Arc<Records> {
        Arc::default()
    }

    /// Status of a shard's group as this node sees it. `None` if the node has no replica.
    fn status(&self, shard: ShardId) -> Option<GroupStatus>;

    /// Asks the owner of a shard for the status of its group, for shards without a replica here.
    /// The default returns `None`. Such shards then keep their replicas and owners unless a node
    /// dies.
    fn ask_status(&self, shard: ShardId) -> BoxFuture<'_, Option<GroupStatus>> {
        let _ = shard;
        Box::pin(core::future::ready(None))
    }

    /// When each peer was last heard from.
    fn peer_contacts(&self) -> Vec<(NodeId, Time)>;

    /// Forms the group of a new shard with this node as its only voter. Repeated calls have no
    /// effect. The default does nothing.
    fn form_group(&self, shard: ShardId) -> BoxFuture<'_, Result<(), ControlError>> {
        let _ = shard;
        Box::pin(core::future::ready(Ok(())))
    }

    /// Appends a payload to a shard's log, wherever the leader is.
    fn propose(
        &self,
        shard: ShardId,
        payload: Vec<u8>,
    ) -> BoxFuture<'_, Result<Reply, ControlError>>;

    /// Adds a node as a learner. Does not wait until the learner has caught up.
    fn add_learner(&self, shard: ShardId, node: NodeId) -> BoxFuture<'_, Result<(), ControlError>>;

    /// Makes these nodes the voters of a shard.
    fn change_voters(
        &self,
        shard: ShardId,
        voters: Vec<NodeId>,
    ) -> BoxFuture<'_, Result<(), ControlError>>;

    /// Removes a learner.
    fn remove_learner(
        &self,
        shard: ShardId,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), ControlError>>;

    /// Tells this node's replica that the group has removed it. The replica no longer starts
    /// elections, and accepts what other nodes say about the shard's owner.
    fn leave_group(&self, shard: ShardId);

    /// Hands a shard to another node, after all read leases have ended.
    fn transfer_leader(
        &self,
        shard: ShardId,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), ControlError>>;

    /// The part of the node that moves slots. A node without it leaves all moves to other nodes.
    fn mover(&self) -> Option<&dyn SlotMover> {
        None
    }

    /// Number of changes so far: of the map, of a group's members, of an owner. Applied log entries
    /// do not count.
    fn changes(&self) -> u64;

    /// Waits until there have been more than `seen` changes, at most `at_most_ms`. Every waiting
    /// loop is woken. A change that came while a loop was busy is not missed.
    fn wait(&self, seen: u64, at_most_ms: u64) -> BoxFuture<'_, Wake>;
}

/// Settings of the control loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceConfig {
    /// Longest time between two turns.
    pub tick_ms: u64,
    /// Durations of silence after which a member's state changes.
    pub thresholds: Thresholds,
    /// Settings of the planner.
    pub policy: PlanPolicy,
    /// Whether nodes keep their memory over a restart.
    pub keeps_memory: bool,
}

impl ServiceConfig {
    /// Returns the longest pause of a loop. A loop `rests` if only a change can give it work.
    fn pause_ms(&self, rests: bool) -> u64 {
        if rests { REST_MS.max(self.tick_ms) } else { self.tick_ms }
    }
}

impl Default for ServiceConfig {
    fn default() -> Self {
        let thresholds = Thresholds::default();
        let policy = PlanPolicy::default();
        Self { tick_ms: 50, thresholds, policy, keeps_memory: false }
    }
}

/// Runs all loops of a node until [`Wake::Stop`]. Each shard has its own loop, so a group without
/// quorum delays no other group.
pub async fn run(control: &dyn ClusterControl, config: ServiceConfig) {
    loop {
        let seen = control.changes();
        if control.map().is_formed() {
            break;
        }
        if control.wait(seen, config.tick_ms).await == Wake::Stop {
            return;
        }
    }
    let groups = run_groups(control, 0, config);
    join3(groups, run_planner(control, config), run_mover(control, config)).await;
}

/// Runs this node's part in the groups of all shards from `first` on until the node stops.
fn run_groups(
    control: &dyn ClusterControl,
    first: u16,
    config: ServiceConfig,
) -> BoxFuture<'_, ()> {
    let end = control.map().shards.len() as u16;
    let groups = (first..end).map(move |shard| async move {
        // The last group also watches for shards that are added.
        let next = if shard + 1 == end { Some(end) } else { None };
        if run_group(control, ShardId(shard), next, config).await == GroupEnd::NewShards {
            let same = run_group(control, ShardId(shard), None, config);
            join(same, run_groups(control, end, config)).await;
        }
    });
    Box::pin(async move { drop(join_all(groups).await) })
}

/// Why [`run_group`] has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupEnd {
    /// The node stops.
    Stop,
    /// The map has more shards.
    NewShards,
}

/// Runs this node's part in the group of one shard until the node stops, or until the map has a
/// shard with the number `next`.
async fn run_group(
    control: &dyn ClusterControl,
    shard: ShardId,
    next: Option<u16>,
    config: ServiceConfig,
) -> GroupEnd {
    loop {
        let seen = control.changes();
        if next.is_some_and(|next| control.map().shard(ShardId(next)).is_some()) {
            return GroupEnd::NewShards;
        }
        let rests = take_turn(control, shard).await;
        if control.wait(seen, config.pause_ms(rests)).await == Wake::Stop {
            return GroupEnd::Stop;
        }
    }
}

/// Reports the shard if this node has become its owner, and takes the next action towards the map.
pub async fn group_turn(control: &dyn ClusterControl, shard: ShardId) {
    take_turn(control, shard).await;
}

/// Runs one turn of [`group_turn`]. Returns whether nothing is left to do until something changes.
async fn take_turn(control: &dyn ClusterControl, shard: ShardId) -> bool {
    let map = control.map();
    let Some(status) = control.status(shard) else {
        let begins = map.shard(shard).is_some_and(|it| begins_at(it, control.me()));
        if begins && let Err(error) = control.form_group(shard).await {
            tracing::info!(%shard, %error, "the group of a new shard was not formed yet");
        }
        return !begins;
    };
    let placement = map.shard(shard);
    let is_news = placement.is_some_and(|it| it.owner != Some((status.me, status.term)));
    if status.is_owner && is_news {
        let report = SystemCommand::ReportOwner { shard, node: status.me, term: status.term };
        propose(control, &report).await;
    }
    let may_be_removed = !status.is_leader() || placement.is_some_and(|it| is_deposed(&status, it));
    let leaves = may_be_removed && is_removed(control, shard).await;
    if leaves {
        control.leave_group(shard);
    }
    if leaves || !status.is_leader() {
        return placement.is_some_and(|it| it.replicas.contains(&status.me));
    }
    let action = next_action_with(&map, &status, &Preferences::read(&control.records()));
    let change = || describe(&action, &map);
    if !may_act(&action, control.me(), control.now(), &control.peer_contacts()) {
        tracing::debug!(%shard, change = change(), "the change waits: the node is silent");
        return false;
    }
    let done = match action.clone() {
        GroupAction::AddLearner(node) => control.add_learner(shard, node).await,
        GroupAction::ChangeVoters(voters) => control.change_voters(shard, voters).await,
        GroupAction::TransferLeader(node) => control.transfer_leader(shard, node).await,
        GroupAction::RemoveLearner(node) => control.remove_learner(shard, node).await,
        GroupAction::Nothing(waiting) => {
            tracing::trace!(%shard, reason = change(), "nothing to do");
            return waiting == Waiting::Settled && !is_news;
        }
    };
    match done {
        Ok(()) => tracing::info!(%shard, change = change(), "the group was changed"),
        Err(error) => {
            let error = with_names(&error, &map);
            tracing::info!(%shard, change = change(), %error, "the group was not changed yet");
        }
    }
    false
}

/// Whether the map knows an owner of a later term. A leader that is removed during its handover
/// sends and receives nothing, so only the map can tell it.
fn is_deposed(status: &GroupStatus, placement: &ShardPlacement) -> bool {
    placement.owner.is_some_and(|(_, term)| term > status.term)
}

/// Whether a node has to form the group of a new shard: only this node has a replica, and no owner
/// was ever reported.
fn begins_at(placement: &ShardPlacement, node: NodeId) -> bool {
    placement.owner.is_none() && placement.replicas == [node]
}

/// Whether a shard's group has removed this node. A removed node is not told. As long as it votes,
/// it may be the only node that can own the shard, even if the map does not want it.
async fn is_removed(control: &dyn ClusterControl, shard: ShardId) -> bool {
    let me = control.me();
    let is_unwanted = || {
        let map = control.map();
        map.shard(shard).is_some_and(|placement| !placement.replicas.contains(&me))
    };
    if !is_unwanted() {
        return false;
    }
    let answer = control.ask_status(shard).await;
    let is_removed =
        answer.is_some_and(|it| it.is_owner && !it.is_changing && !it.voters.contains(&me));
    // The map may want the node again by now.
    is_removed && is_unwanted()
}

/// Runs moves of slots while this node owns the source shard.
async fn run_mover(control: &dyn ClusterControl, config: ServiceConfig) {
    loop {
        let seen = control.changes();
        mover_turn(control).await;
        let rests = control.map().moves.is_empty();
        if control.wait(seen, config.pause_ms(rests)).await == Wake::Stop {
            return;
        }
    }
}

/// Judges members and plans maps while this node owns the system shard.
async fn run_planner(control: &dyn ClusterControl, config: ServiceConfig) {
    let mut planner = PlannerLoop::new(config);
    loop {
        let seen = control.changes();
        planner.turn(control).await;
        let leads = || control.status(ShardId::SYSTEM).is_some_and(|status| status.is_leader());
        let rests = planner.judge.is_none() && !leads();
        if control.wait(seen, config.pause_ms(rests)).await == Wake::Stop {
            return;
        }
    }
}

/// The planner's loop, one turn at a time.
pub struct PlannerLoop {
    config: ServiceConfig,
    /// The failure detector, with the term of the system shard in which this node created it. A new
    /// leader starts with a new detector.
    judge: Option<(Term, Membership)>,
    /// Members that have been silent long enough to be given up, but that a shard still needs.
    missed: Vec<NodeId>,
    /// The last report. A line that stays is logged once, not at each turn.
    reported: Vec<String>,
    /// When a plan had nothing to do, and what the plan was based on.
    idle: Option<(Time, Known)>,
}

/// Input of a plan: the number of changes, the epoch of the map, and the silent members.
type Known = (u64, Epoch, Vec<NodeId>);

impl PlannerLoop {
    /// Creates the loop.
    #[must_use]
    pub const fn new(config: ServiceConfig) -> Self {
        Self { config, judge: None, missed: Vec::new(), reported: Vec::new(), idle: None }
    }

    /// Runs one turn: judge, plan, propose. Does nothing unless this node owns the system shard.
    pub async fn turn(&mut self, control: &dyn ClusterControl) {
        let leading = control.status(ShardId::SYSTEM).filter(GroupStatus::is_leader);
        let term = leading.as_ref().map(|status| status.term);
        if self.judge.as_ref().map(|(term, _)| *term) != term {
            self.judge = None;
        }
        // Without a lease the detector pauses but is kept: on a busy host the lease lapses now and
        // then, and dead members would otherwise never be given up.
        let Some(status) = leading.filter(|status| status.is_owner) else { return };
        if !control.map().is_formed() {
            return;
        }
        self.judge_members(control, status.term).await;
        self.plan_map(control).await;
    }

    async fn judge_members(&mut self, control: &dyn ClusterControl, term: Term) {
        let thresholds = self.config.thresholds;
        let (_, judge) = self.judge.get_or_insert_with(|| (term, Membership::new(thresholds)));
        let map = control.map();
        let contacts = control.peer_contacts();
        judge.set_stalled(stalls::listed(&control.records()));
        let mut changes = judge.observe(control.now(), control.me(), &map, &contacts);
        let dies = |change: &MemberChange| change.state == MemberState::Dead;
        self.missed =
            changes.iter().filter(|change| dies(change)).map(|change| change.id).collect();
        if !self.missed.is_empty() {
            let groups = gather(control, &map).await;
            let keeps_memory = self.config.keeps_memory;
            changes.retain(|change| {
                let is_worth_it = !keeps_memory || can_be_replaced(change.id, &map);
                !dies(change)
                    || is_worth_it && can_spare(&groups, change.id, &map, judge.only_stalled())
            });
            self.missed.retain(|id| changes.iter().all(|change| change.id != *id));
        }
        for MemberChange { id, state, silent_ms } in changes {
            let node = map.label(id);
            tracing::info!(%node, %state, silent_ms, "the state of a member changes");
            propose(control, &SystemCommand::SetMember { id, state }).await;
        }
        for id in map.capture_nodes_with_replicas() {
            let node = map.label(id);
            tracing::info!(%node, "replays a capture: other nodes take over its shards");
            let state = MemberState::Leaving;
            propose(control, &SystemCommand::SetMember { id, state }).await;
        }
    }

    async fn plan_map(&mut self, control: &dyn ClusterControl) {
        let map = control.map();
        let seen = (control.changes(), map.epoch, self.missed.clone());
        let now = control.now();
        if self.idle.as_ref().is_some_and(|(at, old)| *old == seen && now < at.plus_ms(REST_MS)) {
            return;
        }
        let groups = gather(control, &map).await;
        let stalled = self.judge.as_ref().map_or(&[][..], |(_, judge)| judge.only_stalled());
        let fact = |status: &GroupStatus| {
            let can_miss = |node: &&NodeId| status.can_spare_with(**node, &map, stalled);
            let missed = self.missed.iter().filter(can_miss).copied().collect();
            ShardFact { missed, ..fact(status) }
        };
        let facts: Vec<ShardFact> = groups.iter().flatten().map(fact).collect();
        let policy = PlanPolicy { level: control.level(), ..self.config.policy };
        let planned = plan_with(&map, &facts, &policy, &Preferences::read(&control.records()));
        let lines: Vec<String> = planned.report.iter().map(ToString::to_string).collect();
        let known: BTreeSet<&String> = self.reported.iter().collect();
        let new = lines.iter().filter(|line| !known.contains(line));
        merge_shards(new).iter().for_each(|line| tracing::info!("{}", with_names(line, &map)));
        self.reported = lines;
        let is_idle = planned.next.is_none() && planned.report.is_empty();
        self.idle = is_idle.then_some((now, seen));
        if let Some(next) = planned.next {
            check::assert_step(&map, &next);
            propose(control, &SystemCommand::SetMap { expected: map.epoch, map: next }).await;
        }
    }
}

/// Merges lines that differ only in their shard into one line.
fn merge_shards<'a>(lines: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut merged: Vec<((&str, &str), Vec<&str>)> = Vec::new();
    for line in lines {
        let at = line.find("shard-").unwrap_or(line.len());
        let (before, rest) = line.split_at(at);
        let (shard, after) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
        match merged.iter_mut().find(|(around, _)| *around == (before, after)) {
            Some((_, shards)) => shards.push(shard),
            None => merged.push(((before, after), vec![shard])),
        }
    }
    let text = |((before, after), shards): ((&str, &str), Vec<&str>)| match &shards[..] {
        [shard] => format!("{before}{shard}{after}"),
        [first, others @ ..] => format!("{before}{first}{after} (also {})", others.join(", ")),
        [] => unreachable!("each merged line has at least one shard"),
    };
    merged.into_iter().map(text).collect()
}

/// Collects the status of every shard's group. It comes from the local replica if that leads the
/// group, otherwise from the owner. `None` if no node answers.
async fn gather(control: &dyn ClusterControl, map: &Map) -> Vec<Option<GroupStatus>> {
    let asked = map.shards.iter().map(|placement| async move {
        let shard = placement.shard;
        let here = control.status(shard);
        match here {
            Some(status) if status.is_leader() && !is_deposed(&status, placement) => Some(status),
            // The leader knows more than a follower: how far behind each replica is.
            other => control.ask_status(shard).await.or(other),
        }
    });
    join_all(asked).await
}

/// Whether a silent node may be given up. Not while a shard may need the node for its majority:
/// without a disk, the node's memory may be the only place that still has the shard's state. A node
/// that is given up learns of it and ends.
///
/// Shards without a replica on the node do not count. Otherwise one shard without a leader would
/// keep dead nodes in the groups of all other shards.
fn can_spare(groups: &[Option<GroupStatus>], node: NodeId, map: &Map, stalled: &[NodeId]) -> bool {
    let needy = groups.iter().zip(&map.shards).find(|(group, placement)| {
        let votes = group.as_ref().is_some_and(|group| group.voters.contains(&node));
        let spares = group.as_ref().is_some_and(|group| group.can_spare_with(node, map, stalled));
        (votes || placement.replicas.contains(&node)) && !spares
    });
    if let Some((_, ShardPlacement { shard, .. })) = needy {
        let node = map.label(node);
        tracing::debug!(%node, %shard, "a silent member is kept: the shard may need it");
    }
    needy.is_none()
}

/// Whether a shard would get another replica if a node were given up. If none would, a durable node
/// that may come back is worth more than an empty place.
fn can_be_replaced(node: NodeId, map: &Map) -> bool {
    let kept = map.shards.iter().filter(|placement| placement.replicas.contains(&node));
    let spare = |placement: &ShardPlacement| {
        map.hosts().any(|member| !placement.replicas.contains(&member.id))
    };
    let mut kept = kept.peekable();
    kept.peek().is_none() || kept.any(spare)
}

fn fact(status: &GroupStatus) -> ShardFact {
    // A voter that the leader never heard from counts as infinitely far behind.
    let lag = |node: &NodeId| (*node, status.lag(*node).unwrap_or(u64::MAX));
    ShardFact {
        shard: status.shard,
        leader: status.leader,
        said_by_leader: status.is_leader(),
        voters: status.voters.clone(),
        // A follower does not know how far the others are, nor the end of the leader's log.
        lag: if status.is_leader() { status.voters.iter().map(lag).collect() } else { vec![] },
        missed: vec![],
    }
}

async fn propose(control: &dyn ClusterControl, command: &SystemCommand) {
    let refused = match control.propose(ShardId::SYSTEM, command.encode()).await {
        Ok(Reply::System(bytes)) => match SystemReply::decode(&bytes) {
            Ok(SystemReply::Refused(refusal)) => refusal.to_string(),
            Ok(SystemReply::Done(_) | SystemReply::Joined(..)) => return,
            Err(error) => error.to_string(),
        },
        Ok(_) => "the reply is not one of the system shard".to_owned(),
        Err(error) => error.to_string(),
    };
    // The next turn decides afresh, whatever the reason was.
    let refused = with_names(&refused, &control.map());
    tracing::debug!(refused, "the system shard refused a command, or did not answer");
}

#[cfg(test)]
mod tests;
