//! Operations that show the use of a NAT's external ports, and list its mappings.
//!
//! Each one asks several nodes and joins the answers. None changes anything.

pub(crate) mod holders;
pub(crate) mod mappings;
pub(crate) mod pools;
pub(crate) mod subscribers;

use crate::address_range::AddressRange;
use crate::client::{ClusterClient, To};
use crate::store::requests::{OwnedShard, flow_shards};
use nearstate_placement::Map;
use nearstate_placement::messages::store_api::{HeldPools, PoolRange, StoreRequest, StoreResponse};
use nearstate_store::{PoolId, ShardId};
use std::collections::BTreeMap;

/// The external addresses of each pool.
type PoolAddresses = BTreeMap<PoolId, Vec<AddressRange>>;

/// The use of ports, as the owners of the shards count it.
#[derive(Debug, Default)]
pub(crate) struct PortCounts {
    /// The answer of each owner.
    pub(crate) shards: Vec<HeldPools>,
    /// Shards without an answer from their owner.
    pub(crate) silent: Vec<ShardId>,
}

impl ClusterClient {
    /// Asks the owner of each shard for its pools.
    pub(crate) async fn port_counts(&self, map: &Map) -> PortCounts {
        let mut counts = PortCounts::default();
        for shard in flow_shards(map) {
            match self.pools_of(shard).await {
                Some(pools) => counts.shards.push(pools),
                None => counts.silent.push(shard.shard),
            }
        }
        counts
    }

    async fn pools_of(&self, OwnedShard { shard, owner }: OwnedShard) -> Option<HeldPools> {
        match self.send(To::Node(owner?), &StoreRequest::Pools(shard)).await.ok()?.answer {
            StoreResponse::Pools(pools) => pools.filter(|pools| pools.is_current),
            _ => None,
        }
    }

    /// Asks for the external addresses of each pool. The result is empty if the node's release does
    /// not know the request.
    async fn pool_addresses(&self) -> PoolAddresses {
        let mut addresses = PoolAddresses::new();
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
