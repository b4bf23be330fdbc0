//! Varies the load while the orchestrator's policy adds and removes nodes, and kills a node. It
//! measures lost packets, broken connections, and the time until a new node serves (figure 4.8 of
//! Kablan's dissertation).
//!
//! All hosts share this machine's cores, so no load can saturate one node alone. The policy's
//! target therefore follows from the busy share that one node has at [`OVERLOAD`].

use super::Options;
use crate::network::check::Case;
use crate::network::config::DownloadsConfig;
use crate::network::downloads::{self, Download};
use crate::network::elastic_cluster::{ElasticCluster, HOSTS, View};
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::servers::{SLOW_CONTENT, WebServer};
use crate::network::stream::{BIN_MS, Count, Stream};
use crate::network::system_under_test::{System, wait_for_ping};
use crate::plot::{Line, Plot};
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Packets per second at the start.
const RATE: u32 = 1_000;
/// Packets per second that need all nodes. At lower rates, wake-ups decide the busy share. At this
/// one, the room for a shard's parked packets lasts 170 ms, which covers a change of its owner.
const OVERLOAD: u32 = 12_000;
/// The busy share of one node under the overload, in targets. Above 2.2, two nodes are too few.
const OVERLOAD_TARGETS: f64 = 2.5;
/// Measurements of the overload. The lowest counts, because other processes only raise it.
const SAMPLES: usize = 3;
/// Duration of a step after the cluster has settled. It is longer than the nodes' measurements.
const STEP_TIME: Duration = Duration::from_secs(3);
/// Connections that last from the first step to the last. They are most of the low load.
const CONNECTIONS: DownloadsConfig =
    DownloadsConfig { count: 12, at_once: 12, size_kb: 1800, link_mbit_s: 0 };

/// What begins a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Start,
    Overload,
    Death,
    LowLoad,
}

impl Cause {
    const fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Overload => "overload",
            Self::Death => "death",
            Self::LowLoad => "low load",
        }
    }
}

/// A load, and the number of nodes that the policy should find for it.
#[derive(Clone, Copy)]
struct Stage {
    cause: Cause,
    rate: u32,
    nodes: usize,
}

const START: Stage = Stage { cause: Cause::Start, rate: RATE, nodes: 1 };
const STAGES: [Stage; 3] = [
    Stage { cause: Cause::Overload, rate: OVERLOAD, nodes: 3 },
    Stage { cause: Cause::Death, rate: OVERLOAD, nodes: 3 },
    Stage { cause: Cause::LowLoad, rate: RATE / 10, nodes: 1 },
];

/// What happened in a stage.
struct Step {
    stage: Stage,
    /// When the step began, and how long the cluster took to settle.
    began: Duration,
    settled: Duration,
    /// The time until the first new node owned slots, if one came.
    served: Option<Duration>,
    /// The busy share of the busiest node at the end.
    busy: f64,
}

/// The steps, and the policy's target in them.
struct Course {
    steps: Vec<Step>,
    busy_target: f64,
}

pub(super) fn run(lab: &Lab, _: &Options) -> Result<LabReport, LabError> {
    if lab.config.nodes < HOSTS {
        return Err(LabError::Failed("this needs a lab with `nodes = 3` or more".to_owned()));
    }
    let mut lab = lab.clone();
    // Packets in the kernel path are no load of the pipes.
    lab.config.kernel_path = false;
    let lab = &lab;
    let server = WebServer::start(lab, u64::from(CONNECTIONS.size_kb) * 1000)?;
    let runtime = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| LabError::Failed(error.to_string()))
    };
    let control = runtime()?;
    let clients = runtime()?;
    let mut cluster = ElasticCluster::new(lab)?;
    let first = cluster.until("the first node", |view| view.serving().len() == 1);
    control.block_on(cluster.orchestrate(None, first))?;
    cluster.steer()?;
    wait_for_ping(lab, System::Cluster)?;
    let target = control.block_on(cluster.orchestrate(None, find_target(lab, &cluster)))?;
    let mut stream = Stream::start(lab)?;
    let (course, connections) = std::thread::scope(|scope| {
        let course = scope.spawn(|| control.block_on(run_course(&cluster, &mut stream, target)));
        let mut connections = Vec::new();
        // A slow machine needs a second round of connections.
        while !course.is_finished() {
            // The server sends slowly. If the client read slowly instead, it would read from its
            // buffers and no packet would flow for many seconds.
            let round = downloads::run(lab, CONNECTIONS, server.checksum, SLOW_CONTENT, None);
            connections.extend(clients.block_on(round)?.each);
        }
        Ok((course.join().expect("the steps do not panic"), connections))
    })?;
    let (counts, bins) = stream.end();
    Ok(report(&course?, &counts, &bins, &connections))
}

