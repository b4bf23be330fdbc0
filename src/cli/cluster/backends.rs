//! `nearstate backends`: shows the health and the open connections of the balancer's backends.

use crate::cli::report_text::{screen_width, silent_shards, success_if, success_if_complete};
use crate::cli::target::{TargetOptions, TenantOption};
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{BackendsReport, ClusterClient, ServiceStatus};
use nearstate_nf_node::config::chain::BackendEnd;
use nearstate_store::host::clock::wall_ms;
use nearstate_text::{Align, TextTable, counted, span};
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

/// Pause between two looks at backends that drain.
const DRAIN_PAUSE: Duration = Duration::from_millis(500);

/// The options of `nearstate backends`.
#[derive(Debug, Args)]
#[command(after_help = "A backend with the weight 0 drains: it keeps its connections, and gets \
    no new ones. Exit code 1 if the owner of a shard does not answer. Without --wait-drained, also \
    if a listed service has no backend that is up and has a weight.")]
pub(in crate::cli) struct BackendsArgs {
    /// Show only the services or backends with this IP, IP:PORT or name
    #[arg(value_parser = selection)]
    address: Option<BackendEnd>,
    #[command(flatten)]
    target: TargetOptions,
    #[command(flatten)]
    tenant: TenantOption,
    /// First wait until the listed backends with the weight 0 have no connections
    #[arg(long)]
    wait_drained: bool,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Reads a host or a name, with a port or the list of a service.
fn selection(text: &str) -> Result<BackendEnd, &'static str> {
    let first = text.split([',', '-']).next().unwrap_or_default();
    let found = text.parse().map(BackendEnd::Address);
    let found = found.or_else(|_| first.parse().map(BackendEnd::Endpoint));
    found.or_else(|_| text.parse()).map_err(|_| "write an IP address, or IP:PORT, or a name")
}

/// Whether an address such as `192.0.2.1:80,8000-8099` has a port.
fn has_port(full_address: &str, port: u16) -> bool {
    full_address.rsplit(':').take(1).flat_map(|list| list.split(',')).any(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        (first.parse().ok()..=last.parse().ok()).contains(&Some(port))
    })
}

/// Keeps the selected backends of a service. Returns whether to show it.
fn narrow(service: &mut ServiceStatus, selection: &BackendEnd) -> bool {
    let selects = |end: SocketAddr, has_all: bool, name: Option<&String>| match selection {
        BackendEnd::Address(host) => *host == end.ip(),
        BackendEnd::Endpoint(it) if has_all => {
            it.ip() == end.ip() && has_port(&service.full_address, it.port())
        }
        BackendEnd::Endpoint(it) => *it == end,
        BackendEnd::Name { host, .. } => name.is_some_and(|it| {
            it.trim_end_matches('.').eq_ignore_ascii_case(host.trim_end_matches('.'))
        }),
    };
    let is_named = selects(service.address, true, service.name.as_ref());
    service.backends.retain(|it| {
        is_named
            || selects(it.endpoint, service.keeps_port, it.name.as_ref())
            || selects(it.endpoint, false, it.item.as_ref())
    });
    is_named || !service.backends.is_empty()
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &BackendsArgs) -> CommandResult {
    let client = args.target.client()?;
    let report = match args.wait_drained {
        true => when_drained(&client, args).await?,
        false => selected(&client, args).await?,
    };
    if args.json {
        println!("{:#}", to_json(&report));
    } else if report.services.is_empty() {
        println!("the chain has no services of a load balancer");
    } else {
        let texts: Vec<_> = report.services.iter().map(|it| service_text(&report, it)).collect();
        print!("{}{}", texts.join("\n"), silent_shards(&report.no_answer));
    }
    if !report.no_answer.is_empty() {
        return Ok(success_if_complete(&client, false).await);
    }
    Ok(success_if(args.wait_drained || report.services.iter().all(|it| it.problem.is_none())))
}

async fn selected(
    client: &ClusterClient,
    args: &BackendsArgs,
) -> Result<BackendsReport, Box<dyn Error>> {
    let mut report = args.tenant.of(client.clone()).await?.backends().await?;
    let Some(selection) = &args.address else { return Ok(report) };
    report.services.retain_mut(|service| narrow(service, selection));
    if report.services.is_empty() {
        return Err("no service or backend has this address; `nearstate backends` lists all".into());
    }
    Ok(report)
}

async fn when_drained(
    client: &ClusterClient,
    args: &BackendsArgs,
) -> Result<BackendsReport, Box<dyn Error>> {
    let mut told = None;
    loop {
        let report = selected(client, args).await?;
        let backends = report.services.iter().flat_map(|service| &service.backends);
        let open = backends.filter(|it| it.weight == 0).map(|it| it.connections as usize);
        let open = open.reduce(usize::saturating_add).ok_or(
            "no listed backend drains: first give it the weight 0, by `nearstate config apply` or \
             `nearstate tenant apply`",
        )?;
        if open == 0 && report.no_answer.is_empty() {
            return Ok(report);
        }
        if told.replace(open) != Some(open) {
            let silent = silent_shards(&report.no_answer);
            eprint!("waiting for {}\n{silent}", counted(open, "connection"));
        }
        tokio::time::sleep(DRAIN_PAUSE).await;
    }
}

fn service_text(report: &BackendsReport, service: &ServiceStatus) -> String {
    let mut table = TextTable::new(&[
        ("backend", Align::Left),
        ("health", Align::Left),
        ("weight", Align::Right),
        ("connections", Align::Right),
    ]);
    for backend in &service.backends {
        let mut health = backend.health.name().to_owned();
        if let Some(since_s) = backend.down_since_s {
            health += &format!(" for {}", span((wall_ms() / 1000).saturating_sub(since_s) * 1000));
        }
        health.extend(backend.backup.then_some(", backup"));
        health.extend(report.drain_of(backend).map(|drain| format!(", {drain}")));
        let cells =
            vec![service.label_of(backend), health, backend.weight.to_string(), backend.load()];
        table.row(cells, backend.trouble());
    }
    let ServiceStatus { problem, failing_names, .. } = service;
    let names = failing_names.iter().map(|(name, why)| format!("The name {name} fails: {why}.\n"));
    let problem: String = names.chain(problem.map(|problem| format!("{problem}\n"))).collect();
    format!("{}: {}\n{}{problem}", service.label(), service.summary(), table.render(screen_width()))
}
