//! Creates, enters and removes the namespaces of a lab, and ends the processes in them.
//!
//! **Invariant:** A lab changes only namespaces that the file `namespaces` in its directory lists.
//! The file is written before the first namespace is created and deleted after the last one is
//! gone. So `nearstate lab down` finds all remains, even after a crash. Test:
//! `a_lab_is_created_once_and_removed_completely`.
//!
//! The work is done by `ip` and similar programs.

use super::address_plan::Host;
use super::config::LabConfig;
use super::error::LabError;
use super::linux_systems::BARE;
use super::steering::{self, Steering};
use super::topology::{SETTINGS, cables, segment, settings_of, wiring};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// Parent directory of all labs. A reboot empties it, and removes all namespaces.
const DIRECTORY: &str = "/run/nearstate-lab";
/// Parent directory of the files that must be on a disk.
const DISK_DIRECTORY: &str = "/var/lib/nearstate-lab";
/// The control groups that limit the speed of disks.
const DISK_GROUPS: &str = "/sys/fs/cgroup/blkio";
/// Directory in which `ip netns` keeps the namespaces.
const NAMESPACES: &str = "/run/netns";
const CONFIG_FILE: &str = "lab.toml";
const NAMES_FILE: &str = "namespaces";
const LOCK_FILE: &str = "lock";
const NAME_BYTES_MAX: usize = 24;
/// Maximum number of attempts to kill the processes in a namespace.
const KILL_ROUNDS: usize = 50;

/// An existing lab.
#[derive(Clone, Debug)]
pub struct Lab {
    pub(crate) name: String,
    pub(crate) config: LabConfig,
}

/// The lock for running an experiment in a lab. The kernel releases it when the process ends.
#[derive(Debug)]
pub(crate) struct RunLock {
    _lock: File,
}

/// A process in a namespace.
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) name: String,
}

fn directory_of(name: &str) -> Result<PathBuf, LabError> {
    let fits = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if fits { Ok(Path::new(DIRECTORY).join(name)) } else { Err(LabError::Name(name.to_owned())) }
}

fn check_root() -> Result<(), LabError> {
    if rustix::process::geteuid().is_root() { Ok(()) } else { Err(LabError::NotRoot) }
}

/// Finds an external program.
pub(crate) fn find_program(name: &'static str) -> Result<PathBuf, LabError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let usual = ["/usr/sbin", "/usr/bin", "/sbin", "/bin"].map(PathBuf::from);
    let places = std::env::split_paths(&path).chain(usual);
    let found = places.map(|place| place.join(name)).find(|program| program.is_file());
    found.ok_or(LabError::Missing(name))
}

impl Lab {
    /// Creates the lab.
    pub fn up(name: &str, config: LabConfig) -> Result<Self, LabError> {
        check_root()?;
        for program in ["ip", "nft", "ethtool", "sysctl", "conntrack"] {
            find_program(program)?;
        }
        let directory = directory_of(name)?;
        let lab = Self { name: name.to_owned(), config };
        let names: Vec<String> = lab.hosts().into_iter().map(|host| lab.namespace(host)).collect();
        if let Err(error) =
            std::fs::create_dir_all(DIRECTORY).and_then(|()| std::fs::create_dir(&directory))
        {
            return Err(match error.kind() {
                ErrorKind::AlreadyExists => LabError::IsUp(name.to_owned()),
                _ => LabError::file(directory)(error),
            });
        }
        let made = match names.iter().find(|name| exists(name)) {
            Some(taken) => Err(LabError::Taken(taken.clone())),
            None => lab.make(&directory, &names),
        };
        if let Err(error) = made {
            // If the removal fails too, the next `lab up` reports the remains.
            let _ = Self::down(name);
            return Err(error);
        }
        Ok(lab)
    }

