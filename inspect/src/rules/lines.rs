//! Cuts a file into rules: joins continued lines, and leaves out comments and empty lines.

use super::RuleFile;
use super::problem::{Cause, Placed, RulesError, Skipped};
use std::borrow::Cow;

/// Most bytes of a line, with those that continue it.
const LINE_BYTES_MAX: usize = 64 << 10;
const BYTE_ORDER_MARK: char = '\u{FEFF}';

/// The text of one rule.
pub(super) struct Line<'a> {
    pub(super) file: &'a str,
    /// The number of the first line in the file.
    pub(super) number: usize,
    pub(super) text: Cow<'a, str>,
    /// Where the further lines of the file start in `text`.
    joints: Vec<usize>,
}

impl Line<'_> {
    /// Describes a problem by its line and column in the file.
    pub(super) fn skipped(&self, Placed { offset, problem }: Placed) -> Skipped {
        let joints = &self.joints[..self.joints.partition_point(|&joint| joint <= offset)];
        let before = self.text.get(joints.last().copied().unwrap_or(0)..offset).unwrap_or_default();
        Skipped {
            file: self.file.to_owned(),
            line: self.number + joints.len(),
            column: before.chars().count() + 1,
            sid: super::draft::sid_of(&self.text),
            reason: problem.reason,
            is_syntax_error: problem.cause == Cause::Syntax,
        }
    }
}

pub(super) struct Lines<'a> {
    file: &'a str,
    rest: &'a str,
    number: usize,
}

impl<'a> Lines<'a> {
    pub(super) fn new(file: &RuleFile<'a>) -> Self {
        let rest = file.text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(file.text);
        Self { file: file.name, rest, number: 0 }
    }

    /// Takes the next line of the file, which may have `room` bytes.
    fn take_line(&mut self, room: usize) -> Result<&'a str, RulesError> {
        self.number += 1;
        let searched = &self.rest.as_bytes()[..self.rest.len().min(room + 1)];
        let end = memchr::memchr(b'\n', searched).unwrap_or(searched.len());
        if end > room {
            self.rest = "";
            let file = self.file.to_owned();
            return Err(RulesError::LineTooLong {
                file,
                line: self.number,
                bytes_max: LINE_BYTES_MAX,
            });
        }
        let line = self.rest[..end].trim_ascii_end();
        self.rest = self.rest.get(end + 1..).unwrap_or_default();
        Ok(line)
    }

    fn take_rule(&mut self) -> Result<Option<Line<'a>>, RulesError> {
        let first = loop {
            if self.rest.is_empty() {
                return Ok(None);
            }
            let line = self.take_line(LINE_BYTES_MAX)?;
            if !matches!(line.trim_ascii_start().as_bytes(), [] | [b'#', ..]) {
                break line;
            }
        };
        let mut line =
            Line { file: self.file, number: self.number, text: first.into(), joints: Vec::new() };
        let mut last = first;
        while last.ends_with('\\') {
            let text = line.text.to_mut();
            text.pop();
            line.joints.push(text.len());
            last = self.take_line(LINE_BYTES_MAX.saturating_sub(text.len() + line.joints.len()))?;
            text.push_str(last);
        }
        Ok(Some(line))
    }
}

impl<'a> Iterator for Lines<'a> {
    type Item = Result<Line<'a>, RulesError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.take_rule().transpose()
    }
}
