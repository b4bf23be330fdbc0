//! Asks the owner of a shard for the ports that can leave their slots. Both messages are JSON text,
//! and only clusters from level 2 on send them.

use crate::config::port_tables::Drained;
use nearstate_store::net::messages::APP_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// Most ranges in one answer. The next question gets the others.
pub(crate) const RANGES_TOLD_MAX: usize = 8192;
/// Most bytes of an answer.
const ANSWER_BYTES_MAX: usize = 64 * (RANGES_TOLD_MAX + 1);
const _: () = assert!(ANSWER_BYTES_MAX <= APP_BYTES_MAX, "all releases read such an answer");
/// Most bytes of a question.
const QUESTION_BYTES_MAX: usize = 1024;

/// The question to the owner of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DrainQuestion {
    DrainedPorts { shard: u16 },
}

/// The owner's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DrainAnswer {
    /// The version of the shard's pools.
    pub(crate) version: u64,
    pub(crate) drained: Vec<Drained>,
}

impl DrainQuestion {
    pub(crate) fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&self).expect("plain values can be written as JSON")
    }

    pub(crate) fn decode(text: &[u8]) -> Option<Self> {
        (text.len() <= QUESTION_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
    }
}

impl DrainAnswer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values can be written as JSON")
    }

    pub(crate) fn decode(text: &[u8]) -> Option<Self> {
        (text.len() <= ANSWER_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
    }
}

/// Decodes either message and encodes it again, for the fuzzer. Returns `None` if it is invalid.
#[must_use]
#[doc(hidden)]
pub fn recode_drained_ports(text: &[u8]) -> Option<Vec<u8>> {
    let question = DrainQuestion::decode(text).map(DrainQuestion::encode);
    question.or_else(|| DrainAnswer::decode(text).as_ref().map(DrainAnswer::encode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_keep_their_text_and_the_longest_answer_is_read() {
        let question = DrainQuestion::DrainedPorts { shard: 3 };
        assert_eq!(question.encode(), br#"{"drained-ports":{"shard":3}}"#);
        assert_eq!(DrainQuestion::decode(&question.encode()), Some(question));
        let text = br#"{"version":4,"drained":[{"pool":0,"ports":{"start":64,"end":128}}]}"#;
        assert_eq!(DrainAnswer::decode(text).unwrap().encode(), text);
        let drained = vec![Drained { pool: 255, ports: u32::MAX - 1..u32::MAX }; RANGES_TOLD_MAX];
        let longest = DrainAnswer { version: u64::MAX, drained };
        assert_eq!(DrainAnswer::decode(&longest.encode()), Some(longest));
        assert_eq!(DrainAnswer::decode(br#"{"refused":{"reason":"no"}}"#), None);
    }
}
