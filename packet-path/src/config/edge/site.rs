//! What the edge itself reaches in one table: attachments, and the addresses of a chain.

use crate::config::chain::{ChainConfig, ZoneSide};
use crate::config::router::RouterSide;
use crate::config::tenant::TenantFile;
use crate::nf::topology::OUTSIDE;
use crate::packet::prefix::Prefix;
use core::net::IpAddr;
use nearstate_routing::IpNet;
use nearstate_routing::edge::OwnRoute;
use std::collections::{BTreeMap, BTreeSet};

/// The largest packet of a session, unless its attachment has a smaller MTU.
const MTU_USUAL: usize = 1500;
/// The same beyond the links. Sessions hear no ICMP errors, so they stay below usual MTUs.
const MTU_FAR: usize = 1280;

pub(super) fn network(prefix: &Prefix) -> IpNet {
    IpNet::new_assert(prefix.address(), prefix.length())
}

/// The router and the chain of one table. The default has neither.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnSide {
    attachments: Vec<Attached>,
    /// The external addresses of the NATs, as few prefixes.
    pub(super) pools: Vec<IpNet>,
    pub(super) services: Vec<IpNet>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Attached {
    config: RouterSide,
    is_outside: bool,
}

impl OwnSide {
    /// Returns a side with these addresses of NATs and of services, and without attachments.
    #[doc(hidden)]
    pub fn new(pools: Vec<IpNet>, services: impl IntoIterator<Item = IpAddr>) -> Self {
        let services = BTreeSet::from_iter(services).into_iter().map(IpNet::from).collect();
        Self { pools: IpNet::aggregate(&pools), services, ..Self::default() }
    }

    #[doc(hidden)]
    pub fn attach(&mut self, config: &RouterSide, is_outside: bool) {
        self.attachments.push(Attached { config: config.clone(), is_outside });
    }

    pub(super) fn of_tenant(file: &TenantFile, pools: Vec<IpNet>) -> Self {
        let mut own = Self::new(pools, file.chain.services().iter().map(|it| it.address.ip()));
        // Only the stand-in for a missing outside has no VLAN.
        for it in file.router().named().filter(|it| it.config.vlan.is_some()) {
            own.attach(it.config, is_outer_zone(&file.chain, it.zone));
        }
        own
    }

    /// Whether the router has attachments.
    #[doc(hidden)]
    pub const fn has_router(&self) -> bool {
        !self.attachments.is_empty()
    }

    fn configs(&self) -> impl Iterator<Item = &RouterSide> {
        self.attachments.iter().map(|it| &it.config)
    }

    /// Returns the addresses that all nodes share.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.configs().flat_map(|it| &it.addresses).map(|own| own.address)
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = IpNet> {
        self.configs().flat_map(|it| &it.addresses).map(|own| network(&own.network))
    }

    /// Whether all nodes share an address.
    pub(super) fn has(&self, address: IpAddr) -> bool {
        self.addresses().any(|own| own == address)
    }

    /// Whether one node, a gateway or the chain has an address.
    pub(super) fn is_taken(&self, address: IpAddr) -> bool {
        let is_named = |it: &RouterSide| {
            it.node_addresses.contains(&address) || it.routes.iter().any(|it| it.via == address)
        };
        self.configs().any(is_named) || self.externals().any(|it| it.contains(&address))
    }

    /// Whether a neighbour is on an outside link. Only those carry labels.
    pub(super) fn is_outside(&self, neighbour: IpAddr) -> bool {
        self.attachments.iter().any(|it| it.is_outside && it.config.is_on_link(neighbour))
    }

    /// Whether a static route names a neighbour. Only then do nodes notice its silence.
    pub(super) fn is_gateway(&self, neighbour: IpAddr) -> bool {
        self.configs().flat_map(|it| &it.routes).any(|it| it.via == neighbour)
    }

    /// Returns the shared address in the network of a neighbour.
    pub(super) fn address_towards(&self, neighbour: IpAddr) -> Option<IpAddr> {
        let mut all = self.configs().flat_map(|it| &it.addresses);
        all.find(|own| own.network.holds(&neighbour.into())).map(|own| own.address)
    }

    /// Returns the largest packet to a peer. It does not depend on a node's interfaces.
    pub(super) fn mtu_towards(&self, peer: IpAddr) -> u16 {
        let near = self.configs().find(|it| it.is_on_link(peer));
        let smallest = || self.configs().filter_map(|it| it.mtu).chain([MTU_FAR]).min();
        near.map_or_else(smallest, |it| it.mtu).unwrap_or(MTU_USUAL).min(MTU_USUAL) as u16
    }

    pub(super) fn externals(&self) -> impl Iterator<Item = IpNet> {
        self.pools.iter().chain(&self.services).copied()
    }

    /// Whether a NAT or a balancer stands for the inside hosts of this prefix's IP version.
    pub(super) fn hides(&self, prefix: IpNet) -> bool {
        self.externals().any(|it| it.addr().is_ipv4() == prefix.addr().is_ipv4())
    }

    /// Returns the networks, static routes and external addresses. With `keeps_hidden` the
    /// networks behind a NAT or a balancer are not exported.
    pub(super) fn routes(&self, keeps_hidden: bool) -> Vec<OwnRoute> {
        let mut all = BTreeMap::new();
        for Attached { config, is_outside } in &self.attachments {
            let networks = config.addresses.iter().map(|own| &own.network);
            for prefix in networks.chain(config.routes.iter().map(|it| &it.to)).map(network) {
                *all.entry(prefix).or_default() |=
                    *is_outside || !(keeps_hidden && self.hides(prefix));
            }
        }
        all.extend(self.externals().map(|prefix| (prefix, true)));
        all.into_iter().map(|(prefix, is_exported)| OwnRoute::new(prefix, is_exported)).collect()
    }
}

fn is_outer_zone(chain: &ChainConfig, zone: &str) -> bool {
    zone == OUTSIDE || chain.zones.iter().any(|it| it.name == zone && it.side == ZoneSide::Outside)
}
