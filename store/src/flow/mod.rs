//! The machine of a flow shard: applies batches of transactions to a table and to pools.
//!
//! The machine first plans each transaction, against the state and the transaction's earlier
//! writes. Only a complete plan is executed, so a transaction has all of its effects or none.
//!
//! **Invariant:** Only the log determines the result. The time is that of the batch and never
//! falls, random choices come from transaction ids, and fullness is a count of entries that does
//! not depend on a replica's table. Test: `a_machine_agrees_with_the_model_and_with_its_replicas`.
//!
//! A mutation is one change of one entry. The entry's version is the shard's count of mutations.
//!
//! **Invariant:** A transaction that is refused here, or has a condition that fails, changes no
//! entry. Its outcome is remembered like any other, so that a retry gets the same answer. Test:
//! `repeated_transactions_take_effect_once_and_refusals_by_the_log_are_remembered`.
//!
//! Outcomes are replicated state, part of snapshots and of [`Machine::state_hash`]: replicas that
//! remember different outcomes would answer retries differently.

mod block_changes;
pub(crate) mod changes;
mod drained_ports;
mod dry_run;
pub(crate) mod expiry;
pub mod first_state;
pub(crate) mod holder_notes;
pub mod holdings;
mod large_values;
pub mod machine;
pub mod move_board;
pub mod move_steps;
pub(crate) mod moves;
pub mod outcome_memory;
pub(crate) mod plan;
pub mod pool_change;
pub mod pool_check;
pub mod pool_use;
pub(crate) mod port_warnings;
mod prefetch;
pub(crate) mod snapshot;
pub mod snapshot_format;
mod state_hash;
pub mod tenants;

pub mod upkeep;

pub use large_values::large_bytes_max;

use crate::batch::{BatchReader, check_batch};
use crate::large::area::LargeArea;
use crate::large_edit::EditView;
use crate::limits::POOLS_MAX;
use crate::mutant::{self, Mutant};
use crate::pools::PoolCounts;
use crate::pools::block_journal::BlockJournal;
use crate::pools::pool_index::PoolIndex;
use crate::pools::pool_set::PoolSet;
use crate::pools::spec::PoolSpec;
use crate::slot_set::SlotSet;
use crate::table::Table;
use crate::table::cell::Content;
use crate::table::lifetimes::Life;
use crate::table::reader::TableReader;
use crate::table::stats::TableStats;
use crate::transaction::{Condition, Outcome, Refusal, Transaction};
use crate::types::{LogIndex, PoolId, SlotId, Version};
use expiry::UpkeepState;
use machine::{Machine, PayloadError, Reply, SnapshotBegun, SnapshotError};
use move_board::MoveBoard;
use move_steps::{MoveEntry, TakeOut, TakenOut};
use moves::MoveState;
use moves::large::{LargePiece, LargeTakenOut};
use outcome_memory::{OutcomeMemory, Recall};
use plan::{Change, Plan, Planned};
use snapshot::SnapshotInProgress;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tenants::Tenants;
use upkeep::{Upkeep, UpkeepClock};

/// Transactions that are read and prefetched together, before the first of them is decided.
pub(crate) const GROUP: usize = 32;

/// The parts of a new flow machine.
#[derive(Debug)]
pub struct FlowMachineConfig {
    /// An empty table.
    pub table: Table,
    /// The slots that the shard holds.
    pub slots: SlotSet,
    /// The pools, with different ids, made for the cluster's number of slots.
    pub pools: Vec<PoolSpec>,
}

/// Counts of a machine's decisions since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowMachineStats {
    /// Transactions that took effect.
    pub committed: u64,
    /// Transactions with a condition that did not hold.
    pub condition_failed: u64,
    /// Transactions refused.
    pub refused: u64,
    /// Retries answered with a remembered outcome.
    pub repeated: u64,
    /// Transactions that took effect because an entry had expired.
    pub expired: u64,
    /// Notes of entries that were seen.
    pub seen_notes: u64,
    /// Transactions refused because their slot is moving to another shard.
    pub moving: u64,
    /// Clients with forgotten outcomes, because there were too many clients. A late retry of such a
    /// client would count as new.
    pub clients_forgotten: u64,
}

