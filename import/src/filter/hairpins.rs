//! Denies the calls of forwards by inside hosts, unless the original passes them.
//!
//! `judges_hairpins` denies those that the rules between zones deny. The original may deny more,
//! because its forwards may take only packets from outside.

use super::Planner;
use super::decisions::{Combiner, Decision, taken};
use super::forwards::Forward;
use super::program::{Action, Hook, Origin};
use super::ranges::Ranges;
use super::region::{Field, Region};
use super::site::OUTSIDE;
use crate::ImportError;
use std::rc::Rc;

const TWO_PASSES: &str = "inside hosts reach this forward only if rules let them out to its port, \
    let the NAT's address in, and allow a direct call from their zone";

fn from_inside(flows: Region) -> Region {
    flows.with(Field::FromZone, Ranges::of([OUTSIDE]).not())
}

impl Planner<'_> {
    pub(super) fn denied_hairpins(
        &mut self,
        dnat: &[Decision],
    ) -> Result<Vec<Decision>, ImportError> {
        let forwards = self.policy.forwards.clone();
        let budget = self.combiner.budget;
        let called = Ranges::of(forwards.iter().map(|it| it.external));
        let mut denied =
            vec![from_inside(Region::of_family(&Ranges::ipv4())).with(Field::Destination, called)];
        let mut filters = Vec::new();
        for forward in &forwards {
            let calls = taken(dnat, forward.action, &[from_inside(forward.before())], budget)?;
            if filters.is_empty() && !calls.is_empty() {
                filters = self.filters_of_hairpins()?;
            }
            let flows = self.passed(forward, &calls, &filters)?;
            let called = |it| forward.called(it).ignoring(&[Field::ToZone]);
            let passed = Vec::from_iter(flows.iter().map(called));
            self.policy.hairpins.push(flows);
            if passed.iter().any(|it| self.combiner.site.forwards(it)) {
                self.flattener.report.differs(&forward.origin.place, TWO_PASSES);
            }
            denied = budget.difference(denied, &passed)?;
        }
        let origin = Rc::new(Origin {
            name: "no-hairpin".to_owned(),
            comments: vec!["The old gateway passes no such call of a forward.".to_owned()],
            ..Origin::default()
        });
        let denied = denied.into_iter().map(|it| it.with(Field::ToZone, Ranges::of([OUTSIDE])));
        let denied = denied.filter(|it| self.combiner.site.forwards(it));
        Ok(denied.map(|it| Decision::new(it, Action::Drop, &origin)).collect())
    }

    /// Returns the original's decisions on each kind of packet of translated flows from inside.
    fn filters_of_hairpins(&mut self) -> Result<Vec<Vec<Decision>>, ImportError> {
        let inside = self.flattener.forwarded.iter().cloned().map(from_inside).collect();
        let outside = std::mem::replace(&mut self.flattener.forwarded, inside);
        self.flattener.has_hairpins = true;
        let filters = self.filters_of_flows(Hook::Filter);
        self.flattener.forwarded = outside;
        self.flattener.has_hairpins = false;
        filters
    }

    /// Returns the calls that all filters pass, as their server gets them.
    fn passed(
        &self,
        forward: &Forward,
        calls: &[Region],
        filters: &[Vec<Decision>],
    ) -> Result<Vec<Region>, ImportError> {
        let budget = self.combiner.budget;
        let zone = self.combiner.site.zones_of(forward.inside);
        let mut flows = Vec::from_iter(
            calls.iter().map(|it| forward.after(it).with(Field::ToZone, zone.clone())),
        );
        for filter in filters {
            flows = taken(filter, Action::Accept, &flows, budget)?;
        }
        Ok(flows)
    }

    /// Names the zones that lose a call of a forward, because the rules deny the direct one.
    pub(super) fn report_lost_hairpins(&mut self) -> Result<(), ImportError> {
        let Combiner { site, budget } = self.combiner;
        for (forward, flows) in self.policy.forwards.iter().zip(&self.policy.hairpins) {
            let allowed = taken(&self.policy.rules, Action::Accept, flows, budget)?;
            let lost = budget.difference(flows.clone(), &allowed)?;
            let loses = |zone: &(u128, _)| {
                let from = Ranges::of([zone.0]).without(&site.zones_of(forward.inside));
                let own = Region::of(Field::FromZone, &from);
                !from.is_empty()
                    && lost.iter().filter_map(|it| it.and(&own)).any(|it| site.forwards(&it))
            };
            let names = Vec::from_iter((0..).zip(&site.zones).filter(loses).map(|it| &*it.1.name));
            if !names.is_empty() {
                let why = format!(
                    "hosts in {} no longer reach this forward, until a rule lets them call its \
                     server directly",
                    names.join(", ")
                );
                self.flattener.report.differs(&forward.origin.place, &why);
            }
        }
        Ok(())
    }
}
