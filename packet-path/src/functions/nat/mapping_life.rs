//! Tracks the phase of a mapping's TCP connections, which determines the mapping's lifetime. This
//! is the state machine of RFC 6146 section 3.5.2 (RFC 7857 section 2), but for a mapping and not
//! for each connection.
//!
//! Nearly every TCP mapping serves one connection at a time. Its entries contain the remote end of
//! that connection, and track its phase. So if the connection is closed or reset, the mapping has
//! the transitory lifetime from then on. If a second remote end appears before the first connection
//! is over, the mapping tracks none of them and has the long lifetime, so that it never ends too
//! early.
//!
//! ```text
//!              segment of either end,          FIN of one end
//!              not a SYN, not a RST                 |
//!   Opening ---------------------> Established -----+--> FinInside, FinOutside
//!      ^                             |       ^                       | FIN of the other
//!      | SYN from inside         RST |       | segment from inside   v
//!      +---- Closing, Reset <--------+       +------ Reset        Closing
//! ```
//!
//! *Resets.* RFC 7857 section 2 requires that the NAT translates a reset and keeps the mapping for
//! four minutes after it. The NAT ignores resets that are known not to be the sender's next segment
//! (RFC 5961 section 3.2; `Parsed::is_stray`). Other resets start the four minutes, but none is
//! final: the next segment from inside shows that the connection lives, and the mapping has its
//! long lifetime again (the state TRANS of RFC 6146). So an undetected forged reset ends the
//! mapping of a silent connection only if its inside end sends nothing for four minutes.
//!
//! Segments from other remote ends never change the phase, because any host can send them. No
//! segment changes the phase twice.

use crate::packet::headers::tcp::Segment;

/// The phase of a mapping's connections. See the module's text. Stored entries contain these
/// numbers, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Life {
    /// The mapping is not for TCP.
    Plain = 0,
    /// A connection is opening.
    Opening = 1,
    /// One of the ends has sent a segment after the SYNs.
    Established = 2,
    /// The inside end has sent its FIN.
    FinInside = 3,
    /// The remote end has sent its FIN.
    FinOutside = 4,
    /// Both ends have sent a FIN.
    Closing = 5,
    /// One of the ends has sent a reset.
    Reset = 6,
    /// Several connections are opening, and the mapping tracks none of them.
    ManyOpening = 7,
    /// Several connections use the mapping, and at least one was established.
    Many = 8,
    /// A host requested the mapping by PCP, and has sent nothing through it. Release 0.1.0 reads
    /// this number as [`Life::Many`].
    Unused = 9,
    /// All packets through the mapping went to DNS servers. Release 0.1.0 reads this number as
    /// [`Life::Many`], and never gives such a mapping a longer lifetime.
    Query = 10,
}

impl Life {
    /// All phases, sorted by number.
    pub const ALL: [Self; 11] = [
        Self::Plain,
        Self::Opening,
        Self::Established,
        Self::FinInside,
        Self::FinOutside,
        Self::Closing,
        Self::Reset,
        Self::ManyOpening,
        Self::Many,
        Self::Unused,
        Self::Query,
    ];

    /// Whether a packet from inside may change the phase, for any protocol.
    #[must_use]
    #[inline]
    pub(crate) const fn awaits_use(self) -> bool {
        matches!(self, Self::Unused | Self::Query)
    }

    /// Returns the phase of a mapping that a host requested and uses. The mapping does not track
    /// its connections, so the end of one does not shorten its lifetime (RFC 6887 section 15.1).
    #[must_use]
    pub(crate) const fn in_use(protocol: u8) -> Self {
        if protocol == 6 { Self::Many } else { Self::Plain }
    }

    /// Returns the phase with this number. Other numbers are never written. For them, the phase
    /// with the longest lifetime is safe.
    #[must_use]
    #[inline]
    pub fn from_number(number: u8) -> Self {
        Self::ALL.get(usize::from(number)).copied().unwrap_or(Self::Many)
    }

    /// Whether the mapping has the transitory lifetime of TCP. A connection that only one end has
    /// closed still counts as established, as in RFC 6146.
    #[must_use]
    pub const fn is_transitory(self) -> bool {
        matches!(self, Self::Opening | Self::ManyOpening | Self::Closing | Self::Reset)
    }

