//! The control thread of the demo: runs the orchestrator, follows the map, and reads the nodes'
//! counters.
//!
//! The driver's thread sends [`Order`]s and gets [`Notification`]s back. Packets never pass through
//! this thread. When the driver drops its end, all nodes end.

use super::moves::Mover;
use super::readiness;
use nearstate_control::{ClusterClient, DEFAULT_CLUSTER, Target};
use nearstate_orchestrator::event::Event;
use nearstate_orchestrator::executor::NodeTemplate;
use nearstate_orchestrator::launcher::Launcher;
use nearstate_orchestrator::policy::Policy;
use nearstate_orchestrator::service::{Orchestrator, OrchestratorHandle};
use nearstate_placement::Map;
use nearstate_placement::messages::api::StatusReport;
use nearstate_store::{NodeId, ShardId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

/// Timeout for a node's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the counters of a node that is about to be killed.
const FINAL_COUNTERS_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout until the cluster is ready for traffic.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two checks, and after a failed request.
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// An event for the driver's thread.
#[derive(Debug)]
pub(crate) enum Notification {
    /// An event of the orchestrator.
    Event(Event),
    /// A newer map.
    Map(Map),
    /// The current counters of a node.
    Counters(NodeId, Vec<(String, u64)>),
    /// Answer to [`Order::Settle`]: ready for traffic, or the missing condition.
    Settled(Result<(), String>),
    /// Answer to [`Order::Move`]: slots have arrived at a shard.
    Moved {
        /// Number of slots.
        slots: u64,
        /// The shard.
        to: ShardId,
        /// Number of slots that still have to move.
        left: u32,
    },
    /// Answer to [`Order::Kill`]: the node is killed.
    Killed,
    /// Answer to [`Order::Collect`]: all live nodes have sent their counters.
    Collected,
    /// The user interrupted the demo.
    Interrupted,
    /// The orchestrator failed.
    Failed(String),
}

/// How to wait for a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settling {
    /// The timeout. After half of it, owners and connections need not be the wanted ones.
    pub(crate) timeout: Duration,
    /// Connections between RDMA cards that each node should have opened.
    pub(crate) rdma_connections: u64,
}

impl Default for Settling {
    fn default() -> Self {
        Self { timeout: SETTLE_TIMEOUT, rdma_connections: 0 }
    }
}

/// A command of the driver's thread.
#[derive(Debug)]
pub(crate) enum Order {
    /// Report when the cluster is ready for traffic, or what is missing.
    Settle(Settling),
    /// Move this many slots back and forth between two shards.
    Move(u32),
    /// Kill the process of this node.
    Kill(NodeId),
    /// Read the counters of all live nodes.
    Collect,
}

/// The driver's end of the channels to the control thread.
pub(crate) struct Control {
    orders: Option<mpsc::UnboundedSender<Order>>,
    notifications: Receiver<Notification>,
    thread: Option<JoinHandle<()>>,
}

impl Control {
    /// Starts the control thread and the nodes of the cluster.
    pub(crate) fn start(
        policy: Policy,
        template: NodeTemplate,
        launcher: impl Launcher + 'static,
        key_file: Option<PathBuf>,
    ) -> std::io::Result<Self> {
        let target = Target::new(DEFAULT_CLUSTER, Vec::new()).with_key_file(key_file);
        let cluster = ClusterClient::new(target);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (orders, orders_out) = mpsc::unbounded_channel();
        let (notifications_in, notifications) = channel();
        let thread = std::thread::Builder::new().name("control".to_owned()).spawn(move || {
            let _inside = runtime.enter();
            match Orchestrator::start(policy, template, launcher) {
                Ok(handle) => {
                    runtime.block_on(serve(handle, cluster, orders_out, notifications_in))
                }
                // If the receiver is gone, the error has no reader.
                Err(error) => drop(notifications_in.send(Notification::Failed(error.to_string()))),
            }
        })?;
        Ok(Self { orders: Some(orders), notifications, thread: Some(thread) })
    }

    /// Sends a command.
    pub(crate) fn order(&self, order: Order) {
        if let Some(orders) = &self.orders {
            // If the thread has ended, the next news reports it.
            let _ = orders.send(order);
        }
    }

    /// Waits for the next event, up to a timeout.
    pub(crate) fn notification_within(&self, timeout: Duration) -> Option<Notification> {
        match self.notifications.recv_timeout(timeout) {
            Ok(notification) => Some(notification),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                Some(Notification::Failed("the control thread has ended".to_owned()))
            }
        }
    }

    /// Returns the next event without waiting.
    pub(crate) fn next_notification(&self) -> Option<Notification> {
        self.notifications.try_recv().ok()
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.orders = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}

/// State of the control thread.
struct ControlThread {
    handle: OrchestratorHandle,
    cluster: ClusterClient,
    notifications: Sender<Notification>,
    /// Nodes that serve.
    ready: BTreeMap<NodeId, (String, SocketAddr)>,
    /// Addresses for the task that follows the map.
    addresses: watch::Sender<Vec<SocketAddr>>,
    map: watch::Receiver<Map>,
}

