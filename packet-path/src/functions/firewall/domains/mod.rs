//! The firewall's rules with `domain`. Their flows open, and the first hello or request decides.
//!
//! A reassembler drops the packet that completes a denied message. It releases TLS and QUIC once
//! the server has accepted the hello, and follows the requests of HTTP to the end.

mod answers;
mod judgement;

pub(crate) use judgement::describe_denial;

use super::rule_outcomes::RuleOutcomes;
use crate::config::chain::FirewallConfig;
use crate::extension::{
    Call, Counter, Definition, Halt, Loss, Phase, Reason, SettingsError, Setup, Term,
};
use crate::functions::reassembly::{
    DOMAIN_STREAMS, Interest, Reading, Reassembler, Ruling, STATE_BYTES_MAX, StoredState,
    StreamReader,
};
use crate::nf::rules::Action;
use crate::nf::rules::domains::DomainTest;
use crate::packet::Transport;
use crate::packet::headers::tcp::{self, flags::RST};
use answers::{ADDRESSES_MAX, Answer, DomainId};
use arrayvec::ArrayVec;
use judgement::{Opening, count};
use nearstate_inspect::domains::{Claim, DomainFinder, DomainState, Sighting};
use nearstate_inspect::{self as inspect, Alert, Application, Direction, Notes, RuleInfo};
use nearstate_placement::Side;
use nearstate_store::Key;
use nearstate_store::splitmix::mix;
use std::sync::Arc;

const DNS_PORT: u16 = 53;
/// Most changes of the domain within one frame. More are unclear.
const CLAIMS_MAX: usize = 8;
const UNCLEAR_ID: DomainId = [2; _];

const DENIED: Term =
    Term::new("domain-denied", "The rules deny the flow's domain, or a flow without one.");
const UNCLEAR: Term =
    Term::new("domain-unclear", "Flows with a wrong name, two names, or a broken request.");
const UNRESOLVED: Term =
    Term::new("domain-unresolved", "Flows to an address that DNS has not given for their domain.");
const UNNOTED: Term = Term::new(
    "domain-unnoted",
    "Decisions that the report lacks, and answers of DNS that are too long.",
);

/// The part `rules` builds it, because both raise the same counters.
pub(crate) static DOMAINS: Definition =
    Definition::new("domains", "Allows or denies TLS, QUIC and HTTP by their domain.", |_| Ok(()))
        .part_of("firewall")
        .in_phase(Phase::Inspection)
        .states(&[DOMAIN_STREAMS, answers::ANSWER])
        .counters(&[UNCLEAR, UNRESOLVED, UNNOTED])
        .reasons(&[DENIED])
        .losses(&[Loss::of_node("its share of the report on domains")]);

fn info(label: &str, action: Action) -> Arc<RuleInfo> {
    let mut info = RuleInfo::default();
    label.clone_into(&mut info.message);
    info.action =
        if action == Action::Allow { inspect::Action::Pass } else { inspect::Action::Drop };
    info.into()
}

pub(super) fn add(
    setup: &mut Setup<'_>,
    stage: RuleOutcomes,
    section: &FirewallConfig,
) -> Result<(), SettingsError> {
    let tests = || stage.rules.all().iter().flat_map(|rule| &rule.domains);
    if !section.learn_domains && tests().next().is_none() {
        return Ok(());
    }
    let reader = Domains {
        learns: section.learn_domains,
        rule_epoch: section.rule_epoch,
        resolved: tests().filter(|it| it.needs_answer).cloned().collect(),
        infos: stage.rules.all().iter().map(|rule| info(rule.label(), rule.action)).collect(),
        defaults: [Action::Allow, Action::Deny].map(|action| info("", action)),
        denied: setup.reason(&DENIED),
        unclear: setup.counter(&UNCLEAR, ""),
        unresolved: setup.counter(&UNRESOLVED, ""),
        unreported: setup.counter(&UNNOTED, "report"),
        long_answers: setup.counter(&UNNOTED, "answer"),
        stage,
    };
    Reassembler::add(setup, &DOMAIN_STREAMS, reader)
}

