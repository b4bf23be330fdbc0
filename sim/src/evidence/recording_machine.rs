//! The flow machine, with a record of its input and its answers.

use super::record::{KeyNumber, Kind, OpId, Record, SLOTS, payload_name, port_of};
use super::recorder::Recorder;
use crate::evidence::follower_checks::{Before, Witness};
use core::net::Ipv4Addr;
use nearstate_store::batch::BatchReader;
use nearstate_store::flow::machine::{PayloadError, SnapshotBegun, SnapshotError};
use nearstate_store::flow::move_board::MoveBoard;
use nearstate_store::flow::move_steps::{LargeTakenOut, TakeOut, TakenOut};
use nearstate_store::flow::upkeep::{Ending, PoolPort, SoftTerms, Upkeep, UpkeepClock};
use nearstate_store::{
    Condition, Entry, EntryRules, FlowMachine, FlowMachineConfig, Key, LogIndex, Machine, Outcome,
    PoolId, PoolSpec, Reply, ShardId, SlotId, SlotSet, Table, Term, Transaction, TransactionId,
    Write,
};
use std::sync::{Arc, OnceLock};

/// Number of entries between two records of the state's hash; each record scans the table.
const HASH_EVERY: u64 = 64;

/// The pool of the ports, and their protocol.
pub const POOL: (PoolId, u8) = (PoolId(1), 17);

/// The recorder of this process, for [`Machine::check`], which has no access to a machine.
static RECEIVED: OnceLock<Recorder> = OnceLock::new();

/// Describes the entries in a cluster's tables.
#[derive(Clone, Debug)]
pub struct Contents {
    /// The port pools.
    pub pools: Vec<PoolSpec>,
    /// Rules for the end of entries.
    pub rules: Arc<dyn EntryRules>,
    /// Limits for the loss of soft state.
    pub soft: SoftTerms,
    /// Returns the key and the port of an entry that holds a port.
    pub given: fn(&Key, &Entry) -> Option<(KeyNumber, u64)>,
}

impl Contents {
    /// Returns the contents for clients that read and write registers ([`crate::client`]).
    ///
    /// # Panics
    /// Never, unless the constants of this crate contradict each other.
    #[must_use]
    pub fn registers() -> Self {
        let pool = PoolSpec::new(POOL.0, vec![Ipv4Addr::new(198, 51, 100, 1)], SLOTS, 1);
        let pools = vec![pool.expect("an address has more blocks than there are slots")];
        let given = |key: &Key, entry: &Entry| {
            let key = KeyNumber::of(key);
            (key.kind() == Kind::Port).then(|| (key, number_of(port_of(&entry.value))))
        };
        Self { pools, rules: Arc::new(PortRules), soft: SoftTerms::default(), given }
    }
}

/// A recording flow machine; see the module documentation.
pub struct RecordingMachine {
    shard: ShardId,
    inner: FlowMachine,
    given: fn(&Key, &Entry) -> Option<(KeyNumber, u64)>,
    recorder: Recorder,
    term: Term,
    witness: Option<Witness>,
}

impl RecordingMachine {
    /// Creates an empty machine that writes to a recorder.
    #[must_use]
    pub fn new(
        shard: ShardId,
        (table, slots): (Table, SlotSet),
        contents: &Contents,
        recorder: Recorder,
    ) -> Self {
        RECEIVED.get_or_init(|| recorder.clone());
        let Contents { pools, rules, soft, given } = contents.clone();
        let inner = FlowMachine::new(FlowMachineConfig { table, slots, pools });
        let inner = inner.with_rules(rules).with_soft_state(soft);
        Self { shard, inner, given, recorder, term: Term(0), witness: None }
    }

    /// Makes the machine tell its changes to the checks of followers.
    pub(crate) fn with_witness(self, witness: Option<Witness>) -> Self {
        Self { witness, ..self }
    }

    fn apply_witnessed(&mut self, index: LogIndex, payload: &[u8]) -> Reply {
        let Some(witness) = &self.witness else { return self.inner.apply(index, payload) };
        let table = self.inner.reader();
        let before = Before::of(&table, payload);
        let reply = self.inner.apply(index, payload);
        witness.applied((self.shard, index), before, &table);
        reply
    }

    /// Appends the records of a transaction.
    fn tell(&self, transaction: &Transaction, outcome: Outcome, records: &mut Vec<Record>) {
        let op = op_of(transaction.id);
        records.push(Record::Decided { op, outcome });
        for condition in &transaction.conditions {
            let record = match condition {
                Condition::Expired(key, version) => {
                    Record::Expired { op, key: KeyNumber::of(key), version: *version }
                }
                Condition::Version(key, version) if is_an_owners(transaction.id) => {
                    Record::Ended { op, key: KeyNumber::of(key), version: *version }
                }
                _ => continue,
            };
            records.push(record);
        }
        if !matches!(outcome, Outcome::Committed(_)) {
            return;
        }
        for write in &transaction.writes {
            let Write::Put { key, .. } = write else { continue };
            let entry = self.inner.reader().get(key);
            if let Some((key, port)) = entry.and_then(|entry| (self.given)(key, &entry)) {
                records.push(Record::Given { key, port });
            }
        }
    }
}

