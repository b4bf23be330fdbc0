//! Questions about the placement and the load of slots, and their answers. All are JSON text.
//! Releases up to 0.2.0 refuse the questions.

use super::typed::{
    ANSWER_TIMEOUT, Declined, QUESTION_TIMEOUT, TABLE_TIMEOUT, Terms, TypedQuestion,
};
use core::time::Duration;
use nearstate_placement::limits::SLOTS_MAX;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::planning::rebalance::RebalancePlan;
use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// The longest measurement.
pub const WINDOW_MS_MAX: u32 = 30_000;
/// Time that an owner may need for a measurement beyond its window: it reads its tables twice.
pub const SCAN_TIMEOUT: Duration = TABLE_TIMEOUT;
/// Time that a rebalance waits for the replicas of new shards.
pub const GROWTH_TIMEOUT: Duration = Duration::from_secs(20);
/// Most bytes of a question. The largest is a plan.
const QUESTION_BYTES_MAX: usize = 256 << 10;
const _: () = assert!(128 * SLOTS_MAX <= ANSWER_BYTES_MAX, "an answer has the counts of all slots");

/// A question to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
#[non_exhaustive]
pub enum PlacementQuestion {
    /// Asks for the preferences, which are a small part of the records.
    Preferences {},
    /// Asks for the load of the slots in the shards that the node owns.
    SlotLoads {
        /// How long the node counts packets, at most [`WINDOW_MS_MAX`].
        window_ms: u32,
    },
    /// Asks for the plan of a rebalance.
    PlanRebalance {
        /// How long the owners count packets, at most [`WINDOW_MS_MAX`].
        window_ms: u32,
    },
    /// Orders a rebalance. It may be repeated.
    Rebalance(RebalancePlan),
}

/// The answer to a [`PlacementQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PlacementAnswer {
    /// The preferences.
    Preferences(Preferences),
    /// The load of the node's shards.
    SlotLoads(Vec<ShardCounts>),
    /// The plan.
    Plan(RebalancePlan),
    /// The cluster has the order.
    Rebalancing {
        /// Maps of this epoch and later show the moves.
        epoch: u64,
    },
}

/// What the owner of a shard has counted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ShardCounts {
    pub(crate) shard: u16,
    /// The most entries of the shard.
    pub(crate) capacity: u32,
    /// How long packets were counted.
    pub(crate) window_ms: u64,
    /// The slots with entries.
    pub(crate) slots: Vec<SlotCounts>,
}

/// The counts of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotCounts {
    pub(crate) slot: u16,
    pub(crate) packets: u64,
    pub(crate) entries: u32,
}

impl PlacementQuestion {
    /// Encodes the question for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values can be written as JSON")
    }

    /// Decodes a question. Returns `None` for any other text.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        (text.len() <= QUESTION_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
    }
}

impl PlacementAnswer {
    /// Encodes the answer for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values can be written as JSON")
    }

    /// Decodes an answer. Returns `None` for a refusal.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        (text.len() <= ANSWER_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
    }
}

impl TypedQuestion for PlacementQuestion {
    type Answer = PlacementAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<PlacementAnswer, Declined> {
        // Release 0.2.0 begins its refusal like this.
        let unknown = ["this release cannot answer the question"];
        PlacementAnswer::decode(bytes).ok_or_else(|| Declined::too_old_if_begins(bytes, &unknown))
    }

    fn terms(&self) -> Terms {
        match self {
            Self::Preferences {} | Self::SlotLoads { .. } => Terms::reads(ANSWER_TIMEOUT),
            Self::PlanRebalance { window_ms } => {
                let duration = Duration::from_millis((*window_ms).into());
                Terms { duration, ..Terms::reads(duration + SCAN_TIMEOUT + QUESTION_TIMEOUT) }
            }
            // A second copy of a plan orders only the moves that are missing.
            Self::Rebalance(_) => Terms::repeatable(GROWTH_TIMEOUT + QUESTION_TIMEOUT),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_answer_is_read_and_a_refusal_is_no_answer() {
        let slots =
            vec![SlotCounts { slot: u16::MAX, packets: 1 << 32, entries: 1 << 20 }; 1 << 16];
        let counts = ShardCounts { shard: 1, capacity: 1, window_ms: 1, slots };
        let longest = PlacementAnswer::SlotLoads(vec![counts]);
        assert_eq!(PlacementAnswer::decode(&longest.encode()), Some(longest));
        assert_eq!(PlacementAnswer::decode(br#"{"refused":{"reason":"no","retry":true}}"#), None);
    }
}
