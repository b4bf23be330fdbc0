//! Adds, changes and removes one item in a document. The cluster checks the result. Pure.

use super::catalogue::{Catalogue, Item, RULES, SERVICES};
use super::kinds::{ItemKind, Keys, plain};
use super::refused;
use super::rules::{NamedRule, Target};
use super::text::{list_at, merged, put, rename_set, to_json};
use crate::problem::{Problem, ProblemKind};
use crate::settings::parts::{insert, other_spelling, remove, remove_table, table_at};
use nearstate_nf_node::commented_document::spread;
use nearstate_nf_node::config::chain::ItemName;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};
use toml_edit::{Array, ArrayOfTables, DocumentMut};

#[derive(Clone, Debug)]
pub enum Order {
    /// Fails if the item exists with other keys.
    Add(Keys),
    /// Adds or replaces.
    Put(Keys),
    /// Sets the given keys, and removes those with null. `name` renames the item.
    Change(Keys),
    Remove,
}

#[derive(Clone, Debug)]
pub struct ItemChange {
    pub kind: ItemKind,
    pub name: String,
    pub order: Order,
}

struct Editor {
    document: DocumentMut,
    before: Catalogue,
}

fn conflict(detail: impl core::fmt::Display) -> Problem {
    Problem::new(ProblemKind::Conflict, detail)
}

fn text_of(keys: &Keys, key: &str) -> Option<String> {
    keys.get(key).map(plain)
}

impl ItemChange {
    /// Returns the change in words, for the history and the audit log.
    pub(super) fn action(&self) -> String {
        let verb = match self.order {
            Order::Add(_) => "add",
            Order::Put(_) => "set",
            Order::Change(_) => "change",
            Order::Remove => "remove",
        };
        format!("{verb} the {} {}", self.kind.noun(), self.name)
    }

    pub(super) fn apply_to(&self, text: &str) -> Result<String, Problem> {
        let document = text.parse()?;
        let mut editor = Editor { before: Catalogue::of(&document), document };
        let unchanged = editor.document.to_string();
        let old = editor.before.find(self.kind, &self.name);
        let new = self.new_keys(old.as_ref(), &editor.before)?;
        match self.kind {
            _ if old.is_none() && new.is_none() => {}
            ItemKind::Rules => editor.set_rule(old.as_ref().map(|it| it.at), new.as_ref())?,
            ItemKind::Backends => editor.set_backend(&self.name, old.as_ref(), new.as_ref())?,
            kind => editor.set_table(kind, old.as_ref(), new)?,
        }
        match editor.document.to_string() {
            same if same == unchanged => Ok(text.to_owned()),
            _ if old.is_some() && matches!(self.order, Order::Add(_)) => {
                Err(conflict(format_args!(
                    "the {} {} exists with other keys: change it, or choose another name",
                    self.kind.noun(),
                    self.name
                )))
            }
            edited => Ok(edited),
        }
    }

    /// Returns all keys of the item after the change, with its name.
    fn new_keys(&self, old: Option<&Item>, catalogue: &Catalogue) -> Result<Option<Keys>, Problem> {
        let own = old.map_or(&*self.name, |it| &it.name);
        let own =
            own.split_once('@').filter(|_| self.kind == ItemKind::Backends).map_or(own, |it| it.0);
        let mut keys = Keys::from_iter(
            old.is_none_or(|it| it.is_named).then(|| ("name".to_owned(), own.into())),
        );
        match &self.order {
            Order::Remove => return Ok(None),
            Order::Add(given) | Order::Put(given) => {
                if text_of(given, "name").is_some_and(|it| it != own) {
                    return Err(refused("only a change can give an item another name"));
                }
                keys = merged(keys, given);
            }
            Order::Change(given) => {
                let old = old.ok_or_else(|| self.kind.unknown(&self.name))?;
                keys.extend(old.keys.clone());
                keys = merged(keys, given);
                keep_backends(&old.keys, &mut keys);
            }
        }
        if let Some(name) = text_of(&keys, "name").filter(|it| old.is_none() || it != own) {
            if !name.contains(|it: char| it.is_ascii_alphabetic()) {
                return Err(refused("give it a name with a letter"));
            }
            ItemName::try_from(name).map_err(refused)?;
        }
        match self.kind {
            ItemKind::Forwards => complete_forward(&mut keys, catalogue)?,
            ItemKind::Services => {
                keys = merged(
                    Keys::from_iter([
                        ("protocol".to_owned(), json!("tcp")),
                        ("backends".to_owned(), json!([])),
                    ]),
                    &keys,
                )
            }
            _ => {}
        }
        Ok(Some(keys))
    }
}

/// A typed list has only names and endpoints, and must not end a drain or remove a limit.
fn keep_backends(old: &Keys, new: &mut Keys) {
    let old = old.get("backends").and_then(Value::as_array).into_iter().flatten();
    for backend in new.get_mut("backends").and_then(Value::as_array_mut).into_iter().flatten() {
        let same = old.clone().find(|it| it["endpoint"] == backend["endpoint"]);
        if let Some((before, given)) = same.and_then(Value::as_object).zip(backend.as_object()) {
            *backend = merged(before.clone(), given).into();
        }
    }
}

