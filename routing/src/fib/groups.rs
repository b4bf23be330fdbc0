//! The writer's records of groups: prefixes with the same next hops share one.

use super::words::Numbers;
use super::{Fib, GROUP_WORDS, GROUPS_MAX, HOP_WORDS, HOPS_MAX, Hop, NEIGHBOURS_MAX};
use crate::neighbour::LinkId;
use arrayvec::ArrayVec;
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Hops<H> {
    list: ArrayVec<H, HOPS_MAX>,
    equal: usize,
}

struct Group<H> {
    hops: Hops<H>,
    prefixes: u32,
}

pub(super) struct Groups<H> {
    pub(super) numbers: Numbers,
    by_hops: BTreeMap<Hops<H>, u32>,
    by_number: BTreeMap<u32, Group<H>>,
    hops_on_links: BTreeMap<LinkId, u32>,
    /// The number of groups with each neighbour.
    neighbours: BTreeMap<H, u32>,
}

impl<H: Hop> Groups<H> {
    pub(super) fn new() -> Self {
        Self {
            numbers: Numbers::new(GROUPS_MAX),
            by_hops: BTreeMap::new(),
            by_number: BTreeMap::new(),
            hops_on_links: BTreeMap::new(),
            neighbours: BTreeMap::new(),
        }
    }

    /// Returns the group of these hops for one more prefix, unless there are too many groups.
    pub(super) fn acquire(&mut self, fib: &Fib<H>, hops: &[H], equal: usize) -> Option<u32> {
        let mut list: ArrayVec<_, HOPS_MAX> = hops.iter().copied().take(HOPS_MAX).collect();
        let equal = equal.clamp(1, list.len());
        // The address decides first, since nodes may number their links differently.
        list[..equal].sort_unstable_by_key(|hop| {
            let [head, address @ ..] = hop.to_words();
            (address, head)
        });
        let hops = Hops { list, equal };
        let number = match self.by_hops.get(&hops) {
            Some(number) => *number,
            None => self.create(fib, hops)?,
        };
        self.by_number.get_mut(&number)?.prefixes += 1;
        Some(number)
    }

    /// Notes that a prefix has left the group. No leaf of that prefix may name it any more.
    pub(super) fn release(&mut self, fib: &Fib<H>, number: u32) {
        let group = self.by_number.get_mut(&number).expect("the group is in use");
        group.prefixes -= 1;
        if group.prefixes == 0
            && let Some(group) = self.by_number.remove(&number)
        {
            self.by_hops.remove(&group.hops);
            self.count_links(fib, &group.hops, -1);
            self.count_neighbours(fib, &group.hops, -1);
            self.numbers.retire(number);
        }
    }

    fn create(&mut self, fib: &Fib<H>, hops: Hops<H>) -> Option<u32> {
        let number = self.numbers.take(&fib.reuses)?;
        let start = number as usize * GROUP_WORDS;
        fib.groups.set(start, (hops.equal << 8 | hops.list.len()) as u32);
        for (index, hop) in hops.list.iter().enumerate() {
            let at = start + 1 + index * HOP_WORDS;
            (at..).zip(hop.to_words()).for_each(|(at, word)| fib.groups.set(at, word));
        }
        self.count_links(fib, &hops, 1);
        self.count_neighbours(fib, &hops, 1);
        self.by_hops.insert(hops.clone(), number);
        self.by_number.insert(number, Group { hops, prefixes: 0 });
        Some(number)
    }

    fn count_neighbours(&mut self, fib: &Fib<H>, hops: &Hops<H>, change: i32) {
        let before = self.neighbours.len();
        for hop in hops.list.iter().filter(|hop| hop.is_neighbour()) {
            let count = self.neighbours.remove(hop).unwrap_or(0).strict_add_signed(change);
            self.neighbours.extend((count > 0).then_some((*hop, count)));
        }
        if self.neighbours.len() != before {
            let all = self.neighbours.keys().copied().take(NEIGHBOURS_MAX).collect();
            *fib.neighbours.lock().unwrap_or_else(PoisonError::into_inner) = all;
            fib.neighbour_changes.fetch_add(1, Ordering::Release);
        }
    }

    fn count_links(&mut self, fib: &Fib<H>, hops: &Hops<H>, change: i32) {
        for link in hops.list.iter().filter_map(|hop| hop.link()) {
            let count = self.hops_on_links.entry(link).or_default();
            *count = count.strict_add_signed(change);
            let Some(word) = fib.links.get(usize::from(link.0) / 64) else { continue };
            let bit = 1 << (link.0 % 64);
            match *count {
                0 => word.fetch_and(!bit, Ordering::Relaxed),
                _ => word.fetch_or(bit, Ordering::Relaxed),
            };
        }
    }
}
