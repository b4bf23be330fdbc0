//! `nearstate key`: creates the key file of a cluster, and changes its key step by step.

use super::CommandResult;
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
of every node, and run `nearstate reload --all`, which must exit with 0:
  nearstate key add cluster.key       all nodes accept the old key and a new one
  nearstate key swap cluster.key      nodes replace their connections by ones with the new key
  nearstate key remove cluster.key    nodes refuse the old key"
)]
pub(super) struct KeyArgs {
    /// What to do with an existing file. Without it, a new file is created
    #[arg(value_enum)]
    action: Option<Action>,
    /// The key file; a new one never replaces an existing one
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Action {
    /// Add a new key as the second one
    Add,
    /// Exchange the two keys; the first one opens connections
    Swap,
    /// Remove the second key
    Remove,
    /// Show the names of the keys, which are short hashes
    Show,
}

/// Runs the command.
pub(super) fn run(args: &KeyArgs) -> CommandResult {
    let file = &args.file;
    let change = match args.action {
        None => {
            ClusterKey::create(file)?;
            println!("{} contains a new key; only your user can read it", file.display());
            return Ok(ExitCode::SUCCESS);
        }
        Some(Action::Show) => {
            println!("{}", contents(file, &ClusterKey::read(file)?.names()));
            return Ok(ExitCode::SUCCESS);
        }
        Some(Action::Add) => KeyFileChange::Add,
        Some(Action::Swap) => KeyFileChange::Swap,
        Some(Action::Remove) => KeyFileChange::Remove,
    };
    println!("{}", contents(file, &ClusterKey::change_file(file, change)?.names()));
    let next = match change {
        KeyFileChange::Add => ", and then `nearstate key swap`",
        KeyFileChange::Swap => ", and then `nearstate key remove`",
        KeyFileChange::Remove => "",
    };
    println!("next: copy the file to all nodes, run `nearstate reload --all`{next}");
    Ok(ExitCode::SUCCESS)
}

fn contents(file: &Path, names: &[String]) -> String {
    format!("{}: {}", file.display(), keys_text(names))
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
