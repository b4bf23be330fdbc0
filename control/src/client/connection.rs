//! Opens connections to nodes, and sends messages over them.

use super::ClusterClient;
use super::error::RequestError;
use super::reply::Reply;
use super::target::{NodeAddress, Peer};
use super::wait::{Wait, WaitHook};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_nf_node::config::node::cluster_id;
use nearstate_nf_node::service::typed::{ANSWER_TIMEOUT, Terms, TypedQuestion};
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_store::consensus::CallError;
use nearstate_store::server::client::{Client, Wanted};
use nearstate_store::{ClusterKey, NodeId};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Time for which a node may stay silent before the client also tries the next one.
const HEAD_START: Duration = Duration::from_millis(500);

/// An open connection to a node, for one message or several.
#[derive(Debug)]
pub(crate) struct Connection {
    client: Client,
    node: Peer,
    on_wait: WaitHook,
}

impl Connection {
    /// The node at the other end.
    pub(crate) const fn node(&self) -> &Peer {
        &self.node
    }

    /// Whether the node is in another cluster than that of this lineage. An unknown lineage is 0,
    /// and matches any.
    pub(super) fn is_foreign_to(&self, lineage: u64) -> bool {
        lineage != 0 && ![0, lineage].contains(&self.client.lineage())
    }

    /// The error for a node of another cluster.
    pub(super) fn foreign_error(self) -> RequestError {
        let why = "a node of another cluster of this name has its address".to_owned();
        RequestError::NoAnswer { node: self.node, why }
    }

    /// Sends a message and waits for the answer. A refusal is an error.
    pub(crate) async fn send<M: TypedQuestion>(
        &self,
        message: &M,
    ) -> Result<Reply<M::Answer>, RequestError> {
        let bytes = self.call(message).await?;
        let declined = |it| RequestError::of_declined(self.node.clone(), it);
        Ok(Reply { answer: M::read_answer(&bytes).map_err(declined)?, node: self.node.clone() })
    }

    /// Sends a message. It asks for the node's name before an order, which may have to wait, and
    /// after a refusal.
    pub(super) async fn send_and_name<M: TypedQuestion>(
        &mut self,
        message: &M,
    ) -> Result<Reply<M::Answer>, RequestError> {
        if !message.terms().is_read_only {
            self.learn_name().await;
        }
        let mut result = self.send(message).await;
        if let Err(RequestError::Refused { node, .. }) = &mut result {
            self.learn_name().await;
            node.clone_from(&self.node);
        }
        result
    }

    /// Asks the node for its name, unless the client knows it.
    async fn learn_name(&mut self) {
        if self.node.name.is_none()
            && let Ok(reply) = self.send(&Question::Presence { from: None }).await
            && let Answer::Presence(presence) = reply.answer
        {
            self.node.name = Some(presence.name);
        }
    }

    async fn call(&self, message: &impl TypedQuestion) -> Result<Vec<u8>, RequestError> {
        let Terms { timeout, duration, .. } = message.terms();
        let call = self.client.call(message.to_bytes(), timeout);
        let wait = Wait::Answer(self.node.clone());
        let answer = self.on_wait.watch_after(duration, wait, call).await;
        answer.map_err(|error| match error {
            CallError::TooLarge(bytes) => RequestError::TooLarge(bytes),
            _ => RequestError::NoAnswer { node: self.node.clone(), why: error.to_string() },
        })
    }
}

impl ClusterClient {
    /// Connects to the node at an address, if it belongs to the cluster of the last map.
    pub(crate) async fn connect(&self, address: SocketAddr) -> Result<Connection, RequestError> {
        let connection = self.connect_peer(self.peer(address)).await?;
        if connection.is_foreign_to(self.lineage.load(Ordering::Relaxed)) {
            return Err(connection.foreign_error());
        }
        Ok(connection)
    }

