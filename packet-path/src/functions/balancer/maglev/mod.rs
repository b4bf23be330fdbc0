//! Maglev tables: assign each hash to a backend (Eisenbud et al., NSDI 2016, section 3.4).
//!
//! Each backend has its own permutation of all places in the table, derived from a hash of its
//! endpoint. The backends take turns, and each takes the first free place of its permutation, until
//! the table is full. So shares are even, and if a backend is removed, nearly all places of the
//! others stay the same. A backend with a smaller weight skips turns.
//!
//! The table depends only on the set of backends. So every node builds the same one, whatever the
//! order of the list in its configuration.

mod free_places;

use crate::siphash::{HashKey, siphash};
use free_places::{FreePlaces, Permutation};
use nearstate_store::Endpoint;
use std::collections::TryReserveError;
use std::thread;

/// The default number of places in a table: a prime, about a hundred times the usual number of
/// backends.
pub const TABLE_SIZE: u32 = 65_537;
/// The largest number of places in a table.
pub const TABLE_SIZE_MAX: u32 = 1_000_003;
/// The largest number of backends in a table.
pub const BACKENDS_MAX: usize = 1024;
/// The fewest places for which a further thread is worth its start.
const THREAD_PLACES_MIN: usize = 1 << 20;

// The keys of the two hashes that determine a backend's permutation. Their values are arbitrary but
// must not change.
const OFFSET_KEY: HashKey = HashKey(0x4e65_6172_7374_6174, 1);
const SKIP_KEY: HashKey = HashKey(0x4e65_6172_7374_6174, 2);

const _: () = assert!(BACKENDS_MAX <= u16::MAX as usize, "a backend's number fits a place");

/// A backend and its weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The backend.
    pub endpoint: Endpoint,
    /// The backend's weight relative to the others. Backends with weight 0 get no places.
    pub weight: u16,
}

/// A backend's permutation of the places, and its turns.
struct Turn {
    number: u16,
    order: Permutation,
    weight: u32,
    credit: u32,
}

/// A table that assigns hashes to backends.
#[derive(Clone, Debug)]
pub struct Maglev {
    /// The number of the backend at each place. The table is empty if all weights are 0.
    table: Box<[u16]>,
}

impl Maglev {
    /// Creates the table for these backends. The numbers in it are indices in `backends`.
    ///
    /// # Panics
    /// As [`Maglev::try_new`], and if there is not enough memory.
    #[must_use]
    pub fn new(backends: &[Share], size: u32) -> Self {
        Self::try_new(backends, size).expect("there is memory for a table")
    }

    /// Creates the table for these backends, or fails if memory is short.
    ///
    /// # Errors
    /// Returns an error if there is not enough memory.
    ///
    /// # Panics
    /// Panics if `size` is unusable or there are too many backends. The configuration is checked
    /// before.
    pub fn try_new(backends: &[Share], size: u32) -> Result<Self, TryReserveError> {
        assert!(is_usable_size(size), "a table's size is a prime within the limits");
        assert!(backends.len() <= BACKENDS_MAX, "backends are bounded");
        let size = u64::from(size);
        let mut turns = turns(backends, size);
        let Some(heaviest) = turns.iter().map(|turn| turn.weight).max() else {
            return Ok(Self { table: Box::default() });
        };
        let mut table = Vec::new();
        table.try_reserve_exact(size as usize)?;
        table.resize(size as usize, 0);
        let mut places = FreePlaces::new(size, turns.len())?;
        // The loop ends, because the backend with the largest weight takes a place in each round.
        while places.are_left() {
            for turn in &mut turns {
                turn.credit += turn.weight;
                if turn.credit < heaviest || !places.are_left() {
                    continue;
                }
                turn.credit -= heaviest;
                table[places.take(&mut turn.order)] = turn.number;
            }
        }
        Ok(Self { table: table.into_boxed_slice() })
    }

