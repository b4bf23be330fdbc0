//! The windows of a TCP connection as the store has them, and their verdict on a segment.
//!
//! For each end, the store has the largest window that it has offered, and a number up to which the
//! other end has acknowledged its bytes. That number may lag by the *slack*. An acknowledgement
//! beyond it, or a larger window, is committed before it leaves. So the store bounds what each end
//! can know, and with that what it may send. No rule needs the length of the data.
//!
//! **Invariant:** A verdict depends only on the segment and the committed entry (P4). Test:
//! `windows_pass_all_valid_segments_and_drop_all_beyond_the_bound`.
//!
//! ```text
//! word 0, 1   opener, responder: number of its last SYN (4 bytes), acknowledged number (4)
//! word 2      for each of them: scale in that SYN plus 1 or 0, scale in use, bits of its window,
//!             and 1 if the SYN awaits its answer, plus 2 if it may have data, plus 4 for a rival
//! word 3      slack (4 bytes), 1 before an answered SYN or 2 after it; 0 without checks
//! ```

use crate::functions::firewall::WindowWords;
use crate::packet::headers::tcp::flags::ACK;
use crate::packet::headers::tcp::{Segment, TcpSegment};

/// The largest slack. With it and the largest window, all ranges still fit into 32 bits.
pub(super) const SLACK_BYTES_MAX: u32 = 1 << 28;
/// Every window counts as 64 KiB at least, so a SYN's window needs no record.
const WINDOW_BITS_MIN: u8 = 16;
/// The largest scale (RFC 7323 section 2.3).
const SCALE_MAX: u8 = 14;
/// Room around a window: for probes, keep-alives, and the bytes that a helper adds.
const MARGIN_BYTES: u32 = 1 << 16;

/// Consecutive sequence numbers, which may wrap.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    first: u32,
    /// The distance from the first number to the last one.
    reach: u32,
}

impl Span {
    pub(super) const fn holds(self, number: u32) -> bool {
        number.wrapping_sub(self.first) <= self.reach
    }

    pub(super) const fn encode(self) -> u64 {
        self.first as u64 | (self.reach as u64) << 32
    }

    pub(super) const fn decode(word: u64) -> Self {
        Self { first: word as u32, reach: (word >> 32) as u32 }
    }

    const fn extended_back(self, bytes: u32) -> Self {
        Self { first: self.first.wrapping_sub(bytes), reach: self.reach.saturating_add(bytes) }
    }
}

/// One end of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct End {
    syn: Syn,
    /// The other end has acknowledged this number, and at most the slack more.
    acknowledged: u32,
    scale: u8,
    /// All windows of this end were below 2 to this power.
    window_bits: u8,
}

/// The last SYN of an end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Syn {
    number: u32,
    scale: Option<u8>,
    awaits_answer: bool,
    /// Data may come with it, or before its acknowledgement (RFC 7413).
    has_data: bool,
    /// It is a further answer with another number, as SYN cookies can give. The other end may use
    /// either, so the windows stay at the first until its acknowledgement shows the choice.
    is_rival: bool,
}

impl Syn {
    fn is_acknowledged_by(self, segment: &TcpSegment<&[u8]>) -> bool {
        let reach = if self.has_data { MARGIN_BYTES } else { 0 };
        let answers = Span { first: self.number.wrapping_add(1), reach };
        segment.flags() & ACK != 0 && answers.holds(segment.acknowledgement())
    }

    /// Adds a retransmission, which may have other options. The other end may have got either.
    fn merge(&mut self, again: Self) {
        self.scale = self.scale.max(again.scale);
        self.has_data |= again.has_data;
    }
}

impl End {
    fn decode(numbers: u64, details: u32) -> Self {
        let [offer, scale, window_bits, flags] = details.to_le_bytes();
        let syn = Syn {
            number: numbers as u32,
            scale: offer.checked_sub(1),
            awaits_answer: flags & 1 != 0,
            has_data: flags & 2 != 0,
            is_rival: flags & 4 != 0,
        };
        Self { syn, acknowledged: (numbers >> 32) as u32, scale, window_bits }
    }

    fn numbers(self) -> u64 {
        u64::from(self.syn.number) | u64::from(self.acknowledged) << 32
    }

