//! Sends a group's messages to its members, over the one connection to each node.
//!
//! Appends are pipelined: connections keep the order, so two may be in flight. Snapshots are sent
//! in chunks with a checksum.

use super::commit_updates::merge_commit_updates;
use super::convert::Span;
use super::full_members::FullMembers;
use super::pipeline::pipelined;
use super::repeated_heartbeats::RepeatedHeartbeats;
use super::replica_reads::ReplicaReads;
use super::snapshots::Content;
use super::{Types, call_timeout, convert};
use crate::consensus::{CallError, Timing};
use crate::host::world::compute;
use crate::mutant::{self, Mutant};
use crate::net::messages::{
    Appended, CHUNK_BYTES, HandOver, NotServed, Request, Response, SnapshotChunk,
};
use crate::net::transport::Transport;
use crate::raft::lost_members::LostMembers;
use crate::types::{NodeId, ShardId};
use core::time::Duration;
use futures::{Stream, StreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Timeout for the last chunk of a snapshot, after which the receiver installs the snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30);

static TRANSFERS: AtomicU64 = AtomicU64::new(1);

/// The library gets a client without a target, and makes one for each member from it.
impl RaftNetworkFactory<Types> for PeerClient {
    type Network = Self;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Self {
        Self { target: NodeId(target), ..self.clone() }
    }
}

/// Sends messages to one member of the group.
#[derive(Clone)]
pub(super) struct PeerClient {
    pub(super) transport: Arc<Transport>,
    pub(super) repeats: RepeatedHeartbeats,
    pub(super) shard: ShardId,
    pub(super) node: NodeId,
    pub(super) target: NodeId,
    pub(super) timing: Timing,
    /// The term of the last lost leader that this node stood for election to replace.
    pub(super) lost_leader_term: Arc<AtomicU64>,
    /// Whether this node sends nothing as a leader (see [`crate::shard::check_quorum`]).
    pub(super) is_paused: Arc<AtomicBool>,
    pub(super) full: FullMembers,
    /// Lost members get no requests, and count as agreeing (see [`crate::shard::lost_majority`]).
    pub(super) absent: LostMembers,
    pub(super) reads: Option<Arc<ReplicaReads>>,
}

fn rpc_error(error: &CallError) -> RPCError<Types> {
    match error {
        CallError::Unreachable(_) | CallError::Broken => {
            RPCError::Unreachable(Unreachable::new(error))
        }
        _ => RPCError::Network(NetworkError::new(error)),
    }
}

fn unexpected(response: &Response) -> RPCError<Types> {
    match response {
        Response::NotServed(
            reason @ (NotServed::Stopped | NotServed::NoSuchShard | NotServed::Malformed),
        ) => RPCError::Unreachable(Unreachable::new(reason)),
        Response::NotServed(reason) => RPCError::Network(NetworkError::new(reason)),
        _ => RPCError::Network(NetworkError::from_string("unexpected response")),
    }
}

type AppendAnswer = Result<AppendResult<Types>, RPCError<Types>>;

fn append_answer(answer: Result<Response, CallError>, span: Span) -> AppendAnswer {
    match answer {
        Ok(Response::Append(appended)) => convert::append_result(&appended, span)
            .ok_or_else(|| RPCError::Network(NetworkError::from_string("conflict before the log"))),
        Ok(other) => Err(unexpected(&other)),
        Err(_) if mutant::is(Mutant::CommitsWithoutQuorum) => Ok(Ok(span.last)),
        Err(error) => Err(rpc_error(&error)),
    }
}

/// Returns whether the follower accepted all entries of an append.
fn is_whole(answer: &AppendAnswer, span: &Span) -> bool {
    matches!(answer, Ok(Ok(at)) if *at == span.last)
}

impl PeerClient {
    async fn call(&self, request: &Request, ttl: Duration) -> Result<Response, RPCError<Types>> {
        self.transport.call(self.target, request, ttl).await.map_err(|error| rpc_error(&error))
    }

    /// Fails while this node pauses its messages as a leader.
    fn check_not_paused(&self) -> Result<(), CallError> {
        let is_paused = self.is_paused.load(Ordering::Relaxed);
        if is_paused { Err(CallError::Unreachable(self.target)) } else { Ok(()) }
    }

