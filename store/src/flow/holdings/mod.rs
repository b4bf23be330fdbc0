//! Tells a reader which subscribers hold external ports in a replica: first all of them, then each
//! change. The NAT records of a node are made from this.
//!
//! Nothing here is replicated, and nothing happens without a reader. The machine never waits for
//! the reader: it ends a feed that is too far behind, and the reader starts another one.
//!
//! **Invariant:** The changes of a feed, applied to its first list, give the holdings of the
//! machine. Test: `a_feed_follows_blocks_and_entries_through_snapshots_and_moves`.

use super::FlowMachine;
use super::plan::{Change, Plan};
use super::tenants::ports::Owner;
use crate::key::{Endpoint, Key, Value};
use crate::pools::spec::PoolSpec;
use crate::pools::{SlotPool, port_class};
use crate::types::{LogIndex, SlotId, TenantId};
use core::net::Ipv4Addr;
use core::sync::atomic::{AtomicU8, Ordering};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Most changes that wait for the reader of a feed.
pub const FEED_CHANGES_MAX: usize = 1 << 18;

/// A port block with its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldBlock {
    /// The tenant of the block's pool.
    pub tenant: TenantId,
    /// The slot that has given it out.
    pub slot: SlotId,
    /// The block's address and first port.
    pub start: (Ipv4Addr, u16),
    /// The ports that belong to the holder, one bit each. Slots may share a block.
    pub ports: u64,
    /// The subscriber's address, IPv4-mapped.
    pub holder: [u8; 16],
    /// Leading bits of an IPv6 address that identify its subscriber.
    pub subscriber_bits: u8,
}

impl HeldBlock {
    pub(super) fn new(
        owner: Owner,
        spec: &PoolSpec,
        slot: SlotId,
        block: u32,
        holder: [u8; 16],
    ) -> Self {
        let tenant = owner.unwrap_or(TenantId(0));
        let start = spec.block_start(block);
        let ports = spec.ports_of(slot, block);
        Self { tenant, slot, start, ports, holder, subscriber_bits: spec.subscriber_bits() }
    }
}

/// Something that a subscriber holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Held {
    /// A port block.
    Block(HeldBlock),
    /// An entry for a protocol without ports, or for one connection. A removed one has no value.
    Entry(SlotId, Key, Value),
}

/// A change of the holdings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldingChange {
    /// These are all holdings. What has led to them is unknown.
    All(Vec<Held>),
    /// These are all blocks, after a change of pools.
    Blocks(Vec<Held>),
    /// A subscriber has got this. An entry that is written again repeats the change.
    Given(Held),
    /// This is free again.
    Freed(Held),
    /// The shard has adopted a slot with these holdings.
    Adopted(Vec<Held>),
    /// Another shard may change the holdings of this slot from now on.
    Sealed(SlotId),
    /// The sealed slot stays here.
    Unsealed,
    /// The sealed slot has left with its holdings.
    Left,
}

/// A change, and when this replica has applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HoldingEvent {
    /// The log entry that has made the change. 0 for [`HoldingChange::All`].
    pub index: LogIndex,
    /// The wall clock of this host.
    pub wall_ms: u64,
    /// The change.
    pub change: HoldingChange,
}

#[derive(Debug)]
struct Queue {
    /// The waiting events. `None` after too many.
    events: Mutex<Option<Vec<HoldingEvent>>>,
    /// The reader's clock. The machine decides nothing by it.
    wall_ms: fn() -> u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The reader's end of a feed.
#[derive(Debug)]
pub struct HoldingFeed(Arc<Queue>);

impl HoldingFeed {
    /// Takes the waiting events. Returns `None` if the feed has ended because there were too many.
    #[must_use]
    pub fn take(&self) -> Option<Vec<HoldingEvent>> {
        lock(&self.0.events).as_mut().map(core::mem::take)
    }
}

/// The machine's end of a feed.
#[derive(Debug, Default)]
pub(crate) struct Tap {
    /// The kind of entries that the reader follows. 0 without a reader.
    kind: AtomicU8,
    /// The reader also follows the entries of this kind that have two endpoints.
    connection_kind: AtomicU8,
    queue: Mutex<Weak<Queue>>,
    /// The log entry that the machine applies.
    pub(super) index: LogIndex,
}

impl Tap {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.kind.load(Ordering::Relaxed) != 0
    }

    #[inline]
    fn follows(&self, key: &Key) -> bool {
        key.kind() == self.kind.load(Ordering::Relaxed) && port_class(key.protocol()).is_none()
            || key.kind() == self.connection_kind.load(Ordering::Relaxed)
                && key.ends().1 != Endpoint::default()
    }

    pub(super) fn tell_block(&self, block: HeldBlock, is_given: bool) {
        let change = if is_given { HoldingChange::Given } else { HoldingChange::Freed };
        self.push(change(Held::Block(block)));
    }

