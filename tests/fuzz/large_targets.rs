//! Fuzz target: messages about loads of large values. Also has samples for logs and snapshots.

use crate::engine::Target;
use crate::seal;
use crate::store_targets::{batch, key, machine};
use nearstate_store::flow::move_steps::{LargePiece, LargeTakenOut, TakeOut};
use nearstate_store::large::{
    LargeAnswer, LargeEdit, LargeQuota, LargeRequest, encode_large_batch,
};
use nearstate_store::{Address, FlowMachine, LogIndex, Machine, ShardId, SlotId, Version};

/// Questions and answers of loads.
pub(crate) const LOADS: Target = Target {
    name: "large-loads",
    samples: load_samples,
    is_fresh: false,
    read: read_load,
    seal: seal::nothing,
};

/// A batch that gives the entry of a slot a large value with three runs.
pub(crate) fn batch_with_edit(slot: SlotId) -> Vec<u8> {
    let mut transaction = batch().transactions.swap_remove(usize::from(slot.0) - 1);
    transaction.id.serial += 100;
    transaction.conditions.clear();
    let mut edit = LargeEdit::new();
    edit.begin(key(slot.0), LargeQuota::new(Address::v4([10, 0, 0, 1]), 900, 2000));
    edit.write(10, b"GET / HTTP/1.1").unwrap();
    edit.write(1 << 63, b"state").unwrap();
    edit.clear(13..15).unwrap();
    encode_large_batch(1000, &[(&transaction, &edit)])
}

fn machine_with_value(slot: SlotId) -> FlowMachine {
    let mut machine = machine();
    machine.apply(LogIndex(1), &batch_with_edit(slot));
    machine
}

/// The second piece of the first move of a slot, with the value of [`batch_with_edit`].
pub(crate) fn piece(slot: SlotId) -> Vec<u8> {
    let mut machine = machine_with_value(slot);
    machine.take_out(TakeOut::Watch(slot));
    machine.take_out(TakeOut::Next);
    let LargeTakenOut::Edits(edits) = machine.take_out_large() else { panic!("a value is due") };
    LargePiece::new(1, 1, 1, &edits).encode()
}

fn answer_to(request: &LargeRequest) -> Option<Vec<u8>> {
    let mut answer = LargeAnswer::default();
    machine_with_value(SlotId(2)).load_large(request, &mut answer).then(|| answer.encode())
}

fn load_samples() -> Vec<(&'static str, Vec<u8>)> {
    let request = |number| LargeRequest::new(SlotId(2), key(number), Version(1), &[0..12, 9..!0]);
    vec![
        ("question", request(2).encode(ShardId(1))),
        ("answer", answer_to(&request(2)).unwrap()),
        ("absent", answer_to(&request(3)).unwrap()),
    ]
}

fn read_load(bytes: &[u8]) -> bool {
    let question = LargeRequest::decode(bytes);
    if let Some((shard, request)) = &question {
        assert_eq!(request.encode(*shard), bytes);
        assert!(answer_to(request).is_none_or(|answer| LargeAnswer::decode(answer).is_some()));
    }
    let answer = LargeAnswer::decode(bytes.to_vec());
    for (offset, piece) in answer.iter().flat_map(LargeAnswer::pieces) {
        assert!(offset.checked_add(piece.len() as u64).is_some_and(|end| end > offset));
    }
    question.is_some() || answer.is_some()
}
