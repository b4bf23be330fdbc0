//! The use of each port pool, its growth, and the addresses that wait for the end of mappings.

use super::{AddressRange, PoolAddresses, PortCounts};
use crate::client::{ClusterClient, RequestError, To};
use crate::numbers;
use crate::store::requests::{OwnedShard, flow_shards};
use nearstate_nf_node::config::address_plan::AddressPlan;
use nearstate_nf_node::config::tenant::Tenant;
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_placement::messages::store_api::{HeldPool, HeldPools};
use nearstate_placement::{Map, Member};
use nearstate_store::pools::block_journal::BlockShare;
use nearstate_store::{PoolId, ShardId};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use utoipa::ToSchema;

/// After this time pools count as waiting. Nodes of release 0.3.0 do not report that.
const ORDER_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two questions about the version of the pools.
const ORDER_PAUSE: Duration = Duration::from_millis(50);

/// The use of all pools.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PoolsReport {
    /// The pools, by number. Empty if the chain has no NAT.
    pub pools: Vec<PoolUse>,
    /// Shards that are missing in the numbers, because their owner did not answer.
    #[serde(serialize_with = "numbers::shards")]
    #[schema(value_type = Vec<u16>)]
    pub no_answer: Vec<ShardId>,
    /// Addresses that the NAT is to lose. Their blocks do not count.
    pub closing: Vec<ClosingAddress>,
    /// External endpoints of new port forwards that wait until a host frees them.
    pub waiting_forwards: Vec<String>,
    /// Silent members without which a change of external addresses cannot begin.
    pub addresses_wait_for: Vec<String>,
}

/// The use of one pool, added up over all shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PoolUse {
    /// Number of the pool.
    pub pool: u8,
    /// Its external addresses, unless the node's release does not tell them.
    #[schema(value_type = Option<Vec<String>>)]
    pub addresses: Option<Vec<AddressRange>>,
    /// Those of the addresses that the NAT keeps.
    #[serde(skip)]
    pub staying: Vec<AddressRange>,
    /// Those of the addresses that the NAT is to lose.
    #[serde(skip)]
    pub closing: Vec<AddressRange>,
    /// The blocks of the whole pool.
    #[serde(flatten)]
    pub total: BlockUse,
    /// The blocks of the slot with the smallest share of free ones. A NAT for servers counts the
    /// ports of one address at one server instead.
    pub fullest_slot: BlockUse,
    /// Largest number of blocks that a subscriber may have.
    pub blocks_per_subscriber: u16,
    /// Subscribers that have nearly all blocks that they may have.
    pub subscribers_short: u32,
    /// Ports that mappings use.
    pub live: PortsByProtocol,
    /// Returned ports that wait before another host gets them.
    pub resting: PortsByProtocol,
    /// Growth of the held blocks, if two measurements covered the same shards.
    pub blocks_per_second: Option<f64>,
    /// Time until no block is free at this growth. `None` if the use does not grow.
    pub full_in_s: Option<u64>,
}

/// Port blocks, and those of them that subscribers have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct BlockUse {
    /// Number of blocks.
    pub blocks: u64,
    /// Number of blocks that a subscriber has.
    pub blocks_held: u64,
}

impl BlockUse {
    /// The share of held blocks in percent.
    #[must_use]
    pub fn percent(self) -> f64 {
        self.blocks_held as f64 * 100.0 / self.blocks.max(1) as f64
    }
}

/// Numbers of external ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PortsByProtocol {
    /// TCP ports.
    pub tcp: u64,
    /// UDP ports.
    pub udp: u64,
    /// ICMP identifiers.
    pub icmp: u64,
}

impl PortsByProtocol {
    /// The sum over the protocols.
    #[must_use]
    pub const fn sum(self) -> u64 {
        self.tcp + self.udp + self.icmp
    }

    const fn add(&mut self, [tcp, udp, icmp]: [u64; 3]) {
        self.tcp += tcp;
        self.udp += udp;
        self.icmp += icmp;
    }
}

