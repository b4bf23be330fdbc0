//! Records which members have full disks, from their answers to the leader.
//!
//! If most followers have full disks, a leader with room would accept writes that never commit, and
//! clients would get no answer. The leader sends refused entries again until the member accepts
//! them, so later answers correct this record.

use crate::host::lock::lock;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// The members with full disks. Clones share one set.
#[derive(Clone, Debug, Default)]
pub(super) struct FullMembers(Arc<Mutex<BTreeSet<u64>>>);

impl FullMembers {
    /// Records whether a member's disk is full.
    pub(super) fn note(&self, member: u64, is_full: bool) {
        let mut full = lock(&self.0);
        if is_full {
            full.insert(member);
        } else {
            full.remove(&member);
        }
    }

    /// Returns whether no member has a full disk, which is the normal case.
    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// Returns whether the voters with room are too few for a majority.
    pub(super) fn prevent_majority(&self, voters: impl Iterator<Item = u64>) -> bool {
        let full = lock(&self.0);
        let mut all = 0;
        let mut without = 0;
        for voter in voters {
            all += 1;
            without += usize::from(full.contains(&voter));
        }
        all - without <= all / 2
    }
}

#[test]
fn writes_are_refused_when_members_with_room_are_no_majority() {
    let full = FullMembers::default();
    let held_up = |voters: core::ops::RangeInclusive<u64>| full.prevent_majority(voters);
    assert!(full.is_empty() && !held_up(1..=3));
    full.note(2, true);
    assert!(!full.is_empty() && !held_up(1..=3) && held_up(1..=2));
    full.note(3, true);
    assert!(held_up(1..=3) && !held_up(1..=5));
    full.note(2, false);
    assert!(!held_up(1..=3));
}
