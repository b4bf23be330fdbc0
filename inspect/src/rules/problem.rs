//! Why a rule is skipped, or why all rules are refused.

use core::fmt;

/// Most characters of a rule that a message repeats.
const QUOTED_CHARS_MAX: usize = 48;

/// Why no rule of the files was loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages say it")]
pub enum RulesError {
    #[error("the rule files have more than {bytes_max} bytes; remove some rules")]
    TooLarge { bytes_max: usize },
    #[error("the files have more than {rules_max} rules; remove some")]
    TooManyRules { rules_max: usize },
    #[error("{file}:{line}:{bytes_max}: the line has more than {bytes_max} bytes; shorten it")]
    LineTooLong { file: String, line: usize, bytes_max: usize },
    #[error("{file}:{line}: {reason}")]
    TooComplex { file: String, line: usize, reason: String },
    #[error("{reason}")]
    WrongVariable { reason: String },
}

/// A rule that was not loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// The name of the file.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The character in the line, from 1.
    pub column: usize,
    /// The number of the rule, if it has one.
    pub sid: Option<u32>,
    /// What is wrong or not supported.
    pub reason: String,
    /// Whether the rule is wrong. Otherwise it is a duplicate, or needs what the engine lacks.
    pub is_syntax_error: bool,
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: ", self.file, self.line, self.column)?;
        if let Some(sid) = self.sid {
            write!(f, "sid {sid}: ")?;
        }
        f.write_str(&self.reason)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Syntax,
    Unsupported,
    /// The rules together have reached a limit.
    Exhausted,
}

/// What keeps a rule from loading.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    pub(super) cause: Cause,
    pub(super) reason: String,
}

pub(super) type Parsed<T> = Result<T, Problem>;

impl Problem {
    pub(super) fn syntax(reason: impl Into<String>) -> Self {
        Self { cause: Cause::Syntax, reason: reason.into() }
    }

    pub(super) fn expected(what: &str, found: &str) -> Self {
        Self::syntax(format!("expected {what}, found {}", quoted(found)))
    }

    pub(super) fn unsupported(what: impl fmt::Display) -> Self {
        Self { cause: Cause::Unsupported, reason: format!("{what} is not supported") }
    }

    pub(super) fn exhausted(reason: impl Into<String>) -> Self {
        Self { cause: Cause::Exhausted, reason: reason.into() }
    }

    /// Places the problem at `part`, which is a slice of `rule`.
    pub(super) fn at(self, part: &str, rule: &str) -> Placed {
        Placed { offset: part.as_ptr().addr().saturating_sub(rule.as_ptr().addr()), problem: self }
    }
}

/// A problem at a byte of the rule's text.
#[derive(Debug)]
pub(super) struct Placed {
    pub(super) offset: usize,
    pub(super) problem: Problem,
}

/// Returns the start of a user's text for a message, without control characters.
pub(super) fn quoted(text: &str) -> String {
    if text.is_empty() {
        return "nothing".to_owned();
    }
    let visible = |char: char| if char.is_control() { '?' } else { char };
    let start: String = text.chars().take(QUOTED_CHARS_MAX).map(visible).collect();
    let rest = if text.chars().nth(QUOTED_CHARS_MAX).is_some() { "..." } else { "" };
    format!("`{start}{rest}`")
}
