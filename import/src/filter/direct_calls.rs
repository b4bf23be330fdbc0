//! Finds out whether outside hosts may call the inside endpoints of forwards directly.
//!
//! Rules see only the inside endpoint, so they allow both ways to it or none. The original can tell
//! them apart: by `ct status dnat`, and by rules before its NAT.

use super::Planner;
use super::decisions::{Decision, taken};
use super::forwards::Forward;
use super::program::{Action, Hook, Origin, Stage};
use super::ranges::Ranges;
use super::region::{Field, Region};
use crate::ImportError;
use std::rc::Rc;

const ALL_OR_NONE: &str = "outside hosts cannot call its inside port directly: the original denies \
    some direct calls, and the NAT refuses all or none";
const ONLY_DIRECT: &str = "hosts in networks without translation get no answers through it, and \
    may call its inside port only if the original allows them both ways";

impl Planner<'_> {
    /// Lets the NAT refuse direct calls, if the rules allow one that the original denies.
    pub(super) fn plan_direct_calls(&mut self, dnat: &[Decision]) -> Result<(), ImportError> {
        if self.policy.forwards.is_empty() {
            return Ok(());
        }
        let filters = self.filters_of_direct_calls()?;
        let budget = self.combiner.budget;
        let untranslated = self.policy.nat.untranslated();
        let from = |flows: &[Region], sources: &Ranges| {
            budget.product(flows, &[Region::of(Field::Source, sources)])
        };
        // The second pass of a hairpin comes from an address of the NAT.
        let own = self.policy.nat.pools.iter().map(|it| it.addresses).collect();
        let foreign = untranslated.without(&own);
        let mut passing = Vec::new();
        let mut guard = Vec::new();
        let origin = Rc::new(Origin {
            name: "no-direct-call".to_owned(),
            comments: vec!["The old gateway passes these flows only through a forward.".to_owned()],
            ..Origin::default()
        });
        for forward in &self.policy.forwards {
            let zone = self.combiner.site.zones_of(forward.inside);
            let calls = [forward.after(&forward.before()).with(Field::ToZone, zone)];
            let passed = self.passed_directly(forward, &calls, dnat, &filters)?;
            let denied = budget.difference(calls.to_vec(), &passed)?;
            if from(&calls, &foreign)?.iter().any(|it| self.combiner.site.forwards(it)) {
                self.flattener.report.differs(&forward.origin.place, ONLY_DIRECT);
            }
            // The NAT refuses no packet from there, so the rules must.
            let drop = |flows| Decision::new(flows, Action::Drop, &origin);
            guard.extend(from(&denied, &foreign)?.into_iter().map(drop));
            self.policy.refuses_direct_calls |=
                self.allows_any(&from(&denied, &untranslated.not())?)?;
            passing.push(from(&passed, &untranslated.not())?);
        }
        for (forward, passed) in self.policy.forwards.iter().zip(passing) {
            if self.policy.refuses_direct_calls && self.allows_any(&passed)? {
                self.flattener.report.differs(&forward.origin.place, ALL_OR_NONE);
            }
        }
        let rules = std::mem::take(&mut self.policy.rules);
        self.policy.rules = self.combiner.restricted(rules, &guard)?;
        Ok(())
    }

    /// Returns those decisions of the original that can differ for flows without translation.
    fn filters_of_direct_calls(&mut self) -> Result<Vec<Vec<Decision>>, ImportError> {
        let mut rules = self.flattener.program.chains.iter().flatten();
        let tests_nat = rules.any(|it| it.is_forward.is_some());
        let forwarded = std::mem::take(&mut self.flattener.forwarded);
        let mut filters = self.filters_of_flows(Hook::BeforeNat)?;
        if tests_nat {
            filters.extend(self.filters_of_flows(Hook::Filter)?);
        }
        self.flattener.forwarded = forwarded;
        Ok(filters)
    }

    /// Returns a hook's decisions on each kind of packet of a flow, by the flow's first packet.
    pub(super) fn filters_of_flows(
        &mut self,
        hook: Hook,
    ) -> Result<Vec<Vec<Decision>>, ImportError> {
        let [first, later, answer] =
            [Stage::First, Stage::Later, Stage::Answer].map(|it| self.at_hook(hook, it));
        Ok(vec![first?, later?, answer?.iter().map(|it| it.at(it.region.reversed())).collect()])
    }

    fn passed_directly(
        &self,
        forward: &Forward,
        calls: &[Region],
        dnat: &[Decision],
        filters: &[Vec<Decision>],
    ) -> Result<Vec<Region>, ImportError> {
        let budget = self.combiner.budget;
        // The forward's own translation leaves such a call as it is, and Linux does not mark it.
        let mut flows = taken(dnat, forward.action, calls, budget)?;
        flows.extend(taken(dnat, Action::Accept, calls, budget)?);
        filters.iter().try_fold(flows, |flows, it| taken(it, Action::Accept, &flows, budget))
    }

    fn allows_any(&self, flows: &[Region]) -> Result<bool, ImportError> {
        let allowed = taken(&self.policy.rules, Action::Accept, flows, self.combiner.budget)?;
        Ok(allowed.iter().any(|it| self.combiner.site.forwards(it)))
    }
}
