//! `nearstate demo`: reads the options of the demo.

use super::CommandResult;
use super::flow::trace::CHAIN_HELP;
use clap::{Args, ValueHint};
use nearstate_control::ChainList;
use nearstate_lab::{
    DemoPlan, FLOWS_MAX, JsonTo, NODES_FOR_KILL, PACKETS_MAX, Source, Steer, TrafficSpec, run_demo,
    watch_demo,
};
use nearstate_nf_node::config::pipes::PIPES_MAX;
use nearstate_nf_node::config::remote::RemoteTransport;
use std::path::PathBuf;
use std::process::ExitCode;

/// Default number of flows.
const FLOWS: u32 = 30_000;
/// Default number of packets.
const PACKETS: u32 = 600_000;
/// Default share of the packets after which a node is killed.
const KILL_PERCENT: u8 = 50;

/// Largest number of nodes.
pub(super) const NODES_MAX: i64 = 9;

fn flows_help() -> String {
    format!("Number of flows to generate, 1 to {FLOWS_MAX} [default: {FLOWS}]")
}

fn packets_help() -> String {
    format!(
        "Approximate number of packets to generate, at least one per flow, 1 to {PACKETS_MAX} \
         [default: {PACKETS}]"
    )
}

fn nodes_help() -> String {
    format!(
        "Number of nodes, 1 to {NODES_MAX}; killing one needs at least {NODES_FOR_KILL}. With \
         --transport rdma the default is 4, so that each shard has a node without a replica"
    )
}

/// The options of `nearstate demo`.
#[derive(Debug, Args)]
pub(super) struct DemoArgs {
    /// Keep the cluster and a light traffic running until Ctrl-C, and serve the dashboard, which
    /// has a button that kills a node
    #[arg(long)]
    #[arg(conflicts_with_all = ["pcap", "flows", "packets", "chain", "kill", "no_kill", "moves"])]
    #[arg(conflicts_with_all = ["out", "json"])]
    watch: bool,
    /// With --watch: the dashboard's port on 127.0.0.1 [default: a free one]
    #[arg(long, value_name = "PORT", requires = "watch")]
    port: Option<u16>,
    /// Send the packets of this capture instead of generated ones: pcap or pcapng, also .gz; -
    /// reads standard input. The exit code is 1 if no packet passes
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(conflicts_with_all = ["flows", "packets"])]
    pcap: Option<PathBuf>,
    #[arg(long, value_name = "N", help = flows_help())]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=FLOWS_MAX as i64))]
    flows: Option<u32>,
    #[arg(long, value_name = "N", help = packets_help())]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=PACKETS_MAX as i64))]
    packets: Option<u32>,
    #[arg(long, value_name = "N", default_value_t = 3, help = nodes_help())]
    #[arg(default_value_if("transport", "rdma", "4"))]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    nodes: u8,
    #[arg(long, value_name = "LIST", default_value = "firewall,nat", help = CHAIN_HELP)]
    chain: ChainList,
    /// Which node gets a packet: the owner of its flow, or a random node for each packet
    #[arg(long, value_enum, default_value_t = Steer::Owner)]
    steer: Steer,
    /// Kill the busiest node after this share of the packets, 1 to 99 % [default: 50; no kill
    /// with fewer than three nodes]
    #[arg(long, value_name = "PERCENT")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=99))]
    kill: Option<u8>,
    /// Kill no node
    #[arg(long, conflicts_with = "kill")]
    no_kill: bool,
    /// Move this many slots between two shards and back, one at a time, while packets flow
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    moves: Option<u32>,
    /// How nodes read the tables of other nodes: auto, rdma, shm or tcp
    #[arg(long, value_name = "WAY", default_value = "auto", value_parser = parse_transport)]
    transport: RemoteTransport,
    /// For slow or emulated hosts: multiply the times for elections and leases, and keep fewer
    /// packets in the nodes, 1 to 100. Above 20, a kill loses packets
    #[arg(long, value_name = "FACTOR", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    slower: u8,
    /// Packet threads of each node, 1 to 16. Packets reach them by flow, as from a network card
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=PIPES_MAX as i64))]
    pipes: u16,
    /// Threads of each node's store, 1 to 16. Each shard stays on one of them
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=PIPES_MAX as i64))]
    store_threads: u16,
    /// Seed for traffic and steering; the same seed generates the same packets
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Write report.json, the packets that left (inside.pcap, outside.pcap) and the nodes' logs
    /// into this directory
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    out: Option<PathBuf>,
    /// Write the report as JSON to this file; - writes it to standard output, and the progress
    /// messages to standard error
    #[arg(long, value_name = "FILE|-", value_hint = ValueHint::FilePath)]
    json: Option<PathBuf>,
}

