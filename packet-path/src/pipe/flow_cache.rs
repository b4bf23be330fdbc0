//! The flow cache: remembers the chain's decision for a flow, so that later packets skip the chain.
//!
//! Functions see only the side, protocol, addresses and ports of a plain packet
//! ([`crate::packet::plain`]). If the chain forwards such a packet and requests no change, it
//! treats the next packet of the flow in the same way, as long as the entries that it read are
//! unchanged. A cache entry holds the positions of these entries and the changes to the frame
//! (`cached_flow`).
//!
//! **Invariant:** A cache entry gives the same result as a run through the chain. Each packet
//! checks the entries again under the current lease, and marks and counts them as such a run would.
//! Test: `the_flow_cache_does_not_change_results`.
//!
//! If an entry has changed, the packet runs through the chain, which creates a new cache entry.
//!
//! The table has sets of eight lines. One word for each set holds a *tag* for each line: a byte of
//! its key's hash. The tags of a million flows fit into the processor's cache. So a known flow
//! fetches one line from memory, and an unknown flow none.
//!
//! A key has two possible sets. If both are full, the new entry replaces an old one. If the
//! replaced flow is still active, its next packet creates a new entry, in its other set or in the
//! place of another flow. So each flow finds a place in the end (cuckoo hashing, with the moves
//! done by packets). A member of a cluster allocates the lines at its start ([`CacheLines`]). The
//! kernel allocates the rest on first use, so IPv6 addresses need no memory in an IPv4 network.

use crate::frame::BURST_MAX;
use crate::pipe::cached_flow::{Addresses, CacheKey, CachedFlow, Line, NewEntry, fold};
use arrayvec::ArrayVec;
use core::hint::cold_path;
use memmap2::{Advice, MmapMut, MmapOptions};
use nearstate_store::host::region::prefetch_bytes;

/// Most entries in a flow cache. They take 2 GiB.
pub const CACHED_FLOWS_MAX: usize = 1 << 25;
/// Fewest entries. With this size, even a few flows rarely replace each other.
const CACHED_FLOWS_MIN: usize = 1 << 12;
/// Entries in a set.
const WAYS: usize = 8;
/// A line number that no table has.
pub(super) const NO_LINE: usize = usize::MAX;

/// The tags of a set. 0 marks an empty line.
type Tags = [u8; WAYS];
/// The bit that all other tags have.
const USED: u8 = 0x80;

fn sets_for(count: usize) -> usize {
    count.clamp(CACHED_FLOWS_MIN, CACHED_FLOWS_MAX).div_ceil(WAYS)
}

/// Returns the number of lines in a cache for `count` flows.
pub(super) fn lines_for(count: usize) -> usize {
    sets_for(count) * WAYS
}

/// Returns the memory size of a flow cache for `count` IPv4 flows, when all of it is in use. Flows
/// with IPv6 need up to twice as much.
#[must_use]
pub fn flow_cache_bytes(count: usize) -> usize {
    sets_for(count) * (size_of::<Tags>() + WAYS * size_of::<Line>())
}

/// The flow cache of a pipe. See the module documentation.
#[derive(Debug)]
pub(super) struct FlowCache {
    /// Tags, lines and addresses. `None` if the cache is disabled.
    memory: Option<[MmapMut; 3]>,
    /// Secret seed, so that senders cannot choose flows that share a set.
    seed: u64,
    /// Number of replaced entries, which selects the next one.
    evictions: usize,
    /// Entries created during a burst. They are stored later, because packets of the burst refer to
    /// lines.
    pending: ArrayVec<NewEntry, BURST_MAX>,
}

/// Allocates zeroed memory that is aligned to cache lines. Uses huge pages if the kernel has some.
pub(super) fn memory(bytes: usize) -> Option<MmapMut> {
    let map = MmapOptions::new().len(bytes).map_anon().ok()?;
    // Without huge pages the cache only is slower.
    let _ = map.advise(Advice::HugePage);
    Some(map)
}

