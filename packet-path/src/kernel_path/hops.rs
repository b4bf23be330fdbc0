//! The next hops of a pipe's lines. A line names a place, which holds the way to the hop and the
//! account of the line's tenant. So one store moves or stops all flows of a tenant to a neighbour.
//!
//! **Invariant:** No two tenants share a place. Test:
//! `the_mutant_with_lines_without_tenants_is_found`.

use super::memory::Memory;
use crate::frame::Mark;
use crate::router::neighbours::NEIGHBOURS_MAX;
use crate::router::{Hop, Neighbour};
use core::sync::atomic::Ordering;
use hashbrown::HashTable;
use nearstate_store::TenantId;
use nearstate_store::mutant::AnyMutant;

/// Places of a pipe. When all are taken, the pipe starts again with new epochs.
pub(super) const HOPS_PER_PIPE: usize = NEIGHBOURS_MAX;
const _: () = assert!(HOPS_PER_PIPE == 16_384, "the program has this number");

/// What a place stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HopKey {
    /// The tenant of the flows. On the shared outside it is not that of the neighbour's router.
    pub(super) tenant: TenantId,
    pub(super) neighbour: Neighbour,
}

impl HopKey {
    fn compared(self) -> Self {
        if !AnyMutant::KernelLineWithoutTenant.is_present() {
            return self;
        }
        let neighbour = Neighbour { router: Mark::CLUSTER, ..self.neighbour };
        Self { tenant: Mark::CLUSTER, neighbour }
    }

    fn hash(self, seed: u64) -> u64 {
        let Self { tenant, neighbour } = self.compared();
        neighbour.station.hash(seed ^ u64::from(tenant.0) << 16)
    }
}

/// The places of one pipe.
#[derive(Debug)]
pub(super) struct Hops {
    pipe: u8,
    /// By place.
    keys: Vec<HopKey>,
    places: HashTable<u16>,
}

impl Hops {
    pub(super) fn new(pipe: u8) -> Self {
        let keys = Vec::with_capacity(HOPS_PER_PIPE);
        Self { pipe, keys, places: HashTable::with_capacity(HOPS_PER_PIPE) }
    }

    fn find(&self, memory: &Memory, key: HopKey) -> Option<u16> {
        let is_it = |place: &u16| self.keys[usize::from(*place)].compared() == key.compared();
        self.places.find(key.hash(memory.seed), is_it).copied()
    }

    /// Returns the place of a tenant's hop, and stores its way there. `None` if all are taken.
    pub(super) fn place(
        &mut self,
        memory: &Memory,
        tenant: TenantId,
        hop: Hop,
        account: u16,
    ) -> Option<u16> {
        let key = HopKey { tenant, neighbour: hop.neighbour };
        let place = self.find(memory, key).or_else(|| {
            let Self { keys, places, .. } = self;
            let place = (keys.len() < HOPS_PER_PIPE).then_some(keys.len() as u16)?;
            keys.push(key);
            let hash = |place: &u16| keys[usize::from(*place)].hash(memory.seed);
            places.insert_unique(hash(&place), place, hash);
            Some(place)
        })?;
        memory.hop(self.pipe, place).store(Some(hop), account);
        Some(place)
    }

    /// Stores the new way to a neighbour, if lines of the tenant name it.
    pub(super) fn update(&self, memory: &Memory, key: HopKey, hop: Option<Hop>) {
        if let Some(words) = self.find(memory, key).map(|place| memory.hop(self.pipe, place)) {
            words.store(hop, words.account());
        }
    }

    /// Stores the present ways to all hops.
    pub(super) fn update_all(&self, memory: &Memory, hop_at: impl Fn(Neighbour) -> Option<Hop>) {
        for (place, key) in (0..).zip(&self.keys) {
            let words = memory.hop(self.pipe, place);
            words.store(hop_at(key.neighbour), words.account());
        }
    }

    /// Returns the hops that the program has used since the last call.
    pub(super) fn take_used(&self, memory: &Memory) -> impl Iterator<Item = Neighbour> {
        let was_used = move |place: u16| {
            let word = memory.hop(self.pipe, place).is_used;
            word.load(Ordering::Relaxed) != 0 && word.swap(0, Ordering::Relaxed) != 0
        };
        let used = (0..).zip(&self.keys).filter(move |(place, _)| was_used(*place));
        used.map(|(_, key)| key.neighbour)
    }

    /// Frees all places. No line that names one may count any longer.
    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.places.clear();
    }
}
