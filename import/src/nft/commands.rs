//! Carries out the commands of nftables that add and remove tables, chains, sets and rules.

use super::syntax::{Node, Statement};
use super::values::elements_in;
use super::{Attachment, Chain, DNAT_PRIORITY, Ruleset, SNAT_PRIORITY, Set, Table, TableName};
use crate::ImportError;
use crate::filter::program::Origin;
use crate::report::Report;
use std::rc::Rc;

const VERBS: [&str; 6] = ["add", "create", "insert", "flush", "delete", "destroy"];
const FAMILIES: [&str; 6] = ["ip", "ip6", "inet", "arp", "bridge", "netdev"];
/// Objects that do nothing until a rule names them.
const OBJECTS: [&str; 8] =
    ["counter", "quota", "limit", "flowtable", "ct", "secmark", "synproxy", "comment"];
const UNKNOWN: &str = "this command is unknown: import the output of `nft list ruleset` instead";

/// Takes the first word if it is one of these.
fn take<'a>(nodes: &mut &'a [Node], among: &[&str]) -> Option<&'a str> {
    nodes.first().filter(|it| among.contains(&it.word()))?;
    nodes.split_off_first().map(Node::word)
}

fn body<'a>(nodes: &'a [Node], of: &Statement) -> Result<&'a [Statement], ImportError> {
    match nodes {
        [] => Ok(&[]),
        [Node::Block(body)] => Ok(body),
        _ => Err(of.place.error(UNKNOWN)),
    }
}

impl Ruleset {
    pub(super) fn carry_out(
        &mut self,
        command: &Statement,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let mut rest = &command.nodes[..];
        let unknown = || command.place.error(UNKNOWN);
        let verb = take(&mut rest, &VERBS).unwrap_or("add");
        if take(&mut rest, &OBJECTS).or_else(|| take(&mut rest, &["list"])).is_some() {
            return Ok(());
        }
        let kind = take(&mut rest, &["ruleset", "table", "chain", "rule", "set", "map", "element"])
            .ok_or_else(unknown)?;
        let family = take(&mut rest, &FAMILIES);
        if kind == "ruleset" {
            self.tables.retain(|name, _| family.is_some_and(|it| it != name.family));
            return Ok(());
        }
        let name = rest.split_off_first().and_then(Node::text).ok_or_else(unknown)?.to_owned();
        // They are those of `take-over` and of a node, and no part of the old policy.
        if name.starts_with("nearstate-") {
            report.apart(&command.place, "the table belongs to Nearstate");
            return Ok(());
        }
        let table = self
            .tables
            .entry(TableName { family: family.unwrap_or("ip").to_owned(), name })
            .or_default();
        match (verb, kind) {
            ("delete" | "destroy", "table") => *table = Table::default(),
            ("flush", "table") => table.chains.values_mut().for_each(|it| it.rules.clear()),
            (_, "table") => {
                table.is_dormant = false;
                body(rest, command)?.iter().try_for_each(|it| table.declare(it))?;
            }
            _ => table.change(verb, kind, rest, command)?,
        }
        Ok(())
    }
}

impl Table {
    fn declare(&mut self, statement: &Statement) -> Result<(), ImportError> {
        let Some((kind, rest)) = statement.nodes.split_first() else { return Ok(()) };
        match kind.word() {
            "flags" => self.is_dormant = rest.iter().any(|it| it.word() == "dormant"),
            kind if OBJECTS.contains(&kind) => {}
            kind => self.change("add", kind, rest, statement)?,
        }
        Ok(())
    }

