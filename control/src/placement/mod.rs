//! Where shards and replicas are, and the operations that change it: drains and rebalances.

pub(crate) mod drain;
pub(crate) mod rebalance;
pub(crate) mod report;

use crate::client::{RecordsError, RequestError};
use nearstate_placement::Map;
use nearstate_placement::system::records::RecordRefusal;
use nearstate_store::NodeId;
use thiserror::Error;

/// Why a drain or a rebalance was not done.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// The cluster refuses the request, or does not answer.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The cluster cannot store the order.
    #[error("{0}")]
    NotStored(RecordRefusal),
    /// No member has or had this name.
    #[error("the cluster has no node {0:?}: `nearstate status` shows the names")]
    UnknownNode(String),
    /// All other nodes are drained or gone.
    #[error("{0} is the last node that takes work: start or undrain another one first")]
    LastNode(String),
    /// The operation will not end. Holds the reason, and what the operator can do.
    #[error("{0}")]
    Interrupted(String),
}

impl From<RecordsError> for PlacementError {
    fn from(error: RecordsError) -> Self {
        match error {
            RecordsError::Refused(refusal) => Self::NotStored(refusal),
            RecordsError::Request(error) => Self::Request(error),
        }
    }
}

/// The name of a member, or the id of a node that the map has forgotten.
fn name_of(map: &Map, node: NodeId) -> String {
    map.member(node).map_or_else(|| node.to_string(), |member| member.name.clone())
}
