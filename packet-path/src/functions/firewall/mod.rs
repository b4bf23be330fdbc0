//! Stateful firewall: rules decide on the first packet of a flow, its state decides on later ones.
//!
//! In a chain with a NAT, outbound packets pass the firewall before the NAT, inbound packets after
//! it. So the firewall always sees inside addresses. It stores one entry for each flow, under the
//! canonical tuple, and with this entry any node can decide on either direction. If no rule
//! matches, hosts inside may open a flow. Hosts outside may open one only if it is IPsec over IPv6,
//! or goes to a mapping that its host requested ([`crate::functions::nat::pcp`]). A lateral flow
//! ([`crate::nf::topology`]) needs a rule, unless it stays within one zone.
//!
//! The firewall writes flows of UDP, echo and protocols without ports once; whether an answer came
//! is no hard state. It writes a TCP connection whenever its state changes
//! ([`crate::functions::firewall::tcp_state`]).
//!
//! The firewall creates no state for a TCP segment in the middle of an unknown connection, nor for
//! a packet that it drops. It drops ICMP errors that quote no known flow, and other errors change
//! no state (RFC 5508 REQ-4 to REQ-6). It handles IPv6 like IPv4. Only the optional window checks
//! (`functions::firewall::guards`) drop segments by their numbers. A reset that a node knows to
//! have a wrong number changes the state like any other (P4), but the connection keeps its long
//! lifetime.
//!
//! A firewall that is added to a running cluster can adopt open flows: it then creates state in the
//! middle of a connection, if the packet comes from inside or another function has translated it.

pub(crate) mod domains;
mod entry;
pub(crate) mod guards;
mod hairpins;
mod icmp_answers;
mod provisional;
pub(crate) mod rule_outcomes;
pub mod tcp_state;
#[cfg(test)]
mod tests;

pub(crate) use entry::{
    DOMAIN_RELEASED, RELEASED, WindowWords, aborted, describe, is_half_open, rewrite, set_phase,
    windows, with_windows,
};
pub use entry::{Flow, FlowState};

use crate::functions::connection_tag::{Layout, Steps};
use crate::functions::firewall::tcp_state::{Segment, Step, TcpState, after_reset, step};
use crate::nf::decisions::Decisions;
use crate::nf::rules::{Action, RuleMatch, RuleSet};
use crate::nf::state_key;
use crate::nf::timeouts::Timeouts;
use crate::nf::{Changes, NetworkFunction, Packet, key_in};
use crate::packet::headers::udp;
use crate::packet::parsed::{IpVersion, Transport};
use crate::verdict::{DropReason, Verdict};
use entry::{Reset, awaits_domain, is_from_high};
use nearstate_placement::{FlowTuple, Side, StaticMap};
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::{Condition, Entry, Fill, Key, Time, Value, Write};
use std::sync::Arc;

/// Protocol number of Encapsulating Security Payload.
const ESP: u8 = 50;
/// Protocol number of the Authentication Header.
const AH: u8 = 51;
/// Protocol number of the Host Identity Protocol.
const HIP: u8 = 139;
/// The UDP ports for the key exchange of IPsec.
const IKE_PORTS: [u16; 2] = [500, 4500];

/// The firewall.
#[derive(Clone, Debug)]
pub struct Firewall {
    rules: RuleSet,
    rule_epoch: u64,
    timeouts: Timeouts,
    /// Whether flows count as open that began before the firewall was added.
    adopts: bool,
    /// Whether window checks keep the windows in the entries up to date.
    has_window_checks: bool,
    /// Whether the chain reads domains, for a rule or to learn them.
    reads_domains: bool,
    /// `None` unless the rules judge hairpins.
    forwards: Option<Arc<StaticMap>>,
}

impl Firewall {
    /// The largest number of conditions that one packet requests.
    pub const CONDITIONS_MAX: usize = 1;
    /// The largest number of writes that one packet requests.
    pub const WRITES_MAX: usize = 1;

    /// Creates a firewall with these rules. `rule_epoch` increases with every change of the rules.
    /// The entries of allowed flows contain it.
    #[must_use]
    pub fn new(rules: RuleSet, rule_epoch: u64) -> Self {
        Self {
            reads_domains: rules.all().iter().any(|rule| rule.domains.is_some()),
            rules,
            rule_epoch,
            timeouts: Timeouts::default(),
            adopts: false,
            has_window_checks: false,
            forwards: None,
        }
    }

    /// Returns the epoch that the entries of new flows get.
    #[doc(hidden)]
    #[must_use]
    pub const fn rule_epoch(&self) -> u64 {
        self.rule_epoch
    }

    /// Returns the rules.
    #[must_use]
    pub const fn rules(&self) -> &RuleSet {
        &self.rules
    }

