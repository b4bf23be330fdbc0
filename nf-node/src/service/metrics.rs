//! The metrics of a node in the text format of Prometheus.
//!
//! Every scrape builds them anew from the counts that the node has anyway, so nothing is counted
//! twice. Names follow the rules of Prometheus: counters end in `_total`, and units are in names.

use super::control_answers::{Answers, FALLBACK, PIPE};
use crate::commit_times::{self, BOUNDS_NS};
use crate::counters::Counters;
use nearstate_placement::api::{ShardRole, StatusReport};
use nearstate_placement::store_api::HeldPool;
use nearstate_placement::{Map, MemberState};
use nearstate_store::ShardId;
use nearstate_store::clock::boot_now;
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Bucket, Histogram, Metric, MetricFamily, MetricType};
use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry, TextEncoder};
use std::sync::Arc;

/// Everything that one scrape reports.
pub(super) struct Scrape {
    status: StatusReport,
    map: Arc<Map>,
    /// Use of the external ports, for the shards that this node owns.
    pools: Vec<(ShardId, HeldPool)>,
    /// Whether another cluster has the same name.
    has_other_cluster: bool,
    /// Counters of the pipe.
    counters: Vec<Arc<Counters>>,
    /// Level of the cluster, the newest version of its settings, and the version that decides on
    /// this node.
    settings: [u64; 3],
}

impl Answers {
    /// Collects the present counts.
    pub(super) async fn scrape(&self) -> Scrape {
        let status = self.status();
        let mut pools = Vec::new();
        for shard in status.shards.iter().filter(|shard| shard.role == ShardRole::Owner) {
            let held = self.held_pools(shard.shard).await.filter(|held| held.is_current);
            let held = held.into_iter().flat_map(|held| held.pools);
            pools.extend(held.map(|pool| (shard.shard, pool)));
        }
        let has_other_cluster = self.other_cluster.recent(boot_now()).is_some();
        let (level, newest) = self.view.settings().mark();
        let settings = [level.into(), newest, self.chain.get().version()];
        let (map, counters) = (self.view.map(), self.counters.get().cloned().unwrap_or_default());
        Scrape { status, map, pools, has_other_cluster, counters, settings }
    }
}

/// Returns all metrics as text.
///
/// # Errors
/// If two metrics have the same name, or a name or label is invalid.
pub(super) fn text(scrape: &Scrape) -> prometheus::Result<String> {
    let metrics = Metrics(Registry::new());
    add_packets(&metrics, &scrape.status)?;
    add_pipes(&metrics, &scrape.status)?;
    add_shards(&metrics, &scrape.status)?;
    add_cluster(&metrics, scrape)?;
    add_pools(&metrics, &scrape.pools)?;
    if !scrape.counters.is_empty() {
        metrics.0.register(Box::new(CommitSeconds::new(scrape.counters.clone())?))?;
    }
    TextEncoder::new().encode_to_string(&metrics.0.gather())
}

/// The values of a metric: labels and number.
type Rows<'a, const N: usize> = &'a mut dyn Iterator<Item = ([String; N], u64)>;

struct Metrics(Registry);

impl Metrics {
    fn counter<const N: usize>(
        &self,
        (name, help): (&str, &str),
        labels: [&str; N],
        rows: Rows<'_, N>,
    ) -> prometheus::Result<()> {
        let counter = IntCounterVec::new(Opts::new(name, help), &labels)?;
        for (values, count) in rows {
            counter.with_label_values(&values).inc_by(count);
        }
        self.0.register(Box::new(counter))
    }

