//! One TCP connection for each pair of nodes. All shards share it, and both ends send requests.
//!
//! The node with the larger id dials (`dial`). New nodes have larger ids, so the older
//! members need not know a new node's address in advance. Clients dial too, and have no id. The
//! handshake refuses a connection from another cluster, with another wire version, for another
//! node, or with an id that was removed or belonged to an earlier incarnation (promise P6).
//! Refusals are counted and logged. If the cluster has a key, ends without the key are refused
//! before they can send a hello ([`super::cluster_key`]).
//!
//! One task for each connection reads and writes. All queued messages are sent in one system call.
//! When a connection breaks, all requests that await a response on it fail at once. This file knows
//! requests only by the messages of [`super::messages`], and nothing of shards.

#![expect(clippy::disallowed_methods, reason = "this file owns the sockets and their tasks")]

use super::channel::{Channel, HandshakeError};
use super::cluster_key::{ClusterKey, Secret};
use super::connection::{Caller, Connection, Serve, rare, run};
use super::connection_room::{ConnectionRoom, IdleConnection};
use super::frame::FrameKind;
use super::messages::{Hello, Refused, Request, Response, Welcome};
use super::node_names::NodeNames;
use super::peer::Peer;
use super::refusal_counts::{RefusalCounts, RefusalReason};
use super::refusal_log::{LogLimit, RefusalLog, more};
use crate::consensus::CallError;
use crate::host::clock::boot_now;
use crate::host::lock::lock;
use crate::host::world::{Bound, Listener, Stream};
use crate::mutant::{self, Mutant};
use crate::types::{NodeId, Time};
use core::net::SocketAddr;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Nodes that are remembered, including retired ones. Above this number the oldest retired ids are
/// replaced by one limit, because ids only rise.
pub const PEERS_MAX: usize = 4096;
/// Connected clients. One more replaces the client that has been idle longest.
pub const CLIENTS_MAX: usize = 256;
/// Connections without a hello so far. One more replaces the oldest.
const UNKNOWN_PEERS_MAX: usize = 64;
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(5);
/// Time for which a connection goes on after its key was removed, so that the last answers arrive
/// and a dialler can replace the connection.
const REMOVED_KEY_GRACE: Duration = Duration::from_millis(500);
/// Log text for connections that are refused.
const REFUSED: &str = "refused a connection";

/// Identity of this process, as sent in the handshake.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) cluster: u64,
    pub(crate) lineage: u64,
    pub(crate) node: NodeId,
    pub(crate) nonce: u64,
    /// Without a key, connections are not encrypted.
    pub(crate) key: Option<ClusterKey>,
}

impl Identity {
    pub(super) fn hello(&self, to: u64) -> Hello {
        let Self { cluster, lineage, node, nonce, .. } = *self;
        Hello { cluster, lineage, from: node.0, to, nonce }
    }

    /// Checks that a hello comes from this cluster. An unknown lineage (0) matches any.
    fn check_cluster(&self, hello: &Hello) -> Result<(), Refused> {
        if hello.cluster != self.cluster {
            return Err(Refused::Cluster(self.cluster));
        }
        check_lineage(self.lineage, hello.lineage).map_err(|_| Refused::Lineage(self.lineage))
    }
}

/// An accepted connection without a hello so far.
#[derive(Debug)]
struct UnknownPeer {
    since: Time,
    ended: Notify,
}

impl IdleConnection for UnknownPeer {
    fn idle_since(&self) -> Option<Time> {
        Some(self.since)
    }

    fn end(&self) {
        self.ended.notify_one();
    }
}

/// All connections of this process.
pub(crate) struct Transport {
    pub(super) identity: Identity,
    pub(crate) names: Arc<NodeNames>,
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// Ids up to this one that are not among `peers` are retired.
    retired_up_to: AtomicU64,
    serve: OnceLock<Weak<dyn Serve>>,
    /// Refusals by this node, and by the other ends of connections that this node dialled.
    pub(super) refusals: RefusalLog,
    unknown_peers: ConnectionRoom<UnknownPeer>,
    clients: ConnectionRoom<Connection>,
    pub(super) stopping: watch::Sender<bool>,
    /// Whether other nodes may have been told that this node is leaving.
    pub(super) leaving: AtomicBool,
    /// Number of times that a connection to a node began or ended.
    connection_changes: watch::Sender<u64>,
}

impl Transport {
    pub(crate) fn new(identity: Identity) -> Arc<Self> {
        Arc::new(Self {
            identity,
            names: Arc::default(),
            peers: RwLock::default(),
            retired_up_to: AtomicU64::new(0),
            serve: OnceLock::new(),
            refusals: RefusalLog::default(),
            unknown_peers: ConnectionRoom::new(UNKNOWN_PEERS_MAX),
            clients: ConnectionRoom::new(CLIENTS_MAX),
            stopping: watch::Sender::new(false),
            leaving: AtomicBool::new(false),
            connection_changes: watch::Sender::new(0),
        })
    }

