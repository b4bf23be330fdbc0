//! Tests of large values: against a model of single bytes, through snapshots, moves and backups.

use super::*;
use crate::flow::first_state::FirstState;
use crate::flow::machine::{Machine, Reply, SnapshotBegun, SnapshotError};
use crate::flow::move_steps::{
    LargePiece, LargeTakenOut, MoveEntry, MoveReply, Obstacle, Piece, Step, TakeOut, TakenOut,
};
use crate::flow::pool_change::encode_pools;
use crate::flow::{FlowMachineConfig, snapshot_format};
use crate::large::{LargeFull, LargeQuota, encode_large_batch};
use crate::pools::pool_set::PoolSet;
use crate::splitmix::splitmix64;
use crate::{
    Address, Condition, Endpoint, Region, RegionIdentity, ShardId, SlotId, SlotSet, Table,
    TenantId, TransactionId, Value, Version,
};
use core::ops::Range;
use std::collections::BTreeMap;
use std::sync::Arc;

const CAPACITY: u32 = 40;
const KEYS: u16 = 12;
const SLOTS: u32 = 2;
const ALL: Range<u64> = 0..u64::MAX;
const BOUNDLESS: LargeQuota = LargeQuota::new(Address::v4([10, 0, 0, 1]), u64::MAX, u64::MAX);

fn machine(slots: SlotSet, hash_key: u64) -> FlowMachine {
    let region = Arc::new(Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap());
    let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
    let table = Table::format(region, identity, CAPACITY, hash_key).unwrap();
    FlowMachine::new(FlowMachineConfig { table, slots, pools: Vec::new() })
}

fn whole(hash_key: u64) -> FlowMachine {
    machine(SlotSet::all(SLOTS), hash_key)
}

fn key(number: u16) -> Key {
    let ends = (Endpoint::v4([10, 0, 0, 1], number), Endpoint::default());
    Key::new(1, 6, TenantId(number % 3 / 2), ends)
}

fn slot(number: u16) -> SlotId {
    SlotId(number % 2)
}

fn put(number: u16) -> Write {
    Write::put(key(number), Value::ZERO)
}

fn transaction(serial: u64, number: u16, writes: &[Write]) -> Transaction {
    let id = TransactionId { client: 1, serial };
    let writes = writes.iter().copied().collect();
    Transaction { id, slot: slot(number), writes, ..Transaction::default() }
}

fn writing(number: u16, offset: u64, bytes: &[u8]) -> LargeEdit {
    let mut edit = LargeEdit::new();
    edit.begin(key(number), BOUNDLESS);
    edit.write(offset, bytes).unwrap();
    edit
}

fn apply(machine: &mut FlowMachine, payload: &[u8]) -> Reply {
    FlowMachine::check(payload).unwrap();
    machine.apply(LogIndex(1), payload)
}

fn load(machine: &FlowMachine, number: u16, ranges: &[Range<u64>]) -> Option<LargeAnswer> {
    let request = LargeRequest::new(slot(number), key(number), Version(0), ranges);
    let mut answer = LargeAnswer::default();
    machine.load_large(&request, &mut answer).then_some(answer)
}

/// A large value as single bytes.
type Bytes = BTreeMap<u64, u8>;

fn bytes_of(answer: &LargeAnswer) -> Vec<(u64, u8)> {
    let single = |(offset, piece): (u64, &[u8])| {
        piece.iter().zip(0..).map(|(byte, at)| (offset + at, *byte)).collect::<Vec<_>>()
    };
    answer.pieces().flat_map(single).collect()
}

fn cost(bytes: &Bytes) -> u64 {
    let runs = bytes.keys().filter(|at| !bytes.contains_key(&(**at + 1))).count() as u64;
    runs.min(1) * LargeQuota::VALUE_BYTES + runs * LargeQuota::RUN_BYTES + bytes.len() as u64
}

/// The expected values of all present entries, and the source of random transactions.
#[derive(Clone, Default)]
struct Model {
    values: BTreeMap<u16, Bytes>,
    random: u64,
    serial: u64,
    /// The bounds of holders and of the shard.
    bounds: Option<[u64; 2]>,
}

/// A transaction with its edit, and its expected outcome.
struct Case {
    transaction: Transaction,
    edit: LargeEdit,
    outcome: Outcome,
}

