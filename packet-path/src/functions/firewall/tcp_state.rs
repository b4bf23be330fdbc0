//! The state of a TCP connection, as a node between its ends sees it: a list of states and one pure
//! transition function.
//!
//! Different nodes may see the two directions of a connection, and a node may see a packet twice
//! because another node failed. So the state only moves forward: repeated or late segments are
//! accepted and change nothing. Only a new SYN returns a finished connection to the first state,
//! and only a reset can be undone.
//!
//! ```text
//!             SYN/SYN-ACK of             ACK of
//!             the responder              the initiator
//!   SynSent -----------------> SynReceived ----------> Established
//!                                   |                       |
//!                     FIN of one end|                       |
//!                                   v                       v
//!                            FinInitiator or FinResponder <-+
//!                                   |  FIN of the other end
//!                                   v
//!                                Closing             RST, from any state: Reset
//! ```
//!
//! A reset with any sequence number changes the state, but it neither blocks the connection nor is
//! it final. Segments of a reset connection still pass while its entry lives, which is at least
//! four minutes (RFC 7857 section 2). The next segment from inside shows that the connection lives,
//! and returns it to its state before the reset (`after_reset`).

pub use crate::packet::headers::tcp::Segment;

/// The state of a connection. Stored entries contain these numbers, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum TcpState {
    /// The initiator has sent its SYN.
    SynSent = 1,
    /// The responder has answered the SYN, or has sent its own (RFC 5382 REQ-2a, simultaneous
    /// open).
    SynReceived = 2,
    /// The initiator has acknowledged that.
    Established = 3,
    /// The initiator has sent its FIN.
    FinInitiator = 4,
    /// The responder has sent its FIN.
    FinResponder = 5,
    /// Both ends have sent a FIN.
    Closing = 6,
    /// One of the ends has sent a reset.
    Reset = 7,
}

impl TcpState {
    /// All states, in the order in which a connection may pass them.
    pub const ALL: [Self; 7] = [
        Self::SynSent,
        Self::SynReceived,
        Self::Established,
        Self::FinInitiator,
        Self::FinResponder,
        Self::Closing,
        Self::Reset,
    ];

    /// Returns the state with this number.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| *state as u8 == number)
    }

    /// Whether the handshake is over, and at least one end may still send.
    pub(crate) const fn is_open(self) -> bool {
        matches!(self, Self::Established | Self::FinInitiator | Self::FinResponder)
    }

    /// Returns the name in traces.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::SynSent => "syn-sent",
            Self::SynReceived => "syn-received",
            Self::Established => "established",
            Self::FinInitiator => "fin-initiator",
            Self::FinResponder => "fin-responder",
            Self::Closing => "closing",
            Self::Reset => "reset",
        }
    }
}

/// The effect of a segment on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The segment passes and changes nothing.
    Stay,
    /// The segment passes, and the connection has this new state.
    To(TcpState),
    /// The connection was over, and the segment opens a new one between the same ends.
    Reopen,
    /// No TCP sends this segment in this state.
    Refuse,
}

/// Returns the effect of a segment on a connection in `state`. `from_initiator` is whether it comes
/// from the end that sent the entry's first SYN.
#[must_use]
pub const fn step(state: TcpState, from_initiator: bool, segment: Segment) -> Step {
    match segment {
        Segment::Reset => reset(state),
        Segment::Syn => syn(state, from_initiator),
        Segment::SynAck => syn_ack(state, from_initiator),
        Segment::Fin => fin(state, from_initiator),
        Segment::Other => other(state, from_initiator),
    }
}

/// Returns the state in which a reset connection goes on after a segment, if the segment shows that
/// the ends have ignored the reset. `before` is the state before the reset.
///
/// Segments from outside show that only in a handshake, because any host can send them.
pub(crate) const fn after_reset(
    before: TcpState,
    from_initiator: bool,
    from_inside: bool,
    segment: Segment,
) -> Option<TcpState> {
    let is_opening = matches!(before, TcpState::SynSent | TcpState::SynReceived);
    match (segment, step(before, from_initiator, segment)) {
        (Segment::Syn | Segment::Reset, _) => None,
        (_, Step::To(next)) if from_inside || is_opening => Some(next),
        (Segment::Other | Segment::Fin, Step::Stay) if from_inside && before.is_open() => {
            Some(before)
        }
        _ => None,
    }
}

