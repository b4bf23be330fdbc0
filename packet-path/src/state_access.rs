//! The interface between packets and the store: how a pipe reads and changes flow state, wherever
//! that state is.
//!
//! There are three implementations: the cluster ([`crate::state::cluster`]), a local table
//! ([`crate::state::baseline`]), and the simulator's.
//!
//! **Invariant:** Cluster, baseline and simulator run the same pipe. Only the implementation of
//! [`StateAccess`] differs. A pipe is generic over it, so the packet path makes no indirect calls.

use nearstate_store::large::{LargeAnswer, LargeEdit, LargeRequest};
use nearstate_store::link::Undecided;
use nearstate_store::{
    Entry, Key, KeyHash, Outcome, ShardId, SlotId, Spot, Tally, Time, Transaction,
};

/// Identifies a parked packet. Completions carry the token of the packet that they are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The way in which a read was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read in this node's memory, under its lease as the owner or as a follower.
    Local,
    /// Read one-sided in another process's memory on this host, under a read lease.
    RemoteShm,
    /// Answered by the owner over TCP.
    RemoteTcp,
    /// Read one-sided by a network card.
    RemoteRdma,
}

/// The way in which this node can read a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// This node owns the slot, or reads its own replica of it.
    Here,
    /// The owner's memory is mapped, or a network card reads it.
    Mapped(ShardId),
    /// The owner must be asked over the network.
    Far(ShardId),
}

/// The answer to a read.
#[derive(Clone, Copy, Debug)]
pub enum ReadAnswer {
    /// The read is complete.
    Here {
        /// Whether the entry exists. If so, it was copied to the caller's buffer.
        found: bool,
        /// How the entry was read.
        access: Access,
        /// End of the lease for this read, minus the margin. A packet that depends on the read must
        /// not leave later.
        valid_until: Time,
    },
    /// The request was sent. [`Completion::Read`] with the caller's token follows.
    Later,
    /// No request can be sent now: the queue is full or the owner is unknown. The caller parks the
    /// packet and retries.
    Unavailable,
}

/// The answer to an earlier request.
#[derive(Clone, Debug)]
pub enum Completion {
    /// The answer to a read. `None` if the read failed; the caller retries.
    Read {
        /// The packet that sent the request.
        token: Token,
        /// The entry, if it exists; how it was read; and when its lease ends.
        answer: Option<(Option<Entry>, Access, Time)>,
    },
    /// The answer to a transaction. Undecided means that no answer came before the deadline. The
    /// transaction may have taken effect, so the packet is dropped.
    Transaction {
        /// The packet that sent the request.
        token: Token,
        /// The outcome, if it is known.
        outcome: Result<Outcome, Undecided>,
    },
}

/// The queue has no room for another request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull;

/// A pipe's access to state. No method blocks or allocates.
pub trait StateAccess {
    /// First step of a prefetch: fetches the index of a key, if it is in memory that this node can
    /// read. Returns the key's hash for later calls.
    fn prefetch(&self, _slot: SlotId, _key: &Key) -> KeyHash {
        KeyHash::UNKNOWN
    }

    /// Second step of a prefetch: fetches the entry. The returned hash includes its position.
    fn prefetch_entry(&self, _slot: SlotId, hash: KeyHash) -> KeyHash {
        hash
    }

