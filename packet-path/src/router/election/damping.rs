//! Makes a node more patient while elections follow each other closely.
//!
//! Each takeover sends frames on all VLANs. On a busy switch or host these delay the next polls,
//! which would cause the next takeover.

use nearstate_store::Time;

/// An election within this time of the last one belongs to a series.
const SERIES_MS: u64 = 2_000;
/// The first repeat changes nothing, because a second node may really fail.
const FREE_REPEATS: u8 = 1;
const DOUBLINGS_MAX: u8 = 4;
/// The usual patience returns after this time without a repeat.
const CALM_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Damping {
    last_election: Option<Time>,
    last_repeat: Option<Time>,
    repeats: u8,
}

impl Damping {
    /// Notes that silence has caused an election.
    pub(super) fn note_election(&mut self, now: Time) {
        if self.last_election.replace(now).is_some_and(|last| now < last.plus_ms(SERIES_MS)) {
            self.repeats = (self.repeats_at(now) + 1).min(FREE_REPEATS + DOUBLINGS_MAX);
            self.last_repeat = Some(now);
        }
    }

    /// Returns the multiple of the usual silence that causes the next election.
    pub(super) fn factor(&self, now: Time) -> u8 {
        1 << self.repeats_at(now).saturating_sub(FREE_REPEATS)
    }

    fn repeats_at(&self, now: Time) -> u8 {
        if self.last_repeat.is_some_and(|at| now < at.plus_ms(CALM_MS)) { self.repeats } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_series_of_elections_raises_the_patience_and_only_for_a_time() {
        for (apart_ms, factors) in [(300, [1, 1, 2, 4, 8, 16, 16]), (SERIES_MS, [1; 7])] {
            let mut damping = Damping::default();
            let mut now = Time(0);
            for factor in factors {
                now = now.plus_ms(apart_ms);
                damping.note_election(now);
                assert_eq!(damping.factor(now), factor);
            }
            assert_eq!(damping.factor(now.plus_ms(CALM_MS)), 1);
        }
    }
}