impl Model {
    fn roll(&mut self, sides: u64) -> u64 {
        splitmix64(&mut self.random) % sides
    }

    /// Adds random steps to an edit and to the expected bytes. Some lie at the last offsets.
    fn add_steps(&mut self, edit: &mut LargeEdit, bytes: &mut Bytes) {
        for _ in 0..=self.roll(4) {
            let start = if self.roll(8) == 0 { u64::MAX - 300 } else { 0 } + self.roll(200);
            let longest = [3, 20, 101][self.roll(3) as usize];
            let range = start..start + 1 + self.roll(longest);
            if self.roll(3) == 0 {
                let range = if self.roll(3) == 0 { 0..range.end } else { range };
                bytes.retain(|at, _| !range.contains(at));
                edit.clear(range).unwrap();
            } else {
                let new: Vec<u8> = range.clone().map(|_| self.roll(256) as u8).collect();
                edit.write(start, &new).unwrap();
                bytes.extend(range.zip(new));
            }
        }
    }

    /// Draws a transaction, and applies it to the model.
    fn next(&mut self) -> Case {
        self.serial += 1;
        let number = self.roll(KEYS.into()) as u16;
        let mut transaction = transaction(self.serial, number, &[put(number)]);
        let mut edit = LargeEdit::new();
        let old = self.values.get(&number).cloned().unwrap_or_default();
        let mut new = old.clone();
        let holder = |number: u16| (number % 4 / 2, key(number).tenant());
        let [holder_max, shard_max] = self.bounds.unwrap_or([u64::MAX; 2]);
        let mut outcome = Outcome::Committed(LogIndex(1));
        match self.roll(16) {
            0 => {
                transaction.writes[0] = Write::Delete(key(number));
                self.values.remove(&number);
                return Case { transaction, edit, outcome };
            }
            1 => {
                transaction.writes.insert(0, Write::Delete(key(number)));
                new.clear();
            }
            2 => {}
            kind => {
                let address = Address::v4([10, 0, 0, holder(number).0 as u8]);
                edit.begin(key(number), LargeQuota::new(address, holder_max, shard_max));
                self.add_steps(&mut edit, &mut new);
                if kind == 3 {
                    transaction.conditions.push(Condition::Present(key(KEYS)));
                    return Case { transaction, edit, outcome: Outcome::ConditionFailed(0) };
                }
            }
        }
        let growth = cost(&new).saturating_sub(cost(&old));
        let own = self.values.iter().filter(|(other, _)| holder(**other) == holder(number));
        if growth > 0 && own.map(|(_, bytes)| cost(bytes)).sum::<u64>() + growth > holder_max {
            outcome = Outcome::Refused(Refusal::QuotaReached);
        } else if growth > 0 && self.values.values().map(cost).sum::<u64>() + growth > shard_max {
            outcome = Outcome::Refused(Refusal::TableFull);
        } else {
            self.values.insert(number, new);
        }
        Case { transaction, edit, outcome }
    }

    /// Applies a random batch to the machines. Returns its outcomes.
    fn run(&mut self, machines: &mut [&mut FlowMachine]) -> Vec<Outcome> {
        let count = if self.roll(50) == 0 { 70 } else { 1 + self.roll(3) };
        let cases: Vec<Case> = (0..count).map(|_| self.next()).collect();
        let pairs: Vec<_> = cases.iter().map(|case| (&case.transaction, &case.edit)).collect();
        let outcomes: Vec<_> = cases.iter().map(|case| case.outcome).collect();
        for machine in machines {
            let reply = apply(machine, &encode_large_batch(5, &pairs));
            assert_eq!(reply, Reply::Outcomes(outcomes.clone().into()), "{}", self.serial);
        }
        outcomes
    }

    /// Compares the values of the slots that a machine holds.
    fn check(&mut self, machine: &FlowMachine) {
        let mut total = 0;
        for number in (0..KEYS).filter(|number| machine.slots.contains(slot(*number))) {
            let start = self.roll(250);
            let ranges = [start..start + self.roll(60), ALL];
            let answer = load(machine, number, &ranges).unwrap();
            assert_eq!(answer.entry().is_some(), self.values.contains_key(&number));
            let bytes = self.values.get(&number).cloned().unwrap_or_default();
            let expected = ranges.into_iter().flat_map(|range| bytes.range(range));
            let expected: Vec<_> = expected.map(|(at, byte)| (*at, *byte)).collect();
            assert_eq!(bytes_of(&answer), expected, "{number} after {}", self.serial);
            assert_eq!(LargeAnswer::decode(answer.clone().encode()), Some(answer));
            total += cost(&bytes);
        }
        assert_eq!(machine.large_bytes(), total);
    }
}

