//! The order in which rules are tried. It is Suricata's, because verdicts depend on it.

use crate::alert::Action;
use crate::rules::conditions::{Effect, Fact};
use crate::rules::rule::Rule;

/// Rules that write a kind of variable come before those that read it.
const fn stage(writes: bool, reads: bool) -> u8 {
    match (writes, reads) {
        (true, false) => 0,
        (true, true) => 1,
        (false, true) => 2,
        (false, false) => 3,
    }
}

pub(super) fn rank(rule: &Rule) -> impl Ord + use<> {
    let actions = [Action::Pass, Action::Drop, Action::Reject, Action::Alert];
    let facts = || rule.conditions.iter().map(|it| &it.fact);
    let flowints = stage(
        rule.effects.iter().any(|it| !matches!(it, Effect::Xbit { .. } | Effect::Bypass)),
        facts().any(|it| matches!(it, Fact::HasFlowint(_) | Fact::Flowint(..))),
    );
    let xbits = [false, true].map(|is_of_pair| {
        let is_changed = |it: &Effect| match it {
            Effect::Xbit { bit, .. } => bit.host.is_none() == is_of_pair,
            _ => false,
        };
        let is_read = |it: &Fact| matches!(it, Fact::Xbit(bit) if bit.host.is_none() == is_of_pair);
        stage(rule.effects.iter().any(is_changed), facts().any(is_read))
    });
    (
        actions.iter().position(|action| *action == rule.info.action),
        stage(!rule.flowbit_changes.is_empty(), !rule.flowbit_tests.is_empty()),
        flowints,
        xbits,
        rule.info.severity,
        rule.info.sid,
    )
}
