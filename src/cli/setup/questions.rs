//! Asks for what the flags leave out.

use super::Fallible;
use core::fmt::Display;
use std::io::IsTerminal;

pub(super) struct Question<'a> {
    /// The flag that answers it.
    pub(super) flag: &'a str,
    pub(super) text: &'a str,
    pub(super) default: Option<String>,
}

impl<'a> Question<'a> {
    pub(super) const fn new(flag: &'a str, text: &'a str) -> Self {
        Self { flag, text, default: None }
    }

    pub(super) fn or(self, default: Option<impl ToString>) -> Self {
        Self { default: default.map(|it| it.to_string()), ..self }
    }

    /// Asks until the answer is valid. Without a terminal, the default is the answer.
    pub(super) fn ask<T, E: Display>(&self, read: impl Fn(&str) -> Result<T, E>) -> Fallible<T> {
        let Self { flag, text, default } = self;
        let missing = || format!("give --{flag}: {text}");
        if !std::io::stdin().is_terminal() {
            let default = default.as_ref().ok_or_else(missing)?;
            eprintln!("{text}: {default}");
            return Ok(read(default).map_err(|_| missing())?);
        }
        loop {
            eprint!(
                "{text}{}: ",
                default.as_ref().map(|it| format!(" [{it}]")).unwrap_or_default()
            );
            let line = std::io::stdin().lines().next().ok_or_else(missing)??;
            match read(default.as_deref().filter(|_| line.trim().is_empty()).unwrap_or(line.trim()))
            {
                Ok(answer) => return Ok(answer),
                Err(why) => eprintln!("  {why}"),
            }
        }
    }
}
