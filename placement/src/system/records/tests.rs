//! Tests of records, and of their place in the system shard.

use super::*;
use crate::system::{SystemCommand, SystemMachine};
use nearstate_store::{Epoch, LogIndex, Machine, Reply};
use std::sync::{Arc, Mutex};

fn put(key: &str, value: u32) -> RecordChange {
    RecordChange::new().put(key, &value)
}

#[test]
fn a_refused_change_writes_nothing() {
    let mut records = Records::default();
    assert_eq!(records.apply(&put("a", 1).expect("a", 0)), Ok(1));
    let before = records.clone();
    let many = (0..WRITES_MAX).fold(put("b", 2), |change, key| change.put(key.to_string(), &0));
    for (change, refusal) in [
        (put("b", 2).expect("a", 0), RecordRefusal::Changed("a".into())),
        (put("b", 2).expect("a", 1).expect("c", 1), RecordRefusal::Changed("c".into())),
        (put("b", 2).put("c", &"x".repeat(VALUE_BYTES_MAX)), RecordRefusal::TooLarge),
        (put(&"k".repeat(KEY_BYTES_MAX + 1), 2), RecordRefusal::TooLarge),
        (many, RecordRefusal::TooManyWrites),
    ] {
        assert_eq!(records.apply(&change), Err(refusal));
        assert_eq!(records, before);
    }
    assert_eq!(records.apply(&put("b", 2).delete("a").expect("a", 1)), Ok(2));
    assert_eq!((records.get::<u32>("a"), records.get("b")), (None, Some(2)));
}

#[test]
fn a_list_keeps_its_newest_records_in_order_and_leaves_others_alone() {
    let mut records = Records::default();
    records.apply(&put("log", 0).put("log0", &0).put("a/", &0)).unwrap();
    for value in 1..=12 {
        records.apply(&RecordChange::new().append("log/", &value, 5)).unwrap();
    }
    let kept: Vec<u32> = records.under("log/").map(|(_, value)| value).collect();
    assert_eq!(kept, [8, 9, 10, 11, 12]);
    assert_eq!(records.under::<u32>("").count(), 8);
    assert_eq!(records.under::<String>("").count(), 0, "the values have another type");
}

#[test]
fn the_number_of_records_is_limited() {
    let mut records = Records::default();
    for batch in 0..RECORDS_MAX / WRITES_MAX {
        let keys = (0..WRITES_MAX).map(|key| format!("{batch}/{key}"));
        records.apply(&keys.fold(RecordChange::new(), |all, key| all.put(key, &0))).unwrap();
    }
    assert_eq!(records.apply(&put("a", 1)), Err(RecordRefusal::Full));
}

#[test]
fn full_records_can_be_read_again() {
    let mut records = Records { revision: COUNTED_MAX - 1000, ..Records::default() };
    let value = "x".repeat(VALUE_BYTES_MAX / 4);
    let change = |number| RecordChange::new().put(format!("\"\n{number}"), &value);
    let refusal = (0..).find_map(|number| records.apply(&change(number)).err());
    assert_eq!(refusal, Some(RecordRefusal::Full));
    assert_eq!(Records::decode(&records.encode()).as_ref(), Ok(&records));
}

#[test]
fn the_system_shard_has_records_from_level_2_and_keeps_them_in_snapshots() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let machine = || {
        let seen = seen.clone();
        let note = move |records: Arc<Records>| seen.lock().unwrap().push(records.revision());
        SystemMachine::new(Arc::new(drop)).with_records(Arc::new(note))
    };
    let send = |machine: &mut SystemMachine| {
        let payload = RecordChange::new().put("share", &0.1).encode();
        SystemMachine::check(&payload).unwrap();
        let Reply::System(bytes) = machine.apply(LogIndex(1), &payload) else { panic!() };
        RecordChange::decode_reply(&bytes).unwrap()
    };
    let mut first = machine();
    assert_eq!(send(&mut first), Err(RecordRefusal::LevelTooLow));
    first.apply(LogIndex(1), &SystemCommand::raise_level(RECORDS_LEVEL, Epoch(0)).encode());
    let (without, hash) = (first.snapshot(), first.state_hash());
    assert_eq!(without[4], 4, "a cluster without records keeps the earlier format");
    assert_eq!(send(&mut first), Ok(1));
    assert_ne!(first.state_hash(), hash);

    let mut second = machine();
    second.install(&first.snapshot()).unwrap();
    assert_eq!(second.state_hash(), first.state_hash());
    assert_eq!(SystemMachine::read_records(&first.snapshot()).unwrap().get("share"), Some(0.1));
    second.install(&without).unwrap();
    assert_eq!(second.state_hash(), hash);
    assert_eq!(*seen.lock().unwrap(), [1, 1, 0]);
}

#[test]
fn a_second_copy_of_a_repeatable_change_appends_nothing() {
    let entry = |change: RecordChange| change.append("log/", &0, 9);
    for (change, is_repeatable) in [
        (put("a", 2), true),
        (entry(put("a", 2)), false),
        (entry(put("b", 2).expect("a", 1)), false),
        (entry(put("b", 2).expect("b", 0)), true),
        (entry(RecordChange::new().expect("a", 1).delete("a")), true),
        (entry(RecordChange::new().expect("b", 0).delete("b")), false),
    ] {
        let mut records = Records::default();
        records.apply(&put("a", 1)).unwrap();
        records.apply(&change).unwrap();
        let _ = records.apply(&change);
        assert_eq!(change.is_repeatable(), is_repeatable, "{change:?}");
        assert_eq!(records.under::<u32>("log/").count() < 2, is_repeatable, "{change:?}");
    }
}