/// Returns the target with which the work of one node under the overload needs all hosts.
async fn find_target(lab: &Lab, cluster: &ElasticCluster<'_>) -> Result<f64, LabError> {
    eprintln!("one node alone: {OVERLOAD} packets/s ...");
    let mut stream = Stream::start(lab)?;
    stream.begin_phase(OVERLOAD);
    let mut samples = Vec::new();
    for _ in 0..SAMPLES {
        samples.push(measure_busiest(cluster).await);
    }
    stream.end();
    let lowest = samples.into_iter().try_fold(1.0, |lowest, busy| busy.map(|it| it.min(lowest)))?;
    Ok(f64::max(lowest / OVERLOAD_TARGETS, 0.001))
}

/// Returns the highest busy share of a node, after [`STEP_TIME`].
async fn measure_busiest(cluster: &ElasticCluster<'_>) -> Result<f64, LabError> {
    sleep(STEP_TIME).await;
    let loads = cluster.client()?.loads().await;
    let loads = loads.map_err(|error| LabError::Failed(error.to_string()))?;
    Ok(loads.nodes.iter().map(|node| node.busy_share).fold(0.0, f64::max))
}

async fn run_course(
    cluster: &ElasticCluster<'_>,
    stream: &mut Stream,
    busy_target: f64,
) -> Result<Course, LabError> {
    let start = Instant::now();
    let first = cluster.orchestrate(None, run_step(cluster, stream, START, start)).await?;
    let mut steps = vec![first];
    let stages = async {
        for stage in STAGES {
            steps.push(run_step(cluster, stream, stage, start).await?);
        }
        Ok(())
    };
    cluster.orchestrate(Some(busy_target), stages).await?;
    Ok(Course { steps, busy_target })
}

async fn run_step(
    cluster: &ElasticCluster<'_>,
    stream: &mut Stream,
    stage: Stage,
    start: Instant,
) -> Result<Step, LabError> {
    let Stage { cause, rate, nodes } = stage;
    eprintln!("{}: {rate} packets/s ...", cause.name());
    let before = cluster.view().serving();
    let began = Instant::now();
    stream.begin_phase(rate);
    if cause == Cause::Death {
        cluster.kill_owner()?;
    }
    let mut served = None;
    if cause == Cause::Death || before.len() < nodes {
        let is_new = |view: &View| view.serving().iter().any(|node| !before.contains(node));
        cluster.until("a new node", is_new).await?;
        served = Some(began.elapsed());
    }
    let is_done = |view: &View| view.is_settled() && view.serving().len() == nodes;
    cluster.until(&format!("a cluster of {nodes}"), is_done).await?;
    let settled = began.elapsed();
    let busy = measure_busiest(cluster).await?;
    Ok(Step { stage, began: began - start, settled, served, busy })
}

