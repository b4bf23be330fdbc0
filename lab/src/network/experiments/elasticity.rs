//! Varies load and number of nodes together, and measures lost packets and broken connections
//! (figure 4.8 of Kablan's dissertation).

use super::Options;
use crate::network::check::Case;
use crate::network::cluster::Cluster;
use crate::network::config::DownloadsConfig;
use crate::network::downloads::{self, Download};
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::servers::{SLOW_CONTENT, WebServer};
use crate::network::stream::{BIN_MS, Count, Stream};
use crate::network::system_under_test::{Standing, System};
use crate::plot::{Line, Plot};
use nearstate_text::{Align, TextTable};
use serde_json::json;
use std::time::{Duration, Instant};

/// Number of nodes in each step.
const STEPS: [u16; 5] = [1, 2, 3, 2, 1];
/// Packets per second for each node.
const RATE: u32 = 5_000;
/// Duration of a step after the cluster has settled.
const STEP_TIME: Duration = Duration::from_secs(3);
/// Connections that last from the first step to the last, with few packets.
const CONNECTIONS: DownloadsConfig =
    DownloadsConfig { count: 32, at_once: 32, size_kb: 600, link_mbit_s: 0 };

struct Step {
    nodes: u16,
    /// When the step began, and how long the cluster took to settle.
    began: Duration,
    settled: Duration,
}

pub(super) fn run(lab: &Lab, _: &Options) -> Result<LabReport, LabError> {
    if lab.config.nodes < 3 {
        return Err(LabError::Failed("this needs a lab with `nodes = 3` or more".to_owned()));
    }
    let server = WebServer::start(lab, u64::from(CONNECTIONS.size_kb) * 1000)?;
    let standing = Standing::start(lab, System::Cluster)?;
    let cluster = standing.cluster.as_ref().expect("that is what was started");
    cluster.set_nodes(STEPS[0])?;
    cluster.settle()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| LabError::Failed(error.to_string()))?;
    let mut stream = Stream::start(lab)?;
    let (steps, connections) = std::thread::scope(|scope| {
        let connections = scope.spawn(|| {
            // The server sends slowly. If the client read slowly instead, it would read from its
            // buffers and no packet would flow for many seconds.
            runtime.block_on(downloads::run(lab, CONNECTIONS, server.checksum, SLOW_CONTENT, None))
        });
        let steps = run_steps(cluster, &mut stream);
        (steps, connections.join().expect("downloads do not panic"))
    });
    let (counts, bins) = stream.end();
    Ok(report(&steps?, &counts, &bins, &connections?.each))
}

fn run_steps(cluster: &Cluster, stream: &mut Stream) -> Result<Vec<Step>, LabError> {
    let mut steps = Vec::new();
    let start = Instant::now();
    for nodes in STEPS {
        eprintln!("{nodes} nodes, {} packets/s ...", RATE * u32::from(nodes));
        let began = start.elapsed();
        stream.begin_phase(RATE * u32::from(nodes));
        cluster.set_nodes(nodes)?;
        cluster.settle()?;
        steps.push(Step { nodes, began, settled: start.elapsed() - began });
        std::thread::sleep(STEP_TIME);
    }
    Ok(steps)
}

fn report(steps: &[Step], counts: &[Count], bins: &[u64], connections: &[Download]) -> LabReport {
    let number = |title| (title, Align::Right);
    let mut table = TextTable::new(&[
        number("nodes"),
        number("began s"),
        number("settled after s"),
        number("sent"),
        number("lost"),
        number("lost %"),
    ]);
    let mut found = Vec::new();
    for (step, Count { sent, received }) in steps.iter().zip(counts) {
        let Step { nodes, began, settled } = step;
        let began = began.as_secs_f64();
        let settled = settled.as_secs_f64();
        let lost = sent.saturating_sub(*received);
        let share = lost as f64 * 100.0 / (*sent).max(1) as f64;
        let cells = [nodes.to_string(), format!("{began:.1}"), format!("{settled:.1}")];
        let counted = [sent.to_string(), lost.to_string(), format!("{share:.3}")];
        table.row(cells.into_iter().chain(counted).collect(), None);
        found.push(json!({
            "nodes": nodes, "began_s": began, "settled_after_s": settled,
            "sent": sent, "lost": lost, "lost_percent": share,
        }));
    }
    let failures: Vec<&String> =
        connections.iter().filter_map(|one| one.failure.as_ref()).collect();
    let broken = failures.len();
    let why = failures.first().map_or_else(String::new, |why| format!("; the first: {why}"));
    let note = format!("{broken} of {} connections broken{why}", connections.len());
    table.row(vec!["all".to_owned()], Some(note));
    let seconds = BIN_MS as f64 / 1e3;
    let received =
        bins.iter().enumerate().map(|(at, count)| (at as f64 * seconds, *count as f64 / seconds));
    let ideal = steps.iter().enumerate().flat_map(|(at, step)| {
        let rate = f64::from(RATE * u32::from(step.nodes));
        let end = steps.get(at + 1).map_or(seconds * bins.len() as f64, |s| s.began.as_secs_f64());
        [(step.began.as_secs_f64(), rate), (end, rate)]
    });
    let plot = Plot {
        title: "1, 2, 3, 2, 1 nodes".to_owned(),
        axes: ["seconds", "packets/s"],
        lines: vec![
            Line { name: "sent".to_owned(), points: ideal.collect() },
            Line { name: "received".to_owned(), points: received.collect() },
        ],
    };
    let json = json!({
        "steps": found, "connections": connections.len(), "connections_broken": broken,
        "failures": failures,
    });
    let all = connections.len() as u64;
    let case = Case::counted(System::Cluster, "cluster", broken as u64, all, "connections broke");
    LabReport { name: "elasticity", table, json, plot: Some(plot), cases: Some(vec![case]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_connection_fails_the_check_and_a_lost_packet_does_not() {
        let steps = [Step { nodes: 1, began: Duration::ZERO, settled: Duration::ZERO }];
        let counts = [Count { sent: 10, received: 9 }];
        let failures =
            |failure| report(&steps, &counts, &[9], &[Download::ended(failure)]).failures();
        assert!(failures(None).is_empty());
        assert_eq!(failures(Some("reset")), ["cluster: 1 of 1 connections broke"]);
    }
}
