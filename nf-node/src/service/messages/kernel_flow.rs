//! Asks a node what its kernel path does with a flow. Both messages are JSON text. A node of an
//! earlier release refuses the question, and has no kernel path.

use super::typed::{Declined, TypedQuestion};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// Most bytes of either message.
const MESSAGE_BYTES_MAX: usize = 4096;

/// One direction of a flow, as its packets arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum KernelQuestion {
    /// Asks for the flow's line in the flow map.
    KernelFlow {
        /// Whether the packets arrive on the inside.
        inside: bool,
        /// The IP protocol.
        protocol: u8,
        /// The source of the packets.
        source: SocketAddr,
        /// Their destination.
        destination: SocketAddr,
    },
}

/// The answer of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct KernelAnswer {
    /// Whether the node has a kernel path.
    pub is_on: bool,
    /// The flow's line, if it has one.
    pub line: Option<KernelLine>,
}

/// A line of the flow map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KernelLine {
    /// The name of the check that would leave the next packet to a packet thread, if there is one.
    pub fails: Option<String>,
    /// The source with which packets leave.
    pub source: SocketAddr,
    /// The destination with which packets leave.
    pub destination: SocketAddr,
    /// The Ethernet address of the next hop, if all checks pass.
    pub next_hop: Option<String>,
    /// Time since the last packet in the kernel, or since the line was written.
    pub idle_ms: u64,
    /// Whether the next hop is the flow's owner.
    #[serde(default)]
    pub is_detour: bool,
    /// Whether the node is a follower, and the line holds under its replica lease.
    #[serde(default)]
    pub is_at_replica: bool,
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain values can be written as JSON")
}

fn decode<T: DeserializeOwned>(text: &[u8]) -> Option<T> {
    (text.len() <= MESSAGE_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
}

impl KernelQuestion {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a message. Returns `None` if it is no such question.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        decode(text)
    }
}

impl KernelAnswer {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a message. Returns `None` if it is no such answer.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        decode(text)
    }
}

impl TypedQuestion for KernelQuestion {
    type Answer = KernelAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<KernelAnswer, Declined> {
        serde_json::from_slice(bytes).map_err(|_| Declined::TooOld)
    }
}
