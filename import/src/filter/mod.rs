//! Finds the settings that treat forwarded flows as a rule set of Netfilter does.
//!
//! Netfilter decides on each packet, and a node on each flow. So a flow is allowed only if the rule
//! set passes its first packet, its answers and its later packets.

mod decisions;
mod direct_calls;
mod flatten;
mod forwards;
mod hairpins;
pub(crate) mod program;
pub(crate) mod ranges;
pub(crate) mod region;
mod selectors;
mod site;
mod source_nat;
mod writer;

pub(crate) use site::Site;

use crate::report::Report;
use crate::{Import, ImportError};
use decisions::{Combiner, Decision, chained, narrowed};
use flatten::Flattener;
use forwards::Forward;
use program::{Action, Hook, Program, Stage};
use ranges::Ranges;
use region::{Budget, Field, ICMP, ICMPV6, Region};
use source_nat::SourceNat;
use std::rc::Rc;

/// The rules that a firewall can have.
const RULES_MAX: usize = 16_384;

/// The decisions on ICMP errors of some types.
struct ErrorRules {
    types: Vec<&'static str>,
    list: Vec<Decision>,
}

/// All that the settings say.
#[derive(Default)]
struct Policy {
    rules: Vec<Decision>,
    errors: Vec<ErrorRules>,
    forwards: Vec<Forward>,
    /// For each forward, the flows of inside hosts that the original passes to its server.
    hairpins: Vec<Vec<Region>>,
    refuses_direct_calls: bool,
    nat: SourceNat,
}

fn packets_of(stage: Stage) -> Region {
    if stage.is_error() {
        Region::of(Field::Protocol, &Ranges::of([ICMP, ICMPV6]))
    } else {
        Region::all()
    }
}

pub(crate) fn settings(
    program: &Program,
    site: &Site,
    report: &mut Report,
) -> Result<Import, ImportError> {
    let budget = &Budget::default();
    let flattener =
        Flattener { program, site, budget, report, forwarded: Vec::new(), has_hairpins: false };
    let mut planner =
        Planner { flattener, combiner: Combiner { site, budget }, policy: Policy::default() };
    planner.plan_flows()?;
    Stage::ALL.into_iter().filter(|it| it.is_error()).try_for_each(|it| planner.plan_errors(it))?;
    let mut policy = planner.policy;
    policy.report_denials(report);
    policy.remove_idle_guards(site);
    for origin in program.chains.iter().flatten().map(|it| &it.origin) {
        if !origin.is_used.get() && !report.has(&origin.place) {
            report.apart(
                &origin.place,
                "it meets only packets of the host, invalid ones, or those within one \
                 zone; none of that is imported",
            );
        }
    }
    writer::write(&policy, program, site)
}

struct Planner<'a> {
    flattener: Flattener<'a>,
    combiner: Combiner<'a>,
    policy: Policy,
}

