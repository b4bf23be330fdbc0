//! The assignment of ports to slots, as nodes, steerers and machines compute it.
//!
//! A pool is a list of IPv4 addresses. Each address has the same port blocks of [`BLOCK_PORTS`]
//! ports. All blocks of the pool form one sequence, and each slot gets an equal run of it. A slot's
//! ports thus lie on few addresses (paired pooling, RFC 4787 REQ-2), and one division finds the
//! slot of a port. A slot only gives out ports of its own run. A packet that returns to such a port
//! is therefore steered to the slot with its state.
//!
//! This division follows from the whole list of addresses. So a pool with a changed list has a
//! table of its slots' ports instead ([`PoolSpec::with_runs`]). Clusters at level 1 have no such
//! tables. Their NATs get more addresses as another pool, which is another *row* of the same NAT.
//!
//! Addresses that the NAT is to lose are *closing*: no port of them is given out, and ports in use
//! keep their mappings. Addresses that the NAT has lost leave a gap in the list.

mod ports_of_slots;

use super::allotment::{Allotment, PortRun};
use super::pool_set::ADDRESSES_OF_ALL_MAX;
use crate::key::Address;
use crate::limits::{PORT_HOLD_DOWN_MS, PORT_HOLD_DOWN_MS_MAX};
use crate::types::{PoolId, SlotId};
use core::net::Ipv4Addr;
use std::sync::Arc;
use thiserror::Error;

/// Number of ports in a block.
pub const BLOCK_PORTS: u16 = 64;
/// The first port that is given out. Well-known ports are not used.
pub const FIRST_PORT: u16 = 1024;
/// Number of port blocks of one address.
pub const BLOCKS_PER_ADDRESS: u32 = (65_536 - FIRST_PORT as u32) / BLOCK_PORTS as u32;
/// Shortest prefix of an IPv6 address that can identify a subscriber, in bits.
pub const SUBSCRIBER_BITS_MIN: u8 = 32;
/// Most addresses of a pool.
pub const ADDRESSES_MAX: usize = 4096;

const _: () = assert!(BLOCK_PORTS == 64, "a block's ports are the bits of one word");

/// Errors in the configuration of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PoolSpecError {
    /// There is no address, or there are too many.
    #[error("a pool needs 1 to {ADDRESSES_MAX} addresses, this one has {0}")]
    Addresses(usize),
    /// There are fewer blocks than slots.
    #[error(
        "{slots} slots cannot share {blocks} port blocks; give the pool more addresses, or the \
         cluster fewer slots (the default for a new cluster suits its pools)"
    )]
    TooFewBlocks {
        /// Blocks that the addresses have.
        blocks: u32,
        /// Slots of the cluster.
        slots: u32,
    },
    /// The time that returned ports rest is out of range.
    #[error(
        "`port_hold_down_s` is {}; it must be from {} (RFC 6888 REQ-8) to {}",
        .0 / 1000,
        PORT_HOLD_DOWN_MS / 1000,
        PORT_HOLD_DOWN_MS_MAX / 1000
    )]
    HoldDown(u64),
    /// Static mappings reserve all ports of a slot.
    #[error(
        "no port block of {0} is left: give the pool more addresses, or choose ports for \
         static mappings that are closer together"
    )]
    NothingLeft(SlotId),
    /// The prefix length for subscribers is out of range.
    #[error(
        "an IPv6 subscriber cannot have a prefix of {0} bits: use {SUBSCRIBER_BITS_MIN} to 128"
    )]
    SubscriberBits(u8),
    /// The pool contains an address twice.
    #[error("the pool contains address {0} twice")]
    Twice(Ipv4Addr),
    /// Runs of ports overlap, or name ports or slots that do not exist.
    #[error("the table of the pool's ports is invalid")]
    Runs,
}

