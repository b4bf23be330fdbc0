//! Stops one packet thread of a node, while its other threads run. Needs root and `python3`.

use crate::Failure;
use crate::wait::eventually;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Stops a thread by `ptrace` until its input ends. Rust could call that only in an unsafe block.
const TRACER: &str = "
import ctypes, os, sys, threading
SEIZE, INTERRUPT, ALL_THREADS = 0x4206, 0x4207, 0x40000000
thread = int(sys.argv[1])
for request in SEIZE, INTERRUPT:
    if ctypes.CDLL(None).ptrace(request, thread, None, None) != 0:
        sys.exit('ptrace is refused')
os.waitpid(thread, ALL_THREADS)
print('stopped', flush=True)
# The node's process cannot end before its tracer has seen the end of the thread.
threading.Thread(target=os.waitpid, args=(thread, ALL_THREADS), daemon=True).start()
sys.stdin.read()
";

/// A packet thread that stands still until this is dropped.
#[derive(Debug)]
pub struct StalledPipe(Child);

impl StalledPipe {
    /// Stops the first packet thread of a node's process.
    ///
    /// # Errors
    /// If the thread cannot be traced.
    ///
    /// # Panics
    /// If the process gets no such thread.
    pub fn of(node: &Child) -> Result<Self, Failure> {
        Self::numbered(node, 0)
    }

    /// Stops the packet thread with this number.
    ///
    /// # Errors
    /// If the thread cannot be traced.
    ///
    /// # Panics
    /// If the process gets no such thread.
    pub fn numbered(node: &Child, pipe: usize) -> Result<Self, Failure> {
        let name = format!("pipe-{pipe}\n");
        let is_pipe = |thread: &std::fs::DirEntry| {
            std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| it == name)
        };
        let tasks = format!("/proc/{}/task", node.id());
        // A thread names itself when it first runs, which may be after the node is ready.
        let thread = eventually(|| {
            let threads = std::fs::read_dir(&tasks).map_err(|error| error.to_string())?;
            threads.flatten().find(is_pipe).ok_or("the node has no packet thread".to_owned())
        })
        .file_name();
        let mut command = Command::new("python3");
        command.args(["-c", TRACER]).arg(thread).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut stalled = Self(command.spawn()?);
        let output = stalled.0.stdout.take().ok_or("the tracer has no output")?;
        BufReader::new(output).lines().next().ok_or("the packet thread was not stopped")??;
        Ok(stalled)
    }
}

impl Drop for StalledPipe {
    fn drop(&mut self) {
        // The thread continues when its tracer has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