#[test]
fn large_values_agree_with_the_model_through_edits_and_snapshots() {
    let mut outcomes = Vec::new();
    for seed in 0..12 {
        let bounds = (seed % 2 == 0).then_some([2600, 7000]);
        let mut model = Model { random: seed, bounds, ..Model::default() };
        let (mut leader, mut follower) = (whole(1), whole(2));
        for round in 0..8 {
            if round == 4 {
                // A change of the capacity gives snapshots another section.
                let pools = encode_pools(&PoolSet::new(1, CAPACITY - 1, Vec::new()).unwrap());
                assert_eq!(apply(&mut leader, &pools), apply(&mut follower, &pools));
            }
            let (mut then, hash) = (model.clone(), leader.state_hash());
            let SnapshotBegun::InPieces(bytes) = leader.begin_snapshot() else { panic!() };
            let mut snapshot = Vec::new();
            while leader.snapshot_piece(&mut snapshot) {
                if model.roll(8) <= round {
                    outcomes.extend(model.run(&mut [&mut leader, &mut follower]));
                }
            }
            assert_eq!(snapshot.len(), bytes);
            let mut late = whole(3);
            late.install(&snapshot).unwrap();
            then.check(&late);
            assert_eq!(late.state_hash(), hash);
            model.check(&leader);
            assert_eq!(leader.state_hash(), follower.state_hash());
            follower.install(&leader.snapshot()).unwrap();
        }
    }
    for refusal in [Refusal::QuotaReached, Refusal::TableFull] {
        assert!(outcomes.contains(&Outcome::Refused(refusal)), "{refusal:?} is tested");
    }
}

/// The target of a move, and the number of pieces that it has.
struct Target {
    machine: FlowMachine,
    pieces: u32,
}

fn step(machine: &mut FlowMachine, step: Step) -> MoveReply {
    reply_to(machine, &MoveEntry::new(1, step).encode())
}

fn reply_to(machine: &mut FlowMachine, payload: &[u8]) -> MoveReply {
    let Reply::System(reply) = apply(machine, payload) else { panic!("no reply to a step") };
    MoveReply::decode(&reply).unwrap()
}

impl Target {
    fn begin(source: &mut FlowMachine) -> Self {
        let mut machine = machine(SlotSet::none(SLOTS), 2);
        source.take_out(TakeOut::Watch(slot(1)));
        assert_eq!(step(&mut machine, Step::Begin { attempt: 1, slot: slot(1) }), MoveReply::Done);
        Self { machine, pieces: 0 }
    }

    /// Copies one round as the driver does. `between` runs before each piece of large values.
    fn copy(&mut self, source: &mut FlowMachine, mut between: impl FnMut(&mut FlowMachine)) {
        let TakenOut::Piece(piece, true) = source.take_out(TakeOut::Next) else { panic!() };
        let piece = Step::Piece { attempt: 1, place: self.pieces, piece: *piece };
        assert_eq!(step(&mut self.machine, piece), MoveReply::Done);
        self.pieces += 1;
        while source.moves.is_large_due() {
            between(source);
            let LargeTakenOut::Edits(edits) = source.take_out_large() else { continue };
            let payload = LargePiece::new(1, 1, self.pieces, &edits).encode();
            // The repetition changes nothing.
            for _ in 0..2 {
                assert_eq!(reply_to(&mut self.machine, &payload), MoveReply::Done);
            }
            self.pieces += 1;
            let snapshot = self.machine.snapshot();
            self.machine.install(&snapshot).unwrap();
        }
    }
}

