//! Limits the clients that crowd out others or misbehave, and blocks those that go on.
//!
//! **Invariant:** A block follows a limit, and rests on completed connections or on reports. Test:
//! `forged_syns_cause_a_limit_but_never_a_block`.

use super::{Round, Step};
use crate::functions::feedback::decision::{Action, Decision, Subject};
use crate::functions::feedback::settings::{BLOCK_S_MAX, FLOWS_PER_S_MAX};
use crate::functions::feedback::signals::{ClientKey, ClientSignals};
use std::collections::BTreeMap;

/// The first rounds with traffic only show what is usual. So do those after a long silence.
const LEARNING_ROUNDS: u32 = 3;
const SILENCE_ROUNDS: u32 = 12;
/// A client stands out with so many times its usual rate.
const SURGE_FACTOR: f64 = 2.0;
/// The factors by which a usual rate may rise and fall in a round.
const USUAL_RISE: f64 = 1.05;
const USUAL_FALL: f64 = 0.99;
/// The rounds in a row that lead to a limit, and those under it that lead to a block.
const LIMIT_ROUNDS: u32 = 2;
const BLOCK_ROUNDS: u32 = 6;
/// The reported bad events from which a client is judged, and the share that a round keeps.
const BAD_EVENTS_MIN: f64 = 20.0;
const EVENTS_KEPT: f64 = 0.95;
/// A client with bad reports gets one of so many parts of `client_flows_per_s`.
const REPORTED_PARTS: u32 = 10;
/// Most clients that the policy remembers, and most on which it has decided at one time.
const REMEMBERED_MAX: usize = 1024;
const RESTRICTED_MAX: usize = 32;

/// The memory of the policy for the clients of one tenant.
#[derive(Debug, Default)]
pub(super) struct Clients {
    known: BTreeMap<ClientKey, Conduct>,
    busy_rounds: u32,
    silent_rounds: u32,
}

#[derive(Clone, Copy, Debug, Default)]
struct Conduct {
    /// New flows a second in its busier rounds.
    usual: f64,
    /// Rounds in a row in which it has stood out.
    bad_rounds: u32,
    /// The reported events since the last decision. They fade.
    good: f64,
    bad: f64,
}

/// One client in one round. Rates count a second.
#[derive(Clone, Copy)]
struct Case<'a> {
    round: Round<'a>,
    subject: Subject,
    opened: f64,
    half_open: f64,
    proven: f64,
    /// The new flows of all other clients.
    others: f64,
    is_learning: bool,
}

impl Clients {
    pub(super) fn decide(&mut self, round: Round<'_>, steps: &mut Vec<Step>) {
        self.note_traffic(round);
        let mut all = core::mem::take(&mut self.known);
        for client in round.signals.clients.keys() {
            all.entry(*client).or_default();
        }
        let is_restriction = |it: &&Decision| {
            it.is_of_policy()
                && it.lasts_at(round.now_s)
                && matches!(it.subject, Subject::Client(_))
        };
        let mut restricted = round.decisions.iter().filter(is_restriction).count();
        for (client, mut conduct) in all {
            let signals = round.signals.clients.get(&client).copied().unwrap_or_default();
            let case = self.case(round, client, signals);
            if round.settings.sparing(&client.prefix()).is_some() {
                continue;
            }
            conduct.good = conduct.good * EVENTS_KEPT + signals.good as f64;
            conduct.bad = conduct.bad * EVENTS_KEPT + signals.bad as f64;
            let step = match round.own_on(case.subject) {
                _ if round.is_ordered(case.subject) => None,
                Some(decision) => case.under(decision, &mut conduct),
                None => {
                    let limit = case.limit(&mut conduct).filter(|_| restricted < RESTRICTED_MAX);
                    restricted += usize::from(limit.is_some());
                    limit.map(Step::Make)
                }
            };
            if let Some(Step::Make(_)) = step {
                conduct = Conduct { usual: conduct.usual, ..Conduct::default() };
            }
            steps.extend(step);
            let is_busy = conduct.usual * SURGE_FACTOR > case.allowed();
            if is_busy || conduct.bad_rounds > 0 || conduct.bad >= 0.5 {
                self.known.insert(client, conduct);
            }
        }
        self.forget_surplus();
    }

    fn note_traffic(&mut self, round: Round<'_>) {
        if round.signals.clients.values().any(|client| client.opened > 0) {
            (self.busy_rounds, self.silent_rounds) = (self.busy_rounds.saturating_add(1), 0);
        } else if self.silent_rounds < SILENCE_ROUNDS {
            self.silent_rounds += 1;
        } else {
            self.busy_rounds = 0;
        }
    }

