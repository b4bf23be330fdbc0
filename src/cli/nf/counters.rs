//! `nearstate nf counters`: lists the counters of functions, summed over the nodes.

use crate::cli::report_text::{list_end, screen_width, success_if_complete};
use crate::cli::target::{TargetOptions, TenantOption};
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{
    ClusterClient, CounterFilter, FunctionCounter, FunctionReport, RequestError,
};
use nearstate_text::{Align, TextTable, grouped};
use serde::Serialize;
use std::collections::BTreeSet;
use std::error::Error;

/// The options of `nearstate nf counters`.
#[derive(Debug, Args)]
#[command(after_help = "`nearstate nf show FUNCTION` explains each counter. `label` tells \
    counters of one name apart, such as those of rules. Each node counts from its start, so a sum \
    falls when a node ends. `nearstate status` has the drops for fixed reasons. Exit code 1 if a \
    node does not answer.")]
pub(in crate::cli) struct CountersArgs {
    /// Only counters of this function
    function: Option<String>,
    /// Only counters with this text in their name or label
    #[arg(long = "match", value_name = "TEXT")]
    text: Option<String>,
    /// Also list counters at 0
    #[arg(long)]
    zeros: bool,
    /// Maximum number of counters to list. Default: all
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    target: TargetOptions,
}

/// The counters of all pages.
#[derive(Default, Serialize)]
struct Listing {
    counters: Vec<FunctionCounter>,
    is_all: bool,
    no_answer: BTreeSet<String>,
    without_data: BTreeSet<String>,
}

/// Runs the command.
pub(super) async fn run(args: &CountersArgs) -> CommandResult {
    let client = args.tenant.of(args.target.client()?).await?;
    let mut filter = CounterFilter::default();
    (filter.text, filter.zeros) = (args.text.clone().unwrap_or_default(), args.zeros);
    if let Some(name) = &args.function {
        filter.function = function_named(&client, name).await?;
    }
    let listing = read(&client, &filter, args.limit.unwrap_or(u32::MAX) as usize).await?;
    if args.json {
        println!("{:#}", to_json(&listing));
    } else {
        print(&listing, args.zeros);
    }
    Ok(success_if_complete(&client, listing.no_answer.is_empty()).await)
}

/// Refuses a mistyped name. The nodes may have functions that this program lacks.
async fn function_named(client: &ClusterClient, name: &str) -> Result<String, Box<dyn Error>> {
    if let Ok(report) = FunctionReport::named(name) {
        return Ok(report.name.to_owned());
    }
    let functions = client.functions().await?;
    let running = functions.running.join(", ");
    let found = functions.known.into_iter().find(|known| known == name);
    Ok(found.ok_or_else(|| format!("the nodes have no function {name:?}; they run {running}"))?)
}

async fn read(
    client: &ClusterClient,
    filter: &CounterFilter,
    limit: usize,
) -> Result<Listing, RequestError> {
    let mut listing = Listing::default();
    let mut after = None;
    while !listing.is_all && listing.counters.len() < limit {
        let page = client.function_counters(filter, after, limit - listing.counters.len()).await?;
        listing.counters.extend(page.counters);
        listing.no_answer.extend(page.no_answer);
        listing.without_data.extend(page.without_data);
        (listing.is_all, after) = (page.next.is_none(), page.next);
    }
    Ok(listing)
}

fn print(listing: &Listing, has_zeros: bool) {
    let mut table = TextTable::new(&[
        ("function", Align::Left),
        ("counter", Align::Left),
        ("value", Align::Right),
        ("label", Align::Left),
    ]);
    for FunctionCounter { function, name, is_reason, label, value, .. } in &listing.counters {
        let name = if *is_reason { format!("dropped: {name}") } else { name.clone() };
        table.row(vec![function.clone(), name, grouped(*value), label.clone()], None);
    }
    if listing.counters.is_empty() && !has_zeros {
        println!("no counter is above 0; --zeros lists the others");
    } else {
        print!("{}", table.render(screen_width()));
        print!("{}", list_end(listing.counters.len(), "counter", listing.is_all));
    }
    for node in &listing.no_answer {
        println!("{node} does not answer: the sums lack its counts");
    }
    for node in &listing.without_data {
        println!("{node} runs an earlier release, which has no such counters");
    }
}