#[test]
fn large_values_move_with_their_slot_while_they_change() {
    for seed in 0..30 {
        let mut model = Model { random: seed, ..Model::default() };
        let mut source = whole(1);
        (0..20).for_each(|_| drop(model.run(&mut [&mut source])));
        let mut target = Target::begin(&mut source);
        for _ in 0..seed % 4 {
            target.copy(&mut source, |source| drop(model.run(&mut [source])));
            model.run(&mut [&mut source]);
        }
        let seal = Step::Seal { slot: slot(1), to: ShardId(2) };
        assert_eq!(step(&mut source, seal), MoveReply::Done);
        target.copy(&mut source, |_| {});
        let Target { machine: mut target, pieces } = target;
        assert!(load(&target, 1, &[ALL]).is_none() && load(&source, 1, &[ALL]).is_some());
        let TakenOut::Pools(pools) = source.take_out(TakeOut::Pools { number: 1 }) else {
            panic!()
        };
        let last = Piece { pools, ..Piece::default() };
        assert_eq!(step(&mut target, Step::Show { attempt: 1, pieces, last }), MoveReply::Done);
        assert_eq!(load(&target, 1, &[ALL]), load(&source, 1, &[ALL]));
        assert_eq!(step(&mut source, Step::Close { slot: slot(1) }), MoveReply::Done);
        assert_eq!(step(&mut target, Step::Adopt { attempt: 1 }), MoveReply::Done);
        let keys = (0..KEYS).map(key).collect();
        assert_eq!(step(&mut source, Step::Drop { keys, is_last: true }), MoveReply::Done);
        for machine in [&source, &target] {
            model.check(machine);
            assert_eq!(machine.moves.large_bytes(), machine.large_bytes());
        }
    }
}

#[test]
fn a_cancelled_move_frees_its_values_and_a_value_needs_its_entry() {
    let mut source = whole(1);
    source.apply_large(LogIndex(1), 1, &transaction(1, 1, &[put(1)]), &writing(1, 0, &[7; 900]));
    let Target { machine: mut target, pieces } = {
        let mut target = Target::begin(&mut source);
        target.copy(&mut source, |_| {});
        target
    };
    assert_eq!(target.large_bytes(), source.large_bytes());
    let mut stray = Vec::new();
    writing(3, 0, b"x").encode(&mut stray);
    let stray = LargePiece::new(1, 1, pieces, &stray).encode();
    assert_eq!(reply_to(&mut target, &stray), MoveReply::Impossible(Obstacle::Contradiction));
    assert_eq!(step(&mut target, Step::GiveUp { slot: slot(1) }), MoveReply::Done);
    assert_eq!(target.large_bytes(), 0);
    source.take_out(TakeOut::Forget);
    assert_eq!(source.take_out_large(), LargeTakenOut::Lost);
}

#[test]
fn a_backup_divides_large_values_among_new_shards() {
    let mut model = Model::default();
    let mut old = whole(1);
    (0..40).for_each(|_| drop(model.run(&mut [&mut old])));
    for number in 0..2 {
        let mut slots = SlotSet::none(SLOTS);
        slots.insert(slot(number));
        let mut state = FirstState::new(slots.clone(), CAPACITY, &[], 9);
        state.add(&old.snapshot()).unwrap();
        let mut new = machine(slots, 2);
        new.install(&state.finish().unwrap()).unwrap();
        assert!(new.large_bytes() > 0);
        model.check(&new);
    }
}

#[test]
fn an_edit_is_all_or_nothing_with_its_transaction_and_takes_effect_once() {
    let mut machine = whole(1);
    let edit = writing(0, 5, b"abc");
    let invalid = Write::Add { key: key(0), at: 3, amount: 1 };
    let rows: [&[Write]; 4] =
        [&[put(2)], &[Write::Touch(key(0))], &[put(0), Write::Delete(key(0))], &[put(0), invalid]];
    for (serial, writes) in (1..).zip(rows) {
        let outcome = machine.apply_large(LogIndex(1), 1, &transaction(serial, 0, writes), &edit);
        assert_eq!((outcome, machine.large_bytes()), (Outcome::Refused(Refusal::Malformed), 0));
    }
    let good = transaction(5, 0, &[put(0)]);
    assert_eq!(machine.dry_run(&good, 1), Ok(None));
    for edit in [edit, writing(0, 5, b"retry")] {
        assert_eq!(
            machine.apply_large(LogIndex(2), 1, &good, &edit),
            Outcome::Committed(LogIndex(2))
        );
    }
    assert!(load(&machine, 0, &[ALL]).unwrap().pieces().eq([(5, &b"abc"[..])]));
    assert_eq!(machine.snapshot()[8], 8);
    let ending =
        machine.ending(&key(0)).unwrap().into_transaction(TransactionId { client: 2, serial: 1 });
    machine.apply_one(LogIndex(3), 1, &ending);
    assert_eq!((machine.large_bytes(), machine.snapshot()[8]), (0, 5), "the released format");
}

