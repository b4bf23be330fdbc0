//! Applies the log to a small model. The result is what each key held between two transactions, and
//! the expected outcome of each transaction.
//!
//! A shard's version counts its mutations from the first entry on, so the model knows all versions
//! too. Every other answer of the machine is a violation.

use super::checks::Violation;
use super::history::LogPosition;
use super::history::{History, Op};
use super::record::{Action, KeyNumber, Kind, OpId};
use crate::words;
use nearstate_store::{Outcome, Refusal, ShardId, Version};
use std::collections::BTreeMap;

/// The value of a key between two transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) holds: Option<(OpId, Version)>,
    /// The operation that began the span; `None` for the first one.
    pub(crate) by: Option<OpId>,
}

/// The first decision of an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decision {
    pub(crate) at: LogPosition,
    pub(crate) outcome: Outcome,
    /// The span that the operation began, or the span that it found if it changed nothing.
    pub(crate) span: usize,
}

/// The result of the replay; see the module documentation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replayed {
    pub(crate) spans: BTreeMap<KeyNumber, Vec<Span>>,
    pub(crate) decisions: BTreeMap<OpId, Decision>,
    pub(crate) violations: Vec<Violation>,
    /// Number of mutations of each shard so far.
    mutations: BTreeMap<ShardId, u64>,
}

const NOTHING: Span = Span { holds: None, by: None };

impl Replayed {
    /// Returns the span of a key with the value of an operation.
    pub(crate) fn span_of(&self, key: KeyNumber, op: OpId, version: Version) -> Option<usize> {
        let decision = self.decisions.get(&op)?;
        let span = self.spans.get(&key)?.get(decision.span)?;
        (span.holds == Some((op, version))).then_some(decision.span)
    }

    /// Returns the final value of all keys.
    pub(crate) fn end(&self) -> BTreeMap<KeyNumber, (OpId, Version)> {
        let spans = self.spans.iter();
        spans.filter_map(|(key, spans)| Some((*key, spans.last()?.holds?))).collect()
    }

    fn wrong(&mut self, property: &'static str, text: String) {
        self.violations.push(Violation { property, text });
    }

    /// Applies an operation, and compares its outcome with the expected one.
    fn decide(&mut self, op: OpId, asked: &Op, at: LogPosition, outcome: Outcome) {
        let spans = self.spans.entry(asked.key).or_insert_with(|| vec![NOTHING]);
        let may = takes_effect(asked.action, spans[spans.len() - 1].holds);
        let takes_effect = may && !may_decline(asked, outcome);
        if takes_effect {
            let mutations = self.mutations.entry(at.shard).or_default();
            *mutations += 1;
            let version = Version(*mutations);
            let writes = matches!(asked.action, Action::Put | Action::Create | Action::Swap(..));
            let holds = writes.then_some((op, version));
            spans.push(Span { holds, by: Some(op) });
        }
        let span = spans.len() - 1;
        let expected =
            if takes_effect { Outcome::Committed(at.index) } else { Outcome::ConditionFailed(0) };
        if outcome != expected && !may_decline(asked, outcome) {
            let text = format!(
                "{op} was {outcome}, but by {at} it is {expected}",
                outcome = words::outcome(outcome),
                expected = words::outcome(expected)
            );
            let is_expiry = matches!(asked.action, Action::Expire(_));
            self.wrong(if is_expiry { "T1" } else { "C2" }, text);
        }
        self.decisions.insert(op, Decision { at, outcome, span });
    }
}

/// Returns whether a shard only answered that another one has the slot, or will have it.
pub(crate) const fn is_redirected(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Elsewhere(_) | Outcome::Refused(Refusal::NotThisSlot))
}

/// Returns whether an action takes effect on a value.
fn takes_effect(action: Action, holds: Option<(OpId, Version)>) -> bool {
    match action {
        Action::Put => true,
        Action::Create => holds.is_none(),
        Action::Swap(expected, version) => holds == Some((expected, version)),
        Action::Delete => holds.is_some(),
        Action::Free(expected, version) => holds == Some((expected, version)),
        // Another check compares its time.
        Action::Expire(version) | Action::End(version) => {
            holds.is_some_and(|(_, held)| held == version)
        }
    }
}

/// Returns whether the machine may decline an operation although its conditions hold. A recently
/// used entry may not expire yet, and a pool may have no port.
const fn may_decline(asked: &Op, outcome: Outcome) -> bool {
    match asked.action {
        Action::Expire(_) => matches!(outcome, Outcome::ConditionFailed(0)),
        Action::Create => {
            let is_out =
                matches!(outcome, Outcome::Refused(Refusal::PoolEmpty | Refusal::QuotaReached));
            is_out && matches!(asked.key.kind(), Kind::Port)
        }
        _ => false,
    }
}

/// Applies the whole log.
pub(crate) fn replay(history: &History) -> Replayed {
    let mut replayed = Replayed::default();
    for (at, entry) in history.in_order() {
        if let Some(Version(counted)) = entry.mutations {
            replayed.mutations.insert(at.shard, counted);
        }
        for (op, outcome) in entry.decided.iter().filter(|(_, outcome)| !is_redirected(*outcome)) {
            let Some(asked) = history.ops.get(op) else {
                replayed.wrong("C2", format!("{op} is in the log, but was never requested"));
                continue;
            };
            if let Some(before) = replayed.decisions.get(op).copied() {
                if before.outcome != *outcome {
                    let text = format!(
                        "{op} was {}, and {} again",
                        words::outcome(before.outcome),
                        words::outcome(*outcome)
                    );
                    replayed.wrong("C2", text);
                }
                continue;
            }
            replayed.decide(*op, asked, at, *outcome);
        }
    }
    replayed
}