/// The addresses of a pool, and the division of its ports among slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolSpec {
    id: PoolId,
    /// The id of the NAT's first row.
    nat: PoolId,
    /// Without duplicates. Sorted, unless the pool has a table.
    addresses: Vec<Ipv4Addr>,
    slots: u32,
    /// Most port blocks that one holder may have.
    blocks_per_holder_max: u16,
    hold_down_ms: u64,
    /// Leading bits of an IPv6 address that identify its subscriber.
    subscriber_bits: u8,
    /// Blocks that are never given out, sorted: static mappings use some of their ports.
    excluded: Vec<u32>,
    /// Addresses without new ports, sorted.
    closing: Vec<Ipv4Addr>,
    /// Addresses that no longer belong to the pool, sorted.
    lost: Vec<Ipv4Addr>,
    /// Whether a holder gets blocks of another address when the one that it has runs out.
    has_second_address: bool,
    /// The table that replaces the equal division.
    allotment: Option<Arc<Allotment>>,
}

/// The slots of a pool from which no transaction takes ports, from level 3 on. Shards keep it only
/// for its closing addresses, so it does not limit their slots.
#[doc(hidden)]
pub const UNDIVIDED: u32 = 1;

impl PoolSpec {
    /// Makes a pool with its blocks divided among `slots` slots.
    ///
    /// # Errors
    /// If the addresses are invalid or have too few blocks.
    pub fn new(
        id: PoolId,
        addresses: Vec<Ipv4Addr>,
        slots: u32,
        blocks_per_holder_max: u16,
    ) -> Result<Self, PoolSpecError> {
        let addresses = sorted(addresses)?;
        let blocks = addresses.len() as u32 * BLOCKS_PER_ADDRESS;
        if blocks < slots {
            return Err(PoolSpecError::TooFewBlocks { blocks, slots });
        }
        Self::of_row(id, id, addresses, slots, blocks_per_holder_max)
    }

    /// Makes a row of the NAT with the second id.
    pub(super) fn of_row(
        id: PoolId,
        nat: PoolId,
        addresses: Vec<Ipv4Addr>,
        slots: u32,
        blocks_per_holder_max: u16,
    ) -> Result<Self, PoolSpecError> {
        Ok(Self {
            id,
            nat,
            addresses: sorted(addresses)?,
            slots,
            blocks_per_holder_max,
            hold_down_ms: PORT_HOLD_DOWN_MS,
            subscriber_bits: 128,
            excluded: Vec::new(),
            closing: Vec::new(),
            lost: Vec::new(),
            has_second_address: true,
            allotment: None,
        })
    }

    /// Makes a row of a tenant's NAT, with one address and a table of its ports. The numbers of row
    /// and NAT are below 64.
    ///
    /// # Errors
    /// If the runs are invalid.
    pub fn of_tenant(
        row: PoolId,
        nat: PoolId,
        address: Ipv4Addr,
        slots: u32,
        runs: Vec<PortRun>,
    ) -> Result<Self, PoolSpecError> {
        let spec = Self::of_row(row.of_tenant(), nat.of_tenant(), vec![address], slots, 1)?;
        spec.with_runs(vec![address], runs)
    }

    /// Makes another row of the same NAT, with these addresses and the settings of this row. The
    /// new row may have fewer blocks than there are slots. Some slots then get no block of it.
    ///
    /// # Errors
    /// If the addresses are invalid.
    pub fn another_row(&self, id: PoolId, addresses: Vec<Ipv4Addr>) -> Result<Self, PoolSpecError> {
        let row = Self::of_row(id, self.nat, addresses, self.slots, self.blocks_per_holder_max)?;
        let Self { hold_down_ms, subscriber_bits, has_second_address, .. } = *self;
        Ok(Self { hold_down_ms, subscriber_bits, has_second_address, ..row })
    }

    /// The same pool with these addresses, in the order of their places, and a table of its slots'
    /// ports. The runs alone decide which ports of closing addresses are given out. No address is
    /// closing or lost yet, and no block is excluded.
    ///
    /// # Errors
    /// If the addresses or the runs are invalid.
    pub fn with_runs(
        self,
        addresses: Vec<Ipv4Addr>,
        runs: Vec<PortRun>,
    ) -> Result<Self, PoolSpecError> {
        if addresses.is_empty() || addresses.len() > ADDRESSES_OF_ALL_MAX {
            return Err(PoolSpecError::Addresses(addresses.len()));
        }
        let allotment = Some(Arc::new(Allotment::new(&addresses, runs, self.slots)?));
        Ok(Self { addresses, allotment, excluded: vec![], closing: vec![], lost: vec![], ..self })
    }

