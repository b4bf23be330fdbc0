//! Dials other nodes, and keeps a connection to each.
//!
//! While an operator changes the cluster's key, there are two. The dialler tries the first one, and
//! then the second if the other end does not know the first. Once another key is the first, the
//! dialler opens a new connection with it before the old one ends. A gap would look like the end of
//! a process, and followers would replace a healthy owner.

#![expect(clippy::disallowed_methods, reason = "this file owns the tasks of its connections")]

use super::channel::{Channel, HandshakeError};
use super::cluster_key::{ClusterKey, Secret};
use super::frame::FrameKind;
use super::messages::{Hello, Refused, Welcome};
use super::peer::Peer;
use super::transport::{Transport, check_lineage};
use crate::host::lock::lock;
use crate::host::world::{self, Stream};
use crate::mutant::{self, Mutant};
use core::net::SocketAddr;
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;
use tokio::time::timeout;

const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// Delay between two attempts to replace a connection that works, because it has an old key.
const NEW_KEY_RETRY: Duration = Duration::from_secs(10);

impl Transport {
    pub(super) async fn dial_loop(self: Arc<Self>, peer: Arc<Peer>) {
        let mut stopping = self.stopping.subscribe();
        let mut backoff = BACKOFF_MIN;
        while !peer.retired.load(Ordering::SeqCst) && !*self.stopping.borrow() {
            let address = *lock(&peer.address);
            let dialled = match address {
                Some(address) => {
                    timeout(DIAL_TIMEOUT, self.dial_with_any_key(&peer, address)).await
                }
                None => Ok(Err(io::ErrorKind::AddrNotAvailable.into())),
            };
            let node = || self.names.label(peer.id);
            match dialled {
                Ok(Ok(channel)) => {
                    backoff = BACKOFF_MIN;
                    self.run_with_newest_key(&peer, channel).await;
                }
                Ok(Err(error)) => tracing::debug!(node = %node(), %error, "cannot connect"),
                Err(_) => tracing::debug!(node = %node(), "cannot connect in time"),
            }
            tokio::select! {
                () = tokio::time::sleep(backoff) => {}
                () = peer.changed.notified() => {}
                _ = stopping.wait_for(|stop| *stop) => {}
            }
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        peer.dialling.store(false, Ordering::SeqCst);
    }

    /// Runs a connection until it ends. Replaces it when new connections use another key.
    async fn run_with_newest_key(self: &Arc<Self>, peer: &Arc<Peer>, mut channel: Channel) {
        loop {
            let key = channel.key();
            let mut running = self.clone().run_dialled(peer.clone(), channel);
            channel = tokio::select! {
                biased;
                () = &mut running => return,
                newer = self.dial_with_newer_key(peer, key) => newer,
            };
            // The old connection ends by itself once the new one has replaced it.
            tokio::spawn(running);
        }
    }

    fn run_dialled(self: Arc<Self>, peer: Arc<Peer>, channel: Channel) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let connection = self.new_connection(Some(&peer), channel.key());
            let ended = self.run_connection(Some(&peer), &connection, channel).await;
            let address = *lock(&peer.address);
            ended.unwrap_or_else(|error| self.refusals.refuse_invalid(address, &error));
        })
    }

    /// Waits until new connections use another key than `used`, and opens one.
    async fn dial_with_newer_key(&self, peer: &Peer, used: Option<Secret>) -> Channel {
        let (Some(keys), Some(used)) = (&self.identity.key, used) else {
            return core::future::pending().await;
        };
        loop {
            let newer = keys.until_succeeded(used).await;
            let address = *lock(&peer.address);
            if let Some(address) = address {
                let dialled = self.dial(peer, address, Some(newer));
                if let Ok(Ok(channel)) = timeout(DIAL_TIMEOUT, dialled).await {
                    return channel;
                }
            }
            // The other node may get the new key later.
            tokio::time::sleep(NEW_KEY_RETRY).await;
        }
    }

    async fn dial_with_any_key(&self, peer: &Peer, address: SocketAddr) -> io::Result<Channel> {
        let (first, second) = keys_to_try(self.identity.key.as_ref());
        match self.greet(peer, address, first).await {
            Err(HandshakeError::Refused(Refused::OtherKey)) if second.is_some() => {
                self.dial(peer, address, second).await
            }
            greeted => self.check_greeting(peer, address, greeted),
        }
    }

    /// Connects to a peer and performs the dialler's part of the handshake.
    async fn dial(
        &self,
        peer: &Peer,
        address: SocketAddr,
        key: Option<Secret>,
    ) -> io::Result<Channel> {
        let greeted = self.greet(peer, address, key).await;
        self.check_greeting(peer, address, greeted)
    }

    async fn greet(
        &self,
        peer: &Peer,
        address: SocketAddr,
        key: Option<Secret>,
    ) -> Result<(Channel, Hello), HandshakeError> {
        let stream = world::connect(address).await?;
        handshake(stream, key, &self.identity.hello(peer.id.0)).await
    }

    /// Checks that the right node has answered. Counts and logs refusals of both ends.
    fn check_greeting(
        &self,
        peer: &Peer,
        address: SocketAddr,
        greeted: Result<(Channel, Hello), HandshakeError>,
    ) -> io::Result<Channel> {
        let (channel, theirs) = greeted.map_err(|error| {
            match error {
                // Refusals of a node that is leaving are expected.
                HandshakeError::Refused(reason @ Refused::Retired)
                    if self.leaving.load(Ordering::Relaxed) =>
                {
                    self.refusals.counts().count(reason);
                }
                HandshakeError::Refused(reason) => {
                    self.refusals.refuse(Some(address), reason, &reason, "this node was refused");
                }
                HandshakeError::Frame(ref error) => {
                    self.refusals.refuse_invalid(Some(address), error)
                }
                HandshakeError::Io(_) => {}
            }
            io::Error::from(error)
        })?;
        let wrong = if theirs.cluster != self.identity.cluster {
            Err(Refused::Cluster(theirs.cluster))
        } else if check_lineage(self.identity.lineage, theirs.lineage).is_err() {
            Err(Refused::Lineage(theirs.lineage))
        } else if theirs.from != peer.id.0 && !mutant::is(Mutant::TakesAnyName) {
            Err(Refused::WrongNode(theirs.from))
        } else {
            peer.check_nonce(theirs.nonce)
        };
        if let Err(reason) = wrong {
            self.refusals.refuse(Some(address), reason, &reason, "refused the node that answered");
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, reason));
        }
        Ok(channel)
    }
}

