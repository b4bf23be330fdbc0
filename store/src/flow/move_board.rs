//! The moves of a shard's slots, and its limits, as the machine publishes them to other tasks. A
//! task that waits for a move is woken by the matching log entry and not by a timer.
//!
//! The thread that applies the shard's log writes the board, after it has changed the table. The
//! board describes this replica and may be late. It only tells tasks when to wait; the log makes
//! all decisions.

use crate::types::SlotId;
use core::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use tokio::sync::Notify;

/// The slot that moves to this shard, and the move that has sealed a slot here.
#[derive(Debug, Default)]
pub struct MoveBoard {
    /// The number of the slot that moves here plus 1; 0 if there is none.
    coming: AtomicU32,
    /// The number of the move with a slot that is sealed here; 0 if there is none.
    sealed: AtomicU64,
    /// The version of the shard's pools.
    pools: AtomicU64,
    /// The largest number of entries.
    entries_max: AtomicU32,
    /// The bytes that all large values count for.
    large_bytes: AtomicU64,
    /// Whether the entries that were last taken out of the machine have large values to follow.
    is_large_due: AtomicBool,
    /// Whether all nodes can read entries with idle times. The node sets this, not the machine.
    copies_idle_times: AtomicBool,
    changed: Notify,
}

impl MoveBoard {
    /// Publishes the slot that moves here and the move that has sealed a slot, and wakes waiting
    /// tasks.
    pub(crate) fn publish(&self, coming: Option<SlotId>, sealed: Option<u64>) {
        let coming = coming.map_or(0, |slot| u32::from(slot.0) + 1);
        let sealed = sealed.unwrap_or(0);
        let before = (
            self.coming.swap(coming, Ordering::SeqCst),
            self.sealed.swap(sealed, Ordering::SeqCst),
        );
        if before != (coming, sealed) {
            self.changed.notify_waiters();
        }
    }

    /// Publishes the version of the shard's pools, and its largest number of entries.
    pub(crate) fn publish_pools(&self, version: u64, entries_max: u32) {
        self.entries_max.store(entries_max, Ordering::SeqCst);
        self.pools.store(version, Ordering::SeqCst);
    }

    pub(crate) fn publish_large_bytes(&self, bytes: u64) {
        self.large_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn large_bytes(&self) -> u64 {
        self.large_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn publish_large_due(&self, is_due: bool) {
        self.is_large_due.store(is_due, Ordering::SeqCst);
    }

    pub(crate) fn is_large_due(&self) -> bool {
        self.is_large_due.load(Ordering::SeqCst)
    }

    pub(crate) fn allow_idle_times(&self) {
        self.copies_idle_times.store(true, Ordering::Relaxed);
    }

    pub(crate) fn copies_idle_times(&self) -> bool {
        self.copies_idle_times.load(Ordering::Relaxed)
    }

    /// The largest number of entries of the shard.
    pub(crate) fn entries_max(&self) -> u32 {
        self.entries_max.load(Ordering::SeqCst)
    }

    /// The version of the shard's pools; 0 for the founding ones.
    pub(crate) fn pools_version(&self) -> u64 {
        self.pools.load(Ordering::SeqCst)
    }

    /// Whether one of these slots is moving to this shard. The move will soon be completed or
    /// cancelled.
    pub(crate) fn is_coming(&self, mut slots: impl Iterator<Item = SlotId>) -> bool {
        let coming = self.coming.load(Ordering::SeqCst);
        coming != 0 && slots.any(|slot| u32::from(slot.0) + 1 == coming)
    }

    /// Resolves when the slot that is moving here has arrived, or its move is cancelled.
    pub(crate) async fn arrived(&self) {
        let now = self.coming.load(Ordering::SeqCst);
        self.until(|board| now == 0 || board.coming.load(Ordering::SeqCst) != now).await;
    }

    /// Resolves when this move has sealed its slot here.
    pub(crate) async fn sealed(&self, number: u64) {
        self.until(|board| board.sealed.load(Ordering::SeqCst) == number).await;
    }

    async fn until(&self, is_so: impl Fn(&Self) -> bool) {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // No change is missed from here on.
            changed.as_mut().enable();
            if is_so(self) {
                return;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_task_that_waits_for_a_slot_is_woken_when_it_arrives_or_its_move_ends() {
        let board = MoveBoard::default();
        assert!(!board.is_coming([SlotId(0)].into_iter()));
        assert!(board.arrived().now_or_never().is_some(), "nothing to wait for");
        board.publish(Some(SlotId(0)), None);
        assert!(board.is_coming([SlotId(3), SlotId(0)].into_iter()));
        assert!(!board.is_coming([SlotId(3)].into_iter()));
        let mut waits = Box::pin(board.arrived());
        assert!((&mut waits).now_or_never().is_none());
        board.publish(Some(SlotId(0)), Some(7));
        assert!((&mut waits).now_or_never().is_none(), "that was another change");
        board.publish(None, Some(7));
        assert!(waits.now_or_never().is_some());
    }

    #[test]
    fn a_task_that_waits_for_a_seal_is_woken_by_it() {
        let board = MoveBoard::default();
        let mut waits = Box::pin(board.sealed(7));
        assert!((&mut waits).now_or_never().is_none());
        board.publish(None, Some(6));
        assert!((&mut waits).now_or_never().is_none());
        board.publish(None, Some(7));
        assert!(waits.now_or_never().is_some());
        assert!(board.sealed(7).now_or_never().is_some());
    }
}
