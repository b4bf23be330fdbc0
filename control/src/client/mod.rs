//! The core of [`ClusterClient`]: it finds a node that answers, and sends it a message.
//!
//! **Invariant:** A message that may change something reaches a second node only if the first one
//! is still starting, and so has proposed nothing. Other refusals prove nothing: a node also
//! refuses an order that no majority has confirmed in time, and that may still take effect.
//! A patient client repeats only those orders for which that does no harm.

mod connection;
mod error;
mod majority;
mod map_watch;
mod owners;
mod placement;
mod records;
mod reply;
mod settings_cache;
mod target;
mod wait;

pub use error::RequestError;
pub use majority::LostMajority;
pub use map_watch::{MapEvent, MapWatch};
pub(crate) use owners::{Owners, owner_of};
pub use records::RecordsError;
pub(crate) use reply::Reply;
pub use target::{DEFAULT_CLUSTER, NodeAddress, NodeAddressError, Peer, Target};
pub use wait::Wait;
pub(crate) use wait::Waiting;

use connection::Failover;
use futures::future::BoxFuture;
use nearstate_nf_node::config::tenant::Tenant;
use nearstate_nf_node::service::typed::{About, TypedQuestion};
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::{Map, Member};
use nearstate_store::{Epoch, NodeId, ShardId};
use settings_cache::SettingsCache;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;
use wait::WaitHook;

/// Time that a node waits for a newer map before it answers that there is none.
const MAP_WAIT_MS: u32 = 500;
/// The same for a caller that asks for ever. It stays below the timeout of the answer.
const LONG_MAP_WAIT_MS: u32 = 2_000;

/// A client of one cluster. Clones are cheap, and share what the client has learnt about the nodes.
///
/// The client connects for each request, so it outlives restarts of nodes. Dropping the future of
/// an operation ends the wait, but does not take back an order that the cluster has accepted.
#[derive(Clone, Debug)]
pub struct ClusterClient {
    target: Arc<Target>,
    /// Position of the target's node that answered last. The next request begins there.
    preferred: Arc<AtomicUsize>,
    /// Names of the live members in the last map, for errors and waits.
    names: Arc<Mutex<BTreeMap<SocketAddr, String>>>,
    /// Lineage of the last map, or 0. Another cluster may answer at the addresses in that map.
    lineage: Arc<AtomicU64>,
    on_wait: WaitHook,
    /// See [`Self::patient`].
    pub(crate) is_patient: bool,
    pub(crate) settings_cache: Option<Arc<SettingsCache>>,
    /// The tenant that lists are about. Without one they are about the cluster's own chain.
    pub(crate) tenant: Option<Arc<Tenant>>,
}

/// The recipient of a message.
#[derive(Clone, Copy, Debug)]
pub(crate) enum To {
    /// The first node of the target that answers.
    Any,
    /// The node at this address, if it belongs to the cluster of the last map.
    Node(SocketAddr),
    /// The same, if the node also has this id.
    Member(SocketAddr, NodeId),
}

impl To {
    /// A member of the last map.
    pub(crate) const fn member(member: &Member) -> Self {
        Self::Member(member.address, member.id)
    }
}

impl ClusterClient {
    /// Makes a client. It does not connect yet.
    #[must_use]
    pub fn new(target: Target) -> Self {
        Self {
            target: Arc::new(target),
            preferred: Arc::default(),
            names: Arc::default(),
            lineage: Arc::default(),
            on_wait: WaitHook(Arc::new(|_| {})),
            is_patient: false,
            settings_cache: None,
            tenant: None,
        }
    }

    /// Calls `hook` whenever an operation has waited 2 s for a node. The operation goes on.
    #[must_use]
    pub fn on_wait(self, hook: impl Fn(&Wait) + Send + Sync + 'static) -> Self {
        Self { on_wait: WaitHook(Arc::new(hook)), ..self }
    }

    /// Keeps the settings that the client has read, so that nodes send only newer ones. A node
    /// compresses the whole history for each answer, which is too much for frequent reads.
    #[must_use]
    pub fn caching_settings(self) -> Self {
        Self { settings_cache: Some(Arc::default()), ..self }
    }

    /// Returns the lineage of the last map, or 0.
    pub(crate) fn known_lineage(&self) -> u64 {
        self.lineage.load(Ordering::Relaxed)
    }

    /// Returns a client that reaches the same cluster through other nodes.
    #[must_use]
    pub fn through(&self, nodes: impl IntoIterator<Item = SocketAddr>) -> Self {
        let nodes = nodes.into_iter().map(NodeAddress::from).collect();
        let target = Arc::new(Target { nodes, ..Target::clone(&self.target) });
        Self { target, preferred: Arc::default(), ..self.clone() }
    }

    /// The cluster and the nodes that this client talks to.
    #[must_use]
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the map of the first node that answers.
    ///
    /// # Errors
    /// If no node answers, or the cluster is not formed yet.
    pub async fn map(&self) -> Result<Map, RequestError> {
        Ok(self.map_reply().await?.answer)
    }

    /// Returns the present map, and the node that sent it.
    pub(crate) async fn map_reply(&self) -> Result<Reply<Map>, RequestError> {
        let reply =
            self.send(To::Any, &Request::GetMap { newer_than: Epoch(0), wait_ms: 0 }).await?;
        let map = match reply.answer {
            Response::Map(map) => map,
            Response::NoNewerMap => {
                let reason = "this node is still forming or restoring its cluster; try again";
                let reason = reason.to_owned();
                return Err(RequestError::Refused { node: reply.node, reason, retry: true });
            }
            _ => return Err(RequestError::Unexpected(reply.node)),
        };
        self.learn_members(&map);
        let name = self.peer(reply.node.address).name.or(reply.node.name);
        Ok(Reply { node: Peer { name, ..reply.node }, answer: map })
    }

