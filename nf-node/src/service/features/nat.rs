//! Tells the use of a tenant's external ports.

use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::typed::{PortQuestion, TenantPorts};
use crate::service::state::feature::{Answering, Asked, Feature};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use crate::service::state::unpooled_mappings;
use core::net::Ipv4Addr;
use nearstate_placement::limits::HOLDERS_MAX;
use nearstate_placement::messages::store_api::{HeldPool, HeldPools, PortHolder};
use nearstate_store::ShardId;
use nearstate_store::flow::pool_use::{HolderUse, PoolUsage, PoolUse};
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use std::collections::BTreeMap;

pub(super) struct Nat;

impl Feature for Nat {
    fn questions(&self) -> &'static [&'static str] {
        names_of::<PortQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let PortQuestion::TenantPorts { shard } = asked.decode()?;
            let shard = ShardId(shard);
            let store = node.cluster.running_store()?;
            let counted = store.tenant_pool_usage(shard, asked.tenant.id(), HOLDERS_MAX).await;
            let counted = async { with_connections(node, shard, &asked.tenant, counted?).await };
            let (usage, closing) = counted.await.ok_or_else(|| Refusal::for_now("no replica"))?;
            let is_current = node.tables.get(shard).is_some_and(|it| boot_now() < it.lease.until());
            Ok(encode(&TenantPorts { pools: held_pools(usage, is_current), closing }))
        })
    }
}

/// The use of a tenant's pools, and the mappings of its closing addresses.
type Counted = (PoolUsage, BTreeMap<Ipv4Addr, u64>);

/// Adds the mappings of connections to what a shard has counted, if the tenant's NAT has them.
pub(crate) async fn with_connections(
    node: &NodeState,
    shard: ShardId,
    tenant: &ServedTenant,
    (mut usage, mut closing): Counted,
) -> Option<Counted> {
    if !tenant.config.maps_connections() {
        return Some((usage, closing));
    }
    let reader = node.tables.get(shard)?.reader.clone();
    let chain = tenant.chain.clone();
    let counted = world::compute(async move {
        unpooled_mappings::add_connections(&reader, &chain, HOLDERS_MAX, &mut usage, &mut closing);
        (usage, closing)
    });
    counted.await.ok()
}

/// Puts the counts of a shard into a message. `is_current` says whether this node owns the shard.
pub(crate) fn held_pools(usage: PoolUsage, is_current: bool) -> HeldPools {
    let pool = |one: PoolUse| {
        let PoolUse { pool, blocks, blocks_held, fullest, blocks_per_holder_max, .. } = one;
        let live = one.live;
        let resting = one.resting;
        HeldPool { pool, blocks, blocks_held, fullest, blocks_per_holder_max, live, resting }
    };
    let holder = |one: HolderUse| {
        let HolderUse { pool, holder, blocks, live, resting } = one;
        PortHolder { pool, holder, blocks, live, resting }
    };
    HeldPools {
        is_current,
        pools: usage.pools.into_iter().map(pool).collect(),
        holders: usage.holders.into_iter().map(holder).collect(),
        holders_count: usage.holders_count,
    }
}
