//! The demo: sends packets through a cluster of real node processes, kills a node, and compares
//! every packet with a run through a single node.

pub(crate) mod console;
mod error;
pub(crate) mod evaluation;
pub(crate) mod nodes;
pub(crate) mod packets;
mod random;
pub(crate) mod sending;
mod signature;
mod watch;

pub use error::DemoError;
pub use packets::traffic::{FLOWS_MAX, PACKETS_MAX, TrafficSpec};
pub use sending::steerer::Steer;
pub use watch::watch_demo;

use console::Console;
use evaluation::report::{Accesses, CaptureReport, Counts, Report};
use evaluation::{advice, compare, results};
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::{ChainConfig, FunctionName};
use nearstate_nf_node::config::remote::RemoteTransport;
use nearstate_nf_node::packet::nat64_prefix::Nat64Prefix;
use nearstate_nf_node::port::capture::Restored;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nodes::cluster;
use nodes::run::{ClusterRun, Staging};
use packets::frames::Frames;
use packets::script::{FlowRoles, Ipv6Prefixes, Script};
use packets::{capture, traffic};
use sending::baseline;
use sending::outcome::Outcomes;
use std::io::Write;
use std::net::Ipv6Addr;
use std::path::PathBuf;

/// Number of slots of the demo's cluster.
pub(crate) const SLOTS: u32 = 1024;

/// Smallest number of nodes that keeps a majority after the loss of one.
pub const NODES_FOR_KILL: u8 = 3;

/// Source of the packets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// A capture file.
    Capture(PathBuf),
    /// Generated traffic.
    Generated(TrafficSpec),
}

/// Destination of the JSON report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JsonTo {
    /// Standard output; the progress messages then go to standard error.
    Stdout,
    /// A file.
    File(PathBuf),
}

/// Settings of a demo.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DemoPlan {
    /// Source of the packets.
    pub source: Source,
    /// Number of nodes.
    pub nodes: u8,
    /// The network functions.
    pub chain: ChainConfig,
    /// How packets are distributed over the nodes.
    pub steer: Steer,
    /// Share of the packets after which a node is killed, in percent.
    pub kill_percent: Option<u8>,
    /// Number of slots that move while packets flow.
    pub moves: Option<u32>,
    /// How nodes read the tables of other nodes.
    pub transport: RemoteTransport,
    /// Factor for the times of elections and leases.
    pub slower: u8,
    /// Number of packet threads of each node.
    pub pipes: u16,
    /// Number of threads of each node's store.
    pub store_threads: u16,
    /// Seed of all random choices.
    pub seed: u64,
    /// Directory for the forwarded packets, the report and the logs.
    pub out: Option<PathBuf>,
    /// Destination of the JSON report.
    pub json: Option<JsonTo>,
}

impl DemoPlan {
    /// Plans a run of three nodes with one thread of each kind, without a kill and without files.
    #[must_use]
    pub const fn new(source: Source, chain: ChainConfig) -> Self {
        Self {
            source,
            nodes: NODES_FOR_KILL,
            chain,
            steer: Steer::Owner,
            kill_percent: None,
            moves: None,
            transport: RemoteTransport::Auto,
            slower: 1,
            pipes: 1,
            store_threads: 1,
            seed: 1,
            out: None,
            json: None,
        }
    }

    /// Checks that the settings fit together.
    ///
    /// # Errors
    /// If there are fewer packets than flows, or too few nodes for a kill or for moves.
    pub const fn check(&self) -> Result<(), DemoError> {
        if let Source::Generated(TrafficSpec { flows, packets, .. }) = self.source
            && packets < flows
        {
            return Err(DemoError::TooFewPackets { flows, packets });
        }
        if self.kill_percent.is_some() && self.nodes < NODES_FOR_KILL {
            return Err(DemoError::TooFewNodes { nodes: self.nodes, needed: NODES_FOR_KILL });
        }
        if self.moves.is_some() && self.nodes < 2 {
            return Err(DemoError::OneShard);
        }
        Ok(())
    }
}

/// Runs a demo. Returns true if every packet has the right outcome and at least one passed.
///
/// # Errors
/// If the plan is invalid, a file cannot be used, or the cluster does not start.
pub fn run_demo(plan: &DemoPlan) -> Result<bool, DemoError> {
    // Errors in the plan are reported before anything starts.
    plan.check()?;
    let staged = signature::staged(plan);
    let plan = staged.as_ref().unwrap_or(plan);
    let chain = Chain::new(&plan.chain, SLOTS)?;
    results::check(plan)?;
    let mut console = Console::begin(plan.json == Some(JsonTo::Stdout));
    let (frames, restored) = load_packets(plan, &console)?;
    let (frames, staging) =
        if staged.is_some() { signature::around(&frames) } else { (frames, Staging::default()) };
    let script = Script::new(frames, &roles(&plan.chain));
    console.log_event(&format!("{} packets of {} flows", script.len(), script.flow_count()));
    if plan.nodes < NODES_FOR_KILL {
        console
            .log_event(&format!("no node is killed: a kill needs at least {NODES_FOR_KILL} nodes"));
    }
    let capacity = cluster::table_capacity(script.flows().len());
    let run = cluster::run(plan, &script, &chain, staging, &mut console)?;
    console.log_event("the same packets now go through a single node");
    let alone = baseline::run(&script, chain, cluster::steer_seed(plan), capacity)?;
    let mut report = evaluate(plan, &script, &run, &alone, &console);
    report.capture = restored.as_ref().map(CaptureReport::from);
    report.signature = staged.is_some().then(|| signature::report(&run));
    write_outputs(plan, &script, &run.outcomes, &report)?;
    console.print(&report.table());
    report.signature.iter().for_each(|signature| console.print(&signature.text()));
    let faults = report.faults();
    match faults.as_slice() {
        [] => console.print(&report.verdict()),
        faults => faults.iter().for_each(|fault| console.print(&format!("FAULT: {fault}"))),
    }
    Ok(faults.is_empty() && report.packets_out > 0)
}

