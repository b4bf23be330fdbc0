//! The keywords that read a number from the bytes: `byte_test`, `byte_jump` and `byte_extract`.

use super::Steps;
use crate::rules::problem::{Parsed, Problem, quoted};
use crate::rules::rule::{Check, Encoding, JumpBase, Operand, Operator, Reading, Step, Usage};
use crate::rules::values::{first_word, negation, number, parts};

/// Most bytes of a number in digits: 64 bits in octal, with a prefix.
const TEXT_BYTES_MAX: u8 = 23;

/// What the values of all three keywords say.
struct Options {
    reading: Reading,
    is_relative: bool,
    base: JumpBase,
    post_offset: i32,
}

impl Options {
    fn into_step(self, usage: Usage, is_negated: bool) -> Step {
        Step::new(Check::Number(Box::new(self.reading), usage), is_negated, self.is_relative)
    }
}

impl<'a> Steps<'a> {
    pub(super) fn byte_test(&mut self, text: &str) -> Parsed<()> {
        let parts: Vec<_> = parts(text).collect();
        let [bytes, operator, value, offset, rest @ ..] = &parts[..] else {
            return Err(Problem::expected("bytes, operator, value and offset", text));
        };
        let (is_negated, operator) = negation(operator);
        let operator = match operator {
            "<" => Operator::Less,
            "<=" => Operator::LessOrEqual,
            "=" => Operator::Equal,
            "" if is_negated => Operator::Equal,
            ">=" => Operator::GreaterOrEqual,
            ">" => Operator::Greater,
            "&" => Operator::And,
            "^" => Operator::Xor,
            other => return Err(Problem::expected("an operator", other)),
        };
        // A value has 64 bits without a sign, and a leading 0 makes it octal, as in C.
        let octal = value.strip_prefix('0').and_then(|rest| u64::from_str_radix(rest, 8).ok());
        let value = match octal.map_or_else(|| number::<u64>(value), Ok) {
            Ok(value) => Operand::Fixed(value.cast_signed()),
            Err(_) => self.operand(value)?,
        };
        let step = self.options(bytes, offset, rest)?;
        self.push_following(step.into_step(Usage::Test { operator, value }, is_negated));
        Ok(())
    }

    pub(super) fn byte_jump(&mut self, text: &str) -> Parsed<()> {
        let parts: Vec<_> = parts(text).collect();
        let [bytes, offset, rest @ ..] = &parts[..] else {
            return Err(Problem::expected("bytes and offset", text));
        };
        let options = self.options(bytes, offset, rest)?;
        let usage = Usage::Jump { base: options.base, post_offset: options.post_offset };
        self.push_following(options.into_step(usage, false));
        Ok(())
    }

    pub(super) fn byte_extract(&mut self, text: &'a str) -> Parsed<()> {
        let parts: Vec<_> = parts(text).collect();
        let [bytes, offset, name, rest @ ..] = &parts[..] else {
            return Err(Problem::expected("bytes, offset and name", text));
        };
        let options = self.options(bytes, offset, rest)?;
        let usage = Usage::Extract { variable: self.define(name)? };
        self.push_following(options.into_step(usage, false));
        Ok(())
    }

    fn options(&self, bytes: &str, offset: &str, rest: &[&str]) -> Parsed<Options> {
        if self.variables.contains(&bytes) {
            return Err(Problem::unsupported("a variable as the number of bytes"));
        }
        let mut reading = Reading {
            bytes: number(bytes)?,
            offset: self.operand(offset)?,
            encoding: Encoding::BigEndian,
            mask: u64::MAX,
            multiplier: 1,
            alignment: 1,
        };
        let mut is_relative = false;
        let mut base = JumpBase::Number;
        let mut post_offset = 0;
        let mut is_text = false;
        let mut radix = 0;
        for part in rest {
            match first_word(part) {
                ("relative", "") => is_relative = true,
                ("big", "") => reading.encoding = Encoding::BigEndian,
                ("little", "") => reading.encoding = Encoding::LittleEndian,
                ("string", "") => is_text = true,
                ("hex", "") => radix = 16,
                ("dec", "") => radix = 10,
                ("oct", "") => radix = 8,
                ("align", "" | "4") => reading.alignment = 4,
                ("align", "2") => reading.alignment = 2,
                ("from_beginning", "") => base = JumpBase::Start,
                ("from_end", "") => base = JumpBase::End,
                ("multiplier", digits) => reading.multiplier = number(digits)?,
                ("post_offset", digits) => post_offset = number(digits)?,
                ("bitmask", digits) => reading.mask = number(digits)?,
                ("dce", "") => return Err(Problem::unsupported(quoted(part))),
                _ => return Err(Problem::expected("an option such as `relative`", part)),
            }
        }
        if is_text {
            reading.encoding = Encoding::Text(radix);
        }
        if reading.bytes > if is_text { TEXT_BYTES_MAX } else { 8 } {
            return Err(Problem::syntax(format!("no number has {} bytes", reading.bytes)));
        }
        Ok(Options { reading, is_relative, base, post_offset })
    }
}
