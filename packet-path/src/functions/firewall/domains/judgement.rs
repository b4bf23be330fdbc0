//! Decides on a claim by the firewall's rules, and tells counters, log and report.

use super::{Domains, answers};
use crate::extension::{Call, Counter, Halt};
use crate::functions::firewall::entry::PROVISIONAL;
use crate::functions::firewall::{Flow, judge};
use crate::functions::reassembly::Ruling;
use crate::nf::decisions::RuleNumber;
use crate::nf::rules::{FullRule, Point};
use crate::nf::state_key;
use crate::packet::Transport;
use nearstate_inspect::domains::{Claim, Domain};
use nearstate_inspect::{Alert, Audience};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Key, Value};

/// The first packet of a flow.
#[derive(Clone, Copy)]
pub(super) struct Opening {
    pub(super) side: Side,
    pub(super) tuple: FlowTuple,
    pub(super) rule_epoch: u64,
    pub(super) is_provisional: bool,
}

impl Opening {
    pub(super) fn of(call: &mut Call<'_>) -> Result<Option<Self>, Halt> {
        let key = state_key::firewall(call.tenant(), &call.tuple());
        Ok(call.peek(call.slot(), &key)?.and_then(|entry| Self::decode(&key, &entry.value)))
    }

    fn decode(key: &Key, value: &Value) -> Option<Self> {
        Flow::decode(value).map(|it| Self {
            side: it.opened_from,
            tuple: it.opening(key),
            rule_epoch: it.rule_epoch,
            is_provisional: value.0[0] & PROVISIONAL != 0,
        })
    }
}

#[derive(Clone, Copy)]
pub(super) struct Judgement {
    /// The position of the deciding rule.
    rule: Option<usize>,
    ground: Ground,
    pub(super) ruling: Ruling,
    /// Whether the firewall has left the decision to the domain, and so has not counted it.
    was_awaited: bool,
}

/// What the rules have judged. Entries of blocked flows have these numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ground {
    Domain = 0,
    NoDomain = 1,
    Unclear = 2,
    Unresolved = 3,
}

const GROUNDS: [&str; 4] = [
    "for its domain",
    "because it has no domain",
    "because its name or request is unclear",
    "because DNS has not given its address for its domain",
];

impl Judgement {
    /// Returns the number for [`describe_denial`].
    pub(super) fn code(self) -> u32 {
        self.rule.map_or(0, |at| at as u32 + 1) << 2 | self.ground as u32
    }
}

pub(crate) fn describe_denial(code: u32) -> String {
    let ground = GROUNDS[code as usize & 3];
    match code >> 2 {
        0 => format!("the firewall has denied the flow {ground}"),
        rule => format!("rule number {rule} has denied the flow {ground}"),
    }
}

impl Domains {
    /// Whether the first rule for a flow has domains.
    pub(super) fn awaits_domain(&self, Opening { side, tuple, .. }: &Opening) -> bool {
        let rules = &self.stage.rules;
        rules
            .position(&Point::of_flow(*side, tuple))
            .is_some_and(|at| rules.all()[at].domains.is_some())
    }

    /// Marks the requested entry, because the rules may change while the flow awaits its domain.
    pub(super) fn mark_provisional(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        if !matches!(call.packet().parsed.transport, Transport::Tcp { .. } | Transport::Udp) {
            return Ok(());
        }
        let key = state_key::firewall(call.tenant(), &call.tuple());
        let requested = call.requested(&key).and_then(|it| Opening::decode(&key, it.value));
        let Some(new) = requested else { return Ok(()) };
        let old = Opening::of(call)?.filter(|old| old.rule_epoch == new.rule_epoch);
        let is_provisional = old.is_some_and(|old| old.is_provisional)
            || new.rule_epoch == self.rule_epoch && self.wants_domain(&new);
        if let Some(write) = call.requested(&key).filter(|_| is_provisional) {
            write.value.0[0] |= PROVISIONAL;
        }
        Ok(())
    }

