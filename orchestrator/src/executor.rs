//! Starts and stops processes until they match a plan, and records what was seen of them.
//!
//! Executing a plan twice does nothing the second time. After any failure the next turn continues
//! from the present state. The executor takes no decisions: the planner decides which processes
//! should run.

use crate::event::Event;
use crate::inventory::{Exit, Inventory, NodeSeen, ProcessState, ReadyNode, Stranger};
use crate::launcher::{LaunchError, LaunchSpec, Launched, Launcher, ProcessEvent, ProcessNumber};
use crate::plan::{Plan, PlannedNode, Start, Wanted};
use nearstate_placement::{Member, MemberState};
use nearstate_store::host::own_files::{self, PRIVATE};
use nearstate_store::{NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of the end of a log that are shown if a node does not start.
const LOG_TAIL_BYTES: u64 = 2048;

/// Name of a process's configuration file.
const CONFIG: &str = "node.toml";

/// One process of a node, as the code that writes its configuration sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLife {
    /// Name of the node.
    pub name: String,
    /// Number of the process among those of its name, from 1.
    pub generation: u64,
    /// How the node enters the cluster.
    pub start: Start,
    /// New directory for all files of this process.
    pub directory: PathBuf,
}

/// Writes the configuration of a process.
pub type MakeConfig = Arc<dyn Fn(&NodeLife) -> String + Send + Sync>;

/// How nodes are started.
#[derive(Clone)]
pub struct NodeTemplate {
    /// Path of the program.
    pub program: PathBuf,
    /// Arguments of the program. The path of the configuration file is added at the end.
    pub arguments: Vec<String>,
    /// Parent of the processes' directories, which are called `NAME.GENERATION`.
    pub directory: PathBuf,
    /// Returns the text of the configuration file.
    pub config: MakeConfig,
}

impl NodeTemplate {
    /// Runs `PROGRAM node --config FILE`.
    #[must_use]
    pub fn of_program(program: PathBuf, directory: PathBuf, config: MakeConfig) -> Self {
        let arguments = vec!["node".to_owned(), "--config".to_owned()];
        Self { program, arguments, directory, config }
    }
}

/// The newest process of a name.
struct ManagedProcess {
    generation: u64,
    /// The launched process. `None` if the launch failed.
    launched: Option<Launched>,
    state: ProcessState,
    member: Option<MemberState>,
    failed_starts: u32,
    /// When the process was asked to end.
    stopping: Option<Time>,
    /// Id of the last node of this name that died, until its replacement is ready.
    died: Option<NodeId>,
    log: PathBuf,
}

impl ManagedProcess {
    const fn is_running(&self) -> bool {
        !matches!(self.state, ProcessState::Exited { .. })
    }
}

/// Starts and stops processes as a plan demands.
pub struct Executor<L> {
    launcher: L,
    template: NodeTemplate,
    stop_timeout_ms: u64,
    managed: BTreeMap<String, ManagedProcess>,
    /// Ids of all nodes that this executor has started.
    ours: BTreeSet<NodeId>,
    strangers: Vec<Stranger>,
    cluster_exists: bool,
}

impl<L: Launcher> Executor<L> {
    /// Creates an executor that has started nothing yet.
    #[must_use]
    pub const fn new(launcher: L, template: NodeTemplate, stop_timeout_ms: u64) -> Self {
        Self {
            launcher,
            template,
            stop_timeout_ms,
            managed: BTreeMap::new(),
            ours: BTreeSet::new(),
            strangers: Vec::new(),
            cluster_exists: false,
        }
    }

    /// Returns what was seen of all nodes.
    #[must_use]
    pub fn inventory(&self, now: Time) -> Inventory {
        let seen = |(name, managed): (&String, &ManagedProcess)| NodeSeen {
            name: name.clone(),
            generation: managed.generation,
            process: managed.state.clone(),
            member: managed.member,
            failed_starts: managed.failed_starts,
        };
        let nodes = self.managed.iter().map(seen).collect();
        let strangers = self.strangers.clone();
        Inventory { at: now, nodes, strangers, cluster_exists: self.cluster_exists }
    }