#[derive(Debug)]
struct Domains {
    stage: RuleOutcomes,
    learns: bool,
    rule_epoch: u64,
    /// The domains of rules with `resolved`.
    resolved: Vec<DomainTest>,
    /// The rules as events describe them, and the same for flows without a rule.
    infos: Vec<Arc<RuleInfo>>,
    defaults: [Arc<RuleInfo>; 2],
    denied: Reason,
    unclear: Counter,
    unresolved: Counter,
    unreported: Counter,
    long_answers: Counter,
}

#[derive(Clone, Default, PartialEq)]
struct Followed {
    /// The last domain. Further requests for it need no decision.
    last: DomainId,
    parsers: DomainState,
}

impl StoredState for Followed {
    fn encode(&self, into: &mut [u8; STATE_BYTES_MAX]) -> usize {
        let parsers = self.parsers.encode();
        let (last, rest) = into.split_at_mut(self.last.len());
        last.copy_from_slice(&self.last);
        rest[..parsers.len()].copy_from_slice(&parsers);
        last.len() + parsers.len()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (last, rest) = bytes.split_first_chunk()?;
        Some(Self { last: *last, parsers: DomainState::decode(rest)? })
    }
}

/// What one frame has revealed.
#[derive(Default)]
struct Findings {
    /// Each claim gets its event once its segment is read.
    claims: ArrayVec<(Claim, Option<Alert>), CLAIMS_MAX>,
    answers: ArrayVec<Answer, ADDRESSES_MAX>,
    has_more_answers: bool,
    /// Whether a client has sent bytes outside of its stream, which no parser has read.
    has_stray_bytes: bool,
    denial: u32,
}

impl Findings {
    fn add_claim(&mut self, claim: &Claim, last: &mut DomainId) {
        let id = match claim {
            Claim::Domain(domain) => answers::id_of(domain),
            Claim::Nothing => [1; _],
            Claim::Unclear => UNCLEAR_ID,
        };
        if core::mem::replace(last, id) != id && self.claims.try_push((*claim, None)).is_err() {
            self.claims[CLAIMS_MAX - 1] = (Claim::Unclear, None);
        }
    }
}

#[derive(Default)]
struct Memory {
    finder: DomainFinder,
    found: Findings,
}

impl Domains {
    /// Whether these rules would read the domain of a flow that opens now.
    fn wants_domain(&self, flow: &Opening) -> bool {
        self.learns && flow.side == Side::Inside && flow.tuple.destination.port != DNS_PORT
            || self.awaits_domain(flow)
    }

    /// An outside host could otherwise have an inside server answer what it likes.
    fn reads_answers_of(&self, flow: &Opening) -> bool {
        !self.resolved.is_empty()
            && flow.side == Side::Inside
            && flow.tuple.destination.port == DNS_PORT
    }

    /// Only the report gets a claim without a domain, under a name that no domain has.
    fn event(&self, claim: &Claim, state: &DomainState, reading: &Reading<'_>) -> Alert {
        let name = match claim {
            Claim::Domain(domain) => domain.as_str(),
            Claim::Nothing => "(no name)",
            Claim::Unclear => "(unclear)",
        };
        let id = name.bytes().fold(reading.flow_id, |id, byte| mix(id ^ u64::from(byte)));
        let mut event = Alert::new(id, reading.flow_id, self.defaults[0].clone(), reading.packet);
        if event.direction == Direction::ToClient {
            core::mem::swap(&mut event.source, &mut event.destination);
        }
        let application = match state.application() {
            Some(Application::Http | Application::Http2) => Application::Http,
            Some(Application::Quic) => Application::Quic,
            _ => Application::Tls,
        };
        event.application = state.application();
        event.logged = matches!(claim, Claim::Domain(_)).then_some(application);
        event.detail.set_name(application, name.as_bytes());
        event
    }
}

impl StreamReader for Domains {
    type State = Followed;
    type Memory = Memory;

    fn memory(&self) -> Memory {
        Memory::default()
    }

