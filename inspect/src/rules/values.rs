//! The forms of values that several keywords share: numbers, comparisons, strings and bytes.

use super::problem::{Parsed, Problem};
use super::rule::Interval;

/// Most bytes of one content.
const CONTENT_BYTES_MAX: usize = 4096;

/// Reads a decimal or hexadecimal number.
pub(super) fn number<T: TryFrom<i128>>(text: &str) -> Parsed<T> {
    let text = text.trim();
    let value = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => i128::from_str_radix(digits, 16),
        None => text.parse(),
    };
    let value = value.map_err(|_| Problem::expected("a number", text))?;
    T::try_from(value).map_err(|_| Problem::syntax(format!("{value} is out of range")))
}

/// Reads a comparison such as `5`, `!5`, `<=5` or `3<>7`. A range excludes both ends.
pub(super) fn interval(text: &str) -> Parsed<Interval> {
    let text = text.trim();
    let bound = |text: &str| number::<u32>(text).map(i64::from);
    let top = i64::from(u32::MAX);
    let (low, high) = if let Some(rest) = text.strip_prefix('!') {
        let other = number(rest.strip_prefix('=').unwrap_or(rest))?;
        return Ok(Interval { is_negated: true, ..Interval::only(other) });
    } else if let Some((low, high)) = text.split_once("<>").or_else(|| text.split_once('-')) {
        (bound(low)? + 1, bound(high)? - 1)
    } else if let Some(rest) = text.strip_prefix("<=") {
        (0, bound(rest)?)
    } else if let Some(rest) = text.strip_prefix(">=") {
        (bound(rest)?, top)
    } else if let Some(rest) = text.strip_prefix('<') {
        (0, bound(rest)? - 1)
    } else if let Some(rest) = text.strip_prefix('>') {
        (bound(rest)? + 1, top)
    } else {
        return number(text.strip_prefix('=').unwrap_or(text)).map(Interval::only);
    };
    if low > high {
        return Err(Problem::expected("a comparison that some number fulfils", text));
    }
    Ok(Interval { low: low as u32, high: high as u32, is_negated: false })
}

/// Returns whether the text starts with `!`, and the rest.
pub(super) fn negation(text: &str) -> (bool, &str) {
    text.strip_prefix('!').map_or((false, text), |rest| (true, rest.trim_start()))
}

/// Returns the parts between commas, without spaces around them.
pub(super) fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim)
}

/// Returns the first word and the rest.
pub(super) fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

pub(super) fn unquoted(text: &str) -> Parsed<&str> {
    let inner = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.ok_or_else(|| Problem::expected("text in double quotes and then `;`", text))
}

/// Returns the text without the backslashes that protect the characters of the syntax.
pub(super) fn unescaped(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(char) = chars.next() {
        let escaped = chars.next_if(|next| char == '\\' && matches!(next, '"' | ';' | ':' | '\\'));
        result.push(escaped.unwrap_or(char));
    }
    result
}

/// Reads the value of `content`: text, with hexadecimal bytes between bars.
pub(super) fn content_bytes(text: &str) -> Parsed<Box<[u8]>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = unquoted(text)?.as_bytes();
    loop {
        rest = match rest {
            [] => break,
            [b'\\', byte @ (b'"' | b';' | b':' | b'\\' | b'|'), rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [b'\\', ..] => return Err(Problem::syntax("write a backslash as |5C|")),
            [b'"', ..] => {
                return Err(Problem::syntax("write a quote as |22|, or add a missing `;`"));
            }
            [b'|', rest @ ..] => hexadecimal(rest, &mut bytes)?,
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
        };
    }
    match bytes.len() {
        0 => Err(Problem::syntax("the content is empty")),
        1..=CONTENT_BYTES_MAX => Ok(bytes.into()),
        _ => Err(Problem::unsupported(format!("a content of over {CONTENT_BYTES_MAX} bytes"))),
    }
}

/// Adds the bytes up to the closing bar, and returns the text behind it.
fn hexadecimal<'a>(text: &'a [u8], bytes: &mut Vec<u8>) -> Parsed<&'a [u8]> {
    let wrong = || Problem::syntax("expected pairs of hexadecimal digits between two bars");
    let end = memchr::memchr(b'|', text).ok_or_else(wrong)?;
    let digits = text[..end].iter().filter(|byte| !matches!(byte, b' ' | b','));
    let mut digits = digits.map(|&byte| char::from(byte).to_digit(16));
    while let Some(high) = digits.next() {
        let (high, low) = high.zip(digits.next().flatten()).ok_or_else(wrong)?;
        bytes.push((high * 16 + low) as u8);
    }
    Ok(&text[end + 1..])
}
