//! Tests the steps of a rule on bytes, with a bounded number of second tries.

use super::expressions::Searcher;
use super::limits::{Limit, Limits};
use super::{numbers, transforms};
use crate::input::STREAM_READ_BYTES_MAX;
use crate::rules::Expression;
use crate::rules::rule::{
    Check, Content, JumpBase, Operand, Reading, Section, Step, Usage, VARIABLES_MAX,
};
use core::ops::Range;
use regex_automata::Input;

/// Most steps that one test of a buffer takes. Suricata has the same default.
const STEPS_MAX: u32 = 3000;
/// The search for an expression takes a further step for so many bytes.
const STEP_BYTES: usize = 1 << 10;
/// The slow search for the start of an expression's match takes a step for so many bytes.
const SLOW_STEP_BYTES: usize = 128;
/// A position far outside of all bytes, to which a few others can be added.
const FAR: i64 = 1 << 56;

/// Bytes of a stream or a body, some of which no rule has seen.
#[derive(Clone)]
pub(super) struct Window<'a> {
    pub(super) bytes: &'a [u8],
    /// The place of the first byte in the stream or the body.
    pub(super) offset: u64,
    pub(super) fresh: Range<usize>,
}

/// The bytes that steps test.
#[derive(Clone, Copy)]
pub(super) struct Text<'a> {
    pub(super) bytes: &'a [u8],
    /// How many bytes before these are missing. `offset` and `depth` count them.
    pub(super) missing_bytes: u64,
    /// Whether the bytes go on to the end of their buffer.
    pub(super) has_end: bool,
}

impl<'a> Text<'a> {
    pub(super) fn whole(bytes: &'a [u8]) -> Self {
        Self { bytes, missing_bytes: 0, has_end: true }
    }
}

pub(super) struct Matcher {
    pub(super) limits: Limits,
    searcher: Searcher,
    transformed: Vec<u8>,
}

impl Matcher {
    pub(super) fn new(expression_count: usize) -> Self {
        Self {
            limits: Limits::default(),
            searcher: Searcher::new(expression_count),
            transformed: Vec::with_capacity(2 * STREAM_READ_BYTES_MAX),
        }
    }

    /// Returns the end of the first match.
    pub(super) fn find(
        &mut self,
        all: &[Expression],
        section: &Section,
        text: Text<'_>,
    ) -> Option<usize> {
        let mut run = Run::new(&mut self.searcher, &mut self.limits, all, section);
        if section.transforms.is_empty() {
            return run.first(text, 0);
        }
        transforms::apply(&section.transforms, text.bytes, &mut self.transformed);
        run.first(Text { bytes: &self.transformed, ..text }, 0)
    }

    /// Returns the end of a match that the bytes on either side of `fresh` do not have alone.
    ///
    /// `before` is the text as it was without the fresh bytes and those behind them.
    pub(super) fn find_new(
        &mut self,
        all: &[Expression],
        section: &Section,
        [before, text]: [Text<'_>; 2],
        fresh_end: usize,
    ) -> Option<usize> {
        let fresh = before.bytes.len()..fresh_end;
        if !may_be_new(section, text.bytes, &fresh) {
            return None;
        }
        let mut run = Run::new(&mut self.searcher, &mut self.limits, all, section);
        let end = match section.plain_content() {
            Some(content) => {
                run.first(text, (fresh.start + 1).saturating_sub(content.bytes.len()))?
            }
            None => run.first_behind_old(before, text)?,
        };
        if end <= fresh.end {
            return Some(end);
        }
        let after = Text::whole(&text.bytes[fresh.end..]);
        run.steps_left = STEPS_MAX;
        let old_end = run.first(after, 0);
        old_end.is_none_or(|old_end| end < fresh.end + old_end).then_some(end)
    }
}

/// Spares small segments the test of a whole window: one of the contents must touch new bytes.
fn may_be_new(section: &Section, bytes: &[u8], fresh: &Range<usize>) -> bool {
    let is_at_edge = fresh.end == bytes.len() || (fresh.start == 0 && !section.is_anchored);
    if !section.is_literal || section.needs_end || !is_at_edge || fresh.len() > bytes.len() / 4 {
        return true;
    }
    section.contents().any(|content| {
        let margin = content.bytes.len() - 1;
        let near = fresh.start.saturating_sub(margin)..bytes.len().min(fresh.end + margin);
        position(content, &bytes[near]).is_some()
    })
}

/// Returns the start of the first occurrence.
fn position(content: &Content, bytes: &[u8]) -> Option<usize> {
    let pattern = &*content.bytes;
    let rare_index = usize::from(content.rare_index);
    let starts = (bytes.len() + 1).checked_sub(pattern.len())?;
    let rare = pattern[rare_index];
    let searched = bytes.get(rare_index..rare_index + starts)?;
    let at = |start: usize| &bytes[start..start + pattern.len()];
    if content.is_caseless {
        memchr::memchr2_iter(rare.to_ascii_lowercase(), rare.to_ascii_uppercase(), searched)
            .find(|&start| at(start).eq_ignore_ascii_case(pattern))
    } else {
        memchr::memchr_iter(rare, searched).find(|&start| at(start) == pattern)
    }
}

/// Why steps do not match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Miss {
    /// They may match behind another occurrence of an earlier step.
    Here,
    Everywhere,
}

