//! `nearstate nat who`: finds the subscriber that had an external port at a time.

use crate::cli::cluster::tenant::warn_if_unknown;
use crate::cli::report_text::{screen_width, success_if};
use crate::cli::target::TargetOptions;
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{HolderQuery, HolderReport, HolderVerdict, NatHolder, RemoteEnd};
use nearstate_text::{Align, TextTable};
use std::time::Duration;

/// The options of `nearstate nat who`.
#[derive(Debug, Args)]
#[command(after_help = "\
Nodes keep records only with [nat-records] in their configuration. A time stands for all of its \
last unit: 14:03 is a whole minute. Exit code 1 unless the answer is certain.

  nearstate nat who 198.51.100.7:40123 --at \"2026-12-27 14:03:05 +01:00\"
  nearstate nat who 198.51.100.7:40123 --at \"10 minutes ago\" --margin 30s
  nearstate nat who 198.51.100.7 --protocol gre --remote 192.0.2.1 --at now")]
pub(in crate::cli) struct HolderArgs {
    /// The external address with its port, or alone for all ports and protocols
    #[arg(value_name = "ADDRESS[:PORT]")]
    endpoint: String,
    /// The time with its zone: RFC 3339, as in a mail or a web server's log, or Unix time
    #[arg(long, value_name = "TIME")]
    at: String,
    /// How far the clock that gave the time may be wrong, such as 30s
    #[arg(long, value_name = "TIME", default_value = "0s")]
    #[arg(value_parser = humantime::parse_duration)]
    margin: Duration,
    /// Only this protocol: tcp, udp, icmp, gre, esp, or a number
    #[arg(long, value_name = "NAME")]
    protocol: Option<String>,
    /// The remote end, for a protocol without ports or a NAT with a mapping for each connection
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    remote: Option<RemoteEnd>,
    /// Name only subscribers of this tenant
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(super) async fn run(args: &HolderArgs) -> CommandResult {
    let query = HolderQuery::new(&args.endpoint, &args.at, args.margin)?;
    let query = query.narrowed_to(args.protocol.as_deref(), args.remote)?;
    let client = args.target.client()?;
    let report = client.nat_holder(&query, args.tenant.as_deref()).await?;
    if report.holders.is_empty() {
        warn_if_unknown(&client, args.tenant.as_deref()).await;
    }
    if args.json {
        println!("{:#}", to_json(&report));
    } else {
        print(&report);
    }
    use HolderVerdict::{Foreign, Free, Held, NotOfTenant};
    Ok(success_if(matches!(report.verdict, Held | Free | Foreign | NotOfTenant)))
}

fn print(report: &HolderReport) {
    let HolderReport { endpoint, from, to, .. } = report;
    let period = if from == to { format!("at {from}") } else { format!("from {from} to {to}") };
    let holder = report.holders.first().map(|it| format!("{} of tenant {}", it.host, it.tenant));
    let holder = holder.unwrap_or_default();
    let answer = match report.verdict {
        HolderVerdict::Held => format!("held by {holder}"),
        HolderVerdict::PartlyHeld => format!(
            "only {holder} can have held it, but the holding began, ended or moved near that time"
        ),
        HolderVerdict::Ambiguous => "ambiguous: several subscribers may have held it; give a \
                                     more exact time, port, protocol or remote host"
            .to_owned(),
        HolderVerdict::Free => "free: no subscriber held it".to_owned(),
        HolderVerdict::Foreign => {
            "foreign: the cluster has no such address now, and no subscriber held it".to_owned()
        }
        HolderVerdict::NotOfTenant => "no subscriber of this tenant held it".to_owned(),
        _ => "unknown: the records have a gap".to_owned(),
    };
    println!("{endpoint} {period}\n{answer}");
    if !report.holders.is_empty() {
        // A cut address would name another host.
        print!("\n{}", table(&report.holders).render(screen_width().max(200)));
    }
    if !report.is_all {
        println!("there are more holders");
    }
    if report.verdict == HolderVerdict::Gap {
        let name = |shard: &u16| match shard {
            0 => "static mappings".to_owned(),
            shard => format!("shard {shard}"),
        };
        let missing: Vec<_> = report.missing_shards.iter().map(name).collect();
        if !missing.is_empty() {
            println!("no node has complete records of {}", missing.join(", "));
        }
        report.notes.iter().for_each(|note| println!("  {note}"));
    }
}

fn table(holders: &[NatHolder]) -> TextTable {
    let titles = ["host", "tenant", "holding", "given", "freed"];
    let mut table = TextTable::new(&titles.map(|title| (title, Align::Left)));
    for holder in holders {
        let mut holding = holder.kind.clone();
        holding.extend(holder.protocol.iter().map(|protocol| format!(" {protocol}")));
        holding.extend(holder.first_port.zip(holder.last_port).map(|(a, b)| format!(" {a}-{b}")));
        holding.extend(holder.remote.iter().map(|remote| format!(" with {remote}")));
        let time = |time: &Option<String>| time.clone().unwrap_or_else(|| "-".to_owned());
        let host = holder.host.clone();
        let tenant = holder.tenant.clone();
        table.row(vec![host, tenant, holding, time(&holder.given), time(&holder.freed)], None);
    }
    table
}
