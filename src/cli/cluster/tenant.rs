//! `nearstate tenant`: adds, shows, changes and removes tenants.

use super::Query;
use super::config::{printable, read_text};
use crate::cli::CommandResult;
use crate::cli::report_text::{screen_width, silent_shards, success_if};
use clap::{Args, Subcommand, ValueHint};
use nearstate_control::{ClusterClient, RequestError, TenantList, TenantReport};
use nearstate_nf_node::config::tenant::{DEFAULT_TENANT, Tenant, TenantFile, TenantVersion};
use nearstate_nf_node::service::{TenantChange, TenantOutcome, TenantRoom};
use nearstate_store::ShardId;
use nearstate_text::moment::utc;
use nearstate_text::{Align, TextTable, counted, grouped, wrapped};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// The subcommands of `nearstate tenant`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum TenantCommand {
    /// Add a tenant with one VLAN behind a firewall and a NAT
    Add(super::items::NewTenantArgs),
    /// Add tenants, or change them to what their files say, while packets flow
    Apply(ApplyArgs),
    /// List the tenants with their VLANs, addresses and entries
    List(ListArgs),
    /// Show a tenant's quotas, counters and drops, or print its file
    Show(ShowArgs),
    /// List the last versions of a tenant's file
    History(NameArgs),
    /// Undo the last change of a tenant; a second undo goes one change further back
    Undo(UndoArgs),
    /// Keep a change that was applied with --confirm-within
    Confirm(NameArgs),
    /// Remove a tenant, and end its flows; its usage and its NAT records stay
    Remove(NameArgs),
}