impl Planner<'_> {
    fn at_hook(&mut self, hook: Hook, stage: Stage) -> Result<Vec<Decision>, ImportError> {
        let mut all = vec![Decision::accept_all()];
        for base in self.flattener.program.bases.iter().filter(|it| it.hook == hook) {
            let list = self.flattener.decisions(base, stage)?;
            if list.len() > RULES_MAX {
                let why = format!(
                    "it gives {} rules, and a firewall has at most {RULES_MAX}: put \
                         addresses into sets",
                    list.len()
                );
                return Err(base.origin.place.error(why));
            }
            all = chained(all, &list, self.combiner.budget)?;
        }
        Ok(all)
    }

    /// Rewrites a list that sees external destinations for the firewall, which sees inside ones.
    fn behind_nat(&self, list: Vec<Decision>, stage: Stage) -> Result<Vec<Decision>, ImportError> {
        let Policy { forwards, nat, .. } = &self.policy;
        let mut all = Vec::new();
        if list.iter().all(|it| {
            it.region[Field::Destination].covers(&Ranges::ipv4()) && it.region.is_free(Field::Port)
        }) {
            return Ok(list);
        }
        let is_request = matches!(stage, Stage::First | Stage::Later);
        for forward in forwards.iter().filter(|it| is_request || it.ports.is_none()) {
            let own = narrowed(&list, &forward.before(), self.combiner.budget)?;
            let own = Vec::from_iter(own.iter().map(|it| it.at(forward.after(&it.region))));
            // Rules cannot tell two forwards to one endpoint apart.
            all = self.combiner.restricted(all, &own)?;
            all.extend(own);
        }
        if !is_request {
            let inside = |it: &Region| {
                it.ignoring(&[Field::Destination]).with(Field::ToZone, nat.zones.clone())
            };
            let own = narrowed(&list, &nat.answers(), self.combiner.budget)?;
            all.extend(own.iter().map(|it| it.at(inside(&it.region))));
        }
        all.extend(list);
        Ok(all)
    }

    fn filter(&mut self, stage: Stage) -> Result<Vec<Decision>, ImportError> {
        let early = self.at_hook(Hook::BeforeNat, stage)?;
        let early = self.behind_nat(early, stage)?;
        let main = self.at_hook(Hook::Filter, stage)?;
        self.combiner.restricted(self.combiner.pruned(main)?, &early)
    }

    fn plan_flows(&mut self) -> Result<(), ImportError> {
        let site = self.combiner.site;
        let dnat = self.at_hook(Hook::Dnat, Stage::First)?;
        let forwards = forwards::forwards(&dnat, site, self.flattener.report);
        self.flattener.forwarded = forwards.iter().map(|it| it.after(&it.before())).collect();
        let snat = self.at_hook(Hook::Snat, Stage::First)?;
        self.policy.nat = SourceNat::of(&snat, &forwards, self.combiner, self.flattener.report)?;
        self.policy.nat.report_own_flows(&forwards, site, self.flattener.report);
        self.policy.forwards = forwards;
        // A flow that the original redirects must not reach the destination that it has called.
        let redirected = self.except_forwards(as_filter(&dnat, Action::Drop));
        let mut guards = vec![redirected, as_filter(&snat, Action::Accept)];
        guards.extend(self.guards_of_forwards(&dnat)?);
        guards.push(self.denied_hairpins(&dnat)?);
        guards.push(self.policy.nat.guard.clone());
        let late = |it: Decision| Decision { is_late: true, ..it };
        guards.push(self.filter(Stage::Later)?.into_iter().map(late).collect());
        guards.push(
            self.filter(Stage::Answer)?
                .iter()
                .map(|it| late(it.at(it.region.reversed())))
                .collect(),
        );
        let mut rules = self.filter(Stage::First)?;
        for guard in guards {
            rules = self.combiner.restricted(rules, &guard)?;
        }
        self.policy.rules = self.combiner.pruned(rules)?;
        self.report_lost_hairpins()?;
        self.plan_direct_calls(&dnat)
    }

    /// Returns a filter for each forward, and names the forwards that share one with another.
    fn guards_of_forwards(&mut self, dnat: &[Decision]) -> Result<Vec<Vec<Decision>>, ImportError> {
        let forwards = &self.policy.forwards;
        let guards = forwards.iter().map(|it| it.guard(dnat, self.combiner.budget));
        let guards: Vec<_> = guards.collect::<Result<_, _>>()?;
        for (forward, own) in forwards.iter().zip(&guards) {
            let takes_clients = |other: &Vec<Decision>| {
                own.iter().filter(|it| it.accepts()).any(|clients| {
                    let mut before = other
                        .iter()
                        .take_while(|it| !(it.accepts() && it.region.covers(&clients.region)));
                    before.any(|it| !it.accepts() && it.region.meets(&clients.region))
                })
            };
            let same = |it: &Vec<Decision>| {
                it.iter().map(|it| &it.region).eq(own.iter().map(|it| &it.region))
            };
            if guards.iter().any(|it| !same(it) && takes_clients(it)) {
                self.flattener.report.refuse(
                    &forward.origin.place,
                    "rules cannot tell two forwards to one inside port apart, so only the clients \
                     of both pass",
                );
            }
        }
        Ok(guards)
    }

    /// Exempts the flows of forwards from a filter, also those of inside hosts.
    fn except_forwards(&self, list: Vec<Decision>) -> Vec<Decision> {
        let forwards = &self.policy.forwards;
        let external = Ranges::of(forwards.iter().map(|it| it.external))
            .or(&self.combiner.site.own_addresses());
        let others = list
            .iter()
            .map(|it| it.at(it.region.clone().within(Field::Destination, &external.not())));
        let exempt =
            self.flattener.forwarded.iter().map(|it| Decision::accept_all().at(it.clone()));
        exempt.chain(others.filter(|it| self.combiner.site.forwards(&it.region))).collect()
    }

    /// Keeps the decisions on a type of ICMP error, if they deny any about an allowed flow.
    fn plan_errors(&mut self, stage: Stage) -> Result<(), ImportError> {
        let list = narrowed(&self.filter(stage)?, &packets_of(stage), self.combiner.budget)?;
        let list = self.combiner.pruned(list)?;
        let denials = self.policy.rules.iter().take_while(|it| !it.accepts());
        let mut kept = Vec::new();
        for decision in list {
            let hosts = decision.region.ignoring(&[Field::Protocol]);
            let is_closed = |it: &Region| self.combiner.is_hidden(it, denials.clone());
            if decision.accepts() || !(is_closed(&hosts)? && is_closed(&hosts.reversed())?) {
                kept.push(decision);
            }
        }
        kept.truncate(kept.iter().rposition(|it| !it.accepts()).map_or(0, |at| at + 1));
        let essence = |list: &[Decision]| {
            Vec::from_iter(list.iter().map(|it| (it.region.clone(), it.accepts())))
        };
        match self.policy.errors.iter_mut().find(|it| essence(&it.list) == essence(&kept)) {
            Some(same) => same.types.push(stage.icmp_type()),
            None => {
                self.policy.errors.push(ErrorRules { types: vec![stage.icmp_type()], list: kept })
            }
        }
        Ok(())
    }
}

