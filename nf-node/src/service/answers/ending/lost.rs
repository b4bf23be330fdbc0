//! Ends the connections that have lost their backend, service, source address or port forward, in
//! the shards of this node.
//!
//! An idle connection would otherwise hold its units, its port and its server's socket for hours.

use super::lost_forwards::LostForwards;
use crate::config::chain::ServiceConfig;
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::balancer::verdicts::is_newer_choice;
use crate::nf::state_key::{KeyKind, source_of_client};
use crate::packet::headers::tcp;
use crate::pipe::SteeredChain;
use crate::service::messages::backends::{BackendId, Verdicts};
use crate::service::state::node_state::NodeState;
use crate::service::state::owned_tables::{for_each_entry, owned_tables};
use crate::service::state::served::Served;
use core::time::Duration;
use nearstate_placement::limits::END_KEYS_MAX;
use nearstate_store::host::world;
use nearstate_store::{Entry, Key, ShardId, TableReader, TenantId, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};

/// Time after which a node searches again. Others may have got the change or a shard later.
const SECOND_SEARCH_AFTER: Duration = Duration::from_secs(2);

/// A backend of a TCP service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Backend {
    tenant: TenantId,
    id: BackendId,
    /// `None` stands for all connections, and an address for those with that source.
    source: Option<IpAddr>,
}

/// What a later state lacks.
struct Lost {
    /// Whether a backend, a source or a port may be gone.
    has_backends: bool,
    /// The earlier state and the later one.
    states: [Serving; 2],
    forwards: BTreeMap<TenantId, LostForwards>,
}

impl Lost {
    fn is_empty(&self) -> bool {
        !self.has_backends && self.forwards.is_empty()
    }

    /// Whether an entry is the balancer's choice of a lost backend, or has a lost source.
    fn has_backend_of(&self, table: &TableReader, key: &Key, value: &Value) -> bool {
        if KeyKind::of(key) != Some(KeyKind::Balance) || key.protocol() != tcp::PROTOCOL {
            return false;
        }
        let tenant = key.tenant();
        // The backend may return, and get new connections, while a large table is searched.
        let [_, Serving { chains, revision, .. }] = &self.states;
        if chains.get(&tenant).is_some_and(|it| is_newer_choice(value, it.chain(), *revision)) {
            return false;
        }
        let (client, service) = key.ends();
        let endpoint = Choice::decode(value).to;
        let given = table.get(&source_of_client(tenant, tcp::PROTOCOL, client, endpoint));
        let sources = [None, given.map(|it| Choice::decode(&it.value).to.ip())];
        let ends = BackendId { protocol: tcp::PROTOCOL, service, backend: endpoint };
        let is_lost = |source| {
            let flow = Backend { tenant, id: ends, source };
            self.states.each_ref().map(|it| it.serves(flow)) == [Some(true), Some(false)]
        };
        sources.into_iter().any(is_lost)
    }

    /// Returns a table's entries for connections that are lost, or may have used a lost forward.
    fn entries_in(&self, table: &TableReader) -> Vec<Key> {
        let mut keys = Vec::new();
        for_each_entry(table, |key, Entry { value, .. }| {
            let forwards = self.forwards.get(&key.tenant());
            if forwards.is_some_and(|it| it.may_cut(key, value))
                || self.has_backends && self.has_backend_of(table, key, value)
            {
                keys.push(*key);
            }
        });
        keys
    }
}

/// The chains, and the backends that may have connections in them.
#[derive(Clone)]
struct Serving {
    served: Served,
    chains: BTreeMap<TenantId, Arc<SteeredChain>>,
    backends: BTreeSet<Backend>,
    /// That of the records with the verdicts.
    revision: u64,
}

impl Serving {
    fn now(state: &NodeState) -> Self {
        let records = state.cluster.view.records();
        let served = state.served();
        let mut backends = BTreeSet::new();
        for tenant in served.all().filter(|it| !it.services().is_empty()) {
            let verdicts = Verdicts::of_tenant(&records, tenant.mark());
            backends.extend(
                tenant.services().iter().flat_map(|it| serving(tenant.id(), it, &verdicts)),
            );
        }
        let chains = served.all().map(|it| (it.id(), it.chain.clone())).collect();
        Self { served, chains, backends, revision: records.revision() }
    }

