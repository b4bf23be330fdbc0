//! A large value as it was when a snapshot began, while later entries change it.
//!
//! **Invariant:** An edit saves only the bytes that it touches, and a removal copies none. Test:
//! `changes_during_a_snapshot_leave_untouched_bytes_in_place`.

use super::runs::{Ring, Runs, Stored, change_spans};
use crate::key::Address;
use crate::large_edit::EditView;
use core::ops::Range;
use std::collections::BTreeMap;

/// The difference between the earlier value and the present one.
#[derive(Debug)]
pub(super) struct Earlier {
    pub(super) holder: Address,
    /// The ranges that no edit has touched. The present value has their bytes.
    untouched: Vec<Range<u64>>,
    /// The earlier bytes of the other ranges, by their offsets.
    saved: BTreeMap<u64, Ring>,
    /// The runs at the removal of the value. They stand for the present value from then on.
    pub(super) removed: Option<Runs>,
}

impl Earlier {
    pub(super) fn new(holder: Address) -> Self {
        let untouched = core::iter::once(0..u64::MAX).collect();
        Self { holder, untouched, saved: BTreeMap::new(), removed: None }
    }

    /// Saves the bytes that an edit is about to change. Those that it clears leave `runs` now.
    pub(super) fn save(&mut self, runs: &mut Runs, edit: &EditView<'_>) {
        for step in edit.steps().filter(|step| !step.range.is_empty()) {
            let Range { start, end } = step.range;
            let first = self.untouched.partition_point(|span| span.end <= start);
            for span in self.untouched[first..].iter().take_while(|span| span.start < end) {
                let range = span.start.max(start)..span.end.min(end);
                if step.bytes.is_some() {
                    let copies = runs.within(range).map(|it| (it.offset, it.parts.concat().into()));
                    self.saved.extend(copies);
                } else {
                    runs.take(range, |offset, ring| drop(self.saved.insert(offset, ring)));
                }
            }
            change_spans(&mut self.untouched, start..end, false);
        }
    }

    /// Returns the earlier bytes in their order. Adjacent pieces belong to one run.
    pub(super) fn pieces<'a>(&'a self, present: Option<&'a Runs>) -> Vec<Stored<'a>> {
        let saved = self.saved.iter();
        let saved = saved.map(|(&offset, ring)| Stored { offset, parts: ring.as_slices().into() });
        let mut pieces: Vec<_> = saved.collect();
        if let Some(runs) = self.removed.as_ref().or(present) {
            pieces.extend(self.untouched.iter().flat_map(|span| runs.within(span.clone())));
        }
        pieces.sort_unstable_by_key(|piece| piece.offset);
        pieces
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;
    use crate::large::area::LargeArea;
    use crate::large::{LargeEdit, LargeQuota};

    #[test]
    fn changes_during_a_snapshot_leave_untouched_bytes_in_place() {
        let key = Key([1; 5]);
        let mut area = LargeArea::default();
        let mut edit = LargeEdit::new();
        let quota = LargeQuota::new(Address::default(), u64::MAX, u64::MAX);
        edit.begin(key, quota);
        edit.write(0, &[1; 9000]).unwrap();
        area.apply(&edit.view().unwrap());
        let mut expected = Vec::new();
        let mut section = Vec::new();
        area.write_value(&key, &mut expected);
        area.begin_copy();
        edit.begin(key, quota);
        edit.clear(0..100).unwrap();
        edit.write(4000, &[2; 10]).unwrap();
        area.apply(&edit.view().unwrap());
        area.remove(&key);
        let saved = area.copy.earlier[&key].saved.values();
        assert_eq!(saved.map(Ring::len).sum::<usize>(), 110);
        while !area.continue_copy(&mut section) {}
        assert_eq!(section, expected);
    }
}
