//! `nearstate trace`: shows each step of one packet through chain and store. No state changes.
//!
//! Only a flag makes the command ask a node. So a trace without flow state is the same on every
//! host, whichever node the environment names.

use super::SideName;
use super::capture_packet::load_one;
use crate::cli::CommandResult;
use crate::cli::target::TargetOptions;
use clap::{Args, ValueHint};
use nearstate_control::ChainList;
use std::path::PathBuf;
use std::process::ExitCode;
use thiserror::Error;

/// Help text of every option that takes a chain.
pub(in crate::cli) const CHAIN_HELP: &str = "Network functions that packets from the inside pass, \
    in this order, separated by commas: firewall, nat, nat64, load-balancer, ips";

/// The options of `nearstate trace`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("packet_source").required(true).args(["pcap", "hex"]))]
#[command(after_help = "With --node or --running, a running node traces the packet and asks the \
    owner of its flow. Without both, the trace uses a chain without flow state, even on a node or \
    with NEARSTATE_NODE: the packet is the first one of its flow.")]
pub(in crate::cli) struct TraceArgs {
    #[command(flatten)]
    target: TargetOptions,
    /// Trace at a running node without --node: that of NEARSTATE_NODE, or else the local one
    #[arg(long)]
    running: bool,
    /// Trace a packet of this tenant, at a running node. From outside it gets a customer's label
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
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
    #[arg(conflicts_with_all = ["node", "running", "tenant"])]
    #[arg(help = format!("Without a node: {CHAIN_HELP}"))]
    chain: ChainList,
}

/// The text of `--hex` is not hexadecimal.
#[derive(Debug, Error)]
#[error("--hex: \"{0}\" is not an even number of hexadecimal digits")]
struct NotHex(String);

/// Runs the command.
pub(in crate::cli) async fn run(args: &TraceArgs) -> CommandResult {
    let frame = match (&args.pcap, args.packet, &args.hex) {
        (Some(path), Some(number), _) => load_one(path, number)?,
        (_, _, Some(text)) => bytes(text)?,
        _ => unreachable!("clap requires one of them"),
    };
    let side = args.side.into();
    if args.running || args.tenant.is_some() || args.target.has_node_flag() {
        let client = args.target.client()?.within_named(args.tenant.as_deref()).await?;
        let trace = client.trace(side, frame).await?;
        trace.lines.iter().for_each(|line| println!("{line}"));
        return Ok(ExitCode::SUCCESS);
    }
    for step in args.chain.trace(side, &frame)? {
        step.text.lines().for_each(|line| println!("{line}"));
        if step.precedes_read {
            println!("read      nothing: without --node the chain has no flow state");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses hexadecimal digits. Spaces and colons between them are ignored.
fn bytes(text: &str) -> Result<Vec<u8>, NotHex> {
    let wrong = || NotHex(text.to_owned());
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

    #[test]
    fn hexadecimal_digits_become_bytes() {
        assert_eq!(bytes("02:00 fF").unwrap(), [2, 0, 0xff]);
        for wrong in ["", "2", "0g", "0x00", "12 3"] {
            assert!(bytes(wrong).is_err(), "{wrong:?}");
        }
    }
}
