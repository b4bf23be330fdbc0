//! The writer's records of groups: prefixes with the same next hops share one.

use super::words::Numbers;
use super::{Fib, GROUP_WORDS, GROUPS_MAX, HOP_WORDS, HOPS_MAX, IS_IPV6, bits_of};
use crate::neighbour::{LinkId, Neighbour};
use arrayvec::ArrayVec;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Hops {
    list: ArrayVec<Neighbour, HOPS_MAX>,
    equal: usize,
}

struct Group {
    hops: Hops,
    prefixes: u32,
}

pub(super) struct Groups {
    pub(super) numbers: Numbers,
    by_hops: BTreeMap<Hops, u32>,
    by_number: BTreeMap<u32, Group>,
    hops_on_links: BTreeMap<LinkId, u32>,
}

impl Groups {
    pub(super) fn new() -> Self {
        Self {
            numbers: Numbers::new(GROUPS_MAX),
            by_hops: BTreeMap::new(),
            by_number: BTreeMap::new(),
            hops_on_links: BTreeMap::new(),
        }
    }

    /// Returns the group of these hops for one more prefix, unless there are too many groups.
    pub(super) fn acquire(&mut self, fib: &Fib, hops: &[Neighbour], equal: usize) -> Option<u32> {
        let mut list: ArrayVec<_, HOPS_MAX> = hops.iter().copied().take(HOPS_MAX).collect();
        let equal = equal.clamp(1, list.len());
        list[..equal].sort_unstable_by_key(|hop| (hop.address, hop.link));
        let hops = Hops { list, equal };
        let number = match self.by_hops.get(&hops) {
            Some(number) => *number,
            None => self.create(fib, hops)?,
        };
        self.by_number.get_mut(&number)?.prefixes += 1;
        Some(number)
    }

    /// Notes that a prefix has left the group. No leaf of that prefix may name it any more.
    pub(super) fn release(&mut self, fib: &Fib, number: u32) {
        let group = self.by_number.get_mut(&number).expect("the group is in use");
        group.prefixes -= 1;
        if group.prefixes == 0
            && let Some(group) = self.by_number.remove(&number)
        {
            self.by_hops.remove(&group.hops);
            self.count_links(fib, &group.hops, -1);
            self.numbers.retire(number);
        }
    }

    fn create(&mut self, fib: &Fib, hops: Hops) -> Option<u32> {
        let number = self.numbers.take(&fib.reuses)?;
        let start = number as usize * GROUP_WORDS;
        fib.groups.set(start, (hops.equal << 8 | hops.list.len()) as u32);
        for (index, hop) in hops.list.iter().enumerate() {
            let at = start + 1 + index * HOP_WORDS;
            let family = if hop.address.is_ipv6() { IS_IPV6 } else { 0 };
            fib.groups.set(at, family | u32::from(hop.link.0));
            for word in 1..HOP_WORDS {
                fib.groups.set(at + word, (bits_of(hop.address) >> (128 - 32 * word)) as u32);
            }
        }
        self.count_links(fib, &hops, 1);
        self.by_hops.insert(hops.clone(), number);
        self.by_number.insert(number, Group { hops, prefixes: 0 });
        Some(number)
    }

    fn count_links(&mut self, fib: &Fib, hops: &Hops, change: i32) {
        for Neighbour { link, .. } in &hops.list {
            let count = self.hops_on_links.entry(*link).or_default();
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
