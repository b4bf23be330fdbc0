//! Why a request to a node got no usable answer.
//!
//! The texts name no flags, because not every caller has a command line. Errors of operations wrap
//! [`RequestError`] as their source, not transparently, so that callers find it and add hints.

use super::majority::LostMajority;
use super::target::{NodeAddress, Peer};
use nearstate_nf_node::service::typed::Declined;
use nearstate_store::ClusterKeyError;
use nearstate_store::net::messages::APP_BYTES_MAX;
use nearstate_store::server::client::ConnectError;
use thiserror::Error;

/// How a node begins its refusal before it has joined a cluster. The wire format has no other
/// mark for a refusal that proves that nothing was proposed.
const ONLY_STARTING: &str = "this node is only starting and in no cluster yet";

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
    /// The node refused the request. With `retry`, an order may still take effect: see the reason.
    #[error("{node} refuses: {reason}")]
    Refused {
        /// The node.
        node: Peer,
        /// The node's reason, and what the operator can do.
        reason: String,
        /// Whether the same request may succeed later, or at another node.
        retry: bool,
    },
    /// Shards that the operation needs have lost their majority.
    #[error("{lost}{}", refusal.as_ref().map_or(String::new(), |it| format!("\n  {it}")))]
    NoMajority {
        /// The shards, and the silent nodes.
        lost: LostMajority,
        /// What became of the order, if one has failed.
        refusal: Option<String>,
    },
    /// The node's release does not know the request.
    #[error("the release of {0} is too old for this request: upgrade it first")]
    TooOld(Peer),
    /// The request has this many bytes, and does not fit into a message. No node has got it.
    #[error("the request has {0} bytes, and a message may have {APP_BYTES_MAX}: shorten it")]
    TooLarge(usize),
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
    /// Whether the client's key file cannot be used, so that no node can be reached.
    #[must_use]
    pub const fn is_about_key_file(&self) -> bool {
        matches!(self, Self::KeyFile(_))
    }

    /// Whether a member has refused for now, as during a change of owner.
    pub(super) fn may_pass(&self) -> bool {
        let Self::Refused { retry: true, reason, .. } = self else { return false };
        !reason.starts_with(ONLY_STARTING)
    }

    /// Whether another node may get the message that was sent and failed with this error.
    pub(super) fn allows_next_node(&self, is_read_only: bool) -> bool {
        match self {
            Self::Refused { retry: true, reason, .. } => {
                is_read_only || reason.starts_with(ONLY_STARTING)
            }
            Self::NoAnswer { .. } => is_read_only,
            _ => false,
        }
    }

    /// Takes the node's name out, for a text that already begins with it.
    pub(crate) fn without_name(mut self) -> Self {
        if let Self::NoAnswer { node, .. }
        | Self::OtherCluster { node, .. }
        | Self::Handshake { node, .. }
        | Self::Refused { node, .. }
        | Self::TooOld(node)
        | Self::Unexpected(node) = &mut self
        {
            node.name = None;
        }
        self
    }

    pub(super) fn of_declined(node: Peer, declined: Declined) -> Self {
        match declined {
            Declined::Refused { reason, retry } => Self::Refused { node, reason, retry },
            Declined::TooOld => Self::TooOld(node),
            Declined::Unexpected => Self::Unexpected(node),
        }
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_goes_to_the_next_node_only_after_a_starting_one() {
        let node = Peer { name: None, address: ([127, 0, 0, 1], 7001).into() };
        let refused = |reason: &str, retry| RequestError::Refused {
            node: node.clone(),
            reason: reason.to_owned(),
            retry,
        };
        let unknown = refused("whether the proposal takes effect is unknown", true);
        let silent = RequestError::NoAnswer { node: node.clone(), why: String::new() };
        for error in [unknown, silent] {
            assert!(error.allows_next_node(true) && !error.allows_next_node(false), "{error}");
        }
        assert!(refused(&format!("{ONLY_STARTING}; try again"), true).allows_next_node(false));
        assert!(!refused("no such slot", false).allows_next_node(true));
    }
}
