//! Gives memory to a card, and lets it read into a buffer. Only this file passes addresses to it.
//!
//! The card accesses memory like another process, so all memory consists of atomics.

#![allow(unsafe_code)]

use super::connection::Connection;
use crate::link::rdma::card_reads::BUFFER_WORDS;
use crate::link::rdma::{Card, CardError, CardFailure, CardRead, ROUND_MAX};
use core::sync::atomic::{AtomicU64, Ordering, fence};
use sideway::ibverbs::AccessFlags;
use sideway::ibverbs::completion::{PollCompletionQueueError, WorkCompletionStatus};
use sideway::ibverbs::memory_region::MemoryRegion;
use sideway::ibverbs::protection_domain::ProtectionDomain;
use sideway::ibverbs::queue_pair::{
    PostSendGuard as _, QueuePair as _, SetScatterGatherEntry as _, WorkRequestFlags,
};
use std::sync::Arc;

/// Memory that a card may access. The owner of this value keeps the memory longer.
pub(super) type Registration = Arc<MemoryRegion>;

/// Registers memory, which also locks it.
pub(super) fn register(
    domain: &Arc<ProtectionDomain>,
    words: &[AtomicU64],
    access: AccessFlags,
) -> Result<Registration, CardError> {
    let bytes = size_of_val(words);
    // SAFETY: the words are mapped. The callers keep them at least as long as the registration:
    // `Device` drops a table after its registration, `VerbsCard` its buffer too.
    let registered = unsafe { domain.reg_mr(words.as_ptr() as usize, bytes, access) };
    registered.map_err(|error| {
        CardError(format!(
            "the RDMA card cannot lock {bytes} bytes of memory: {error}: raise the limit of locked \
             memory to more than all tables need (`LimitMEMLOCK=` of a service, `ulimit -l`)"
        ))
    })
}

/// Tries to change another host's memory: word by word, or with an atomic operation.
#[cfg(test)]
pub(super) fn try_to_write(
    connection: &mut Connection,
    buffer: &[AtomicU64],
    registration: &Registration,
    key: u32,
    address: u64,
    is_atomic: bool,
) {
    let mut post = connection.queue_pair.start_post_send();
    let request = post.construct_wr(1, WorkRequestFlags::Signaled);
    let request = match is_atomic {
        true => request.setup_atomic_fetch_add(key, address, 1),
        false => request.setup_write(key, address),
    };
    // SAFETY: the callers keep the registered buffer longer than the connection.
    unsafe { request.setup_sge(registration.lkey(), buffer.as_ptr() as u64, 8) };
    post.post().expect("the own card takes any request");
}

/// What the card is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Reads,
    Failed,
}

/// A connection to another host's card, with the buffer for what it reads.
pub(super) struct VerbsCard {
    // The fields are dropped in this order: the card stops, then its memory is released.
    connection: Connection,
    registration: Registration,
    buffer: Box<[AtomicU64]>,
    state: State,
}

impl VerbsCard {
    /// Returns the card of a connection that has been set up.
    pub(super) fn new(connection: Connection) -> Result<Self, CardError> {
        let buffer: Box<[AtomicU64]> = (0..BUFFER_WORDS).map(|_| AtomicU64::new(0)).collect();
        let registration = register(&connection.device.domain, &buffer, AccessFlags::LocalWrite)?;
        Ok(Self { connection, registration, buffer, state: State::Idle })
    }
}

/// Returns whether the last request of a round is complete, or the first error.
pub(super) fn take_completions(connection: &Connection) -> Result<bool, CardFailure> {
    let mut is_complete = false;
    loop {
        // One at a time: after a look beyond the last completion, software RoCE loses its place.
        let completion = match connection.completions.start_poll() {
            Ok(mut poller) => poller.next().map(|completion| completion.status()),
            Err(PollCompletionQueueError::CompletionQueueEmpty) => return Ok(is_complete),
            Err(_) => return Err(CardFailure),
        };
        if completion != Some(WorkCompletionStatus::Success as u32) {
            return Err(CardFailure);
        }
        // Only the last request reports its success.
        is_complete = true;
    }
}

impl Card for VerbsCard {
    fn send(&mut self, round: &[CardRead]) {
        assert!(self.state != State::Reads, "one round at a time");
        assert!(round.len() <= ROUND_MAX, "the queue has room for one round");
        if self.state == State::Failed || round.is_empty() {
            return;
        }
        let lkey = self.registration.lkey();
        let mut post = self.connection.queue_pair.start_post_send();
        for (number, read) in (1..).zip(round) {
            let mut flags = WorkRequestFlags::none();
            if read.is_fenced {
                flags |= WorkRequestFlags::Fence;
            }
            if number == round.len() {
                flags |= WorkRequestFlags::Signaled;
            }
            let into = &self.buffer[read.into..read.into + read.words];
            let request = post.construct_wr(number as u64, flags);
            let request = request.setup_read(read.key, read.address);
            // SAFETY: `into` lies in the registered buffer, which ends after the connection.
            unsafe { request.setup_sge(lkey, into.as_ptr() as u64, size_of_val(into) as u32) };
        }
        self.state = if post.post().is_ok() { State::Reads } else { State::Failed };
    }

    fn poll(&mut self) -> Option<Result<(), CardFailure>> {
        let complete = match self.state {
            State::Idle => return None,
            State::Failed => Err(CardFailure),
            State::Reads => take_completions(&self.connection),
        };
        match complete {
            Ok(false) => None,
            Ok(true) => {
                self.state = State::Idle;
                // What the card has written before its completion is visible from here on.
                fence(Ordering::Acquire);
                Some(Ok(()))
            }
            Err(error) => {
                self.state = State::Failed;
                Some(Err(error))
            }
        }
    }

    fn buffer(&self) -> &[AtomicU64] {
        &self.buffer
    }
}
