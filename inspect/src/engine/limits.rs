//! The limits of the engine, and the record of those that a packet has reached.

use crate::protocols;

#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    /// A rule has tried too many occurrences of its contents, and counts as not matching.
    Steps,
    /// A packet has more matches than are reported.
    Matches,
    /// A flow has no room for another flowbit or flowint.
    Flowbits,
}

const OWN_NAMES: [&str; 3] = ["rule_steps", "packet_matches", "flow_flowbits"];
const COUNT: usize = OWN_NAMES.len() + protocols::LIMIT_NAMES.len();

/// The names of all limits that can hide a match.
pub const LIMIT_NAMES: [&str; COUNT] = {
    let mut names = [""; COUNT];
    let (own, of_parsers) = names.split_at_mut(OWN_NAMES.len());
    own.copy_from_slice(&OWN_NAMES);
    of_parsers.copy_from_slice(&protocols::LIMIT_NAMES);
    names
};

/// A set of limits. Bit `n` is `LIMIT_NAMES[n]`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits(u32);

impl Limits {
    pub(super) fn reach(&mut self, limit: Limit) {
        self.0 |= 1 << limit as u32;
    }

    pub(super) fn add_of_parsers(&mut self, bits: u32) {
        self.0 |= bits << OWN_NAMES.len();
    }

    pub(super) fn names(mut self) -> impl Iterator<Item = &'static str> {
        core::iter::from_fn(move || {
            let name = LIMIT_NAMES.get(self.0.trailing_zeros() as usize)?;
            self.0 &= self.0 - 1;
            Some(*name)
        })
    }
}
