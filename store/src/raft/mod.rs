//! The adapter to the consensus library `openraft`. Only the files of this directory name it.
//!
//! A [`Replica`] is this node's member of one shard's group. It exchanges the messages of
//! [`crate::net::messages`], so other folders do not depend on the library's types.

mod clamp;
mod commit_updates;
#[cfg(test)]
mod conformance;
mod convert;
mod full_members;
pub(crate) mod holders;
mod library_config;
mod log_store;
pub(crate) mod lost_members;
mod membership;
mod network;
mod pipeline;
mod repeated_heartbeats;
mod replica_reads;
pub(crate) mod shard_time;
mod snapshots;
mod state_machine;
mod voting;
#[cfg(test)]
mod voting_tests;
mod watch;

use crate::consensus::{ChangeError, Compaction, GROUP_NODES_MAX, Role, ShardStatus, Timing};
use crate::disk::{self, DiskLog, DiskSnapshots};
use crate::flow::FlowMachine;
use crate::flow::machine::{Machine, PayloadError, Reply};
use crate::flow::move_steps::{TakeOut, TakenOut};
use crate::flow::upkeep::{Upkeep, UpkeepClock};
use crate::host::clock::boot_now;
use crate::net::messages::{Append, Appended, HandOver, NotServed, SnapshotChunk};
use crate::net::transport::Transport;
use crate::payload::Payload;
use crate::raft::lost_members::LostMembers;
use crate::types::{LogIndex, NodeId, ShardId, Term, Time};
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use full_members::FullMembers;
use network::{IncomingSnapshot, PeerClient};
use openraft::alias::SnapshotOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardToLeader, InitializeError, RaftError};
use openraft::impls::TokioRuntime;
use openraft::raft::TransferLeaderRequest;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::{EmptyNode, EntryPayload, Instant, Raft, ServerState};
use repeated_heartbeats::{AcceptedHeartbeat, RepeatedHeartbeats};
use replica_reads::ReplicaReads;
use shard_time::ShardTime;
use snapshots::Content;
use state_machine::{MachineHandle, StateMachine};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use voting::Voting;

pub(crate) use log_store::LogStore;
pub(crate) use repeated_heartbeats::{PendingHeartbeat, repeat_period};
pub(crate) use watch::Watch;

/// The library's runtime. Random numbers, such as election timeouts, are drawn from a fixed seed.
type SeededRuntime = DeterministicRng<TokioRuntime>;

openraft::declare_raft_types!(
    /// The types that the library is used with.
    pub(crate) Types:
        D = Payload,
        R = Reply,
        NodeId = u64,
        Node = EmptyNode,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = SeededRuntime,
);

/// Settings and parts of a new [`Replica`].
pub(crate) struct ReplicaSetup {
    pub(crate) shard: ShardId,
    pub(crate) node: NodeId,
    pub(crate) timing: Timing,
    /// Seed of this shard's random numbers. It differs for each incarnation of the node.
    pub(crate) seed: u64,
    pub(crate) compaction: Compaction,
    pub(crate) machine: Box<dyn Machine>,
    pub(crate) check: PayloadCheck,
    /// The replica's files. `None` keeps the log in memory.
    pub(crate) files: Option<disk::Opened>,
}

/// [`Machine::check`] as a function pointer, because the machine's type is unknown here.
pub(crate) type PayloadCheck = fn(&[u8]) -> Result<(), PayloadError>;

/// Reasons why a payload was not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteError {
    /// This node is not the leader; the payload had no effect. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// The outcome is unknown.
    Unknown,
    /// The machine refuses the payload.
    Malformed,
    /// The replica has stopped. The outcome is unknown.
    Stopped,
    /// This node's disk is full, or the disks of too many followers. The payload had no effect.
    DiskFull,
}

/// This node's member of one shard's Raft group.
pub(crate) struct Replica {
    shard: ShardId,
    node: NodeId,
    raft: Raft<Types, StateMachine>,
    log: LogStore,
    check: PayloadCheck,
    assembly: Mutex<Option<IncomingSnapshot>>,
    files: Option<(DiskLog, DiskSnapshots)>,
    time: Arc<ShardTime>,
    machine: MachineHandle,
    lease_ms: u64,
    /// Time for which heartbeats are repeated without the library (see [`repeated_heartbeats`]).
    repeat_period: Duration,
    accepted_heartbeat: AcceptedHeartbeat,
    repeats: RepeatedHeartbeats,
    compaction: Compaction,
    voting: Voting,
    /// Whether this node sends nothing as a leader (see [`crate::shard::check_quorum`]).
    paused: Arc<AtomicBool>,
    /// Members with a full disk, as their answers to this leader show.
    full: FullMembers,
    /// Members that an operator has declared lost.
    pub(crate) absent: LostMembers,
    /// Only a flow shard has reads at followers.
    pub(crate) reads: Option<Arc<ReplicaReads>>,
}

