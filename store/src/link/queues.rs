//! The queues between a packet thread and the store: requests in one direction, completions in the
//! other.
//!
//! Each queue has room for all requests that may be in flight, so a push never waits.

use crate::large::LargeAnswer;
use crate::link::large::{LOADS_MAX, Load};
use crate::link::{LINK_CAPACITY, Undecided};
use crate::transaction::Outcome;
use crate::types::{ShardId, SlotId, Time};
use crate::{Entry, Key};
use crossbeam::queue::ArrayQueue;
use tokio::sync::Notify;

pub(crate) struct Submit {
    pub(crate) token: u64,
    pub(crate) serial: u64,
    /// The window of the link that contains the serial.
    pub(crate) window: usize,
    pub(crate) shard: ShardId,
    pub(crate) slot: SlotId,
    /// Whether another shard has redirected the request to this one.
    pub(crate) redirected: bool,
    pub(crate) deadline: Time,
    /// The reason for the failure of the last attempt.
    pub(crate) why: Undecided,
    /// The transaction in the format of a batch, which takes a tenth of its size in memory.
    pub(crate) encoded: Vec<u8>,
}

pub(crate) struct Read {
    pub(crate) token: u64,
    pub(crate) shard: ShardId,
    /// Whether another shard has redirected the request to this one.
    pub(crate) redirected: bool,
    pub(crate) slot: SlotId,
    pub(crate) deadline: Time,
    pub(crate) key: Key,
}

pub(crate) struct Queues {
    pub(crate) submits: ArrayQueue<Submit>,
    pub(crate) reads: ArrayQueue<Read>,
    pub(crate) decided: ArrayQueue<Decided>,
    pub(crate) found: ArrayQueue<FoundEntry>,
    pub(crate) loads: ArrayQueue<Load>,
    /// Tokens and answers of loads.
    pub(crate) loaded: ArrayQueue<(u64, Option<LargeAnswer>)>,
    /// Answers that the packet thread has used. The store's side frees them.
    pub(crate) used: ArrayQueue<LargeAnswer>,
    pub(crate) wake: Notify,
}

/// A transaction's outcome, with the serial and the buffer that the transaction returns.
pub(crate) struct Decided {
    pub(crate) token: u64,
    pub(crate) outcome: Result<Outcome, Undecided>,
    pub(crate) serial: u64,
    pub(crate) window: usize,
    pub(crate) encoded: Vec<u8>,
}

/// The answer to a read: the entry, and the end of the owner's lease. `None` if no owner answered
/// in time.
pub(crate) struct FoundEntry {
    pub(crate) token: u64,
    pub(crate) answer: Option<(Option<Entry>, Time)>,
}

/// Adds a completion to its queue.
fn complete<T>(queue: &ArrayQueue<T>, completion: T) {
    let pushed = queue.push(completion);
    assert!(pushed.is_ok(), "a completion's place is reserved when its request is taken");
}

impl Queues {
    pub(crate) fn new() -> Self {
        Self {
            submits: ArrayQueue::new(LINK_CAPACITY),
            reads: ArrayQueue::new(LINK_CAPACITY),
            decided: ArrayQueue::new(LINK_CAPACITY),
            found: ArrayQueue::new(LINK_CAPACITY),
            loads: ArrayQueue::new(LOADS_MAX),
            loaded: ArrayQueue::new(LOADS_MAX),
            used: ArrayQueue::new(LOADS_MAX),
            wake: Notify::new(),
        }
    }

    pub(crate) fn complete_submit(&self, submit: Submit, outcome: Result<Outcome, Undecided>) {
        let Submit { token, serial, window, encoded, .. } = submit;
        complete(&self.decided, Decided { token, outcome, serial, window, encoded });
    }

    pub(crate) fn complete_load(&self, token: u64, answer: Option<LargeAnswer>) {
        complete(&self.loaded, (token, answer));
    }

    pub(crate) fn complete_read(&self, token: u64, answer: Option<(Option<Entry>, Time)>) {
        complete(&self.found, FoundEntry { token, answer });
    }
}
