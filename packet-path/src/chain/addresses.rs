//! The external addresses of a chain's NATs and services, and the checks that none of them has two
//! uses.

use super::Chain;
use crate::config::chain::ChainConfigError;
use crate::config::static_mapping::one_of_each_block;
use crate::functions::balancer::load_balancer::LoadBalancer;
use crate::nf::source_check::{INSIDE_PREFIXES_MAX, SourceCheck};
use crate::packet::prefix::Prefix;
use core::net::Ipv4Addr;
use nearstate_placement::{StaticMap, StaticRange};
use nearstate_store::pools::spec::PoolSpecError;
use nearstate_store::{Address, PoolSpec};

impl Chain {
    /// Creates the check for the sources of packets.
    pub(super) fn source_check(&self, inside: &[Prefix]) -> Result<SourceCheck, ChainConfigError> {
        if inside.len() > INSIDE_PREFIXES_MAX {
            return Err(ChainConfigError::Inside(inside.len()));
        }
        let mut own = self.nat_addresses();
        let overlaps = |own: &Address| Some((own.ip(), inside.iter().find(|p| p.holds(own))?));
        if let Some((external, inside)) = own.iter().find_map(overlaps) {
            return Err(ChainConfigError::OwnInside { external, inside: *inside });
        }
        own.extend(self.service_addresses());
        Ok(SourceCheck::new(inside.to_vec(), &own))
    }

    /// Returns the external addresses of all NATs and services. No host has these addresses.
    #[must_use]
    pub fn external_addresses(&self) -> Vec<Address> {
        let mut all = self.nat_addresses();
        all.extend(self.service_addresses());
        all
    }

    /// Returns the addresses of the load balancer's services.
    #[must_use]
    pub fn service_addresses(&self) -> Vec<Address> {
        self.balancer().into_iter().flat_map(LoadBalancer::addresses).collect()
    }

    /// Returns the addresses of services and of their source NAT. The router answers pings to them.
    #[doc(hidden)]
    pub fn balancer_addresses(&self) -> Vec<Address> {
        let sources = self.service_map.iter().flat_map(|map| map.sources()).copied();
        sources.chain(self.service_addresses()).collect()
    }

    /// Returns the addresses of the pools and of the static mappings.
    #[doc(hidden)]
    pub fn nat_addresses(&self) -> Vec<Address> {
        let pools = self.pools.iter().flat_map(PoolSpec::own_addresses);
        let fixed = self.static_ranges().map(|range| range.first.external);
        pools.chain(fixed).map(|address| Address::v4(address.octets())).collect()
    }

    /// Checks that the NATs of the chain never use the same external endpoint.
    pub(super) fn check_nats(&self) -> Result<(), ChainConfigError> {
        for (at, pool) in self.pools.iter().enumerate() {
            let is_in = |address: &Ipv4Addr| {
                self.pools[..at].iter().find(|other| other.holds(*address)).map(PoolSpec::nat)
            };
            let twice = pool.own_addresses().find_map(|one| Some((one, is_in(&one)?)));
            if let Some((address, nat)) = twice {
                return Err(match nat == pool.nat() {
                    true => PoolSpecError::Twice(address).into(),
                    false => ChainConfigError::PoolsOverlap(address),
                });
            }
        }
        for range in self.static_ranges() {
            let mapping = range.first;
            let gives_out = |pool: &PoolSpec| match mapping.port {
                Some(_) => one_of_each_block(range.external_ports())
                    .any(|port| pool.gives_port(mapping.external, port)),
                None => pool.holds(mapping.external),
            };
            if self.pools.iter().any(gives_out) {
                return Err(ChainConfigError::Static {
                    external: mapping.external.to_string(),
                    why: "the pool of the other NAT gives out the ports of this address from 1024 \
                          on"
                    .to_owned(),
                });
            }
        }
        self.static_map().map(drop)
    }

    /// Whether a pool, a static mapping or a service has this external address.
    #[doc(hidden)]
    #[must_use]
    pub fn has_external(&self, address: core::net::Ipv4Addr) -> bool {
        self.pools.iter().any(|pool| pool.holds(address))
            || self.static_ranges().any(|range| range.first.external == address)
            || self
                .balancer()
                .is_some_and(|it| it.services().any(|it| it.1.ipv4() == Some(address)))
    }

    pub(crate) fn static_ranges(&self) -> impl Iterator<Item = StaticRange> + '_ {
        let of_nat = self.nat().into_iter().flat_map(|nat| nat.static_map().ranges());
        let of_nat64 = self.nat64().into_iter().flat_map(|nat| nat.static_map().ranges());
        of_nat.chain(of_nat64)
    }

    /// Returns the static mappings of all NATs.
    #[doc(hidden)]
    pub fn static_map(&self) -> Result<StaticMap, ChainConfigError> {
        let all: Vec<StaticRange> = self.static_ranges().collect();
        Ok(StaticMap::of_forwards(&all)?)
    }

    /// Returns the pools of all NATs.
    #[must_use]
    pub fn pools(&self) -> &[PoolSpec] {
        &self.pools
    }
}
