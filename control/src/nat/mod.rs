//! Operations that show the use of a NAT's external ports, and list its mappings.
//!
//! Each one asks several nodes and joins the answers. Only `adoption` changes state.

mod adoption;
pub(crate) mod holders;
pub(crate) mod mappings;
pub(crate) mod pools;
pub(crate) mod subscribers;

use crate::address_range::AddressRange;
use crate::client::{ClusterClient, To};
use crate::store::requests::{OwnedShard, flow_shards};
use nearstate_nf_node::service::typed::{PortQuestion, TenantPorts};
use nearstate_placement::Map;
use nearstate_placement::messages::store_api::{HeldPools, PoolRange, StoreRequest, StoreResponse};
use nearstate_store::{PoolId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The external addresses of each pool.
type PoolAddresses = BTreeMap<PoolId, Vec<AddressRange>>;

/// The use of ports, as the owners of the shards count it.
#[derive(Debug, Default)]
pub(crate) struct PortCounts {
    /// The answer of each owner.
    pub(crate) shards: Vec<HeldPools>,
    /// Shards without an answer from their owner.
    pub(crate) silent: Vec<ShardId>,
    /// The mappings of a tenant's closing addresses, in each of those shards.
    closing: Vec<BTreeMap<Ipv4Addr, u64>>,
}

impl ClusterClient {
    /// Asks the owner of each shard for its pools.
    pub(crate) async fn port_counts(&self, map: &Map) -> PortCounts {
        let mut counts = PortCounts::default();
        for shard in flow_shards(map).into_iter().filter(|it| self.has_flows_in(map, it.shard)) {
            match self.ports_in(shard).await.filter(|it| it.pools.is_current) {
                Some(TenantPorts { pools, closing }) => {
                    counts.shards.push(pools);
                    counts.closing.push(closing);
                }
                None => counts.silent.push(shard.shard),
            }
        }
        counts
    }

    async fn ports_in(&self, OwnedShard { shard, owner }: OwnedShard) -> Option<TenantPorts> {
        let owner = To::Node(owner?);
        if self.tenant.is_none() {
            return match self.send(owner, &StoreRequest::Pools(shard)).await.ok()?.answer {
                StoreResponse::Pools(pools) => {
                    Some(TenantPorts { pools: pools?, closing: BTreeMap::new() })
                }
                _ => None,
            };
        }
        let question = self.about(PortQuestion::TenantPorts { shard: shard.0 });
        let mut ports = self.send(owner, &question).await.ok()?.answer;
        // Each tenant numbers its NATs as `default` does.
        let plain = |pool: &mut PoolId| pool.0 &= !PoolId(0).of_tenant().0;
        ports.pools.pools.iter_mut().for_each(|it| plain(&mut it.pool));
        ports.pools.holders.iter_mut().for_each(|it| plain(&mut it.pool));
        Some(ports)
    }

    /// Asks for the external addresses of each pool. The result is empty if the node's release does
    /// not know the request.
    async fn pool_addresses(&self) -> PoolAddresses {
        let mut addresses = PoolAddresses::new();
        if let Some(tenant) = &self.tenant {
            for nat in BTreeSet::from_iter(tenant.record.rows.iter().map(|row| row.nat)) {
                let rows = tenant.record.rows.iter().filter(|row| row.nat == nat);
                let sorted = BTreeSet::from_iter(rows.map(|row| row.address));
                addresses.insert(PoolId(nat), AddressRange::all_of(Vec::from_iter(sorted)));
            }
            return addresses;
        }
        if let Ok(reply) = self.send(To::Any, &StoreRequest::PoolRanges).await
            && let StoreResponse::PoolRanges(ranges) = reply.answer
        {
            for PoolRange { pool, first, last } in ranges {
                let range = AddressRange { first: first.into(), last: last.into() };
                addresses.entry(pool).or_default().push(range);
            }
        }
        addresses
    }
}
