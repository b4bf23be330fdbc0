//! The slots of each shard, and moves of slots to another shard while packets flow.
//!
//! The cluster moves the slots itself, one at a time. A client only gives the order, and may then
//! follow the map until the order is done.

use crate::client::{ClusterClient, RequestError, To, Wait};
use crate::numbers;
use core::fmt;
use nearstate_placement::messages::api::Request;
use nearstate_placement::{Map, MovePhase, ShardPlacement, SlotMove};
use nearstate_store::{Epoch, NodeId, ShardId, SlotId};
use serde::{Serialize, Serializer};
use std::collections::BTreeSet;
use thiserror::Error;
use utoipa::ToSchema;

/// The slots of all flow shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SlotsReport {
    /// Epoch of the map.
    #[serde(serialize_with = "numbers::epoch")]
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The flow shards.
    pub shards: Vec<ShardSlots>,
    /// The moves that are not finished, in their order.
    pub moves: Vec<PendingMove>,
}

/// The slots of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ShardSlots {
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    #[schema(value_type = u16)]
    pub shard: ShardId,
    /// The shard's owner, according to the map.
    #[serde(serialize_with = "numbers::optional_node")]
    #[schema(value_type = Option<u64>)]
    pub owner: Option<NodeId>,
    /// The owner's name and id.
    #[serde(skip)]
    pub owner_label: Option<String>,
    /// Number of slots.
    pub count: usize,
    /// The slots.
    pub slots: Vec<u16>,
}

/// The move of a slot that is ordered or under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PendingMove {
    /// Number of the move, counted from 1 over the life of the cluster.
    pub number: u64,
    /// The slot.
    pub slot: u16,
    /// The shard that has the slot when the move begins.
    #[serde(serialize_with = "numbers::shard")]
    #[schema(value_type = u16)]
    pub from: ShardId,
    /// The shard that gets the slot.
    #[serde(serialize_with = "numbers::shard")]
    #[schema(value_type = u16)]
    pub to: ShardId,
    /// Current phase of the move.
    #[serde(serialize_with = "phase_name")]
    #[schema(value_type = String)]
    pub phase: MovePhase,
}

fn phase_name<S: Serializer>(phase: &MovePhase, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(phase.name())
}

impl PendingMove {
    pub(super) fn all_in(map: &Map) -> Vec<Self> {
        let pending = |&SlotMove { number, slot, from, to, phase }| Self {
            number,
            slot: slot.0,
            from,
            to,
            phase,
        };
        map.moves.iter().map(pending).collect()
    }
}

impl fmt::Display for PendingMove {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {} to {} ({})", SlotId(self.slot), self.from, self.to, self.phase)
    }
}

impl From<&Map> for SlotsReport {
    fn from(map: &Map) -> Self {
        let of_shard = |placement: &ShardPlacement| {
            let slots: Vec<u16> = slots_of(map, placement.shard).collect();
            let owner = placement.owner.map(|(id, _)| id);
            let owner_label = owner.map(|id| map.label(id));
            ShardSlots { shard: placement.shard, owner, owner_label, count: slots.len(), slots }
        };
        let shards = map.shards.iter().skip(1).map(of_shard).collect();
        Self { epoch: map.epoch, shards, moves: PendingMove::all_in(map) }
    }
}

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

/// An order to move slots that the cluster has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct MoveOrder {
    /// The slots. The serialized form has their number.
    #[serde(rename = "ordered", serialize_with = "length")]
    #[schema(value_type = usize)]
    pub slots: Vec<u16>,
    /// The target shard.
    #[serde(serialize_with = "numbers::shard")]
    #[schema(value_type = u16)]
    pub to: ShardId,
    /// Maps of this epoch and later show the order.
    #[serde(skip)]
    pub epoch: Epoch,
}

fn length<T, S: Serializer>(items: &[T], to: S) -> Result<S::Ok, S::Error> {
    items.len().serialize(to)
}

/// How many slots of an order are in the target shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MoveReport {
    /// Number of slots that are in the target shard.
    pub moved: usize,
    /// Number of the other slots.
    pub not_moved: usize,
    /// The target shard.
    #[serde(serialize_with = "numbers::shard")]
    pub to: ShardId,
}

impl MoveReport {
    /// Checks that all slots are in the target shard.
    ///
    /// # Errors
    /// If some are not.
    pub const fn check(&self) -> Result<(), SlotsError> {
        match self.not_moved {
            0 => Ok(()),
            left => Err(SlotsError::NotMoved { left, all: self.moved + left, to: self.to }),
        }
    }
}

