//! Port usage of a shard's pools and of their holders, for operators.
//!
//! The counts come from a scan of all held blocks. Nothing here changes state, and packets do not
//! wait for it.

use super::FlowMachine;
use super::tenants::ports::Ports;
use crate::pools::block_journal::BlockShare;
use crate::pools::spec::PoolSpec;
use crate::types::{PoolId, SlotId, TenantId};
use core::net::Ipv4Addr;
use std::collections::BTreeMap;

/// Number of port spaces: TCP, UDP, ICMP identifiers.
pub const PORT_CLASSES: usize = 3;

/// A shard's usage of one NAT, summed over its slots and its rows of addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolUse {
    /// The NAT's first pool.
    pub pool: PoolId,
    /// Number of blocks that the shard's slots give out.
    pub blocks: u32,
    /// Number of these blocks with a holder.
    pub blocks_held: u32,
    /// The slot with the smallest share of free blocks: its held blocks, and all its blocks. A slot
    /// cannot use the blocks of other slots.
    pub fullest: (u32, u32),
    /// Most blocks that a holder may have in one slot.
    pub blocks_per_holder_max: u16,
    /// Number of ports in use, by port space.
    pub live: [u64; PORT_CLASSES],
    /// Number of returned ports that rest, by port space.
    pub resting: [u64; PORT_CLASSES],
}

/// The usage of one holder (a subscriber).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderUse {
    /// Of which pool.
    pub pool: PoolId,
    /// The holder's address, IPv4-mapped for IPv4.
    pub holder: [u8; 16],
    /// Number of its blocks.
    pub blocks: u32,
    /// Number of its ports in use.
    pub live: u64,
    /// Number of its returned ports that rest.
    pub resting: u64,
}

/// Port usage of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolUsage {
    /// Usage by pool.
    pub pools: Vec<PoolUse>,
    /// The holders with the most blocks, and then the most ports, first. The list may be truncated.
    pub holders: Vec<HolderUse>,
    /// Number of all holders.
    pub holders_count: u32,
}

impl FlowMachine {
    /// Counts the ports of the cluster's own chain, or of a tenant.
    pub(crate) fn count_pools(&self, owner: Option<TenantId>, holders_max: usize) -> PoolUsage {
        let mut usage = PoolUsage::default();
        let mut slots = Vec::from_iter(self.slots.iter());
        if let Some(tenant) = owner {
            let Some(run) = self.run_of(tenant) else { return usage };
            slots.retain(|slot| run.contains(*slot));
        }
        let ports = self.ports(owner);
        let mut holders = BTreeMap::new();
        for row in ports.specs {
            if usage.pools.iter().all(|it| it.pool != row.nat()) {
                usage.pools.push(self.count_rows(ports, row, &slots, &mut holders));
            }
        }
        usage.holders_count = holders.len() as u32;
        usage.holders = most(holders.into_values().collect(), holders_max);
        usage
    }

    /// Counts the mappings of each closing address of a tenant.
    pub(crate) fn count_closing(&self, tenant: TenantId) -> BTreeMap<Ipv4Addr, u64> {
        let mut counts = BTreeMap::new();
        let Some(ports) = self.run_of(tenant).map(|_| self.ports(Some(tenant))) else {
            return counts;
        };
        counts.extend(ports.specs.iter().flat_map(PoolSpec::closing).map(|it| (*it, 0)));
        for ((at, _), pool) in ports.pools.iter().filter(|it| self.slots.contains(it.0.1)) {
            // The row of a tenant has one address.
            let Some(address) = ports.specs[usize::from(at)].closing().first() else { continue };
            let live = pool.held_blocks().flat_map(|block| block.live).map(u64::count_ones);
            *counts.entry(*address).or_default() += live.map(u64::from).sum::<u64>();
        }
        counts
    }

    /// Counts the usage of all rows of a NAT. `first` is its first row.
    fn count_rows(
        &self,
        ports: Ports<'_>,
        first: &PoolSpec,
        slots: &[SlotId],
        holders: &mut BTreeMap<(PoolId, [u8; 16]), HolderUse>,
    ) -> PoolUse {
        let pool = first.nat();
        let mut counted = PoolUse {
            pool,
            blocks: 0,
            blocks_held: 0,
            fullest: (0, ports.blocks_of_nat(pool, SlotId(0)).of),
            blocks_per_holder_max: first.blocks_per_holder_max(),
            live: [0; PORT_CLASSES],
            resting: [0; PORT_CLASSES],
        };
        for slot in slots {
            let BlockShare { held, of } = ports.blocks_of_nat(pool, *slot);
            counted.blocks += of;
            counted.blocks_held += held;
            // Compares the fractions held / blocks.
            let (than, all) = counted.fullest;
            if all == 0 || u64::from(held) * u64::from(all) > u64::from(than) * u64::from(of) {
                counted.fullest = (held, of);
            }
        }
        let held_pools = ports.pools.iter().filter(|((at, slot), _)| {
            // A moving slot is counted at its target.
            ports.specs[usize::from(*at)].nat() == pool && self.slots.contains(*slot)
        });
        for block in held_pools.flat_map(|(_, pool)| pool.held_blocks()) {
            let new = HolderUse { pool, holder: block.holder, blocks: 0, live: 0, resting: 0 };
            let holder = holders.entry((pool, block.holder)).or_insert(new);
            holder.blocks += 1;
            for class in 0..PORT_CLASSES {
                let live = u64::from(block.live[class].count_ones());
                let resting = u64::from(block.resting[class].count_ones());
                counted.live[class] += live;
                counted.resting[class] += resting;
                holder.live += live;
                holder.resting += resting;
            }
        }
        counted
    }
}

impl Ports<'_> {
    /// Counts the blocks that a NAT gives out in a slot, and those that have a holder.
    pub(super) fn blocks_of_nat(self, nat: PoolId, slot: SlotId) -> BlockShare {
        let mut share = BlockShare { held: 0, of: 0 };
        for (at, spec) in (0..).zip(self.specs).filter(|(_, spec)| spec.nat() == nat) {
            share.of += spec.blocks_given(slot);
            share.held += self.pools.get(at, slot).map_or(0, |pool| pool.open_blocks_held(spec));
        }
        share
    }
}

/// The holders with the highest usage, in order.
#[must_use]
pub fn most(mut holders: Vec<HolderUse>, holders_max: usize) -> Vec<HolderUse> {
    holders.sort_by_key(|one| core::cmp::Reverse((one.blocks, one.live, one.resting)));
    holders.truncate(holders_max);
    holders
}