impl FlowMachineStats {
    /// The counts with their names.
    #[must_use]
    pub const fn named(&self) -> [(&'static str, u64); 8] {
        [
            ("committed", self.committed),
            ("condition-failed", self.condition_failed),
            ("refused", self.refused),
            ("repeated", self.repeated),
            ("expired", self.expired),
            ("seen-notes", self.seen_notes),
            ("moving", self.moving),
            ("clients-forgotten", self.clients_forgotten),
        ]
    }
}

/// The state of a flow shard: entries, large values, pools and outcomes.
#[derive(Debug)]
pub struct FlowMachine {
    pub(crate) table: Table,
    pub(crate) large: LargeArea,
    pub(crate) slots: SlotSet,
    /// The pools and the largest number of entries. The log changes them.
    pub(crate) specs: PoolSet,
    /// The same before the first change.
    founding: PoolSet,
    /// Pools of slots that have given out ports.
    pub(crate) pools: PoolIndex,
    /// For each of `specs`, the times at which returned ports become free, and their slots, sorted
    /// by time.
    pub(crate) resting: Vec<VecDeque<(u64, SlotId)>>,
    pub(crate) tenants: Tenants,
    pub(crate) memory: OutcomeMemory,
    pub(crate) mutations: u64,
    pub(crate) time_ms: u64,
    pub(crate) moving: MoveState,
    /// Not replicated.
    pub(crate) moves: Arc<MoveBoard>,
    pub(crate) stats: FlowMachineStats,
    /// Records of port blocks that were not written yet. Not replicated.
    pub(crate) journal: BlockJournal,
    tap: holdings::Tap,
    pub(crate) upkeep_state: UpkeepState,
    pub(crate) snapshot_in_progress: Option<SnapshotInProgress>,
    /// Buffer for a group of transactions. Not replicated.
    group: Vec<Transaction>,
}

impl FlowMachine {
    /// Makes a machine without entries.
    ///
    /// # Panics
    /// If the configuration is inconsistent. Configuration files are checked before.
    #[must_use]
    pub fn new(config: FlowMachineConfig) -> Self {
        let FlowMachineConfig { table, slots, mut pools } = config;
        assert!(table.is_empty(), "a machine starts with an empty table");
        assert!(pools.len() <= POOLS_MAX, "at most {POOLS_MAX} pools");
        pools.sort_by_key(PoolSpec::id);
        assert!(pools.windows(2).all(|pair| pair[0].id() < pair[1].id()), "two pools have one id");
        table.set_held_slots(&slots);
        let founding = PoolSet::founding(table.capacity(), pools);
        let moves = Arc::new(MoveBoard::default());
        moves.publish_pools(0, table.capacity());
        Self {
            table,
            large: LargeArea::default(),
            slots,
            resting: founding.pools().iter().map(|_| VecDeque::new()).collect(),
            specs: founding.clone(),
            founding,
            pools: PoolIndex::default(),
            tenants: Tenants::default(),
            memory: OutcomeMemory::default(),
            mutations: 0,
            moving: MoveState::default(),
            moves,
            time_ms: 0,
            stats: FlowMachineStats::default(),
            journal: BlockJournal::default(),
            tap: holdings::Tap::default(),
            upkeep_state: UpkeepState::default(),
            snapshot_in_progress: None,
            group: Vec::new(),
        }
    }

    /// A reader of the table, for pipes.
    #[must_use]
    pub fn reader(&self) -> TableReader {
        self.table.reader()
    }

    /// Sets the generation of the table's content; see [`Table::set_generation`].
    pub fn set_generation(&self, generation: u64) {
        self.table.set_generation(generation);
    }

    /// The version of the last changed entry, which is the number of changes so far.
    #[must_use]
    pub const fn mutations(&self) -> Version {
        Version(self.mutations)
    }

