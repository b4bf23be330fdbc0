//! Controls the process of a replica through its input, its output and signals.
//!
//! A test or benchmark starts its own program again, which then runs [`crate::child::serve`].
//! Signals go only to processes that were started here, by their ids. The parent has not yet waited
//! for these processes, so the ids are still theirs.

use crate::child::{FAILED, MARK};
use crate::{Failure, TIMEOUT};
use nearstate_store::{NodeId, ShardId};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

/// Pause between two questions for the owner, while the replicas disagree.
const AGAIN: Duration = Duration::from_millis(1);

/// The process of a replica. Dropping this kills it.
#[derive(Debug)]
pub struct ReplicaProcess {
    /// The replica's node.
    pub id: NodeId,
    /// Known after [`ReplicaProcess::greet`].
    address: Option<SocketAddr>,
    child: Child,
    /// The replica shuts down when this closes.
    stdin: Option<ChildStdin>,
    stdout: BufReader<ChildStdout>,
}

impl ReplicaProcess {
    /// Starts this program again with a role, the id and further arguments. Waits for its store.
    pub fn start(role: &str, id: NodeId, more: &[String]) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut process = Self::spawn(id, command.arg(role).arg(id.0.to_string()).args(more))?;
        process.greet()?;
        Ok(process)
    }

    /// Starts a command, and does not wait.
    pub fn spawn(id: NodeId, command: &mut Command) -> Result<Self, Failure> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take();
        let stdout = BufReader::new(child.stdout.take().ok_or("no standard output")?);
        Ok(Self { id, address: None, child, stdin, stdout })
    }

    /// Waits until the store of a spawned process runs.
    pub fn greet(&mut self) -> Result<(), Failure> {
        self.address = Some(self.receive()?.parse()?);
        Ok(())
    }

    /// Returns the address of the store.
    pub fn address(&self) -> SocketAddr {
        self.address.expect("the process was greeted")
    }

    /// Sends a request without waiting for the answer.
    pub fn send(&mut self, line: &str) -> Result<(), Failure> {
        let stdin = self.stdin.as_mut().ok_or("it was told to end")?;
        writeln!(stdin, "{line}")?;
        Ok(stdin.flush()?)
    }

    /// Waits for the next answer.
    pub fn receive(&mut self) -> Result<String, Failure> {
        loop {
            let mut line = String::new();
            if self.stdout.read_line(&mut line)? == 0 {
                return Err(format!("{} ended by itself", self.id).into());
            }
            // A test runner prints to the same output, also on the same line.
            let Some((_, said)) = line.trim_end().split_once(MARK) else { continue };
            return match said.strip_prefix(FAILED) {
                Some(error) => Err(format!("{}: {error}", self.id).into()),
                None => Ok(said.to_owned()),
            };
        }
    }

    /// Sends a request, and waits for its answer.
    pub fn ask(&mut self, line: &str) -> Result<String, Failure> {
        self.send(line)?;
        self.receive()
    }

    /// Sends SIGKILL, and does not wait.
    pub fn shoot(&self) -> Result<(), Failure> {
        Ok(kill_process(Pid::from_child(&self.child), Signal::KILL)?)
    }

    /// Sends SIGKILL, and waits until the process has ended by it.
    pub fn kill(&mut self) -> Result<(), Failure> {
        self.child.kill()?;
        let status = self.child.wait()?;
        if status.signal() != Some(Signal::KILL.as_raw()) {
            return Err(format!("{} was not killed, it ended with {status}", self.id).into());
        }
        Ok(())
    }

    /// Shuts the replica down, and waits until the process has ended.
    pub fn end(&mut self) -> Result<(), Failure> {
        self.stdin = None;
        let status = self.child.wait()?;
        if status.success() { Ok(()) } else { Err(format!("{}: {status}", self.id).into()) }
    }

    /// Stops the process, and waits until the system confirms that.
    pub fn pause(&self) -> Result<(), Failure> {
        self.signal(Signal::STOP, WaitOptions::UNTRACED)
    }

    /// Continues a stopped process, and waits until the system confirms that.
    pub fn resume(&self) -> Result<(), Failure> {
        self.signal(Signal::CONT, WaitOptions::CONTINUED)
    }

    fn signal(&self, signal: Signal, effect: WaitOptions) -> Result<(), Failure> {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal)?;
        let (_, status) = waitpid(Some(pid), effect)?.ok_or("the process has no new status")?;
        if !status.stopped() && !status.continued() {
            return Err(format!("{} has ended: {status:?}", self.id).into());
        }
        Ok(())
    }
}

impl Drop for ReplicaProcess {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts three replicas in a role, which all vote in these shards.
pub fn start_group(
    role: &str,
    more: &[String],
    shards: &[ShardId],
) -> Result<Vec<ReplicaProcess>, Failure> {
    let start = |id| ReplicaProcess::start(role, NodeId(id), more);
    let mut replicas = (1..=3).map(start).collect::<Result<Vec<_>, _>>()?;
    introduce(&mut replicas)?;
    for shard in shards {
        replicas[0].ask(&format!("form {} 1 2 3", shard.0))?;
    }
    Ok(replicas)
}

/// Tells each replica the addresses of all.
pub fn introduce(replicas: &mut [ReplicaProcess]) -> Result<(), Failure> {
    let peers = replicas.iter().map(|peer| format!(" {}={}", peer.id.0, peer.address()));
    let line = format!("peers{}", peers.collect::<String>());
    replicas.iter_mut().try_for_each(|replica| replica.ask(&line).map(drop))
}

/// Waits until the replicas all name one of them as the owner of a shard. Returns its position.
pub fn owner<'a>(
    replicas: impl IntoIterator<Item = &'a mut ReplicaProcess>,
    shard: ShardId,
) -> Result<(usize, NodeId), Failure> {
    let mut replicas: Vec<_> = replicas.into_iter().collect();
    let began = Instant::now();
    while began.elapsed() < TIMEOUT {
        let named = replicas.iter_mut().map(|replica| replica.ask(&format!("owner {}", shard.0)));
        let named = named.collect::<Result<Vec<_>, _>>()?;
        let owner = NodeId(named[0].split(' ').next().unwrap_or_default().parse()?);
        let position = replicas.iter().position(|replica| replica.id == owner);
        if let Some(position) = position.filter(|_| named.iter().all(|said| *said == named[0])) {
            return Ok((position, owner));
        }
        std::thread::sleep(AGAIN);
    }
    Err(format!("the replicas report different owners of {shard}").into())
}