/// Gives the translations in a list of the NAT a verdict.
fn as_filter(list: &[Decision], action: Action) -> Vec<Decision> {
    let judged = |it: &Decision| match it.action {
        Action::Accept | Action::Drop | Action::Reject => it.clone(),
        _ => Decision { action, ..it.clone() },
    };
    list.iter().map(judged).collect()
}

impl Policy {
    fn has_nat(&self) -> bool {
        !self.forwards.is_empty() || !self.nat.pools.is_empty()
    }

    /// Removes a forward's denials if the last rule denies these flows too. They would stay behind
    /// when the forward moves.
    fn remove_idle_guards(&mut self, site: &Site) {
        for at in (0..self.rules.len()).rev() {
            let Some((rule, later)) = self.rules[at..].split_first() else { continue };
            let has_origin =
                |it: &Forward| rule.origin.iter().any(|own| Rc::ptr_eq(own, &it.origin));
            let allows = |it: &Decision| {
                it.accepts() && it.region.and(&rule.region).is_some_and(|it| site.forwards(&it))
            };
            if !rule.accepts() && self.forwards.iter().any(has_origin) && !later.iter().any(allows)
            {
                self.rules.remove(at);
            }
        }
    }

    /// Names the statements for which the settings deny first packets that the original passes.
    fn report_denials(&self, report: &mut Report) {
        let untranslated = self.nat.guard.first().and_then(|it| it.origin.as_ref());
        for decision in self.rules.iter().filter(|it| !it.accepts()) {
            let Some(origin) = &decision.origin else { continue };
            if decision.is_late {
                report.differs(
                    &origin.place,
                    "it drops answers or later packets, so the settings deny those flows \
                     as a whole",
                );
            } else if untranslated.is_some_and(|it| Rc::ptr_eq(it, origin)) {
                report.refuse(
                    &origin.place,
                    "only whole zones and destinations can do without the NAT, so other \
                     such flows are denied",
                );
            } else if self.forwards.iter().any(|it| Rc::ptr_eq(&it.origin, origin)) {
                report.differs(
                    &origin.place,
                    "a forward has one external address and takes all clients, so rules \
                     deny the other cases",
                );
            }
        }
    }
}
