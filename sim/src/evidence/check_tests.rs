//! Runs all checks on a small correct history, and on the same history with one corruption.

use super::check;
use super::history::History;
use super::record::{Action, KeyNumber, OpId, ReadRecord, Record, SHARDS, Seen, Way};
use nearstate_store::{LogIndex, NodeId, Outcome, ShardId, Term, Time, Version};
use std::collections::BTreeSet;

const KEY: KeyNumber = KeyNumber(4);
const A: OpId = OpId::new(1, 1);
const B: OpId = OpId::new(2, 1);
const C: OpId = OpId::new(3, 1);
/// Requested, but never answered.
const D: OpId = OpId::new(4, 1);
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

type Records = Vec<(NodeId, Record)>;

fn committed(index: u64) -> Outcome {
    Outcome::Committed(LogIndex(index))
}

/// Returns the records of an operation with this outcome in the log. It was requested at `at`,
/// received one and two later, applied three later, and answered five later.
fn operation(
    op: OpId,
    action: Action,
    at: u64,
    term: u64,
    index: u64,
    outcome: Outcome,
) -> Records {
    let (first, second) = if term == 1 { (NODES[0], NODES[2]) } else { (NODES[1], NODES[0]) };
    let payload = index * 1000;
    let shard = KEY.shard();
    let key = KEY;
    let mut records = vec![
        (NODES[1], Record::Invoked { at: Time(at), op, key, action }),
        (first, Record::Received { at: Time(at + 1), payload }),
        (second, Record::Received { at: Time(at + 2), payload }),
        (NODES[1], Record::Answered { at: Time(at + 5), op, outcome: Some(outcome) }),
    ];
    for (node, delay) in [(first, 3), (second, 8), (NODES[2], 9)].iter().take(3) {
        let at = Time(at + delay);
        let index = LogIndex(index);
        let term = Term(term);
        records.push((*node, Record::Applied { at, shard, index, term, payload }));
        records.push((*node, Record::Decided { op, outcome }));
    }
    records
}

fn read(node: NodeId, from: u64, to: u64, way: Way, seen: Seen, term: u64) -> (NodeId, Record) {
    let from = Time(from);
    let to = Time(to);
    let term = Term(term);
    (node, Record::Read(ReadRecord { from, to, key: KEY, shard: KEY.shard(), way, seen, term }))
}

/// Returns a correct history. Node 1 owns the shard in term 1, node 2 in term 2. A puts a value, B
/// swaps it, and C fails to create one.
fn records() -> Records {
    let shard = KEY.shard();
    let swap = Action::Swap(A, Version(1));
    let mut records = vec![
        (NODES[0], Record::Owner { at: Time(1), shard, term: Term(1) }),
        (NODES[1], Record::Owner { at: Time(45), shard, term: Term(2) }),
        (NODES[2], Record::Leader { at: Time(46), shard, term: Term(2), leader: NODES[1] }),
        (NODES[1], Record::Invoked { at: Time(90), op: D, key: KEY, action: Action::Delete }),
        read(NODES[2], 2, 3, Way::Tcp, Seen::Nothing, 0),
        read(NODES[1], 20, 21, Way::Mapped, Seen::Entry(A, Version(1)), 1),
        read(NODES[1], 70, 71, Way::Local, Seen::Entry(B, Version(2)), 2),
    ];
    // The former owner received the same payload too late.
    records.push((NODES[0], Record::Received { at: Time(48), payload: 4000 }));
    for node in NODES {
        records.push((NodeId(0), Record::Promoted { at: Time(0), node }));
    }
    records.extend(operation(A, Action::Put, 10, 1, 1, committed(1)));
    records.extend(operation(B, swap, 30, 1, 2, committed(2)));
    records.extend(operation(C, Action::Create, 50, 2, 4, Outcome::ConditionFailed(0)));
    for node in NODES {
        records.push((node, Record::Final { key: KEY, op: B, version: Version(2) }));
        records.push((node, Record::FinalEnd { shard, applied: LogIndex(4), entries: 1 }));
        // The other shard is empty.
        let shard = KeyNumber(KEY.0 + 1).shard();
        records.push((node, Record::FinalEnd { shard, applied: LogIndex(0), entries: 0 }));
    }
    records
}

