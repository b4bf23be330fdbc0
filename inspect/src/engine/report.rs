//! Turns matching rules into the result for a packet: the order and the reach of actions.

use super::Inspection;
use super::limits::Limit;
use crate::alert::{Action, Detail, RuleInfo};
use crate::buffer::Application;
use crate::rules::rule::Scope;
use std::sync::Arc;

/// Most matches of one packet. A drop takes the place of an alert.
pub(super) const MATCHES_MAX: usize = 64;

/// A rule that has matched.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Match {
    /// The rule.
    pub rule: Arc<RuleInfo>,
    /// Tells apart the matches of the rule in one direction of a flow.
    ///
    /// It is the end of the match in the stream, the start of the message, or a hash of the packet.
    pub offset: u64,
    /// Whether a drop or a pass holds for the rest of the flow.
    pub is_of_flow: bool,
    /// Whether the match causes no alert, by `pass`, `noalert` or `suppress`.
    pub is_silent: bool,
    /// Names from the message.
    pub detail: Detail,
    /// The protocol, if the message is only to be logged.
    #[doc(hidden)]
    pub logged: Option<Application>,
}

/// Where a rule has matched.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) offset: u64,
    pub(super) is_of_flow: bool,
    /// The index of the pending message.
    pub(super) message: Option<usize>,
}

pub(super) struct Report {
    /// All but passes, until the packet is finished.
    matches: Vec<Match>,
    /// The pass with the lowest index. As in Suricata, it hides even one for the whole flow.
    pass: Option<(u32, Match)>,
    pub(super) seen: Seen,
}

/// The kinds of rules that have matched.
#[derive(Default)]
pub(super) struct Seen {
    /// A drop of [`Scope::Flow`].
    flow_drop: bool,
    /// A pass that [needs a late protocol](Inspection::needs_late_protocol).
    late_pass: bool,
    /// A drop that does not.
    firm_drop: bool,
    pub(super) bypass: bool,
}

/// The lowest comes first, and never falls off.
fn precedence(action: Action, is_of_flow: bool) -> u8 {
    let of_action = match action {
        Action::Drop => 0,
        Action::Reject => 2,
        Action::Alert | Action::Pass => return 4,
    };
    of_action + u8::from(!is_of_flow)
}

impl Report {
    pub(super) fn new() -> Self {
        let matches = Vec::with_capacity(MATCHES_MAX);
        Self { matches, pass: None, seen: Seen::default() }
    }

    pub(super) fn clear(&mut self) {
        self.matches.clear();
        self.seen = Seen::default();
    }

    pub(super) fn matches(&self) -> &[Match] {
        &self.matches
    }

    fn drops(&self) -> bool {
        self.matches.first().is_some_and(|it| it.rule.action.drops())
    }

    /// Returns false if a match has no room.
    fn add(&mut self, found: Match) -> bool {
        let rank = |it: &Match| precedence(it.rule.action, it.is_of_flow);
        let at = self.matches.partition_point(|it| rank(it) <= rank(&found));
        let has_room = self.matches.len() < MATCHES_MAX;
        if at < MATCHES_MAX {
            self.matches.truncate(MATCHES_MAX - 1);
            self.matches.insert(at, found);
        }
        has_room
    }
}

impl Inspection<'_> {
    /// Applies a rule that has matched in all its conditions.
    pub(super) fn report(&mut self, index: u32, Place { offset, is_of_flow, message }: Place) {
        let rule = self.engine.rule(index);
        self.apply_effects(rule);
        let action = rule.info.action;
        let is_silent = rule.is_silent || self.view.is_suppressed(rule);
        if is_silent && action == Action::Alert {
            return;
        }
        let detail = self.work.pending.detail(message);
        let found = Match {
            rule: Arc::clone(&rule.info),
            offset,
            is_of_flow,
            is_silent,
            detail,
            logged: None,
        };
        let is_late = self.needs_late_protocol(rule);
        let report = &mut self.work.report;
        report.seen.firm_drop |= action.drops() && !is_late;
        report.seen.flow_drop |= rule.scope == Scope::Flow && action.drops();
        if action == Action::Pass && is_late {
            report.seen.late_pass = true;
            self.marks.later.has_late_pass |= is_of_flow;
        } else if action == Action::Pass {
            report.pass.take_if(|(earlier, _)| index < *earlier);
            report.pass.get_or_insert((index, found));
        } else if !report.add(found) {
            self.work.matcher.limits.reach(Limit::Matches);
        }
    }

    /// Lets a pass hide all other matches, and ends the inspection where a rule says so.
    pub(super) fn finish(&mut self) {
        let report = &mut self.work.report;
        let is_excused = report.seen.late_pass && !report.seen.firm_drop;
        if is_excused {
            report.matches.clear();
        }
        // Such a SYN is two packets in one. If a rule drops either, its sender repeats it bare.
        let is_doubtful = self.view.has_early_data && report.drops();
        let counts = |(index, _): &(u32, Match)| {
            let rule = self.engine.rule(*index);
            !is_doubtful || rule.scope == Scope::Flow && !rule.gate.needs_application()
        };
        let pass = report.pass.take().filter(counts);
        if report.seen.flow_drop {
            self.marks.later.has_hidden_drop = pass.is_some() || is_excused;
        }
        if let Some((_, pass)) = pass {
            self.marks.is_passed = pass.is_of_flow;
            report.matches.clear();
            report.matches.push(pass);
        }
        self.marks.is_passed |= report.seen.bypass && !report.drops();
    }
}
