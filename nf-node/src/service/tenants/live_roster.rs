//! Follows the roster: builds the chains and the routing of the tenants that come from pages.

use super::installer::{ClusterSteering, Installer, end_of_rest};
use super::{RETRY_PAUSE, pause};
use crate::config::feeds;
use crate::config::tenant::{DEFAULT_TENANT, Roster, Tenant};
use crate::pipe::Stages as _;
use crate::router::edge::{SessionLanes, Treatment};
use crate::router::layout::Layout;
use crate::router::tenants::{Sockets, TenantRouting};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{PipeCounts, ServedPage, ServedRoster, ServedTenant};
use nearstate_placement::system::pages::Pages;
use nearstate_store::host::world;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};

/// How often a starting node asks for the tenants before it starts without them.
const FIRST_TRIES: usize = 5;

/// The chain of one revision of a tenant and of its feeds, or why this node cannot make it.
#[derive(Clone, Debug)]
struct Built {
    tenant: Arc<Tenant>,
    fed: Option<u64>,
    chain: Result<ServedTenant, String>,
}

fn revision_of_feeds(tenant: &Tenant, pages: Option<&Pages>) -> Option<u64> {
    pages.filter(|_| tenant.file.chain.has_feeds()).map(|it| feeds::revision_of(it, tenant.id()))
}

impl Built {
    fn new(tenant: &Arc<Tenant>, pages: Option<&Pages>, steering: ClusterSteering) -> Self {
        let fed = revision_of_feeds(tenant, pages);
        let mut config = tenant.chain_config();
        pages.inspect(|pages| config.feed(pages, tenant.id()));
        let chain = match config.has_feeds() && fed.is_none() {
            true => Err("it waits for the feeds of the chain".to_owned()),
            false => tenant.chain_of(&config, steering.slots).map_err(|error| error.to_string()),
        };
        let chain = chain.map(|chain| {
            let chain = steering.steer(chain, tenant.record.version.number);
            ServedTenant { fed, ..ServedTenant::new(&tenant.file.name, chain, config) }
        });
        Self { tenant: tenant.clone(), fed, chain }
    }

    fn has_feeds_of(&self, pages: Option<&Pages>) -> bool {
        self.fed == revision_of_feeds(&self.tenant, pages)
    }
}

/// Returns the feeds. The first tenant with one makes the node fetch them.
async fn feeds_for(roster: &Roster, state: &NodeState) -> Option<Arc<Pages>> {
    match state.feeds.known() {
        None if roster.tenants.values().any(|it| it.file.chain.has_feeds()) => {
            state.feeds.newest(&state.cluster).await.ok()
        }
        known => known,
    }
}

/// Follows the roster for the packet threads of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct LiveRoster {
    installer: Installer,
    built: BTreeMap<Arc<str>, Built>,
    /// The node's layout that the served tenants are made for.
    layout: Option<Arc<Layout>>,
    /// Set by the first tenant with sockets.
    socket_lanes: Option<Arc<SessionLanes>>,
}

impl LiveRoster {
    /// Makes the chains of the tenants before a node takes packets.
    pub(crate) async fn prepare(state: &NodeState) -> Self {
        for _ in 0..FIRST_TRIES {
            if state.tenants.fetch(&state.cluster, 0).await.is_ok() {
                break;
            }
            pause(RETRY_PAUSE).await;
        }
        let roster = state.tenants.roster();
        let steering = ClusterSteering::of(state);
        let mut live = Self::default();
        if roster.tenants.is_empty() {
            return live;
        }
        let pages = feeds_for(&roster, state).await;
        let built = world::compute(async move {
            live.build(&roster, pages.as_deref(), steering);
            live
        });
        built.await.unwrap_or_default()
    }

    pub(crate) fn with_installer(self, installer: Installer) -> Self {
        Self { installer, ..self }
    }

    /// Never ends.
    pub(super) async fn run(&mut self, state: &NodeState) {
        let mut rosters = state.tenants.roster.subscribe();
        let mut layouts = state.routing().map(|routing| routing.follow_layout());
        let mut stale = state.stale_flows.of_further.subscribe();
        let mut feeds = state.feeds.pages.subscribe();
        loop {
            let began = Instant::now();
            self.catch_up(state).await;
            let rest_until = end_of_rest(began);
            let new_feeds = async {
                // The node's state has the sender, so this wait cannot fail.
                let _ = feeds.changed().await;
                sleep_until(rest_until).await;
            };
            let new_layout =
                futures::future::OptionFuture::from(layouts.as_mut().map(|it| it.changed()));
            tokio::select! {
                _ = rosters.changed() => {}
                _ = stale.changed() => {}
                () = new_feeds => {}
                Some(_) = new_layout => {}
            }
        }
    }

