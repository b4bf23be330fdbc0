//! `nearstate explain`: shows everything about one flow. No state changes.

use super::{FlowArgs, SideName};
use crate::cli::report_text::success_if_complete;
use crate::cli::target::TargetOptions;
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{EntryCopies, FlowDrop, FlowReport, NodeEntry, NodeLine, TracedPacket};

/// The options of `nearstate explain`.
#[derive(Debug, Args)]
#[command(
    after_help = "Give the endpoints in any order, as either side sees them. The flow's entries, \
    or else the node's routes, show on which side each endpoint is. The command traces one packet \
    and its reply, and says how each node would serve them. \
    For a NAT64 with a 96-bit prefix the remote endpoint is the address behind the \
    prefix, and the reply comes from the IPv4 address in it. With one endpoint, only its entries \
    are shown. Exit code 1 if no owner holds an entry of the flow."
)]
pub(in crate::cli) struct ExplainArgs {
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    /// Trace a packet of the first endpoint that arrives on this side
    #[arg(long, value_enum)]
    side: Option<SideName>,
    #[command(flatten)]
    flow: FlowArgs,
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &ExplainArgs) -> CommandResult {
    let client = args.target.client()?;
    let flow = args.flow.in_cluster(&client).await?;
    let report = client.explain_from(flow, args.side.map(Into::into)).await?;
    if args.json {
        println!("{:#}", to_json(&report));
    } else {
        if let Some(name) = args.flow.tenant_name() {
            println!("the tenant {name} has the id {}", flow.tenant.0);
        }
        print_report(&report);
        if report.found.entries.is_empty() && flow.other.is_none() {
            println!("a firewall, a balancer and a NAT for servers need both endpoints");
        }
    }
    if !report.found.is_owned()
        && let Some(name) = args.flow.omitted_tenant(&client).await
    {
        eprintln!("an address belongs to the tenant {name}: add `--tenant {name}` for its flow");
    }
    Ok(success_if_complete(&client, report.found.is_owned()).await)
}

fn print_report(report: &FlowReport) {
    if let Some(flow) = report.behind_nat {
        println!("behind the NAT it is {flow}");
    }
    if let Some(inside) = report.inside {
        println!("the inside endpoint is {inside}");
    }
    report.found.by_key().for_each(|copies| print_entry(&copies, report.epoch));
    if report.found.entries.is_empty() {
        println!("no node that answers holds an entry of this flow");
    }
    if let Some(ports) = &report.ports {
        println!("{ports}");
    }
    if !report.found.no_answer.is_empty() {
        println!("no answer from {}", report.found.no_answer.join(", "));
    }
    if !report.dropped.is_empty() {
        println!("\npackets of this flow that were dropped last");
        report.dropped.iter().for_each(|packet| println!("    {}", drop_line(packet)));
    }
    for TracedPacket { packet, trace, kernel, ways, .. } in &report.packets {
        println!("\n{packet}");
        trace.iter().for_each(|line| println!("    {line}"));
        ways.iter().for_each(|way| println!("    arrival   {way}"));
        if kernel.as_ref().is_some_and(Vec::is_empty) {
            println!("    kernel    no node has a line for it, so a packet thread gets it");
        }
        kernel.iter().flatten().for_each(print_kernel_line);
    }
}

fn print_kernel_line(at_node: &NodeLine) {
    let NodeLine { node, line, .. } = at_node;
    let verdict = match (&line.fails, &line.next_hop) {
        (Some(check), _) => format!(
            "leaves it to a packet thread: {check}: {}",
            at_node.meaning().unwrap_or("a check of another version")
        ),
        (None, Some(hop)) if line.is_detour => {
            format!("sends it on a detour in the kernel, to the owner at {hop}")
        }
        (None, Some(hop)) if line.is_at_replica => {
            format!("forwards it in the kernel under its replica lease, to the next hop {hop}")
        }
        (None, Some(hop)) => format!("forwards it in the kernel, to the next hop {hop}"),
        (None, None) => "forwards it in the kernel".to_owned(),
    };
    println!("    kernel    {node} {verdict}");
    let source = line.source;
    let destination = line.destination;
    let idle = seconds(line.idle_ms);
    println!("              as {source} -> {destination}; the line was last used {idle} ago");
}

fn print_entry(copies: &EntryCopies<'_>, epoch: u64) {
    let NodeEntry { entry, ttl_s, idle_ms, .. } = copies.newest;
    println!("{}", entry.about);
    println!(
        "    slot {}, {} in map {epoch}: owned by {}, copies at {}",
        entry.slot,
        entry.shard,
        holders(copies, true).as_deref().unwrap_or("nobody that answers"),
        holders(copies, false).as_deref().unwrap_or("no other node")
    );
    println!("    version {}: {}", entry.version, entry.says);
    if let Some((packets, bytes)) = entry.packets.zip(entry.bytes) {
        println!("    packets {packets}, bytes {bytes}: those that kept it alive");
    }
    if let Some(ttl_s) = ttl_s {
        println!("    {}", lifetime(*ttl_s, *idle_ms, copies.left_ms));
    }
}

/// Names the owner of an entry, or the nodes with a copy. A copy may have another version.
fn holders(copies: &EntryCopies<'_>, is_owner: bool) -> Option<String> {
    let name = |NodeEntry { node, entry, .. }: &NodeEntry| match entry.version {
        version if version == copies.newest.entry.version => node.clone(),
        version => format!("{node} (version {version})"),
    };
    let those = copies.all.iter().copied().filter(|one| one.entry.is_current == is_owner);
    let names: Vec<String> = those.map(name).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

fn drop_line(packet: &FlowDrop) -> String {
    let FlowDrop { node, source, destination, reason, .. } = packet;
    format!(
        "{} ago at {node}, from {}: {source} -> {destination}: {reason}: {}",
        seconds(packet.ago_ms),
        if packet.from_inside { "inside" } else { "outside" },
        packet.meaning().unwrap_or("a drop reason of another version")
    )
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

/// Describes an entry's lifetime.
fn lifetime(ttl_s: u32, idle_ms: Option<u64>, left_ms: Option<u64>) -> String {
    let Some((idle_ms, left_ms)) = idle_ms.zip(left_ms) else {
        return "lives until it is removed".to_owned();
    };
    let is_kept = left_ms > (u64::from(ttl_s) * 1000).saturating_sub(idle_ms);
    let partner = if is_kept { ", with the connection's other entry" } else { "" };
    format!(
        "last used {} ago, timeout {ttl_s} s: ends in {} without another packet{partner}",
        seconds(idle_ms),
        seconds(left_ms)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_shown_in_seconds() {
        let told = lifetime(300, Some(12_345), Some(287_655));
        assert!(
            told.contains("last used 12.3 s ago") && told.contains("ends in 287.6 s"),
            "{told}"
        );
        assert!(lifetime(1, Some(5_000), Some(0)).ends_with("0.0 s without another packet"));
        assert!(lifetime(1, Some(5_000), Some(9)).ends_with("other entry"));
        assert!(lifetime(0, None, None).contains("until it is removed"));
    }
}
