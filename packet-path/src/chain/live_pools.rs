//! The pools of NATs after changes of the settings: for the shards, which give out ports, and for
//! the chains of nodes and steerers.
//!
//! Both have the same rows. The shards keep all addresses that a NAT ever had. A chain does not
//! know the lost ones, so packets to them are routed.

use super::{Chain, parts};
use crate::config::address_plan::{AddressPlan, NAT_POOL, addresses_of, founding_rows, section};
use crate::config::chain::{ChainConfig, ChainConfigError};
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::port_tables::PortTables;
use nearstate_store::pools::pool_set::{PoolSet, PoolSetError};
use nearstate_store::{PoolId, PoolSpec};
use thiserror::Error;

/// Reasons why a chain cannot have the addresses of new settings.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LivePoolsError {
    /// The configuration is invalid.
    #[error(transparent)]
    Chain(#[from] ChainConfigError),
    /// The pools do not fit together.
    #[error(transparent)]
    Pools(#[from] PoolSetError),
}

/// The settings of a running cluster, as far as addresses depend on them.
#[derive(Clone, Copy, Debug)]
pub struct SettingsInForce<'a> {
    /// The settings with which the cluster was formed.
    pub first: &'a ChainConfig,
    /// The settings in force.
    pub newest: &'a ChainConfig,
    /// The plan of the settings in force.
    pub plan: &'a AddressPlan,
    /// Largest number of entries of a shard when the cluster was formed.
    pub formed_capacity: u32,
}

impl SettingsInForce<'_> {
    /// Creates the chain of the settings in force, for a cluster with `slots` slots and without
    /// tables of ports.
    ///
    /// # Errors
    /// If the configuration is invalid, or does not fit to the pools.
    pub fn chain(&self, slots: u32) -> Result<Chain, LivePoolsError> {
        PoolParts { settings: *self, tables: &PortTables::default() }.chain(slots)
    }

    /// Returns the largest number of entries of a shard.
    #[must_use]
    pub fn table_capacity(&self) -> u32 {
        self.formed_capacity.max(self.plan.table_capacity)
    }

    /// Returns the pools that all shards need in a cluster without tables of ports. `None` if they
    /// are the founding ones.
    ///
    /// # Errors
    /// If the first settings are invalid, or a slot has no ports.
    pub fn shard_pools(&self, slots: u32) -> Result<Option<PoolSet>, LivePoolsError> {
        PoolParts { settings: *self, tables: &PortTables::default() }.shard_pools(slots)
    }

    /// Returns a row with closing addresses, reserved blocks and limits of the settings in force.
    fn with_rules(&self, row: PoolSpec, tables: &PortTables) -> PoolSpec {
        let nat = row.nat().0;
        let closing = addresses_of(&self.plan.closing).chain(addresses_of(&self.plan.lost));
        let (blocks, second) = self.limits(nat);
        row.with_closing(closing)
            .with_reserved(section(self.newest, nat).forwarded().chain(tables.kept()))
            .with_blocks_per_holder_max(blocks)
            .with_second_address(second)
    }

    /// Returns the port blocks of a subscriber, and whether it may have a second address.
    fn limits(&self, nat: u8) -> (u16, bool) {
        let nat44 = self.newest.nat.as_ref().filter(|_| nat == NAT_POOL);
        let (blocks, second) = match (nat44, &self.newest.nat64) {
            (Some(nat), _) => (nat.port_blocks_per_subscriber, nat.second_address),
            (None, Some(nat)) => (nat.port_blocks_per_subscriber, nat.second_address),
            (None, None) => Default::default(),
        };
        let defaults = FoundingDefaults::Current;
        (defaults.port_blocks_or(blocks), second.unwrap_or(defaults.second_address()))
    }
}

/// All parts of the settings from which pools and chains are made.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct PoolParts<'a> {
    pub settings: SettingsInForce<'a>,
    pub tables: &'a PortTables,
}