    /// Lets the packet threads serve the newest roster that the node knows.
    pub(crate) async fn catch_up(&mut self, state: &NodeState) {
        let roster = state.tenants.roster();
        let before = state.served().roster;
        let Some(routing) = state.routing() else {
            let problem = |name: &Arc<str>| (name.clone(), "the node has no [router]".to_owned());
            let problems =
                roster.tenants.keys().chain([&DEFAULT_TENANT.into()]).map(problem).collect();
            let served =
                ServedRoster { revision: roster.revision, problems, ..ServedRoster::default() };
            return state.publish(|all| all.roster = Arc::new(served));
        };
        let pages = feeds_for(&roster, state).await;
        let has_feeds = self.built.values().all(|it| it.has_feeds_of(pages.as_deref()));
        let layout = routing.layout();
        let stale = state.stale_flows.take_further();
        let has_layout = self.layout.as_ref().is_some_and(|it| Arc::ptr_eq(it, &layout));
        if roster.revision == 0
            || roster.revision == before.revision && has_layout && has_feeds && stale.is_empty()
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
        if roster.tenants.values().any(|it| it.file.chain.contacts_servers()) {
            self.socket_lanes = routing.socket_lanes().cloned();
        }
        let mut next = self.clone();
        let steering = ClusterSteering::of(state);
        let planned = world::compute(async move {
            next.build(&roster, pages.as_deref(), steering);
            let served = next.serve(&roster, &before, layout.clone());
            let installation = next.installer.plan(&before, served, &stale, &layout);
            (next, installation)
        });
        let Ok((next, installation)) = planned.await else { return };
        *self = next;
        self.installer.install(state, installation).await;
    }

    /// Makes the chains that have changed.
    fn build(&mut self, roster: &Roster, pages: Option<&Pages>, steering: ClusterSteering) {
        let mut before = core::mem::take(&mut self.built);
        for (name, tenant) in &roster.tenants {
            let is_same =
                |it: &Built| it.tenant.revision == tenant.revision && it.has_feeds_of(pages);
            let known = before.remove(name).filter(is_same);
            let built = known.unwrap_or_else(|| Built::new(tenant, pages, steering));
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
        let own =
            if is_first { PipeCounts::new(self.installer.pipes()) } else { before.own.clone() };
        let problems = roster.unreadable.clone();
        let mut served =
            ServedRoster { revision: roster.revision, problems, own, ..ServedRoster::default() };
        for name in roster.tenants.keys().chain(roster.unreadable.keys()) {
            let built = self.built.get(name);
            let is_same =
                |old: &&Arc<ServedPage>| built.is_none_or(|it| it.tenant.id() == old.tenant.id());
            let old = before.tenants.get(name).filter(is_same);
            served
                .problems
                .extend(built.and_then(|it| it.chain.clone().err()).map(|why| (name.clone(), why)));
            let new = built.and_then(|it| Some((&it.tenant, it.chain.as_ref().ok()?)));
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
                    treatment.sockets = Sockets::of(&made.config, self.socket_lanes.as_ref());
                    let routing = TenantRouting {
                        layout: Arc::new(layout.of_tenant(&tenant.file.router(), former)),
                        addresses: chain.router_addresses(),
                        topology: chain.topology(),
                        treatment,
                    };
                    let counts = old.map_or_else(
                        || PipeCounts::new(self.installer.pipes()),
                        |it| it.counts.clone(),
                    );
                    Arc::new(ServedPage {
                        tenant: tenant.clone(),
                        served: made.clone(),
                        routing,
                        counts,
                    })
                }
            };
            let alerts = self.installer.serve_alerts(&tenant.file.chain).err();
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
}

/// Says which attachment of a tenant gets no frames at this node.
fn lost_attachment(served: &ServedPage, own: &Layout) -> Option<String> {
    let router = served.tenant.file.router();
    router.named().find_map(|named| {
        let name = named.name;
        let vlan = named.config.vlan?;
        let Some(link) = own.link_named(named) else {
            return Some(format!("the node lacks the interface of the attachment {name}"));
        };
        let taken = own.name_of(own.attachment_at(link, vlan)?);
        Some(format!("the node uses VLAN {vlan} for its own attachment {taken}"))
    })
}
