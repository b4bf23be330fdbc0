//! Finds the first free place of a backend's permutation, while a Maglev table is filled.
//!
//! Stepping through a permutation takes longer as the table fills: the last place takes half a
//! table of steps. So the last places are sorted by each permutation instead.
//!
//! **Invariant:** Both ways find the same place. Test: `both_ways_find_the_place_of_the_paper`.

use std::collections::TryReserveError;

/// Places that are looked at together. One hard branch for all of them is faster than one each.
const LOOKAHEAD: usize = 4;
/// Sorting one place costs about as much as this many steps.
const STEPS_PER_SORTED: u64 = 32;

/// The rest of a backend's permutation of the places.
pub(super) struct Permutation {
    next: u64,
    skip: u64,
    /// The last places of the table in reverse order, once few are free.
    last: Vec<u32>,
}

impl Permutation {
    /// Begins at a place, and goes on in steps of `skip`. Both are below the table's size.
    pub(super) const fn new(offset: u64, skip: u64) -> Self {
        Self { next: offset, skip, last: Vec::new() }
    }
}

/// The places without a backend, as one bit each. So all of them fit into the processor's cache.
pub(super) struct FreePlaces {
    taken: Vec<u64>,
    /// The size of the table, a prime.
    size: u64,
    free: u64,
    /// The number of free places from which they are sorted.
    few: u64,
    /// The places that were free when few were left.
    last: Vec<u32>,
}

impl FreePlaces {
    pub(super) fn new(size: u64, backends: usize) -> Result<Self, TryReserveError> {
        let words = size.div_ceil(64) as usize;
        let mut taken = Vec::new();
        taken.try_reserve_exact(words)?;
        taken.resize(words, 0);
        let few = size / (STEPS_PER_SORTED * backends as u64);
        Ok(Self { taken, size, free: size, few, last: Vec::new() })
    }

    pub(super) const fn are_left(&self) -> bool {
        self.free > 0
    }

    /// Takes the first free place of a permutation. There must be one.
    #[inline]
    pub(super) fn take(&mut self, order: &mut Permutation) -> usize {
        let place = if self.free > self.few { self.search(order) } else { self.look_up(order) };
        self.taken[place as usize / 64] |= 1 << (place % 64);
        self.free -= 1;
        place as usize
    }

    fn is_free(&self, place: u64) -> bool {
        self.taken[place as usize / 64] & 1 << (place % 64) == 0
    }

    /// Returns the place after this one, without a branch or a division.
    fn step(&self, place: u64, skip: u64) -> u64 {
        let next = place.wrapping_add(skip);
        next.min(next.wrapping_sub(self.size))
    }

    #[inline]
    fn search(&self, order: &mut Permutation) -> u64 {
        let mut next = order.next;
        loop {
            let mut places = [0; LOOKAHEAD];
            let mut free = 0_u32;
            for (bit, place) in places.iter_mut().enumerate() {
                *place = next;
                free |= u32::from(self.is_free(next)) << bit;
                next = self.step(next, order.skip);
            }
            if free != 0 {
                let place = places[free.trailing_zeros() as usize % LOOKAHEAD];
                order.next = self.step(place, order.skip);
                return place;
            }
        }
    }

    #[inline(never)]
    fn look_up(&mut self, order: &mut Permutation) -> u64 {
        // A sorted list has all free places, so it is empty only before its first use.
        if order.last.is_empty() {
            order.last = self.sorted_by(order);
        }
        let mut places = std::iter::from_fn(|| order.last.pop()).map(u64::from);
        places.find(|place| self.is_free(*place)).expect("a place is free")
    }

    /// Returns the last places, with the one that the permutation reaches first at the end.
    #[cold]
    fn sorted_by(&mut self, order: &Permutation) -> Vec<u32> {
        let size = self.size;
        if self.last.is_empty() {
            let words = (0..).step_by(64).zip(&self.taken).filter(|(_, word)| **word != u64::MAX);
            let places = words.flat_map(|(first, _)| first..size.min(first + 64));
            self.last = places.filter(|at| self.is_free(*at)).map(|at| at as u32).collect();
        }
        let inverse = inverse(order.skip, size);
        let steps_to = |place: u64| (place + size - order.next) * inverse % size;
        let places = self.last.iter().map(|place| u64::from(*place));
        let mut keyed: Vec<u64> = places.map(|place| steps_to(place) << 32 | place).collect();
        keyed.sort_unstable();
        keyed.iter().rev().map(|key| *key as u32).collect()
    }
}

/// Returns the inverse modulo a prime, by Fermat's little theorem.
const fn inverse(number: u64, prime: u64) -> u64 {
    let mut result = 1;
    let mut square = number;
    let mut exponent = prime - 2;
    while exponent > 0 {
        if exponent % 2 == 1 {
            result = result * square % prime;
        }
        square = square * square % prime;
        exponent /= 2;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SIZE: u64 = 4099;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn both_ways_find_the_place_of_the_paper(
            mut backends in prop::collection::vec((0..SIZE, 1..SIZE), 1..6),
            turns in prop::collection::vec(any::<prop::sample::Index>(), 1..200),
        ) {
            let mut places = FreePlaces::new(SIZE, backends.len()).unwrap();
            let mut orders: Vec<_> =
                backends.iter().map(|(offset, skip)| Permutation::new(*offset, *skip)).collect();
            let mut taken = vec![false; SIZE as usize];
            for turn in turns.iter().cycle().take(SIZE as usize) {
                let (next, skip) = turn.get_mut(&mut backends);
                while taken[*next as usize] {
                    *next = (*next + *skip) % SIZE;
                }
                taken[*next as usize] = true;
                prop_assert_eq!(places.take(turn.get_mut(&mut orders)), *next as usize);
            }
            prop_assert!(!places.are_left());
        }
    }
}
