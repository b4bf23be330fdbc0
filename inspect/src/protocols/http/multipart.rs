//! Finds the uploaded files in a body of the type `multipart/form-data` (RFC 7578).

use arrayvec::ArrayVec;
use memchr::memchr_iter;

use super::head::find_caseless;
use crate::buffer::Buffer;
use crate::protocols::detect::{Answer, begins_any};
use crate::protocols::message::{BodyWindow, Piece, bit};

/// The parser compares this much of a boundary. Valid ones have at most 70 bytes.
const DELIMITER_BYTES_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    /// The preamble, or the value of a field.
    Other,
    Headers,
    File,
}

/// A place in a growing body.
pub(super) struct Multipart {
    /// A line feed, two dashes and the boundary.
    delimiter: ArrayVec<u8, DELIMITER_BYTES_MAX>,
    section: Section,
    /// The start of the section.
    start: usize,
    /// The bytes before this one belong to the section.
    at: usize,
    /// The length of the body at the last call.
    known_bytes: usize,
}

impl Multipart {
    pub(super) fn new(boundary: &[u8]) -> Self {
        let delimiter = b"\n--".iter().chain(boundary).copied().take(DELIMITER_BYTES_MAX).collect();
        Self { delimiter, section: Section::Other, start: 0, at: 0, known_bytes: 0 }
    }

    /// Moves to the end of `shown`. The rules have seen its files.
    pub(super) fn catch_up(&mut self, shown: &[u8]) {
        if self.known_bytes > shown.len() {
            (self.section, self.start, self.at) = (Section::Other, 0, 0);
        }
        self.advance(shown, false, &mut |_| {});
    }

    /// Shows the new bytes of files. It holds back what may be the start of a delimiter.
    pub(super) fn advance(&mut self, body: &[u8], is_last: bool, show: &mut dyn FnMut(Piece<'_>)) {
        self.known_bytes = body.len();
        if self.at == 0 && self.section == Section::Other {
            // The first delimiter needs no line before it.
            let first = &self.delimiter[1..];
            if body.starts_with(first) {
                self.enter(Section::Headers, first.len());
            } else if first.starts_with(body) {
                return;
            }
        }
        loop {
            if self.section == Section::Headers && !self.skip_headers(body) {
                return;
            }
            let (end, next) = self.find_end(body, is_last);
            if self.section == Section::File {
                let new = self.at - self.start..end - self.start;
                let window = BodyWindow::around(new, next.is_some() || is_last);
                let bytes = &body[self.start + window.offset as usize..end];
                show(Piece { window, bytes, buffers: bit(Buffer::FileData) });
            }
            self.at = end;
            let Some(next) = next else { return };
            self.enter(Section::Headers, next);
        }
    }

    fn enter(&mut self, section: Section, at: usize) {
        (self.section, self.start, self.at) = (section, at, at);
    }

    /// Looks for the empty line behind the headers of a part.
    fn skip_headers(&mut self, body: &[u8]) -> bool {
        let mut ends = memchr_iter(b'\n', &body[self.at..]).map(|end| self.at + end);
        let is_empty = |&end: &usize| matches!(body[..end], [.., b'\n'] | [.., b'\n', b'\r']);
        let Some(end) = ends.find(is_empty) else {
            self.at = body.len();
            return false;
        };
        let is_file = find_caseless(&body[self.start..end], b"filename").is_some();
        self.enter(if is_file { Section::File } else { Section::Other }, end + 1);
        true
    }

    /// Tests the bytes around a delimiter. If a strict receiver reads on, the file must go on.
    fn ends_file(&self, before: &[u8], behind: &[u8]) -> Answer {
        if before[..self.start].ends_with(b"\r\n") {
            begins_any(behind, &["\r\n", "--\r\n"]).min(before.ends_with(b"\r").into())
        } else {
            begins_any(behind, &["\r\n", "--\r\n", "\n", "--\n"])
        }
    }

    /// Returns how far the section surely goes, and the end of its delimiter if that is whole.
    fn find_end(&self, body: &[u8], is_last: bool) -> (usize, Option<usize>) {
        let before_return = |end| end - usize::from(end > self.at && body[end - 1] == b'\r');
        for line_feed in memchr_iter(b'\n', &body[self.at..]).map(|index| self.at + index) {
            let rest = &body[line_feed..];
            let end = line_feed + self.delimiter.len();
            let answer = if !rest.starts_with(&self.delimiter) {
                Answer::from(self.delimiter.starts_with(rest)).min(Answer::Open)
            } else if self.section != Section::File || (is_last && body[end..] == *b"--") {
                Answer::Yes
            } else {
                self.ends_file(&body[..line_feed], &body[end..])
            };
            match answer {
                Answer::Yes => return (before_return(line_feed), Some(end)),
                Answer::Open if !is_last => return (before_return(line_feed), None),
                Answer::Open | Answer::No => {}
            }
        }
        (if is_last { body.len() } else { before_return(body.len()) }, None)
    }
}
