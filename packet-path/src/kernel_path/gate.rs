//! Gates keep the order of a flow's packets while the flow changes from the pipe to the kernel.
//!
//! Each packet that the program gives to the pipe closes the gate of its line, and a plain one
//! leaves its fingerprint there. When the pipe has sent the packet with this fingerprint, no
//! earlier one is left, and the pipe opens the gate. If that packet is lost, the next one takes its
//! place.
//!
//! A flow that always has packets in the pipe's queue would never get there, although the kernel
//! path would end that queue. So the pipe opens such a gate after a while, and counts that.
//!
//! A young line begins with an open gate. Only with Fast Open can data follow its SYN unanswered.

/// Time after which TCP segments may overtake acknowledgements without data, which does no harm.
const ACKNOWLEDGEMENTS_WAIT_NS: u64 = 1_000_000;
/// Time after which TCP segments may overtake data. The receiver restores the order.
const TCP_WAIT_NS: u64 = 20_000_000;
/// Time after which datagrams may overtake others. By then the pipe is clearly overloaded.
const UDP_WAIT_NS: u64 = 1_000_000_000;
/// A flow without a packet in the pipe for this time had no standing queue.
const PAUSE_NS: u64 = 100_000_000;

/// Identifies a packet among the recent ones of its flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(u64);

impl Fingerprint {
    /// Tells fingerprints from the other states of a gate.
    const FLAG: u64 = 1 << 63;

    pub(super) const fn of_tcp(next_number: u32, acknowledged: u32) -> Self {
        Self::of_hash((acknowledged as u64) << 32 | next_number as u64)
    }

    pub(super) const fn of_hash(hash: u64) -> Self {
        Self(Self::FLAG | hash)
    }

    /// Returns the sequence number after a TCP segment.
    pub(super) const fn next_number(self) -> u32 {
        self.0 as u32
    }
}

/// The state of a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    /// The last packet was not plain, or came before the line.
    Closed,
    Open,
    /// The gate opens after this packet.
    Behind(Fingerprint),
}

impl Gate {
    pub(super) const fn from_word(word: u64) -> Self {
        match word {
            0 => Self::Closed,
            1 => Self::Open,
            _ => Self::Behind(Fingerprint(word)),
        }
    }

    pub(super) const fn to_word(self) -> u64 {
        match self {
            Self::Closed => 0,
            Self::Open => 1,
            Self::Behind(Fingerprint(word)) => word,
        }
    }
}

/// Why a pipe may open a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opening {
    /// No packet is left in the pipe, or only acknowledgements are.
    InOrder,
    /// Packets have stood in the pipe for too long.
    Overtaking,
}

/// The first and the latest time at which a pipe sent a packet of a flow while more of them
/// waited, in nanoseconds. It is an array, so that the kernel provides the zeroes on first use.
pub(super) type Queueing = [u64; 2];

/// Notes that a flow still has packets in the pipe. Returns for how long that has been so.
pub(super) const fn note_queue([since, latest]: &mut Queueing, now_ns: u64) -> u64 {
    if *latest == 0 || now_ns.saturating_sub(*latest) > PAUSE_NS {
        *since = now_ns;
    }
    *latest = now_ns;
    now_ns.saturating_sub(*since)
}

/// Decides whether a gate behind the packet `last` opens, after the pipe has sent `sent`.
pub(super) fn opening(
    last: Fingerprint,
    sent: Fingerprint,
    is_tcp: bool,
    queued_ns: u64,
) -> Option<Opening> {
    let has_sent_data = is_tcp && last.next_number() == sent.next_number();
    if last == sent || has_sent_data && queued_ns >= ACKNOWLEDGEMENTS_WAIT_NS {
        return Some(Opening::InOrder);
    }
    (queued_ns >= if is_tcp { TCP_WAIT_NS } else { UDP_WAIT_NS }).then_some(Opening::Overtaking)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_standing_queue_lets_packets_overtake() {
        let sent = Fingerprint::of_tcp(1000, 7);
        let acknowledgement = Fingerprint::of_tcp(1000, 9);
        let data = Fingerprint::of_tcp(2000, 7);
        for (last, is_tcp, queued_ns, expected) in [
            (sent, true, 0, Some(Opening::InOrder)),
            (acknowledgement, true, 0, None),
            (acknowledgement, true, ACKNOWLEDGEMENTS_WAIT_NS, Some(Opening::InOrder)),
            (data, true, TCP_WAIT_NS - 1, None),
            (data, true, TCP_WAIT_NS, Some(Opening::Overtaking)),
            (acknowledgement, false, UDP_WAIT_NS - 1, None),
            (data, false, UDP_WAIT_NS, Some(Opening::Overtaking)),
        ] {
            assert_eq!(opening(last, sent, is_tcp, queued_ns), expected, "{last:?} {queued_ns}");
        }
    }

    #[test]
    fn a_pause_ends_a_queue() {
        let mut queueing = Queueing::default();
        assert_eq!(note_queue(&mut queueing, 5), 0);
        assert_eq!(note_queue(&mut queueing, 5 + PAUSE_NS), PAUSE_NS);
        assert_eq!(note_queue(&mut queueing, 6 + 2 * PAUSE_NS), 0);
    }
}
