//! The forwarding table: one thread writes it, and packet threads read it in place.
//!
//! Each family has a trie with a root for 16 bits. An entry is empty, a leaf or a node. A leaf has
//! the length of its prefix and the number of a group of next hops. A prefix is written only on
//! its own level: a node keeps the leaf that it displaced as its *cover*. So a change writes at
//! most the entries of one node.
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
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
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

/// Mixes a destination in the same way on all nodes.
#[inline]
fn hash(bits: u128) -> u64 {
    let folded = ((bits >> 64) as u64) ^ (bits as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mixed = (folded ^ folded >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    let mixed = (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
    mixed ^ mixed >> 32
}

/// The readers' side of the table. No method locks, allocates or panics.
pub struct Fib<H = Neighbour> {
    ipv4: Trie,
    ipv6: Trie,
    groups: Words,
    links: [AtomicU64; LINKS_MAX / 64],
    reuses: AtomicU64,
    changes: AtomicU64,
    hops: PhantomData<H>,
}

impl<H: Hop> Fib<H> {
    fn new() -> Self {
        Self {
            ipv4: Trie::new(IPV4_STRIDE, IPV4_NODES_MAX),
            ipv6: Trie::new(IPV6_STRIDE, IPV6_NODES_MAX),
            groups: Words::new(GROUPS_MAX * GROUP_WORDS),
            links: std::array::from_fn(|_| AtomicU64::new(0)),
            reuses: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            hops: PhantomData,
        }
    }

    /// Returns the best usable next hop of the longest prefix, or its first if none is usable.
    ///
    /// During a change, `is_usable` may be asked about any neighbour. Such a try is discarded.
    #[inline]
    pub fn look_up(&self, destination: IpAddr, is_usable: impl Fn(H) -> bool) -> Option<Found<H>> {
        let bits = bits_of(destination);
        for _ in 0..TRIES_MAX {
            let reuses = self.reuses.load(Ordering::Acquire);
            let changes = self.changes();
            let leaf = match destination {
                IpAddr::V4(_) => self.ipv4.leaf::<IPV4_STRIDE>(bits),
                IpAddr::V6(_) => self.ipv6.leaf::<IPV6_STRIDE>(bits),
            };
            let found = (leaf != 0).then(|| Found {
                length: leaf as u8,
                via: self.choose((leaf >> LENGTH_BITS) as usize * GROUP_WORDS, bits, &is_usable),
            });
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

    #[inline]
    fn choose(&self, group: usize, bits: u128, is_usable: impl Fn(H) -> bool) -> H {
        let head = self.groups.get(group);
        let all = usize::from(head as u8);
        let equal = usize::from((head >> 8) as u8);
        if all <= 1 {
            return self.hop(group, 0);
        }
        let usable = |index| Some(self.hop(group, index)).filter(|hop| is_usable(*hop));
        let hash = hash(bits);
        let scale = |hash: u32, count: usize| ((u64::from(hash) * count as u64) >> 32) as usize;
        // Destinations of usable hops stay where they are. The others spread over those hops.
        usable(scale(hash as u32, equal))
            .or_else(|| {
                let left = (0..equal).filter_map(usable).count();
                (0..equal).filter_map(usable).nth(scale((hash >> 32) as u32, left))
            })
            .or_else(|| (equal..all).find_map(usable))
            .unwrap_or_else(|| self.hop(group, 0))
    }

    // A call would return the neighbour through memory, in pieces that are slow to read back.
    #[inline(always)]
    fn hop(&self, group: usize, index: usize) -> H {
        H::from_words(|offset| self.groups.get(group + 1 + index * HOP_WORDS + offset))
    }
}

impl<H: Hop> fmt::Debug for Fib<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fib").field("changes", &self.changes()).finish_non_exhaustive()
    }
}