    /// Returns the number of remembered outcomes.
    pub(crate) fn count_outcomes(&self) -> u64 {
        self.memory.iter().count() as u64
    }

    /// Counts of the decisions so far.
    #[must_use]
    pub const fn stats(&self) -> FlowMachineStats {
        self.stats
    }

    /// Fill statistics of the table. Scans the table.
    #[must_use]
    pub fn table_stats(&self) -> TableStats {
        self.table.stats()
    }

    /// Port usage of the slots that have given out ports. Scans the pools.
    #[must_use]
    pub fn pool_counts(&self) -> BTreeMap<(PoolId, SlotId), PoolCounts> {
        let id = |at: u8| self.specs.pools()[usize::from(at)].id();
        self.pools
            .iter()
            .map(|((at, slot), pool)| ((id(at), slot), pool.counts()))
            .filter(|(_, counts)| counts.blocks_held > 0)
            .collect()
    }

    /// Decides one transaction without a log, for a machine without replicas.
    pub fn apply_one(
        &mut self,
        index: LogIndex,
        time_ms: u64,
        transaction: &Transaction,
    ) -> Outcome {
        self.advance_time(time_ms);
        self.transact(index, transaction, None)
    }

    /// Decides several transactions at consecutive indexes, like [`FlowMachine::apply_one`].
    /// Prefetches the memory for a group of them before it decides the first.
    pub fn apply_each(
        &mut self,
        first: LogIndex,
        time_ms: u64,
        transactions: &[Transaction],
        mut give: impl FnMut(Outcome),
    ) {
        self.advance_time(time_ms);
        let mut index = first;
        for group in transactions.chunks(GROUP) {
            self.prefetch(group);
            for transaction in group {
                give(self.transact(index, transaction, None));
                index = LogIndex(index.0 + 1);
            }
        }
    }

    fn apply_payload(&mut self, index: LogIndex, payload: &[u8]) -> Reply {
        self.tap.index = index;
        if move_steps::is_move(payload) {
            let entry = MoveEntry::decode(payload).expect("the payload was checked");
            self.advance_time(entry.time_ms);
            let reply = self.move_step(entry);
            self.publish_moves();
            return Reply::System(reply.encode());
        }
        if pool_change::is_pool_change(payload) {
            let (time_ms, pools) =
                pool_change::decode_pools(payload).expect("the payload was checked");
            self.advance_time(time_ms);
            return Reply::System(self.change_pools(pools).encode());
        }
        if tenants::terms::is_terms(payload) {
            let (time_ms, terms) = tenants::decode_terms(payload).expect("the payload was checked");
            self.advance_time(time_ms);
            self.set_terms(terms);
            return Reply::System(Box::default());
        }
        if LargePiece::is_one(payload) {
            let piece = LargePiece::decode(payload).expect("the payload was checked");
            self.advance_time(piece.time_ms);
            let reply = self.import_large(&piece);
            self.publish_moves();
            return Reply::System(reply.encode());
        }
        let mut reader = BatchReader::new(payload).expect("the payload was checked");
        self.advance_time(reader.time_ms());
        while let Some(note) = reader.read_note().expect("the payload was checked") {
            self.note_seen(note);
        }
        let outcomes = self.transact_all(index, reader);
        self.moves.publish_large_bytes(self.large.cost());
        Reply::Outcomes(outcomes.into())
    }

