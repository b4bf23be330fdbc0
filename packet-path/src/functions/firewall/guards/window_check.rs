//! Checks TCP segments before the firewall sees them, and keeps the windows in its entries.
//!
//! A dropped segment changes nothing at the firewall, and does not keep the flow alive. Connections
//! from before the checks have none, because their scales are unknown.

use super::passage::Passage;
use super::window::{Arrival, Calm, Finding, SLACK_BYTES_MAX, Span, Windows};
use crate::extension::{
    CachedPacket, Call, Counter, Halt, PacketFunction, Reason, SettingsError, Setup, Term,
};
use crate::functions::bounds::within;
use crate::functions::firewall::tcp_state::{Segment, Step, TcpState, step};
use crate::functions::firewall::{self, Flow, FlowState, WindowWords};
use crate::nf::timeouts::Timeouts;
use crate::packet::headers::tcp::TcpSegment;
use crate::verdict::DropReason;
use nearstate_store::Value;

pub(super) const OUTSIDE: Term = Term::new(
    "out-of-window",
    "The sequence or acknowledgement number of a TCP segment does not fit its connection.",
);
pub(super) const MOVES: Term =
    Term::new("window-commits", "Transactions that only recorded the TCP windows of a connection.");
pub(super) const GIVEN_UP: Term = Term::new(
    "windows-given-up",
    "Connections that go on without window checks, because their numbers became uncertain.",
);

/// The words of a connection without checks.
const UNCHECKED: WindowWords = [0; 4];

pub(super) fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let chain = setup.chain();
    let Some(section) = &chain.firewall else { return Ok(()) };
    let Some(config) = section.tcp_window else { return Ok(()) };
    let check = WindowCheck {
        slack_bytes: within("tcp_window.slack_bytes", config.slack_bytes, 0..=SLACK_BYTES_MAX)?,
        trusted_epoch: if section.adopts_open_flows == Some(true) { section.rule_epoch } else { 0 },
        timeouts: chain.timeouts,
        outside: setup.reason(&OUTSIDE).of_class(DropReason::TcpState),
        moves: setup.counter(&MOVES, ""),
        given_up: setup.counter(&GIVEN_UP, ""),
    };
    setup.wrap_whole(check);
    Ok(())
}

#[derive(Debug)]
struct WindowCheck {
    slack_bytes: u32,
    /// Flows of older rules may have sent data while the chain had no firewall.
    trusted_epoch: u64,
    timeouts: Timeouts,
    outside: Reason,
    moves: Counter,
    given_up: Counter,
}

impl PacketFunction for WindowCheck {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Some(segment) = call.tcp() else { return call.inner() };
        let passage = Passage::begin(call)?;
        let before = passage.before.map_or(Value::ZERO, |entry| entry.value);
        let words = self.judge(&before, segment, call)?;
        call.inner()?;
        if let Some(write) = call.requested(&passage.key) {
            *write.value = firewall::with_windows(*write.value, words);
        } else if passage.before.is_some() && words != firewall::windows(&before) {
            let value = firewall::with_windows(before, words);
            let write = firewall::rewrite(passage.key, value, &self.timeouts);
            call.request(|changes| changes.writes.push(write))?;
            call.count_commit(self.moves, 1);
        } else {
            return Ok(());
        }
        passage.require_unchanged(call)
    }

    fn passes_cached(&self, packet: &mut CachedPacket<'_>) -> bool {
        let [sequence, acknowledgement, window_below, _] = *packet.note;
        let bytes = packet.frame.as_slice().get(packet.transport_at..).unwrap_or_default();
        TcpSegment::new_checked(bytes).is_ok_and(|segment| {
            Span::decode(sequence).holds(segment.sequence())
                && Span::decode(acknowledgement).holds(segment.acknowledgement())
                && u64::from(segment.window()) < window_below
        })
    }
}

impl WindowCheck {
    /// Drops a segment, or returns the windows after it. `value` is zero for an unknown flow.
    fn judge(
        &self,
        value: &Value,
        segment: TcpSegment<&[u8]>,
        call: &mut Call<'_>,
    ) -> Result<WindowWords, Halt> {
        let kind = Segment::of(segment.flags());
        let has_data = !segment.payload().is_empty() || !call.is_whole();
        let mut arrival = Arrival { segment, has_data, ends_handshake: false, is_closing: false };
        let Some(flow @ Flow { state: FlowState::Tcp(state), .. }) = Flow::decode(value) else {
            return Ok(if kind == Segment::Syn { self.first(&arrival) } else { UNCHECKED });
        };
        let is_from_opener = flow.is_from_initiator(call.packet());
        if step(state, is_from_opener, kind) == Step::Reopen {
            return Ok(self.first(&arrival));
        }
        let stored = firewall::windows(value);
        let Some(mut windows) = Windows::decode(stored, is_from_opener) else { return Ok(stored) };
        if call.is_traced() && segment.sequence() == 0 && segment.acknowledgement() == 0 {
            call.remark(|| {
                "this segment has no numbers; real ones must fit the windows".to_owned()
            });
            return Ok(stored);
        }
        arrival.ends_handshake = is_from_opener && firewall::is_half_open(value);
        arrival.is_closing = state > TcpState::Established;
        match windows.follow(&arrival) {
            Finding::Inside => {
                watch(windows.calm().filter(|_| !arrival.ends_handshake), call);
                Ok(windows.encode(is_from_opener))
            }
            Finding::Outside if flow.rule_epoch >= self.trusted_epoch => Err(self.outside.drop()),
            Finding::Outside => {
                call.count_commit(self.given_up, 1);
                Ok(UNCHECKED)
            }
        }
    }

    /// Returns the windows after the first SYN of a connection.
    fn first(&self, arrival: &Arrival<'_>) -> WindowWords {
        let mut windows = Windows::new(self.slack_bytes);
        windows.follow(arrival);
        windows.encode(true)
    }
}

fn watch(calm: Option<Calm>, call: &mut Call<'_>) {
    match calm {
        Some(Calm { sequence, acknowledgement, window_below }) => {
            call.watch([sequence.encode(), acknowledgement.encode(), window_below.into(), 0]);
        }
        None => call.keep_from_cache(),
    }
}
