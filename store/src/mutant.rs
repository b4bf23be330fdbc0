//! Deliberate bugs that test whether the simulator finds them.
//!
//! Each bug is one wrong condition in production code. A thread has at most one mutant, and none
//! unless a test sets it.
//!
//! **Invariant:** No release contains these bugs. Without debug assertions the check for them is a
//! constant.

#[cfg(debug_assertions)]
use core::cell::Cell;

/// A deliberate bug. The number is that of the bug in the list of mutants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// 1: a client is answered before a quorum has its log entry.
    AnswersBeforeQuorum,
    /// 2: a write is acknowledged before it is synced to disk.
    AnswersBeforeSync,
    /// 3: a vote is given before it is on the disk.
    VotesBeforeSync,
    /// 4: a replica that does not answer an append counts as if it had the log entry.
    CommitsWithoutQuorum,
    /// 5: a read lease counts from the answer instead of the request.
    LeaseFromAnswer,
    /// 6: a lease is checked before the read only, not after it.
    LeaseBeforeRead,
    /// 7: the lease has no margin for clocks that run at different rates.
    NoMargin,
    /// 8: a one-sided read does not check whether the shard holds the slot.
    NoSlotCheck,
    /// 9: the right to read a region never ends.
    EndlessGrant,
    /// 10: a node that lost its memory is admitted under its old id.
    WipedNodeVotes,
    /// 11: a new node gets the id of a removed node.
    IdsAgain,
    /// 12: a retry takes effect again.
    RetryTakesEffect,
    /// 13: a returned port is given out again without a rest.
    NoHoldDown,
    /// 14: an entry that was written again expires at the deadline of the old one.
    ExpiresTwice,
    /// 15: a snapshot lacks the expiry times of its entries.
    SnapshotWithoutTimers,
    /// 16: an empty pool gives out a port that is in use.
    SharesPorts,
    /// 17: an unverified TCP reset closes a connection.
    ResetCuts,
    /// 18: a flow from the outside is accepted without a rule.
    AdoptsStrangers,
    /// 19: flows change their backend when the set of backends changes.
    Rehashes,
    /// 20: a moving slot takes its entries along, but not the remembered outcomes.
    MovesEntriesOnly,
    /// 21: a failed sync is treated as a successful one.
    SwallowsSyncError,
    /// 22: any member of the cluster is accepted in place of the expected peer.
    TakesAnyName,
    /// 23: a founding node treats a seed that does not answer as one where nothing listens.
    SilenceIsNothing,
    /// 24: a node forgets that it was a member when its host restarts.
    MarksInMemory,
    /// 25: a node that has lost its memory does not report the loss.
    NeverForgets,
    /// 26: a durable node with an outdated copy of its files is not detected.
    TrustsOldFiles,
    /// 27: a node that only replays a capture gets replicas like any other.
    VisitorsVote,
    /// 28: a node judges new flows by an old version of the settings after others have changed.
    KeepsOldSettings,
    /// 29: the level rises although a member has not said which level it knows.
    RaisesUnasked,
    /// 30: a pool numbers its addresses anew when one of them closes.
    RenumbersAddresses,
    /// 31: two packet threads of a node share a client number.
    SharesClient,
    /// 32: the answer of a neighbour reaches only the packet thread that receives it.
    HearsAlone,
}