/// The facts from which a leader's lease is calculated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderState {
    pub(crate) term: Term,
    /// Age of the newest message that a quorum has answered; `None` before the first answer.
    pub(crate) acked_ago: Option<Duration>,
    /// Whether this node is the only voter.
    pub(crate) alone: bool,
    /// Whether an entry of this term is applied. The table then holds everything ever acknowledged.
    pub(crate) caught_up: bool,
}

impl Replica {
    /// Starts this node's replica with the contents of its files, or empty as a member of no group.
    pub(crate) async fn start(
        setup: ReplicaSetup,
        transport: Arc<Transport>,
    ) -> Result<Self, String> {
        let config = library_config::of(&setup).map_err(|error| error.to_string())?;
        let ReplicaSetup { shard, node, timing, seed, compaction, machine, check, files } = setup;
        let voting = Voting::default();
        // The previous process may have acknowledged a heartbeat just before it ended.
        voting.last_contact.store(boot_now().0, Ordering::SeqCst);
        let table = machine.flows().map(FlowMachine::reader);
        let network = PeerClient {
            reads: table.map(|it| ReplicaReads::new(shard, it, transport.clone(), timing.lease_ms)),
            repeats: RepeatedHeartbeats::new(transport.clone(), shard),
            transport,
            shard,
            node,
            target: node,
            timing,
            lost_leader_term: voting.lost_leader_term.clone(),
            is_paused: Arc::default(),
            full: FullMembers::default(),
            absent: LostMembers::default(),
        };
        let PeerClient { reads, repeats, is_paused, full, absent, .. } = network.clone();
        let time = Arc::new(ShardTime::default());
        let (log, machine, files) = match files {
            None => (LogStore::default(), StateMachine::new(machine, time.clone()), None),
            Some(disk::Opened { log, snapshots, recovered }) => {
                let disk::Recovered { state, entries, snapshot, .. } = recovered;
                let store = LogStore::on_disk(log.clone(), &state, entries, check)?;
                let machine =
                    StateMachine::on_disk(machine, time.clone(), snapshots.clone(), snapshot)
                        .ok_or("the newest snapshot contains an invalid group")?;
                (store, machine, Some((log, snapshots)))
            }
        };
        let machine = machine.with_reads(reads.clone());
        let handle = machine.handle();
        let kept = log.clone();
        let raft =
            SeededRuntime::scope(seed, Raft::new(node.0, Arc::new(config), network, log, machine))
                .await
                .map_err(|error| error.to_string())?;
        Ok(Self {
            shard,
            node,
            raft,
            log: kept,
            check,
            assembly: Mutex::new(None),
            files,
            time,
            machine: handle,
            lease_ms: timing.lease_ms,
            repeat_period: repeat_period(&timing),
            accepted_heartbeat: AcceptedHeartbeat::default(),
            repeats,
            compaction,
            voting,
            paused: is_paused,
            full,
            absent,
            reads,
        })
    }

    /// Returns the vote and the log end that this node's disk holds; `None` without a disk.
    pub(crate) fn durable_state(&self) -> Option<disk::DurableState> {
        self.files.as_ref().map(|(log, _)| log.durable_state())
    }

    /// Returns whether this node's disk has no room for more entries.
    pub(crate) fn disk_is_full(&self) -> bool {
        self.files.as_ref().is_some_and(|(log, _)| log.is_full())
    }

    /// Returns whether this node's disk is full, and counts a refused request if so.
    fn refuses_writes(&self) -> bool {
        let full = self.disk_is_full();
        if let Some((log, _)) = self.files.as_ref().filter(|_| full) {
            log.count_refused();
        }
        full
    }

    /// Returns whether nothing can commit because too many followers have full disks.
    fn majority_is_full(&self) -> bool {
        if self.full.is_empty() {
            return false;
        }
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.state == ServerState::Leader
            && self.full.prevent_majority(metrics.membership_config.voter_ids())
    }

    /// Returns a receiver that follows [`Replica::disk_is_full`]; `None` without a disk.
    pub(crate) fn watch_disk(&self) -> Option<tokio::sync::watch::Receiver<bool>> {
        self.files.as_ref().map(|(log, _)| log.watch_full())
    }