    fn make(&self, directory: &Path, names: &[String]) -> Result<(), LabError> {
        let config = toml::to_string(&self.config).expect("a configuration can be written");
        self.write(CONFIG_FILE, &config)?;
        self.write(NAMES_FILE, &(names.join("\n") + "\n"))?;
        File::create(directory.join(LOCK_FILE)).map_err(LabError::file(directory))?;
        let all: String = names.iter().map(|name| format!("netns add {name}\n")).collect();
        run_with_input(Command::new("ip").args(["-batch", "-"]), &all)?;
        for host in self.hosts() {
            expect(self.command(host, "sysctl").arg("-qw").args(SETTINGS))?;
        }
        let wires = wiring(self.config.nodes, |host| self.namespace(host));
        run_with_input(Command::new("ip").args(["-batch", "-"]), &wires)?;
        for host in self.hosts() {
            self.ip(host, &settings_of(host, &self.config))?;
        }
        for router in [Host::Inner, Host::Outer] {
            self.ip(router, &steering::tables(router, self.config.nodes))?;
        }
        self.set_long_frames(self.config.large_packets)
    }

    /// Lets all links carry long frames of many segments, or only frames up to their MTU.
    pub(crate) fn set_long_frames(&self, are_allowed: bool) -> Result<(), LabError> {
        let state = if are_allowed { "on" } else { "off" };
        let offloads = ["tso", state, "gso", state, "gro", "off"];
        for (host, interface) in cables(self.config.nodes).into_iter().flatten() {
            expect(self.command(host, "ethtool").args(["-K", &interface]).args(offloads))?;
        }
        Ok(())
    }