    /// The table of the slots' ports. `None` if the pool is divided equally.
    #[must_use]
    pub fn allotted_runs(&self) -> Option<&[PortRun]> {
        self.allotment.as_deref().map(Allotment::runs)
    }

    /// Marks those of these addresses that belong to the pool as closing, and no others.
    #[must_use]
    pub fn with_closing(self, addresses: impl Iterator<Item = Ipv4Addr>) -> Self {
        let mut closing: Vec<_> = addresses.filter(|address| self.holds(*address)).collect();
        closing.sort_unstable();
        closing.dedup();
        Self { closing, ..self }
    }

    /// The same pool without those of these addresses that belong to it. Their blocks keep their
    /// numbers, so the places of other ports stay. Only for steering and for packets: the pools of
    /// a shard have all addresses.
    #[must_use]
    pub fn without_addresses(self, addresses: impl Iterator<Item = Ipv4Addr>) -> Self {
        let mut lost: Vec<_> = addresses.filter(|address| self.holds(*address)).collect();
        lost.extend(&self.lost);
        lost.sort_unstable();
        lost.dedup();
        Self { lost, ..self }
    }

    /// The addresses without new ports, sorted.
    #[must_use]
    pub fn closing(&self) -> &[Ipv4Addr] {
        &self.closing
    }

    /// The same pool, where a holder whose address has no free block left gets one of another
    /// address, or is refused (RFC 7857 section 4). All replicas need the same.
    #[must_use]
    pub fn with_second_address(self, has_second_address: bool) -> Self {
        Self { has_second_address, ..self }
    }

    /// The same pool with another limit for the blocks of one holder. All replicas need the same.
    #[must_use]
    pub fn with_blocks_per_holder_max(self, blocks_per_holder_max: u16) -> Self {
        Self { blocks_per_holder_max, ..self }
    }

    /// Whether a holder may have blocks of two addresses.
    #[must_use]
    pub const fn has_second_address(&self) -> bool {
        self.has_second_address
    }

    /// Sets the prefix length that identifies an IPv6 subscriber.
    ///
    /// # Errors
    /// If the length is out of range.
    pub fn with_subscriber_bits(self, subscriber_bits: u8) -> Result<Self, PoolSpecError> {
        if !(SUBSCRIBER_BITS_MIN..=128).contains(&subscriber_bits) {
            return Err(PoolSpecError::SubscriberBits(subscriber_bits));
        }
        Ok(Self { subscriber_bits, ..self })
    }

    /// Leading bits of an IPv6 address that identify its subscriber.
    #[must_use]
    pub const fn subscriber_bits(&self) -> u8 {
        self.subscriber_bits
    }

    /// A mask of the bits that identify an IPv6 address's subscriber.
    #[must_use]
    pub const fn subscriber_mask(&self) -> u128 {
        u128::MAX << (128 - self.subscriber_bits as u32)
    }

    /// The holder of the ports for an inside address.
    #[must_use]
    pub fn holder_of(&self, address: &Address) -> [u8; 16] {
        match address.ipv4() {
            Some(_) => address.octets(),
            None => (address.bits() & self.subscriber_mask()).to_be_bytes(),
        }
    }

    /// Excludes the blocks that contain these ports. All replicas must exclude the same ports.
    ///
    /// # Errors
    /// If a slot has no blocks left.
    pub fn without_ports(
        self,
        ports: impl Iterator<Item = (Ipv4Addr, u16)>,
    ) -> Result<Self, PoolSpecError> {
        let spec = self.with_reserved(ports);
        check_rows(core::slice::from_ref(&spec))?;
        Ok(spec)
    }

    /// Excludes the blocks that contain these ports, and no others. A row may have no blocks left.
    /// The caller checks all rows with [`check_rows`].
    #[must_use]
    pub fn with_reserved(self, ports: impl Iterator<Item = (Ipv4Addr, u16)>) -> Self {
        let blocks = ports.filter_map(|(address, port)| self.block_of(address, port)).collect();
        self.with_excluded(blocks)
    }

    pub(super) fn with_excluded(self, mut excluded: Vec<u32>) -> Self {
        excluded.sort_unstable();
        excluded.dedup();
        Self { excluded, ..self }
    }

