//! Lists the items of the settings or of a tenant's file. Pure.

use super::kinds::{ItemKind, Keys, plain};
use super::rules::{NamedRule, Target};
use super::text::to_json;
use crate::problem::{Problem, ProblemKind};
use ipnet::IpNet;
use serde::Serialize;
use serde_json::Value;
use std::net::IpAddr;
use toml_edit::DocumentMut;
use utoipa::ToSchema;

pub(super) const RULES: &[&str] = &["firewall", "rules"];
pub(super) const SERVICES: &[&str] = &["load_balancer", "service"];

/// A rule, a forward, a set, a service, a backend or a pool.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Item {
    /// Its name. That of a backend ends in `@SERVICE`. Without a name in the settings, a rule has
    /// its position, a backend its endpoint, and others their protocol and address.
    pub name: String,
    /// Its other keys in the settings. `from` has the clients of the rule with its name.
    #[schema(value_type = Object)]
    pub keys: Keys,
    #[serde(skip)]
    pub(crate) is_named: bool,
    /// The path of its list below `[chain]`, and its position there.
    #[serde(skip)]
    pub(super) list: &'static [&'static str],
    #[serde(skip)]
    pub(super) at: usize,
}

impl Item {
    pub(super) fn has_place_of(&self, other: &Self) -> bool {
        self.list == other.list && self.at == other.at
    }
}

impl ItemKind {
    pub(super) const fn lists(self) -> &'static [&'static [&'static str]] {
        match self {
            Self::Rules => &[RULES],
            Self::Forwards => &[&["nat", "static"], &["nat64", "static"]],
            Self::Sets => &[&["set"]],
            Self::Services | Self::Backends => &[SERVICES],
            Self::Pools => &[&["nat", "pool"]],
        }
    }

    pub(super) const fn has_rule(self) -> bool {
        matches!(self, Self::Forwards | Self::Services)
    }

    pub(crate) fn unknown(self, name: &str) -> Problem {
        Problem::new(
            ProblemKind::NotFound,
            format_args!("the settings have no {} {name}", self.noun()),
        )
    }
}

pub(crate) struct Catalogue {
    pub(crate) chain: Value,
    pub(super) rules: Vec<NamedRule>,
}

fn members(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn item(list: &'static [&'static str], at: usize, table: &Value) -> Item {
    let mut keys = table.as_object().cloned().unwrap_or_default();
    let name = keys.remove("name");
    let ends =
        ["protocol", "external", "address", "endpoint"].iter().filter_map(|it| table[it].as_str());
    let shown = name.as_ref().map_or_else(|| Vec::from_iter(ends).join(":"), plain);
    Item { name: shown, is_named: name.is_some(), keys, list, at }
}

impl Catalogue {
    pub(crate) fn read(document: &str) -> Result<Self, Problem> {
        Ok(Self::of(&document.parse()?))
    }

    pub(super) fn of(document: &DocumentMut) -> Self {
        let chain = document.get("chain").map(to_json).unwrap_or_default();
        let rules = members(&chain["firewall"]["rules"])
            .iter()
            .map(|it| NamedRule::read(&plain(it)))
            .collect();
        Self { chain, rules }
    }

    pub(crate) fn runs(&self, function: &str) -> bool {
        members(&self.chain["functions"]).iter().any(|it| it == function)
    }

    /// Whether an address lies in an inside network, and is not one of the NAT's.
    pub(super) fn is_inside(&self, address: IpAddr) -> bool {
        let has = |list: &Value| {
            let texts = members(list).iter().filter_map(Value::as_str);
            let network = |it: &str| it.parse().ok().or(it.parse::<IpAddr>().ok().map(IpNet::from));
            texts.filter_map(network).any(|it| it.contains(&address))
        };
        // A zone without NAT has public addresses, of which a forward may take one.
        let is_private = |zone: &&Value| zone["side"] != "outside" && zone["nat"] != false;
        let is_inside = match members(&self.chain["zone"]) {
            [] => has(&self.chain["inside"]),
            zones => zones.iter().filter(is_private).any(|it| has(&it["networks"])),
        };
        is_inside && !has(&self.chain["nat"]["addresses"])
    }

    /// Whether a hairpin can join two inside zones.
    pub(super) fn has_inside_zones(&self) -> bool {
        members(&self.chain["zone"]).iter().filter(|it| it["side"] != "outside").count() > 1
    }

    pub(super) fn rule_named(&self, name: &str) -> Option<usize> {
        self.rules.iter().position(|it| it.name.as_deref() == Some(name))
    }

    pub(crate) fn items(&self, kind: ItemKind) -> Vec<Item> {
        self.bare_items(kind).into_iter().map(|it| self.with_clients(kind, it)).collect()
    }

    /// Returns the forwards and the services.
    pub(super) fn entrances(&self) -> impl Iterator<Item = (ItemKind, Item)> {
        [ItemKind::Forwards, ItemKind::Services]
            .into_iter()
            .flat_map(|kind| self.items(kind).into_iter().map(move |it| (kind, it)))
    }

    /// Returns the position for a new rule. No earlier rule overrules a ban.
    pub(super) fn place_for(&self, rule: &str) -> usize {
        let is_ban = NamedRule::is_ban(rule);
        self.rules.iter().position(|it| is_ban || it.hides(rule)).unwrap_or(self.rules.len())
    }

    pub(crate) fn find(&self, kind: ItemKind, name: &str) -> Option<Item> {
        let is_it = |it: &Item| {
            it.name == name || kind == ItemKind::Sets && it.name.eq_ignore_ascii_case(name)
        };
        self.bare_items(kind).into_iter().find(is_it).map(|it| self.with_clients(kind, it))
    }

    fn bare_items(&self, kind: ItemKind) -> Vec<Item> {
        let rule = |(at, NamedRule { name, rule }): (usize, &NamedRule)| Item {
            name: name.clone().unwrap_or_else(|| (at + 1).to_string()),
            is_named: name.is_some(),
            ..item(RULES, at, &serde_json::json!({ "rule": rule, "position": at + 1 }))
        };
        let backends = |service: Item| {
            let all = service.keys.get("backends").map_or(&[][..], members).iter().enumerate();
            let all = all.map(|(at, it)| item(SERVICES, at, it));
            Vec::from_iter(
                all.map(|it| Item { name: format!("{}@{}", it.name, service.name), ..it }),
            )
        };
        let tables = |&list: &&'static [&'static str]| {
            let all = members(list.iter().fold(&self.chain, |table, key| &table[key]));
            all.iter().enumerate().map(move |(at, it)| item(list, at, it))
        };
        match kind {
            ItemKind::Rules => self.rules.iter().enumerate().map(rule).collect(),
            ItemKind::Backends => tables(&SERVICES).flat_map(backends).collect(),
            _ => kind.lists().iter().flat_map(tables).collect(),
        }
    }

    fn with_clients(&self, kind: ItemKind, mut item: Item) -> Item {
        if kind.has_rule() && self.runs("firewall") {
            let rule = item.is_named.then(|| self.rule_named(&item.name)).flatten();
            let from =
                rule.and_then(|at| Target::of(kind, &item.keys)?.clients_in(&self.rules[at].rule));
            item.keys.insert("from".to_owned(), from.unwrap_or("none").into());
        }
        item
    }
}
