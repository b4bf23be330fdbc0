//! Removes marks inside runs of one byte.
//!
//! Runs of zeros or spaces are common in traffic and at the ends of patterns, so they pass the
//! filters at each byte. But a pattern with another byte before its last run can only end where the
//! haystack's run has the same length. Runs ignore the case of letters.

use super::Literal;
use super::class::Class;
use core::ops::Range;

/// Longer runs count as this long.
const RUN_BYTES_MAX: usize = 255;

/// The patterns that end in one byte.
#[derive(Clone, Copy, Default)]
struct Ends {
    /// One bit for each length of a last run that follows another byte.
    lengths: [u32; (RUN_BYTES_MAX + 1) / 32],
    /// One bit for each class with a pattern that is only a run.
    pure_classes: u16,
}

/// The last runs of all patterns.
pub(super) struct Runs {
    by_byte: Box<[Ends; 256]>,
}

impl Runs {
    pub(super) fn new(patterns: &[Literal<'_>]) -> Self {
        let mut by_byte = Box::new([Ends::default(); _]);
        for Literal { bytes, .. } in patterns {
            let (Some(last), Some(class)) = (bytes.last(), Class::of(bytes)) else { continue };
            let ends = &mut by_byte[usize::from(last.to_ascii_lowercase())];
            let len = run_bytes(bytes.iter().rev(), *last);
            if len == bytes.len() {
                ends.pure_classes |= 1 << class.index();
            } else {
                let len = len.min(RUN_BYTES_MAX);
                ends.lengths[len / 32] |= 1 << (len % 32);
            }
        }
        Self { by_byte }
    }

    /// Returns one bit for each class that may have a pattern with which `head` ends.
    ///
    /// `known` is the run of the call before. If `head` continues it, the run is not read again.
    #[inline]
    pub(super) fn classes(&self, head: &[u8], known: &mut Range<usize>) -> u16 {
        let Some((last, before)) = head.split_last() else { return 0 };
        if known.end != before.len() || !before.last().is_some_and(|b| b.eq_ignore_ascii_case(last))
        {
            known.start = head.len() - run_bytes(head.iter().rev().take(RUN_BYTES_MAX), *last);
        }
        known.end = head.len();
        let len = known.len().min(RUN_BYTES_MAX);
        let ends = &self.by_byte[usize::from(last.to_ascii_lowercase())];
        if ends.lengths[len / 32] >> (len % 32) & 1 == 1 { u16::MAX } else { ends.pure_classes }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.by_byte)
    }
}

#[inline]
fn run_bytes<'a>(bytes: impl Iterator<Item = &'a u8>, byte: u8) -> usize {
    bytes.take_while(|other| other.eq_ignore_ascii_case(&byte)).count()
}
