//! The keywords that test bytes, and those that choose their buffer.

mod members;
mod names;
mod numbers;
mod section;

use super::expression::Expressions;
use super::problem::{Parsed, Problem, quoted};
use super::rule::{Check, Content, Operand, Section, Step, Transform, VARIABLES_MAX, rarity};
use super::values::{content_bytes, interval, negation, number, parts, unquoted};
use crate::alert::Target;
use crate::buffer::Buffer;

/// The bytes that a step tests. Steps with equal subjects form one section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Subject {
    buffer: Option<Buffer>,
    transforms: Vec<Transform>,
    /// Tells apart the uses of a buffer that a message may have several times.
    usage: usize,
    /// `ip.src` or `ip.dst`, which only datasets test.
    address: Option<Target>,
}

impl Subject {
    fn of(buffer: Buffer) -> Self {
        Self { buffer: Some(buffer), ..Self::default() }
    }
}

struct Entry {
    subject: Subject,
    step: Step,
}

/// The steps of one rule, in the order of its text.
#[derive(Default)]
pub(super) struct Steps<'a> {
    entries: Vec<Entry>,
    /// What the last sticky buffer has chosen.
    sticky: Subject,
    /// Whether no step has followed the last sticky buffer.
    is_sticky_unused: bool,
    /// The names of extracted values.
    variables: Vec<&'a str>,
}

impl<'a> Steps<'a> {
    /// Applies the keyword. Returns false if it is of another kind.
    pub(super) fn apply(
        &mut self,
        keyword: &str,
        value: &'a str,
        expressions: &mut Expressions,
    ) -> Parsed<bool> {
        match keyword {
            "content" => self.content(value)?,
            "uricontent" => {
                self.content(value)?;
                self.last_content()?.subject = Subject::of(Buffer::HttpUri);
            }
            "offset" | "depth" | "distance" | "within" => self.place(keyword, value)?,
            "fast_pattern" => self.fast_pattern(value)?,
            "pcre" => self.expression(value, expressions)?,
            "byte_test" => self.byte_test(value)?,
            "byte_jump" => self.byte_jump(value)?,
            "byte_extract" => self.byte_extract(value)?,
            "isdataat" => self.data_at(value)?,
            "bsize" if self.sticky.buffer.is_none() => {
                return Err(Problem::syntax("bsize needs a sticky buffer before it"));
            }
            "bsize" => self.push(Step::new(Check::Size(interval(value)?), false, false)),
            "ssl_state" => self.tls_states(value)?,
            "tls.version" | "ssl_version" => self.tls_versions(value)?,
            "urilen" => self.uri_length(value)?,
            _ if !self.apply_flag(keyword)? => return Ok(false),
            _ if !value.is_empty() => return Err(Problem::expected("`;`", value)),
            _ => {}
        }
        Ok(true)
    }

    /// Applies a keyword that has no value.
    fn apply_flag(&mut self, keyword: &str) -> Parsed<bool> {
        match keyword {
            "nocase" => self.modify(|content| content.is_caseless = true)?,
            "endswith" => self.modify(|content| content.is_at_end = true)?,
            "rawbytes" => {}
            "startswith" => {
                let mut length = 0;
                self.modify(|content| length = content.bytes.len())?;
                self.place("depth", &length.to_string())?;
            }
            "ip.src" => self.choose_address(Target::Source)?,
            "ip.dst" => self.choose_address(Target::Destination)?,
            "pkt_data" => self.choose(None)?,
            _ => return self.apply_buffer(keyword),
        }
        Ok(true)
    }

