//! Turns a base chain with its jumps and returns into one list, of which the first match decides.

use super::decisions::{Decision, merge_runs};
use super::program::{Action, BaseChain, Hook, Program, Rule, Stage};
use super::region::{Budget, Field, Region};
use super::site::Site;
use crate::ImportError;
use crate::report::Report;
use crate::source::DEPTH_MAX;

/// The flows that reach a rule.
#[derive(Default)]
struct Scope {
    sure: Vec<Region>,
    /// They reach it or not, by a condition that the settings cannot test.
    doubtful: Vec<Region>,
}

pub(super) struct Flattener<'a> {
    pub(super) program: &'a Program,
    pub(super) site: &'a Site,
    pub(super) budget: &'a Budget,
    pub(super) report: &'a mut Report,
    /// The flows of port forwards, with their inside destination.
    pub(super) forwarded: Vec<Region>,
    /// Whether lists keep those of them that stay within one zone.
    pub(super) has_hairpins: bool,
}

/// One run through a base chain.
struct Walk {
    hook: Hook,
    stage: Stage,
    path: Vec<usize>,
    list: Vec<Decision>,
}

impl Flattener<'_> {
    /// Returns the decisions of a base chain on one kind of packet. The last one takes all.
    pub(super) fn decisions(
        &mut self,
        base: &BaseChain,
        stage: Stage,
    ) -> Result<Vec<Decision>, ImportError> {
        let mut walk = Walk { hook: base.hook, stage, path: Vec::new(), list: Vec::new() };
        let sure = Vec::from_iter(base.scope.and(&super::packets_of(stage)));
        self.enter(base.chain, Scope { sure, ..Scope::default() }, &mut walk)?;
        if base.policy != Action::Accept {
            walk.list.push(Decision::new(base.scope.clone(), base.policy, &base.origin));
        }
        walk.list.push(Decision::accept_all());
        Ok(merge_runs(walk.list))
    }

    fn enter(
        &mut self,
        chain: usize,
        mut scope: Scope,
        walk: &mut Walk,
    ) -> Result<(), ImportError> {
        walk.path.push(chain);
        self.budget.spend(self.program.chains[chain].len())?;
        let stage = walk.stage;
        for rule in self.program.chains[chain].iter().filter(|it| it.stages.contains(&stage)) {
            if scope.sure.is_empty() && scope.doubtful.is_empty() {
                break;
            }
            self.follow(rule, &mut scope, walk)?;
        }
        walk.path.pop();
        Ok(())
    }

    fn follow(
        &mut self,
        rule: &Rule,
        scope: &mut Scope,
        walk: &mut Walk,
    ) -> Result<(), ImportError> {
        let regions = self.regions_of(rule, walk.stage)?;
        let hairpins =
            if self.has_hairpins { self.packets_of_forwards(walk.stage) } else { Vec::new() };
        self.budget.spend(hairpins.len())?;
        let is_forwarded = |it: &Region| walk.hook < Hook::Filter || self.site.forwards(it);
        let among = |reaching: &[Region]| {
            let mut all = self.budget.product(reaching, &regions)?;
            all.retain(|it| is_forwarded(it) || hairpins.iter().any(|flows| flows.meets(it)));
            Ok::<_, ImportError>(all)
        };
        let mut matching = Scope { sure: among(&scope.sure)?, doubtful: among(&scope.doubtful)? };
        let is_used = !matching.sure.is_empty() || !matching.doubtful.is_empty();
        let is_imported = matching.sure.iter().chain(&matching.doubtful).any(is_forwarded);
        self.note(rule, is_imported);
        let Some(action) = rule.action.filter(|_| is_used) else { return Ok(()) };
        if matches!(action, Action::Return | Action::Goto(_)) {
            regions.iter().try_for_each(|it| self.budget.subtract(&mut scope.sure, it))?;
            match rule.doubt {
                Some(_) => scope.doubtful.extend(matching.sure.iter().cloned()),
                None => regions
                    .iter()
                    .try_for_each(|it| self.budget.subtract(&mut scope.doubtful, it))?,
            }
        } else if rule.doubt.is_none() && !matches!(action, Action::Jump(_)) {
            scope.sure.retain(|part| !regions.iter().any(|it| it.covers(part)));
        }
        if rule.doubt.is_some() {
            matching.doubtful.append(&mut matching.sure);
        }
        match action {
            Action::Return => {}
            Action::Jump(chain) | Action::Goto(chain) => {
                if walk.path.contains(&chain) || walk.path.len() >= DEPTH_MAX {
                    return Err(rule
                        .origin
                        .place
                        .error("the jumps form a loop, or are too deep: remove this one"));
                }
                self.enter(chain, matching, walk)?;
            }
            _ => walk.decide(rule, action, matching),
        }
        Ok(())
    }

    fn packets_of_forwards(&self, stage: Stage) -> Vec<Region> {
        let packets = |flows: &Region| match stage {
            Stage::First | Stage::Later => flows.clone(),
            Stage::Answer => flows.reversed(),
            _ => flows.ignoring(&[Field::Protocol, Field::SourcePort, Field::Port]).reversed(),
        };
        self.forwarded.iter().map(packets).collect()
    }

    fn regions_of(&self, rule: &Rule, stage: Stage) -> Result<Vec<Region>, ImportError> {
        let Some(is_forward) = rule.is_forward else { return Ok(rule.regions.clone()) };
        let forwarded = self.packets_of_forwards(stage);
        match is_forward {
            true => self.budget.product(&rule.regions, &forwarded),
            false => self.budget.difference(rule.regions.clone(), &forwarded),
        }
    }

    fn note(&mut self, rule: &Rule, is_used: bool) {
        let place = &rule.origin.place;
        let closes = matches!(rule.action, Some(Action::Drop | Action::Reject));
        if let Some(name) = rule.stranger.as_ref().filter(|_| rule.action.is_some()) {
            self.report.refuse(
                place,
                &format!("the interface {name} is unknown: name it with --inside or --outside"),
            );
        }
        if !is_used {
            return;
        }
        rule.origin.is_used.set(true);
        let result =
            if closes { "so they deny all that it might match" } else { "so it allows nothing" };
        match (&rule.effect, &rule.doubt, rule.action) {
            (Some(effect), _, _) if closes => {
                self.report.refuse(place, &format!("settings have no {effect}, {result}"))
            }
            (Some(effect), ..) => self.report.refuse(place, &format!("settings have no {effect}")),
            (None, Some(doubt), Some(_)) => {
                self.report.refuse(place, &format!("settings cannot test {doubt}, {result}"))
            }
            (None, _, None) if rule.logs => {
                self.report.differs(place, "only a rule with a verdict logs: add `log` to one")
            }
            (None, _, None) => self
                .report
                .apart(place, "nodes count, offload and clamp segment sizes without a rule"),
            (None, None, Some(_)) => {}
        }
    }
}

impl Walk {
    fn decide(&mut self, rule: &Rule, action: Action, Scope { sure, mut doubtful }: Scope) {
        // A flow that may be translated must leave neither with nor without translation.
        let unclear = doubtful.extract_if(.., |_| matches!(self.hook, Hook::Dnat | Hook::Snat));
        let unclear =
            Vec::from_iter(unclear.map(|it| Decision::new(it, Action::Drop, &rule.origin)));
        let opens = !matches!(action, Action::Drop | Action::Reject);
        let regions = sure.into_iter().chain(doubtful.into_iter().filter(|_| !opens));
        self.list.extend(
            regions
                .map(|it| Decision { logs: rule.logs, ..Decision::new(it, action, &rule.origin) }),
        );
        self.list.extend(unclear);
    }
}
