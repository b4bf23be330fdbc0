//! Chooses the external port of a new flow: the ports of one pool that one slot gives out.
//!
//! A holder (a subscriber) gets ports in blocks of 64. Logs and quotas count blocks, and a holder's
//! flows stay on one address (paired pooling, RFC 4787 REQ-2). When that address has no free block,
//! the holder is refused unless the pool allows a second one (RFC 7857 section 4).
//!
//! TCP, UDP and ICMP have separate port spaces in a block. A port has the parity of the flow's own
//! port while such ports are left (RFC 4787 REQ-4), and is otherwise picked at random (RFC 6056). A
//! returned port rests for [`PORT_HOLD_DOWN_MS`](crate::limits::PORT_HOLD_DOWN_MS) before it is
//! given out again (RFC 6888 REQ-8). A block without used or resting ports is free for all holders.
//! A request for a certain port succeeds if the port is free in one of the holder's blocks; it
//! never adds a block.
//!
//! A block that its pool no longer gives out ([`PoolSpec::gives`]) keeps the ports in use, and no
//! further port of it is taken. It does not count for its holder's quota, so the holder can get
//! another one.
//!
//! All results are deterministic: time and seed come from the log.

mod free_ports;

use super::holders::{HeldBlocks, Holder, Holders};
use super::rows::Offer;
use super::spec::{BLOCK_PORTS, PoolSpec};
use crate::mutant::{self, Mutant};
use crate::transaction::{Refusal, Take, Wish};
use crate::types::SlotId;
use core::net::Ipv4Addr;
use core::ops::Range;
use free_ports::{find_one, pick, same_parity, take_any};
use std::collections::{BTreeMap, VecDeque};

/// Number of port spaces in a block: TCP, UDP, ICMP.
const CLASSES: usize = 3;

/// A block with a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) holder: [u8; 16],
    pub(crate) live: [u64; CLASSES],
    pub(crate) resting: [u64; CLASSES],
}

/// A returned port that may not be given out yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Resting {
    pub(crate) until_ms: u64,
    pub(crate) block: u32,
    pub(crate) class: u8,
    pub(crate) bit: u8,
}

/// Port usage of a slot. `live + resting` ports are not free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolCounts {
    /// Number of blocks of the slot by the equal division.
    pub blocks: u32,
    /// Number of blocks with a holder.
    pub blocks_held: u32,
    /// Number of ports in use.
    pub live: u64,
    /// Number of returned ports that rest.
    pub resting: u64,
}

/// The port blocks of one slot in one pool, with their holders and resting ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotPool {
    slot: SlotId,
    /// The slot's blocks by the equal division.
    run: Range<u32>,
    holders: Holders,
    /// The holder of each block that has one.
    holder_of: BTreeMap<u32, Holder>,
    /// In the order in which they become free. The order holds because the machine's time never
    /// falls.
    resting: VecDeque<Resting>,
}

impl SlotPool {
    /// Makes the slot's pool with all ports free.
    #[must_use]
    pub fn new(spec: &PoolSpec, slot: SlotId) -> Self {
        let run = spec.blocks_of(slot);
        let holders = Holders::default();
        let holder_of = BTreeMap::new();
        Self { slot, run, holders, holder_of, resting: VecDeque::new() }
    }

    /// Takes a port. Returns IPv4 address and port in network order.
    ///
    /// # Errors
    /// If the protocol has no ports, the holder's quota is reached, or no block is free.
    pub fn take(
        &mut self,
        spec: &PoolSpec,
        take: &Take,
        now_ms: u64,
        seed: u64,
    ) -> Result<[u8; 6], Refusal> {
        self.take_beside(spec, take, 0, now_ms, seed)
    }

