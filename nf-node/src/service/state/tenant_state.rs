//! What a node knows of the cluster's tenants.

use super::cluster::{Cluster, UNEXPECTED_REPLY};
use crate::config::tenant::{INDEX, Roster};
use crate::service::messages::refusal::Refusal;
use crate::service::messages::tenants::{Demands, TenantAnswer, TenantQuestion};
use core::time::Duration;
use nearstate_placement::messages::pages::{PageAnswer, PageCopy, PageQuestion};
use nearstate_placement::system::pages::{PageChange, PageRefusal};
use nearstate_store::consensus::ProposeError;
use nearstate_store::host::world;
use nearstate_store::{NodeId, Reply, ShardId, Time};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Mutex, watch};

/// The level from which a cluster has tenants.
pub(crate) const TENANTS_LEVEL: u32 = 2;
/// Timeout for pages, beyond the wait for them.
const PAGES_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct TenantState {
    copy: Mutex<PageCopy>,
    /// Changes only from one complete copy to the next.
    pub(crate) roster: watch::Sender<Arc<Roster>>,
    /// What members have last told this node as the owner of the system shard, and when.
    pub(crate) demands: Mutex<BTreeMap<NodeId, (Time, Demands)>>,
    /// How often this node has refused a customer because no labels were free.
    pub(crate) labels_exhausted: AtomicU64,
    /// Whether the node never gets packet threads, and checks files without a router.
    pub(crate) is_simulated: bool,
}

impl Default for TenantState {
    fn default() -> Self {
        let (roster, demands, labels_exhausted, is_simulated) = Default::default();
        Self {
            copy: PageCopy::new(Roster::PREFIX).into(),
            roster,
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
                let pages = copy.pages().clone();
                let known = self.roster();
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

    /// Waits until another member owns it. A frozen one would keep a question until its timeout.
    pub(crate) async fn until_other_system_owner(&self) {
        let mut maps = self.view.follow();
        let owner = self.system_owner();
        while self.system_owner() == owner && maps.changed().await.is_ok() {}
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

/// Proposes an entry for the pages. Returns their revision, or `None` if another change was faster.
pub(crate) async fn propose(
    cluster: &Cluster,
    entry: Vec<u8>,
    timeout: Duration,
) -> Result<Option<u64>, Refusal> {
    if cluster.view.settings().level < TENANTS_LEVEL {
        return Err(Refusal::for_good(PageRefusal::LevelTooLow));
    }
    match cluster.running_store()?.propose_within(ShardId::SYSTEM, entry, timeout).await {
        Ok(Reply::System(bytes)) => match PageChange::decode_reply(&bytes) {
            Some(Ok(revision)) => Ok(Some(revision)),
            Some(Err(PageRefusal::Changed)) => Ok(None),
            Some(Err(refusal)) => Err(Refusal::for_good(refusal)),
            None => Err(Refusal::for_now(UNEXPECTED_REPLY)),
        },
        Ok(_) => Err(Refusal::for_now(UNEXPECTED_REPLY)),
        Err(ProposeError::Unknown) => Err(Refusal::for_now(
            "no majority has confirmed the change in time, and it may still take effect: \
             `nearstate tenant list` or `sets list` shows whether it does",
        )),
        Err(error) => Err(error.into()),
    }
}
