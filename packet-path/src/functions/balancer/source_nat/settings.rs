//! Checks the addresses of a service's source NAT.

use super::ports::SLOTS_MAX;
use crate::config::chain::{ChainConfig, ServiceConfig};
use crate::extension::Setup;
use crate::packet::{is_martian_source_v4, is_martian_source_v6};
use core::net::IpAddr;
use nearstate_store::Address;
use std::collections::BTreeSet;

/// Most addresses of one service.
const ADDRESSES_MAX: usize = 64;

/// Returns the addresses of NATs, services, backends and the hosts of static mappings.
pub(super) fn addresses_in_use(setup: &Setup<'_>) -> BTreeSet<Address> {
    let chain = setup.built();
    let backends = setup.chain().services().iter().flat_map(|service| &service.backends);
    let mapped = chain.static_ranges().map(|range| range.first.inside);
    let hosts = backends.map(|backend| backend.endpoint.ip()).chain(mapped);
    hosts.map(Address::from).chain(chain.external_addresses()).collect()
}

/// Returns the distinct addresses of a service, or what is wrong with them.
pub(super) fn addresses(
    service: &ServiceConfig,
    chain: &ChainConfig,
    in_use: &BTreeSet<Address>,
    slots: u32,
) -> Result<Vec<Address>, String> {
    if slots > SLOTS_MAX {
        return Err(format!(
            "each slot needs ports of its own, and {slots} slots would get too few; form the \
             cluster with at most {SLOTS_MAX}"
        ));
    }
    let all: BTreeSet<IpAddr> = service.source_nat.iter().copied().collect();
    if all.len() > ADDRESSES_MAX {
        return Err(format!("it has {} addresses; give at most {ADDRESSES_MAX}", all.len()));
    }
    let checked = |address: IpAddr| {
        let why = if address.to_canonical().is_ipv4() != service.address.is_ipv4() {
            "has another IP version than the service"
        } else if !is_routed(address) {
            "can get no answers through a router"
        } else if chain.inside.iter().any(|network| network.reserves(address.to_canonical())) {
            "is the first or the broadcast address of a network in `chain.inside`"
        } else if in_use.contains(&address.into()) {
            "belongs to a NAT, a service or a host"
        } else {
            return Ok(address.into());
        };
        Err(format!("{address} {why}; give the gateway's inside address, or a free one beside it"))
    };
    all.into_iter().map(checked).collect()
}

const fn is_routed(address: IpAddr) -> bool {
    !match address.to_canonical() {
        IpAddr::V4(it) => it.is_link_local() || is_martian_source_v4(it.octets()),
        IpAddr::V6(it) => it.is_unicast_link_local() || is_martian_source_v6(it.octets()),
    }
}
