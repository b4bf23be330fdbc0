//! Translates the errors of the TOML parser for operators.

use super::tables::{self, Table};
use super::{TextError, path_at};
use toml::de::{DeTable, Error};

/// The smallest similarity of a suggested spelling, from 0 to 1.
const ALIKE_MIN: f64 = 0.8;

/// Translates a syntax error.
pub(super) fn of_syntax(text: &str, error: &Error) -> TextError {
    let byte = error.span().map_or(0, |span| span.start);
    let mut told = TextError::at(text, byte, String::new());
    told.message = syntax_words(&told.excerpt).unwrap_or_else(|| error.message().to_owned());
    told
}

/// Describes the most common errors in such a line.
fn syntax_words(line: &str) -> Option<String> {
    if let Some(quote) =
        line.chars().find(|c| matches!(c, '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}'))
    {
        return Some(format!(
            "{quote} is a typographic quote: write texts in straight ones, \"...\""
        ));
    }
    if line.chars().any(|c| c.is_whitespace() && !c.is_ascii()) {
        return Some(
            "the line has a special space, as texts from web pages have: type an ordinary one"
                .to_owned(),
        );
    }
    let (key, value) = line.split_once('=')?;
    let key = key.trim();
    let value = value.split('#').next()?.trim();
    if value.is_empty() {
        return Some(format!("`{key}` has no value"));
    }
    let is_bare = !value.starts_with(['"', '\'', '[', '{']);
    (is_bare && !value.contains(['"', '\'']))
        .then(|| format!("a text stands in quotes: {key} = \"{value}\""))
}

/// Translates an error about a key or value.
pub(super) fn of_content(
    text: &str,
    error: &Error,
    document: &DeTable<'_>,
    tables: &[&[Table]],
) -> TextError {
    let span = error.span();
    let said = error.message();
    let path = span.as_ref().and_then(|span| path_at(document, span)).unwrap_or_default();
    let message = if let Some(key) = quoted_after(said, "unknown field ") {
        // The path ends with the key itself.
        let table = path.rsplit_once('.').map_or("", |(table, _)| table);
        misplaced(table, key, quoted(said).skip(1).collect(), tables)
    } else if let Some(key) = quoted_after(said, "missing field ") {
        missing(&path, key)
    } else if said.starts_with("wanted exactly 1 element") {
        let keys = tables::all(tables).find(|(table, _)| *table == path).map_or(&[][..], |t| t.1);
        format!("`{path}` is either {}: write one of them", keys.join(" or "))
    } else {
        let takes_names = path == "listen" || path.ends_with(".seeds");
        let mut wrong = value_words(said, takes_names);
        if path == "listen" && said == NO_SOCKET_ADDRESS {
            wrong += ", or a network of this host, as 192.0.2.0/24:7001 or %eth0:7001";
        }
        if path.ends_with("functions") && said.starts_with("unknown") && !wrong.ends_with('?') {
            wrong += "; if another program adds this function, run the command with that program";
        }
        if path.is_empty() { wrong } else { format!("`{path}`: {wrong}") }
    };
    let byte = span.map_or(0, |span| span.start);
    TextError::at(text, byte, message)
}

/// Translates an error in the table of a function. The caller names the key.
pub(super) fn of_table(said: &str) -> String {
    if let Some(key) = quoted_after(said, "unknown field ") {
        let known: Vec<_> = quoted(said).skip(1).collect();
        return match nearest(key, &known) {
            Some(likely) => format!("there is no such key; did you mean `{likely}`?"),
            None => format!("there is no such key; its table may have {}", known.join(", ")),
        };
    }
    match quoted_after(said, "missing field ") {
        Some(key) => format!("`{key}` is missing"),
        None => value_words(said, false),
    }
}

/// What the standard library says about text that is no address with a port.
const NO_SOCKET_ADDRESS: &str = "invalid socket address syntax";

/// Returns the words between backticks.
fn quoted(message: &str) -> impl Iterator<Item = &str> {
    message.split('`').skip(1).step_by(2)
}

fn quoted_after<'a>(message: &'a str, words: &str) -> Option<&'a str> {
    message.strip_prefix(words).and_then(|rest| quoted(rest).next())
}

