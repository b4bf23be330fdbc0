//! The next hops of a pipe's lines. A line names a place, which holds the way to the hop.
//! So one store moves or stops all flows of a neighbour.

use super::memory::Memory;
use crate::router::Hop;
use crate::router::neighbours::{NEIGHBOURS_MAX, Station};
use core::sync::atomic::Ordering;
use hashbrown::HashTable;

/// Places of a pipe. When all are taken, the pipe starts again with a new epoch.
pub(super) const HOPS_PER_PIPE: usize = NEIGHBOURS_MAX;
const _: () = assert!(HOPS_PER_PIPE == 16_384, "the program has this number");

/// The places of one pipe.
#[derive(Debug)]
pub(super) struct Hops {
    pipe: u8,
    /// By place.
    stations: Vec<Station>,
    places: HashTable<u16>,
}

impl Hops {
    pub(super) fn new(pipe: u8) -> Self {
        let stations = Vec::with_capacity(HOPS_PER_PIPE);
        Self { pipe, stations, places: HashTable::with_capacity(HOPS_PER_PIPE) }
    }

    fn find(&self, memory: &Memory, station: Station) -> Option<u16> {
        let is_it = |place: &u16| self.stations[usize::from(*place)] == station;
        self.places.find(station.hash(memory.seed), is_it).copied()
    }

    /// Returns the place of a hop, and stores its way there. `None` if all places are taken.
    pub(super) fn place(&mut self, memory: &Memory, hop: Hop) -> Option<u16> {
        let station = hop.station;
        let place = self.find(memory, station).or_else(|| {
            let Self { stations, places, .. } = self;
            let place = (stations.len() < HOPS_PER_PIPE).then_some(stations.len() as u16)?;
            stations.push(station);
            let hash = |place: &u16| stations[usize::from(*place)].hash(memory.seed);
            places.insert_unique(hash(&place), place, hash);
            Some(place)
        })?;
        memory.hop(self.pipe, place).store(Some(hop));
        Some(place)
    }

    /// Stores the new way to a neighbour, if lines name it.
    pub(super) fn update(&self, memory: &Memory, station: Station, hop: Option<Hop>) {
        if let Some(place) = self.find(memory, station) {
            memory.hop(self.pipe, place).store(hop);
        }
    }

    /// Stores the present ways to all hops.
    pub(super) fn update_all(&self, memory: &Memory, hop_at: impl Fn(Station) -> Option<Hop>) {
        for (place, station) in (0..).zip(&self.stations) {
            memory.hop(self.pipe, place).store(hop_at(*station));
        }
    }

    /// Returns the hops that the program has used since the last call.
    pub(super) fn take_used(&self, memory: &Memory) -> impl Iterator<Item = Station> {
        let was_used = move |place: u16| {
            let word = memory.hop(self.pipe, place).is_used;
            word.load(Ordering::Relaxed) != 0 && word.swap(0, Ordering::Relaxed) != 0
        };
        (0..).zip(&self.stations).filter(move |(place, _)| was_used(*place)).map(|(_, it)| *it)
    }

    /// Frees all places. No line that names one may count any longer.
    pub(super) fn clear(&mut self) {
        self.stations.clear();
        self.places.clear();
    }
}
