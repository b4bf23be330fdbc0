//! Decides what a node announces: the prefixes of its chain, and only while it can forward.

use crate::chain::{Chain, Function};
use crate::config::chain::ServiceConfig;
use crate::config::router::side_name;
use crate::functions::balancer::verdicts::Verdicts;
use crate::nf::topology::{Topology, Uplink};
use crate::packet::prefix::Prefix;
use crate::pipe::driver::Trouble;
use core::fmt;
use nearstate_placement::Side;
use nearstate_routing::IpNet;
use nearstate_store::Address;
use std::collections::BTreeSet;

pub(super) fn network(prefix: &Prefix) -> IpNet {
    IpNet::new_assert(prefix.address(), prefix.length())
}

/// What the chain has to offer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stock {
    /// The external addresses of the NATs, as few prefixes.
    pub(super) pools: Vec<IpNet>,
    /// For the attachment of each uplink, those of them that belong to no other uplink.
    pub(super) pools_by_uplink: Vec<(String, Vec<IpNet>)>,
    pub(super) services: Vec<IpNet>,
    /// Those of the services' addresses with a backend that is not known to be down.
    pub(super) live_services: Vec<IpNet>,
    pub(super) topology: Topology,
    pub(super) has_nat64: bool,
}

impl Stock {
    pub(crate) fn of(chain: &Chain, topology: Topology) -> Self {
        let addresses = chain.nat_addresses();
        let prefixes = |is_wanted: &dyn Fn(&&Address) -> bool| {
            IpNet::aggregate(&addresses.iter().filter(is_wanted).map(|it| it.ip().into()).collect())
        };
        let of_uplink = |own: &Uplink| {
            let others = topology.uplinks.iter().filter(|it| it.attachment != own.attachment);
            let foreign = others.flat_map(|it| &it.sources);
            (own.attachment.clone(), prefixes(&|it| !foreign.clone().any(|from| from.holds(it))))
        };
        let pools_by_uplink = topology.uplinks.iter().map(of_uplink).collect();
        let has_nat64 = chain.built_in().iter().any(|it| matches!(it, Function::Nat64(_)));
        Self { has_nat64, pools: prefixes(&|_| true), pools_by_uplink, topology, ..Self::default() }
    }

    /// Adds the addresses of tenants on the node's outside. They belong to no uplink.
    pub(crate) fn with_tenants(mut self, prefixes: &[Prefix]) -> Self {
        let of_uplinks = self.pools_by_uplink.iter_mut().map(|(_, pools)| pools);
        for pools in of_uplinks.chain([&mut self.pools]).filter(|_| !prefixes.is_empty()) {
            pools.extend(prefixes.iter().map(network));
            *pools = IpNet::aggregate(pools);
        }
        self
    }

    /// Sets the services. Each address is a prefix of its own, so that it can go alone.
    pub(crate) fn set_services(&mut self, services: &[ServiceConfig], verdicts: &Verdicts) {
        let addresses = |is_wanted: &dyn Fn(&&ServiceConfig) -> bool| {
            let wanted = services.iter().filter(is_wanted).map(|it| IpNet::from(it.address.ip()));
            wanted.collect::<BTreeSet<_>>().into_iter().collect()
        };
        self.services = addresses(&|_| true);
        self.live_services = addresses(&|service| !verdicts.are_all_down(service));
    }
}

/// Why a node announces nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Leaving,
    Drained,
    Cluster(Trouble),
    /// All interfaces of this side are down.
    LinksDown(Side),
    /// The side has needed peers, but neither their routes nor a default gateway that answers.
    NoRoutes(Side),
    /// Another member has an attachment that is down at this node.
    Outdone,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leaving => f.write_str("it leaves its cluster"),
            Self::Cluster(Trouble::Standby) => {
                f.write_str("another cluster or gateway has its addresses")
            }
            Self::Cluster(Trouble::Stalled) => f.write_str("a packet thread is stalled"),
            Self::Cluster(Trouble::CutOff) => f.write_str("it does not reach most other nodes"),
            Self::Drained => f.write_str("it is drained, until `nearstate undrain`"),
            Self::Outdone => f.write_str("a link or an uplink is down, which another node has"),
            Self::LinksDown(side) => write!(f, "its links {} are down", side_name(*side)),
            Self::NoRoutes(side) => write!(
                f,
                "it has no routes {}: those of its needed peers and default gateways there are \
                 missing, dead or unresolved, as `nearstate routes` shows",
                side_name(*side)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_gets_no_pool_of_another_uplink() {
        let config = "functions = ['nat']\nnat.addresses = ['198.19.0.0/30', '198.18.0.1']\n\
                      uplink = [{ attachment = 'a', addresses = ['198.19.0.0/31'] },\n\
                      { attachment = 'b', addresses = ['198.19.0.2/31'] }]";
        let chain = Chain::new(&toml::from_str(config).unwrap(), 16).unwrap();
        let found = Stock::of(&chain, chain.topology().clone()).pools_by_uplink;
        let found = found.iter().map(|(name, pools)| format!("{name} {pools:?}"));
        assert!(found.eq(["a [198.18.0.1/32, 198.19.0.0/31]", "b [198.18.0.1/32, 198.19.0.2/31]"]));
    }
}
