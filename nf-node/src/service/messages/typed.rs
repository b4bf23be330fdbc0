//! What each question declares, so that clients need no code for it: its answer and its terms.
//!
//! A declaration stands beside its enum and the limits of its sizes. Those of enums from other
//! crates and layers stand here.
#![doc(hidden)]

use super::detours::encode;
use crate::nat_records::{NatQuestion, PortQuery, Testimony};
use core::net::Ipv4Addr;
use core::time::Duration;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::messages::backup::{BackupAnswer, BackupRequest};
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use nearstate_placement::messages::store_api::{HeldPools, StoreRequest, StoreResponse};
use nearstate_store::TenantId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Timeout for each step of a connection, and for an answer that a node has at hand.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the answer to a question, which may include a change that all replicas store.
pub const QUESTION_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for a node that reads a whole table.
pub(super) const TABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A control message that a node answers. Most are enums with one variant for each question.
pub trait TypedQuestion: Sync {
    type Answer: Send;

    /// Returns the bytes on the wire.
    fn to_bytes(&self) -> Vec<u8>;

    /// Decodes and checks the answer of a node. A refusal is an error.
    fn read_answer(bytes: &[u8]) -> Result<Self::Answer, Declined>;

    fn terms(&self) -> Terms {
        Terms::reads(ANSWER_TIMEOUT)
    }
}

/// How long a client waits for an answer, and whether it may ask again.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub timeout: Duration,
    /// How long the node works on purpose before it answers. That time is no long wait.
    pub duration: Duration,
    /// Whether the message changes nothing, so that a second node may always get it.
    pub is_read_only: bool,
    /// Whether a second copy changes nothing if the first one has taken effect.
    pub is_repeatable: bool,
}

impl Terms {
    /// The terms of an order that must not arrive twice.
    pub(super) const fn once(timeout: Duration) -> Self {
        Self { timeout, duration: Duration::ZERO, is_read_only: false, is_repeatable: false }
    }

    pub(super) const fn repeatable(timeout: Duration) -> Self {
        Self { is_repeatable: true, ..Self::once(timeout) }
    }

    pub(super) const fn reads(timeout: Duration) -> Self {
        Self { is_read_only: true, ..Self::repeatable(timeout) }
    }
}

/// What a node has sent in place of an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declined {
    Refused {
        reason: String,
        retry: bool,
    },
    /// The node's release does not know the question.
    TooOld,
    Unexpected,
}

impl Declined {
    /// Reads the refusal of a JSON question.
    pub(super) fn of_text(bytes: &[u8]) -> Self {
        match Answer::decode(bytes) {
            Ok(Answer::Refused { reason, retry }) => Self::Refused { reason, retry },
            // A node that does not know a question refuses it in the form of release 0.1.0.
            Err(_) if Response::decode(bytes).is_ok() => Self::TooOld,
            _ => Self::Unexpected,
        }
    }

    /// Does the same for a question that only earlier releases refuse for good.
    pub(super) fn too_old_if_final(bytes: &[u8]) -> Self {
        match Self::of_text(bytes) {
            Self::Refused { retry: false, .. } => Self::TooOld,
            other => other,
        }
    }

    /// Does the same for a question that earlier releases refuse with one of these beginnings.
    pub(super) fn too_old_if_begins(bytes: &[u8], words: &[&str]) -> Self {
        match Self::of_text(bytes) {
            Self::Refused { reason, .. } if words.iter().any(|it| reason.starts_with(it)) => {
                Self::TooOld
            }
            other => other,
        }
    }
}

/// A question to a feature, with its tenant. `None` stands for `default`.
#[derive(Debug)]
pub struct About<Q> {
    pub tenant: Option<TenantId>,
    pub question: Q,
}

impl<Q: TypedQuestion + Serialize> TypedQuestion for About<Q> {
    type Answer = Q::Answer;

    fn to_bytes(&self) -> Vec<u8> {
        let Some(TenantId(id)) = self.tenant else { return self.question.to_bytes() };
        encode(&serde_json::json!({ "of-tenant": { "id": id, "question": &self.question } }))
    }

    fn read_answer(bytes: &[u8]) -> Result<Q::Answer, Declined> {
        Q::read_answer(bytes)
    }

    fn terms(&self) -> Terms {
        self.question.terms()
    }
}

/// Asks for the use of a further tenant's external ports.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PortQuestion {
    TenantPorts { shard: u16 },
}

/// The ports of a tenant in one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TenantPorts {
    pub pools: HeldPools,
    /// The mappings of each closing address.
    pub closing: BTreeMap<Ipv4Addr, u64>,
}

impl TypedQuestion for PortQuestion {
    type Answer = TenantPorts;

    fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    fn read_answer(bytes: &[u8]) -> Result<TenantPorts, Declined> {
        serde_json::from_slice(bytes).map_err(|_| Declined::TooOld)
    }
}

impl TypedQuestion for RecordQuestion {
    type Answer = RecordAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<RecordAnswer, Declined> {
        RecordAnswer::decode(bytes).map_err(|_| Declined::too_old_if_final(bytes))
    }

