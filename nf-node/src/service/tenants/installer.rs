//! Gives the packet threads the chains of all tenants. Settings and pages are its two sources.
//!
//! Each installation has the same steps: the features prepare the chains, all threads take them,
//! and then the tasks learn of them.
//!
//! **Invariant:** A change of a further tenant leaves the chains, neighbours and cached flows of
//! all others as they are. Test: `a_tenant_changes_and_goes_while_the_others_go_on`.

use super::{RETRY_PAUSE, pause, shares};
use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::config::settings_change::keeps_decisions;
use crate::pipe::cached_flow::CacheTag;
use crate::pipe::driver::errands::{Edge, Errands};
use crate::pipe::tenants::{EmptyCache, SharedPassBuffers, TenantChain};
use crate::pipe::{ChainUpdates, SteeredChain};
use crate::router::layout::Layout;
use crate::router::tenants::{Directory, Listing, TenantRouting};
use crate::service::alerts::writer::SharedAlertWriter;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{ServedPage, ServedRoster, ServedTenant};
use crate::tenant_counts::TenantCounts;
use core::time::Duration;
use nearstate_store::{Doorbell, TenantId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Longest wait for a packet thread. A stalled one takes its tenants when it goes on.
const PIPE_TIMEOUT: Duration = Duration::from_secs(1);

/// Feeds wait so many times as long as the last chain took, which bounds their load.
const REST_FACTOR: u32 = 3;
const REST_MAX: Duration = Duration::from_secs(5);

/// Returns when feeds may change a chain again, after a change that began at this time.
pub(super) fn end_of_rest(began: Instant) -> Instant {
    Instant::now() + REST_MAX.min(began.elapsed() * REST_FACTOR)
}

/// The ways to one packet thread.
#[derive(Clone, Debug)]
pub(crate) struct InstalledPipe {
    pub(crate) updates: Arc<ChainUpdates<SteeredChain>>,
    pub(crate) errands: Arc<Errands>,
    /// An idle thread sleeps.
    pub(crate) bell: Arc<Doorbell>,
}

/// What the chains of all tenants have in common.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterSteering {
    pub(super) slots: u32,
    seed: u32,
}

impl ClusterSteering {
    pub(super) fn of(node: &NodeState) -> Self {
        let default = node.served().default.chain;
        Self { slots: default.chain().slots(), seed: default.steering().seed() }
    }

    pub(super) fn steer(self, chain: Chain, version: u64) -> SteeredChain {
        SteeredChain::new(Arc::new(chain), self.seed).with_version(version)
    }
}

/// Chains that are ready for the packet threads.
pub(super) enum Installation {
    /// New settings of `default`, in the place of these.
    Default { tenant: ServedTenant, former: Arc<ChainConfig> },
    /// The result of [`Installer::plan`].
    Roster { served: ServedRoster, updates: Vec<Update> },
}

/// A tenant that a packet thread adds or replaces.
struct Put {
    id: TenantId,
    /// `None` if only its cached flows end.
    routing: Option<TenantRouting>,
    counts: Arc<TenantCounts>,
    /// `None` if only its router changes.
    parts: Option<Box<TenantChain>>,
    /// `None` if its cached flows stay.
    tag: Option<CacheTag>,
}

/// A tenant that all packet threads must change.
struct Changed<'a> {
    page: &'a ServedPage,
    /// Whether its router changes.
    is_new: bool,
    has_new_chain: bool,
    /// The new tag of its cached flows.
    tag: Option<CacheTag>,
}

/// All that one packet thread changes between two bursts.
pub(super) struct Update {
    directory: Arc<Directory>,
    own: Arc<TenantCounts>,
    buffers: Option<SharedPassBuffers>,
    retag: Option<(Vec<(TenantId, CacheTag)>, EmptyCache)>,
    removed: Vec<TenantId>,
    puts: Vec<Put>,
}

impl Update {
    /// Returns what another thread should free.
    fn apply(self, Edge { router, pipe, pool, .. }: &mut Edge<'_>) -> impl Send + use<> {
        let Self { directory, own, mut buffers, mut retag, removed, puts } = self;
        pipe.serve_tenants(&own);
        router.set_directory(directory, &own);
        if let Some(buffers) = &mut buffers {
            pipe.offer_pass_buffers(buffers);
        }
        for id in removed {
            router.remove_tenant(id);
            pipe.remove_tenant(id);
        }
        retag.iter_mut().for_each(|(tags, empty)| pipe.retag(tags, empty));
        let put = |Put { id, routing, counts, parts, tag }| {
            let former = parts.and_then(|parts| match tag {
                Some(tag) => pipe.put_tenant(parts, tag),
                None => Some(pipe.renew_tenant(parts)),
            });
            if let Some(routing) = routing {
                router.put_tenant(id, routing, counts, pool);
            }
            former
        };
        (puts.into_iter().filter_map(put).collect::<Vec<_>>(), retag, buffers)
    }
}

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Installer {
    pipes: Vec<InstalledPipe>,
    /// A simulated node has none.
    alerts: Option<SharedAlertWriter>,
    last_tag: u16,
    has_pass_buffers: bool,
}

impl Installer {
    pub(crate) fn new(pipes: Vec<InstalledPipe>, alerts: Option<SharedAlertWriter>) -> Self {
        Self { pipes, alerts, ..Self::default() }
    }

    pub(super) const fn pipes(&self) -> usize {
        self.pipes.len()
    }