fn report(course: &Course, counts: &[Count], bins: &[u64], connections: &[Download]) -> LabReport {
    let titles =
        ["packets/s", "nodes", "serves after s", "settled after s", "busiest %", "sent", "lost"];
    let columns =
        [&[("step", Align::Left)][..], &titles.map(|title| (title, Align::Right))].concat();
    let mut table = TextTable::new(&columns);
    let mut found = Vec::new();
    let mut cases = Vec::new();
    for (step, &Count { sent, received }) in course.steps.iter().zip(counts) {
        let Stage { cause, rate, nodes } = step.stage;
        let settled = step.settled.as_secs_f64();
        let served = step.served.map(|time| time.as_secs_f64());
        let lost = sent.saturating_sub(received);
        let row = [
            cause.name().to_owned(),
            rate.to_string(),
            nodes.to_string(),
            served.map(|seconds| format!("{seconds:.1}")).unwrap_or_default(),
            format!("{settled:.1}"),
            format!("{:.1}", step.busy * 100.0),
            sent.to_string(),
            lost.to_string(),
        ];
        table.row(row.to_vec(), None);
        found.push(json!({
            "cause": cause.name(), "packets_per_s": rate, "nodes": nodes,
            "began_s": step.began.as_secs_f64(), "serves_after_s": served,
            "settled_after_s": settled, "busy_share": step.busy,
            "sent": sent, "lost": lost, "lost_percent": lost as f64 * 100.0 / sent.max(1) as f64,
        }));
        // The routers send packets to a killed node until the cluster suspects it.
        if cause != Cause::Death {
            cases.push(Case::counted(
                System::Cluster,
                cause.name(),
                lost,
                sent,
                "packets were lost",
            ));
        }
    }
    let failures: Vec<&String> =
        connections.iter().filter_map(|one| one.failure.as_ref()).collect();
    let broken = failures.len() as u64;
    let all = connections.len() as u64;
    let why = failures.first().map_or_else(String::new, |why| format!("; the first: {why}"));
    let target = course.busy_target * 100.0;
    let note = format!("target {target:.1} % busy; {broken} of {all} connections broken{why}");
    table.row(vec!["all".to_owned()], Some(note));
    cases.push(Case::counted(System::Cluster, "cluster", broken, all, "connections broke"));
    let json = json!({
        "steps": found, "busy_target": course.busy_target, "connections": all,
        "connections_broken": broken, "failures": failures,
    });
    let plot = Some(plot(&course.steps, bins));
    LabReport { name: "elasticity", table, json, plot, cases: Some(cases) }
}

fn plot(steps: &[Step], bins: &[u64]) -> Plot {
    let seconds = BIN_MS as f64 / 1e3;
    let received =
        bins.iter().enumerate().map(|(at, count)| (at as f64 * seconds, *count as f64 / seconds));
    let ideal = steps.iter().enumerate().flat_map(|(at, step)| {
        let rate = f64::from(step.stage.rate);
        let end = steps.get(at + 1).map_or(seconds * bins.len() as f64, |s| s.began.as_secs_f64());
        [(step.began.as_secs_f64(), rate), (end, rate)]
    });
    Plot {
        title: "1 node, 3 nodes, a death, 1 node".to_owned(),
        axes: ["seconds", "packets/s"],
        lines: vec![
            Line { name: "sent".to_owned(), points: ideal.collect() },
            Line { name: "received".to_owned(), points: received.collect() },
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_fails_the_check_and_so_does_a_lost_packet_except_at_a_death() {
        let failures = |cause, received, failure| {
            let stage = Stage { cause, ..START };
            let zero = Duration::ZERO;
            let step = Step { stage, began: zero, settled: zero, served: None, busy: 0.1 };
            let course = Course { steps: vec![step], busy_target: 0.1 };
            let counts = [Count { sent: 10, received }];
            report(&course, &counts, &[received], &[Download::ended(failure)]).failures()
        };
        assert!(failures(Cause::Overload, 10, None).is_empty());
        assert_eq!(failures(Cause::Overload, 9, None), ["overload: 1 of 10 packets were lost"]);
        assert!(failures(Cause::Death, 9, None).is_empty());
        assert_eq!(failures(Cause::Death, 9, Some("reset")), ["cluster: 1 of 1 connections broke"]);
    }
}
