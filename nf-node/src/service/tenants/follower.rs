//! Gives the packet threads the chains and routers of tenants.
//!
//! **Invariant:** A change of one tenant leaves the chains, neighbours and cached flows of all
//! others as they are. Test: `a_tenant_changes_and_goes_while_the_others_go_on`.

use super::{RETRY_PAUSE, pause};
use crate::config::tenant::{DEFAULT_TENANT, Roster, Tenant};
use crate::pipe::cached_flow::CacheTag;
use crate::pipe::driver::errands::{Edge, Errands};
use crate::pipe::tenants::{EmptyCache, SharedPassBuffers, TenantChain, TenantChainMaker};
use crate::pipe::{Stages as _, SteeredChain};
use crate::router::edge::{SessionLanes, Treatment};
use crate::router::layout::Layout;
use crate::router::tenants::{Directory, Listing, Probes, TenantRouting};
use crate::service::alerts::writer::SharedAlertWriter;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{PipeCounts, ServedPage, ServedRoster, ServedTenant};
use crate::tenant_counts::TenantCounts;
use core::time::Duration;
use nearstate_store::host::world;
use nearstate_store::{Doorbell, TenantId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Longest wait for a packet thread. A stalled one takes its tenants when it goes on.
const PIPE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a starting node asks for the tenants before it starts without them.
const FIRST_TRIES: usize = 5;

/// The way to one packet thread.
#[derive(Clone, Debug)]
pub(crate) struct TenantPipe {
    pub(crate) errands: Arc<Errands>,
    pub(crate) bell: Arc<Doorbell>,
    pub(crate) maker: TenantChainMaker,
}

/// A tenant that a packet thread adds or replaces.
struct Put {
    id: TenantId,
    /// `None` if only its cached flows end.
    routing: Option<TenantRouting>,
    counts: Arc<TenantCounts>,
    /// `None` if only its router changes.
    parts: Option<(Box<TenantChain>, CacheTag)>,
}

/// A tenant that all packet threads must change.
struct Changed<'a> {
    page: &'a ServedPage,
    /// Whether its router changes.
    is_new: bool,
    /// The new tag of its cached flows.
    tag: Option<CacheTag>,
}

/// All that one packet thread changes between two bursts.
struct Update {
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
        let put = |Put { id, routing, counts, parts }| {
            let former = parts.and_then(|(parts, tag)| pipe.put_tenant(parts, tag));
            if let Some(routing) = routing {
                router.put_tenant(id, routing, counts, pool);
            }
            former
        };
        (puts.into_iter().filter_map(put).collect::<Vec<_>>(), retag, buffers)
    }
}

/// The chain of one revision of a tenant, or why this node cannot make it.
type Built = (Arc<Tenant>, Result<ServedTenant, String>);

/// Follows the roster for the packet threads of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Follower {
    pipes: Vec<TenantPipe>,
    alerts: Option<SharedAlertWriter>,
    built: BTreeMap<Arc<str>, Built>,
    /// The node's layout that the served tenants are made for.
    layout: Option<Arc<Layout>>,
    last_tag: u16,
    has_pass_buffers: bool,
    /// Set by the first tenant with health checks.
    probe_lanes: Option<Arc<SessionLanes>>,
}

impl Follower {
    /// Makes the chains of the tenants before a node takes packets.
    pub(crate) async fn prepare(state: &NodeState) -> Self {
        for _ in 0..FIRST_TRIES {
            if state.tenants.fetch(&state.cluster, 0).await.is_ok() {
                break;
            }
            pause(RETRY_PAUSE).await;
        }
        let (roster, steering) = (state.tenants.roster(), steering_of(state));
        let mut follower = Self::default();
        if roster.tenants.is_empty() {
            return follower;
        }
        let built = world::compute(async move {
            follower.build(&roster, steering);
            follower
        });
        built.await.unwrap_or_default()
    }

    pub(crate) fn with_pipes(self, pipes: Vec<TenantPipe>, alerts: SharedAlertWriter) -> Self {
        Self { pipes, alerts: Some(alerts), ..self }
    }

    /// Returns the follower of a simulated node, which has no writer of alerts.
    pub(crate) fn simulated(pipes: Vec<TenantPipe>) -> Self {
        Self { pipes, ..Self::default() }
    }

