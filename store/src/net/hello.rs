//! The handshake: each end states its identity, and the acceptor admits or refuses the dialler.

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

/// The first message of each side.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The cluster's number.
    pub cluster: u64,
    /// A random number drawn when the cluster was formed, or 0 if the sender does not know it. It
    /// distinguishes two clusters of one name.
    pub lineage: u64,
    /// The sender's node id. 0 is a client, which is not a member of the cluster.
    pub from: u64,
    /// The node id that the sender expects to reach; 0 if it accepts any.
    pub to: u64,
    /// The sender's incarnation: a random number drawn when a node starts without memory. A durable
    /// node keeps it. It distinguishes two nodes that use one id.
    pub nonce: u64,
}

/// The acceptor's answer to a [`Hello`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Welcome {
    /// The connection is accepted. Contains the acceptor's identity.
    Accepted(Hello),
    /// The connection is refused.
    Refused(Refused),
}

/// Reasons to refuse a connection.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// The acceptor belongs to another cluster.
    #[error(
        "it belongs to another cluster, with another name: if both ends should be in one cluster, \
         give them the same `cluster`; otherwise remove the address from the `seeds` of the end \
         that connects (the address of a member that has moved or ended is dropped by itself)"
    )]
    Cluster(u64),
    /// The acceptor belongs to another cluster of the same name.
    #[error(
        "it belongs to another cluster of the same name, formed at another time: if this lasts, \
         check `seeds`, and compare the members that `nearstate status` shows at both ends \
         (`nearstate start-anew` lets a node forget a cluster that is gone)"
    )]
    Lineage(u64),
    /// Another node uses this address.
    #[error("this is the address of node-{0}")]
    WrongNode(u64),
    /// Another incarnation used the id. Its memory was lost, so the id may not be used again.
    #[error("its id was used by another process before; start with a new id")]
    Reincarnated,
    /// The id was removed from the cluster.
    #[error("its id was removed from the cluster; start with a new id")]
    Retired,
    /// The older node dialled the newer one, or a node dialled itself.
    #[error("connections are made by the node with the larger id")]
    Direction,
    /// All places for connections are taken.
    #[error("too many connections")]
    Full,
    /// The dialler has no key, and this cluster has one.
    #[error(
        "it accepts only connections with the cluster's key: use a copy of its key file \
         (`key-file` in a node's configuration, --key-file of a command)"
    )]
    NoKey,
    /// The dialler has another key.
    #[error("it has another key: all nodes and commands need the same key file")]
    OtherKey,
    /// The dialler has a key, and the acceptor has none.
    #[error(
        "it has no key, and this end has one: remove the key file here, or give it the same one"
    )]
    Keyless,
}

impl Refused {
    /// Returns whether the refusal is sent before both ends have proved that they have the key.
    #[must_use]
    pub const fn is_about_keys(self) -> bool {
        matches!(self, Self::NoKey | Self::OtherKey | Self::Keyless)
    }
}
