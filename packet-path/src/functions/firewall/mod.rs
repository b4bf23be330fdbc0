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
//! (`functions::firewall::guards`) drop segments by their numbers. A reset that a node knows to have a wrong
//! number changes the state like any other (P4), but the connection keeps its long lifetime.
//!
//! A firewall that is added to a running cluster can adopt open flows: it then creates state in the
//! middle of a connection, if the packet comes from inside or another function has translated it.
//!
//! ```text
//! byte  0       1          2      3        4        5       6      8             16        48
//!       state   opened by  side   called   before   stray   mark   rule epoch    windows   counts
//!       1       1          1      1        1        1       2      8, LE         32        16
//!
//! state      1 to 7: TCP, numbers of TcpState; 16: any other
//! opened by  0: the key's endpoint a (the smaller), 1: endpoint b
//! side       0: opened from inside, 1: from outside
//! called     1: opened from outside to the inside host's own address, past every NAT
//! before     after a reset: the state before it; release 0.2.0 writes 0
//! stray      after a reset: 1 if all resets so far had wrong sequence numbers
//! mark       1 if the flow needs no more reassembly or inspection
//! windows    zero, unless the window checks follow the connection
//! ```

pub(crate) mod guards;
pub(crate) mod rule_outcomes;
pub mod tcp_state;
#[cfg(test)]
mod tests;

use crate::functions::firewall::tcp_state::{Segment, Step, TcpState, after_reset, step};
use crate::nf::rules::{Action, RuleSet};
use crate::nf::state_key;
use crate::nf::timeouts::Timeouts;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::headers::udp;
use crate::packet::parsed::{IpVersion, Transport};
use crate::verdict::{DropReason, Verdict};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::{Condition, Entry, Fill, Key, Time, Value, Write};

/// The state number of flows without TCP.
const OPEN: u8 = 16;

/// The bit of the first word by which reassembly marks a flow that needs it no more.
pub(crate) const RELEASED: u64 = 1 << 48;

/// Protocol number of Encapsulating Security Payload.
const ESP: u8 = 50;
/// Protocol number of the Authentication Header.
const AH: u8 = 51;
/// Protocol number of the Host Identity Protocol.
const HIP: u8 = 139;
/// The UDP ports for the key exchange of IPsec.
const IKE_PORTS: [u16; 2] = [500, 4500];

/// The state of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowState {
    /// A TCP connection.
    Tcp(TcpState),
    /// Another protocol, which has no states.
    Open,
}

/// The value of a flow's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The flow's state.
    pub state: FlowState,
    /// Whether the larger endpoint of the key opened the flow. Otherwise the smaller one did.
    pub opened_by_high: bool,
    /// The side that the opening packet came from.
    pub opened_from: Side,
    /// Whether the opening packet came from outside and went to the inside host's own address.
    pub by_own_address: bool,
    /// The epoch of the rules that allowed the flow.
    pub rule_epoch: u64,
}

impl Flow {
    /// Encodes this flow as the value of an entry.
    #[must_use]
    pub fn encode(self) -> Value {
        let state = match self.state {
            FlowState::Tcp(state) => state as u8,
            FlowState::Open => OPEN,
        };
        let side = match self.opened_from {
            Side::Inside => 0,
            Side::Outside => 1,
        };
        let mut value = Value::ZERO;
        let called = u8::from(self.by_own_address);
        let head = [state, u8::from(self.opened_by_high), side, called, 0, 0, 0, 0];
        value.0[0] = u64::from_le_bytes(head);
        value.0[1] = self.rule_epoch;
        value
    }

    /// Decodes a value of [`Flow::encode`]. Returns `None` for any other value.
    #[must_use]
    pub fn decode(value: &Value) -> Option<Self> {
        let [state, opened_by, side, called, ..] = value.0[0].to_le_bytes();
        let state = match state {
            OPEN => FlowState::Open,
            number => FlowState::Tcp(TcpState::from_number(number)?),
        };
        let opened_from = match side {
            0 => Side::Inside,
            1 => Side::Outside,
            _ => return None,
        };
        let opened_by_high = match opened_by {
            0 => false,
            1 => true,
            _ => return None,
        };
        let by_own_address = called == 1;
        Some(Self { state, opened_by_high, opened_from, by_own_address, rule_epoch: value.0[1] })
    }

    /// Whether this packet comes from the end that opened the flow.
    pub(crate) fn is_from_initiator(&self, packet: &Packet<'_>) -> bool {
        is_from_high(packet) == self.opened_by_high
    }
}

/// What the entry of a reset connection remembers.
#[derive(Clone, Copy, Debug)]
struct Reset {
    before: TcpState,
    is_stray: bool,
}

