//! The cluster that is the provider edge under test, and what happens to its speaker.

use super::TIMEOUT;
use super::commands::{Edge, node_at};
use super::fabric::Fabric;
use crate::network::error::LabError;
use crate::network::experiments::bgp::check_hosts;
use crate::network::experiments::bgp::nodes::Nodes;
use crate::network::namespaces::Lab;
use crate::network::system_under_test::within;
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// For this time the switches go on sending a part of the frames to a node that is gone.
const NOTICED_AFTER: Duration = Duration::from_millis(300);
/// The shortest pause. It outlasts a failover, and the time in which BFD fails.
const PAUSE: Duration = Duration::from_secs(2);

/// A running cluster with its links.
pub(super) struct Provider<'a> {
    pub(super) edge: Edge<'a>,
    pub(super) nodes: Nodes<'a>,
    pub(super) fabric: Fabric<'a>,
    pub(super) hosts: Vec<u16>,
    /// The end of each node's file.
    tables: String,
}

impl<'a> Provider<'a> {
    /// Starts a node on each host, with further tables in its file.
    pub(super) fn start(lab: &'a Lab, tables: String) -> Result<Self, LabError> {
        check_hosts(lab)?;
        let fabric = Fabric::new(lab)?;
        let mut nodes = Nodes::new(lab)?;
        let hosts = Vec::from_iter(1..=lab.config.nodes);
        hosts.iter().try_for_each(|host| nodes.start(*host, &tables))?;
        fabric.spread(&hosts)?;
        Ok(Self { edge: Edge::near(lab), nodes, fabric, hosts, tables })
    }

    /// Waits for a speaker on another host than `gone`, and returns its host.
    pub(super) fn speaker(&self, gone: Option<u16>) -> Result<u16, LabError> {
        let mut speaker = None;
        within(TIMEOUT, "a speaker", || {
            speaker = self.edge.speaker().filter(|host| Some(*host) != gone);
            Ok(speaker.is_some())
        })?;
        Ok(speaker.unwrap_or_default())
    }

    /// Lets frames and commands go to all hosts but these.
    fn avoid(&mut self, gone: &[u16]) -> Result<(), LabError> {
        let others = Vec::from_iter(self.hosts.iter().copied().filter(|it| !gone.contains(it)));
        self.edge.nodes = others.iter().copied().map(node_at).collect();
        self.fabric.spread(&others)
    }

    /// Sends nodes a signal, and takes them out of the spread a little later.
    pub(super) fn signal(&mut self, hosts: &[u16], signal: Signal) -> Result<(), LabError> {
        hosts.iter().for_each(|host| self.nodes.running[host].signal(signal));
        std::thread::sleep(NOTICED_AFTER);
        self.avoid(hosts)
    }

    /// Kills the node of a host, and starts a new one when another node is the speaker.
    pub(super) fn kill(&mut self, host: u16) -> Result<(), LabError> {
        self.signal(&[host], Signal::KILL)?;
        self.speaker(Some(host))?;
        self.nodes.start(host, &self.tables)?;
        self.avoid(&[])
    }

    /// Stops the node of a host until another node is the speaker.
    pub(super) fn pause(&mut self, host: u16) -> Result<(), LabError> {
        let began = Instant::now();
        self.signal(&[host], Signal::STOP)?;
        // An earlier question could go to the stopped node, and wait until that is given up.
        std::thread::sleep(PAUSE / 2);
        self.speaker(Some(host))?;
        std::thread::sleep(PAUSE.saturating_sub(began.elapsed()));
        self.resume(&[host])
    }

    /// Lets stopped nodes go on. They get frames before they know what they have missed.
    pub(super) fn resume(&mut self, hosts: &[u16]) -> Result<(), LabError> {
        self.avoid(&[])?;
        hosts.iter().for_each(|host| self.nodes.running[host].signal(Signal::CONT));
        self.nodes.until_ready()
    }
}