/// Returns the violated properties.
fn broken(records: &Records) -> BTreeSet<&'static str> {
    let mut history = History::default();
    for node in (0..4).map(NodeId) {
        let records: Vec<Record> =
            records.iter().filter(|(of, _)| *of == node).map(|(_, record)| *record).collect();
        history.add(node, &records);
    }
    let voters = (1..=SHARDS).map(|shard| (ShardId(shard), NODES.to_vec())).collect();
    check(&history, &voters).into_iter().map(|violation| violation.property).collect()
}

/// Changes all records for which a function returns a new one.
fn change(records: &mut Records, of: impl Fn(NodeId, Record) -> Option<Record>) {
    let mut changed = 0;
    for (node, record) in records {
        if let Some(new) = of(*node, *record) {
            (*record, changed) = (new, changed + 1);
        }
    }
    assert!(changed > 0, "some record was changed");
}

fn change_read(records: &mut Records, begins: u64, corrupt: impl Fn(ReadRecord) -> ReadRecord) {
    change(records, |_, record| match record {
        Record::Read(read) if read.from == Time(begins) => Some(Record::Read(corrupt(read))),
        _ => None,
    });
}

fn change_received(records: &mut Records, index: u64, of: NodeId, at: u64) {
    change(records, |node, record| match record {
        Record::Received { payload, .. } if node == of && payload == index * 1000 => {
            Some(Record::Received { at: Time(at), payload })
        }
        _ => None,
    });
}

#[test]
fn a_correct_history_breaks_no_property() {
    assert_eq!(broken(&records()), BTreeSet::new());
}

type Corruption = fn(&mut Records);

