//! The nodes of the experiments with BGP. The experiment starts and ends each one itself.

use super::segments::{KEY, NODES_AS, SEGMENTS};
use crate::network::address_plan::{Host, INSIDE_V6, control};
use crate::network::cluster::{self, KEY_FILE, PORT};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use crate::network::system_under_test::{Daemon, until};
use nearstate_control::DEFAULT_CLUSTER;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

pub(crate) const METRICS_PORT: u16 = 9464;
const METRICS_TIMEOUT: Duration = Duration::from_secs(20);

/// The metrics of a node at one moment.
pub(crate) struct Metrics(String);

impl Metrics {
    /// Asks the node of a host.
    pub(crate) fn read(host: u16) -> Result<Self, LabError> {
        let read = || {
            let mut stream = TcpStream::connect((control(host), METRICS_PORT))?;
            stream.set_read_timeout(Some(METRICS_TIMEOUT))?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
            let mut text = String::new();
            stream.read_to_string(&mut text).map(|_| Self(text))
        };
        read().map_err(LabError::socket)
    }

    /// Adds up the series that begin with this text.
    pub(crate) fn sum(&self, beginning: &str) -> u64 {
        let series = self.0.lines().filter(|line| line.starts_with(beginning));
        series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
    }

    /// Lists the node's dropped packets by reason, and again by the exact reasons of its functions.
    pub(crate) fn drops(&self) -> String {
        let words = Vec::from_iter(self.0.lines().filter_map(|line| {
            let (series, count) = line.rsplit_once("\"} ").filter(|it| it.1 != "0")?;
            let (name, reason) = series.rsplit_once("reason=\"")?;
            if name == "nearstate_dropped_packets_total{" {
                return Some(format!("{count} {reason}"));
            }
            let labels =
                name.strip_prefix("nearstate_function_dropped_packets_total{function=\"")?;
            Some(format!("{count} {reason} in {}", labels.split_once('"')?.0))
        }));
        if words.is_empty() { "none".to_owned() } else { words.join(", ") }
    }
}

/// A cluster with a node on some of the hosts.
pub(crate) struct Nodes<'a> {
    lab: &'a Lab,
    directory: PathBuf,
    pub(crate) running: BTreeMap<u16, Daemon>,
    /// Number of starts so far.
    starts: u32,
    pub(super) links: super::Links,
}

pub(crate) fn program() -> Result<PathBuf, LabError> {
    std::env::current_exe().map_err(LabError::file("nearstate"))
}

/// Writes the file with the MD5 key.
pub(crate) fn key_file(lab: &Lab) -> Result<PathBuf, LabError> {
    let key = lab.write("bgp.key", KEY)?;
    std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600))
        .map_err(LabError::file(&key))?;
    Ok(key)
}

/// Returns the `[router.bgp]` with sessions to both routers, over IPv4 and IPv6.
pub(crate) fn sessions_with_routers(lab: &Lab) -> Result<String, LabError> {
    let key = key_file(lab)?;
    let mut text = format!("[router.bgp]\nas = {NODES_AS}\n");
    for (segment, offers) in SEGMENTS.iter().zip([["default"; 2], ["pools", INSIDE_V6]]) {
        let keys = [format!("key-file = \"{}\"\n", key.display()), String::new()];
        for ((address, offer), key) in segment.of_router().iter().zip(offers).zip(keys) {
            let _ = write!(
                text,
                "[[router.bgp.peer]]\naddress = \"{address}\"\nas = {}\nbfd = true\n{key}\
                 announce = [\"{offer}\"]\naccept = [\"all\"]\n",
                segment.router_as
            );
        }
    }
    Ok(text)
}

impl<'a> Nodes<'a> {
    pub(crate) fn new(lab: &'a Lab) -> Result<Self, LabError> {
        cluster::ensure_key(lab)?;
        Ok(Self {
            lab,
            directory: cluster::fresh_directory(lab)?,
            running: BTreeMap::new(),
            starts: 0,
            links: super::Links::Shared,
        })
    }

    fn file(&self, host: u16) -> PathBuf {
        self.directory.join(format!("n{host}.toml"))
    }