/// Adds the NAT's address, the inside port and the protocol where they are left out.
fn complete_forward(keys: &mut Keys, catalogue: &Catalogue) -> Result<(), Problem> {
    let ends = text_of(keys, "external").zip(text_of(keys, "inside"));
    let (mut external, inside) =
        ends.ok_or_else(|| refused("a forward needs `external` and `inside`"))?;
    if !external.contains('.') && catalogue.runs("nat") {
        let only = catalogue.chain["nat"]["addresses"].as_array().filter(|it| it.len() == 1);
        let only =
            only.and_then(|it| it[0].as_str()?.trim_end_matches("/32").parse::<IpAddr>().ok());
        external = format!(
            "{}:{external}",
            only.ok_or_else(|| refused(
                "the NAT has several addresses: write `external` as ADDRESS:PORT"
            ))?
        );
    }
    let address = external.split(':').next().and_then(|it| it.parse().ok());
    if let Some(address) = address.filter(|it| catalogue.is_inside(*it)) {
        return Err(refused(format_args!(
            "{address} is an inside address, and its host would lose all traffic: `external` is \
             what clients call, and `inside` the server"
        )));
    }
    if let Some(port) = external.split([':', '-']).nth(1).and_then(|it| it.parse().ok()) {
        keys.entry("protocol").or_insert("tcp".into());
        keys["inside"] =
            inside.parse().map_or(inside, |it| SocketAddr::new(it, port).to_string()).into();
    }
    keys["external"] = external.into();
    Ok(())
}

impl Editor {
    fn require(&self, function: &str) -> Result<(), Problem> {
        let lacks = || {
            conflict(format_args!(
                "the chain has no {function}: add it with `nearstate config apply`"
            ))
        };
        self.before.runs(function).then_some(()).ok_or_else(lacks)
    }

    fn array(&mut self, path: &[&str]) -> Result<&mut Array, Problem> {
        list_at(&mut self.document, path)?.as_array_mut().ok_or_else(other_spelling)
    }

    fn set_rule(&mut self, old: Option<usize>, new: Option<&Keys>) -> Result<(), Problem> {
        self.require("firewall")?;
        let Some(keys) = new else {
            let list = self.array(RULES)?;
            old.into_iter().for_each(|at| remove(list, at));
            return Ok(());
        };
        if let Some(other) =
            keys.keys().find(|it| !["name", "rule", "position"].contains(&it.as_str()))
        {
            return Err(refused(format_args!(
                "a rule has `rule` and `position`, but no `{other}`"
            )));
        }
        let NamedRule { name: within, rule } = NamedRule::read(
            &text_of(keys, "rule").ok_or_else(|| refused("the key `rule` is missing"))?,
        );
        let name = text_of(keys, "name").or(within);
        let all = &self.before.rules;
        let last = all.len() - usize::from(old.is_some());
        let given = keys.get("position").map(|it| {
            it.as_u64().and_then(|it| (it as usize).checked_sub(1)).filter(|it| *it <= last)
        });
        let given = given.map(|it| {
            it.ok_or_else(|| refused(format_args!("give a position from 1 to {}", last + 1)))
        });
        let at = given.transpose()?.or(old).unwrap_or_else(|| self.before.place_for(&rule));
        if old == Some(at) && all[at].rule == rule && all[at].name == name {
            return Ok(());
        }
        let text = name.iter().fold(rule, |rule, name| format!("{rule} name {name}"));
        let list = self.array(RULES)?;
        if old == Some(at) {
            list.replace(at, text);
        } else {
            old.into_iter().for_each(|at| remove(list, at));
            insert(list, at, text.into());
            spread(list);
        }
        Ok(())
    }

    fn set_table(
        &mut self,
        kind: ItemKind,
        old: Option<&Item>,
        mut new: Option<Keys>,
    ) -> Result<(), Problem> {
        let is_ipv6 =
            |keys: &Keys| text_of(keys, "inside").is_some_and(|it| it.matches(':').count() > 1);
        let of_nat64 = kind == ItemKind::Forwards && new.as_ref().is_some_and(is_ipv6);
        let path = old.map_or(kind.lists()[usize::from(of_nat64)], |it| it.list);
        match kind {
            ItemKind::Forwards | ItemKind::Pools => self.require(path[0])?,
            ItemKind::Sets => old.map_or(Ok(()), |it| self.follow_set(&it.name, new.as_ref()))?,
            ItemKind::Services if !self.before.runs("load-balancer") => {
                let functions = self.array(&["functions"])?;
                insert(functions, functions.len(), "load-balancer".into());
            }
            _ => {}
        }
        if kind.has_rule() {
            let from = new.as_mut().and_then(|it| it.remove("from")).as_ref().map(plain);
            self.set_own_rule(kind, old, new.as_ref(), from.as_deref())?;
        }
        let list = list_at(&mut self.document, path)?;
        set_in(list, kind, old, new.as_ref())
    }

