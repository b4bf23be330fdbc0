//! What the reassembler stores, counts and drops, in words for operators.

use super::connection::{Head, Phase};
use super::intake::Fault;
use crate::extension::{Counter, Reason, Setup, State, Term};
use crate::functions::firewall::domains::describe_denial;
use crate::packet::headers::{ipv6, tcp};
use crate::verdict::DropReason;
use nearstate_store::{Key, Value};

pub(crate) const STREAMS: State = State::new(
    88,
    "streams",
    "The recent bytes of a flow or of a datagram in fragments, and what was read in them.",
)
.lifetime("as the flow at a firewall; a datagram 32 s, over IPv6 62 s")
.described_by(describe);

pub(crate) const DOMAIN_STREAMS: State =
    State::new(91, "domain-streams", "The recent bytes of a flow whose domain the firewall reads.")
        .lifetime("as the flow at the firewall, or until its handshake of TLS or QUIC")
        .described_by(describe);

const STORED: Term = Term::new("stored-bytes", "Bytes of streams that were committed.");
const LOADS: Term = Term::new("stream-loads", "Packets that had to fetch bytes from the store.");
const PICKED_UP: Term =
    Term::new("picked-up", "TCP connections that had begun without the function.");
const GAPS: Term =
    Term::new("gaps", "Holes in streams that the receiver has confirmed, and that stay.");
const CONFLICTS: Term =
    Term::new("conflicts-passed", "Repeats with other bytes that were corrected, or only watched.");
const RELEASED: Term = Term::new("released", "Flows that have ended, or need no more inspection.");
const UNSEEN: Term =
    Term::new("passed-unseen", "Flows and datagrams that a bound has let pass unseen.");
pub(super) const COUNTERS: &[Term] = &[STORED, LOADS, PICKED_UP, GAPS, CONFLICTS, RELEASED, UNSEEN];

const CONFLICT: Term = Term::new(
    "stream-conflict",
    "The packet repeats bytes of its stream or datagram with other content.",
);
const MISPLACED: Term = Term::new(
    "stream-misplaced",
    "The packet contradicts the handshake, or its data lies outside of its stream or datagram.",
);
const FULL: Term = Term::new(
    "stream-full",
    "The direction, the inside host or the shard has no room for more bytes of streams.",
);
const MIDSTREAM: Term =
    Term::new("stream-unknown", "The reassembler has not seen the start of the TCP connection.");
const BLOCKED: Term =
    Term::new("flow-blocked", "An earlier packet has made a rule drop the whole flow.");
pub(super) const REASONS: &[Term] = &[CONFLICT, MISPLACED, FULL, MIDSTREAM, BLOCKED];

/// The counters and reasons of one chain.
#[derive(Debug)]
pub(super) struct Counts {
    pub(super) stored: Counter,
    pub(super) loads: Counter,
    pub(super) picked_up: Counter,
    pub(super) gaps: Counter,
    pub(super) conflicts: Counter,
    pub(super) released: Counter,
    pub(super) unseen: Counter,
    pub(super) midstream: Reason,
    conflict: Reason,
    misplaced: Reason,
    full: Reason,
    blocked: Reason,
}

impl Counts {
    pub(super) fn new(setup: &mut Setup<'_>) -> Self {
        Self {
            stored: setup.counter(&STORED, ""),
            loads: setup.counter(&LOADS, ""),
            picked_up: setup.counter(&PICKED_UP, ""),
            gaps: setup.counter(&GAPS, ""),
            conflicts: setup.counter(&CONFLICTS, ""),
            released: setup.counter(&RELEASED, ""),
            unseen: setup.counter(&UNSEEN, ""),
            midstream: setup.reason(&MIDSTREAM).of_class(DropReason::TcpMidstream),
            conflict: setup.reason(&CONFLICT).of_class(DropReason::TcpState),
            misplaced: setup.reason(&MISPLACED).of_class(DropReason::TcpState),
            full: setup.reason(&FULL).of_class(DropReason::QuotaReached),
            blocked: setup.reason(&BLOCKED),
        }
    }

    pub(super) const fn reason(&self, fault: Fault) -> Reason {
        match fault {
            Fault::Conflict => self.conflict,
            Fault::Misplaced => self.misplaced,
            Fault::Full => self.full,
            Fault::Blocked => self.blocked,
        }
    }
}

/// Marks an entry of a backup, because its streams may lack bytes that have passed since.
#[doc(hidden)]
pub fn mark_restored_stream(key: &Key, value: &mut Value) {
    let is_stream = [STREAMS.kind, DOMAIN_STREAMS.kind].contains(&key.kind());
    if is_stream && key.protocol() == tcp::PROTOCOL {
        let mut head = Head::decode(value);
        head.summary.is_restored = [true; 2];
        *value = head.encode();
    }
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    let is_datagram = key.protocol() == ipv6::FRAGMENT;
    let subject = if is_datagram { "the datagram" } else { "the flow" };
    let Some(Head { summary, ordered: [to_server, to_client], .. }) = value.map(Head::decode)
    else {
        return format!("no bytes of {subject} are stored");
    };
    match summary.phase {
        Phase::Followed if is_datagram => format!("{subject} has {to_server} bytes without a hole"),
        Phase::Followed if summary.blocking_rule != 0 => {
            format!(
                "{subject} is inspected, and sid {} has dropped a packet",
                summary.blocking_rule
            )
        }
        Phase::Followed => format!(
            "{subject} is inspected: {to_server} bytes to the server, {to_client} to the client"
        ),
        Phase::Released => format!("{subject} passes without inspection"),
        Phase::Blocked => match summary.blocking_rule {
            code if key.kind() == DOMAIN_STREAMS.kind => describe_denial(code),
            0 => format!("a rule has dropped {subject}"),
            sid => format!("a rule has dropped {subject}: sid {sid}"),
        },
    }
}
