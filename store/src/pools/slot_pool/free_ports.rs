//! Finds a free port in the blocks of a holder: a random one, or a certain one.

use super::Block;
use crate::pools::counted_bits::CountedBits;
use crate::pools::spec::{BLOCK_PORTS, PoolSpec};
use crate::types::SlotId;
use core::net::Ipv4Addr;

/// The even ports of a block. Blocks start at even ports.
const EVEN: u64 = 0x5555_5555_5555_5555;

/// Takes a random free port in these blocks. Returns block number and bit.
#[inline(always)]
pub(super) fn take_any(
    spec: &PoolSpec,
    slot: SlotId,
    blocks: &mut [(u32, Block)],
    class: usize,
    wanted: u64,
    seed: u64,
) -> Option<(u32, u32)> {
    let (at, bit) = pick(spec, slot, blocks, class, wanted, seed)?;
    let (number, block) = &mut blocks[at];
    assert!((block.live[class] | block.resting[class]) >> bit & 1 == 0, "a picked port is free");
    block.live[class] |= 1 << bit;
    Some((*number, bit))
}

/// Picks a random free port in these blocks. Returns the index in the list and the bit.
#[inline(always)]
pub(super) fn pick(
    spec: &PoolSpec,
    slot: SlotId,
    blocks: &[(u32, Block)],
    class: usize,
    wanted: u64,
    seed: u64,
) -> Option<(usize, u32)> {
    let free = |(number, block): &(u32, Block)| {
        let given = spec.given_ports(slot, *number);
        CountedBits::new(!(block.live[class] | block.resting[class]) & wanted & given)
    };
    match blocks {
        [only] => {
            let ports = free(only);
            Some((0, ports.nth(seed.checked_rem(ports.count())?)))
        }
        _ => pick_among(blocks.iter().map(free), seed),
    }
}

/// Picks a random bit of several words. Returns the index of its word and its position.
#[inline(never)]
fn pick_among(words: impl Iterator<Item = CountedBits> + Clone, seed: u64) -> Option<(usize, u32)> {
    let mut nth = seed.checked_rem(words.clone().map(CountedBits::count).sum())?;
    words.enumerate().find_map(|(at, bits)| {
        if nth < bits.count() {
            return Some((at, bits.nth(nth)));
        }
        nth -= bits.count();
        None
    })
}

/// The ports of a block with the parity of this port. ICMP identifiers have no parity to keep.
pub(super) const fn same_parity(class: usize, port: u16) -> u64 {
    match (class, port % 2) {
        (2, _) => u64::MAX,
        (_, 0) => EVEN,
        _ => !EVEN,
    }
}

/// Finds this port if it is free in one of these blocks. The unspecified address stands for any.
/// Returns the index in the list and the bit.
pub(super) fn find_one(
    spec: &PoolSpec,
    slot: SlotId,
    blocks: &[(u32, Block)],
    class: usize,
    [a, b, c, d, high, low]: [u8; 6],
) -> Option<(usize, u32)> {
    let address = Ipv4Addr::new(a, b, c, d);
    let port = u16::from_be_bytes([high, low]);
    blocks.iter().enumerate().find_map(|(at, (number, block))| {
        let (block_address, first) = spec.block_start(*number);
        let bit = port.checked_sub(first).filter(|bit| *bit < BLOCK_PORTS)?;
        let is_there = address.is_unspecified() || address == block_address;
        let is_used = (block.live[class] | block.resting[class]) >> bit & 1 == 1;
        let is_given = || spec.given_ports(slot, *number) >> bit & 1 == 1;
        (is_there && !is_used && is_given()).then_some((at, bit.into()))
    })
}
