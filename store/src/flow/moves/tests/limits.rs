//! Moves at their limits: a full target, a busy table, too many changes, and a second move.

use super::*;

fn fill(machine: &mut FlowMachine, slot: SlotId, from: u16, count: u16) {
    for number in from..from + count {
        let put = Write::Put {
            key: key(slot, number),
            value: Value([9; 8]),
            fill: Fill::default(),
            ttl_s: 30,
        };
        let transaction = Transaction {
            id: TransactionId { client: u64::from(slot.0), serial: u64::from(number) + 1 },
            slot,
            conditions: ArrayVec::from_iter([Condition::Absent(key(slot, number))]),
            writes: ArrayVec::from_iter([put]),
        };
        let outcome = machine.apply_one(LogIndex(1), 5_000, &transaction);
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
    }
}

#[test]
fn a_target_without_room_refuses_the_slot_and_removes_its_entries() {
    let mut target = machine(&[3], 1);
    fill(&mut target, SlotId(3), 0, 58);
    let moved = |number| MovedEntry {
        key: key(MOVING, number),
        value: Value([1; 8]),
        version: Version(2),
        ttl_s: 0,
    };
    let piece = |numbers: core::ops::Range<u16>| Piece {
        mutations: 9,
        entries: numbers.map(moved).collect(),
        ..Piece::default()
    };
    let step = |machine: &mut FlowMachine, step| {
        machine.move_step(MoveEntry { time_ms: 0, number: 4, step })
    };
    assert_eq!(step(&mut target, Step::Begin { attempt: 1, slot: MOVING }), MoveReply::Done);
    let send = |place, piece| Step::Piece { attempt: 1, place, piece };
    assert_eq!(step(&mut target, send(0, piece(0..2))), MoveReply::Done);
    let full = MoveReply::Impossible(Obstacle::TableFull);
    assert_eq!(step(&mut target, send(1, piece(1..3))), full);
    assert_eq!(target.table.len(), 60);
    let taken = Piece {
        entries: vec![MovedEntry { key: key(SlotId(3), 5), ..moved(0) }],
        mutations: 9,
        ..Piece::default()
    };
    let elsewhere = MoveReply::Impossible(Obstacle::KeyElsewhere);
    assert_eq!(step(&mut target, send(1, taken)), elsewhere);
    assert_eq!(step(&mut target, Step::GiveUp { slot: MOVING }), MoveReply::Done);
    assert_eq!(target.table.len(), 58);
    let over = MoveReply::Over { holds: false };
    assert_eq!(step(&mut target, Step::Begin { attempt: 2, slot: MOVING }), over);
}

#[test]
fn the_scan_finds_entries_that_the_table_moves_during_the_scan() {
    // Scans one cell at a time while entries are added and removed, to cover many orders.
    let mut source = machine(&[MOVING.0, STAYS.0], 5);
    fill(&mut source, MOVING, 0, 25);
    fill(&mut source, STAYS, 0, 30);
    source.take_out(TakeOut::Watch(MOVING));
    let mut found = BTreeSet::new();
    let mut displaced = Vec::new();
    let mut turn = 0_u16;
    loop {
        let through = source.table.continue_scan(1, 8, &mut displaced, |key, _, _| {
            found.insert(key);
        });
        // Frees a cell and adds another entry.
        source.table.remove(&key(STAYS, turn));
        turn += 1;
        let entry = crate::Entry { value: Value([0; 8]), version: Version(1), slot: STAYS };
        source.table.put_living(&key(STAYS, 30 + turn), entry, None, 0).unwrap();
        if through {
            break;
        }
    }
    found.extend(displaced);
    let all: BTreeSet<Key> = (0..25).map(|number| key(MOVING, number)).collect();
    assert_eq!(found, all);
}

#[test]
fn the_record_of_changes_is_discarded_at_its_limit() {
    let mut source = machine(&[MOVING.0], 1);
    source.take_out(TakeOut::Watch(MOVING));
    let id = TransactionId { client: 1, serial: 1 };
    let none = || (ArrayVec::new(), ArrayVec::new());
    let (conditions, writes) = none();
    let transaction = Transaction { id, slot: MOVING, conditions, writes };
    for _ in 0..=JOURNAL_MAX {
        source.moving.note_outcome(&transaction, Outcome::ConditionFailed(0));
    }
    let watch = source.moving.watch.as_ref().unwrap();
    assert!(watch.is_lost && watch.outcomes.is_empty());
    source.moving.note_outcome(&transaction, Outcome::ConditionFailed(0));
    assert!(source.moving.watch.as_ref().unwrap().outcomes.is_empty());
    assert_eq!(source.take_out(TakeOut::Next), TakenOut::Lost);
}

#[test]
fn a_shard_takes_part_in_one_move_at_a_time() {
    let step = |machine: &mut FlowMachine, number, step| {
        let reply = machine.move_step(MoveEntry { time_ms: 0, number, step });
        let mut copy = self::machine(&[], 9);
        copy.install(&machine.snapshot()).expect("its own snapshot");
        assert_eq!(copy.state_hash(), machine.state_hash());
        reply
    };
    let begin = || Step::Begin { attempt: 1, slot: SlotId(3) };
    let seal = || Step::Seal { slot: MOVING, to: ShardId(2) };
    let done = MoveReply::Done;
    let early = MoveReply::OutOfTurn;
    let mut shard = machine(&[MOVING.0], 1);
    assert_eq!(step(&mut shard, 4, begin()), done);
    assert_eq!(step(&mut shard, 5, seal()), early);
    assert_eq!(step(&mut shard, 3, seal()), early);
    assert_eq!(step(&mut shard, 5, Step::Unseal { slot: MOVING }), early);
    assert!(shard.slots.contains(MOVING), "its slot is served as ever");
    assert_eq!(step(&mut shard, 4, Step::GiveUp { slot: SlotId(3) }), done);
    assert_eq!(step(&mut shard, 5, seal()), done);
    assert_eq!(step(&mut shard, 6, begin()), early);
    assert_eq!(step(&mut shard, 6, Step::GiveUp { slot: SlotId(3) }), early);
    assert_eq!(step(&mut shard, 5, Step::Unseal { slot: MOVING }), done);
    assert_eq!(step(&mut shard, 6, begin()), done);
}

#[test]
fn a_drop_is_not_the_last_one_while_entries_are_left() {
    let mut source = machine(&[MOVING.0, STAYS.0], 1);
    fill(&mut source, MOVING, 0, 5);
    fill(&mut source, STAYS, 0, 5);
    let mut step = |step| {
        let reply = source.move_step(MoveEntry { time_ms: 0, number: 4, step });
        let mut copy = machine(&[], 9);
        copy.install(&source.snapshot()).expect("its own snapshot");
        reply
    };
    let drop = |numbers: core::ops::Range<u16>| {
        let keys = numbers.map(|number| key(MOVING, number)).collect();
        Step::Drop { keys, is_last: true }
    };
    assert_eq!(step(Step::Seal { slot: MOVING, to: ShardId(2) }), MoveReply::Done);
    assert_eq!(step(drop(0..4)), MoveReply::OutOfTurn, "it is still read");
    assert_eq!(step(Step::Close { slot: MOVING }), MoveReply::Done);
    assert_eq!(step(drop(0..4)), MoveReply::More);
    assert_eq!(step(drop(4..5)), MoveReply::Done);
    assert_eq!((source.table.entries_of(MOVING), source.table.entries_of(STAYS)), (0, 5));
}