    fn gauge<const N: usize>(
        &self,
        (name, help): (&str, &str),
        labels: [&str; N],
        rows: Rows<'_, N>,
    ) -> prometheus::Result<()> {
        let gauge = IntGaugeVec::new(Opts::new(name, help), &labels)?;
        for (values, count) in rows {
            gauge.with_label_values(&values).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        self.0.register(Box::new(gauge))
    }
}

/// Counts that are no counters: they may fall, or are a maximum.
const GAUGES: [&str; 5] = [
    "interfaces_down",
    "parked_most",
    "files_outdated",
    "pipes_without_queue",
    "pipes_without_processor",
];

fn add_pipes(metrics: &Metrics, status: &StatusReport) -> prometheus::Result<()> {
    let mut of_pipes = status.counters.iter().filter_map(|(name, count)| {
        let (pipe, packets) = name.strip_prefix(PIPE)?.split_once(':')?;
        let outcome = match packets {
            "port_losses" => "lost",
            "seconds_saturated" => return None,
            other => other.strip_prefix("packets_").unwrap_or(other),
        };
        Some(([pipe.to_owned(), outcome.to_owned()], *count))
    });
    metrics.counter(
        (
            "nearstate_pipe_packets_total",
            "Packets that each packet thread has received (in), sent (out), dropped, and lost at \
             its port, if there are several.",
        ),
        ["pipe", "outcome"],
        &mut of_pipes,
    )
}

fn add_packets(metrics: &Metrics, status: &StatusReport) -> prometheus::Result<()> {
    let of = |prefix: &'static str| {
        let counts = status.counters.iter();
        counts.filter_map(move |(name, count)| {
            Some(([name.strip_prefix(prefix)?.to_owned()], *count))
        })
    };
    let plain = || status.counters.iter().filter(|(name, _)| !name.contains(':'));
    let is_packets = |name: &str| name.starts_with("packets_") || name.starts_with("bytes_");
    metrics.counter(
        ("nearstate_packets_total", "Packets that the node has received (in) and sent (out)."),
        ["direction"],
        &mut of("packets_"),
    )?;
    metrics.counter(
        ("nearstate_bytes_total", "Bytes that the node has received (in) and sent (out)."),
        ["direction"],
        &mut of("bytes_"),
    )?;
    metrics.counter(
        ("nearstate_dropped_packets_total", "Packets that the node has dropped, by reason."),
        ["reason"],
        &mut of("drop:"),
    )?;
    metrics.counter(
        (
            "nearstate_state_reads_total",
            "Reads of flow state, by the way they were answered. Local reads are packets that \
             arrived at the owner of their state.",
        ),
        ["way"],
        &mut of("access:"),
    )?;
    metrics.counter(
        (
            "nearstate_rdma_fallbacks_total",
            "Times that reads from another node began to go over TCP although this node uses \
             RDMA, by reason.",
        ),
        ["reason"],
        &mut of(FALLBACK),
    )?;
    metrics.counter(
        ("nearstate_events_total", "Other events that the node counts, as in `nearstate status`."),
        ["event"],
        &mut plain()
            .filter(|(name, _)| !GAUGES.contains(&&**name) && !is_packets(name))
            .map(|(name, count)| ([name.clone()], *count)),
    )?;
    metrics.gauge(
        (
            "nearstate_conditions",
            "Interfaces that are down, the most packets ever parked, and whether the node's files \
             are an older copy.",
        ),
        ["condition"],
        &mut plain()
            .filter(|(name, _)| GAUGES.contains(&&**name))
            .map(|(name, count)| ([name.clone()], *count)),
    )
}

fn add_shards(metrics: &Metrics, status: &StatusReport) -> prometheus::Result<()> {
    let shards = || status.shards.iter().map(|shard| (shard.shard.0.to_string(), shard));
    metrics.gauge(
        ("nearstate_shard_owned", "Whether this node owns the shard."),
        ["shard"],
        &mut shards().map(|(name, shard)| ([name], u64::from(shard.role == ShardRole::Owner))),
    )?;
    metrics.gauge(
        ("nearstate_shard_has_leader", "Whether this node knows a leader of the shard."),
        ["shard"],
        &mut shards().map(|(name, shard)| ([name], u64::from(shard.leader.is_some()))),
    )?;
    metrics.gauge(
        ("nearstate_shard_voters", "Voting replicas of the shard, as this node knows them."),
        ["shard"],
        &mut shards().map(|(name, shard)| ([name], shard.voters.len() as u64)),
    )?;
    metrics.gauge(
        ("nearstate_shard_entries", "Entries in the shard's table."),
        ["shard"],
        &mut shards().map(|(name, shard)| ([name], shard.entries)),
    )?;
    metrics.gauge(
        ("nearstate_shard_capacity_entries", "Largest number of entries in the shard's table."),
        ["shard"],
        &mut shards().map(|(name, shard)| ([name], shard.capacity)),
    )?;
    metrics.gauge(
        (
            "nearstate_replica_lag_entries",
            "Log entries that a replica of a shard led by this node has not confirmed.",
        ),
        ["shard", "node"],
        &mut shards().flat_map(|(name, shard)| {
            let lag = shard.lag.iter();
            lag.map(move |(node, entries)| ([name.clone(), node.0.to_string()], *entries))
        }),
    )
}

