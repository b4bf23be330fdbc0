//! Why a request to a node got no usable answer.
//!
//! The texts name no flags, because not every caller has a command line. Errors of operations wrap
//! [`RequestError`] as their source, not transparently, so that callers find it and add hints.

use super::target::{NodeAddress, Peer};
use nearstate_store::ClusterKeyError;
use nearstate_store::server::client::ConnectError;
use thiserror::Error;

/// Why a request got no usable answer.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The target has no nodes.
    #[error("no node of the cluster is named")]
    NoNodes,
    /// A host name has no address.
    #[error("{name} cannot be resolved ({why}); give the address of a node as IP:PORT")]
    UnknownHost {
        /// The host name and the port.
        name: NodeAddress,
        /// The resolver's error.
        why: String,
    },
    /// The key file cannot be used.
    #[error("{0}")]
    KeyFile(#[from] ClusterKeyError),
    /// No connection, or no answer in time. A request that was sent may have taken effect.
    #[error(
        "{} at {}: {why}; check that it runs, and compare the address with its ready line and with \
         the key `listen` of its configuration",
        node.name.as_ref().map_or("no node answers".into(), |it| format!("{it} does not answer")),
        node.address
    )]
    NoAnswer {
        /// The node.
        node: Peer,
        /// What happened instead.
        why: String,
    },
    /// The node belongs to a cluster with another name.
    #[error("{node} belongs to another cluster than \"{cluster}\"")]
    OtherCluster {
        /// The node.
        node: Peer,
        /// The cluster name of the request.
        cluster: String,
    },
    /// The other end accepts TCP connections, but refuses this client or is not a working node.
    #[error("{}{source}", node.name.as_ref().map_or(String::new(), |it| format!("{it} at ")))]
    Handshake {
        /// The node.
        node: Peer,
        /// What went wrong. Its text begins with the address.
        source: ConnectError,
    },
    /// The node refused the request, which changed nothing.
    #[error("{node} refuses: {reason}")]
    Refused {
        /// The node.
        node: Peer,
        /// The node's reason, and what the operator can do.
        reason: String,
        /// Whether the same request may succeed later, or at another node.
        retry: bool,
    },
    /// The node's release does not know the request.
    #[error("the release of {0} is too old for this request: upgrade it first")]
    TooOld(Peer),
    /// The answer does not belong to the request.
    #[error("{0} sent an unexpected response; check that it runs the same version")]
    Unexpected(Peer),
    /// Each of several nodes failed.
    #[error(
        "none of the {} nodes can be used:{}",
        .0.len(),
        .0.iter().map(|error| format!("\n  {error}")).collect::<String>()
    )]
    AllFailed(Vec<RequestError>),
}

impl RequestError {
    pub(super) fn of_connection(node: Peer, cluster: &str, error: ConnectError) -> Self {
        match error {
            ConnectError::OtherCluster(_) => Self::OtherCluster { node, cluster: cluster.into() },
            ConnectError::Io { source, .. } => Self::NoAnswer { node, why: source.to_string() },
            ConnectError::Timeout(_) => {
                Self::NoAnswer { node, why: "the connection timed out".to_owned() }
            }
            source => Self::Handshake { node, source },
        }
    }

    /// Combines the errors of all nodes that were tried. A refusal says more than any silence.
    pub(super) fn of_all(mut errors: Vec<Self>) -> Self {
        match errors.iter().position(|error| matches!(error, Self::Refused { .. })) {
            Some(refusal) => errors.swap_remove(refusal),
            None if errors.len() > 1 => Self::AllFailed(errors),
            None => errors.pop().unwrap_or(Self::NoNodes),
        }
    }
}
