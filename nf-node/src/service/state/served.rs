//! The tenants that the packet threads serve. The cluster's own chain is the tenant `default`.
//!
//! The settings bring `default`, and pages bring the others. Tasks see no difference between them.

use crate::config::chain::{ChainConfig, ServiceConfig};
use crate::config::tenant::{DEFAULT_TENANT, Tenant};
use crate::pipe::SteeredChain;
use crate::router::tenants::TenantRouting;
use crate::tenant_counts::TenantCounts;
use nearstate_placement::system::usage::Usage;
use nearstate_store::TenantId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// The chain by which a node processes the packets of a tenant now.
#[derive(Clone, Debug)]
pub(crate) struct ServedTenant {
    pub(crate) name: Arc<str>,
    pub(crate) chain: Arc<SteeredChain>,
    /// What the chain was made from.
    pub(crate) config: Arc<ChainConfig>,
    /// The revision of the feeds in it, if the node had any.
    pub(crate) fed: Option<u64>,
}

/// The [mark](ServedTenant::mark) of `default`.
pub(crate) const DEFAULT: TenantId = TenantId(0);

impl ServedTenant {
    pub(crate) fn new(name: &str, chain: SteeredChain, config: ChainConfig) -> Self {
        Self { name: name.into(), chain: Arc::new(chain), config: Arc::new(config), fed: None }
    }

    /// Returns the id in the keys of its entries.
    pub(crate) fn id(&self) -> TenantId {
        self.chain.chain().tenant()
    }

    /// Returns the id with which routers mark its frames, drops and alerts.
    pub(crate) fn mark(&self) -> TenantId {
        if self.is_default() { DEFAULT } else { self.id() }
    }

    pub(crate) fn is_default(&self) -> bool {
        *self.name == *DEFAULT_TENANT
    }

    pub(crate) fn services(&self) -> &[ServiceConfig] {
        self.config.services()
    }

    pub(crate) fn has_checks(&self) -> bool {
        self.services().iter().any(|service| service.check.is_some())
    }
}

/// A tenant that comes from a page, with its router and its counters.
#[derive(Clone, Debug)]
pub(crate) struct ServedPage {
    pub(crate) served: ServedTenant,
    pub(crate) tenant: Arc<Tenant>,
    pub(crate) routing: TenantRouting,
    pub(crate) counts: PipeCounts,
}

/// What the packet threads have of the roster.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServedRoster {
    pub(crate) revision: u64,
    pub(crate) tenants: BTreeMap<Arc<str>, Arc<ServedPage>>,
    /// Why the node does not serve the newest version of a tenant, or not all of it.
    pub(crate) problems: BTreeMap<Arc<str>, String>,
    /// The counters of `default`. Empty until the cluster meters.
    pub(crate) own: PipeCounts,
}

impl ServedRoster {
    /// Returns the tenant with an id.
    pub(crate) fn with_id(&self, id: TenantId) -> Option<&Arc<ServedPage>> {
        self.tenants.values().find(|it| it.tenant.id() == id)
    }

    /// Returns the name of the tenant with an id.
    pub(crate) fn name_of(&self, id: TenantId) -> Option<&Arc<str>> {
        self.with_id(id).map(|it| &it.served.name)
    }
}

/// All tenants of the packet threads. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct Served {
    pub(crate) default: ServedTenant,
    pub(crate) roster: Arc<ServedRoster>,
}

impl Served {
    /// Returns all tenants, `default` first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &ServedTenant> {
        core::iter::once(&self.default).chain(self.roster.tenants.values().map(|it| &it.served))
    }

    pub(crate) fn named(&self, name: &str) -> Option<&ServedTenant> {
        match name {
            DEFAULT_TENANT => Some(&self.default),
            name => self.roster.tenants.get(name).map(|it| &it.served),
        }
    }

    pub(crate) fn with_mark(&self, mark: TenantId) -> Option<&ServedTenant> {
        self.all().find(|it| it.mark() == mark)
    }

    pub(crate) fn with_id(&self, id: TenantId) -> Option<&ServedTenant> {
        self.all().find(|it| it.id() == id)
    }
}

/// The tenants with cached flows that may no longer hold, although their chains stay.
#[derive(Debug, Default)]
pub(crate) struct StaleFlows {
    pub(crate) of_default: Notify,
    pub(crate) of_further: watch::Sender<BTreeSet<TenantId>>,
}

impl StaleFlows {
    /// Makes flow caches and the kernel path ask the tenant's chain again for each flow.
    pub(crate) fn add(&self, tenant: &ServedTenant) {
        match tenant.is_default() {
            true => self.of_default.notify_one(),
            false => drop(self.of_further.send_if_modified(|all| all.insert(tenant.id()))),
        }
    }

    pub(crate) fn take_further(&self) -> BTreeSet<TenantId> {
        let mut taken = BTreeSet::new();
        self.of_further.send_if_modified(|all| {
            taken = core::mem::take(all);
            false
        });
        taken
    }
}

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
