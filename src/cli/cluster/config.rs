//! `nearstate config`: shows and changes the settings that all nodes of a cluster share.
//!
//! The cluster checks a change and applies it as a whole or not at all. This command then waits
//! until all nodes decide by it.

use crate::cli::CommandResult;
use crate::cli::node_query::NodeQuery;
use crate::cli::report_text::silent_shards;
use crate::cli::text_table::counted;
use crate::node_request::{AskError, question};
use crate::settings_request::{InForce, change as change_settings, wait_until_in_force};
use clap::{Args, Subcommand, ValueHint};
use nearstate_nf_node::config::chain::{ChainConfig, FunctionName};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::settings_change;
use nearstate_nf_node::config::text::{self, TextError};
use nearstate_nf_node::nf::rules::RuleSet;
use nearstate_placement::presence::{Answer, Question, SettingsChange};
use nearstate_placement::settings::{
    DOCUMENT_BYTES_MAX, NOTE_BYTES_MAX, Settings, SettingsVersion,
};
use serde_json::json;
use similar::TextDiff;
use std::error::Error;
use std::fmt::Display;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};
use thiserror::Error;

/// Line of a document that `config show` prints. `config apply` finds the version there.
const HEADER: &str = "# nearstate settings, version ";

/// The subcommands of `nearstate config`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ConfigCommand {
    /// Print the settings in force as a document that can be edited and applied
    Show(ShowArgs),
    /// Compare a file with the settings in force, and explain the effects of the change
    Diff(FileArgs),
    /// Change the settings of all nodes while packets flow
    Apply(ApplyArgs),
    /// List the versions of the settings: the first one, and up to 63 newer ones
    History(HistoryArgs),
    /// Apply the version before the present one again
    Undo(UndoArgs),
}

/// The options of `nearstate config show`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ShowArgs {
    #[command(flatten)]
    query: NodeQuery,
    /// Print this version instead of the present one
    #[arg(long, value_name = "N")]
    version: Option<u64>,
}

/// The options of `nearstate config diff`.
#[derive(Debug, Args)]
pub(in crate::cli) struct FileArgs {
    #[command(flatten)]
    query: NodeQuery,
    /// A document with `[chain]`, or the configuration of a node, of which only `[chain]` counts;
    /// `-` is standard input
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
}

/// How a change is applied.
#[derive(Debug, Args)]
struct ApplyOptions {
    /// Check and explain the change, and apply nothing
    #[arg(long)]
    dry_run: bool,
    /// A note for the history
    #[arg(long, value_name = "TEXT", default_value = "")]
    note: String,
    /// End open flows that the new firewall rules deny. Otherwise rules decide on new flows only
    #[arg(long)]
    and_open_flows: bool,
}

/// The options of `nearstate config apply`.
#[derive(Debug, Args)]
#[command(after_help = "Start with `nearstate config show --node ADDRESS > settings.toml`, edit \
    the file and apply it. The first line names the version: if another operator has changed the \
    settings since then, nothing is applied. A file without that line replaces the settings in \
    force. An invalid file is refused as a whole.")]
pub(in crate::cli) struct ApplyArgs {
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    how: ApplyOptions,
}

/// The options of `nearstate config history`.
#[derive(Debug, Args)]
pub(in crate::cli) struct HistoryArgs {
    #[command(flatten)]
    query: NodeQuery,
}

/// The options of `nearstate config undo`.
#[derive(Debug, Args)]
pub(in crate::cli) struct UndoArgs {
    #[command(flatten)]
    query: NodeQuery,
    #[command(flatten)]
    how: ApplyOptions,
}

/// Why a command about settings failed.
#[derive(Debug, Error)]
enum ConfigError {
    /// The cluster is at level 0.
    #[error(
        "the cluster has no settings of its own yet, because it was formed by release 0.1.0: once \
         all nodes run this release, run `nearstate upgrade confirm`"
    )]
    NoSettings,
    /// The history does not have the version.
    #[error("there is no version {0}; `nearstate config history` lists the versions that are kept")]
    NoVersion(u64),
    /// There is no earlier version.
    #[error("there is nothing to undo: these are the settings with which the cluster was formed")]
    NothingToUndo,
}

/// Runs the command.
pub(in crate::cli) fn run(command: &ConfigCommand) -> CommandResult {
    match command {
        ConfigCommand::Show(args) => show(args),
        ConfigCommand::Diff(args) => diff(args),
        ConfigCommand::Apply(ApplyArgs { file, how }) => {
            let (after, document) = read_document(&file.file)?;
            apply(&file.query, how, (after, document))
        }
        ConfigCommand::History(args) => history(args),
        ConfigCommand::Undo(args) => undo(args),
    }
}