    /// Forms the group. Repeated calls have no effect and are no error.
    pub(crate) async fn initialize(&self, voters: &[NodeId]) -> Result<(), ChangeError> {
        let nodes: BTreeMap<u64, EmptyNode> =
            voters.iter().map(|node| (node.0, EmptyNode::default())).collect();
        if nodes.is_empty() || nodes.len() > GROUP_NODES_MAX {
            return Err(ChangeError::Size(nodes.len()));
        }
        match self.raft.initialize(nodes).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(ChangeError::NotMember(self.node))
            }
            Err(error) => Err(ChangeError::Other(error.to_string())),
        }
    }

    /// Checks whether the shard's machine accepts this payload.
    pub(crate) fn check(&self, payload: &Payload) -> Result<(), PayloadError> {
        (self.check)(&payload.0)
    }

    /// Writes a payload if this node leads. Returns once the payload is applied on this node.
    pub(crate) async fn write(&self, payload: Payload) -> Result<Reply, WriteError> {
        if self.refuses_writes() || self.majority_is_full() {
            return Err(WriteError::DiskFull);
        }
        match self.raft.client_write(payload).await {
            Ok(written) => Ok(written.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(WriteError::NotLeader(self.other_leader(&forward)))
            }
            Err(RaftError::APIError(_)) => Err(WriteError::Unknown),
            Err(RaftError::Fatal(_)) => Err(WriteError::Stopped),
        }
    }

    fn other_leader(&self, forward: &ForwardToLeader<Types>) -> Option<NodeId> {
        forward.leader_id.filter(|leader| *leader != self.node.0).map(NodeId)
    }

    /// Passes an append to the library.
    async fn pass_to_library(&self, append: Append) -> Result<Appended, NotServed> {
        if !append.entries.is_empty() && self.refuses_writes() {
            return Err(NotServed::DiskFull);
        }
        self.reads.iter().for_each(|reads| reads.before_appending(&append));
        let request = convert::append_request(append).ok_or(NotServed::Malformed)?;
        for entry in &request.entries {
            if let EntryPayload::Normal(payload) = &entry.payload {
                (self.check)(&payload.0).map_err(|error| {
                    tracing::error!(shard = %self.shard, %error, "refused a malformed log entry");
                    NotServed::Malformed
                })?;
            }
        }
        let span = convert::Span::of(&request);
        let answer = self.raft.append_entries(request).await.map_err(|_| NotServed::Stopped)?;
        Ok(convert::appended(&answer, span))
    }

    /// Receives a chunk of a snapshot. After the last chunk it installs the snapshot and returns
    /// this node's term and vote.
    pub(crate) async fn snapshot(
        &self,
        from: NodeId,
        sender: &str,
        chunk: SnapshotChunk,
    ) -> Result<Option<crate::net::messages::Ballot>, NotServed> {
        self.record_contact(chunk.ballot.term)?;
        if self.refuses_writes() {
            return Err(NotServed::DiskFull);
        }
        let ballot = convert::vote(&chunk.ballot);
        let assembled = {
            let mut assembly = crate::host::lock::lock(&self.assembly);
            IncomingSnapshot::add(&mut assembly, from, chunk)?
        };
        let Some((meta, bytes, crc)) = assembled else { return Ok(None) };
        let bytes = Arc::new(bytes);
        if network::checksum(bytes.clone()).await.map_err(|_| NotServed::Stopped)? != crc {
            tracing::warn!(%sender, "refused a snapshot: its checksum is wrong");
            return Err(NotServed::Malformed);
        }
        let snapshot = Content::InMemory(bytes);
        let snapshot = SnapshotOf::<Types, Content> { meta, snapshot };
        let answer = self.raft.install_full_snapshot(ballot, snapshot).await;
        answer.map(|answer| Some(convert::ballot(&answer.vote))).map_err(|_| NotServed::Stopped)
    }

    pub(crate) async fn hand_over(&self, ask: HandOver) -> Result<bool, NotServed> {
        if self.refuses_writes() {
            return Ok(false);
        }
        let HandOver { ballot, to, last_log } = ask;
        let last_log = last_log.map(convert::log_id);
        let request = TransferLeaderRequest::new(convert::vote(&ballot), to, last_log);
        let answer = self.raft.handle_transfer_leader(request).await;
        self.accepted_heartbeat.forget();
        answer.map(|accepted| accepted.is_ok()).map_err(|_| NotServed::Stopped)
    }

    /// Sets whether this node stands for election when it has no leader. At first it does not.
    pub(crate) fn allow_elections(&self, may: bool) {
        self.raft.runtime_config().elect(may);
    }

    /// Pauses or resumes this leader's messages (see [`crate::shard::check_quorum`]).
    pub(crate) fn pause_as_leader(&self, pause: bool) {
        if self.paused.swap(pause, Ordering::Relaxed) != pause && pause {
            tracing::warn!(shard = %self.shard, "leads without answers: pauses its heartbeats");
        }
    }

    /// Runs the machine's periodic work. Returns `false` if the machine was busy.
    pub(crate) fn upkeep(&self, clock: &UpkeepClock, work: &mut Upkeep) -> bool {
        self.machine.upkeep(clock, work)
    }

    /// Reads entries out of the machine (see [`MachineHandle::take_out`]).
    pub(crate) async fn take_out<const N: usize>(
        &self,
        asks: [TakeOut; N],
    ) -> Option<[TakenOut; N]> {
        self.machine.take_out(asks).await
    }

    /// Inspects the machine between two entries (see [`MachineHandle::inspect`]).
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&dyn Machine) -> T + Send + 'static,
    ) -> Option<(LogIndex, T)> {
        self.machine.inspect(inspect).await
    }

    /// Returns the shard's clock.
    pub(crate) fn time(&self) -> &ShardTime {
        &self.time
    }

    /// Returns the facts for this node's lease, if this node leads.
    pub(crate) fn leading(&self) -> Option<LeaderState> {
        let (term, alone) = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state != ServerState::Leader || metrics.current_leader != Some(self.node.0) {
                return None;
            }
            let mut voters = metrics.membership_config.voter_ids();
            let alone = voters.next() == Some(self.node.0) && voters.next().is_none();
            (metrics.vote.leader_id.term, alone)
        };
        let data = self.raft.data_metrics();
        let data = data.borrow_watched();
        let acked_ago = data.last_quorum_acked.map(|acked| acked.elapsed());
        let acked_ago = acked_ago.map(|by_library| self.acked_ago(by_library, Term(term)));
        let caught_up = data.last_applied.is_some_and(|at| **at.committed_leader_id() == term);
        Some(LeaderState { term: Term(term), acked_ago, alone, caught_up })
    }

    /// Returns the group's state as this node knows it.
    pub(crate) fn status(&self, lease_until: Time) -> ShardStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let role = match metrics.state {
            _ if metrics.running_state.is_err() => Role::Stopped,
            ServerState::Learner => Role::Learner,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Stopped,
        };
        let group = metrics.membership_config.membership();
        let matched = metrics.replication.iter().flatten();
        ShardStatus {
            shard: self.shard,
            role,
            leader: metrics.current_leader.map(NodeId),
            term: Term(metrics.current_term),
            last_log: metrics.last_log_index.map(LogIndex),
            applied: metrics.last_applied.map(|at| LogIndex(at.index)),
            voters: group.voter_ids().map(NodeId).collect(),
            learners: group.non_write_voter_ids().map(NodeId).collect(),
            matched: matched
                .map(|(node, at)| (NodeId(*node), at.map(|at| LogIndex(at.index))))
                .collect(),
            changing: group.get_joint_config().len() > 1
                || metrics.membership_config.log_id()
                    != metrics.committed_membership_config.log_id(),
            lease_until,
        }
    }

    /// Offers the leadership to another node. The caller must have let all leases expire. Returns a
    /// term; the offer was made in this term or an earlier one.
    ///
    /// An offer cannot be withdrawn. Its receiver is elected even if voters still hear a leader.
    pub(crate) async fn transfer(&self, to: NodeId) -> Result<Term, ChangeError> {
        let asked = self.raft.trigger().transfer_leader(to.0).await;
        asked.map_err(|error| ChangeError::Other(error.to_string()))?;
        // The library answers calls in order: if this node led, it has made the offer by now. In a
        // term that it does not lead, it makes no offer.
        let me = self.node.0;
        let seen = self.raft.with_raft_state(move |state| {
            let ballot = convert::ballot(state.vote_ref());
            let leads = ballot.committed && ballot.node == me;
            if leads { ballot.term } else { ballot.term.saturating_sub(1) }
        });
        seen.await.map(Term).map_err(|error| ChangeError::Other(error.to_string()))
    }

    pub(crate) async fn stop(&self) {
        if let Some((log, snapshots)) = &self.files {
            snapshots.close();
            if log.is_full() {
                // The group may be waiting for disk room, and would otherwise not end.
                log.close().await;
            }
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(shard = %self.shard, %error, "the replica did not stop normally");
        }
        if let Some((log, snapshots)) = &self.files {
            log.close().await;
            snapshots.release().await;
        }
    }
}

/// Returns the timeout for a request to a member. The library's own timeout is its heartbeat
/// interval, but entries can take longer on a busy host.
pub(crate) fn call_timeout(timing: &Timing, asked: Duration) -> Duration {
    asked.max(Duration::from_millis(timing.election_min_ms))
}
