//! Counts the connections, frames, messages and requests that this node refused, by reason.
//!
//! Operators see here that invalid data arrived, and why it was refused. Counts start at zero with
//! the process and are never reset. No code makes decisions from them.
//!
//! **Invariant:** Whatever is refused before the log is counted under one reason, and changes no
//! shard's state. Test: `refused_messages_are_counted_by_reason_and_change_no_state`.

use super::frame::FrameError;
use super::hello::Refused;
use super::messages::{NotServed, Response};
use super::seal::SealError;
use core::sync::atomic::{AtomicU64, Ordering};

/// Reasons for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RefusalReason {
    /// The connection is from another cluster.
    Cluster,
    /// The connection is from another cluster of the same name.
    Lineage,
    /// The connection was meant for another node.
    WrongNode,
    /// The other end must not dial in this direction.
    Direction,
    /// The connection's node id was used by an earlier incarnation.
    Reincarnated,
    /// The connection's node id was removed from the cluster.
    Retired,
    /// There is no room for the connection.
    NoRoom,
    /// No hello arrived on the connection in time.
    Silent,
    /// The other end does not have the cluster's key.
    NoKey,
    /// The other end has another key.
    OtherKey,
    /// The other end has a key, and this node has none.
    Keyless,
    /// An encrypted record was altered, repeated, omitted or reordered.
    Seal,
    /// The frame has another wire version.
    Version,
    /// A frame, or an answer of this node, exceeds its limit.
    Oversize,
    /// The bytes are no frame: the checksum, the kind or the length is invalid.
    Garbage,
    /// The frame holds no valid message, or a number in it is out of bounds.
    Message,
    /// Clients may not send this request.
    ClientMayNot,
    /// A node sent a request in the name of another node.
    ForeignVoice,
    /// The request has an earlier term than the shard.
    StaleTerm,
    /// The shard is owned by another node.
    NotOwner,
    /// Too many requests are being served.
    Busy,
    /// The outcome of the request is unknown.
    Unknown,
    /// This node has no replica of the shard.
    NoSuchShard,
    /// The request is invalid for the shard.
    Malformed,
    /// The shard has stopped.
    Stopped,
    /// The disk has no room for the request.
    DiskFull,
    /// A request of this node did not fit into the connection's send queue.
    QueueFull,
}

impl RefusalReason {
    /// All reasons, in the order in which they are displayed.
    pub const ALL: [Self; 27] = [
        Self::Cluster,
        Self::Lineage,
        Self::WrongNode,
        Self::Direction,
        Self::Reincarnated,
        Self::Retired,
        Self::NoRoom,
        Self::Silent,
        Self::NoKey,
        Self::OtherKey,
        Self::Keyless,
        Self::Seal,
        Self::Version,
        Self::Oversize,
        Self::Garbage,
        Self::Message,
        Self::ClientMayNot,
        Self::ForeignVoice,
        Self::StaleTerm,
        Self::NotOwner,
        Self::Busy,
        Self::Unknown,
        Self::NoSuchShard,
        Self::Malformed,
        Self::Stopped,
        Self::DiskFull,
        Self::QueueFull,
    ];

    /// Returns the reason's name, as commands show it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Lineage => "lineage",
            Self::WrongNode => "wrong-node",
            Self::Direction => "direction",
            Self::Reincarnated => "reincarnated",
            Self::Retired => "retired",
            Self::NoRoom => "no-room",
            Self::Silent => "silent",
            Self::NoKey => "no-key",
            Self::OtherKey => "other-key",
            Self::Keyless => "keyless",
            Self::Seal => "seal",
            Self::Version => "version",
            Self::Oversize => "oversize",
            Self::Garbage => "garbage",
            Self::Message => "message",
            Self::ClientMayNot => "client-may-not",
            Self::ForeignVoice => "foreign-voice",
            Self::StaleTerm => "stale-term",
            Self::NotOwner => "not-owner",
            Self::Busy => "busy",
            Self::Unknown => "unknown",
            Self::NoSuchShard => "no-such-shard",
            Self::Malformed => "malformed",
            Self::Stopped => "stopped",
            Self::DiskFull => "disk-full",
            Self::QueueFull => "queue-full",
        }
    }
}