impl PoolParts<'_> {
    /// Creates the chain of the settings in force.
    pub fn chain(&self, slots: u32) -> Result<Chain, LivePoolsError> {
        let SettingsInForce { newest, plan, .. } = self.settings;
        let config = plan.without_waiting(newest);
        let Some(pools) = self.shard_pools(slots)? else { return Ok(Chain::new(&config, slots)?) };
        let lost = || addresses_of(&plan.lost);
        let pools = pools.pools().iter().cloned().map(|pool| pool.without_addresses(lost()));
        Ok(Chain::with_pools(&config, slots, &pools.collect::<Vec<_>>())?)
    }

    /// Returns the pools that all shards need. `None` if they are the founding ones.
    pub fn shard_pools(&self, slots: u32) -> Result<Option<PoolSet>, LivePoolsError> {
        let version = self.settings.plan.version;
        if version == 0 {
            return Ok(None);
        }
        Ok(Some(PoolSet::new(version, self.settings.table_capacity(), self.rows(slots)?)?))
    }

    /// Returns the rows of all NATs, each NAT's first row before its others.
    pub fn rows(&self, slots: u32) -> Result<Vec<PoolSpec>, LivePoolsError> {
        let mut pools = Vec::new();
        let founded = founding_rows(self.settings.first);
        // The rest of the first chain takes long to create, and is not needed.
        for pool in &parts::first_pools(self.settings.first, slots)? {
            let later = founded.iter().chain(&self.settings.plan.rows);
            let later = later.filter(|row| row.nat == pool.id().0).map(|row| {
                pool.another_row(PoolId(row.pool), addresses_of(&row.addresses).collect())
            });
            for row in core::iter::once(Ok(pool.clone())).chain(later) {
                let row = row.and_then(|row| self.tables.applied_to(row));
                pools.push(self.settings.with_rules(row.map_err(PoolSetError::from)?, self.tables));
            }
        }
        Ok(pools)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nf::test_store::tuple;
    use core::net::Ipv4Addr;
    use nearstate_placement::Side;

    const SLOTS: u32 = 16;

    fn config(addresses: &str, forward: Option<&str>) -> ChainConfig {
        let mut text = format!("functions = [\"nat\"]\n[nat]\naddresses = [{addresses}]\n");
        if let Some(external) = forward {
            text.push_str(&format!(
                "[[nat.static]]\nexternal = \"{external}\"\ninside = \"10.0.0.5:443\"\n\
                 protocol = \"tcp\"\n"
            ));
        }
        toml::from_str(&text).unwrap()
    }

    #[test]
    fn a_cluster_goes_through_added_closing_and_lost_addresses_and_a_new_forward() {
        let first = config("'198.19.0.0/30'", None);
        let newest = config("'198.19.9.0/30'", Some("198.19.9.1:8443"));
        let plan = AddressPlan::default();
        let formed_capacity = 64;
        let force = SettingsInForce { first: &first, newest: &first, plan: &plan, formed_capacity };
        assert_eq!(force.shard_pools(SLOTS), Ok(None), "released nodes know the founding pools");
        assert_eq!(force.chain(SLOTS).unwrap().pools().len(), 1);

        let plan = plan.next(&first, (&first, &newest), 2).unwrap();
        let force = SettingsInForce { newest: &newest, plan: &plan, ..force };
        let set = force.shard_pools(SLOTS).unwrap().unwrap();
        assert_eq!((set.version(), set.pools().len()), (2, 2));
        assert_eq!(set.pools()[0].closing().len(), 4);
        assert!(!set.pools()[1].gives_port(Ipv4Addr::new(198, 19, 9, 1), 8443));
        let own = |chain: &Chain, external: &str| {
            chain.turns_round(Side::Inside, &tuple(6, "10.0.0.9:1", external))
        };
        let old = "198.19.0.1:2000";
        let forwarded = "198.19.9.1:8443";
        let waits = force.chain(SLOTS).unwrap();
        assert!(own(&waits, old) && own(&waits, forwarded));
        let is_forwarded = |chain: &Chain| {
            let slot = |side, tuple: &_| chain.steering(7).slot(chain.tenant(), side, tuple);
            slot(Side::Outside, &tuple(6, "192.0.2.1:1", forwarded))
                == slot(Side::Inside, &tuple(6, "10.0.0.5:443", "192.0.2.1:1"))
        };
        assert!(!is_forwarded(&waits));

        let plan = plan.after_mappings_ended(|_| true, |_| true).unwrap();
        let force = SettingsInForce { plan: &plan, ..force };
        assert_eq!(force.shard_pools(SLOTS).unwrap().as_ref(), Some(&set), "shards need no change");
        let done = force.chain(SLOTS).unwrap();
        assert!(!own(&done, old) && own(&done, forwarded) && is_forwarded(&done));
    }

    #[test]
    fn shards_of_a_cluster_without_nat_get_larger_tables() {
        let first: ChainConfig = toml::from_str("functions = [\"firewall\"]").unwrap();
        let plan = AddressPlan::default().with_table_capacity(500, 2);
        let force =
            |plan| SettingsInForce { first: &first, newest: &first, plan, formed_capacity: 64 };
        let set = force(&plan).shard_pools(SLOTS).unwrap().unwrap();
        assert_eq!((set.version(), set.entries_max(), set.pools().len()), (2, 500, 0));
        assert_eq!(force(&AddressPlan::default()).table_capacity(), 64);
        assert_eq!(AddressPlan::from_text(&plan.to_text()), Ok(plan));
    }
}