/// The lines of a flow cache, with all their pages in place.
///
/// A node that takes over a shard gets many flows at once, and their first packets touch every
/// page. The pipe would stand still until the kernel has zeroed the whole cache.
#[derive(Debug)]
#[doc(hidden)]
pub struct CacheLines(Option<MmapMut>);

impl CacheLines {
    /// Allocates the lines for `count` flows. This takes long for a large cache.
    pub fn allocate(count: usize) -> Self {
        let lines = memory(lines_for(count) * size_of::<Line>());
        if let Some(lines) = &lines {
            // Kernels before Linux 5.14 refuse this, and allocate on first use.
            let _ = lines.advise(Advice::PopulateWrite);
        }
        Self(lines)
    }
}

impl FlowCache {
    /// Creates a cache for `count` flows, at most [`CACHED_FLOWS_MAX`].
    pub(super) fn new(count: usize, seed: u64) -> Self {
        let all = |lines: usize| {
            let addresses = memory(lines * size_of::<Addresses>())?;
            Some([memory(lines)?, memory(lines * size_of::<Line>())?, addresses])
        };
        let memory = if count == 0 { None } else { all(lines_for(count)) };
        // Differs from the seed of `flow_order`.
        let seed = (seed ^ 0x94d0_49bb_1331_11eb).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        Self { memory, seed, evictions: 0, pending: ArrayVec::new() }
    }

    /// Replaces the lines of an empty cache, if the new ones have the same size.
    pub(super) fn use_lines(&mut self, CacheLines(new): CacheLines) {
        if let (Some([_, lines, _]), Some(new)) = (&mut self.memory, new)
            && lines.len() == new.len()
        {
            *lines = new;
        }
    }

    /// Drops all entries by taking the tags of an empty cache of the same size. The lines keep
    /// their pages, and no lookup finds a line without a tag.
    pub(super) fn clear_with(&mut self, empty: &mut Self) {
        self.pending.clear();
        match (&mut self.memory, &mut empty.memory) {
            (Some([tags, ..]), Some([no_tags, ..])) => core::mem::swap(tags, no_tags),
            (memory, other) => core::mem::swap(memory, other),
        }
    }

    /// Whether the cache is disabled.
    pub(super) const fn is_none(&self) -> bool {
        self.memory.is_none()
    }

    /// Returns the sets for lookups.
    #[inline]
    pub(super) fn sets(&self) -> Sets<'_> {
        let part = |at: usize| self.memory.as_ref().map_or(&[][..], |memory| &memory[at]);
        Sets {
            tags: part(0).as_chunks().0,
            lines: part(1).as_chunks().0.as_chunks().0,
            addresses: part(2).as_chunks().0.as_chunks().0,
            seed: self.seed,
        }
    }

    /// Returns the lines, for updates of sequence numbers, and their addresses.
    #[inline]
    pub(super) fn lines_mut(&mut self) -> (&mut [Line], &[Addresses]) {
        let Some([_, lines, addresses]) = &mut self.memory else { return (&mut [], &[]) };
        (lines.as_chunks_mut().0.as_chunks_mut().0, addresses.as_chunks().0.as_chunks().0)
    }

    /// Adds an entry before the next burst.
    #[inline]
    pub(super) fn insert_later(&mut self, entry: NewEntry) {
        // There is room, because each packet of a burst creates at most one entry.
        let _ = self.pending.try_push(entry);
    }

    /// Stores the entries that the last burst created.
    #[inline]
    pub(super) fn store_pending(&mut self) {
        // In the order of their packets, so that a flow keeps its newest sequence number.
        for at in 0..self.pending.len() {
            let entry = self.pending[at];
            self.store(&entry);
        }
        self.pending.clear();
    }

    /// Stores an entry: in the place of an older one with its key, in an empty line, or in the
    /// place of another flow.
    fn store(&mut self, entry: &NewEntry) {
        let sets = self.sets();
        let homes = sets.homes_of(entry.key);
        let empty =
            || homes.iter().find_map(|home| sets.lines_with(Home { tag: 0, ..*home }).next());
        let free = sets.find(entry.key).or_else(empty);
        self.evictions = self.evictions.wrapping_add(free.is_none().into());
        let evicted = homes[self.evictions % 2].set * WAYS + self.evictions / 2 % WAYS;
        let line = free.unwrap_or(evicted);
        let Some([tags, lines, addresses]) = &mut self.memory else { return };
        tags[line] = homes[0].tag;
        lines.as_chunks_mut().0.as_chunks_mut().0[line] = entry.line;
        if let Some(new) = entry.addresses {
            addresses.as_chunks_mut().0.as_chunks_mut().0[line] = new;
        }
    }
}

