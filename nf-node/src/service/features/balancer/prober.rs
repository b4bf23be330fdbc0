//! Probes the backends while this node is one of the cluster's probers.
//!
//! Probes have a thread of their own, so that their handshakes delay no lease of the store.
#![expect(clippy::disallowed_methods, reason = "the edge: a thread, its tasks and their timers")]

use super::Balancer;
use super::probe::probe;
use crate::config::chain::{CheckConfig, ServiceConfig};
use crate::functions::balancer::findings::Streak;
use crate::service::messages::backends::{BackendId, Findings};
use crate::service::state::cluster::Cluster;
use crate::service::state::node_state::NodeState;
use core::net::SocketAddr;
use core::time::Duration;
use nearstate_store::NodeId;
use nearstate_store::host::world;
use std::collections::BTreeMap;
use std::io;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Nodes that probe. Two of three are a majority while one is dead or cut off.
const PROBERS: usize = 3;
/// Most probes under way. Further ones wait, so that the store keeps its file descriptors.
const SOCKETS_MAX: usize = 256;

static SOCKETS: Semaphore = Semaphore::const_new(SOCKETS_MAX);

/// The backends to probe, each with its check.
type Targets = BTreeMap<BackendId, CheckConfig>;

pub(super) fn targets(services: &[ServiceConfig]) -> Targets {
    let all = services.iter().flat_map(|service| {
        let target = |backend| Some((BackendId::new(service, backend), service.check.clone()?));
        service.backends.iter().filter_map(target)
    });
    all.collect()
}

/// Returns the members that probe: the oldest that are alive, from as many domains as possible.
pub(super) fn probers(cluster: &Cluster) -> Vec<NodeId> {
    let (map, preferences) = (cluster.view.map(), cluster.preferences());
    let mut seen = BTreeMap::new();
    let mut ranked = Vec::new();
    for member in map.hosts() {
        let older_in_domain = seen.entry(preferences.domains.get(&member.name)).or_insert(0);
        ranked.push((*older_in_domain, member.id));
        *older_in_domain += 1;
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, node)| node).take(PROBERS).collect()
}

/// Tells the thread what to probe, and starts it for the first check. Never ends.
pub(super) async fn run(balancer: &Balancer, state: &NodeState) {
    let cluster = &state.cluster;
    let mut served = state.served.subscribe();
    let (mut maps, mut records) = (cluster.view.follow(), cluster.view.follow_records());
    let orders = watch::Sender::new(Targets::new());
    loop {
        let mut wanted = targets(served.borrow_and_update().default.services());
        if !wanted.is_empty() && !probers(cluster).contains(&cluster.me) {
            wanted.clear();
        }
        if !wanted.is_empty()
            && orders.is_closed()
            && let Err(error) = start_thread(orders.subscribe(), balancer.findings.clone())
        {
            tracing::error!(%error, "this node cannot start its health checks");
        }
        orders.send_replace(wanted);
        // The node's state has the senders, so these waits cannot fail.
        let _ = tokio::select! {
            changed = served.changed() => changed,
            changed = maps.changed() => changed,
            changed = records.changed() => changed,
        };
    }
}

/// Starts the thread of the probes. It ends with the sender of its orders.
fn start_thread(
    orders: watch::Receiver<Targets>,
    findings: watch::Sender<Findings>,
) -> io::Result<()> {
    let work = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(follow_orders(orders, findings)),
        Err(error) => tracing::error!(%error, "this node cannot run its health checks"),
    };
    std::thread::Builder::new().name("probes".to_owned()).spawn(work).map(drop)
}

/// The task that probes one backend. Dropping this ends it.
struct Probing {
    check: CheckConfig,
    task: JoinHandle<()>,
}

impl Drop for Probing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Keeps a task for each target. A finding stays until a changed check has given the next one.
pub(super) async fn follow_orders(
    mut orders: watch::Receiver<Targets>,
    findings: watch::Sender<Findings>,
) {
    let mut running = BTreeMap::<BackendId, Probing>::new();
    while orders.changed().await.is_ok() {
        let wanted = orders.borrow_and_update().clone();
        running.retain(|backend, probing| wanted.get(backend) == Some(&probing.check));
        findings.send_modify(|all| all.retain(|backend, _| wanted.contains_key(backend)));
        for (backend, check) in wanted {
            running.entry(backend).or_insert_with(|| {
                let task = tokio::spawn(keep_probing(backend, check.clone(), findings.clone()));
                Probing { check, task }
            });
        }
    }
}

async fn keep_probing(id: BackendId, check: CheckConfig, findings: watch::Sender<Findings>) {
    let to = SocketAddr::new(id.backend.ip(), check.port.unwrap_or(id.backend.port));
    let interval_ms = u64::from(check.interval_ms);
    // A random start spreads the probes of all backends and nodes over the interval.
    let delay = Duration::from_millis(world::random().unwrap_or(0) % interval_ms);
    let mut turns = interval_at(Instant::now() + delay, Duration::from_millis(interval_ms));
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut streak = Streak::default();
    loop {
        turns.tick().await;
        let _socket = SOCKETS.acquire().await;
        let Some(finding) = streak.add(probe(to, &check).await, &check) else { continue };
        if findings.send_if_modified(|all| all.insert(id, finding) != Some(finding))
            && let Err(reason) = finding
            && reason.is_local()
        {
            tracing::warn!(backend = %id, %reason, "this node cannot check a backend");
        }
    }
}
