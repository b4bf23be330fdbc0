//! Counts connections in the shards that this node owns, and gathers the counts of all owners.
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the next count")]

use super::questions::{FURTHER_LEVEL, Question, ask};
use crate::config::chain::{BalancingMethod, ServiceConfig};
use crate::nf::state_key::KeyKind;
use crate::service::messages::backends::{Census, Connections};
use crate::service::messages::live::LiveAnswer;
use crate::service::state::node_state::NodeState;
use crate::service::state::owned_tables::{for_each_entry, owned_tables};
use crate::service::state::served::{Served, ServedTenant};
use core::time::Duration;
use futures::future::join_all;
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use nearstate_store::{NodeId, TableReader, TenantId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Mutex;

/// A census serves so many times as long as it took. That bounds its share of one processor.
const LIFETIME_FACTOR: u64 = 20;
const LIFETIME_MS_MIN: u64 = 100;
const LIFETIME_MS_MAX: u64 = 30_000;
/// Shortest time between two rounds of least connections.
const ROUND_MS_MIN: u64 = 500;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The last counts of this node. They are locked while the next ones are taken.
#[derive(Clone, Default)]
pub(crate) struct Counts(Arc<Mutex<KeptCounts>>);

impl Counts {
    /// Returns the counts of the whole cluster, unless a shard is missing. Those of `default` and
    /// of the further tenants all stand in `further`.
    pub(crate) async fn gather(&self, state: &NodeState, further: &[u16]) -> Option<Census> {
        let map = state.cluster.view.map();
        let answers = Vec::from_iter(map.alive().map(|it| of_node(self, state, it.id, further)));
        let mut all = Census::default();
        join_all(answers).await.iter().flatten().for_each(|census| all.merge(census));
        all.further.insert(state.served().default.id().0, core::mem::take(&mut all.connections));
        all.missing(&map).is_empty().then_some(all)
    }
}

/// The counts of all tenants, which answer further questions for a time.
#[derive(Default)]
struct KeptCounts {
    tenants: BTreeMap<u16, Connections>,
    shards: BTreeSet<u16>,
    lifetime_ms: u64,
    until: Time,
}

impl KeptCounts {
    fn count(tables: BTreeMap<u16, TableReader>, served: &Served) -> Self {
        let chains = BTreeMap::from_iter(served.all().map(|it| (it.id(), it.chain.chain())));
        let began = boot_now();
        let mut tenants = BTreeMap::<u16, Connections>::new();
        for table in tables.values() {
            for_each_entry(table, |key, entry| {
                if key.kind() == KeyKind::BalanceReply as u8
                    && let Some(chain) = chains.get(&key.tenant())
                {
                    tenants.entry(key.tenant().0).or_default().count(key, &entry.value, chain);
                }
            });
        }
        let lifetime_ms = (boot_now().since_ns(began) * LIFETIME_FACTOR / 1_000_000)
            .clamp(LIFETIME_MS_MIN, LIFETIME_MS_MAX);
        let until = boot_now().plus_ms(lifetime_ms);
        Self { tenants, shards: tables.into_keys().collect(), lifetime_ms, until }
    }
}

/// Returns a recent census of this node's shards, for a tenant and for further ones.
pub(super) async fn own(
    counts: &Counts,
    state: &NodeState,
    tenant: TenantId,
    further: &[u16],
) -> Census {
    let mut kept = counts.0.clone().lock_owned().await;
    let tables = owned_tables(state);
    if boot_now() >= kept.until || !kept.shards.iter().eq(tables.keys()) {
        let served = state.served();
        // The other thread keeps the result, also if this caller stops waiting.
        let counted = world::compute(async move {
            *kept = KeptCounts::count(tables, &served);
            kept
        });
        let Ok(counted) = counted.await else { return Census::default() };
        kept = counted;
    }
    let of = |id: &u16| kept.tenants.get(id).cloned();
    Census {
        connections: of(&tenant.0).unwrap_or_default(),
        further: further.iter().filter_map(|id| Some((*id, of(id)?))).collect(),
        shards: kept.shards.clone(),
        pipes: state.pipe_counters().len() as u16,
        lifetime_ms: kept.lifetime_ms,
    }
}

/// Returns the services that choose by counts.
fn counted_services(tenant: &ServedTenant) -> impl Iterator<Item = &ServiceConfig> {
    tenant.services().iter().filter(|it| it.method == BalancingMethod::LeastConnections)
}

/// Gives the pipes the counts of the whole cluster, while a service needs them. Never ends.
pub(super) async fn feed_pipes(counts: &Counts, state: &NodeState) {
    let needs_counts = |tenant: &&ServedTenant| counted_services(tenant).next().is_some();
    let mut changes = state.served.subscribe();
    loop {
        // The node's state has the sender, so this wait cannot fail.
        let _ = changes.wait_for(|served| served.all().any(|it| needs_counts(&it))).await;
        let served = state.served();
        let further = Vec::from_iter(served.all().skip(1).filter(needs_counts).map(|it| it.id().0));
        let mut pause_ms = ROUND_MS_MIN;
        // Without a whole count, pipes go on adding their choices to the last one.
        if let Some(mut all) = counts.gather(state, &further).await {
            pause_ms = all.lifetime_ms.clamp(ROUND_MS_MIN, LIFETIME_MS_MAX);
            let has_further = state.cluster.view.settings().level >= FURTHER_LEVEL;
            for tenant in served.all().filter(|it| it.is_default() || has_further) {
                let counts = all.further.remove(&tenant.id().0).unwrap_or_default();
                for service in counted_services(tenant) {
                    counts.impose(service, tenant.chain.chain(), all.pipes);
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(pause_ms)) => {}
            // A new chain has no counts yet.
            _ = changes.changed() => {}
        }
    }
}

async fn of_node(
    counts: &Counts,
    state: &NodeState,
    node: NodeId,
    further: &[u16],
) -> Option<Census> {
    if node == state.cluster.me {
        return Some(own(counts, state, state.served().default.id(), further).await);
    }
    let question = Question::BackendCensus { further: further.to_vec() };
    match ask(state, node, question, ANSWER_TIMEOUT).await? {
        LiveAnswer::BackendCensus(census) => Some(census),
        _ => None,
    }
}
