//! Gives memory to a card, and lets it read into a buffer. Only this file passes addresses to it.
//!
//! The card accesses memory like another process, so all memory consists of atomics.
//!
//! Packet threads post and poll through the C interface, because `sideway` allocates for both.

#![allow(unsafe_code)]

use super::connection::Connection;
use super::failure::{lock_limit, not_registered};
use crate::link::rdma::card_reads::BUFFER_WORDS;
use crate::link::rdma::{Card, CardError, CardFailure, CardRead, ROUND_MAX};
use arrayvec::ArrayVec;
use core::sync::atomic::{AtomicU64, Ordering, fence};
use core::{mem, ptr};
use rdma_mummy_sys::{
    ibv_poll_cq, ibv_post_send, ibv_send_flags, ibv_send_wr, ibv_sge, ibv_wc, ibv_wc_status,
    ibv_wr_opcode, rdma_t,
};
use sideway::ibverbs::AccessFlags;
use sideway::ibverbs::completion::CompletionQueue as _;
use sideway::ibverbs::memory_region::{MemoryRegion, RegisterMemoryRegionErrorKind};
use sideway::ibverbs::protection_domain::ProtectionDomain;
use sideway::ibverbs::queue_pair::QueuePair as _;
use std::io;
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
        let error = match error.0 {
            RegisterMemoryRegionErrorKind::Ibverbs(error) => error,
            other => io::Error::other(other),
        };
        not_registered(bytes, &error, lock_limit())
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
    use sideway::ibverbs::queue_pair::{
        PostSendGuard as _, SetScatterGatherEntry as _, WorkRequestFlags,
    };
    let mut post = connection.queues.pair.start_post_send();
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

    /// Posts the reads of a round, which is not empty. Only the last one reports its success.
    fn post(&mut self, round: &[CardRead]) -> Result<(), CardFailure> {
        let lkey = self.registration.lkey();
        let target = |read: &CardRead| {
            let into = &self.buffer[read.into..read.into + read.words];
            ibv_sge { addr: into.as_ptr() as u64, length: size_of_val(into) as u32, lkey }
        };
        let mut targets: ArrayVec<ibv_sge, ROUND_MAX> = round.iter().map(target).collect();
        let mut requests: ArrayVec<ibv_send_wr, ROUND_MAX> =
            round.iter().zip(&mut targets).map(|(read, into)| request(read, into)).collect();
        if let Some(last) = requests.last_mut() {
            last.send_flags |= ibv_send_flags::IBV_SEND_SIGNALED.0;
        }
        let mut list = ptr::null_mut();
        for request in requests.iter_mut().rev() {
            request.next = list;
            list = request;
        }
        let mut refused = ptr::null_mut();
        // SAFETY: the queue pair, the requests and their targets outlive the call. Each target lies
        // in the registered buffer, which ends after the connection.
        let error =
            unsafe { ibv_post_send(self.connection.queues.pair.qp().as_ptr(), list, &mut refused) };
        if error == 0 { Ok(()) } else { Err(CardFailure) }
    }
}

/// Returns the work request of a read.
fn request(read: &CardRead, into: &mut ibv_sge) -> ibv_send_wr {
    // SAFETY: the struct consists of numbers and raw pointers.
    let mut request: ibv_send_wr = unsafe { mem::zeroed() };
    request.opcode = ibv_wr_opcode::IBV_WR_RDMA_READ;
    request.wr.rdma = rdma_t { remote_addr: read.address, rkey: read.key };
    request.sg_list = into;
    request.num_sge = 1;
    if read.is_fenced {
        request.send_flags = ibv_send_flags::IBV_SEND_FENCE.0;
    }
    request
}

/// Returns whether the last request of a round is complete, or the first error.
///
/// One completion decides, because a round reports either its success or its errors.
pub(super) fn take_completion(connection: &Connection) -> Result<bool, CardFailure> {
    // SAFETY: the struct consists of numbers.
    let mut completion: ibv_wc = unsafe { mem::zeroed() };
    // SAFETY: the queue outlives the call, which writes at most one completion.
    let taken =
        unsafe { ibv_poll_cq(connection.queues.completions.cq().as_ptr(), 1, &mut completion) };
    match taken {
        0 => Ok(false),
        1 if completion.status == ibv_wc_status::IBV_WC_SUCCESS => Ok(true),
        _ => Err(CardFailure),
    }
}

impl Card for VerbsCard {
    fn send(&mut self, round: &[CardRead]) {
        assert!(self.state != State::Reads, "one round at a time");
        assert!(round.len() <= ROUND_MAX, "the queue has room for one round");
        if self.state == State::Failed || round.is_empty() {
            return;
        }
        self.state = if self.post(round).is_ok() { State::Reads } else { State::Failed };
    }

    fn poll(&mut self) -> Option<Result<(), CardFailure>> {
        let complete = match self.state {
            State::Idle => return None,
            State::Failed => Err(CardFailure),
            State::Reads => take_completion(&self.connection),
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