/// The options of `nearstate tenant apply`.
#[derive(Debug, Args)]
#[command(after_help = "Start with examples/tenant.toml, or with `nearstate tenant show NAME \
    --file`. Each file takes effect as a whole or not at all. The command stops at the first that \
    the cluster refuses.")]
pub(in crate::cli) struct ApplyArgs {
    #[command(flatten)]
    query: Query,
    /// The file of each tenant; - is standard input
    #[arg(value_name = "FILE", required = true, value_hint = ValueHint::FilePath)]
    files: Vec<PathBuf>,
    /// Check and explain the change, and apply nothing
    #[arg(long)]
    dry_run: bool,
    /// A note for the history
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    note: String,
    /// Apply only if the tenant is at this version; 0 only adds a new tenant
    #[arg(long, value_name = "VERSION")]
    after: Option<u64>,
    /// End open flows that the new firewall rules deny. Otherwise rules decide on new flows only
    #[arg(long)]
    and_open_flows: bool,
    /// Take the change back unless `nearstate tenant confirm` follows within this time, such as 2m
    #[arg(long, value_name = "TIME", value_parser = whole_seconds)]
    confirm_within: Option<u32>,
}

pub(super) fn whole_seconds(text: &str) -> Result<u32, String> {
    let seconds = text.parse().or_else(|_| humantime::parse_duration(text).map(|it| it.as_secs()));
    let seconds = seconds.ok().and_then(|seconds| u32::try_from(seconds).ok());
    seconds.ok_or_else(|| "give seconds, or a time such as 90s or 2m".to_owned())
}

/// The options of `nearstate tenant undo`.
#[derive(Debug, Args)]
#[command(after_help = "The earlier file becomes a new version. Files that it names, such as \
    lists and signatures, keep their present contents, unless the change is still unconfirmed.")]
pub(in crate::cli) struct UndoArgs {
    #[command(flatten)]
    tenant: NameArgs,
    /// Check and explain the change, and apply nothing
    #[arg(long)]
    dry_run: bool,
    /// End open flows that the earlier firewall rules deny
    #[arg(long)]
    and_open_flows: bool,
}

/// The options of `nearstate tenant list`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ListArgs {
    #[command(flatten)]
    query: Query,
}

/// The options that name a tenant.
#[derive(Debug, Args)]
pub(in crate::cli) struct NameArgs {
    #[command(flatten)]
    query: Query,
    /// The name of the tenant
    name: String,
}

/// The options of `nearstate tenant show`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ShowArgs {
    #[command(flatten)]
    tenant: NameArgs,
    /// Print its file, for `nearstate tenant apply`
    #[arg(long)]
    file: bool,
    /// Print the file of an earlier version
    #[arg(long, value_name = "VERSION")]
    version: Option<u64>,
}

/// Runs the command.
pub(in crate::cli) async fn run(command: &TenantCommand) -> CommandResult {
    match command {
        TenantCommand::Add(args) => super::items::add_tenant(args).await,
        TenantCommand::Apply(args) => apply(args).await,
        TenantCommand::List(ListArgs { query }) => {
            let list = query.client()?.tenants(None).await?;
            query.print(&list, print_list);
            Ok(warn_of_missing(&list))
        }
        TenantCommand::Show(args) => show(args).await,
        TenantCommand::History(NameArgs { query, name }) => {
            let versions = history(&query.client()?, name).await?;
            let json: Vec<_> = versions.iter().map(version_json).collect();
            query.print(&serde_json::json!({ "versions": json }), |_| print_history(&versions));
            Ok(ExitCode::SUCCESS)
        }
        TenantCommand::Undo(args) => undo(args).await,
        TenantCommand::Confirm(args) => confirm(args).await,
        TenantCommand::Remove(NameArgs { query, name }) => {
            let client = query.client()?;
            print_outcome(query, &client.remove_tenant(name).await?, "is removed");
            // Its tokens have ended with it. What stays of them is removed with a later tenant's.
            drop(nearstate_api::forget_ended_tokens(&client).await);
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn read_change(path: &Path, args: &ApplyArgs) -> Result<TenantChange, String> {
    let mut change = TenantChange::default();
    change.document = read_text(path)?;
    let files = TenantFile::parse(&change.document)
        .and_then(|file| file.read_files(path).map_err(|error| error.in_text(&change.document)));
    change.files = files.map_err(|error| format!("{} cannot be used: {error}", path.display()))?;
    (change.note, change.after, change.is_trial) = (args.note.clone(), args.after, args.dry_run);
    change.confirm_within_s = args.confirm_within;
    Ok(change)
}

/// The first line of a file that the tenant has written. The cluster does not store it.
fn version_line(name: &str, number: u64) -> String {
    format!("# version {number} of the settings of the tenant {name}\n")
}

/// Returns the version in force, if the file's first line shows that its author has seen that one.
async fn seen_version(client: &ClusterClient, file: &str) -> Result<Option<u64>, Box<dyn Error>> {
    if !file.starts_with("# version ") {
        return Ok(None);
    }
    let name = TenantFile::parse(file)?.name;
    let present = client.tenant(&name).await?.map(|tenant| tenant.record.version.number);
    Ok(present.filter(|number| file.starts_with(version_line(&name, *number).trim_end())))
}

async fn apply(args: &ApplyArgs) -> CommandResult {
    let changes: Result<Vec<_>, _> = args.files.iter().map(|it| read_change(it, args)).collect();
    let changes = changes?;
    let client = args.query.client()?;
    let mut warned = Vec::new();
    let mut room = None;
    for (path, mut change) in args.files.iter().zip(changes) {
        if change.after.is_none() {
            change.after = seen_version(&client, &change.document).await?;
        }
        let ends_flows = args.and_open_flows && !args.dry_run;
        let name = TenantFile::parse(&change.document)?.name;
        let before = if ends_flows { client.tenant(&name).await? } else { None };
        let applied = client.apply_tenant(change).await;
        let mut outcome = applied.inspect_err(|error| {
            let is_refused = matches!(error, RequestError::Refused { retry: false, .. });
            eprintln!(
                "{} is not {}",
                path.display(),
                if is_refused { "applied" } else { "confirmed" }
            );
        })?;
        if args.and_open_flows {
            end_refused_flows(&client, before.as_deref(), args.dry_run, &mut outcome).await?;
        }
        let what = applied_words(&outcome, args.dry_run);
        if !args.query.json {
            outcome.warnings.retain(|warning| !warned.contains(warning));
            warned.extend(outcome.warnings.clone());
        }
        print_outcome(&args.query, &outcome, &what);
        if let Some(at_ms) = outcome.rollback_at_ms.filter(|_| !args.query.json && !args.dry_run) {
            println!("  {}", unconfirmed_words(&name, at_ms));
        }
        room = outcome.room.filter(|_| !args.query.json).map(|room| (room, name));
    }
    if let Some((TenantRoom { entries, tenants, .. }, name)) = room {
        let entries = grouped(entries);
        let tenants = counted(tenants as usize, "more tenant");
        let text = format!(
            "room: {entries} entries are not reserved in all shards together, and {tenants} like \
             {name} would fit. `nearstate capacity` makes more room, and so does a lower \
             `quota.entries`"
        );
        wrapped(&text, screen_width()).iter().for_each(|line| println!("{line}"));
    }
    Ok(ExitCode::SUCCESS)
}

fn unconfirmed_words(name: &str, at_ms: u64) -> String {
    let at = utc(at_ms);
    match at_ms < nearstate_store::host::clock::wall_ms() {
        true => format!("it was to be taken back at {at}: run `nearstate tenant undo {name}`"),
        false => {
            format!("it is taken back at {at}, unless you run `nearstate tenant confirm {name}`")
        }
    }
}

async fn existing(client: &ClusterClient, name: &str) -> Result<Arc<Tenant>, Box<dyn Error>> {
    match client.tenant(name).await? {
        Some(tenant) => Ok(tenant),
        None => Err(unknown(client, name).await),
    }
}

const NO_UNDO: &str = "no earlier version is left to undo to: the tenant has the file of its \
    oldest one. `nearstate tenant show NAME --version N` prints any other";

async fn undo(args: &UndoArgs) -> CommandResult {
    let NameArgs { query, name } = &args.tenant;
    let client = query.client()?;
    let tenant = existing(&client, name).await?;
    let change = client.undo_of(&tenant).await?;
    let mut change = change.ok_or(NO_UNDO)?;
    change.is_trial = args.dry_run;
    let restores = change.restores.unwrap_or_default();
    let mut outcome = client.apply_tenant(change).await?;
    if args.and_open_flows {
        end_refused_flows(&client, Some(&tenant), args.dry_run, &mut outcome).await?;
    }
    let what = match args.dry_run {
        true => format!("can return to version {restores}; nothing was applied"),
        false => format!("is at version {}, which restores version {restores}", outcome.version),
    };
    print_outcome(query, &outcome, &what);
    Ok(ExitCode::SUCCESS)
}

async fn confirm(NameArgs { query, name }: &NameArgs) -> CommandResult {
    let client = query.client()?;
    let pending = existing(&client, name).await?.record.rollback.clone();
    let pending = pending.ok_or_else(|| {
        format!(
            "no change of {name} waits for its confirmation: `nearstate tenant history {name}` \
             shows whether one was taken back"
        )
    })?;
    let outcome = client.confirm_tenant(name, pending.deadline_ms, false).await?;
    print_outcome(query, &outcome, &format!("keeps version {}", outcome.version));
    Ok(ExitCode::SUCCESS)
}

/// Ends the open flows that a tenant's new chain refuses, and adds that to the outcome.
pub(super) async fn end_refused_flows(
    client: &ClusterClient,
    before: Option<&Tenant>,
    is_trial: bool,
    outcome: &mut TenantOutcome,
) -> Result<(), Box<dyn Error>> {
    if is_trial {
        outcome.effects.push(super::config::FLOWS_WOULD_END.to_owned());
        return Ok(());
    }
    let tenant = client.existing_tenant(&outcome.name).await;
    let tenant = tenant.inspect_err(|_| eprintln!("the file is applied, but open flows go on"))?;
    let flows = client.end_refused_flows_of(tenant, before).await?;
    outcome.effects.push(format!("{} ended", counted(flows.ended, "denied flow")));
    if !flows.silent_shards.is_empty() {
        outcome.warnings.push(silent_shards(&flows.silent_shards).trim_end().to_owned());
    }
    Ok(())
}

/// Says what `apply` has done with a file.
pub(super) fn applied_words(outcome: &TenantOutcome, is_trial: bool) -> String {
    let version = outcome.version;
    match (outcome.is_unchanged, is_trial) {
        (true, _) => format!("is unchanged, at version {version}"),
        (false, true) if version == 0 => "can be added; nothing was applied".to_owned(),
        (false, true) => "can be changed; nothing was applied".to_owned(),
        (false, false) if version == 1 => "is added".to_owned(),
        (false, false) => format!("is at version {version}"),
    }
}

pub(super) fn print_outcome(query: &Query, outcome: &TenantOutcome, what: &str) {
    print_change(query, outcome, &format!("tenant {} {what}", outcome.name));
}

/// Prints a line about a change, with its effects and warnings.
pub(super) fn print_change(query: &Query, outcome: &TenantOutcome, line: &str) {
    let TenantOutcome { name, version, is_unchanged, effects, warnings, .. } = outcome;
    let mut json = serde_json::json!({
        "name": name, "version": version, "is_unchanged": is_unchanged,
        "effects": effects, "warnings": warnings,
    });
    if let Some(TenantRoom { entries, tenants, .. }) = outcome.room {
        json["room"] = serde_json::json!({ "entries": entries, "tenants": tenants });
    }
    if let Some(at_ms) = outcome.rollback_at_ms {
        json["rollback_at_ms"] = at_ms.into();
    }
    query.print_line(&json, line);
    if !query.json {
        let lines = effects.iter().flat_map(|effect| wrapped(effect, screen_width() - 2));
        lines.for_each(|line| println!("  {line}"));
        warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    }
}

/// Warns if a name in a question about the past is no tenant now. It may be a removed one.
pub(in crate::cli) async fn warn_if_unknown(client: &ClusterClient, name: Option<&str>) {
    let Some(name) = name.filter(|name| *name != DEFAULT_TENANT) else { return };
    if let Ok(roster) = client.roster().await
        && !roster.tenants.contains_key(name)
    {
        eprintln!("warning: {}", roster.lacks(name));
    }
}

async fn unknown(client: &ClusterClient, name: &str) -> Box<dyn Error> {
    if name == DEFAULT_TENANT {
        return "the tenant default is the cluster's own chain: see `nearstate config`".into();
    }
    client.roster().await.map_or_else(Into::into, |roster| roster.lacks(name).into())
}

async fn history(client: &ClusterClient, name: &str) -> Result<Vec<TenantVersion>, Box<dyn Error>> {
    match client.tenant_history(name).await? {
        versions if versions.is_empty() => Err(unknown(client, name).await),
        versions => Ok(versions),
    }
}

fn version_json(version: &TenantVersion) -> serde_json::Value {
    let TenantVersion { number, applied_s, is_by_tenant, note, document, .. } = version;
    serde_json::json!({
        "version": number, "applied_s": applied_s, "is_by_tenant": is_by_tenant,
        "note": note, "document": document, "restores": version.restores,
    })
}

async fn show(
    ShowArgs { tenant: NameArgs { query, name }, file, version }: &ShowArgs,
) -> CommandResult {
    let client = query.client()?;
    if *file || version.is_some() {
        let mut kept = history(&client, name).await?.into_iter().rev();
        let found = kept.find(|it| version.is_none_or(|number| it.number == number));
        let found = found.ok_or("that version is not kept: see `nearstate tenant history`")?;
        let names_files =
            TenantFile::parse(&found.document).is_ok_and(|it| it.chain.files().next().is_some());
        if version.is_some() && names_files {
            eprintln!(
                "warning: the history lacks the files that this version names, and `apply` reads \
                 them anew"
            );
        } else if names_files {
            eprintln!(
                "warning: `apply` reads the files that this one names anew, also after `sets load`"
            );
        }
        let is_marked = version.is_none() && (found.is_by_tenant || found.keeps_tenants_chain);
        let head = if is_marked { version_line(name, found.number) } else { String::new() };
        query.print(&version_json(&found), |_| print!("{head}{}", found.document));
        return Ok(ExitCode::SUCCESS);
    }
    let list = client.tenants(Some(name)).await?;
    match list.tenants.first() {
        Some(report) => query.print(report, print_tenant),
        None if list.unreadable.is_empty() => return Err(unknown(&client, name).await),
        None => {}
    }
    Ok(warn_of_missing(&list))
}

fn warn_of_missing(
    TenantList { unreadable, no_answer, silent_shards: silent, .. }: &TenantList,
) -> ExitCode {
    for (name, why) in unreadable {
        eprintln!(
            "error: this program cannot read the tenant {name}; use that of the nodes: {why}"
        );
    }
    if !no_answer.is_empty() {
        eprintln!("warning: the counts lack {}: no answer", no_answer.join(", "));
    }
    eprint!("{}", silent_shards(&silent.iter().copied().map(ShardId).collect::<Vec<_>>()));
    success_if(unreadable.is_empty())
}

fn joined<T: ToString>(all: &[T]) -> String {
    let texts: Vec<_> = all.iter().map(T::to_string).collect();
    if all.is_empty() { "-".to_owned() } else { texts.join(", ") }
}

fn print_list(TenantList { tenants, .. }: &TenantList) {
    use Align::{Left, Right};
    if tenants.is_empty() {
        return println!("no tenants beside the cluster's own chain: see `nearstate tenant apply`");
    }
    let mut table = TextTable::new(&[
        ("tenant", Left),
        ("version", Right),
        ("VLANs", Left),
        ("addresses", Left),
        ("functions", Left),
        ("entries", Right),
        ("quota", Right),
    ]);
    for it in tenants {
        let named = [it.name.clone(), it.version.to_string(), joined(&it.vlans)];
        let lists = [joined(&it.addresses), joined(&it.functions)];
        let counts = [grouped(it.entries), grouped(it.quota.entries.into())];
        let waits = it
            .rollback_at_ms
            .map(|at| format!("its last change is not confirmed, and ends at {}", utc(at)));
        let notes = Vec::from_iter(it.problems.iter().cloned().chain(waits));
        let note = Some(notes.join("; ")).filter(|note| !note.is_empty());
        table.row([&named[..], &lists, &counts].concat(), note);
    }
    println!("{}{}", table.render(screen_width()), counted(tenants.len(), "tenant"));
}

fn kernel_words(tenant: &TenantReport) -> String {
    match &tenant.kernel_path_off {
        Some(key) => format!("`{key}` keeps its flows out of the kernel path"),
        None => "its flows may take the kernel path".to_owned(),
    }
}

fn print_tenant(it: &TenantReport) {
    use Align::{Left, Right};
    println!("tenant {}, version {} of {}", it.name, it.version, utc(it.applied_s * 1000));
    let closing = Some(("closing", joined(&it.closing_addresses))).filter(|it| it.1 != "-");
    let facts = [
        ("VLANs", joined(&it.vlans)),
        ("functions", joined(&it.functions)),
        ("may use", joined(&it.allowed_functions)),
        ("addresses", joined(&it.addresses)),
        ("kernel", kernel_words(it)),
    ];
    let labels = joined(&it.labels);
    let vpn = it.distinguisher.iter().map(|it| ("VPN", format!("{it}, with the labels {labels}")));
    let sessions = it.sessions.iter().map(|(peer, state)| ("session", format!("{peer}: {state}")));
    for (label, value) in facts.into_iter().chain(closing).chain(vpn).chain(sessions) {
        println!("  {label:<10} {value}");
    }
    let quota = &it.quota;
    let mut table = TextTable::new(&[("", Left), ("now", Right), ("quota", Right)]);
    for (label, now, most) in [
        (
            format!("entries, in {}", counted(it.slots.into(), "slot")),
            Some(it.entries),
            Some(quota.entries.into()),
        ),
        ("  reserved".to_owned(), None, Some(quota.reserved_entries.into())),
        ("ports".to_owned(), Some(it.ports), quota.ports.map(u64::from)),
        ("stream bytes".to_owned(), Some(it.stream_bytes), Some(quota.stream_bytes)),
        ("packets/s".to_owned(), None, quota.packets_per_s.map(u64::from)),
        ("new flows/s".to_owned(), None, Some(quota.new_flows_per_s.into())),
    ] {
        let most = most.map_or_else(|| "none".to_owned(), grouped);
        table.row(vec![label, now.map(grouped).unwrap_or_default(), most], None);
    }
    let [packets_out, _, packets_in, _, flows] = it.counts.all().map(grouped);
    println!("\n{}", table.render(screen_width()));
    println!("at the running nodes: {flows} flows, {packets_out} packets out, {packets_in} in");
    for (reason, packets) in &it.drops {
        println!("  dropped: {} {}", grouped(*packets), printable(reason));
    }
    if let Some(at_ms) = it.rollback_at_ms {
        println!("the last change is not confirmed: {}", unconfirmed_words(&it.name, at_ms));
    }
    it.problems.iter().for_each(|problem| println!("problem at {problem}"));
}

fn print_history(versions: &[TenantVersion]) {
    use Align::{Left, Right};
    let mut table =
        TextTable::new(&[("version", Right), ("applied", Left), ("by", Left), ("note", Left)]);
    for TenantVersion { number, applied_s, is_by_tenant, note, restores, .. } in versions {
        let restores = restores.map(|number| format!("restores version {number}"));
        let note = restores.into_iter().chain(Some(note.clone()).filter(|it| !it.is_empty()));
        let note = &Vec::from_iter(note).join(": ");
        let by = if *is_by_tenant { "tenant" } else { "operator" };
        table
            .row(vec![number.to_string(), utc(applied_s * 1000), by.into(), printable(note)], None);
    }
    print!("{}", table.render(screen_width()));
}
