//! Runs the script through a cluster of real processes, from the start of the nodes to their last
//! counters.
//!
//! A single thread moves packets, handles events of the control thread between two steps, and
//! sleeps when nothing happens. [`crate::demo::sending::replay`] decides which packets go in.

use super::control::{Control, Notification, Order, SETTLE_TIMEOUT, Settling};
use super::moves::SLOTS_AT_ONCE;
use super::node_table::NodeTable;
use crate::demo::DemoError;
use crate::demo::DemoPlan;
use crate::demo::console::Console;
use crate::demo::evaluation::alerts::NodeAlert;
use crate::demo::evaluation::report::{KillReport, NodeReport};
use crate::demo::packets::script::Script;
use crate::demo::sending::driver::Driver;
use crate::demo::sending::measure::Meter;
use crate::demo::sending::outcome::Outcomes;
use crate::demo::sending::ports::Ports;
use crate::demo::sending::replay::Replay;
use crate::demo::sending::steerer::{NodeIndex, Steerer};
use crate::usage::{private_bytes, processor_time};
use nearstate_nf_node::config::remote::RemoteTransport;
use nearstate_orchestrator::event::Event;
use nearstate_orchestrator::inventory::ReadyNode;
use nearstate_placement::Map;
use nearstate_store::Time;
use nearstate_store::host::clock::boot_now;
use std::path::Path;
use std::time::Duration;

/// Largest number of packets inside one node. Slower hosts get far fewer: a store that is never
/// idle renews leases late, and packets that wait for more than two seconds are dropped.
const WINDOW: usize = 256;
/// Timeout until all nodes are ready.
const READY_MAX_MS: u64 = 60_000;
/// Timeout without any answered packet.
const STALL_MAX_MS: u64 = 30_000;
/// Timeout for the replacement of a killed node, after the last packet.
const REPLACED_MAX_MS: u64 = 20_000;
/// Timeout for the last slots to arrive.
const MOVED_MAX_MS: u64 = 60_000;
/// Timeout for the nodes' counters.
const COLLECT_MAX_MS: u64 = 10_000;
/// Longest wait for an event while no packets move.
const NEWS_WAIT: Duration = Duration::from_millis(100);

/// Result of a run through the cluster.
pub(crate) struct ClusterRun {
    /// The outcome of every packet.
    pub(crate) outcomes: Outcomes,
    /// Measured latencies and times.
    pub(crate) meter: Meter,
    /// All nodes.
    pub(crate) nodes: Vec<NodeReport>,
    /// All kills.
    pub(crate) kills: Vec<KillReport>,
    /// Packets sent again.
    pub(crate) retransmitted: u64,
    /// Unexpected answers.
    pub(crate) unexpected: u64,
    /// Slots that moved while packets flowed.
    pub(crate) slots_moved: u64,
    /// The node that has answered each packet, as an index into `nodes`.
    pub(crate) answerers: Vec<Option<NodeIndex>>,
    /// The alerts of all nodes.
    pub(crate) alerts: Vec<NodeAlert>,
    pub(crate) usage: Usage,
}

/// What the nodes of a run without a kill have used together.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Processor time from the first packet to the last answer.
    pub(crate) processor_time: Duration,
    /// Memory before the first packet.
    pub(crate) private_bytes: u64,
}

/// When packets go in, and which node is killed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Staging {
    /// So many packets at the end wait until the killed node is dead.
    pub(crate) after_kill: usize,
    /// The node that has answered this packet is killed, instead of the busiest one.
    pub(crate) witness: Option<u32>,
    /// See [`Replay::send_ahead`].
    pub(crate) ahead: usize,
    /// See [`Replay::persist`].
    pub(crate) is_persistent: bool,
}

