//! Normalizes the target and the host of a request, as Suricata does by default.
//!
//! Escapes are decoded once. In the path, `%u` escapes and UTF-8 become the most similar byte,
//! backslashes become slashes, and empty and dot segments vanish. Case and `+` stay.

use memchr::{memchr, memchr2, memchr3, memrchr};

use crate::protocols::limits::append;

/// The letters that U+0100 to U+017F are based on.
const LATIN_LETTERS: &[u8; 128] = b"AaAaAaCcCcCcCcDd?dEeEeEeEeEeGgGgGgGgHhHhIiIiIiIiIi??JjKk?\
    LlLlLl??LlNnNnNn???OoOoOo??RrRrRrSsSsSs??TtTtTtUuUuUuUuUuUuWwYy?ZzZz???";

/// A target, without the scheme of an absolute one.
pub(super) struct Target<'a> {
    /// The host and the port.
    pub(super) authority: Option<&'a [u8]>,
    /// The path, the query and the fragment.
    pub(super) rest: &'a [u8],
}

impl<'a> Target<'a> {
    pub(super) fn split(target: &'a [u8], is_connect: bool) -> Self {
        if is_connect {
            return Self { authority: Some(target), rest: &[] };
        }
        let colon = if target.starts_with(b"/") { None } else { memchr(b':', target) };
        let rest = colon.map_or(target, |colon| &target[colon + 1..]);
        match rest {
            [b'/', b'/', rest @ ..] if colon.is_some() && !matches!(rest, [] | [b'/', ..]) => {
                let end = memchr3(b'/', b'?', b'#', rest).unwrap_or(rest.len());
                let start = memrchr(b'@', &rest[..end]).map_or(0, |at| at + 1);
                Self { authority: Some(&rest[start..end]), rest: &rest[end..] }
            }
            _ => Self { authority: None, rest },
        }
    }
}

/// Returns an authority without its port.
pub(super) fn host(authority: &[u8]) -> &[u8] {
    let end = match authority {
        [b'[', ..] => memchr(b']', authority).map(|bracket| bracket + 1),
        _ => memchr(b':', authority),
    };
    authority[..end.unwrap_or(authority.len())].trim_ascii()
}

/// Appends the normal form of the host in an absolute target.
pub(super) fn normalize_host(authority: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    unescape(host(authority), true, out);
    out[start..].make_ascii_lowercase();
    while out[start..].ends_with(b".") {
        out.pop();
    }
}

/// Appends the normal form of [`Target::rest`].
pub(super) fn normalize(rest: &[u8], out: &mut Vec<u8>) {
    let (path, rest) = rest.split_at(memchr2(b'?', b'#', rest).unwrap_or(rest.len()));
    let (query, fragment) = rest.split_at(memchr(b'#', rest).unwrap_or(rest.len()));
    let start = out.len();
    unescape(path, true, out);
    for pass in [simplify_bytes, remove_dot_segments] {
        let length = pass(&mut out[start..]);
        out.truncate(start + length);
    }
    unescape(query, false, out);
    unescape(fragment, true, out);
}

fn hex(digits: Option<&[u8]>) -> Option<u32> {
    digits?.iter().try_fold(0, |sum, &digit| Some(sum * 16 + char::from(digit).to_digit(16)?))
}

/// Decodes `%XX`, and `%uXXXX` if `has_wide`. Invalid escapes stay.
fn unescape(mut text: &[u8], has_wide: bool, out: &mut Vec<u8>) {
    while let Some(percent) = memchr(b'%', text) {
        append(out, &text[..percent]);
        text = &text[percent..];
        let is_wide = has_wide && matches!(text.get(1), Some(b'u' | b'U'));
        let digits = if is_wide { 2..6 } else { 1..3 };
        let code = hex(text.get(digits.clone()));
        append(out, &[code.map_or(b'%', best_fit)]);
        text = &text[if code.is_some() { digits.end } else { 1 }..];
    }
    append(out, text);
}

/// Returns the byte that servers on Windows take a character for.
fn best_fit(code: u32) -> u8 {
    match code {
        ..=0xff => code as u8,
        0x100..=0x17f => LATIN_LETTERS[code as usize - 0x100],
        // The wide forms of ASCII.
        0xff01..=0xff5e => (code - 0xfee0) as u8,
        0x2010 | 0x2011 | 0x2212 => b'-',
        0x2044 | 0x2215 => b'/',
        0x2216 => b'\\',
        _ => b'?',
    }
}

/// Decodes one character of UTF-8, also an overlong one. Returns its byte and its length.
fn decode_character(bytes: &[u8]) -> (u8, usize) {
    let length = bytes[0].leading_ones() as usize;
    if !(2..=4).contains(&length) {
        return (if length == 0 { bytes[0] } else { b'?' }, 1);
    }
    let mut code = u32::from(bytes[0] & (0x7f >> length));
    for index in 1..length {
        match bytes.get(index) {
            Some(next @ 0x80..=0xbf) => code = code << 6 | u32::from(next & 0x3f),
            _ => return (b'?', index),
        }
    }
    (best_fit(code), length)
}

/// Replaces UTF-8, backslashes and repeated slashes. Returns the new length.
fn simplify_bytes(path: &mut [u8]) -> usize {
    let mut read = 0;
    let mut written = 0;
    while read < path.len() {
        let (byte, length) = decode_character(&path[read..]);
        let byte = if byte == b'\\' { b'/' } else { byte };
        read += length;
        if byte != b'/' || !path[..written].ends_with(b"/") {
            path[written] = byte;
            written += 1;
        }
    }
    written
}

/// Follows RFC 3986, section 5.2.4, but a last dot segment leaves no slash. Returns the length.
fn remove_dot_segments(path: &mut [u8]) -> usize {
    let mut read = 0;
    let mut written = 0;
    while read < path.len() {
        let end = memchr(b'/', &path[read + 1..]).map_or(path.len(), |slash| read + 1 + slash);
        match &path[read..end] {
            b"." | b".." => {
                read = end + 1;
                continue;
            }
            b"/." => {}
            b"/.." => written = memrchr(b'/', &path[..written]).unwrap_or(0),
            _ => {
                path.copy_within(read..end, written);
                written += end - read;
            }
        }
        read = end;
    }
    written
}
