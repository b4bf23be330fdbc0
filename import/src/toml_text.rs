//! Writes texts of other programs into TOML, so that they stay text.

use crate::report::printable;
use core::fmt::Display;
use std::collections::HashMap;

/// Leaves room for a number within the 64 characters of an item's name.
const NAME_CHARS_MAX: usize = 56;

/// Returns a TOML string. `$` is escaped, because it would begin a variable of the settings.
pub fn quoted(text: impl Display) -> String {
    let mut all = String::from('"');
    for symbol in text.to_string().chars() {
        match symbol {
            '"' | '\\' | '\r' | '\n' => all.extend(symbol.escape_default()),
            _ if symbol == '$' || symbol.is_control() => {
                all += &format!("\\u{:04X}", u32::from(symbol))
            }
            _ => all.push(symbol),
        }
    }
    all + "\""
}

pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    format!("[{}]", Vec::from_iter(items.into_iter().map(quoted)).join(", "))
}

/// Returns a line for each comment that has words.
pub(crate) fn comments(indent: &str, all: &[String]) -> String {
    let worded = all.iter().filter(|it| it.contains(char::is_alphanumeric));
    worded.map(|it| format!("{indent}# {}\n", printable(it).trim())).collect()
}

/// Gives out valid names that differ, also without regard to case.
#[derive(Default)]
pub(crate) struct Names(HashMap<String, usize>);

impl Names {
    pub(crate) fn take(&mut self, wanted: &str) -> String {
        let parts = wanted.split(|it: char| !it.is_ascii_alphanumeric() && !"_.".contains(it));
        let mut stem = Vec::from_iter(parts.filter(|it| !it.is_empty())).join("-");
        // A number would be taken for a position.
        if !stem.contains(|it: char| it.is_ascii_alphabetic()) {
            stem.insert(0, 'n');
        }
        stem.truncate(NAME_CHARS_MAX);
        let mut name = stem.clone();
        while self.0.contains_key(&name.to_lowercase()) {
            let uses = self.0.entry(stem.to_lowercase()).and_modify(|it| *it += 1).or_default();
            name = format!("{stem}-{uses}");
        }
        self.0.insert(name.to_lowercase(), 1);
        name
    }
}
