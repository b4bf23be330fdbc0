//! One connection: the handshake, the checks of each segment, and the choice of the next one.
//!
//! The user bounds what it queues, and drops a connection that waits too long. There is no
//! TIME-WAIT: each connection has new random numbers, and late segments get a reset.

use super::distance;
use super::receiver::{Receiver, WINDOW_BYTES};
use super::segment::{ACK, Ends, FIN, Header, Outgoing, PSH, RST, SIGNATURE_BYTES, SYN, Segment};
use super::sender::Sender;
use crate::time::Instant;
use std::time::Duration;

const WINDOW_SCALE: u8 = 3;
const MSS_DEFAULT: u16 = 536;
const MSS_MIN: u16 = 88;
/// These acknowledgements make the peer repeat at once what a dead process has not committed.
const RESUME_DUPLICATES: u8 = 5;
/// The shortest time between two answers to suspicious segments (RFC 5961, section 7).
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    SynSent,
    SynReceived,
    /// The handshake is done. Either side may have sent its FIN.
    Open,
    /// One side has reset the connection.
    Reset,
}

#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) ends: Ends,
    pub(crate) phase: Phase,
    own_mss: u16,
    is_signed: bool,
    /// The peer's window scale, if it has offered one.
    scale: Option<u8>,
    sender: Sender,
    receiver: Receiver,
    owes_syn: bool,
    /// The sequence number of a reset to send.
    owed_reset: Option<u32>,
    is_closing: bool,
    next_challenge_at: Instant,
    /// The sequence number of the segment that last set the peer's window.
    window_sequence: u32,
}

/// What a handshake has settled. This type is part of the format of an edge's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Terms {
    ends: Ends,
    own_mss: u16,
    mss: u16,
    is_signed: bool,
    scale: Option<u8>,
}

/// Where both streams of an open connection stand. This type is part of the same format.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Streams {
    /// The sequence number of the next byte to receive.
    received: u32,
    /// The bytes before it that the user has not taken.
    unread: Vec<u8>,
    /// The sequence number of the oldest byte that the peer has not acknowledged.
    oldest: u32,
    /// The bytes from there on. In a difference, only those that the earlier state lacks.
    queue: Vec<u8>,
}

impl Streams {
    /// Takes the result of [`Connection::streams_beyond`].
    pub(crate) fn advance(&mut self, mut difference: Self) {
        let done = difference.oldest.wrapping_sub(self.oldest) as usize;
        difference.queue.splice(..0, self.queue.iter().copied().skip(done));
        *self = difference;
    }
}

impl Connection {
    pub(crate) fn terms(&self) -> Terms {
        let Self { ends, own_mss, is_signed, scale, .. } = *self;
        Terms { ends, own_mss, mss: self.sender.mss as u16, is_signed, scale }
    }

    pub(crate) fn streams(&self) -> Streams {
        self.streams_with(self.sender.queue.len())
    }

    fn streams_with(&self, last_bytes: usize) -> Streams {
        let Self { sender: Sender { oldest, queue, .. }, receiver, .. } = self;
        let queue = queue.range(queue.len() - last_bytes..).copied().collect();
        Streams { received: receiver.next, unread: receiver.bytes.clone(), oldest: *oldest, queue }
    }

    /// Returns the difference to an earlier state, if segments would tell the peer more than that.
    /// No byte beyond that state may have been sent.
    pub(crate) fn streams_beyond(&self, earlier: &Streams) -> Option<Streams> {
        let end = earlier.oldest.wrapping_add(earlier.queue.len() as u32);
        let added = self.sender.sequence(self.sender.queue.len()).wrapping_sub(end) as usize;
        (added > 0 || self.receiver.next != earlier.received).then(|| self.streams_with(added))
    }

    /// Goes on with a connection of another process, which may have sent all queued bytes.
    pub(crate) fn resume(now: Instant, terms: &Terms, streams: &Streams) -> Self {
        let Terms { ends, own_mss, mss, is_signed, scale } = *terms;
        let mut tcp = Self::connect(ends, streams.oldest.wrapping_sub(1), own_mss, is_signed);
        (tcp.phase, tcp.owes_syn, tcp.scale) = (Phase::Open, false, scale.map(|it| it.min(14)));
        tcp.sender = Sender::new(streams.oldest, mss.max(1).into());
        tcp.sender.set_window(u16::MAX.into());
        if !streams.queue.is_empty() {
            tcp.send(now, &streams.queue);
        }
        (tcp.sender.sent, tcp.sender.owes_probe) = (streams.queue.len(), true);
        (tcp.receiver.next, tcp.window_sequence) = (streams.received, streams.received);
        tcp.receiver.window = if scale.is_some() { WINDOW_BYTES } else { u16::MAX.into() };
        tcp.receiver.bytes.clone_from(&streams.unread);
        tcp.receiver.owed_duplicates = RESUME_DUPLICATES;
        tcp
    }