#[test]
fn hashes_differ_by_one_byte_and_a_snapshot_with_a_stray_value_is_refused() {
    let [mut one, other] = [b"a", b"b"].map(|byte| {
        let mut machine = whole(1);
        machine.apply_large(LogIndex(1), 1, &transaction(1, 0, &[put(0)]), &writing(0, 0, byte));
        machine
    });
    assert_ne!(one.state_hash(), other.state_hash());
    let snapshot = one.snapshot();
    let large = snapshot_format::split_sections(&snapshot).unwrap().large.0;
    let mut damaged = snapshot[..snapshot.len() - large.len() - 16].to_vec();
    snapshot_format::write_section(&mut damaged, 6, &[&key(2).to_bytes(), &large[40..]].concat());
    assert_eq!(
        one.install(&damaged),
        Err(SnapshotError::Damaged("a large value without an entry"))
    );
}

#[test]
fn edits_and_answers_end_at_their_limits() {
    let mut edit = LargeEdit::new();
    assert_eq!(edit.write(0, b"not begun"), Err(LargeFull));
    let mut machine = whole(1);
    for serial in 1..=3 {
        edit.begin(key(0), BOUNDLESS);
        assert_eq!(edit.write(u64::MAX, b"x"), Err(LargeFull));
        for at in (0..LargeEdit::BYTES_MAX as u64).step_by(512) {
            edit.write(serial * LargeEdit::BYTES_MAX as u64 + at, &[serial as u8; 512]).unwrap();
        }
        assert_eq!((edit.room(), edit.write(0, b"x")), (0, Err(LargeFull)));
        apply(&mut machine, &encode_large_batch(1, &[(&transaction(serial, 0, &[put(0)]), &edit)]));
    }
    for serial in 0..=(LargeAnswer::PIECES_MAX / LargeEdit::STEPS_MAX) as u64 {
        edit.begin(key(1), BOUNDLESS);
        (0..LargeEdit::STEPS_MAX as u64)
            .for_each(|at| edit.write(serial << 16 | at << 1, b"x").unwrap());
        assert_eq!((edit.room(), edit.clear(ALL)), (0, Err(LargeFull)));
        machine.apply_large(LogIndex(1), 1, &transaction(serial + 4, 1, &[put(1)]), &edit);
    }
    let [long, many] = [0, 1].map(|number| load(&machine, number, &[ALL]).unwrap());
    assert!(long.pieces().map(|(_, piece)| piece.len()).eq([LargeAnswer::BYTES_MAX]));
    assert_eq!(many.pieces().count(), LargeAnswer::PIECES_MAX);
    assert!(long.is_cut_off() && many.is_cut_off());
    assert!(!load(&machine, 0, &[0..1, 1 << 19..u64::MAX]).unwrap().is_cut_off());
}

#[test]
fn a_stream_that_appends_and_trims_stays_in_one_ring() {
    let mut machine = whole(1);
    let mut places = Vec::new();
    for serial in 1..=400_u64 {
        let mut edit = writing(0, serial * 1500, &[serial as u8; 1500]);
        edit.clear(0..(serial * 1500).saturating_sub(4000)).unwrap();
        machine.apply_large(LogIndex(1), 1, &transaction(serial, 0, &[put(0)]), &edit);
        let mut runs = machine.large.get(&key(0)).unwrap().runs.within(ALL);
        places.push(runs.next().unwrap().parts[0].as_ptr() as usize);
        assert!(runs.next().is_none());
    }
    // The first byte moves through the ring, so no edit has moved the others.
    let steady = &places[10..];
    assert!(steady.iter().max().unwrap() - steady.iter().min().unwrap() < 16 << 10);
    assert!(steady.windows(2).all(|pair| pair[1] == pair[0] + 1500 || pair[1] < pair[0]));
}
