//! The names of counters and drop reasons, with their meanings.

use crate::verdict::DropReason;

/// The name of a counter or a drop reason, and its meaning for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Term {
    /// The stable name, in kebab-case.
    pub name: &'static str,
    /// The meaning, in one sentence.
    pub meaning: &'static str,
}

impl Term {
    /// Creates a term.
    #[must_use]
    pub const fn new(name: &'static str, meaning: &'static str) -> Self {
        Self { name, meaning }
    }

    /// Describes a fixed drop reason.
    pub(crate) const fn of_reason(reason: DropReason) -> Self {
        Self::new(reason.name(), reason.meaning())
    }
}