    /// Takes one step towards the plan for each name.
    pub fn execute(&mut self, plan: &Plan, now: Time) -> Vec<Event> {
        let mut events = Vec::new();
        for node in &plan.nodes {
            match &node.wanted {
                Wanted::Run(start) => events.extend(self.run_node(node, start, now)),
                Wanted::Stop => self.stop_node(&node.name, node.generation, now),
            }
        }
        events
    }

    fn run_node(&mut self, node: &PlannedNode, start: &Start, now: Time) -> Option<Event> {
        let before = self.managed.get(&node.name);
        if before.is_some_and(|managed| managed.generation >= node.generation) {
            return None;
        }
        assert!(!before.is_some_and(ManagedProcess::is_running), "two processes of one name");
        before.and_then(|managed| managed.log.parent()).into_iter().for_each(remove_files);
        let died = before.and_then(|managed| managed.died);
        let failed_starts = before.map_or(0, |managed| managed.failed_starts);
        let name = node.name.clone();
        let generation = node.generation;
        let directory = self.template.directory.join(format!("{name}.{generation}"));
        let log = directory.join("log");
        let life = NodeLife { name: name.clone(), generation, start: start.clone(), directory };
        let launched = self.launch(&life, &log);
        let exited = ProcessState::Exited { exit: Exit::NotLaunched, at: now, was_ready: false };
        let running = ProcessState::Starting { since: now };
        let managed = ManagedProcess {
            generation,
            state: if launched.is_ok() { running } else { exited },
            failed_starts: failed_starts + u32::from(launched.is_err()),
            launched: launched.as_ref().ok().copied(),
            member: None,
            stopping: None,
            died,
            log,
        };
        self.managed.insert(name.clone(), managed);
        Some(match launched {
            Ok(Launched { pid, .. }) => Event::Launched { name, generation, pid },
            Err(error) => {
                let log_tail = error.to_string();
                Event::StartFailed { name, exit: Exit::NotLaunched, log_tail }
            }
        })
    }

    fn launch(&mut self, life: &NodeLife, log: &Path) -> Result<Launched, LaunchError> {
        let file = |path: &Path| {
            let path = path.to_owned();
            move |source| LaunchError::File { path, source }
        };
        own_files::make_directory(&life.directory).map_err(file(&life.directory))?;
        let config = life.directory.join(CONFIG);
        let text = (self.template.config)(life);
        own_files::write(&config, PRIVATE, text.as_bytes()).map_err(file(&config))?;
        let mut arguments = self.template.arguments.clone();
        arguments.push(config.to_string_lossy().into_owned());
        let program = self.template.program.clone();
        let name = life.name.clone();
        self.launcher.launch(&LaunchSpec { name, program, arguments, log: log.to_owned() })
    }

    /// Asks a process to end, and kills it after the time limit.
    fn stop_node(&mut self, name: &str, generation: u64, now: Time) {
        let Some(managed) = self.managed.get_mut(name) else { return };
        let Some(Launched { process, .. }) = managed.launched else { return };
        if managed.generation != generation || !managed.is_running() {
            return;
        }
        match managed.stopping {
            None => {
                managed.stopping = Some(now);
                self.launcher.stop(process);
            }
            Some(since) if now >= since.plus_ms(self.stop_timeout_ms) => {
                self.launcher.kill(process);
            }
            Some(_) => {}
        }
    }

    /// Asks all processes to end. To be called again until [`Executor::running`] is 0.
    pub fn stop_all(&mut self, now: Time) {
        let all: Vec<(String, u64)> =
            self.managed.iter().map(|(name, managed)| (name.clone(), managed.generation)).collect();
        for (name, generation) in all {
            self.stop_node(&name, generation, now);
        }
    }

    /// Number of running processes, as far as was seen.
    #[must_use]
    pub fn running(&self) -> usize {
        self.managed.values().filter(|managed| managed.is_running()).count()
    }

    /// Kills the process of a name (SIGKILL), as an accident would. Returns false if there is none.
    pub fn kill(&mut self, name: &str) -> bool {
        let managed = self.managed.get(name).filter(|managed| managed.is_running());
        let Some(Launched { process, .. }) = managed.and_then(|managed| managed.launched) else {
            return false;
        };
        self.launcher.kill(process);
        true
    }