    /// Returns this firewall, which accepts flows that began before it was added, or does not.
    #[must_use]
    pub fn with_adoption(self, adopts: bool) -> Self {
        Self { adopts, ..self }
    }

    /// Returns this firewall for a chain with or without window checks.
    pub(crate) fn with_window_checks(self, has_window_checks: bool) -> Self {
        Self { has_window_checks, ..self }
    }

    /// Returns this firewall for a chain that learns domains, or does not.
    pub(crate) fn with_learning(self, learns_domains: bool) -> Self {
        Self { reads_domains: self.reads_domains || learns_domains, ..self }
    }

    /// Lets the rules between zones judge the hairpins to these forwards.
    pub(crate) fn judge_hairpins(&mut self, forwards: StaticMap) {
        self.forwards = Some(Arc::new(forwards));
    }

    /// Whether this packet may belong to a flow that began before the firewall was added.
    fn adopts(&self, packet: &Packet<'_>) -> bool {
        let is_later = match packet.parsed.transport {
            Transport::Tcp { flags } => {
                !matches!(Segment::of(flags), Segment::Syn | Segment::Reset)
            }
            Transport::Udp | Transport::Other => true,
            _ => false,
        };
        self.adopts && is_later && (packet.side == Side::Inside || packet.translated.is_some())
    }

    /// Returns this firewall with other timeouts.
    #[must_use]
    pub fn with_timeouts(self, timeouts: Timeouts) -> Self {
        Self { timeouts, ..self }
    }

    /// Returns the lifetime of a flow. A connection that opens, closes or was reset has the short
    /// lifetime (RFC 5382 REQ-5, RFC 7857 section 2). If only one end has closed it, the long
    /// lifetime remains, because the other end may send for long.
    const fn ttl_s(&self, state: FlowState, opened: &FlowTuple) -> u32 {
        match state {
            FlowState::Tcp(state) if state.is_open() => self.timeouts.tcp_established_s,
            FlowState::Tcp(_) => self.timeouts.tcp_transitory_s,
            FlowState::Open => self.timeouts.of_flow(opened.protocol, opened.destination.port),
        }
    }

    fn write(
        &self,
        packet: &Packet<'_>,
        flow: Flow,
        condition: Condition,
        changes: &mut Changes,
    ) -> Verdict {
        changes.conditions.push(condition);
        changes.writes.push(Write::Put {
            key: *key_in(&condition),
            value: flow.encode(),
            fill: Fill::default(),
            // A flow without states is written only for its opening packet, so `packet` has the
            // right tuple.
            ttl_s: self.ttl_s(flow.state, packet.tuple()),
        });
        Verdict::Forward
    }

    /// Turns the firewall's write for a first packet into that of the open flow.
    pub(crate) fn established(&self, write: &Write) -> Option<Write> {
        let Write::Put { key, value, .. } = *write else { return None };
        let is_own = state_key::KeyKind::of(&key) == Some(state_key::KeyKind::Firewall);
        let flow = Flow::decode(&value).filter(|_| is_own)?;
        let open = Flow { state: FlowState::Tcp(TcpState::Established), ..flow };
        Some(if flow.state == FlowState::Open {
            *write
        } else {
            rewrite(key, open.encode(), &self.timeouts)
        })
    }

    /// Requests that a connection counts as reset.
    #[cold]
    fn write_reset(
        &self,
        flow: Flow,
        reset: Reset,
        condition: Condition,
        changes: &mut Changes,
    ) -> Verdict {
        let state = FlowState::Tcp(TcpState::Reset);
        let value = reset.put_into(Flow { state, ..flow }.encode());
        changes.conditions.push(condition);
        changes.writes.push(rewrite(*key_in(&condition), value, &self.timeouts));
        Verdict::Forward
    }

    /// Returns why this packet must not open a flow, or `None` if it may. Notes the rule.
    fn refusal(&self, packet: &Packet<'_>, decisions: &mut Decisions) -> Option<DropReason> {
        let found = self.rules.first_match(packet.side, packet.tuple());
        decisions.rule = found.map(|found| found.number);
        let refusal = judge(&self.rules, found, packet.side, packet.tuple(), || {
            packet.is_invited
                || packet.parsed.version == IpVersion::V6 && is_ipsec(packet.tuple())
                || self.adopts(packet)
                || mutant::is(Mutant::AdoptsStrangers)
        });
        refusal.or_else(|| {
            let forwards = self.forwards.as_ref()?;
            hairpins::refusal(&self.rules, forwards, packet.side, packet.tuple(), decisions)
        })
    }

