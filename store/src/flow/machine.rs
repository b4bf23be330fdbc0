//! The interface of a shard's state machine: a deterministic machine that applies log entries.
//!
//! There are two machines: the flow machine ([`crate::flow`]) and the system machine of the
//! placement crate (map, members, policy).
//!
//! **Invariant:** Replication handles payloads as bytes. Only a [`Machine`] interprets them. Test:
//! `three_stores_elect_an_owner_and_commit_through_any_node`.

use super::move_board::MoveBoard;
use super::move_steps::{LargeTakenOut, TakeOut, TakenOut};
use super::pool_check::{PoolLeak, PoolReport};
use super::pool_use::PoolUsage;
use super::upkeep::{EntryTimer, Expiry, Upkeep, UpkeepClock};
use super::{FlowMachine, FlowMachineStats};
use crate::key::Key;
pub use crate::payload::{PayloadError, Reply};
use crate::transaction::{Refusal, Transaction};
use crate::types::{LogIndex, Term, Time};
use std::sync::Arc;
use thiserror::Error;

/// Reasons why a snapshot cannot be installed. The machine's state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    /// The snapshot is truncated, or a checksum or count is wrong.
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
    /// The snapshot has another format version.
    #[error("the snapshot has format version {found}, this node reads {expected}")]
    Version {
        /// The snapshot's format version.
        found: u32,
        /// The version that this build reads.
        expected: u32,
    },
    /// The snapshot has more entries than the table can hold.
    #[error("the snapshot holds {entries} entries, the table has room for {capacity}")]
    TooLarge {
        /// Number of entries in the snapshot.
        entries: u64,
        /// Number of entries that the table can hold.
        capacity: u64,
    },
}

impl From<&'static str> for SnapshotError {
    /// Takes a description of the damage.
    fn from(flaw: &'static str) -> Self {
        Self::Damaged(flaw)
    }
}

/// The start of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotBegun {
    /// The whole snapshot.
    Whole(Vec<u8>),
    /// [`Machine::snapshot_piece`] returns the snapshot in pieces, with this number of bytes in
    /// all.
    InPieces(usize),
}

