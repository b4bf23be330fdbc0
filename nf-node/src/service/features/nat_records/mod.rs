//! Keeps NAT records, and finds the holders of a port. A node without records still answers others.

mod answers;
mod metrics;
mod rounds;

use crate::config::node::NodeConfig;
use crate::config::tenant::Tenant;
use crate::nat_records::{NatQuestion, Progress, RecordsStatus, Tenants};
use crate::pipe::SteeredChain;
use crate::service::messages::envelope::names_of;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use core::sync::atomic::Ordering::Relaxed;
use futures::future::BoxFuture;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Time after a node's start until its records overlap those of others by the errors of the clocks.
const NEW_MS: u64 = 4_000;

/// The tenants, and the chains from which they were read.
type ReadTenants = (Vec<Weak<SteeredChain>>, Arc<Tenants>);

pub(super) struct NatRecords {
    /// `None` if the node keeps no records.
    records: Option<Arc<RecordsStatus>>,
    /// Held while files are searched.
    searching: Arc<tokio::sync::Mutex<()>>,
    tenants: Mutex<ReadTenants>,
}

impl NatRecords {
    pub(super) fn new(config: &NodeConfig) -> Self {
        let status = |records| Arc::new(RecordsStatus::new(records, &config.cluster, &config.name));
        let records = config.nat_records.as_ref().map(status);
        Self { records, searching: Arc::default(), tenants: Mutex::default() }
    }

    /// Returns the present tenants with their static mappings.
    fn tenants(&self, node: &NodeState) -> Arc<Tenants> {
        let served = node.served();
        let mut known = self.tenants.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.0.iter().map(Weak::as_ptr).eq(served.all().map(|it| Arc::as_ptr(&it.chain))) {
            let named = served.all().map(|it| (it.name.clone(), it.chain.chain()));
            let version = served.default.chain.version() + served.roster.revision;
            let tenants = Arc::new(Tenants::new(named, version));
            *known = (served.all().map(|it| Arc::downgrade(&it.chain)).collect(), tenants);
        }
        known.1.clone()
    }

    /// Returns how far the shards of this node have come.
    fn log_progress(&self, node: &NodeState, store: &Store) -> Progress {
        let view = &node.cluster.view;
        let roster = node.tenants.roster();
        let served = node.served();
        let is_served = |(name, newest): (&Arc<str>, &Arc<Tenant>)| {
            served.roster.tenants.get(name).is_some_and(|it| it.tenant.revision == newest.revision)
        };
        let is_newest = node.pipes.get().is_some()
            && roster.unreadable.is_empty()
            && roster.tenants.iter().all(is_served)
            && served.default.chain.version().max(1) >= view.settings().number();
        let statics = is_newest.then(|| self.tenants(node).digest);
        let is_new = self.records.is_some() && boot_now() < node.profile.started.plus_ms(NEW_MS);
        Progress { is_new, ..Progress::of(store, view.map().shards.len() as u16, statics) }
    }
}

impl Feature for NatRecords {
    fn on_published(&self, node: &NodeState) {
        // A starting node has `default` before the others, and their forwards have not ended.
        if let Some(records) = self.records.as_ref().filter(|_| node.pipes.get().is_some()) {
            records.sightings.add(self.tenants(node));
        }
    }

    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let Some(store) = node.cluster.store() else { return };
            rounds::run(self, node, &store).await;
        })
    }

    fn needs_real_host(&self) -> bool {
        true
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<NatQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move { answers::answer(self, node, asked.decode()?).await })
    }

    fn status(&self, _: &NodeState, counts: &mut StatusCounts) {
        let Some(records) = &self.records else { return };
        let failing = records.collectors.iter().filter(|it| it.is_failing.load(Relaxed));
        counts.add("nat_records_failing", records.is_failing.load(Relaxed).into());
        counts.add("nat_records_lost", records.has_recent_loss().into());
        counts.add("nat_clock_differs", records.clock_differs.load(Relaxed).into());
        counts.add("nat_exports_failing", failing.count() as u64);
    }

    fn obstacles_to_stop<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async {
            let Some((records, store)) = self.records.as_ref().zip(node.cluster.store()) else {
                return Vec::new();
            };
            let is_failing = records.is_failing.load(Relaxed);
            let has_new_member = rounds::ask_members(self, node, &store).await.has_new_member();
            let all = [
                is_failing.then_some("NAT records wait in memory: make room on their disk"),
                has_new_member.then_some("the NAT records of another node have only just begun"),
            ];
            all.into_iter().flatten().map(str::to_owned).collect()
        })
    }

    fn families(&self) -> &'static [Definition] {
        metrics::Family::ALL
    }

    fn metrics<'a>(&'a self, _: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async { metrics::add_to(scrape, self) })
    }
}
