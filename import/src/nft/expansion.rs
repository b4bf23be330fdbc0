//! Replaces the includes and variables of nftables.

use super::syntax::{Node, Statement, parse, spelled};
use crate::report::Report;
use crate::source::{DEPTH_MAX, Includes, name_length};
use crate::{ImportError, Place};
use std::collections::HashMap;

/// Bytes that all uses of variables may stand for. A few lines can double them again and again.
const EXPANDED_BYTES_MAX: usize = 256 << 20;

pub(super) struct Expander<'a> {
    pub(super) includes: Includes<'a>,
    pub(super) report: &'a mut Report,
    /// The variables of each enclosing block.
    pub(super) scopes: Vec<HashMap<String, Vec<Node>>>,
    pub(super) bytes: usize,
}

impl Expander<'_> {
    pub(super) fn block(
        &mut self,
        block: &[Statement],
        depth: usize,
    ) -> Result<Vec<Statement>, ImportError> {
        let mut all = Vec::new();
        self.scopes.push(HashMap::new());
        self.add(block, depth, &mut all)?;
        self.scopes.pop();
        Ok(all)
    }

    fn add(
        &mut self,
        block: &[Statement],
        depth: usize,
        all: &mut Vec<Statement>,
    ) -> Result<(), ImportError> {
        for Statement { place, comments, nodes } in block {
            let nodes = self.nodes(nodes, place, depth)?;
            match (nodes.first().map_or("", Node::word), &nodes[..]) {
                ("include", [_, pattern]) => {
                    let sources = self.includes.read(place, &pattern.to_string(), depth)?;
                    if sources.is_empty() {
                        self.report.differs(
                            place,
                            "no file matches here: import on the old gateway if it has some",
                        );
                    }
                    for source in sources {
                        self.bytes += source.text.len();
                        self.charge(&[], place, depth)?;
                        self.add(&parse(&source)?, depth + 1, all)?;
                    }
                }
                ("define" | "redefine", [_, name, sign, value @ ..]) if sign.word() == "=" => {
                    let scope = self.scopes.last_mut().expect("a block has a scope");
                    scope.insert(name.to_string(), value.to_vec());
                }
                ("undefine", _) => {}
                _ => {
                    all.push(Statement { place: place.clone(), comments: comments.clone(), nodes })
                }
            }
        }
        Ok(())
    }

    fn nodes(
        &mut self,
        nodes: &[Node],
        place: &Place,
        depth: usize,
    ) -> Result<Vec<Node>, ImportError> {
        let mut all = Vec::new();
        for node in nodes {
            match node {
                Node::Block(inner) => all.push(Node::Block(self.block(inner, depth + 1)?.into())),
                Node::Word(word) if word.contains('$') => {
                    all.extend(self.word(word, place, depth)?)
                }
                other => all.push(other.clone()),
            }
        }
        Ok(all)
    }

    /// Expands `$name`, and words such as `$host:$port`.
    fn word(&mut self, word: &str, place: &Place, depth: usize) -> Result<Vec<Node>, ImportError> {
        let mut value_of = |name: &str| {
            let value = self.scopes.iter().rev().find_map(|it| it.get(name)).cloned();
            let value = value
                .ok_or_else(|| place.error(format_args!("the variable ${name} is not defined")))?;
            self.charge(&value, place, depth).map(|()| value)
        };
        if let Some(Ok(value)) = word.strip_prefix('$').map(&mut value_of) {
            return Ok(value);
        }
        let mut parts = word.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = part.split_at(name_length(part));
            text += &(spelled(&value_of(name)?) + rest);
        }
        Ok(vec![Node::Word(text)])
    }

    fn charge(&mut self, nodes: &[Node], place: &Place, depth: usize) -> Result<(), ImportError> {
        self.bytes +=
            nodes.iter().map(|it| size_of::<Node>() + it.text().map_or(0, str::len)).sum::<usize>();
        if self.bytes > EXPANDED_BYTES_MAX || depth > DEPTH_MAX {
            return Err(
                place.error("the variables and includes stand for too much text: use named sets")
            );
        }
        for node in nodes {
            if let Node::Block(inner) = node {
                inner.iter().try_for_each(|it| self.charge(&it.nodes, place, depth + 1))?;
            }
        }
        Ok(())
    }
}
