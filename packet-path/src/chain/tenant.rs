//! The chain of a tenant, and the terms on which the shards serve it.
//!
//! Each address of a tenant's NAT is a row of its own, divided equally among the tenant's slots. So
//! no port ever changes its slot, whichever addresses come and go.

use super::Chain;
use crate::config::address_plan::{NAT_POOL, NAT64_POOL, section};
use crate::config::chain::{ChainConfig, ChainConfigError};
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::settings_change::number_parts;
use crate::config::tenant::{NatRow, Tenant, TenantError, TenantRecord};
use crate::functions::balancer::maglev::TABLE_SIZE;
use nearstate_store::pools::PortRun;
use nearstate_store::pools::spec::{BLOCK_PORTS, BLOCKS_PER_ADDRESS};
use nearstate_store::{PoolId, PoolSpec, SlotId, TenantTerms};

/// Most addresses of a tenant's NATs, closing ones included.
const ROWS_MAX: usize = 32;
/// The numbers that rows can have.
const ROW_NUMBERS: u8 = 64;
/// The places in the table of a service, unless the file names them.
const PLACES: u32 = 4093;

impl TenantRecord {
    /// Gives new addresses of a chain their rows, and lets the others close.
    #[doc(hidden)]
    pub fn follow_addresses(&mut self, chain: &ChainConfig) -> Result<(), TenantError> {
        for nat in [NAT_POOL, NAT64_POOL] {
            let wanted = section(chain, nat).all_addresses();
            let own = self.rows.iter_mut().filter(|row| row.nat == nat);
            own.for_each(|row| row.is_closing = !wanted.contains(&row.address));
            for address in wanted {
                if self.rows.iter().any(|row| (row.nat, row.address) == (nat, address)) {
                    continue;
                }
                if self.rows.len() >= ROWS_MAX {
                    let message = format!(
                        "the NATs of a tenant have at most {ROWS_MAX} addresses, closing ones \
                         included: name fewer"
                    );
                    return Err(TenantError::at("chain.nat.addresses", message));
                }
                while self.rows.iter().any(|row| row.row == self.next_row % ROW_NUMBERS) {
                    self.next_row = self.next_row.wrapping_add(1);
                }
                let row = self.next_row % ROW_NUMBERS;
                self.rows.push(NatRow { row, nat, address, is_closing: false });
                self.next_row = row + 1;
            }
        }
        Ok(())
    }
}

impl Tenant {
    /// Returns the configuration of its chain, with all values that the file leaves to the cluster.
    #[doc(hidden)]
    pub fn chain_config(&self) -> ChainConfig {
        let mut config = ChainConfig { tenant: self.record.id, ..self.file.chain.clone() };
        config.fill_in(FoundingDefaults::Current);
        number_parts(&mut config, self.record.version.number);
        if let Some(balancer) = config.load_balancer.as_mut() {
            balancer.table_size = match balancer.table_size {
                TABLE_SIZE => PLACES,
                places => places,
            };
        }
        config
    }

    /// Makes its chain in a cluster with so many slots.
    #[doc(hidden)]
    pub fn chain(&self, cluster_slots: u32) -> Result<Chain, TenantError> {
        self.chain_of(&self.chain_config(), cluster_slots)
    }

    /// Does the same with its configuration at hand, which may have feeds.
    #[doc(hidden)]
    pub fn chain_of(&self, config: &ChainConfig, cluster_slots: u32) -> Result<Chain, TenantError> {
        let run = self.run();
        let pools = self.pools(config, cluster_slots)?;
        Ok(Chain::build(config, &pools, (SlotId(run.first), run.count.into()), None)?)
    }

    /// Returns what the shards must know of it.
    #[doc(hidden)]
    pub fn terms(&self, cluster_slots: u32) -> Result<TenantTerms, TenantError> {
        Ok(TenantTerms::new(self.id(), self.revision, self.run())
            .with_entries(self.entries())
            .with_reserved(self.record.reserved_entries)
            .with_large_bytes(self.record.grant.stream_bytes)
            .with_pools(self.pools(&self.chain_config(), cluster_slots)?))
    }

    fn pools(&self, config: &ChainConfig, slots: u32) -> Result<Vec<PoolSpec>, TenantError> {
        let nat44 = config.nat.as_ref().map(|it| {
            (NAT_POOL, it.port_blocks_per_subscriber, it.port_hold_down_s, it.second_address, 128)
        });
        let nat64 = config.nat64.as_ref().map(|it| {
            let blocks = it.port_blocks_per_subscriber;
            let bits = it.subscriber_bits;
            (NAT64_POOL, blocks, it.port_hold_down_s, it.second_address, bits)
        });
        let nats: Vec<_> = nat44.into_iter().chain(nat64).collect();
        let parts = nats.len() as u32 * u32::from(self.record.slots) * u32::from(BLOCK_PORTS);
        let mut pools = Vec::new();
        for (nat, blocks, hold_down_s, second_address, bits) in nats {
            if blocks == 0 {
                return Err(ChainConfigError::NoBlocks.into());
            }
            let mut left = self.file.quota.ports.map_or(u32::MAX, |ports| ports / parts);
            let first = pools.len();
            for row in self.record.rows.iter().filter(|row| row.nat == nat) {
                let runs = self.runs(if row.is_closing { 0 } else { left });
                let each = BLOCKS_PER_ADDRESS.div_ceil(self.record.slots.into());
                left = left.saturating_sub(if row.is_closing { 0 } else { each });
                let pool =
                    PoolSpec::of_tenant(PoolId(row.row), PoolId(nat), row.address, slots, runs)
                        .and_then(|pool| pool.with_hold_down(u64::from(hold_down_s) * 1000))
                        .and_then(|pool| pool.with_subscriber_bits(bits))
                        .map_err(ChainConfigError::from)?
                        .with_blocks_per_holder_max(blocks)
                        .with_second_address(second_address == Some(true))
                        .with_closing(row.is_closing.then_some(row.address).into_iter())
                        .with_reserved(section(config, nat).forwarded());
                pools.push(pool);
            }
            let gives = |slot| pools[first..].iter().any(|pool| pool.blocks_given(slot) > 0);
            if !self.run().slots().all(gives) {
                let message = format!(
                    "each slot needs a block of {BLOCK_PORTS} ports without a forward: give the \
                     NAT an address, and the tenant a quota of at least {parts} ports"
                );
                return Err(TenantError::at("quota.ports", message));
            }
        }
        Ok(pools)
    }

    /// Divides an address among the slots. Each gives out its last `open` blocks, because forwards
    /// mostly have low ports.
    fn runs(&self, open: u32) -> Vec<PortRun> {
        let edge = |at: u32| at * BLOCKS_PER_ADDRESS / u32::from(self.record.slots);
        let runs = (0..).zip(self.run().slots()).flat_map(|(at, slot)| {
            let first = edge(at);
            let end = edge(at + 1);
            let middle = end.saturating_sub(open).max(first);
            let ports = |blocks: u32| blocks * u32::from(BLOCK_PORTS);
            let run = |from, to, is_open| PortRun::new(ports(from)..ports(to), slot, is_open);
            [run(first, middle, false), run(middle, end, true)]
        });
        runs.filter(|run| run.first < run.end).collect()
    }
}

impl Chain {
    /// Returns the first of its slots.
    pub(crate) const fn first_slot(&self) -> SlotId {
        self.first_slot
    }
}
