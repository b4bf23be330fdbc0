//! What a firewall rule does besides its verdict: it counts, logs and rejects.
//!
//! This stage wraps the firewall only if the rules need that. If a chain has no other stage of the
//! interface, a pipe runs its plain loop and carries the outcomes out itself (`pipe/rule_counts`).

#[cfg(test)]
mod tests;

use super::domains;
use crate::extension::{
    Call, Counter, Definition, Halt, Loss, PacketFunction, Phase, SettingsError, Setup, Term,
};
use crate::nf::decisions::RuleNumber;
use crate::nf::rules::{Action, FullRule, RuleSet};
use std::sync::Arc;

const ALLOWED: Term = Term::new("allowed", "A rule has allowed a new flow, or an answer of ICMP.");
const DENIED: Term = Term::new("denied", "A rule has denied or rejected the packet.");

pub(crate) static RULES: Definition =
    Definition::new("rules", "Counts, logs and rejects by the firewall's rules.", build)
        .part_of("firewall")
        .in_phase(Phase::Rules)
        .counters(&[ALLOWED])
        .reasons(&[DENIED])
        .losses(&[Loss::of_node("its share of the rules' counters")]);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let rules = setup.built().firewall_rules();
    if let Some((section, rules)) = setup.chain().firewall.as_ref().zip(rules)
        && section.counts(rules)
    {
        let outcomes = rules.all().iter().map(|rule| Outcome::of(rule, setup)).collect();
        let stage = RuleOutcomes { rules: rules.clone(), outcomes };
        setup.wrap_whole(stage.clone());
        domains::add(&mut setup.borrowing(&domains::DOMAINS), stage, section)?;
    }
    Ok(())
}

/// What follows from the decision of one rule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    pub(crate) counter: Counter,
    pub(crate) logs: bool,
    /// The drop of a denying rule. It raises the counter.
    pub(crate) denial: Option<Halt>,
}

impl Outcome {
    fn of(rule: &FullRule, setup: &mut Setup<'_>) -> Self {
        let logs = rule.logs;
        if rule.action == Action::Allow {
            return Self { counter: setup.counter(&ALLOWED, rule.label()), logs, denial: None };
        }
        let reason = setup.labelled_reason(&DENIED, rule.label());
        let denial = Some(if rule.rejects { reason.reject() } else { reason.drop() });
        Self { counter: reason.counter(), logs, denial }
    }
}

/// The stage around the firewall.
#[derive(Clone, Debug)]
pub(crate) struct RuleOutcomes {
    pub(super) rules: RuleSet,
    /// One for each rule.
    outcomes: Arc<[Outcome]>,
}

impl RuleOutcomes {
    #[inline]
    pub(crate) fn of(&self, rule: RuleNumber) -> Option<&Outcome> {
        self.outcomes.get(rule.position())
    }
}

impl PacketFunction for RuleOutcomes {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        // A function of another program may have run a firewall with other rules.
        call.decisions().rule = None;
        let verdict = call.inner();
        let decisions = *call.decisions();
        let Some(rule) = decisions.rule else { return verdict };
        let Some(&Outcome { counter, logs, denial }) = self.of(rule) else { return verdict };
        if self.rules.all()[rule.position()].domains.is_some() {
            call.remark(|| {
                format!("the domain decides, from {}", self.rules.words_for(rule.position()))
            });
            return verdict;
        }
        if let Some(halt) = denial {
            if logs {
                call.log(counter);
            }
            return Err(halt);
        }
        call.remark(|| self.rules.words_for(rule.position()));
        // Of two nodes that open one flow, only one commits.
        if decisions.opens_flow {
            call.count_commit(counter, 1);
            if logs {
                call.log_commit(counter);
            }
        } else {
            call.count(counter, 1);
            if logs {
                call.log(counter);
            }
        }
        verdict
    }
}
