//! Frees the units of backends' limits that no open flow holds, in the shards of this node.
//!
//! Such a flow has expired, was ended, or lost its node between two transactions.
#![expect(clippy::disallowed_methods, reason = "the edge: waits for the next round")]

use crate::functions::balancer::limits::BackendUnit;
use crate::service::features::store_client::{StoreClient, read};
use crate::service::messages::backends::BackendId;
use crate::service::state::node_state::NodeState;
use crate::service::state::owned_tables::{for_each_entry, owned_tables};
use crate::service::state::served::Served;
use core::time::Duration;
use futures::future::join_all;
use nearstate_store::host::world;
use nearstate_store::{Key, TenantId, Version};
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep};

/// A unit is judged once two rounds have seen it. By then its packet has opened the flow or ended.
const ROUND_MIN: Duration = Duration::from_secs(2);
/// A round waits so many times as long as its search took, up to the longest time.
const ROUND_FACTOR: u32 = 50;
const ROUND_MAX: Duration = Duration::from_secs(30);
/// The units of a backend below half of its limit are judged only in one of so many rounds.
const CALM_ROUNDS: u64 = 8;
/// Units that are judged at once, and the pause after them.
const STEP_UNITS: usize = 64;
const STEP_PAUSE: Duration = Duration::from_millis(25);

type Backend = (TenantId, BackendId);

/// Returns the limit of each backend that has units.
fn limits(served: &Served) -> BTreeMap<Backend, u32> {
    let mut all = BTreeMap::new();
    for tenant in served.all() {
        for service in tenant.services().iter().filter(|it| it.has_limits()) {
            all.extend(service.backends.iter().map(|it| {
                ((tenant.id(), BackendId::new(service, it)), it.max_connections.unwrap_or(u32::MAX))
            }));
        }
    }
    all
}

/// What one search has found.
#[derive(Default)]
struct Round {
    versions: BTreeMap<Key, Version>,
    /// The units that the round before has seen too.
    lasting: BTreeMap<Backend, Vec<BackendUnit>>,
    counts: BTreeMap<Backend, u32>,
}

impl Round {
    async fn next(self, node: &NodeState) -> Self {
        let tables = owned_tables(node);
        let search = async move {
            let mut next = Self::default();
            for table in tables.values() {
                for_each_entry(table, |key, entry| {
                    let Some(unit) = BackendUnit::decode(key, entry) else { return };
                    let backend = (key.tenant(), unit.id);
                    next.versions.insert(*key, unit.version);
                    *next.counts.entry(backend).or_default() += 1;
                    if self.versions.get(key) == Some(&unit.version) {
                        next.lasting.entry(backend).or_default().push(unit);
                    }
                });
            }
            next
        };
        world::compute(search).await.unwrap_or_default()
    }
}

/// Never ends.
pub(super) async fn run(node: &NodeState) {
    let client = StoreClient::default();
    let mut served = node.served.subscribe();
    let mut round = Round::default();
    for number in 0..u64::MAX {
        if round.versions.is_empty() {
            // The node's state has the sender, so this wait cannot fail.
            let _ = served.wait_for(|all| !limits(all).is_empty()).await;
        }
        sleep(ROUND_MIN).await;
        let began = Instant::now();
        round = round.next(node).await;
        let pause = (began.elapsed() * ROUND_FACTOR).min(ROUND_MAX);
        let limits = limits(&node.served());
        let is_urgent = |it| limits.get(it).is_some_and(|most| round.counts[it] > most / 2);
        for (backend, units) in &round.lasting {
            if number % CALM_ROUNDS == 0 || is_urgent(backend) {
                free(node, &client, units).await;
            }
        }
        sleep(pause.saturating_sub(ROUND_MIN)).await;
    }
}

async fn free(node: &NodeState, client: &StoreClient, units: &[BackendUnit]) {
    for some in units.chunks(STEP_UNITS) {
        let judge = |unit: BackendUnit| async move {
            let flow = read(node, unit.flow_slot, &unit.flow_key()).await;
            if flow.is_ok_and(|flow| !unit.is_held_by(flow.as_ref())) {
                // The next round tries again.
                let _ = client.commit(node, unit.freeing()).await;
            }
        };
        join_all(Vec::from_iter(some.iter().copied().map(judge))).await;
        sleep(STEP_PAUSE * some.len() as u32 / STEP_UNITS as u32).await;
    }
}
