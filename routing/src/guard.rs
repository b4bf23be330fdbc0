//! Confines a panic to the work that has caused it.
//!
//! A node ends at any other panic. But a peer would send the same bytes to the next speaker, and
//! all nodes read the same log, so one fault would end them all.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local!(static IS_GUARDED: Cell<bool> = const { Cell::new(false) });

/// Returns `None` if the work panics. The caller must then not trust what the work has changed.
#[doc(hidden)]
pub fn guarded<T>(work: impl FnOnce() -> T) -> Option<T> {
    let before = IS_GUARDED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_GUARDED.set(before);
    result.ok()
}

/// Tells a panic hook that [`guarded`] will catch this panic.
#[doc(hidden)]
pub fn is_guarded() -> bool {
    IS_GUARDED.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_ends_only_the_innermost_guarded_work() {
        let outer = guarded(|| (guarded(|| panic!("a fault")), is_guarded()));
        assert_eq!((outer, is_guarded()), (Some((None::<()>, true)), false));
    }
}
