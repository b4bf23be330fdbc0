//! Launches nodes as children of this process.
//!
//! A child must not outlive its parent, however the parent ends. Each child gets a pipe as its
//! standard input, and only this process holds the other end. The pipe closes when the child is
//! asked to end or when this process is gone. The child then ends (`end-with-stdin` in a node's
//! configuration). The kernel's parent-death signal is no alternative: it would need unsafe code
//! between fork and exec, and it follows the thread that started the child, not the process.
//!
//! Each child has its own task, which alone owns the child. So no signal goes to a pid that was
//! reused.

#![expect(clippy::disallowed_methods, reason = "the edge: processes and tasks are started here")]

use crate::inventory::Exit;
use crate::launcher::ready_line::ReadyScanner;
use crate::launcher::{
    BoxFuture, LaunchError, LaunchSpec, Launched, Launcher, ProcessEvent, ProcessNumber,
};
use nearstate_store::host::own_files;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::mpsc;

/// Capacity of the event queue. A child's task waits while the queue is full.
const EVENTS_MAX: usize = 256;
/// Capacity of the order queue of one child. One order of each kind is enough.
const ORDERS_MAX: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Order {
    Stop,
    Kill,
}

/// Launches children of this process. Must be used inside a tokio runtime.
pub struct ProcessLauncher {
    next: u64,
    orders: BTreeMap<ProcessNumber, mpsc::Sender<Order>>,
    events_in: mpsc::Sender<ProcessEvent>,
    events: mpsc::Receiver<ProcessEvent>,
}

impl Default for ProcessLauncher {
    fn default() -> Self {
        Self::new()
    }
}

impl ProcessLauncher {
    /// Creates a launcher without children.
    #[must_use]
    pub fn new() -> Self {
        let (events_in, events) = mpsc::channel(EVENTS_MAX);
        Self { next: 1, orders: BTreeMap::new(), events_in, events }
    }

    fn order(&mut self, process: ProcessNumber, order: Order) {
        if let Some(orders) = self.orders.get(&process) {
            // A full queue already contains this order. A closed queue means that the process has
            // ended.
            let _ = orders.try_send(order);
        }
    }
}

impl Launcher for ProcessLauncher {
    fn launch(&mut self, spec: &LaunchSpec) -> Result<Launched, LaunchError> {
        let file = |source| LaunchError::File { path: spec.log.clone(), source };
        let log = own_files::open_log(&spec.log).map_err(file)?;
        let errors = log.try_clone().map_err(file)?;
        let spawned = Command::new(&spec.program)
            .args(&spec.arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors)
            .kill_on_drop(true)
            .spawn();
        let spawn = |source| LaunchError::Spawn { program: spec.program.clone(), source };
        let child = spawned.map_err(spawn)?;
        let pid = child.id().expect("a child has a pid until its exit status is read");
        let process = ProcessNumber(self.next);
        self.next += 1;
        let (orders_in, orders) = mpsc::channel(ORDERS_MAX);
        self.orders.insert(process, orders_in);
        let scanner = ReadyScanner::new(spec.name.clone());
        let watch = Watch { process, scanner, log, events: self.events_in.clone() };
        tokio::spawn(watch.run(child, orders));
        Ok(Launched { process, pid })
    }

    fn stop(&mut self, process: ProcessNumber) {
        self.order(process, Order::Stop);
    }

    fn kill(&mut self, process: ProcessNumber) {
        self.order(process, Order::Kill);
    }

    fn next_event(&mut self) -> BoxFuture<'_, ProcessEvent> {
        Box::pin(async {
            let event = self.events.recv().await.expect("this launcher holds a sender itself");
            if let ProcessEvent::Exited(process, _) = event {
                self.orders.remove(&process);
            }
            event
        })
    }
}

/// State of the task that watches one child.
struct Watch {
    process: ProcessNumber,
    scanner: ReadyScanner,
    log: File,
    events: mpsc::Sender<ProcessEvent>,
}

impl Watch {
    async fn run(mut self, mut child: Child, mut orders: mpsc::Receiver<Order>) {
        let mut input = child.stdin.take();
        let output = child.stdout.take().expect("standard output is a pipe");
        let mut output = Some(BufReader::new(output));
        let status = loop {
            tokio::select! {
                biased;
                more = self.read(&mut output), if output.is_some() => {
                    if !more {
                        output = None;
                    }
                }
                order = next_order(&mut orders) => match order {
                    Order::Stop => drop(input.take()),
                    // The kill fails only if the child has ended. `wait` below then reports the
                    // end.
                    Order::Kill => drop(child.start_kill()),
                },
                status = child.wait() => break status,
            }
        };
        let exit = status.map_or(Exit::NotLaunched, exit_of);
        // The queue is closed if the launcher was dropped. The event is then not needed.
        let _ = self.events.send(ProcessEvent::Exited(self.process, exit)).await;
    }

    /// Copies the child's output into its log, and searches it for the ready line. Returns false at
    /// the end of the output. No output is lost if the future is dropped.
    async fn read(&mut self, output: &mut Option<BufReader<ChildStdout>>) -> bool {
        let Some(reader) = output else { return false };
        let (count, ready) = match reader.fill_buf().await {
            Ok([]) | Err(_) => return false,
            Ok(bytes) => {
                // A node must go on even if its log cannot be written.
                let _ = self.log.write_all(bytes);
                (bytes.len(), self.scanner.feed(bytes))
            }
        };
        reader.consume(count);
        if let Some(ready) = ready
            && self.events.try_send(ProcessEvent::Ready(self.process, ready)).is_err()
        {
            // The event queue is full. The node will later count as not ready in time.
            tracing::error!("the ready line of a node was lost: the event queue is full");
        }
        true
    }
}

/// Waits for the next order. If the launcher was dropped, its children are killed.
async fn next_order(orders: &mut mpsc::Receiver<Order>) -> Order {
    orders.recv().await.unwrap_or(Order::Kill)
}

pub(super) fn exit_of(status: ExitStatus) -> Exit {
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::NotLaunched,
    }
}
