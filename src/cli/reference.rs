//! `nearstate completion` and `nearstate manual`: both come from the definitions of the commands.

use super::{Cli, CommandResult};
use clap::{Args, CommandFactory, ValueHint};
use clap_complete::Shell;
use std::path::PathBuf;
use std::process::ExitCode;

/// Options of `nearstate completion`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  source <(nearstate completion bash)
  nearstate completion zsh > ~/.zfunc/_nearstate
  nearstate completion fish > ~/.config/fish/completions/nearstate.fish")]
pub(super) struct CompletionArgs {
    /// The shell that will read the script
    shell: Shell,
}

/// Options of `nearstate manual`.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  nearstate manual ~/.local/share/man/man1 && man nearstate-status")]
pub(super) struct ManualArgs {
    /// Directory for the pages; it is created if it is missing
    #[arg(value_hint = ValueHint::DirPath)]
    directory: PathBuf,
}

pub(super) fn print_completion(args: &CompletionArgs) -> CommandResult {
    // The generator would panic if it wrote to a closed pipe itself.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "nearstate", &mut script);
    print!("{}", String::from_utf8_lossy(&script));
    Ok(ExitCode::SUCCESS)
}

pub(super) fn write_manual(args: &ManualArgs) -> CommandResult {
    let directory = &args.directory;
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), directory))
        .map_err(|error| format!("cannot write man pages to {}: {error}", directory.display()))?;
    println!("wrote the man pages to {}", directory.display());
    Ok(ExitCode::SUCCESS)
}