    /// Returns the name in traces.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "in use",
            Self::Opening => "opening",
            Self::Established => "established",
            Self::FinInside => "closed from inside",
            Self::FinOutside => "closed from outside",
            Self::Closing => "closed",
            Self::Reset => "reset",
            Self::ManyOpening => "opening to several",
            Self::Many => "in use by several",
            Self::Unused => "not used yet",
            Self::Query => "for DNS queries",
        }
    }
}

/// A change of a mapping's phase. [`from_inside`] and [`from_outside`] return `None` if a segment
/// changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The new phase.
    pub life: Life,
    /// Whether the mapping tracks the remote end of this segment from now on.
    pub is_followed: bool,
}

const fn to(life: Life) -> Option<Turn> {
    Some(Turn { life, is_followed: false })
}

/// Returns the change after a segment from the inside end. `is_followed` is whether the segment
/// goes to the tracked remote end.
#[must_use]
#[inline]
pub const fn from_inside(life: Life, is_followed: bool, segment: Segment) -> Option<Turn> {
    // This is the case for nearly all segments: data and acknowledgements of an established
    // connection.
    match (life, segment) {
        (Life::Established, Segment::Other) if is_followed => None,
        (Life::Many | Life::Plain | Life::Unused | Life::Query, _) => None,
        _ if is_followed => of_followed(life, segment),
        _ => of_another(life, segment),
    }
}

const fn of_followed(life: Life, segment: Segment) -> Option<Turn> {
    use Segment as S;
    match (life, segment) {
        (Life::Opening, S::Other) | (Life::Reset, S::Other) => to(Life::Established),
        (Life::Opening | Life::Established | Life::Reset, S::Fin) => to(Life::FinInside),
        (Life::FinOutside, S::Fin) => to(Life::Closing),
        (Life::Established | Life::FinInside | Life::FinOutside, S::Reset) => to(Life::Reset),
        (Life::Closing | Life::Reset, S::Syn | S::SynAck) => to(Life::Opening),
        (Life::ManyOpening, S::SynAck | S::Other | S::Fin) => to(Life::Many),
        _ => None,
    }
}

const fn of_another(life: Life, segment: Segment) -> Option<Turn> {
    use Segment as S;
    match (life, segment) {
        // The host refuses a packet of another remote end (RFC 7857 section 9).
        (_, S::Reset) => None,
        // A SYN-ACK is not among these: the host may send nothing more in its handshake.
        (Life::Opening, S::Syn) => to(Life::ManyOpening),
        (Life::ManyOpening, S::Syn) => None,
        (Life::Closing | Life::Reset, S::Syn | S::SynAck) => {
            Some(Turn { life: Life::Opening, is_followed: true })
        }
        _ => to(Life::Many),
    }
}