    /// Whether blocks are excluded.
    pub(crate) const fn has_reserved(&self) -> bool {
        !self.excluded.is_empty()
    }

    /// Whether this port is in an excluded block.
    #[doc(hidden)]
    #[must_use]
    pub fn is_reserved(&self, address: Ipv4Addr, port: u16) -> bool {
        let is_excluded = |block: u32| self.excluded.binary_search(&block).is_ok();
        self.block_of(address, port).is_some_and(is_excluded)
    }

    pub(super) fn excluded(&self) -> &[u32] {
        &self.excluded
    }

    /// Sets the time that returned ports rest. All replicas must use the same time.
    ///
    /// # Errors
    /// If the time is out of range.
    pub fn with_hold_down(self, hold_down_ms: u64) -> Result<Self, PoolSpecError> {
        if !(PORT_HOLD_DOWN_MS..=PORT_HOLD_DOWN_MS_MAX).contains(&hold_down_ms) {
            return Err(PoolSpecError::HoldDown(hold_down_ms));
        }
        Ok(Self { hold_down_ms, ..self })
    }

    /// Time that returned ports rest.
    #[must_use]
    pub const fn hold_down_ms(&self) -> u64 {
        self.hold_down_ms
    }

    /// The pool's id.
    #[must_use]
    pub const fn id(&self) -> PoolId {
        self.id
    }

    /// The id by which transactions name the NAT of this pool: that of its first row.
    #[must_use]
    pub const fn nat(&self) -> PoolId {
        self.nat
    }

    /// Number of slots that share the blocks.
    #[must_use]
    pub const fn slots(&self) -> u32 {
        self.slots
    }

    /// Whether a cluster with so many slots can have this pool.
    pub(crate) const fn fits(&self, slots: u32) -> bool {
        self.slots == slots || self.slots == UNDIVIDED
    }

    /// Whether `later` has the same blocks for the same holders, so that it can replace this pool
    /// while ports are in use. If it has a table, these ports must also keep their slots.
    #[must_use]
    pub fn may_become(&self, later: &Self) -> bool {
        let fixed = |spec: &Self| {
            // Returned ports are sorted by the end of their rest, so that time stays as well.
            (spec.id, spec.nat, spec.slots, spec.subscriber_bits, spec.hold_down_ms)
        };
        let keeps_blocks = match later.allotment {
            Some(_) => self.addresses.len() <= later.addresses.len(),
            None => self.allotment.is_none() && self.addresses == later.addresses,
        };
        fixed(self) == fixed(later) && keeps_blocks
    }

    /// The addresses that belong to the pool now, in the order of their places.
    pub fn own_addresses(&self) -> impl Iterator<Item = Ipv4Addr> + Clone + '_ {
        self.addresses.iter().copied().filter(|address| !self.has_lost(*address))
    }

    #[inline]
    fn has_lost(&self, address: Ipv4Addr) -> bool {
        !self.lost.is_empty() && self.lost.binary_search(&address).is_ok()
    }

    /// Whether new ports of this address are given out.
    #[must_use]
    pub fn is_open(&self, address: Ipv4Addr) -> bool {
        self.holds(address) && self.closing.binary_search(&address).is_err()
    }

    /// All addresses, lost ones included. The numbers of blocks follow from their places here.
    /// They are sorted, unless the pool has a table.
    #[must_use]
    pub fn addresses(&self) -> &[Ipv4Addr] {
        &self.addresses
    }

    /// Most port blocks that one holder may have.
    #[must_use]
    pub const fn blocks_per_holder_max(&self) -> u16 {
        self.blocks_per_holder_max
    }

    /// Number of port blocks of the pool.
    #[must_use]
    pub fn blocks(&self) -> u32 {
        self.addresses.len() as u32 * BLOCKS_PER_ADDRESS
    }

    /// Whether this address belongs to the pool.
    #[inline]
    #[must_use]
    pub fn holds(&self, address: Ipv4Addr) -> bool {
        self.place_of(address).is_some() && !self.has_lost(address)
    }

    #[inline(always)]
    fn place_of(&self, address: Ipv4Addr) -> Option<usize> {
        match &self.allotment {
            None => self.addresses.binary_search(&address).ok(),
            Some(table) => table.place_of(address),
        }
    }

    /// The number of the block that contains this port.
    #[must_use]
    pub fn block_of(&self, address: Ipv4Addr, port: u16) -> Option<u32> {
        let place = self.place_of(address)? as u32;
        let port = port.checked_sub(FIRST_PORT).filter(|_| !self.has_lost(address))?;
        Some(place * BLOCKS_PER_ADDRESS + u32::from(port / BLOCK_PORTS))
    }

    /// Address and first port of a block.
    #[must_use]
    #[inline]
    pub fn block_start(&self, block: u32) -> (Ipv4Addr, u16) {
        let address = self.addresses[(block / BLOCKS_PER_ADDRESS) as usize];
        (address, FIRST_PORT + (block % BLOCKS_PER_ADDRESS) as u16 * BLOCK_PORTS)
    }
}

