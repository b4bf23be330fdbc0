//! The packet half of a simulated node with a router: the drivers of a real node, each with a port
//! in memory, and the tasks that give them settings and tenants.

use crate::dice::Dice;
use crate::log;
use crate::processes::packet_half::{PARKED_MAX, SHORTCUTS, ring_for_card};
use crate::processes::startup::ProcessState;
use crate::traffic::alerts::AlertLog;
use crate::traffic::packet_settings::{Documents, PacketSettings};
use crate::traffic::test_flows::{SCRIPTED, SentPacket, name};
use crate::traffic::wires::{Tenant, WireOutcome};
use crate::words;
use crate::world::faults::HoldUps;
use futures::future::BoxFuture;
use nearstate_nf_node::kernel_path::StandIn;
use nearstate_nf_node::pipe::driver::SteppedDriver;
use nearstate_nf_node::service::simulated_pipes::{SimulatedPipe, SimulatedPipes};
use nearstate_nf_node::service::store_half::StoreHalf;
use nearstate_nf_node::state::cluster::ClusterAccess;
use nearstate_nf_node::{Burst, DropReason, Event, Frame, FramePool, PipeSettings, Port};
use nearstate_store::{Doorbell, Time};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Longest time for which a task of a held-up process runs, and then stands still.
const TASK_TURN_MS: u64 = 400;

/// A packet that has left or was dropped.
pub(crate) struct RoutedEnd {
    pub(crate) at: Time,
    pub(crate) tag: u64,
    /// The versions of the settings in the pipe, for each tenant that the pipe serves.
    pub(crate) versions: [Option<u64>; 2],
    pub(crate) outcome: WireOutcome,
}

#[derive(Default)]
struct Queues {
    waiting: VecDeque<SentPacket>,
    ended: Vec<RoutedEnd>,
    /// The packet that the next frame may answer.
    rejected: Option<u64>,
}

/// A port that the simulation fills and empties. Clones share the queues.
#[derive(Clone, Default)]
struct QueuePort(Arc<Mutex<Queues>>);

impl QueuePort {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end(&self, tag: u64, what: &str, outcome: WireOutcome) {
        if SCRIPTED.contains(&tag) {
            log::note(format!("{} {what}", name(tag)));
            self.queues().ended.push(RoutedEnd {
                at: log::now(),
                tag,
                versions: [None; 2],
                outcome,
            });
        }
    }
}

impl Port for QueuePort {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
        let waiting = &mut self.queues().waiting;
        for sent in waiting.drain(..burst.remaining_capacity().min(pool.free()).min(waiting.len()))
        {
            let mut frame = pool.take().expect("the pool has so many frames");
            frame.copy_from(&sent.frame).expect("packets of scripts are short");
            frame.side = sent.side;
            frame.tag = sent.tag;
            burst.push(frame);
        }
        burst.len()
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        // The router announces itself to groups, and knows all its neighbours.
        if frame.as_slice()[0] & 1 == 0 {
            let is_answer = self.queues().rejected.take() == Some(frame.tag) || frame.is_own;
            let what = if is_answer { "is answered to" } else { "leaves to" };
            let side = frame.side;
            let outcome = WireOutcome::Sent { side, frame: frame.as_slice().to_vec(), is_answer };
            self.end(frame.tag, &format!("{what} {}", words::side(side)), outcome);
        }
        pool.give(frame);
        Ok(())
    }

    fn flush(&mut self) {
        self.queues().rejected = None;
    }

    fn report_drop(&mut self, tag: u64, reason: DropReason) {
        self.report_refusal(tag, reason, None, false);
    }

    fn report_refusal(
        &mut self,
        tag: u64,
        class: DropReason,
        name: Option<&'static str>,
        tells_sender: bool,
    ) {
        let name = name.unwrap_or(class.name());
        self.queues().rejected = tells_sender.then_some(tag);
        self.end(
            tag,
            &format!("dropped: {name}"),
            WireOutcome::Dropped { class, name, tells_sender },
        );
    }

    fn bell(&self) -> Option<Arc<Doorbell>> {
        None
    }

    fn can_wait(&self) -> bool {
        true
    }
}

/// The connection of a pipe to the store.
pub(super) struct PipeParts {
    pub(super) access: ClusterAccess,
    pub(super) client: u64,
    pub(super) bell: Arc<Doorbell>,
}

struct RoutedPipe {
    driver: SteppedDriver,
    port: QueuePort,
    client: u64,
    /// The commits that the simulation has taken.
    commits: u64,
    bell: Arc<Doorbell>,
    /// Count of the doorbell at the last round, unless that round had work.
    seen: Option<u32>,
    /// Whether a task will ring the bell, to look at the network card.
    will_ring: Arc<AtomicBool>,
}

impl RoutedPipe {
    /// Runs a round if a thread would. Returns whether it did so for a packet or a ring.
    fn turn(&mut self, now: Time, dice: &mut Dice, ended: &mut Vec<RoutedEnd>) -> bool {
        let count = self.bell.count();
        let has_rung = self.seen != Some(count);
        if !has_rung && now < self.driver.wakes_at() && self.port.queues().waiting.is_empty() {
            return false;
        }
        // A round takes the cluster's own settings before its packets, and tenants after them.
        let of_other = self.driver.version_of(Tenant::Other.id());
        let has_worked = self.driver.round();
        let versions = [self.driver.version_of(Tenant::Default.id()), of_other];
        self.seen = (!has_worked).then_some(count);
        ended.extend(self.port.queues().ended.drain(..).map(|end| RoutedEnd { versions, ..end }));
        if self.driver.must_poll() {
            ring_for_card(&self.bell, &self.will_ring, dice);
        }
        has_worked || has_rung
    }
}

