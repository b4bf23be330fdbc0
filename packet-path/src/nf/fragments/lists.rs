//! Lists of a slot's datagrams in fragments. They limit the number of records.
//!
//! A datagram is in its first list or, if all datagrams there are incomplete, in its second list.
//! The few first lists hold a slot's datagrams most of the time, and keep complete datagrams as
//! long as there is room. The many second lists hold bursts.
//!
//! ```text
//! byte  0                      56           57
//!       names of datagrams, 7  place of the  which of them are over, a bit each
//!                              oldest
//! ```
//!
//! Nodes of release 0.1.0 know only the first lists. They always replace the oldest datagram, and
//! clear the bits.

use crate::nf::state_key;
use nearstate_store::key::VALUE_BYTES;
use nearstate_store::{Key, SlotId, TenantId, Value};

/// The number of first lists of a slot.
pub const LISTS: u16 = 16;
/// The number of second lists of a slot.
pub const SECOND_LISTS: u16 = 1024;
/// The number of datagrams in a list.
pub const LISTED_MAX: usize = 7;
/// The largest number of incomplete datagrams of a slot. With their lists they need about as many
/// entries as the flows of one subscriber may.
pub const DATAGRAMS_MAX: usize = (LISTS + SECOND_LISTS) as usize * LISTED_MAX;
/// The lifetime of a list in seconds after its last change. It is longer than that of any record in
/// the list.
pub const LIST_S: u32 = 120;

const _: () = assert!(LISTED_MAX * 8 < VALUE_BYTES);

/// Returns the key of the first list for a datagram with this name.
#[must_use]
pub fn list_key(tenant: TenantId, slot: SlotId, name: u64) -> Key {
    state_key::fragment_list(tenant, slot, name as u16 % LISTS)
}

/// Returns the key of the second list for a datagram with this name.
#[must_use]
pub fn second_list_key(tenant: TenantId, slot: SlotId, name: u64) -> Key {
    state_key::fragment_list(tenant, slot, LISTS + (name >> 16) as u16 % SECOND_LISTS)
}

/// A datagram in a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Listed {
    /// The datagram's name, or 0 if the place is free.
    name: u64,
    is_over: bool,
}

/// Which place a new datagram takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reuse {
    /// A free place, or else that of a complete datagram.
    IfFull,
    /// That of a complete datagram, or else a free place. This keeps the list short.
    First,
}

/// A list of datagrams, sorted from the oldest to the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct List {
    places: [Listed; LISTED_MAX],
}

impl List {
    /// Decodes a value of [`List::encode`].
    #[must_use]
    pub fn decode(value: &Value) -> Self {
        let [oldest, over, ..] = value.0[LISTED_MAX].to_le_bytes();
        let place = |number| {
            let at = (usize::from(oldest) + number) % LISTED_MAX;
            Listed { name: value.0[at], is_over: over >> at & 1 == 1 }
        };
        Self { places: core::array::from_fn(place) }
    }

    /// Encodes this list as the value of an entry.
    #[must_use]
    pub fn encode(&self) -> Value {
        let mut words = [0; VALUE_BYTES / 8];
        for (at, place) in self.places.iter().enumerate() {
            words[at] = place.name;
            words[LISTED_MAX] |= u64::from(place.is_over) << (8 + at);
        }
        Value(words)
    }

    /// Whether the list contains this name.
    #[must_use]
    pub fn holds(&self, name: u64) -> bool {
        self.places.iter().any(|place| place.name == name)
    }

    /// Returns the number of datagrams in the list.
    pub(super) fn len(&self) -> usize {
        self.places.iter().filter(|place| place.name != 0).count()
    }

    /// Returns the oldest datagram, if the list is full and all its datagrams are incomplete.
    #[must_use]
    pub fn oldest_if_full(&self) -> Option<u64> {
        let is_full = self.places.iter().all(|place| place.name != 0 && !place.is_over);
        is_full.then_some(self.places[0].name)
    }

    /// Returns the list with the new state of this datagram, or `None` if the list does not contain
    /// it.
    #[must_use]
    pub fn noting(mut self, name: u64, is_over: bool) -> Option<Self> {
        self.places.iter_mut().find(|place| place.name == name)?.is_over = is_over;
        Some(self)
    }

    /// Returns the list with this name in it, and the name that had its place before. Returns
    /// `None` if the list is full of incomplete datagrams.
    #[must_use]
    pub fn with(mut self, name: u64, reuse: Reuse) -> Option<(Self, Option<u64>)> {
        let free = self.places.iter().position(|place| place.name == 0);
        let over = self.places.iter().position(|place| place.is_over);
        let at = match reuse {
            Reuse::IfFull => free.or(over),
            Reuse::First => over.or(free),
        }?;
        let before = core::mem::replace(&mut self.places[at], Listed { name, is_over: false });
        self.places[at..].rotate_left(1);
        Some((self, (before.name != 0).then_some(before.name)))
    }
}
