//! What a node knows of the cluster's tenants, and which of them its packet threads serve.

use super::cluster::Cluster;
use crate::config::tenant::{INDEX, Roster, Tenant};
use crate::pipe::SteeredChain;
use crate::router::tenants::TenantRouting;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::tenants::{Demands, TenantAnswer, TenantQuestion};
use crate::tenant_counts::TenantCounts;
use core::time::Duration;
use nearstate_placement::messages::pages::{PageAnswer, PageCopy, PageQuestion};
use nearstate_placement::system::usage::Usage;
use nearstate_store::host::world;
use nearstate_store::{NodeId, ShardId, TenantId, Time};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Mutex, watch};

/// The level from which a cluster has tenants.
pub(crate) const TENANTS_LEVEL: u32 = 2;
/// Timeout for pages, beyond the wait for them.
const PAGES_TIMEOUT: Duration = Duration::from_secs(2);

/// The counters of one tenant in each packet thread.
#[derive(Clone, Debug, Default)]
pub(crate) struct PipeCounts(pub(crate) Vec<Arc<TenantCounts>>);

impl PipeCounts {
    pub(crate) fn new(pipes: usize) -> Self {
        Self((0..pipes).map(|_| Arc::default()).collect())
    }

    pub(crate) fn usage(&self) -> Usage {
        let mut sum = Usage::default();
        self.0.iter().for_each(|pipe| sum.add(pipe.usage()));
        sum
    }

    /// Returns the dropped packets by the names of their reasons.
    pub(crate) fn drops(&self) -> BTreeMap<&'static str, u64> {
        let mut sums = BTreeMap::new();
        for (reason, packets) in self.0.iter().flat_map(|pipe| pipe.drops()) {
            *sums.entry(reason).or_default() += packets;
        }
        sums
    }
}

/// A tenant as the packet threads have it.
#[derive(Clone, Debug)]
pub(crate) struct ServedTenant {
    pub(crate) tenant: Arc<Tenant>,
    pub(crate) chain: Arc<SteeredChain>,
    pub(crate) routing: TenantRouting,
    pub(crate) counts: PipeCounts,
}

/// The tenants of the packet threads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Served {
    /// The revision of the roster.
    pub(crate) revision: u64,
    pub(crate) tenants: BTreeMap<Arc<str>, Arc<ServedTenant>>,
    /// Why the node does not serve the newest version of a tenant, or not all of it.
    pub(crate) problems: BTreeMap<Arc<str>, String>,
    /// The counters of the cluster's own chain. Empty until the cluster meters.
    pub(crate) own: PipeCounts,
}

impl Served {
    /// Returns the name of the tenant with an id.
    pub(crate) fn name_of(&self, id: TenantId) -> Option<&Arc<str>> {
        self.tenants.iter().find(|(_, it)| it.tenant.id() == id).map(|(name, _)| name)
    }
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct TenantState {
    copy: Mutex<PageCopy>,
    /// Changes only from one complete copy to the next.
    pub(crate) roster: watch::Sender<Arc<Roster>>,
    pub(crate) served: watch::Sender<Arc<Served>>,
    /// What members have last told this node as the owner of the system shard, and when.
    pub(crate) demands: Mutex<BTreeMap<NodeId, (Time, Demands)>>,
    /// How often this node has refused a customer because no labels were free.
    pub(crate) labels_exhausted: AtomicU64,
    /// Whether the node never gets packet threads, and checks files without a router.
    pub(crate) is_simulated: bool,
}

impl Default for TenantState {
    fn default() -> Self {
        let (roster, served, demands, labels_exhausted, is_simulated) = Default::default();
        Self {
            copy: PageCopy::new(Roster::PREFIX).into(),
            roster,
            served,
            demands,
            labels_exhausted,
            is_simulated,
        }
    }
}

impl TenantState {
    pub(crate) fn roster(&self) -> Arc<Roster> {
        self.roster.borrow().clone()
    }

    pub(crate) fn served(&self) -> Arc<Served> {
        self.served.borrow().clone()
    }

    /// Returns the newest roster. It first waits for a change, at most for `wait_ms`.
    pub(crate) async fn fetch(
        &self,
        cluster: &Cluster,
        mut wait_ms: u32,
    ) -> Result<Arc<Roster>, Refusal> {
        if cluster.view.settings().level < TENANTS_LEVEL {
            return Ok(self.roster());
        }
        loop {
            let copy = self.copy.lock().await;
            let mut question = copy.question();
            // Another caller may have ended before it has read its copy.
            let is_read = copy.pages().revision_of(INDEX) == self.roster.borrow().revision;
            question.wait_ms = if is_read { core::mem::take(&mut wait_ms) } else { 0 };
            drop(copy);
            let after = question.after;
            let answer = cluster.ask_pages(question).await?;
            let mut copy = self.copy.lock().await;
            if copy.absorb(answer) {
                let (pages, known) = (copy.pages().clone(), self.roster());
                if pages.revision_of(INDEX) != known.revision {
                    let read = world::compute(async move { known.updated(&pages) }).await;
                    self.roster.send_replace(Arc::new(read.map_err(Refusal::for_now)?));
                }
                return Ok(self.roster());
            }
            if copy.pages().revision() == after {
                return Err(Refusal::for_now("the system shard's owner is catching up; try again"));
            }
        }
    }
}

impl Cluster {
    /// Returns the member that owns the system shard, by the map.
    pub(crate) fn system_owner(&self) -> Result<NodeId, Refusal> {
        let owner = self.view.map().shard(ShardId::SYSTEM).and_then(|shard| shard.owner);
        let owner = self.owns_system_shard().then_some(self.me).or(owner.map(|(node, _)| node));
        owner.ok_or_else(|| Refusal::for_now("the system shard has no owner; try again"))
    }

    /// Asks the owner of the system shard for pages.
    pub(crate) async fn ask_pages(&self, question: PageQuestion) -> Result<PageAnswer, Refusal> {
        let owner = self.system_owner()?;
        if owner == self.me {
            return Ok(self.view.answer_pages(&question).await);
        }
        let timeout = PAGES_TIMEOUT + Duration::from_millis(question.wait_ms.into());
        let answer = self.call(owner, TenantQuestion::Pages(question).encode(), timeout).await;
        match answer.as_deref().and_then(TenantAnswer::decode) {
            Some(TenantAnswer::Pages(answer)) => Ok(answer),
            _ => Err(Refusal::for_now("the owner of the system shard does not answer; try again")),
        }
    }
}
