//! The phases of a run, and what backends and clients do in each.

use core::ops::Range;
use std::time::Duration;

/// The additional time of a slow backend. An answer that takes so long counts as slow.
pub(super) const DELAY: Duration = Duration::from_millis(200);
/// A flapping backend is slow for so many seconds, and then fast for as many.
const FLAP_S: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Steady,
    OneSlow,
    /// One client tries twice as many connections as all others. All backends are fast again.
    Greedy,
    AllSlow,
    Flapping,
}

/// Phases with their lengths in seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Script(&'static [(Phase, u64)]);

impl Script {
    pub(super) const TROUBLE: Self =
        Self(&[(Phase::Steady, 10), (Phase::OneSlow, 40), (Phase::Greedy, 30)]);
    pub(super) const CONTROLS: Self =
        Self(&[(Phase::Steady, 20), (Phase::AllSlow, 20), (Phase::Flapping, 40)]);

    pub(super) fn length_s(self) -> u64 {
        self.0.iter().map(|(_, length_s)| length_s).sum()
    }

    /// Returns the seconds of a phase. They are empty if the script lacks it.
    pub(super) fn seconds_of(self, wanted: Phase) -> Range<u64> {
        let mut start_s = 0;
        for &(phase, length_s) in self.0 {
            if phase == wanted {
                return start_s..start_s + length_s;
            }
            start_s += length_s;
        }
        0..0
    }

    pub(super) fn is_slow(self, backend: usize, second: u64) -> bool {
        let is_in = |phase| self.seconds_of(phase).contains(&second);
        let flaps = is_in(Phase::Flapping)
            && ((second - self.seconds_of(Phase::Flapping).start) / FLAP_S).is_multiple_of(2);
        is_in(Phase::AllSlow) || (backend == 0 && (is_in(Phase::OneSlow) || flaps))
    }
}
