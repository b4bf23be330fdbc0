//! `nearstate sets`: shows and changes the named sets of addresses, ports or domains.

use super::Query;
use super::config::{ApplyFlags, print_applied, printable};
use super::tenant::{applied_words, end_refused_flows, print_outcome};
use crate::cli::CommandResult;
use crate::cli::report_text::screen_width;
use crate::cli::target::TenantOption;
use clap::{Args, Subcommand, ValueHint};
use nearstate_api::{SetChange, yield_to_rollback};
use nearstate_control::{
    RequestError, SetList, SettingsDocument, SettingsError, TimedElement, TimedList, TimedOrder,
    TimedReport,
};
use nearstate_nf_node::config::files::{FileContent, SettingsFile};
use nearstate_store::host::clock::wall_ms;
use nearstate_text::{Align, TextTable, counted, grouped, span};
use std::path::PathBuf;
use std::process::ExitCode;

/// Tries of a change while other operators change the settings.
const TRIES_MAX: usize = 16;

/// The subcommands of `nearstate sets`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SetsCommand {
    /// List the sets with their sizes
    List(ListArgs),
    /// Print the elements of a set in order; those that overlap or touch are joined
    Show(ShowArgs),
    /// Ask whether a set has an address, a prefix or a port; the exit code tells
    Test(TestArgs),
    /// Add elements to a set, while packets flow. In a set with `timeout_s` they expire
    Add(AddArgs),
    /// Remove elements from a set, also if they are in its file or part of a prefix
    Remove(ElementArgs),
    /// Replace the file of a set; added and removed elements stay so
    Load(LoadArgs),
}

/// The options of `nearstate sets list`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ListArgs {
    #[command(flatten)]
    query: Query,
    #[command(flatten)]
    tenant: TenantOption,
}

/// The options that name a set.
#[derive(Debug, Args)]
pub(in crate::cli) struct SetArgs {
    #[command(flatten)]
    query: Query,
    #[command(flatten)]
    tenant: TenantOption,
    /// The name of the set
    #[arg(value_name = "SET")]
    name: String,
}

/// The options of `nearstate sets show`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ShowArgs {
    #[command(flatten)]
    set: SetArgs,
    /// Print only the elements that expire, each with the time that it has left
    #[arg(long)]
    timed: bool,
}

/// The options of `nearstate sets add`.
#[derive(Debug, Args)]
pub(in crate::cli) struct AddArgs {
    #[command(flatten)]
    elements: ElementArgs,
    /// Let them expire after this time, such as 10m, and not after the set's `timeout_s`
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    timeout: Option<u32>,
}

fn seconds(text: &str) -> Result<u32, &'static str> {
    let of_unit = || humantime::parse_duration(text).ok()?.as_secs().try_into().ok();
    let found = text.parse().ok().or_else(of_unit);
    found.filter(|it| *it > 0).ok_or("write a time from 1s to 136y, such as 90, 10m or 7d")
}

/// The options of `nearstate sets test`.
#[derive(Debug, Args)]
pub(in crate::cli) struct TestArgs {
    #[command(flatten)]
    set: SetArgs,
    /// An address, a prefix, a port or a range
    element: String,
}

/// The options of `nearstate sets add` and `remove`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ElementArgs {
    #[command(flatten)]
    set: SetArgs,
    /// Addresses, prefixes, ports or ranges
    #[arg(value_name = "ELEMENT", required = true)]
    elements: Vec<String>,
    #[command(flatten)]
    how: ApplyFlags,
}

/// The options of `nearstate sets load`.
#[derive(Debug, Args)]
pub(in crate::cli) struct LoadArgs {
    #[command(flatten)]
    set: SetArgs,
    /// A text file with elements
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    #[command(flatten)]
    how: ApplyFlags,
}