/// Returns the change after a segment from the tracked remote end. The caller ignores segments from
/// other remote ends.
#[must_use]
#[inline]
pub const fn from_outside(life: Life, segment: Segment) -> Option<Turn> {
    match (life, segment) {
        // The remote end sends the last segment of a handshake that it has begun.
        (Life::Opening, Segment::Other) => to(Life::Established),
        (Life::Opening | Life::Established, Segment::Fin) => to(Life::FinOutside),
        (Life::FinInside, Segment::Fin) => to(Life::Closing),
        (Life::Established | Life::FinInside | Life::FinOutside, Segment::Reset) => to(Life::Reset),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sender of a segment: the inside end (to the tracked remote end or to another one), or
    /// the tracked remote end.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Sender {
        Inside,
        InsideToAnother,
        Outside,
    }

    const SENDERS: [Sender; 3] = [Sender::Inside, Sender::InsideToAnother, Sender::Outside];

    fn turn(life: Life, from: Sender, segment: Segment) -> Option<Turn> {
        match from {
            Sender::Inside => from_inside(life, true, segment),
            Sender::InsideToAnother => from_inside(life, false, segment),
            Sender::Outside => from_outside(life, segment),
        }
    }

    use Life as L;
    use Segment::{Fin, Other, Reset, Syn, SynAck};
    use Sender::{Inside as I, InsideToAnother as A, Outside as O};

    /// A description, and segments with the phase after each.
    type Row = (&'static str, &'static [(Sender, Segment, Life)]);

    const LIVES: &[Row] = &[
        (
            "opened, used, closed by the inside",
            &[
                (O, SynAck, L::Opening),
                (I, Other, L::Established),
                (O, Other, L::Established),
                (I, Fin, L::FinInside),
                (O, Other, L::FinInside),
                (O, Fin, L::Closing),
                (I, Other, L::Closing),
            ],
        ),
        (
            "closed by the remote end; the last acknowledgement is the inside's",
            &[
                (I, Other, L::Established),
                (O, Fin, L::FinOutside),
                (I, Other, L::FinOutside),
                (I, Fin, L::Closing),
                (O, Other, L::Closing),
                (I, Syn, L::Opening),
            ],
        ),
        (
            "a forged reset: the next segment from inside gives the long time back",
            &[
                (I, Other, L::Established),
                (O, Reset, L::Reset),
                (O, Other, L::Reset),
                (I, Other, L::Established),
                (O, Reset, L::Reset),
                (I, Fin, L::FinInside),
            ],
        ),
        ("refused", &[(O, Reset, L::Opening), (I, Syn, L::Opening), (I, Reset, L::Opening)]),
        (
            "reset by the inside, and opened again to another",
            &[(I, Other, L::Established), (I, Reset, L::Reset), (A, Syn, L::Opening)],
        ),
        (
            "simultaneous open",
            &[(O, Syn, L::Opening), (I, SynAck, L::Opening), (I, Other, L::Established)],
        ),
        (
            "opened again from outside, and idle since the handshake",
            &[
                (I, Other, L::Established),
                (O, Reset, L::Reset),
                (I, SynAck, L::Opening),
                (O, Other, L::Established),
            ],
        ),
        ("called by another end while it opens, and idle since", &[(A, SynAck, L::Many)]),
        (
            "several at a time",
            &[
                (A, Syn, L::ManyOpening),
                (A, Syn, L::ManyOpening),
                (I, Other, L::Many),
                (I, Fin, L::Many),
                (O, Fin, L::Many),
                (O, Reset, L::Many),
            ],
        ),
        (
            "another connection from outside counts if it is answered, not if it is refused",
            &[
                (I, Other, L::Established),
                (A, Reset, L::Established),
                (A, SynAck, L::Many),
                (A, Reset, L::Many),
            ],
        ),
    ];

    /// Checks R7857-1, R7857-2 and R7857-3.
    #[test]
    fn segments_change_the_phase_of_a_mapping() {
        for (what, steps) in LIVES {
            let mut life = Life::Opening;
            for (number, (from, segment, expected)) in steps.iter().enumerate() {
                life = turn(life, *from, *segment).map_or(life, |turn| turn.life);
                assert_eq!(life, *expected, "{what}, step {number}: {segment:?} from {from:?}");
            }
        }
    }

    #[test]
    fn a_repeated_segment_changes_nothing() {
        for life in Life::ALL {
            for (segment, from) in
                Segment::ALL.into_iter().flat_map(|segment| SENDERS.map(|from| (segment, from)))
            {
                let Some(next) = turn(life, from, segment) else { continue };
                let again = if next.is_followed { Sender::Inside } else { from };
                let fixed = turn(next.life, again, segment);
                assert_eq!(fixed, None, "{life:?} {segment:?} {from:?}");
                assert_ne!(next.life, life);
            }
        }
    }

    #[test]
    fn phases_without_tracking_never_change_and_numbers_are_stable() {
        for (number, life) in Life::ALL.into_iter().enumerate() {
            assert_eq!((life as usize, Life::from_number(number as u8)), (number, life));
            let is_short =
                matches!(life, Life::Opening | Life::ManyOpening | Life::Closing | Life::Reset);
            assert_eq!(life.is_transitory(), is_short);
            assert!(Life::ALL[..number].iter().all(|other| other.name() != life.name()));
        }
        assert_eq!(Life::from_number(11), Life::Many);
        for (segment, from) in
            Segment::ALL.into_iter().flat_map(|segment| SENDERS.map(|from| (segment, from)))
        {
            assert_eq!(turn(Life::Plain, from, segment), None);
            assert_eq!(turn(Life::Many, from, segment), None);
            assert_eq!(turn(Life::Unused, from, segment), None);
            assert_eq!(turn(Life::Query, from, segment), None);
        }
    }
}
