//! Splits the text of a rule into words and lists, and numbers them for errors.

use super::{RULE_TEXT_MAX, RuleError};
use core::iter::Peekable;
use core::str::SplitWhitespace;

/// The words of a line, and the number of the current one.
pub(super) struct Words<'a> {
    words: Peekable<SplitWhitespace<'a>>,
    at: usize,
}

/// Returns a line without its comment.
pub(super) fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default()
}

impl<'a> Words<'a> {
    pub(super) fn of(line: &'a str) -> Result<Self, RuleError> {
        if line.len() > RULE_TEXT_MAX {
            return Err(RuleError::TooLong(line.len()));
        }
        Ok(Self { words: without_comment(line).split_whitespace().peekable(), at: 0 })
    }

    pub(super) fn next(&mut self, expected: &'static str) -> Result<&'a str, RuleError> {
        let word = self.words.next().ok_or(RuleError::Ends { after: self.at, expected })?;
        self.at += 1;
        Ok(word)
    }

    /// Takes the next word if it is this keyword, in any letter case.
    pub(super) fn take(&mut self, keyword: &str) -> bool {
        let is_there = self.words.next_if(|word| word.eq_ignore_ascii_case(keyword)).is_some();
        self.at += usize::from(is_there);
        is_there
    }

    /// Takes one of these keywords, and returns its value.
    pub(super) fn choose<T: Copy>(
        &mut self,
        choices: &[(&str, T)],
        expected: &'static str,
        lead: &str,
    ) -> Result<T, RuleError> {
        let word = self.next(expected)?;
        let found = choices.iter().find(|(keyword, _)| keyword.eq_ignore_ascii_case(word));
        found.map(|(_, value)| *value).ok_or_else(|| self.wrong(word, format!("{lead} {expected}")))
    }

    /// Takes `not`, or a `!` with or without a space behind it.
    pub(super) fn take_negation(&mut self) -> bool {
        if self.take("not") || self.take("!") || self.take("!=") {
            return true;
        }
        let Some(word) = self.words.peek_mut() else { return false };
        let Some(rest) = word.strip_prefix('!') else { return false };
        *word = rest;
        true
    }

    /// Takes a list such as `a,b`, `a, b` or `{ a b }`, and parses each of its elements.
    pub(super) fn list<T>(
        &mut self,
        expected: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Vec<T>, RuleError> {
        let mut word = self.next(expected)?;
        let has_braces = word.starts_with('{');
        word = word.strip_prefix('{').unwrap_or(word);
        let mut list = Vec::new();
        loop {
            let closed = word.strip_suffix('}').filter(|_| has_braces);
            for element in closed.unwrap_or(word).split(',').filter(|it| !it.is_empty()) {
                if element.starts_with('!') || element.eq_ignore_ascii_case("not") {
                    return Err(self.wrong(element, "a negation stands once, before the list"));
                }
                list.push(parse(element).map_err(|why| self.wrong(element, why))?);
            }
            let has_comma =
                word.ends_with(',') || self.words.peek().is_some_and(|it| it.starts_with(','));
            if closed.is_some() || !(has_braces || has_comma) {
                break;
            }
            word = self.next(if has_braces { "'}'" } else { expected })?;
        }
        if list.is_empty() {
            return Err(self.wrong(word, format!("the list is empty; expected {expected}")));
        }
        Ok(list)
    }

    /// Checks that no word is left.
    pub(super) fn finish(mut self, why: &str) -> Result<(), RuleError> {
        self.next("").map_or(Ok(()), |word| Err(self.wrong(word, why)))
    }

    pub(super) fn wrong(&self, word: &str, why: impl Into<String>) -> RuleError {
        RuleError::Word { at: self.at, word: word.to_owned(), why: why.into() }
    }
}
