//! The questions by which a silent cluster gets the flows of the gateway that it replaces.
#![doc(hidden)]

use super::adoption::Adopted;
use crate::service::messages::detours::encode;
use crate::service::messages::typed::{Declined, TABLE_TIMEOUT, Terms, TypedQuestion};
use core::net::{IpAddr, SocketAddr};
use serde::{Deserialize, Serialize};

/// The record that says whether all nodes are silent. Without it, each node's file decides.
pub const SILENCE_KEY: &str = "silence";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PacketEnds {
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// A flow of the old gateway, as its first packet has passed there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TrackedFlow {
    pub protocol: u8,
    pub arrives: PacketEnds,
    pub leaves: PacketEnds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FlowOrder {
    Compare,
    /// Compare, and write the entries in place of any others.
    Copy,
    /// Remove the entries of a copy.
    Remove,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TakeOverQuestion {
    TrackedFlows {
        order: FlowOrder,
        flows: Vec<TrackedFlow>,
    },
    GatewayAddresses {},
    /// Asks only for what each answer has.
    SilenceAndClock {},
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TakeOverAnswer {
    pub is_silent: bool,
    /// The time of the node's host, in milliseconds since 1970.
    pub clock_ms: u64,
    /// The outcome of each flow.
    pub outcomes: Vec<Adopted>,
    /// The addresses that the nodes share.
    pub addresses: Vec<IpAddr>,
}

impl TypedQuestion for TakeOverQuestion {
    type Answer = TakeOverAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    fn read_answer(bytes: &[u8]) -> Result<Self::Answer, Declined> {
        serde_json::from_slice(bytes).map_err(|_| Declined::of_text(bytes))
    }

    fn terms(&self) -> Terms {
        Terms::repeatable(TABLE_TIMEOUT)
    }
}