    /// Begins an active open.
    pub(crate) fn connect(ends: Ends, first_sequence: u32, mss: u16, is_signed: bool) -> Self {
        Self {
            ends,
            phase: Phase::SynSent,
            own_mss: mss,
            is_signed,
            scale: None,
            sender: Sender::new(first_sequence.wrapping_add(1), usize::from(mss)),
            receiver: Receiver::default(),
            owes_syn: true,
            owed_reset: None,
            is_closing: false,
            next_challenge_at: Instant::PAST,
            window_sequence: 0,
        }
    }

    /// Answers a SYN.
    pub(crate) fn accept(syn: &Segment, first_sequence: u32, mss: u16, is_signed: bool) -> Self {
        let mut connection = Self::connect(syn.ends, first_sequence, mss, is_signed);
        connection.phase = Phase::SynReceived;
        connection.read_syn(&syn.header);
        connection
    }

    fn read_syn(&mut self, syn: &Header) {
        let mss = usize::from(syn.mss.unwrap_or(MSS_DEFAULT).max(MSS_MIN).min(self.own_mss));
        self.sender = Sender::new(self.sender.oldest, mss - self.option_bytes());
        self.sender.set_window(usize::from(syn.window));
        self.scale = syn.scale;
        self.window_sequence = syn.sequence;
        self.receiver.next = syn.sequence.wrapping_add(1);
        self.receiver.window = if syn.scale.is_some() { WINDOW_BYTES } else { u16::MAX.into() };
    }

    fn option_bytes(&self) -> usize {
        if self.is_signed { SIGNATURE_BYTES } else { 0 }
    }

    /// Shortens further segments if the link no longer carries the agreed ones.
    pub(crate) fn limit_mss(&mut self, mss: u16) {
        self.own_mss = self.own_mss.min(mss);
        self.sender.mss = self.sender.mss.min(usize::from(mss) - self.option_bytes());
    }

    /// Takes a segment with a good signature. Returns false if it looks forged or stale.
    pub(crate) fn on_segment(&mut self, now: Instant, segment: &Segment) -> bool {
        let header = &segment.header;
        match self.phase {
            Phase::Reset => return true,
            Phase::SynSent => return self.on_answer_to_syn(header),
            Phase::SynReceived | Phase::Open => {}
        }
        if header.has(RST) {
            if header.sequence == self.receiver.next {
                self.phase = Phase::Reset;
                return true;
            }
            return self.receiver.accepts(header.sequence, 0) && self.challenge(now);
        }
        let is_repeated = header.sequence.wrapping_add(1) == self.receiver.next;
        if header.has(SYN) && is_repeated && self.phase == Phase::SynReceived {
            self.owes_syn = true;
            return true;
        }
        if header.has(SYN) {
            return self.challenge(now);
        }
        let length = segment.payload.len() + usize::from(header.has(FIN));
        if !self.receiver.accepts(header.sequence, length) {
            // A retransmission or a probe needs its answer, and is nothing suspicious.
            let age = distance(header.sequence, self.receiver.next);
            let is_old = (0..=i64::from(WINDOW_BYTES)).contains(&age);
            self.receiver.owes_ack |= is_old && length > 0;
            return self.challenge(now) || is_old;
        }
        header.has(ACK) && self.on_acceptable(now, segment)
    }

    /// Tells whether a segment shows that the peer has sent bytes which have not arrived.
    pub(crate) fn lacks_bytes_before(&self, segment: &Segment) -> bool {
        distance(self.receiver.next, segment.header.sequence) > 0
    }

    /// Tells whether the peer has given up this handshake, and begins another on the same ports.
    pub(crate) fn is_other_syn(&self, segment: &Segment) -> bool {
        let header = &segment.header;
        let is_repeated = header.sequence.wrapping_add(1) == self.receiver.next;
        header.has(SYN) && !header.has(ACK | RST) && !is_repeated
    }

    fn on_answer_to_syn(&mut self, header: &Header) -> bool {
        if !header.has(ACK) {
            return false;
        }
        if header.acknowledged != self.sender.oldest {
            // The peer still has an earlier connection with these ports.
            self.owed_reset = (!header.has(RST)).then_some(header.acknowledged);
            return false;
        }
        if header.has(RST) {
            self.phase = Phase::Reset;
        } else if header.has(SYN) {
            self.read_syn(header);
            (self.phase, self.owes_syn, self.receiver.owes_ack) = (Phase::Open, false, true);
        }
        true
    }

    fn on_acceptable(&mut self, now: Instant, segment: &Segment) -> bool {
        let header = &segment.header;
        let acknowledged = distance(self.sender.oldest, header.acknowledged);
        if self.phase == Phase::SynReceived {
            if acknowledged != 0 {
                self.owed_reset = Some(header.acknowledged);
                return false;
            }
            (self.phase, self.owes_syn) = (Phase::Open, false);
            self.sender.restart_timer(now);
        }
        let possible = -(self.sender.largest_window as i64)..=self.sender.sent as i64;
        if !possible.contains(&acknowledged) {
            return self.challenge(now);
        }
        if acknowledged > 0 || distance(self.window_sequence, header.sequence) >= 0 {
            self.window_sequence = header.sequence;
            let window = usize::from(header.window) << self.scale.unwrap_or(0);
            self.sender.on_ack(now, header.acknowledged, window, segment.payload.is_empty());
        }
        self.receiver.take(header.sequence, segment.payload, header.has(FIN));
        if self.is_closing {
            self.receiver.bytes.clear();
        }
        true
    }

