//! Collects the keys of JSON with the types of their values, and compares them with a release's.

use super::{recording, releases_with};
use crate::process::{Node, PROGRAM, TIMEOUT};
use serde_json::{Deserializer, Value};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Lines such as `status: .nodes[].name string`.
pub(super) struct Keys {
    /// The name of the file that has them in the record of a release.
    file: &'static str,
    released: BTreeSet<String>,
    seen: BTreeSet<String>,
    /// The program of the commands.
    program: PathBuf,
    /// The end of all waits together, so that many lost keys fail the test as soon as one.
    deadline: Option<Instant>,
}

impl Keys {
    /// Expects the keys of all releases that have this file.
    pub(super) fn of(file: &'static str) -> Self {
        Self::of_releases(file, &if recording().is_some() { vec![] } else { releases_with(file) })
    }

    /// Expects the keys of the releases in these directories.
    pub(super) fn of_releases(file: &'static str, releases: &[PathBuf]) -> Self {
        let mut released = BTreeSet::new();
        for release in releases {
            let text = std::fs::read_to_string(release.join(file)).unwrap();
            released.extend(text.lines().map(str::to_owned));
        }
        Self { file, released, seen: BTreeSet::new(), program: PROGRAM.into(), deadline: None }
    }

    /// Runs the commands of another build.
    pub(super) fn with_program(self, program: &Path) -> Self {
        Self { program: program.to_owned(), ..self }
    }

    fn add(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => None,
            Value::Bool(_) => Some("boolean"),
            Value::Number(_) => Some("number"),
            Value::String(_) => Some("string"),
            Value::Array(items) => {
                items.iter().for_each(|item| self.add(&format!("{path}[]"), item));
                Some("list")
            }
            Value::Object(fields) => {
                fields.iter().for_each(|(key, item)| self.add(&format!("{path}.{key}"), item));
                Some("object")
            }
        };
        self.seen.insert(kind.map_or_else(|| path.to_owned(), |kind| format!("{path} {kind}")));
    }

    /// Adds the keys of all values in a text. Returns whether there was one.
    fn read(&mut self, name: &str, text: &[u8]) -> bool {
        let values =
            Vec::from_iter(Deserializer::from_slice(text).into_iter().map_while(Result::ok));
        values.iter().for_each(|value| self.add(&format!("{name}: "), value));
        !values.is_empty()
    }

    /// Returns the keys of the releases that begin with `start` and were not seen yet.
    fn missing(&self, start: &str) -> Vec<&str> {
        // A key that was null in the release has no type here, and may have any value.
        let has_type = |key: &str| self.seen.iter().any(|it| it.starts_with(&format!("{key} ")));
        let unseen = self.released.difference(&self.seen).map(String::as_str);
        unseen.filter(|key| key.starts_with(start) && !has_type(key)).collect()
    }

    /// Repeats a look until it has had all keys: some are absent while an owner changes.
    pub(super) fn look(&mut self, name: &str, mut look: impl FnMut() -> Vec<u8>) {
        let deadline = self.deadline.unwrap_or_else(|| Instant::now() + TIMEOUT);
        let mut has_json = false;
        loop {
            has_json |= self.read(name, &look());
            if has_json && self.missing(&format!("{name}: ")).is_empty() {
                return;
            }
            if Instant::now() > deadline {
                assert!(has_json, "{name} gives no JSON");
                self.deadline = Some(deadline);
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Runs a command until it has printed all keys.
    pub(super) fn until_complete(&mut self, node: &Node, command: &str, arguments: &str) {
        let mut run = node.command_of(&self.program, &format!("{command} {arguments} --json"));
        self.look(command, || {
            let output = run.output().unwrap();
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
            output.stdout
        });
    }

    /// Runs a command that changes the cluster.
    pub(super) fn once(&mut self, node: &Node, command: &str, arguments: &str) {
        let run = node.command_of(&self.program, &format!("{command} {arguments} --json"));
        self.run(command, run);
    }

    /// Runs a command that needs no node.
    pub(super) fn alone(&mut self, command: &str, arguments: &str) {
        let mut run = Command::new(&self.program);
        run.args(format!("{command} {arguments}").split_whitespace());
        self.run(command, run);
    }

    fn run(&mut self, name: &str, mut command: Command) {
        let output = command.output().unwrap();
        assert!(self.read(name, &output.stdout), "{command:?}: {output:?}");
    }

    /// Checks that no key is missing, or records the keys.
    pub(super) fn conclude(self) {
        if let Some(directory) = recording() {
            let lines = self.seen.iter().fold(String::new(), |all, key| all + key + "\n");
            std::fs::write(directory.join(self.file), lines).unwrap();
        }
        let missing = self.missing("");
        assert!(missing.is_empty(), "these keys are gone:\n{}", missing.join("\n"));
    }
}
