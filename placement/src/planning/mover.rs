//! Moves slots between shards, one at a time. The owner of a move's source shard runs its stages.
//!
//! Any node may repeat any stage at any time. The store implements the stages
//! ([`nearstate_store::server::slot_mover`]); the map records which stage comes next. Between two
//! stages the owner sends a command to the system shard that names the previous phase. An owner
//! that has been overtaken by another one learns this from the refusal, and reads the map again.

use crate::moves::{MovePhase, SlotMove};
use crate::planning::service::{BoxFuture, ClusterControl, ControlError};
use crate::system::{SystemCommand, SystemReply};
use nearstate_store::server::driver::Store;
use nearstate_store::server::slot_mover::{Copied, MoveError, SlotOrder};
use nearstate_store::{Reply, ShardId};

/// The stages of a move, as a node with a replica of the source shard runs them.
pub trait SlotMover: Send + Sync {
    /// Copies the slot's entries while the source still serves the slot.
    fn copy(&self, order: SlotOrder) -> BoxFuture<'_, Result<Copied, MoveError>>;

    /// Seals the slot, sends the remaining entries, and lets the target adopt the slot.
    fn switch(
        &self,
        order: SlotOrder,
        copied: Option<Copied>,
    ) -> BoxFuture<'_, Result<(), MoveError>>;

    /// Drops the slot's entries at the source.
    fn drop_rest(&self, order: SlotOrder) -> BoxFuture<'_, Result<(), MoveError>>;

    /// Makes the target give up the slot, unless it has adopted the slot. Returns whether it gave
    /// up.
    fn give_up_target(&self, order: SlotOrder) -> BoxFuture<'_, Result<bool, MoveError>>;

    /// Lets the source serve the slot again.
    fn unseal(&self, order: SlotOrder) -> BoxFuture<'_, Result<(), MoveError>>;
}

impl SlotMover for Store {
    fn copy(&self, order: SlotOrder) -> BoxFuture<'_, Result<Copied, MoveError>> {
        Box::pin(async move { self.copy_slot(&order).await })
    }

    fn switch(
        &self,
        order: SlotOrder,
        copied: Option<Copied>,
    ) -> BoxFuture<'_, Result<(), MoveError>> {
        Box::pin(async move { self.switch_slot(&order, copied).await })
    }

    fn drop_rest(&self, order: SlotOrder) -> BoxFuture<'_, Result<(), MoveError>> {
        Box::pin(async move { self.drop_slot(&order).await })
    }

    fn give_up_target(&self, order: SlotOrder) -> BoxFuture<'_, Result<bool, MoveError>> {
        Box::pin(async move { Store::give_up_target(self, &order).await })
    }

    fn unseal(&self, order: SlotOrder) -> BoxFuture<'_, Result<(), MoveError>> {
        Box::pin(async move { self.unseal_slot(&order).await })
    }
}

/// Sends a command to the log of the system shard, on whichever node its owner is.
pub type AskSystem<'a> =
    dyn Fn(SystemCommand) -> BoxFuture<'a, Result<Reply, ControlError>> + Send + Sync + 'a;

/// Runs the first move of the map as far as possible, if this node owns its source shard.
pub async fn mover_turn(control: &dyn ClusterControl) {
    let Some(mover) = control.mover() else { return };
    let map = control.map();
    let Some(first) = map.moves.first() else { return };
    if control.status(first.from).is_some_and(|status| status.is_owner) {
        let ask = |command: SystemCommand| control.propose(ShardId::SYSTEM, command.encode());
        drive(*first, mover, &ask).await;
    }
}

/// Runs a move as far as possible. To be called again while the move is in the map.
pub async fn drive(mut order: SlotMove, mover: &dyn SlotMover, ask: &AskSystem<'_>) {
    let mut copied = None;
    loop {
        let next = match stage(mover, &order, &mut copied).await {
            Ok(next) => next,
            Err(error) => {
                let SlotMove { number, slot, phase, .. } = order;
                tracing::info!(number, %slot, %phase, %error, "move failed, to be retried");
                return;
            }
        };
        match advance(ask, &order, next).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                tracing::debug!(number = order.number, %error, "move not recorded");
                return;
            }
        }
        let SlotMove { number, slot, from, to, phase } = order;
        match next {
            Some(phase) => order.phase = phase,
            None => {
                let moved = phase == MovePhase::Dropping;
                tracing::info!(number, %slot, %from, %to, moved, "move ended");
                return;
            }
        }
    }
}

/// Runs the current phase and returns the next one. `None` means that the move has ended.
async fn stage(
    mover: &dyn SlotMover,
    order: &SlotMove,
    copied: &mut Option<Copied>,
) -> Result<Option<MovePhase>, MoveError> {
    let what = order.order();
    match order.phase {
        MovePhase::Copying => match mover.copy(what).await {
            Ok(done) => {
                *copied = Some(done);
                Ok(Some(MovePhase::Switching))
            }
            Err(error @ MoveError::Impossible(_)) => {
                tracing::warn!(number = order.number, slot = %order.slot, %error, "move cancelled");
                Ok(Some(MovePhase::Cancelling))
            }
            Err(error) => Err(error),
        },
        MovePhase::Switching => match mover.switch(what, copied.take()).await {
            Ok(()) => Ok(Some(MovePhase::Dropping)),
            Err(error @ (MoveError::Impossible(_) | MoveError::GivenUp)) => {
                tracing::warn!(number = order.number, slot = %order.slot, %error, "move cancelled");
                let gave_up = mover.give_up_target(what).await?;
                Ok(Some(if gave_up { MovePhase::Cancelling } else { MovePhase::Dropping }))
            }
            Err(error) => Err(error),
        },
        MovePhase::Dropping => mover.drop_rest(what).await.map(|()| None),
        MovePhase::Cancelling => {
            // The target can no longer adopt the slot, whether the target runs or not. Writes may
            // go on at once.
            mover.unseal(what).await?;
            if mover.give_up_target(what).await? {
                return Ok(None);
            }
            // This move is cancelled, yet the target holds the slot: a later move brought it there,
            // and another node runs that move.
            Err(MoveError::Again("another node has ended this move".to_owned()))
        }
    }
}

/// Records the next phase in the system shard. Returns false if the move was in another phase.
async fn advance(
    ask: &AskSystem<'_>,
    order: &SlotMove,
    next: Option<MovePhase>,
) -> Result<bool, ControlError> {
    let command = SystemCommand::AdvanceMove { number: order.number, from: order.phase, to: next };
    match ask(command).await? {
        Reply::System(bytes) => match SystemReply::decode(&bytes) {
            Ok(SystemReply::Done(_)) => Ok(true),
            Ok(_) => {
                tracing::debug!(number = order.number, "another node runs this move");
                Ok(false)
            }
            Err(error) => Err(ControlError(error.to_string())),
        },
        _ => Err(ControlError("the reply is not one of the system shard".to_owned())),
    }
}

#[cfg(test)]
mod tests;