    /// Decides the transactions of a checked batch.
    fn transact_all(&mut self, index: LogIndex, mut reader: BatchReader<'_>) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(reader.left());
        let mut buffer = core::mem::take(&mut self.group);
        buffer.resize_with(GROUP, Transaction::default);
        // The edits of a group, with the positions of their transactions.
        let mut edits = arrayvec::ArrayVec::<_, GROUP>::new();
        while reader.left() > 0 {
            let group = &mut buffer[..reader.left().min(GROUP)];
            for (at, place) in group.iter_mut().enumerate() {
                let read = reader.read_with_edit(place, &mut |edit| edits.push((at, edit)));
                read.expect("the payload was checked");
            }
            self.prefetch(group);
            let mut from = 0;
            for (at, edit) in edits.drain(..) {
                outcomes.extend(group[from..at].iter().map(|it| self.transact(index, it, None)));
                outcomes.push(self.transact(index, &group[at], Some(&edit)));
                from = at + 1;
            }
            outcomes.extend(group[from..].iter().map(|it| self.transact(index, it, None)));
        }
        self.group = buffer;
        outcomes
    }

    fn transact(
        &mut self,
        index: LogIndex,
        transaction: &Transaction,
        edit: Option<&EditView<'_>>,
    ) -> Outcome {
        if transaction.id.serial == 0 {
            self.stats.refused += 1;
            return Outcome::Refused(Refusal::Malformed);
        }
        match self.memory.recall(transaction.id) {
            Recall::Known(outcome) => {
                self.stats.repeated += 1;
                return outcome;
            }
            Recall::Forgotten => {
                self.stats.refused += 1;
                return Outcome::Refused(Refusal::IdForgotten);
            }
            Recall::New => {}
        }
        let outcome = self.decide(index, transaction, edit);
        match outcome {
            Outcome::Committed(_) => self.stats.committed += 1,
            Outcome::ConditionFailed(_) => self.stats.condition_failed += 1,
            Outcome::Refused(_) => self.stats.refused += 1,
            Outcome::Elsewhere(_) => self.stats.moving += 1,
        }
        // The slot may come to this shard later, so this answer is not remembered.
        if !matches!(outcome, Outcome::Refused(Refusal::NotThisSlot) | Outcome::Elsewhere(_)) {
            let forgot = self.memory.remember(transaction.id, transaction.slot, outcome);
            self.stats.clients_forgotten += u64::from(forgot);
            self.moving.note_outcome(transaction, outcome);
        }
        outcome
    }

    fn decide(
        &mut self,
        index: LogIndex,
        transaction: &Transaction,
        edit: Option<&EditView<'_>>,
    ) -> Outcome {
        if let Some(to) = self.moving.moving_to(transaction.slot) {
            return Outcome::Elsewhere(to);
        }
        if !self.slots.contains(transaction.slot) {
            return Outcome::Refused(Refusal::NotThisSlot);
        }
        let mut is_expiry = false;
        for (number, condition) in (0..).zip(&transaction.conditions) {
            let holds = match condition {
                Condition::Absent(key) => !self.table.contains(key),
                Condition::Present(key) => self.table.contains(key),
                Condition::Version(key, version) => {
                    self.table.get(key).is_some_and(|entry| entry.version == *version)
                }
                Condition::Expired(key, version) => {
                    is_expiry = true;
                    self.table.get_living(key).is_some_and(|(entry, life)| {
                        entry.version == *version && life.is_over(self.time_ms)
                            || mutant::is(Mutant::ExpiresTwice)
                    })
                }
            };
            if !holds {
                return Outcome::ConditionFailed(number);
            }
        }
        if let Some(Err(refusal)) = edit.map(|edit| self.admit_edit(transaction, edit)) {
            return Outcome::Refused(refusal);
        }
        let mut plan = Plan::default();
        match self.plan(transaction, &mut plan) {
            Ok(()) => {
                self.execute(transaction.slot, &mut plan);
                self.change_large(transaction, &plan, edit);
                self.stats.expired += u64::from(is_expiry);
                Outcome::Committed(index)
            }
            Err(refusal) => Outcome::Refused(refusal),
        }
    }