/// The end of the last byte that a search has matched.
type Outcome = Result<usize, Miss>;

/// One test of a section.
struct Run<'a> {
    searcher: &'a mut Searcher,
    limits: &'a mut Limits,
    expressions: &'a [Expression],
    section: &'a Section,
    text: Text<'a>,
    /// No search matches before this byte.
    floor: usize,
    steps_left: u32,
    variables: [u64; VARIABLES_MAX],
}

impl<'a> Run<'a> {
    fn new(
        searcher: &'a mut Searcher,
        limits: &'a mut Limits,
        expressions: &'a [Expression],
        section: &'a Section,
    ) -> Self {
        let text = Text::whole(&[]);
        let variables = [0; VARIABLES_MAX];
        Self {
            searcher,
            limits,
            expressions,
            section,
            text,
            floor: 0,
            steps_left: STEPS_MAX,
            variables,
        }
    }

    fn first(&mut self, text: Text<'a>, floor: usize) -> Option<usize> {
        (self.text, self.floor) = (text, floor);
        self.steps(&self.section.steps, self.origin()).ok()
    }

    /// Skips the matches that the older bytes have alone, because those were reported.
    fn first_behind_old(&mut self, before: Text<'a>, text: Text<'a>) -> Option<usize> {
        let end = self.first(text, 0)?;
        self.steps_left = STEPS_MAX;
        let mut floor = 0;
        while floor < before.bytes.len()
            && let Some(old_end) = self.first(before, floor)
        {
            if old_end <= floor {
                return None;
            }
            floor = old_end;
        }
        if floor == 0 { Some(end) } else { self.first(text, floor) }
    }

    /// Returns the position of the buffer's first byte.
    fn origin(&self) -> i64 {
        -(self.text.missing_bytes.min(FAR as u64) as i64)
    }

    fn length(&self) -> i64 {
        self.text.bytes.len() as i64
    }

    fn value(&self, operand: Operand) -> u64 {
        match operand {
            Operand::Fixed(number) => number.cast_unsigned(),
            Operand::Variable(index) => self.variables[usize::from(index)],
        }
    }

    fn distance(&self, operand: Operand) -> i64 {
        match operand {
            Operand::Fixed(number) => number.clamp(-FAR, FAR),
            Operand::Variable(_) => self.value(operand).min(FAR as u64) as i64,
        }
    }

    fn spend(&mut self) -> Result<(), Miss> {
        if self.steps_left == 0 {
            self.limits.reach(Limit::Steps);
            return Err(Miss::Everywhere);
        }
        self.steps_left -= 1;
        Ok(())
    }

    /// Tests the steps. The previous match has ended at `cursor`.
    fn steps(&mut self, steps: &[Step], cursor: i64) -> Outcome {
        let Some((step, rest)) = steps.split_first() else { return Ok(0) };
        self.spend()?;
        let from = if step.is_relative { cursor } else { self.origin() };
        let is_independent = !step.is_relative && !self.section.has_variables;
        let miss = if is_independent { Miss::Everywhere } else { Miss::Here };
        let next = match &step.check {
            _ if step.is_search() => {
                let outcome = self.search(step, rest, from);
                return outcome.map_err(|inner| if inner == Miss::Here { miss } else { inner });
            }
            Check::Content(content) => self.lacks(content, from).then_some(cursor),
            Check::Expression(index) => {
                self.expression(*index, from, 0).is_none().then_some(cursor)
            }
            Check::Number(reading, usage) => self.number(step, reading, *usage, [from, cursor]),
            Check::DataAt(position) => {
                // As in Suricata, a relative position counts from 1, and another one from 0.
                let end = from + self.distance(*position) + i64::from(!step.is_relative);
                let holds = if end <= self.length() {
                    !step.is_negated
                } else {
                    step.is_negated && self.text.has_end
                };
                holds.then_some(cursor)
            }
            Check::In(set) => {
                let Text { bytes, missing_bytes, has_end } = self.text;
                let is_member = missing_bytes == 0 && has_end && set.contains(bytes);
                (!bytes.is_empty() && is_member != step.is_negated).then_some(cursor)
            }
            Check::Size(interval) => {
                let is_final = self.text.has_end || interval.high == u32::MAX;
                let size = (self.length() - self.origin()) as u64;
                (is_final && interval.contains(size)).then_some(cursor)
            }
        };
        self.steps(rest, next.ok_or(miss)?)
    }

