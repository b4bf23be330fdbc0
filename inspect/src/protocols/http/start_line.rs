//! Recognizes and splits request lines and status lines.

use core::ops::Range;

use crate::protocols::detect::{Answer, begins};

/// Most bytes that [`probe`] needs: the longest method, and a space.
pub(super) const PROBE_BYTES_MAX: usize = 33;
/// Browsers skip this many bytes before a status line.
const STATUS_JUNK_BYTES_MAX: usize = 4;

/// The methods that reveal HTTP without the rest of their line.
const METHODS: &str = "GET POST HEAD PUT OPTIONS CONNECT DELETE PATCH TRACE PROPFIND PROPPATCH \
    MKCOL COPY MOVE LOCK UNLOCK CHECKOUT UNCHECKOUT CHECKIN UPDATE LABEL REPORT MKWORKSPACE \
    MKACTIVITY MERGE VERSION-CONTROL BASELINE-CONTROL";

/// Returns whether a byte may part the words of a start line (RFC 9112, section 3).
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | 0x0b | 0x0c | b'\r')
}

fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn method_bytes(bytes: &[u8]) -> usize {
    bytes.iter().take(PROBE_BYTES_MAX).take_while(|&&byte| is_token(byte)).count()
}

/// Tests whether the bytes begin with a token and a space.
pub(in crate::protocols) fn any_method(bytes: &[u8]) -> Answer {
    match method_bytes(bytes) {
        PROBE_BYTES_MAX => Answer::No,
        end => bytes.get(end).map_or(Answer::Open, |&next| (end > 0 && is_space(next)).into()),
    }
}

/// Tests whether the bytes begin with a well-known method and a space.
pub(in crate::protocols) fn known_method(bytes: &[u8]) -> Answer {
    let word = &bytes[..method_bytes(bytes)];
    let mut methods = METHODS.split(' ');
    match any_method(bytes) {
        Answer::Yes => methods.any(|method| word.eq_ignore_ascii_case(method.as_bytes())).into(),
        Answer::Open if methods.any(|method| begins(word, method) != Answer::No) => Answer::Open,
        _ => Answer::No,
    }
}

/// Tests whether the bytes may begin a start line.
pub(super) fn probe(bytes: &[u8], is_response: bool, is_lost: bool) -> Answer {
    match (is_response, is_lost) {
        (false, false) => any_method(bytes),
        (false, true) => known_method(bytes),
        (true, true) => begins(bytes, "HTTP/1."),
        (true, false) => (0..=STATUS_JUNK_BYTES_MAX.min(bytes.len()))
            .take_while(|&junk| !bytes[..junk].contains(&b'\n'))
            .fold(Answer::No, |best, junk| best.max(begins(&bytes[junk..], "HTTP"))),
    }
}

/// Returns whether a request line names a version, so that fields follow.
pub(super) fn has_version(line: &[u8]) -> bool {
    !split_request(line.trim_ascii_end())[2].is_empty()
}

/// Returns whether a word looks like a version. RTSP and others have the syntax of HTTP.
fn is_version(word: &[u8]) -> bool {
    let name_bytes = word.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    begins(word, "HTTP/") == Answer::Yes
        || word == b"HTTP"
        || (name_bytes > 0 && matches!(word[name_bytes..], [b'/', b'0'..=b'9', b'.', _]))
}

/// Returns the word at or behind `from`.
fn word(line: &[u8], from: usize) -> Range<usize> {
    let start = from + line[from..].iter().take_while(|&&byte| is_space(byte)).count();
    start..start + line[start..].iter().take_while(|&&byte| !is_space(byte)).count()
}

/// Returns method, target and version. The target may have spaces, as some servers allow.
pub(super) fn split_request(line: &[u8]) -> [Range<usize>; 3] {
    let method = word(line, 0);
    let target = word(line, method.end);
    let trim = |end: usize| end - line[..end].iter().rev().take_while(|&&b| is_space(b)).count();
    let mut next = word(line, target.end);
    let mut version = None;
    while !next.is_empty() {
        if is_version(&line[next.clone()]) {
            version = Some(next.start);
        }
        next = word(line, next.end);
    }
    let version = version.unwrap_or(line.len());
    [method, target.start..trim(version).max(target.end), version..line.len()]
}

/// Returns version, status code and reason.
pub(super) fn split_response(line: &[u8]) -> [Range<usize>; 3] {
    let version = word(line, 0);
    let code = word(line, version.end);
    let reason = word(line, code.end).start..line.len();
    [version, code, reason]
}