    /// Never ends.
    pub(super) async fn run(&mut self, state: &NodeState) {
        let mut rosters = state.tenants.roster.subscribe();
        let mut layouts = state.routing().map(|routing| routing.follow_layout());
        let mut stale = state.stale_flows.of_further.subscribe();
        loop {
            self.catch_up(state).await;
            let new_layout =
                futures::future::OptionFuture::from(layouts.as_mut().map(|it| it.changed()));
            tokio::select! {
                _ = rosters.changed() => {}
                _ = stale.changed() => {}
                Some(_) = new_layout => {}
            }
        }
    }

    /// Lets the packet threads serve the newest roster that the node knows.
    pub(crate) async fn catch_up(&mut self, state: &NodeState) {
        let (roster, before) = (state.tenants.roster(), state.served().roster);
        let Some(routing) = state.routing() else {
            let problem = |name: &Arc<str>| (name.clone(), "the node has no [router]".to_owned());
            let problems =
                roster.tenants.keys().chain([&DEFAULT_TENANT.into()]).map(problem).collect();
            let served =
                ServedRoster { revision: roster.revision, problems, ..ServedRoster::default() };
            return state.publish(|all| all.roster = Arc::new(served));
        };
        let (layout, stale) = (routing.layout(), state.stale_flows.take_further());
        let has_layout = self.layout.as_ref().is_some_and(|it| Arc::ptr_eq(it, &layout));
        if roster.revision == 0
            || roster.revision == before.revision && has_layout && stale.is_empty()
        {
            return;
        }
        // A removed customer's router must still carry the last messages to its peers.
        let is_removed = |name: &str| {
            name != DEFAULT_TENANT
                && !roster.tenants.contains_key(name)
                && !roster.unreadable.contains_key(name)
        };
        state.edge.until_closed(is_removed).await;
        let mut services = roster.tenants.values().flat_map(|it| it.file.chain.services());
        if services.any(|service| service.check.is_some()) {
            self.probe_lanes = routing.probe_lanes().cloned();
        }
        let (mut next, steering) = (self.clone(), steering_of(state));
        let planned = world::compute(async move {
            next.build(&roster, steering);
            let served = next.serve(&roster, &before, layout);
            let updates = next.updates(&before, &served, &stale);
            (next, served, updates)
        });
        let Ok((next, served, updates)) = planned.await else { return };
        *self = next;
        served.tenants.values().for_each(|it| state.prepare(&it.served));
        super::shares::begin(&served, &state.served().roster);
        let told = self.pipes.iter().zip(updates).map(|(pipe, update)| tell(pipe, update));
        futures::future::join_all(told).await;
        state.publish(|all| all.roster = Arc::new(served));
    }

    /// Makes the chains that have changed.
    fn build(&mut self, roster: &Roster, (slots, seed): (u32, u32)) {
        let mut before = core::mem::take(&mut self.built);
        for (name, tenant) in &roster.tenants {
            let known = before.remove(name).filter(|(old, _)| old.revision == tenant.revision);
            let built = known.unwrap_or_else(|| {
                let version = tenant.record.version.number;
                let served = tenant.chain(slots).map(|chain| {
                    let chain = SteeredChain::new(Arc::new(chain), seed).with_version(version);
                    ServedTenant::new(name, chain, tenant.chain_config())
                });
                (tenant.clone(), served.map_err(|error| error.to_string()))
            });
            self.built.insert(name.clone(), built);
        }
    }

