//! Finds the entries that a holder of a replica lease must report to its owner as seen.
//!
//! Packets mark and count in the follower's own table, so the work does not grow with the rate of
//! packets. The follower reports a mark that the owner lacks once an eighth of the entry's lifetime
//! has passed since the last reported one.
//!
//! **Invariant:** The owner knows each mark long before it could expire the entry. Test:
//! `a_holder_reports_new_marks_after_an_eighth_of_the_lifetime`.

use super::FlowMachine;
use super::upkeep::{CELLS_AT_ONCE, SoftTerms};
use crate::limits::SEEN_NOTES_MAX;
use crate::table::lifetimes::Life;
use crate::transaction::SeenNote;
use crate::types::Time;

/// One pass of a holder over all cells of its table.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HolderPass {
    /// Marks before this time are from an earlier lease or ownership.
    pub(crate) since: Time,
    /// Whether all marks are reported, because the holder is about to stop.
    pub(crate) is_last: bool,
    /// The counts of one cell in so many are reported; all if this is 0 or 1.
    pub(crate) tally_stride: u32,
    /// Number of passes before this one.
    pub(crate) number: u32,
    pub(crate) next_cell: u32,
    /// The latest mark that the passes have found.
    pub(crate) latest_mark: Time,
    /// Number of cells with counts that this pass has found.
    pub(crate) tallies: u32,
}

impl FlowMachine {
    /// Continues a pass by a limited number of cells and notes. Returns whether it is complete.
    pub(crate) fn collect_holder_notes(
        &self,
        now: Time,
        pass: &mut HolderPass,
        notes: &mut Vec<SeenNote>,
    ) -> bool {
        let cells = self.table.cells();
        let end = cells.min(pass.next_cell.saturating_add(CELLS_AT_ONCE));
        while notes.len() < SEEN_NOTES_MAX {
            pass.next_cell = self.table.first_marked(pass.next_cell, end);
            if pass.next_cell == end {
                break;
            }
            notes.extend(self.holder_note(now, pass));
            pass.next_cell += 1;
        }
        pass.next_cell == cells
    }

    fn holder_note(&self, now: Time, pass: &mut HolderPass) -> Option<SeenNote> {
        let cell = pass.next_cell;
        let marks = self.table.marks()?;
        let mark = marks.get(cell)?;
        let reported = marks.reported(cell);
        pass.latest_mark = pass.latest_mark.max(mark);
        let has_tally = !marks.tally(cell).is_zero();
        if !has_tally && mark <= reported.max(pass.since) {
            return None;
        }
        pass.tallies += u32::from(has_tally);
        let is_due = |life: Life, _| {
            // The first mark is due at once, because the owner's last one may be old.
            let due = reported.plus_ms(SoftTerms::default().worth_ms(life.ttl_ms()));
            mark > reported && (pass.is_last || reported == Time(0) || now >= due)
        };
        let has_turn = cell.wrapping_add(pass.number).is_multiple_of(pass.tally_stride.max(1));
        let (key, mark, tally) = self.table.take_marked(cell, is_due, pass.is_last || has_turn)?;
        marks.set_reported(cell, mark);
        let age_ms = u32::try_from(now.since_ns(mark) / 1_000_000).unwrap_or(u32::MAX);
        Some(SeenNote { key, age_ms, tally })
    }
}
