//! Sends pings through the VPN, and lets others say where they went: tshark in the core, and the
//! kernels of the sites.
//!
//! The customers have the same addresses, so the length of a ping tells its customer and family.

use super::commands::Site;
use super::fabric::SWITCH;
use super::far::PORTS;
use crate::network::error::LabError;
use crate::network::experiments::bgp::segments::SEGMENTS;
use crate::network::namespaces::{Lab, expect, find_program};
use crate::network::stream::Count;
use crate::network::system_under_test::{Daemon, until, within};
use rustix::process::Signal;
use std::collections::{BTreeMap, BTreeSet};

/// The IP lengths of the pings of each customer, for IPv4 and IPv6.
pub(super) const LENGTHS: [[u16; 2]; 2] = [[901, 902], [903, 904]];
const HEADERS: [u16; 2] = [20 + 8, 40 + 8];
const CAPTURE_LOG: &str = "tshark.log";

fn log(lab: &Lab, name: &str) -> Result<String, LabError> {
    let path = lab.directory().join(name);
    std::fs::read_to_string(&path).map_err(LabError::file(path))
}

/// Returns the command that pings from behind a site's router to the far site.
pub(super) fn ping(lab: &Lab, sites: [Site; 2], family: usize) -> std::process::Command {
    let [from, to] = sites;
    let bytes = LENGTHS[usize::from(from.target - 1)][family] - HEADERS[family];
    let mut command = lab.command(from.host, "ping");
    command.args(["-nq", "-s", &bytes.to_string(), "-I", &from.behind()[family]]);
    command.arg(&to.addresses(2)[family]);
    command
}

/// Twenty pings a second.
pub(super) struct Pings {
    process: Daemon,
    log: String,
}

impl Pings {
    pub(super) fn start(lab: &Lab, sites: [Site; 2], family: usize) -> Result<Self, LabError> {
        let mut command = ping(lab, sites, family);
        let log = format!("ping-{}{family}.log", sites[0].host);
        command.args(["-i", "0.05"]);
        Ok(Self { process: Daemon::start(lab, command, &log)?, log })
    }

    pub(super) fn end(mut self, lab: &Lab) -> Result<Count, LabError> {
        self.process.signal(Signal::INT);
        until("the end of ping", || Ok(!self.process.is_alive()))?;
        let said = log(lab, &self.log)?;
        let line = said.lines().find(|line| line.contains("transmitted")).unwrap_or_default();
        let mut numbers = line.split(' ').filter_map(|word| word.parse().ok());
        let count =
            numbers.next().zip(numbers.next()).map(|(sent, received)| Count { sent, received });
        count.ok_or_else(|| LabError::Failed(format!("ping has failed: {said}")))
    }
}

/// Lets the kernel of a site count the pings of its own customer and of the other one.
pub(super) fn count_arrivals(lab: &Lab, site: &Site) -> Result<(), LabError> {
    let own = usize::from(site.target - 1);
    let rules = [own, 1 - own].map(|customer| {
        let [v4, v6] = LENGTHS[customer];
        format!("  meta l4proto {{ 1, 58 }} meta length {{ {v4}, {v6} }} counter\n")
    });
    let hook = "type filter hook prerouting priority raw";
    lab.nft(
        site.host,
        &format!("table inet pings {{\n chain arrivals {{\n  {hook}\n{} }}\n}}\n", rules.concat()),
    )
}

/// Returns both counts of [`count_arrivals`].
pub(super) fn arrivals(lab: &Lab, site: &Site) -> Result<[u64; 2], LabError> {
    let said = expect(lab.command(site.host, "nft").args(["list", "table", "inet", "pings"]))?;
    let said = String::from_utf8_lossy(&said.stdout).into_owned();
    let counts = said.split("packets ").filter_map(|it| it.split(' ').next()?.parse().ok());
    Vec::from_iter(counts).try_into().map_err(|_| LabError::Failed(format!("nft said: {said}")))
}

/// The pings of one length on their way in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Echo {
    pub(super) length: u16,
    pub(super) is_reply: bool,
}

/// tshark on the links of both edges to the core.
pub(super) struct Capture(Daemon);

impl Capture {
    pub(super) fn start(lab: &Lab) -> Result<Self, LabError> {
        find_program("tshark")?;
        let mut command = lab.command(SWITCH, "tshark");
        command.args([
            "-nlp",
            "-f",
            "greater 900 and less 950",
            "-i",
            SEGMENTS[1].side,
            "-i",
            PORTS[1],
        ]);
        command.args(["-Y", "icmp.type in {0, 8} or icmpv6.type in {128, 129}", "-T", "fields"]);
        for field in ["mpls.label", "ip.len", "ipv6.plen", "icmp.type", "icmpv6.type"] {
            command.args(["-e", field]);
        }
        let capture = Self(Daemon::start(lab, command, CAPTURE_LOG)?);
        within(
            super::TIMEOUT,
            "tshark",
            || Ok(log(lab, CAPTURE_LOG)?.contains("Capture started")),
        )?;
        Ok(capture)
    }

    /// Returns the label stacks that each kind of ping had, such as `300/2014`.
    pub(super) fn end(self, lab: &Lab) -> Result<BTreeMap<Echo, BTreeSet<String>>, LabError> {
        self.0.finish();
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        for line in log(lab, CAPTURE_LOG)?.lines() {
            let [labels, v4, v6, kind, kind_v6] = Vec::from_iter(line.split('\t'))[..] else {
                continue;
            };
            let Ok(length) = v4.parse().or(v6.parse().map(|payload: u16| payload + 40)) else {
                continue;
            };
            let echo = Echo { length, is_reply: kind == "0" || kind_v6 == "129" };
            let stack =
                if labels.is_empty() { "none".to_owned() } else { labels.replace(',', "/") };
            all.entry(echo).or_default().insert(stack);
        }
        Ok(all)
    }
}