    /// Tells the peer the right numbers, at a limited rate. Returns false.
    fn challenge(&mut self, now: Instant) -> bool {
        if now >= self.next_challenge_at {
            self.next_challenge_at = now + CHALLENGE_INTERVAL;
            self.receiver.owes_ack = true;
        }
        false
    }

    /// Returns the bytes that have arrived in order. The user removes what it has read.
    pub(crate) fn received(&mut self) -> &mut Vec<u8> {
        &mut self.receiver.bytes
    }

    pub(crate) fn send(&mut self, now: Instant, bytes: &[u8]) {
        self.sender.queue.extend(bytes);
        self.sender.waits_since.get_or_insert(now);
        self.sender.start_timer(now);
    }

    /// Returns the number of bytes that the peer has not acknowledged, sent or not.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.sender.queue.len()
    }

    /// Returns the time since which queued bytes wait without any progress.
    pub(crate) fn waits_since(&self) -> Option<Instant> {
        self.sender.waits_since
    }

    /// Sends a FIN after the queued bytes, and discards all that still arrives.
    pub(crate) fn close(&mut self, now: Instant) {
        if self.phase != Phase::Open {
            return self.abort();
        }
        (self.is_closing, self.sender.has_fin) = (true, true);
        self.sender.start_timer(now);
    }

    /// Ends the connection at once, with a reset if the peer may know of it.
    pub(crate) fn abort(&mut self) {
        if matches!(self.phase, Phase::SynReceived | Phase::Open) {
            self.owed_reset = Some(self.sender.sequence(self.sender.sent));
        }
        self.phase = Phase::Reset;
    }

    /// Tells whether the peer will send no more bytes.
    pub(crate) fn has_ended(&self) -> bool {
        self.phase == Phase::Reset || self.receiver.has_ended
    }

    /// Tells whether nothing is left to send or to wait for.
    pub(crate) fn is_finished(&self) -> bool {
        let is_closed = self.is_closing && !self.sender.has_fin && self.receiver.has_ended;
        (is_closed || self.phase == Phase::Reset) && !self.has_output()
    }

    fn has_output(&self) -> bool {
        let owes_ack = self.receiver.owes_ack || self.receiver.owed_duplicates > 0;
        self.owed_reset.is_some()
            || match self.phase {
                Phase::SynSent => self.owes_syn,
                Phase::SynReceived => self.owes_syn || owes_ack,
                Phase::Open => owes_ack || self.sender.owes_probe || self.sender.due().is_some(),
                Phase::Reset => false,
            }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        match self.phase {
            _ if self.has_output() => Instant::PAST,
            Phase::Reset => Instant::NEVER,
            _ => self.sender.timer,
        }
    }

    pub(crate) fn run_timer(&mut self, now: Instant) {
        match self.phase {
            _ if now < self.sender.timer => {}
            Phase::SynSent | Phase::SynReceived => {
                self.sender.back_off(now);
                self.owes_syn = true;
            }
            Phase::Open => self.sender.on_timeout(now),
            Phase::Reset => {}
        }
    }

    /// Returns the next segment to send.
    pub(crate) fn poll_segment(&mut self, now: Instant) -> Option<Outgoing> {
        if !self.has_output() {
            return None;
        }
        let shift = if self.scale.is_some() { WINDOW_SCALE } else { 0 };
        let mut header = Header {
            sequence: self.sender.bare_sequence(),
            acknowledged: self.receiver.next,
            flags: ACK,
            window: (self.receiver.window >> shift) as u16,
            ..Header::default()
        };
        let mut payload = Vec::new();
        if let Some(sequence) = self.owed_reset.take() {
            header = Header { sequence, flags: RST, ..Header::default() };
        } else if std::mem::take(&mut self.owes_syn) {
            let is_first = self.phase == Phase::SynSent;
            header.sequence = self.sender.oldest.wrapping_sub(1);
            header.flags = if is_first { SYN } else { SYN | ACK };
            header.window = u16::MAX;
            header.mss = Some(self.own_mss);
            header.scale = (is_first || self.scale.is_some()).then_some(WINDOW_SCALE);
            self.sender.start_timer(now);
        } else if let Some(range) = self.sender.due() {
            let queue = &self.sender.queue;
            payload.extend(queue.range(range.start..range.end.min(queue.len())));
            header.sequence = self.sender.sequence(range.start);
            header.flags |= if range.end > queue.len() { FIN } else { PSH };
            self.sender.on_sent(now, &range);
            self.receiver.owes_ack = false;
        } else if std::mem::take(&mut self.sender.owes_probe) {
            // An old number draws an acknowledgement with the present window.
            header.sequence = self.sender.oldest.wrapping_sub(1);
        } else if !std::mem::take(&mut self.receiver.owes_ack) {
            self.receiver.owed_duplicates -= 1;
        }
        Some(Outgoing { ends: self.ends, header, payload })
    }
}
