//! Large values on a link: the buffers of transactions with edits, and the store's side of loads.

#![expect(clippy::disallowed_methods, reason = "waits between two attempts")]

use super::{LinkContext, RETRY, answer, longest_timeout};
use crate::batch::{LARGE_TRANSACTION_BYTES_MAX, TRANSACTION_BYTES_MAX};
use crate::host::clock::boot_now;
use crate::large::{LargeAnswer, LargeRequest};
use crate::net::messages::{Request, Response};
use crate::shard::Shard;
use crate::types::{ShardId, Time};
use tokio::sync::Semaphore;

/// Loads of one link that may be in flight.
pub(super) const LOADS_MAX: usize = 256;
/// Loads of one link that other nodes may be answering. Their answers delay heartbeats.
pub(super) const ASKED_LOADS_MAX: usize = 8;
/// Bytes of the buffers that the transactions with edits of one link may have in flight.
const EDIT_BYTES_IN_FLIGHT_MAX: usize = 4 << 20;
/// The smallest buffer. Each further size is twice the previous one.
const SMALLEST_BYTES: usize = 2048;
const SIZES: usize = size_of_buffer(LARGE_TRANSACTION_BYTES_MAX) + 1;
// The size of a buffer tells whether its transaction had an edit.
const _: () = assert!(SMALLEST_BYTES > TRANSACTION_BYTES_MAX);

/// Returns the number of the smallest size that holds these bytes.
const fn size_of_buffer(bytes: usize) -> usize {
    bytes.div_ceil(SMALLEST_BYTES).next_power_of_two().trailing_zeros() as usize
}

/// Buffers for transactions with edits. A new one is allocated only when more of its size are in
/// flight than ever before.
pub(super) struct EditBuffers {
    free: [Vec<Vec<u8>>; SIZES],
    in_flight_bytes: usize,
}

impl EditBuffers {
    pub(super) fn new() -> Self {
        let list = |size| Vec::with_capacity(EDIT_BYTES_IN_FLIGHT_MAX / (SMALLEST_BYTES << size));
        Self { free: core::array::from_fn(list), in_flight_bytes: 0 }
    }

    /// Returns an empty buffer for these bytes. `None` if too many bytes are in flight.
    pub(super) fn take(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let size = size_of_buffer(bytes);
        let capacity = SMALLEST_BYTES << size;
        if self.in_flight_bytes + capacity > EDIT_BYTES_IN_FLIGHT_MAX {
            return None;
        }
        self.in_flight_bytes += capacity;
        Some(self.free[size].pop().unwrap_or_else(|| Vec::with_capacity(capacity)))
    }

    /// Takes back an empty buffer.
    pub(super) fn give_back(&mut self, buffer: Vec<u8>) {
        self.in_flight_bytes -= buffer.capacity();
        self.free[size_of_buffer(buffer.capacity())].push(buffer);
    }
}

/// A load on its way to the store's side.
pub(crate) struct Load {
    pub(crate) token: u64,
    pub(crate) shard: ShardId,
    pub(crate) deadline: Time,
    pub(crate) request: LargeRequest,
}

impl LinkContext {
    /// Tries a load until it is answered or its deadline has passed. `turns` limits the questions
    /// to other nodes.
    pub(super) async fn load(&self, load: &Load, turns: &Semaphore) -> Option<LargeAnswer> {
        let mut id = load.shard;
        while boot_now() < load.deadline {
            let shard = self.shards.get(&id)?;
            if let Ok(answer) = shard.load_large(&load.request).await {
                return Some(answer);
            }
            if let Some(answer) = self.load_from_owner(shard, load, turns).await {
                return Some(answer);
            }
            tokio::time::sleep(RETRY).await;
            id = self.slots.get().map_or(id, |slots| slots.shard_of(load.request.slot));
        }
        None
    }

    async fn load_from_owner(
        &self,
        shard: &Shard,
        load: &Load,
        turns: &Semaphore,
    ) -> Option<LargeAnswer> {
        let _turn = turns.acquire().await.ok()?;
        let timeout = longest_timeout(core::iter::once(load.deadline));
        let owner = self.target(shard).filter(|owner| *owner != self.node && !timeout.is_zero())?;
        let begun = self.transport.begin(owner, &Request::App(load.request.encode(shard.id)));
        match answer(Some(owner), Some(begun), timeout, &shard.view).await? {
            Response::App(message) => {
                LargeAnswer::decode(message).filter(|answer| answer.key() == load.request.key)
            }
            _ => None,
        }
    }
}