impl Reset {
    fn decode(value: &Value) -> Self {
        let [_, _, _, _, before, stray, ..] = value.0[0].to_le_bytes();
        let before = TcpState::from_number(before).unwrap_or(TcpState::Established);
        Self { before, is_stray: stray == 1 }
    }

    fn put_into(self, mut value: Value) -> Value {
        value.0[0] |=
            u64::from_le_bytes([0, 0, 0, 0, self.before as u8, self.is_stray.into(), 0, 0]);
        value
    }
}

/// The part of an entry that belongs to the window checks. The last word is 0 without them.
pub(crate) type WindowWords = [u64; 4];

/// Returns that part of a flow's value.
pub(crate) const fn windows(value: &Value) -> WindowWords {
    let [_, _, windows @ .., _, _] = value.0;
    windows
}

/// Replaces that part of a flow's value.
pub(crate) const fn with_windows(mut value: Value, new: WindowWords) -> Value {
    let [_, _, windows @ .., _, _] = &mut value.0;
    *windows = new;
    value
}

/// Returns the state of a connection, or the one before its reset if `ignores` accepts the reset.
fn state_ignoring(value: &Value, ignores: impl Fn(Reset) -> bool) -> Option<TcpState> {
    let reset = Reset::decode(value);
    match Flow::decode(value)?.state {
        FlowState::Tcp(TcpState::Reset) if ignores(reset) => Some(reset.before),
        FlowState::Tcp(state) => Some(state),
        FlowState::Open => None,
    }
}

/// Whether a flow is a TCP connection that has never finished its handshake. It may be reset.
pub(crate) fn is_half_open(value: &Value) -> bool {
    matches!(state_ignoring(value, |_| true), Some(TcpState::SynSent | TcpState::SynReceived))
}

/// Returns the value of a TCP connection after a reset, or `None` if it is not open.
pub(crate) fn aborted(value: &Value) -> Option<Value> {
    let before = state_ignoring(value, |_| false).filter(|state| state.is_open())?;
    let flow = Flow { state: FlowState::Tcp(TcpState::Reset), ..Flow::decode(value)? };
    Some(with_windows(Reset { before, is_stray: false }.put_into(flow.encode()), windows(value)))
}

