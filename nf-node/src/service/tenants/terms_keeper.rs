//! Gives the flow shards that this node owns the terms of all tenants, and ends closing addresses.
//!
//! Each step can be repeated, so the next owner of a shard goes on where this one has stopped.

use super::{changes, pause, status};
use crate::config::tenant::Roster;
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use nearstate_store::{ShardId, TenantTerms, TenantUse, Term};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Longest time between two looks at the shards. A new map or roster ends it.
const PAUSE: Duration = Duration::from_secs(1);
/// Time between two searches for closing addresses without mappings.
const CLOSING_PAUSE: Duration = Duration::from_secs(5);

/// Returns the flow shards that this node owns, each with its term.
pub(super) fn owned_shards(state: &NodeState) -> Vec<(ShardId, Term)> {
    let Some(store) = state.cluster.store() else { return Vec::new() };
    let all = state.tables.shards().skip(1).filter_map(|shard| store.status(shard));
    all.filter(|it| it.owns(boot_now())).map(|it| (it.shard, it.term)).collect()
}

/// Returns the terms that a shard with these tenants lacks.
pub(super) fn missing_terms(roster: &Roster, known: &[TenantUse], slots: u32) -> Vec<TenantTerms> {
    let mut known: BTreeMap<_, _> = known.iter().map(|it| (it.tenant, it.version)).collect();
    let mut missing = Vec::new();
    for tenant in roster.tenants.values() {
        if known.remove(&tenant.id()).is_none_or(|version| version < tenant.revision) {
            missing.extend(tenant.terms(slots));
        }
    }
    // The former owner may have known a later roster, or have read more of this one.
    known.retain(|_, version| *version < roster.revision && roster.unreadable.is_empty());
    missing.extend(known.into_keys().map(|id| TenantTerms::removal(id, roster.revision)));
    missing
}

/// Never ends.
pub(super) async fn run(state: &NodeState) {
    // The state has the sender, so the wait cannot fail.
    let _ = state.tenants.roster.subscribe().wait_for(|roster| roster.revision > 0).await;
    let close = async {
        loop {
            pause(CLOSING_PAUSE).await;
            if let Err(reason) = end_closing_addresses(state).await {
                tracing::debug!(%reason, "closing addresses of tenants stay for now");
            }
        }
    };
    tokio::join!(keep_terms(state), close);
}

async fn keep_terms(state: &NodeState) {
    let mut rosters = state.tenants.roster.subscribe();
    let mut done = BTreeMap::new();
    loop {
        let seen = state.cluster.view.changes();
        let roster = rosters.borrow_and_update().clone();
        let mut owned = owned_shards(state);
        owned.retain(|(shard, term)| done.get(shard) != Some(&(*term, roster.revision)));
        let orders: Vec<_> = owned.iter().map(|it| order(state, it.0, roster.clone())).collect();
        for ((shard, term), outcome) in owned.iter().zip(futures::future::join_all(orders).await) {
            match outcome {
                Ok(()) => drop(done.insert(*shard, (*term, roster.revision))),
                Err(reason) => tracing::debug!(%shard, %reason, "a shard lacks terms of tenants"),
            }
        }
        tokio::select! {
            _ = rosters.changed() => {}
            wake = state.cluster.view.wait(seen, PAUSE.as_millis() as u64) => {
                if wake == nearstate_placement::planning::service::Wake::Stop {
                    return core::future::pending().await;
                }
            }
        }
    }
}

async fn order(state: &NodeState, shard: ShardId, roster: Arc<Roster>) -> Result<(), Refusal> {
    let store = state.cluster.running_store()?;
    let slots = state.cluster.view.map().slots;
    let known = store.tenant_use(shard).await.ok_or_else(|| Refusal::for_now("no replica"))?;
    let missing = world::compute(async move { missing_terms(&roster, &known, slots) }).await;
    let missing = missing.map_err(Refusal::for_now)?;
    store.set_terms(shard, missing.iter().collect()).await.map_err(Refusal::for_now)
}

/// Takes one tenant's closing addresses without mappings out of its record.
async fn end_closing_addresses(state: &NodeState) -> Result<(), Refusal> {
    let cluster = &state.cluster;
    let roster = state.tenants.roster();
    let map = cluster.view.map();
    let closing =
        || roster.tenants.iter().filter(|it| it.1.record.rows.iter().any(|it| it.is_closing));
    let Some((_, first)) = closing().next() else { return Ok(()) };
    // The time of an idle shard stands still, and its ports rest until its log gets an entry.
    let terms = first.terms(map.slots).map_err(Refusal::for_good)?;
    for (shard, _) in owned_shards(state) {
        cluster.running_store()?.set_terms(shard, vec![&terms]).await.map_err(Refusal::for_now)?;
    }
    if !cluster.owns_system_shard() || !map.moves.is_empty() {
        return Ok(());
    }
    let answers = status::of_members(state, None, roster.revision).await;
    let answers = answers.into_iter().filter_map(|(_, answer)| answer);
    let answers: Vec<_> = answers.filter(|it| it.revision == roster.revision).collect();
    let is_told = |shard| answers.iter().any(|answer| answer.shards.contains(&shard));
    if !(1..map.shards.len() as u16).all(is_told) || cluster.view.map().epoch != map.epoch {
        return Err(Refusal::for_now("not all owners of shards have answered"));
    }
    for (name, tenant) in closing() {
        let is_used = |row: u8| {
            let mut found = answers.iter().map(|answer| answer.tenants.get(&**name));
            found.any(|it| it.is_none_or(|it| it.problem.is_some() || it.used_rows.contains(&row)))
        };
        let mut record = tenant.record.clone();
        record.rows.retain(|it| !it.is_closing || is_used(it.row));
        if record != tenant.record {
            let change =
                changes::with_record(changes::change_of(&roster, roster.index), name, &record);
            changes::propose(cluster, change.encode(), CLOSING_PAUSE).await?;
            tracing::info!(tenant = &**name, "mappings of closing addresses have ended");
            break;
        }
    }
    Ok(())
}