/// Requests the settings of the cluster.
fn settings(query: &NodeQuery) -> Result<Settings, Box<dyn Error>> {
    let all = Question::Settings { newer_than: (0, 0), wait_ms: 0 };
    match question(&query.cluster, &query.node, &all)? {
        (_, Answer::Settings(settings)) => Ok(settings),
        (_, Answer::NoNewerSettings {}) => Err(ConfigError::NoSettings.into()),
        (address, _) => Err(AskError::Unexpected { address }.into()),
    }
}

/// Reads the document in a file, or on standard input if the file is `-`. Returns also the version
/// that it was made from, or 0.
fn read_document(file: &Path) -> Result<(u64, String), Box<dyn Error>> {
    let name = file.display();
    let mut bytes = Vec::new();
    let read = if file == Path::new("-") {
        std::io::stdin().lock().read_to_end(&mut bytes)
    } else {
        std::fs::File::open(file).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    read.map_err(|error| format!("{name} cannot be read: {error}"))?;
    let unusable = |error: &dyn Display| format!("{name} cannot be used: {error}");
    let text = text::decode(&bytes).map_err(|error| unusable(&error))?;
    let (after, text) = take_version(text);
    let document = ClusterDocument::text_in_file(&text).map_err(|error| unusable(&error))?;
    if document.len() > DOCUMENT_BYTES_MAX {
        let (bytes, limit) = (document.len(), DOCUMENT_BYTES_MAX);
        return Err(unusable(&format!("{bytes} bytes are more than the limit of {limit}")).into());
    }
    Ok((after, document))
}

/// Takes the line with the version out of the comments at the beginning of a document.
fn take_version(text: &str) -> (u64, String) {
    let mut head = text.lines().take_while(|line| line.is_empty() || line.starts_with('#'));
    let found = head.find_map(|line| Some((line, line.strip_prefix(HEADER)?.trim().parse().ok()?)));
    match found {
        Some((line, version)) => (version, text.replacen(&format!("{line}\n"), "", 1)),
        None => (0, text.to_owned()),
    }
}

fn show(args: &ShowArgs) -> CommandResult {
    let all = settings(&args.query)?;
    let wanted = args.version.unwrap_or_else(|| all.number());
    let found = all.versions.iter().find(|version| version.number == wanted);
    let found = found.ok_or(ConfigError::NoVersion(wanted))?;
    if args.query.json {
        println!("{:#}", as_json(found));
    } else if wanted == all.number() {
        print!("{HEADER}{}\n{}", found.number, found.document);
    } else {
        // To apply an old version again is a change of the present one.
        print!("# from version {} of the settings\n{}", found.number, found.document);
    }
    Ok(ExitCode::SUCCESS)
}

fn as_json(version: &SettingsVersion) -> serde_json::Value {
    let SettingsVersion { number, applied_s, note, document } = version;
    json!({ "version": number, "applied_s": applied_s, "note": note, "document": document })
}

fn history(args: &HistoryArgs) -> CommandResult {
    let all = settings(&args.query)?;
    if args.query.json {
        let versions: Vec<_> = all.versions.iter().map(as_json).collect();
        println!("{:#}", json!({ "level": all.level, "versions": versions }));
        return Ok(ExitCode::SUCCESS);
    }
    let chain = |version: &SettingsVersion| {
        ClusterDocument::parse(&version.document).map(|document| document.chain).ok()
    };
    for (at, version) in all.versions.iter().enumerate() {
        let before = at.checked_sub(1).and_then(|at| chain(&all.versions[at]));
        let when = match version.applied_s {
            0 => "when the cluster was formed".to_owned(),
            applied_s => {
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(applied_s);
                humantime::format_rfc3339_seconds(time).to_string()
            }
        };
        let note = if version.note.is_empty() { "" } else { ": " };
        println!("version {}, {when}{note}{}", version.number, version.note.escape_debug());
        if let Some((before, now)) = before.zip(chain(version)) {
            let effects = settings_change::effects(&before, &now).unwrap_or_default();
            effects.iter().for_each(|line| println!("  {line}"));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn diff(args: &FileArgs) -> CommandResult {
    let all = settings(&args.query)?;
    let newest = all.newest().ok_or(ConfigError::NoSettings)?;
    let (made_from, document) = read_document(&args.file)?;
    if made_from != 0 && made_from != newest.number {
        eprintln!(
            "warning: the file was made from version {made_from}, and version {} is in force: \
             `nearstate config apply` would refuse it",
            newest.number
        );
    }
    let change = SettingsChange { document, is_trial: true, ..SettingsChange::default() };
    let (_, effects) = change_settings((&args.query.cluster, &args.query.node), change.clone())?;
    if args.query.json {
        println!("{:#}", json!({ "version": newest.number, "effects": effects }));
        return Ok(ExitCode::SUCCESS);
    }
    let lines = TextDiff::from_lines(&newest.document, &change.document);
    let names = (format!("version {}", newest.number), args.file.display().to_string());
    print!("{}", lines.unified_diff().header(&names.0, &names.1));
    print_effects(&effects);
    Ok(ExitCode::SUCCESS)
}

fn print_effects(effects: &[String]) {
    if effects.is_empty() {
        println!("nothing changes for packets");
    }
    effects.iter().for_each(|line| println!("- {line}"));
}

fn undo(args: &UndoArgs) -> CommandResult {
    let all = settings(&args.query)?;
    let [.., before, newest] = &all.versions[..] else {
        return Err(ConfigError::NothingToUndo.into());
    };
    let document = with_adoption(&before.document, &newest.document)?;
    apply(&args.query, &args.how, (newest.number, document))
}

/// Returns an earlier document. If it brings back a firewall, open connections go on.
fn with_adoption(earlier: &str, present: &str) -> Result<String, TextError> {
    let has = |chain: &ChainConfig| chain.functions.contains(&FunctionName::Firewall);
    let mut chain = ClusterDocument::parse(earlier)?.chain;
    if !has(&chain) || has(&ClusterDocument::parse(present)?.chain) {
        return Ok(earlier.to_owned());
    }
    let firewall = chain.firewall.get_or_insert_default();
    firewall.adopts_open_flows = firewall.adopts_open_flows.or(Some(true));
    Ok(ClusterDocument::text_of(&chain))
}

fn apply(query: &NodeQuery, how: &ApplyOptions, (after, document): (u64, String)) -> CommandResult {
    if how.note.len() > NOTE_BYTES_MAX {
        return Err(format!("--note has more than {NOTE_BYTES_MAX} bytes: make it shorter").into());
    }
    let began = Instant::now();
    let (note, is_trial) = (how.note.clone(), how.dry_run);
    let before = settings(query)?.number();
    let change = SettingsChange { after, note, document: document.clone(), is_trial };
    let place = (&query.cluster, &query.node);
    let (version, effects) = change_settings(place, change)?;
    let is_new = version > before;
    let InForce { nodes, away } =
        if is_new { wait_until_in_force(place, version)? } else { InForce::default() };
    let took_ms = began.elapsed().as_millis() as u64;
    let ends = how.and_open_flows && !how.dry_run;
    let ended = if ends { Some(end_flows(query, &document)?) } else { None };
    if query.json {
        println!(
            "{:#}",
            json!({
                "version": version, "applied": is_new, "effects": effects, "nodes": nodes,
                "away": away, "took_ms": took_ms, "flows_ended": ended.unwrap_or(0),
            })
        );
        return Ok(ExitCode::SUCCESS);
    }
    print_effects(&effects);
    if is_new {
        println!("version {version} decides on {} after {took_ms} ms", counted(nodes, "node"));
    } else {
        println!("nothing was applied; version {version} stays in force");
    }
    for member in away {
        println!("{member} does not answer; it gets the version when it returns");
    }
    if let Some(ended) = ended {
        println!("{} ended", counted(ended, "denied flow"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Ends open flows that the rules of a document deny. Returns their number.
fn end_flows(query: &NodeQuery, document: &str) -> Result<usize, Box<dyn Error>> {
    let ChainConfig { firewall, .. } = ClusterDocument::parse(document)?.chain;
    let rules = RuleSet::parse(&firewall.map(|firewall| firewall.rules).unwrap_or_default())?;
    let client = query.node.client(&query.cluster);
    let denied = nearstate_control::FlowSelection::Denied(rules);
    let report = crate::cli::block_on(async { Ok(client.end_flows(denied).await?) })?;
    silent_shards(&report.no_answer).lines().for_each(|line| eprintln!("warning: {line}"));
    Ok(report.found())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_names_its_version_in_the_comments_at_its_beginning() {
        let shown = format!("{HEADER}12\n[chain]\n");
        assert_eq!(take_version(&shown), (12, "[chain]\n".to_owned()));
        let kept = format!("# mine\n\n{HEADER}7\n# more\n[chain]\n");
        assert_eq!(take_version(&kept), (7, "# mine\n\n# more\n[chain]\n".to_owned()));
        let later = format!("[chain]\n{HEADER}7\n");
        for other in ["[chain]\n", "# nearstate settings, version x\n[chain]", "", &later] {
            assert_eq!(take_version(other), (0, other.to_owned()));
        }
    }

    #[test]
    fn an_undone_removal_of_the_firewall_keeps_open_connections() {
        let nat = "[chain]\nfunctions = [\"nat\"]\n[chain.nat]\naddresses = [\"198.19.0.0/24\"]\n";
        let both = nat.replace("[\"nat\"]", "[\"firewall\", \"nat\"]");
        let undone = ClusterDocument::parse(&with_adoption(&both, nat).unwrap()).unwrap();
        assert_eq!(undone.chain.firewall.unwrap().adopts_open_flows, Some(true));
        assert_eq!(with_adoption(&both, &both).unwrap(), both);
        assert_eq!(with_adoption(nat, &both).unwrap(), nat);
    }
}
