//! Moves slots from one shard to another and back while packets flow.
//!
//! The task runs on the control thread. It sends the same requests as `nearstate slots move`, waits
//! until the map shows the slots in their new shard, and moves them back.

use super::control::Notification;
use nearstate_control::{ClusterClient, SlotSelection};
use nearstate_placement::Map;
use nearstate_store::{Epoch, ShardId, SlotId};
use std::net::SocketAddr;
use std::sync::mpsc::Sender;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Number of slots per request.
pub(super) const SLOTS_AT_ONCE: u32 = 8;
/// Pause before a failed request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The two shards between which slots move.
const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];

/// State of the task.
pub(super) struct Mover {
    /// The client of the cluster.
    pub(super) cluster: ClusterClient,
    /// Addresses of the nodes.
    pub(super) addresses: watch::Receiver<Vec<SocketAddr>>,
    /// The newest map.
    pub(super) map: watch::Receiver<Map>,
    /// Channel to the driver's thread.
    pub(super) notifications: Sender<Notification>,
}

impl Mover {
    /// Moves slots until `moves` moves are done. It reuses the same slots.
    pub(super) async fn run(mut self, moves: u32) {
        let mut left = moves;
        let all = of_shard(&self.map.borrow(), SHARDS[0]);
        for to in [SHARDS[1], SHARDS[0]].into_iter().cycle() {
            let at_once = left.min(SLOTS_AT_ONCE) as usize;
            let slots: Vec<u16> = all.iter().copied().take(at_once).collect();
            left -= slots.len() as u32;
            let Some(arrived) = self.order(slots, to).await else { return };
            let notification = Notification::Moved { slots: arrived, to, left };
            if self.notifications.send(notification).is_err() || left == 0 {
                return;
            }
        }
    }

    /// Moves slots and waits until no move is pending. Returns how many slots arrived; `None` if
    /// the map is not updated any more.
    async fn order(&mut self, slots: Vec<u16>, to: ShardId) -> Option<u64> {
        let epoch = self.ordered(&slots, to).await;
        let is_over = |map: &Map| map.epoch >= epoch && map.moves.is_empty();
        let map = self.map.wait_for(is_over).await.ok()?;
        Some(slots.iter().filter(|slot| map.shard_of(SlotId(**slot)) == Some(to)).count() as u64)
    }

    /// Sends the request. Returns the epoch of the map that contains it.
    async fn ordered(&self, slots: &[u16], to: ShardId) -> Epoch {
        loop {
            let addresses = self.addresses.borrow().clone();
            let cluster = self.cluster.through(addresses);
            if let Ok(order) = cluster.move_slots(SlotSelection::Numbers(slots.to_vec()), to).await
            {
                return order.epoch;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn of_shard(map: &Map, shard: ShardId) -> Vec<u16> {
    let slots = (0_u16..).zip(&map.slot_to_shard);
    slots.filter(|(_, of)| **of == shard.0).map(|(slot, _)| slot).collect()
}
