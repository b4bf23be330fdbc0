//! What one pipe remembers of its latest datagrams in fragments, by their names.
//!
//! The table has a fixed size. A new datagram replaces the oldest one of its set.

use nearstate_store::Time;

/// Most datagrams in a table.
const DATAGRAMS_MAX: usize = 1024;
/// Datagrams in a set. The name of a datagram selects its set.
const WAYS: usize = 4;

#[derive(Clone, Copy, Debug)]
struct Remembered<T> {
    name: u64,
    until: Time,
    value: T,
}

/// A value for each recent datagram.
#[derive(Debug)]
pub(super) struct RecentDatagrams<T>(Box<[[Option<Remembered<T>>; WAYS]]>);

impl<T: Copy> RecentDatagrams<T> {
    pub(super) fn new() -> Self {
        Self(vec![[None; WAYS]; DATAGRAMS_MAX / WAYS].into_boxed_slice())
    }

    const fn set_of(name: u64) -> usize {
        name as usize % (DATAGRAMS_MAX / WAYS)
    }

    pub(super) fn get(&self, now: Time, name: u64) -> Option<T> {
        let mut set = self.0[Self::set_of(name)].iter().flatten();
        set.find(|known| known.name == name && now < known.until).map(|known| known.value)
    }

    /// Remembers a value until a time, or until newer datagrams need its place.
    pub(super) fn put(&mut self, name: u64, value: T, until: Time) {
        let set = &mut self.0[Self::set_of(name)];
        let same = set.iter().position(|known| known.is_some_and(|known| known.name == name));
        set[..=same.unwrap_or(WAYS - 1)].rotate_right(1);
        set[0] = Some(Remembered { name, until, value });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_lasts_until_its_time_or_until_it_is_the_oldest_of_a_full_set() {
        let mut recent = RecentDatagrams::new();
        let name = |number: u64| number * DATAGRAMS_MAX as u64;
        for number in [0, 1, 2, 3, 0, 4] {
            recent.put(name(number), number, Time(10));
        }
        let known: Vec<u64> = (0..5).filter_map(|at| recent.get(Time(9), name(at))).collect();
        assert_eq!(known, [0, 2, 3, 4]);
        assert_eq!(recent.get(Time(10), name(4)), None);
    }
}
