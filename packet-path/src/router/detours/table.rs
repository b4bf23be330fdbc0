//! What a node knows for its detours: the addresses of other members, and the way to each owner.
//!
//! One task writes the table. Pipes and the program of the kernel path read the same words. A wrong
//! or torn way costs only time, because any node can process any packet.

use crate::packet::headers::ethernet::MacAddress;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use nearstate_placement::Side;
use nearstate_store::{Region, ShardId, SlotId, Time};
use std::io;

/// Sets of members' addresses, and the addresses in each. The program has the same numbers.
pub const MEMBER_SETS: usize = 256;
pub const MEMBER_WAYS: usize = 4;
/// Words of a shard's way: its end, the owner's address on each side, and its beginning.
pub const WAY_WORDS: usize = 4;
const MIX: u64 = 0x9e37_79b9_7f4a_7c15;
const SIDE_BIT: u32 = 48;

/// The own Ethernet address of another member on one side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberAddress {
    pub side: Side,
    pub mac: MacAddress,
}

impl MemberAddress {
    fn word(self) -> u64 {
        let [a, b, c, d, e, f] = self.mac.0;
        u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) | (self.side as u64) << SIDE_BIT
    }

    fn of_word(word: u64) -> Option<Self> {
        let [a, b, c, d, e, f, side, _] = word.to_le_bytes();
        let side = if side == 0 { Side::Inside } else { Side::Outside };
        (word != 0).then_some(Self { side, mac: MacAddress([a, b, c, d, e, f]) })
    }
}

/// The way to the owner of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnerRoute {
    /// The owner's address inside and outside, if the segment delivers it.
    pub macs: [Option<MacAddress>; 2],
    /// From then on the owner counts as silent.
    pub until: Time,
}

/// Where a frame goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Detour {
    pub(crate) to: MacAddress,
    /// Until then, packets of this shard took another way.
    pub(crate) since: Time,
}

/// The memory that the program reads too.
#[derive(Debug)]
pub struct DetourRegions {
    pub(crate) members: Region,
    /// The shard of each slot.
    pub(crate) slots: Region,
    /// By shard.
    pub(crate) ways: Region,
}

/// See the module documentation.
#[derive(Debug)]
pub struct DetourTable {
    shared: DetourRegions,
    /// For each place of a member's address, when it last answered a probe.
    answered: Box<[AtomicU64]>,
    next_probe: AtomicU64,
    is_on: AtomicBool,
}

impl DetourTable {
    /// Creates a table in regions that hold zeroes.
    pub(crate) fn new(shared: DetourRegions) -> Self {
        let answered = (0..MEMBER_SETS * MEMBER_WAYS).map(|_| AtomicU64::new(0)).collect();
        Self { shared, answered, next_probe: AtomicU64::new(0), is_on: AtomicBool::new(false) }
    }

    /// Creates the table of a node without a kernel path.
    pub fn private(slots: u32, flow_shards: u16) -> io::Result<Self> {
        let region = |words| Region::anonymous(words * size_of::<u64>()).map_err(io::Error::other);
        Ok(Self::new(DetourRegions {
            members: region(MEMBER_SETS * MEMBER_WAYS)?,
            slots: region(slots as usize)?,
            ways: region((usize::from(flow_shards) + 1) * WAY_WORDS)?,
        }))
    }

    /// Whether the cluster's settings ask for detours.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
    }

    /// Returns the place with this content in the set of an address.
    #[inline]
    fn place_with(&self, address: MemberAddress, content: u64) -> Option<usize> {
        let first = (address.word().wrapping_mul(MIX) >> 56) as usize * MEMBER_WAYS;
        let words = self.shared.members.words();
        (first..first + MEMBER_WAYS).find(|place| words[*place].load(Ordering::Acquire) == content)
    }

    #[inline]
    fn place_of(&self, address: MemberAddress) -> Option<usize> {
        self.place_with(address, address.word()).filter(|_| address.word() != 0)
    }

    /// Whether this is the address of another member.
    #[inline]
    pub(crate) fn is_member(&self, address: MemberAddress) -> bool {
        self.place_of(address).is_some()
    }

    /// Adds an address. If its set is full, neither node gets an answer to its probes.
    pub fn add_member(&self, address: MemberAddress) {
        if let Some(place) = self.place_with(address, 0).filter(|_| !self.is_member(address)) {
            self.answered[place].store(0, Ordering::Relaxed);
            self.shared.members.words()[place].store(address.word(), Ordering::Release);
        }
    }

    pub fn remove_member(&self, address: MemberAddress) {
        if let Some(place) = self.place_of(address) {
            self.shared.members.words()[place].store(0, Ordering::Release);
        }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = MemberAddress> {
        let words = self.shared.members.words().iter();
        words.filter_map(|word| MemberAddress::of_word(word.load(Ordering::Acquire)))
    }

    /// Returns whether the caller is the one packet thread that sends the probes that are due.
    pub(super) fn takes_probes(&self, now: Time, next: Time) -> bool {
        let take = |due| (due <= now.0).then_some(next.0);
        self.next_probe.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// Notes the time of an answer. A refusal has none, and cancels the answers before it.
    pub(super) fn note_answer(&self, at: Option<Time>, address: MemberAddress) {
        if let Some(place) = self.place_of(address) {
            self.answered[place].store(at.map_or(0, |at| at.0), Ordering::Relaxed);
        }
    }

    /// Returns when an address last answered a probe.
    pub fn answered(&self, address: MemberAddress) -> Option<Time> {
        let at = self.answered[self.place_of(address)?].load(Ordering::Relaxed);
        (at != 0).then_some(Time(at))
    }

    /// Sets the shard of each slot.
    pub fn set_slots(&self, shards: &[u16]) {
        for (word, shard) in self.shared.slots.words().iter().zip(shards) {
            word.store((*shard).into(), Ordering::Relaxed);
        }
    }

    #[inline]
    fn way_words(&self, shard: usize) -> Option<&[AtomicU64; WAY_WORDS]> {
        self.shared.ways.words().as_chunks().0.get(shard)
    }

    pub fn set_way(&self, now: Time, shard: ShardId, way: OwnerRoute) {
        let Some([until, macs @ .., since]) = self.way_words(shard.0.into()) else { return };
        let mut is_new = until.load(Ordering::Relaxed) <= now.0;
        for (word, mac) in macs.iter().zip(way.macs) {
            let value = mac.map_or(0, |mac| MemberAddress { side: Side::Inside, mac }.word());
            is_new |= word.swap(value, Ordering::Relaxed) != value;
        }
        if is_new {
            since.store(now.0, Ordering::Relaxed);
        }
        until.store(way.until.0, Ordering::Release);
    }

    /// Whether any shard has a way now.
    #[inline]
    pub(crate) fn has_ways(&self, now: Time) -> bool {
        let ways = self.shared.ways.words().as_chunks::<WAY_WORDS>().0;
        ways.iter().any(|[until, ..]| now.0 < until.load(Ordering::Relaxed))
    }

    /// Returns the detour for the frames of a slot that arrive on a side.
    #[inline]
    pub(crate) fn detour(&self, now: Time, slot: SlotId, side: Side) -> Option<Detour> {
        let shard = self.shared.slots.words().get(usize::from(slot.0))?.load(Ordering::Relaxed);
        let [until, macs @ .., since] = self.way_words(shard as usize)?;
        if now.0 >= until.load(Ordering::Acquire) {
            return None;
        }
        let to = MemberAddress::of_word(macs[side as usize].load(Ordering::Relaxed))?.mac;
        Some(Detour { to, since: Time(since.load(Ordering::Relaxed)) })
    }
}
