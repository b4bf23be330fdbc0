//! Tells the chains of all tenants which backends to avoid, and logs the changes.

use crate::config::chain::WhenAllDown;
use crate::functions::balancer::outages::{News, Outages};
use crate::functions::balancer::slow_start::SlowStarts;
use crate::service::messages::backends::{BackendId, Verdicts};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use nearstate_store::TenantId;
use nearstate_store::host::clock::boot_now;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// What each tenant with a check or a slow start was last told.
#[derive(Default)]
pub(super) struct Avoidance(Mutex<BTreeMap<TenantId, Told>>);

#[derive(Default)]
struct Told {
    avoided: BTreeSet<BackendId>,
    slow_starts: SlowStarts,
    /// The version of the settings that the slow starts belong to.
    version: u64,
}

fn is_followed(tenant: &ServedTenant) -> bool {
    tenant.has_checks() || tenant.services().iter().any(|service| service.slow_start_s > 0)
}

impl Avoidance {
    fn told(&self) -> MutexGuard<'_, BTreeMap<TenantId, Told>> {
        // The guarded value is complete after every statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a chain the newest verdicts.
    pub(super) fn impose(&self, node: &NodeState, tenant: &ServedTenant) {
        if !is_followed(tenant) {
            self.told().remove(&tenant.mark());
            return;
        }
        let verdicts = Verdicts::of_tenant(&node.cluster.view.records(), tenant.mark());
        let avoided = verdicts.impose(tenant.services(), tenant.chain.chain());
        let mut all = self.told();
        let before = all.entry(tenant.mark()).or_default();
        // Flow caches and the kernel would go on sending to the backend.
        if !avoided.is_subset(&before.avoided) {
            node.stale_flows.add(tenant);
        }
        before.avoided = avoided;
        // The pipes keep the earlier chain while the next one is prepared.
        if tenant.chain.version() >= before.version {
            before.version = tenant.chain.version();
            before.slow_starts.impose(boot_now(), tenant.services(), tenant.chain.chain());
        }
    }

    /// Does that for the chains that the pipes have. A verdict may have come since `prepare`.
    pub(super) fn impose_all(&self, node: &NodeState) {
        let served = node.served();
        let checked = BTreeMap::from_iter(
            served.all().filter(|it| is_followed(it)).map(|it| (it.mark(), it)),
        );
        self.told().retain(|tenant, _| checked.contains_key(tenant));
        checked.values().for_each(|tenant| self.impose(node, tenant));
    }

    /// Follows the verdicts. Never ends.
    pub(super) async fn follow(&self, node: &NodeState) {
        let mut all = node.served.subscribe();
        let mut records = node.cluster.view.follow_records();
        let mut logged = BTreeMap::<TenantId, Outages>::new();
        loop {
            let served = all.borrow_and_update().clone();
            let known = records.borrow_and_update().clone();
            self.impose_all(node);
            let mut before = core::mem::take(&mut logged);
            for tenant in served.all().filter(|it| it.has_checks()) {
                let mut outages = before.remove(&tenant.mark()).unwrap_or_default();
                let verdicts = Verdicts::of_tenant(&known, tenant.mark());
                let name = (!tenant.is_default()).then_some(&*tenant.name);
                outages
                    .update(&verdicts, tenant.services())
                    .into_iter()
                    .for_each(|it| log(name, it));
                logged.insert(tenant.mark(), outages);
            }
            // The node's state has the senders, so these waits cannot fail.
            tokio::select! {
                biased;
                _ = all.changed() => {}
                _ = records.changed(), if !logged.is_empty() => {}
            }
        }
    }
}

fn log(tenant: Option<&str>, news: News) {
    match news {
        News::Down(backend, reason) => {
            tracing::warn!(tenant, %backend, %reason, "a backend is down");
        }
        News::Up(backend) => tracing::info!(tenant, %backend, "a backend is up again"),
        News::AllDown(service, WhenAllDown::Reject) => {
            tracing::error!(tenant, %service, "all backends are down, so clients are rejected");
        }
        News::AllDown(service, _) => {
            let effect = "the balancer tries all of them";
            tracing::error!(tenant, %service, "all backends are down, so {effect}");
        }
    }
}
