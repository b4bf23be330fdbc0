//! One shard's replica on this node, with its lease and its group commit.
//!
//! One task keeps the lease and publishes the leader. A second task commits transactions in batches
//! (`committer`). Others grant read leases, replace a lost owner and do periodic work.
//!
//! **The lease.** A leader's lease starts when it *sent* the newest messages that a quorum has
//! answered. It lasts as long as voters refuse other candidates (`lease_ms`), less a margin. The
//! lease uses a clock that includes suspended time. The consensus library's clock does not, so a
//! difference between the two clocks invalidates earlier acknowledgements. A new leader has no
//! lease until it has applied an entry of its own term. Then its table holds everything ever
//! acknowledged.
//!
//! **Handing over.** When the leadership is transferred, the library lets voters elect the new
//! leader at once, without waiting for any lease. So this node first stops extending its lease
//! (`owner_lease`). It serves reads until the lease and all read leases have ended, and only then
//! offers the leadership. After the offer the library sends neither entries nor heartbeats in this
//! term. If the other node does not take over, the voters elect a leader after their usual timeout.

#![expect(clippy::disallowed_methods, reason = "keeps time, and compares two clocks")]

pub(crate) mod check_quorum;
pub(crate) mod committer;
pub(crate) mod failover;
pub mod group_commit;
pub(crate) mod heartbeat;
mod large_loads;
pub mod lease;
pub(crate) mod local_reads;
pub(crate) mod lost_majority;
pub(crate) mod owner_lease;
pub(crate) mod periodic_work;
pub(crate) mod read_grants;
mod replica_grants;
pub(crate) mod wait_for_slot;

use crate::Key;
use crate::batch::{is_batch, stamp};
use crate::consensus::{CallError, ChangeError, ShardStatus, Timing};
use crate::flow::move_board::MoveBoard;
use crate::flow::{move_steps, pool_change};
use crate::host::clock::{boot_now, wall_ms, whole_beats};
use crate::host::lock::lock;
use crate::host::suspension::{ClockPair, SuspensionCheck};
use crate::mutant::{self, Mutant};
use crate::net::messages::{Grant, NotServed, Reading, Readings, Response};
use crate::net::refusal_counts::RefusalCounts;
use crate::net::ways::{self, LeaseWays, Way};
use crate::payload::Payload;
use crate::payload::Reply;
use crate::raft::{Replica, Watch, WriteError};
use crate::table::place::TablePlace;
use crate::transaction::SeenNote;
use crate::types::{NodeId, ShardId, SlotId, Term, Time};
use check_quorum::QuorumCheck;
use committer::{CommitRequest, REQUESTS_MAX};
use core::pin::pin;
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use core::time::Duration;
use heartbeat::Heartbeats;
use lease::{LeaseCell, LeaseTerms};
use local_reads::reading;
use local_reads::{LocalReads, RegionAddress};
use owner_lease::{LeaderCheck, OwnerLease};
use periodic_work::{TransactionIds, UpkeepCounters};
use read_grants::ReadGrants;
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep};

/// Waiting transactions above which the shard counts as busy.
const BUSY_UNITS: usize = 1024;
/// Longest time between two updates of a shard's status.
const STATUS_EVERY: Duration = Duration::from_millis(100);

/// The shard's state as packet threads see it.
#[derive(Debug, Default)]
pub(crate) struct ShardView {
    leader: AtomicU64,
    /// The owner that another node named. Nodes without a replica of the shard use it.
    hint: AtomicU64,
    /// The leader that failed to answer a request. A node that was removed from the group never
    /// learns of a later leader.
    doubted: AtomicU64,
    guess: AtomicU64,
    pub(crate) grants: ReadGrants,
}

impl ShardView {
    pub(crate) fn leader(&self) -> Option<NodeId> {
        match self.leader.load(Ordering::SeqCst) {
            0 => None,
            id => Some(NodeId(id)),
        }
    }

    /// Returns the node to send requests to, if one is known. This is the leader according to this
    /// node's replica, unless that leader failed to answer. Otherwise it is the owner that another
    /// node named last. Other nodes are never believed about `me`, because this node knows best
    /// whether it leads.
    pub(crate) fn likely_owner(&self, me: NodeId) -> Option<NodeId> {
        let doubted = self.doubted.load(Ordering::Relaxed);
        let hint = NodeId(self.hint.load(Ordering::Relaxed));
        let hint = Some(hint).filter(|hint| hint.0 != 0 && *hint != me);
        self.leader().filter(|leader| *leader == me || leader.0 != doubted).or(hint)
    }