fn sorted(mut addresses: Vec<Ipv4Addr>) -> Result<Vec<Ipv4Addr>, PoolSpecError> {
    if addresses.is_empty() || addresses.len() > ADDRESSES_MAX {
        return Err(PoolSpecError::Addresses(addresses.len()));
    }
    addresses.sort_unstable();
    match addresses.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(PoolSpecError::Twice(pair[0])),
        None => Ok(addresses),
    }
}

/// Checks that each slot can give out a block of one of a NAT's rows.
///
/// # Errors
/// Returns the first slot without one.
pub fn check_rows(rows: &[PoolSpec]) -> Result<(), PoolSpecError> {
    let slots = rows.first().map_or(0, PoolSpec::slots);
    let gives = |slot: &SlotId| rows.iter().any(|row| row.blocks_given(*slot) > 0);
    match (0..slots).map(|slot| SlotId(slot as u16)).find(|slot| !gives(slot)) {
        Some(slot) => Err(PoolSpecError::NothingLeft(slot)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(addresses: u8, slots: u32) -> PoolSpec {
        let addresses = (0..addresses).map(|i| Ipv4Addr::new(198, 19, 0, i)).collect();
        PoolSpec::new(PoolId(0), addresses, slots, 64).unwrap()
    }

    #[test]
    fn the_runs_of_the_slots_cover_every_block_once_and_agree_with_slot_of() {
        for (addresses, slots) in [(2, 1024), (3, 512), (64, 1024), (1, 1), (5, 4)] {
            let spec = spec(addresses, slots);
            let mut next = 0;
            for slot in 0..slots {
                let run = spec.blocks_of(SlotId(slot as u16));
                assert_eq!(run.start, next);
                assert!(run.end > run.start, "slot {slot} of {slots} has no block");
                for block in run.clone() {
                    let (address, port) = spec.block_start(block);
                    for port in [port, port + (BLOCK_PORTS - 1)] {
                        assert_eq!(spec.slot_of(address, port), Some(SlotId(slot as u16)));
                        assert_eq!(spec.block_of(address, port), Some(block));
                    }
                }
                next = run.end;
            }
            assert_eq!(next, spec.blocks());
        }
    }

    #[test]
    fn a_pool_that_cannot_serve_the_slots_is_refused() {
        let one = vec![Ipv4Addr::new(198, 19, 0, 1)];
        assert_eq!(
            PoolSpec::new(PoolId(0), one.clone(), 1024, 1),
            Err(PoolSpecError::TooFewBlocks { blocks: 1008, slots: 1024 })
        );
        assert_eq!(PoolSpec::new(PoolId(0), vec![], 1, 1), Err(PoolSpecError::Addresses(0)));
        let twice = vec![one[0], one[0]];
        assert_eq!(PoolSpec::new(PoolId(0), twice, 1, 1), Err(PoolSpecError::Twice(one[0])));
    }

    #[test]
    fn blocks_with_reserved_ports_are_not_given_out() {
        let address = Ipv4Addr::new(198, 19, 0, 0);
        let ports = [8443, 8444, 443, 60_000].map(|port| (address, port));
        let spec = spec(2, 16).without_ports(ports.into_iter()).unwrap();
        let given: u32 = (0..16).map(|slot| spec.blocks_given(SlotId(slot))).sum();
        assert_eq!(given, spec.blocks() - 2);
        for (port, is_given) in [(8443, false), (8400, false), (8383, true), (443, false)] {
            assert_eq!(spec.gives_port(address, port), is_given, "{port}");
        }
        // The slot is unchanged, so steerers do not need the excluded ports.
        assert_eq!(spec.slot_of(address, 8443), self::spec(2, 16).slot_of(address, 8443));
        let lone = self::spec(1, 1008).without_ports([(address, 8443)].into_iter());
        assert!(matches!(lone, Err(PoolSpecError::NothingLeft(_))), "{lone:?}");
    }

    #[test]
    fn a_later_row_is_divided_among_the_slots_and_changes_no_earlier_one() {
        let first = spec(2, 1024);
        let address = Ipv4Addr::new(198, 19, 9, 9);
        let row = first.another_row(PoolId(2), vec![address]).unwrap();
        assert_eq!((row.id(), row.nat(), first.nat()), (PoolId(2), PoolId(0), PoolId(0)));
        let runs = (0..1024).map(|slot| row.blocks_of(SlotId(slot)));
        assert_eq!(runs.clone().map(|run| run.len()).sum::<usize>(), 1008);
        assert!(runs.clone().all(|run| run.len() <= 1), "16 slots have no block of this row");
        for (slot, run) in (0..).zip(runs) {
            let port = run.map(|block| row.block_start(block).1).next();
            assert!(port.is_none_or(|port| row.slot_of(address, port) == Some(SlotId(slot))));
        }
    }

    #[test]
    fn closing_addresses_give_out_nothing_and_keep_their_slots() {
        let address = Ipv4Addr::new(198, 19, 0, 0);
        let other = Ipv4Addr::new(203, 0, 113, 1);
        let open = spec(2, 16);
        let spec = open.clone().with_closing([address, other, address].into_iter());
        assert_eq!(spec.closing(), [address]);
        assert!(!spec.gives_port(address, 2000));
        assert!(spec.gives_port(Ipv4Addr::new(198, 19, 0, 1), 2000));
        assert_eq!(spec.slot_of(address, 2000), open.slot_of(address, 2000));
        let given: u32 = (0..16).map(|slot| spec.blocks_given(SlotId(slot))).sum();
        assert_eq!(given, BLOCKS_PER_ADDRESS);
        assert!(open.may_become(&spec) && !open.may_become(&self::spec(3, 16)));
        // The first eight slots have no other address.
        let nothing = Err(PoolSpecError::NothingLeft(SlotId(0)));
        assert_eq!(check_rows(core::slice::from_ref(&spec)), nothing);
        let row = spec.another_row(PoolId(2), vec![other]).unwrap();
        assert_eq!(check_rows(&[spec.clone(), row]), Ok(()));
        let gap = spec.without_addresses([address, other].into_iter());
        assert!(!gap.holds(address) && gap.slot_of(address, 2000).is_none());
        let left = Ipv4Addr::new(198, 19, 0, 1);
        assert_eq!(gap.own_addresses().collect::<Vec<_>>(), [left]);
        assert_eq!(gap.slot_of(left, 2000), open.slot_of(left, 2000));
    }

    #[test]
    fn a_subscriber_of_ipv6_is_a_prefix() {
        let spec = spec(2, 16).with_subscriber_bits(56).unwrap();
        let holder =
            |text: &str| spec.holder_of(&text.parse::<core::net::IpAddr>().unwrap().into());
        assert_eq!(holder("2001:db8:0:1ff::7"), holder("2001:db8:0:100::"));
        assert_ne!(holder("2001:db8:0:1ff::7"), holder("2001:db8:0:200::7"));
        assert_ne!(holder("10.0.0.1"), holder("10.0.0.2"), "an IPv4 subscriber is one address");
        assert!(self::spec(2, 16).with_subscriber_bits(31).is_err());
        assert!(self::spec(2, 16).with_subscriber_bits(129).is_err());
    }

    #[test]
    fn ports_that_are_not_given_out_have_no_slot() {
        let spec = spec(2, 16);
        assert_eq!(spec.slot_of(Ipv4Addr::new(198, 19, 0, 0), 1023), None);
        assert_eq!(spec.slot_of(Ipv4Addr::new(198, 19, 0, 9), 2000), None);
    }
}
