//! The questions of a steerer to single members, besides those for the map.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::service::{NodeSteering, SteeringQuestion};
use nearstate_placement::Member;
use nearstate_placement::messages::questions::Question;
use nearstate_placement::system::settings::Settings;

impl ClusterClient {
    /// Asks a member for the part of its configuration that steerers need. Returns `None` if its
    /// release is 0.2.0 or older.
    ///
    /// # Errors
    /// If the member does not answer.
    pub async fn node_steering(
        &self,
        member: &Member,
    ) -> Result<Option<NodeSteering>, RequestError> {
        match self.send(To::member(member), &SteeringQuestion::Steering {}).await {
            Err(RequestError::TooOld(_)) => Ok(None),
            reply => Ok(Some(reply?.answer)),
        }
    }

    /// Waits up to `wait_ms` until a member has newer settings than `known`. Returns `None` if it
    /// has none, at once if its release is 0.1.0.
    ///
    /// # Errors
    /// If the member does not answer within some seconds.
    pub async fn newer_settings(
        &self,
        member: &Member,
        known: &Settings,
        wait_ms: u32,
    ) -> Result<Option<Settings>, RequestError> {
        let question = Question::Settings { newer_than: known.mark(), wait_ms };
        match self.send(To::member(member), &question).await {
            Err(RequestError::TooOld(_)) => Ok(None),
            reply => reply?.expected(),
        }
    }
}