fn add_cluster(metrics: &Metrics, scrape: &Scrape) -> prometheus::Result<()> {
    let one = |count: u64| core::iter::once(([], count));
    let members = |state| scrape.map.members.iter().filter(|member| member.state == state).count();
    let states = [MemberState::Alive, MemberState::Suspected, MemberState::Leaving];
    metrics.gauge(
        ("nearstate_members", "Members of the cluster, by state."),
        ["state"],
        &mut states.map(|state| ([state.name().to_owned()], members(state) as u64)).into_iter(),
    )?;
    metrics.gauge(
        ("nearstate_replicas_wanted", "Replicas that each shard should have."),
        [],
        &mut one(u64::from(scrape.map.replicas_wanted)),
    )?;
    metrics.gauge(
        ("nearstate_map_version", "Version of the cluster's map that this node knows."),
        [],
        &mut one(scrape.status.map_epoch.0),
    )?;
    let [level, newest, used] = scrape.settings;
    metrics.gauge(
        ("nearstate_level", "Level of the cluster, which rises when an upgrade is confirmed."),
        [],
        &mut one(level),
    )?;
    metrics.gauge(
        (
            "nearstate_settings_version",
            "Version of the cluster's settings: the newest one that this node knows, and the one \
             that decides on its packets.",
        ),
        ["which"],
        &mut [(["newest".to_owned()], newest), (["used".to_owned()], used)].into_iter(),
    )?;
    metrics.gauge(
        ("nearstate_other_cluster", "Whether another cluster with the same name runs."),
        [],
        &mut one(scrape.has_other_cluster.into()),
    )?;
    metrics.gauge(
        ("nearstate_uptime_seconds", "Time since the process started."),
        [],
        &mut one(scrape.status.uptime_ms / 1000),
    )
}

fn add_pools(metrics: &Metrics, pools: &[(ShardId, HeldPool)]) -> prometheus::Result<()> {
    let labels =
        |(shard, pool): &(ShardId, HeldPool)| [pool.pool.0.to_string(), shard.0.to_string()];
    metrics.gauge(
        ("nearstate_port_blocks", "Blocks of external ports in the shards that this node owns."),
        ["pool", "shard"],
        &mut pools.iter().map(|row| (labels(row), row.1.blocks.into())),
    )?;
    metrics.gauge(
        ("nearstate_port_blocks_used", "Those blocks that hosts have."),
        ["pool", "shard"],
        &mut pools.iter().map(|row| (labels(row), row.1.blocks_held.into())),
    )?;
    metrics.gauge(
        ("nearstate_ports_used", "External ports in use, by protocol."),
        ["pool", "shard", "protocol"],
        &mut pools.iter().flat_map(|row| {
            ["tcp", "udp", "icmp"].into_iter().zip(row.1.live).map(|(protocol, ports)| {
                let [pool, shard] = labels(row);
                ([pool, shard, protocol.to_owned()], ports)
            })
        }),
    )
}

/// The durations of transactions as a histogram.
struct CommitSeconds {
    description: Desc,
    counters: Vec<Arc<Counters>>,
}

