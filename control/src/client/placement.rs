//! Sends questions about the placement, and reads the preferences of a cluster.

use super::{ClusterClient, RequestError, To};
use nearstate_nf_node::service::placement::PlacementQuestion;
use nearstate_placement::planning::preferences::Preferences;

impl ClusterClient {
    /// Returns the preferences that the first answering node knows. Earlier releases have none.
    pub(crate) async fn preferences(&self) -> Result<Preferences, RequestError> {
        match self.send(To::Any, &PlacementQuestion::Preferences {}).await {
            Err(RequestError::TooOld(_)) => Ok(Preferences::default()),
            reply => reply?.expected(),
        }
    }
}
