//! Probes the backends while this node is one of the cluster's probers.
//!
//! Probes have threads of their own, so that their handshakes delay no lease of the store. One
//! serves `default`, and one all further tenants.
#![expect(clippy::disallowed_methods, reason = "the edge: a thread, its tasks and their timers")]

use super::probe::probe;
use super::{AllFindings, Balancer, Target};
use crate::config::chain::CheckConfig;
use crate::functions::balancer::findings::Streak;
use crate::service::features::sockets::{Network, Networks, probers};
use crate::service::messages::backends::{BackendId, ProbeFailure};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use core::net::SocketAddr;
use core::time::Duration;
use nearstate_store::host::world;
use std::collections::BTreeMap;
use std::io;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

/// Most sockets of the host for probes. Further probes wait, so that the store keeps its own.
const SOCKETS_MAX: usize = 256;
/// The delay of a timer from which the thread counts as busy.
const LATE_MS: u64 = 250;

/// The time within which a backend that waits gets its first probe.
const FIRST_PROBE_MS: u64 = 100;

static SOCKETS: Semaphore = Semaphore::const_new(SOCKETS_MAX);

/// How to probe a backend.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Order {
    pub(super) check: CheckConfig,
    pub(super) network: Network,
}

type Orders = BTreeMap<Target, Order>;

/// What the threads of probes share with the node.
#[derive(Clone, Default)]
pub(super) struct Board {
    /// What this node's probes have found.
    pub(super) findings: watch::Sender<AllFindings>,
    pub(super) disputed: watch::Sender<Disputes>,
}

impl Board {
    /// Notes that another prober doubts the verdicts on these backends.
    pub(super) fn dispute(&self, targets: Vec<Target>) {
        self.disputed.send_if_modified(|all| all.add(targets, Instant::now()));
    }
}

/// A dispute has ended after this time without a question. A prober asks again within a second.
const DISPUTE_END: Duration = Duration::from_secs(2);

/// The backends with a verdict that another prober doubts.
#[derive(Default)]
pub(super) struct Disputes {
    last_asked: BTreeMap<Target, Instant>,
    /// Only these get an early probe. Otherwise a node that always disagrees would lower `fall`.
    newest: Vec<Target>,
}

impl Disputes {
    /// Notes a question. Returns whether a dispute begins with it.
    pub(super) fn add(&mut self, mut targets: Vec<Target>, now: Instant) -> bool {
        self.last_asked.retain(|_, asked| now < *asked + DISPUTE_END);
        targets.retain(|target| self.last_asked.insert(*target, now).is_none());
        let begins = !targets.is_empty();
        if begins {
            self.newest = targets;
        }
        begins
    }
}

/// Returns the backends of a tenant that have a check.
pub(super) fn checks(tenant: &ServedTenant) -> impl Iterator<Item = (Target, CheckConfig)> {
    tenant.services().iter().flat_map(|service| {
        service.backends.iter().filter_map(|backend| {
            let target =
                Target { tenant: tenant.mark().0, backend: BackendId::new(service, backend) };
            Some((target, service.check_of(backend)?))
        })
    })
}

fn orders_of(tenant: &ServedTenant, networks: &Networks) -> Orders {
    let order = |(target, check): (Target, CheckConfig)| {
        (target, Order { check, network: networks.to(target.backend.backend.ip()) })
    };
    checks(tenant).map(order).collect()
}

/// Tells the threads what to probe, and starts each for its first check. Never ends.
pub(super) async fn run(balancer: &Balancer, state: &NodeState) {
    let cluster = &state.cluster;
    let mut all = state.served.subscribe();
    let mut maps = cluster.view.follow();
    let mut records = cluster.view.follow_records();
    let threads = [(); 2].map(|()| watch::Sender::new(Orders::new()));
    let mut last_rank = None;
    loop {
        let is_new = all.has_changed().unwrap_or(false);
        let served = all.borrow_and_update().clone();
        let has_checks = served.all().any(ServedTenant::has_checks);
        let own = || probers(cluster).iter().position(|node| *node == cluster.me);
        let rank = has_checks.then(own).flatten();
        if core::mem::replace(&mut last_rank, rank) != rank || is_new {
            let mut wanted = [Orders::new(), Orders::new()];
            if let Some(rank) = rank {
                wanted[0] = orders_of(&served.default, &Networks::Host);
                for page in served.roster.tenants.values().filter(|it| it.served.has_checks()) {
                    let networks = balancer.sockets.of_page(state, page, rank);
                    wanted[1].extend(orders_of(&page.served, &networks));
                }
            }
            threads.iter().zip(wanted).for_each(|(thread, wanted)| give(balancer, thread, wanted));
        }
        // The node's state has the senders, so these waits cannot fail.
        tokio::select! {
            _ = all.changed() => all.mark_changed(),
            _ = maps.changed() => {}
            _ = records.changed() => {}
        }
    }
}

