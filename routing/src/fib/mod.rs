//! The forwarding table: one thread writes it, and packet threads read it in place.
//!
//! Each family has a trie with a root for 16 bits. An entry is empty, a leaf or a node. A leaf has
//! the length of its prefix and the number of a group of next hops. A prefix is written only on
//! its own level: a node keeps the leaf that it displaced as its *cover*. So a change writes at
//! most the entries of one node.
//!
//! Longer prefixes hide shorter ones. So a third trie has each prefix with others inside it, by its
//! length and its bits. A reader searches that only if the longest prefix has no usable next hop.
//!
//! The writer raises a counter before it reuses freed nodes or groups. A reader that sees the
//! counter change repeats its look-up. So does a reader that finds nothing while routes change.

mod groups;
#[cfg(test)]
mod tests;
mod words;
mod writer;

use crate::neighbour::{LinkId, Neighbour};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, fence};
use words::Words;

pub use writer::{FibFull, FibWriter};

/// The most next hops of a prefix. The table ignores further ones.
pub const HOPS_MAX: usize = 8;
/// The most different lists of next hops.
pub const GROUPS_MAX: usize = 1 << 16;
/// The most nodes for IPv4, of 1 KiB each: one for each /16 and /24 with longer prefixes in it.
pub const IPV4_NODES_MAX: usize = 1 << 19;
/// The most nodes for IPv6, of 64 bytes each. A /48 needs at most eight.
pub const IPV6_NODES_MAX: usize = 1 << 22;
/// [`Fib::has_routes_on`] knows the links below this number.
pub const LINKS_MAX: usize = 4096;
/// A look-up finds nothing if the writer reuses memory during each of this many tries.
const TRIES_MAX: usize = 16;
/// The most next hops that [`Fib::neighbours`] lists.
#[doc(hidden)]
pub const NEIGHBOURS_MAX: usize = 1024;

const ROOT_BITS: u32 = 16;
const IS_NODE: u32 = 1 << 31;
const LENGTH_BITS: u32 = 8;
/// A hop has a word for its kind, and four for its address.
pub(crate) const HOP_WORDS: usize = 5;
/// A group begins with a word that has the numbers of all its hops and of the equal ones.
const GROUP_WORDS: usize = 1 + HOPS_MAX * HOP_WORDS;
const IS_IPV6: u32 = 1 << 16;

/// The result of a look-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found<H = Neighbour> {
    /// The length of the longest prefix that has the destination.
    pub length: u8,
    /// The chosen next hop.
    pub via: H,
}

/// A next hop that a table can hold.
pub trait Hop: Copy + Ord {
    /// Returns the words that the table keeps.
    #[doc(hidden)]
    fn to_words(self) -> [u32; HOP_WORDS];

    /// Reads these words. During a change they may be any.
    #[doc(hidden)]
    fn from_words(word: impl Fn(usize) -> u32) -> Self;

    /// Returns the link, for [`Fib::has_routes_on`].
    #[doc(hidden)]
    fn link(self) -> Option<LinkId>;

    /// Whether [`Fib::neighbours`] lists it.
    #[doc(hidden)]
    fn is_neighbour(self) -> bool {
        true
    }
}

pub(crate) fn address_words(head: u32, address: IpAddr) -> [u32; HOP_WORDS] {
    let bits = bits_of(address);
    std::array::from_fn(|at| if at == 0 { head } else { (bits >> (128 - 32 * at)) as u32 })
}

#[inline(always)]
pub(crate) fn address_from(is_ipv6: bool, word: impl Fn(usize) -> u32) -> IpAddr {
    if !is_ipv6 {
        return Ipv4Addr::from_bits(word(1)).into();
    }
    Ipv6Addr::from_bits((1..HOP_WORDS).fold(0, |bits, at| bits << 32 | u128::from(word(at)))).into()
}

impl Hop for Neighbour {
    fn to_words(self) -> [u32; HOP_WORDS] {
        let family = if self.address.is_ipv6() { IS_IPV6 } else { 0 };
        address_words(family | u32::from(self.link.0), self.address)
    }

    #[inline(always)]
    fn from_words(word: impl Fn(usize) -> u32) -> Self {
        let head = word(0);
        Self { link: LinkId(head as u16), address: address_from(head & IS_IPV6 != 0, word) }
    }

    fn link(self) -> Option<LinkId> {
        Some(self.link)
    }
}

/// The prefixes of one family.
struct Trie {
    stride: u32,
    default: AtomicU32,
    root: Words,
    nodes: Words,
    covers: Words,
}

impl Trie {
    fn new(stride: u32, nodes: usize) -> Self {
        Self {
            stride,
            default: AtomicU32::new(0),
            root: Words::new(1 << ROOT_BITS),
            nodes: Words::new(nodes << stride),
            covers: Words::new(nodes),
        }
    }

