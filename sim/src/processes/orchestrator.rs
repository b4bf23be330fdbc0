//! An orchestrator in a simulation: production code on its own runtime. Its processes run on
//! simulated hosts.
//!
//! It gets the same information as a real orchestrator: its own processes that are ready or have
//! ended, and the map. A node's name says on which host it runs. A second process there finds the
//! address in use and ends at once, even if another orchestrator started the first.

use crate::dice::Dice;
use crate::log;
use crate::processes::shared_settings::Common;
use crate::world::host::{ClockRate, Disk, Hardware, Host};
use crate::world::network::HostId;
use futures::FutureExt as _;
use nearstate_orchestrator::executor::{NodeLife, NodeTemplate};
use nearstate_orchestrator::inventory::{Exit, ReadyNode};
use nearstate_orchestrator::launcher::{
    BoxFuture, LaunchError, LaunchSpec, Launched, Launcher, ProcessEvent, ProcessNumber,
};
use nearstate_orchestrator::{Orchestrator, OrchestratorHandle, Policy};
use nearstate_placement::Map;
use nearstate_store::{NodeId, Time};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::mpsc;

/// Allowed number of failed starts in a row. It is high because the simulation often kills
/// processes before they are ready.
const FAILED_STARTS_MAX: u32 = 10_000;

/// Requests of an orchestrator to a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostRequest {
    /// Start a process on a host; `true`: it forms the cluster.
    Launch(ProcessNumber, HostId, bool),
    /// Shut the process down gracefully.
    Stop(ProcessNumber),
    Kill(ProcessNumber),
}

#[derive(Default)]
struct PendingRequests {
    requests: Vec<HostRequest>,
    /// Settings of the node for the next launch.
    life: Option<NodeLife>,
}

type SharedRequests = Arc<Mutex<PendingRequests>>;

fn lock(pending: &SharedRequests) -> MutexGuard<'_, PendingRequests> {
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records the requests instead of starting real processes.
struct RecordingLauncher {
    pending: SharedRequests,
    last: u64,
    events: mpsc::UnboundedReceiver<ProcessEvent>,
}

impl Launcher for RecordingLauncher {
    fn launch(&mut self, _: &LaunchSpec) -> Result<Launched, LaunchError> {
        self.last += 1;
        let process = ProcessNumber(self.last);
        let mut pending = lock(&self.pending);
        let life = pending.life.take().expect("its configuration was just written");
        let forms = life.start == nearstate_orchestrator::plan::Start::Form;
        pending.requests.push(HostRequest::Launch(process, place_of(&life.name), forms));
        Ok(Launched { process, pid: self.last as u32 })
    }

    fn stop(&mut self, process: ProcessNumber) {
        lock(&self.pending).requests.push(HostRequest::Stop(process));
    }

    fn kill(&mut self, process: ProcessNumber) {
        lock(&self.pending).requests.push(HostRequest::Kill(process));
    }

    fn next_event(&mut self) -> BoxFuture<'_, ProcessEvent> {
        Box::pin(async {
            match self.events.recv().await {
                Some(event) => event,
                None => core::future::pending().await,
            }
        })
    }
}

fn place_of(name: &str) -> HostId {
    HostId(name[1..].parse().expect("names are a letter and a number"))
}

/// A simulated orchestrator; see the module documentation.
pub(crate) struct SimulatedOrchestrator {
    number: usize,
    host: Host,
    handle: OrchestratorHandle,
    pending: SharedRequests,
    events: mpsc::UnboundedSender<ProcessEvent>,
    /// Its processes: host, number of the simulated process, and whether it was reported as ready.
    pub(crate) processes: BTreeMap<ProcessNumber, (HostId, u64, bool)>,
    /// The number of nodes that it was told to run.
    pub(crate) wanted_nodes: u16,
    /// Time until which it is paused.
    pub(crate) paused: Time,
    /// Whether it has ended by itself, which is an error.
    pub(crate) is_over: bool,
}