impl From<Refused> for RefusalReason {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Cluster(_) => Self::Cluster,
            Refused::Lineage(_) => Self::Lineage,
            Refused::WrongNode(_) => Self::WrongNode,
            Refused::Reincarnated => Self::Reincarnated,
            Refused::Retired => Self::Retired,
            Refused::Direction => Self::Direction,
            Refused::Full => Self::NoRoom,
            Refused::NoKey => Self::NoKey,
            Refused::OtherKey => Self::OtherKey,
            Refused::Keyless => Self::Keyless,
        }
    }
}

impl From<FrameError> for RefusalReason {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Version { .. } => Self::Version,
            FrameError::TooLong(_) => Self::Oversize,
            FrameError::Empty | FrameError::Header | FrameError::Checksum => Self::Garbage,
        }
    }
}

impl From<SealError> for RefusalReason {
    fn from(SealError: SealError) -> Self {
        Self::Seal
    }
}

impl From<NotServed> for RefusalReason {
    fn from(refused: NotServed) -> Self {
        match refused {
            NotServed::NotOwner(_) => Self::NotOwner,
            NotServed::Busy => Self::Busy,
            NotServed::Unknown => Self::Unknown,
            NotServed::NoSuchShard => Self::NoSuchShard,
            NotServed::Malformed => Self::Malformed,
            NotServed::Stopped => Self::Stopped,
            NotServed::DiskFull => Self::DiskFull,
        }
    }
}

/// One counter for each [`RefusalReason`].
#[derive(Debug, Default)]
pub struct RefusalCounts([AtomicU64; RefusalReason::ALL.len()]);

impl RefusalCounts {
    /// Returns the count of one reason.
    #[must_use]
    pub fn of(&self, reason: RefusalReason) -> u64 {
        self.0[reason as usize].load(Ordering::Relaxed)
    }

    /// Returns all counts with the names of their reasons.
    #[must_use]
    pub fn named(&self) -> [(&'static str, u64); RefusalReason::ALL.len()] {
        RefusalReason::ALL.map(|reason| (reason.name(), self.of(reason)))
    }

    pub(crate) fn count(&self, reason: impl Into<RefusalReason>) {
        self.0[reason.into() as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a response if it is a refusal.
    pub(crate) fn count_answer(&self, response: &Response) {
        if let Response::NotServed(reason) = response {
            self.count(*reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_reason_has_a_count_and_a_name_of_its_own() {
        let counts = RefusalCounts::default();
        for (place, reason) in RefusalReason::ALL.into_iter().enumerate() {
            for _ in 0..=place {
                counts.count(reason);
            }
        }
        let named = counts.named();
        assert_eq!(named.map(|(_, count)| count), core::array::from_fn(|place| place as u64 + 1));
        assert_eq!(named.iter().map(|(name, _)| name).collect::<BTreeSet<_>>().len(), named.len());
    }

    #[test]
    fn every_refusal_of_a_connection_a_frame_or_a_request_has_its_reason() {
        let mut reasons = BTreeSet::new();
        let refused = [
            Refused::Cluster(1),
            Refused::Lineage(1),
            Refused::WrongNode(1),
            Refused::Reincarnated,
            Refused::Retired,
            Refused::Direction,
            Refused::Full,
            Refused::NoKey,
            Refused::OtherKey,
            Refused::Keyless,
        ];
        let not_served = [
            NotServed::NotOwner(1),
            NotServed::Busy,
            NotServed::Unknown,
            NotServed::NoSuchShard,
            NotServed::Malformed,
            NotServed::Stopped,
            NotServed::DiskFull,
        ];
        let frames = [FrameError::Version { found: 1 }, FrameError::TooLong(1), FrameError::Empty];
        reasons.extend(refused.map(|one| RefusalReason::from(one).name()));
        reasons.extend(not_served.map(|one| RefusalReason::from(one).name()));
        reasons.extend(frames.map(|one| RefusalReason::from(one).name()));
        reasons.insert(RefusalReason::from(SealError).name());
        assert_eq!(reasons.len(), 21);
    }
}
