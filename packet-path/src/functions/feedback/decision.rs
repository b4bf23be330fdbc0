//! A decision: what happens to a backend or to clients, why, and until when.

use super::orders::Party;
use super::settings::Mode;
use crate::functions::balancer::verdicts::BackendId;
use crate::packet::prefix::Prefix;
use core::fmt;
use core::net::SocketAddr;
use nearstate_placement::steering::ip_protocol::Named;
use serde::{Deserialize, Serialize};

/// The author of automatic decisions.
pub(super) const POLICY: &str = "policy";
/// Time after its end for which a block makes the next one longer.
const BLOCK_MEMORY_S: u64 = 86_400;

/// What a decision is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Subject {
    Client(Prefix),
    Backend(BackendId),
}

/// What a decision does to new flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Action {
    /// A backend keeps only a part of its weight.
    Weight {
        /// That part, from 1 to 100.
        percent: u8,
    },
    /// Clients may open only so many flows.
    Limit {
        /// The rate for all of them together, at all nodes.
        flows_per_s: u32,
    },
    /// Clients may open no flows.
    Block,
}

impl Action {
    /// Returns `weight`, `limit` or `block`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Weight { .. } => "weight",
            Self::Limit { .. } => "limit",
            Self::Block => "block",
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Weight { percent } => write!(f, "weight {percent} %"),
            Self::Limit { flows_per_s } => write!(f, "limit {flows_per_s}/s"),
            Self::Block => f.write_str("block"),
        }
    }
}

/// A way to judge a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Measure {
    Unanswered,
    Resets,
    ReportedFailures,
    HandshakeTime,
    AnswerTime,
    ReportedTime,
}

/// A decision. A subject has at most one of each author.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Decision {
    pub(crate) subject: Subject,
    /// What it does.
    pub action: Action,
    /// Its author: `policy`, or the name that came with an order.
    pub by: String,
    /// Why it was made.
    pub reason: String,
    /// When it was made, in seconds since 1970.
    pub since_s: u64,
    /// When it expires.
    pub until_s: u64,
    /// The measure that has lowered a weight. Only that one can raise it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) measure: Option<Measure>,
    /// How often the policy has blocked the client lately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) blocks: Option<u32>,
}

impl Decision {
    /// Returns the clients, or the endpoint of the backend.
    #[must_use]
    pub fn party(&self) -> Party {
        match self.subject {
            Subject::Client(clients) => Party::Client(clients),
            Subject::Backend(BackendId { backend, .. }) => {
                Party::Backend(SocketAddr::new(backend.ip(), backend.port))
            }
        }
    }

    /// Returns protocol and endpoint of a backend's service.
    #[must_use]
    pub fn service(&self) -> Option<String> {
        let Subject::Backend(id) = self.subject else { return None };
        Some(format!("{} {}", Named(id.protocol), id.service))
    }

    /// Whether the pipes of a chain in this mode follow it.
    #[must_use]
    pub fn is_followed_in(&self, mode: Mode) -> bool {
        mode == Mode::Act || !self.is_of_policy()
    }

    pub(crate) fn is_of_policy(&self) -> bool {
        self.by == POLICY
    }

    #[doc(hidden)]
    pub const fn lasts_at(&self, now_s: u64) -> bool {
        now_s < self.until_s
    }

    /// Whether its record is of no more use.
    #[doc(hidden)]
    pub const fn is_obsolete_at(&self, now_s: u64) -> bool {
        let memory_s = if self.blocks.is_some() { BLOCK_MEMORY_S } else { 0 };
        now_s >= self.until_s.saturating_add(memory_s)
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} for {}", self.action, self.party())?;
        self.service().map_or(Ok(()), |service| write!(f, " of {service}"))
    }
}
