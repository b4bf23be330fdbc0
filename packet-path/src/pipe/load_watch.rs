//! Decides whether a packet thread is saturated: it found work in every round between two checks.
//!
//! Pure. One very large flow saturates only its own thread, so each thread has its own watch.

/// Checks without saturation after which the operator is warned again.
const CALM_CHECKS: u32 = 60;

/// The load of a thread between two checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// The thread was idle at times.
    Bearable,
    /// The thread was never idle, for the first time in a while.
    NewlySaturated,
    /// The thread was never idle, and the operator knows.
    Saturated,
}

/// Watches the load of one packet thread.
#[derive(Debug)]
pub(super) struct LoadWatch {
    was_idle: bool,
    calm_checks: u32,
}

impl LoadWatch {
    pub(super) const fn new() -> Self {
        Self { was_idle: true, calm_checks: CALM_CHECKS }
    }

    /// Records a round without work.
    pub(super) const fn note_idle(&mut self) {
        self.was_idle = true;
    }

    /// Returns the load since the last call.
    pub(super) fn check(&mut self) -> Load {
        if core::mem::take(&mut self.was_idle) {
            self.calm_checks = self.calm_checks.saturating_add(1);
            return Load::Bearable;
        }
        let was_calm = core::mem::take(&mut self.calm_checks) >= CALM_CHECKS;
        if was_calm { Load::NewlySaturated } else { Load::Saturated }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saturation_is_new_only_after_a_calm_time() {
        let mut watch = LoadWatch::new();
        let mut check = |is_idle: bool| {
            if is_idle {
                watch.note_idle();
            }
            watch.check()
        };
        assert_eq!(check(false), Load::Bearable, "the first check ends no interval");
        assert_eq!([check(false), check(false)], [Load::NewlySaturated, Load::Saturated]);
        assert_eq!([check(true), check(false)], [Load::Bearable, Load::Saturated]);
        assert!((0..CALM_CHECKS).all(|_| check(true) == Load::Bearable));
        assert_eq!(check(false), Load::NewlySaturated);
    }
}
