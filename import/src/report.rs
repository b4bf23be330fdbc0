//! What an import says about the statements that it does not take as they stand.

use core::fmt;
use serde::Serialize;
use std::collections::BTreeMap;
use thiserror::Error;

/// Characters of a statement that a message shows.
const SHOWN_CHARS_MAX: usize = 200;
/// The reasons for one statement. A forward can have some six.
const REASONS_BYTES_MAX: usize = 2_000;

/// A statement in a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Place {
    pub file: String,
    /// From 1. In JSON it is the number of the object.
    pub line: usize,
    pub text: String,
}

impl Place {
    pub(crate) fn new(file: &str, line: usize, text: &str) -> Self {
        let words = text.split_whitespace().flat_map(|word| word.chars().chain([' ']));
        let text: String = words.take(SHOWN_CHARS_MAX).collect();
        Self { file: printable(file), line, text: printable(text.trim_end()) }
    }

    pub(crate) fn error(&self, why: impl fmt::Display) -> ImportError {
        ImportError::Statement { place: self.clone(), why: printable(&why.to_string()) }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.text)
    }
}

/// Replaces what could end a comment or steer a terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(
        |it: char| {
            it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        },
        " ",
    )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// It does not concern forwarded traffic.
    Apart,
    /// The settings do its job in another way.
    Differs,
    /// The settings cannot express it.
    Refused,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub outcome: Outcome,
    #[serde(flatten)]
    pub place: Place,
    pub why: String,
}

/// Why there are no settings at all.
#[derive(Debug, Error)]
pub enum ImportError {
    #[error("{place}\n  {why}")]
    Statement { place: Place, why: String },
    #[error("{file} cannot be imported: {why}")]
    File { file: String, why: String },
    #[error("{0}")]
    Options(String),
    #[error(
        "the rules that guard a balancer are those of its host, which are not imported: import \
         the rules and the balancer one at a time"
    )]
    Mixed,
    #[error(
        "the rules have too many combinations of jumps, returns and lists: put long lists into \
         sets, or import fewer tables"
    )]
    TooComplex,
}

/// Keeps the gravest finding of each statement, with its reasons.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) statements: usize,
    found: BTreeMap<Place, (Outcome, String)>,
}

impl Report {
    pub(crate) fn add(&mut self, outcome: Outcome, place: &Place, why: &str) {
        let why = printable(why);
        match self.found.get_mut(place) {
            Some((known, _)) if *known > outcome => {}
            Some((known, all)) if *known == outcome => {
                if all.len() < REASONS_BYTES_MAX && !all.contains(&why) {
                    *all += &format!("; {why}");
                }
            }
            _ => drop(self.found.insert(place.clone(), (outcome, why))),
        }
    }

    pub(crate) fn apart(&mut self, place: &Place, why: &str) {
        self.add(Outcome::Apart, place, why);
    }

    pub(crate) fn differs(&mut self, place: &Place, why: &str) {
        self.add(Outcome::Differs, place, why);
    }

    pub(crate) fn refuse(&mut self, place: &Place, why: &str) {
        self.add(Outcome::Refused, place, why);
    }

    pub(crate) fn has(&self, place: &Place) -> bool {
        self.found.contains_key(place)
    }

    pub(crate) fn findings(self) -> Vec<Finding> {
        self.found
            .into_iter()
            .map(|(place, (outcome, why))| Finding { outcome, place, why })
            .collect()
    }
}