    fn terms(&self) -> Terms {
        match self {
            Self::Records { wait_ms, .. } => {
                Terms::reads(ANSWER_TIMEOUT + Duration::from_millis((*wait_ms).into()))
            }
            Self::ChangeRecords(it) if it.is_repeatable() => Terms::repeatable(QUESTION_TIMEOUT),
            Self::ChangeRecords(_) => Terms::once(QUESTION_TIMEOUT),
            _ => Terms::reads(QUESTION_TIMEOUT),
        }
    }
}

/// Timeout for a node that reads the files of up to three days.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may wait for its records to reach the present.
const PRESENT_WAIT: Duration = Duration::from_secs(3);

impl TypedQuestion for PortQuery {
    type Answer = Testimony;

    fn to_bytes(&self) -> Vec<u8> {
        NatQuestion::PortHolders(self.clone()).encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<Testimony, Declined> {
        Testimony::decode(bytes).ok_or_else(|| Declined::of_text(bytes))
    }

    fn terms(&self) -> Terms {
        Terms { duration: PRESENT_WAIT, ..Terms::reads(SEARCH_TIMEOUT) }
    }
}

/// Timeout until a node has copied a shard.
const COPY_TIMEOUT: Duration = Duration::from_secs(120);

impl TypedQuestion for BackupRequest {
    type Answer = BackupAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<BackupAnswer, Declined> {
        match BackupAnswer::decode(bytes.to_vec()) {
            Ok(BackupAnswer::Refused(reason)) => Err(Declined::Refused { reason, retry: true }),
            answer => answer.map_err(|_| Declined::TooOld),
        }
    }

    fn terms(&self) -> Terms {
        match self {
            Self::CopyShard { .. } => Terms::reads(COPY_TIMEOUT),
            Self::CopyPart { .. } => Terms::reads(ANSWER_TIMEOUT),
        }
    }
}

impl TypedQuestion for Request {
    type Answer = Response;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<Response, Declined> {
        match Response::decode(bytes) {
            Ok(Response::Refused { reason, retry }) => Err(Declined::Refused { reason, retry }),
            response => response.map_err(|_| Declined::Unexpected),
        }
    }

    fn terms(&self) -> Terms {
        match self {
            Self::GetMap { .. } | Self::Status | Self::Shard(_) | Self::Trace { .. } => {
                Terms::reads(ANSWER_TIMEOUT)
            }
            // The node may wait for a frozen owner. The system shard leaves out slots that are in
            // their target, or on the way to it.
            Self::MoveSlots { .. } | Self::CancelMoves => Terms::repeatable(QUESTION_TIMEOUT),
            _ => Terms::once(ANSWER_TIMEOUT),
        }
    }
}

impl TypedQuestion for StoreRequest {
    type Answer = StoreResponse;

    fn to_bytes(&self) -> Vec<u8> {
        Request::Store(self.clone()).encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<StoreResponse, Declined> {
        match Request::read_answer(bytes)? {
            Response::Store(response) => Ok(response),
            _ => Err(Declined::Unexpected),
        }
    }

    fn terms(&self) -> Terms {
        match self {
            Self::Stat(_) | Self::Hash(_) => Terms::reads(TABLE_TIMEOUT),
            Self::End { .. } => Terms::once(ANSWER_TIMEOUT),
            _ => Terms::reads(ANSWER_TIMEOUT),
        }
    }
}

/// Timeout for a node that reads its files again. Checking a large load balancer takes a while.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);

impl TypedQuestion for Question {
    type Answer = Answer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<Answer, Declined> {
        let answer = Answer::decode(bytes).ok().filter(|it| !matches!(it, Answer::Refused { .. }));
        answer.ok_or_else(|| Declined::of_text(bytes))
    }

    fn terms(&self) -> Terms {
        match self {
            Self::Presence { .. } => Terms::reads(ANSWER_TIMEOUT),
            Self::Settings { .. } | Self::PortsLeft { .. } | Self::Levels {} => {
                Terms::reads(QUESTION_TIMEOUT)
            }
            Self::ApplySettings(change) if change.is_trial => Terms::reads(QUESTION_TIMEOUT),
            // A document that the cluster has makes no version.
            Self::ApplySettings(_)
            | Self::SetReplicas { .. }
            | Self::SetTableCapacity { .. }
            | Self::SetShards { .. }
            | Self::RaiseLevel {} => Terms::repeatable(QUESTION_TIMEOUT),
            Self::Reload {} => Terms::once(RELOAD_TIMEOUT),
            _ => Terms::once(QUESTION_TIMEOUT),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_refusals_of_earlier_releases_differ_from_that_of_a_busy_node() {
        let is_too_old = |bytes: Vec<u8>| Declined::too_old_if_final(&bytes) == Declined::TooOld;
        let reason = String::new;
        assert!(is_too_old(Response::Refused { reason: reason(), retry: false }.encode()));
        assert!(is_too_old(Answer::Refused { reason: reason(), retry: false }.encode()));
        assert!(!is_too_old(Answer::Refused { reason: reason(), retry: true }.encode()));
    }
}
