//! Settings, status and errors of replication, as the rest of the program sees them.
//!
//! Nothing here names the consensus library; `raft` translates. No clock, no socket.

use crate::payload::PayloadError;
use crate::types::{LogIndex, NodeId, ShardId, Term, Time};
use core::time::Duration;
use thiserror::Error;

/// Interval of the default heartbeats, which are sent at its multiples.
pub(crate) const BEAT_MS: u64 = 12;
/// Most nodes in one shard's group, voters and learners together.
pub const GROUP_NODES_MAX: usize = 64;
/// Largest payload of a proposal, and of a log entry before level 2.
pub const PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// Largest payload of one log entry. Only a transaction with the largest edits needs so much.
pub(crate) const LOGGED_PAYLOAD_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + (8 << 10);
/// Largest snapshot that is taken or sent.
pub const SNAPSHOT_BYTES_MAX: usize = 4 << 30;

/// Bytes that a log entry counts for in addition to its payload.
pub(crate) const LOGGED_BYTES: u64 = 128;

/// Rules for replacing the log by a snapshot of the state.
///
/// A replica that needs a snapshot receives the whole state, so the log may grow as large as the
/// state before a snapshot is worthwhile. The cost of snapshots then stays in proportion to the
/// bytes written, however large the state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Most log entries since the last snapshot, whatever their size.
    pub entries: u64,
    /// Most bytes logged since the last snapshot, or the size of that snapshot if it was larger. An
    /// entry counts for its payload and 128 bytes.
    pub bytes: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        Self { entries: 10_000_000, bytes: 32 << 20 }
    }
}

impl Compaction {
    /// Takes a snapshot after this many log entries.
    #[must_use]
    pub fn after(entries: u64) -> Self {
        Self { entries, ..Self::default() }
    }

    /// Whether a new snapshot is due, by the bytes logged since the last one and that one's size.
    #[must_use]
    pub fn is_due(&self, logged: u64, snapshot: u64) -> bool {
        logged >= self.bytes.max(snapshot)
    }
}

/// Timing of a group, in milliseconds.
///
/// An owner's process that *dies* and an owner that is only *silent* are handled by separate
/// timeouts. If the process dies, its connections break at once. Its followers wait until its lease
/// is over, `lease_ms` after they last heard from it, and elect another leader. This wait is the
/// cost of a failover, so the lease is short.
///
/// If the owner is only silent (a busy host, a pause, a cut cable), followers wait for
/// `election_max_ms` and then for a time between `election_min_ms` and `election_max_ms`. This wait
/// is long, because most silent owners come back. A silent owner answers no reads once its lease is
/// over.
///
/// A short lease needs a heartbeat in every third of it. An idle shard therefore costs some tenths
/// of a percent of a core on each replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time between two heartbeats of an owner.
    pub heartbeat_ms: u64,
    /// Shortest time that a follower waits for its leader.
    pub election_min_ms: u64,
    /// Longest time that a follower waits for its leader.
    pub election_max_ms: u64,
    /// Length of the owner's lease. Voters refuse other candidates for this time after they last
    /// heard from the owner, whatever happens.
    pub lease_ms: u64,
    /// Subtracted from the lease. The margin covers clocks that run at different rates, and the
    /// time between the check of the lease and the sending of a packet.
    pub lease_margin_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: BEAT_MS,
            election_min_ms: 250,
            election_max_ms: 400,
            lease_ms: 40,
            lease_margin_ms: 8,
        }
    }
}