const fn reset(state: TcpState) -> Step {
    match state {
        TcpState::Reset => Step::Stay,
        _ => Step::To(TcpState::Reset),
    }
}

const fn syn(state: TcpState, from_initiator: bool) -> Step {
    match (state, from_initiator) {
        (TcpState::SynSent, false) => Step::To(TcpState::SynReceived),
        (TcpState::Closing | TcpState::Reset, _) => Step::Reopen,
        // This SYN is a retransmission, or comes later and the end answers it with a challenge ACK.
        // In both cases the connection must stay as it is (RFC 5961 section 4.2).
        _ => Step::Stay,
    }
}

const fn syn_ack(state: TcpState, from_initiator: bool) -> Step {
    match (state, from_initiator) {
        (TcpState::SynSent, false) => Step::To(TcpState::SynReceived),
        // The segment answers a SYN that the responder never sent.
        (TcpState::SynSent, true) => Step::Refuse,
        // Simultaneous open: the segment acknowledges the responder's SYN.
        (TcpState::SynReceived, true) => Step::To(TcpState::Established),
        _ => Step::Stay,
    }
}

const fn fin(state: TcpState, from_initiator: bool) -> Step {
    use TcpState as S;
    match (state, from_initiator) {
        (S::SynSent, _) => Step::Refuse,
        (S::SynReceived | S::Established, true) => Step::To(S::FinInitiator),
        (S::SynReceived | S::Established, false) => Step::To(S::FinResponder),
        (S::FinInitiator, false) | (S::FinResponder, true) => Step::To(S::Closing),
        (S::FinInitiator, true) | (S::FinResponder, false) | (S::Closing | S::Reset, _) => {
            Step::Stay
        }
    }
}

