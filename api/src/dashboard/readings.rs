//! What the dashboard has read from the cluster. Each reading continues the trends of the last.

use super::cached::Cached;
use super::features::Features;
use super::trend::Trend;
use crate::clock::now_ms;
use crate::problem::Problem;
use nearstate_control::{
    BackendsReport, ClusterClient, ClusterLoad, ClusterStatus, NodeLoad, PoolsReport,
};
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use nearstate_store::{NodeId, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time between two readings of a small cluster.
const INTERVAL: Duration = Duration::from_secs(3);
/// A reading asks each member, so the interval grows by [`INTERVAL`] for each so many members.
const MEMBERS_PER_INTERVAL: usize = 4;
/// The pools change slowly, and are read once in so many intervals.
const INTERVALS_PER_POOLS: u32 = 3;

const FEATURES_TIMEOUT: Duration = Duration::from_millis(200);

/// The state and the load of the cluster.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) status: ClusterStatus,
    /// The loads of the nodes that have told them.
    pub(super) loads: Vec<NodeLoad>,
    pub(super) trends: Trends,
}

/// The figures of the last minutes in which a page was open.
#[derive(Clone, Debug, Default)]
pub(super) struct Trends {
    pub(super) packets_per_s: Trend,
    pub(super) drops_per_s: Trend,
    pub(super) bits_per_s: Trend,
    pub(super) entries: Trend,
    pub(super) entries_by_shard: BTreeMap<ShardId, Trend>,
}

impl Snapshot {
    fn new(at_ms: u64, status: ClusterStatus, loads: Vec<NodeLoad>, mut trends: Trends) -> Self {
        let sum = |rate: fn(&NodeLoad) -> f64| loads.iter().map(rate).reduce(|sum, it| sum + it);
        trends.packets_per_s.push_known(at_ms, sum(|load| load.packets_per_s));
        trends.drops_per_s.push_known(at_ms, sum(|load| load.drops_per_s));
        trends.bits_per_s.push_known(at_ms, sum(|load| load.bytes_per_s * 8.0));
        // A shard without an owner counts with its last known entries.
        for placement in status.map.shards.iter().skip(1) {
            if let Some((_, table)) = status.owned(placement.shard) {
                let trend = trends.entries_by_shard.entry(placement.shard).or_default();
                trend.push(at_ms, table.entries as f64);
            }
        }
        trends.entries.push(at_ms, trends.entries_by_shard.values().filter_map(Trend::last).sum());
        Self { status, loads, trends }
    }

    pub(super) fn load_of(&self, node: NodeId) -> Option<&NodeLoad> {
        self.loads.iter().find(|load| load.id == node)
    }
}

/// The use of the NAT's ports.
#[derive(Debug)]
pub(super) struct Pools {
    pub(super) report: PoolsReport,
    /// The held blocks of each pool.
    pub(super) blocks_held: BTreeMap<u8, Trend>,
}

/// The readings that all viewers of one server share.
#[derive(Default)]
pub(super) struct Readings {
    snapshot: Cached<Snapshot>,
    pools: Cached<Pools>,
    backends: Cached<BackendsReport>,
    features: Cached<Features>,
}

impl Readings {
    /// Time after which a live page asks again.
    pub(super) fn interval(&self) -> Duration {
        let members = self.snapshot.last().map_or(1, |last| last.status.map.alive().count());
        INTERVAL * members.div_ceil(MEMBERS_PER_INTERVAL).max(1) as u32
    }

    /// A little less than the interval, so that a single viewer gets a new reading each time.
    fn lifetime(&self) -> Duration {
        self.interval().mul_f32(0.9)
    }

    /// Returns the newest reading. An older one stands in for a late one, but not to say that all
    /// is well while the server has a `doubt`.
    pub(super) async fn snapshot(
        &self,
        client: &ClusterClient,
        doubt: impl Future<Output = bool>,
    ) -> Result<Arc<Snapshot>, Problem> {
        let snapshot = self.snapshot_or_stand_in(client).await?;
        if self.snapshot.is_late() && snapshot.status.is_healthy() && doubt.await {
            self.snapshot.arrival().await;
            return self.snapshot_or_stand_in(client).await;
        }
        Ok(snapshot)
    }

    async fn snapshot_or_stand_in(&self, client: &ClusterClient) -> Result<Arc<Snapshot>, Problem> {
        let client = client.clone();
        let last = self.snapshot.last();
        let ask = async move {
            let (status, load) = tokio::join!(client.status(), client.loads());
            let loads = load.map(|ClusterLoad { nodes, .. }| nodes).unwrap_or_default();
            let trends = last.map(|last| last.trends.clone()).unwrap_or_default();
            Ok(Snapshot::new(now_ms(), status?, loads, trends))
        };
        self.snapshot.get(self.lifetime(), ask).await
    }

    /// Returns what the cluster uses. A page does not wait long for its navigation.
    pub(super) async fn features(&self, client: &ClusterClient) -> Arc<Features> {
        let client = client.clone();
        let last = self.features.last().unwrap_or_default();
        let known = last.clone();
        let ask = async move {
            let mut all = known.renewed(&client).await?;
            // Reading many tenants takes long, so the page stays once there was one.
            if !all.has_seen_tenant {
                all.has_seen_tenant =
                    client.roster().await?.tenants.keys().any(|it| &**it != DEFAULT_TENANT);
            }
            let has_tenants = all.has_seen_tenant;
            Ok(all.with("/tenants", has_tenants).with("/edge", client.edge().await?.is_some()))
        };
        let found =
            tokio::time::timeout(FEATURES_TIMEOUT, self.features.get(self.lifetime(), ask)).await;
        found.ok().and_then(Result::ok).unwrap_or(last)
    }

    pub(super) async fn backends(
        &self,
        client: &ClusterClient,
    ) -> Result<Arc<BackendsReport>, Problem> {
        let client = client.clone();
        self.backends.get(self.lifetime(), async move { Ok(client.backends().await?) }).await
    }

    pub(super) async fn pools(&self, client: &ClusterClient) -> Result<Arc<Pools>, Problem> {
        let client = client.clone();
        let last = self.pools.last();
        let ask = async move {
            let report = client.nat_pools(Duration::ZERO).await?;
            let mut blocks_held = last.map(|last| last.blocks_held.clone()).unwrap_or_default();
            // The sums lack the shards without an answer, and would look like a fall.
            for pool in report.pools.iter().filter(|_| report.no_answer.is_empty()) {
                let trend = blocks_held.entry(pool.pool).or_default();
                trend.push(now_ms(), pool.total.blocks_held as f64);
            }
            Ok(Pools { report, blocks_held })
        };
        self.pools.get(self.lifetime() * INTERVALS_PER_POOLS, ask).await
    }
}
