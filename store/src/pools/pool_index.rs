//! The pools of all slots that have given out ports, found by index, because every new flow of a
//! NAT needs one.
//!
//! A snapshot in progress shares the pools. The machine copies a shared pool before it changes it.

use super::SlotPool;
use super::spec::PoolSpec;
use crate::types::SlotId;
use std::sync::Arc;

/// The pool of one slot.
#[derive(Debug, Default)]
enum Place {
    /// The slot has given out no port.
    #[default]
    Empty,
    /// Only the machine has the pool. A change of a shared one costs an atomic instruction, which
    /// waits for all earlier writes to the table.
    Own(Box<SlotPool>),
    Shared(Arc<SlotPool>),
}

impl Place {
    #[inline]
    fn pool(&self) -> Option<&SlotPool> {
        match self {
            Self::Empty => None,
            Self::Own(pool) => Some(pool),
            Self::Shared(pool) => Some(pool),
        }
    }
}

/// The pools of a machine's slots. A pool is identified by its index in the machine's list of
/// specifications, and by its slot.
#[derive(Debug, Default)]
pub(crate) struct PoolIndex {
    /// For each specification, the pools by slot.
    rows: Vec<Vec<Place>>,
    /// The slot of the first place in each row. A tenant has no ports in lower ones.
    first: u16,
}

impl PoolIndex {
    /// Makes an index for the slots from `first` on.
    pub(crate) const fn from_slot(first: SlotId) -> Self {
        Self { rows: Vec::new(), first: first.0 }
    }

    #[inline(always)]
    const fn column(&self, slot: SlotId) -> usize {
        slot.0.wrapping_sub(self.first) as usize
    }

    /// Moves a row from another index for the same slots.
    pub(crate) fn take_row(&mut self, at: u8, other: &mut Self, from: u8) {
        if let Some(row) = other.rows.get_mut(usize::from(from)) {
            self.rows.resize_with(self.rows.len().max(usize::from(at) + 1), Vec::new);
            self.rows[usize::from(at)] = core::mem::take(row);
        }
    }

    /// Returns the place of a pool, and adds it if necessary.
    fn place(&mut self, at: u8, slot: SlotId) -> &mut Place {
        let row = usize::from(at);
        let place = self.column(slot);
        if self.rows.len() <= row {
            self.rows.resize_with(row + 1, Vec::new);
        }
        let row = &mut self.rows[row];
        if row.len() <= place {
            row.resize_with(place + 1, Place::default);
        }
        &mut row[place]
    }

    #[inline]
    fn find(&self, at: u8, slot: SlotId) -> Option<&Place> {
        self.rows.get(usize::from(at))?.get(self.column(slot))
    }

    /// The pool of a slot, if the slot has given out ports.
    #[inline]
    pub(crate) fn get(&self, at: u8, slot: SlotId) -> Option<&SlotPool> {
        self.find(at, slot)?.pool()
    }

    /// The pool of a slot for changes. Makes a new one if there is none.
    #[inline(always)]
    pub(crate) fn get_mut(&mut self, at: u8, slot: SlotId, spec: &PoolSpec) -> &mut SlotPool {
        if !matches!(self.find(at, slot), Some(Place::Own(_))) {
            self.make_own(at, slot, spec);
        }
        let column = self.column(slot);
        match &mut self.rows[usize::from(at)][column] {
            Place::Own(pool) => pool,
            Place::Empty | Place::Shared(_) => unreachable!("the pool was just made the own one"),
        }
    }

    #[cold]
    fn make_own(&mut self, at: u8, slot: SlotId, spec: &PoolSpec) {
        let place = self.place(at, slot);
        *place = Place::Own(match core::mem::take(place) {
            Place::Empty => Box::new(SlotPool::new(spec, slot)),
            Place::Own(pool) => pool,
            Place::Shared(pool) => Box::new(Arc::unwrap_or_clone(pool)),
        });
    }

    /// Returns the present state of a pool, which later changes leave alone.
    pub(crate) fn share(&mut self, at: u8, slot: SlotId) -> Option<Arc<SlotPool>> {
        let place = self.place(at, slot);
        let pool = match core::mem::take(place) {
            Place::Empty => return None,
            Place::Own(pool) => Arc::from(pool),
            Place::Shared(pool) => pool,
        };
        *place = Place::Shared(pool.clone());
        Some(pool)
    }

    /// Inserts a pool.
    pub(crate) fn insert(&mut self, at: u8, slot: SlotId, pool: SlotPool) {
        *self.place(at, slot) = Place::Own(Box::new(pool));
    }

    /// Removes all pools of a slot.
    pub(crate) fn remove_slot(&mut self, slot: SlotId) {
        let column = self.column(slot);
        let of_slot = self.rows.iter_mut().filter_map(|row| row.get_mut(column));
        of_slot.for_each(|place| *place = Place::Empty);
    }

    /// All pools, in the order of specifications and slots.
    pub(crate) fn iter(&self) -> impl Iterator<Item = ((u8, SlotId), &SlotPool)> + Clone {
        let first = usize::from(self.first);
        (0..).zip(&self.rows).flat_map(move |(at, row)| {
            let slots = (first..).zip(row);
            slots.filter_map(move |(slot, place)| Some(((at, SlotId(slot as u16)), place.pool()?)))
        })
    }
}