    /// Requests an entry for the flow that this packet opens, if rules allow it.
    fn open(
        &self,
        packet: &Packet<'_>,
        state: FlowState,
        condition: Condition,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        if let Some(reason) = self.refusal(packet, decisions) {
            return Verdict::Drop(reason);
        }
        // An adopted connection that has an entry is no new one.
        decisions.opens_flow =
            matches!(condition, Condition::Absent(_)) || state == FlowState::Tcp(TcpState::SynSent);
        let flow = Flow {
            state,
            opened_by_high: is_from_high(packet),
            opened_from: packet.side,
            // An inbound packet has passed all NATs before it reaches the firewall.
            by_own_address: packet.side == Side::Outside && packet.translated.is_none(),
            rule_epoch: self.rule_epoch,
        };
        self.write(packet, flow, condition, changes)
    }

    /// Decides on a packet of an unknown flow.
    fn process_new(
        &self,
        packet: &Packet<'_>,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        let state = match packet.parsed.transport {
            Transport::IcmpError { .. } => return Verdict::Drop(DropReason::IcmpUnrelated),
            Transport::Tcp { .. } if self.adopts(packet) => FlowState::Tcp(TcpState::Established),
            // This comes before the rules, because no rule may allow a connection from its middle.
            Transport::Tcp { flags } if Segment::of(flags) != Segment::Syn => {
                return Verdict::Drop(DropReason::TcpMidstream);
            }
            // The reply answers no request.
            Transport::Echo { request: false } => return Verdict::Drop(DropReason::NoState),
            Transport::LaterFragment => return Verdict::Drop(DropReason::Fragment),
            Transport::Tcp { .. } => FlowState::Tcp(TcpState::SynSent),
            Transport::Udp | Transport::Other | Transport::Echo { request: true } => {
                FlowState::Open
            }
        };
        self.open(packet, state, Condition::Absent(key_of(packet)), changes, decisions)
    }

    /// Decides on a SYN in an open connection. Other nodes may have deferred the FINs of a tagged
    /// one, so the rules judge its SYNs. Copies and simultaneous opens are exempt.
    #[inline(never)]
    fn judge_later_syn(
        &self,
        packet: &Packet<'_>,
        from_initiator: bool,
        value: &Value,
        decisions: &mut Decisions,
    ) -> Verdict {
        let tag = Layout::Firewall.tag(value).filter(|tag| tag.is_other_syn(packet));
        if !tag.is_some_and(|tag| from_initiator || tag.steps.has(Steps::ACKNOWLEDGED)) {
            return Verdict::Forward;
        }
        let refusal = self.refusal(packet, decisions);
        decisions.opens_flow = refusal.is_none();
        refusal.map_or(Verdict::Forward, Verdict::Drop)
    }

    /// Decides on a packet of an allowed flow. Only TCP segments change the flow's state.
    fn process_known(
        &self,
        packet: &mut Packet<'_>,
        flow: Flow,
        entry: &Entry,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        let (Transport::Tcp { flags }, FlowState::Tcp(state)) =
            (packet.parsed.transport, flow.state)
        else {
            return Verdict::Forward;
        };
        // Most segments change nothing, and need no key.
        let unchanged = |packet: &Packet<'_>| Condition::Version(key_of(packet), entry.version);
        if state == TcpState::Reset && mutant::is(Mutant::ResetCuts) {
            return Verdict::Drop(DropReason::TcpState);
        }
        let from_initiator = flow.is_from_initiator(packet);
        let segment = Segment::of(flags);
        match step(state, from_initiator, segment) {
            Step::Stay if state == TcpState::Reset => {
                let reset = Reset::decode(&entry.value);
                if segment == Segment::Reset && reset.is_stray && !packet.parsed.is_stray {
                    let reset = Reset { is_stray: false, ..reset };
                    return self.write_reset(flow, reset, unchanged(packet), changes);
                }
                let from_inside = packet.side == Side::Inside;
                let next = after_reset(reset.before, from_initiator, from_inside, segment);
                let Some(state) = next.map(FlowState::Tcp) else { return Verdict::Forward };
                self.write(packet, Flow { state, ..flow }, unchanged(packet), changes)
            }
            // The windows would grow stale, and cut the connection when the checks return.
            Step::Stay if windows(&entry.value)[3] != 0 && !self.has_window_checks => {
                self.write(packet, flow, unchanged(packet), changes)
            }
            Step::Stay if segment == Segment::Syn => {
                self.judge_later_syn(packet, from_initiator, &entry.value, decisions)
            }
            Step::Stay => Verdict::Forward,
            Step::To(TcpState::Reset) => {
                // After a FIN the expected number is less certain.
                let is_stray = packet.parsed.is_stray && state == TcpState::Established;
                let reset = Reset { before: state, is_stray };
                self.write_reset(flow, reset, unchanged(packet), changes)
            }
            Step::To(next) => {
                let flow = Flow { state: FlowState::Tcp(next), ..flow };
                self.write(packet, flow, unchanged(packet), changes)
            }
            // The rules must allow the new connection like any other.
            Step::Reopen => {
                packet.keeps_source = false;
                let state = FlowState::Tcp(TcpState::SynSent);
                self.open(packet, state, unchanged(packet), changes, decisions)
            }
            // The firewall was absent for a time, so its entry has missed segments.
            Step::Refuse if self.adopts(packet) => {
                let state = FlowState::Tcp(TcpState::Established);
                self.open(packet, state, unchanged(packet), changes, decisions)
            }
            Step::Refuse => Verdict::Drop(DropReason::TcpState),
        }
    }
}

