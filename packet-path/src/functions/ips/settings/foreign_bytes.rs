//! Spells the bytes of a rule file that are not UTF-8, so that each rule keeps its meaning.

use crate::config::files::raw_byte;
use core::fmt::Write as _;
use std::borrow::Cow;

/// Returns the rules with such bytes as escapes in patterns, and as Latin-1 everywhere else.
pub(super) fn spelled(text: &str) -> Cow<'_, str> {
    if text.is_ascii() || !text.contains(|symbol| raw_byte(symbol).is_some()) {
        return text.into();
    }
    let mut spelled = String::with_capacity(text.len());
    let mut option = 0;
    let mut keyword = None;
    let mut is_escaped = false;
    for (at, symbol) in text.char_indices() {
        // Writing to a string cannot fail.
        let _ = match (raw_byte(symbol), keyword) {
            (Some(byte), Some("content" | "uricontent")) => write!(spelled, "|{byte:02x}|"),
            (Some(byte), Some("pcre")) if is_escaped => write!(spelled, "x{byte:02x}"),
            (Some(byte), Some("pcre")) => write!(spelled, "\\x{byte:02x}"),
            (byte, _) => spelled.write_char(byte.map_or(symbol, char::from)),
        };
        match (symbol, keyword) {
            _ if is_escaped => {}
            (';' | '\n', _) | ('(', None) => (option, keyword) = (at + 1, None),
            (':', None) => {
                let name = text[option..at].trim_matches([' ', '\t', '\\', '\n']);
                // The colons of a rule's addresses and ports end no keyword.
                keyword = Some(name).filter(|name| !name.contains(' '));
            }
            _ => {}
        }
        is_escaped = symbol == '\\' && !is_escaped;
    }
    spelled.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_keep_their_bytes_and_messages_become_readable() {
        let rule = |[message, content, pcre]: [&str; 3]| {
            format!(
                "# {message}: (\nalert tcp ::1 1:9 -> any any (content:\"{content}\"; \
                 msg:\"\\; content:{message}\"; \\\n pcre:\"/({pcre})/\";)\n"
            )
        };
        assert_eq!(spelled(&rule(["\u{f7e9}"; 3])), rule(["é", "|e9|", "\\xe9"]));
        assert_eq!(spelled(&rule(["ü", "a", "\\\u{f7e9}"])), rule(["ü", "a", "\\xe9"]));
    }
}