/// A set in which a key may be, and the key's tag.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Home {
    set: usize,
    tag: u8,
}

impl Home {
    /// A set that no table has.
    pub(super) const NOWHERE: Self = Self { set: usize::MAX, tag: USED };
}

/// The sets of the flow cache during a burst.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sets<'a> {
    tags: &'a [Tags],
    lines: &'a [Line],
    addresses: &'a [Addresses],
    pub(super) seed: u64,
}

impl<'a> Sets<'a> {
    /// Returns the first home of a key.
    #[inline(always)]
    pub(super) fn home_of(&self, key: CacheKey) -> Home {
        self.hashed(key, 0x9e37_79b9_7f4a_7c15)
    }

    /// Returns both homes of a key.
    #[inline]
    fn homes_of(&self, key: CacheKey) -> [Home; 2] {
        let first = self.home_of(key);
        [first, self.second_home(key, first)]
    }

    #[inline(always)]
    fn second_home(&self, key: CacheKey, first: Home) -> Home {
        Home { tag: first.tag, ..self.hashed(key, 0xd6e8_feb8_6659_fd93) }
    }

    #[inline(always)]
    fn hashed(&self, key: CacheKey, factor: u64) -> Home {
        let [addresses, rest] = key.0;
        let mixed = fold(addresses ^ self.seed, rest ^ self.seed.rotate_left(32));
        // The second multiplication spreads the flows of a host. With one factor they would fall
        // into regular patterns, and for some seeds into few sets.
        let hash = mixed.wrapping_mul(factor);
        let set = ((u128::from(hash) * self.tags.len() as u128) >> 64) as usize;
        Home { set, tag: hash as u8 | USED }
    }

    /// Prefetches the tags of a set.
    #[inline(always)]
    pub(super) fn prefetch_tags(&self, home: Home) {
        self.tags.get(home.set).into_iter().for_each(|tags| prefetch_bytes(tags));
    }

    /// Returns the lines of a set that have the tag.
    #[inline(always)]
    fn lines_with(&self, Home { set, tag }: Home) -> impl Iterator<Item = usize> + use<> {
        const LOW_BITS: u64 = u64::from_le_bytes([0x7f; WAYS]);
        let tags = self.tags.get(set).map_or(0, |tags| u64::from_le_bytes(*tags));
        let differ = tags ^ u64::from_le_bytes([tag; WAYS]);
        let mut equal = !((differ & LOW_BITS).wrapping_add(LOW_BITS) | differ | LOW_BITS);
        core::iter::from_fn(move || {
            let way = equal.trailing_zeros() as usize / 8;
            equal &= equal.checked_sub(1)?;
            Some(set.wrapping_mul(WAYS) | way)
        })
    }

    /// Returns the line in which a key probably is, or [`NO_LINE`]. Prefetches the line.
    #[inline(always)]
    pub(super) fn guess(&self, home: Home) -> usize {
        let each = |byte| u64::from_le_bytes([byte; WAYS]);
        let Some(tags) = self.tags.get(home.set) else {
            cold_path();
            return NO_LINE;
        };
        let tags = u64::from_le_bytes(*tags);
        // Only an equal tag borrows. That falsifies later ones, unlike the longer `lines_with`.
        let equal = (tags ^ each(home.tag)).wrapping_sub(each(1)) & tags & each(USED);
        if equal == 0 {
            cold_path();
            return NO_LINE;
        }
        let line = home.set.wrapping_mul(WAYS) | (equal.trailing_zeros() as usize / 8);
        self.prefetch_line(line);
        line
    }

