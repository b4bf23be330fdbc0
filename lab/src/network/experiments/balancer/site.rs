//! One switch with a client, three hosts for balancers, and a host with all backends.

use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use crate::network::system_under_test::Daemon;
use std::process::Command;

pub(super) const SWITCH: Host = Host::Added("lan");
pub(super) const USER: Host = Host::Added("user");
pub(super) const SERVERS: Host = Host::Added("backends");
/// They have the addresses 10.0.0.11 to 10.0.0.13.
pub(super) const BALANCERS: [Host; 3] =
    [Host::Added("lb1"), Host::Added("lb2"), Host::Added("lb3")];
pub(super) const BACKENDS: [&str; 2] = ["10.0.0.21", "10.0.0.22"];
pub(super) const SERVICE: &str = "10.0.0.80";
/// The directory of all files, within that of the lab.
const FILES: &str = "balancer";

/// Dropping it removes the hosts with their processes.
pub(super) struct Site<'a> {
    pub(super) lab: &'a Lab,
}

impl<'a> Site<'a> {
    pub(super) fn build(lab: &'a Lab) -> Result<Self, LabError> {
        let site = Self { lab };
        let files = lab.directory().join(FILES);
        // Only a later run finds files.
        let _ = std::fs::remove_dir_all(&files);
        std::fs::create_dir(&files).map_err(LabError::file(&files))?;
        lab.add_host(SWITCH)?;
        lab.ip(SWITCH, "link add switch up type bridge\n")?;
        for (host, last) in BALANCERS.into_iter().zip(11..).chain([(USER, 7), (SERVERS, 21)]) {
            lab.add_host(host)?;
            site.run(host, "sysctl -qw net.ipv4.ip_forward=0")?;
            let peer = format!("peer name eth0 netns {}", lab.namespace(host));
            lab.ip(SWITCH, &format!("link add {host} up master switch type veth {peer}\n"))?;
            lab.ip(host, &format!("addr add 10.0.0.{last}/24 dev eth0\nlink set eth0 up\n"))?;
        }
        lab.ip(SERVERS, &format!("addr add {}/24 dev eth0\n", BACKENDS[1]))?;
        Ok(site)
    }

    pub(super) fn directory(&self) -> String {
        self.lab.directory().join(FILES).display().to_string()
    }

    pub(super) fn write(&self, file: &str, text: &str) -> Result<(), LabError> {
        self.lab.write(&format!("{FILES}/{file}"), text).map(drop)
    }

    /// Returns a command in the directory of the files. `nearstate` stands for this program.
    pub(super) fn command(&self, host: Host, words: &str) -> Command {
        let this = std::env::current_exe().unwrap_or_default();
        let mut words = words.split_whitespace();
        let mut command = match words.next().unwrap_or_default() {
            "nearstate" => self.lab.command(host, &this.to_string_lossy()),
            program => self.lab.command(host, program),
        };
        command.args(words).current_dir(self.directory()).env("LC_ALL", "C");
        command
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) fn run(&self, host: Host, words: &str) -> Result<String, LabError> {
        Ok(String::from_utf8_lossy(&expect(&mut self.command(host, words))?.stdout).into_owned())
    }

    pub(super) fn start(&self, host: Host, name: &str, words: &str) -> Result<Daemon, LabError> {
        Daemon::start(self.lab, self.command(host, words), &format!("{FILES}/{name}.log"))
    }

    /// Takes link and processes from the host to which the switch sends the service's frames.
    pub(super) fn lose_active_host(&self) -> Result<(), LabError> {
        self.lab.end_all_at(self.unplug_active_host()?)
    }

    /// Takes only the link, and returns that host.
    pub(super) fn unplug_active_host(&self) -> Result<Host, LabError> {
        let neighbour = self.run(USER, &format!("ip neigh show {SERVICE}"))?;
        let mac = neighbour.split(' ').nth(4).unwrap_or_default();
        let entry = self.run(SWITCH, &format!("bridge fdb get {mac} br switch"))?;
        let active = BALANCERS.into_iter().find(|host| entry.contains(&format!("dev {host} ")));
        let active =
            active.ok_or_else(|| LabError::Failed(format!("no host is active: {entry}")))?;
        self.lab.ip(SWITCH, &format!("link set {active} down\n"))?;
        Ok(active)
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        // The next experiment tries again.
        let _ = self.lab.remove_added_hosts();
    }
}
