//! Repeats a look at something that announces no changes, until the look succeeds.
//!
//! A wait looks at least once. After its limit it panics at the caller, with the last result.

use crate::TIMEOUT;
use std::fmt::{Debug, Display};
use std::time::{Duration, Instant};

/// Waits up to [`TIMEOUT`] without pauses. That suits looks that block, such as commands.
pub const WAIT: Wait = Wait::up_to(TIMEOUT);

/// How long a test repeats a look, and how long it pauses between two looks.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    limit: Duration,
    pause: Duration,
}

impl Wait {
    /// Returns a wait with this limit and without pauses.
    #[must_use]
    pub const fn up_to(limit: Duration) -> Self {
        Self { limit, pause: Duration::ZERO }
    }

    /// Returns the same wait with pauses, which leave the processors to the nodes.
    #[must_use]
    pub const fn every_ms(self, pause_ms: u64) -> Self {
        Self { pause: Duration::from_millis(pause_ms), ..self }
    }

    /// Repeats an attempt until it succeeds, and returns its value.
    #[track_caller]
    pub fn until_ok<T, E: Display>(self, mut attempt: impl FnMut() -> Result<T, E>) -> T {
        let began = Instant::now();
        loop {
            match attempt() {
                Ok(value) => return value,
                Err(error) => assert!(began.elapsed() < self.limit, "the wait timed out: {error}"),
            }
            std::thread::sleep(self.pause);
        }
    }

    /// Repeats a look until it finds a value. A failure shows `message`.
    #[track_caller]
    pub fn until_some<T>(self, message: &str, mut look: impl FnMut() -> Option<T>) -> T {
        self.until_ok(|| look().ok_or(message))
    }

    /// Repeats a check until it holds. A failure shows `message`.
    #[track_caller]
    pub fn until(self, message: &str, mut holds: impl FnMut() -> bool) {
        self.until_some(message, || holds().then_some(()));
    }

    /// Repeats a question until its answer meets a condition, and returns that answer.
    #[track_caller]
    pub fn until_answer<T: Debug>(
        self,
        mut ask: impl FnMut() -> T,
        mut is_wanted: impl FnMut(&T) -> bool,
    ) -> T {
        self.until_ok(|| {
            let answer = ask();
            if is_wanted(&answer) { Ok(answer) } else { Err(format!("{answer:#?}")) }
        })
    }
}

/// Repeats an attempt four times a second until it succeeds, for at most [`TIMEOUT`].
#[track_caller]
pub fn eventually<T, E: Display>(attempt: impl FnMut() -> Result<T, E>) -> T {
    WAIT.every_ms(250).until_ok(attempt)
}