    /// Connects to the member with this id. Another member may have taken its address.
    pub(super) async fn connect_member(
        &self,
        address: SocketAddr,
        id: NodeId,
    ) -> Result<Connection, RequestError> {
        let connection = self.connect(address).await?;
        let found = connection.client.node();
        // A starting node has no id yet, and its refusal says so.
        if found != id && found != NodeId(0) {
            let why = format!("the node with id {} has its address", found.0);
            return Err(RequestError::NoAnswer { node: connection.node, why });
        }
        Ok(connection)
    }

    /// Connects to the first address of a node that answers.
    pub(crate) async fn connect_named(
        &self,
        node: &NodeAddress,
    ) -> Result<Connection, RequestError> {
        let unknown = |why: String| RequestError::UnknownHost { name: node.clone(), why };
        let lookup = lookup_host(node.as_str());
        let addresses = self.on_wait.watch(Wait::Resolver(node.clone()), lookup).await;
        let mut last = unknown("no address".to_owned());
        for address in addresses.map_err(|error| unknown(error.to_string()))? {
            let name = self.peer(address).name.or_else(|| node.name.clone());
            match self.connect_peer(Peer { name, address }).await {
                // A host name may have addresses without a listener, such as IPv6 beside IPv4.
                Err(error @ RequestError::NoAnswer { .. }) => last = error,
                connected => return connected,
            }
        }
        Err(last)
    }

    /// Reads the key file on another thread, because a file system may stall.
    pub(crate) async fn read_key(&self) -> Result<Option<ClusterKey>, RequestError> {
        let Some(file) = self.target.key_file.clone() else { return Ok(None) };
        let read = spawn_blocking(move || ClusterKey::read(&file));
        Ok(Some(read.await.expect("reading a key file does not panic")?))
    }

    async fn connect_peer(&self, node: Peer) -> Result<Connection, RequestError> {
        let key = self.read_key().await?;
        let wanted = Wanted { cluster: cluster_id(&self.target.cluster), lineage: 0, key };
        let handshake = Client::connect_to(wanted, node.address, ANSWER_TIMEOUT);
        match self.on_wait.watch(Wait::Answer(node.clone()), handshake).await {
            Ok(client) => Ok(Connection { client, node, on_wait: self.on_wait.clone() }),
            Err(error) => Err(RequestError::of_connection(node, &self.target.cluster, error)),
        }
    }
}

/// Connects to the nodes of a target, one after the other, until one serves a request.
pub(super) struct Failover<'a> {
    client: &'a ClusterClient,
    /// Positions of the nodes that have neither failed nor been returned.
    untried: VecDeque<usize>,
    errors: Vec<RequestError>,
}

impl<'a> Failover<'a> {
    /// Begins with the node at position `first`.
    pub(super) fn new(client: &'a ClusterClient, first: usize) -> Self {
        let count = client.target.nodes.len();
        Self { client, untried: (first..count).chain(0..first).collect(), errors: Vec::new() }
    }

    /// Notes why the last connection was of no use.
    pub(super) fn failed(&mut self, error: RequestError) {
        self.errors.push(error);
    }

    /// Returns the next node that accepts a connection, with its position. A silent node delays
    /// the one after it by [`HEAD_START`] only.
    pub(super) async fn next(&mut self) -> Result<(usize, Connection), RequestError> {
        let client = self.client;
        let attempt =
            |at: usize| async move { (at, client.connect_named(&client.target.nodes[at]).await) };
        let mut waiting = self.untried.clone();
        let mut attempts = FuturesUnordered::new();
        while !self.untried.is_empty() {
            attempts.extend(waiting.pop_front().map(attempt));
            let (at, connected) = tokio::select! {
                Some(ended) = attempts.next() => ended,
                () = sleep(HEAD_START), if !waiting.is_empty() => continue,
            };
            self.untried.retain(|other| *other != at);
            match connected {
                Ok(connection) => return Ok((at, connection)),
                Err(error) if error.is_about_key_file() => return Err(error),
                Err(error) => self.failed(error),
            }
        }
        Err(RequestError::of_all(core::mem::take(&mut self.errors)))
    }
}