    /// Takes a port like [`SlotPool::take`], for a holder that has so many blocks in other rows.
    #[inline(always)]
    pub(crate) fn take_beside(
        &mut self,
        spec: &PoolSpec,
        take: &Take,
        elsewhere: u32,
        now_ms: u64,
        seed: u64,
    ) -> Result<[u8; 6], Refusal> {
        let class = class_of(take.protocol).ok_or(Refusal::Malformed)?;
        self.release_rested(now_ms);
        let holder = Holder::from_be_bytes(take.holder);
        let like = same_parity(class, take.like_port);
        let own_blocks = self.holders.get_mut(holder);
        if let Wish::Rather(wanted) | Wish::Only(wanted) = take.wish {
            if let Some((at, bit)) = find_one(spec, self.slot, own_blocks, class, wanted) {
                own_blocks[at].1.live[class] |= 1 << bit;
                return Ok(endpoint_of(spec, own_blocks[at].0, bit));
            }
            if let Wish::Only(_) = take.wish {
                return Err(Refusal::PoolEmpty);
            }
        }
        match take_any(spec, self.slot, own_blocks, class, like, seed) {
            Some((block, bit)) => Ok(endpoint_of(spec, block, bit)),
            None => self.take_further(spec, take, elsewhere, class, seed),
        }
    }

    /// Takes a port for a holder that has no free one of the wanted parity.
    #[inline(never)]
    fn take_further(
        &mut self,
        spec: &PoolSpec,
        take: &Take,
        elsewhere: u32,
        class: usize,
        seed: u64,
    ) -> Result<[u8; 6], Refusal> {
        let holder = Holder::from_be_bytes(take.holder);
        let like = same_parity(class, take.like_port);
        let (wanted, seed, refusal) = match self.new_block(spec, holder, elsewhere, seed) {
            // The other blocks have no port of this parity.
            Ok(()) => (like, seed >> 32, Refusal::PoolEmpty),
            // A port of the other parity is better than none.
            Err(refusal) => {
                if mutant::is(Mutant::SharesPorts)
                    && let Some((_, endpoint)) = self.live_ports(spec).min()
                {
                    return Ok(endpoint);
                }
                (u64::MAX, seed, refusal)
            }
        };
        let port = take_any(spec, self.slot, self.holders.get_mut(holder), class, wanted, seed);
        port.map(|(block, bit)| endpoint_of(spec, block, bit)).ok_or(refusal)
    }

