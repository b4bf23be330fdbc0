//! Lets a task read and change entries in any slot.

use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use crate::service::state::nonce::draw_nonce;
use core::sync::atomic::{AtomicU64, Ordering};
use nearstate_store::transaction::Refusal::{IdForgotten, NotThisSlot};
use nearstate_store::{Entry, Key, Outcome, ShardId, SlotId, Transaction, TransactionId};
use std::sync::OnceLock;

/// A task among the clients of the store.
#[derive(Default)]
pub(super) struct StoreClient {
    number: OnceLock<u64>,
    serials: AtomicU64,
}

impl StoreClient {
    pub(super) async fn commit(
        &self,
        node: &NodeState,
        mut step: Transaction,
    ) -> Result<Outcome, Refusal> {
        let drawn = draw_nonce().map_err(Refusal::for_now)?;
        let serial = self.serials.fetch_add(1, Ordering::Relaxed) + 1;
        step.id = TransactionId { client: *self.number.get_or_init(|| drawn), serial };
        let outcome = node.cluster.running_store()?.commit(shard_of(node, step.slot)?, &step).await;
        match outcome.map_err(Refusal::for_now)? {
            Outcome::Elsewhere(_) | Outcome::Refused(NotThisSlot | IdForgotten) => Err(busy()),
            decided => Ok(decided),
        }
    }
}

/// Reads an entry without renewing its lifetime.
pub(super) async fn read(
    node: &NodeState,
    slot: SlotId,
    key: &Key,
) -> Result<Option<Entry>, Refusal> {
    node.cluster.running_store()?.read(shard_of(node, slot)?, slot, key).await.map_err(|_| busy())
}

fn shard_of(node: &NodeState, slot: SlotId) -> Result<ShardId, Refusal> {
    node.cluster.view.map().shard_of(slot).ok_or_else(busy)
}

pub(super) fn busy() -> Refusal {
    Refusal::for_now("a slot, its owner or a mapping is changing; try again")
}
