//! Splits the text of nftables into statements of words and blocks.

use crate::source::{DEPTH_MAX, Source};
use crate::{ImportError, Place};
use core::fmt;
use std::rc::Rc;

#[derive(Clone, Debug)]
pub(super) enum Node {
    Word(String),
    /// Never a keyword.
    Quoted(String),
    Block(Rc<[Statement]>),
    /// A condition of another format that has no words here.
    Foreign(String),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Statement {
    pub(super) place: Place,
    pub(super) comments: Vec<String>,
    pub(super) nodes: Vec<Node>,
}

impl Node {
    /// Returns the keyword, or an empty text.
    pub(super) fn word(&self) -> &str {
        if let Self::Word(word) = self { word } else { "" }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Self::Word(text) | Self::Quoted(text) = self { Some(text) } else { None }
    }

    /// Returns a block with these elements.
    pub(super) fn set(elements: impl IntoIterator<Item = Vec<Self>>) -> Self {
        let nodes = elements.into_iter().flat_map(|it| it.into_iter().chain(words(","))).collect();
        Self::Block(Rc::new([Statement { nodes, ..Statement::default() }]))
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(text) | Self::Foreign(text) | Self::Quoted(text) => f.write_str(text),
            Self::Block(_) => f.write_str("{ ... }"),
        }
    }
}

pub(super) fn words(text: &str) -> Vec<Node> {
    text.split_whitespace().map(|it| Node::Word(it.to_owned())).collect()
}

pub(super) fn spelled(nodes: &[Node]) -> String {
    Vec::from_iter(nodes.iter().take(64).map(Node::to_string)).join(" ")
}

pub(super) fn parse(source: &Source) -> Result<Vec<Statement>, ImportError> {
    Reader { file: &source.name, rest: &source.text, line: 1 }.block(0)
}

struct Reader<'a> {
    file: &'a str,
    rest: &'a str,
    line: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn until(&mut self, ends: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(ends).unwrap_or(self.rest.len()))
    }

    fn here(&self) -> Place {
        Place::new(self.file, self.line, self.rest.lines().next().unwrap_or_default())
    }

    /// Reads up to the closing brace, or to the end of the file at depth 0.
    fn block(&mut self, depth: usize) -> Result<Vec<Statement>, ImportError> {
        let opening = Self { ..*self };
        if depth > DEPTH_MAX {
            return Err(opening.here().error("the braces are nested too deeply"));
        }
        self.take(depth.min(1));
        let mut all = Vec::new();
        let mut comments = Vec::new();
        loop {
            if self.until(|it| !it.is_whitespace() && it != ';').matches('\n').count() > 1 {
                comments.clear();
            }
            match self.rest.chars().next() {
                None if depth == 0 => return Ok(all),
                None => return Err(opening.here().error("this brace is not closed")),
                Some('}') if depth == 0 => {
                    return Err(self.here().error("this brace closes nothing"));
                }
                Some('}') => break,
                Some('#') => comments.extend(self.comment()),
                Some(_) => all.push(self.statement(depth, std::mem::take(&mut comments))?),
            }
        }
        self.take(1);
        Ok(all)
    }

    fn comment(&mut self) -> Option<String> {
        let text = self.until(|it| it == '\n').trim_start_matches('#').trim();
        (!text.starts_with("handle ") && !text.starts_with("!/")).then(|| text.to_owned())
    }

    fn statement(
        &mut self,
        depth: usize,
        mut comments: Vec<String>,
    ) -> Result<Statement, ImportError> {
        const SIGNS: &str = "=!<>";
        let Self { rest: start, line, .. } = *self;
        let mut nodes = Vec::new();
        loop {
            self.until(|it| !it.is_whitespace() || it == '\n');
            let word = match self.rest.chars().next() {
                None | Some('\n' | ';' | '}' | '#') => break,
                Some('{') => {
                    nodes.push(Node::Block(self.block(depth + 1)?.into()));
                    continue;
                }
                Some('"') => {
                    let end = self.rest[1..]
                        .find('"')
                        .ok_or_else(|| self.here().error("a quote is not closed"))?;
                    nodes.push(Node::Quoted(self.take(end + 2)[1..=end].to_owned()));
                    continue;
                }
                Some('\\') if self.rest.starts_with("\\\n") => {
                    self.take(2);
                    continue;
                }
                Some(',' | '(' | ')' | '|' | '&' | '\\') => self.take(1),
                Some(sign) if SIGNS.contains(sign) => self.until(|it| !SIGNS.contains(it)),
                Some(_) => self.until(|it| {
                    it.is_whitespace() || SIGNS.contains(it) || "{};#\",()|&\\".contains(it)
                }),
            };
            nodes.push(Node::Word(word.to_owned()));
        }
        let place = Place::new(self.file, line, &start[..start.len() - self.rest.len()]);
        self.until(|it| !" \t;".contains(it));
        if self.rest.starts_with('#') {
            comments.extend(self.comment());
        }
        Ok(Statement { place, comments, nodes })
    }
}
