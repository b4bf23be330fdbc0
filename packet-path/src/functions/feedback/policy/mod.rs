//! Turns the signals of one tenant into decisions. It is pure: a round has all that it reads.
//!
//! The policy's memory only holds recent signals. A new owner of the system shard begins without
//! it, and continues from the stored decisions.
//!
//! **Invariant:** A steady load causes no decision. Test: `a_steady_hour_has_no_decision`.

mod backends;
mod clients;
mod opinion;
#[cfg(test)]
mod tests;

use super::decision::{Action, Decision, POLICY, Subject};
use super::settings::Settings;
use super::signals::Signals;
use crate::functions::balancer::verdicts::BackendId;
use std::collections::BTreeMap;

/// The input of the policy.
#[derive(Clone, Copy, Debug)]
pub struct Round<'a> {
    pub settings: &'a Settings,
    /// The backends of each service that have a weight.
    pub services: &'a [Vec<BackendId>],
    /// The signals of all nodes, and the time that they cover.
    pub signals: &'a Signals,
    pub span_ms: u64,
    /// The tenant's stored decisions, also the expired ones.
    pub decisions: &'a [Decision],
    /// In seconds since 1970.
    pub now_s: u64,
}

/// A change of the decisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Make(Decision),
    /// The decision only gets a later expiry.
    Renew(Decision),
    Lift(Decision),
}

/// The memory of the policy for one tenant.
#[derive(Debug, Default)]
pub struct Policy {
    /// By the first backend of the service.
    services: BTreeMap<BackendId, backends::History>,
    clients: clients::Clients,
}

impl Policy {
    pub fn decide(&mut self, round: Round<'_>) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut before = core::mem::take(&mut self.services);
        for backends in round.services.iter().filter(|backends| backends.len() > 1) {
            let known = before.remove(&backends[0]).filter(|it| it.is_of(backends));
            let mut history = known.unwrap_or_else(|| backends::History::new(backends));
            history.decide(round, &mut steps);
            if !history.is_empty() {
                self.services.insert(backends[0], history);
            }
        }
        self.clients.decide(round, &mut steps);
        steps
    }
}

impl<'a> Round<'a> {
    /// Returns the policy's own decision on a subject, even if it has expired.
    fn last_on(self, subject: Subject) -> Option<&'a Decision> {
        self.decisions.iter().find(|it| it.subject == subject && it.is_of_policy())
    }

    /// Returns that decision while it lasts.
    fn own_on(self, subject: Subject) -> Option<&'a Decision> {
        self.last_on(subject).filter(|it| it.lasts_at(self.now_s))
    }

    /// Whether an operator has decided on a subject. The policy then leaves it alone.
    fn is_ordered(self, subject: Subject) -> bool {
        let is_order = |it: &Decision| !it.is_of_policy() && it.lasts_at(self.now_s);
        self.decisions.iter().any(|it| it.subject == subject && is_order(it))
    }

    fn decision(self, subject: Subject, action: Action, reason: String) -> Decision {
        Decision {
            subject,
            action,
            by: POLICY.to_owned(),
            reason,
            since_s: self.now_s,
            until_s: self.now_s + u64::from(self.settings.lifetime_s),
            measure: None,
            blocks: None,
        }
    }

    /// Renews a decision that is still right, once half of its lifetime is over.
    fn renewal(self, decision: &Decision) -> Option<Step> {
        let lifetime_s = u64::from(self.settings.lifetime_s);
        let is_due = decision.until_s.saturating_sub(self.now_s) <= lifetime_s / 2;
        is_due
            .then(|| Step::Renew(Decision { until_s: self.now_s + lifetime_s, ..decision.clone() }))
    }
}
