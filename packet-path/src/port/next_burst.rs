//! Prefetch across bursts. While a port copies a frame out of its ring, it prefetches the frame
//! that lies one burst further. That frame reaches the cache while the pipe processes this burst.
//!
//! A card or another processor has written the frames, and each lies in a page of its own. So
//! without this, each copy waits for memory. No packet is delayed: a port prefetches only if a
//! whole burst already waits.

use crate::frame::BURST_MAX;
use core::ops::Range;
use nearstate_store::Region;

/// Number of frames between the one that is copied and the one that is prefetched.
pub(super) const FRAMES_AHEAD: usize = BURST_MAX;

const LINE_BYTES: usize = 64;

/// Prefetches `bytes` bytes of a ring, from byte `at`. Bytes outside the ring do no harm.
#[inline]
pub(super) fn prefetch(ring: &Region, at: usize, bytes: usize) {
    for line in lines_of(at, bytes) {
        ring.prefetch(line.wrapping_mul(LINE_BYTES / size_of::<u64>()));
    }
}

/// Returns the numbers of the cache lines that hold these bytes.
#[inline]
fn lines_of(at: usize, bytes: usize) -> Range<usize> {
    at / LINE_BYTES..at.saturating_add(bytes).div_ceil(LINE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lines_of_a_frame_are_prefetched_and_no_others() {
        assert_eq!(lines_of(256, 64), 4..5);
        assert_eq!(lines_of(255, 2), 3..5);
        assert_eq!(lines_of(4096 + 16, 1514), 64..88);
        assert_eq!(lines_of(usize::MAX, 1514).len(), 1, "the end does not wrap");
    }
}
