//! Tells which existing entries a log entry may alter, without applying it.
//!
//! A *change* is a log entry that may alter what a reader has found. Owner and followers must agree
//! on that, for reads at followers ([`crate::table::following`]). Notes of seen entries are no
//! change, and neither are writes that can only add a key.

use super::move_steps::{self, MoveEntry, Step};
use super::moves::large::LargePiece;
use crate::batch::{BatchReader, Parts, is_batch};
use crate::key::Key;
use crate::mutant::AnyMutant;
use crate::payload::PayloadError;
use crate::transaction::{CONDITIONS_MAX, Condition, Fill, TransactionId, Write};
use crate::types::SlotId;
use arrayvec::ArrayVec;
use core::ops::ControlFlow;

/// The entry may alter keys that it does not name, or which slots the shard holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AnyKey;

/// Passes each key that a flow shard's log entry may alter to `each`.
pub(crate) fn changed_keys(payload: &[u8], mut each: impl FnMut(&Key)) -> Result<(), AnyKey> {
    visit_keys(payload, |key| {
        each(key);
        ControlFlow::Continue(())
    })
}

fn visit_keys(payload: &[u8], each: impl FnMut(&Key) -> ControlFlow<()>) -> Result<(), AnyKey> {
    if is_batch(payload) {
        return keys_of_batch(payload, each).map_err(|_| AnyKey);
    }
    // Pieces and drops touch only slots that the shard does not hold.
    let is_unseen = |entry: MoveEntry| {
        matches!(entry.step, Step::Piece { .. } | Step::Drop { .. })
            || AnyMutant::MovesNotGated.is_present()
    };
    let is_unseen = LargePiece::is_one(payload)
        || super::tenants::terms::is_terms(payload)
        || move_steps::is_move(payload) && MoveEntry::decode(payload).is_ok_and(is_unseen);
    if is_unseen { Ok(()) } else { Err(AnyKey) }
}

/// Returns whether a flow shard's log entry is a change.
pub(crate) fn is_change(payload: &[u8]) -> bool {
    let mut has_key = false;
    let until_first = |_: &Key| {
        has_key = true;
        ControlFlow::Break(())
    };
    visit_keys(payload, until_first).is_err() || has_key
}

/// Passes the written keys that may exist to `each`.
struct ExistingKeys<F> {
    /// The keys that the present transaction requires to be absent.
    absent: ArrayVec<Key, CONDITIONS_MAX>,
    each: F,
    is_done: bool,
}

impl<F: FnMut(&Key) -> ControlFlow<()>> Parts for ExistingKeys<F> {
    #[inline(always)]
    fn begin(&mut self, _: TransactionId, _: SlotId) {
        self.absent.clear();
    }

    #[inline(always)]
    fn condition(&mut self, condition: Condition) {
        if let Condition::Absent(key) = condition {
            self.absent.push(key);
        }
    }

    #[inline(always)]
    fn write(&mut self, write: Write) {
        if let Some(key) = written_key(&write).filter(|key| !self.absent.contains(key)) {
            self.is_done |= (self.each)(key).is_break();
        }
    }
}

fn keys_of_batch(
    payload: &[u8],
    each: impl FnMut(&Key) -> ControlFlow<()>,
) -> Result<(), PayloadError> {
    let mut reader = BatchReader::new(payload)?;
    if reader.left() == 0 {
        return Ok(());
    }
    while reader.read_note()?.is_some() {}
    let mut keys = ExistingKeys { absent: ArrayVec::new(), each, is_done: false };
    while !keys.is_done && reader.read_with_edit(&mut keys, &mut |_| {})? {}
    Ok(())
}

#[inline(always)]
const fn written_key(write: &Write) -> Option<&Key> {
    match write {
        // The port in this key was free, so no entry has the key (P5).
        Write::Put { fill: Fill { key_at: Some(_), .. }, .. } => None,
        Write::Put { key, .. } | Write::Add { key, .. } => Some(key),
        Write::Delete(key) | Write::Touch(key) => Some(key),
        Write::Take(_) | Write::Return { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::encode_batch;
    use crate::key::Value;
    use crate::tally::Tally;
    use crate::transaction::{Batch, SeenNote, Transaction};

    const KEYS: [Key; 3] = [Key([1; 5]), Key([2; 5]), Key([3; 5])];

    fn keys(conditions: &[Condition], writes: &[Write]) -> Vec<Key> {
        let transaction = Transaction {
            conditions: conditions.iter().copied().collect(),
            writes: writes.iter().copied().collect(),
            ..Transaction::default()
        };
        let seen = vec![SeenNote { key: KEYS[2], age_ms: 0, tally: Tally::new(1, 60) }];
        let payload = encode_batch(&Batch { time_ms: 1, transactions: vec![transaction], seen });
        let mut keys = Vec::new();
        changed_keys(&payload, |key| keys.push(*key)).unwrap();
        assert_eq!(is_change(&payload), !keys.is_empty());
        keys
    }

    #[test]
    fn only_writes_to_keys_that_may_exist_are_changes() {
        let [one, two, _] = KEYS;
        let put = |key| Write::put(key, Value::ZERO);
        let fill = Fill { key_at: Some(16), value_at: None };
        let filled = Write::Put { key: two, value: Value::ZERO, fill, ttl_s: 1 };
        assert_eq!(keys(&[Condition::Absent(one)], &[put(one), filled]), []);
        assert_eq!(keys(&[Condition::Absent(one)], &[put(one), put(two)]), [two]);
        assert_eq!(keys(&[Condition::Present(one)], &[Write::Touch(one)]), [one]);
        let add = Write::Add { key: two, at: 0, amount: 1 };
        assert_eq!(keys(&[], &[Write::Delete(one), add]), [one, two]);
    }

    #[test]
    fn an_insert_does_not_hide_the_change_of_a_later_transaction() {
        let change = Transaction {
            writes: [Write::put(KEYS[0], Value::ZERO)].into_iter().collect(),
            ..Transaction::default()
        };
        let conditions = [Condition::Absent(KEYS[0])].into_iter().collect();
        let transactions = vec![Transaction { conditions, ..change.clone() }, change];
        assert!(is_change(&encode_batch(&Batch { time_ms: 1, transactions, seen: Vec::new() })));
    }

    #[test]
    fn steps_that_open_or_close_a_slot_and_unknown_entries_may_alter_any_key() {
        let of = |step| changed_keys(&MoveEntry::new(1, step).encode(), |_| unreachable!());
        let slot = SlotId(3);
        for step in [Step::Close { slot }, Step::GiveUp { slot }, Step::Adopt { attempt: 1 }] {
            assert_eq!(of(step), Err(AnyKey));
        }
        assert_eq!(of(Step::Drop { keys: KEYS.to_vec(), is_last: true }), Ok(()));
        assert!(is_change(&[0xfe; 40]));
    }
}