    /// Starts to accept connections and to serve their requests. The task returns the listener when
    /// the transport stops.
    pub(crate) fn run(
        self: &Arc<Self>,
        listener: Box<dyn Bound>,
        serve: Weak<dyn Serve>,
    ) -> io::Result<JoinHandle<Box<dyn Listener>>> {
        let listener = listener.listen()?;
        let first = self.serve.set(serve).is_ok();
        assert!(first, "a transport runs once");
        Ok(tokio::spawn(self.clone().accept_loop(listener)))
    }

    /// Returns a receiver that changes when a connection to a node begins or ends.
    pub(crate) fn connection_changes(&self) -> watch::Receiver<u64> {
        self.connection_changes.subscribe()
    }

    pub(crate) const fn refusals(&self) -> &Arc<RefusalCounts> {
        self.refusals.counts()
    }

    /// Marks this node as leaving. Refusals by other nodes are expected and not logged from then
    /// on.
    pub(crate) fn expect_refusals(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    /// Closes all connections and ends all tasks.
    pub(crate) fn stop(&self) {
        self.stopping.send_replace(true);
        for peer in self.all_peers() {
            peer.close();
        }
    }

    /// Replaces the address book. A node that is missing from the new one is retired: its
    /// connection is closed and its id is refused from then on.
    pub(crate) fn set_peers(self: &Arc<Self>, addresses: &[(NodeId, SocketAddr)]) {
        for peer in self.all_peers() {
            let known = lock(&peer.address).is_some();
            if known && !addresses.iter().any(|(id, _)| *id == peer.id) {
                peer.retire();
            }
        }
        for (id, address) in addresses {
            if *id == self.identity.node || id.0 == 0 {
                continue;
            }
            let peer = match self.peer_or_new(*id) {
                Ok(peer) => peer,
                Err(reason) => {
                    let node = self.names.label(*id);
                    tracing::warn!(%node, %reason, "this node does not connect to the other one");
                    continue;
                }
            };
            if lock(&peer.address).replace(*address) != Some(*address) {
                peer.changed.notify_one();
            }
            let dials = *id < self.identity.node && !peer.retired.load(Ordering::SeqCst);
            if dials && !peer.dialling.swap(true, Ordering::SeqCst) {
                tokio::spawn(self.clone().dial_loop(peer));
            }
        }
    }

    /// Returns for each peer the time of the last bytes received from it.
    pub(crate) fn contacts(&self) -> Vec<(NodeId, Time)> {
        let peers = self.all_peers();
        let last_received =
            |peer: &Arc<Peer>| (peer.id, Time(peer.last_received.load(Ordering::Relaxed)));
        peers
            .iter()
            .filter(|peer| !peer.retired.load(Ordering::SeqCst))
            .map(last_received)
            .collect()
    }

    /// Closes the connections to the peers that have been silent since a time. If all have, the
    /// cause is probably at this node, and all stay open.
    pub(crate) fn close_silent_since(&self, since: Time) {
        let is_silent = |peer: &Arc<Peer>| peer.last_received.load(Ordering::Relaxed) < since.0;
        let peers = self.all_peers();
        if !peers.iter().all(is_silent) {
            peers.into_iter().filter(is_silent).for_each(|peer| peer.close());
        }
    }

    /// Treats these peers as never heard from, until they send something again.
    pub(crate) fn forget_contacts(&self, nodes: &[NodeId]) {
        for peer in self.all_peers().iter().filter(|peer| nodes.contains(&peer.id)) {
            peer.last_received.store(0, Ordering::Relaxed);
        }
    }

    /// Queues a request at once, so requests keep their order. The response is awaited later.
    pub(crate) fn begin(&self, to: NodeId, request: &Request) -> Result<Pending, CallError> {
        let connection = self.connection(to).ok_or(CallError::Unreachable(to))?;
        connection.begin(request)
    }

    /// Sends a request and waits for the response.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        self.begin(to, request)?.within(timeout).await
    }