async fn serve(
    handle: OrchestratorHandle,
    cluster: ClusterClient,
    mut orders: mpsc::UnboundedReceiver<Order>,
    notifications: Sender<Notification>,
) {
    let signals = tokio::spawn(forward_signals(notifications.clone()));
    let (addresses, seeds) = watch::channel(Vec::new());
    let (map_in, map) = watch::channel(Map::unformed());
    let follower = tokio::spawn(follow_map(cluster.clone(), seeds, map_in, notifications.clone()));
    let mut state =
        ControlThread { handle, cluster, notifications, ready: BTreeMap::new(), addresses, map };
    loop {
        tokio::select! {
            event = state.handle.next_event() => match event {
                Some(event) => state.on_event(event),
                None => {
                    state.notify(Notification::Failed("the orchestrator has ended".to_owned()));
                    break;
                }
            },
            order = orders.recv() => match order {
                Some(order) => state.on_order(order, &orders).await,
                None => break,
            },
        }
    }
    follower.abort();
    signals.abort();
    if let Err(error) = state.handle.shutdown().await {
        let _ = state.notifications.send(Notification::Failed(error.to_string()));
    }
}

/// Reports SIGINT, SIGTERM and SIGHUP.
async fn forward_signals(notifications: Sender<Notification>) -> std::io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    loop {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
            _ = terminate.recv() => {}
        }
        if notifications.send(Notification::Interrupted).is_err() {
            return Ok(());
        }
    }
}

impl ControlThread {
    fn notify(&self, notification: Notification) {
        // If the driver is gone, its commands have ended too, and this thread ends.
        let _ = self.notifications.send(notification);
    }

    fn on_event(&mut self, event: Event) {
        match &event {
            Event::Ready { name, node, .. } => {
                self.ready.insert(node.node, (name.clone(), node.listen));
            }
            Event::Died { node: Some(node), .. } => {
                self.ready.remove(node);
            }
            Event::Stopped { name, .. } => self.ready.retain(|_, (ready, _)| ready != name),
            _ => {}
        }
        self.addresses.send_replace(self.ready.values().map(|(_, address)| *address).collect());
        self.notify(Notification::Event(event));
    }

    async fn on_order(&mut self, order: Order, orders: &mpsc::UnboundedReceiver<Order>) {
        match order {
            Order::Settle(settling) => {
                let settled = self.settle(orders, settling).await;
                self.notify(Notification::Settled(settled));
            }
            Order::Move(slots) => {
                let cluster = self.cluster.clone();
                let addresses = self.addresses.subscribe();
                let map = self.map.clone();
                let notifications = self.notifications.clone();
                // The task ends with this thread's runtime.
                tokio::spawn(Mover { cluster, addresses, map, notifications }.run(slots));
            }
            Order::Kill(node) => {
                let Some((name, address)) = self.ready.get(&node).cloned() else { return };
                if let Some(report) = status(&self.cluster, address, FINAL_COUNTERS_TIMEOUT).await {
                    self.notify(Notification::Counters(report.node, report.counters));
                }
                self.notify(Notification::Killed);
                if let Err(error) = self.handle.kill(&name).await {
                    self.notify(Notification::Failed(error.to_string()));
                }
            }
            Order::Collect => {
                for (_, address) in self.ready.values() {
                    if let Some(report) = status(&self.cluster, *address, ANSWER_TIMEOUT).await {
                        self.notify(Notification::Counters(report.node, report.counters));
                    }
                }
                self.notify(Notification::Collected);
            }
        }
    }

    /// Waits until the cluster is ready for traffic.
    async fn settle(
        &self,
        orders: &mpsc::UnboundedReceiver<Order>,
        Settling { timeout, rdma_connections }: Settling,
    ) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let mut reports = Vec::new();
            for (_, address) in self.ready.values() {
                reports.extend(status(&self.cluster, *address, ANSWER_TIMEOUT).await);
            }
            let strictly = began.elapsed() < timeout / 2;
            let map = self.map.borrow().clone();
            let missing = readiness::missing_condition(&map, &reports, self.ready.len(), strictly);
            let connections = if strictly { rdma_connections } else { 0 };
            match missing.or_else(|| readiness::missing_connection(&reports, connections)) {
                None => return Ok(()),
                Some(_) if orders.is_closed() => return Err("the demo has ended".to_owned()),
                Some(missing) if began.elapsed() > timeout => {
                    return Err(missing);
                }
                Some(_) => sleep(CHECK_PAUSE).await,
            }
        }
    }
}

async fn status(
    cluster: &ClusterClient,
    address: SocketAddr,
    timeout: Duration,
) -> Option<StatusReport> {
    tokio::time::timeout(timeout, cluster.node_status(address)).await.ok()?.ok()
}

/// Reports each newer map.
async fn follow_map(
    cluster: ClusterClient,
    mut addresses: watch::Receiver<Vec<SocketAddr>>,
    known: watch::Sender<Map>,
    notifications: Sender<Notification>,
) {
    loop {
        let now: Vec<SocketAddr> = addresses.borrow_and_update().clone();
        let mut maps = cluster.through(now).watch_map(known.borrow().epoch);
        let map = tokio::select! {
            map = maps.next_map() => map,
            changed = addresses.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        };
        known.send_replace(map.clone());
        if notifications.send(Notification::Map(map)).is_err() {
            return;
        }
    }
}