    async fn ask_vote(
        &self,
        rpc: VoteRequest<Types>,
        pre: bool,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if let Some(voted) = self.absent.vote(self.target, convert::ballot(&rpc.vote)) {
            return Ok(convert::vote_response(&voted));
        }
        // This is also true if the leader asked for the election. Voters are then only more
        // careful.
        let orphaned = rpc.leadership_transfer_from.is_some()
            && self.lost_leader_term.load(Ordering::SeqCst) + 1 == rpc.vote.leader_id.term;
        let request = Request::Vote(self.shard, convert::vote_to_wire(&rpc, pre, orphaned));
        match self.call(&request, option.hard_ttl()).await? {
            Response::Vote(voted) => Ok(convert::vote_response(&voted)),
            other => Err(unexpected(&other)),
        }
    }

    /// Records whether the member's disk had room for the request.
    fn record_disk_state(full: &FullMembers, target: NodeId, answer: &Result<Response, CallError>) {
        match answer {
            Ok(Response::NotServed(NotServed::DiskFull)) => full.note(target.0, true),
            Ok(Response::Append(_) | Response::Snapshot(_)) => full.note(target.0, false),
            _ => {}
        }
    }

    /// Sends an append. The request is queued at the call, not at the first poll, to keep the
    /// order.
    fn send_append(
        &self,
        rpc: &AppendEntriesRequest<Types>,
        ttl: Duration,
    ) -> impl Future<Output = AppendAnswer> + use<> {
        let span = Span::of(rpc);
        let mut sent = None;
        let mut heartbeat = None;
        let asked = (!self.absent.contains(self.target)).then(|| {
            self.check_not_paused()?;
            let mut append = convert::append_to_wire(rpc);
            sent = self.reads.as_ref().map(|reads| reads.before_sending(self.target, &mut append));
            heartbeat = append.entries.is_empty().then(|| append.clone());
            self.transport.begin(self.target, &Request::Append(self.shard, append))
        });
        let full = self.full.clone();
        let target = self.target;
        let repeats = self.repeats.clone();
        async move {
            match asked {
                None => Ok(Ok(span.last)),
                Some(Ok(pending)) => {
                    let answer = pending.within(ttl).await;
                    if let (Some(sent), Ok(Response::Append(appended))) = (sent, &answer) {
                        sent.note_answer(*appended);
                    }
                    match (heartbeat, &answer) {
                        // A member with a full disk also answers heartbeats, so they tell nothing
                        // about its room.
                        (None, _) => Self::record_disk_state(&full, target, &answer),
                        (
                            Some(heartbeat),
                            Ok(Response::Append(Appended::Success | Appended::Partial(_))),
                        ) => repeats.note(target, heartbeat),
                        _ => {}
                    }
                    append_answer(answer, span)
                }
                Some(Err(error)) => Err(rpc_error(&error)),
            }
        }
    }

    async fn send_snapshot(
        &self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Content>,
        ttl: Duration,
    ) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        if self.absent.contains(self.target) {
            return Ok(SnapshotResponse::new(vote));
        }
        if self.transport.connection(self.target).is_none() {
            // Without a connection, the snapshot would be made for nothing.
            return Err(rpc_error(&CallError::Unreachable(self.target)));
        }
        let taken = snapshot.snapshot.take(&snapshot.meta).await;
        let (meta, bytes) = taken.map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        let crc = checksum(bytes.clone()).await;
        let crc = crc.map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        let mut chunk = SnapshotChunk {
            ballot: convert::ballot(&vote),
            transfer: TRANSFERS.fetch_add(1, Ordering::Relaxed),
            last_log: meta.last_log_id.as_ref().map(convert::position),
            members_at: meta.last_membership.log_id().as_ref().map(convert::position),
            members: convert::members(meta.last_membership.membership()),
            total: bytes.len() as u64,
            crc,
            offset: 0,
            bytes: Vec::new(),
        };
        loop {
            self.check_not_paused().map_err(|error| rpc_error(&error))?;
            let start = chunk.offset as usize;
            let end = bytes.len().min(start + CHUNK_BYTES);
            chunk.bytes = bytes[start..end].to_vec();
            let last = end == bytes.len();
            let request = Request::Snapshot(self.shard, chunk);
            let timeout = if last { INSTALL_TIMEOUT } else { ttl };
            let answer = self.transport.call(self.target, &request, timeout).await;
            Self::record_disk_state(&self.full, self.target, &answer);
            match answer.map_err(|error| rpc_error(&error))? {
                Response::Snapshot(Some(ballot)) => {
                    return Ok(SnapshotResponse::new(convert::vote(&ballot)));
                }
                Response::Snapshot(None) if !last => {}
                other => return Err(unexpected(&other)),
            }
            let Request::Snapshot(_, sent) = request else {
                unreachable!("the request was made from a chunk above");
            };
            chunk = sent;
            chunk.offset = end as u64;
        }
    }
}