    fn first_rule(
        &self,
        call: &mut Call<'_>,
        flow: &Opening,
        domain: Option<&Domain>,
    ) -> Result<(Option<usize>, Ground), Halt> {
        let rules = &self.stage.rules;
        let point = Point::of_flow(flow.side, &flow.tuple);
        let holds = |rule: &FullRule| rule.domains.as_ref().is_none_or(|it| it.holds(domain));
        let needs_answer = |rule: &FullRule| rule.domains.iter().any(|it| it.needs_answer);
        let first = rules.position_among(&point, holds);
        match domain.filter(|_| first.is_some_and(|at| needs_answer(&rules.all()[at]))) {
            Some(domain) if !answers::has(call, domain, flow.tuple.destination.address)? => {
                count(call, self.unresolved);
                Ok((
                    rules.position_among(&point, |rule| !needs_answer(rule) && holds(rule)),
                    Ground::Unresolved,
                ))
            }
            _ => Ok((first, domain.map_or(Ground::NoDomain, |_| Ground::Domain))),
        }
    }

    pub(super) fn judge(
        &self,
        call: &mut Call<'_>,
        flow: &Opening,
        claim: &Claim,
    ) -> Result<Judgement, Halt> {
        let rules = &self.stage.rules;
        let was_awaited = self.awaits_domain(flow);
        let domain = if let Claim::Domain(domain) = claim { Some(domain) } else { None };
        let (rule, mut ground) = self.first_rule(call, flow, domain)?;
        if *claim == Claim::Unclear && was_awaited {
            count(call, self.unclear);
            ground = Ground::Unclear;
        }
        // If its own rules could not have allowed it, an invitation has opened the flow.
        let is_invited = || {
            flow.rule_epoch == self.rule_epoch
                && rules.first_match(flow.side, &flow.tuple).is_none()
        };
        let found = rule.map(|at| rules.match_at(at));
        let ruling = match judge(rules, found, flow.side, &flow.tuple, is_invited) {
            None if ground == Ground::Unclear => {
                return Ok(Judgement { rule: None, ruling: Ruling::Block, ground, was_awaited });
            }
            None => Ruling::Pass,
            Some(_) if rule.is_some_and(|at| rules.all()[at].rejects) => Ruling::BlockAndReject,
            Some(_) => Ruling::Block,
        };
        Ok(Judgement { rule, ruling, ground, was_awaited })
    }

    /// No packet waits for the report.
    pub(super) fn announce(
        &self,
        call: &mut Call<'_>,
        judgement: Judgement,
        event: Option<&Alert>,
    ) {
        let Judgement { rule, ruling, was_awaited, .. } = judgement;
        let is_denied = ruling != Ruling::Pass;
        let outcome = rule.filter(|_| was_awaited).and_then(|at| self.stage.of(RuleNumber::at(at)));
        outcome.inspect(|it| count(call, it.counter));
        let logged = outcome.filter(|it| it.logs);
        if let Some(outcome) = logged {
            call.log(outcome.counter);
            call.log_commit(outcome.counter);
        }
        let Some(event) = event.filter(|_| self.learns || is_denied || logged.is_some()) else {
            return;
        };
        let mut event = event.clone();
        event.rule =
            rule.map_or(&self.defaults[usize::from(is_denied)], |at| &self.infos[at]).clone();
        event.is_blocked = is_denied && !self.learns;
        event.tenant = call.tenant().0;
        event.of_firewall =
            Some(logged.and(event.logged).map_or(Audience::Report, |_| Audience::ReportAndFile));
        if call.alerts().and_then(|outbox| outbox.offer(event)).is_none() {
            count(call, self.unreported);
        }
    }
}

/// Adds 1, whether this pass commits or decides.
pub(super) fn count(call: &mut Call<'_>, counter: Counter) {
    call.count(counter, 1);
    call.count_commit(counter, 1);
}