/// The packet half; see the module documentation.
pub(crate) struct RoutedHalf {
    pipes: Vec<RoutedPipe>,
    half: Arc<StoreHalf>,
    ended: Vec<RoutedEnd>,
    /// The files of [`Tenant::Other`] that the node has known.
    pub(crate) tenant_files: Documents,
    alerts: AlertLog,
    is_held_up: Arc<AtomicBool>,
    dice: Dice,
}

impl RoutedHalf {
    /// Starts the pipes and the tasks of a node that is a member.
    pub(super) fn start(
        state: &ProcessState,
        settings: &PacketSettings,
        parts: Vec<PipeParts>,
        kernel: Option<&StandIn>,
        seed: u64,
    ) -> Self {
        let (Some(half), Some(config), Some(identity)) =
            (state.half.get(), state.config.get(), state.identity.get())
        else {
            unreachable!("packets arrive after the store has started");
        };
        let mut dice = Dice::new(seed);
        let ends: Vec<_> =
            parts.iter().map(|it| (QueuePort::default(), it.client, it.bell.clone())).collect();
        let pipes = parts.into_iter().zip(&ends).map(|(parts, (port, ..))| {
            let PipeParts { access, client, bell } = parts;
            let seed = dice.word();
            let settings =
                PipeSettings { client, parked_max: PARKED_MAX, seed, shortcuts: SHORTCUTS };
            SimulatedPipe { access, settings, port: Box::new(port.clone()), bell }
        });
        let started =
            half.simulate_pipes(config, identity, settings.first.clone(), pipes.collect(), kernel);
        let SimulatedPipes { drivers, tasks } =
            started.unwrap_or_else(|error| panic!("a node cannot use accepted settings: {error}"));
        let is_held_up = Arc::<AtomicBool>::default();
        for task in tasks {
            drop(tokio::spawn(run_with_pauses(task, is_held_up.clone(), Dice::new(dice.word()))));
        }
        let pipes =
            drivers.into_iter().zip(ends).map(|(driver, (port, client, bell))| RoutedPipe {
                driver,
                port,
                client,
                commits: 0,
                bell,
                seen: None,
                will_ring: Arc::default(),
            });
        Self {
            pipes: pipes.collect(),
            half: half.clone(),
            ended: Vec::new(),
            tenant_files: Documents::new(),
            alerts: settings.alerts.clone(),
            is_held_up,
            dice,
        }
    }

    /// Lets the tasks stand still at times, if the process is held up.
    pub(super) fn hold_up(&self, hold_ups: HoldUps) {
        self.is_held_up.store(hold_ups.one_of > 0, Ordering::Relaxed);
    }

    pub(super) fn put(&self, choice: usize, sent: SentPacket) {
        self.pipes[choice % self.pipes.len()].port.queues().waiting.push_back(sent);
    }

    /// Runs the pipes at this time of the host. Returns whether there was any work.
    pub(super) fn turn(&mut self, now: Time) -> bool {
        if let Some(tenant) = self.half.roster().tenants.get(Tenant::Other.name()) {
            let version = &tenant.record.version;
            self.tenant_files
                .entry(version.number)
                .or_insert_with(|| version.document.as_str().into());
        }
        let mut any = false;
        for pipe in &mut self.pipes {
            any |= pipe.turn(now, &mut self.dice, &mut self.ended);
            self.alerts.collect(pipe.driver.counters());
        }
        any
    }

    /// Returns the version of a tenant's settings in each pipe.
    pub(crate) fn versions_of(&self, tenant: Tenant) -> impl Iterator<Item = Option<u64>> {
        self.pipes.iter().map(move |pipe| pipe.driver.version_of(tenant.id()))
    }

    /// Takes the results since the last call.
    pub(crate) fn take_ended(&mut self) -> Vec<RoutedEnd> {
        core::mem::take(&mut self.ended)
    }

    /// Returns the client number of each pipe, and its commits since the last call.
    pub(crate) fn take_commits(&mut self) -> impl Iterator<Item = (u64, u64)> {
        self.pipes.iter_mut().map(|pipe| {
            let all = pipe.driver.counters().snapshot().event(Event::Commits);
            (pipe.client, all - core::mem::replace(&mut pipe.commits, all))
        })
    }
}

/// Runs a task with pauses, so that old and new settings decide side by side in the cluster.
async fn run_with_pauses(
    mut task: BoxFuture<'static, ()>,
    is_held_up: Arc<AtomicBool>,
    mut dice: Dice,
) {
    let mut turn = move || Duration::from_millis(1 + dice.below(TASK_TURN_MS));
    while tokio::time::timeout(turn(), &mut task).await.is_err() {
        if is_held_up.load(Ordering::Relaxed) {
            tokio::time::sleep(turn()).await;
        }
    }
}