/// Returns the key for a new connection, and the one to try if the other end does not know it.
pub(crate) fn keys_to_try(keys: Option<&ClusterKey>) -> (Option<Secret>, Option<Secret>) {
    let mut secrets = keys.into_iter().flat_map(ClusterKey::secrets);
    (secrets.next(), secrets.next())
}

/// Performs the dialler's part of the handshake, and returns the other end's hello.
pub(crate) async fn handshake(
    stream: Stream,
    key: Option<Secret>,
    hello: &Hello,
) -> Result<(Channel, Hello), HandshakeError> {
    let mut channel = Channel::new(stream);
    channel.initiate_encryption(key).await?;
    channel.send(FrameKind::Hello, &hello.encode().map_err(io::Error::other)?).await?;
    let frame = channel.frame().await.map_err(HandshakeError::Frame)?;
    match Welcome::decode(&frame.body).map_err(io::Error::other)? {
        Welcome::Accepted(theirs) if frame.kind == FrameKind::Hello => Ok((channel, theirs)),
        Welcome::Accepted(_) => Err(io::Error::from(io::ErrorKind::InvalidData).into()),
        Welcome::Refused(reason) => Err(HandshakeError::Refused(reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::connection::{Caller, Responder, Serve};
    use crate::net::messages::{Request, Response};
    use crate::net::transport::Identity;
    use crate::types::NodeId;
    use std::net::TcpListener;
    use tokio::sync::mpsc;

    /// Far longer than any step takes. Only a hang reaches this limit.
    const TIMEOUT: Duration = Duration::from_secs(60);
    const OLD: [u8; 32] = [1; 32];
    const NEW: [u8; 32] = [2; 32];

    /// Passes requests to the test, which answers them.
    struct Server(mpsc::UnboundedSender<Responder>);

    impl Serve for Server {
        fn serve(&self, _: Caller, _: Request, answer: Responder) {
            self.0.send(answer).unwrap();
        }
    }

    /// A node with its own copy of the key file.
    struct Node {
        transport: Arc<Transport>,
        key: ClusterKey,
        address: SocketAddr,
        requests: mpsc::UnboundedReceiver<Responder>,
        _server: Arc<Server>,
    }

    impl Node {
        fn start(id: u64, key: ClusterKey) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let node = NodeId(id);
            let shared = Some(key.clone());
            let identity = Identity { cluster: 1, lineage: 2, node, nonce: id, key: shared };
            let transport = Transport::new(identity);
            let (sender, requests) = mpsc::unbounded_channel();
            let server = Arc::new(Server(sender));
            let serve: std::sync::Weak<Server> = Arc::downgrade(&server);
            drop(transport.run(Box::new(listener), serve).unwrap());
            Self { transport, key, address, requests, _server: server }
        }

        /// Waits until the connection to another node was opened with a key. `may_break` says
        /// whether there may be no connection meanwhile.
        async fn uses(&self, to: u64, key: [u8; 32], may_break: bool) {
            let mut changes = self.transport.connection_changes();
            let changed = async {
                loop {
                    let connection = self.transport.connection(NodeId(to));
                    assert!(may_break || connection.is_some(), "no connection to {to}");
                    if connection.is_some_and(|it| it.key() == Some(Secret::new(key))) {
                        return;
                    }
                    changes.changed().await.unwrap();
                }
            };
            timeout(TIMEOUT, changed).await.expect("the key is never used");
        }
    }

    #[tokio::test]
    async fn a_new_key_takes_over_without_a_gap_and_open_requests_are_answered() {
        let [old, new] = [OLD, NEW].map(ClusterKey::new);
        let mut nodes = [1, 2].map(|id| Node::start(id, ClusterKey::new(OLD)));
        nodes[1].transport.set_peers(&[(NodeId(1), nodes[0].address)]);
        for (node, other) in nodes.iter().zip([2, 1]) {
            node.uses(other, OLD, true).await;
        }
        let request = Request::App(vec![1]);
        let asked = [0, 1]
            .map(|at: usize| nodes[at].transport.begin(NodeId(2 - at as u64), &request).unwrap());
        let mut held = Vec::new();
        for node in &mut nodes {
            held.push(node.requests.recv().await.unwrap());
        }
        let replaced = nodes[1].transport.connection(NodeId(1)).unwrap();
        for keys in [ClusterKey::changing(OLD, NEW), ClusterKey::changing(NEW, OLD)] {
            nodes.iter().for_each(|node| assert!(node.key.replace(&keys)));
            assert!(nodes.iter().all(|node| node.transport.connected_without(&old).is_empty()));
        }
        for (node, other) in nodes.iter().zip([2, 1]) {
            node.uses(other, NEW, false).await;
            assert!(node.transport.connected_without(&new).is_empty());
        }
        assert!(!replaced.is_closed(), "it has open requests");
        held.into_iter().for_each(|answer| answer.send(&Response::App(vec![2])));
        for answer in asked {
            assert_eq!(answer.within(TIMEOUT).await.unwrap(), Response::App(vec![2]));
        }
        let mut changes = nodes[1].transport.connection_changes();
        while !replaced.is_closed() {
            timeout(TIMEOUT, changes.changed()).await.expect("it never ends").unwrap();
        }
        nodes.iter().for_each(|node| assert!(node.key.replace(&new)));
        for (node, other) in nodes.iter().zip([2, 1]) {
            node.uses(other, NEW, false).await;
            node.transport.stop();
        }
    }

    #[tokio::test]
    async fn requests_to_a_silent_node_fail_at_once_unless_all_nodes_are_silent() {
        let nodes = [1, 2, 3].map(|id| Node::start(id, ClusterKey::new(OLD)));
        let transport = &nodes[2].transport;
        let others = [1, 2].map(NodeId);
        transport.set_peers(&[0, 1].map(|at| (others[at], nodes[at].address)));
        for other in others {
            nodes[2].uses(other.0, OLD, true).await;
        }
        let asked = transport.begin(others[0], &Request::App(vec![1])).unwrap();
        let open_after = |since| {
            transport.close_silent_since(crate::Time(since));
            others.map(|it| transport.connection(it).is_some())
        };
        assert_eq!(open_after(u64::MAX), [true, true]);
        transport.forget_contacts(&others[..1]);
        assert_eq!(open_after(1), [false, true]);
        assert_eq!(asked.within(TIMEOUT).await, Err(crate::consensus::CallError::Broken));
        nodes[2].uses(1, OLD, true).await;
    }

    /// Such a node has an older release, or its operator forgot a step.
    #[tokio::test]
    async fn a_node_with_one_key_stays_connected_until_that_key_is_removed() {
        let behind = ClusterKey::new(OLD);
        let ahead = ClusterKey::changing(NEW, OLD);
        let nodes = [Node::start(1, behind), Node::start(2, ahead)];
        nodes[1].transport.set_peers(&[(NodeId(1), nodes[0].address)]);
        nodes[1].uses(1, OLD, true).await;
        nodes[0].uses(2, OLD, true).await;
        let new = ClusterKey::new(NEW);
        assert_eq!(nodes[0].transport.connected_without(&new), [NodeId(2)]);
        assert!(nodes[0].key.replace(&new));
        nodes[1].uses(1, NEW, true).await;
        nodes.iter().for_each(|node| node.transport.stop());
    }
}