/// An external address that the NAT loses when its last mapping has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ClosingAddress {
    /// The address.
    #[schema(value_type = String)]
    pub address: Ipv4Addr,
    /// Number of its mappings that are left.
    pub mappings: u64,
    /// Whether all shards have counted. They do so once they know of the change.
    pub counted: bool,
}

impl ClosingAddress {
    /// An address with this many mappings left.
    #[must_use]
    pub const fn new(address: Ipv4Addr, mappings: u64) -> Self {
        Self { address, mappings, counted: true }
    }
}

impl PoolUse {
    fn add(&mut self, part: &HeldPool) {
        self.pool = part.pool.0;
        self.total.blocks += u64::from(part.blocks);
        self.total.blocks_held += u64::from(part.blocks_held);
        let (held, all) = part.fullest;
        let fullest = BlockUse { blocks: all.into(), blocks_held: held.into() };
        if fullest.percent() >= self.fullest_slot.percent() {
            self.fullest_slot = fullest;
        }
        self.blocks_per_subscriber = part.blocks_per_holder_max;
        self.live.add(part.live);
        self.resting.add(part.resting);
    }

    /// Divides the addresses into those that stay and those that are closing.
    fn set_closing(&mut self, closing: &BTreeSet<Ipv4Addr>) {
        let all = self.addresses.iter().flatten().flat_map(|range| range.first..=range.last);
        let (closing, staying): (Vec<_>, Vec<_>) = all.partition(|it| closing.contains(it));
        self.closing = AddressRange::all_of(closing);
        self.staying = AddressRange::all_of(staying);
    }

    /// Derives the growth from the use at an earlier time.
    fn set_growth(&mut self, earlier: BlockUse, elapsed: Duration) {
        let BlockUse { blocks, blocks_held } = self.total;
        let growth = (blocks_held as f64 - earlier.blocks_held as f64) / elapsed.as_secs_f64();
        let free = blocks.saturating_sub(blocks_held);
        self.blocks_per_second = Some(growth);
        self.full_in_s = (growth > 0.0).then(|| (free as f64 / growth) as u64);
    }
}

fn add_up(shards: &[HeldPools]) -> BTreeMap<PoolId, PoolUse> {
    let mut pools: BTreeMap<PoolId, PoolUse> = BTreeMap::new();
    for part in shards.iter().flat_map(|shard| &shard.pools) {
        pools.entry(part.pool).or_default().add(part);
    }
    for holder in shards.iter().flat_map(|shard| &shard.holders) {
        if let Some(pool) = pools.get_mut(&holder.pool) {
            let share = BlockShare { held: holder.blocks, of: pool.blocks_per_subscriber.into() };
            pool.subscribers_short += u32::from(share.is_nearly_used_up());
        }
    }
    pools
}

/// The use of ports at one time.
struct Measurement {
    counts: PortCounts,
    at: Instant,
}

fn pool_uses(
    earlier: Option<Measurement>,
    now: &Measurement,
    mut addresses: PoolAddresses,
) -> Vec<PoolUse> {
    let mut pools = add_up(&now.counts.shards);
    if let Some(earlier) = earlier.filter(|earlier| earlier.counts.silent == now.counts.silent) {
        for (id, before) in add_up(&earlier.counts.shards) {
            if let Some(pool) = pools.get_mut(&id) {
                pool.set_growth(before.total, now.at - earlier.at);
            }
        }
    }
    let with_addresses = |(id, pool)| PoolUse { addresses: addresses.remove(&id), ..pool };
    pools.into_iter().map(with_addresses).collect()
}

/// Completes the report of a further tenant. Its page names its closing addresses.
fn of_tenant(tenant: &Tenant, mut pools: Vec<PoolUse>, counts: PortCounts) -> PoolsReport {
    let rows = tenant.record.rows.iter().filter(|row| row.is_closing);
    let addresses = BTreeSet::from_iter(rows.map(|row| row.address));
    pools.iter_mut().for_each(|pool| pool.set_closing(&addresses));
    let count = |address: &Ipv4Addr| {
        let parts = || counts.closing.iter().map(|shard| shard.get(address));
        let counted = counts.silent.is_empty() && parts().all(|part| part.is_some());
        ClosingAddress { address: *address, mappings: parts().flatten().sum(), counted }
    };
    let closing = addresses.iter().map(count).collect();
    PoolsReport { pools, closing, no_answer: counts.silent, ..PoolsReport::default() }
}

