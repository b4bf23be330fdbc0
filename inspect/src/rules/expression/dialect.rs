//! Rewrites an expression from the dialect of PCRE to that of `regex-syntax`.
//!
//! Both read most expressions alike. Where they differ, the result spells out the meaning of PCRE.

use crate::rules::problem::{Parsed, Problem};
use core::fmt::Write as _;

/// The end, also before a last line feed.
const END: &str = r"(?:$|\n\z)";

/// What an escape or a character stands for.
enum Atom {
    Byte(u8),
    /// Text that is valid in brackets and outside of them.
    Class(&'static str),
}

pub(super) fn translate(pattern: &str, is_end_strict: bool) -> Parsed<String> {
    let mut writer = Writer { rest: pattern.as_bytes(), text: String::new() };
    while let Some(byte) = writer.take() {
        match byte {
            b'\\' => writer.escape()?,
            b'[' => writer.class()?,
            b'(' => writer.group()?,
            b'{' => writer.brace()?,
            b'*' | b'+' | b'?' => writer.quantifier(&[byte])?,
            b'$' if !is_end_strict => writer.text.push_str(END),
            b']' | b'}' | 0x80.. => writer.put(&Atom::Byte(byte)),
            _ => writer.text.push(byte.into()),
        }
    }
    Ok(writer.text)
}

fn backtracking(what: &str) -> Problem {
    Problem::unsupported(format!("{what}, which needs backtracking,"))
}

struct Writer<'a> {
    rest: &'a [u8],
    text: String,
}

