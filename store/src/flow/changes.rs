//! Tells which existing entries a log entry may alter, without applying it.
//!
//! A *change* is a log entry that may alter what a reader has found. Owner and followers must agree
//! on that, for reads at followers ([`crate::table::following`]). Notes of seen entries are no
//! change, and neither are writes that can only add a key.

use super::move_steps::{self, MoveEntry, Step};
use super::moves::large::LargePiece;
use crate::batch::{BatchReader, is_batch};
use crate::key::Key;
use crate::mutant::AnyMutant;
use crate::payload::PayloadError;
use crate::transaction::{Condition, Fill, Transaction, Write};

/// The entry may alter keys that it does not name, or which slots the shard holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AnyKey;

/// Passes each key that a flow shard's log entry may alter to `each`.
pub(crate) fn changed_keys(payload: &[u8], each: impl FnMut(&Key)) -> Result<(), AnyKey> {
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
    changed_keys(payload, |_| has_key = true).is_err() || has_key
}

fn keys_of_batch(payload: &[u8], mut each: impl FnMut(&Key)) -> Result<(), PayloadError> {
    let mut reader = BatchReader::new(payload)?;
    if reader.left() == 0 {
        return Ok(());
    }
    while reader.read_note()?.is_some() {}
    let mut transaction = Transaction::default();
    while reader.read_into(&mut transaction)? {
        let may_exist = |key: &&Key| !transaction.conditions.contains(&Condition::Absent(**key));
        transaction.writes.iter().filter_map(written_key).filter(may_exist).for_each(&mut each);
    }
    Ok(())
}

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
    use crate::transaction::{Batch, SeenNote};
    use crate::types::SlotId;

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