    /// Waits a moment for a map after the epoch `known`.
    pub(crate) async fn map_after(&self, known: Epoch) -> Result<Option<Map>, RequestError> {
        let request = Request::GetMap { newer_than: known, wait_ms: MAP_WAIT_MS };
        self.newer_map_in(self.send(To::Any, &request).await?, known)
    }

    /// Waits some seconds for a map after the epoch `known`. It asks one node, where
    /// [`Self::watch_map`] asks all.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn newer_map(&self, known: Epoch) -> Result<Option<Map>, RequestError> {
        let request = Request::GetMap { newer_than: known, wait_ms: LONG_MAP_WAIT_MS };
        self.newer_map_in(self.send(To::Any, &request).await?, known)
    }

    /// Waits for a map of at least this epoch, which an order has returned.
    pub(crate) async fn map_since(&self, epoch: Epoch) -> Result<Map, RequestError> {
        let request =
            Request::GetMap { newer_than: Epoch(epoch.0.saturating_sub(1)), wait_ms: MAP_WAIT_MS };
        let mut waiting = self.begin_waiting();
        loop {
            let reply = self.send(To::Any, &request).await?;
            let node = reply.node.clone();
            match self.newer_map_in(reply, Epoch(0))? {
                Some(map) if map.epoch >= epoch => return Ok(map),
                _ => waiting.still_for(Wait::Answer(node)),
            }
            self.check_majority(&waiting, |shard| *shard == ShardId::SYSTEM).await?;
        }
    }

    /// Takes the map out of the response to a request that waits for one after `known`.
    fn newer_map_in(
        &self,
        reply: Reply<Response>,
        known: Epoch,
    ) -> Result<Option<Map>, RequestError> {
        match reply.answer {
            Response::Map(map) if map.epoch > known => {
                self.learn_members(&map);
                Ok(Some(map))
            }
            Response::Map(_) | Response::NoNewerMap => Ok(None),
            _ => Err(RequestError::Unexpected(reply.node)),
        }
    }

    /// Makes a question one about this client's tenant.
    pub(crate) fn about<Q>(&self, question: Q) -> About<Q> {
        About { tenant: self.tenant.as_ref().map(|tenant| tenant.id()), question }
    }

    /// Sends a message and waits for the answer. A refusal is an error.
    ///
    /// The future is boxed, so that the futures of operations stay small.
    pub(crate) fn send<'a, M: TypedQuestion>(
        &'a self,
        to: To,
        message: &'a M,
    ) -> BoxFuture<'a, Result<Reply<M::Answer>, RequestError>> {
        match to {
            To::Any => Box::pin(self.repeat(
                || self.send_to_any(message),
                |result| {
                    message.terms().is_repeatable
                        && result.as_ref().is_err_and(RequestError::may_pass)
                },
            )),
            To::Node(address) => {
                Box::pin(async move { self.connect(address).await?.send(message).await })
            }
            To::Member(address, id) => {
                Box::pin(async move { self.connect_member(address, id).await?.send(message).await })
            }
        }
    }

    async fn send_to_any<M: TypedQuestion>(
        &self,
        message: &M,
    ) -> Result<Reply<M::Answer>, RequestError> {
        let mut nodes = Failover::new(self, self.preferred.load(Ordering::Relaxed));
        let terms = message.terms();
        let may_repeat = self.is_patient && terms.is_repeatable;
        let mut unconfirmed = None;
        loop {
            let (position, mut connection) = match nodes.next().await {
                Ok(next) => next,
                Err(error) => {
                    return Err(self.cause_of_failed_order(unconfirmed.ok_or(error)?).await);
                }
            };
            let sent = Instant::now();
            match connection.send_and_name(message).await {
                Err(error) if error.allows_next_node(terms.is_read_only) => nodes.failed(error),
                // The connection has broken. A node that is only frozen could carry the order out
                // after later ones, so the operator must hear of a timeout.
                Err(error @ RequestError::NoAnswer { .. })
                    if may_repeat && sent.elapsed() < terms.timeout =>
                {
                    unconfirmed = Some(error)
                }
                result => {
                    self.preferred.store(position, Ordering::Relaxed);
                    return match result {
                        Err(mut error) if !terms.is_read_only => {
                            if let RequestError::Refused { reason, .. } = &mut error
                                && unconfirmed.is_some()
                            {
                                reason
                                    .push_str("; the order may have taken effect by another node");
                            }
                            Err(self.cause_of_failed_order(error).await)
                        }
                        result => result,
                    };
                }
            }
        }
    }

    /// Starts the clock of an operation that waits for a change of the cluster.
    pub(crate) fn begin_waiting(&self) -> Waiting {
        Waiting::begin(self.on_wait.clone())
    }

    /// The node at an address, with its name if a map had it.
    pub(crate) fn peer(&self, address: SocketAddr) -> Peer {
        Peer { name: self.names().get(&address).cloned(), address }
    }

    fn learn_members(&self, map: &Map) {
        self.lineage.store(map.lineage, Ordering::Relaxed);
        let live = map.members.iter().filter(|member| member.state.is_live());
        *self.names() = live.map(|member| (member.address, member.name.clone())).collect();
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, String>> {
        // Each change replaces the whole table, so a panic cannot leave half of one.
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