fn give(balancer: &Balancer, thread: &watch::Sender<Orders>, wanted: Orders) {
    if !wanted.is_empty()
        && thread.is_closed()
        && let Err(error) = start_thread(thread.subscribe(), balancer.board.clone())
    {
        tracing::error!(%error, "this node cannot start its health checks");
    }
    thread.send_replace(wanted);
}

/// Starts a thread of probes. It ends with the sender of its orders.
fn start_thread(orders: watch::Receiver<Orders>, board: Board) -> io::Result<()> {
    let work = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(follow_orders(orders, board)),
        Err(error) => tracing::error!(%error, "this node cannot run its health checks"),
    };
    std::thread::Builder::new().name("probes".to_owned()).spawn(work).map(drop)
}

/// The task that probes one backend. Dropping this ends it.
struct Probing {
    order: Order,
    task: JoinHandle<()>,
}

impl Drop for Probing {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Keeps a task for each target. A finding stays until a changed check has given the next one.
pub(super) async fn follow_orders(mut orders: watch::Receiver<Orders>, board: Board) {
    let mut running = BTreeMap::<Target, Probing>::new();
    while orders.changed().await.is_ok() {
        let wanted = orders.borrow_and_update().clone();
        // The other thread has its own targets there.
        let is_ended =
            |target: &Target| running.contains_key(target) && !wanted.contains_key(target);
        board.findings.send_modify(|all| all.retain(|target, _| !is_ended(target)));
        running.retain(|target, probing| wanted.get(target) == Some(&probing.order));
        for (target, order) in wanted {
            running.entry(target).or_insert_with(|| {
                let task = tokio::spawn(keep_probing(target, order.clone(), board.clone()));
                Probing { order, task }
            });
        }
    }
}

async fn keep_probing(target: Target, order: Order, Board { findings, disputed }: Board) {
    let id = target.backend;
    let Order { mut check, network } = order;
    // A changed check must not let one probe revive a backend.
    check.starts_down &= !findings.borrow().contains_key(&target);
    let to = SocketAddr::new(id.backend.ip(), check.port.unwrap_or(id.backend.port));
    let interval_ms = u64::from(check.interval_ms);
    // A random start spreads the probes of all backends and nodes over the interval.
    let spread_ms = if check.starts_down { FIRST_PROBE_MS } else { interval_ms };
    let within = |most_ms| Duration::from_millis(world::random().unwrap_or(0) % most_ms);
    let mut second_delay = check.starts_down.then(|| within(interval_ms));
    let mut turns =
        interval_at(Instant::now() + within(spread_ms), Duration::from_millis(interval_ms));
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut streak = Streak::default();
    let mut disputed = disputed.subscribe();
    loop {
        // So a verdict waits for the earliest prober, and not for the second.
        let is_disputed = async {
            while disputed.changed().await.is_ok() && !disputed.borrow().newest.contains(&target) {}
        };
        tokio::select! {
            _ = turns.tick() => {}
            () = is_disputed, if streak.lacks_one(&check) => {}
        }
        disputed.mark_unchanged();
        second_delay.take().inspect(|delay| turns.reset_after(*delay));
        let _socket = if network == Network::Host { SOCKETS.acquire().await.ok() } else { None };
        let began = Instant::now();
        let probed = probe(&network, to, &check).await;
        // A late timeout shows a busy thread or host, and says nothing about the backend.
        let is_late =
            began.elapsed() > Duration::from_millis(u64::from(check.timeout_ms) + LATE_MS);
        if is_late && probed == Err(ProbeFailure::Timeout) {
            continue;
        }
        let Some(finding) = streak.add(probed, &check) else { continue };
        if findings.send_if_modified(|all| all.insert(target, finding) != Some(finding))
            && let Err(reason) = finding
            && reason.is_local()
        {
            tracing::warn!(backend = %id, %reason, "this node cannot check a backend");
        }
    }
}
