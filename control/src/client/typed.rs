//! Sends the questions that declare the type of their answer.

use super::{ANSWER_TIMEOUT, ClusterClient, Message, Peer, RequestError};
use nearstate_nf_node::service::typed::TypedQuestion;
use nearstate_store::TenantId;
use std::time::Duration;

/// A question with the tenant that it is about.
pub(crate) struct About<Q> {
    tenant: Option<TenantId>,
    question: Q,
}

impl<Q: TypedQuestion> Message for About<Q> {
    type Answer = Q::Answer;

    fn to_bytes(&self) -> Vec<u8> {
        self.question.encode_about(self.tenant)
    }

    fn read_answer(bytes: &[u8], node: &Peer) -> Result<Q::Answer, RequestError> {
        serde_json::from_slice(bytes).map_err(|_| RequestError::TooOld(node.clone()))
    }

    fn timeout(&self) -> Duration {
        ANSWER_TIMEOUT
    }

    fn is_read_only(&self) -> bool {
        true
    }
}

impl ClusterClient {
    /// Makes a question one about this client's tenant.
    pub(crate) fn about<Q: TypedQuestion>(&self, question: Q) -> About<Q> {
        About { tenant: self.tenant.as_ref().map(|tenant| tenant.id()), question }
    }
}
