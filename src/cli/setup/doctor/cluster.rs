//! The checks of the running node, of the ways to the other nodes, and of their clocks.

use super::Check;
use super::Grade::{Fault, Warning};
use futures::future::join_all;
use nearstate_control::{ClusterClient, Finding, Severity, Target};
use nearstate_nf_node::config::node::{NodeConfig, Start};
use nearstate_nf_node::service::take_over::TakeOverQuestion;
use nearstate_placement::Member;
use nearstate_store::host::clock::wall_ms;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A longer round trip uses much of the default lease.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(10);
const CLOCKS_APART_MS_MAX: u64 = 1000;

#[derive(Default)]
pub(super) struct Examined {
    pub(super) is_running: bool,
    pub(super) checks: Vec<Check>,
}

pub(super) async fn examine(node: Option<&NodeConfig>, peers: &[String]) -> Examined {
    let mut all = Examined::default();
    let mut peers = peers.to_vec();
    if let Some(node) = node {
        let client = ClusterClient::new(Target::of_node(node));
        match client.settled_status().await {
            Ok(status) => {
                all.is_running = true;
                all.checks
                    .push(Check::ok("node", format!("{} runs at {}", node.name, node.listen)));
                let others = status
                    .map
                    .members
                    .iter()
                    .filter(|it| it.state.is_live() && it.name != node.name);
                peers.extend(others.clone().map(|it| it.address.to_string()));
                all.checks.extend(
                    join_all(others.map(|it| clock(&client, it))).await.into_iter().flatten(),
                );
                all.checks.extend(status.findings().into_iter().map(of_finding));
            }
            Err(error) => {
                all.checks.push(Check::ok("node", error.to_string()).but(
                    true,
                    Warning,
                    "Run `systemctl start nearstate`, and read its log.",
                ));
                let (Start::Form { seeds, .. } | Start::Join { seeds, .. }) = &node.start;
                peers
                    .extend(seeds.iter().filter(|it| **it != node.listen).map(ToString::to_string));
            }
        }
    }
    for peer in &peers {
        all.checks.push(way(peer).await);
    }
    all
}

fn of_finding(Finding { severity, summary, advice, .. }: Finding) -> Check {
    Check::ok("cluster", summary).but(
        true,
        if severity == Severity::Critical { Fault } else { Warning },
        advice,
    )
}

async fn way(peer: &str) -> Check {
    let began = Instant::now();
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(peer)).await;
    let took = began.elapsed();
    match connected.unwrap_or_else(|it| Err(it.into())) {
        Ok(_) => Check::ok("ways", format!("{peer} answers in {:.1} ms", took.as_secs_f64() * 1e3))
            .but(
                took > ROUND_TRIP_MAX,
                Warning,
                "If that lasts, put the nodes closer together, or raise `[timing]`.",
            ),
        Err(error) => Check::ok("ways", format!("{peer} cannot be reached: {error}")).but(
            true,
            Fault,
            "Start that node, and open its TCP port in all firewalls on the way.",
        ),
    }
}

async fn clock(client: &ClusterClient, member: &Member) -> Option<Check> {
    let asked_ms = wall_ms();
    let clock_ms = client
        .through([member.address])
        .take_over(&TakeOverQuestion::SilenceAndClock {})
        .await
        .ok()?
        .clock_ms;
    let apart_ms = asked_ms.saturating_sub(clock_ms).max(clock_ms.saturating_sub(wall_ms()));
    let found = Check::ok("clock", format!("that of {} differs by {apart_ms} ms", member.name));
    Some(found.but(
        apart_ms > CLOCKS_APART_MS_MAX,
        Warning,
        "Let all hosts follow the same time servers.",
    ))
}