    /// Learns from the response to a request that only the owner serves. A node that fails, is
    /// unknown, or is not the owner gets no further request until another node names it.
    pub(crate) fn learn(&self, asked: NodeId, answer: Result<&Response, &CallError>) {
        let named = match answer {
            Ok(Response::NotServed(NotServed::NotOwner(owner))) => *owner,
            // The node works, and it may be the owner.
            Ok(Response::NotServed(NotServed::Busy)) | Err(CallError::Busy) => return,
            Ok(Response::NotServed(_)) => 0,
            Err(
                CallError::Timeout
                | CallError::Broken
                | CallError::Unreachable(_)
                | CallError::Refused(_)
                | CallError::Garbage(_),
            ) => 0,
            Err(CallError::TooLarge(_)) => return,
            Ok(_) => {
                if self.doubted.load(Ordering::Relaxed) == asked.0 {
                    self.doubted.store(0, Ordering::Relaxed);
                }
                if self.hint.load(Ordering::Relaxed) != asked.0 {
                    self.hint.store(asked.0, Ordering::Relaxed);
                }
                return;
            }
        };
        self.doubted.store(asked.0, Ordering::Relaxed);
        self.hint.store(named, Ordering::Relaxed);
    }

    /// Stores the leader according to this node's replica. Returns whether the leader changed.
    fn set_leader(&self, leader: Option<NodeId>) -> bool {
        let leader = leader.map_or(0, |leader| leader.0);
        let moved = self.leader.swap(leader, Ordering::SeqCst) != leader;
        if moved {
            self.doubted.store(0, Ordering::Relaxed);
        }
        moved
    }

    pub(crate) fn next_guess(&self) -> u64 {
        self.guess.fetch_add(1, Ordering::Relaxed)
    }
}

/// Parts of a shard besides its replica.
pub(crate) struct ShardParts {
    pub(crate) reads: Option<Arc<dyn LocalReads>>,
    pub(crate) region: Option<RegionAddress>,
    pub(crate) lease: Arc<LeaseCell>,
    pub(crate) generation: Option<Arc<dyn Fn(u64) + Send + Sync>>,
    pub(crate) moves: Arc<MoveBoard>,
    pub(crate) refusals: Arc<RefusalCounts>,
}

/// One shard's replica on this node.
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) node: NodeId,
    pub(crate) replica: Replica,
    pub(crate) view: Arc<ShardView>,
    pub(crate) parts: ShardParts,
    timing: Timing,
    owner_lease: OwnerLease,
    /// The last term in which this node owned the shard.
    generation: AtomicU64,
    /// Whether the cluster map gives this node a replica of the shard.
    has_part: AtomicBool,
    /// Whether the replica must not vote yet, because its files may be an older copy.
    on_probation: AtomicBool,
    status: watch::Sender<ShardStatus>,
    requests: mpsc::Sender<CommitRequest>,
    /// Number of transactions that wait for a log entry.
    pub(crate) backlog: AtomicUsize,
    pub(crate) upkeep: UpkeepCounters,
    /// Transaction ids for this node's own proposals as the owner.
    pub(crate) ids: Mutex<TransactionIds>,
    /// Signals a change of the leader, the lease or the role.
    pub(crate) moved: Arc<Notify>,
    /// Where network cards of other nodes find the table.
    pub(crate) card: Mutex<Option<TablePlace>>,
}

impl Shard {
    pub(crate) fn new(
        id: ShardId,
        node: NodeId,
        replica: Replica,
        parts: ShardParts,
        timing: Timing,
    ) -> (Arc<Self>, mpsc::Receiver<CommitRequest>) {
        let (requests, received) = mpsc::channel(REQUESTS_MAX);
        let status = watch::Sender::new(replica.status(Time(0)));
        let shard = Self {
            id,
            node,
            replica,
            view: Arc::default(),
            owner_lease: OwnerLease::new(parts.lease.clone(), terms(timing)),
            parts,
            timing,
            generation: AtomicU64::new(0),
            has_part: AtomicBool::new(true),
            on_probation: AtomicBool::new(false),
            status,
            requests,
            backlog: AtomicUsize::new(0),
            upkeep: UpkeepCounters::default(),
            ids: Mutex::new(TransactionIds::of(node, id)),
            moved: Arc::default(),
            card: Mutex::default(),
        };
        (Arc::new(shard), received)
    }