    /// Whether a flow with these endpoints goes on. `None` if there is no such tenant.
    fn serves(&self, flow: Backend) -> Option<bool> {
        let listed = flow.id.listed_in(self.chains.get(&flow.tenant)?.chain().built_in());
        Some(listed.is_some_and(|id| self.backends.contains(&Backend { id, ..flow })))
    }

    fn with_several_ports(&self) -> impl Iterator<Item = impl PartialEq> {
        let all = self.served.all().flat_map(|it| it.services());
        all.filter(|it| !it.ports.is_empty()).map(|it| (it.address, &it.ports, it.keeps_port))
    }

    /// Compares with a later state. The entries of a removed tenant end anyway.
    fn lost_in(&self, later: &Self) -> Lost {
        let chains = &later.chains;
        let mut backends = self.backends.difference(&later.backends);
        let forwards = self.served.all().filter_map(|old| {
            let new = chains.get(&old.id()).filter(|new| !Arc::ptr_eq(&old.chain, new))?;
            Some((old.id(), LostForwards::between(&old.chain, new)?))
        });
        Lost {
            has_backends: backends.any(|it| chains.contains_key(&it.tenant))
                || self.with_several_ports().ne(later.with_several_ports()),
            states: [self.clone(), later.clone()],
            forwards: forwards.collect(),
        }
    }
}

/// Returns the backends of a service that keep their connections. UDP flows move by themselves.
fn serving(tenant: TenantId, service: &ServiceConfig, verdicts: &Verdicts) -> Vec<Backend> {
    let is_tcp = service.protocol.number() == tcp::PROTOCOL;
    let kept = verdicts.keeping_connections(service).filter(|_| is_tcp);
    let with_sources = |id| {
        let sources = service.source_nat.iter().copied().map(Some).chain([None]);
        sources.map(move |source| Backend { tenant, id, source })
    };
    kept.map(|it| BackendId::new(service, it)).flat_map(with_sources).collect()
}

/// Never ends.
pub(crate) async fn run(state: &NodeState) {
    // Without a router only the balancer can send a reset, and it needs the entries for that.
    let Some(routing) = state.routing() else { return core::future::pending().await };
    tokio::join!(biased; follow(state), routing.repeat_probes());
}

/// Follows settings, tenants and verdicts.
async fn follow(state: &NodeState) {
    let mut tenants = state.served.subscribe();
    let mut records = state.cluster.view.follow_records();
    let mut before = Serving::now(state);
    let mut second: Option<(Instant, Serving)> = None;
    loop {
        let has_checks = before.served.all().any(|it| it.has_checks());
        let due = second.as_ref().map(|(at, _)| *at);
        // The node's state has the senders, so these waits cannot fail.
        tokio::select! {
            _ = tenants.changed() => {}
            _ = records.changed(), if has_checks => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        let now = Serving::now(state);
        let has_lost = end_lost(state, &before, &now).await;
        if let Some((_, old)) = second.take_if(|(at, _)| has_lost || *at <= Instant::now()) {
            end_lost(state, &old, &now).await;
        }
        let old = core::mem::replace(&mut before, now);
        second = second.or(has_lost.then(|| (Instant::now() + SECOND_SEARCH_AFTER, old)));
    }
}

/// Returns whether anything is lost. The old chains know the ways of its connections.
async fn end_lost(state: &NodeState, old: &Serving, now: &Serving) -> bool {
    let lost = Arc::new(old.lost_in(now));
    for (shard, table) in owned_tables(state).into_iter().filter(|_| !lost.is_empty()) {
        let shard = ShardId(shard);
        let searched = lost.clone();
        let found = world::compute(async move { searched.entries_in(&table) });
        // An entry does not say which forward its client has called, but the old chain does.
        let is_cut = |key: &&Key| {
            let chain = old.served.with_id(key.tenant());
            let is_choice = KeyKind::of(key) == Some(KeyKind::Balance);
            let directions = || super::connection_of(state, &chain?.chain, shard, key).directions;
            let forwards = lost.forwards.get(&key.tenant());
            is_choice || forwards.zip(directions()).is_some_and(|(it, both)| it.cuts(both))
        };
        for keys in found.await.unwrap_or_default().chunks(END_KEYS_MAX) {
            super::end(state, &old.served, shard, keys.iter().filter(is_cut).copied().collect())
                .await;
        }
    }
    !lost.is_empty()
}
