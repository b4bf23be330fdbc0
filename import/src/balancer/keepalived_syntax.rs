//! Splits a file of keepalived into nested directives, with its includes and variables replaced.

use crate::source::{DEPTH_MAX, Includes, Line, name_length};
use crate::{ImportError, Place, Source};
use std::collections::HashMap;

/// Bytes of a line with its variables.
const LINE_BYTES_MAX: usize = 4096;

pub(super) struct Directive {
    pub(super) line: Line,
    pub(super) body: Vec<Directive>,
}

struct Reader<'a> {
    includes: Includes<'a>,
    variables: HashMap<String, String>,
    comments: Vec<String>,
    /// The directives of the innermost open block, and of those around it.
    current: Vec<Directive>,
    outer: Vec<Vec<Directive>>,
}

pub(super) fn parse(
    source: &Source,
    includes: Includes<'_>,
) -> Result<Vec<Directive>, ImportError> {
    let (variables, comments, current, outer) = Default::default();
    let mut reader = Reader { includes, variables, comments, current, outer };
    reader.file(source, 0)?;
    match reader.outer.last().and_then(|it| it.last()) {
        Some(open) => Err(open.line.place.error("its brace is not closed")),
        None => Ok(reader.current),
    }
}

impl Reader<'_> {
    fn file(&mut self, source: &Source, depth: usize) -> Result<(), ImportError> {
        for (number, text) in (1..).zip(source.text.lines()) {
            let place = Place::new(&source.name, number, text);
            let text = text.trim();
            if let Some((name, value)) = text.strip_prefix('$').and_then(|it| it.split_once('=')) {
                self.variables.insert(name.to_owned(), self.expanded(value, &place)?);
            } else if text.starts_with(['@', '~']) {
                return Err(
                    place.error("only keepalived can decide on this line: write out what applies")
                );
            } else if text.starts_with("include")
                && let Some((_, pattern)) = text.split_once(char::is_whitespace)
            {
                let all =
                    self.includes.read(&place, &self.expanded(pattern.trim(), &place)?, depth)?;
                all.iter().try_for_each(|it| self.file(it, depth + 1))?;
            } else if text.is_empty() {
                self.comments.clear();
            } else {
                self.line(&self.expanded(text, &place)?, &place)?;
            }
        }
        Ok(())
    }

    /// Like keepalived, this leaves an unknown name as it stands.
    fn expanded(&self, text: &str, place: &Place) -> Result<String, ImportError> {
        let mut parts = text.split('$');
        let mut all = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let braced = part.strip_prefix('{').and_then(|it| it.split_once('}'));
            let (name, rest) = braced.unwrap_or_else(|| part.split_at(name_length(part)));
            all += &self
                .variables
                .get(name)
                .map_or_else(|| format!("${part}"), |it| format!("{it}{rest}"));
            if all.len() > LINE_BYTES_MAX {
                return Err(place.error("its variables stand for too much text"));
            }
        }
        Ok(all)
    }

    fn line(&mut self, mut rest: &str, place: &Place) -> Result<(), ImportError> {
        let mut words = Vec::new();
        while let Some(first) = rest.chars().next() {
            let (word, after) = match first {
                '#' | '!' => break,
                '"' => rest[1..].split_once('"').unwrap_or((&rest[1..], "")),
                '{' | '}' => rest.split_at(1),
                _ => rest.split_at(
                    rest.find(|it: char| it.is_whitespace() || "{}#".contains(it))
                        .unwrap_or(rest.len()),
                ),
            };
            rest = after.trim_start();
            match first {
                '{' | '}' => {
                    self.end_directive(&mut words, place);
                    self.brace(first)
                        .ok_or_else(|| place.error("this brace belongs to nothing"))?;
                }
                _ => words.push(word.to_owned()),
            }
        }
        self.comments.extend(rest.get(1..).map(str::to_owned));
        self.end_directive(&mut words, place);
        Ok(())
    }

    fn end_directive(&mut self, words: &mut Vec<String>, place: &Place) {
        if !words.is_empty() {
            let line = Line {
                place: place.clone(),
                words: std::mem::take(words),
                comments: std::mem::take(&mut self.comments),
            };
            self.current.push(Directive { line, body: Vec::new() });
        }
    }

    fn brace(&mut self, brace: char) -> Option<()> {
        if brace == '{' {
            self.current.last().filter(|_| self.outer.len() < DEPTH_MAX)?;
            self.outer.push(std::mem::take(&mut self.current));
        } else {
            let body = std::mem::replace(&mut self.current, self.outer.pop()?);
            self.current.last_mut()?.body.extend(body);
        }
        Some(())
    }
}
