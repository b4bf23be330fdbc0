//! Tells what this node has of tenants, and asks all members for the same.

use super::terms_keeper::owned_shards;
use crate::config::tenant::{DEFAULT_TENANT, Tenant};
use crate::service::messages::tenants::{
    TenantAnswer, TenantAtNode, TenantQuestion, TenantsAtNode,
};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::PipeCounts;
use crate::service::state::unpooled_mappings;
use core::net::Ipv4Addr;
use core::time::Duration;
use futures::future::join_all;
use nearstate_placement::Member;
use nearstate_store::ShardId;
use nearstate_store::TenantUse;
use nearstate_store::host::world;
use std::collections::{BTreeMap, BTreeSet};

/// Longest wait of a node for a revision.
const REVISION_WAIT: Duration = Duration::from_millis(1_500);
/// Timeout for a member's answer.
const TIMEOUT: Duration = Duration::from_secs(2);

fn counted(version: u64, counts: &PipeCounts) -> TenantAtNode {
    let drops = counts.drops().into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
    TenantAtNode { version, usage: counts.usage(), drops, ..TenantAtNode::default() }
}

impl TenantAtNode {
    fn add_shard(&mut self, tenant: &Tenant, found: Option<&TenantUse>) {
        let mut rows: Vec<_> = tenant.record.rows.iter().map(|it| it.row).collect();
        if let Some(found) = found {
            self.entries += found.entries;
            self.port_blocks += found.blocks;
            self.stream_bytes += found.large_bytes;
            // With earlier terms the shard may still give out ports of any row.
            let is_behind = found.version < tenant.revision;
            let is_used = |row: u8| found.pools.contains(&nearstate_store::PoolId(row).of_tenant());
            rows.retain(|row| is_behind || is_used(*row));
        }
        self.used_rows.extend(rows);
    }
}

/// Returns what this node has of one tenant or of all, once it serves a revision.
pub(crate) async fn of_node(state: &NodeState, name: Option<&str>, revision: u64) -> TenantsAtNode {
    let mut all = state.served.subscribe();
    let reached = async { all.wait_for(|served| served.roster.revision >= revision).await.is_ok() };
    // The answer says whether it has come.
    let _ = tokio::time::timeout(REVISION_WAIT, reached).await;
    let served = state.served().roster;
    let mut answer = TenantsAtNode { revision: served.revision, ..TenantsAtNode::default() };
    let is_asked = |other: &str| name.is_none_or(|name| name == other);
    let asked = || served.tenants.iter().filter(|(name, _)| is_asked(name));
    for (name, it) in asked() {
        answer.tenants.insert(name.to_string(), counted(it.served.chain.version(), &it.counts));
    }
    if is_asked(DEFAULT_TENANT) {
        let mut own = counted(state.served().default.chain.version(), &served.own);
        own.usage.add(super::meter::kernel_usage(state));
        answer.tenants.insert(DEFAULT_TENANT.to_owned(), own);
    }
    for (name, problem) in served.problems.iter().filter(|(name, _)| is_asked(name)) {
        answer.tenants.entry(name.to_string()).or_default().problem = Some(problem.clone());
    }
    for session in &state.edge.status().sessions {
        if let Some(row) = answer.tenants.get_mut(&session.table) {
            row.sessions.insert(session.peer.address, session.peer.state.clone());
        }
    }
    let Some(store) = state.cluster.store() else { return answer };
    for (shard, _) in owned_shards(state) {
        let Some(found) = store.tenant_use(shard).await else { continue };
        let found: BTreeMap<_, _> = found.iter().map(|it| (it.tenant, it)).collect();
        let is_closing = |it: &Tenant| it.record.rows.iter().any(|row| row.is_closing);
        let unpooled = match asked().any(|(_, it)| is_closing(&it.tenant)) {
            true => addresses_in_use(state, shard).await,
            false => Some(BTreeSet::new()),
        };
        let Some(unpooled) = unpooled else { continue };
        answer.shards.push(shard.0);
        for (name, it) in asked() {
            let row = answer.tenants.entry(name.to_string()).or_default();
            row.add_shard(&it.tenant, found.get(&it.tenant.id()).copied());
            let used = it.tenant.record.rows.iter().filter(|it| unpooled.contains(&it.address));
            row.used_rows.extend(used.map(|it| it.row));
        }
    }
    answer
}

/// Returns the external addresses of a shard's mappings that no pool counts.
async fn addresses_in_use(state: &NodeState, shard: ShardId) -> Option<BTreeSet<Ipv4Addr>> {
    let reader = state.tables.get(shard)?.reader.clone();
    let found =
        async move { unpooled_mappings::all(&reader).map(|it| *it.external.ip()).collect() };
    world::compute(found).await.ok()
}

/// Asks all members that take packets. Returns their names, each with its answer.
pub(super) async fn of_members(
    state: &NodeState,
    name: Option<&str>,
    revision: u64,
) -> Vec<(String, Option<TenantsAtNode>)> {
    let ask = async |member: &Member| {
        if member.id == state.cluster.me {
            return Some(of_node(state, name, revision).await);
        }
        let question = TenantQuestion::Tenants { name: name.map(str::to_owned), revision };
        match TenantAnswer::decode(
            &state.cluster.call(member.id, question.encode(), TIMEOUT).await?,
        ) {
            Some(TenantAnswer::Tenants(answer)) => Some(answer),
            _ => None,
        }
    };
    let map = state.cluster.view.map();
    let asked: Vec<_> = map.alive().map(ask).collect();
    let answers = join_all(asked).await;
    map.alive().map(|member| member.name.clone()).zip(answers).collect()
}

/// Waits until the members serve a revision. Returns a warning for each that does not.
pub(super) async fn wait_for_members(state: &NodeState, name: &str, revision: u64) -> Vec<String> {
    if state.tenants.is_simulated {
        return Vec::new();
    }
    let warn = |(node, answer): (String, Option<TenantsAtNode>)| {
        let Some(mut answer) = answer.filter(|answer| answer.revision >= revision) else {
            return Some(format!("{node} does not follow yet: see `nearstate tenant show {name}`"));
        };
        Some(format!("{node}: {}", answer.tenants.remove(name)?.problem?))
    };
    of_members(state, Some(name), revision).await.into_iter().filter_map(warn).collect()
}