/// Any deliberate bug. New ones are added here, because [`Mutant`] is released and cannot grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnyMutant {
    /// 1 to 32.
    Early(Mutant),
    /// 33: the kernel path does not check the lease.
    KernelSkipsLease,
    /// 34: the kernel path does not check the stamps of entries.
    KernelSkipsStamps,
    /// 35: the kernel path does not check the epoch of the settings.
    KernelSkipsEpoch,
    /// 36: a segment leaves although the commit of its bytes has lost against another one.
    LeavesUncommitted,
    /// 37: followers may apply an entry before their owner.
    NoClamp,
    /// 38: an owner applies changes without waiting for the holders of replica leases.
    NoGate,
    /// 39: a replica lease counts before the follower has applied the earlier changes.
    NoFloor,
    /// 40: an owner forgets the holders when it gives up or loses its leadership.
    GateEndsWithRole,
    /// 41: a follower notes a change only after it has acknowledged the change.
    MarksAfterAnswer,
    /// 42: the writer gives a changing key its stamp.
    WriteIgnoresMarks,
    /// 43: a follower does not tell that it has not noted the changes before its first lease.
    RestartForgotten,
    /// 44: a follower answers that a key is absent.
    MissesAnswered,
    /// 45: steps of moves do not wait for holders, and do not close them.
    MovesNotGated,
    /// 46: the gate takes a replica lease as over without the margin for drifting clocks.
    GateWithoutMargin,
    /// 47: a replica lease counts from the answer instead of the request.
    ReplicaLeaseFromAnswer,
    /// 48: holders do not report the entries that their packets have seen.
    HoldersSendNoNotes,
    /// 49: the keys of the flow cache lack the tenant.
    CacheWithoutTenant,
    /// 50: a report of usage counts again when it is repeated after a failover.
    UsageCountsTwice,
    /// 51: the speaker of an edge sends and acknowledges bytes before the log has them.
    AcknowledgesBeforeCommit,
    /// 52: when labels go round, a customer gets one that another customer holds.
    GivesLabelTwice,
    /// 53: the next hop of a line of the kernel path lacks the tenant.
    KernelLineWithoutTenant,
    /// 54: the verdict on a backend lacks the tenant.
    VerdictWithoutTenant,
    /// 55: a young entry has the short lifetime.
    YoungIsShortLived,
    /// 56: any pipe defers the end of a handshake, not only the one that has committed the SYN.
    AnyPipeDefersHandshake,
    /// 57: the pipe of a SYN still defers the end of the handshake while it shortens the lifetime.
    OpenerDefersAfterSettling,
    /// 58: deferred FINs close the next connection on the same ports.
    FinsIgnoreTag,
    /// 59: a new SYN on an open entry commits nothing.
    SynKeepsTag,
    /// 60: a stray SYN returns an open entry to its handshake.
    SynRestartsOpenEntry,
    /// 61: the answer to a SYN establishes its connection.
    AnswerEstablishes,
    /// 62: a follower drops a packet because its replica lacks an entry.
    DropsOnAssumedAbsence,
    /// 63: a young line of the kernel path does not note the end of a handshake.
    KernelOmitsAcknowledgement,
    /// 64: a young line of the kernel path does not note a FIN.
    KernelOmitsFin,
    /// 65: a young line goes on after its pipe has settled the connection.
    YoungLineOutlastsSettling,
    /// 66: a NAT for servers takes a port that steers the answers to another slot.
    PortOfOtherSlot,
    /// 67: a FIN leaves the reassembler without a commit, as if it had joined another one.
    FinLeavesUncommitted,
}

#[cfg(debug_assertions)]
thread_local! {
    static PRESENT: Cell<Option<AnyMutant>> = const { Cell::new(None) };
}

#[cfg(debug_assertions)]
impl AnyMutant {
    /// Sets the bug of this thread. Does nothing in a release.
    pub fn set(mutant: Option<Self>) {
        PRESENT.set(mutant);
    }

    /// Whether this thread has this bug.
    #[inline]
    #[must_use]
    pub fn is_present(self) -> bool {
        PRESENT.get() == Some(self)
    }
}

#[cfg(not(debug_assertions))]
impl AnyMutant {
    /// Sets the bug of this thread. Does nothing in a release.
    pub const fn set(_: Option<Self>) {}

    /// Whether this thread has this bug.
    #[inline]
    #[must_use]
    pub const fn is_present(self) -> bool {
        false
    }
}

/// Sets the bug of this thread. Does nothing in a release.
#[cfg(debug_assertions)]
pub fn set(mutant: Option<Mutant>) {
    AnyMutant::set(mutant.map(AnyMutant::Early));
}

/// Sets the bug of this thread. Does nothing in a release.
#[cfg(not(debug_assertions))]
pub const fn set(_: Option<Mutant>) {}

/// Whether this thread has the given bug.
#[cfg(debug_assertions)]
#[inline]
#[must_use]
pub fn is(mutant: Mutant) -> bool {
    AnyMutant::Early(mutant).is_present()
}

/// Whether this thread has the given bug.
#[cfg(not(debug_assertions))]
#[inline]
#[must_use]
pub const fn is(_: Mutant) -> bool {
    false
}

// A release in which mutants could be active does not compile.
#[cfg(not(debug_assertions))]
const _: () = assert!(!is(Mutant::NoMargin) && !AnyMutant::KernelSkipsLease.is_present());
