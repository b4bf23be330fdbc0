//! `nearstate config`: shows and changes the settings that all nodes of a cluster share.
//!
//! The cluster checks a change and applies it as a whole or not at all. This command then waits
//! until all nodes decide by it.

use super::Query;
use crate::cli::CommandResult;
use crate::cli::configuration::{line_of, refuse_other_file};
use crate::cli::report_text::{addresses_wait, silent_shards};
use clap::{Args, Subcommand, ValueHint};
use nearstate_api::items::Console;
use nearstate_api::{server_url, unified_diff};
use nearstate_control::{
    ApplyOptions, ApplyReport, ClusterClient, DocumentError, SettingsDocument, SettingsError,
    SettingsHistory, SettingsReport, ValueChange, VersionSource,
};
use nearstate_nf_node::config::{text, variables};
use nearstate_text::counted;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

/// Removed or added values of one key that the history prints.
const VALUES_SHOWN_MAX: usize = 10;

/// The subcommands of `nearstate config`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ConfigCommand {
    /// Print the settings in force as a document that can be edited and applied
    Show(ShowArgs),
    /// Compare a file with the settings in force, and explain the effects of the change
    Diff(FileArgs),
    /// Change the settings of all nodes while packets flow
    Apply(ApplyArgs),
    /// List the versions of the settings with their changes: the first one, and up to 63 newer ones
    History(HistoryArgs),
    /// Undo the last change of the settings; a second undo goes one change further back
    Undo(UndoArgs),
    /// Apply a version from the history again
    Revert(RevertArgs),
    /// Keep a change that was made with --confirm-within
    Confirm(HistoryArgs),
    /// Take such a change back at once
    Rollback(HistoryArgs),
}

/// The options of `nearstate config show`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ShowArgs {
    #[command(flatten)]
    query: Query,
    /// Print this version instead of the present one
    #[arg(long, value_name = "N")]
    version: Option<u64>,
}

/// The options of `nearstate config diff`.
#[derive(Debug, Args)]
pub(in crate::cli) struct FileArgs {
    #[command(flatten)]
    query: Query,
    /// A document with `[chain]`, or the configuration of a node, of which only `[chain]` counts;
    /// `-` is standard input
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
}

/// How a change is applied.
#[derive(Debug, Args)]
pub(super) struct ApplyFlags {
    /// Check and explain the change, and apply nothing
    #[arg(long)]
    dry_run: bool,
    /// A note for the history
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    note: String,
    /// End open flows that the new firewall rules deny. Otherwise rules decide on new flows only
    #[arg(long)]
    and_open_flows: bool,
}

/// The options of `nearstate config apply`.
#[derive(Debug, Args)]
#[command(after_help = "Start with `nearstate config show > settings.toml`, edit the \
    file and apply it. The first line names the version: if another operator has changed the \
    settings since then, nothing is applied. A file without that line replaces the settings in \
    force. An invalid file is refused as a whole.")]
pub(in crate::cli) struct ApplyArgs {
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    how: ApplyFlags,
    #[command(flatten)]
    confirm: ConfirmFlag,
}

