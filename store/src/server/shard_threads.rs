//! The threads on which the shards of a store run.
//!
//! A commit passes through a dozen tasks of its shard. Between threads, each step costs a system
//! call on one side and a wake-up on the other. So all tasks of a shard stay on one thread, and
//! each thread has a runtime of its own. The first thread is the caller's. It also serves the
//! connections and the links of packet threads.

use super::driver::IDLE_THREAD_KEPT;
use crate::types::ShardId;
use std::io;
use tokio::runtime::{Builder, Handle, Runtime};

/// The runtimes of a store besides that of the caller.
#[derive(Debug)]
pub(super) struct ShardThreads(Vec<Runtime>);

impl ShardThreads {
    /// Starts all but the first of `threads` threads, or as many as the host allows.
    pub(super) fn start(threads: usize) -> Self {
        let start = |number| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).thread_name(format!("store-{number}")).enable_all();
            builder.thread_keep_alive(IDLE_THREAD_KEPT);
            let fewer = |error: &io::Error| {
                tracing::warn!(%error, "the store runs on {number} threads instead of {threads}");
            };
            builder.build().inspect_err(fewer).ok()
        };
        Self((1..threads).map_while(start).collect())
    }

    /// Returns the runtime of a shard, or `None` for the caller's.
    pub(super) fn of(&self, shard: ShardId) -> Option<&Handle> {
        let number = thread_of(shard, self.0.len() + 1);
        Some(self.0.get(number.checked_sub(1)?)?.handle())
    }
}

impl Drop for ShardThreads {
    fn drop(&mut self) {
        // A store may end inside a task, which must not wait.
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

/// Returns the number of a shard's thread. All nodes have replicas of consecutive shards.
const fn thread_of(shard: ShardId, threads: usize) -> usize {
    shard.0 as usize % threads
}
