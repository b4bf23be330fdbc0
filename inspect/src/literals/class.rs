//! Sorts patterns into classes by their length.
//!
//! The filters and the hash see only as many bytes as the shortest pattern of a class has. Without
//! classes, one short pattern would blind them for all others.

/// The shortest length in each class: three short classes, and eight long ones.
const LENGTHS: [u8; Class::COUNT] = [1, 2, 3, 4, 5, 6, 8, 11, 14, 18, 24];

/// A range of lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class(u8);

impl Class {
    pub(super) const COUNT: usize = 11;
    pub(super) const FIRST_SHORT: Self = Self(0);
    pub(super) const FIRST_LONG: Self = Self(3);

    /// Returns the class of a pattern, unless the pattern is empty.
    pub(super) fn of(pattern: &[u8]) -> Option<Self> {
        let index = LENGTHS.iter().rposition(|&length| usize::from(length) <= pattern.len())?;
        Some(Self(index as u8))
    }

    /// Returns the class that comes `steps` later.
    #[inline]
    pub(super) const fn plus(self, steps: u8) -> Self {
        Self(self.0.wrapping_add(steps))
    }

    #[inline]
    pub(super) const fn index(self) -> usize {
        self.0 as usize
    }

    /// Returns the length of the shortest possible pattern.
    pub(super) const fn bytes_min(self) -> usize {
        LENGTHS[self.index()] as usize
    }
}