    /// A flow that older rules have opened stays as it is: followed, or not.
    fn follows(&self, call: &mut Call<'_>, key: Key) -> Result<bool, Halt> {
        if !matches!(call.packet().parsed.transport, Transport::Tcp { .. } | Transport::Udp) {
            return Ok(false);
        }
        let Some(flow) = Opening::of(call)? else { return Ok(false) };
        // An own entry proves nothing about a domain: it may be that of an earlier connection.
        Ok(flow.is_provisional
            || flow.rule_epoch == self.rule_epoch && self.wants_domain(&flow)
            || self.reads_answers_of(&flow)
                && (flow.rule_epoch >= self.rule_epoch || call.peek(call.slot(), &key)?.is_some()))
    }

    fn amend(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        self.mark_provisional(call)
    }

    fn begin(&self, memory: &mut Memory) {
        memory.found = Findings::default();
    }

    fn read(
        &self,
        Memory { finder, found }: &mut Memory,
        state: &mut Followed,
        mut reading: Reading<'_>,
    ) -> bool {
        let Followed { last, parsers } = state;
        let packet = reading.packet;
        found.has_stray_bytes |= reading.stream.is_none()
            && (packet.header.protocol, packet.direction) == (tcp::PROTOCOL, Direction::ToServer)
            && packet.header.tcp_flags & RST == 0
            && packet.payload.len() > 1;
        let was_unclear = *last == UNCLEAR_ID;
        let is_request = reading.stream.is_some() && packet.direction == Direction::ToServer;
        finder.read(parsers, packet, reading.stream.take(), &mut |sighting| match sighting {
            Sighting::Claim(claim) => found.add_claim(claim, last),
            Sighting::Address { domain, address, ttl_s } => {
                if self.resolved.iter().any(|it| it.holds(Some(domain))) {
                    let answer = Answer { domain: answers::id_of(domain), address, ttl_s };
                    found.has_more_answers |= found.answers.try_push(answer).is_err();
                }
            }
        });
        // `learn_domains` has let an unclear message pass, so the parser only guesses the next.
        if was_unclear {
            *last = UNCLEAR_ID;
            if is_request && !self.learns {
                found.claims = ArrayVec::from_iter([(Claim::Unclear, None)]);
            }
        }
        for (claim, event) in found.claims.iter_mut().filter(|it| it.1.is_none()) {
            *event = Some(self.event(claim, parsers, &reading));
        }
        found.has_stray_bytes || !found.claims.is_empty() || !found.answers.is_empty()
    }

    fn settle(
        &self,
        Memory { found, .. }: &mut Memory,
        call: &mut Call<'_>,
        _: u32,
    ) -> Result<Ruling, Halt> {
        let Some(flow) = Opening::of(call)?.filter(|_| !found.has_stray_bytes) else {
            return Ok(Ruling::Drop);
        };
        if self.reads_answers_of(&flow) {
            answers::store(call, &mut found.answers)?;
            found.has_more_answers.then(|| count(call, self.long_answers));
        }
        for (claim, event) in &found.claims {
            let judgement = self.judge(call, &flow, claim)?;
            self.announce(call, judgement, event.as_ref());
            if judgement.ruling != Ruling::Pass && !self.learns {
                found.denial = judgement.code();
                return Ok(judgement.ruling);
            }
        }
        Ok(Ruling::Pass)
    }

    fn reason(&self) -> Option<Reason> {
        Some(self.denied)
    }

    fn keep_from(&self, state: &Followed, direction: Direction) -> Option<u64> {
        state.parsers.keep_from(direction)
    }

    fn interest(&self, Followed { parsers, .. }: &Followed, _: [u64; 2]) -> Interest {
        let has_answers =
            parsers.application() == Some(Application::Dns) && !self.resolved.is_empty();
        if parsers.is_done && !has_answers { Interest::Nothing } else { Interest::More }
    }

    fn depth_bytes(&self, state: &Followed, direction: Direction) -> u64 {
        if direction == Direction::ToClient && state.parsers.needs_only_requests() {
            0
        } else {
            u64::MAX
        }
    }

    fn notes<'m>(&self, memory: &'m mut Memory) -> Option<&'m mut Notes> {
        Some(memory.finder.notes())
    }

    fn reads_handshake(&self) -> bool {
        false
    }

    fn keeps_dropped(&self) -> bool {
        !self.learns
    }

    fn blocking_rule(&self, memory: &Memory) -> u32 {
        memory.found.denial
    }

    fn is_passive(&self) -> bool {
        self.learns
    }
}