/// Errors in a [`Timing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TimingError {
    /// There would be no heartbeats.
    #[error("heartbeat-ms must be at least 1")]
    NoHeartbeat,
    /// Followers would replace a healthy leader.
    #[error("election-min-ms must be at least three heartbeats of {heartbeat} ms, not {min}")]
    ElectionTooSoon {
        /// The shortest election timeout.
        min: u64,
        /// The heartbeat interval.
        heartbeat: u64,
    },
    /// There is no range to draw election timeouts from.
    #[error("election-min-ms ({min}) must be less than election-max-ms ({max})")]
    ElectionRange {
        /// The shortest election timeout.
        min: u64,
        /// The longest election timeout.
        max: u64,
    },
    /// The lease would end before the next heartbeat can renew it.
    #[error(
        "lease-ms less lease-margin-ms ({margin}) must be more than two \
         heartbeats"
    )]
    MarginTooLarge {
        /// The margin.
        margin: u64,
    },
    /// A silent owner could be replaced while it still answers reads.
    #[error("lease-ms ({lease}) must not be more than election-max-ms ({max})")]
    LeaseTooLong {
        /// The lease.
        lease: u64,
        /// The longest election timeout.
        max: u64,
    },
    /// The election timeout is unreasonably long.
    #[error("election-max-ms must be at most 60000, not {max}")]
    TooSlow {
        /// The longest election timeout.
        max: u64,
    },
}

/// Fewest heartbeats within the shortest election timeout.
pub const HEARTBEATS_PER_ELECTION_MIN: u64 = 3;

impl Timing {
    /// Checks that a group works with this timing.
    ///
    /// # Errors
    /// Names the broken rule.
    pub fn validate(self) -> Result<Self, TimingError> {
        let Self { heartbeat_ms, election_min_ms, election_max_ms, lease_ms, lease_margin_ms } =
            self;
        if heartbeat_ms == 0 {
            return Err(TimingError::NoHeartbeat);
        }
        if election_max_ms > 60_000 {
            return Err(TimingError::TooSlow { max: election_max_ms });
        }
        if election_min_ms >= election_max_ms {
            return Err(TimingError::ElectionRange { min: election_min_ms, max: election_max_ms });
        }
        if heartbeat_ms.saturating_mul(HEARTBEATS_PER_ELECTION_MIN) > election_min_ms {
            let min = election_min_ms;
            let heartbeat = heartbeat_ms;
            return Err(TimingError::ElectionTooSoon { min, heartbeat });
        }
        if lease_ms > election_max_ms {
            return Err(TimingError::LeaseTooLong { lease: lease_ms, max: election_max_ms });
        }
        if lease_ms.saturating_sub(lease_margin_ms) <= 2 * heartbeat_ms {
            return Err(TimingError::MarginTooLarge { margin: lease_margin_ms });
        }
        Ok(self)
    }

    /// Length of an owner's lease, counted from the sending of the heartbeat that a quorum
    /// answered.
    #[must_use]
    pub const fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms.saturating_sub(self.lease_margin_ms))
    }
}

/// The part that this node has in a shard's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// In no group yet, or catching up. A learner has no vote.
    Learner,
    /// Follows a leader.
    Follower,
    /// Asks for votes in an election.
    Candidate,
    /// Leads the group. The owner is the leader that also holds a lease.
    Leader,
    /// The group's instance on this node has ended.
    Stopped,
}

/// Status of a shard's group, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// This node's role.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: Term,
    /// The last entry of this node's log.
    pub last_log: Option<LogIndex>,
    /// The last entry applied here.
    pub applied: Option<LogIndex>,
    /// The voters, sorted.
    pub voters: Vec<NodeId>,
    /// The learners, sorted.
    pub learners: Vec<NodeId>,
    /// The last log entry that each replica has in common with the leader. Only the leader knows
    /// it.
    pub matched: Vec<(NodeId, Option<LogIndex>)>,
    /// Whether a change of the group is in progress.
    pub changing: bool,
    /// End of this node's lease; a time in the past if it has none.
    pub lease_until: Time,
}

impl ShardStatus {
    /// Whether this node leads and its lease is valid.
    #[must_use]
    pub fn owns(&self, now: Time) -> bool {
        self.role == Role::Leader && now < self.lease_until
    }
}

