//! Simulates a whole cluster in one thread from one seed, and checks what its clients observed.
//!
//! A simulation runs production code on simulated hosts. Nothing in a simulation waits for real
//! time.
//!
//! **Invariant:** A simulation depends only on its seed and its options: on no real clock, no order
//! of a hash table and no other thread. So the same seed repeats every event exactly. Test:
//! `the_same_seed_lets_the_same_happen_to_the_last_event`.
//!
//! [`evidence`] holds the checks, which also judge real processes under real faults.

pub mod client;
mod cluster;
pub mod dice;
pub mod evidence;
mod functions;
mod log;
mod processes;
pub mod replica;
mod traffic;
mod words;
mod world;

use client::Habits;
pub use cluster::{Followers, Outcome};
pub use evidence::follower_checks::FollowerHits;
pub use functions::{Coverage, FunctionScenario, TalkCounts};

pub use traffic::recording::Recording;
use traffic::wires::Tenant;
pub use world::fault_targets::Aim;
pub use world::faults::{Counts, Kind};
pub use world::network::Traffic;

/// The workload of a simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Clients read and write registers, through every kind of read that the store offers.
    Registers,
    /// Hosts exchange packets through a firewall and a NAT or load balancer.
    Packets,
}

/// Options of a simulation; the seed decides the rest.
#[derive(Clone, Debug)]
pub struct Options {
    /// Duration of the phase with faults.
    pub faulty_ns: u64,
    /// Number of hosts, at least three; `None`: the seed decides.
    pub nodes: Option<u8>,
    /// Whether nodes keep their logs on disk; `None`: the seed decides.
    pub durable: Option<bool>,
    /// Workload; `None`: the seed decides.
    pub profile: Option<Profile>,
    /// Recorded traffic to replay; `None`: generated packets.
    pub recording: Option<Recording>,
    /// Target of the faults; `None`: the seed decides.
    pub aim: Option<Aim>,
    /// Whether operators change the cluster's key again and again.
    pub key_changes: bool,
    /// Timing of the clients' operations.
    pub habits: Habits,
}

impl Default for Options {
    fn default() -> Self {
        let habits = Habits { window_ns: 500_000_000, rest_ns: 10_000_000, patience_ms: 5_000 };
        Self {
            faulty_ns: 10_000_000_000,
            nodes: None,
            durable: None,
            profile: None,
            recording: None,
            aim: None,
            key_changes: false,
            habits,
        }
    }
}

/// Runs the simulation of a seed.
///
/// # Errors
/// Fails if no temporary directory can be created for the tables.
pub fn simulate(seed: u64, options: &Options) -> std::io::Result<Outcome> {
    let regions = tempfile::tempdir()?;
    Ok(cluster::Cluster::new(dice::Dice::new(seed), regions.path(), options, None, None).run())
}

/// Runs the simulation of a seed with followers that behave as given, whatever the seed draws.
///
/// # Errors
/// As [`simulate`].
pub fn simulate_with_followers(
    seed: u64,
    options: &Options,
    followers: Followers,
) -> std::io::Result<Outcome> {
    let regions = tempfile::tempdir()?;
    let dice = dice::Dice::new(seed);
    Ok(cluster::Cluster::new(dice, regions.path(), options, None, Some(followers)).run())
}

/// Runs a simulation in which operators also change failure domains, drains and chosen owners.
///
/// # Errors
/// As [`simulate`].
pub fn simulate_with_placement(seed: u64, options: &Options) -> std::io::Result<Outcome> {
    let regions = tempfile::tempdir()?;
    let mut cluster =
        cluster::Cluster::new(dice::Dice::new(seed), regions.path(), options, None, None);
    cluster.changes_placement = true;
    Ok(cluster.run())
}

/// Runs a simulation with the settings and packets of a function's scenario.
///
/// The options `profile` and `recording` have no effect. [`Aim::Upgrades`] becomes
/// [`Aim::Anything`], and [`Aim::Operators`] gets durable nodes.
///
/// # Errors
/// As [`simulate`].
pub fn simulate_function(
    seed: u64,
    options: &Options,
    scenario: FunctionScenario,
) -> std::io::Result<Outcome> {
    let play = functions::Play::new(scenario, Tenant::Default, dice::Dice::new(!seed));
    simulate_play(seed, options, play)
}

/// Does [`simulate_function`] in the chain of a tenant beside `default`.
///
/// # Errors
/// As [`simulate`].
#[doc(hidden)]
pub fn simulate_function_as_tenant(
    seed: u64,
    options: &Options,
    scenario: FunctionScenario,
) -> std::io::Result<Outcome> {
    let play = functions::Play::new(scenario, Tenant::Other, dice::Dice::new(!seed));
    simulate_play(seed, options, play)
}

/// Runs a simulation in which `default` and a tenant have a chain that the seed draws from all
/// functions. The options change as in [`simulate_function`].
///
/// # Errors
/// As [`simulate`].
#[doc(hidden)]
pub fn simulate_together(seed: u64, options: &Options) -> std::io::Result<Outcome> {
    simulate_play(seed, options, functions::Play::together(seed, false, options.faulty_ns))
}

/// Sends the same packets through that chain of both tenants without faults, and compares frames,
/// drops, counters and reports.
///
/// # Errors
/// As [`simulate`].
#[doc(hidden)]
pub fn compare_tenants(seed: u64, options: &Options) -> std::io::Result<Outcome> {
    // Each of three nodes has all replicas, so the one with the packets can answer all questions.
    let options =
        Options { nodes: Some(3), aim: Some(Aim::Anything), key_changes: false, ..options.clone() };
    simulate_play(seed, &options, functions::Play::together(seed, true, options.faulty_ns))
}

fn simulate_play(seed: u64, options: &Options, play: functions::Play) -> std::io::Result<Outcome> {
    let regions = tempfile::tempdir()?;
    let options = cluster::options_for_functions(seed, options);
    Ok(cluster::Cluster::new(dice::Dice::new(seed), regions.path(), &options, Some(play), None)
        .run())
}

/// Runs a simulation in which the cluster is also a provider edge with two BGP peers.
///
/// [`Aim::Upgrades`] and [`Aim::Operators`] change as in [`simulate_function`].
///
/// # Errors
/// As [`simulate`].
pub fn simulate_edge(seed: u64, options: &Options) -> std::io::Result<Outcome> {
    let regions = tempfile::tempdir()?;
    let options = cluster::options_for_functions(seed, options);
    let mut cluster =
        cluster::Cluster::new(dice::Dice::new(seed), regions.path(), &options, None, None);
    cluster.edge = Some(cluster::EdgePlay::new(dice::Dice::new(!seed)));
    Ok(cluster.run())
}

/// Returns the simulation's true time and the running node, for log lines.
#[must_use]
pub fn here() -> (nearstate_store::Time, nearstate_store::NodeId) {
    log::here()
}
