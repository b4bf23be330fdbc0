//! The inside addresses with the most external ports.

use super::{AddressRange, PoolAddresses, PortCounts};
use crate::client::{ClusterClient, RequestError};
use crate::numbers;
use nearstate_placement::messages::store_api::{HeldPools, PortHolder};
use nearstate_store::flow::pool_use::{HolderUse, most};
use nearstate_store::{Address, ShardId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;
use utoipa::ToSchema;

/// The subscribers with the most ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SubscriberList {
    /// The subscribers, the largest first.
    pub subscribers: Vec<Subscriber>,
    /// Whether neither the limit nor an owner has cut the list off.
    pub is_all: bool,
    /// Shards that are missing in the list, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
}

/// The ports that an inside address has in one pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct Subscriber {
    /// The inside address.
    #[serde(rename = "subscriber")]
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// Number of the pool.
    pub pool: u8,
    /// The pool's external addresses, unless the node's release does not tell them.
    #[schema(value_type = Option<Vec<String>>)]
    pub pool_addresses: Option<Vec<AddressRange>>,
    /// Number of its port blocks.
    pub blocks: u32,
    /// Ports that its mappings use.
    pub live: u64,
    /// Returned ports that wait before another host gets them.
    pub resting: u64,
}

impl ClusterClient {
    /// Returns up to `limit` subscribers with the most ports.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn nat_subscribers(&self, limit: usize) -> Result<SubscriberList, RequestError> {
        self.until_settled(|| self.nat_subscribers_once(limit), |it| it.no_answer.is_empty()).await
    }

    async fn nat_subscribers_once(&self, limit: usize) -> Result<SubscriberList, RequestError> {
        let counts = self.port_counts(&self.map().await?).await;
        Ok(add_up(counts, &self.pool_addresses().await, limit))
    }
}

/// Adds up the ports of each subscriber over all shards, and sorts by the number of ports.
fn add_up(counts: PortCounts, addresses: &PoolAddresses, limit: usize) -> SubscriberList {
    let mut sums = BTreeMap::new();
    for part in counts.shards.iter().flat_map(|shard| &shard.holders) {
        let PortHolder { pool, holder, .. } = *part;
        let none = HolderUse { pool, holder, blocks: 0, live: 0, resting: 0 };
        let sum = sums.entry((pool, holder)).or_insert(none);
        sum.blocks += part.blocks;
        sum.live += part.live;
        sum.resting += part.resting;
    }
    let lists_all = |shard: &HeldPools| shard.holders.len() == shard.holders_count as usize;
    let is_all = counts.shards.iter().all(lists_all) && sums.len() <= limit;
    let subscriber = |HolderUse { pool, holder, blocks, live, resting }| Subscriber {
        address: Address::from_octets(holder).ip(),
        pool: pool.0,
        pool_addresses: addresses.get(&pool).cloned(),
        blocks,
        live,
        resting,
    };
    let subscribers = most(sums.into_values().collect(), limit).into_iter().map(subscriber);
    SubscriberList { subscribers: subscribers.collect(), is_all, no_answer: counts.silent }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::PoolId;

    #[test]
    fn a_subscriber_with_ports_in_several_shards_is_listed_once() {
        let holder = |last: u8, blocks| {
            let holder = Address::v4([10, 0, 0, last]).octets();
            PortHolder { pool: PoolId(1), holder, blocks, live: 5, resting: 1 }
        };
        let shard = |holders: Vec<PortHolder>, holders_count| HeldPools {
            is_current: true,
            pools: vec![],
            holders,
            holders_count,
        };
        let list = |shards: &[HeldPools], limit| {
            let counts =
                PortCounts { shards: shards.to_vec(), silent: Vec::new(), ..PortCounts::default() };
            add_up(counts, &PoolAddresses::new(), limit)
        };
        let shards = [shard(vec![holder(1, 2), holder(2, 3)], 2), shard(vec![holder(1, 2)], 1)];
        let all = list(&shards, 10);
        let found = all.subscribers.iter().map(|one| (one.address, one.blocks, one.live));
        assert!(found.eq([([10, 0, 0, 1].into(), 4, 10), ([10, 0, 0, 2].into(), 3, 5)]), "{all:?}");
        assert!(all.is_all && !list(&shards, 1).is_all);
        assert!(!list(&[shard(vec![holder(1, 2)], 9)], 10).is_all, "a node lists only a part");
    }
}
