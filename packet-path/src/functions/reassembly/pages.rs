//! A pipe's cache of bytes of large values. It has a fixed size, and forgets the oldest pages.

use core::ops::Range;
use nearstate_store::splitmix::mix;

pub(super) const PAGE_BYTES: usize = 1024;
/// 32 MiB. The kernel allocates them on first use.
const PAGES: usize = 1 << 15;
/// A page is in one of so many places.
const WAYS: usize = 8;
const WORDS: usize = PAGE_BYTES / 64;

/// Names the cached copy of one large value. It is never 0, and never used again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CopyId(pub(super) u64);

/// The part of a range that lies in one page.
struct Part {
    page: u64,
    bytes: Range<usize>,
}

fn parts(range: Range<u64>) -> impl Iterator<Item = Part> {
    const SIZE: u64 = PAGE_BYTES as u64;
    let pages = if range.is_empty() { 0..0 } else { range.start / SIZE..range.end.div_ceil(SIZE) };
    pages.map(move |page| {
        let inside = |offset: u64| offset.saturating_sub(page * SIZE).min(SIZE) as usize;
        Part { page, bytes: inside(range.start)..inside(range.end) }
    })
}

/// Returns the index and the bits of each word that has bits for these bytes.
fn masks(bytes: Range<usize>) -> impl Iterator<Item = (usize, u64)> {
    (bytes.start / 64..bytes.end.div_ceil(64)).map(move |word| {
        let from = bytes.start.saturating_sub(word * 64);
        let to = (bytes.end - word * 64).min(64);
        (word, u64::MAX << from & u64::MAX >> (64 - to))
    })
}

/// See the module documentation.
pub(super) struct Pages {
    /// For each place: the copy and the number of its page.
    names: Box<[[u64; 2]]>,
    used_at: Box<[u64]>,
    /// For each place: a bit for each byte that it has.
    present: Box<[[u64; WORDS]]>,
    bytes: Box<[u8]>,
    clock: u64,
}

impl Pages {
    pub(super) fn new() -> Self {
        Self {
            names: vec![[0; 2]; PAGES].into(),
            used_at: vec![0; PAGES].into(),
            present: vec![[0; WORDS]; PAGES].into(),
            bytes: vec![0; PAGES * PAGE_BYTES].into(),
            clock: 0,
        }
    }

    /// The pages of one stream get sets in a row, so that they do not displace each other.
    const fn ways(copy: CopyId, page: u64) -> Range<usize> {
        let set = mix(copy.0 ^ page >> 32 << 32).wrapping_add(page) as usize % (PAGES / WAYS);
        set * WAYS..(set + 1) * WAYS
    }

    fn find(&mut self, copy: CopyId, page: u64) -> Option<usize> {
        let ways = Self::ways(copy, page);
        let place = ways.start + self.names[ways].iter().position(|it| *it == [copy.0, page])?;
        self.clock += 1;
        self.used_at[place] = self.clock;
        Some(place)
    }

    fn displace(&mut self, copy: CopyId, page: u64) -> usize {
        let place = Self::ways(copy, page).min_by_key(|place| self.used_at[*place]).unwrap_or(0);
        self.clock += 1;
        (self.names[place], self.used_at[place]) = ([copy.0, page], self.clock);
        self.present[place] = [0; WORDS];
        place
    }

    pub(super) fn write(&mut self, copy: CopyId, at: u64, mut new: &[u8]) {
        for Part { page, bytes } in parts(at..at.saturating_add(new.len() as u64)) {
            let place = self.find(copy, page).unwrap_or_else(|| self.displace(copy, page));
            let (now, later) = new.split_at(bytes.len());
            self.bytes[place * PAGE_BYTES..][bytes.clone()].copy_from_slice(now);
            masks(bytes).for_each(|(word, mask)| self.present[place][word] |= mask);
            new = later;
        }
    }

    /// Passes the bytes of a range to `take`, in pieces.
    ///
    /// # Errors
    /// Returns the rest of the range, from the first piece that the cache lacks.
    pub(super) fn read(
        &mut self,
        copy: CopyId,
        range: Range<u64>,
        mut take: impl FnMut(&[u8]),
    ) -> Result<(), Range<u64>> {
        let mut at = range.start;
        for Part { page, bytes } in parts(range.clone()) {
            let place = self.find(copy, page).ok_or(at..range.end)?;
            let present = &self.present[place];
            if !masks(bytes.clone()).all(|(word, mask)| present[word] & mask == mask) {
                return Err(at..range.end);
            }
            at += bytes.len() as u64;
            take(&self.bytes[place * PAGE_BYTES..][bytes]);
        }
        Ok(())
    }

    /// Copies the bytes from an offset into a buffer.
    ///
    /// # Errors
    /// As [`Pages::read`].
    pub(super) fn copy(
        &mut self,
        copy: CopyId,
        at: u64,
        into: &mut [u8],
    ) -> Result<(), Range<u64>> {
        let mut filled = 0;
        self.read(copy, at..at + into.len() as u64, |piece| {
            into[filled..][..piece.len()].copy_from_slice(piece);
            filled += piece.len();
        })
    }
}