/// Describes a key that its table does not have.
fn misplaced(table: &str, key: &str, known: Vec<&str>, tables: &[&[Table]]) -> String {
    let here =
        if table.is_empty() { "the top of the file".to_owned() } else { format!("[{table}]") };
    let usual = tables::usual_name(tables, table, key).unwrap_or(key);
    let full = |(path, _): &&Table| path.rsplit('.').next() == Some(usual) && *path != usual;
    if let Some((path, _)) = tables::all(tables).find(full).filter(|_| table.is_empty()) {
        return format!("`{key}` is a table of another one: write [{path}]");
    }
    if let Some((path, _)) = tables::all(tables).find(|(_, keys)| keys.contains(&usual)) {
        return match *path {
            "" => format!(
                "`{key}` belongs to the top of the file, before the first [table]; here it is in \
                 {here}"
            ),
            path => format!("`{key}` belongs to [{path}]; here it is in {here}"),
        };
    }
    match nearest(key, &known) {
        Some(likely) => format!("{here} has no key `{key}`; did you mean `{likely}`?"),
        None => format!("{here} has no key `{key}`; it may have {}", known.join(", ")),
    }
}

/// Returns the known word that is most similar to another one.
fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let similarity = |known: &&'a str| (strsim::jaro_winkler(&word.to_lowercase(), known), *known);
    let best = known.iter().map(similarity).max_by(|a, b| a.0.total_cmp(&b.0));
    best.filter(|(likeness, _)| *likeness >= ALIKE_MIN).map(|(_, known)| known)
}

fn missing(table: &str, key: &str) -> String {
    let to = if table.is_empty() { String::new() } else { format!(" in [{table}]") };
    match tables::example(key) {
        Some(example) => format!("`{key}` is missing{to}: add, for example, {example}"),
        None => format!("`{key}` is missing{to}"),
    }
}

/// Translates an error about a value.
fn value_words(said: &str, takes_names: bool) -> String {
    if said == NO_SOCKET_ADDRESS {
        let names = match takes_names {
            true => ", or HOST:PORT, as node1:7001",
            false => "; host names are not looked up",
        };
        return format!("write IP:PORT, as 192.0.2.101:7001 or [2001:db8::1]:7001{names}");
    }
    if let Some(found) = quoted_after(said, "unknown variant ") {
        let known: Vec<_> = quoted(said).skip(1).collect();
        let likely = nearest(found, &known).map(|likely| format!("; did you mean `{likely}`?"));
        return format!(
            "it is `{found}`, and may be {}{}",
            known.join(", "),
            likely.unwrap_or_default()
        );
    }
    if let Some((found, expected)) = said.split_once(", expected ")
        && let Some(found) =
            found.strip_prefix("invalid type: ").or_else(|| found.strip_prefix("invalid value: "))
    {
        return format!("it is {}, and must be {}", kind_words(found), expected_words(expected));
    }
    said.to_owned()
}

/// Translates the found value, which serde writes as `string "5m"` or `integer `-1``.
fn kind_words(found: &str) -> String {
    let (kind, rest) = found.split_once(' ').unwrap_or((found, ""));
    match kind {
        "string" => format!("a text, {rest}"),
        "integer" => format!("the number {}", rest.replace('`', "")),
        "floating" => "a number with a point".to_owned(),
        "boolean" => rest.replace('`', ""),
        "sequence" => "a list".to_owned(),
        "map" => "a table".to_owned(),
        _ => found.to_owned(),
    }
}

/// Translates the expected type.
fn expected_words(expected: &str) -> String {
    let most = match expected {
        "u8" => u8::MAX.into(),
        "u16" => u16::MAX.into(),
        "u32" => u64::from(u32::MAX),
        "u64" | "usize" => return "a whole number without quotes".to_owned(),
        "a string" => return "a text in quotes".to_owned(),
        "socket address" => return "IP:PORT in quotes, as \"192.0.2.101:7001\"".to_owned(),
        "a boolean" => return "true or false, without quotes".to_owned(),
        "a sequence" => return "a list in brackets, [\"...\"]".to_owned(),
        "a map" => return "a table".to_owned(),
        other if other.starts_with("struct ") => return "a table".to_owned(),
        other => return other.to_owned(),
    };
    format!("a whole number from 0 to {most}, without quotes")
}