    pub(crate) fn connection(&self, to: NodeId) -> Option<Arc<Connection>> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.get(&to)?.open_connection()
    }

    fn all_peers(&self) -> Vec<Arc<Peer>> {
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        peers.values().cloned().collect()
    }

    fn peer_or_new(&self, id: NodeId) -> Result<Arc<Peer>, Refused> {
        let mut peers = self.peers.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(peer) = peers.get(&id) {
            return Ok(peer.clone());
        }
        if id.0 <= self.retired_up_to.load(Ordering::SeqCst) {
            return Err(Refused::Retired);
        }
        if peers.len() >= PEERS_MAX {
            let is_over = |peer: &&Arc<Peer>| peer.retired.load(Ordering::SeqCst);
            let oldest = peers.values().find(is_over).ok_or(Refused::Full)?.id;
            peers.remove(&oldest);
            self.retired_up_to.fetch_max(oldest.0, Ordering::SeqCst);
        }
        let peer = Peer::new(id);
        peers.insert(id, peer.clone());
        Ok(peer)
    }

    async fn accept_loop(self: Arc<Self>, mut listener: Box<dyn Listener>) -> Box<dyn Listener> {
        let mut stopping = self.stopping.subscribe();
        let mut failures = LogLimit::default();
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept_from() => accepted,
                _ = stopping.wait_for(|stop| *stop) => return listener,
            };
            match accepted {
                Ok((stream, caller)) => {
                    let unknown_peer =
                        Arc::new(UnknownPeer { since: boot_now(), ended: Notify::new() });
                    self.unknown_peers.enter(&unknown_peer);
                    tokio::spawn(self.clone().accept_hello(stream, caller, unknown_peer));
                }
                Err(error) => {
                    if let Some(unlogged) = failures.note(boot_now()) {
                        let more = more(unlogged);
                        let hint = advice_for(&error);
                        tracing::warn!(%error, "cannot accept a connection{more}{hint}");
                    }
                    // Silent connections may hold the file descriptors that are missing.
                    self.unknown_peers.make_room();
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Performs the acceptor's part of the handshake, then runs the connection.
    async fn accept_hello(
        self: Arc<Self>,
        stream: Stream,
        caller: Option<SocketAddr>,
        unknown_peer: Arc<UnknownPeer>,
    ) {
        let mut channel = Channel::new(stream);
        let received = channel.accept_encryption(self.identity.key.as_ref());
        let first = tokio::select! {
            biased;
            first = timeout(HELLO_TIMEOUT, received) => first,
            () = unknown_peer.ended.notified() => {
                let why = "it had sent nothing, and a newer connection needed its place";
                return self.refusals.refuse(caller, RefusalReason::NoRoom, &why, REFUSED);
            }
        };
        self.unknown_peers.leave(&unknown_peer);
        let hello = match first {
            Ok(Ok(frame)) if frame.kind == FrameKind::Hello => {
                Hello::decode(&frame.body).map_err(|_| RefusalReason::Message)
            }
            Ok(Ok(_)) => Err(RefusalReason::Message),
            Err(_) => Err(RefusalReason::Silent),
            Ok(Err(HandshakeError::Refused(reason))) => {
                self.refusals.refuse(caller, reason, &reason, REFUSED);
                send_welcome(&mut channel, &Welcome::Refused(reason)).await;
                return;
            }
            Ok(Err(error)) => {
                self.refusals.refuse_invalid(caller, &error.into());
                if self.identity.key.is_none() {
                    // The frame's header tells an end with another version which version this node
                    // has.
                    let hello = Welcome::Accepted(self.identity.hello(0));
                    send_welcome(&mut channel, &hello).await;
                }
                return;
            }
        };
        match hello {
            Ok(hello) => self.admit_or_refuse(&hello, channel, caller).await,
            Err(reason) => self.refusals.counts().count(reason),
        }
    }

    /// Admits a connection after its hello, or sends the reason for refusing it.
    async fn admit_or_refuse(
        &self,
        hello: &Hello,
        mut channel: Channel,
        caller: Option<SocketAddr>,
    ) {
        if self.identity.node.0 == 0 && hello.from != 0 {
            // A member is dialling an earlier incarnation of this node, which has no id yet. The
            // member retries continuously, so refusals would flood the log.
            return;
        }
        let admitted = self.admit(hello).and_then(|peer| {
            let connection = self.new_connection(peer.as_ref(), channel.key());
            let has_room = peer.is_some() || self.clients.enter(&connection);
            if has_room { Ok((peer, connection)) } else { Err(Refused::Full) }
        });
        match admitted {
            Err(reason) => {
                self.refusals.refuse(caller, reason, &reason, REFUSED);
                send_welcome(&mut channel, &Welcome::Refused(reason)).await;
            }
            Ok((peer, connection)) => {
                let answer = Welcome::Accepted(self.identity.hello(hello.from));
                if send_welcome(&mut channel, &answer).await {
                    let ended = self.run_connection(peer.as_ref(), &connection, channel).await;
                    ended.unwrap_or_else(|error| self.refusals.refuse_invalid(caller, &error));
                }
                self.clients.leave(&connection);
            }
        }
    }

    /// Checks whether the sender of a hello may connect. Returns `None` for a client.
    fn admit(&self, hello: &Hello) -> Result<Option<Arc<Peer>>, Refused> {
        self.identity.check_cluster(hello)?;
        let is_meant = hello.to == 0 || hello.to == self.identity.node.0;
        if !is_meant && !mutant::is(Mutant::TakesAnyName) {
            return Err(Refused::WrongNode(self.identity.node.0));
        }
        if hello.from == 0 {
            return Ok(None);
        }
        if hello.from <= self.identity.node.0 {
            return Err(Refused::Direction);
        }
        let peer = self.peer_or_new(NodeId(hello.from))?;
        peer.check_nonce(hello.nonce)?;
        Ok(Some(peer))
    }

    /// Creates a connection after its handshake, and resets the time of the last received bytes.
    pub(super) fn new_connection(
        &self,
        peer: Option<&Arc<Peer>>,
        key: Option<Secret>,
    ) -> Arc<Connection> {
        let caller = peer.map_or(Caller::Client, |peer| Caller::Node(peer.id));
        let last_received = peer.map_or_else(Arc::default, |peer| peer.last_received.clone());
        last_received.store(boot_now().0, Ordering::Relaxed);
        Connection::new(caller, key, last_received, self.refusals.counts().clone())
    }

    /// Resolves a moment after the key with which the connection was opened is no longer valid.
    async fn until_key_removed(&self, connection: &Connection) {
        let (Some(keys), Some(key)) = (&self.identity.key, connection.key()) else {
            return core::future::pending().await;
        };
        keys.until_removed(key).await;
        tokio::time::sleep(REMOVED_KEY_GRACE).await;
        let with = match connection.caller() {
            Caller::Node(node) => self.names.label(node),
            Caller::Client => "a client".to_owned(),
        };
        tracing::info!(%with, "ended a connection: its key was removed");
    }

    /// Returns the nodes with connections that a new set of keys ends.
    pub(crate) fn connected_without(&self, newer: &ClusterKey) -> Vec<NodeId> {
        let ends = |peer: &Arc<Peer>| {
            let key = peer.open_connection().and_then(|connection| connection.key());
            key.is_some_and(|key| !newer.accepts(key))
        };
        self.all_peers().iter().filter(|peer| ends(peer)).map(|peer| peer.id).collect()
    }

    /// Runs a connection until it ends. An error means that invalid data was received.
    pub(super) async fn run_connection(
        &self,
        peer: Option<&Arc<Peer>>,
        connection: &Arc<Connection>,
        channel: Channel,
    ) -> io::Result<()> {
        if let Some(peer) = peer {
            peer.attach(connection);
            self.connection_changes.send_modify(|count| *count += 1);
            tracing::info!(node = %self.names.label(peer.id), "connected");
        }
        let Some(serve) = self.serve.get() else { return Ok(()) };
        let mut stopping = self.stopping.subscribe();
        let must_end = async {
            tokio::select! {
                _ = stopping.wait_for(|stop| *stop) => {}
                () = self.until_key_removed(connection) => {}
            }
        };
        let ended = tokio::select! {
            ended = run(connection, channel, serve) => ended,
            () = rare(must_end) => Ok(()),
        };
        connection.close();
        if let Some(peer) = peer {
            if peer.open_connection().is_none() {
                tracing::info!(node = %self.names.label(peer.id), "disconnected");
            }
            self.connection_changes.send_modify(|count| *count += 1);
            peer.changed.notify_one();
        }
        ended
    }
}

/// Returns advice for the operator about a connection that could not be accepted.
fn advice_for(error: &io::Error) -> &'static str {
    match Errno::from_io_error(error) {
        Some(Errno::MFILE) => {
            ": raise this process's limit of open files (`LimitNOFILE=` of a service, `ulimit -n`)"
        }
        Some(Errno::NFILE) => ": raise this host's limit of open files (`sysctl fs.file-max`)",
        _ => "",
    }
}

/// Checks that two lineages can belong to one cluster. An unknown lineage (0) matches any.
pub(crate) fn check_lineage(ours: u64, theirs: u64) -> Result<(), Refused> {
    if ours == 0 || theirs == 0 || ours == theirs { Ok(()) } else { Err(Refused::Lineage(theirs)) }
}

/// Sends the acceptor's answer to a hello. Returns whether it was sent.
async fn send_welcome(channel: &mut Channel, welcome: &Welcome) -> bool {
    let sent = async { channel.send(FrameKind::Hello, &welcome.encode().ok()?).await.ok() };
    matches!(timeout(HELLO_TIMEOUT, sent).await, Ok(Some(())))
}

pub(crate) use super::connection::Pending;
