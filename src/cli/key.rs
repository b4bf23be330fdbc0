//! `nearstate key`: creates the key file of a cluster, and changes its key step by step.

use super::{CommandResult, EXIT_USAGE};
use clap::{Args, ValueEnum, ValueHint};
use nearstate_store::ClusterKey;
use nearstate_store::net::cluster_key::KeyFileChange;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The options of `nearstate key`.
#[derive(Debug, Args)]
#[command(
    allow_missing_positional = true,
    after_help = "\
Copy the file with its permissions to the host of every node, and name it in each configuration
(`key-file`). Commands that name a node need it too (--key-file, or the variable
NEARSTATE_KEY_FILE). Every process that can read the file can read and change all state of the
cluster.

To change the key of a running cluster, take three steps. After each one, copy the file to the host
of every node, and run `nearstate reload --all --key-file cluster.key`, which must exit with 0:
  nearstate key add cluster.key       all nodes accept the old key and a new one
  nearstate key swap cluster.key      nodes replace their connections by ones with the new key
  nearstate key remove cluster.key    nodes refuse the old key
A step out of this order is refused. `nearstate key undo` takes back the first or the second one."
)]
pub(super) struct KeyArgs {
    /// What to do with an existing file. Without it, a new file is created
    #[arg(value_enum)]
    action: Option<Action>,
    /// The key file; a new one never replaces an existing one
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Succeed without a change if the file has a key already
    #[arg(long, conflicts_with = "action")]
    if_missing: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Action {
    /// Add a new key as the second one
    Add,
    /// Make the new key the first one, which opens connections
    Swap,
    /// Remove the old key
    Remove,
    /// Take back the last `add` or `swap`; the old key stays valid
    Undo,
    /// Show the names of the keys, which are short hashes, and the next step of a change
    Show,
}

/// Runs the command.
pub(super) fn run(KeyArgs { action, file, if_missing }: &KeyArgs) -> CommandResult {
    if *if_missing && file.exists() {
        println!("{}: {}", file.display(), keys_text(&ClusterKey::read(file)?.names()));
        return Ok(ExitCode::SUCCESS);
    }
    let Some(action) = action else { return create(file) };
    let before = ClusterKey::read(file)?;
    let keys = match action {
        Action::Add => ClusterKey::change_file(file, KeyFileChange::Add)?,
        Action::Swap => ClusterKey::change_file(file, KeyFileChange::Swap)?,
        Action::Remove => ClusterKey::change_file(file, KeyFileChange::Remove)?,
        Action::Undo => ClusterKey::undo_file_change(file)?,
        Action::Show => before.clone(),
    };
    let names = keys.names();
    println!("{}: {}", file.display(), keys_text(&names));
    match action {
        Action::Show if names.len() == 1 => return Ok(ExitCode::SUCCESS),
        Action::Undo => println!("the old key {} stays valid", names[0]),
        Action::Swap | Action::Remove if before.succession().is_none() => eprintln!(
            "warning: the file does not tell which of its keys was added last: check that {} is \
             the new key, because it stays valid",
            names[0]
        ),
        Action::Remove => println!("the old key is valid until the nodes have read this file"),
        _ => {}
    }
    let then = match (action, keys.succession()) {
        (Action::Undo, _) => "",
        (_, Some(change)) if names.starts_with(&change.older.names()) => {
            ", and then `nearstate key swap`"
        }
        (_, Some(_)) | (Action::Swap, None) => ", and then `nearstate key remove`",
        (Action::Show, None) => {
            ", and then `nearstate key swap` unless the first key is the new one"
        }
        (_, None) => "",
    };
    // Without the flag, the command would compare the nodes with the local node's own file.
    let reload = format!("nearstate reload --all --key-file {}", file.display());
    println!("next: copy the file to all nodes, run `{reload}`{then}");
    Ok(ExitCode::SUCCESS)
}

fn create(file: &Path) -> CommandResult {
    // A step without its file would otherwise make a new key file with the step's name.
    if let Some(step) = file.to_str().filter(|name| Action::from_str(name, false).is_ok()) {
        eprintln!("error: name the key file: `nearstate key {step} FILE`");
        return Ok(ExitCode::from(EXIT_USAGE));
    }
    ClusterKey::create(file)?;
    println!("{} contains a new key; only your user can read it", file.display());
    Ok(ExitCode::SUCCESS)
}

/// Describes the cluster's valid keys by their names.
pub(super) fn keys_text(names: &[String]) -> String {
    match names {
        [] => "no key".to_owned(),
        [only] => format!("key {only}"),
        [first, others @ ..] => {
            format!("key {first} opens connections, key {} is accepted too", others.join(", "))
        }
    }
}
