//! Asks a node for its own Ethernet addresses, and for the state of its detours. All messages are
//! JSON text. A node of an earlier release refuses the questions, and so gets no detours.

use crate::packet::headers::ethernet::MacAddress;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Most bytes of a message.
const MESSAGE_BYTES_MAX: usize = 1 << 18;

/// A question about detours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DetourQuestion {
    /// Asks for the node's own Ethernet addresses.
    OwnAddresses {},
    /// Asks for a [`DetourReport`].
    Detours {},
}

/// The answer to [`DetourQuestion::OwnAddresses`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct OwnAddresses {
    /// Inside and outside.
    pub(crate) own_macs: [Option<MacAddress>; 2],
}

/// Whether the frames of one side take a detour, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DetourState {
    /// Frames go to the owner's Ethernet address.
    Used,
    /// This node owns the shard.
    Owned,
    /// This node reads its own replica.
    Replica,
    /// The shard has no known owner.
    NoOwner,
    /// The owner or this node has no Ethernet address of its own, or the owner has not told it.
    NoAddress,
    /// The owner was not heard within a lease, or is suspected.
    OwnerSilent,
    /// The owner does not answer probes on this side.
    ProbeUnanswered,
    /// A reason of a later release.
    #[serde(other)]
    Unknown,
}

impl DetourState {
    /// Returns the state in words.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Used => "frames go to the owner's Ethernet address",
            Self::Owned => "this node is the owner",
            Self::Replica => "this node reads its own replica",
            Self::NoOwner => "the shard has no owner",
            Self::NoAddress => "the owner or this node has told no Ethernet address of its own",
            Self::OwnerSilent => "the owner is silent",
            Self::ProbeUnanswered => "the owner does not answer probes",
            Self::Unknown => "a reason of a later release",
        }
    }
}

/// The detours to the owner of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardDetours {
    /// The number of the shard.
    pub shard: u16,
    /// The id of its owner, if the node knows one.
    pub owner: Option<u64>,
    /// The state for frames that arrive inside.
    pub inside: DetourState,
    /// The state for frames that arrive outside.
    pub outside: DetourState,
}

/// The answer to [`DetourQuestion::Detours`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct DetourReport {
    /// Whether the settings ask for detours, and the node has a router.
    pub is_on: bool,
    /// All flow shards, while detours are on.
    pub shards: Vec<ShardDetours>,
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

pub(crate) fn decode<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    (text.len() <= MESSAGE_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
}

impl DetourQuestion {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }
}

impl ShardDetours {
    /// Whether the owner lives, but frames of at least one side cannot take a detour to it.
    pub(crate) fn is_blocked(&self) -> bool {
        let blocks = |state| matches!(state, DetourState::NoAddress | DetourState::ProbeUnanswered);
        blocks(self.inside) || blocks(self.outside)
    }
}

impl DetourReport {
    /// Returns the number of shards with blocked detours.
    pub(crate) fn blocked(&self) -> u64 {
        self.shards.iter().filter(|shard| shard.is_blocked()).count() as u64
    }

    /// Reads a node's answer. Returns `None` for a refusal.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        decode(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_living_owner_without_a_way_counts_as_blocked() {
        use DetourState::{OwnerSilent, ProbeUnanswered, Replica, Used};
        let shard = |outside| ShardDetours { shard: 1, owner: Some(2), inside: Used, outside };
        let shards = [Used, Replica, OwnerSilent, ProbeUnanswered].map(shard).to_vec();
        assert_eq!(DetourReport { is_on: true, shards }.blocked(), 1);
    }

    #[test]
    fn the_messages_keep_their_text_and_a_refusal_is_no_answer() {
        assert_eq!(DetourQuestion::OwnAddresses {}.encode(), br#"{"own-addresses":{}}"#);
        assert_eq!(DetourQuestion::Detours {}.encode(), br#"{"detours":{}}"#);
        let text = br#"{"own-macs":["06:00:00:00:00:01",null]}"#;
        assert_eq!(encode(&decode::<OwnAddresses>(text).unwrap()), text);
        assert_eq!(decode(br#""of-later-release""#), Some(DetourState::Unknown));
        let refusal = br#"{"refused":{"reason":"no","retry":false}}"#;
        assert!(
            decode::<OwnAddresses>(refusal).is_none() && DetourReport::decode(refusal).is_none()
        );
    }
}
