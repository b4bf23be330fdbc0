//! Tells the threads of the traffic to end.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Stop {
    is_set: Mutex<bool>,
    changed: Condvar,
}

/// Sets its [`Stop`] when it is dropped, so that an error or a panic ends the threads too.
pub(super) struct StopOnDrop<'a>(pub(super) &'a Stop);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        *self.0.is_set.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.0.changed.notify_all();
    }
}

impl Stop {
    /// Waits for the signal for at most this time, and returns whether it has come.
    pub(super) fn comes_within(&self, time: Duration) -> bool {
        let is_set = self.is_set.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_timeout_while(is_set, time, |is_set| !*is_set);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }

    pub(super) fn has_come(&self) -> bool {
        self.comes_within(Duration::ZERO)
    }
}
