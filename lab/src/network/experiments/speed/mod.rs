//! Compares throughput and processor time of one node and of a cluster with those of nftables.
//!
//! All hosts share the processors of one machine, and its speed drifts. So the generators do as
//! little as they can, the systems take turns in several rounds, and the report has medians. Each
//! system is compared with nftables on the same [`Route`].

pub(super) mod bulk;
pub(super) mod datagrams;
pub(super) mod meter;
mod report;
pub(super) mod route;

use super::Options;
use super::ways::{self, Figure, Measured, RemoteMode, Spread, Target, Variant};
use crate::network::address_plan::Host;
use crate::network::config::{LabConfigError, in_range};
use crate::network::error::LabError;
use crate::network::kernel_share::PacketCounts;
use crate::network::linux_systems::{Rules, rules};
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::steering::Steering;
use crate::network::system_under_test::{Standing, System};
use meter::Reading;
use route::Route;
use std::time::Duration;

/// The systems on each route. Plain forwarding shows what the generators could do.
const SYSTEMS: [System; 3] = [System::Forwarding, System::Nftables, System::Cluster];

/// How often and how long each load is measured with each system.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rounds {
    pub(super) count: u32,
    pub(super) time: Duration,
}

impl Rounds {
    /// Checks the values, and takes the defaults for missing ones.
    pub(crate) fn new(count: Option<u32>, time: Option<Duration>) -> Result<Self, LabConfigError> {
        let count = count.unwrap_or(3);
        let time = time.unwrap_or(Duration::from_secs(1));
        in_range("--rounds", count, 1, 100)?;
        let time_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        in_range("--seconds (in ms)", time_ms, 100, 60_000)?;
        Ok(Self { count, time })
    }
}

/// The traffic of one measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    /// Downloads in frames of 1500 bytes.
    Tcp,
    /// Downloads in long frames of many segments.
    TcpLongFrames,
    /// UDP in frames of 64 bytes.
    Udp,
}

impl Load {
    const ALL: [Self; 3] = [Self::Tcp, Self::TcpLongFrames, Self::Udp];

    fn measure(self, lab: &Lab, route: Route, time: Duration) -> Result<Reading, LabError> {
        if self == Self::Udp {
            return datagrams::measure(lab, route, time);
        }
        lab.set_long_frames(self == Self::TcpLongFrames)?;
        bulk::measure(lab, route, &Default::default(), time)
    }
}

/// One system on one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Candidate {
    route: Route,
    system: System,
}

impl Candidate {
    /// The number of hosts that the system runs on, in a lab with this many.
    fn hosts(self, nodes: u16) -> u16 {
        if self.system == System::Cluster && self.route == Route::Routed { nodes } else { 1 }
    }

    fn name(self, nodes: u16) -> String {
        match self.system {
            System::Cluster => nearstate_text::counted(self.hosts(nodes).into(), "node"),
            system => system.name().to_owned(),
        }
    }

    /// Starts the system, and measures each load once.
    fn take_turn(self, whole: &Lab, time: Duration) -> Result<Vec<Sample>, LabError> {
        let mut lab = whole.clone();
        lab.config.nodes = self.hosts(whole.config.nodes);
        if self.route == Route::Direct {
            // A single next hop needs no steerer.
            lab.config.steering = Steering::Flows;
        }
        let standing = Standing::start(&lab, self.system)?;
        if self.system == System::Nftables {
            lab.nft(Host::Node(1), &rules(Rules::Least))?;
        }
        let mut counted = PacketCounts::default();
        let mut samples = Vec::new();
        for load in Load::ALL {
            let reading = load.measure(&lab, self.route, time)?;
            let before = core::mem::replace(&mut counted, standing.packet_counts()?);
            samples.push(Sample { candidate: self, load, reading, packets: counted.since(before) });
        }
        Ok(samples)
    }
}

/// One measurement.
#[derive(Clone, Copy, Debug)]
struct Sample {
    candidate: Candidate,
    load: Load,
    reading: Reading,
    /// The nodes' packets of the whole load, with the start of its flows.
    packets: PacketCounts,
}

/// Compares the ways of packets under the loads with frames of up to 1500 bytes.
pub(super) fn compare_ways(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let rate = |lab: &Lab, load: Load, factor: f64| {
        let Reading { rate, .. } = load.measure(lab, Route::Routed, options.rounds.time)?;
        let failure = (rate <= 0.0).then(|| "nothing passed".to_owned());
        Ok(Measured { value: rate * factor, failure })
    };
    let figures = [
        Figure {
            name: "UDP, 64 B, Mpps",
            decimals: 3,
            targets: &[
                (Variant::Unsteered(Spread::Flows, RemoteMode::Replicas), Target::AtLeast(0.9)),
                (Variant::Unsteered(Spread::Flows, RemoteMode::Detours), Target::AtLeast(0.6)),
            ],
            measure: &|lab, _| rate(lab, Load::Udp, 1e-6),
        },
        Figure {
            name: "TCP, 1500 B, Gbit/s",
            decimals: 2,
            targets: &[],
            measure: &|lab, _| rate(lab, Load::Tcp, 8e-9),
        },
    ];
    let report = ways::compare(lab, options, "speed-ways", &figures);
    lab.set_long_frames(lab.config.large_packets)?;
    Ok(report)
}

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    let is_wanted =
        |system: &System| options.systems.is_empty() || options.systems.contains(system);
    if !options.systems.iter().all(|system| SYSTEMS.contains(system)) {
        return Err(LabError::Failed(
            "this experiment supports only the systems `forwarding`, `nftables` and `cluster`"
                .to_owned(),
        ));
    }
    let on_route = |route| {
        SYSTEMS.into_iter().filter(is_wanted).map(move |system| Candidate { route, system })
    };
    let candidates: Vec<Candidate> = Route::ALL.into_iter().flat_map(on_route).collect();
    let Rounds { count, time } = options.rounds;
    let machine = crate::machine();
    let mut samples = Vec::new();
    for round in 1..=count {
        for candidate in &candidates {
            let name = candidate.name(lab.config.nodes);
            eprintln!("round {round} of {count}: {name}, {} ...", candidate.route.name());
            samples.extend(candidate.take_turn(lab, time)?);
        }
    }
    lab.set_long_frames(lab.config.large_packets)?;
    let run = report::Run { config: &lab.config, rounds: options.rounds, machine };
    Ok(run.report(&candidates, &samples))
}