    /// Reads an entry into `into`, because copies of its 80 bytes would cost time. `request` is the
    /// packet's token and the slot. `wanted` is the key with its hash, or with
    /// [`KeyHash::UNKNOWN`].
    fn read(
        &mut self,
        now: Time,
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer;

    /// Reads an entry for a packet that keeps it alive. If the entry is found at once, its owner is
    /// told the time and the packet count. The packet does not wait for that.
    fn read_seen(
        &mut self,
        (now, _tally): (Time, Tally),
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        self.read(now, request, wanted, into)
    }

    /// Whether a read would wait for the owner, and would probably find nothing. A node without a
    /// replica expects that only for a SYN.
    #[doc(hidden)]
    #[inline(always)]
    fn probably_lacks(&self, _now: Time, _slot: SlotId, _key: &Key, _is_syn: bool) -> bool {
        false
    }

    /// Marks an entry as [`StateAccess::read_seen`] does, if it was read by a [`Completion::Read`].
    fn saw(&mut self, _seen: (Time, Tally), _slot: SlotId, _key: &Key) {}

    /// Returns the position of an entry that was read with this stamp. `None` if the caller must
    /// read the entry again.
    fn spot(&self, _key: &Key, _stamp: u64) -> Option<Spot> {
        None
    }

    /// Prefetches the memory that [`StateAccess::look_again`] reads.
    fn prefetch_spot(&self, _spot: Spot) {}

    /// Checks entries of one slot that were read before. `spots` has at least one. If all entries
    /// are unchanged, they are as good as new reads: returns how they were read and when the lease
    /// ends. Entries with a bit in `alive` are marked and counted as by [`StateAccess::read_seen`].
    fn look_again(
        &mut self,
        _seen: (Time, Tally),
        _spots: &[Spot],
        _alive: u8,
    ) -> Option<(Access, Time)> {
        None
    }

    /// Returns whether [`StateAccess::reach`] is to be asked for the packets of a burst. If not,
    /// this node processes all of them.
    fn looks_at_burst(&mut self, _now: Time, _packets: usize) -> bool {
        true
    }

    /// Counts packets of a slot that have arrived at this node, so that the slot can follow them.
    fn count_arrivals(&mut self, _slot: SlotId, _packets: u32) {}

    /// Returns how this node can read a slot now.
    fn reach(&mut self, _now: Time, _slot: SlotId) -> Reach {
        Reach::Here
    }

    /// Returns the number of the slot's shard, and whether there are other shards.
    fn shard(&self, _slot: SlotId) -> (usize, bool) {
        (0, false)
    }

    /// Sends a transaction to the owner of its slot. The store retries it under its id until it is
    /// decided or its deadline has passed. Exactly one completion follows, but none after
    /// `QueueFull`.
    ///
    /// # Errors
    /// If too many requests are under way.
    fn submit(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
    ) -> Result<(), QueueFull>;

    /// Returns the next completion, if there is one.
    fn poll(&mut self, now: Time) -> Option<Completion>;

    /// Sends a transaction with an edit of a large value, like [`StateAccess::submit`]. The
    /// transaction must put the edit's key. An edit without steps is left out.
    ///
    /// # Errors
    /// If too many requests or bytes are under way. The default has no large values.
    fn submit_large(
        &mut self,
        _now: Time,
        _token: Token,
        _transaction: &Transaction,
        _edit: &LargeEdit,
    ) -> Result<(), QueueFull> {
        Err(QueueFull)
    }

    /// Asks for an entry and parts of its large value. The answer has no lease, so the caller must
    /// compare versions. Exactly one answer follows, but none after `QueueFull`.
    ///
    /// # Errors
    /// If too many loads are under way. The default has no large values.
    fn load_large(
        &mut self,
        _now: Time,
        _token: Token,
        _request: &LargeRequest,
    ) -> Result<(), QueueFull> {
        Err(QueueFull)
    }

    /// Returns the next answer to a load, if there is one. The answer is `None` if the load failed.
    fn poll_large(&mut self, _now: Time) -> Option<(Token, Option<LargeAnswer>)> {
        None
    }

    /// Takes back the memory of a used answer.
    fn recycle_large(&mut self, _answer: LargeAnswer) {}

    /// Reports the counts that no later packet has taken to their owner. The driver calls it a few
    /// times a second.
    fn report_old_counts(&mut self, _now: Time) {}

    /// Returns how many local reads since the last call were reads at a follower.
    fn take_replica_reads(&mut self) -> u64 {
        0
    }

    /// Whether a completion will come without a ring of the doorbell, so that the thread must not
    /// sleep.
    fn must_poll(&self) -> bool {
        false
    }
}