    /// Creates a table for each list of backends. Many large tables take seconds, so all processors
    /// share that work.
    pub(crate) fn try_many(lists: &[&[Share]], size: u32) -> Result<Vec<Self>, TryReserveError> {
        let worthwhile = lists.len() * size as usize / THREAD_PLACES_MIN;
        let processors = || thread::available_parallelism().map_or(1, usize::from);
        let threads = if worthwhile > 1 { worthwhile.min(processors()) } else { 1 };
        let build = |part: &[&[Share]]| -> Result<Vec<Self>, TryReserveError> {
            part.iter().map(|backends| Self::try_new(backends, size)).collect()
        };
        let mut parts = lists.chunks(lists.len().div_ceil(threads).max(1));
        let own = parts.next().unwrap_or_default();
        thread::scope(|scope| {
            let start =
                |part| (part, thread::Builder::new().spawn_scoped(scope, move || build(part)));
            let started: Vec<_> = parts.map(start).collect();
            let mut tables = build(own)?;
            for (part, thread) in started {
                tables.extend(match thread {
                    Ok(thread) => thread.join().expect("the settings were checked")?,
                    Err(_) => build(part)?,
                });
            }
            Ok(tables)
        })
    }

    /// Returns the size in bytes of a table with this many places.
    #[must_use]
    pub const fn bytes_for(size: u32) -> u64 {
        size as u64 * size_of::<u16>() as u64
    }

    /// Returns the number of the backend for this hash, or `None` if all weights are 0.
    #[must_use]
    pub fn choose(&self, hash: u64) -> Option<usize> {
        let size = self.table.len() as u64;
        let place = hash.checked_rem(size)?;
        Some(usize::from(self.table[place as usize]))
    }
}

/// Whether a table may have this many places. It must be a prime, so that each permutation contains
/// every place.
#[must_use]
pub fn is_usable_size(size: u32) -> bool {
    let is_prime = size > 2 && !size.is_multiple_of(2) && {
        let mut divisors = (3u32..).step_by(2).take_while(|d| d * d <= size);
        divisors.all(|d| !size.is_multiple_of(d))
    };
    is_prime && (1009..=TABLE_SIZE_MAX).contains(&size)
}

