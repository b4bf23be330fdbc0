//! Completes the text of a configuration with variables: `${NAME}` and `${NAME:-default}`.
//!
//! Variables count in double quotes and outside of quotes, but not in comments and single quotes.
//! The result has the lines of the original, so later errors name the right line.
//!
//! **Invariant:** A configuration of an earlier release keeps its meaning. Test:
//! `files_of_earlier_releases_are_taken_literally`.

use crate::config::text::TextError;

const OPENING: &str = "${";
/// The keys in which earlier releases accept any text, each after its table.
const FREE_TEXT_KEYS: [[&str; 2]; 7] = [
    ["", "state-directory"],
    ["", "state_directory"],
    ["port", "inside"],
    ["port", "outside"],
    ["port", "eal"],
    ["remote", "rdma-card"],
    ["remote", "rdma_card"],
];
/// The quotes of TOML. Longer ones come first.
const QUOTES: [&str; 4] = ["\"\"\"", "'''", "\"", "'"];

/// Completes a text from the environment of this process.
///
/// # Errors
/// If a variable is written wrongly, is not set, or has a value that does not fit into a line.
pub fn from_environment(text: &str) -> Result<String, TextError> {
    complete(text, |name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
}

/// Returns a warning if the text seems to have variables, but is taken literally.
#[must_use]
pub fn warning(text: &str) -> Option<String> {
    let key = literal_key(text)?;
    Some(format!(
        "`{key}` is taken literally, as in earlier releases: its variables are replaced only if \
         another key has one too, as in name = \"${{NAME:-n1}}\""
    ))
}

fn complete(text: &str, value_of: impl Fn(&str) -> Option<String>) -> Result<String, TextError> {
    if !text.contains(OPENING) || literal_key(text).is_some() {
        return Ok(text.to_owned());
    }
    let mut completed = String::new();
    let mut place = Place::Outside;
    let mut rest = text;
    while !rest.is_empty() {
        let length;
        if place.takes_variables() && rest.starts_with(OPENING) {
            let refuse = |message| TextError::at(text, text.len() - rest.len(), message);
            let variable = Variable::parse(rest).map_err(refuse)?;
            completed += &variable.replacement(value_of(variable.name), place).map_err(refuse)?;
            length = variable.length;
        } else {
            (length, place) = place.step(rest);
            completed += &rest[..length];
        }
        rest = &rest[length..];
    }
    Ok(completed)
}

/// Returns a key with `${`, if earlier releases accept that in all keys that have it.
fn literal_key(text: &str) -> Option<&'static str> {
    let mut document: toml::Table = text.trim_start_matches('\u{feff}').parse().ok()?;
    let mut found = None;
    for [table, key] in FREE_TEXT_KEYS {
        let value = match document.get_mut(table) {
            Some(toml::Value::Table(table)) => table.remove(key),
            _ if table.is_empty() => document.remove(key),
            _ => None,
        };
        found = found.or(value.filter(|value| value.to_string().contains(OPENING)).map(|_| key));
    }
    found.filter(|_| !document.to_string().contains(OPENING))
}

/// Where a character of a TOML text is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Outside,
    Comment,
    /// In a string that ends with these quotes.
    Quoted(&'static str),
}

impl Place {
    fn has_escapes(self) -> bool {
        matches!(self, Self::Quoted(quotes) if quotes.starts_with('"'))
    }

    fn takes_variables(self) -> bool {
        self == Self::Outside || self.has_escapes()
    }

    /// Returns the length of the token at the start of a text, and the place behind it.
    fn step(self, text: &str) -> (usize, Self) {
        let characters = |count| text.chars().take(count).map(char::len_utf8).sum();
        match self {
            Self::Outside if text.starts_with('#') => (1, Self::Comment),
            Self::Outside => match QUOTES.into_iter().find(|quotes| text.starts_with(quotes)) {
                Some(quotes) => (quotes.len(), Self::Quoted(quotes)),
                None => (characters(1), self),
            },
            Self::Comment | Self::Quoted("\"" | "'") if text.starts_with('\n') => {
                (1, Self::Outside)
            }
            Self::Quoted(_) if self.has_escapes() && text.starts_with('\\') => {
                (characters(2), self)
            }
            // A string of several lines may end with quotes of its own, before the last three.
            Self::Quoted(quotes) if text.starts_with(quotes) => {
                let is_last = quotes.len() == 1 || !text[1..].starts_with(quotes);
                if is_last { (quotes.len(), Self::Outside) } else { (1, self) }
            }
            Self::Comment | Self::Quoted(_) => (characters(1), self),
        }
    }
}

/// One use of a variable.
struct Variable<'a> {
    name: &'a str,
    default: Option<&'a str>,
    /// Its length in the text, with the braces.
    length: usize,
}

