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

/// By the id of the tenant: the next hops that answer no node.
#[doc(hidden)]
pub type DeadHops = BTreeMap<u16, BTreeSet<IpAddr>>;

/// The router and the chain of one table. The default has neither.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnSide {
    attachments: Vec<Attached>,
    /// The external addresses of the NATs, as few prefixes.
    pub(super) pools: Vec<IpNet>,
    pub(super) services: Vec<IpNet>,
    #[doc(hidden)]
    pub dead_hops: DeadHops,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Attached {
    config: RouterSide,
    is_outside: bool,
    /// The addresses that only this attachment carries.
    uplink: Vec<IpNet>,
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
        self.attachments.push(Attached { config: config.clone(), is_outside, uplink: Vec::new() });
    }

    /// Makes the last attachment the uplink of these addresses.
    #[doc(hidden)]
    pub fn set_uplink(&mut self, sources: &[Prefix]) {
        self.attachments
            .last_mut()
            .into_iter()
            .for_each(|it| it.uplink = sources.iter().map(network).collect());
        self.join_pools();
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

    /// Returns the attachment that has a peer on its link, or the longest static route to it.
    fn towards(&self, peer: IpAddr) -> Option<&Attached> {
        let longest = |it: &Attached| {
            let networks = it.config.addresses.iter().map(|own| &own.network);
            let all = networks.chain(it.config.routes.iter().map(|route| &route.to)).map(network);
            all.filter(|prefix| prefix.contains(&peer)).map(|prefix| prefix.prefix_len()).max()
        };
        self.attachments.iter().filter(|it| longest(it).is_some()).max_by_key(|it| longest(it))
    }

    /// Returns the networks of a peer's link, if it is on one.
    pub(super) fn link_of(&self, peer: IpAddr) -> Vec<IpNet> {
        let near = self.configs().filter(|it| it.is_on_link(peer));
        near.flat_map(|it| &it.addresses).map(|own| network(&own.network)).collect()
    }

    /// Returns the networks in which a peer may name next hops off its link. A reflector on the
    /// link needs static routes to them.
    pub(super) fn beyond_link(&self, peer: IpAddr, is_internal: bool) -> Vec<IpNet> {
        if self.address_towards(peer).is_none() {
            return vec![IpNet::V4(Default::default()), IpNet::V6(Default::default())];
        }
        let routes = self.towards(peer).into_iter().flat_map(|it| &it.config.routes);
        routes.filter(|it| is_internal && it.to.length() > 0).map(|it| network(&it.to)).collect()
    }

    /// Returns the static routes that would lead a peer's packets back: to itself, or from the
    /// outside to the outside.
    pub(super) fn returning_to(&self, peer: IpAddr) -> Vec<IpNet> {
        let Some(Attached { config, is_outside, .. }) = self.towards(peer) else {
            return Vec::new();
        };
        let back =
            config.routes.iter().filter(|it| it.via == peer || *is_outside && !it.is_blackhole());
        back.map(|it| network(&it.to)).collect()
    }

    /// Returns the addresses of the other uplinks, if a peer is on one.
    pub(super) fn foreign_to(&self, peer: IpAddr) -> Vec<IpNet> {
        let Some(own) = self.towards(peer).filter(|it| !it.uplink.is_empty()) else {
            return Vec::new();
        };
        self.attachments
            .iter()
            .filter(|it| it.uplink != own.uplink)
            .flat_map(|it| it.uplink.clone())
            .collect()
    }

    /// Writes the pools as few prefixes, of which none has addresses of two uplinks.
    pub(super) fn join_pools(&mut self) {
        let of_uplinks: Vec<_> =
            self.attachments.iter().flat_map(|it| IpNet::aggregate(&it.uplink)).collect();
        let mut waiting = IpNet::aggregate(&core::mem::take(&mut self.pools));
        while let Some(pool) = waiting.pop() {
            match of_uplinks.iter().any(|it| pool.contains(it) && pool != *it) {
                true => waiting.extend(pool.subnets(pool.prefix_len() + 1).into_iter().flatten()),
                false => self.pools.push(pool),
            }
        }
        self.pools.reverse();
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
    /// networks behind a NAT or a balancer are not exported. Routes by `dead` hops are left out.
    pub(super) fn routes(
        &self,
        keeps_hidden: bool,
        dead: Option<&BTreeSet<IpAddr>>,
    ) -> Vec<OwnRoute> {
        let mut all = BTreeMap::new();
        for Attached { config, is_outside, .. } in &self.attachments {
            let networks = config.addresses.iter().map(|own| &own.network);
            let live =
                config.routes.iter().filter(|it| dead.is_none_or(|all| !all.contains(&it.via)));
            for prefix in networks.chain(live.map(|it| &it.to)).map(network) {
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
