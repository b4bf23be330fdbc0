//! The questions about decisions, reports and measurements, as JSON text. A node of an earlier
//! release refuses them.

use super::live::{decode, encode};
use super::typed::{Declined, QUESTION_TIMEOUT, Terms, TypedQuestion};
pub use crate::functions::feedback::decision::{Action, Decision};
pub use crate::functions::feedback::orders::{Order, Party};
pub use crate::functions::feedback::reports::{REPORTS_MAX, Report};
pub use crate::functions::feedback::settings::Mode;
use crate::functions::feedback::signals::Signals;
use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use thiserror::Error;

/// Most bytes of a question. The longest list of reports fits.
const QUESTION_BYTES_MAX: usize = 64 << 10;

/// A question about the feedback of one tenant, or a change of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FeedbackQuestion {
    /// Asks for the decisions that have not expired.
    ListDecisions {
        /// The name of the tenant.
        tenant: String,
    },
    /// Adds the decisions of an order. The answer lists them.
    AddDecision {
        /// The name of the tenant.
        tenant: String,
        /// The order.
        order: Order,
    },
    /// Removes the decisions on a subject. The answer lists them.
    RemoveDecisions {
        /// The name of the tenant.
        tenant: String,
        /// The clients or the backend.
        subject: Party,
        /// Only those of this author.
        by: Option<String>,
    },
    /// Passes on the reports of a service.
    NoteReports {
        /// The name of the tenant.
        tenant: String,
        /// The reports.
        reports: Vec<Report>,
    },
    /// The system shard's owner takes a node's signals. Only members may ask.
    TakeSignals {
        /// The names of the tenants that have a round.
        tenants: Vec<String>,
    },
}

/// The answer to a client's [`FeedbackQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FeedbackAnswer {
    /// Some decisions of a tenant.
    Decisions {
        /// The tenant's mode, if its chain has the function.
        mode: Option<Mode>,
        /// The decisions.
        decisions: Vec<Decision>,
    },
    /// The node keeps the reports for the next round.
    ReportsNoted {
        /// The clients for which it had no room.
        ignored: usize,
    },
    /// Nothing has changed.
    NoFeedback(FeedbackRefusal),
}

/// Why a node refuses a [`FeedbackQuestion`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FeedbackRefusal {
    /// The cluster has no tenant with this name.
    #[error("the cluster has no tenant {0:?}")]
    NoTenant(String),
    /// The chain lacks the function.
    #[error("feedback is off: add \"feedback\" to `functions` in the settings")]
    Off,
    /// A value is wrong.
    #[error("{0}")]
    Invalid(String),
    /// There is no room for the decision.
    #[error("{0}")]
    Full(String),
}

/// The answer to [`FeedbackQuestion::TakeSignals`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SignalsPiece {
    /// The tenants that have signals.
    pub(crate) signals: BTreeMap<String, Signals>,
    /// For how many tenants of the question the answer had room.
    pub(crate) covered: usize,
}

impl FeedbackQuestion {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a message. Returns `None` if it is no such question.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        decode(text, QUESTION_BYTES_MAX)
    }
}

impl FeedbackAnswer {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a message. Returns `None` if it is no such answer, or a text has control characters.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        let is_plain = |text: &str| !text.contains(char::is_control);
        decode(text, ANSWER_BYTES_MAX).filter(|answer| match answer {
            Self::Decisions { decisions, .. } => {
                decisions.iter().all(|it| is_plain(&it.by) && is_plain(&it.reason))
            }
            Self::ReportsNoted { .. } => true,
            Self::NoFeedback(refusal) => is_plain(&refusal.to_string()),
        })
    }
}

impl SignalsPiece {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn decode(text: &[u8]) -> Option<Self> {
        decode(text, ANSWER_BYTES_MAX)
    }
}

impl TypedQuestion for FeedbackQuestion {
    type Answer = FeedbackAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<FeedbackAnswer, Declined> {
        // Nodes that know the question refuse it by a `FeedbackAnswer`, or only for now.
        FeedbackAnswer::decode(bytes).ok_or_else(|| Declined::too_old_if_final(bytes))
    }

    fn terms(&self) -> Terms {
        match self {
            Self::ListDecisions { .. } => Terms::reads(QUESTION_TIMEOUT),
            // A decision replaces the same one, but each copy of a report counts.
            Self::AddDecision { .. } | Self::RemoveDecisions { .. } => {
                Terms::repeatable(QUESTION_TIMEOUT)
            }
            Self::NoteReports { .. } | Self::TakeSignals { .. } => Terms::once(QUESTION_TIMEOUT),
        }
    }
}
