//! What the tasks of a node share for NAT records. A node without records still answers others.

use super::node_state::NodeState;
use crate::config::node::NodeConfig;
use crate::config::tenant::Tenant;
use crate::nat_records::{Progress, RecordsStatus, Tenants};
use crate::pipe::SteeredChain;
use nearstate_store::server::driver::Store;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The tenants, and the chains from which they were read.
type ReadTenants = (Vec<Weak<SteeredChain>>, Arc<Tenants>);

pub(crate) struct NatState {
    /// `None` if the node keeps no records.
    pub(crate) records: Option<Arc<RecordsStatus>>,
    /// Held while files are searched.
    pub(crate) searching: Arc<tokio::sync::Mutex<()>>,
    tenants: Mutex<ReadTenants>,
}

impl NatState {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let status = |records| Arc::new(RecordsStatus::new(records, &config.cluster, &config.name));
        let records = config.nat_records.as_ref().map(status);
        Self { records, searching: Arc::default(), tenants: Mutex::default() }
    }
}

impl NodeState {
    /// Returns the present tenants with their static mappings.
    pub(crate) fn nat_tenants(&self) -> Arc<Tenants> {
        let chains = self.chains();
        let mut known = self.nat.tenants.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.0.iter().map(Weak::as_ptr).eq(chains.iter().map(|it| Arc::as_ptr(&it.chain))) {
            let named = chains.iter().map(|it| (it.name.clone(), it.chain.chain()));
            let version = self.chain.get().version() + self.tenants.served().revision;
            let tenants = Arc::new(Tenants::new(named, version));
            *known = (chains.iter().map(|it| Arc::downgrade(&it.chain)).collect(), tenants);
        }
        known.1.clone()
    }

    /// Tells the records that the packet threads have got another chain.
    pub(crate) fn record_chains(&self) {
        self.nat.records.iter().for_each(|records| records.sightings.add(self.nat_tenants()));
    }

    /// Returns how far the shards of this node have come.
    pub(crate) fn log_progress(&self, store: &Store) -> Progress {
        let view = &self.cluster.view;
        let (roster, served) = (self.tenants.roster(), self.tenants.served());
        let is_served = |(name, newest): (_, &Arc<Tenant>)| {
            served
                .tenants
                .get::<Arc<str>>(name)
                .is_some_and(|it| it.tenant.revision == newest.revision)
        };
        let is_newest = self.pipes.get().is_some()
            && roster.unreadable.is_empty()
            && roster.tenants.iter().all(is_served)
            && self.chain.get().version().max(1) >= view.settings().number();
        let statics = is_newest.then(|| self.nat_tenants().digest);
        Progress::of(store, view.map().shards.len() as u16, statics)
    }
}