impl NetworkFunction for Firewall {
    fn name(&self) -> &'static str {
        "firewall"
    }

    fn key(&self, packet: &Packet<'_>) -> Option<Key> {
        Some(key_of(packet))
    }

    #[inline]
    fn process(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        self.decide(now, packet, state, changes, &mut { Decisions::NONE })
    }

    fn decide(
        &self,
        _now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        let Some(entry) = state else {
            return self.process_new(packet, changes, decisions);
        };
        if let Some(forwards) = &self.forwards
            && let Some(reason) =
                hairpins::refusal_of_known(&self.rules, forwards, packet, entry, decisions)
        {
            return Verdict::Drop(reason);
        }
        let Some(flow) = Flow::decode(&entry.value) else {
            debug_assert!(false, "not a flow: {:?}", entry.value);
            return Verdict::Drop(DropReason::NoState);
        };
        packet.keeps_source = flow.by_own_address && packet.side == Side::Inside;
        packet.is_of_newer_settings = flow.rule_epoch > self.rule_epoch;
        if awaits_domain(&entry.value)
            && !matches!(packet.parsed.transport, Transport::IcmpError { .. })
        {
            return self.process_provisional(packet, flow, entry, changes, decisions);
        }
        match packet.parsed.transport {
            // A request in the other direction is no answer, so the rules decide. Its replies find
            // this entry.
            Transport::Echo { request: true } if !flow.is_from_initiator(packet) => {
                let refusal = self.refusal(packet, decisions);
                // Such a request opens no flow, so an allowing rule does not count it.
                decisions.rule = decisions.rule.filter(|_| refusal.is_some());
                refusal.map_or(Verdict::Forward, Verdict::Drop)
            }
            Transport::Echo { request: false } | Transport::IcmpError { .. } => {
                icmp_answers::judge(&self.rules, packet, decisions)
            }
            _ => self.process_known(packet, flow, entry, changes, decisions),
        }
    }
}

/// Returns why a flow must not open. `is_welcome` decides on one from outside that no rule matches.
#[inline(always)]
fn judge(
    rules: &RuleSet,
    found: Option<RuleMatch>,
    side: Side,
    tuple: &FlowTuple,
    is_welcome: impl FnOnce() -> bool,
) -> Option<DropReason> {
    let decision = found.map(|found| found.action);
    if decision.is_none()
        && let Some(stays) = rules.stays_in_zone(tuple)
    {
        return (!stays).then_some(DropReason::NoState);
    }
    match (decision, side) {
        (Some(Action::Allow), _) | (None, Side::Inside) => None,
        (Some(Action::Deny), _) => Some(DropReason::RuleDenied),
        (None, Side::Outside) => (!is_welcome()).then_some(DropReason::NoState),
    }
}

/// Returns why the flow of a firewall's entry could not open under these rules. The entry does not
/// say whether PCP, a helper or adoption has let the flow in, so these do not count.
#[doc(hidden)]
#[must_use]
pub fn refusal_of_open_flow(rules: &RuleSet, key: &Key, value: &Value) -> Option<DropReason> {
    let flow = Flow::decode(value)?;
    let tuple = flow.opening(key);
    let found = rules.first_match(flow.opened_from, &tuple);
    judge(rules, found, flow.opened_from, &tuple, || {
        tuple.source.ipv4().is_none() && is_ipsec(&tuple)
    })
}

/// Whether this is ESP, AH, HIP or the key exchange of IPsec. Between IPv6 hosts, a firewall lets
/// either side begin it (RFC 6092 REC-21 to REC-26).
fn is_ipsec(FlowTuple { protocol, destination, .. }: &FlowTuple) -> bool {
    match *protocol {
        ESP | AH | HIP => true,
        udp::PROTOCOL => IKE_PORTS.contains(&destination.port),
        _ => false,
    }
}

fn key_of(packet: &Packet<'_>) -> Key {
    state_key::firewall(packet.tenant, packet.tuple())
}
