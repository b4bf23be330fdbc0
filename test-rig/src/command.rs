//! Runs a command to its end, and reads what it has printed. The functions panic if a step fails.

use std::process::{Command, Output};

/// How a command has ended.
#[derive(Debug)]
pub struct Ended {
    /// The exit code. `None` if a signal has ended the command.
    pub code: Option<i32>,
    /// Its standard output.
    pub output: String,
    /// Its standard error.
    pub errors: String,
}

impl Ended {
    /// Runs a command, whatever its exit code. The command must print UTF-8.
    pub fn run(command: &mut Command) -> Self {
        let Output { status, stdout, stderr } = command.output().unwrap();
        let [output, errors] = [stdout, stderr].map(|it| String::from_utf8(it).unwrap());
        Self { code: status.code(), output, errors }
    }

    /// Checks that the command has ended with this code, and its errors have all these words.
    #[track_caller]
    pub fn failed(self, code: i32, words: &[&str]) {
        let has_all = words.iter().all(|words| self.errors.contains(words));
        assert!(self.code == Some(code) && has_all, "{words:?}: {self:?}");
    }
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn output_of(command: &mut Command) -> String {
    let Ended { code, output, errors } = Ended::run(command);
    assert_eq!(code, Some(0), "{command:?}: {output}{errors}");
    output
}

/// Runs `ip` with these words in the network namespace of this thread. It must succeed.
#[track_caller]
pub fn ip(words: &str) {
    output_of(Command::new("ip").args(words.split(' ')));
}
