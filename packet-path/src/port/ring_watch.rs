//! Detects that the kernel has stopped filling the ring of a packet socket.
//!
//! A sender may leave work to a network card in a way that the kernel cannot describe to a packet
//! socket: older guests of virtual machines leave UDP fragmentation to the card. The kernel drops
//! such a frame but keeps its slot reserved (kernels without the patch "net/packet: clear RX owner
//! on VNET header error"). Slots are filled in turn, so the kernel then drops all later frames too.
//! Only a new ring helps.
//!
//! The decision is pure. The packet link checks its ring once a second.

/// State of a ring at one check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RingState {
    /// Frames taken from the ring since it was opened.
    pub(super) taken: u64,
    /// Whether the next slot holds no frame.
    pub(super) is_empty: bool,
}

impl RingState {
    /// Whether the kernel has stopped filling the ring. `dropped` frames were lost since `before`.
    ///
    /// A full ring loses frames as well. But then it still holds frames, or some were taken since
    /// `before`.
    pub(super) const fn is_stuck(self, before: Self, dropped: u64) -> bool {
        dropped > 0 && before.is_empty && self.is_empty && self.taken == before.taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_is_stuck_if_frames_are_dropped_while_it_stays_empty() {
        let state = |taken, is_empty| RingState { taken, is_empty };
        for (what, before, now, dropped, expected) in [
            ("no frames arrive", state(7, true), state(7, true), 0, false),
            ("frames arrive, and the ring stays empty", state(7, true), state(7, true), 1, true),
            ("the ring was full, and was emptied", state(7, true), state(4103, true), 9, false),
            ("the ring is full", state(7, true), state(7, false), 9, false),
            ("the ring is still full", state(7, false), state(7, false), 9, false),
            ("the last frame was just taken", state(7, false), state(8, true), 9, false),
        ] {
            assert_eq!(now.is_stuck(before, dropped), expected, "{what}");
        }
    }
}