/// The state of a shard. Only the shard's log changes it.
pub trait Machine: Send + 'static {
    /// Checks that bytes from the network are a valid payload for [`Machine::apply`].
    ///
    /// # Errors
    /// Describes the error in the payload.
    fn check(payload: &[u8]) -> Result<(), PayloadError>
    where
        Self: Sized;

    /// Announces the log position of the next payload, for machines that record a history. The
    /// state must not depend on the term.
    fn enter(&mut self, _index: LogIndex, _term: Term) {}

    /// Applies one checked payload. Equal machines that apply equal payloads stay equal, and return
    /// equal replies, on every replica.
    ///
    /// # Panics
    /// If the payload was not checked.
    fn apply(&mut self, index: LogIndex, payload: &[u8]) -> Reply;

    /// The shard's time after the last applied payload, in milliseconds. It never falls, and only
    /// the log sets it. 0 if it is not set yet, or if the machine has no time.
    fn time_ms(&self) -> u64 {
        0
    }

    /// Starts a snapshot of the current state, with a format version and checksums. A machine with
    /// much state returns it in pieces, and continues to apply payloads in between. A previous
    /// snapshot in progress is cancelled.
    fn begin_snapshot(&mut self) -> SnapshotBegun;

    /// Appends the next piece of the snapshot. Returns whether there is more. Each call does a
    /// limited amount of work.
    ///
    /// # Panics
    /// If no snapshot in pieces is in progress.
    fn snapshot_piece(&mut self, out: &mut Vec<u8>) -> bool {
        let _ = out;
        unreachable!("this machine gives its snapshots whole")
    }

    /// Approximate size of a snapshot, in bytes. The log may grow to this size before it is
    /// replaced by a snapshot.
    fn snapshot_bytes(&self) -> usize {
        0
    }

    /// Cancels the snapshot in progress.
    fn give_up_snapshot(&mut self) {}

    /// Takes a whole snapshot at once.
    fn snapshot(&mut self) -> Vec<u8> {
        match self.begin_snapshot() {
            SnapshotBegun::Whole(snapshot) => snapshot,
            SnapshotBegun::InPieces(bytes) => {
                let mut snapshot = Vec::with_capacity(bytes);
                while self.snapshot_piece(&mut snapshot) {}
                snapshot
            }
        }
    }

    /// Replaces the state by the state of a snapshot.
    ///
    /// # Errors
    /// Describes why the snapshot cannot be used. The state is then unchanged.
    fn install(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError>;

    /// Collects proposals that are due because time has passed. Only the owner calls it, between
    /// two log entries. Each call does a limited amount of work, and [`Upkeep::is_more`] says
    /// whether to call again. Changes no replicated state.
    fn upkeep(&mut self, _clock: &UpkeepClock, _work: &mut Upkeep) {}

    /// Returns a part of a slot that moves to another shard, for the task that drives the move.
    /// Changes no replicated state. A machine without slots has nothing to return.
    fn take_out(&mut self, ask: TakeOut) -> TakenOut {
        let _ = ask;
        TakenOut::Lost
    }

    /// Returns the next large values of the entries that [`Machine::take_out`] has returned.
    fn take_out_large(&mut self) -> LargeTakenOut {
        LargeTakenOut::Lost
    }

    /// The place where the machine publishes its part in moves. It stays empty for a machine
    /// without slots.
    fn moves(&self) -> Arc<MoveBoard> {
        Arc::default()
    }

    /// The flow machine in this machine. Its owner and operators inspect it between two log
    /// entries. `None` for a machine without flows.
    fn flows(&self) -> Option<&FlowMachine> {
        None
    }

    /// Port usage of the pools, with up to `holders_max` holders. Scans the pools.
    fn pool_usage(&self, holders_max: usize) -> PoolUsage {
        self.flows().map(|flows| flows.count_pools(None, holders_max)).unwrap_or_default()
    }

    /// Lifetime and idle time of these entries, as far as this replica knows. `now` is the shard's
    /// time in milliseconds and the time of the node's clock. `None` for missing entries.
    fn entry_timers(&self, keys: &[Key], now: (u64, Time)) -> Vec<Option<EntryTimer>> {
        let (time_ms, now) = now;
        keys.iter().map(|key| self.flows()?.entry_timer(key, time_ms, now)).collect()
    }

    /// Predicts the outcome of a transaction at a shard time, and changes nothing. Takes the
    /// conditions as met. Gives the port that the transaction would take (IPv4 address and port in
    /// network order), if any.
    ///
    /// # Errors
    /// Why the machine would refuse the transaction. A machine without slots refuses all.
    fn dry_run(&self, transaction: &Transaction, time_ms: u64) -> Result<Option<[u8; 6]>, Refusal> {
        self.flows().ok_or(Refusal::NotThisSlot)?.predict_outcome(transaction, time_ms)
    }

    /// Proposals that end these entries at once, even if they were seen recently. Missing entries,
    /// and entries that only end together with others, are left out.
    fn endings(&self, keys: &[Key]) -> Vec<Expiry> {
        keys.iter().filter_map(|key| self.flows()?.ending(key)).collect()
    }

    /// Number of remembered outcomes; 0 for a machine without transactions.
    fn outcomes_remembered(&self) -> u64 {
        self.flows().map_or(0, FlowMachine::count_outcomes)
    }

    /// Counts of this replica's decisions since the machine was made. Not replicated. `None` for a
    /// machine without transactions.
    fn decisions(&self) -> Option<FlowMachineStats> {
        self.flows().map(FlowMachine::stats)
    }

    /// Checks that every port in use has its entry, and every entry its port. Scans everything.
    /// `None` for a machine without pools.
    fn check_pools(&self) -> Option<Result<PoolReport, PoolLeak>> {
        self.flows().map(FlowMachine::pool_check)
    }

    /// A hash of the state. Equal on all replicas that have applied the same index.
    fn state_hash(&self) -> u64;
}
