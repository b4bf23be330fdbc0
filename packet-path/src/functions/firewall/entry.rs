//! The firewall's entry of a flow.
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
//! mark       1 if the flow needs no more reassembly or inspection; 3 if a rule has passed it;
//!            4 and 12 say the same for its domain; 16 if nodes read it for that
//! windows    zero, unless the window checks follow the connection; or its tag in 8 bytes, and
//!            after a mark its first two sequence numbers in the next 8
//! ```

use super::tcp_state::TcpState;
use crate::functions::connection_tag::{Sender, TagPhase};
use crate::nf::timeouts::Timeouts;
use crate::nf::{Packet, state_key};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Fill, Key, Value, Write};

/// The state number of flows without TCP.
const OPEN: u8 = 16;

/// The bit of the first word by which reassembly marks a flow that needs it no more.
pub(crate) const RELEASED: u64 = 1 << 48;
/// The same for the reassembler that reads domains.
pub(crate) const DOMAIN_RELEASED: u64 = RELEASED << 2;
/// The bit of a flow that has opened to show its domain, for a rule or for `learn_domains`.
pub(super) const PROVISIONAL: u64 = RELEASED << 4;

/// Whether a flow may still ask for a domain that the rules have to judge.
pub(super) const fn awaits_domain(value: &Value) -> bool {
    value.0[0] & (PROVISIONAL | DOMAIN_RELEASED) == PROVISIONAL
}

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

    /// Returns the flow of a key as its first packet had it.
    pub(super) fn opening(&self, key: &Key) -> FlowTuple {
        let (low, high) = key.ends();
        let (source, destination) = if self.opened_by_high { (high, low) } else { (low, high) };
        FlowTuple { protocol: key.protocol(), source, destination }
    }

    /// Whether this packet comes from the end that opened the flow.
    pub(crate) fn is_from_initiator(&self, packet: &Packet<'_>) -> bool {
        is_from_high(packet) == self.opened_by_high
    }
}

/// What the entry of a reset connection remembers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reset {
    pub(super) before: TcpState,
    pub(super) is_stray: bool,
}

impl Reset {
    pub(super) fn decode(value: &Value) -> Self {
        let [_, _, _, _, before, stray, ..] = value.0[0].to_le_bytes();
        let before = TcpState::from_number(before).unwrap_or(TcpState::Established);
        Self { before, is_stray: stray == 1 }
    }

    pub(super) fn put_into(self, mut value: Value) -> Value {
        value.0[0] |=
            u64::from_le_bytes([0, 0, 0, 0, self.before as u8, self.is_stray.into(), 0, 0]);
        value
    }
}

/// Sets the state of a tagged connection. No node notes the answer to its SYN.
pub(crate) const fn set_phase(value: &mut Value, phase: TagPhase) {
    let state = match phase {
        TagPhase::Opening => TcpState::SynReceived,
        TagPhase::Established => TcpState::Established,
        TagPhase::ClosedBy(Sender::Initiator) => TcpState::FinInitiator,
        TagPhase::ClosedBy(Sender::Responder) => TcpState::FinResponder,
        TagPhase::Closed => TcpState::Closing,
    };
    value.0[0] = value.0[0] & !0xff | state as u64;
}

/// The part of an entry that belongs to the window checks. The last word is 0 without them.
pub(crate) type WindowWords = [u64; 4];

/// Returns that part of a flow's value.
pub(crate) const fn windows(value: &Value) -> WindowWords {
    let [_, _, windows @ .., _, _] = value.0;
    // Without window checks these words may have a tag, which no rewrite may keep.
    if windows[3] == 0 { [0; 4] } else { windows }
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
    let mut reset = Reset { before, is_stray: false }.put_into(flow.encode());
    reset.0[0] |= if awaits_domain(value) { PROVISIONAL } else { 0 };
    Some(with_windows(reset, windows(value)))
}

/// Returns the write of a TCP connection's value, with the lifetime of its state.
pub(crate) fn rewrite(key: Key, value: Value, timeouts: &Timeouts) -> Write {
    let is_open = state_ignoring(&value, |reset| reset.is_stray).is_some_and(TcpState::is_open);
    let ttl_s = if is_open { timeouts.tcp_established_s } else { timeouts.tcp_transitory_s };
    Write::Put { key, value, fill: Fill::default(), ttl_s }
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

/// Whether the packet's source is the larger endpoint of its key.
pub(super) fn is_from_high(packet: &Packet<'_>) -> bool {
    packet.tuple().source > packet.tuple().destination
}