    pub(crate) fn status(&self) -> ShardStatus {
        let mut status = self.replica.status(self.owner_lease.until());
        let has_part = self.has_part.load(Ordering::SeqCst);
        status.leader = status.leader.filter(|leader| has_part || *leader == self.node);
        status
    }

    pub(crate) fn lease_until(&self) -> Time {
        self.owner_lease.until()
    }

    /// Returns how long to wait for the response of a living node.
    pub(crate) const fn response_timeout(&self) -> Duration {
        Duration::from_millis(self.timing.election_min_ms)
    }

    /// Ends the lease. Called when the tasks that extend it have ended.
    pub(crate) fn end_lease(&self) {
        self.owner_lease.end();
        self.replica.reads.iter().for_each(|reads| reads.table.following().stop());
    }

    /// Sets whether the cluster wants a replica here. A removed replica gets no messages from the
    /// group. It would otherwise trust its last leader forever, or ask for votes forever.
    pub(crate) fn set_part(&self, has_part: bool) {
        if self.has_part.swap(has_part, Ordering::SeqCst) != has_part {
            self.replica.allow_elections(has_part && !self.is_on_probation());
            self.publish(self.status());
        }
    }

    pub(crate) fn has_part(&self) -> bool {
        self.has_part.load(Ordering::SeqCst)
    }

    /// Starts or ends the replica's probation, during which it takes no part in elections.
    pub(crate) fn set_probation(&self, on_probation: bool) {
        self.on_probation.store(on_probation, Ordering::SeqCst);
        self.replica.allow_elections(self.has_part() && !on_probation);
    }