    fn case<'a>(&self, round: Round<'a>, client: ClientKey, signals: ClientSignals) -> Case<'a> {
        let rate = |count: u64| count as f64 * 1000.0 / round.span_ms.max(1) as f64;
        Case {
            round,
            subject: Subject::Client(client.prefix()),
            opened: rate(signals.opened),
            half_open: rate(signals.accepted.saturating_sub(signals.established)),
            proven: rate(signals.proven),
            others: rate(round.signals.opened.saturating_sub(signals.opened)),
            is_learning: self.busy_rounds <= LEARNING_ROUNDS,
        }
    }

    /// Forgets the clients with the least traffic and the fewest bad reports.
    fn forget_surplus(&mut self) {
        if self.known.len() > REMEMBERED_MAX {
            let weight = |it: &Conduct| it.usual + it.bad + f64::from(it.bad_rounds) * 1e9;
            let mut all: Vec<_> = core::mem::take(&mut self.known).into_iter().collect();
            all.sort_by(|(_, one), (_, other)| weight(other).total_cmp(&weight(one)));
            self.known = all.into_iter().take(REMEMBERED_MAX).collect();
        }
    }
}

impl Conduct {
    fn complaint(&self) -> Option<String> {
        let Self { good, bad, .. } = self;
        let is_bad = *bad >= BAD_EVENTS_MIN && bad > good;
        is_bad.then(|| format!("services report {bad:.0} bad and {good:.0} good events"))
    }
}

impl Case<'_> {
    fn allowed(self) -> f64 {
        self.round.settings.client_flows_per_s.into()
    }

    /// Says how the client's flows stand out, if they do.
    fn surge(self, usual: f64) -> Option<String> {
        let Self { opened, half_open, others, .. } = self;
        if self.is_learning || opened <= self.allowed().max(usual * SURGE_FACTOR) {
            None
        } else if half_open > self.allowed().max(opened / 2.0) {
            Some(format!("it leaves {half_open:.0} connections/s half-open"))
        } else {
            // A lone client harms no other.
            (others > 0.0 && opened > others)
                .then(|| format!("it opens {opened:.0} flows/s, and all others {others:.0}"))
        }
    }

    /// Judges a client without a decision.
    fn limit(self, conduct: &mut Conduct) -> Option<Decision> {
        let surge = self.surge(conduct.usual);
        if surge.is_some() {
            conduct.bad_rounds = conduct.bad_rounds.saturating_add(1);
        } else {
            let most = self.allowed().max(conduct.usual * USUAL_RISE);
            let seen = if self.is_learning { self.opened } else { self.opened.min(most) };
            (conduct.usual, conduct.bad_rounds) = (seen.max(conduct.usual * USUAL_FALL), 0);
        }
        let allowed = self.round.settings.client_flows_per_s;
        let (flows_per_s, reason) = match conduct.complaint() {
            Some(complaint) => (allowed.div_ceil(REPORTED_PARTS), complaint),
            None if conduct.bad_rounds < LIMIT_ROUNDS => return None,
            None => ((conduct.usual as u32).clamp(allowed, FLOWS_PER_S_MAX), surge?),
        };
        let blocks = self.round.last_on(self.subject).and_then(|last| last.blocks);
        let action = Action::Limit { flows_per_s };
        Some(Decision { blocks, ..self.round.decision(self.subject, action, reason) })
    }

    /// Judges a client on which the policy has decided.
    fn under(self, decision: &Decision, conduct: &mut Conduct) -> Option<Step> {
        let Action::Limit { flows_per_s } = decision.action else {
            *conduct = Conduct { usual: conduct.usual, ..Conduct::default() };
            return None;
        };
        let limit = f64::from(flows_per_s);
        let opened = self.opened;
        // Any host can forge the excess. Only the client itself can use up the limit.
        let presses = opened > limit * SURGE_FACTOR && self.proven >= limit / 2.0;
        conduct.bad_rounds = if presses { conduct.bad_rounds + 1 } else { 0 };
        let pressure = (conduct.bad_rounds >= BLOCK_ROUNDS)
            .then(|| format!("it still tries {opened:.0} flows/s"));
        let Some(cause) = conduct.complaint().or(pressure) else {
            return self.round.renewal(decision).filter(|_| opened > limit);
        };
        let earlier = decision.blocks.unwrap_or(0);
        let block_s = u64::from(self.round.settings.block_s) << earlier.min(20);
        let reason = format!("{cause}, despite a limit of {flows_per_s}/s");
        Some(Step::Make(Decision {
            until_s: self.round.now_s + block_s.min(BLOCK_S_MAX.into()),
            blocks: Some(earlier.saturating_add(1)),
            ..self.round.decision(self.subject, Action::Block, reason)
        }))
    }
}
