//! A client's connection to a node. It sends requests to the node's [`super::driver::AppHandler`].

#![expect(clippy::disallowed_methods, reason = "starts the task of its connection")]

use super::serve::Server;
use crate::consensus::CallError;
use crate::host::world;
use crate::net::channel::{Channel, HandshakeError};
use crate::net::cluster_key::{ClusterKey, Secret};
use crate::net::connection::{Caller, Connection, Serve, run};
use crate::net::dial::{handshake, keys_to_try};
use crate::net::messages::{APP_BYTES_MAX, Hello, Refused, Request, Response};
use crate::net::transport::check_lineage;
use crate::types::NodeId;
use core::net::SocketAddr;
use core::time::Duration;
use futures::future::BoxFuture;
use std::io;
use std::sync::{Arc, Weak};
use thiserror::Error;

/// Reasons why a client cannot connect to a node.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// The connection failed or broke.
    #[error("cannot connect to {address}: {source}")]
    Io {
        /// The node's address.
        address: SocketAddr,
        /// The error of the system or of the stream's format.
        source: io::Error,
    },
    /// The node belongs to another cluster.
    #[error(
        "the node at {0} belongs to another cluster: give the name that its configuration has as \
         `cluster`, or the address of another node"
    )]
    OtherCluster(SocketAddr),
    /// The other end does not answer like a node.
    #[error(
        "{address} does not answer like a node of this version ({what}): another program listens \
         there, or a node of another version; the node's ready line shows its address"
    )]
    Stranger {
        /// The node's address.
        address: SocketAddr,
        /// Description of the invalid answer.
        what: String,
    },
    /// The other end closed the connection without an answer.
    #[error(
        "{0} ends the connection without an answer: another program listens there, or a node that \
         is just ending, has too many clients, or is of another version"
    )]
    Ended(SocketAddr),
    /// The other end accepted the connection but did not answer.
    #[error(
        "{0} accepts connections but does not answer: another program listens there, or a node \
         that hangs"
    )]
    Mute(SocketAddr),
    /// The node refused the connection.
    #[error("{address} refuses this connection: {reason}")]
    Refused {
        /// The node's address.
        address: SocketAddr,
        /// The reason.
        reason: Refused,
    },
    /// The connection was not established in time.
    #[error("{0} cannot be reached in time")]
    Timeout(SocketAddr),
}

impl ConnectError {
    /// Returns whether the other end is certainly no node of this cluster, so that a retry is
    /// useless.
    #[must_use]
    pub const fn is_stranger(&self) -> bool {
        match self {
            Self::OtherCluster(_) | Self::Stranger { .. } => true,
            Self::Refused { reason, .. } => reason.is_about_keys(),
            _ => false,
        }
    }

    fn of(address: SocketAddr, error: HandshakeError) -> Self {
        match error {
            HandshakeError::Refused(Refused::Cluster(_)) => Self::OtherCluster(address),
            HandshakeError::Refused(reason) => Self::Refused { address, reason },
            HandshakeError::Frame(source) => match source.kind() {
                io::ErrorKind::InvalidData => Self::Stranger { address, what: source.to_string() },
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                    Self::Ended(address)
                }
                _ => Self::Io { address, source },
            },
            HandshakeError::Io(source) => Self::Io { address, source },
        }
    }
}

/// A client's open connection. Dropping it closes the connection.
#[derive(Debug)]
pub struct Client {
    connection: Arc<Connection>,
    node: NodeId,
    lineage: u64,
}

/// The cluster that a client wants to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The cluster's number.
    pub cluster: u64,
    /// The random number of the cluster's formation; 0 accepts any.
    pub lineage: u64,
    /// The cluster's key, if it has one.
    pub key: Option<ClusterKey>,
}

impl Client {
    /// Connects to a node of a cluster without a key, with any lineage.
    ///
    /// # Errors
    /// If no node of this cluster and of this version answers at the address.
    pub async fn connect(
        cluster: u64,
        address: SocketAddr,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        Self::connect_to(Wanted { cluster, lineage: 0, key: None }, address, timeout).await
    }

    /// Connects to a node of the wanted cluster.
    ///
    /// # Errors
    /// If no node of this cluster and of this version answers at the address.
    pub fn connect_to(
        wanted: Wanted,
        address: SocketAddr,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Self, ConnectError>> {
        Box::pin(Self::handshake(wanted, address, timeout))
    }

    async fn handshake(
        wanted: Wanted,
        address: SocketAddr,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        let Wanted { cluster, lineage, key } = wanted;
        let hello = Hello { cluster, lineage, from: 0, to: 0, nonce: 0 };
        let (first, second) = keys_to_try(key.as_ref());
        let (channel, theirs) = match greet(address, first, &hello, timeout).await {
            Err(ConnectError::Refused { reason: Refused::OtherKey, .. }) if second.is_some() => {
                greet(address, second, &hello, timeout).await
            }
            greeted => greeted,
        }?;
        if theirs.cluster != cluster {
            return Err(ConnectError::OtherCluster(address));
        }
        check_lineage(lineage, theirs.lineage)
            .map_err(|reason| ConnectError::Refused { address, reason })?;
        let connection =
            Connection::new(Caller::Client, channel.key(), Arc::default(), Arc::default());
        let running = connection.clone();
        tokio::spawn(async move {
            // Nodes send no requests to clients.
            let no_server: Weak<dyn Serve> = Weak::<Server>::new();
            if let Err(error) = run(&running, channel, &no_server).await {
                tracing::warn!(%error, "the node sent invalid data");
            }
            running.close();
        });
        Ok(Self { connection, node: NodeId(theirs.from), lineage: theirs.lineage })
    }

    /// Returns the id of the connected node; 0 if it has none yet (see [`super::before_join`]).
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the lineage of the node's cluster; 0 if the node does not know it.
    #[must_use]
    pub fn lineage(&self) -> u64 {
        self.lineage
    }

    /// Sends a request to the node's handler, and waits for the response.
    ///
    /// # Errors
    /// If there is no response in time.
    pub async fn call(&self, request: Vec<u8>, timeout: Duration) -> Result<Vec<u8>, CallError> {
        if request.len() > APP_BYTES_MAX {
            return Err(CallError::TooLarge(request.len()));
        }
        match self.connection.begin(&Request::App(request))?.within(timeout).await? {
            Response::App(bytes) => Ok(bytes),
            Response::NotServed(reason) => Err(CallError::Refused(reason.to_string())),
            _ => Err(CallError::Garbage("unexpected response".into())),
        }
    }
}

/// Connects to a node and performs the handshake with one key.
async fn greet(
    address: SocketAddr,
    key: Option<Secret>,
    hello: &Hello,
    timeout: Duration,
) -> Result<(Channel, Hello), ConnectError> {
    let stream = tokio::time::timeout(timeout, world::connect(address))
        .await
        .map_err(|_| ConnectError::Timeout(address))?
        .map_err(|source| ConnectError::Io { address, source })?;
    let greeted = tokio::time::timeout(timeout, handshake(stream, key, hello))
        .await
        .map_err(|_| ConnectError::Mute(address))?;
    greeted.map_err(|error| ConnectError::of(address, error))
}

impl Drop for Client {
    fn drop(&mut self) {
        self.connection.close();
    }
}
