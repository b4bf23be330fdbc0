//! Gives a NAT for servers connections that already have their external ports.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::service::adoption::{
    ADOPTED_MAX, Adopted, AdoptionQuestion, OpenConnection,
};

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
}