/// Reads a way as configurations name it.
fn parse_transport(word: &str) -> Result<RemoteTransport, String> {
    Ok(match word {
        "auto" => RemoteTransport::Auto,
        "rdma" => RemoteTransport::Rdma,
        "shm" => RemoteTransport::Shm,
        "tcp" => RemoteTransport::Tcp,
        _ => return Err("use auto, rdma, shm or tcp".to_owned()),
    })
}

/// Runs the command.
pub(super) fn run(args: DemoArgs) -> CommandResult {
    if args.watch {
        let port = args.port.unwrap_or(0);
        watch_demo(&plan(args), port)?;
        return Ok(ExitCode::SUCCESS);
    }
    let good = run_demo(&plan(args))?;
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn plan(args: DemoArgs) -> DemoPlan {
    let flows = args.flows.unwrap_or(FLOWS);
    let generated = TrafficSpec::new(flows, args.packets.unwrap_or(PACKETS.max(flows)), args.seed);
    let source = args.pcap.map_or(Source::Generated(generated), Source::Capture);
    let kills_by_default = !args.no_kill && args.nodes >= NODES_FOR_KILL;
    let mut plan = DemoPlan::new(source, args.chain.config().clone());
    plan.nodes = args.nodes;
    plan.steer = args.steer;
    plan.kill_percent = args.kill.or(kills_by_default.then_some(KILL_PERCENT));
    plan.moves = args.moves;
    plan.transport = args.transport;
    plan.slower = args.slower;
    plan.pipes = args.pipes;
    plan.store_threads = args.store_threads;
    plan.seed = args.seed;
    plan.out = args.out;
    plan.json = args
        .json
        .map(|path| if path.as_os_str() == "-" { JsonTo::Stdout } else { JsonTo::File(path) });
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Parser, error::ErrorKind};
    use nearstate_nf_node::config::chain::FunctionName;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: DemoArgs,
    }

    fn parse(words: &str) -> Result<DemoArgs, clap::Error> {
        let words = std::iter::once("demo").chain(words.split_whitespace());
        Line::try_parse_from(words).map(|line| line.args)
    }

    fn planned(words: &str) -> Result<DemoPlan, nearstate_lab::DemoError> {
        let plan = plan(parse(words).unwrap());
        plan.check().map(|()| plan)
    }

    #[test]
    fn by_default_traffic_is_generated_and_one_of_three_nodes_is_killed() {
        let plan = planned("").unwrap();
        let spec = TrafficSpec::new(FLOWS, PACKETS, 1);
        assert_eq!(plan.source, Source::Generated(spec));
        assert_eq!((plan.nodes, plan.kill_percent, plan.steer), (3, Some(50), Steer::Owner));
        assert_eq!(plan.chain.functions, [FunctionName::Firewall, FunctionName::Nat]);
    }

    #[test]
    fn options_that_fit_together_are_accepted() {
        let plan = planned("--pcap a.pcap --steer random --kill 30 --json -").unwrap();
        assert_eq!(plan.source, Source::Capture("a.pcap".into()));
        assert_eq!((plan.kill_percent, plan.json), (Some(30), Some(JsonTo::Stdout)));
        assert_eq!(planned("--no-kill").unwrap().kill_percent, None);
        assert_eq!(planned("--nodes 1").unwrap().kill_percent, None);
        let plan = planned("--transport rdma --slower 5 --pipes 4").unwrap();
        assert_eq!((plan.transport, plan.slower, plan.pipes), (RemoteTransport::Rdma, 5, 4));
        let nodes = |words| planned(words).unwrap().nodes;
        assert_eq!(["--transport rdma --nodes 3", "--transport tcp"].map(nodes), [3, 3]);
        assert_eq!(plan.nodes, 4, "followers would read their own replicas");
        assert!(parse("--transport udp").is_err() && parse("--slower 0").is_err());
        assert!(parse("--pipes 0").is_err() && parse("--pipes 17").is_err());
        let spec = TrafficSpec::new(900_000, 900_000, 7);
        let plan = planned("--flows 900000 --seed 7").unwrap();
        assert_eq!(plan.source, Source::Generated(spec));
    }

    #[test]
    fn contradicting_options_are_refused_with_advice() {
        for (words, said) in [
            ("--nodes 2 --kill 50", "--nodes 3"),
            ("--flows 10 --packets 5", "--packets 10"),
            ("--nodes 1 --moves 5", "--nodes 2"),
        ] {
            let message = planned(words).unwrap_err().to_string();
            assert!(message.contains(said), "{message:?} does not say {said:?}");
        }
        for words in [
            "--nodes 10",
            "--nodes 0",
            "--kill 100",
            "--kill 0",
            "--flows 0",
            "--chain firewall,nta",
        ] {
            assert_eq!(parse(words).unwrap_err().kind(), ErrorKind::ValueValidation, "{words}");
        }
        for words in ["--pcap a --flows 3", "--kill 5 --no-kill", "--watch --json -"] {
            assert_eq!(parse(words).unwrap_err().kind(), ErrorKind::ArgumentConflict, "{words}");
        }
    }
}
