//! Chooses the labels of a customer.
//!
//! **Invariant:** A label has at most one holder. Test:
//! `labels_go_round_and_have_one_holder`.

use nearstate_routing::edge::Label;
use nearstate_store::mutant::AnyMutant;
use std::collections::BTreeSet;

/// The labels that customers may get, with both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct LabelRange {
    pub(crate) first: u32,
    pub(crate) last: u32,
}

impl LabelRange {
    pub const fn holds(self, label: Label) -> bool {
        self.first <= label.get() && label.get() <= self.last
    }

    pub const fn count(self) -> u32 {
        self.last - self.first + 1
    }
}

/// Returns the next two free labels after the one that was given out last.
///
/// Labels go round, because other edges may still send packets with that of a removed customer.
#[doc(hidden)]
pub fn next_labels(
    LabelRange { first, last }: LabelRange,
    last_given: u32,
    held: &BTreeSet<Label>,
) -> Option<[Label; 2]> {
    let next = if (first..last).contains(&last_given) { last_given + 1 } else { first };
    let all = (next..=last).chain(first..next).map(Label::from_bits);
    let is_blind = AnyMutant::GivesLabelTwice.is_present();
    let mut free = all.filter(|label| is_blind || !held.contains(label));
    Some([free.next()?, free.next()?])
}