impl Staging {
    /// Keeps half of the packets behind the kill for the survivors. A short script would otherwise
    /// end before the signal arrives.
    pub(crate) fn with_packets_after_kill(packets: usize, kill_percent: Option<u8>) -> Self {
        let before = (packets * usize::from(kill_percent.unwrap_or(100))).div_ceil(100);
        Self { after_kill: (packets - before).div_ceil(2), ..Self::default() }
    }
}

/// Progress of the run.
#[derive(Debug, Default)]
struct Progress {
    ready: usize,
    settled: Option<Result<(), String>>,
    collected: bool,
    kill_ordered: bool,
    /// Slots that moved while packets flowed, the planned moves, and the remaining ones.
    slots_moved: u64,
    moves: u32,
    moves_left: u32,
    began: Option<Time>,
    owned: Vec<(String, usize)>,
    /// Packets that wait for the death of a node.
    awaiting_death: usize,
    pids: Vec<u32>,
    usage: Usage,
}

/// Returns how to wait for the cluster. Without its connections, the first reads would use TCP.
pub(crate) fn settling(plan: &DemoPlan) -> Settling {
    let others = if plan.transport == RemoteTransport::Rdma { plan.nodes - 1 } else { 0 };
    Settling {
        timeout: SETTLE_TIMEOUT * plan.slower.into(),
        rdma_connections: u64::from(others) * u64::from(plan.pipes),
    }
}

/// A run in progress.
pub(crate) struct Run<'a> {
    driver: Driver<'a, Ports>,
    node_table: NodeTable,
    control: Control,
    console: &'a mut Console,
    progress: Progress,
    packets: usize,
    staging: Staging,
}

impl<'a> Run<'a> {
    /// Creates a run whose nodes are starting.
    pub(crate) fn new(
        script: &'a Script,
        steerer: Steerer,
        control: Control,
        console: &'a mut Console,
        plan: &DemoPlan,
    ) -> Self {
        let window = WINDOW.div_ceil(usize::from(plan.slower).pow(2));
        let replay = Replay::new(script, steerer, window);
        Self {
            driver: Driver::new(replay, Ports::new(plan.pipes.into())),
            node_table: NodeTable::default(),
            control,
            console,
            progress: Progress::default(),
            packets: script.len(),
            staging: Staging::default(),
        }
    }

    /// Changes when packets go in, and which node is killed.
    pub(crate) fn staged(mut self, staging: Staging) -> Self {
        self.driver.replay.send_ahead(staging.ahead);
        self.driver.replay.persist(staging.is_persistent);
        Self { staging, ..self }
    }

    /// Waits for the nodes, and sends all packets. Meanwhile it moves slots and kills a node, as
    /// planned.
    pub(crate) fn go(mut self, plan: &DemoPlan) -> Result<ClusterRun, DemoError> {
        let nodes = usize::from(plan.nodes);
        let ready_max_ms = READY_MAX_MS * u64::from(plan.slower);
        self.wait_until(ready_max_ms, "not all nodes are ready", |run| {
            run.progress.ready >= nodes
        })?;
        self.control.order(Order::Settle(settling(plan)));
        self.wait_until(ready_max_ms, "the cluster is not ready for traffic", |run| {
            run.progress.settled.is_some()
        })?;
        if let Some(Err(missing_condition)) = self.progress.settled.take() {
            return Err(DemoError::Unsettled(missing_condition));
        }
        self.console
            .log_event(&format!("every shard has an owner; {} packets go in", self.packets));
        self.console.begin_bar(self.packets as u64);
        self.progress.awaiting_death = plan.kill_percent.map_or(0, |_| self.staging.after_kill);
        self.hold_back();
        if let Some(slots) = plan.moves {
            self.progress.moves = slots;
            self.handle_moves_left(slots);
            self.control.order(Order::Move(slots));
        }
        let moved = self.measured(|run| run.move_packets(plan.kill_percent));
        self.console.end_bar();
        moved?;
        self.console.log_event("every packet has left or was dropped");
        let slots_moved = self.progress.slots_moved;
        self.wait_until(MOVED_MAX_MS, "not all slots have arrived in their new shard", |run| {
            run.progress.moves_left == 0
        })?;
        if self.progress.kill_ordered {
            // A missing replacement is a fault of the cluster, but not of any packet.
            let whole =
                self.wait_until(REPLACED_MAX_MS, "", |run| run.node_table.are_all_replaced());
            if let Err(DemoError::Late { .. }) = whole {
                self.console.log_event("the killed node was not replaced in time");
            } else {
                whole?;
            }
        }
        self.control.order(Order::Collect);
        self.wait_until(COLLECT_MAX_MS, "the nodes did not send their counters", |run| {
            run.progress.collected
        })?;
        Ok(self.finish(slots_moved))
    }

