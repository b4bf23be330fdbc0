//! The kinds of control messages: their encoding, their timeouts, and their refusals.

use super::error::RequestError;
use super::target::Peer;
use nearstate_placement::messages::api::Response;
use nearstate_placement::messages::questions::{Answer, Question};
use std::time::Duration;

/// Timeout for each step of a connection, and for an answer that a node has at hand.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the answer to a question, which may include a change that all replicas store.
pub(crate) const QUESTION_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for a node that reads its files again. It also checks them, which takes a while with a
/// large load balancer.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// A control message that a node answers.
pub(crate) trait Message: Sync {
    /// All answers to messages of this kind.
    type Answer: Send;

    /// The bytes on the wire.
    fn to_bytes(&self) -> Vec<u8>;

    /// Decodes the answer of a node. A refusal is an error.
    fn read_answer(bytes: &[u8], node: &Peer) -> Result<Self::Answer, RequestError>;

    /// How long the node may take to answer.
    fn timeout(&self) -> Duration;

    /// How long the node works on purpose before it answers. That time is no long wait.
    fn duration(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the message changes nothing, so that a second node may always get it.
    fn is_read_only(&self) -> bool;

    /// Whether a second copy changes nothing if the first one has taken effect.
    fn is_repeatable(&self) -> bool {
        self.is_read_only()
    }
}

/// An answer, and the node that gave it.
#[derive(Debug)]
pub(crate) struct Reply<A> {
    pub(crate) node: Peer,
    pub(crate) answer: A,
}

impl Message for Question {
    type Answer = Answer;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8], node: &Peer) -> Result<Answer, RequestError> {
        match Answer::decode(bytes) {
            Ok(Answer::Refused { reason, retry }) => {
                Err(RequestError::Refused { node: node.clone(), reason, retry })
            }
            Ok(answer) => Ok(answer),
            // A node that does not know a question refuses it in the form of release 0.1.0.
            Err(_) if Response::decode(bytes).is_ok() => Err(RequestError::TooOld(node.clone())),
            Err(_) => Err(RequestError::Unexpected(node.clone())),
        }
    }

    fn timeout(&self) -> Duration {
        match self {
            Self::Presence { .. } => ANSWER_TIMEOUT,
            Self::Reload {} => RELOAD_TIMEOUT,
            _ => QUESTION_TIMEOUT,
        }
    }

    fn is_read_only(&self) -> bool {
        match self {
            Self::ApplySettings(change) => change.is_trial,
            Self::Presence { .. }
            | Self::Settings { .. }
            | Self::PortsLeft { .. }
            | Self::Levels {} => true,
            _ => false,
        }
    }

    fn is_repeatable(&self) -> bool {
        match self {
            // A document that the cluster has makes no version.
            Self::ApplySettings(_)
            | Self::SetReplicas { .. }
            | Self::SetTableCapacity { .. }
            | Self::SetShards { .. }
            | Self::RaiseLevel {} => true,
            _ => self.is_read_only(),
        }
    }
}