    /// Starts the node of a host with these further tables, and waits until its replicas vote.
    pub(crate) fn start(&mut self, host: u16, bgp: &str) -> Result<(), LabError> {
        self.running.remove(&host);
        self.starts += 1;
        let directory = self.directory.join(format!("n{host}"));
        std::fs::create_dir_all(&directory).map_err(LabError::file(&directory))?;
        let file = self.file(host);
        std::fs::write(&file, self.configuration(host) + bgp).map_err(LabError::file(&file))?;
        let mut command = self.lab.command(Host::Node(host), &program()?.to_string_lossy());
        command.args(["node", "--config"]).arg(file);
        let log = format!("nodes/n{host}.{}.log", self.starts);
        self.running.insert(host, Daemon::start(self.lab, command, &log)?);
        self.until_ready()
    }

    /// Waits until the replicas of all nodes vote.
    pub(crate) fn until_ready(&self) -> Result<(), LabError> {
        for host in self.running.keys() {
            let address = format!("{}:{METRICS_PORT}", control(*host));
            expect(Command::new(program()?).args([
                "ready",
                "--wait",
                "60s",
                "--metrics",
                &address,
            ]))?;
        }
        Ok(())
    }

    /// Adds tables to the configuration of a running node.
    pub(crate) fn extend(&self, host: u16, tables: &str) -> Result<(), LabError> {
        let file = self.file(host);
        let added =
            std::fs::read_to_string(&file).and_then(|it| std::fs::write(&file, it + tables));
        added.map_err(LabError::file(&file))?;
        let mut command = Command::new(program()?);
        command.args(["reload", "--node", &format!("{}:{PORT}", control(host)), "--key-file"]);
        expect(command.arg(self.lab.directory().join(KEY_FILE))).map(drop)
    }

    pub(crate) fn metrics(&self, host: u16) -> Result<Metrics, LabError> {
        Metrics::read(host)
    }

    /// Waits until all BFD sessions of a node are up. Routers notice its end only then.
    pub(crate) fn until_watched(&self, host: u16) -> Result<(), LabError> {
        let sessions = if self.links == super::Links::Shared { 4 } else { 2 };
        until("BFD", || Ok(self.metrics(host)?.sum("nearstate_bfd_up") == sessions))
    }

    fn configuration(&self, host: u16) -> String {
        let seeds: Vec<_> =
            self.running.keys().map(|it| format!("{}:{PORT}", control(*it))).collect();
        let start = match seeds.is_empty() {
            true => format!("{{ form = {{ shards = {} }} }}", self.lab.config.nodes),
            false => format!("{{ join = {{ seeds = {seeds:?} }} }}"),
        };
        let listen = control(host);
        let directory = self.directory.join(format!("n{host}"));
        let directory = directory.display();
        let key = self.lab.directory().join(KEY_FILE);
        let mut text = format!(
            "cluster = \"{DEFAULT_CLUSTER}\"\nname = \"n{host}\"\nlisten = \"{listen}:{PORT}\"\n\
             metrics = \"{listen}:{METRICS_PORT}\"\nkey-file = \"{}\"\nstart = {start}\n\
             directory = \"{directory}\"\nstate-directory = \"{directory}\"\n\
             shared-memory-reads = false\n{}",
            key.display(),
            cluster::port_and_chain(&self.lab.config),
        );
        for segment in SEGMENTS.iter().filter(|_| self.links == super::Links::Shared) {
            let side = segment.side;
            let shared = segment.networks(1);
            let own = segment.of_host(host);
            let _ = writeln!(
                text,
                "[router.{side}]\nmac = {:?}\naddresses = {shared:?}\nnode-addresses = {own:?}",
                segment.mac
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_name_only_the_reasons_with_packets() {
        let text = "nearstate_dropped_packets_total{reason=\"filtered\"} 0\n\
                    nearstate_dropped_packets_total{reason=\"no-mapping\"} 10\n\
                    nearstate_dropped_packets_total{reason=\"table-full\"} 7\n\
                    nearstate_function_dropped_packets_total\
                    {function=\"nat\",label=\"\",reason=\"forward-taken\"} 1\n\
                    nearstate_tenant_dropped_packets_total{reason=\"table-full\",tenant=\"a\"} 7\n\
                    nearstate_shard_entries{shard=\"1\"} 3\n";
        let drops = "10 no-mapping, 7 table-full, 1 forward-taken in nat";
        assert_eq!(Metrics(text.to_owned()).drops(), drops);
        assert_eq!(Metrics(String::new()).drops(), "none");
    }
}