impl CommitSeconds {
    fn new(counters: Vec<Arc<Counters>>) -> prometheus::Result<Self> {
        let name = "nearstate_commit_duration_seconds".to_owned();
        let help = "Time from a packet's request for a change of state to its outcome.".to_owned();
        Ok(Self { description: Desc::new(name, help, vec![], Default::default())?, counters })
    }
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

impl Collector for CommitSeconds {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.description]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let pipes = self.counters.iter().map(|pipe| pipe.commit_times.cumulative());
        let (up_to, count, sum_ns) = pipes.reduce(commit_times::add).unwrap_or_default();
        let buckets = BOUNDS_NS.iter().zip(up_to).map(|(bound_ns, count)| {
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(seconds(*bound_ns));
            bucket.set_cumulative_count(count);
            bucket
        });
        let mut histogram = Histogram::default();
        histogram.set_bucket(buckets.collect());
        histogram.set_sample_count(count);
        histogram.set_sample_sum(seconds(sum_ns));
        let mut metric = Metric::default();
        metric.set_histogram(histogram);
        let mut family = MetricFamily::default();
        family.set_name(self.description.fq_name.clone());
        family.set_help(self.description.help.clone());
        family.set_field_type(MetricType::HISTOGRAM);
        family.set_metric(vec![metric]);
        vec![family]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::api::ShardStatus;
    use nearstate_store::{Epoch, LogIndex, NodeId, PoolId, Term};

    fn scrape() -> Scrape {
        let counters = [
            ("packets_in", 5),
            ("packets_out", 3),
            ("commits", 2),
            ("interfaces_down", 1),
            ("access:local", 7),
            ("drop:table-full", 2),
        ];
        let shard = ShardStatus {
            shard: ShardId(1),
            role: ShardRole::Owner,
            term: Term(4),
            leader: Some(NodeId(1)),
            applied: LogIndex(9),
            last_log: LogIndex(9),
            lease_left_ms: 30,
            entries: 10,
            capacity: 64,
            voters: vec![NodeId(1), NodeId(2)],
            changing: false,
            lag: vec![(NodeId(2), 3)],
        };
        let pool = HeldPool {
            pool: PoolId(0),
            blocks: 100,
            blocks_held: 4,
            fullest: (1, 2),
            blocks_per_holder_max: 8,
            live: [6, 5, 0],
            resting: [0; 3],
        };
        let status = StatusReport {
            node: NodeId(1),
            name: "n1".to_owned(),
            incarnation: 1,
            uptime_ms: 61_500,
            map_epoch: Epoch(12),
            shards: vec![shard],
            counters: counters.map(|(name, count)| (name.to_owned(), count)).to_vec(),
            members: vec![],
        };
        let map = Arc::new(Map::unformed());
        let counters = Counters::default();
        counters.commit_times.add(150_000);
        let (pools, counters) = (vec![(ShardId(1), pool)], vec![Arc::new(counters)]);
        Scrape { status, map, pools, has_other_cluster: false, counters, settings: [1, 5, 4] }
    }

    #[test]
    fn each_count_has_one_line_with_its_labels() {
        let text = text(&scrape()).unwrap();
        for line in [
            "# TYPE nearstate_packets_total counter",
            "nearstate_packets_total{direction=\"in\"} 5",
            "nearstate_packets_total{direction=\"out\"} 3",
            "nearstate_dropped_packets_total{reason=\"table-full\"} 2",
            "nearstate_state_reads_total{way=\"local\"} 7",
            "nearstate_events_total{event=\"commits\"} 2",
            "nearstate_conditions{condition=\"interfaces_down\"} 1",
            "nearstate_shard_owned{shard=\"1\"} 1",
            "nearstate_shard_entries{shard=\"1\"} 10",
            "nearstate_replica_lag_entries{node=\"2\",shard=\"1\"} 3",
            "nearstate_members{state=\"alive\"} 0",
            "nearstate_other_cluster 0",
            "nearstate_level 1",
            "nearstate_settings_version{which=\"used\"} 4",
            "# TYPE nearstate_commit_duration_seconds histogram",
            "nearstate_commit_duration_seconds_bucket{le=\"0.0001\"} 0",
            "nearstate_commit_duration_seconds_bucket{le=\"0.0002\"} 1",
            "nearstate_commit_duration_seconds_count 1",
            "nearstate_uptime_seconds 61",
            "nearstate_port_blocks_used{pool=\"0\",shard=\"1\"} 4",
            "nearstate_ports_used{pool=\"0\",protocol=\"udp\",shard=\"1\"} 5",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }
}
