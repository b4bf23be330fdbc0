//! A set of byte strings that takes 8 bytes for each, beside its own.

use core::ops::Range;

/// A binary search finds the members, so no choice of them can slow it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct ByteSet {
    bytes: Box<[u8]>,
    /// Sorted by their bytes.
    members: Box<[Range<u32>]>,
}

fn part<'a>(bytes: &'a [u8], member: &Range<u32>) -> &'a [u8] {
    &bytes[member.start as usize..member.end as usize]
}

impl<T: AsRef<[u8]>> FromIterator<T> for ByteSet {
    fn from_iter<I: IntoIterator<Item = T>>(all: I) -> Self {
        let mut bytes = Vec::new();
        let mut members = Vec::new();
        for member in all {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(member.as_ref());
            members.push(start..bytes.len().try_into().expect("files are far smaller"));
        }
        members.sort_unstable_by_key(|member| part(&bytes, member));
        members.dedup_by_key(|member| part(&bytes, member));
        Self { bytes: bytes.into(), members: members.into() }
    }
}

impl ByteSet {
    pub fn contains(&self, wanted: &[u8]) -> bool {
        self.members.binary_search_by_key(&wanted, |member| part(&self.bytes, member)).is_ok()
    }

    /// Returns the members in order.
    pub fn members(&self) -> impl Iterator<Item = &[u8]> {
        self.members.iter().map(|member| part(&self.bytes, member))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.members)
    }
}
