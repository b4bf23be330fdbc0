//! The records of a cluster: changes in logs, and the messages about them.

use crate::engine::Target;
use crate::seal;
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use nearstate_placement::system::records::{RECORDS_LEVEL, RecordChange, Records};
use nearstate_placement::system::{SystemCommand, SystemMachine};
use nearstate_store::{Epoch, LogIndex, Machine};
use std::sync::Arc;

/// Questions and answers. A question for a change is also its log entry.
pub(crate) const RECORDS: Target =
    Target { name: "records", samples, is_fresh: false, read, seal: seal::nothing };

fn change() -> RecordChange {
    let change = RecordChange::new().expect("a/1", 0).put("a/1", &("text", 0.5));
    change.delete("b").append("log/", &true, 2)
}

/// The machine of a cluster with some records.
pub(crate) fn machine() -> SystemMachine {
    let mut machine = SystemMachine::new(Arc::new(drop));
    machine.apply(LogIndex(1), &SystemCommand::raise_level(RECORDS_LEVEL, Epoch(0)).encode());
    machine.apply(LogIndex(2), &change().delete("a/1").put("b", &1).encode());
    machine
}

fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let mut records = Records::default();
    records.apply(&change()).unwrap();
    let refusal = records.apply(&change()).unwrap_err();
    let follow = RecordQuestion::Settings { newer_than: (2, 3), wait_ms: 1000, records: 4 };
    vec![
        ("change", change().encode()),
        ("question", RecordQuestion::Records { from: 3, wait_ms: 500 }.encode()),
        ("follow", follow.encode()),
        ("records", RecordAnswer::Records(records).encode()),
        ("refusal", RecordAnswer::NotChanged(refusal).encode()),
    ]
}

fn read(bytes: &[u8]) -> bool {
    if RecordChange::is_one(bytes) && SystemMachine::check(bytes).is_ok() {
        let mut machine = machine();
        machine.apply(LogIndex(3), bytes);
        let mut other = SystemMachine::new(Arc::new(drop));
        other.install(&machine.snapshot()).expect("its own snapshot");
        assert_eq!(other.state_hash(), machine.state_hash());
    }
    if let Ok(question) = RecordQuestion::decode(bytes) {
        assert_eq!(RecordQuestion::decode(&question.encode()), Ok(question));
        return true;
    }
    let Ok(answer) = RecordAnswer::decode(bytes) else { return false };
    assert_eq!(RecordAnswer::decode(&answer.encode()), Ok(answer));
    true
}