    /// Returns the leaf of the longest prefix, or zero.
    #[inline]
    fn leaf<const STRIDE: u32>(&self, bits: u128) -> u32 {
        let mut best = self.default.load(Ordering::Acquire);
        let mut entry = self.root.get((bits >> (128 - ROOT_BITS)) as usize);
        let mut rest = bits << ROOT_BITS;
        // The bound matters only if reused nodes form a loop.
        for _ in 0..=(128 - ROOT_BITS) / STRIDE {
            if entry & IS_NODE == 0 {
                return if entry == 0 { best } else { entry };
            }
            let node = (entry & !IS_NODE) as usize;
            let cover = self.covers.get(node);
            best = if cover == 0 { best } else { cover };
            entry = self.nodes.get(node << STRIDE | (rest >> (128 - STRIDE)) as usize);
            rest <<= STRIDE;
        }
        0
    }
}

/// Returns the place of the first word of a leaf's group.
#[inline(always)]
const fn group_at(leaf: u32) -> usize {
    (leaf >> LENGTH_BITS) as usize * GROUP_WORDS
}

const IPV4_STRIDE: u32 = 8;
const IPV6_STRIDE: u32 = 4;

/// Returns the bits of an address, with the first one at the top.
#[inline]
fn bits_of(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Returns the bits under which the trie of covering prefixes has one of this length.
#[inline]
fn covering_key(address: IpAddr, length: u8) -> u128 {
    u128::from(u8::from(address.is_ipv6()) << 7 | length) << COVERING_LENGTH_MAX
        | bits_of(address) >> LENGTH_BITS
}

/// The longest prefix that has room in such a key.
const COVERING_LENGTH_MAX: u8 = 128 - LENGTH_BITS as u8;

/// What [`Fib::search`] looks for.
#[derive(Clone, Copy)]
#[doc(hidden)]
pub struct Search<'a> {
    pub destination: IpAddr,
    /// Shorter prefixes do not count.
    pub length_min: u8,
    /// Returns the number that chooses among equal next hops, together with the destination.
    pub flow: &'a dyn Fn() -> u64,
}