    fn set_backend(
        &mut self,
        name: &str,
        old: Option<&Item>,
        new: Option<&Keys>,
    ) -> Result<(), Problem> {
        let (_, service) = name
            .split_once('@')
            .ok_or_else(|| refused("name a backend with its service, as in web1@shop"))?;
        let service = self
            .before
            .find(ItemKind::Services, service)
            .ok_or_else(|| ItemKind::Services.unknown(service))?;
        let services = list_at(&mut self.document, SERVICES)?;
        set_in(
            table_at(services, service.at)?.get_mut("backends").ok_or_else(other_spelling)?,
            ItemKind::Backends,
            old,
            new,
        )?;
        let changed = to_json(&services[service.at]);
        self.set_own_rule(
            ItemKind::Services,
            Some(&service),
            changed.as_object(),
            text_of(&service.keys, "from").as_deref(),
        )
    }

    /// Lets the rule of a forward or a service follow it.
    fn set_own_rule(
        &mut self,
        kind: ItemKind,
        old: Option<&Item>,
        new: Option<&Keys>,
        from: Option<&str>,
    ) -> Result<(), Problem> {
        if !self.before.runs("firewall") && from.is_none_or(|it| ["any", "none"].contains(&it)) {
            return Ok(());
        }
        let own = old.filter(|it| it.keys.get("from").is_some_and(|from| from != "none"));
        let own = own.and_then(|it| self.before.rule_named(&it.name));
        let Some(keys) = new.filter(|_| from != Some("none")) else {
            return own.map_or(Ok(()), |_| self.set_rule(own, None));
        };
        let remedy = "set `from` to none, and write its rules yourself";
        let name = text_of(keys, "name").ok_or_else(|| {
            refused(format_args!("its rule needs a name: give it one, or {remedy}"))
        })?;
        if self.before.rule_named(&name).is_some_and(|at| Some(at) != own) {
            return Err(conflict(format_args!(
                "another rule has the name {name}: choose another name, or {remedy}"
            )));
        }
        let target = Target::of(kind, keys).ok_or_else(|| match kind {
            ItemKind::Forwards => refused("write `external` and `inside` as ADDRESS:PORT"),
            _ => refused(format_args!(
                "the service's rule needs backends with addresses and one port: give \
                 those, or {remedy}"
            )),
        })?;
        let from = Vec::from_iter(from.unwrap_or("any").split_whitespace()).join(" ");
        let rule = target.rule(&from);
        if target.clients_in(&NamedRule::read(&rule).rule) != Some(&from) {
            return Err(refused("`from` is any, none, or a list of addresses and sets"));
        }
        if own.is_none_or(|at| self.before.rules[at].rule != rule) {
            let before = own.and(old).and_then(|it| Target::of(kind, &it.keys));
            self.check_sharing(old, before.as_ref(), &target, &from)?;
        }
        self.set_rule(own, json!({ "name": name, "rule": rule }).as_object())
    }

    /// Refuses a rule that would also decide on the clients of another forward or service.
    fn check_sharing(
        &self,
        old: Option<&Item>,
        before: Option<&Target>,
        target: &Target,
        from: &str,
    ) -> Result<(), Problem> {
        for (kind, other) in self.before.entrances() {
            let is_itself = old.is_some_and(|it| it.has_place_of(&other));
            let shared = Target::of(kind, &other.keys).filter(|it| !is_itself && it.meets(target));
            let Some((shared, clients)) = shared.zip(text_of(&other.keys, "from")) else {
                continue;
            };
            let follows = clients == "none" && before.is_some_and(|it| it.meets(&shared));
            if clients != from && !follows {
                return Err(conflict(format_args!(
                    "the {} {} leads to the same inside port with from={clients}, and rules \
                     cannot tell the two apart: use another port, or share its rule by from=none",
                    kind.noun(),
                    other.name
                )));
            }
        }
        Ok(())
    }

    /// Gives the users of a set its new name, and refuses to remove one with users.
    fn follow_set(&mut self, old: &str, new: Option<&Keys>) -> Result<(), Problem> {
        let name = new.and_then(|it| text_of(it, "name"));
        match rename_set(&mut self.document, old, name.as_deref().unwrap_or(old)) {
            Some(user) if new.is_none() => {
                Err(conflict(format_args!("the set {old} is in use: first change `{user}`")))
            }
            _ => Ok(()),
        }
    }
}

fn set_in(
    list: &mut toml_edit::Item,
    kind: ItemKind,
    old: Option<&Item>,
    new: Option<&Keys>,
) -> Result<(), Problem> {
    match new {
        Some(keys) => put(list, old.map(|it| it.at), kind, keys)?,
        None => old.into_iter().for_each(|it| remove_table(list, it.at)),
    }
    // An empty list of tables would leave out a key that is required.
    if kind.lists() == [SERVICES] && list.as_array_of_tables().is_some_and(ArrayOfTables::is_empty)
    {
        *list = Array::new().into();
    }
    Ok(())
}