    fn apply_buffer(&mut self, keyword: &str) -> Parsed<bool> {
        if let Some(buffer) = names::sticky(keyword) {
            self.choose(Some(buffer))?;
        } else if let Some(buffer) = names::modifier(keyword) {
            self.last_content()?.subject = Subject::of(buffer);
        } else if let Some(transform) = names::transform(keyword) {
            if !self.is_sticky_unused {
                return Err(Problem::syntax("a transform must directly follow its sticky buffer"));
            }
            self.sticky.transforms.push(transform);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns the sections, with bodies last because they are long.
    pub(super) fn finish(mut self) -> Parsed<Vec<Section>> {
        self.choose(None)?;
        let mut sections = Vec::new();
        while let Some(subject) = self.entries.first().map(|entry| entry.subject.clone()) {
            if subject.address.is_some() {
                return Err(Problem::unsupported("a test of ip.src or ip.dst without a dataset"));
            }
            let entries = self.entries.extract_if(.., |entry| entry.subject == subject);
            let steps = entries.map(|entry| entry.step).collect();
            sections.push(section::build(subject, steps)?);
        }
        sections.sort_by_key(Section::is_body);
        Ok(sections)
    }

    fn choose(&mut self, buffer: Option<Buffer>) -> Parsed<()> {
        if self.is_sticky_unused && (self.sticky.buffer != buffer || buffer.is_none()) {
            return Err(Problem::syntax("nothing tests the previous sticky buffer"));
        }
        let is_repeated = matches!(
            buffer,
            Some(Buffer::DnsQuery | Buffer::HttpRequestHeader | Buffer::HttpResponseHeader)
        );
        let usage = if is_repeated { self.entries.len() } else { 0 };
        self.sticky = Subject { buffer, usage, ..Subject::default() };
        self.is_sticky_unused = buffer.is_some();
        Ok(())
    }

    fn push(&mut self, step: Step) {
        self.is_sticky_unused = false;
        self.entries.push(Entry { subject: self.sticky.clone(), step });
    }

    /// Adds a step. Without a sticky buffer, a relative one stays in the buffer of the last step.
    fn push_following(&mut self, step: Step) {
        match self.entries.last() {
            Some(last) if step.is_relative && self.sticky.buffer.is_none() => {
                self.entries.push(Entry { subject: last.subject.clone(), step });
            }
            _ => self.push(step),
        }
    }

    fn last_content(&mut self) -> Parsed<&mut Entry> {
        let mut entries = self.entries.iter_mut();
        let last = entries.rfind(|entry| matches!(entry.step.check, Check::Content(_)));
        last.ok_or_else(|| Problem::syntax("this keyword needs a content before it"))
    }

    fn modify(&mut self, change: impl FnOnce(&mut Content)) -> Parsed<()> {
        if let Check::Content(content) = &mut self.last_content()?.step.check {
            change(content);
        }
        Ok(())
    }

    fn content(&mut self, value: &str) -> Parsed<()> {
        let (is_negated, text) = negation(value);
        let bytes = content_bytes(text)?;
        let rare_index = (0..bytes.len()).max_by_key(|&index| rarity(bytes[index])).unwrap_or(0);
        let content = Content {
            bytes,
            skip: None,
            reach: None,
            rare_index: rare_index as u16,
            is_caseless: false,
            is_at_end: false,
            is_fast_pattern: false,
        };
        self.push(Step::new(Check::Content(content), is_negated, false));
        Ok(())
    }

    /// Applies `offset`, `depth`, `distance` or `within`.
    fn place(&mut self, keyword: &str, value: &str) -> Parsed<()> {
        let operand = self.operand(value.trim_matches('"'))?;
        let step = &mut self.last_content()?.step;
        let Check::Content(content) = &mut step.check else { return Ok(()) };
        let is_relative = matches!(keyword, "distance" | "within");
        if content.skip.or(content.reach).is_some() && step.is_relative != is_relative {
            return Err(Problem::syntax("a content has offset and depth, or distance and within"));
        }
        step.is_relative = is_relative;
        let (slot, least) = match keyword {
            "offset" => (&mut content.skip, 0),
            "distance" => (&mut content.skip, i64::MIN),
            _ => (&mut content.reach, content.bytes.len() as i64),
        };
        if matches!(operand, Operand::Fixed(number) if number < least) {
            return Err(Problem::syntax(format!("{keyword} must be at least {least} here")));
        }
        match slot.replace(operand) {
            Some(_) => Err(Problem::syntax(format!("the content has its {keyword} already"))),
            None => Ok(()),
        }
    }

    /// Takes all forms as a hint, because the choice of a pattern never changes a result.
    fn fast_pattern(&mut self, value: &str) -> Parsed<()> {
        let is_part = parts(value).count() == 2 && parts(value).all(|n| number::<u16>(n).is_ok());
        if !is_part && !matches!(value, "" | "only") {
            return Err(Problem::expected("`only`, or an offset and a length", value));
        }
        self.modify(|content| content.is_fast_pattern = true)
    }

    fn expression(&mut self, value: &str, expressions: &mut Expressions) -> Parsed<()> {
        let (is_negated, text) = negation(value);
        let text = unquoted(text)?;
        let pair = text.strip_prefix('/').and_then(|rest| rest.rsplit_once('/'));
        let (pattern, flags) = pair.ok_or_else(|| Problem::expected("/expression/flags", text))?;
        if flags.contains(',') {
            return Err(Problem::unsupported("a capture into a variable"));
        }
        let is_own = |&flag: &char| flag != 'R' && names::flagged(flag).is_none();
        let index = expressions.add(pattern, &flags.chars().filter(is_own).collect::<String>())?;
        let step = Step::new(Check::Expression(index), is_negated, flags.contains('R'));
        match flags.chars().find_map(names::flagged) {
            Some(buffer) if self.sticky.buffer != Some(buffer) => {
                self.entries.push(Entry { subject: Subject::of(buffer), step });
            }
            _ => self.push(step),
        }
        Ok(())
    }

    fn data_at(&mut self, value: &str) -> Parsed<()> {
        let (is_negated, value) = negation(value);
        let mut parts = parts(value);
        let position = self.operand(parts.next().unwrap_or_default())?;
        let mut is_relative = false;
        for part in parts {
            match part {
                "relative" => is_relative = true,
                "rawbytes" => {}
                _ => return Err(Problem::expected("`relative`", part)),
            }
        }
        self.push_following(Step::new(Check::DataAt(position), is_negated, is_relative));
        Ok(())
    }

    fn uri_length(&mut self, value: &str) -> Parsed<()> {
        let (length, form) = value.split_once(',').unwrap_or((value, "norm"));
        let buffer = match form.trim() {
            "norm" => Buffer::HttpUri,
            "raw" => Buffer::HttpUriRaw,
            other => return Err(Problem::expected("`norm` or `raw`", other)),
        };
        let step = Step::new(Check::Size(interval(length)?), false, false);
        // At the front, it cannot come between a content and a relative step.
        self.entries.insert(0, Entry { subject: Subject::of(buffer), step });
        self.is_sticky_unused &= self.sticky.buffer != Some(buffer);
        Ok(())
    }

    fn operand(&self, text: &str) -> Parsed<Operand> {
        if !text.starts_with(|char: char| char.is_alphabetic() || char == '_') {
            return number(text).map(Operand::Fixed);
        }
        let index = self.variables.iter().rposition(|&name| name == text);
        let unknown = || Problem::syntax(format!("no byte_extract defines {}", quoted(text)));
        index.map(|index| Operand::Variable(index as u8)).ok_or_else(unknown)
    }

    fn define(&mut self, name: &'a str) -> Parsed<u8> {
        if self.variables.len() == VARIABLES_MAX {
            return Err(Problem::unsupported(format!("a rule of over {VARIABLES_MAX} variables")));
        }
        self.variables.push(name);
        Ok(self.variables.len() as u8 - 1)
    }
}
