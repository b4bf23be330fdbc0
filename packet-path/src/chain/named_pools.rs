//! Creates the named pools of a NAT from its section, and checks that its rows can serve them.

use crate::config::address_plan::Addresses;
use crate::config::chain::nat_pools::listed;
use crate::config::chain::{ChainConfig, ChainConfigError, NatConfig};
use crate::config::port_tables::families::AVOIDABLE_ROWS;
use crate::functions::nat::nat44::address_pools::{AddressPool, AddressPools};
use crate::nf::rules::Selector;
use nearstate_placement::Side;
use nearstate_store::PoolSpec;

/// Most selectors of all pools. A new flow is compared with each.
const SELECTORS_MAX: usize = 256;

fn wrong(key: impl core::fmt::Display, message: impl Into<String>) -> ChainConfigError {
    ChainConfigError::Function { key: format!("nat.{key}"), message: message.into() }
}

/// Returns the pools of a NAT with these rows, or `None` if the shards alone choose its addresses.
pub(super) fn build(
    section: &NatConfig,
    config: &ChainConfig,
    rows: &[PoolSpec],
) -> Result<Option<AddressPools>, ChainConfigError> {
    if section.pools.is_empty() && !config.maps_connections() {
        return Ok(None);
    }
    let selectors = selectors(section, config)?;
    let mut rest = listed(&section.addresses);
    let mut named = Vec::new();
    for (at, pool) in section.pools.iter().enumerate() {
        if pool.name.is_empty() || section.pools[..at].iter().any(|it| it.name == pool.name) {
            return Err(wrong(format!("pool.{at}.name"), "give each pool a name of its own"));
        }
        let key = format!("pool.{at}.addresses");
        let addresses = listed(&pool.addresses);
        if addresses.is_empty() {
            return Err(wrong(key, "give the pool an address"));
        }
        if let Some(twice) = addresses.iter().find(|address| !rest.remove(address)) {
            let message = format!("{twice} is in two pools: give one pool the selectors of both");
            return Err(wrong(key, message));
        }
        if !config.maps_connections() {
            check_rows(&addresses, rows).map_err(|message| wrong(key, message))?;
        }
        named.push(AddressPool::new(&addresses, rows));
    }
    if rest.is_empty() {
        let message = "named pools have all addresses: add one for the flows that no pool selects";
        return Err(wrong("addresses", message));
    }
    Ok(Some(AddressPools::new(selectors, named, AddressPool::new(&rest, rows), rows.len())))
}

/// Returns each selector with the index of its pool.
fn selectors(
    section: &NatConfig,
    config: &ChainConfig,
) -> Result<Vec<(Selector, usize)>, ChainConfigError> {
    let mut all = Vec::new();
    if section.pools.is_empty() {
        return Ok(all);
    }
    let sets = config.sets()?;
    for (at, pool) in section.pools.iter().enumerate() {
        let key = format!("pool.{at}.match");
        if pool.selectors.is_empty() {
            return Err(wrong(key, "give a selector, such as `out any from 10.0.7.0/24`"));
        }
        if all.len() + pool.selectors.len() > SELECTORS_MAX {
            let message = format!("all pools have at most {SELECTORS_MAX} selectors: use sets");
            return Err(wrong(key, message));
        }
        for (line, text) in pool.selectors.iter().enumerate() {
            let key = format!("{key}.{line}");
            let selector =
                Selector::parse(text, &sets).map_err(|why| wrong(&key, why.to_string()))?;
            if selector.side() == Some(Side::Outside) {
                return Err(wrong(key, "only flows from inside get an address: begin with `out`"));
            }
            all.push((selector, at));
        }
    }
    Ok(all)
}

/// Checks that a request for a port can name the rows of these addresses, and no others.
fn check_rows(addresses: &Addresses, rows: &[PoolSpec]) -> Result<(), String> {
    if rows.len() > AVOIDABLE_ROWS {
        return Err(format!(
            "a NAT with port blocks tells at most {AVOIDABLE_ROWS} groups of addresses apart, and \
             this one would have {}: join pools, or wait until closing addresses have ended",
            rows.len()
        ));
    }
    for row in rows {
        let open = || row.own_addresses().filter(|it| row.is_open(*it));
        let Some(own) = open().find(|it| addresses.contains(it)) else { continue };
        if let Some(other) = open().find(|it| !addresses.contains(it)) {
            return Err(format!(
                "{own} shares its port blocks with {other}: give the pool both, or an address that \
                 the NAT has not had"
            ));
        }
        if row.allotted_runs().is_none() && row.blocks() < row.slots() {
            return Err("each slot needs a port block: add an address, or lower `slots`".to_owned());
        }
    }
    Ok(())
}
