//! Lets a process outlive the removal of its card.
//!
//! The kernel answers all commands for a removed card with `EIO`, also those that destroy a queue.
//! `sideway` panics then. rdma-core reports success instead if an environment variable is set
//! before its first call (ibv_open_device(3)).

#![allow(unsafe_code)]

use std::{env, fs};

/// The variable that rdma-core reads.
const VARIABLE: &str = "RDMAV_ALLOW_DISASSOC_DESTROY";

/// Prepares the process for the removal of a card, and returns whether it could.
///
/// Call this before the process starts a thread. Later it changes nothing, because other threads
/// may be reading the environment. A program can also start with `RDMAV_ALLOW_DISASSOC_DESTROY=1`.
pub fn survive_card_removal() -> bool {
    let is_only_thread = fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1);
    if is_only_thread {
        // SAFETY: no other thread exists, and only this one could start another.
        unsafe { env::set_var(VARIABLE, "1") };
    }
    is_only_thread
}

/// Logs a warning if the removal of a card would make the process panic.
pub(super) fn warn_if_unprepared() {
    if env::var_os(VARIABLE).is_none_or(|value| value == "0") {
        tracing::warn!("removing the RDMA card would end this program: start it with {VARIABLE}=1");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_several_threads_keeps_its_environment() {
        let before = env::var_os(VARIABLE);
        std::thread::scope(|scope| {
            scope.spawn(|| assert!(!survive_card_removal()));
        });
        assert_eq!(env::var_os(VARIABLE), before);
    }
}