/// Runs the command.
pub(in crate::cli) async fn run(command: &SetsCommand) -> CommandResult {
    match command {
        SetsCommand::List(ListArgs { query, tenant }) => {
            query.print(&tenant.of(query.client()?).await?.sets().await?, print_list);
            Ok(ExitCode::SUCCESS)
        }
        SetsCommand::Show(ShowArgs { set: SetArgs { query, tenant, name }, timed: true }) => {
            let client = tenant.of(query.client()?).await?;
            query.print(&client.timed_elements(name, 0, usize::MAX).await?, print_timed);
            Ok(ExitCode::SUCCESS)
        }
        SetsCommand::Show(ShowArgs { set: SetArgs { query, tenant, name }, .. }) => {
            let all =
                tenant.of(query.client()?).await?.named_set(name).await?.elements(0, usize::MAX);
            query.print(&all, |all| all.elements.iter().for_each(|element| println!("{element}")));
            Ok(ExitCode::SUCCESS)
        }
        SetsCommand::Test(TestArgs { set: SetArgs { query, tenant, name }, element }) => {
            let contains = tenant
                .of(query.client()?)
                .await?
                .named_set(name)
                .await?
                .content
                .contains(element)?;
            let text = format!("{element} is {}in {name}", if contains { "" } else { "not " });
            query.print_line(&serde_json::json!({ "contains": contains }), &text);
            Ok(if contains { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        SetsCommand::Add(AddArgs { elements, timeout }) => add(elements, *timeout).await,
        SetsCommand::Remove(args) => remove(args).await,
        SetsCommand::Load(LoadArgs { set, file, how }) => {
            let mut change = SetChange::default();
            change.file = Some(SettingsFile::new(file.to_string_lossy(), FileContent::read(file)?));
            apply(set, change, how).await
        }
    }
}

fn timed_order(how: &ApplyFlags) -> TimedOrder {
    let mut order = TimedOrder::default();
    order.dry_run = how.options().dry_run;
    order.end_denied_flows = how.options().end_denied_flows;
    order
}

async fn add(
    ElementArgs { set, elements, how }: &ElementArgs,
    timeout_s: Option<u32>,
) -> CommandResult {
    let client = set.tenant.of(set.query.client()?).await?;
    if timeout_s.is_none() && client.set_table(&set.name).await?.timeout_s == 0 {
        let mut change = SetChange::default();
        change.add.clone_from(elements);
        return apply(set, change, how).await;
    }
    let mut order = timed_order(how);
    order.add.clone_from(elements);
    order.timeout_s = timeout_s;
    let report = client.change_timed(&set.name, &order).await?;
    let time = span(u64::from(report.timeout_s) * 1000);
    let done = format!("{} added for {time}", counted(report.added, "element"));
    print_timed_change(&set.query, &order, &report, &done);
    Ok(ExitCode::SUCCESS)
}

/// Changes the settings only for elements that the set has without a time.
async fn remove(ElementArgs { set, elements, how }: &ElementArgs) -> CommandResult {
    let client = set.tenant.of(set.query.client()?).await?;
    let mut change = SetChange::default();
    change.remove.clone_from(elements);
    if client.set_table(&set.name).await?.timeout_s > 0 {
        let mut order = timed_order(how);
        order.remove.clone_from(elements);
        let report = client.change_timed(&set.name, &order).await?;
        change.remove = client.lasting_among(&set.name, elements).await?;
        if change.remove.is_empty() {
            print_timed_change(&set.query, &order, &report, "the set has none of them now");
            return Ok(ExitCode::SUCCESS);
        }
    }
    apply(set, change, how).await
}

fn print_timed_change(query: &Query, order: &TimedOrder, report: &TimedReport, done: &str) {
    query.print(report, |report| {
        for element in &report.excepted {
            println!("WARNING: the set's `except` overrules {element}, or a part of it");
        }
        if order.dry_run {
            return println!("the change is valid; nothing was changed");
        }
        let late = if report.is_complete { "" } else { "; not all nodes have confirmed it yet" };
        println!("{done}{late}");
        if order.end_denied_flows {
            println!("{} ended", counted(report.ended_flows, "denied flow"));
        }
    });
}

fn print_timed(list: &TimedList) {
    let now_s = wall_ms().div_ceil(1000);
    for TimedElement { element, expires_s, .. } in &list.elements {
        println!("{element:18} # {} left", span(expires_s.saturating_sub(now_s) * 1000));
    }
}

async fn apply(set: &SetArgs, change: SetChange, how: &ApplyFlags) -> CommandResult {
    if let Some(tenant) = set.tenant.other_than_default() {
        return apply_to_tenant(set, tenant, change, how).await;
    }
    let client = set.query.client()?;
    let options = how.options();
    for _ in 0..TRIES_MAX {
        yield_to_rollback(&client).await;
        let base = client.settings(None).await?;
        let text = change.clone().prepare(&client, &set.name).await?.apply_to(&base.document)?;
        let document = SettingsDocument::parse(text.as_bytes())?.made_from_version(&base);
        let applied = client.apply_settings(&document, &options).await;
        let is_refused =
            matches!(applied, Err(SettingsError::Request(RequestError::Refused { .. })));
        if !is_refused || client.settings(None).await?.version == base.version {
            print_applied(&client, &set.query, &options, &applied?).await;
            return Ok(ExitCode::SUCCESS);
        }
    }
    Err("the settings keep changing; try again".into())
}

async fn apply_to_tenant(
    set: &SetArgs,
    name: &str,
    change: SetChange,
    how: &ApplyFlags,
) -> CommandResult {
    let client = set.query.client()?;
    let options = how.options();
    for _ in 0..TRIES_MAX {
        let base = client.existing_tenant(name).await?;
        let mut change = change.clone().in_tenant(&base, &set.name)?;
        change.note.clone_from(&options.note);
        change.is_trial = options.dry_run;
        let applied = client.apply_tenant(change).await;
        let is_refused = matches!(applied, Err(RequestError::Refused { .. }));
        if !is_refused || client.existing_tenant(name).await?.revision == base.revision {
            let mut outcome = applied?;
            if options.end_denied_flows {
                end_refused_flows(&client, Some(&base), options.dry_run, &mut outcome).await?;
            }
            print_outcome(&set.query, &outcome, &applied_words(&outcome, options.dry_run));
            return Ok(ExitCode::SUCCESS);
        }
    }
    Err("the tenant keeps changing; try again".into())
}

fn print_list(list: &SetList) {
    use Align::{Left, Right};
    if list.sets.is_empty() {
        return println!(
            "no sets: add a [[chain.set]] with `nearstate config apply` or `tenant apply`"
        );
    }
    let mut table =
        TextTable::new(&[("set", Left), ("kind", Left), ("elements", Right), ("file", Left)]);
    for set in &list.sets {
        let file = printable(set.file.as_deref().unwrap_or("-"));
        let mut notes = set.feeds.words(wall_ms());
        notes.extend(set.feeds.problem.iter().map(|why| format!("the download fails: {why}")));
        let note = (!notes.is_empty()).then(|| printable(&notes.join("; ")));
        table.row(vec![set.name.clone(), set.kind.into(), grouped(set.size as u64), file], note);
    }
    print!("{}", table.render(screen_width()));
}