impl ClusterClient {
    /// Returns the use of each pool. It measures twice for the growth, unless `interval` is zero.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn nat_pools(&self, interval: Duration) -> Result<PoolsReport, RequestError> {
        self.until_settled(|| self.nat_pools_once(interval), |it| it.no_answer.is_empty()).await
    }

    async fn nat_pools_once(&self, interval: Duration) -> Result<PoolsReport, RequestError> {
        let map = self.map().await?;
        let mut earlier = None;
        if !interval.is_zero() {
            earlier = Some(self.measure(&map).await);
            sleep(interval).await;
        }
        let now = self.measure(&map).await;
        let mut pools = pool_uses(earlier, &now, self.pool_addresses().await);
        if let Some(tenant) = &self.tenant {
            return Ok(of_tenant(tenant, pools, now.counts));
        }
        let plan = self.address_plan().await.unwrap_or_default();
        let closing = plan.closing.iter().flat_map(|range| range.addresses()).collect();
        pools.iter_mut().for_each(|pool| pool.set_closing(&closing));
        Ok(PoolsReport {
            pools,
            no_answer: now.counts.silent,
            closing: self.closing(&map, &closing).await,
            waiting_forwards: plan
                .waiting
                .iter()
                .map(|one| one.external_ports().to_string())
                .collect(),
            addresses_wait_for: self.addresses_wait_for().await,
        })
    }

    /// Returns the counts of each pool, without its addresses and its growth.
    pub(crate) async fn pool_totals(&self) -> Result<Vec<PoolUse>, RequestError> {
        Ok(add_up(&self.port_counts(&self.map().await?).await.shards).into_values().collect())
    }

    /// Returns the silent members if the newest pools wait for them. Shards get new addresses only
    /// when all members know these.
    pub(crate) async fn addresses_wait_for(&self) -> Vec<String> {
        let find = async {
            let wanted = self.address_plan().await.filter(|plan| plan.version > 0)?.version;
            let members = self.levels(&Question::Levels {}).await.ok()?.members;
            let silent = members.into_iter().filter(|it| it.level.is_none());
            let silent: Vec<String> = silent.map(|it| it.member).collect();
            let map = self.map().await.ok().filter(|_| !silent.is_empty())?;
            let others = Vec::from_iter(map.alive().filter(|it| !silent.contains(&it.label())));
            self.do_pools_wait(&others, wanted).await.then_some(silent)
        };
        find.await.unwrap_or_default()
    }

    /// Asks members until all have this version of the pools, or one reports that it must wait.
    async fn do_pools_wait(&self, members: &[&Member], wanted: u64) -> bool {
        let deadline = Instant::now() + ORDER_TIMEOUT;
        loop {
            let mut is_behind = false;
            for member in members {
                let Ok(report) = self.status_of(To::member(member)).await else { continue };
                for (name, version) in &report.counters {
                    if name == "waiting_pools" && *version >= wanted {
                        return true;
                    }
                    is_behind |= name == "pools_version" && *version < wanted;
                }
            }
            if !is_behind || Instant::now() >= deadline {
                return is_behind;
            }
            sleep(ORDER_PAUSE).await;
        }
    }

    async fn measure(&self, map: &Map) -> Measurement {
        Measurement { counts: self.port_counts(map).await, at: Instant::now() }
    }

    /// Asks how the NAT's addresses are changing. Release 0.1.0 does not know the question.
    pub(crate) async fn address_plan(&self) -> Option<AddressPlan> {
        let question = Question::Settings { newer_than: (0, 0), wait_ms: 0 };
        match self.send(To::Any, &question).await.ok()?.answer {
            Answer::Settings(settings) => AddressPlan::from_text(&settings.address_plan).ok(),
            _ => None,
        }
    }

    /// Adds up the mappings that each closing address has in all shards.
    async fn closing(&self, map: &Map, addresses: &BTreeSet<Ipv4Addr>) -> Vec<ClosingAddress> {
        let mut closing: Vec<_> = addresses.iter().map(|it| ClosingAddress::new(*it, 0)).collect();
        if closing.is_empty() {
            return closing;
        }
        for OwnedShard { shard, owner } in flow_shards(map) {
            let mut counts = BTreeMap::new();
            let question = Question::PortsLeft { shard: shard.0 };
            if let Some(owner) = owner
                && let Ok(reply) = self.send(To::Node(owner), &question).await
                && let Answer::PortsLeft(left) = reply.answer
            {
                counts.extend(left.closing.iter().map(|one| (one.address, one.mappings)));
            }
            for one in &mut closing {
                one.mappings += counts.get(&one.address).unwrap_or(&0);
                one.counted &= counts.contains_key(&one.address);
            }
        }
        closing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::messages::store_api::PortHolder;
    use serde_json::json;

    fn shard(blocks_held: u32) -> HeldPools {
        let pool = HeldPool {
            pool: PoolId(1),
            blocks: 100,
            blocks_held,
            fullest: (blocks_held / 10, 10),
            blocks_per_holder_max: 4,
            live: [10, 20, 30],
            resting: [1, 2, 3],
        };
        let holder = |blocks| PortHolder {
            pool: PoolId(1),
            holder: [blocks as u8; 16],
            blocks,
            live: 0,
            resting: 0,
        };
        let holders = vec![holder(4), holder(3)];
        HeldPools { is_current: true, pools: vec![pool], holders, holders_count: 2 }
    }

    /// The pool of two shards with 50 held blocks, 10 s after the earlier counts.
    fn pool_after(earlier: PortCounts) -> PoolUse {
        let earlier = Measurement { counts: earlier, at: Instant::now() };
        let counts = PortCounts {
            shards: vec![shard(40), shard(10)],
            silent: Vec::new(),
            ..PortCounts::default()
        };
        let now = Measurement { counts, at: earlier.at + Duration::from_secs(10) };
        let range = AddressRange { first: [198, 19, 0, 0].into(), last: [198, 19, 0, 15].into() };
        pool_uses(Some(earlier), &now, PoolAddresses::from([(PoolId(1), vec![range])])).remove(0)
    }

    #[test]
    fn pools_are_added_up_over_shards_and_growth_predicts_when_they_are_full() {
        let pool = pool_after(PortCounts {
            shards: vec![shard(35), shard(10)],
            silent: vec![],
            ..PortCounts::default()
        });
        let expected = json!({
            "pool": 1,
            "addresses": ["198.19.0.0-198.19.0.15"],
            "blocks": 200,
            "blocks_held": 50,
            "fullest_slot": { "blocks": 10, "blocks_held": 4 },
            "blocks_per_subscriber": 4,
            "subscribers_short": 2,
            "live": { "tcp": 20, "udp": 40, "icmp": 60 },
            "resting": { "tcp": 2, "udp": 4, "icmp": 6 },
            "blocks_per_second": 0.5,
            "full_in_s": 300,
        });
        assert_eq!(serde_json::to_value(pool).unwrap(), expected);
    }

    #[test]
    fn no_time_is_predicted_without_growth_over_the_same_shards() {
        for (before, growth) in [(40, 0.0), (70, -3.0)] {
            let shards = vec![shard(before), shard(10)];
            let pool = pool_after(PortCounts { shards, silent: vec![], ..PortCounts::default() });
            assert_eq!((pool.blocks_per_second, pool.full_in_s), (Some(growth), None));
        }
        let pool = pool_after(PortCounts {
            shards: vec![shard(10)],
            silent: vec![ShardId(1)],
            ..PortCounts::default()
        });
        assert_eq!((pool.blocks_per_second, pool.full_in_s), (None, None));
    }
}
