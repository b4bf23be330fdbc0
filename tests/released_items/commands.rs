//! Checks that the program still accepts every command and flag of each release.
//!
//! Each line of `commands.txt` has a command and its flags. A flag with a value ends in `=`.

use std::collections::BTreeSet;
use std::process::Command;

const RELEASED: [&str; 3] = [
    include_str!("cc20270/commands.txt"),
    include_str!("53fb18f/commands.txt"),
    include_str!("dd67f521/commands.txt"),
];

/// Returns the complaint if the program does not know these words. The last word, `--help`, keeps
/// the command from running.
fn complaint(command: &str, flag: &str) -> Option<String> {
    let flag = if flag.ends_with('=') { format!("{flag}1") } else { flag.to_owned() };
    let words = format!("{command} {flag} --help");
    let mut program = Command::new(env!("CARGO_BIN_EXE_nearstate"));
    let output = program.args(words.split_whitespace()).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    // The program checks the value only of a flag that it knows.
    let is_known = output.status.success() || said.starts_with("error: invalid value '1'");
    (!is_known).then(|| format!("{words}: {}", said.lines().next().unwrap_or_default()))
}

#[test]
fn all_commands_and_flags_of_the_releases_are_accepted() {
    let mut all = BTreeSet::new();
    for line in RELEASED.iter().flat_map(|list| list.lines()) {
        let (command, flags) = line.split_once(':').unwrap();
        all.extend(flags.split_whitespace().chain([""]).map(|flag| (command, flag)));
    }
    let complaints = Vec::from_iter(all.iter().filter_map(|(name, flag)| complaint(name, flag)));
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

#[test]
fn unknown_commands_and_flags_are_noticed() {
    for (command, flag) in [("state", ""), ("status", "--every"), ("status", "--all=")] {
        assert!(complaint(command, flag).is_some(), "{command} {flag}");
    }
}
