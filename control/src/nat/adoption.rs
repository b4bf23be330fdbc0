//! Gives a NAT for servers connections that already have their external ports.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::service::adoption::{
    ADOPTED_MAX, Adopted, AdoptionQuestion, OpenConnection,
};
use nearstate_nf_node::service::take_over::{TakeOverAnswer, TakeOverQuestion};

impl ClusterClient {
    /// Returns the outcome of each connection. A repeated call changes nothing.
    #[doc(hidden)]
    pub async fn adopt(&self, all: &[OpenConnection]) -> Result<Vec<Adopted>, RequestError> {
        let mut outcomes = Vec::new();
        for some in all.chunks(ADOPTED_MAX) {
            let question = self.about(AdoptionQuestion::AdoptConnections(some.to_vec()));
            outcomes.extend(self.send(To::Any, &question).await?.answer);
        }
        Ok(outcomes)
    }

    /// Sends a question of a take-over to any node.
    #[doc(hidden)]
    pub async fn take_over(
        &self,
        question: &TakeOverQuestion,
    ) -> Result<TakeOverAnswer, RequestError> {
        Ok(self.send(To::Any, question).await?.answer)
    }
}