impl RaftNetworkV2<Types> for PeerClient {
    type SnapshotData = Content;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> AppendAnswer {
        self.send_append(&rpc, call_timeout(&self.timing, option.hard_ttl())).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendAnswer>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let ttl = call_timeout(&self.timing, option.hard_ttl());
        let client: &'s Self = self;
        // A caller may wait for the answer if the previous entry is not committed yet.
        let may_wait = |rpc: &AppendEntriesRequest<Types>| {
            rpc.entries.is_empty() && rpc.leader_commit >= rpc.prev_log_id
        };
        let replaces = |next: &AppendEntriesRequest<Types>,
                        update: &AppendEntriesRequest<Types>| {
            next.prev_log_id == update.prev_log_id
        };
        let is_needed = |rpc: &AppendEntriesRequest<Types>| {
            let commit = rpc.leader_commit.as_ref().map(convert::position);
            client.reads.as_ref().is_none_or(|reads| reads.awaits_report(client.target, commit))
        };
        let sent = merge_commit_updates(input, may_wait, is_needed, replaces)
            .map(move |rpc| (Span::of(&rpc), client.send_append(&rpc, ttl)));
        let answers: BoxStream<'s, _> = Box::pin(pipelined(sent, is_whole));
        Box::pin(async move { Ok(answers) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(rpc, false, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(rpc, true, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Content>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            sent = self.send_snapshot(vote, snapshot, option.hard_ttl()) => Ok(sent?),
            closed = cancel => Err(closed.into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let ask = HandOver {
            ballot: convert::ballot(req.from_leader()),
            to: *req.to_node_id(),
            last_log: req.last_log_id().map(convert::position),
        };
        let request = Request::HandOver(self.shard, ask);
        match self.call(&request, call_timeout(&self.timing, option.hard_ttl())).await? {
            Response::HandOver(true) => Ok(Ok(())),
            Response::HandOver(false) => {
                let [from, to] = [self.node, self.target].map(|id| self.transport.names.label(id));
                tracing::info!(shard = %self.shard, %from, %to,
                    "the other node did not take over the leadership");
                Err(RPCError::Network(NetworkError::from_string("not taken over")))
            }
            other => Err(unexpected(&other)),
        }
    }
}

/// Calculates the checksum of a whole snapshot on another thread.
pub(super) fn checksum(bytes: Arc<Vec<u8>>) -> impl Future<Output = io::Result<u32>> + Send {
    compute(async move { crc32fast::hash(&bytes) })
}

/// A snapshot that is being received in chunks.
pub(super) struct IncomingSnapshot {
    from: NodeId,
    transfer: u64,
    meta: SnapshotMetaOf<Types>,
    total: u64,
    crc: u32,
    bytes: Vec<u8>,
}

/// A complete snapshot with its expected checksum.
type CompleteSnapshot = (SnapshotMetaOf<Types>, Vec<u8>, u32);

impl IncomingSnapshot {
    /// Adds a chunk. Returns the whole snapshot after the last one. A chunk out of order ends the
    /// transfer, and the sender starts again.
    pub(super) fn add(
        current: &mut Option<Self>,
        from: NodeId,
        chunk: SnapshotChunk,
    ) -> Result<Option<CompleteSnapshot>, NotServed> {
        if chunk.offset == 0 {
            let group = convert::group(&chunk.members).ok_or(NotServed::Malformed)?;
            let meta = SnapshotMetaOf::<Types> {
                last_log_id: chunk.last_log.map(convert::log_id),
                last_membership: convert::StoredGroup::new(
                    chunk.members_at.map(convert::log_id),
                    group,
                ),
            };
            let transfer = chunk.transfer;
            let total = chunk.total;
            let crc = chunk.crc;
            *current = Some(Self { from, transfer, meta, total, crc, bytes: Vec::new() });
        }
        let Some(assembly) = current.as_mut().filter(|assembly| {
            assembly.from == from
                && assembly.transfer == chunk.transfer
                && assembly.total == chunk.total
                && assembly.bytes.len() as u64 == chunk.offset
                && (chunk.offset + chunk.bytes.len() as u64) <= assembly.total
        }) else {
            *current = None;
            return Err(NotServed::Busy);
        };
        assembly.bytes.extend_from_slice(&chunk.bytes);
        if (assembly.bytes.len() as u64) < assembly.total {
            return Ok(None);
        }
        Ok(current.take().map(|Self { meta, crc, bytes, .. }| (meta, bytes, crc)))
    }
}

#[cfg(test)]
mod tests;