    #[inline(always)]
    fn prefetch_line(&self, line: usize) {
        self.lines.get(line).into_iter().for_each(|line| prefetch_bytes(&line[0]));
    }

    /// Prefetches the lines of both sets in which a key may be. Returns whether there are any.
    #[inline(always)]
    pub(super) fn prefetch_all(&self, key: CacheKey, first: Home) -> bool {
        let mut has_lines = false;
        for home in [first, self.second_home(key, first)] {
            for line in self.lines_with(home) {
                self.prefetch_line(line);
                has_lines = true;
            }
        }
        has_lines
    }

    /// Returns the line of a key.
    #[inline]
    pub(super) fn find(&self, key: CacheKey) -> Option<usize> {
        let has_key = |line: &usize| self.get(*line).is_some_and(|cached| cached.has_key(key));
        let [first, second] = self.homes_of(key);
        self.lines_with(first).find(has_key).or_else(|| self.lines_with(second).find(has_key))
    }

    /// Returns the cache entry in a line.
    #[inline(always)]
    pub(super) fn get(&self, line: usize) -> Option<CachedFlow<'a>> {
        self.lines.get(line).map(CachedFlow)
    }

    /// Returns the addresses of the entry in a line.
    #[inline(always)]
    pub(super) fn addresses(&self, line: usize) -> &'a Addresses {
        &self.addresses[line]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u64) -> NewEntry {
        let key = CacheKey([(0x0a00_0000 + number / 50).swap_bytes(), 17 << 32 | (number % 50)]);
        let line = [key.0[0], key.0[1], number, 0, 0, 0, 0, 0].map(u64::to_le_bytes);
        NewEntry { key, line, addresses: None }
    }

    #[test]
    fn a_cleared_cache_knows_no_flow_and_keeps_its_allocated_lines() {
        let lines = CacheLines::allocate(10_000);
        let allocated = lines.0.as_ref().unwrap().as_ptr();
        let mut cache = FlowCache::new(10_000, 3);
        cache.use_lines(lines);
        assert_eq!([(); 2].map(|()| send_round(&mut cache, 100)), [100, 0]);
        cache.insert_later(entry(0));
        cache.clear_with(&mut FlowCache::new(10_000, 3));
        cache.store_pending();
        assert_eq!([(); 2].map(|()| send_round(&mut cache, 100)), [100, 0]);
        assert_eq!(cache.sets().lines.as_ptr().cast(), allocated);
    }

    /// Stores the flows that are missing, as their packets would. Returns their number.
    fn send_round(cache: &mut FlowCache, flows: u64) -> usize {
        let is_missing = |entry: &NewEntry| {
            let found = cache.sets().find(entry.key);
            found.inspect(|line| assert_eq!(cache.sets().lines[*line], entry.line));
            found.is_none() && {
                cache.store(entry);
                true
            }
        };
        (0..flows).map(entry).filter(is_missing).count()
    }

    #[test]
    fn all_flows_find_a_place_in_a_cache_that_is_four_fifths_full() {
        for seed in 0..8 {
            let mut cache = FlowCache::new(10_000, seed);
            let rounds = (0..40).take_while(|_| send_round(&mut cache, 8_000) > 0).count();
            assert!(rounds < 40, "seed {seed}");
            let sets = cache.sets();
            let is_guessed = |entry: &NewEntry| {
                Some(sets.guess(sets.home_of(entry.key))) == sets.find(entry.key)
            };
            let guessed = (0..8_000).map(entry).filter(is_guessed).count();
            assert!(guessed > 6_800, "seed {seed}: {guessed} flows need only one line");
        }
    }

    #[test]
    fn a_key_has_one_entry() {
        let mut cache = FlowCache::new(1, 3);
        let mut newer = entry(7);
        newer.line[2] = [9; 8];
        [entry(7), newer].iter().for_each(|entry| cache.store(entry));
        let sets = cache.sets();
        assert_eq!(sets.tags.as_flattened().iter().filter(|tag| **tag != 0).count(), 1);
        assert_eq!(sets.find(newer.key).map(|line| sets.lines[line]), Some(newer.line));
    }
}