fn number_of([a, b, c, d, e, f]: [u8; 6]) -> u64 {
    u64::from_be_bytes([0, 0, a, b, c, d, e, f])
}

/// First bit of the term in the serial of an owner's transaction.
const TERM_AT: u32 = 40;

/// Returns whether an owner created this transaction, not a client.
const fn is_an_owners(id: TransactionId) -> bool {
    id.serial >> TERM_AT > 0
}

fn op_of(TransactionId { client, serial }: TransactionId) -> OpId {
    // A node that adopts connections draws a longer number.
    OpId::new(client & 0xffff_ffff, serial >> TERM_AT << 20 | serial & 0xf_ffff)
}

/// Calls a closure for each transaction of a payload, with its outcome.
fn decided(payload: &[u8], reply: &Reply, mut each: impl FnMut(&Transaction, Outcome)) {
    let Reply::Outcomes(outcomes) = reply else { return };
    let mut reader = BatchReader::new(payload).expect("the payload was checked");
    while reader.read_note().expect("the payload was checked").is_some() {}
    let mut transaction = Transaction {
        id: TransactionId { client: 0, serial: 0 },
        slot: SlotId(0),
        conditions: Default::default(),
        writes: Default::default(),
    };
    for outcome in outcomes {
        let more = reader.read_into(&mut transaction).expect("the payload was checked");
        assert!(more, "one outcome for each transaction");
        each(&transaction, *outcome);
    }
}

impl Machine for RecordingMachine {
    /// Records the payload. Leaders check payloads before they write them, followers before they
    /// append them, so every node that has a payload has recorded it.
    fn check(payload: &[u8]) -> Result<(), PayloadError> {
        if let Some(recorder) = RECEIVED.get() {
            let (_, at) = recorder.look();
            // Like `apply`: a process that is held up may record an application at an earlier time.
            let at = recorder.shared_since(at);
            recorder.write(&[Record::Received { at, payload: payload_name(payload) }]);
        }
        FlowMachine::check(payload)
    }

    fn enter(&mut self, index: LogIndex, term: Term) {
        self.term = term;
        self.inner.enter(index, term);
    }

    fn apply(&mut self, index: LogIndex, payload: &[u8]) -> Reply {
        let (_, at) = self.recorder.look();
        self.recorder.write(&[Record::Entered { at, shard: self.shard, index }]);
        let reply = self.apply_witnessed(index, payload);
        let shard = self.shard;
        let term = self.term;
        let payload_name = payload_name(payload);
        let at = self.recorder.shared_since(at);
        let mut records = vec![Record::Applied { at, shard, index, term, payload: payload_name }];
        decided(payload, &reply, |asked, outcome| self.tell(asked, outcome, &mut records));
        if let Reply::System(_) = reply {
            records.push(Record::Moved { mutations: self.inner.mutations() });
        }
        if index.0.is_multiple_of(HASH_EVERY) {
            records.push(Record::Hashed { shard, index, hash: self.inner.state_hash() });
        }
        self.recorder.write(&records);
        reply
    }

    fn time_ms(&self) -> u64 {
        self.inner.time_ms()
    }

    fn begin_snapshot(&mut self) -> SnapshotBegun {
        self.inner.begin_snapshot()
    }

    fn snapshot_piece(&mut self, out: &mut Vec<u8>) -> bool {
        self.inner.snapshot_piece(out)
    }

    fn snapshot_bytes(&self) -> usize {
        self.inner.snapshot_bytes()
    }

    fn give_up_snapshot(&mut self) {
        self.inner.give_up_snapshot();
    }

    fn snapshot(&mut self) -> Vec<u8> {
        self.inner.snapshot()
    }

    fn install(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        self.inner.install(snapshot)
    }

    fn take_out(&mut self, ask: TakeOut) -> TakenOut {
        self.inner.take_out(ask)
    }

    fn take_out_large(&mut self) -> LargeTakenOut {
        self.inner.take_out_large()
    }

    fn moves(&self) -> Arc<MoveBoard> {
        self.inner.moves()
    }

    fn upkeep(&mut self, clock: &UpkeepClock, work: &mut Upkeep) {
        self.inner.upkeep(clock, work);
    }

    fn flows(&self) -> Option<&FlowMachine> {
        Some(&self.inner)
    }

    fn state_hash(&self) -> u64 {
        self.inner.state_hash()
    }
}

/// Entry rules: an entry with a port returns it at its end.
#[derive(Debug)]
struct PortRules;

impl EntryRules for PortRules {
    fn end(&self, key: &Key, entry: &Entry, ending: &mut Ending) {
        ending.writes.push(Write::Delete(*key));
        ending.writes.extend(self.port(key, entry).map(give_back));
    }

    fn port(&self, key: &Key, entry: &Entry) -> Option<PoolPort> {
        let (pool, protocol) = POOL;
        let endpoint = port_of(&entry.value);
        (KeyNumber::of(key).kind() == Kind::Port).then_some(PoolPort { pool, protocol, endpoint })
    }
}

/// Returns the write that returns a port to its pool.
#[must_use]
pub const fn give_back(PoolPort { pool, protocol, endpoint }: PoolPort) -> Write {
    Write::Return { pool, protocol, endpoint }
}