    /// Returns the tenants for a layout. One without a new chain keeps its old one.
    fn serve(
        &mut self,
        roster: &Roster,
        before: &ServedRoster,
        layout: Arc<Layout>,
    ) -> ServedRoster {
        let keeps_links = self.layout.as_ref().is_some_and(|old| old.has_links_of(&layout));
        let is_first = before.own.0.is_empty();
        let own = if is_first { PipeCounts::new(self.pipes.len()) } else { before.own.clone() };
        let problems = roster.unreadable.clone();
        let mut served =
            ServedRoster { revision: roster.revision, problems, own, ..ServedRoster::default() };
        for name in roster.tenants.keys().chain(roster.unreadable.keys()) {
            let built = self.built.get(name);
            let is_same =
                |old: &&Arc<ServedPage>| built.is_none_or(|it| it.0.id() == old.tenant.id());
            let old = before.tenants.get(name).filter(is_same);
            served
                .problems
                .extend(built.and_then(|it| it.1.clone().err()).map(|why| (name.clone(), why)));
            let new = built.and_then(|(tenant, chain)| Some((tenant, chain.as_ref().ok()?)));
            let Some((tenant, made)) = new.or(old.map(|it| (&it.tenant, &it.served))) else {
                continue;
            };
            let chain = &made.chain;
            let next = match old.filter(|old| keeps_links && Arc::ptr_eq(&old.served.chain, chain))
            {
                Some(old) => old.clone(),
                None => {
                    let former = old.map(|old| &*old.routing.layout);
                    let mut treatment = Treatment::of(&tenant.file);
                    treatment.probes = Probes::of(made.services(), self.probe_lanes.as_ref());
                    let routing = TenantRouting {
                        layout: Arc::new(layout.of_tenant(&tenant.file.router(), former)),
                        addresses: chain.router_addresses(),
                        topology: chain.topology(),
                        treatment,
                    };
                    let counts = old
                        .map_or_else(|| PipeCounts::new(self.pipes.len()), |it| it.counts.clone());
                    Arc::new(ServedPage {
                        tenant: tenant.clone(),
                        served: made.clone(),
                        routing,
                        counts,
                    })
                }
            };
            let alerts = self.alerts.as_ref().and_then(|it| it.serve(&tenant.file.chain).err());
            let alerts = alerts.map(|error| format!("no thread for alerts starts: {error}"));
            served
                .problems
                .extend(lost_attachment(&next, &layout).or(alerts).map(|why| (name.clone(), why)));
            served.tenants.insert(name.clone(), next);
        }
        for (name, problem) in
            served.problems.iter().filter(|it| before.problems.get(it.0) != Some(it.1))
        {
            tracing::error!(tenant = &**name, "this node cannot serve a tenant fully: {problem}");
        }
        self.layout = Some(layout);
        served
    }

    /// Returns what each packet thread must change. The `stale` tenants lose their cached flows.
    fn updates(
        &mut self,
        before: &ServedRoster,
        served: &ServedRoster,
        stale: &BTreeSet<TenantId>,
    ) -> Vec<Update> {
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
            let keeps_flows = !stale.contains(&new.tenant.id())
                && old.is_some_and(|old| Arc::ptr_eq(&old.served.chain, &new.served.chain));
            if is_new || !keeps_flows {
                changed.push(Changed {
                    page: new,
                    is_new,
                    tag: (!keeps_flows).then(&mut next_tag),
                });
            }
        }
        let needs_pass_buffers = !self.has_pass_buffers
            && changed.iter().any(|it| it.page.served.chain.chain().program().is_some());
        self.has_pass_buffers |= needs_pass_buffers;
        let directory =
            Arc::new(self.layout.as_ref().map(|own| directory_of(served, own)).unwrap_or_default());
        let update = |(at, TenantPipe { maker, .. }): (usize, &TenantPipe)| {
            let put = |Changed { page: it, is_new, tag }: &Changed<'_>| {
                let counts = it.counts.0[at].clone();
                let parts = tag.map(|tag| (maker.make(&it.served.chain, counts.clone()), tag));
                Put {
                    id: it.tenant.id(),
                    routing: is_new.then(|| it.routing.clone()),
                    counts,
                    parts,
                }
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
        self.pipes.iter().enumerate().map(update).collect()
    }
}

/// Returns the number of slots and the seed of the cluster's steering.
fn steering_of(state: &NodeState) -> (u32, u32) {
    let own = state.served().default.chain;
    (own.chain().slots(), own.steering().seed())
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

/// Says which attachment of a tenant gets no frames at this node.
fn lost_attachment(served: &ServedPage, own: &Layout) -> Option<String> {
    let router = served.tenant.file.router();
    router.named().find_map(|named| {
        let (name, vlan) = (named.name, named.config.vlan?);
        let Some(link) = own.link_named(named) else {
            return Some(format!("the node lacks the interface of the attachment {name}"));
        };
        let taken = own.name_of(own.attachment_at(link, vlan)?);
        Some(format!("the node uses VLAN {vlan} for its own attachment {taken}"))
    })
}

/// Gives a packet thread an update, and waits a moment until it has it.
async fn tell(pipe: &TenantPipe, update: Update) {
    while !pipe.errands.has_room() {
        pause(RETRY_PAUSE).await;
    }
    let (sender, done) = oneshot::channel();
    let is_added = pipe.errands.add(move |edge| drop(sender.send(update.apply(edge))));
    assert!(is_added, "half of the places were free");
    pipe.bell.ring();
    let _ = tokio::time::timeout(PIPE_TIMEOUT, done).await;
}
