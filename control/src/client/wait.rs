//! Tells the caller which node an operation has been waiting for.

use super::target::{NodeAddress, Peer};
use core::fmt;
use core::pin::pin;
use nearstate_store::ShardId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The caller learns of each wait that lasts this long.
const LONG_WAIT: Duration = Duration::from_secs(2);

/// What an operation has waited 2 s for. The text begins with "waiting for".
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wait {
    /// The addresses of a host name.
    Resolver(NodeAddress),
    /// A connection to a node, or its answer.
    Answer(Peer),
    /// An owner of a shard that has none.
    Owner(ShardId),
    /// A node that does not decide by a new version of the settings yet.
    Settings {
        /// The node's name and id.
        node: String,
        /// The new version.
        version: u64,
    },
    /// A node that fetches the files of new settings, or compiles their rules.
    Files {
        /// The node's name and id.
        node: String,
    },
    /// The owner of a shard that does not use a new table capacity yet.
    Capacity {
        /// The node's name and id.
        node: String,
    },
    /// A node with new replicas that do not vote yet.
    Replicas {
        /// The node's name and id.
        node: String,
    },
    /// The owner of the source or the target of a slot move that does not advance.
    Move {
        /// The node's name and id.
        node: String,
        /// The node's shard.
        shard: ShardId,
    },
    /// The last replica of a shard, which does not own it yet.
    Takeover {
        /// The node's name and id.
        node: String,
        /// The shard.
        shard: ShardId,
    },
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("waiting for ")?;
        match self {
            Self::Resolver(name) => write!(f, "the address of {name}"),
            Self::Answer(node) => write!(f, "{node}"),
            Self::Owner(shard) => write!(f, "an owner of {shard}"),
            Self::Settings { node, version } => write!(f, "{node} to use version {version}"),
            Self::Files { node } => write!(f, "{node} to load the files of the settings"),
            Self::Capacity { node } => write!(f, "{node} to use the new capacity"),
            Self::Replicas { node } => write!(f, "the new replicas on {node}"),
            Self::Move { node, shard } => write!(f, "{node} to move a slot of {shard}"),
            Self::Takeover { node, shard } => write!(f, "{node} to own {shard}"),
        }
    }
}

/// The caller's function that learns of long waits.
#[derive(Clone)]
pub(super) struct WaitHook(pub(super) Arc<dyn Fn(&Wait) + Send + Sync>);

impl WaitHook {
    /// Awaits `work`, and reports `wait` if that takes long.
    pub(super) async fn watch<T>(&self, wait: Wait, work: impl Future<Output = T>) -> T {
        self.watch_after(Duration::ZERO, wait, work).await
    }

    /// Does the same for work that is meant to take a while.
    pub(super) async fn watch_after<T>(
        &self,
        meant: Duration,
        wait: Wait,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        if let Ok(done) = timeout(meant + LONG_WAIT, &mut work).await {
            return done;
        }
        self.0(&wait);
        work.await
    }
}

impl fmt::Debug for WaitHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WaitHook")
    }
}

/// The clock of an operation that asks again and again until the cluster has made a change.
pub(crate) struct Waiting {
    hook: WaitHook,
    began: Instant,
    reported: Vec<Wait>,
}

impl Waiting {
    pub(super) fn begin(hook: WaitHook) -> Self {
        Self { hook, began: Instant::now(), reported: Vec::new() }
    }

    /// Time since the wait began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Notes what is still missing. Once the wait is long, the caller learns of each item once.
    pub(crate) fn still_for(&mut self, wait: Wait) {
        if self.elapsed() >= LONG_WAIT && !self.reported.contains(&wait) {
            self.hook.0(&wait);
            self.reported.push(wait);
        }
    }
}
