//! Numbers from a seed. Earlier numbers do not reveal later ones.

use siphasher::sip::SipHasher13;
use std::time::Duration;

pub(crate) const DYNAMIC_PORTS_FIRST: u16 = 49152;

#[derive(Clone, Debug)]
pub(crate) struct Random {
    seed: u64,
    drawn: u64,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, drawn: 0 }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.drawn = self.drawn.wrapping_add(1);
        SipHasher13::new_with_keys(self.seed, !self.seed).hash(&self.drawn.to_le_bytes())
    }

    pub(crate) fn port(&mut self) -> u16 {
        self.next() as u16 | DYNAMIC_PORTS_FIRST
    }

    /// Returns 75 to 100 % of a span, so that timers of many nodes drift apart.
    pub(crate) fn jitter(&mut self, span: Duration) -> Duration {
        span / 100 * (75 + (self.next() % 26) as u32)
    }
}
