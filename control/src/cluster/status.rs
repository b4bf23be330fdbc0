//! The status of a cluster: the map of one node, and the report of every member.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_placement::api::{Request, Response, StatusReport};
use std::net::SocketAddr;

impl ClusterClient {
    /// Returns the counters and replicas of the node at an address.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn node_status(&self, address: SocketAddr) -> Result<StatusReport, RequestError> {
        let reply = self.send(To::Node(address), &Request::Status).await?;
        match reply.answer {
            Response::Status(report) => Ok(*report),
            _ => Err(RequestError::Unexpected(reply.node)),
        }
    }
}
