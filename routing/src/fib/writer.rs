//! Changes the table. After each single write, every look-up gives the old or the new result.

use super::groups::Groups;
use super::words::{Numbers, Words};
use super::{
    COVERING_LENGTH_MAX, Fib, Hop, IPV4_NODES_MAX, IPV6_NODES_MAX, IPV6_STRIDE, IS_NODE,
    LENGTH_BITS, ROOT_BITS, Trie, bits_of, covering_key,
};
use crate::neighbour::Neighbour;
use arrayvec::ArrayVec;
use ipnet::IpNet;
use prefix_trie::joint::JointPrefixMap;
use std::fmt;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The root, and the nodes above a whole IPv6 address.
const LEVELS_MAX: usize = 29;

/// The table has reached one of its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the forwarding table is full: accept fewer routes")]
#[non_exhaustive]
pub struct FibFull;

/// The writer's side of the table.
pub struct FibWriter<H = Neighbour> {
    fib: Arc<Fib<H>>,
    /// The group of each prefix. The tries lack prefixes that longer ones hide.
    prefixes: JointPrefixMap<IpNet, u32>,
    pub(super) groups: Groups<H>,
    pub(super) ipv4_nodes: Numbers,
    pub(super) ipv6_nodes: Numbers,
    pub(super) covering_nodes: Numbers,
}

impl FibWriter {
    /// Returns an empty table.
    pub fn new() -> Self {
        Self::empty()
    }
}

impl<H: Hop> FibWriter<H> {
    /// Returns an empty table for any kind of next hops.
    pub fn empty() -> Self {
        Self {
            fib: Arc::new(Fib::new()),
            prefixes: JointPrefixMap::new(),
            groups: Groups::new(),
            ipv4_nodes: Numbers::new(IPV4_NODES_MAX),
            ipv6_nodes: Numbers::new(IPV6_NODES_MAX),
            covering_nodes: Numbers::new(IPV6_NODES_MAX),
        }
    }

    /// Returns an empty table with room for this many groups.
    #[cfg(test)]
    pub(crate) fn with_groups(count: usize) -> Self {
        let mut writer = Self::empty();
        writer.groups.numbers = Numbers::new(count + 1);
        writer
    }

    /// Returns the side for packet threads.
    pub fn reader(&self) -> Arc<Fib<H>> {
        Arc::clone(&self.fib)
    }

    /// Sets the next hops of a prefix, best first. The first `equal` ones share its traffic.
    ///
    /// An empty list removes the prefix. A failure changes nothing.
    pub fn insert(&mut self, prefix: IpNet, hops: &[H], equal: usize) -> Result<(), FibFull> {
        if hops.is_empty() {
            self.remove(prefix);
            return Ok(());
        }
        let prefix = prefix.trunc();
        let group = self.groups.acquire(&self.fib, hops, equal).ok_or(FibFull)?;
        let around = self.prefixes.get_lpm(&prefix).map(|(net, group)| (net, *group));
        if let Some((around, group)) = around.filter(|(net, _)| *net != prefix) {
            self.set_covering(around, Some(group));
        }
        let old = self.prefixes.insert(prefix, group);
        if old != Some(group) {
            // Only a new prefix can need nodes.
            if self.editor(prefix).write(leaf(prefix, group)).is_err() {
                self.prefixes.remove(&prefix);
                self.groups.release(&self.fib, group);
                return Err(FibFull);
            }
            let has_longer = self.prefixes.children(&prefix).any(|(other, _)| other != prefix);
            self.set_covering(prefix, has_longer.then_some(group));
            self.fib.changes.fetch_add(1, Ordering::Release);
        }
        if let Some(old) = old {
            self.groups.release(&self.fib, old);
        }
        Ok(())
    }

    /// Removes a prefix, if the table has it.
    pub fn remove(&mut self, prefix: IpNet) {
        let prefix = prefix.trunc();
        let Some(group) = self.prefixes.remove(&prefix) else { return };
        self.set_covering(prefix, None);
        let covering = self.prefixes.get_lpm(&prefix).map_or(0, |(net, group)| leaf(net, *group));
        self.editor(prefix).write(covering).expect("the nodes of a present prefix exist");
        self.fib.changes.fetch_add(1, Ordering::Release);
        self.groups.release(&self.fib, group);
    }

