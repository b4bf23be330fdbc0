//! `nearstate inspect`: runs rules over a capture, and prints the alerts.

use super::demo::NODES_MAX;
use super::{CommandResult, HAS_LAB};
use clap::{Args, ValueHint};
use nearstate_lab::{
    InspectCluster, InspectError, InspectSettings, Midstream, Steer, inspect, inspect_on_cluster,
};
use std::path::PathBuf;
use std::process::ExitCode;

/// The options of `nearstate inspect`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each alert is a line of EVE JSON on standard output, with the time of its packet. Skipped rules \
and a summary go to standard error. The command only watches: `drop` and `reject` act as `alert`, \
with the key `would_block`. The exit code is 0 with and without alerts.

  nearstate inspect --rules local.rules --pcap capture.pcap
  nearstate inspect --rules a.rules --rules b.rules --var HOME_NET=10.1.0.0/16 --pcap capture.pcap
  nearstate inspect --rules local.rules --pcap capture.pcap --nodes 3 --steer random --kill 50")]
pub(super) struct InspectArgs {
    /// A file of rules in Suricata's syntax; repeat the flag for more files
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, required = true)]
    rules: Vec<PathBuf>,
    /// A file that a rule loads as a dataset; may be repeated
    #[arg(long = "dataset", value_name = "FILE", value_hint = ValueHint::FilePath)]
    datasets: Vec<PathBuf>,
    /// Suricata's threshold.config
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    threshold_file: Vec<PathBuf>,
    /// Suricata's classification.config
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    classification_file: Vec<PathBuf>,
    /// Also print the hellos, requests or queries of these protocols
    #[arg(long, value_name = "PROTOCOLS", value_delimiter = ',', conflicts_with = "nodes")]
    #[arg(value_parser = ["tls", "quic", "http", "dns"])]
    log: Vec<String>,
    /// The capture: pcap or pcapng, also .gz; - reads standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pcap: PathBuf,
    /// Set a variable of the rules, such as HOME_NET=[10.0.0.0/8,2001:db8::/32]; may be repeated
    /// [default: Suricata's usual groups]
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = parse_variable)]
    variables: Vec<(String, String)>,
    /// What happens to a TCP connection that has begun before the capture
    #[arg(long, value_enum, default_value_t = Midstream::Inspect)]
    #[arg(num_args = 0..=1, default_missing_value = "inspect")]
    midstream: Midstream,
    /// Reassemble so many bytes of each direction, and then inspect single packets; 0 for all
    /// [default: 1048576]
    #[arg(long, value_name = "BYTES")]
    depth: Option<u32>,
    /// Go on after the handshake of TLS or SSH
    #[arg(long)]
    encrypted: bool,
    /// Leave out packets with a wrong checksum, as a gateway does
    #[arg(long)]
    verify_checksums: bool,
    /// Start a cluster of so many node processes, 1 to 9 [default: one node in this process]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=NODES_MAX))]
    nodes: Option<u8>,
    /// With --nodes: which node gets a packet [default: owner]
    #[arg(long, value_enum, requires = "nodes")]
    steer: Option<Steer>,
    /// With --nodes 3 or more: kill the busiest node after this share of the packets, 1 to 99 %
    #[arg(long, value_name = "PERCENT", requires = "nodes")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=99))]
    kill: Option<u8>,
    /// With --nodes: the seed of the steering [default: 1]
    #[arg(long, value_name = "N", requires = "nodes")]
    seed: Option<u64>,
}

fn parse_variable(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.trim_start_matches('$').split_once('=').unwrap_or_default();
    let is_name = name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    if name.is_empty() || !is_name || value.is_empty() {
        return Err("give a name and a value, such as HOME_NET=10.0.0.0/8");
    }
    Ok((name.to_owned(), value.to_owned()))
}

/// Runs the command.
pub(super) fn run(args: InspectArgs) -> CommandResult {
    let mut settings = InspectSettings::default();
    settings.rules = args.rules;
    settings.side_files = [
        ("dataset_file", args.datasets),
        ("threshold_file", args.threshold_file),
        ("classification_file", args.classification_file),
    ]
    .into();
    settings.log = args.log;
    settings.variables = args.variables.into_iter().collect();
    settings.midstream = args.midstream;
    settings.depth_bytes = args.depth;
    settings.inspects_encrypted = args.encrypted;
    settings.verifies_checksums = args.verify_checksums;
    let sink = &mut std::io::stdout();
    let ended = match args.nodes {
        None => inspect(&settings, &args.pcap, sink),
        Some(_) if !HAS_LAB => {
            return Err(
                "the container image leaves --nodes out: omit it, or use the package".into()
            );
        }
        Some(nodes) => {
            let mut cluster = InspectCluster::default();
            cluster.nodes = nodes;
            cluster.steer = args.steer.unwrap_or(cluster.steer);
            cluster.kill_percent = args.kill;
            cluster.seed = args.seed.unwrap_or(cluster.seed);
            inspect_on_cluster(&settings, &args.pcap, cluster, sink)
        }
    };
    match ended {
        Ok(()) => Ok(ExitCode::SUCCESS),
        // The caller ends silently if the reader has closed its pipe.
        Err(InspectError::Output(error)) => Err(error.into()),
        Err(error) => Err(error.into()),
    }
}