    /// Prefetches the memory that a take reads. Returns the probable blocks of its holder.
    #[inline]
    pub(crate) fn prefetch(&self, take: &Take) -> Option<ProbableBlocks<'_>> {
        let blocks = self.holders.prefetch(Holder::from_be_bytes(take.holder))?;
        Some(ProbableBlocks { blocks, slot: self.slot })
    }

    /// Reverts a take, so that the pool is as it was before.
    pub fn undo_take(&mut self, spec: &PoolSpec, protocol: u8, endpoint: [u8; 6]) {
        let (block, class, bit) =
            self.locate(spec, protocol, endpoint).expect("only what was taken is undone");
        let held = self.block_mut(block).expect("a taken port's block has a holder");
        assert!(held.live[class] >> bit & 1 == 1, "only a live port is undone");
        held.live[class] &= !(1 << bit);
        let _ = self.free_if_unused(block);
    }

    /// The number of the block that contains a taken port.
    pub(crate) fn block_of(&self, spec: &PoolSpec, protocol: u8, endpoint: [u8; 6]) -> u32 {
        self.locate(spec, protocol, endpoint).expect("only a port of this slot is taken").0
    }

    /// Whether a port belongs to this slot.
    #[must_use]
    pub fn owns(&self, spec: &PoolSpec, protocol: u8, endpoint: [u8; 6]) -> bool {
        self.locate(spec, protocol, endpoint).is_some()
    }

    /// Returns a port to the pool, where it rests first. Returns the end of the rest, or `None` if
    /// the port was not in use.
    pub fn give_back(
        &mut self,
        spec: &PoolSpec,
        protocol: u8,
        endpoint: [u8; 6],
        now_ms: u64,
    ) -> Option<u64> {
        let (block, class, bit) = self.locate(spec, protocol, endpoint)?;
        let held = self.block_mut(block)?;
        if held.live[class] >> bit & 1 == 0 {
            return None;
        }
        held.live[class] &= !(1 << bit);
        held.resting[class] |= 1 << bit;
        let rests_ms = if mutant::is(Mutant::NoHoldDown) { 0 } else { spec.hold_down_ms() };
        let until_ms = now_ms.saturating_add(rests_ms);
        self.resting.push_back(Resting { until_ms, block, class: class as u8, bit: bit as u8 });
        Some(until_ms)
    }

    /// The ports in use: protocol class (see [`port_class`]), IPv4 address and port in network
    /// order.
    pub fn live_ports<'a>(
        &'a self,
        spec: &'a PoolSpec,
    ) -> impl Iterator<Item = (u8, [u8; 6])> + 'a {
        self.holders.blocks().flat_map(move |(number, block)| {
            (0..CLASSES as u8).flat_map(move |class| {
                let live = block.live[usize::from(class)];
                let bits = (0..u32::from(BLOCK_PORTS)).filter(move |bit| live >> bit & 1 == 1);
                bits.map(move |bit| (class, endpoint_of(spec, *number, bit)))
            })
        })
    }

    /// The blocks with a holder.
    pub(crate) fn held_blocks(&self) -> impl Iterator<Item = &Block> + '_ {
        self.holders.blocks().map(|(_, block)| block)
    }

    /// The blocks with a holder and their numbers, in any order.
    pub(crate) fn numbered_blocks(&self) -> impl Iterator<Item = &(u32, Block)> + '_ {
        self.holders.blocks()
    }

    /// Those of these blocks that have a holder, in order, with their used and resting ports.
    pub(crate) fn used_ports(&self, blocks: Range<u32>) -> impl Iterator<Item = (u32, u64)> + '_ {
        self.holder_of.range(blocks).filter_map(|(number, _)| {
            let Block { live, resting, .. } = self.block(*number)?;
            Some((*number, live.iter().chain(resting).fold(0, |all, ports| all | ports)))
        })
    }

    /// Number of blocks that one holder can have at present: its own ones and the free ones that it
    /// may get, up to its limit.
    pub(crate) fn blocks_in_reach(&self, spec: &PoolSpec, holder: [u8; 16]) -> u32 {
        let own_blocks = self.open_blocks(spec, holder) as usize;
        let address = self.open_address(spec, holder).filter(|_| !spec.has_second_address());
        let may_get = |block: &u32| address.is_none_or(|a| spec.block_start(*block).0 == a);
        let more = usize::from(spec.blocks_per_holder_max()).saturating_sub(own_blocks);
        (own_blocks + self.free_blocks(spec).filter(may_get).take(more).count()) as u32
    }

    /// Number of blocks with a holder that still give out ports.
    pub(crate) fn open_blocks_held(&self, spec: &PoolSpec) -> u32 {
        if spec.gives_all() {
            return self.blocks_held();
        }
        self.holder_of.keys().filter(|block| self.gives(spec, **block)).count() as u32
    }

    /// Whether a holder has any block here.
    pub(super) fn has_holder(&self, holder: [u8; 16]) -> bool {
        !self.holders.get(Holder::from_be_bytes(holder)).is_empty()
    }

    /// Number of a holder's blocks that still give out ports.
    pub(crate) fn open_blocks(&self, spec: &PoolSpec, holder: [u8; 16]) -> u32 {
        let own_blocks = self.holders.get(Holder::from_be_bytes(holder));
        own_blocks.iter().filter(|(block, _)| self.gives(spec, *block)).count() as u32
    }

    /// The address of a holder's first block that still gives out ports. If all its blocks pass to
    /// other slots, the holder keeps an address of which this slot has further blocks.
    fn open_address(&self, spec: &PoolSpec, holder: [u8; 16]) -> Option<Ipv4Addr> {
        let own_blocks = self.holders.get(Holder::from_be_bytes(holder)).iter();
        let address_of = |block: u32| spec.block_start(block).0;
        if let Some((block, _)) = own_blocks.clone().find(|(block, _)| self.gives(spec, *block)) {
            return Some(address_of(*block));
        }
        spec.allotted_runs()?;
        let has_more =
            |address: &Ipv4Addr| self.free_blocks(spec).any(|free| address_of(free) == *address);
        own_blocks.map(|(block, _)| address_of(*block)).find(has_more)
    }

    /// What this pool can do for a flow of a holder that has `held` open blocks in all rows.
    pub(super) fn offer(&self, spec: &PoolSpec, take: &Take, held: u32) -> Offer {
        let Some(class) = class_of(take.protocol) else { return Offer::Nothing };
        let own_blocks = self.holders.get(Holder::from_be_bytes(take.holder));
        let has_port = |wanted| pick(spec, self.slot, own_blocks, class, wanted, 0).is_some();
        match take.wish {
            Wish::Rather(wanted) | Wish::Only(wanted)
                if find_one(spec, self.slot, own_blocks, class, wanted).is_some() =>
            {
                return Offer::WantedPort;
            }
            Wish::Only(_) => return Offer::Nothing,
            _ if has_port(same_parity(class, take.like_port)) => return Offer::OwnPort,
            _ => {}
        }
        if held < spec.blocks_per_holder_max().into() {
            let address = self.open_address(spec, take.holder);
            let is_paired = |block: u32| Some(spec.block_start(block).0) == address;
            if address.is_some() && self.free_blocks(spec).any(is_paired) {
                return Offer::PairedBlock;
            }
            let free = match spec.has_second_address() {
                true => self.free_blocks(spec).count() as u32,
                false if held == 0 => self.emptiest_address(spec).map_or(0, |(_, free)| free),
                false => 0,
            };
            if free > 0 {
                return Offer::NewAddress(free);
            }
        }
        if has_port(u64::MAX) { Offer::OtherParity } else { Offer::Nothing }
    }

    /// Number of blocks with a holder.
    pub(crate) fn blocks_held(&self) -> u32 {
        self.holder_of.len() as u32
    }

    /// Counts blocks and ports with a scan of all blocks.
    #[must_use]
    pub fn counts(&self) -> PoolCounts {
        let ones =
            |words: [u64; CLASSES]| words.iter().map(|w| u64::from(w.count_ones())).sum::<u64>();
        PoolCounts {
            blocks: self.run.len() as u32,
            blocks_held: self.blocks_held(),
            live: self.held_blocks().map(|block| ones(block.live)).sum(),
            resting: self.held_blocks().map(|block| ones(block.resting)).sum(),
        }
    }

    /// The blocks with a holder, in the order of snapshots: sorted by holder, and then in the order
    /// in which the holder got them.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = (u32, Block)> + '_ {
        self.holders.sorted().into_iter().flat_map(|(_, own_blocks)| own_blocks).copied()
    }

    /// The resting ports, in the order in which they become free.
    pub(crate) const fn resting(&self) -> &VecDeque<Resting> {
        &self.resting
    }

    /// Restores a pool from another pool's [`SlotPool::blocks`] and [`SlotPool::resting`]. `self`
    /// must be new. Returns `None` if the parts are inconsistent.
    pub(crate) fn with_parts(
        mut self,
        spec: &PoolSpec,
        blocks: Vec<(u32, Block)>,
        resting: VecDeque<Resting>,
    ) -> Option<Self> {
        let mut due = 0;
        let mut rest: BTreeMap<u32, [u64; CLASSES]> = BTreeMap::new();
        for port in &resting {
            let word = rest.entry(port.block).or_default().get_mut(usize::from(port.class))?;
            let twice = port.bit >= 64 || *word >> port.bit & 1 == 1;
            if twice || port.until_ms < due {
                return None;
            }
            *word |= 1 << port.bit;
            due = port.until_ms;
        }
        for (number, block) in blocks {
            let resting = rest.remove(&number).unwrap_or_default();
            let overlap = (0..CLASSES).any(|class| block.live[class] & block.resting[class] != 0);
            let unused = block.live == [0; CLASSES] && block.resting == [0; CLASSES];
            if !self.may_hold(spec, number) || overlap || unused || block.resting != resting {
                return None;
            }
            let holder = Holder::from_be_bytes(block.holder);
            if self.holder_of.insert(number, holder).is_some() {
                return None;
            }
            self.holders.add_block(holder, number, block);
        }
        self.resting = resting;
        rest.is_empty().then_some(self)
    }

    /// Frees the ports with a rest that is over.
    #[inline(always)]
    pub(crate) fn release_rested(&mut self, now_ms: u64) {
        if self.resting.front().is_some_and(|port| port.until_ms <= now_ms) {
            self.release_rested_with(now_ms, &mut |_, _| {});
        }
    }

    /// Frees the ports with a rest that is over. Passes blocks that become free, and their last
    /// holder, to `on_free`.
    pub(crate) fn release_rested_with(
        &mut self,
        now_ms: u64,
        on_free: &mut dyn FnMut(u32, [u8; 16]),
    ) {
        while let Some(port) = self.resting.front().copied().filter(|p| p.until_ms <= now_ms) {
            self.resting.pop_front();
            let block = self.block_mut(port.block).expect("a resting port has its block");
            block.resting[usize::from(port.class)] &= !(1 << port.bit);
            if let Some(holder) = self.free_if_unused(port.block) {
                on_free(port.block, holder);
            }
        }
    }

    /// A block, if it has a holder.
    fn block(&self, number: u32) -> Option<&Block> {
        let own_blocks = self.holders.get(*self.holder_of.get(&number)?);
        own_blocks.iter().find(|(other, _)| *other == number).map(|(_, block)| block)
    }

    fn block_mut(&mut self, number: u32) -> Option<&mut Block> {
        let own_blocks = self.holders.get_mut(*self.holder_of.get(&number)?);
        own_blocks.iter_mut().find(|(other, _)| *other == number).map(|(_, block)| block)
    }

    /// Gives a holder a free block, on an address that the holder already uses if possible.
    fn new_block(
        &mut self,
        spec: &PoolSpec,
        holder: Holder,
        elsewhere: u32,
        seed: u64,
    ) -> Result<(), Refusal> {
        let held = self.open_blocks(spec, holder.to_be_bytes()) + elsewhere;
        if held >= spec.blocks_per_holder_max().into() {
            return Err(Refusal::QuotaReached);
        }
        let first = self.open_address(spec, holder.to_be_bytes());
        // The first block is on the address with most free blocks, so that the holder can get more.
        let address = match spec.has_second_address() {
            true => first,
            false => first.or_else(|| Some(self.emptiest_address(spec)?.0)),
        };
        let paired = |block: &u32| address.is_none_or(|a| spec.block_start(*block).0 == a);
        let nth_free = |fits: &dyn Fn(&u32) -> bool| {
            let count = self.free_blocks(spec).filter(fits).count() as u64;
            let nth = seed.checked_rem(count)? as usize;
            self.free_blocks(spec).filter(fits).nth(nth)
        };
        let second = || if spec.has_second_address() { nth_free(&|_| true) } else { None };
        let block = nth_free(&paired).or_else(second).ok_or(Refusal::PoolEmpty)?;
        let live = [0; CLASSES];
        let resting = [0; CLASSES];
        let empty = Block { holder: holder.to_be_bytes(), live, resting };
        self.holder_of.insert(block, holder);
        self.holders.add_block(holder, block, empty);
        Ok(())
    }

    /// The address with most free blocks, or the lowest of several, and their number.
    fn emptiest_address(&self, spec: &PoolSpec) -> Option<(Ipv4Addr, u32)> {
        let mut most: Option<(Ipv4Addr, u32)> = None;
        let mut here: Option<(Ipv4Addr, u32)> = None;
        // Blocks of one address have successive numbers.
        for address in self.free_blocks(spec).map(|block| spec.block_start(block).0) {
            let free = match here {
                Some((same, free)) if same == address => free + 1,
                _ => 1,
            };
            here = Some((address, free));
            if most.is_none_or(|(_, most)| free > most) {
                most = here;
            }
        }
        most
    }

    /// The blocks that may be given to a holder, in order.
    fn free_blocks<'a>(&'a self, spec: &'a PoolSpec) -> impl Iterator<Item = u32> + 'a {
        let mut held = self.holder_of.keys().copied().peekable();
        spec.given_blocks(self.slot).filter(move |block| {
            while held.next_if(|other| other < block).is_some() {}
            held.peek() != Some(block)
        })
    }

    /// Whether this slot gives out ports of one of its blocks.
    fn gives(&self, spec: &PoolSpec, block: u32) -> bool {
        spec.given_ports(self.slot, block) != 0
    }

    /// Whether this slot may hold a block. The slots of a backup can be older than its table of
    /// ports, and keep their ports until the mappings end.
    fn may_hold(&self, spec: &PoolSpec, block: u32) -> bool {
        match spec.allotted_runs() {
            Some(_) => block < spec.blocks(),
            None => self.run.contains(&block),
        }
    }

    fn locate(
        &self,
        spec: &PoolSpec,
        protocol: u8,
        endpoint: [u8; 6],
    ) -> Option<(u32, usize, u32)> {
        let class = class_of(protocol)?;
        let [a, b, c, d, high, low] = endpoint;
        let port = u16::from_be_bytes([high, low]);
        let block = spec.block_of(Ipv4Addr::new(a, b, c, d), port)?;
        self.may_hold(spec, block).then_some((block, class, u32::from(port % BLOCK_PORTS)))
    }

    /// Frees a block without used or resting ports. Returns its holder.
    fn free_if_unused(&mut self, number: u32) -> Option<[u8; 16]> {
        let block = self.block(number)?;
        if block.live != [0; CLASSES] || block.resting != [0; CLASSES] {
            return None;
        }
        let holder = block.holder;
        self.holders.remove_block(Holder::from_be_bytes(holder), number);
        self.holder_of.remove(&number);
        Some(holder)
    }
}

