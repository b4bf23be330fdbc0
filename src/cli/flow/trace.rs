//! `nearstate trace`: shows each step of one packet through chain and store. No state changes.
//!
//! With `--node`, a running node traces the packet with its flow state. Without it, the command
//! builds a chain without state: the packet is the first one of its flow.

use crate::cli::CommandResult;
use crate::cli::chain_list::{CHAIN_HELP, ChainList, SLOTS};
use crate::demo::DemoError;
use crate::demo::capture::load_one;
use crate::demo::script::DEMO_TENANT;
use crate::node_request::{AskError, ClusterName, NODE_ADDRESS, NodeAddress, ask};
use clap::{Args, ValueEnum, ValueHint};
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::frame::FRAME_BYTES;
use nearstate_nf_node::trace::{Found, TraceRecord, trace_packet};
use nearstate_placement::Side;
use nearstate_placement::api::{Request, Response};
use nearstate_placement::store_api::Leaving;
use nearstate_store::{ShardId, Time};
use std::path::PathBuf;
use std::process::ExitCode;
use thiserror::Error;

/// The options of `nearstate trace`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("packet_source").required(true).args(["pcap", "hex"]))]
pub(in crate::cli) struct TraceArgs {
    /// Address of a running node; it asks the owner of the packet's flow. Without it, the trace
    /// uses a chain without flow state
    #[arg(long, value_name = NODE_ADDRESS)]
    node: Option<NodeAddress>,
    #[command(flatten)]
    cluster: ClusterName,
    /// Read the packet from this capture (pcap or pcapng, also .gz; - reads standard input)
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "packet")]
    pcap: Option<PathBuf>,
    /// Number of the packet in the capture, as Wireshark shows it; 1 is the first one
    #[arg(long, value_name = "N", requires = "pcap")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    packet: Option<u64>,
    /// Bytes of the packet as hexadecimal digits, beginning with the Ethernet header
    #[arg(long, value_name = "BYTES")]
    hex: Option<String>,
    /// Side of the node on which the packet arrives
    #[arg(long, value_enum)]
    side: SideName,
    #[arg(long, value_name = "LIST", default_value = "firewall,nat")]
    #[arg(conflicts_with = "node", help = format!("Without --node: {CHAIN_HELP}"))]
    chain: ChainList,
}

/// A side on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SideName {
    /// The protected network
    Inside,
    /// All other networks
    Outside,
}

/// Why a packet cannot be traced.
#[derive(Debug, Error)]
enum TraceError {
    /// The text is not hexadecimal.
    #[error("--hex: {0:?} is not an even number of hexadecimal digits")]
    Hex(String),
    /// The packet is too long for a node.
    #[error("the packet has {0} bytes; nodes accept up to {FRAME_BYTES}")]
    TooLong(usize),
}

/// Runs the command.
pub(in crate::cli) fn run(args: &TraceArgs) -> CommandResult {
    let frame = match (&args.pcap, args.packet, &args.hex) {
        (Some(path), Some(number), _) => load_one(path, number)?,
        (_, _, Some(text)) => bytes(text)?,
        _ => unreachable!("clap requires one of them"),
    };
    if frame.len() > FRAME_BYTES {
        return Err(TraceError::TooLong(frame.len()).into());
    }
    let side = match args.side {
        SideName::Inside => Side::Inside,
        SideName::Outside => Side::Outside,
    };
    let lines = match &args.node {
        Some(node) => trace_at(&args.cluster, node, side, frame)?.0,
        None => trace_here(&args.chain, side, &frame)?,
    };
    for line in lines {
        println!("{line}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Asks a node to trace a packet. Returns a line per step, and the packet's addresses if it leaves.
pub(in crate::cli) fn trace_at(
    cluster: &ClusterName,
    node: &NodeAddress,
    side: Side,
    frame: Vec<u8>,
) -> Result<(Vec<String>, Option<Leaving>), AskError> {
    let request = Request::Trace { side, tenant: DEMO_TENANT, frame, passed_on: false };
    match ask(cluster, node, &request)? {
        (_, Response::Trace { lines, leaves }) => Ok((lines, leaves)),
        (address, other) => Err(AskError::unexpected(address, &other)),
    }
}

fn trace_here(chain: &ChainList, side: Side, frame: &[u8]) -> Result<Vec<String>, DemoError> {
    let chain = Chain::new(&chain.0, SLOTS)?;
    let nothing = Found { entry: None, shard: ShardId(1), access: None };
    let records =
        trace_packet(&chain, &chain.steering(0), Time(0), (side, frame), &mut |_, _| Some(nothing));
    let mut lines = Vec::new();
    for record in records {
        lines.extend(record.to_string().lines().map(str::to_owned));
        if matches!(record, TraceRecord::Steered { .. }) {
            lines.push("read      nothing: without --node the chain has no flow state".into());
        }
    }
    Ok(lines)
}

/// Parses hexadecimal digits. Spaces and colons between them are ignored.
fn bytes(text: &str) -> Result<Vec<u8>, TraceError> {
    let wrong = || TraceError::Hex(text.to_owned());
    let digits: Vec<u8> = text
        .chars()
        .filter(|c| !c.is_whitespace() && *c != ':')
        .map(|c| c.to_digit(16).map(|digit| digit as u8).ok_or_else(wrong))
        .collect::<Result<_, _>>()?;
    let (pairs, rest) = digits.as_chunks::<2>();
    if pairs.is_empty() || !rest.is_empty() {
        return Err(wrong());
    }
    Ok(pairs.iter().map(|[high, low]| high << 4 | low).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_nf_node::packet::tcp::flags::SYN;
    use nearstate_store::Endpoint;

    #[test]
    fn hexadecimal_digits_become_bytes() {
        assert_eq!(bytes("02:00 fF").unwrap(), [2, 0, 0xff]);
        for wrong in ["", "2", "0g", "0x00", "12 3"] {
            assert!(bytes(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_first_packet_from_inside_asks_for_state_and_one_from_outside_is_dropped() {
        let (host, server) = (Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 80));
        let names: ChainList = "firewall,nat".parse().unwrap();
        let out = PacketBuilder::tcp(host, server).flags(SYN).build();
        let told = trace_here(&names, Side::Inside, &out).unwrap().join("\n");
        assert!(told.contains("commit") && told.contains("leaves    then"), "{told}");
        assert!(told.contains("without flow state") && !told.contains("memory"), "{told}");
        let strange = PacketBuilder::tcp(server, Endpoint::v4([198, 19, 0, 1], 2000)).build();
        let told = trace_here(&names, Side::Outside, &strange).unwrap().join("\n");
        assert!(told.contains("drop"), "{told}");
    }
}
