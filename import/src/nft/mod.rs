//! Reads rule sets of Netfilter. JSON and iptables become statements of nftables first.

mod commands;
mod conditions;
mod expansion;
mod iptables;
mod json;
mod rule;
mod syntax;
mod values;

use crate::filter::Site;
use crate::filter::program::{Action, BaseChain, Hook, Origin, Program};
use crate::filter::ranges::Ranges;
use crate::filter::region::{Budget, Field, Region};
use crate::report::Report;
use crate::source::Includes;
use crate::{Host, ImportError, Place, Source};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use syntax::{Node, Statement};

const DNAT_PRIORITY: i64 = -100;
const SNAT_PRIORITY: i64 = 100;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TableName {
    family: String,
    name: String,
}

#[derive(Default)]
struct Table {
    chains: BTreeMap<String, Chain>,
    sets: BTreeMap<String, Set>,
    is_dormant: bool,
}

#[derive(Default)]
struct Chain {
    attachment: Option<Attachment>,
    drops: bool,
    /// That of its policy, or else of its type.
    place: Place,
    rules: VecDeque<Statement>,
}

/// The place of a base chain.
struct Attachment {
    is_nat: bool,
    hook: String,
    priority: i64,
    devices: Vec<String>,
}

/// A set or a map.
#[derive(Default)]
struct Set {
    origin: Rc<Origin>,
    elements: Vec<Vec<Node>>,
    /// Whether its elements come and go while packets flow.
    is_dynamic: bool,
}

#[derive(Default)]
pub(crate) struct Ruleset {
    tables: BTreeMap<TableName, Table>,
    /// Those of ipset, which all tables can name.
    shared_sets: BTreeMap<String, Set>,
    /// The first line of each family's file of iptables.
    saved: BTreeMap<&'static str, Place>,
}

impl Ruleset {
    pub(crate) fn read_text(
        &mut self,
        source: &Source,
        host: &dyn Host,
        report: &mut Report,
    ) -> Result<(), ImportError> {
        let includes = Includes { host, count: 0 };
        let mut expander = expansion::Expander { includes, report, scopes: Vec::new(), bytes: 0 };
        let all = expander.block(&syntax::parse(source)?, 0)?;
        all.iter().try_for_each(|it| self.carry_out(it, report))
    }

    pub(crate) fn compile(
        &self,
        site: &Site,
        host: &dyn Host,
        report: &mut Report,
    ) -> Result<Program, ImportError> {
        let mut program = Program::default();
        let budget = &Budget::default();
        let mut bases = Vec::new();
        for (TableName { family, .. }, table) in &self.tables {
            let chains =
                table.chains.keys().map(String::as_str).zip(program.chains.len()..).collect();
            let sets = [&table.sets, &self.shared_sets];
            let context =
                values::Context { site, host, budget, chains, sets, used: Default::default() };
            for (name, chain) in &table.chains {
                let base = chain
                    .base(name, family, program.chains.len(), site)
                    .filter(|_| !table.is_dormant);
                let on_bridge = chain.attachment.as_ref().filter(|_| family == "bridge");
                if on_bridge.is_some_and(|it| it.hook != "forward")
                    && (chain.drops || !chain.rules.is_empty())
                {
                    return Err(chain.place.error(
                        "this chain of a bridge sees routed packets: move its rules to a \
                         table of the family inet",
                    ));
                }
                let mut rules = Vec::new();
                for statement in &chain.rules {
                    match chain.attachment.is_some() && base.is_none() {
                        true => report.apart(&statement.place, "its chain sees no routed packets"),
                        false => rules.extend(rule::compile(statement, name, &context)?),
                    }
                }
                if base.is_some()
                    && chain.follows_snat()
                    && (chain.drops || rules.iter().any(|it| it.action.is_some()))
                {
                    return Err(chain.place.error(
                        "settings cannot filter by translated sources: move these rules \
                         before the NAT",
                    ));
                }
                report.statements += chain.rules.len();
                program.chains.push(rules);
                bases.extend(chain.attachment.as_ref().map(Attachment::order).zip(base));
            }
            program.sets.extend(context.named_sets(report));
        }
        bases.sort_by_key(|(order, _)| *order);
        program.bases = bases.into_iter().map(|(_, base)| base).collect();
        self.close_unsaved_family(&mut program, site, report);
        Ok(program)
    }

    /// A file of iptables says nothing about the other IP version.
    fn close_unsaved_family(&self, program: &mut Program, site: &Site, report: &mut Report) {
        let Some((family, place)) = self.saved.first_key_value().filter(|_| self.saved.len() == 1)
        else {
            return;
        };
        let scope =
            Region::of_family(&if *family == "ip" { Ranges::ipv6() } else { Ranges::ipv4() });
        if site.forwards(&scope) {
            report.differs(
                place,
                "the other IP version is denied: import the files of iptables-save and \
                 ip6tables-save together",
            );
            let origin = Rc::new(Origin {
                place: place.clone(),
                name: "other-version".to_owned(),
                ..Origin::default()
            });
            program.bases.push(BaseChain {
                chain: program.chains.len(),
                hook: Hook::Filter,
                scope,
                policy: Action::Drop,
                origin,
            });
            program.chains.push(Vec::new());
        }
    }
}

impl Attachment {
    const ROUTED: [&str; 5] = ["ingress", "prerouting", "forward", "postrouting", "egress"];

    fn order(&self) -> (Option<usize>, i64) {
        (Self::ROUTED.iter().position(|it| *it == self.hook), self.priority)
    }
}

impl Chain {
    fn follows_snat(&self) -> bool {
        self.attachment.as_ref().is_some_and(|it| {
            it.hook == "egress"
                || it.hook == "postrouting" && !it.is_nat && it.priority > SNAT_PRIORITY
        })
    }

    /// Returns the chain as a base chain, if routed packets begin at it.
    fn base(&self, name: &str, family: &str, chain: usize, site: &Site) -> Option<BaseChain> {
        let Attachment { is_nat, hook, priority, devices } = self.attachment.as_ref()?;
        let mut scope = match family {
            "ip" => Region::of_family(&Ranges::ipv4()),
            "ip6" => Region::of_family(&Ranges::ipv6()),
            "inet" | "netdev" => Region::all(),
            _ => return None,
        };
        let named = site.named(&Vec::from_iter(devices.iter().map(String::as_str)));
        // An unknown device may carry the VLANs of all zones.
        if !devices.is_empty() && named.stranger.is_none() {
            scope = scope.with(Field::FromZone, named.zones);
        }
        let hook = match (hook.as_str(), is_nat) {
            ("prerouting", true) => Hook::Dnat,
            ("postrouting", true) => Hook::Snat,
            ("prerouting", _) if *priority <= DNAT_PRIORITY => Hook::BeforeNat,
            ("ingress", _) => Hook::BeforeNat,
            ("input" | "output", _) => return None,
            _ => Hook::Filter,
        };
        let origin = Origin {
            place: self.place.clone(),
            name: format!("{name}-policy"),
            ..Origin::default()
        };
        let policy = if self.drops { Action::Drop } else { Action::Accept };
        Some(BaseChain { chain, hook, scope, policy, origin: Rc::new(origin) })
    }
}
