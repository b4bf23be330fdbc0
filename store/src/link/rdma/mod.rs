//! Network cards that read the memory of other hosts.
//!
//! [`CardReads`](card_reads::CardReads) finds entries with a card, and [`SoftCard`](soft_card) is
//! the card of simulations and tests. [`peer_cards`] has a connection to each owner, and
//! `card_room` sets them up. A card delivers one copy of the memory that it reads:
//!
//! - The cache lines of a read are copied in any order, and so are reads that are sent together.
//!   Only a fenced read waits for the earlier ones.
//! - Software cards copy with the processor. Their copy of a line may contain words of several
//!   writes.
//!
//! A reader therefore judges the copy alone. It cannot look at a word again, as a reader of mapped
//! memory can.

pub mod card_reads;
pub(crate) mod card_room;
pub mod card_status;
pub mod peer_cards;
pub mod soft_card;
pub mod soft_network;
#[cfg(feature = "rdma")]
pub mod verbs;

use crate::host::region::Region;
use core::fmt::Debug;
use core::sync::atomic::AtomicU64;
use std::sync::Arc;
use thiserror::Error;

/// Most reads of one round.
pub const ROUND_MAX: usize = 96;

/// A read of another host's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CardRead {
    /// The key under which the other host has registered the memory.
    pub key: u32,
    /// The first byte, as an address of the other host.
    pub address: u64,
    /// Number of words to read.
    pub words: usize,
    /// The first word of the buffer that receives the copy.
    pub into: usize,
    /// Whether the read starts only after all earlier reads are complete.
    pub is_fenced: bool,
}

/// The connection of a card to another host has failed. It must be set up again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the connection of the network card has failed: it must be set up again")]
pub struct CardFailure;

/// A card with a connection to one other host. It reads in rounds, one at a time.
pub trait Card {
    /// Sends the reads of a round together: up to [`ROUND_MAX`], and only after the previous round
    /// is complete.
    fn send(&mut self, round: &[CardRead]);

    /// Returns the result of the round once it is complete. Until then, the card may write to the
    /// buffer.
    fn poll(&mut self) -> Option<Result<(), CardFailure>>;

    /// The memory that receives the copies.
    fn buffer(&self) -> &[AtomicU64];
}

impl Card for OpenCard {
    fn send(&mut self, round: &[CardRead]) {
        (**self).send(round);
    }

    fn poll(&mut self) -> Option<Result<(), CardFailure>> {
        (**self).poll()
    }

    fn buffer(&self) -> &[AtomicU64] {
        (**self).buffer()
    }
}

/// A connection to another host, of any kind of card.
pub type OpenCard = Box<dyn Card + Send>;
/// The other end of a connection. That host can read this one's memory until it is dropped.
pub type AcceptedCard = Box<dyn core::any::Any + Send + Sync>;

/// The reason why a card cannot be used, with advice for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct CardError(pub String);

/// The network card of a host. Calls may take long, so they are made outside of the runtime.
pub trait Cards: Debug + Send + Sync {
    /// Registers memory for reads by other hosts, and for nothing else. Returns its key. Repeated
    /// calls return the same key as long as the registration is valid.
    ///
    /// # Errors
    /// If there is no working card, or it cannot use this memory.
    fn register(&self, region: &Arc<Region>) -> Result<u32, CardError>;

    /// Ends the registration of memory. Reads in flight fail.
    fn revoke(&self, region: &Arc<Region>);

    /// Prepares a connection to another host. Returns it with a message for that host.
    ///
    /// # Errors
    /// If there is no working card.
    fn begin(&self) -> Result<(Box<dyn BegunCard>, Vec<u8>), CardError>;

    /// Accepts a connection that another host has prepared. Returns it with the answer.
    ///
    /// # Errors
    /// If there is no working card, or the message is invalid.
    fn accept(&self, message: &[u8]) -> Result<(AcceptedCard, Vec<u8>), CardError>;
}

/// A connection that waits for the other host's answer.
pub trait BegunCard: Send {
    /// Completes the connection.
    ///
    /// # Errors
    /// If the answer is invalid, or the card refuses it.
    fn finish(self: Box<Self>, answer: &[u8]) -> Result<OpenCard, CardError>;
}

#[cfg(test)]
mod node_tests;
#[cfg(test)]
mod paused_owner_tests;
#[cfg(test)]
mod tests;
