//! Starts, ends and watches the durable nodes of a soak. Each process has a log of its own.

use super::disks::Disk;
use super::features::API_PORT;
use super::history::{Process, Recorder, Sample};
use super::settings::{self, Place, Variant};
use super::wall_clock::WallClock;
use crate::network::address_plan::control;
use crate::network::cluster::{KEY_FILE, fresh_directory};
use crate::network::error::LabError;
use crate::network::experiments::bgp::nodes::METRICS_PORT;
use crate::network::namespaces::{Lab, expect};
use crate::network::system_under_test::{Daemon, within};
use crate::usage::private_bytes;
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The time in which a node must get ready, as `nearstate ready` writes it.
const READY_WITHIN: &str = "90s";
/// The time in which the API of a ready node must listen.
const LISTENS_WITHIN: Duration = Duration::from_secs(10);
/// The time in which a node must end after SIGTERM.
const EXIT_WITHIN: Duration = Duration::from_secs(30);

struct Running {
    daemon: Daemon,
    /// Its place among the processes of the history.
    index: usize,
}

pub(super) struct Node<'a> {
    pub(super) number: u16,
    lab: &'a Lab,
    recorder: &'a Recorder,
    program: &'a Path,
    running: Option<Running>,
    pub(super) disk: Disk,
    pub(super) clock: WallClock,
}

/// Prepares a node for each host, without the files of earlier runs.
pub(super) fn prepare<'a>(
    lab: &'a Lab,
    recorder: &'a Recorder,
    program: &'a Path,
) -> Result<Vec<Node<'a>>, LabError> {
    fresh_directory(lab)?;
    lab.remove_disks();
    let prepare = |number| {
        let disk = Disk::create(lab, number)?;
        let clock = WallClock::new(lab, number)?;
        let node = Node { number, lab, recorder, program, running: None, disk, clock };
        node.configure(&Variant::default()).map(|()| node)
    };
    (1..=lab.config.nodes).map(prepare).collect()
}

impl Node<'_> {
    pub(super) fn file(&self) -> PathBuf {
        self.lab.directory().join(format!("nodes/n{}.toml", self.number))
    }

    /// Writes the node's configuration file.
    pub(super) fn configure(&self, variant: &Variant) -> Result<(), LabError> {
        let file = self.file();
        let place = Place {
            node: self.number,
            directory: file.with_extension(""),
            disk: self.disk.directory.clone(),
            key_file: self.lab.directory().join(KEY_FILE),
        };
        let text = settings::node(&self.lab.config, &place, variant);
        std::fs::write(&file, text).map_err(LabError::file(&file))
    }

    pub(super) fn start(&mut self) -> Result<(), LabError> {
        let mut command = self.disk.command(self.lab, "env");
        command.args(self.clock.variables()).arg(self.program);
        command.args(["node", "--config"]).arg(self.file());
        let index = self.recorder.with(|history| history.processes.len());
        let log = format!("nodes/n{}.{index}.log", self.number);
        self.running = Some(Running { daemon: Daemon::start(self.lab, command, &log)?, index });
        let log = self.lab.directory().join(log).display().to_string();
        let process = Process { node: self.number, log, ..Process::default() };
        self.recorder.with(|history| history.processes.push(process));
        Ok(())
    }

    /// Waits until the node takes packets, its replicas vote, and its API listens.
    pub(super) fn until_ready(&self) -> Result<(), LabError> {
        let address = format!("{}:{METRICS_PORT}", control(self.number));
        let mut command = Command::new(self.program);
        let ready = expect(command.args(["ready", "--wait", READY_WITHIN, "--metrics", &address]));
        self.process().into_iter().for_each(WallClock::unlink_memory_of);
        ready?;
        // The API starts only when the node is ready, and clients ask each node in the routes.
        let api = format!("{}:{API_PORT}", control(self.number));
        within(LISTENS_WITHIN, "the API", || Ok(TcpStream::connect(&api).is_ok()))
    }

    pub(super) fn process(&self) -> Option<u32> {
        self.running.as_ref().map(|running| running.daemon.id())
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.running.iter().for_each(|running| running.daemon.signal(signal));
    }

    pub(super) fn kill(&mut self) {
        if !self.has_crashed() {
            self.end(None);
        }
    }

    /// Ends the node with SIGTERM, and records any other result than the exit code 0.
    pub(super) fn shut_down(&mut self) {
        self.has_crashed();
        let Some(Running { daemon, .. }) = &mut self.running else { return };
        daemon.signal(Signal::TERM);
        let _ = within(EXIT_WITHIN, "the end", || Ok(!daemon.is_alive()));
        let trouble = match daemon.exit_status() {
            Some(status) if status.success() => None,
            Some(status) => Some(format!("has ended after SIGTERM with {status}")),
            None => Some(format!("has not ended {} s after SIGTERM", EXIT_WITHIN.as_secs())),
        };
        self.end(trouble);
    }

    /// Records an end of the process that no step has caused, and returns whether there was one.
    pub(super) fn has_crashed(&mut self) -> bool {
        let Some(status) = self.running.as_mut().and_then(|it| it.daemon.exit_status()) else {
            return false;
        };
        self.end(Some(format!("has ended by itself with {status}")));
        true
    }

    /// Kills the process if it runs, and records a trouble and the first panic in its log.
    fn end(&mut self, trouble: Option<String>) {
        let Some(Running { daemon, index }) = self.running.take() else { return };
        WallClock::unlink_memory_of(daemon.id());
        drop(daemon);
        let log = self.recorder.with(|history| history.processes[index].log.clone());
        for trouble in trouble.into_iter().chain(first_panic(&log)) {
            let event = self.recorder.note(&format!("n{} {trouble}; see {log}", self.number));
            self.recorder.with(|history| history.processes[index].troubles.push(event));
        }
    }

    /// Records what the process holds now.
    pub(super) fn sample(&self) {
        let Some(Running { daemon, index }) = &self.running else { return };
        let count = |folder: &str| {
            let entries = std::fs::read_dir(format!("/proc/{}/{folder}", daemon.id()));
            entries.map_or(0, |entries| entries.count() as u64)
        };
        let sample = Sample {
            at_ms: self.recorder.now_ms(),
            private_bytes: private_bytes(daemon.id()),
            descriptors: count("fd"),
            threads: count("task"),
        };
        self.recorder.with(|history| history.processes[*index].samples.push(sample));
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A task may panic without the end of its process, so only the log shows it.
fn first_panic(log: &str) -> Option<String> {
    let mut lines = BufReader::new(std::fs::File::open(log).ok()?).lines().map_while(Result::ok);
    lines.find(|line| line.contains("panicked")).map(|line| format!("has logged: {line}"))
}