impl<'a> Variable<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        let wrong = || "write a variable as ${NAME} or ${NAME:-default}".to_owned();
        let line = text[OPENING.len()..].lines().next().unwrap_or_default();
        let (inner, _) = line.split_once('}').ok_or_else(wrong)?;
        let (name, default) = match inner.split_once(":-") {
            Some((name, default)) => (name, Some(default)),
            None => (inner, None),
        };
        let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_name || inner.contains(OPENING) {
            return Err(wrong());
        }
        Ok(Self { name, default, length: OPENING.len() + inner.len() + 1 })
    }

    /// Returns the text in place of the variable. In quotes, no value can end the string.
    fn replacement(&self, value: Option<String>, place: Place) -> Result<String, String> {
        let name = self.name;
        match (value, self.default) {
            (value, Some(default)) if value.as_ref().is_none_or(String::is_empty) => {
                Ok(default.to_owned())
            }
            (None, _) => Err(format!(
                "the environment has no variable {name}: set it, or write ${{{name}:-default}}"
            )),
            (Some(value), _) if value.contains(char::is_control) => {
                Err(format!("the variable {name} has a line break or another control character"))
            }
            (Some(value), _) if place.has_escapes() => {
                Ok(value.replace('\\', "\\\\").replace('"', "\\\""))
            }
            (Some(value), _) => Ok(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn completed(text: &str) -> Result<String, TextError> {
        let all = [("NAME", "n1"), ("SIZE", "64"), ("EMPTY", ""), ("LINES", "a\nb")];
        complete(text, |name| Some(all.iter().find(|it| it.0 == name)?.1.to_owned()))
    }

    #[test]
    fn variables_count_in_double_quotes_and_outside_of_quotes() {
        for (text, expected) in [
            (r#"a = "${NAME}:${SIZE}""#, r#"a = "n1:64""#),
            ("a = ${SIZE} # ${NONE}\nb = [${SIZE}]", "a = 64 # ${NONE}\nb = [64]"),
            (r#"a = "${NONE:-x y}${EMPTY:-z}${EMPTY}${NAME:-z}""#, r#"a = "x yzn1""#),
            (r##"a = ['${NONE}', "#'\"${NAME}"]"##, r##"a = ['${NONE}', "#'\"n1"]"##),
            (r#"a = ["""é"${NAME}"""", ${SIZE}]"#, r#"a = ["""é"n1"""", 64]"#),
            ("a = '''\n${NONE}'''\nb = \"$NAME\"", "a = '''\n${NONE}'''\nb = \"$NAME\""),
        ] {
            assert_eq!(completed(text).unwrap(), expected);
        }
    }

    #[test]
    fn errors_name_the_line_and_the_remedy() {
        for (value, expected) in [
            ("${NONE}", "no variable NONE: set it, or write ${NONE:-default}"),
            ("${LINES}", "LINES has a line break"),
            ("${NAME", "write a variable as"),
            ("${}", "write a variable as"),
            ("${1A}", "write a variable as"),
            ("${NAME:?x}", "write a variable as"),
            ("${NONE:-${NAME}}", "write a variable as"),
        ] {
            let error = completed(&format!("a = 1\nb = \"{value}\"\nc = {{}}")).unwrap_err();
            assert_eq!((error.line, error.column), (2, 6), "{value}");
            assert!(error.message.contains(expected), "{error}");
        }
    }

    #[test]
    fn files_of_earlier_releases_are_taken_literally() {
        let earlier = "state-directory = \"/x/${NAME}\"\nport = { eal = [\"${\"] } # ${NONE}";
        assert_eq!(completed(earlier).unwrap(), earlier);
        assert!(warning(earlier).unwrap().starts_with("`state-directory` is taken literally"));
        let shared = "name = \"${NAME}\"\nstate-directory = \"/x/${NAME}\"";
        assert_eq!(completed(shared).unwrap(), shared.replace("${NAME}", "n1"));
        assert_eq!(warning(shared), None);
    }

    proptest! {
        #[test]
        fn a_value_in_quotes_stays_text(value in r#"[a"'\\#$\{\}=, é]{0,12}"#) {
            let text = complete("a = \"${V}\"", |_| Some(value.clone())).unwrap();
            let expected = toml::Table::from_iter([("a".to_owned(), value.into())]);
            prop_assert_eq!(text.parse::<toml::Table>().unwrap(), expected);
        }

        #[test]
        fn any_text_keeps_its_lines(text in r#"(\$\{|NAME|:-|[\}"'\\#é\n=]){0,24}"#) {
            if let Ok(completed) = completed(&text) {
                prop_assert_eq!(completed.matches('\n').count(), text.matches('\n').count());
            }
        }
    }
}