/// Mixes a destination in the same way on all nodes.
#[inline]
fn hash(bits: u128) -> u64 {
    let folded = ((bits >> 64) as u64) ^ (bits as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (folded ^ folded >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    let mixed = (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    mixed ^ mixed >> 32
}

/// The readers' side of the table. No method waits, allocates or panics.
pub struct Fib<H = Neighbour> {
    ipv4: Trie,
    ipv6: Trie,
    /// By [`covering_key`].
    covering: Trie,
    neighbours: Mutex<Vec<H>>,
    neighbour_changes: AtomicU64,
    groups: Words,
    links: [AtomicU64; LINKS_MAX / 64],
    reuses: AtomicU64,
    changes: AtomicU64,
}

impl<H: Hop> Fib<H> {
    fn new() -> Self {
        Self {
            ipv4: Trie::new(IPV4_STRIDE, IPV4_NODES_MAX),
            ipv6: Trie::new(IPV6_STRIDE, IPV6_NODES_MAX),
            covering: Trie::new(IPV6_STRIDE, IPV6_NODES_MAX),
            neighbours: Mutex::default(),
            neighbour_changes: AtomicU64::new(0),
            groups: Words::new(GROUPS_MAX * GROUP_WORDS),
            links: std::array::from_fn(|_| AtomicU64::new(0)),
            reuses: AtomicU64::new(0),
            changes: AtomicU64::new(0),
        }
    }

    /// Returns the best usable next hop of the longest prefix, or its first if none is usable.
    ///
    /// During a change, `is_usable` may be asked about any neighbour. Such a try is discarded.
    #[inline]
    pub fn look_up(&self, destination: IpAddr, is_usable: impl Fn(H) -> bool) -> Option<Found<H>> {
        self.read(destination, |leaf| {
            let usable =
                self.choose(leaf, || hash(bits_of(destination)), |it| is_usable(it).then_some(it));
            Some(Found { length: leaf as u8, via: usable.unwrap_or_else(|| self.hop(leaf, 0)) })
        })
    }

    /// Returns what `resolve` makes of the best next hop that it can use, by the longest prefix.
    #[inline(always)]
    #[doc(hidden)]
    pub fn search<T>(
        &self,
        search: Search<'_>,
        resolve: impl Fn(H) -> Option<T>,
    ) -> Option<Found<T>> {
        let Search { destination, length_min, flow } = search;
        let hash = || hash(bits_of(destination) ^ u128::from(flow()));
        self.read(
            destination,
            #[inline(always)]
            |mut leaf| {
                while leaf as u8 >= length_min {
                    if let Some(via) = self.choose(leaf, hash, &resolve) {
                        return Some(Found { length: leaf as u8, via });
                    }
                    leaf = self.shorter(destination, length_min..leaf as u8)?;
                }
                None
            },
        )
    }

    /// Returns the leaf of the longest prefix among these lengths. A longer one must exist.
    #[inline(never)]
    fn shorter(&self, destination: IpAddr, lengths: Range<u8>) -> Option<u32> {
        let trie = if destination.is_ipv4() { &self.ipv4 } else { &self.ipv6 };
        let leaf = |length| match length {
            0 => trie.default.load(Ordering::Acquire),
            1..=COVERING_LENGTH_MAX => {
                let leaf = self.covering.leaf::<IPV6_STRIDE>(covering_key(destination, length));
                // During a change the leaf may be any, and the search must still end.
                if leaf == 0 { 0 } else { leaf & !0xff | u32::from(length) }
            }
            _ => 0,
        };
        lengths.rev().map(leaf).find(|leaf| *leaf != 0)
    }

    /// Shows the leaf of the longest prefix to `find`, until the writer has not disturbed that.
    #[inline(always)]
    fn read<T>(&self, destination: IpAddr, find: impl Fn(u32) -> Option<T>) -> Option<T> {
        let bits = bits_of(destination);
        for _ in 0..TRIES_MAX {
            let reuses = self.reuses.load(Ordering::Acquire);
            let changes = self.changes();
            let leaf = match destination {
                IpAddr::V4(_) => self.ipv4.leaf::<IPV4_STRIDE>(bits),
                IpAddr::V6(_) => self.ipv6.leaf::<IPV6_STRIDE>(bits),
            };
            let found = if leaf == 0 { None } else { find(leaf) };
            fence(Ordering::Acquire);
            // The reader may have passed a new prefix before it came, and an old one after it went.
            let is_sure = found.is_some() || self.changes() == changes;
            if is_sure && self.reuses.load(Ordering::Relaxed) == reuses {
                return found;
            }
        }
        None
    }

    /// Gives `prefetch` the word that [`Fib::prepare`] would wait for.
    #[inline]
    pub fn prepare_root(&self, destination: Ipv4Addr, prefetch: impl Fn(&AtomicU32)) {
        let index = destination.to_bits() >> (u32::BITS - ROOT_BITS);
        self.ipv4.root.place(index as usize).into_iter().for_each(prefetch);
    }

    /// Gives `prefetch` the words of a look-up that are least likely to be in a processor's cache.
    #[inline]
    pub fn prepare(&self, destination: Ipv4Addr, prefetch: impl Fn(&AtomicU32)) {
        let [a, b, c, _] = destination.octets();
        let entry = self.ipv4.root.get(u16::from_be_bytes([a, b]).into());
        if entry & IS_NODE != 0 {
            let node = (entry & !IS_NODE) as usize;
            let word = self.ipv4.nodes.place(node << IPV4_STRIDE | usize::from(c));
            word.into_iter().chain(self.ipv4.covers.place(node)).for_each(prefetch);
        }
    }

    /// Returns a number that rises after each change that a look-up can notice.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Tells whether any prefix has a next hop on this link.
    #[inline]
    pub fn has_routes_on(&self, link: LinkId) -> bool {
        let word = self.links.get(usize::from(link.0) / 64);
        word.is_some_and(|word| word.load(Ordering::Relaxed) >> (link.0 % 64) & 1 == 1)
    }

    /// Returns a number that rises when [`Self::neighbours`] lists others.
    #[doc(hidden)]
    pub fn neighbour_changes(&self) -> u64 {
        self.neighbour_changes.load(Ordering::Acquire)
    }

    /// Shows the next hops of all prefixes to `visit`. Returns false if the list is in use.
    #[doc(hidden)]
    pub fn neighbours(&self, visit: impl FnMut(H)) -> bool {
        self.neighbours.try_lock().map(|all| all.iter().copied().for_each(visit)).is_ok()
    }

    #[inline(always)]
    fn choose<T>(
        &self,
        leaf: u32,
        hash: impl Fn() -> u64,
        resolve: impl Fn(H) -> Option<T>,
    ) -> Option<T> {
        let head = self.groups.get(group_at(leaf));
        if head as u8 > 1 {
            return self.choose_among(leaf, head, hash, resolve);
        }
        resolve(self.hop(leaf, 0))
    }

    #[inline(never)]
    fn choose_among<T>(
        &self,
        leaf: u32,
        head: u32,
        hash: impl Fn() -> u64,
        resolve: impl Fn(H) -> Option<T>,
    ) -> Option<T> {
        let all = usize::from(head as u8);
        let equal = usize::from((head >> 8) as u8);
        let usable = |index| resolve(self.hop(leaf, index));
        let hash = if equal > 1 { hash() } else { 0 };
        let scale = |hash: u32, count: usize| ((u64::from(hash) * count as u64) >> 32) as usize;
        // Flows of usable hops stay where they are. The others spread over those hops.
        usable(scale(hash as u32, equal))
            .or_else(|| {
                let left = (0..equal).filter_map(usable).count();
                (0..equal).filter_map(usable).nth(scale((hash >> 32) as u32, left))
            })
            .or_else(|| (equal..all).find_map(usable))
    }

    // A call would return the neighbour through memory, in pieces that are slow to read back.
    #[inline(always)]
    fn hop(&self, leaf: u32, index: usize) -> H {
        let group = group_at(leaf);
        H::from_words(|offset| self.groups.get(group + 1 + index * HOP_WORDS + offset))
    }
}

impl<H: Hop> fmt::Debug for Fib<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fib").field("changes", &self.changes()).finish_non_exhaustive()
    }
}
