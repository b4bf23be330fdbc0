//! The slots of each shard, and moves of slots to another shard while packets flow.
//!
//! The cluster moves the slots itself, one at a time. A client only gives the order, and may then
//! follow the map until the order is done.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_placement::Map;
use nearstate_placement::api::{Request, Response};
use nearstate_store::{Epoch, ShardId};
use thiserror::Error;

/// The slots that are to move.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SlotSelection {
    /// The slots with these numbers.
    Numbers(Vec<u16>),
    /// The slots of a shard that have the lowest numbers.
    FirstOf {
        /// The source shard.
        shard: ShardId,
        /// Number of slots.
        count: usize,
    },
}

/// An order that the cluster has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MoveOrder {
    /// The slots.
    pub slots: Vec<u16>,
    /// The target shard.
    pub to: ShardId,
    /// Maps of this epoch and later show the order.
    pub epoch: Epoch,
}

/// Why slots did not move.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SlotsError {
    /// The cluster refuses the order, or does not answer.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The source shard has fewer slots.
    #[error("{shard} has {has} slots, not {wanted}")]
    TooFew {
        /// The source shard.
        shard: ShardId,
        /// Number of slots that the shard has.
        has: usize,
        /// Number of slots in the order.
        wanted: usize,
    },
}

impl ClusterClient {
    /// Orders slots to move to another shard, and returns without waiting for them.
    ///
    /// # Errors
    /// If the slots or the shard do not exist, or no node answers.
    pub async fn move_slots(
        &self,
        slots: SlotSelection,
        to: ShardId,
    ) -> Result<MoveOrder, SlotsError> {
        let slots = match slots {
            SlotSelection::Numbers(slots) => slots,
            SlotSelection::FirstOf { shard, count } => {
                let slots: Vec<u16> = slots_of(&self.map().await?, shard).take(count).collect();
                if slots.len() < count {
                    return Err(SlotsError::TooFew { shard, has: slots.len(), wanted: count });
                }
                slots
            }
        };
        let epoch = self.order(To::Any, &Request::MoveSlots { slots: slots.clone(), to }).await?;
        Ok(MoveOrder { slots, to, epoch })
    }

    /// Sends an order. Returns the epoch of the first map that shows it.
    pub(super) async fn order(&self, to: To, request: &Request) -> Result<Epoch, RequestError> {
        let reply = self.send(to, request).await?;
        match reply.answer {
            Response::Ordered(epoch) => Ok(epoch),
            _ => Err(RequestError::Unexpected(reply.node)),
        }
    }
}

fn slots_of(map: &Map, shard: ShardId) -> impl Iterator<Item = u16> {
    let slots = (0..=u16::MAX).zip(&map.slot_to_shard);
    slots.filter(move |(_, of)| **of == shard.0).map(|(slot, _)| slot)
}