/// Returns the backends with weight, sorted by endpoint.
fn turns(backends: &[Share], size: u64) -> Vec<Turn> {
    let mut order: Vec<usize> = (0..backends.len()).filter(|at| backends[*at].weight > 0).collect();
    order.sort_unstable_by_key(|at| backends[*at].endpoint);
    let turn = |at: usize| {
        let bytes = backends[at].endpoint.to_bytes();
        let offset = siphash(OFFSET_KEY, &bytes) % size;
        let skip = siphash(SKIP_KEY, &bytes) % (size - 1) + 1;
        Turn {
            number: at as u16,
            order: Permutation::new(offset, skip),
            weight: u32::from(backends[at].weight),
            credit: 0,
        }
    };
    order.into_iter().map(turn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backends(weights: &[u16]) -> Vec<Share> {
        let share = |(at, weight): (usize, &u16)| Share {
            endpoint: Endpoint::v4([10, 0, 1, at as u8], 8080),
            weight: *weight,
        };
        weights.iter().enumerate().map(share).collect()
    }

    /// Returns the number of places of each backend.
    fn places(table: &Maglev, backends: usize) -> Vec<u32> {
        let mut places = vec![0; backends];
        for number in &table.table {
            places[usize::from(*number)] += 1;
        }
        places
    }

    #[test]
    fn equal_backends_have_equal_shares() {
        for count in [1, 2, 3, 10, 100] {
            let table = Maglev::new(&backends(&vec![1; count]), TABLE_SIZE);
            let places = places(&table, count);
            let least = places.iter().min().unwrap();
            let most = places.iter().max().unwrap();
            assert!(most - least <= 1, "{count} backends: {least} to {most} places");
        }
    }

    #[test]
    fn shares_follow_the_weights_within_two_percent() {
        let weights = [1, 2, 3, 10, 0, 100];
        let table = Maglev::new(&backends(&weights), TABLE_SIZE);
        let sum: u32 = weights.iter().map(|w| u32::from(*w)).sum();
        for (weight, places) in weights.iter().zip(places(&table, weights.len())) {
            let fair = f64::from(TABLE_SIZE) * f64::from(*weight) / f64::from(sum);
            assert!(
                (f64::from(places) - fair).abs() <= fair * 0.02 + 1.0,
                "weight {weight}: {places} places, {fair:.0} would be fair"
            );
        }
    }

    #[test]
    fn if_a_backend_is_removed_few_places_of_the_others_change() {
        for count in [3, 10, 50] {
            let all = backends(&vec![1; count]);
            let before = Maglev::new(&all, TABLE_SIZE);
            let gone = count / 2;
            let mut drained = all.clone();
            drained[gone].weight = 0;
            let after = Maglev::new(&drained, TABLE_SIZE);
            let moved = before
                .table
                .iter()
                .zip(&after.table)
                .filter(|(old, new)| usize::from(**old) != gone && old != new)
                .count();
            assert!(after.table.iter().all(|number| usize::from(*number) != gone));
            let percent = moved * 100 / TABLE_SIZE as usize;
            assert!(
                percent <= 3,
                "{count} backends: {percent} % of the places changed without need"
            );
        }
    }

    #[test]
    fn the_table_does_not_depend_on_the_order_of_the_list() {
        let forth = backends(&[1, 5, 2, 7]);
        let back: Vec<_> = forth.iter().rev().copied().collect();
        let a = Maglev::new(&forth, 4099);
        let b = Maglev::new(&back, 4099);
        for hash in 0..4099 {
            let x = a.choose(hash).unwrap();
            let y = b.choose(hash).unwrap();
            assert_eq!(forth[x].endpoint, back[y].endpoint, "place {hash}");
        }
    }

    #[test]
    fn a_table_built_by_another_version_is_the_same() {
        // The first version of this code made these values. If this test fails, nodes with
        // different versions would disagree.
        let table = Maglev::new(&backends(&[1, 1, 2]), 1009);
        let head: Vec<_> = (0..16).map(|hash| table.choose(hash).unwrap()).collect();
        assert_eq!(head, KEPT_HEAD);
    }

    const KEPT_HEAD: [usize; 16] = [0, 0, 0, 0, 1, 2, 2, 2, 2, 2, 2, 1, 2, 0, 2, 2];

    #[test]
    fn tables_from_several_threads_keep_their_order() {
        let lists: Vec<_> = (1..=9).map(|weight| backends(&[1, weight])).collect();
        let slices: Vec<_> = lists.iter().map(Vec::as_slice).collect();
        let tables = Maglev::try_many(&slices, 262_147).unwrap();
        assert_eq!(tables.len(), lists.len());
        for (table, list) in tables.iter().zip(&lists) {
            assert!(table.table == Maglev::new(list, 262_147).table, "{list:?}");
        }
        assert!(Maglev::try_many(&[], TABLE_SIZE).unwrap().is_empty());
    }

    #[test]
    fn without_weight_no_backend_is_chosen() {
        assert_eq!(Maglev::new(&[], TABLE_SIZE).choose(7), None);
        assert_eq!(Maglev::new(&backends(&[0, 0]), TABLE_SIZE).choose(7), None);
    }

    #[test]
    fn sizes_are_primes_within_the_limits() {
        for good in [1009, 65_537, TABLE_SIZE_MAX] {
            assert!(is_usable_size(good), "{good}");
        }
        for bad in [0, 1, 2, 3, 251, 1010, 1011, 65_535, 65_536, 1_000_033] {
            assert!(!is_usable_size(bad), "{bad}");
        }
    }
}