/// What is left after moves were cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct CancelReport {
    /// The moves that were too far to be cancelled. The serialized form has their number.
    #[serde(serialize_with = "length")]
    #[schema(value_type = usize)]
    pub still_moving: Vec<PendingMove>,
}

/// Why slots did not move.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SlotsError {
    /// The cluster refuses the order, or does not answer.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The source is no flow shard of the cluster.
    #[error("the cluster has no {shard} with slots: name a flow shard, 1 to {last}")]
    NoSuchShard {
        /// The source of the order.
        shard: ShardId,
        /// Number of the last flow shard.
        last: u16,
    },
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
    /// An operator cancelled the order, or the target has no room.
    #[error(
        "{left} of {all} slots did not move: the order was cancelled, or {to} has no room for \
         their entries (see `nearstate status`); the logs of the nodes say which"
    )]
    NotMoved {
        /// Number of slots that did not move.
        left: usize,
        /// Number of slots in the order.
        all: usize,
        /// The target shard.
        to: ShardId,
    },
}

impl ClusterClient {
    /// Returns the slots of each shard, and the moves that are not finished.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn slots(&self) -> Result<SlotsReport, RequestError> {
        Ok(SlotsReport::from(&self.map().await?))
    }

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
                let map = self.map().await?;
                if shard == ShardId::SYSTEM || map.shard(shard).is_none() {
                    return Err(SlotsError::NoSuchShard { shard, last: map.flow_shards() });
                }
                let slots: Vec<u16> = slots_of(&map, shard).take(count).collect();
                if slots.len() < count {
                    return Err(SlotsError::TooFew { shard, has: slots.len(), wanted: count });
                }
                slots
            }
        };
        let epoch = self.order(To::Any, &Request::MoveSlots { slots: slots.clone(), to }).await?;
        Ok(MoveOrder { slots, to, epoch })
    }

    /// Waits until no slot of an order is moving. Calls `on_progress` for each map until then.
    ///
    /// # Errors
    /// If no node answers. [`MoveReport::check`] says whether all slots have arrived.
    pub async fn wait_for_moves(
        &self,
        order: &MoveOrder,
        mut on_progress: impl FnMut(MoveReport) + Send,
    ) -> Result<MoveReport, RequestError> {
        let ordered: BTreeSet<SlotId> = order.slots.iter().copied().map(SlotId).collect();
        let mut map = self.map_since(order.epoch).await?;
        loop {
            let moved =
                ordered.iter().filter(|slot| map.shard_of(**slot) == Some(order.to)).count();
            let report = MoveReport { moved, not_moved: ordered.len() - moved, to: order.to };
            if !map.moves.iter().any(|pending| ordered.contains(&pending.slot)) {
                return Ok(report);
            }
            on_progress(report);
            map = self.map_after_step(&map).await?;
        }
    }

    /// Waits for the map after one with pending moves. Each step of a move makes a new map.
    async fn map_after_step(&self, map: &Map) -> Result<Map, RequestError> {
        let mut waiting = self.begin_waiting();
        loop {
            if let Some(newer) = self.map_after(map.epoch).await? {
                return Ok(newer);
            }
            let moving = map.moves.iter().take(1).flat_map(|first| [first.from, first.to]);
            let moving: Vec<ShardId> = moving.collect();
            let needs = |shard: &ShardId| *shard == ShardId::SYSTEM || moving.contains(shard);
            self.check_majority(&waiting, needs).await?;
            for shard in moving {
                waiting.still_for(match map.shard(shard).and_then(|placement| placement.owner) {
                    Some((owner, _)) => Wait::Move { node: map.label(owner), shard },
                    None => Wait::Owner(shard),
                });
            }
        }
    }

    /// Cancels the moves that are not switching yet. Slots that have moved stay in their new shard.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn cancel_moves(&self) -> Result<CancelReport, RequestError> {
        let epoch = self.order(To::Any, &Request::CancelMoves).await?;
        Ok(CancelReport { still_moving: PendingMove::all_in(&self.map_since(epoch).await?) })
    }

    /// Sends an order. Returns the epoch of the first map that shows it.
    pub(super) async fn order(&self, to: To, request: &Request) -> Result<Epoch, RequestError> {
        self.send(to, request).await?.expected()
    }
}

fn slots_of(map: &Map, shard: ShardId) -> impl Iterator<Item = u16> {
    let slots = (0..=u16::MAX).zip(&map.slot_to_shard);
    slots.filter(move |(_, of)| **of == shard.0).map(|(slot, _)| slot)
}