    fn change(
        &mut self,
        verb: &str,
        kind: &str,
        mut rest: &[Node],
        command: &Statement,
    ) -> Result<(), ImportError> {
        let unknown = || command.place.error(UNKNOWN);
        let name = rest.split_off_first().and_then(Node::text).ok_or_else(unknown)?.to_owned();
        let missing = || {
            command
                .place
                .error(format_args!("{name} is not declared before: import the whole rule set"))
        };
        match (verb, kind) {
            ("add" | "create", "chain") => {
                let chain = self.chains.entry(name).or_default();
                body(rest, command)?.iter().try_for_each(|it| chain.declare(it))?;
            }
            ("add" | "create", "set" | "map") => {
                let set = self.sets.entry(name.clone()).or_insert_with(|| Set::new(name, command));
                body(rest, command)?.iter().for_each(|it| set.declare(&it.nodes));
            }
            ("add" | "create", "element") => {
                self.sets.get_mut(&name).ok_or_else(missing)?.elements.extend(elements_in(rest))
            }
            ("add" | "insert", "rule")
                if take(&mut rest, &["position", "handle", "index"]).is_none() =>
            {
                let rules = &mut self.chains.get_mut(&name).ok_or_else(missing)?.rules;
                let rule = Statement {
                    nodes: rest.to_vec(),
                    place: command.place.clone(),
                    comments: command.comments.clone(),
                };
                rules.insert(if verb == "add" { rules.len() } else { 0 }, rule);
            }
            ("flush", "chain") => self.chains.get_mut(&name).ok_or_else(missing)?.rules.clear(),
            ("flush", "set" | "map") => {
                self.sets.get_mut(&name).ok_or_else(missing)?.elements.clear()
            }
            ("delete" | "destroy", "chain") => drop(self.chains.remove(&name)),
            ("delete" | "destroy", "set" | "map") => drop(self.sets.remove(&name)),
            _ => return Err(unknown()),
        }
        Ok(())
    }
}

impl Set {
    pub(super) fn new(name: String, Statement { place, comments, .. }: &Statement) -> Self {
        let origin =
            Origin { name, place: place.clone(), comments: comments.clone(), ..Origin::default() };
        Self { origin: Rc::new(origin), ..Self::default() }
    }

    fn declare(&mut self, nodes: &[Node]) {
        match nodes {
            [key, _, values @ ..] if key.word() == "elements" => {
                self.elements.extend(elements_in(values))
            }
            _ => {
                self.is_dynamic |= nodes.iter().any(|it| matches!(it.word(), "dynamic" | "timeout"))
            }
        }
    }
}

impl Chain {
    fn declare(&mut self, statement: &Statement) -> Result<(), ImportError> {
        let Statement { place, nodes, .. } = statement;
        match (nodes.first().map_or("", Node::word), &nodes[..]) {
            ("type", _) => {
                let why = "write `type TYPE hook HOOK priority NUMBER;`";
                self.attachment = Some(Attachment::read(nodes).ok_or_else(|| place.error(why))?);
                self.place = place.clone();
            }
            ("policy", [_, policy]) => {
                self.drops = policy.text() != Some("accept");
                self.place = place.clone();
            }
            ("comment" | "flags", [_, _]) => {}
            _ => self.rules.push_back(statement.clone()),
        }
        Ok(())
    }
}

impl Attachment {
    fn read(nodes: &[Node]) -> Option<Self> {
        let [_, kind, _, hook, rest @ ..] = nodes else { return None };
        let (devices, priority) =
            rest.split_at(rest.iter().position(|it| it.word() == "priority")?);
        let priority = String::from_iter(priority[1..].iter().map(Node::to_string));
        let (name, offset) = priority
            .split_at(priority.find(|it: char| !it.is_alphabetic()).unwrap_or(priority.len()));
        let named = match name {
            "raw" => -300,
            "mangle" => -150,
            "dstnat" => DNAT_PRIORITY,
            "" | "filter" => 0,
            "security" => 50,
            "srcnat" | "out" => SNAT_PRIORITY,
            _ => return None,
        };
        let offset: i32 = if offset.is_empty() { 0 } else { offset.parse().ok()? };
        let devices = elements_in(&devices[devices.len().saturating_sub(1)..]);
        Some(Self {
            is_nat: kind.text()? == "nat",
            hook: hook.text()?.to_owned(),
            priority: named + i64::from(offset),
            devices: devices.iter().flatten().map(Node::to_string).collect(),
        })
    }
}
