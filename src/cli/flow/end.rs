//! `nearstate end`: ends a flow, an endpoint or all flows of a host, also while hosts use them.

use crate::cli::report_text::{silent_shards, success_if_complete};
use crate::cli::target::TargetOptions;
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{EndPreview, EndReport, FlowSelection, NamedFlow};
use nearstate_store::TenantId;
use nearstate_text::counted;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;

/// The options of `nearstate end`.
#[derive(Debug, Args)]
#[command(override_usage = "nearstate end [OPTIONS] <PROTOCOL> <IP:PORT> [IP:PORT]\n       \
    nearstate end [OPTIONS] --host <IP>")]
#[command(
    after_help = "With both endpoints, only the entries of that flow end. A NAT mapping stays \
    if other flows of its host may use it. With one endpoint, all its entries end, its NAT \
    mapping too; with a server's endpoint, the flows of all its clients. Change the firewall rules \
    first: otherwise the next first packet opens the flow again. Nodes with a [router] reset \
    both ends of a TCP connection. Exit code 1 if there was nothing to end, if an \
    entry is still there, or if the owner of a shard does not answer."
)]
pub(in crate::cli) struct EndArgs {
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    /// End all flows of this address. For an external address of a NAT: all its mappings
    #[arg(long, value_name = "IP", conflicts_with_all = ["protocol", "one", "other"])]
    host: Option<IpAddr>,
    /// Show what would end, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Protocol: tcp, udp, icmp, icmpv6, gre, esp, ah, sctp, ipip, 6in4 or a protocol number
    #[arg(value_name = "PROTOCOL", value_parser = NamedFlow::parse_protocol)]
    #[arg(required_unless_present = "host", requires = "one")]
    protocol: Option<u8>,
    /// One endpoint of the flow, on the inside or the outside of a NAT. For ICMP the port is the
    /// identifier, at both endpoints
    #[arg(value_name = "IP:PORT", value_parser = NamedFlow::parse_endpoint)]
    one: Option<SocketAddr>,
    /// The other endpoint
    #[arg(value_name = "IP:PORT", value_parser = NamedFlow::parse_endpoint)]
    other: Option<SocketAddr>,
    /// Tenant that the flow belongs to: its name, or else its id
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
}

impl EndArgs {
    fn selection(&self, tenant: TenantId) -> FlowSelection {
        match (self.host, self.protocol, self.one) {
            (Some(address), ..) => FlowSelection::Host { address, tenant },
            (None, Some(protocol), Some(one)) => {
                FlowSelection::Flow(NamedFlow::new(protocol, one, self.other).with_tenant(tenant))
            }
            _ => unreachable!("clap requires a host, or a protocol and an endpoint"),
        }
    }
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &EndArgs) -> CommandResult {
    let (client, tenant) = args.target.client()?.within_name_or_id(args.tenant.as_deref()).await?;
    if args.dry_run {
        let preview = client.preview_end(args.selection(tenant)).await?;
        if args.json {
            println!("{:#}", to_json(&preview));
        } else {
            print_preview(&preview);
        }
        return Ok(success_if_complete(&client, preview.no_answer.is_empty()).await);
    }
    let report = client.end_flows(args.selection(tenant)).await?;
    if args.json {
        println!("{:#}", to_json(&report));
    } else {
        print_report(&report);
    }
    let code = success_if_complete(&client, report.is_complete()).await;
    Ok(if report.found() > 0 { code } else { ExitCode::FAILURE })
}

fn print_preview(EndPreview { would_end, no_answer, .. }: &EndPreview) {
    would_end.iter().for_each(|entry| println!("would end: {entry}"));
    println!("{}", counted(would_end.len(), "entry"));
    print!("{}", silent_shards(no_answer));
}

fn print_report(report: &EndReport) {
    report.ended.iter().for_each(|entry| println!("ended: {entry}"));
    report.still_there.iter().for_each(|entry| println!("still there or opened again: {entry}"));
    report.not_known.iter().for_each(|entry| println!("unknown: {entry}"));
    match (report.found(), report.no_answer.is_empty()) {
        (0, true) => println!("no node holds such an entry"),
        (0, false) => println!("nothing was found, but some shards did not answer"),
        _ => {}
    }
    print!("{}", silent_shards(&report.no_answer));
}