impl SimulatedOrchestrator {
    /// Starts an orchestrator. It uses the cluster in the map, or forms one if the map has none.
    pub(crate) fn begin(
        number: usize,
        wanted_nodes: u16,
        map: &Map,
        common: &Common,
        mut dice: Dice,
    ) -> Self {
        let rate = ClockRate { origin: Time(1), drift_ppm: 0 };
        let disk = Disk::new(dice.word());
        let hardware = Hardware { rate, disk, key: None, is_old: false };
        let id = HostId(u8::MAX - number as u8);
        let network = common.network.clone();
        let host = Host::begin(id, &hardware, dice.word(), network);
        let pending = SharedRequests::default();
        let (events, events_out) = mpsc::unbounded_channel();
        let launcher = RecordingLauncher { pending: pending.clone(), last: 0, events: events_out };
        let noted = pending.clone();
        let template = NodeTemplate::of_program(
            "node".into(),
            common.regions.join(format!("orchestrator-{number}")),
            Arc::new(move |life: &NodeLife| {
                lock(&noted).life = Some(life.clone());
                String::new()
            }),
        );
        let policy = Policy::of_nodes(wanted_nodes).expect("a few");
        let policy = Policy { failed_starts_max: FAILED_STARTS_MAX, ..policy };
        let start = || Orchestrator::start_beside(policy, template, launcher, &map.members);
        let handle = host.inside(start).expect("the policy was checked");
        let processes = BTreeMap::new();
        let paused = Time(0);
        Self {
            number,
            host,
            handle,
            pending,
            events,
            processes,
            wanted_nodes,
            paused,
            is_over: false,
        }
    }

    /// Tells the orchestrator the wanted number of nodes.
    pub(crate) fn want(&mut self, nodes: u16) {
        self.wanted_nodes = nodes;
        let told = self.host.inside(|| self.handle.set_nodes(nodes).now_or_never());
        let answer = match told {
            Some(Err(error)) => format!(": {error}"),
            _ => String::new(),
        };
        log::note_for(
            NodeId(0),
            format!("orchestrator {} is told to run {nodes} nodes{answer}", self.number),
        );
    }

    /// Reports that a process is ready.
    pub(crate) fn ready(&mut self, process: ProcessNumber, node: NodeId) {
        let Some((host, _, is_known)) = self.processes.get_mut(&process) else { return };
        *is_known = true;
        let ready = ReadyNode { node, listen: host.address(0), port: String::new() };
        // The orchestrator may have ended; then the event is dropped.
        let _ = self.events.send(ProcessEvent::Ready(process, ready));
    }

    /// Reports that a process has ended.
    pub(crate) fn ended(&mut self, process: ProcessNumber) {
        self.processes.remove(&process);
        let _ = self.events.send(ProcessEvent::Exited(process, Exit::Code(1)));
    }

    /// Runs the orchestrator until it is idle. Returns its requests.
    pub(crate) fn turn(&mut self, now: Time, map: &Map) -> Vec<HostRequest> {
        if now < self.paused {
            return Vec::new();
        }
        let members = map.members.clone();
        // If the orchestrator is busy, the next turn repeats the members.
        drop(self.host.inside(|| self.handle.on_members(members).now_or_never()));
        self.host.run(now);
        while let Some(event) = self.host.inside(|| self.handle.next_event().now_or_never()) {
            let Some(event) = event else {
                self.is_over = true;
                break;
            };
            log::note_for(NodeId(0), format!("orchestrator {}: {event}", self.number));
        }
        core::mem::take(&mut lock(&self.pending).requests)
    }

    /// Ends the orchestrator, but not its processes.
    pub(crate) fn end(self) {
        let Self { number, host, handle, .. } = self;
        log::note_for(NodeId(0), format!("orchestrator {number} ends"));
        host.end(|| drop(handle));
    }
}