    /// Starts the writer of alerts, before the pipes get a chain that raises them.
    pub(super) fn serve_alerts(&self, config: &ChainConfig) -> Result<(), String> {
        let served = self.alerts.iter().try_for_each(|alerts| alerts.serve(config));
        served.map_err(|error| format!("no thread for alerts starts: {error}"))
    }

    pub(super) async fn install(&self, node: &NodeState, installation: Installation) {
        match installation {
            Installation::Default { tenant, former } => {
                node.prepare(&tenant);
                self.give_default(&tenant.chain, keeps_decisions(&former, &tenant.config)).await;
                node.publish(|all| all.default = tenant);
            }
            Installation::Roster { served, updates } => {
                served.tenants.values().for_each(|it| node.prepare(&it.served));
                shares::begin(&served, &node.served().roster);
                let told = self.pipes.iter().zip(updates).map(|(pipe, update)| tell(pipe, update));
                futures::future::join_all(told).await;
                node.publish(|all| all.roster = Arc::new(served));
            }
        }
    }

    /// Gives all pipes a chain for `default`, and waits until they have it.
    pub(super) async fn give_default(&self, chain: &SteeredChain, keeps_decisions: bool) {
        for pipe in &self.pipes {
            pipe.updates.put(chain.clone(), keeps_decisions);
            pipe.bell.ring();
        }
        for pipe in &self.pipes {
            pipe.updates.taken().await;
        }
    }

    /// Finds what each packet thread must change. The `stale` tenants lose their cached flows.
    pub(super) fn plan(
        &mut self,
        before: &ServedRoster,
        served: ServedRoster,
        stale: &BTreeSet<TenantId>,
        layout: &Layout,
    ) -> Installation {
        let old: BTreeMap<_, _> = before.tenants.values().map(|it| (it.tenant.id(), it)).collect();
        let is_gone = |(name, old): &(&Arc<str>, &Arc<ServedPage>)| {
            served.tenants.get(*name).is_none_or(|new| new.tenant.id() != old.tenant.id())
        };
        let removed: Vec<_> =
            before.tenants.iter().filter(is_gone).map(|it| it.1.tenant.id()).collect();
        let wraps = usize::from(self.last_tag) + 2 * served.tenants.len() > CacheTag::LAST.0.into();
        self.last_tag = if wraps { 0 } else { self.last_tag };
        let mut next_tag = || {
            self.last_tag += 1;
            CacheTag(self.last_tag)
        };
        let retag: Option<Vec<_>> =
            wraps.then(|| served.tenants.values().map(|it| (it.tenant.id(), next_tag())).collect());
        let mut changed = Vec::new();
        for new in served.tenants.values() {
            let old = old.get(&new.tenant.id());
            let is_new = old.is_none_or(|old| !Arc::ptr_eq(old, new));
            let has_new_chain =
                old.is_none_or(|old| !Arc::ptr_eq(&old.served.chain, &new.served.chain));
            let keeps_flows = !stale.contains(&new.tenant.id())
                && old.is_some_and(|old| !has_new_chain || has_only_other_sets(old, new));
            if is_new || !keeps_flows {
                let tag = (!keeps_flows).then(&mut next_tag);
                changed.push(Changed { page: new, is_new, has_new_chain, tag });
            }
        }
        let needs_pass_buffers = !self.has_pass_buffers
            && changed.iter().any(|it| it.page.served.chain.chain().program().is_some());
        self.has_pass_buffers |= needs_pass_buffers;
        let directory = Arc::new(directory_of(&served, layout));
        let update = |(at, pipe): (usize, &InstalledPipe)| {
            let maker = pipe.updates.tenant_chain_maker();
            let put = |&Changed { page: it, is_new, has_new_chain, tag }: &Changed<'_>| {
                let counts = it.counts.0[at].clone();
                let parts = (has_new_chain || tag.is_some())
                    .then(|| maker.make(&it.served.chain, counts.clone()));
                let routing = is_new.then(|| it.routing.clone());
                Put { id: it.tenant.id(), routing, tag, counts, parts }
            };
            Update {
                directory: directory.clone(),
                own: served.own.0[at].clone(),
                buffers: needs_pass_buffers.then(|| maker.buffers()),
                retag: retag.clone().map(|tags| (tags, maker.empty_cache())),
                removed: removed.clone(),
                puts: changed.iter().map(put).collect(),
            }
        };
        let updates = self.pipes.iter().enumerate().map(update).collect();
        Installation::Roster { served, updates }
    }
}

/// Whether only feeds have changed, and no known flow depends on them.
fn has_only_other_sets(old: &ServedPage, new: &ServedPage) -> bool {
    old.tenant.revision == new.tenant.revision
        && keeps_decisions(&old.served.config, &new.served.config)
}

fn directory_of(served: &ServedRoster, own: &Layout) -> Directory {
    let all: Vec<_> = served.tenants.values().map(|it| (it, it.tenant.shared_claims())).collect();
    let listings = all.iter().map(|(it, prefixes)| Listing {
        tenant: it.tenant.id(),
        layout: &it.routing.layout,
        prefixes,
    });
    Directory::new(own, listings)
}

/// Gives a packet thread an update, and waits a moment until it has it.
async fn tell(pipe: &InstalledPipe, update: Update) {
    while !pipe.errands.has_room() {
        pause(RETRY_PAUSE).await;
    }
    let (sender, done) = oneshot::channel();
    let is_added = pipe.errands.add(move |edge| drop(sender.send(update.apply(edge))));
    assert!(is_added, "half of the places were free");
    pipe.bell.ring();
    let _ = tokio::time::timeout(PIPE_TIMEOUT, done).await;
}