    /// Tries the occurrences of a content or an expression, until the other steps match behind one.
    fn search(&mut self, step: &Step, rest: &[Step], from: i64) -> Outcome {
        let mut floor = self.floor;
        loop {
            let end = match &step.check {
                Check::Content(content) => self.content(content, from, floor),
                Check::Expression(index) => self.expression(*index, from, floor),
                _ => None,
            };
            let end = end.ok_or(Miss::Here)?;
            match self.steps(rest, end as i64) {
                Err(Miss::Here) if step.retries => self.spend()?,
                outcome => return outcome.map(|last| last.max(end)),
            }
            let start = match &step.check {
                Check::Content(content) => Some(end - content.bytes.len()),
                Check::Expression(index) => self.expression_start(*index, from, floor..end),
                _ => None,
            };
            floor = start.ok_or(Miss::Here)? + 1;
        }
    }

    /// Returns where the content may lie. `within` and `depth` count from the skipped bytes' end.
    fn range(&self, content: &Content, from: i64) -> Range<i64> {
        let start = from + content.skip.map_or(0, |skip| self.distance(skip));
        start..content.reach.map_or(FAR, |reach| start + self.distance(reach))
    }

    /// Returns the end of the first occurrence.
    fn content(&self, content: &Content, from: i64, floor: usize) -> Option<usize> {
        let range = self.range(content, from);
        let mut start = range.start.max(floor as i64);
        if content.is_at_end {
            start = start.max(self.length() - content.bytes.len() as i64);
            self.text.has_end.then_some(())?;
        }
        let end = usize::try_from(range.end.min(self.length())).ok()?;
        let found = position(content, self.text.bytes.get(start as usize..end)?)?;
        Some(start as usize + found + content.bytes.len())
    }

    fn lacks(&self, content: &Content, from: i64) -> bool {
        let range = self.range(content, from);
        let is_unseen = content.reach.is_some()
            && ((self.origin() < 0 && range.start < 0)
                || (!self.text.has_end && range.end > self.length()));
        !is_unseen && self.content(content, from, 0).is_none()
    }

    /// Returns the bytes from `from` on, in which `^` matches at the start, and their position.
    fn input(&self, from: i64, floor: usize) -> Option<(Input<'a>, usize)> {
        let start = from.max(0) as usize;
        let bytes = self.text.bytes.get(start..)?;
        // The first byte of a later window is not the start of the buffer.
        let skipped = floor.saturating_sub(start).max(usize::from(from < 0));
        (skipped <= bytes.len()).then(|| (Input::new(bytes).range(skipped..), start))
    }

    fn expression(&mut self, index: u32, from: i64, floor: usize) -> Option<usize> {
        let (input, start) = self.input(from, floor)?;
        let (end, read_bytes) = self.searcher.end(self.expressions, index, &input);
        self.steps_left = self.steps_left.saturating_sub((read_bytes / STEP_BYTES) as u32);
        Some(start + end?)
    }

    fn expression_start(&mut self, index: u32, from: i64, span: Range<usize>) -> Option<usize> {
        let (mut input, start) = self.input(from, span.start)?;
        input.set_end(span.end - start);
        let steps = input.get_span().len() / SLOW_STEP_BYTES;
        self.steps_left = self.steps_left.saturating_sub(steps as u32);
        Some(start + self.searcher.start(&self.expressions[index as usize], input)?)
    }

    /// Reads and uses a number. Returns the next cursor if the step holds.
    fn number(
        &mut self,
        step: &Step,
        reading: &Reading,
        usage: Usage,
        [from, cursor]: [i64; 2],
    ) -> Option<i64> {
        let at = from + self.distance(reading.offset);
        let number = numbers::read(reading, self.text.bytes.get(usize::try_from(at).ok()?..)?)?;
        let behind = at + number.bytes as i64;
        match usage {
            Usage::Test { operator, value } => {
                let holds = numbers::compare(number.value, operator, self.value(value));
                (holds != step.is_negated).then_some(cursor)
            }
            Usage::Extract { variable } => {
                self.variables[usize::from(variable)] = number.value;
                Some(behind)
            }
            Usage::Jump { base, post_offset } => {
                let base = match base {
                    JumpBase::Number => behind,
                    JumpBase::Start => self.origin(),
                    JumpBase::End => self.length(),
                };
                let target = base + number.value.min(FAR as u64) as i64 + i64::from(post_offset);
                (target <= self.length()).then(|| target.max(self.origin()))
            }
        }
    }
}