    /// Opens an existing lab.
    pub fn open(name: &str) -> Result<Self, LabError> {
        check_root()?;
        let path = directory_of(name)?.join(CONFIG_FILE);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(LabError::NotUp(name.to_owned()));
            }
            read => read.map_err(LabError::file(&path))?,
        };
        let config = LabConfig::parse(&text);
        let config = config.map_err(|source| LabError::Config { path, source })?;
        Ok(Self { name: name.to_owned(), config })
    }

    /// Ends all processes in the lab and removes it. Returns whether the lab existed.
    pub fn down(name: &str) -> Result<bool, LabError> {
        check_root()?;
        let directory = directory_of(name)?;
        listed_in(&directory)?.iter().try_for_each(|namespace| remove(namespace))?;
        remove_disks_of(name);
        match std::fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(LabError::file(directory)(error))
            }
            removed => Ok(removed.is_ok()),
        }
    }

    /// Ends the processes of earlier runs, and moves this process to the control network of the
    /// nodes. Threads and children that start later run there too. The process must have a single
    /// thread.
    pub(crate) fn enter(&self) -> Result<RunLock, LabError> {
        let path = self.directory().join(LOCK_FILE);
        let lock = File::open(&path).map_err(LabError::file(&path))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(LabError::Busy(self.name.clone()));
        }
        self.end_all()?;
        self.remove_added_hosts()?;
        self.clear()?;
        // The experiment `speed` changes the offloads, and may have been interrupted.
        self.set_long_frames(self.config.large_packets)?;
        self.move_to(Host::Control)?;
        Ok(RunLock { _lock: lock })
    }

    /// Ends all processes on the lab's hosts, except this one.
    pub fn end_all(&self) -> Result<(), LabError> {
        let listed = listed_in(&self.directory())?;
        listed.iter().filter(|it| exists(it)).try_for_each(|namespace| end_all_in(namespace))
    }

    /// Ends all processes on one host.
    pub(crate) fn end_all_at(&self, host: Host) -> Result<(), LabError> {
        end_all_in(&self.namespace(host))
    }

    /// Creates a further host, which stays until [`Lab::remove_added_hosts`].
    pub(crate) fn add_host(&self, host: Host) -> Result<(), LabError> {
        let namespace = self.namespace(host);
        if exists(&namespace) {
            return Err(LabError::Taken(namespace));
        }
        let listed = listed_in(&self.directory())?.join("\n");
        self.write(NAMES_FILE, &format!("{listed}\n{namespace}\n"))?;
        expect(Command::new("ip").args(["netns", "add", &namespace]))?;
        expect(self.command(host, "sysctl").arg("-qw").args(SETTINGS))?;
        self.ip(host, &settings_of(host, &self.config))
    }

    /// Removes the hosts of [`Lab::add_host`], with their processes and links.
    pub(crate) fn remove_added_hosts(&self) -> Result<(), LabError> {
        let own: Vec<_> = self.hosts().into_iter().map(|host| self.namespace(host)).collect();
        let listed = listed_in(&self.directory())?;
        listed.iter().filter(|it| !own.contains(it)).try_for_each(|it| remove(it))?;
        self.write(NAMES_FILE, &(own.join("\n") + "\n")).map(drop)
    }

    /// Moves this thread to a host.
    fn move_to(&self, host: Host) -> Result<(), LabError> {
        let path = Path::new(NAMESPACES).join(self.namespace(host));
        let file = File::open(&path).map_err(LabError::file(&path))?;
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| LabError::file(&path)(error.into()))
    }

    /// Runs `work` on a host, in a separate thread.
    pub(crate) fn at<T: Send>(
        &self,
        host: Host,
        work: impl FnOnce() -> std::io::Result<T> + Send,
    ) -> Result<T, LabError> {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                self.move_to(host)?;
                work().map_err(LabError::socket)
            });
            thread.join().expect("what is done on a host does not panic")
        })
    }

    /// Opens a UDP socket on a host. Any thread can use the socket.
    pub(crate) fn open_udp(
        &self,
        host: Host,
        address: &str,
        port: u16,
    ) -> Result<UdpSocket, LabError> {
        self.at(host, || UdpSocket::bind((address, port)))
    }

    /// Removes processes, addresses, rules and flows from the tested hosts, and the cached routes
    /// of clients and servers.
    pub(crate) fn clear(&self) -> Result<(), LabError> {
        for number in 1..=self.config.nodes {
            let host = Host::Node(number);
            // Children of a killed process may outlive it.
            self.end_all_at(host)?;
            self.ip(host, BARE)?;
            self.nft(host, "flush ruleset\n")?;
            expect(self.command(host, "conntrack").arg("--flush"))?;
        }
        for host in [Host::Clients, Host::Servers] {
            for family in ["-4", "-6"] {
                let namespace = self.namespace(host);
                expect(
                    Command::new("ip").args([family, "-n", &namespace, "route", "flush", "cache"]),
                )?;
            }
        }
        for router in [Host::Inner, Host::Outer] {
            // The segment exists only after a test of a pair.
            let _ = self.ip(router, &steering::segment(router, &[], false));
            // Only detours need a kernel with such rules.
            let _ = self.nft(router, segment::NO_RULES);
        }
        Ok(())
    }

    /// The same lab with another steering.
    pub(crate) fn steered(&self, steering: Steering) -> Self {
        let config = LabConfig { steering, ..self.config.clone() };
        Self { name: self.name.clone(), config }
    }

    /// All hosts of the lab.
    pub(crate) fn hosts(&self) -> Vec<Host> {
        Host::all(self.config.nodes)
    }

    /// The name of a host's namespace.
    pub(crate) fn namespace(&self, host: Host) -> String {
        format!("{}-{host}", self.name)
    }

    /// The directory of the lab.
    pub(crate) fn directory(&self) -> PathBuf {
        Path::new(DIRECTORY).join(&self.name)
    }

    /// The directory for the files of durable nodes. It exists only while they need it.
    pub(crate) fn disk_directory(&self) -> PathBuf {
        Path::new(DISK_DIRECTORY).join(&self.name)
    }

    /// The control group that slows a disk. It exists only while a disk is slow.
    pub(crate) fn disk_group(&self) -> PathBuf {
        disk_group_of(&self.name)
    }

    /// Removes [`Lab::disk_directory`] and [`Lab::disk_group`], after the end of their processes.
    pub(crate) fn remove_disks(&self) {
        remove_disks_of(&self.name);
    }

    /// Writes a file in the lab's directory.
    pub(crate) fn write(&self, file: &str, text: &str) -> Result<PathBuf, LabError> {
        let path = self.directory().join(file);
        std::fs::write(&path, text).map_err(LabError::file(&path))?;
        Ok(path)
    }

    /// A command on a host. Its process id is that of the program itself.
    pub(crate) fn command(&self, host: Host, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(host), program]);
        command
    }

    /// Runs lines of `ip -batch` on a host.
    pub(crate) fn ip(&self, host: Host, lines: &str) -> Result<(), LabError> {
        run_with_input(Command::new("ip").args(["-n", &self.namespace(host), "-batch", "-"]), lines)
    }

    /// Applies rules of `nft -f` on a host.
    pub(crate) fn nft(&self, host: Host, rules: &str) -> Result<(), LabError> {
        run_with_input(self.command(host, "nft").args(["-f", "-"]), rules)
    }

    /// Total processor time of all processes on a host.
    pub(crate) fn processor_time(&self, host: Host) -> Result<Duration, LabError> {
        let time = |Process { pid, .. }| {
            let pid = pid.as_raw_nonzero().get().cast_unsigned();
            crate::usage::ticked_time(pid).map_err(LabError::file(format!("/proc/{pid}/stat")))
        };
        self.processes(host)?.into_iter().map(time).sum()
    }

    /// The processes on a host.
    pub(crate) fn processes(&self, host: Host) -> Result<Vec<Process>, LabError> {
        processes_in(&self.namespace(host))
    }
}