/// The options of the commands that take no arguments.
#[derive(Debug, Args)]
pub(in crate::cli) struct HistoryArgs {
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate config undo`.
#[derive(Debug, Args)]
pub(in crate::cli) struct UndoArgs {
    #[command(flatten)]
    query: Query,
    #[command(flatten)]
    how: ApplyFlags,
}

/// The options of `nearstate config revert`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RevertArgs {
    #[command(flatten)]
    query: Query,
    /// The version, as `nearstate config history` lists it
    #[arg(value_name = "N")]
    version: u64,
    #[command(flatten)]
    how: ApplyFlags,
}

/// The flag of a timed rollback.
#[derive(Debug, Args)]
pub(super) struct ConfirmFlag {
    /// Take the change back unless it is confirmed within this time, such as 2m
    #[arg(long, value_name = "TIME", value_parser = super::tenant::whole_seconds)]
    confirm_within: Option<u32>,
}

impl ConfirmFlag {
    /// Returns the seconds, if a node would carry the rollback out.
    pub(super) async fn checked(
        &self,
        client: &ClusterClient,
        tenant: Option<&str>,
    ) -> Result<Option<u32>, Box<dyn std::error::Error>> {
        if self.confirm_within.is_some() && tenant.is_none() && server_url(client).await?.is_none()
        {
            return Err("only a node with `[api]` rolls settings back: add it to one".into());
        }
        Ok(self.confirm_within)
    }

    pub(super) fn remind(&self, tenant: Option<&str>) {
        let command =
            tenant.map_or("config confirm".to_owned(), |it| format!("tenant confirm {it}"));
        self.confirm_within
            .inspect(|it| eprintln!("run `nearstate {command}` within {it} s to keep the change"));
    }
}

impl ApplyFlags {
    pub(super) fn options(&self) -> ApplyOptions {
        let mut options = ApplyOptions::default();
        options.dry_run = self.dry_run;
        options.note.clone_from(&self.note);
        options.end_denied_flows = self.and_open_flows;
        options
    }
}

/// Runs the command.
pub(in crate::cli) async fn run(command: &ConfigCommand) -> CommandResult {
    match command {
        ConfigCommand::Show(ShowArgs { query, version }) => {
            let client = query.client()?;
            let settings = client.settings(*version).await?;
            warn_of_doubt(&client).await;
            query.print(&settings, |settings| print!("{}", settings.to_editable()));
        }
        ConfigCommand::Diff(args) => return diff(args).await,
        ConfigCommand::Apply(ApplyArgs { file: FileArgs { query, file }, how, confirm }) => {
            let client = query.client()?;
            let options = how.options();
            let document = read_document(file)?;
            if let Some(within_s) = confirm.checked(&client, None).await? {
                let report = Console::open(client.clone())
                    .await?
                    .try_out(&document, &options, within_s)
                    .await?;
                print_applied(&client, query, &options, &report).await;
                report.applied.then(|| confirm.remind(None));
            } else {
                replace(&client, query, &options, client.apply_settings(&document, &options))
                    .await?;
            }
        }
        ConfigCommand::Confirm(HistoryArgs { query }) => {
            Console::open(query.client()?).await?.confirm().await?;
            query.print_line(&serde_json::json!({ "stays": true }), "the change stays");
        }
        ConfigCommand::Rollback(HistoryArgs { query }) => {
            Console::open(query.client()?).await?.roll_back().await?;
            query.print_line(&serde_json::json!({ "stays": false }), "the change is taken back");
        }
        ConfigCommand::History(HistoryArgs { query }) => {
            let client = query.client()?;
            let history = client.settings_history().await?;
            warn_of_doubt(&client).await;
            query.print(&history, print_history);
        }
        ConfigCommand::Undo(UndoArgs { query, how }) => {
            let client = query.client()?;
            let options = how.options();
            replace(&client, query, &options, client.undo_settings(&options)).await?;
        }
        ConfigCommand::Revert(RevertArgs { query, version, how }) => {
            let client = query.client()?;
            let options = how.options();
            replace(&client, query, &options, client.revert_settings(*version, &options)).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Makes a change that may cancel a timed rollback, and prints its report.
#[expect(clippy::result_large_err, reason = "releases have these variants")]
async fn replace(
    client: &ClusterClient,
    query: &Query,
    options: &ApplyOptions,
    change: impl Future<Output = Result<ApplyReport, SettingsError>>,
) -> Result<(), SettingsError> {
    // After the change, a server may already have cancelled it.
    let (warning, report) = tokio::join!(biased; nearstate_api::rollback_warning(client), change);
    let mut report = report?;
    report.warnings.extend(warning.filter(|_| report.applied || options.dry_run));
    print_applied(client, query, options, &report).await;
    Ok(())
}

/// Reads a file or standard input, and replaces the variables of the environment in it.
pub(super) fn read_text(file: &Path) -> Result<String, String> {
    let name = file.display();
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        std::io::stdin().lock().read_to_end(&mut bytes)
    } else {
        std::fs::File::open(file).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    read.map_err(|error| format!("{name} cannot be read: {error}"))?;
    refuse_other_file(&bytes).map_err(|error| format!("{name} cannot be used: {error}"))?;
    let text = text::decode(&bytes).and_then(variables::from_environment);
    text.map_err(|error| format!("{name} cannot be used: {error}"))
}

/// Reads the document in a file, or on standard input if the file is `-`.
fn read_document(file: &Path) -> Result<SettingsDocument, String> {
    let name = file.display();
    let text = read_text(file)?;
    let document = SettingsDocument::parse(text.as_bytes());
    document.and_then(|document| document.read_files(file)).map_err(|error| {
        let line = match &error {
            DocumentError::Chain(wrong) => line_of(&text, &format!("chain.{}", wrong.key())),
            _ => None,
        };
        let place = line.map(|line| format!("line {line}: ")).unwrap_or_default();
        format!("{name} cannot be used: {place}{error}")
    })
}

fn print_history(history: &SettingsHistory) {
    let mut before: Option<u64> = None;
    for settings in &history.versions {
        if let Some(before) = before.filter(|before| before + 1 < settings.applied_as) {
            println!(
                "(some versions are no longer kept: the next changes are since version {before})"
            );
        }
        println!("{}", headline(settings));
        if before.is_some() && settings.changes.is_empty() {
            println!("  no setting changed");
        }
        settings.effects.iter().for_each(|line| println!("  {line}"));
        settings.changes.iter().for_each(print_change);
        before = Some(settings.version);
    }
}

/// Returns the first line of a version in the history.
fn headline(settings: &SettingsReport) -> String {
    let SettingsReport { version, applied_as, applied_s, note, .. } = settings;
    let when = match applied_s {
        0 => "when the cluster was formed".to_owned(),
        _ => {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(*applied_s);
            humantime::format_rfc3339_seconds(time).to_string()
        }
    };
    let mut parts = vec![format!("version {version}"), when];
    if applied_as != version {
        parts.push(format!("applied as version {applied_as}"));
    }
    parts.extend(match (settings.source, settings.restored) {
        (Some(VersionSource::Undo), Some(to)) => Some(format!("undo, restores version {to}")),
        (_, Some(to)) => Some(format!("revert, restores version {to}")),
        (Some(VersionSource::Saved), _) => Some("saved by an earlier cluster".to_owned()),
        (Some(VersionSource::EditedFile), _) => {
            Some("keeps the founder's edited [chain] instead of saved settings".to_owned())
        }
        _ => None,
    });
    let colon = if note.is_empty() { "" } else { ": " };
    format!("{}{colon}{}", parts.join(", "), printable(note))
}

fn print_change(ValueChange { key, removed, added, .. }: &ValueChange) {
    if removed.is_empty() && added.is_empty() {
        println!("    {key}: another order");
    }
    for (sign, values) in [('-', removed), ('+', added)] {
        let (shown, more) = values.split_at(values.len().min(VALUES_SHOWN_MAX));
        shown.iter().for_each(|value| println!("    {sign} {key}: {}", printable(value)));
        if !more.is_empty() {
            println!("    {sign} {key}: {} more, which `--json` lists", more.len());
        }
    }
}

/// Escapes what a terminal would not show as text, so that a note cannot imitate other lines.
pub(super) fn printable(note: &str) -> String {
    let escape = |symbol: char| match symbol {
        '\'' | '"' => symbol.to_string(),
        _ => symbol.escape_debug().to_string(),
    };
    note.chars().map(escape).collect()
}

async fn diff(FileArgs { query, file }: &FileArgs) -> CommandResult {
    let client = query.client()?;
    let document = read_document(file)?;
    let diff = client.diff_settings(&document).await?;
    // `apply` accepts the text that is in force, whichever version it was made from.
    let is_refused = diff.is_outdated && diff.in_force != document.text();
    if let Some(made_from) = document.made_from().filter(|_| is_refused) {
        let other = if made_from == diff.version { "another " } else { "" };
        eprintln!(
            "warning: the file was made from version {made_from}, and {other}version {} is in \
             force: `nearstate config apply` would refuse it",
            diff.version
        );
    }
    warn_of_doubt(&client).await;
    print_warnings(&diff.warnings);
    query.print(&diff, |diff| {
        let texts = [&diff.in_force, document.text()];
        let version = format!("version {}", diff.version);
        print!("{}", unified_diff([&version, &file.to_string_lossy()], texts, None));
        print_effects(&diff.effects);
    });
    Ok(ExitCode::SUCCESS)
}

async fn warn_of_doubt(client: &ClusterClient) {
    if let Some(doubt) = client.settings_doubt().await {
        eprintln!("warning: {doubt}");
    }
}

pub(super) fn print_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}

fn print_effects(effects: &[String]) {
    if effects.is_empty() {
        println!("nothing changes for packets");
    }
    effects.iter().for_each(|line| println!("- {line}"));
}

/// What a dry run says about `--and-open-flows`.
pub(super) const FLOWS_WOULD_END: &str = "`--and-open-flows` would end the denied open flows";

pub(super) async fn print_applied(
    client: &ClusterClient,
    query: &Query,
    options: &ApplyOptions,
    report: &ApplyReport,
) {
    // Only a new version proves that the node has a majority.
    if !report.applied {
        warn_of_doubt(client).await;
    }
    if !report.silent_shards.is_empty() {
        eprint!("warning: {}", silent_shards(&report.silent_shards));
    }
    print_warnings(&report.warnings);
    query.print(report, |ApplyReport { version, in_force, took_ms, .. }| {
        if let Some(restored) = report.restored {
            let verb = if options.dry_run { "would restore" } else { "restores" };
            println!("{verb} the settings of version {restored}");
        }
        print_effects(&report.effects);
        if report.applied {
            let nodes = counted(in_force.nodes, "node");
            println!("version {version} decides on {nodes} after {took_ms} ms");
        } else {
            println!("nothing was applied; version {version} stays in force");
        }
        for member in &in_force.away {
            println!("{member} does not answer; it gets the version when it returns");
        }
        print!("{}", addresses_wait(&report.addresses_wait_for));
        if options.end_denied_flows && options.dry_run {
            println!("{FLOWS_WOULD_END}");
        } else if options.end_denied_flows {
            println!("{} ended", counted(report.flows_ended, "denied flow"));
        }
        let has_new_rules = report.effects.iter().any(|line| line.starts_with("firewall rules"));
        if has_new_rules && !options.end_denied_flows {
            println!("`--and-open-flows` ends the open flows that the new rules deny");
        }
    });
}