/// Reasons why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This node has no replica of the shard and knows no other node with one.
    #[error("this node has no {0}")]
    NoSuchShard(ShardId),
    /// The shard's machine does not accept the payload.
    #[error(transparent)]
    Payload(#[from] PayloadError),
    /// The payload is larger than the limit.
    #[error("a payload of {0} bytes is larger than the limit of {PAYLOAD_BYTES_MAX}")]
    TooLarge(usize),
    /// No owner took the proposal before the deadline. It had no effect.
    #[error("no owner took the proposal before its deadline; it had no effect, try again")]
    NoOwner,
    /// The proposal may or may not take effect.
    #[error(
        "whether the proposal takes effect is unknown; repeat it only if it may take effect twice"
    )]
    Unknown,
    /// Too many proposals are in progress. This one had no effect.
    #[error("too many proposals are in progress; this one had no effect, try again")]
    Busy,
    /// The store is being shut down.
    #[error("the store has been shut down")]
    Stopped,
    /// The owner's disk is full, and no other owner took over before the deadline. The proposal had
    /// no effect.
    #[error(
        "the owner's disk is full and the proposal had no effect: free some space there, then it \
         recovers by itself"
    )]
    DiskFull,
}

/// Reasons why a call to another node failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// There is no connection to the node.
    #[error("there is no connection to {0}")]
    Unreachable(NodeId),
    /// The connection's send queue is full.
    #[error("the connection's send queue is full")]
    Busy,
    /// The response did not arrive before the deadline.
    #[error("the node did not respond in time")]
    Timeout,
    /// The connection broke before the response arrived.
    #[error("the connection broke before the response arrived")]
    Broken,
    /// The response does not fit the request.
    #[error("the response is invalid: {0}")]
    Garbage(String),
    /// The other node refused the request.
    #[error("refused: {0}")]
    Refused(String),
    /// The request is larger than a message may be.
    #[error("a request of {0} bytes does not fit into a message")]
    TooLarge(usize),
}

fn ask_leader(leader: Option<NodeId>) -> String {
    leader.map_or_else(|| "try again once it has a leader".to_owned(), |node| format!("ask {node}"))
}

/// Reasons why a change of a group failed or was not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// This node has no replica of the shard.
    #[error("this node has no {0}")]
    NoSuchShard(ShardId),
    /// Only the leader changes its group.
    #[error("this node does not lead the shard; {}", ask_leader(*.0))]
    NotLeader(Option<NodeId>),
    /// Another change is in progress, the leader was elected too recently, or it is handing its
    /// leadership over.
    #[error("the group is being changed already; try again")]
    InProgress,
    /// A leader does not remove itself: its lease would outlive its leadership.
    #[error("transfer the leadership first: a leader does not remove itself")]
    RemovesLeader,
    /// The node is not a caught-up member.
    #[error("{0} is not a caught-up member; add it as a learner first")]
    NotMember(NodeId),
    /// The group would be empty or too large.
    #[error("a group has 1 to {GROUP_NODES_MAX} nodes, not {0}")]
    Size(usize),
    /// The node would refuse to lead, because its disk is full or its files are not confirmed.
    #[error("{0} cannot take over now: its disk is full, or it has just started")]
    NotReady(NodeId),
    /// The change was not confirmed before the deadline.
    #[error("the group did not change in time; check its status and try again")]
    Timeout,
    /// Another error, described in words.
    #[error("{0}")]
    Other(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_timing_is_valid_and_invalid_ones_name_the_broken_rule() {
        let good = Timing::default();
        assert_eq!(good.validate(), Ok(good));
        assert_eq!(good.lease(), Duration::from_millis(32));
        let cases = [
            (Timing { heartbeat_ms: 0, ..good }, TimingError::NoHeartbeat),
            (
                Timing { heartbeat_ms: 100, ..good },
                TimingError::ElectionTooSoon { min: 250, heartbeat: 100 },
            ),
            (
                Timing { election_min_ms: 400, ..good },
                TimingError::ElectionRange { min: 400, max: 400 },
            ),
            (Timing { lease_margin_ms: 20, ..good }, TimingError::MarginTooLarge { margin: 20 }),
            (Timing { lease_ms: 401, ..good }, TimingError::LeaseTooLong { lease: 401, max: 400 }),
            (Timing { election_max_ms: 70_000, ..good }, TimingError::TooSlow { max: 70_000 }),
        ];
        for (timing, error) in cases {
            assert_eq!(timing.validate(), Err(error));
        }
    }
}