fn disk_group_of(lab: &str) -> PathBuf {
    Path::new(DISK_GROUPS).join(format!("nearstate-lab.{lab}"))
}

fn remove_disks_of(lab: &str) {
    // Most labs have neither.
    let _ = std::fs::remove_dir_all(Path::new(DISK_DIRECTORY).join(lab));
    let _ = std::fs::remove_dir(disk_group_of(lab));
}

fn exists(namespace: &str) -> bool {
    Path::new(NAMESPACES).join(namespace).exists()
}

/// Returns the namespaces of the lab with this directory.
fn listed_in(directory: &Path) -> Result<Vec<String>, LabError> {
    match std::fs::read_to_string(directory.join(NAMES_FILE)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(LabError::file(directory)(error)),
        names => Ok(names.unwrap_or_default().lines().map(str::to_owned).collect()),
    }
}

/// Removes a namespace with its processes, if it exists.
fn remove(namespace: &str) -> Result<(), LabError> {
    if exists(namespace) {
        end_all_in(namespace)?;
        expect(Command::new("ip").args(["netns", "del", namespace]))?;
    }
    Ok(())
}

fn processes_in(namespace: &str) -> Result<Vec<Process>, LabError> {
    let output = expect(Command::new("ip").args(["netns", "pids", namespace]))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let pids = text.lines().filter_map(|line| Pid::from_raw(line.trim().parse().ok()?));
    let named = |pid: Pid| {
        let name = std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero()));
        Process { pid, name: name.unwrap_or_default().trim().to_owned() }
    };
    Ok(pids.map(named).collect())
}

/// Kills all processes in a namespace except this one. Repeats it, because a killed process may
/// have started children meanwhile.
fn end_all_in(namespace: &str) -> Result<(), LabError> {
    let this = rustix::process::getpid();
    for _ in 0..KILL_ROUNDS {
        let mut all = processes_in(namespace)?;
        all.retain(|process| process.pid != this);
        if all.is_empty() {
            return Ok(());
        }
        for process in all {
            // A process that has already ended is not an error.
            let _ = kill_process(process.pid, Signal::KILL);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Err(LabError::Failed(format!("the processes in {namespace} do not end at SIGKILL")))
}

/// Runs a command to its end. If the command fails, the error contains its output.
pub(crate) fn expect(command: &mut Command) -> Result<Output, LabError> {
    let output = command.stdin(Stdio::null()).output();
    finish(command, output)
}

/// Runs a command with a text as its input.
pub(crate) fn run_with_input(command: &mut Command, text: &str) -> Result<(), LabError> {
    let run = |command: &mut Command| {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        // If the command does not read all its input, its error output says why.
        let _ = child.stdin.take().expect("it is a pipe").write_all(text.as_bytes());
        child.wait_with_output()
    };
    let output = run(command);
    finish(command, output).map(|_| ())
}

fn finish(command: &Command, output: std::io::Result<Output>) -> Result<Output, LabError> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(|word| word.to_string_lossy()).collect();
    let failed = |said: String| LabError::Command { command: words.join(" "), said };
    match output {
        Ok(output) if output.status.success() => Ok(output),
        Ok(output) => {
            let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            Err(failed(if said.is_empty() { output.status.to_string() } else { said }))
        }
        Err(error) => Err(failed(error.to_string())),
    }
}