    /// Sets the group that readers find behind longer prefixes. Without room they find none.
    fn set_covering(&mut self, prefix: IpNet, group: Option<u32>) {
        let length @ 1..=COVERING_LENGTH_MAX = prefix.prefix_len() else { return };
        let bits = covering_key(prefix.addr(), length);
        let key = IpNet::new_assert(Ipv6Addr::from_bits(bits).into(), length + LENGTH_BITS as u8);
        let leaf = group.map_or(0, |group| leaf(key, group));
        let Fib { covering: trie, reuses, .. } = &*self.fib;
        if trie.leaf::<IPV6_STRIDE>(bits) != leaf {
            let _ =
                Editor { trie, numbers: &mut self.covering_nodes, reuses, prefix: key }.write(leaf);
        }
    }

    fn editor(&mut self, prefix: IpNet) -> Editor<'_> {
        let (trie, numbers) = match prefix {
            IpNet::V4(_) => (&self.fib.ipv4, &mut self.ipv4_nodes),
            IpNet::V6(_) => (&self.fib.ipv6, &mut self.ipv6_nodes),
        };
        Editor { trie, numbers, reuses: &self.fib.reuses, prefix }
    }
}

impl Default for FibWriter {
    fn default() -> Self {
        Self::new()
    }
}

impl<H> fmt::Debug for FibWriter<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FibWriter").field("prefixes", &self.prefixes.len()).finish_non_exhaustive()
    }
}

fn leaf(prefix: IpNet, group: u32) -> u32 {
    group << LENGTH_BITS | u32::from(prefix.prefix_len())
}

fn length_of(leaf: u32) -> u32 {
    u32::from(leaf as u8)
}

/// The place of an entry.
#[derive(Clone, Copy)]
struct Place<'a> {
    words: &'a Words,
    index: usize,
}

/// Writes the entries of one prefix.
struct Editor<'a> {
    trie: &'a Trie,
    numbers: &'a mut Numbers,
    reuses: &'a AtomicU64,
    prefix: IpNet,
}

impl<'a> Editor<'a> {
    /// Puts a leaf wherever no longer prefix is: the prefix's own, or that of a covering one.
    fn write(&mut self, leaf: u32) -> Result<(), FibFull> {
        let trie = self.trie;
        let length = u32::from(self.prefix.prefix_len());
        if length == 0 {
            trie.default.store(leaf, Ordering::Release);
            return Ok(());
        }
        let bits = bits_of(self.prefix.addr());
        let mut parents = ArrayVec::<Place<'a>, LEVELS_MAX>::new();
        let mut place = Place { words: &trie.root, index: (bits >> (128 - ROOT_BITS)) as usize };
        let mut level = 0..ROOT_BITS;
        while length > level.end {
            let Some(node) = self.node_at(place) else {
                self.prune(&parents);
                return Err(FibFull);
            };
            parents.push(place);
            let offset = (bits << level.end >> (128 - trie.stride)) as usize;
            place = Place { words: &trie.nodes, index: node << trie.stride | offset };
            level = level.end..level.end + trie.stride;
        }
        // Readers find the prefixes of higher levels on their way.
        let leaf = if length_of(leaf) > level.start { leaf } else { 0 };
        for index in place.index..place.index + (1 << (level.end - length)) {
            let target = match place.words.get(index) {
                entry if entry & IS_NODE == 0 => Place { index, ..place },
                entry => Place { words: &trie.covers, index: (entry & !IS_NODE) as usize },
            };
            if length_of(target.words.get(target.index)) <= length {
                target.words.set(target.index, leaf);
            }
        }
        if leaf == 0 {
            self.prune(&parents);
        }
        Ok(())
    }

    /// Returns the node at a place, and creates it if needed. Freed nodes are empty already.
    fn node_at(&mut self, place: Place<'_>) -> Option<usize> {
        let entry = place.words.get(place.index);
        if entry & IS_NODE != 0 {
            return Some((entry & !IS_NODE) as usize);
        }
        let node = self.numbers.take(self.reuses)?;
        self.trie.covers.set(node as usize, entry);
        place.words.set(place.index, IS_NODE | node);
        Some(node as usize)
    }

    /// Frees the empty nodes at the end of a path.
    fn prune(&mut self, parents: &[Place<'_>]) {
        let Trie { nodes, covers, stride, .. } = self.trie;
        for place in parents.iter().rev() {
            let node = (place.words.get(place.index) & !IS_NODE) as usize;
            // Sweeps remove in rising order, so the last entries are the likeliest to be in use.
            if (node << stride..(node + 1) << stride).rev().any(|index| nodes.get(index) != 0) {
                return;
            }
            place.words.set(place.index, covers.get(node));
            self.numbers.retire(node as u32);
        }
    }
}
