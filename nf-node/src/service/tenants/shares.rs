//! Divides a tenant's quotas and its policer's rate among the nodes and their packet threads.
//!
//! A thread limits by its share alone, so no packet waits for another node. Four times a second a
//! node tells the owner of the system shard the demands of its busy tenants, and gets the sums of
//! the other nodes. Without an answer it takes each other node to have its own demand.

use super::pause;
use crate::config::tenant::Policer;
use crate::service::messages::tenants::{Demands, RATES, TenantAnswer, TenantQuestion};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::{ServedPage, ServedRoster};
use crate::tenant_counts::{Rate, TenantCounts};
use core::array;
use core::time::Duration;
use nearstate_store::NodeId;
use nearstate_store::host::clock::boot_now;
use std::collections::BTreeMap;

const INTERVAL: Duration = Duration::from_millis(250);
/// A node tells no demand below this part of a quota, and always has twice that part.
const QUIET_PART: f64 = 1.0 / 64.0;
/// How long the demand of a silent member counts.
const DEMAND_MS: u64 = 1_000;

/// Returns the part of a quota for one demand: what the others leave, or its proportion.
pub(super) fn share(quota: f64, own: f64, others: f64) -> f64 {
    let proportion = if own > 0.0 { quota * own / (own + others) } else { 0.0 };
    (quota - others).max(proportion).max(2.0 * QUIET_PART * quota)
}

fn rates(counts: &TenantCounts) -> [&Rate; RATES] {
    [&counts.packets, &counts.new_flows, &counts.bytes]
}

fn quotas(served: &ServedPage) -> [Option<f64>; RATES] {
    let quota = served.tenant.file.quota;
    let bytes_per_s = served.tenant.file.policer.map(Policer::bytes_per_s);
    [quota.packets_per_s.map(f64::from), Some(quota.new_flows_per_s.into()), bytes_per_s]
}

/// Gives the threads the whole quotas of new and changed tenants, until their demands are known.
pub(super) fn begin(served: &ServedRoster, before: &ServedRoster) {
    for (name, new) in &served.tenants {
        let is_kept = |old: &&_| {
            let old: &ServedPage = old;
            old.tenant.id() == new.tenant.id() && quotas(old) == quotas(new)
        };
        if before.tenants.get(name).map(|old| &**old).filter(is_kept).is_none() {
            let all = new.counts.0.iter().flat_map(|pipe| rates(pipe).into_iter().zip(quotas(new)));
            all.for_each(|(rate, quota)| rate.set_share(quota));
        }
    }
}

/// What each thread was offered of one tenant: in all, and in a second of the last interval.
#[derive(Default)]
struct Offers {
    totals: Vec<[u64; RATES]>,
    per_s: Vec<[f64; RATES]>,
}

impl Offers {
    fn read(&mut self, served: &ServedPage, seconds: f64) {
        let pipes = &served.counts.0;
        self.totals.resize(pipes.len(), [0; RATES]);
        let read = |(pipe, before): (&std::sync::Arc<TenantCounts>, &mut [u64; RATES])| {
            let before = core::mem::replace(before, rates(pipe).map(Rate::offered));
            array::from_fn(|at| {
                rates(pipe)[at].offered().saturating_sub(before[at]) as f64 / seconds
            })
        };
        self.per_s.clear();
        self.per_s.extend(pipes.iter().zip(&mut self.totals).map(read));
    }

    fn sums(&self) -> [f64; RATES] {
        array::from_fn(|at| self.per_s.iter().map(|pipe| pipe[at]).sum())
    }

    fn divide(&self, served: &ServedPage, others: [u64; RATES]) {
        let sums = self.sums();
        for (at, quota) in quotas(served).into_iter().enumerate() {
            let of_node = quota.map(|quota| share(quota, sums[at], others[at] as f64));
            for (pipe, own) in served.counts.0.iter().zip(&self.per_s) {
                let of_pipe = of_node.map(|quota| share(quota, own[at], sums[at] - own[at]));
                rates(pipe)[at].set_share(of_pipe);
            }
        }
    }
}

/// Never ends.
pub(super) async fn run(state: &NodeState) {
    let mut all = state.served.subscribe();
    let mut offers = BTreeMap::<u16, Offers>::new();
    let mut last = boot_now();
    loop {
        // The state has the sender, so the wait cannot fail.
        let _ = all.wait_for(|served| !served.roster.tenants.is_empty()).await;
        pause(INTERVAL).await;
        let served = state.served().roster;
        let now = boot_now();
        let seconds = now.since_ns(core::mem::replace(&mut last, now)).max(1) as f64 / 1e9;
        let mut before = core::mem::take(&mut offers);
        let mut own = Demands::new();
        for it in served.tenants.values() {
            let id = it.tenant.record.id;
            let offered = offers.entry(id).or_insert(before.remove(&id).unwrap_or_default());
            offered.read(it, seconds);
            let mut both = quotas(it).into_iter().zip(offered.sums());
            if both.any(|(quota, sum)| quota.is_some_and(|quota| sum > QUIET_PART * quota)) {
                own.insert(id, offered.sums().map(|sum| sum.ceil() as u64));
            }
        }
        let others = if own.is_empty() { own } else { demands_of_others(state, own).await };
        // A tenant that has changed meanwhile has its new quotas.
        for it in state.served().roster.tenants.values() {
            let id = it.tenant.record.id;
            let others = others.get(&id).copied().unwrap_or_default();
            offers.get(&id).into_iter().for_each(|offered| offered.divide(it, others));
        }
    }
}

async fn demands_of_others(state: &NodeState, own: Demands) -> Demands {
    let cluster = &state.cluster;
    let answer = match cluster.system_owner() {
        Ok(owner) if owner == cluster.me => return exchange(state, owner, own).await,
        Ok(owner) => {
            cluster.call(owner, TenantQuestion::TenantDemands(own.clone()).encode(), INTERVAL).await
        }
        Err(_) => None,
    };
    if let Some(TenantAnswer::TenantDemands(others)) =
        answer.as_deref().and_then(TenantAnswer::decode)
    {
        return others;
    }
    let others = cluster.view.map().alive().count().saturating_sub(1) as u64;
    own.into_iter().map(|(id, demand)| (id, demand.map(|it| it.saturating_mul(others)))).collect()
}

/// Notes the demands of a member, and returns the sums of all others.
pub(super) async fn exchange(state: &NodeState, member: NodeId, own: Demands) -> Demands {
    let mut all = state.tenants.demands.lock().await;
    let now = boot_now();
    all.retain(|node, (at, _)| *node != member && now < at.plus_ms(DEMAND_MS));
    let mut sums = Demands::new();
    for (id, demand) in all.values().flat_map(|(_, demands)| demands) {
        let sum = sums.entry(*id).or_default();
        *sum = array::from_fn(|at| sum[at].saturating_add(demand[at]));
    }
    all.insert(member, (now, own));
    sums
}
