//! Starts and ends the tested systems between the two routers, and injects failures into them.
//!
//! [`super::linux_systems`] and [`super::cluster`] define the systems.

use super::address_plan::{GATEWAY_INSIDE, Host, SERVER};
use super::cluster::{self, Accident, Cluster};
use super::error::LabError;
use super::kernel_share::PacketCounts;
use super::linux_systems::{
    PAIR, Rules, conntrackd, keepalived, lone_addresses, paired_addresses, role_script, rules,
};
use super::namespaces::{Lab, expect, find_program};
use super::steering::{self, Middle, Steering};
use rustix::process::{Pid, Signal, kill_process};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Timeout for a process or system to get ready.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time that a process gets to end after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two checks.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// The systems that can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum System {
    /// One Linux host that only forwards packets
    Forwarding,
    /// One Linux host with nftables as firewall and NAT
    Nftables,
    /// Two Linux hosts with keepalived; the second one starts with an empty flow table
    Standby,
    /// Two Linux hosts with keepalived and conntrackd, which replicates the flow table
    Pair,
    /// One Linux host with deliberate faults, which the test programs must detect
    Wrong,
    /// One Nearstate node that only forwards packets
    Plain,
    /// One Nearstate node without a cluster, on a local flow table
    Baseline,
    /// A Nearstate cluster with a node on each host
    Cluster,
}

impl System {
    /// The name on the command line and in reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Forwarding => "forwarding",
            Self::Nftables => "nftables",
            Self::Standby => "standby",
            Self::Pair => "pair",
            Self::Wrong => "wrong",
            Self::Plain => "plain",
            Self::Baseline => "baseline",
            Self::Cluster => "cluster",
        }
    }
}

/// A process on a host of the lab. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Daemon(Child);

impl Daemon {
    /// Starts a program that stays in the foreground. Its output goes to a file of the lab.
    pub(crate) fn start(lab: &Lab, mut command: Command, log: &str) -> Result<Self, LabError> {
        let path = lab.directory().join(log);
        let file = std::fs::File::create(&path).map_err(LabError::file(&path))?;
        let errors = file.try_clone().map_err(LabError::file(&path))?;
        command.stdin(Stdio::null()).stdout(file).stderr(errors);
        Ok(Self(command.spawn().map_err(LabError::file(command.get_program()))?))
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends a signal. Only this process waits for the child, so its id is valid until then.
    pub(crate) fn signal(&self, signal: Signal) {
        // The process may have ended.
        let _ = kill_process(Pid::from_child(&self.0), signal);
    }

    /// Sends SIGTERM and waits for the end, so that the process can write its last output.
    pub(crate) fn finish(mut self) {
        self.signal(Signal::TERM);
        let began = Instant::now();
        while self.is_alive() && began.elapsed() < EXIT_TIMEOUT {
            std::thread::sleep(POLL_PAUSE);
        }
    }

    /// Whether the process is running.
    pub(crate) fn is_alive(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }

    /// Returns how the process has ended, if it has.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // Killing fails only if the process has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Repeats a check until it is true.
pub(crate) fn until(
    what: &str,
    is_so: impl FnMut() -> Result<bool, LabError>,
) -> Result<(), LabError> {
    within(READY_TIMEOUT, what, is_so)
}

/// Does [`until`] with another timeout.
pub(crate) fn within(
    timeout: Duration,
    what: &str,
    mut is_so: impl FnMut() -> Result<bool, LabError>,
) -> Result<(), LabError> {
    let began = Instant::now();
    while !is_so()? {
        if began.elapsed() > timeout {
            return Err(LabError::Failed(format!("{what} was not ready in time")));
        }
        std::thread::sleep(POLL_PAUSE);
    }
    Ok(())
}

/// Waits until a ping passes through a system.
pub(crate) fn wait_for_ping(lab: &Lab, system: System) -> Result<(), LabError> {
    until(&format!("a way through `{}`", system.name()), || {
        let mut ping = lab.command(Host::Clients, "ping");
        Ok(expect(ping.args(["-c1", "-W1", SERVER])).is_ok())
    })
}

/// A system under test, running between the routers.
pub(crate) struct Standing<'a> {
    lab: &'a Lab,
    daemons: Vec<Daemon>,
    pub(crate) cluster: Option<Cluster>,
}

impl<'a> Standing<'a> {
    /// Starts a system, and waits until a ping passes through it.
    pub(crate) fn start(lab: &'a Lab, system: System) -> Result<Self, LabError> {
        lab.clear()?;
        let mut standing = Self { lab, daemons: Vec::new(), cluster: None };
        match system {
            System::Forwarding => standing.start_one(Rules::Forward)?,
            System::Nftables => standing.start_one(Rules::Translate)?,
            System::Wrong => standing.start_one(Rules::Wrong)?,
            System::Standby => standing.start_two(false)?,
            System::Pair => standing.start_two(true)?,
            System::Plain => standing.start_alone("forward")?,
            System::Baseline => standing.start_alone("chain")?,
            System::Cluster => standing.cluster = Some(Cluster::start(lab)?),
        }
        wait_for_ping(lab, system)?;
        Ok(standing)
    }