    fn push(&self, change: HoldingChange) {
        let index = if matches!(change, HoldingChange::All(_)) { LogIndex(0) } else { self.index };
        if let Some(queue) = lock(&self.queue).upgrade() {
            let wall_ms = (queue.wall_ms)();
            let mut queue = lock(&queue.events);
            match queue.as_mut().filter(|events| events.len() < FEED_CHANGES_MAX) {
                Some(events) => {
                    return events.push(HoldingEvent { index, wall_ms, change });
                }
                None => *queue = None,
            }
        }
        self.kind.store(0, Ordering::Relaxed);
    }
}

impl FlowMachine {
    /// Lets later feeds have the entries of this kind with two endpoints.
    pub(crate) fn follow_connections(&self, kind: u8) {
        self.tap.connection_kind.store(kind, Ordering::Relaxed);
    }

    /// Starts a feed in place of an earlier one. Besides blocks it has the entries of this kind for
    /// protocols without ports. Scans the table.
    pub(crate) fn follow_holdings(&self, kind: u8, wall_ms: fn() -> u64) -> HoldingFeed {
        let queue = Arc::new(Queue { events: Mutex::new(Some(Vec::new())), wall_ms });
        *lock(&self.tap.queue) = Arc::downgrade(&queue);
        self.tap.kind.store(kind, Ordering::Relaxed);
        self.tell_all_holdings();
        HoldingFeed(queue)
    }

    pub(super) fn tell_all_holdings(&self) {
        if !self.tap.is_on() {
            return;
        }
        let is_here = |slot| self.slots.contains(slot) || self.moving.moving_to(slot).is_some();
        let mut all = self.held_blocks(None);
        let entries =
            self.table.iter().filter(|(key, it)| self.tap.follows(key) && is_here(it.slot));
        all.extend(entries.map(|(key, entry)| Held::Entry(entry.slot, key, entry.value)));
        self.tap.push(HoldingChange::All(all));
        self.tell_move(None);
    }

    /// Returns the held blocks of one slot, or of all.
    fn held_blocks(&self, only: Option<SlotId>) -> Vec<Held> {
        let pools = self.used_pools().filter(|(name, ..)| only.is_none_or(|it| it == name.slot));
        pools.flat_map(|(name, spec, pool)| blocks_of(name.owner, spec, name.slot, pool)).collect()
    }

    #[inline]
    pub(super) fn tell_entries(&self, slot: SlotId, plan: &Plan) {
        if !self.tap.is_on() {
            return;
        }
        for planned in plan.entries.iter().filter(|it| self.tap.follows(&it.content.key)) {
            let held = Held::Entry(slot, planned.content.key, planned.content.entry.value);
            self.tap.push(match planned.change {
                Change::Removal => HoldingChange::Freed(held),
                Change::Write(_) => HoldingChange::Given(held),
            });
        }
    }

    /// Tells what has become of the slot that was sealed before a step of a move, if any.
    pub(super) fn tell_move(&self, sealed_before: Option<SlotId>) {
        let change = match (sealed_before, self.moving.out) {
            _ if !self.tap.is_on() => return,
            (None, Some(out)) => HoldingChange::Sealed(out.slot),
            (Some(slot), None) if self.slots.contains(slot) => HoldingChange::Unsealed,
            (Some(_), None) => HoldingChange::Left,
            _ => return,
        };
        self.tap.push(change);
    }

    pub(super) fn tell_adoption(&self, slot: SlotId, keys: &BTreeSet<Key>) {
        if self.tap.is_on() {
            let mut all = self.held_blocks(Some(slot));
            let keys = keys.iter().filter(|key| self.tap.follows(key));
            all.extend(
                keys.filter_map(|key| Some(Held::Entry(slot, *key, self.table.get(key)?.value))),
            );
            self.tap.push(HoldingChange::Adopted(all));
        }
    }

    /// Tells all blocks after a change of pools, which may divide or drop some.
    pub(super) fn tell_new_pools(&self) {
        if self.tap.is_on() {
            self.tap.push(HoldingChange::Blocks(self.held_blocks(None)));
        }
    }
}

fn blocks_of<'a>(
    owner: Owner,
    spec: &'a PoolSpec,
    slot: SlotId,
    pool: &'a SlotPool,
) -> impl Iterator<Item = Held> + 'a {
    pool.numbered_blocks().map(move |(number, block)| {
        let held = HeldBlock::new(owner, spec, slot, *number, block.holder);
        // After a restore, a slot may use ports that the table gives to another one.
        let ports = block.live.iter().chain(&block.resting).fold(held.ports, |all, it| all | it);
        Held::Block(HeldBlock { ports, ..held })
    })
}