    fn details(self) -> u64 {
        let offer = self.syn.scale.map_or(0, |scale| scale + 1);
        let Syn { awaits_answer, has_data, is_rival, .. } = self.syn;
        let flags = u8::from(awaits_answer) | u8::from(has_data) << 1 | u8::from(is_rival) << 2;
        u32::from_le_bytes([offer, self.scale, self.window_bits, flags]).into()
    }

    /// Returns an end after the exchange of SYNs.
    fn answered(syn: Syn) -> Self {
        let syn = Syn { awaits_answer: false, is_rival: false, ..syn };
        Self {
            syn,
            acknowledged: syn.number.wrapping_add(1),
            scale: 0,
            window_bits: WINDOW_BITS_MIN,
        }
    }
}

/// A segment, and what the firewall knows about its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival<'a> {
    pub(super) segment: TcpSegment<&'a [u8]>,
    pub(super) has_data: bool,
    /// The segment comes from the opener, which has not acknowledged the responder's SYN yet.
    pub(super) ends_handshake: bool,
    /// An end has sent a FIN or a reset.
    pub(super) is_closing: bool,
}

impl Arrival<'_> {
    fn syn(&self) -> Syn {
        let scale = self.segment.window_scale().map(|scale| scale.min(SCALE_MAX));
        Syn {
            number: self.segment.sequence(),
            scale,
            awaits_answer: true,
            has_data: self.has_data,
            is_rival: false,
        }
    }
}

/// The verdict on a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Inside,
    Outside,
}

/// The segments without SYN, FIN and RST that pass and change nothing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Calm {
    pub(super) sequence: Span,
    pub(super) acknowledgement: Span,
    /// The field for the window is below this.
    pub(super) window_below: u32,
}

/// The windows of a connection, seen from the sender of a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Windows {
    sender: End,
    receiver: End,
    slack_bytes: u32,
    /// Whether a SYN was answered, so that the numbers of both ends are known.
    is_synchronized: bool,
}

impl Windows {
    /// Returns the windows before the first SYN.
    pub(super) fn new(slack_bytes: u32) -> Self {
        Self { slack_bytes, ..Self::default() }
    }

    /// Returns `None` for a connection without checks.
    pub(super) fn decode(words: WindowWords, is_from_opener: bool) -> Option<Self> {
        let [opener, responder, details, last] = words;
        let windows = Self {
            sender: End::decode(opener, details as u32),
            receiver: End::decode(responder, (details >> 32) as u32),
            slack_bytes: last as u32,
            is_synchronized: last >> 32 == 2,
        };
        (last != 0).then(|| if is_from_opener { windows } else { windows.reversed() })
    }

    pub(super) fn encode(self, is_from_opener: bool) -> WindowWords {
        let Self { sender, receiver, .. } = if is_from_opener { self } else { self.reversed() };
        let last = u64::from(self.slack_bytes) | (1 + u64::from(self.is_synchronized)) << 32;
        [sender.numbers(), receiver.numbers(), sender.details() | receiver.details() << 32, last]
    }

    const fn reversed(self) -> Self {
        Self { sender: self.receiver, receiver: self.sender, ..self }
    }

    /// Returns the sender's numbers from the acknowledged one to the farthest that it may use.
    const fn ahead(&self) -> Span {
        let reach = self.slack_bytes + (1 << self.receiver.window_bits) + MARGIN_BYTES;
        Span { first: self.sender.acknowledged, reach }
    }

    /// Returns how far the sender's numbers may lie back. The sender may have missed a window of
    /// acknowledgements, and accepts those of one more (RFC 5961 section 5.2).
    const fn back_bytes(&self) -> u32 {
        self.ahead().reach + (1 << self.receiver.window_bits)
    }

    const fn around(&self) -> Span {
        self.ahead().extended_back(self.back_bytes())
    }

    /// Returns `None` before the numbers are known, and while a rival may replace them.
    pub(super) fn calm(&self) -> Option<Calm> {
        let slack = Span { first: self.receiver.acknowledged, reach: self.slack_bytes };
        let has_rival = self.sender.syn.is_rival || self.receiver.syn.is_rival;
        (self.is_synchronized && !has_rival).then(|| Calm {
            sequence: self.around(),
            acknowledgement: slack.extended_back(self.reversed().back_bytes()),
            window_below: 1 << (self.sender.window_bits - self.sender.scale),
        })
    }

