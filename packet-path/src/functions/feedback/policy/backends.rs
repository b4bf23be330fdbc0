//! Lowers the weights of the backends that are worse than the others of their service.
//!
//! **Invariant:** A step at most halves a weight, and none goes below a tenth. At most a third of
//! the backends are lowered, or one of two if it fails. Test: `random_signals_keep_all_guards`.

use super::opinion::Opinion;
use super::{Round, Step};
use crate::functions::balancer::verdicts::BackendId;
use crate::functions::feedback::decision::{Action, Decision, Measure, Subject};
use crate::functions::feedback::signals::BackendSignals;
use std::collections::VecDeque;

/// The scores below which a weight falls, and above which it rises.
const LOWER_BELOW: f64 = 0.7;
const RAISE_ABOVE: f64 = 0.9;
const RAISE_PERCENT: u8 = 10;
/// A backend keeps so much, so that its samples go on.
const PERCENT_MIN: u8 = 10;
/// Most rounds over which samples are collected.
const ROUNDS_MAX: usize = 24;

/// The recent signals of one service.
#[derive(Debug)]
pub(super) struct History {
    backends: Vec<BackendId>,
    /// The newest first, each in the order of the backends.
    rounds: VecDeque<Vec<BackendSignals>>,
    /// For each backend, the rounds since its weight has changed. No sample causes two changes.
    fresh_rounds: Vec<usize>,
}

/// A backend with opinions on it.
struct Case<'a> {
    number: usize,
    subject: Subject,
    decision: Option<&'a Decision>,
    opinions: Vec<Opinion>,
}

impl History {
    pub(super) fn new(backends: &[BackendId]) -> Self {
        let fresh_rounds = vec![0; backends.len()];
        Self { backends: backends.to_vec(), rounds: VecDeque::new(), fresh_rounds }
    }

    pub(super) fn is_of(&self, backends: &[BackendId]) -> bool {
        self.backends == backends
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rounds.iter().flatten().all(|it| *it == BackendSignals::default())
    }

    pub(super) fn decide(&mut self, round: Round<'_>, steps: &mut Vec<Step>) {
        let newest = self.backends.iter().map(|id| round.signals.backends.get(id).copied());
        self.rounds.push_front(newest.map(Option::unwrap_or_default).collect());
        self.rounds.truncate(ROUNDS_MAX);
        self.fresh_rounds.iter_mut().for_each(|rounds| *rounds = ROUNDS_MAX.min(*rounds + 1));
        let mut cases = Vec::new();
        let mut lowered = 0;
        for (number, opinions) in self.opinions().into_iter().enumerate() {
            let subject = Subject::Backend(self.backends[number]);
            let decision = round.own_on(subject);
            let is_ordered = round.is_ordered(subject);
            lowered += usize::from(decision.is_some() || is_ordered);
            cases.extend((!is_ordered).then_some(Case { number, subject, decision, opinions }));
        }
        let badness = |case: &Case<'_>| case.complaint().map_or(1.0, Opinion::score);
        cases.sort_by(|one, other| badness(one).total_cmp(&badness(other)));
        for case in cases {
            let fails = case.complaint().is_some_and(|it| it.measure.is_of_failures());
            let lowered_max = (self.backends.len() / 3).max(fails.into());
            if case.decision.is_none() && lowered >= lowered_max {
                continue;
            }
            let Some(step) = case.step(round) else { continue };
            lowered += usize::from(case.decision.is_none());
            if !matches!(step, Step::Renew(_)) {
                self.fresh_rounds[case.number] = 0;
            }
            steps.push(step);
        }
    }

    /// Judges each backend by each measure, over the fewest rounds that give a clear answer.
    fn opinions(&self) -> Vec<Vec<Opinion>> {
        let is_unclear =
            |it: Opinion| it.score() < LOWER_BELOW && it.score_at_best() >= LOWER_BELOW;
        let mut all = vec![[None; Measure::ALL.len()]; self.backends.len()];
        let mut sums = vec![BackendSignals::default(); self.backends.len()];
        for (age, round) in self.rounds.iter().enumerate() {
            sums.iter_mut().zip(round).for_each(|(sum, signals)| sum.add(signals));
            for (at, measure) in Measure::ALL.into_iter().enumerate() {
                for (number, opinion) in measure.compare(&sums).into_iter().enumerate() {
                    let known = &mut all[number][at];
                    if age < self.fresh_rounds[number] && known.is_none_or(is_unclear) {
                        *known = opinion.or(*known);
                    }
                }
            }
        }
        all.into_iter().map(|own| own.into_iter().flatten().collect()).collect()
    }
}

impl Case<'_> {
    /// Returns the worst opinion that chance does not explain.
    fn complaint(&self) -> Option<Opinion> {
        let bad = self.opinions.iter().filter(|it| it.score_at_best() < LOWER_BELOW);
        bad.min_by(|one, other| one.score().total_cmp(&other.score())).copied()
    }

    fn step(&self, round: Round<'_>) -> Option<Step> {
        let percent = match self.decision.map(|it| it.action) {
            Some(Action::Weight { percent }) => percent,
            _ => 100,
        };
        let weigh = |percent, measure, reason| {
            let decision = round.decision(self.subject, Action::Weight { percent }, reason);
            Some(Step::Make(Decision { measure: Some(measure), ..decision }))
        };
        if let Some(complaint) = self.complaint() {
            let scaled = (f64::from(percent) * complaint.score().max(0.5)).ceil() as u8;
            return match scaled.max(PERCENT_MIN) {
                lower if lower < percent => weigh(lower, complaint.measure, complaint.reason()),
                _ => round.renewal(self.decision?),
            };
        }
        let decision = self.decision?;
        let opinion = self.opinions.iter().find(|it| Some(it.measure) == decision.measure)?;
        match percent.saturating_add(RAISE_PERCENT) {
            _ if opinion.score() <= RAISE_ABOVE => round.renewal(decision),
            100.. => Some(Step::Lift(decision.clone())),
            higher => weigh(higher, opinion.measure, format!("it recovers: {}", opinion.reason())),
        }
    }
}
