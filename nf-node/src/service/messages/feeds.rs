//! Changes the timed elements of a set, and asks whether a node uses a revision of the feeds.
#![doc(hidden)]

use super::detours::encode;
use super::typed::{Declined, TABLE_TIMEOUT, Terms, TypedQuestion};
use crate::config::feeds::timed::TimedChange;
use serde::{Deserialize, Serialize};

/// Most elements of one question.
pub const TIMED_MAX: usize = 700;

/// The answer to each says whether the change is in use.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FeedQuestion {
    /// With `waits`, the node waits a moment for all members.
    ChangeTimed {
        set: String,
        change: TimedChange,
        waits: bool,
    },
    FeedsInUse {
        tenant: u16,
        revision: u64,
    },
}

impl TypedQuestion for FeedQuestion {
    type Answer = bool;

    fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    fn read_answer(bytes: &[u8]) -> Result<bool, Declined> {
        serde_json::from_slice(bytes).map_err(|_| Declined::of_text(bytes))
    }

    fn terms(&self) -> Terms {
        Terms::repeatable(TABLE_TIMEOUT)
    }
}