    /// Judges a segment, and notes what the store must have before the segment leaves.
    pub(super) fn follow(&mut self, arrival: &Arrival<'_>) -> Finding {
        let segment = &arrival.segment;
        let answers = self.receiver.syn.is_acknowledged_by(segment);
        let is_awaited = answers && self.receiver.syn.awaits_answer;
        let passes = match Segment::of(segment.flags()) {
            Segment::Syn => return self.follow_syn(arrival.syn()),
            Segment::SynAck if is_awaited || answers && self.is_synchronized => {
                return self.follow_answer(arrival.syn());
            }
            Segment::Reset if is_awaited => true,
            // An end with an older connection answers a SYN by an ACK, and gets a reset with that
            // connection's numbers (RFC 9293 section 3.5.1).
            Segment::Reset if !self.is_synchronized => self.sender.syn.awaits_answer,
            Segment::Other | Segment::Fin if !self.is_synchronized => true,
            Segment::Reset if arrival.is_closing => self.around().holds(segment.sequence()),
            Segment::Reset => self.ahead().holds(segment.sequence()),
            Segment::SynAck => {
                self.is_synchronized && !arrival.ends_handshake && self.holds(segment)
            }
            Segment::Other | Segment::Fin => {
                let mut next = self.after_choice(answers);
                let passes = next.holds(segment)
                    && (next.receiver.syn.is_acknowledged_by(segment) || !arrival.ends_handshake);
                if passes {
                    next.advance(segment);
                    *self = next;
                }
                passes
            }
        };
        if passes { Finding::Inside } else { Finding::Outside }
    }

    /// Returns the windows after the sender has chosen the receiver's rival, or its first answer.
    fn after_choice(mut self, takes_rival: bool) -> Self {
        let End { syn, acknowledged, scale, .. } = self.receiver;
        if syn.is_rival && takes_rival {
            self.receiver = End::answered(syn);
            self.sender = End::answered(self.sender.syn);
            self.agree_on_scales();
        } else if syn.is_rival {
            let scale = (scale.max(self.sender.scale) > 0).then_some(scale);
            let number = acknowledged.wrapping_sub(1);
            self.receiver.syn = Syn { number, scale, is_rival: false, ..syn };
        }
        self
    }

    fn holds(&self, segment: &TcpSegment<&[u8]>) -> bool {
        self.around().holds(segment.sequence())
            && self.reversed().around().holds(segment.acknowledgement())
    }

    /// Notes a SYN. Any host can send one, so the windows stay until the other end answers it.
    fn follow_syn(&mut self, syn: Syn) -> Finding {
        let known = &mut self.sender.syn;
        if known.number == syn.number && (known.awaits_answer || self.is_synchronized) {
            known.merge(syn);
        } else {
            *known = syn;
        }
        Finding::Inside
    }

    /// Notes a SYN that acknowledges the receiver's.
    fn follow_answer(&mut self, mut syn: Syn) -> Finding {
        syn.has_data |= self.receiver.syn.has_data;
        if self.receiver.syn.awaits_answer {
            self.sender = End::answered(syn);
            self.receiver = End::answered(self.receiver.syn);
            self.is_synchronized = true;
        } else if self.sender.syn.number == syn.number {
            self.sender.syn.merge(syn);
        } else if self.sender.acknowledged != syn.number.wrapping_add(1) {
            syn.has_data |= self.sender.syn.has_data;
            self.sender.syn = Syn { awaits_answer: false, is_rival: true, ..syn };
        }
        if self.sender.syn.number == syn.number && !self.sender.syn.is_rival {
            self.agree_on_scales();
        }
        Finding::Inside
    }

    /// Windows are scaled only if both ends offer it (RFC 7323 section 2.2).
    const fn agree_on_scales(&mut self) {
        if let (Some(own), Some(other)) = (self.sender.syn.scale, self.receiver.syn.scale) {
            (self.sender.scale, self.receiver.scale) = (own, other);
        }
    }

    fn advance(&mut self, segment: &TcpSegment<&[u8]>) {
        let number = segment.acknowledgement();
        let ahead = self.reversed().ahead();
        if ahead.holds(number) && number.wrapping_sub(ahead.first) > self.slack_bytes {
            self.receiver.acknowledged = number;
        }
        let window = u32::from(segment.window()) << self.sender.scale;
        let bits = (u32::BITS - window.leading_zeros()) as u8;
        self.sender.window_bits = self.sender.window_bits.max(bits);
    }
}
