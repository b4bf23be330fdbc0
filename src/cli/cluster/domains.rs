//! `nearstate domains`: lists the domains that the firewall has denied, logged or learned.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::target::TenantOption;
use clap::Args;
use core::cmp::Reverse;
use nearstate_control::DomainReport;
use nearstate_nf_node::service::domains::NAMED_MAX;
use nearstate_text::grouped;
use std::process::ExitCode;

/// Most hosts in a line.
const HOSTS_MAX: usize = 3;
/// Most ports of a domain in a line. Flows without one are known only by their ports.
const PORTS_MAX: usize = 3;

/// The options of `nearstate domains`.
#[derive(Debug, Args)]
#[command(
    after_help = "Nodes note the domains that rules deny or log. With `learn_domains = true` in \
    [chain.firewall] they note all, and drop none. Counts are flows since the start of the \
    running nodes."
)]
pub(in crate::cli) struct DomainsArgs {
    #[command(flatten)]
    query: Query,
    /// List only the domains that contain this text
    #[arg(value_name = "TEXT")]
    text: Option<String>,
    /// List only the domains that the rules have denied
    #[arg(long)]
    denied: bool,
    /// Print the rules and sets that would allow the listed domains
    #[arg(long, conflicts_with = "json")]
    rules: bool,
    #[command(flatten)]
    tenant: TenantOption,
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &DomainsArgs) -> CommandResult {
    let DomainsArgs { query, text, denied, rules, tenant } = args;
    let mut report = tenant.of(query.client()?).await?.domains().await?;
    let text = text.as_deref().unwrap_or_default().to_ascii_lowercase();
    report.domains.retain(|name, seen| name.contains(&text) && (!denied || seen.denied > 0));
    match rules {
        true if report.domains.is_empty() => return Err("no domains are noted".into()),
        true => print!("{}", report.allowing_settings()),
        false => query.print(&report, print),
    }
    if report.forgotten > 0 {
        eprintln!("warning: {} older domains have had to make room", grouped(report.forgotten));
    }
    if !report.no_answer.is_empty() {
        eprintln!("warning: the list lacks the domains of {}", report.no_answer.join(", "));
    }
    Ok(ExitCode::SUCCESS)
}

fn print(report: &DomainReport) {
    let Some(longest) = report.domains.keys().map(String::len).max() else {
        return println!("no domains; to see all, set `learn_domains = true` in [chain.firewall]");
    };
    let width = longest.clamp(6, 48);
    let line = |[name, allowed, denied, ports, hosts]: [&str; 5]| {
        println!("{name:width$}  {allowed:>9}  {denied:>9}  {ports:28}  {hosts}");
    };
    line(["domain", "allowed", "denied", "ports", "hosts"]);
    let mut all = Vec::from_iter(&report.domains);
    all.sort_by_key(|(_, seen)| Reverse(seen.allowed + seen.denied));
    for (name, seen) in all {
        let tcp = seen.tcp_ports.iter().map(|port| format!("tcp/{port}"));
        let mut ports =
            Vec::from_iter(tcp.chain(seen.udp_ports.iter().map(|it| format!("udp/{it}"))));
        if ports.len() > PORTS_MAX && !name.starts_with('(') {
            let further = format!("+{}", ports.len() - PORTS_MAX);
            ports.splice(PORTS_MAX.., [further]);
        }
        let mut hosts = Vec::from_iter(seen.hosts.iter().take(HOSTS_MAX).map(ToString::to_string));
        match seen.hosts.len() {
            ..=HOSTS_MAX => {}
            NAMED_MAX => hosts.push("and many more".to_owned()),
            count => hosts.push(format!("and {} more", count - HOSTS_MAX)),
        }
        line([
            name,
            &grouped(seen.allowed),
            &grouped(seen.denied),
            &ports.join(" "),
            &hosts.join(" "),
        ]);
    }
}
