//! Follows the roster: builds the chains and the routing of the tenants that come from pages.

use super::installer::{ClusterSteering, Installer};
use super::{RETRY_PAUSE, pause};
use crate::config::tenant::{DEFAULT_TENANT, Roster, Tenant};
use crate::pipe::Stages as _;
use crate::router::edge::{SessionLanes, Treatment};
use crate::router::layout::Layout;
use crate::router::tenants::{Sockets, TenantRouting};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{PipeCounts, ServedPage, ServedRoster, ServedTenant};
use nearstate_store::host::world;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How often a starting node asks for the tenants before it starts without them.
const FIRST_TRIES: usize = 5;

/// The chain of one revision of a tenant, or why this node cannot make it.
type Built = (Arc<Tenant>, Result<ServedTenant, String>);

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
        let built = world::compute(async move {
            live.build(&roster, steering);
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
        let layout = routing.layout();
        let stale = state.stale_flows.take_further();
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
        if roster.tenants.values().any(|it| it.file.chain.contacted_servers().next().is_some()) {
            self.socket_lanes = routing.socket_lanes().cloned();
        }
        let mut next = self.clone();
        let steering = ClusterSteering::of(state);
        let planned = world::compute(async move {
            next.build(&roster, steering);
            let served = next.serve(&roster, &before, layout.clone());
            let installation = next.installer.plan(&before, served, &stale, &layout);
            (next, installation)
        });
        let Ok((next, installation)) = planned.await else { return };
        *self = next;
        self.installer.install(state, installation).await;
    }

    /// Makes the chains that have changed.
    fn build(&mut self, roster: &Roster, steering: ClusterSteering) {
        let mut before = core::mem::take(&mut self.built);
        for (name, tenant) in &roster.tenants {
            let known = before.remove(name).filter(|(old, _)| old.revision == tenant.revision);
            let built = known.unwrap_or_else(|| {
                let version = tenant.record.version.number;
                let served = tenant.chain(steering.slots).map(|chain| {
                    let chain = steering.steer(chain, version);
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
        let own =
            if is_first { PipeCounts::new(self.installer.pipes()) } else { before.own.clone() };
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