/// Description, expected violations, and the function that corrupts the history.
const CORRUPTIONS: &[(&str, &[&str], Corruption)] = &[
    ("an old read", &["C1", "C5"], |records| {
        change_read(records, 70, |read| ReadRecord { seen: Seen::Entry(A, Version(1)), ..read });
    }),
    ("an old read of an absent entry", &["C1", "C5"], |records| {
        change_read(records, 70, |read| ReadRecord { seen: Seen::Nothing, ..read });
    }),
    ("a read of a value that was not requested yet", &["C1", "C3", "C5"], |records| {
        change_read(records, 20, |read| ReadRecord { seen: Seen::Entry(B, Version(2)), ..read });
    }),
    ("an answer that differs from the log", &["C1", "C2"], |records| {
        change(records, |_, record| match record {
            Record::Answered { at, op: C, .. } => {
                Some(Record::Answered { at, op: C, outcome: Some(committed(4)) })
            }
            _ => None,
        });
    }),
    ("a retry that takes effect again", &["C2"], |records| {
        let shard = KEY.shard();
        let term = Term(2);
        let payload = 7000;
        let at = Time(60);
        let index = LogIndex(5);
        records.push((NODES[1], Record::Applied { at, shard, index, term, payload }));
        records.push((NODES[1], Record::Decided { op: A, outcome: committed(5) }));
    }),
    ("an outcome that contradicts the order of the log", &["C1", "C2"], |records| {
        change(records, |_, record| match record {
            Record::Decided { op: C, .. } => Some(Record::Decided { op: C, outcome: committed(4) }),
            Record::Answered { at, op: C, .. } => {
                Some(Record::Answered { at, op: C, outcome: Some(committed(4)) })
            }
            _ => None,
        });
    }),
    ("an operation that was never requested", &["C2"], |records| {
        change(records, |_, record| match record {
            Record::Invoked { at, op: C, key, action } => {
                Some(Record::Invoked { at, op: OpId::new(9, 9), key, action })
            }
            _ => None,
        });
    }),
    ("an answer before a quorum had it", &["C3"], |records| {
        change_received(records, 2, NODES[2], 36);
    }),
    ("a quorum with a node that has no vote yet", &["C3"], |records| {
        change(records, |_, record| match record {
            Record::Promoted { node, .. } if node == NODES[2] => {
                Some(Record::Promoted { at: Time(40), node })
            }
            _ => None,
        });
    }),
    ("a read before the entry was applied", &["C3"], |records| {
        change_read(records, 20, |read| ReadRecord { from: Time(11), to: Time(12), ..read });
    }),
    ("an answer that is in no log", &["C4"], |records| {
        let outcome = Some(Outcome::ConditionFailed(0));
        records.push((NODES[1], Record::Answered { at: Time(95), op: D, outcome }));
    }),
    ("a voter that has lost an entry", &["C4"], |records| {
        records
            .retain(|(node, record)| !matches!(record, Record::Final { .. }) || *node != NODES[2]);
    }),
    ("a voter with an entry that was never written", &["C4"], |records| {
        change(records, |node, record| match record {
            Record::FinalEnd { shard, applied, entries: 1 } if node == NODES[0] => {
                Some(Record::FinalEnd { shard, applied, entries: 2 })
            }
            _ => None,
        });
    }),
    ("a voter that is behind", &["C4"], |records| {
        change(records, |node, record| match record {
            Record::FinalEnd { shard, entries: 1, .. } if node == NODES[0] => {
                Some(Record::FinalEnd { shard, applied: LogIndex(3), entries: 1 })
            }
            _ => None,
        });
    }),
    ("two owners of one term", &["C6"], |records| {
        let owner = Record::Owner { at: Time(47), shard: KEY.shard(), term: Term(2) };
        records.push((NODES[2], owner));
    }),
    ("an owner with a term that does not rise", &["C6"], |records| {
        let owner = Record::Owner { at: Time(47), shard: KEY.shard(), term: Term(1) };
        records.push((NODES[0], owner));
    }),
    ("an entry that its term's owner did not write", &["C6"], |records| {
        records.retain(|(node, record)| {
            !matches!(record, Record::Received { payload: 4000, .. }) || *node != NODES[1]
        });
        records.push((NODES[2], Record::Received { at: Time(51), payload: 4000 }));
    }),
    ("an entry that was applied before its owner had it", &["C3", "C6"], |records| {
        change_received(records, 4, NODES[1], 54);
    }),
    ("a term that falls in the log", &["C6"], |records| {
        change(records, |_, record| match record {
            Record::Applied { at, shard, index: LogIndex(1), payload, .. } => {
                let index = LogIndex(1);
                let term = Term(2);
                Some(Record::Applied { at, shard, index, term, payload })
            }
            _ => None,
        });
    }),
    ("a read in place at a node that is not the owner", &["C6"], |records| {
        change_read(records, 70, |read| ReadRecord { term: Term(1), ..read });
    }),
    ("a value that was never written", &["C7"], |records| {
        change_read(records, 20, |read| ReadRecord { seen: Seen::Nonsense, ..read });
    }),
    ("a value with the version of another one", &["C7"], |records| {
        change_read(records, 20, |read| ReadRecord { seen: Seen::Entry(A, Version(2)), ..read });
    }),
];

#[test]
fn each_corruption_is_found_by_the_expected_checks() {
    for (what, expected, corrupt) in CORRUPTIONS {
        let mut records = records();
        corrupt(&mut records);
        let broken = broken(&records);
        let expected: BTreeSet<&str> = expected.iter().copied().collect();
        assert!(expected.is_subset(&broken), "{what}: {broken:?}, not {expected:?}");
        assert!(broken.len() <= expected.len() + 1, "{what}: {broken:?}, only {expected:?}");
    }
}
