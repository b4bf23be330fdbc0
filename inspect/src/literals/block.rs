//! The piece of a haystack that the filters work on, and their marks.
//!
//! Both have a fixed size and live on the stack. So the filters can read beyond both ends of a
//! haystack, and a position of one byte needs no check of bounds.

/// Most bytes of a block.
pub(super) const BLOCK_BYTES: usize = 256;
/// The bytes before a block that stay readable.
pub(super) const HISTORY_BYTES: usize = 32;
/// Setting these bits makes both cases of a letter equal. Other bytes join too, as filters allow.
pub(super) const FOLD: u64 = u64::from_le_bytes([0x20; 8]);

/// A piece of a haystack.
pub(super) struct Block<'a> {
    /// The haystack up to the end of the block.
    head: &'a [u8],
    start: usize,
    /// The history and the block. Missing bytes are arbitrary.
    pub(super) bytes: [u8; HISTORY_BYTES + BLOCK_BYTES],
}

impl<'a> Block<'a> {
    #[inline]
    pub(super) const fn new() -> Self {
        Self { head: &[], start: 0, bytes: [0; _] }
    }

    /// Moves to the next block, which begins at `start`.
    #[inline]
    pub(super) fn advance(&mut self, haystack: &'a [u8], start: usize) {
        self.head = &haystack[..haystack.len().min(start + BLOCK_BYTES)];
        self.start = start;
        if start > 0 {
            self.bytes.copy_within(BLOCK_BYTES..BLOCK_BYTES + HISTORY_BYTES, 0);
        }
        let fresh = &self.head[start..];
        self.bytes[HISTORY_BYTES..][..fresh.len()].copy_from_slice(fresh);
    }

    #[inline]
    pub(super) const fn len(&self) -> usize {
        self.head.len() - self.start
    }

    /// Returns the last bytes up to and with the position `at`.
    #[inline]
    pub(super) fn last<const BYTES: usize>(&self, at: u8) -> &[u8; BYTES] {
        let through = &self.bytes[..=HISTORY_BYTES + usize::from(at)];
        through.last_chunk().unwrap_or(&[0; BYTES])
    }

    /// Returns the haystack from its start up to and with the position `at`.
    #[inline]
    pub(super) fn haystack_through(&self, at: u8) -> &'a [u8] {
        &self.head[..=self.start + usize::from(at)]
    }
}

/// For each position of a block, one bit for each class that may have a pattern ending there.
pub(super) struct Marks {
    pub(super) classes: [u8; BLOCK_BYTES],
    /// One bit for each position with any class. Only these positions of `classes` count.
    pub(super) positions: [u64; BLOCK_BYTES / 64],
}

impl Marks {
    #[inline]
    pub(super) const fn new() -> Self {
        Self { classes: [0; _], positions: [0; _] }
    }

    /// Sets the classes of the first `len` positions.
    #[inline]
    pub(super) fn fill(&mut self, len: usize, mut classes_at: impl FnMut(u8) -> u8) {
        self.positions = [0; _];
        for (step, classes) in self.classes.as_chunks_mut().0.iter_mut().enumerate() {
            if step * 8 >= len {
                break;
            }
            *classes = core::array::from_fn(|at| classes_at((step * 8 + at) as u8));
            let occupied = nonzero_bytes(u64::from_le_bytes(*classes));
            self.positions[step / 8] |= occupied << (step % 8 * 8);
        }
    }

    /// Calls `visit` with each marked position below `len`, and its classes.
    #[inline]
    pub(super) fn for_each(&self, len: usize, mut visit: impl FnMut(u8, u8)) {
        for (index, mut positions) in self.positions.into_iter().enumerate() {
            while positions != 0 {
                let at = (index * 64 + positions.trailing_zeros() as usize) as u8;
                if usize::from(at) >= len {
                    return;
                }
                positions &= positions - 1;
                visit(at, self.classes[usize::from(at)]);
            }
        }
    }
}

/// Returns one bit for each byte that is not 0.
#[inline]
const fn nonzero_bytes(word: u64) -> u64 {
    const LOW_BITS: u64 = u64::from_le_bytes([0x7f; 8]);
    let high_bits = ((word & LOW_BITS).wrapping_add(LOW_BITS) | word) & !LOW_BITS;
    high_bits.wrapping_mul(0x0002_0408_1020_4081) >> 56
}