/// Returns the write of a TCP connection's value, with the lifetime of its state.
pub(crate) fn rewrite(key: Key, value: Value, timeouts: &Timeouts) -> Write {
    let is_open = state_ignoring(&value, |reset| reset.is_stray).is_some_and(TcpState::is_open);
    let ttl_s = if is_open { timeouts.tcp_established_s } else { timeouts.tcp_transitory_s };
    Write::Put { key, value, fill: Fill::default(), ttl_s }
}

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
            rules,
            rule_epoch,
            timeouts: Timeouts::default(),
            adopts: false,
            has_window_checks: false,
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
            key: key_of(packet),
            value: flow.encode(),
            fill: Fill::default(),
            // A flow without states is written only for its opening packet, so `packet` has the
            // right tuple.
            ttl_s: self.ttl_s(flow.state, packet.tuple()),
        });
        Verdict::Forward
    }

    /// Requests that a connection counts as reset.
    #[cold]
    fn write_reset(
        &self,
        packet: &Packet<'_>,
        flow: Flow,
        reset: Reset,
        condition: Condition,
        changes: &mut Changes,
    ) -> Verdict {
        let state = FlowState::Tcp(TcpState::Reset);
        let value = reset.put_into(Flow { state, ..flow }.encode());
        changes.conditions.push(condition);
        changes.writes.push(rewrite(key_of(packet), value, &self.timeouts));
        Verdict::Forward
    }

    /// Returns why this packet must not open a flow, or `None` if it may.
    fn refusal(&self, packet: &Packet<'_>) -> Option<DropReason> {
        judge(&self.rules, packet.side, packet.tuple(), || {
            packet.is_invited
                || packet.parsed.version == IpVersion::V6 && is_ipsec(packet.tuple())
                || self.adopts(packet)
                || mutant::is(Mutant::AdoptsStrangers)
        })
    }

    /// Requests an entry for the flow that this packet opens, if rules allow it.
    fn open(
        &self,
        packet: &Packet<'_>,
        state: FlowState,
        condition: Condition,
        changes: &mut Changes,
    ) -> Verdict {
        if let Some(reason) = self.refusal(packet) {
            return Verdict::Drop(reason);
        }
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
    fn process_new(&self, packet: &Packet<'_>, changes: &mut Changes) -> Verdict {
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
        self.open(packet, state, Condition::Absent(key_of(packet)), changes)
    }

    /// Decides on a packet of an allowed flow. Only TCP segments change the flow's state. ICMP
    /// errors that quote the flow pass.
    fn process_known(
        &self,
        packet: &mut Packet<'_>,
        flow: Flow,
        entry: &Entry,
        changes: &mut Changes,
    ) -> Verdict {
        let (Transport::Tcp { flags }, FlowState::Tcp(state)) =
            (packet.parsed.transport, flow.state)
        else {
            return Verdict::Forward;
        };
        let unchanged = Condition::Version(key_of(packet), entry.version);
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
                    return self.write_reset(packet, flow, reset, unchanged, changes);
                }
                let from_inside = packet.side == Side::Inside;
                let next = after_reset(reset.before, from_initiator, from_inside, segment);
                let Some(state) = next.map(FlowState::Tcp) else { return Verdict::Forward };
                self.write(packet, Flow { state, ..flow }, unchanged, changes)
            }
            // The windows would grow stale, and cut the connection when the checks return.
            Step::Stay if windows(&entry.value)[3] != 0 && !self.has_window_checks => {
                self.write(packet, flow, unchanged, changes)
            }
            Step::Stay => Verdict::Forward,
            Step::To(TcpState::Reset) => {
                // After a FIN the expected number is less certain.
                let is_stray = packet.parsed.is_stray && state == TcpState::Established;
                self.write_reset(
                    packet,
                    flow,
                    Reset { before: state, is_stray },
                    unchanged,
                    changes,
                )
            }
            Step::To(next) => {
                let flow = Flow { state: FlowState::Tcp(next), ..flow };
                self.write(packet, flow, unchanged, changes)
            }
            // The rules must allow the new connection like any other.
            Step::Reopen => {
                packet.keeps_source = false;
                self.open(packet, FlowState::Tcp(TcpState::SynSent), unchanged, changes)
            }
            // The firewall was absent for a time, so its entry has missed segments.
            Step::Refuse if self.adopts(packet) => {
                self.open(packet, FlowState::Tcp(TcpState::Established), unchanged, changes)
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

    fn process(
        &self,
        _now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        let Some(entry) = state else {
            return self.process_new(packet, changes);
        };
        let Some(flow) = Flow::decode(&entry.value) else {
            debug_assert!(false, "not a flow: {:?}", entry.value);
            return Verdict::Drop(DropReason::NoState);
        };
        packet.keeps_source = flow.by_own_address && packet.side == Side::Inside;
        packet.is_of_newer_settings = flow.rule_epoch > self.rule_epoch;
        match packet.parsed.transport {
            // A request in the other direction is no answer, so the rules decide. Its replies find
            // this entry.
            Transport::Echo { request: true } if !flow.is_from_initiator(packet) => {
                self.refusal(packet).map_or(Verdict::Forward, Verdict::Drop)
            }
            _ => self.process_known(packet, flow, entry, changes),
        }
    }
}

/// Describes a flow's entry, or its absence, to operators.
pub(crate) fn describe(key: &Key, value: Option<&Value>) -> String {
    let (low, high) = key.ends();
    let [low, high] = [low, high].map(|end| state_key::end_words(key.protocol(), end));
    let Some(value) = value else { return format!("no flow between {low} and {high} is known") };
    let Some(Flow { state, opened_by_high, opened_from, rule_epoch, .. }) = Flow::decode(value)
    else {
        return format!("the entry of {low} and {high} is not one of the firewall");
    };
    let (opener, other) = if opened_by_high { (high, low) } else { (low, high) };
    let from = match opened_from {
        Side::Inside => "inside",
        Side::Outside => "outside",
    };
    let state = match state {
        FlowState::Tcp(state) => state.name(),
        FlowState::Open => "open",
    };
    let checks = if windows(value)[3] == 0 { "" } else { ", with window checks" };
    format!(
        "{opener} opened the flow to {other} from {from} under rules {rule_epoch}; it is \
         {state}{checks}"
    )
}

/// Returns why a flow must not open. `is_welcome` decides on one from outside that no rule matches.
#[inline(always)]
fn judge(
    rules: &RuleSet,
    side: Side,
    tuple: &FlowTuple,
    is_welcome: impl FnOnce() -> bool,
) -> Option<DropReason> {
    let decision = rules.decide(side, tuple);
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
    let (low, high) = key.ends();
    let (source, destination) = if flow.opened_by_high { (high, low) } else { (low, high) };
    let tuple = FlowTuple { protocol: key.protocol(), source, destination };
    judge(rules, flow.opened_from, &tuple, || source.ipv4().is_none() && is_ipsec(&tuple))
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

/// Whether the packet's source is the larger endpoint of its key.
fn is_from_high(packet: &Packet<'_>) -> bool {
    packet.tuple().source > packet.tuple().destination
}
