//! Decides when an idle packet thread polls instead of sleeping.
//!
//! With a kernel path, a short connection gives the thread three small tasks: its SYN, the outcome
//! of the commit, and the answer. A wake-up for each would take longer than the task. So the thread
//! polls for a moment after each, and yields, because the store may need the same processor.

use nearstate_store::Time;

/// Time for which the thread polls after a step of a handshake.
const WINDOW_NS: u64 = 250_000;
/// A yield of this length shows a busy neighbour. Only a sleeping thread can interrupt that one.
const YIELD_NS_MAX: u64 = 1_000_000;
/// The thread then does not poll for this multiple of the lost time, and at most for a second.
const PAUSE_FACTOR: u64 = 100;
const PAUSE_NS_MAX: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Polling {
    paused_until: Time,
}

impl Polling {
    pub(super) fn is_on(&self, now: Time, last_handshake: Time) -> bool {
        self.paused_until <= now && now < last_handshake.plus_ns(WINDOW_NS)
    }

    pub(super) fn note_yield(&mut self, began: Time, now: Time) {
        let lost_ns = now.since_ns(began);
        if lost_ns > YIELD_NS_MAX {
            self.paused_until = now.plus_ns(lost_ns.saturating_mul(PAUSE_FACTOR).min(PAUSE_NS_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_polls_only_after_a_handshake_and_not_beside_a_busy_neighbour() {
        let mut polling = Polling::default();
        let at = Time(0).plus_ms(5000);
        polling.note_yield(at, at.plus_ns(YIELD_NS_MAX));
        assert!(polling.is_on(at, at) && !polling.is_on(at.plus_ns(WINDOW_NS), at));
        polling.note_yield(at, at.plus_ms(3));
        let is_on = |ms| polling.is_on(at.plus_ms(ms), at.plus_ms(ms));
        assert!(!is_on(302) && is_on(303));
    }
}
