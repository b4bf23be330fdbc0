//! Sends questions about the placement, and reads the preferences of a cluster.

use super::{ANSWER_TIMEOUT, ClusterClient, Message, Peer, RequestError, To};
use crate::client::message::QUESTION_TIMEOUT;
use nearstate_nf_node::service::placement::{
    GROWTH_TIMEOUT, PlacementAnswer, PlacementQuestion, SCAN_TIMEOUT,
};
use nearstate_placement::messages::questions::Question;
use nearstate_placement::planning::preferences::Preferences;
use std::time::Duration;

/// How release 0.2.0 begins its refusal of a question that it does not know.
const UNKNOWN_QUESTION: &str = "this release cannot answer the question";

impl Message for PlacementQuestion {
    type Answer = PlacementAnswer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8], node: &Peer) -> Result<PlacementAnswer, RequestError> {
        PlacementAnswer::decode(bytes).ok_or_else(|| match Question::read_answer(bytes, node) {
            Err(RequestError::Refused { reason, .. }) if reason.starts_with(UNKNOWN_QUESTION) => {
                RequestError::TooOld(node.clone())
            }
            Err(error) => error,
            Ok(_) => RequestError::Unexpected(node.clone()),
        })
    }

    fn timeout(&self) -> Duration {
        match self {
            Self::PlanRebalance { .. } => self.duration() + SCAN_TIMEOUT + QUESTION_TIMEOUT,
            Self::Rebalance(_) => GROWTH_TIMEOUT + QUESTION_TIMEOUT,
            _ => ANSWER_TIMEOUT,
        }
    }

    fn duration(&self) -> Duration {
        match self {
            Self::PlanRebalance { window_ms } => Duration::from_millis((*window_ms).into()),
            _ => Duration::ZERO,
        }
    }

    fn is_read_only(&self) -> bool {
        !matches!(self, Self::Rebalance(_))
    }

    /// A second copy of a plan orders only the moves that are missing.
    fn is_repeatable(&self) -> bool {
        true
    }
}

impl ClusterClient {
    /// Returns the preferences that the first answering node knows. Earlier releases have none.
    pub(crate) async fn preferences(&self) -> Result<Preferences, RequestError> {
        let reply = match self.send(To::Any, &PlacementQuestion::Preferences {}).await {
            Err(RequestError::TooOld(_)) => return Ok(Preferences::default()),
            reply => reply?,
        };
        match reply.answer {
            PlacementAnswer::Preferences(preferences) => Ok(preferences),
            _ => Err(RequestError::Unexpected(reply.node)),
        }
    }
}
