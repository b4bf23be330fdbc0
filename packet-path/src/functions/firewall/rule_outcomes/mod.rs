//! What a firewall rule does besides its verdict: it counts, logs, rejects, and filters ICMP.
//!
//! The firewall decides on new flows by itself. This stage wraps it only if the rules need that.

#[cfg(test)]
mod tests;

use crate::extension::{
    Call, Counter, Definition, Halt, Loss, PacketFunction, Reason, SettingsError, Setup, Term,
};
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{Flow, FlowState};
use crate::nf::rules::{Action, FullRule, IcmpAnswer, Point, RuleSet};
use crate::nf::{Changes, Packet};
use crate::packet::headers::{icmp, icmpv6};
use crate::packet::parsed::{IpVersion, Transport};
use crate::verdict::DropReason;
use nearstate_store::{Condition, Write};

const ALLOWED: Term = Term::new("allowed", "A rule has allowed a new flow, or an answer of ICMP.");
const DENIED: Term = Term::new("denied", "A rule has denied or rejected the packet.");
/// The code by which IPv4 says that a packet is too big (RFC 1191).
const FRAGMENTATION_NEEDED: u8 = 4;

pub(crate) static RULES: Definition =
    Definition::new("rules", "Counts, logs and rejects by the firewall's rules.", build)
        .part_of("firewall")
        .counters(&[ALLOWED])
        .reasons(&[DENIED])
        .losses(&[Loss::of_node("its share of the rules' counters")]);

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let rules = setup.built().firewall_rules();
    if let Some((section, rules)) = setup.chain().firewall.as_ref().zip(rules)
        && section.counts(rules)
    {
        let outcome = |rule: &FullRule| match rule.action {
            Action::Allow => Outcome::Allowed(setup.counter(&ALLOWED, rule.label())),
            Action::Deny => Outcome::Denied(setup.labelled_reason(&DENIED, rule.label())),
        };
        let outcomes = rules.all().iter().map(outcome).collect();
        setup.wrap("firewall", RuleOutcomes { rules: rules.clone(), outcomes });
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Allowed(Counter),
    Denied(Reason),
}

#[derive(Debug)]
struct RuleOutcomes {
    rules: RuleSet,
    /// One for each rule.
    outcomes: Vec<Outcome>,
}

impl PacketFunction for RuleOutcomes {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let writes = call.chain_changes().writes.len();
        let verdict = call.inner();
        let opens = call.chain_changes().writes.len() > writes && opens_flow(call.chain_changes());
        let flow = || Point::of_flow(call.side(), &call.tuple());
        let point = match (verdict, icmp_answer(call.packet())) {
            (Ok(()), Some(answer)) => flow().answering(answer),
            (Ok(()), None) if opens => flow(),
            (Err(halt), _) if halt.dropped_as() == Some(DropReason::RuleDenied) => flow(),
            _ => return verdict,
        };
        let Some(at) = self.rules.position(&point) else { return verdict };
        // The trace itself names the rule by which the firewall drops a packet.
        if verdict.is_ok() {
            call.remark(|| self.rules.words_for(at));
        }
        self.carry_out(at, opens, call)
    }
}

impl RuleOutcomes {
    fn carry_out(&self, at: usize, opens: bool, call: &mut Call<'_>) -> Result<(), Halt> {
        let rule = &self.rules.all()[at];
        match self.outcomes[at] {
            // Of two nodes that open one flow, only one commits.
            Outcome::Allowed(counter) if opens => {
                call.count_commit(counter, 1);
                if rule.logs {
                    call.log_commit(counter);
                }
            }
            Outcome::Allowed(counter) => {
                call.count(counter, 1);
                if rule.logs {
                    call.log(counter);
                }
            }
            Outcome::Denied(reason) => {
                if rule.logs {
                    call.log(reason.counter());
                }
                return Err(if rule.rejects { reason.reject() } else { reason.drop() });
            }
        }
        Ok(())
    }
}

/// Whether the firewall's request, the last of these, is for a new flow.
fn opens_flow(changes: &Changes) -> bool {
    let Some(Write::Put { value, .. }) = changes.writes.last() else { return false };
    matches!(changes.conditions.last(), Some(Condition::Absent(_)))
        || Flow::decode(value).is_some_and(|flow| flow.state == FlowState::Tcp(TcpState::SynSent))
}

#[inline]
fn icmp_answer(packet: &Packet<'_>) -> Option<IcmpAnswer> {
    use IpVersion::{V4, V6};
    match packet.parsed.transport {
        Transport::Echo { request: false } => return Some(IcmpAnswer::EchoReply),
        Transport::IcmpError { .. } => {}
        _ => return None,
    }
    let [kind, code] = *packet.frame.get(packet.parsed.transport_at.into()..)?.first_chunk()?;
    Some(match (packet.parsed.version, kind) {
        (V4, icmp::UNREACHABLE) if code == FRAGMENTATION_NEEDED => IcmpAnswer::TooBig,
        (V6, icmpv6::TOO_BIG) => IcmpAnswer::TooBig,
        (V4, icmp::UNREACHABLE) | (V6, icmpv6::UNREACHABLE) => IcmpAnswer::Unreachable,
        (V4, icmp::TIME_EXCEEDED) | (V6, icmpv6::TIME_EXCEEDED) => IcmpAnswer::TimeExceeded,
        _ => IcmpAnswer::ParameterProblem,
    })
}
