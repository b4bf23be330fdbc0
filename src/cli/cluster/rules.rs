//! `nearstate rules`: lists the firewall's rules with their counters.

use super::Query;
use super::config::printable;
use crate::cli::CommandResult;
use crate::cli::target::TenantOption;
use clap::Args;
use nearstate_control::RuleList;
use nearstate_text::grouped;
use std::process::ExitCode;

/// The options of `nearstate rules`.
#[derive(Debug, Args)]
#[command(after_help = "A rule counts the flows that it has allowed, or the packets that it has \
    denied. Counts are sums over the running nodes.")]
pub(in crate::cli) struct RulesArgs {
    #[command(flatten)]
    query: Query,
    /// List only the rules that contain this text
    #[arg(value_name = "TEXT")]
    text: Option<String>,
    /// List only the rules with a count above 0
    #[arg(long)]
    used: bool,
    #[command(flatten)]
    tenant: TenantOption,
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &RulesArgs) -> CommandResult {
    let RulesArgs { query, text, used, tenant } = args;
    let mut list = tenant.of(query.client()?).await?.rules().await?;
    list.keep_matching(text.as_deref().unwrap_or_default());
    list.rules.retain(|rule| !used || rule.count != Some(0));
    query.print(&list, print);
    if !list.no_answer.is_empty() {
        eprintln!("warning: the counts lack those of {}", list.no_answer.join(", "));
    }
    Ok(ExitCode::SUCCESS)
}

fn print(list: &RuleList) {
    let Some(first) = list.rules.first() else { return println!("no rules") };
    println!("position {:>13}  rule", "count");
    for listed in &list.rules {
        let count = listed.count.map_or_else(|| "-".to_owned(), grouped);
        println!("{:>8} {count:>13}  {}", listed.position, printable(&listed.rule));
    }
    if first.count.is_none() {
        println!("for counts, name a rule or set `count_rules = true` in [chain.firewall]");
    }
}
