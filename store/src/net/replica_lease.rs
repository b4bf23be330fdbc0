//! The messages by which a follower gets a replica lease from its owner.
//!
//! They are sent as [`Request::App`](super::messages::Request::App), like those of [`super::ways`].
//! An owner of an earlier release refuses them, and the follower then reads at that owner.
//!
//! ```text
//! question  WAYS_BYTE, REPLICA, shard: u16, kind: 0 first, 1 renewal, 2 release
//! answer    WAYS_BYTE, REPLICA, and one of:  0;  1, floor: u64, left_ns: u64;  2, for_ns: u64
//! ```
//!
//! Numbers are little-endian. Later releases may append bytes.

use super::ways::WAYS_BYTE;
use crate::byte_reader::ByteReader;
use crate::types::{LogIndex, ShardId};

/// The first bytes of these messages.
const HEAD: [u8; 2] = [WAYS_BYTE, 3];

/// What a follower wants of its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// A lease, for a follower that has reached no floor since it began to note changes.
    First = 0,
    /// A further lease.
    Renewal = 1,
    /// No further lease. The follower has reported all entries that it has seen.
    Release = 2,
}

/// The owner's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The node does not own the shard, or the follower is behind.
    NotNow,
    /// A lease of `left_ns` from the sending of the question. It counts once `floor` is applied.
    Granted { floor: LogIndex, left_ns: u64 },
    /// The follower has delayed writes too often.
    Refused { for_ns: u64 },
}

impl Question {
    pub(crate) fn encode(self, shard: ShardId) -> Vec<u8> {
        [&HEAD[..], &shard.0.to_le_bytes(), &[self as u8]].concat()
    }

    pub(crate) fn decode(message: &[u8]) -> Option<(ShardId, Self)> {
        let mut rest = ByteReader(message.strip_prefix(&HEAD)?);
        let shard = ShardId(rest.u16().ok()?);
        let [kind] = rest.array().ok()?;
        Some((shard, *[Self::First, Self::Renewal, Self::Release].get(usize::from(kind))?))
    }
}

impl Answer {
    pub(crate) fn encode(self) -> Vec<u8> {
        let (kind, numbers) = match self {
            Self::NotNow => (0, vec![]),
            Self::Granted { floor, left_ns } => (1, vec![floor.0, left_ns]),
            Self::Refused { for_ns } => (2, vec![for_ns]),
        };
        let numbers = numbers.into_iter().flat_map(u64::to_le_bytes);
        HEAD.into_iter().chain([kind]).chain(numbers).collect()
    }

    /// Returns `None` if the node does not know the question.
    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        let (kind, rest) = message.strip_prefix(&HEAD)?.split_first()?;
        let mut rest = ByteReader(rest);
        let mut number = || rest.u64().ok();
        match kind {
            0 => Some(Self::NotNow),
            1 => Some(Self::Granted { floor: LogIndex(number()?), left_ns: number()? }),
            2 => Some(Self::Refused { for_ns: number()? }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_keep_their_bytes_and_truncated_ones_are_refused() {
        let question = Question::Renewal.encode(ShardId(0x102));
        assert_eq!(question, [0xa9, 3, 2, 1, 1]);
        assert_eq!(Question::decode(&question), Some((ShardId(0x102), Question::Renewal)));
        assert!((0..question.len()).all(|end| Question::decode(&question[..end]).is_none()));
        assert_eq!(Question::decode(&[0xa9, 3, 2, 1, 3]), None);
        let granted = Answer::Granted { floor: LogIndex(7), left_ns: 9 };
        assert_eq!(granted.encode(), [0xa9, 3, 1, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        for answer in [Answer::NotNow, granted, Answer::Refused { for_ns: 5 }] {
            let bytes = answer.encode();
            assert_eq!(Answer::decode(&[&bytes[..], &[0xff]].concat()), Some(answer));
            assert!((0..bytes.len()).all(|end| Answer::decode(&bytes[..end]).is_none()));
        }
    }
}
