//! `lab run connections`: one request on each new connection, through a NAT and through a balancer.
//!
//! The gateways take turns, and each round starts them with empty tables. In the last round each
//! cluster also loses a node that gets packets.

mod clients;
mod gateways;
mod hosts;
mod report;
mod sustained;

use super::Options;
use super::speed::meter::Reading;
use crate::network::address_plan::Host;
use crate::network::cluster::Accident;
use crate::network::error::LabError;
use crate::network::kernel_share::PacketCounts;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::system_under_test::{Standing, until};
use clients::{Exchanges, Protocol};
use gateways::Gateway;
use hosts::Hosts;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Answers before a kill, and again after it.
const ANSWERS_AROUND_KILL: u64 = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Function {
    Nat,
    /// A NAT with a mapping for each connection.
    ServerNat,
    Balancer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Load {
    protocol: Protocol,
    at_once: usize,
}

const LOADS: [Load; 4] = [
    Load { protocol: Protocol::Http, at_once: 64 },
    Load { protocol: Protocol::Http, at_once: 1 },
    Load { protocol: Protocol::Dns, at_once: 64 },
    Load { protocol: Protocol::Dns, at_once: 1 },
];

/// What one row of the report measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Setting {
    function: Function,
    gateway: Gateway,
    load: Load,
}

/// One measurement. All but its reading include the warm-up.
struct Sample {
    setting: Setting,
    reading: Reading,
    exchanges: Exchanges,
    counts: PacketCounts,
    control_frames: u64,
}

/// The exchanges around the loss of a node.
struct Kill {
    setting: Setting,
    exchanges: Exchanges,
}

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    if let Some(minutes) = options.minutes {
        return sustained::run(lab, minutes);
    }
    let Options { systems, rounds, .. } = options;
    let is_wanted = |it: &&Gateway| systems.is_empty() || systems.contains(&it.system());
    let mut samples = Vec::new();
    let mut kills = Vec::new();
    for function in Function::ALL {
        let hosts = Hosts::start(lab, function)?;
        for round in 1..=rounds.count {
            for &gateway in Gateway::all_for(function).iter().filter(is_wanted) {
                eprintln!("{}, round {round}: {} ...", function.name(), gateway.name());
                let lab = &gateway.configure(lab, function, rounds.time);
                let running = gateway.start(lab, function)?;
                let bench = Bench { lab, hosts: &hosts, system: &running.system };
                let is_served =
                    |it: &Load| gateway != Gateway::Haproxy || it.protocol == Protocol::Http;
                for load in LOADS.into_iter().filter(is_served) {
                    samples.push(bench.measure(Setting { function, gateway, load }, rounds.time)?);
                }
                if round == rounds.count
                    && running.system.cluster.is_some()
                    && lab.config.nodes >= 3
                {
                    kills.push(bench.kill(Setting { function, gateway, load: LOADS[0] })?);
                }
            }
        }
    }
    Ok(report::of(&samples, &kills))
}

impl Function {
    const ALL: [Self; 3] = [Self::Nat, Self::ServerNat, Self::Balancer];

    const fn name(self) -> &'static str {
        match self {
            Self::Nat => "NAT",
            Self::ServerNat => "server NAT",
            Self::Balancer => "balancer",
        }
    }
}

/// A running gateway between its hosts.
struct Bench<'a> {
    lab: &'a Lab,
    hosts: &'a Hosts<'a>,
    system: &'a Standing<'a>,
}

impl Bench<'_> {
    fn measure(&self, setting: Setting, time: Duration) -> Result<Sample, LabError> {
        let clients = self.hosts.clients(setting.load);
        let counts_before = self.system.packet_counts()?;
        let frames_before = self.control_frames()?;
        let (reading, exchanges) = self.hosts.measure(&clients, time)?;
        let control_frames = self.control_frames()? - frames_before;
        let counts = self.settled_counts()?.since(counts_before);
        Ok(Sample { setting, reading, exchanges, counts, control_frames })
    }

    /// Returns the counts of the nodes once they have stored all deferred changes.
    fn settled_counts(&self) -> Result<PacketCounts, LabError> {
        let mut counts = self.system.packet_counts()?;
        until("the last deferred commit", || {
            let earlier = core::mem::replace(&mut counts, self.system.packet_counts()?);
            Ok(counts.deferred_commits == earlier.deferred_commits)
        })?;
        Ok(counts)
    }

    /// Returns the frames that all nodes have received on the control network.
    fn control_frames(&self) -> Result<u64, LabError> {
        let of_node = |number| {
            let read = || std::fs::read_to_string("/proc/thread-self/net/dev");
            let text = self.lab.at(Host::Node(number), read)?;
            let count = text.split_once("control:").and_then(|it| it.1.split_whitespace().nth(1));
            let count = count.and_then(|count| count.parse::<u64>().ok());
            count.ok_or_else(|| LabError::Failed(format!("n{number} has no link `control`")))
        };
        (1..=self.lab.config.nodes).map(of_node).sum()
    }

    fn kill(&self, setting: Setting) -> Result<Kill, LabError> {
        let Self { lab, hosts, system } = *self;
        let clients = hosts.clients(setting.load);
        let answered = AtomicU64::new(0);
        let ended = AtomicBool::new(false);
        let wait_for_answers = || {
            let wanted = answered.load(Ordering::Relaxed) + ANSWERS_AROUND_KILL;
            until("a way for connections", || Ok(answered.load(Ordering::Relaxed) >= wanted))
        };
        std::thread::scope(|scope| {
            let running =
                scope.spawn(|| lab.at(hosts.of_clients, || clients.run(&ended, &answered)));
            let killed = wait_for_answers().and_then(|()| system.harm(Accident::Kill));
            let recovered = killed.and_then(|()| wait_for_answers());
            ended.store(true, Ordering::Relaxed);
            let exchanges = running.join().expect("the clients do not panic")?;
            recovered.map(|()| Kill { setting, exchanges })
        })
    }
}
