//! `nearstate completion` and `nearstate manual`: both come from the definitions of the commands.

use super::{CommandResult, definition};
use clap::{Arg, Args, Command, ValueHint};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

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
    let mut command = with_value_hints(definition());
    clap_complete::generate(args.shell, &mut command, "nearstate", &mut script);
    print!("{}", String::from_utf8_lossy(&script));
    Ok(ExitCode::SUCCESS)
}

/// Marks the values that are neither paths nor choices. Shells would offer file names for them.
fn with_value_hints(command: Command) -> Command {
    let hint = |argument: Arg| {
        let is_free_text = argument.get_action().takes_values()
            && argument.get_value_hint() == ValueHint::Unknown
            && argument.get_possible_values().is_empty();
        if is_free_text { argument.value_hint(ValueHint::Other) } else { argument }
    };
    command.mut_args(hint).mut_subcommands(with_value_hints)
}

pub(super) fn write_manual(args: &ManualArgs) -> CommandResult {
    let directory = &args.directory;
    let mut command = definition().disable_help_subcommand(true);
    command.build();
    fs::create_dir_all(directory)
        .and_then(|()| write_pages(&command, &[], directory))
        .map_err(|error| format!("cannot write man pages to {}: {error}", directory.display()))?;
    println!("wrote the man pages to {}", directory.display());
    Ok(ExitCode::SUCCESS)
}

/// Writes the pages of a command and of all commands below it. `parents` names the pages above.
fn write_pages(command: &Command, parents: &[&str], directory: &Path) -> io::Result<()> {
    let name = page_name(command);
    fs::write(directory.join(format!("{name}.1")), page(command, parents)?)?;
    let parents = [parents, &[name]].concat();
    subcommands(command).try_for_each(|below| write_pages(below, &parents, directory))
}

/// Returns a name such as `nearstate-config-apply`.
fn page_name(command: &Command) -> &str {
    command.get_display_name().unwrap_or(command.get_name())
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| !below.is_hide_set())
}

fn page(command: &Command, parents: &[&str]) -> io::Result<Vec<u8>> {
    // The generator's own synopsis leaves out the values of flags.
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").to_owned();
    // The generator does not quote an empty date, so the source would take its place.
    let man = Man::new(command.clone().override_usage(usage))
        .date("\"\"")
        .source(concat!("nearstate ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    // Hyphenation would split flags and the names of pages.
    Roff::new().control("nh", []).to_writer(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if subcommands(command).next().is_some() {
        man.render_subcommands_section(&mut page)?;
    }
    if let Some(text) = command.get_after_long_help().or(command.get_after_help()) {
        notes(&text.to_string()).to_writer(&mut page)?;
    }
    let related = parents.iter().copied().chain(subcommands(command).map(page_name));
    see_also(&related.collect::<Vec<_>>()).to_writer(&mut page)?;
    Ok(page)
}

/// Renders the text that follows the options in the help. Prose is filled. Indented lines stay as
/// they are, and so does a configuration file, which runs from its first comment to the end.
fn notes(text: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["NOTES"]);
    let mut in_file = false;
    let mut in_literal = false;
    for line in text.trim_matches('\n').lines() {
        if line.is_empty() {
            roff.control("sp", []);
            continue;
        }
        in_file |= line.starts_with("# ");
        let is_literal = in_file || line.starts_with(' ');
        if is_literal != in_literal {
            roff.control(if is_literal { "nf" } else { "fi" }, []);
            in_literal = is_literal;
        }
        roff.text([roman(line)]);
    }
    if in_literal {
        roff.control("fi", []);
    }
    roff
}

fn see_also(pages: &[&str]) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["SEE ALSO"]).control("na", []);
    for (index, page) in pages.iter().enumerate() {
        let is_last = index + 1 == pages.len();
        roff.text([bold(*page), roman(if is_last { "(1)" } else { "(1)," })]);
    }
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_fill_prose_and_keep_indented_lines_and_files_literal() {
        let text = "\nRun:\n  a --b \\\n.profile is read.\n\n# A comment\nkey = 1\n";
        let wanted = ".SH NOTES\nRun:\n.nf\n  a \\-\\-b \\\\\n.fi\n\\&.profile is read.\n.sp\n\
                      .nf\n# A comment\nkey = 1\n.fi\n";
        assert_eq!(notes(text).to_roff(), wanted);
    }

    #[test]
    fn every_path_is_marked_as_a_file_or_as_a_directory() {
        let mut commands = vec![definition()];
        while let Some(command) = commands.pop() {
            for argument in command.get_arguments() {
                // A path without a hint of its own has this one.
                let hint = argument.get_value_hint();
                assert_ne!(
                    hint,
                    ValueHint::AnyPath,
                    "{} {}",
                    command.get_name(),
                    argument.get_id()
                );
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