    /// Executes a plan. Cannot fail.
    fn execute(&mut self, slot: SlotId, plan: &mut Plan) {
        plan.blocks.iter().for_each(|change| self.record_block(*change));
        self.tell_entries(slot, plan);
        self.moving.note_changes(slot, plan.entries.iter().map(|planned| &planned.content.key));
        if plan.may_remove {
            for removed in plan.entries.iter().filter(|planned| planned.change == Change::Removal) {
                self.mutations += u64::from(self.table.remove(&removed.content.key).is_some());
            }
        }
        for Planned { content, change } in &mut plan.entries {
            let Change::Write(ttl_s) = *change else { continue };
            self.mutations += 1;
            (content.entry.version, content.entry.slot) = (Version(self.mutations), slot);
            let life = ttl_s.map(|ttl_s| Life::new(ttl_s, self.time_ms));
            if !life.is_some_and(|life| self.table.insert_at_once(content, life)) {
                self.search_and_write(content, ttl_s);
            }
        }
        for (at, protocol, endpoint) in &plan.returned {
            let now_ms = self.time_ms;
            let (spec, pool) = self.slot_pool(plan.owner, *at, slot);
            // A port that is not in use was returned before. Nothing is lost.
            if let Some(until_ms) = pool.give_back(spec, *protocol, *endpoint, now_ms) {
                self.note_rest(plan.owner, *at, slot, until_ms);
            }
        }
    }

    /// Writes an entry that may exist. Without `ttl_s` it keeps its lifetime.
    #[inline(never)]
    fn search_and_write(&mut self, content: &mut Content, ttl_s: Option<u32>) {
        let hash = self.table.hash(&content.key);
        let found = self.table.find(&content.key, hash).map(|(cell, old)| {
            self.keep_tally(&content.key, &old, &mut content.entry.value);
            (cell, old.slot)
        });
        // The plan has checked that there is room. The overflow area has more than ten times the
        // space that random keys need. If it is full all the same, the replica must stop: without
        // the entry it would differ from the others.
        self.table
            .put_at(hash, found, content, ttl_s, self.time_ms)
            .expect("a table has a place for every entry of its capacity");
    }
}

impl Machine for FlowMachine {
    fn check(payload: &[u8]) -> Result<(), PayloadError> {
        if move_steps::is_move(payload) {
            return MoveEntry::decode(payload).map(drop);
        }
        if pool_change::is_pool_change(payload) {
            return pool_change::decode_pools(payload).map(drop);
        }
        if tenants::terms::is_terms(payload) {
            return tenants::decode_terms(payload).map(drop);
        }
        if LargePiece::is_one(payload) {
            return LargePiece::decode(payload).map(drop);
        }
        check_batch(payload)
    }

    fn apply(&mut self, index: LogIndex, payload: &[u8]) -> Reply {
        let following = self.table.following().clone();
        let mut state = following.lock();
        self.table.swap_changing(&mut state);
        let reply = self.apply_payload(index, payload);
        self.table.swap_changing(&mut state);
        reply
    }

    fn time_ms(&self) -> u64 {
        self.time_ms
    }

    fn snapshot_bytes(&self) -> usize {
        snapshot_format::entries_bytes(self.table.len()) + self.large.section_bytes()
    }

    fn begin_snapshot(&mut self) -> SnapshotBegun {
        SnapshotBegun::InPieces(self.start_snapshot())
    }

    fn snapshot_piece(&mut self, out: &mut Vec<u8>) -> bool {
        self.next_snapshot_piece(out)
    }

    fn give_up_snapshot(&mut self) {
        self.cancel_snapshot();
    }

    fn install(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        self.install_snapshot(snapshot)
    }

    fn take_out(&mut self, ask: TakeOut) -> TakenOut {
        self.export_slot(ask)
    }

    fn take_out_large(&mut self) -> LargeTakenOut {
        self.export_large()
    }

    fn moves(&self) -> Arc<MoveBoard> {
        self.moves.clone()
    }

    fn upkeep(&mut self, clock: &UpkeepClock, work: &mut Upkeep) {
        self.collect_upkeep(clock, work);
    }

    fn flows(&self) -> Option<&FlowMachine> {
        Some(self)
    }

    fn state_hash(&self) -> u64 {
        self.hash_state()
    }
}

#[cfg(test)]
mod tests;
