//! The experiments of a lab. Each tests one system after the other with the same clients, servers
//! and links, and returns a [`LabReport`].

mod balancer;
mod bgp;
mod changes;
mod connections;
mod domains;
mod dying_backend;
pub(crate) mod edge;
mod elasticity;
mod failure;
mod feedback;
mod filtering;
mod hold;
mod idle;
mod judges;
mod latency;
mod loss;
mod sheet;
pub(crate) mod soak;
mod speed;
pub(crate) mod tenants;
mod throughput;
mod ways;

pub(crate) use speed::Rounds;
pub use ways::Spread;

use super::config::DownloadsConfig;
use super::error::LabError;
use super::namespaces::Lab;
use super::report::LabReport;
use super::system_under_test::System;
use bgp::table::Session;
use std::path::PathBuf;

/// Linux's own default. Hosts may prefer BBR, which spends processor time on its pacing timers.
/// After an outage BBR may also hold back the next bytes for many seconds, although none is lost.
const CONGESTION_CONTROL: &str = "cubic";

/// The experiments, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum Experiment {
    /// Download files, and kill the active host after half of the bytes
    Failure,
    /// Raise and lower the load, while the cluster grows and shrinks with it
    Elasticity,
    /// Change the settings of a cluster during downloads and long connections
    Changes,
    /// Test common protocols with independent client programs
    Judges,
    /// Test which outside packets a NAT lets in, with an independent client program
    Filtering,
    /// Measure the round-trip time of single packets
    Latency,
    /// Measure the packets per second that get through
    Throughput,
    /// Measure the processor time of an idle cluster
    Idle,
    /// Start a system and all servers, and keep them running for manual tests
    Hold,
    /// Compare throughput and processor time of one node and of a cluster with those of nftables
    Speed,
    /// Download files over a link that loses 1 % of the packets, with and without `ips`
    Loss,
    /// Add, restart, kill and stop nodes that attract their traffic by BGP from FRR and BIRD
    Bgp,
    /// Compare the time and memory that a node and BIRD need to learn 600,000 routes
    Routes,
    /// Slow down a backend and add a greedy client: without feedback, with it, and with haproxy
    Feedback,
    /// Check and measure hundreds of tenants with equal addresses; needs no lab, and root only for
    /// the part `kernel`
    Tenants,
    /// Kill and pause the speaker of a provider edge, and count the resets at BIRD and FRR
    Nonstop,
    /// Kill nodes while two customers with equal addresses use an MPLS VPN to another edge
    Edge,
    /// Compare the time and memory that a provider edge and BIRD need to learn a million routes
    EdgeRoutes,
    /// Compare the packet rates of a provider edge, of the NAT and of Open vSwitch
    EdgeSpeed,
    /// Run all functions with real clients, under random faults, changes and backups
    Soak,
    /// Compare the rates of short HTTP connections and of DNS with those of nftables and haproxy
    Connections,
    /// Compare failover, checks and rates of the balancer with those of haproxy and keepalived
    Balancer,
    /// Test an allow list of domains with real clients, and compare its rates with Suricata's
    Domains,
    /// Do `bgp` on links without addresses, with peers that are named by interface
    BgpUnnumbered,
    /// Count the moves of the shared address on a switch, and compare a failover with keepalived
    Switch,
}

/// Options of an experiment.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Lets `connections` load one external address for this time.
    pub(crate) minutes: Option<u32>,
    /// Systems to compare; if empty, all that the experiment supports.
    pub(crate) systems: Vec<System>,
    pub(crate) downloads: DownloadsConfig,
    /// A capture whose flows are sent too.
    pub(crate) mix: Option<PathBuf>,
    /// A file with the routes to learn.
    pub(crate) routes: Option<PathBuf>,
    pub(crate) rounds: Rounds,
    /// If not empty, only clusters are compared, by the ways of their packets.
    pub(crate) ways: Vec<Spread>,
    pub(crate) tenants: tenants::Plan,
    pub(crate) edge: edge::Plan,
    pub(crate) soak: soak::Plan,
}

impl Experiment {
    /// Runs the experiment.
    pub(crate) fn run(self, lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
        match self {
            _ if !options.ways.is_empty() => self.compare_ways(lab, options),
            Self::Failure => failure::run(lab, options),
            Self::Balancer => balancer::run(lab, options),
            Self::Switch => balancer::switch::run(lab, options),
            Self::Bgp => bgp::run(lab, options, bgp::Links::Shared),
            Self::BgpUnnumbered => bgp::run(lab, options, bgp::Links::Unnumbered),
            Self::Routes => bgp::table::run(lab, options, Session::OfNode),
            Self::EdgeRoutes => bgp::table::run(lab, options, Session::OfCluster),
            Self::Nonstop => edge::run(lab, options, edge::nonstop::run),
            Self::Edge => edge::run(lab, options, edge::vpn::run),
            Self::EdgeSpeed => edge::run(lab, options, edge::speed::run),
            Self::Changes => changes::run(lab, options),
            Self::Connections => connections::run(lab, options),
            Self::Domains => domains::run(lab, options),
            Self::Elasticity => elasticity::run(lab, options),
            Self::Feedback => feedback::run(lab, options),
            Self::Filtering => filtering::run(lab, options),
            Self::Hold => hold::run(lab, options),
            Self::Idle => idle::run(lab, options),
            Self::Judges => judges::run(lab, options),
            Self::Latency => latency::run(lab, options),
            Self::Loss => loss::run(lab, options),
            Self::Soak => soak::run(lab, options),
            Self::Speed => speed::run(lab, options),
            Self::Tenants => options.tenants.run(),
            Self::Throughput => throughput::run(lab, options),
        }
    }

    fn compare_ways(self, lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
        match self {
            Self::Failure => failure::compare_ways(lab, options),
            Self::Latency => Ok(latency::compare_ways(lab, options)),
            Self::Speed => speed::compare_ways(lab, options),
            _ => Err(LabError::Failed(
                "only the experiments `latency`, `speed` and `failure` take --ways".to_owned(),
            )),
        }
    }
}