const fn other(state: TcpState, from_initiator: bool) -> Step {
    match (state, from_initiator) {
        // The initiator has received nothing that it could acknowledge. From the responder, this
        // may be a challenge ACK of an older connection: SYN, challenge ACK, RST, SYN must pass
        // (RFC 5961).
        (TcpState::SynSent, true) => Step::Refuse,
        (TcpState::SynReceived, true) => Step::To(TcpState::Established),
        _ => Step::Stay,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const I: bool = true;
    const R: bool = false;

    fn run(segments: &[(bool, Segment)]) -> Vec<Step> {
        let mut state = TcpState::SynSent;
        let mut steps = vec![];
        for (from_initiator, segment) in segments {
            let step = step(state, *from_initiator, *segment);
            match step {
                Step::To(next) => state = next,
                Step::Reopen => state = TcpState::SynSent,
                Step::Stay | Step::Refuse => {}
            }
            steps.push(step);
        }
        steps
    }

    #[test]
    fn segments_change_the_state_of_a_connection() {
        use Segment::{Fin, Other, Reset, Syn, SynAck};
        use Step::{Refuse, Reopen, Stay, To};
        use TcpState as S;
        type Row = (&'static str, &'static [(bool, Segment)], &'static [Step]);
        let rows: &[Row] = &[
            (
                "open, data, close by the initiator",
                &[(R, SynAck), (I, Other), (R, Other), (I, Fin), (R, Fin), (I, Other)],
                &[
                    To(S::SynReceived),
                    To(S::Established),
                    Stay,
                    To(S::FinInitiator),
                    To(S::Closing),
                    Stay,
                ],
            ),
            (
                "half-closed by the responder: data still flows",
                &[(R, SynAck), (I, Other), (R, Fin), (I, Other), (R, Other), (I, Fin)],
                &[
                    To(S::SynReceived),
                    To(S::Established),
                    To(S::FinResponder),
                    Stay,
                    Stay,
                    To(S::Closing),
                ],
            ),
            (
                "simultaneous open (RFC 5382 REQ-2a)",
                &[(R, Syn), (R, SynAck), (I, SynAck), (I, Other)],
                &[To(S::SynReceived), Stay, To(S::Established), Stay],
            ),
            (
                "refused: RST answers the SYN, and a new SYN opens again",
                &[(R, Reset), (I, Syn), (R, SynAck)],
                &[To(S::Reset), Reopen, To(S::SynReceived)],
            ),
            (
                "conntrack_syn_challenge_ack: SYN, challenge ACK, RST, SYN, SYN-ACK",
                &[(R, SynAck), (I, Other), (I, Syn), (R, Other), (I, Reset), (I, Syn), (R, SynAck)],
                &[
                    To(S::SynReceived),
                    To(S::Established),
                    Stay,
                    Stay,
                    To(S::Reset),
                    Reopen,
                    To(S::SynReceived),
                ],
            ),
            (
                "data and FIN before the handshake",
                &[(I, Other), (I, Fin), (R, Fin), (I, SynAck), (R, Other)],
                &[Refuse, Refuse, Refuse, Refuse, Stay],
            ),
            (
                "closed from both ends: the responder may open anew",
                &[(R, SynAck), (I, Fin), (R, Fin), (R, Syn)],
                &[To(S::SynReceived), To(S::FinInitiator), To(S::Closing), Reopen],
            ),
        ];
        for (what, segments, steps) in rows {
            assert_eq!(run(segments), *steps, "{what}");
        }
    }

    #[test]
    fn no_segment_moves_a_connection_back_and_a_repeated_segment_changes_nothing() {
        // The two half-closed states have the same rank.
        let rank = |state: TcpState| match state {
            TcpState::FinResponder => TcpState::FinInitiator as u8,
            other => other as u8,
        };
        for state in TcpState::ALL {
            for segment in Segment::ALL {
                for from in [I, R] {
                    let Step::To(next) = step(state, from, segment) else { continue };
                    assert!(rank(next) > rank(state), "{state:?} {segment:?} {from}");
                    assert_eq!(step(next, from, segment), Step::Stay, "{state:?} {segment:?}");
                }
            }
        }
    }

    #[test]
    fn a_segment_that_passed_passes_again_in_every_later_state() {
        // Tries every path of up to five segments, then repeats each of its segments.
        fn walk(path: &mut Vec<(bool, Segment)>, state: TcpState) {
            for (from, segment) in path.iter() {
                let again = step(state, *from, *segment);
                let is_old = matches!(again, Step::Stay)
                    // Only sequence numbers distinguish an old SYN from one that opens a new
                    // connection.
                    || again == Step::Reopen && *segment == Segment::Syn;
                assert!(is_old, "{path:?} then {segment:?} again: {again:?}");
            }
            if path.len() == 5 {
                return;
            }
            for segment in Segment::ALL {
                for from in [I, R] {
                    if let Step::To(next) = step(state, from, segment) {
                        path.push((from, segment));
                        walk(path, next);
                        path.pop();
                    }
                }
            }
        }
        walk(&mut vec![(I, Segment::Syn)], TcpState::SynSent);
    }

    #[test]
    fn a_syn_after_the_handshake_changes_nothing_until_the_connection_is_over() {
        for state in &TcpState::ALL[1..5] {
            for from in [I, R] {
                assert_eq!(step(*state, from, Segment::Syn), Step::Stay, "{state:?}");
            }
        }
    }

    #[test]
    fn the_strongest_flag_determines_the_segment() {
        let rows = [
            (0x02, Segment::Syn),
            (0xc2, Segment::Syn),
            (0x12, Segment::SynAck),
            (0x11, Segment::Fin),
            (0x19, Segment::Fin),
            (0x04, Segment::Reset),
            (0x14, Segment::Reset),
            (0x10, Segment::Other),
            (0x18, Segment::Other),
        ];
        for (flags, segment) in rows {
            assert_eq!(Segment::of(flags), segment, "flags {flags:#x}");
        }
    }

    #[test]
    fn states_have_stable_numbers() {
        for (at, state) in TcpState::ALL.into_iter().enumerate() {
            assert_eq!(state as u8, at as u8 + 1);
            assert_eq!(TcpState::from_number(at as u8 + 1), Some(state));
        }
        assert_eq!(TcpState::from_number(0), None);
        assert_eq!(TcpState::from_number(8), None);
    }
}
