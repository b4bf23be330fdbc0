//! Turns matching rules into the result for a packet: flowbits, the order of actions, and `pass`.

use super::Inspection;
use super::flow::Marks;
use super::limits::Limit;
use crate::alert::{Action, Detail, RuleInfo};
use crate::rules::rule::{FlowbitChange, Rule};
use std::sync::Arc;

/// Most matches of one packet. A drop takes the place of an alert.
const MATCHES_MAX: usize = 64;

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
    /// Whether the match causes no alert, because its rule passes or has `noalert`.
    pub is_silent: bool,
    /// Names from the message.
    pub detail: Detail,
}

/// Where a rule has matched.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) offset: u64,
    pub(super) is_of_flow: bool,
    /// The index of the pending message.
    pub(super) message: Option<usize>,
}

pub(super) struct Report(Vec<Match>);

/// The lowest comes first, and never falls off.
fn precedence(action: Action, is_of_flow: bool) -> u8 {
    let of_action = match action {
        Action::Pass => 0,
        Action::Drop => 2,
        Action::Reject => 4,
        Action::Alert => return 6,
    };
    of_action + u8::from(!is_of_flow)
}

impl Report {
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(MATCHES_MAX))
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn matches(&self) -> &[Match] {
        &self.0
    }

    pub(super) fn finish(&mut self, marks: &mut Marks) {
        if let Some(first) = self.0.first().filter(|first| first.rule.action == Action::Pass) {
            marks.is_passed = first.is_of_flow;
            self.0.truncate(1);
        }
    }
}

impl Marks {
    pub(super) fn has_flowbits_of(&self, rule: &Rule) -> bool {
        let mut tests = rule.flowbit_tests.iter();
        tests.all(|test| test.bits.iter().any(|bit| self.flowbits.contains(bit) == test.is_set))
    }

    /// Returns false if a flowbit has no room.
    fn change_flowbit(&mut self, change: FlowbitChange) -> bool {
        let (bit, is_set) = match change {
            FlowbitChange::Set(bit) => (bit, true),
            FlowbitChange::Unset(bit) => (bit, false),
            FlowbitChange::Toggle(bit) => (bit, !self.flowbits.contains(&bit)),
        };
        if !is_set {
            self.flowbits.retain(|other| *other != bit);
        }
        !is_set || self.flowbits.contains(&bit) || self.flowbits.try_push(bit).is_ok()
    }
}

impl Inspection<'_> {
    /// Applies a rule that has matched in all its conditions.
    pub(super) fn report(&mut self, rule: &Rule, place: Place) {
        let limits = &mut self.work.matcher.limits;
        for change in &rule.flowbit_changes {
            if !self.marks.change_flowbit(*change) {
                limits.reach(Limit::Flowbits);
            }
        }
        let action = rule.info.action;
        if rule.is_silent && action == Action::Alert {
            return;
        }
        let Place { offset, is_of_flow, message } = place;
        let matches = &mut self.work.report.0;
        let own = precedence(action, is_of_flow);
        let index = matches.partition_point(|it| precedence(it.rule.action, it.is_of_flow) <= own);
        if matches.len() == MATCHES_MAX {
            limits.reach(Limit::Matches);
            if index == MATCHES_MAX {
                return;
            }
            matches.pop();
        }
        let found = Match {
            rule: Arc::clone(&rule.info),
            offset,
            is_of_flow,
            is_silent: rule.is_silent || action == Action::Pass,
            detail: self.work.pending.detail(message),
        };
        matches.insert(index, found);
    }
}