impl<'a> Writer<'a> {
    fn take(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn skip(&mut self, prefix: &[u8]) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, most: usize, is_taken: impl Fn(u8) -> bool) -> &'a [u8] {
        let count = self.rest.iter().take(most).take_while(|&&byte| is_taken(byte)).count();
        self.rest.split_off(..count).unwrap_or_default()
    }

    fn put(&mut self, atom: &Atom) {
        match atom {
            Atom::Byte(byte) => _ = write!(self.text, r"\x{byte:02X}"),
            Atom::Class(text) => self.text.push_str(text),
        }
    }

    fn copy(&mut self, ascii: &[u8]) {
        self.text.extend(ascii.iter().copied().map(char::from));
    }

    fn quantifier(&mut self, text: &[u8]) -> Parsed<()> {
        self.copy(text);
        if self.skip(b"+") { Err(backtracking("a possessive quantifier")) } else { Ok(()) }
    }

    /// A brace is an ordinary character unless it starts a count.
    fn brace(&mut self) -> Parsed<()> {
        let start = self.rest;
        let count = self.take_while(16, |byte| byte.is_ascii_digit() || byte == b',');
        if count.first().is_some_and(u8::is_ascii_digit) && self.skip(b"}") {
            self.text.push('{');
            return self.quantifier(&start[..=count.len()]);
        }
        self.rest = start;
        self.put(&Atom::Byte(b'{'));
        Ok(())
    }

    fn group(&mut self) -> Parsed<()> {
        match self.rest {
            [b'?', b'=' | b'!', ..] | [b'?', b'<', b'=' | b'!', ..] => {
                return Err(backtracking("a look-around"));
            }
            [b'?', b'P', b'=' | b'>', ..] | [b'?', b'R' | b'&' | b'(' | b'0'..=b'9', ..] => {
                return Err(backtracking("a reference to a group"));
            }
            [b'?', b'>', ..] => return Err(backtracking("an atomic group")),
            _ => {}
        }
        if self.skip(b"?#") {
            self.take_while(usize::MAX, |byte| byte != b')');
            self.take();
        } else {
            self.text.push('(');
        }
        Ok(())
    }

    fn escape(&mut self) -> Parsed<()> {
        let text = match self.rest.first() {
            Some(b'A') => r"\A",
            Some(b'z') => r"\z",
            Some(b'Z') => r"(?:\n?\z)",
            Some(b'b') => r"\b",
            Some(b'B') => r"\B",
            Some(b'N') => r"[^\n]",
            Some(b'R') => r"(?:\r\n|[\n-\r\x85])",
            Some(b'1'..=b'9' | b'g' | b'k') => return Err(backtracking("a reference to a group")),
            _ => return self.escaped().map(|atom| self.put(&atom)),
        };
        self.take();
        self.text.push_str(text);
        Ok(())
    }

    /// Reads what follows a backslash, as it is read in brackets.
    fn escaped(&mut self) -> Parsed<Atom> {
        if matches!(self.rest, [b'0'..=b'7', ..]) {
            return self.digits(8, 3);
        }
        let byte = self.take().ok_or_else(|| Problem::syntax("a backslash ends the expression"))?;
        Ok(match byte {
            b'x' if self.skip(b"{") => {
                let atom = self.digits(16, 6)?;
                return self.skip(b"}").then_some(atom).ok_or(Problem::syntax("expected `}`"));
            }
            b'x' => return self.digits(16, 2),
            b'a' => Atom::Byte(7),
            b'b' => Atom::Byte(8),
            b'e' => Atom::Byte(0x1B),
            b'f' => Atom::Byte(0x0C),
            b'n' => Atom::Byte(b'\n'),
            b'r' => Atom::Byte(b'\r'),
            b't' => Atom::Byte(b'\t'),
            b'd' => Atom::Class(r"\d"),
            b'D' => Atom::Class(r"\D"),
            b's' => Atom::Class(r"\s"),
            b'S' => Atom::Class(r"\S"),
            b'w' => Atom::Class(r"\w"),
            b'W' => Atom::Class(r"\W"),
            b'h' => Atom::Class(r"[\t\x20\xA0]"),
            b'H' => Atom::Class(r"[^\t\x20\xA0]"),
            b'v' => Atom::Class(r"[\n-\r\x85]"),
            b'V' => Atom::Class(r"[^\n-\r\x85]"),
            _ if byte.is_ascii_alphanumeric() => {
                return Err(Problem::unsupported(format!(r"the escape \{}", char::from(byte))));
            }
            _ => Atom::Byte(byte),
        })
    }

    fn digits(&mut self, radix: u32, most: usize) -> Parsed<Atom> {
        let digits = self.take_while(most, |byte| char::from(byte).is_digit(radix));
        let digits = digits.iter().filter_map(|&byte| char::from(byte).to_digit(radix));
        let byte = u8::try_from(digits.fold(0, |sum, digit| sum * radix + digit));
        byte.map(Atom::Byte).map_err(|_| Problem::unsupported("a character above 255"))
    }

    /// Writes all characters in brackets as numbers, because `[`, `&&` and `--` are special there.
    fn class(&mut self) -> Parsed<()> {
        let open = if self.skip(b"^") { "[^" } else { "[" };
        self.text.push_str(open);
        loop {
            if !self.named_class() {
                let first = self.member()?;
                self.put(&first);
                let is_range = matches!(self.rest, [b'-', next, ..] if *next != b']');
                if is_range && matches!(first, Atom::Byte(_)) {
                    self.take();
                    let last = self.member()?;
                    self.text.push_str(if matches!(last, Atom::Byte(_)) { "-" } else { r"\-" });
                    self.put(&last);
                }
            }
            if self.skip(b"]") {
                self.text.push(']');
                return Ok(());
            }
        }
    }

    /// Copies a class such as `[:alpha:]`, if one follows.
    fn named_class(&mut self) -> bool {
        let start = self.rest;
        let is_name = |byte: u8| byte.is_ascii_lowercase() || byte == b'^';
        let is_named =
            self.skip(b"[:") && !self.take_while(8, is_name).is_empty() && self.skip(b":]");
        if is_named {
            self.copy(&start[..start.len() - self.rest.len()]);
        } else {
            self.rest = start;
        }
        is_named
    }

    fn member(&mut self) -> Parsed<Atom> {
        match self.take() {
            None => Err(Problem::syntax("the expression lacks a `]`")),
            Some(b'\\') => self.escaped(),
            Some(byte) => Ok(Atom::Byte(byte)),
        }
    }
}
