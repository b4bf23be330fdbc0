//! What all jobs of the feeding node need: ways to servers, threads, and the pages.

use super::dns::Resolver;
use crate::config::feeds::{self, DnsConfig, FeedId};
use crate::service::features::balancer::Counts;
use crate::service::features::sockets::{Networks, Sockets};
use crate::service::messages::detours::encode;
use crate::service::messages::feeds::FeedQuestion;
use crate::service::state::feed_state::FeedState;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{DEFAULT, Served};
use core::time::Duration;
use futures::FutureExt;
use futures::future::join_all;
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_store::{NodeId, TenantId};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;

/// The place of the feeding node among the probers.
pub(super) const RANK: usize = 0;
/// Longest wait until a node has made the chain for a change.
const USE_TIMEOUT: Duration = Duration::from_secs(6);
/// Most threads that wait for the host's resolver, or read a download.
const THREADS_MAX: usize = 16;

#[derive(Clone, Copy)]
pub(super) struct Feeder<'a> {
    pub(super) node: &'a NodeState,
    pub(super) sockets: &'a Sockets,
    pub(super) counts: &'a Counts,
}

impl Feeder<'_> {
    pub(super) fn pages(self) -> Arc<Pages> {
        self.node.feeds.known().unwrap_or_default()
    }

    /// Makes a change unless another was faster. [`Self::pages`] then shows the outcome.
    pub(super) async fn write(self, change: &PageChange) -> Result<(), String> {
        let NodeState { cluster, feeds, .. } = self.node;
        FeedState::change(cluster, change).await.map_err(|refusal| refusal.to_string())?;
        feeds.newest(cluster).await.map(drop).map_err(|refusal| refusal.to_string())
    }

    /// Notes the outcome of a lookup or a download for all nodes.
    pub(super) async fn note(self, id: &FeedId, feed: &str, outcome: &Result<(), String>) {
        let pages = self.pages();
        let change = id.noting(&pages, outcome.as_ref().err().map(String::as_str));
        if let Some(change) = change.filter(|_| id.check_pages(&pages).is_ok())
            && self.write(&change).await.is_ok()
        {
            let served = self.node.served();
            let tenant = served.roster.name_of(id.tenant).map(|name| &**name);
            match id.problem(&self.pages()) {
                Some(problem) => tracing::warn!(tenant, feed, problem, "a feed fails"),
                None => tracing::info!(tenant, feed, "a feed works again"),
            }
        }
    }

    /// Contacts a tenant's servers on another thread, so that no handshake delays a lease.
    pub(super) async fn contact<T: Send + 'static, F>(
        self,
        tenant: TenantId,
        dns: &DnsConfig,
        work: impl FnOnce(Resolver) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let networks = match self.node.served().roster.with_id(tenant) {
            _ if tenant == DEFAULT => Networks::Host,
            page => self.sockets.of_page(self.node, page.ok_or("the tenant is gone")?, RANK),
        };
        // The work ends when its handle is dropped.
        let (work, outcome) =
            work(Resolver { networks, servers: dns.servers.clone() }).remote_handle();
        runtime_of(tenant)?.spawn(work);
        outcome.await
    }
}

/// `default` has its own threads, and all further tenants share the others.
pub(super) fn runtime_of(tenant: TenantId) -> Result<Handle, String> {
    static ALL: [Mutex<Option<Handle>>; 2] = [const { Mutex::new(None) }; 2];
    let mut own =
        ALL[usize::from(tenant != DEFAULT)].lock().unwrap_or_else(PoisonError::into_inner);
    // A failure is not kept: the host may have room again at the next attempt.
    let started = own.take().map_or_else(start_runtime, Ok);
    Ok(own.insert(started.map_err(|error| format!("no thread starts: {error}"))?).clone())
}

/// A runtime with threads of its own would panic if the host refuses one.
fn start_runtime() -> std::io::Result<Handle> {
    let (sender, started) = std::sync::mpsc::channel();
    let work = move || {
        let mut builder = Builder::new_current_thread();
        match builder.max_blocking_threads(THREADS_MAX).thread_name("feeds").enable_all().build() {
            Ok(runtime) => {
                drop(sender.send(Ok(runtime.handle().clone())));
                runtime.block_on(core::future::pending::<()>());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    };
    std::thread::Builder::new().name("feeds".to_owned()).spawn(work)?;
    started.recv().map_err(std::io::Error::other)?
}

/// Waits a moment until this node's pipes have a revision of a tenant's feeds.
pub(super) async fn until_in_use(node: &NodeState, tenant: TenantId, revision: u64) -> bool {
    let has_it = |all: &Served| all.with_mark(tenant).is_some_and(|it| it.fed >= Some(revision));
    timeout(USE_TIMEOUT, node.served.subscribe().wait_for(has_it)).await.is_ok()
}

/// Does that for all members that are alive, with the newest revision.
pub(super) async fn until_all_use(node: &NodeState, tenant: TenantId) -> bool {
    let cluster = &node.cluster;
    let Ok(pages) = node.feeds.newest(cluster).await else { return false };
    let revision = feeds::revision_of(&pages, tenant);
    let uses = |member: NodeId| async move {
        if member == cluster.me {
            return until_in_use(node, tenant, revision).await;
        }
        let question = encode(&FeedQuestion::FeedsInUse { tenant: tenant.0, revision });
        cluster.call(member, question, USE_TIMEOUT).await == Some(encode(&true))
    };
    let asked = Vec::from_iter(cluster.view.map().alive().map(|member| uses(member.id)));
    !join_all(asked).await.contains(&false)
}