/// The blocks that a holder probably has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProbableBlocks<'a> {
    blocks: &'a HeldBlocks,
    slot: SlotId,
}

impl ProbableBlocks<'_> {
    /// Predicts the port that [`SlotPool::take`] would return now. Assumes that the blocks have a
    /// free port and that the flow does not ask for a certain port.
    #[inline(always)]
    pub(crate) fn predict(self, spec: &PoolSpec, take: &Take, seed: u64) -> Option<[u8; 6]> {
        let class = class_of(take.protocol)?;
        let blocks = self.blocks.as_slice();
        let like = same_parity(class, take.like_port);
        let (at, bit) = pick(spec, self.slot, blocks, class, like, seed)?;
        Some(endpoint_of(spec, blocks[at].0, bit))
    }
}

#[inline(always)]
fn endpoint_of(spec: &PoolSpec, block: u32, bit: u32) -> [u8; 6] {
    let (address, first) = spec.block_start(block);
    let [a, b, c, d] = address.octets();
    let [high, low] = (first + bit as u16).to_be_bytes();
    [a, b, c, d, high, low]
}

/// The port space of a protocol: 0 TCP, 1 UDP, 2 ICMP. `None` if it has no ports.
#[must_use]
pub const fn port_class(protocol: u8) -> Option<u8> {
    match class_of(protocol) {
        Some(class) => Some(class as u8),
        None => None,
    }
}

const fn class_of(protocol: u8) -> Option<usize> {
    match protocol {
        6 => Some(0),
        17 => Some(1),
        1 | 58 => Some(2),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