    pub(crate) fn is_on_probation(&self) -> bool {
        self.on_probation.load(Ordering::SeqCst)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<ShardStatus> {
        self.status.subscribe()
    }

    /// Passes transactions to the group commit.
    pub(crate) fn submit(&self, request: CommitRequest) {
        let leader = self.view.leader();
        if leader != Some(self.node) {
            let not_owner = NotServed::NotOwner(leader.map_or(0, |leader| leader.0));
            request.refuse(not_owner, &self.parts.refusals);
            return;
        }
        if let Err(refused) = self.requests.try_send(request) {
            refused.into_inner().refuse(NotServed::Busy, &self.parts.refusals);
        }
    }

    /// Reads keys for another node. The response says how long the results are valid.
    pub(crate) fn read_for_others(&self, keys: &[(SlotId, Key)]) -> Response {
        let Some(reads) = &self.parts.reads else {
            return Response::NotServed(NotServed::Malformed);
        };
        let until = self.parts.lease.until();
        let found = keys.iter().map(|(slot, key)| reading(reads.as_ref(), *slot, key)).collect();
        if boot_now() >= until {
            return self.not_owner();
        }
        match self.owner_lease.grant(boot_now) {
            Some(left_ns) => Response::Reads(Readings { found, left_ns }),
            None => self.not_owner(),
        }
    }

    /// Records entries that packets on another node have found.
    pub(crate) fn note_seen(&self, notes: &[SeenNote]) -> Response {
        let Some(reads) = &self.parts.reads else {
            return Response::NotServed(NotServed::Malformed);
        };
        if self.view.leader() != Some(self.node) {
            return self.not_owner();
        }
        let now = boot_now();
        for note in notes {
            reads.note_seen(&note.key, note.seen_at(now), note.tally);
        }
        Response::Noted
    }

    /// Returns whether many transactions wait, so that less urgent work should be postponed.
    pub(crate) fn is_busy(&self) -> bool {
        self.backlog.load(Ordering::Relaxed) > BUSY_UNITS
    }

    /// Reads a key in this node's memory. The lease must hold before and after the read. The check
    /// before the read matters because a new owner's lease starts when the owner has caught up.
    pub(crate) fn read_here(&self, slot: SlotId, key: &Key) -> Option<(Reading, Time)> {
        let until = self.parts.lease.until();
        let found = reading(self.parts.reads.as_ref()?.as_ref(), slot, key);
        (boot_now() < until).then_some((found, until))
    }

    /// Grants a read lease to another node.
    pub(crate) fn grant(&self) -> Response {
        let path = self.parts.region.as_ref().and_then(|region| region.path.to_str());
        let Some(path) = path else { return Response::NotServed(NotServed::Malformed) };
        let generation = self.generation.load(Ordering::SeqCst);
        match self.owner_lease.grant(boot_now) {
            Some(left_ns) => Response::ReadLease(Grant { path: path.into(), generation, left_ns }),
            None => self.not_owner(),
        }
    }

    /// Grants a read lease that names all ways to this node's table. `None` unless this node owns
    /// the shard.
    pub(crate) fn lease_ways(&self) -> Option<LeaseWays> {
        let generation = self.generation.load(Ordering::SeqCst);
        let left_ns = self.owner_lease.grant(boot_now)?;
        let path = self.parts.region.as_ref().and_then(|region| region.path.to_str());
        let file = path.map(|path| Way { kind: ways::FILE, bytes: path.into() });
        let card = *lock(&self.card);
        let card = card.map(|place| Way { kind: ways::CARD, bytes: place.encode() });
        Some(LeaseWays { generation, left_ns, ways: file.into_iter().chain(card).collect() })
    }

    fn not_owner(&self) -> Response {
        let leader = self.view.leader().filter(|leader| *leader != self.node);
        Response::NotServed(NotServed::NotOwner(leader.map_or(0, |leader| leader.0)))
    }

    /// Offers the leadership to another node after all leases have ended. Returns when this node no
    /// longer leads in the term of the call.
    pub(crate) async fn transfer(&self, to: NodeId) -> Result<(), ChangeError> {
        let Some(leading) = self.replica.leading() else {
            return Err(ChangeError::NotLeader(self.view.leader()));
        };
        if !self.status().voters.contains(&to) {
            return Err(ChangeError::NotMember(to));
        }
        if to == self.node {
            return Ok(());
        }
        self.log_all_seen_notes().await;
        self.owner_lease.start_hand_over(leading.term).map_err(|_| ChangeError::InProgress)?;
        self.after_ownership();
        let mut guard = HandOverGuard { owner_lease: &self.owner_lease, term: None };
        loop {
            let left = self.owner_lease.promised_until().since_ns(boot_now());
            if left == 0 {
                break;
            }
            sleep(Duration::from_nanos(left)).await;
        }
        let mut watch = self.replica.watch();
        // If this call is cancelled during the request, its outcome is unknown. Then no term up to
        // now may have a lease again.
        guard.term = Some(Term(u64::MAX));
        let asked_by = self.replica.transfer(to).await?;
        guard.term = Some(asked_by);
        drop(guard);
        let timeout = Duration::from_millis(self.timing.election_max_ms * 4);
        let gone = async {
            while self.replica.leading().is_some_and(|leading| leading.term <= asked_by) {
                if !watch.role_changed().await {
                    break;
                }
            }
        };
        let waited = tokio::time::timeout(timeout, gone).await;
        self.moved.notify_waiters();
        waited.map_err(|_| ChangeError::Timeout)
    }

    fn publish(&self, status: ShardStatus) {
        self.publish_role(status.role);
        let moved = self.view.set_leader(status.leader);
        let now = boot_now();
        self.status.send_if_modified(|old| {
            // An extended lease is not a change.
            let owned = old.owns(now);
            old.lease_until = status.lease_until;
            let changed = *old != status || owned != status.owns(now);
            *old = status;
            changed
        });
        if moved {
            self.moved.notify_waiters();
        }
    }

    /// Publishes the end of the lease alone, which costs much less than the whole status.
    fn publish_lease(&self, now: Time) {
        let until = self.owner_lease.until();
        self.status.send_if_modified(|status| {
            let owned = status.owns(now);
            status.lease_until = until;
            owned != status.owns(now)
        });
    }

    /// Extends the lease as far as the acknowledgements allow. Returns `false` without a valid
    /// lease.
    fn renew(&self, check: &LeaderCheck, announced: &mut Option<Term>) -> bool {
        let end = check.lease_end(self.owner_lease.terms());
        let (Some(leading), Some(until)) = (check.leading, end) else { return false };
        if until <= boot_now() {
            return false;
        }
        if *announced != Some(leading.term) {
            *announced = Some(leading.term);
            self.announce(leading.term.0);
        }
        self.owner_lease.extend(leading.term, until);
        true
    }

    /// Writes the owner's term to the region, where readers compare it with their read lease. It is
    /// 0 while this node is not the owner, so that an old read lease does not read a follower's
    /// table.
    fn announce(&self, generation: u64) {
        self.generation.store(generation, Ordering::SeqCst);
        if let Some(set) = &self.parts.generation {
            set(generation);
        }
    }

    /// Ends the lease and all read leases of this node's region.
    fn step_down(&self, announced: &mut Option<Term>) {
        self.owner_lease.end();
        if announced.take().is_some() {
            self.announce(0);
            self.after_ownership();
        }
    }

    /// Runs the first task: heartbeats, lease, leader and status.
    pub(crate) async fn watch_loop(self: Arc<Self>) {
        let mut watch: Watch = self.replica.watch();
        let origin = Instant::now();
        let mut clocks = SuspensionCheck::new(ClockPair::read(origin));
        let mut announced = None;
        let mut heartbeats = Heartbeats::default();
        let mut quorum_check = QuorumCheck::new(self.timing.election_max_ms);
        let mut timer = pin!(sleep(Duration::ZERO));
        // A leader publishes its whole status after each change of the group, and at this time.
        let mut status_due = Time(0);
        loop {
            let check = LeaderCheck::run(
                || clocks.check(ClockPair::read(origin)),
                || self.replica.leading(),
            );
            let now = boot_now();
            let (settled, wait) = match check.leading {
                Some(leading) => {
                    let is_new = announced != Some(leading.term);
                    let earned = self.renew(&check, &mut announced);
                    if is_new || now >= status_due {
                        self.publish(self.status());
                        status_due = now.plus_ns(STATUS_EVERY.as_nanos() as u64);
                    } else {
                        self.publish_lease(now);
                    }
                    if heartbeats.is_answered(&leading, now) {
                        // Further answers need not wake this task.
                        heartbeats.repeated.clear();
                    }
                    let wait = self.send_heartbeats(&mut heartbeats, &leading).await;
                    (earned && heartbeats.is_answered(&leading, boot_now()), wait)
                }
                None => {
                    self.step_down(&mut announced);
                    heartbeats.repeated.clear();
                    self.publish(self.status());
                    // All followers of a node publish at the same moments.
                    (true, heartbeat::until_next(now, whole_beats(STATUS_EVERY)))
                }
            };
            let must_pause = quorum_check.must_pause(now, check.leading.as_ref());
            self.replica.pause_as_leader(must_pause);
            let changed = async {
                if settled { watch.role_changed().await } else { watch.anything_changed().await }
            };
            timer.as_mut().reset(Instant::now() + wait);
            tokio::select! {
                biased;
                () = &mut timer => {}
                () = heartbeats.answers(), if !settled => {}
                alive = changed => {
                    if !alive {
                        break;
                    }
                    status_due = Time(0);
                }
            }
        }
        self.step_down(&mut announced);
        self.publish(self.status());
    }

    pub(crate) fn maps_regions(&self) -> bool {
        self.parts.region.is_some()
    }

    /// Writes a payload that another component proposed, if the machine accepts it with its final
    /// time.
    pub(crate) async fn write(&self, payload: Payload) -> Result<Reply, WriteError> {
        let payload = self.stamped(payload);
        self.replica.check(&payload).map_err(|_| WriteError::Malformed)?;
        self.replica.write(payload).await
    }

    /// Returns a flow machine's entry with the shard's time instead of the proposer's. Other
    /// payloads are returned unchanged.
    fn stamped(&self, payload: Payload) -> Payload {
        // In the log of another machine, a payload that starts like a batch is not one.
        let is_flow = self.parts.reads.is_some();
        let has_time = move_steps::is_move(&payload.0)
            || pool_change::is_pool_change(&payload.0)
            || crate::flow::tenants::terms::is_terms(&payload.0)
            || move_steps::LargePiece::is_one(&payload.0);
        if !is_flow || !(has_time || is_batch(&payload.0)) {
            return payload;
        }
        let term = self.replica.leading().map_or(Term(0), |leading| leading.term);
        let time_ms = self.replica.time().stamp(term, boot_now(), wall_ms());
        let mut bytes = payload.0.to_vec();
        stamp(&mut bytes, time_ms);
        Payload::copy_of(&bytes)
    }
}

fn terms(timing: Timing) -> LeaseTerms {
    let ns = |ms: u64| ms * 1_000_000;
    let Timing { lease_ms, lease_margin_ms, .. } = timing;
    let margin_ms = if mutant::is(Mutant::NoMargin) { 0 } else { lease_margin_ms };
    LeaseTerms { length_ns: ns(lease_ms), margin_ns: ns(margin_ms) }
}

/// Ends a hand-over's block on the lease, also if the caller cancels the hand-over.
struct HandOverGuard<'a> {
    owner_lease: &'a OwnerLease,
    term: Option<Term>,
}

impl Drop for HandOverGuard<'_> {
    fn drop(&mut self) {
        self.owner_lease.finish_hand_over(self.term);
    }
}
