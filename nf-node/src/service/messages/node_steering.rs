//! Asks a node for what a steerer needs besides the map and the cluster's settings. Both messages
//! are JSON text. Releases up to 0.2.0 refuse the question.

use super::typed::{Declined, TypedQuestion};
use crate::config::node::NodeConfig;
use crate::packet::headers::ethernet::MacAddress;
use nearstate_placement::Side;
use serde::{Deserialize, Serialize};

/// Most bytes of either message.
const MESSAGE_BYTES_MAX: usize = 4096;

#[doc(hidden)]
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SteeringQuestion {
    Steering {},
}

/// The part of a node's own configuration that steerers need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct NodeSteering {
    /// The value of `steer-seed`.
    pub seed: u32,
    inside_mac: Option<MacAddress>,
    outside_mac: Option<MacAddress>,
}

impl NodeSteering {
    /// Takes the values from a configuration.
    #[must_use]
    pub fn of(config: &NodeConfig) -> Self {
        let mac = |side| Some(config.router.as_ref()?.shared_mac(&config.cluster, side));
        let [inside_mac, outside_mac] = [Side::Inside, Side::Outside].map(mac);
        Self { seed: config.steer_seed, inside_mac, outside_mac }
    }

    /// Returns the Ethernet address that all nodes share on a side. `None` without `[router]`.
    #[must_use]
    pub const fn shared_mac(&self, side: Side) -> Option<MacAddress> {
        match side {
            Side::Inside => self.inside_mac,
            Side::Outside => self.outside_mac,
        }
    }

    /// Returns the control message that asks a node for its values.
    #[must_use]
    pub fn question() -> Vec<u8> {
        serde_json::to_vec(&SteeringQuestion::Steering {})
            .expect("plain values can be written as JSON")
    }

    pub(crate) fn is_question(text: &[u8]) -> bool {
        text.len() <= MESSAGE_BYTES_MAX && serde_json::from_slice::<SteeringQuestion>(text).is_ok()
    }

    /// Encodes the values as a node's answer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values can be written as JSON")
    }

    /// Decodes a node's answer. Returns `None` for a refusal.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        (text.len() <= MESSAGE_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
    }
}

impl TypedQuestion for SteeringQuestion {
    type Answer = NodeSteering;

    fn to_bytes(&self) -> Vec<u8> {
        NodeSteering::question()
    }

    fn read_answer(bytes: &[u8]) -> Result<NodeSteering, Declined> {
        NodeSteering::decode(bytes).ok_or_else(|| Declined::too_old_if_final(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_keep_their_text_and_a_refusal_is_no_answer() {
        assert_eq!(NodeSteering::question(), br#"{"steering":{}}"#);
        assert!(!NodeSteering::is_question(br#"{"levels":{}}"#));
        let text = br#"{"seed":7,"inside-mac":"02:00:00:00:00:01","outside-mac":null}"#;
        assert_eq!(NodeSteering::decode(text).unwrap().encode(), text);
        assert_eq!(NodeSteering::decode(br#"{"refused":{"reason":"no","retry":false}}"#), None);
    }
}