    /// Does the work, and notes what the nodes have used for it.
    fn measured<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let pids = self.progress.pids.clone();
        let time = || pids.iter().copied().map(processor_time).sum::<Duration>();
        let private_bytes = pids.iter().copied().map(private_bytes).sum();
        let before = time();
        let result = work(self);
        self.progress.usage =
            Usage { processor_time: time().saturating_sub(before), private_bytes };
        result
    }

    fn finish(self, slots_moved: u64) -> ClusterRun {
        let Driver { replay, meter, .. } = self.driver;
        let nodes = self.node_table.node_reports(|node| replay.answered(node));
        ClusterRun {
            nodes,
            kills: self.node_table.kill_reports(),
            retransmitted: replay.retransmitted(),
            unexpected: replay.unexpected(),
            slots_moved,
            answerers: (0..self.packets as u32).map(|tag| replay.answerer(tag)).collect(),
            alerts: Vec::new(),
            usage: self.progress.usage,
            outcomes: replay.into_outcomes(),
            meter,
        }
    }

    /// Handles events until a condition is true.
    fn wait_until(
        &mut self,
        at_most_ms: u64,
        what: &'static str,
        is_so: impl Fn(&Self) -> bool,
    ) -> Result<(), DemoError> {
        let give_up = boot_now().plus_ms(at_most_ms);
        while !is_so(self) {
            if boot_now() > give_up {
                return Err(DemoError::Late { what, seconds: at_most_ms / 1_000 });
            }
            if let Some(notification) = self.control.notification_within(NEWS_WAIT) {
                self.on_notification(notification)?;
            }
        }
        Ok(())
    }

    fn move_packets(&mut self, kill_percent: Option<u8>) -> Result<(), DemoError> {
        let mut last_done = (self.driver.replay.done(), boot_now());
        self.progress.began = Some(last_done.1);
        while !self.driver.replay.is_done() {
            self.driver.ports.listen();
            let moved = self.driver.step(&boot_now);
            while let Some(notification) = self.control.next_notification() {
                self.on_notification(notification)?;
            }
            let done = self.driver.replay.done();
            if let Some(percent) = kill_percent
                && !self.progress.kill_ordered
                && self.is_kill_due(percent)
            {
                self.kill();
            }
            if done != last_done.0 {
                last_done = (done, boot_now());
                self.console.set_progress(done as u64);
            } else if boot_now() > last_done.1.plus_ms(STALL_MAX_MS) {
                return Err(DemoError::Stalled { done, packets: self.packets });
            }
            if !moved {
                let replay = &self.driver.replay;
                self.driver.ports.sleep(replay.living(), |node| replay.inside(node));
            }
        }
        Ok(())
    }

    /// Spreads the packets over the moves, so that packets flow during every move.
    fn handle_moves_left(&mut self, left: u32) {
        self.progress.moves_left = left;
        self.hold_back();
    }

    fn hold_back(&mut self) {
        let Progress { moves, moves_left, awaiting_death, .. } = self.progress;
        let [left, all] = [moves_left, moves + SLOTS_AT_ONCE].map(|slots| slots as usize);
        self.driver.replay.hold_back(awaiting_death.max(self.packets * left / all));
    }

    fn is_kill_due(&self, percent: u8) -> bool {
        let replay = &self.driver.replay;
        let share = (self.packets * usize::from(percent)).div_ceil(100);
        replay.done() >= share.min(self.packets - self.progress.awaiting_death)
            && self.staging.witness.is_none_or(|tag| replay.answerer(tag).is_some())
    }

    fn kill(&mut self) {
        self.progress.kill_ordered = true;
        let replay = &self.driver.replay;
        let witness = self.staging.witness.and_then(|tag| replay.answerer(tag));
        let busiest = || self.node_table.busiest(|node| replay.answered(node));
        let Some(victim) = witness.or_else(busiest) else { return };
        let why = witness.map_or("the busiest node", |_| "which saw half of a signature");
        let done = replay.done() as u64;
        let began = self.progress.began.unwrap_or_default();
        let at_ms = crate::demo::sending::measure::round3(boot_now().since_ns(began) as f64 / 1e6);
        self.node_table.handle_kill(victim, done, at_ms);
        self.control.order(Order::Kill(self.node_table.id(victim)));
        let name = self.node_table.name(victim);
        self.console.log_event(&format!("{done} packets are done: killing {name}, {why}"));
    }

    fn on_notification(&mut self, notification: Notification) -> Result<(), DemoError> {
        match notification {
            Notification::Event(event) => self.on_event(event)?,
            Notification::Map(map) => self.on_map(&map),
            Notification::Counters(node, counters) => {
                self.node_table.handle_counters(node, &counters)
            }
            Notification::Settled(settled) => self.progress.settled = Some(settled),
            Notification::Moved { slots, to, left } => {
                self.progress.slots_moved += slots;
                self.handle_moves_left(left);
                self.console.log_event(&format!("{slots} slots moved to {to}"));
            }
            Notification::Killed => self.driver.meter.handle_kill(boot_now()),
            Notification::Collected => self.progress.collected = true,
            Notification::Interrupted => return Err(DemoError::Interrupted),
            Notification::Failed(why) => return Err(DemoError::Orchestrator(why)),
        }
        Ok(())
    }

    fn on_event(&mut self, event: Event) -> Result<(), DemoError> {
        self.console.log_event(&event.to_string());
        match event {
            Event::Launched { pid, .. } => self.progress.pids.push(pid),
            Event::Ready { name, node, .. } => self.on_ready(&name, &node)?,
            Event::Died { name, node: Some(id), .. } => {
                let Some(node) = self.node_table.handle_died(id) else { return Ok(()) };
                let inside = self.driver.handle_node_death(node, boot_now());
                self.node_table.record_lost_packets(node, inside);
                self.progress.awaiting_death = 0;
                self.hold_back();
                self.console.log_event(&format!(
                    "{inside} packets were inside {name} and are sent again to other nodes"
                ));
            }
            Event::Replaced { old, new, .. } => self.node_table.handle_replaced(old, new),
            Event::GivenUp { name } => return Err(DemoError::NodeGivenUp(name)),
            _ => {}
        }
        Ok(())
    }

    fn on_ready(&mut self, name: &str, node: &ReadyNode) -> Result<(), DemoError> {
        self.driver.ports.open(Path::new(&node.port))?;
        let index = self.node_table.handle_ready(name, node.node);
        self.driver.replay.handle_node_up(index);
        self.progress.ready += 1;
        Ok(())
    }

    fn on_map(&mut self, map: &Map) {
        let owners = self.node_table.handle_map(map);
        let owned = self.node_table.owned();
        if owned != self.progress.owned {
            let words: Vec<String> =
                owned.iter().map(|(name, slots)| format!("{name} {slots}")).collect();
            self.console.log_event(&format!(
                "map version {}: slots owned: {}",
                map.epoch.0,
                words.join(", ")
            ));
            self.progress.owned = owned;
        }
        self.driver.replay.handle_owners(owners);
    }
}
