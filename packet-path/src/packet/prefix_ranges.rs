//! Finds the longest of a fixed list of prefixes that holds an address.
//!
//! The prefixes cut the addresses into ranges, and a binary search finds the range. That is as fast
//! as a scan for three prefixes, and takes eight steps for a hundred. So more IPv4 ranges also get
//! a trie, which takes at most four.

use crate::packet::prefix::Prefix;
use nearstate_store::Address;

/// The ranges of one IP version. Each lasts until the next one starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Ranges<K> {
    starts: Vec<K>,
    /// The position of the longest prefix that holds each range.
    longest: Vec<Option<u32>>,
}

impl<K: Ord> Ranges<K> {
    /// Starts a range. It hides an earlier one with the same start.
    fn start(&mut self, at: K, longest: Option<u32>) {
        if self.starts.pop_if(|last| *last == at).is_some() {
            self.longest.pop();
        }
        self.starts.push(at);
        self.longest.push(longest);
    }

    #[inline]
    fn find(&self, key: &K) -> Option<u32> {
        let after = self.starts.partition_point(|start| start <= key);
        *self.longest.get(after.wrapping_sub(1))?
    }
}

/// Fewer ranges are searched faster without a trie.
const TRIE_RANGES_MIN: usize = 9;
/// A larger trie would push flows out of the processor's cache. A node has 512 bytes.
const TRIE_NODES_MAX: usize = 128;
const IS_NODE: u16 = 1 << 15;

/// A trie by octets. A cell has the number of a node, a prefix's position plus 1, or 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Trie(Vec<[u16; 256]>);

impl Trie {
    fn of(ranges: &Ranges<u32>) -> Option<Self> {
        let mut trie = (ranges.starts.len() >= TRIE_RANGES_MIN).then(Self::default)?;
        trie.cell(ranges, 0, u32::MAX).map(|_| trie)
    }

    /// Returns the cell for a network, and adds the nodes below it. `None` if they do not fit.
    fn cell(&mut self, ranges: &Ranges<u32>, first: u32, hosts: u32) -> Option<u16> {
        let next = ranges.starts.get(ranges.starts.partition_point(|start| *start <= first));
        if next.is_none_or(|start| *start > first | hosts) {
            let leaf = ranges.find(&first).map_or(0, |at| at + 1);
            return u16::try_from(leaf).ok().filter(|it| *it < IS_NODE);
        }
        let node = Some(self.0.len()).filter(|it| *it < TRIE_NODES_MAX)?;
        self.0.push([0; 256]);
        let rest = hosts >> 8;
        for octet in 0..256 {
            self.0[node][octet as usize] = self.cell(ranges, first + octet * (rest + 1), rest)?;
        }
        Some(IS_NODE | node as u16)
    }

    #[inline]
    fn find(&self, octets: [u8; 4]) -> Option<u32> {
        let mut cell = IS_NODE;
        for octet in octets {
            cell = self.0.get(usize::from(cell - IS_NODE))?[usize::from(octet)];
            if cell < IS_NODE {
                break;
            }
        }
        u32::from(cell).checked_sub(1)
    }
}

/// An index of a list of prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrefixRanges {
    v4: Ranges<u32>,
    trie: Option<Trie>,
    v6: Ranges<u128>,
    /// For each prefix, the position of the next shorter one that holds it.
    parents: Vec<Option<u32>>,
}

impl PrefixRanges {
    /// Indexes the prefixes. Of equal ones the last counts as the longer.
    pub(crate) fn new(prefixes: &[Prefix]) -> Self {
        let mut index = Self { parents: vec![None; prefixes.len()], ..Self::default() };
        for is_v4 in [true, false] {
            let numbered = (0..).zip(prefixes).filter(|(_, prefix)| prefix.is_ipv4() == is_v4);
            let mut sorted: Vec<(u32, &Prefix)> = numbered.collect();
            sorted.sort_by_key(|(_, prefix)| (*prefix.span().start(), prefix.length()));
            index.add_sorted(&sorted, is_v4);
        }
        Self { trie: Trie::of(&index.v4), ..index }
    }

    fn add_sorted(&mut self, sorted: &[(u32, &Prefix)], is_v4: bool) {
        let Self { v4, v6, parents, .. } = self;
        let mut start = |at: u128, longest| match is_v4 {
            true => v4.start(at as u32, longest),
            false => v6.start(at, longest),
        };
        let highest = if is_v4 { Address::v4([0xff; 4]).bits() } else { u128::MAX };
        // The prefixes that hold the present address, with their last addresses.
        let mut open: Vec<(u32, u128)> = Vec::new();
        for next in sorted.iter().map(Some).chain([None]) {
            let first = next.map_or(highest, |(_, prefix)| *prefix.span().start());
            while let Some((_, last)) = open.pop_if(|(_, last)| *last < first) {
                start(last + 1, open.last().map(|(at, _)| *at));
            }
            if let Some((at, prefix)) = next {
                parents[*at as usize] = open.last().map(|(at, _)| *at);
                open.push((*at, *prefix.span().end()));
                start(first, Some(*at));
            }
        }
    }

    /// Returns the position of the longest prefix that holds an address.
    #[inline]
    pub(crate) fn longest(&self, address: &Address) -> Option<usize> {
        let found = match (address.ipv4(), &self.trie) {
            (Some(v4), Some(trie)) => trie.find(v4.octets()),
            (Some(v4), None) => self.v4.find(&v4.to_bits()),
            (None, _) => self.v6.find(&address.bits()),
        };
        found.map(|at| at as usize)
    }

    /// Returns the position of the next shorter prefix that holds the one at `at`.
    #[inline]
    pub(crate) fn parent(&self, at: usize) -> Option<usize> {
        self.parents.get(at)?.map(|at| at as usize)
    }

    /// Returns the positions of all prefixes that hold an address, the longest first.
    pub(crate) fn holding(&self, address: &Address) -> impl Iterator<Item = usize> + use<'_> {
        core::iter::successors(self.longest(address), |at| self.parent(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::IpAddr;
    use proptest::prelude::*;

    /// Draws addresses that often share their first bits, or lie at an end of their version.
    fn address() -> impl Strategy<Value = IpAddr> {
        let byte = || prop_oneof![Just(0u8), Just(0xff), Just(0x80), Just(1)];
        prop_oneof![
            prop::array::uniform4(byte()).prop_map(IpAddr::from),
            (byte(), byte(), byte()).prop_map(|(first, middle, last)| {
                let mut octets = [middle; 16];
                (octets[0], octets[15]) = (first, last);
                IpAddr::from(octets)
            }),
        ]
    }

    proptest! {
        #[test]
        fn the_index_finds_what_a_scan_finds(
            drawn in prop::collection::vec((address(), 0..=128u8), 0..40),
            to in address(),
        ) {
            let prefix = |(address, length): (IpAddr, u8)| {
                let length = if address.is_ipv4() { length % 33 } else { length };
                Prefix::around(address, length).unwrap()
            };
            let prefixes: Vec<Prefix> = drawn.into_iter().map(prefix).collect();
            let to = Address::from(to);
            let mut expected: Vec<usize> =
                (0..prefixes.len()).filter(|at| prefixes[*at].holds(&to)).collect();
            expected.sort_by_key(|at| core::cmp::Reverse((prefixes[*at].length(), *at)));
            let found: Vec<usize> = PrefixRanges::new(&prefixes).holding(&to).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