/// Reads or generates the packets. Returns also how packets of a capture were restored.
fn load_packets(
    plan: &DemoPlan,
    console: &Console,
) -> Result<(Frames, Option<Restored>), DemoError> {
    match &plan.source {
        Source::Capture(path) => {
            capture::load(path, console).map(|(frames, restored)| (frames, Some(restored)))
        }
        Source::Generated(spec) => Ok((traffic::generate(spec), None)),
    }
}

/// Prefix of the IPv6 addresses that hosts behind a NAT64 get for their IPv4 addresses in the
/// capture.
const IPV6_HOSTS: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xa, 0, 0, 0, 0, 0);

/// Chooses the hosts that begin flows. With a load balancer they are clients outside, otherwise
/// hosts inside. With a NAT64 they use IPv6: all of them, or every other one if there is also a NAT
/// for IPv4.
fn roles(chain: &ChainConfig) -> FlowRoles {
    let hosts = Nat64Prefix::new(IPV6_HOSTS, 96).ok();
    let ipv6 = chain.nat64.as_ref().zip(hosts).map(|(nat64, hosts)| Ipv6Prefixes {
        hosts,
        world: nat64.prefix,
        is_for_all: chain.nat.is_none(),
    });
    let Some(balancer) = &chain.load_balancer else {
        return FlowRoles { ipv6, ..FlowRoles::inside_initiators() };
    };
    let service = |service: &nearstate_nf_node::config::chain::ServiceConfig| {
        let address = service.address;
        (service.protocol.number(), Endpoint::new(address.ip(), address.port()))
    };
    let services = balancer.service.iter().map(service).collect();
    FlowRoles { initiator: Side::Outside, services, ipv6 }
}

/// Compares both runs and builds the report.
fn evaluate(
    plan: &DemoPlan,
    script: &Script,
    run: &ClusterRun,
    alone: &baseline::BaselineRun,
    console: &Console,
) -> Report {
    let is_nat = |name: &FunctionName| matches!(name, FunctionName::Nat | FunctionName::Nat64);
    let may_rename = plan.chain.functions.iter().any(is_nat);
    let found = compare::compare(script, &run.outcomes, &alone.outcomes, may_rename);
    found.told.iter().for_each(|difference| console.print(&format!("MISMATCH: {difference}")));
    if run.unexpected > 0 {
        console.log_event(&format!("{} unexpected answers were ignored", run.unexpected));
    }
    let counts = Counts::of(&run.outcomes);
    let mut report = Report {
        packets_in: script.len() as u64,
        packets_out: counts.out,
        drops: counts.drops,
        flows: script.flow_count(),
        accesses: Accesses::default(),
        locality: 1.0,
        commits: 0,
        retransmitted: run.retransmitted,
        mismatches: found.mismatches,
        state_lost: found.state_lost,
        slots_moved: run.slots_moved,
        outage_ms: run.meter.outage_ms(),
        mpps: 0.0,
        latency_us: run.meter.latency_us(),
        nodes: run.nodes.clone(),
        kills: run.kills.clone(),
        capture: None,
        signature: None,
        advice: advice::advise(script, &run.outcomes, alone.commits),
    };
    report.sum_up_nodes();
    report.set_speed(run.meter.elapsed_s());
    report
}

/// Writes the report and the forwarded packets to the wanted files.
fn write_outputs(
    plan: &DemoPlan,
    script: &Script,
    outcomes: &Outcomes,
    report: &Report,
) -> Result<(), DemoError> {
    let json = format!("{:#}\n", serde_json::to_value(report)?);
    if let Some(directory) = &plan.out {
        results::save(directory, script, outcomes)?;
        results::write_report(directory, &json)?;
    }
    match &plan.json {
        Some(JsonTo::File(path)) => results::write_json(path, &json)?,
        Some(JsonTo::Stdout) => {
            let written = std::io::stdout().write_all(json.as_bytes());
            written
                .map_err(|source| DemoError::Write { path: "standard output".into(), source })?;
        }
        None => {}
    }
    Ok(())
}