    /// Records the members of the cluster and their states.
    pub fn on_members(&mut self, members: &[Member]) {
        self.cluster_exists |= !members.is_empty();
        let others = members.iter().filter(|m| m.state.is_live() && !self.ours.contains(&m.id));
        let stranger = |m: &Member| Stranger { name: m.name.clone(), listen: m.address };
        self.strangers = others.map(stranger).collect();
        for (name, managed) in &mut self.managed {
            match &managed.state {
                ProcessState::Ready(ready) => {
                    let said = members.iter().find(|member| member.id == ready.node);
                    managed.member = said.map(|member| member.state).or(managed.member);
                }
                // The start failed because another node had the name. That does not count as a
                // failure.
                ProcessState::Exited { .. } if self.strangers.iter().any(|s| s.name == *name) => {
                    managed.failed_starts = 0;
                }
                _ => {}
            }
        }
    }

    /// Waits for the next event of a process.
    pub async fn next_process_event(&mut self) -> ProcessEvent {
        self.launcher.next_event().await
    }

    /// Records an event of a process.
    pub fn on_process_event(&mut self, event: ProcessEvent, now: Time) -> Vec<Event> {
        match event {
            ProcessEvent::Ready(process, ready) => self.on_ready(process, ready),
            ProcessEvent::Exited(process, exit) => self.on_exit(process, exit, now),
        }
    }

    fn find_process(&mut self, process: ProcessNumber) -> Option<(&String, &mut ManagedProcess)> {
        let is_it =
            |managed: &ManagedProcess| managed.launched.is_some_and(|it| it.process == process);
        self.managed.iter_mut().find(|(_, managed)| is_it(managed))
    }

    fn on_ready(&mut self, process: ProcessNumber, ready: ReadyNode) -> Vec<Event> {
        let Some((name, managed)) = self.find_process(process) else { return Vec::new() };
        if !matches!(managed.state, ProcessState::Starting { .. }) {
            // This is a second ready line, or one that was read after the end of the process.
            return Vec::new();
        }
        let name = name.clone();
        let new = ready.node;
        managed.state = ProcessState::Ready(ready.clone());
        managed.failed_starts = 0;
        let generation = managed.generation;
        let died = managed.died.take();
        self.cluster_exists = true;
        self.ours.insert(new);
        self.strangers.retain(|stranger| stranger.listen != ready.listen);
        let replaced = died.map(|old| Event::Replaced { name: name.clone(), old, new });
        let ready = Event::Ready { name, generation, node: ready };
        [Some(ready), replaced].into_iter().flatten().collect()
    }

    fn on_exit(&mut self, process: ProcessNumber, exit: Exit, now: Time) -> Vec<Event> {
        let Some((name, managed)) = self.find_process(process) else { return Vec::new() };
        let name = name.clone();
        let generation = managed.generation;
        let node = match &managed.state {
            ProcessState::Ready(ready) => Some(ready.node),
            _ => None,
        };
        let was_ready = node.is_some();
        managed.state = ProcessState::Exited { exit, at: now, was_ready };
        managed.died = node.or(managed.died);
        if !was_ready {
            managed.failed_starts += 1;
            return vec![Event::StartFailed { name, exit, log_tail: log_tail(&managed.log) }];
        }
        if managed.stopping.is_some() {
            return vec![Event::Stopped { name, exit }];
        }
        vec![Event::Died { name, generation, exit, node }]
    }
}

/// Removes the files of an ended process, except its log and its configuration. The tables of a
/// killed node are files in memory, which nothing else frees.
fn remove_files(directory: &Path) {
    let Ok(files) = std::fs::read_dir(directory) else { return };
    for file in files.flatten().filter(|file| file.file_name() != "log") {
        if file.file_name() != CONFIG {
            // A file that cannot be removed only takes space.
            let _ = std::fs::remove_file(file.path());
        }
    }
}

/// Returns the end of a log as text. Empty if the log cannot be read.
pub(crate) fn log_tail(path: &Path) -> String {
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    read().map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}