    fn start_one(&mut self, kind: Rules) -> Result<(), LabError> {
        self.lab.ip(Host::Node(1), &lone_addresses())?;
        self.lab.nft(Host::Node(1), &rules(kind))?;
        route_to(self.lab, Middle::Cables(Steering::Flows, &[1]))
    }

    fn start_alone(&mut self, what: &str) -> Result<(), LabError> {
        let lab = self.lab;
        lab.ip(Host::Node(1), "link set inside up\nlink set outside up\n")?;
        let config =
            lab.write("alone.toml", &cluster::lone_configuration(&lab.config, &lab.directory()))?;
        let program = std::env::current_exe().map_err(LabError::file("nearstate"))?;
        let mut command = lab.command(Host::Node(1), &program.to_string_lossy());
        command.args(["node", "--alone", what, "--config"]).arg(config);
        self.daemons.push(Daemon::start(lab, command, "alone.log")?);
        route_to(lab, Middle::Cables(Steering::Flows, &[1]))
    }

    fn start_two(&mut self, replicates: bool) -> Result<(), LabError> {
        let lab = self.lab;
        if lab.config.nodes < 2 {
            return Err(LabError::Failed("a pair needs a lab with `nodes = 2` or more".to_owned()));
        }
        find_program("keepalived")?;
        for router in [Host::Inner, Host::Outer] {
            lab.ip(router, &steering::segment(router, &PAIR, true))?;
        }
        route_to(lab, Middle::Segment(&PAIR))?;
        for number in PAIR {
            let host = Host::Node(number);
            lab.ip(host, &paired_addresses(number))?;
            lab.nft(host, &rules(Rules::Translate))?;
            let role = if replicates { Some(self.start_replication(number)?) } else { None };
            let text = keepalived(number, role.as_deref());
            let file = lab.write(&format!("keepalived{number}.conf"), &text)?;
            let mut command = lab.command(host, "keepalived");
            command.args(["--dont-fork", "--log-console", "--vrrp", "--use-file"]).arg(&file);
            for (option, ending) in [("--pid", "pid"), ("--vrrp_pid", "vrrp.pid")] {
                let number = file.with_extension(ending);
                // The file of a killed process may contain a process id that is reused.
                let _ = std::fs::remove_file(&number);
                command.arg(option).arg(number);
            }
            self.daemons.push(Daemon::start(lab, command, &format!("keepalived{number}.log"))?);
        }
        until("a host with the gateway's address", || Ok(self.active()?.is_some()))
    }

    /// Starts conntrackd, which replicates the flow table. Returns the script that keepalived runs
    /// when the host's role changes.
    fn start_replication(&mut self, number: u16) -> Result<std::path::PathBuf, LabError> {
        find_program("conntrackd")?;
        let lab = self.lab;
        let text = conntrackd(number, &lab.directory());
        let file = lab.write(&format!("conntrackd{number}.conf"), &text)?;
        let mut command = lab.command(Host::Node(number), "conntrackd");
        command.arg("-C").arg(&file);
        self.daemons.push(Daemon::start(lab, command, &format!("conntrackd{number}.log"))?);
        let socket = lab.directory().join(format!("conntrackd{number}.ctl"));
        until("conntrackd", || Ok(socket.exists()))?;
        let script = lab.write(&format!("role{number}"), &role_script(&file))?;
        make_executable(&script)?;
        Ok(script)
    }

    /// The host of a pair that has the gateway's address.
    fn active(&self) -> Result<Option<u16>, LabError> {
        for number in PAIR {
            let namespace = self.lab.namespace(Host::Node(number));
            let mut command = Command::new("ip");
            command.args(["-n", &namespace, "-brief", "addr", "show", "dev", "inside"]);
            let shown = expect(&mut command)?;
            let shown = String::from_utf8_lossy(&shown.stdout).into_owned();
            if shown.contains(&format!("{GATEWAY_INSIDE}/")) {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// Returns the packets that the nodes of a cluster have received; none for other systems.
    pub(crate) fn packet_counts(&self) -> Result<PacketCounts, LabError> {
        self.cluster.as_ref().map_or(Ok(PacketCounts::default()), Cluster::packet_counts)
    }

    /// Injects a failure into the host that forwards the packets, or into the node that owns most
    /// shards. A Linux host of a pair loses all its links, whatever the kind of failure.
    pub(crate) fn harm(&self, accident: Accident) -> Result<(), LabError> {
        if let Some(cluster) = &self.cluster {
            return cluster.harm(accident);
        }
        let Some(active) = self.active()? else {
            return Err(LabError::Failed("no host has the gateway's address".to_owned()));
        };
        let dark = "link set inside down\nlink set outside down\nlink set control down\n";
        self.lab.ip(Host::Node(active), dark)
    }
}

impl Drop for Standing<'_> {
    fn drop(&mut self) {
        self.cluster = None;
        self.daemons.clear();
        // The next start clears the lab again.
        let _ = self.lab.clear();
    }
}

/// Makes both routers send their packets to these hosts.
pub(crate) fn route_to(lab: &Lab, middle: Middle<'_>) -> Result<(), LabError> {
    for router in [Host::Inner, Host::Outer] {
        lab.ip(router, &steering::routes(router, middle))?;
        lab.nft(router, &steering::rules(router, middle))?;
    }
    Ok(())
}

fn make_executable(path: &Path) -> Result<(), LabError> {
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).map_err(LabError::file(path))
}
