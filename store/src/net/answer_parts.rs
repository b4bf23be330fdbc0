//! Divides an answer of the crates above the store into parts, if it does not fit into one message.
//!
//! ```text
//! part   a response frame with the request's id and its highest bit; length of the answer 4, bytes
//! end    a response frame with the request's id: a refusal
//! ```
//!
//! A receiver ignores responses that it does not wait for. So this release ignores the refusal once
//! it has all parts, and releases up to 0.3.0 ignore the parts and read the refusal.
//!
//! **Invariant:** The asker gets the whole answer or a refusal, and waits for no timeout. Test:
//! `an_answer_of_any_size_arrives_or_is_refused_at_once`.

use super::messages::{APP_BYTES_MAX, WireError};

/// Bytes of an answer. Readers of answers that grow with a cluster use this limit.
pub const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Bytes of a part. Heartbeats share the connection, and must not wait for long.
pub(super) const PART_BYTES: usize = 128 << 10;
/// The bit in the id of a frame that marks a part. Ids count from 1, and never reach it.
pub(super) const PART_MARK: u64 = 1 << 63;

const _: () = assert!(PART_BYTES < APP_BYTES_MAX && APP_BYTES_MAX < ANSWER_BYTES_MAX);

/// Returns the bodies of the frames that carry an answer.
pub(super) fn parts_of(answer: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let total = (answer.len() as u32).to_le_bytes();
    answer.chunks(PART_BYTES).map(move |bytes| [&total[..], bytes].concat())
}

/// Adds the body of a frame to the bytes of an answer. Returns whether the answer is complete.
pub(super) fn add_part(answer: &mut Vec<u8>, body: &[u8]) -> Result<bool, WireError> {
    const INVALID: WireError = WireError::Bounds("part of an answer");
    let (total, bytes) = body.split_first_chunk().ok_or(INVALID)?;
    let total = u32::from_le_bytes(*total) as usize;
    if total > ANSWER_BYTES_MAX || answer.len() + bytes.len() > total {
        return Err(INVALID);
    }
    answer.extend_from_slice(bytes);
    Ok(answer.len() == total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_beyond_their_answer_or_beyond_the_limit_are_refused() {
        let part = |total: usize, bytes: &[u8]| [&(total as u32).to_le_bytes()[..], bytes].concat();
        let mut answer = Vec::new();
        assert_eq!(add_part(&mut answer, &part(3, b"ab")), Ok(false));
        for invalid in [part(3, b"cd"), part(ANSWER_BYTES_MAX + 1, b"c"), vec![3, 0, 0]] {
            assert!(add_part(&mut answer, &invalid).is_err(), "{invalid:?}");
        }
        assert_eq!(add_part(&mut answer, &part(3, b"c")), Ok(true));
        assert_eq!(answer, b"abc");
    }
}
