//! Parses the text of a configuration, and describes errors in it with their line.
//!
//! A TOML parser reports types of this program ("expected u32"). An operator needs the line, the
//! key, its allowed values and the likely spelling. Keys may contain dashes or underscores, because
//! a configuration has keys of both styles. This module is pure.

mod tables;
#[cfg(test)]
mod tests;
mod words;

use core::fmt;
use core::ops::Range;
use serde::de::DeserializeOwned;
pub use tables::{CHAIN_TABLES, NODE_TABLES, Table};
use thiserror::Error;
use toml::de::{DeTable, DeValue, Deserializer};

/// An error in a configuration's text.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub struct TextError {
    /// The line, counted from 1.
    pub line: usize,
    /// The column, counted from 1.
    pub column: usize,
    /// The error and its correction.
    pub message: String,
    /// The text of the line.
    pub excerpt: String,
}

impl TextError {
    /// Creates an error for the place at this byte of a text.
    #[must_use]
    pub fn at(text: &str, byte: usize, message: String) -> Self {
        let before = &text[..text.floor_char_boundary(byte)];
        let start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let excerpt = text[start..].lines().next().unwrap_or_default().to_owned();
        let line = before.matches('\n').count() + 1;
        Self { line, column: before[start..].chars().count() + 1, message, excerpt }
    }
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, column, message, excerpt } = self;
        write!(f, "line {line}: {message}")?;
        let margin = " ".repeat(line.to_string().len());
        write!(f, "\n  {line} | {excerpt}\n  {margin} | {}^", " ".repeat(column - 1))
    }
}

/// Decodes the text of a file. It must be UTF-8.
///
/// # Errors
/// Names the first line that is not UTF-8.
pub fn decode(bytes: &[u8]) -> Result<&str, TextError> {
    core::str::from_utf8(bytes).map_err(|error| {
        let good = error.valid_up_to();
        let message = if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
            "the file is UTF-16: save it as UTF-8"
        } else {
            "this line is not UTF-8: save the file as UTF-8"
        };
        let end = bytes[good..].iter().position(|byte| *byte == b'\n');
        let seen = String::from_utf8_lossy(&bytes[..end.map_or(bytes.len(), |end| good + end)]);
        TextError::at(&seen, good, message.to_owned())
    })
}

/// Parses a configuration with these tables.
///
/// # Errors
/// Returns the error, its place and the allowed values there.
pub fn read<T: DeserializeOwned>(text: &str, tables: &[&[Table]]) -> Result<T, TextError> {
    read_prepared(text, tables, |_| {}).map(|(read, ())| read)
}

/// Parses a configuration after `prepare` has changed its document.
pub(crate) fn read_prepared<T: DeserializeOwned, U>(
    text: &str,
    tables: &[&[Table]],
    prepare: impl FnOnce(&mut DeTable<'_>) -> U,
) -> Result<(T, U), TextError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let parsed = DeTable::parse(text).map_err(|error| words::of_syntax(text, &error))?;
    let span = parsed.span();
    let mut document = with_usual_names(parsed.into_inner(), "", text, tables)?;
    let taken = prepare(&mut document);
    let document = toml::Spanned::new(span, document);
    let read = T::deserialize(Deserializer::from(document.clone()))
        .map_err(|error| words::of_content(text, &error, document.get_ref(), tables))?;
    Ok((read, taken))
}

/// An error in a table that was read apart from its text.
pub(crate) struct WrongKey {
    /// The path in the table, as for [`line_of`].
    pub(crate) key: String,
    pub(crate) message: String,
}

/// Reads the table of a function.
pub(crate) fn read_table<T: DeserializeOwned>(table: toml::Table) -> Result<T, WrongKey> {
    serde_path_to_error::deserialize(table).map_err(|error| {
        let path = error.path().to_string().replace('[', ".").replace(']', "");
        WrongKey {
            key: path.trim_matches('.').to_owned(),
            message: words::of_table(error.inner().message()),
        }
    })
}

/// Returns the line of a path of keys, such as `chain.firewall.rules.1`. Indices in lists start at
/// 0. If the document contains only the first keys of the path, returns their line.
#[must_use]
pub fn line_of(text: &str, path: &str, tables: &[&[Table]]) -> Option<usize> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let document = DeTable::parse(text).ok()?.into_inner();
    let document = with_usual_names(document, "", text, tables).ok()?;
    let mut keys = path.split('.');
    let (key, mut value) = document.get_key_value(keys.next()?)?;
    let mut at = key.span().start;
    for key in keys {
        let next = match value.get_ref() {
            DeValue::Table(table) => {
                let dashed = key.replace('_', "-");
                let found = table.get_key_value(key).or_else(|| table.get_key_value(&*dashed));
                found.map(|(key, value)| (key.span(), value))
            }
            DeValue::Array(array) => {
                let entry = key.parse().ok().and_then(|index: usize| array.get(index));
                entry.map(|value| (value.span(), value))
            }
            _ => None,
        };
        let Some((span, found)) = next else { break };
        (at, value) = (span.start, found);
    }
    Some(TextError::at(text, at, String::new()).line)
}

/// Replaces the spelling of keys by the one that the program uses.
fn with_usual_names<'i>(
    table: DeTable<'i>,
    path: &str,
    text: &str,
    tables: &[&[Table]],
) -> Result<DeTable<'i>, TextError> {
    let mut renamed = DeTable::new();
    for (mut key, mut value) in table {
        if let Some(usual) = tables::usual_name(tables, path, key.get_ref()) {
            *key.get_mut() = usual.into();
        }
        let name = key.get_ref().clone();
        let below = format!("{path}.{name}");
        rename_below(value.get_mut(), below.trim_start_matches('.'), text, tables)?;
        let span = key.span();
        if renamed.insert(key, value).is_some() {
            let message = format!("`{name}` is set twice, once with dashes: remove one");
            return Err(TextError::at(text, span.start, message));
        }
    }
    Ok(renamed)
}

fn rename_below(
    value: &mut DeValue<'_>,
    path: &str,
    text: &str,
    tables: &[&[Table]],
) -> Result<(), TextError> {
    match value {
        DeValue::Table(table) => {
            *table = with_usual_names(core::mem::take(table), path, text, tables)?;
            Ok(())
        }
        DeValue::Array(array) => {
            array.iter_mut().try_for_each(|value| rename_below(value.get_mut(), path, text, tables))
        }
        _ => Ok(()),
    }
}

/// Returns the path of the key or value at these bytes. It is empty for the whole document.
fn path_at(table: &DeTable<'_>, at: &Range<usize>) -> Option<String> {
    table.iter().find_map(|(key, value)| {
        let name = key.get_ref();
        if key.span() == *at || value.span() == *at {
            return Some(name.to_string());
        }
        path_below(value.get_ref(), at).map(|rest| match &*rest {
            "" => name.to_string(),
            rest => format!("{name}.{rest}"),
        })
    })
}

/// Returns the path below a value. It is empty for an entry of a list.
fn path_below(value: &DeValue<'_>, at: &Range<usize>) -> Option<String> {
    match value {
        DeValue::Table(table) => path_at(table, at),
        DeValue::Array(array) => array.iter().find_map(|entry| {
            if entry.span() == *at {
                return Some(String::new());
            }
            path_below(entry.get_ref(), at)
        }),
        _ => None,
    }
}
