//! The interface to start processes. [`process`] starts them as children of this process.
//!
//! The nodes of a [`crate::Fleet`] outlive it. Its launchers keep no state, and list their nodes.

mod detached;
pub(crate) mod docker;
pub(crate) mod host;
pub mod process;
pub mod ready_line;

use crate::inventory::{Exit, ReadyNode};
use core::future::Future;
use core::pin::Pin;
use std::path::PathBuf;
use thiserror::Error;

/// A process to launch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaunchSpec {
    /// Name of the node, which its ready line must contain.
    pub name: String,
    /// Path of the program.
    pub program: PathBuf,
    /// Arguments of the program.
    pub arguments: Vec<String>,
    /// File that receives the process's output.
    pub log: PathBuf,
}

/// A launcher's number for a process. Unlike a pid, it is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessNumber(pub u64);

/// A launched process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Launched {
    /// The launcher's number for the process.
    pub process: ProcessNumber,
    /// The operating system's process id.
    pub pid: u32,
}

/// An event of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessEvent {
    /// The process printed its ready line.
    Ready(ProcessNumber, ReadyNode),
    /// The process has ended.
    Exited(ProcessNumber, Exit),
}

/// Why a launch failed.
#[derive(Debug, Error)]
pub enum LaunchError {
    /// A file cannot be written.
    #[error("{path} cannot be written: {source}")]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The program cannot be started.
    #[error("{program} cannot be started: {source}")]
    Spawn {
        /// Path of the program.
        program: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

/// A future of a launcher.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Starts, stops and kills processes, and reports their events. Orders to a process that has ended
/// do nothing.
pub trait Launcher: Send {
    /// Starts a process.
    ///
    /// # Errors
    /// If the process cannot be started. No event follows in this case.
    fn launch(&mut self, spec: &LaunchSpec) -> Result<Launched, LaunchError>;

    /// Asks a process to end.
    fn stop(&mut self, process: ProcessNumber);

    /// Kills a process (SIGKILL).
    fn kill(&mut self, process: ProcessNumber);

    /// Waits for the next event. No event is lost if the future is dropped.
    fn next_event(&mut self) -> BoxFuture<'_, ProcessEvent>;
}
