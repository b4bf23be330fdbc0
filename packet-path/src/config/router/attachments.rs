//! Lists the attachments of a router, and checks that they fit together.

use super::{RouterConfig, RouterSide, side_name};
use crate::config::node::{NAME_BYTES_MAX, NodeConfig, NodeConfigError, range};
use crate::frame::LINKS_MAX;
use crate::nf::topology::{INSIDE, OUTSIDE};
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::prefix::Prefix;
use core::net::IpAddr;
use nearstate_placement::Side;
use std::collections::{BTreeMap, BTreeSet};

/// The largest number of attachments, with inside and outside.
pub const ATTACHMENTS_MAX: usize = 2048;
/// The largest number of gateways and BGP peers of all attachments together.
pub const GATEWAYS_MAX: usize = 1024;
/// The largest number of static neighbours of all attachments together.
const ALL_STATIC_NEIGHBOURS_MAX: usize = 8192;
const VLAN_MAX: u16 = 4094;

/// The names of a port's two interfaces. They are equal on a trunk.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct PortNames<'a> {
    pub(crate) inside: &'a str,
    pub(crate) outside: &'a str,
}

/// The interface of an attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkName<'a> {
    Inside,
    Outside,
    Further(&'a str),
}

/// An attachment with its name and its zone.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Named<'a> {
    pub name: &'a str,
    pub(crate) zone: &'a str,
    interface: &'a str,
    pub config: &'a RouterSide,
}

impl<'a> Named<'a> {
    pub(crate) fn link(&self, port: Option<PortNames<'_>>) -> LinkName<'a> {
        let is_trunk = port.is_some_and(|port| port.inside == port.outside);
        match self.interface {
            INSIDE => LinkName::Inside,
            OUTSIDE if is_trunk => LinkName::Inside,
            OUTSIDE => LinkName::Outside,
            name if port.is_some_and(|port| port.inside == name) => LinkName::Inside,
            name if port.is_some_and(|port| port.outside == name) => LinkName::Outside,
            name => LinkName::Further(name),
        }
    }

    /// Returns the error about a key of this attachment.
    pub(super) fn wrong(
        &self,
        key: &'static str,
        found: &impl ToString,
        expected: &str,
    ) -> NodeConfigError {
        let found = format!("{} at the attachment {}", found.to_string(), self.name);
        range(key, &found, expected)
    }

    fn check(&self) -> Result<(), NodeConfigError> {
        let RouterSide { vlan, node_addresses, addresses, advertisements, .. } = self.config;
        if let Some(vlan) = vlan.filter(|vlan| !(1..=VLAN_MAX).contains(vlan)) {
            return Err(self.wrong("vlan", &vlan, "from 1 to 4094, or left out for no tag"));
        }
        for (at, own) in node_addresses.iter().enumerate() {
            let is_in_network = addresses.iter().any(|it| it.network.holds(&(*own).into()));
            let is_reserved = addresses.iter().any(|it| it.network.reserves(*own));
            let expected = if node_addresses[..at].iter().any(|it| it.is_ipv4() == own.is_ipv4()) {
                "the only one of its IP version"
            } else if self.config.point_to_point().any(|it| it == *own) {
                continue;
            } else if addresses.iter().any(|shared| shared.address == *own) {
                "none of `addresses`: all nodes share those, and each needs its own"
            } else if !is_in_network || is_reserved {
                "the address of a host in a network of `addresses`"
            } else {
                continue;
            };
            return Err(self.wrong("node-addresses", own, expected));
        }
        advertisements.iter().try_for_each(|it| it.check(self.name, self.config))
    }
}

impl NodeConfig {
    /// Returns the addresses of this node's host, and of those of its seeds.
    pub(in crate::config) fn hosts(&self) -> impl Iterator<Item = IpAddr> {
        self.seeds().iter().chain([&self.listen]).map(|it| it.ip())
    }

    fn check_one_side(&self, router: &RouterConfig) -> Result<(), NodeConfigError> {
        if let Some(service) = self.chain.services().iter().find(|it| it.source_nat.is_empty()) {
            let found = format!("missing at the service {}", service.address);
            return Err(range("source_nat", &found, "there, unless the node has [router.outside]"));
        }
        if let Some(setting) = self.chain.needs_two_sides() {
            return Err(range("router.outside", &"missing", &format!("there for {setting}")));
        }
        for address in self.chain.services().iter().map(|it| it.address.ip()) {
            if router.inside.addresses.iter().any(|it| it.network.reserves(address)) {
                return Err(range("address", &address, "that of a host, and not of its network"));
            }
        }
        let is_shared =
            |host: &IpAddr| router.inside.addresses.iter().any(|it| it.address == *host);
        let Some(host) = self.chain.displaced_host(self.hosts()).or(self.hosts().find(is_shared))
        else {
            return Ok(());
        };
        let key = if host == self.listen.ip() { "listen" } else { "seeds" };
        let expected = "the host's alone: give services, `source_nat` and [router] free addresses";
        Err(range(key, &host, expected))
    }

    /// Checks `[router]`, and that the node has one if its chain needs it.
    pub(in crate::config) fn check_router(&self) -> Result<(), NodeConfigError> {
        if let Some(router) = &self.router {
            router.check_attachments(self.port_names())?;
            if router.has_one_side() {
                self.check_one_side(router)?;
            }
            router.check()?;
            router.check_sessions()?;
        } else if !self.chain.zones.is_empty() {
            return Err(NodeConfigError::Conflict(
                "[[chain.zone]] needs [router], which checks each source against its zone",
            ));
        }
        Ok(())
    }
}

impl RouterSide {
    /// Returns this node's own address of the same IP version as `other`.
    pub(crate) fn node_address_like(&self, other: IpAddr) -> Option<IpAddr> {
        self.node_addresses.iter().copied().find(|own| own.is_ipv4() == other.is_ipv4())
    }
}

impl RouterConfig {
    /// Returns inside, outside and the further attachments.
    #[doc(hidden)]
    pub fn named(&self) -> impl Iterator<Item = Named<'_>> + Clone {
        let of_side = |side| {
            let name = side_name(side);
            Named { name, zone: name, interface: name, config: self.side(side) }
        };
        let further = self.attachments.iter().map(|config| Named {
            name: config.name.as_deref().unwrap_or_default(),
            zone: config.zone.as_deref().unwrap_or_default(),
            interface: config.interface.as_deref().unwrap_or_default(),
            config,
        });
        [Side::Inside, Side::Outside].map(of_side).into_iter().chain(further)
    }

    /// Returns the interfaces beyond the port's two, in the order of their first attachments.
    pub(crate) fn further_links(&self, port: Option<PortNames<'_>>) -> Vec<&str> {
        let mut names = Vec::new();
        for attachment in self.named() {
            match attachment.link(port) {
                LinkName::Further(name) if !names.contains(&name) => names.push(name),
                _ => {}
            }
        }
        names
    }

    /// Checks names, interfaces, VLANs and networks of all attachments.
    #[doc(hidden)]
    pub fn check_attachments(&self, port: Option<PortNames<'_>>) -> Result<(), NodeConfigError> {
        self.check_names()?;
        self.named().try_for_each(|attachment| attachment.check())?;
        self.check_links(port)?;
        self.check_networks()?;
        let neighbours: usize = self.named().map(|it| it.config.neighbours.len()).sum();
        at_most("static neighbours", neighbours, ALL_STATIC_NEIGHBOURS_MAX)
    }

    fn check_names(&self) -> Result<(), NodeConfigError> {
        at_most("attachments", 2 + self.attachments.len(), ATTACHMENTS_MAX)?;
        let has_names =
            |it: &RouterSide| it.name.is_some() || it.zone.is_some() || it.interface.is_some();
        if has_names(&self.inside) || has_names(&self.outside) {
            return Err(NodeConfigError::Conflict(
                "`name`, `zone` and `interface` belong to [[router.attachment]]: [router.inside] \
                 and [router.outside] have the zones of their names, and the port's interfaces",
            ));
        }
        let mut names = BTreeSet::from([INSIDE, OUTSIDE]);
        for attachment @ Named { name, zone, interface, config } in self.named().skip(2) {
            if !is_name(name) || !names.insert(name) {
                let expected = "1 to 32 letters, digits and hyphens that no other attachment has";
                return Err(range("router.attachment.name", &format!("{name:?}"), expected));
            }
            let missing = |key, expected| Err(attachment.wrong(key, &"missing", expected));
            if !is_name(zone) {
                let expected = "`inside`, `outside`, or the name of a [[chain.zone]]";
                return Err(attachment.wrong("zone", &format!("{zone:?}"), expected));
            }
            if self.has_one_side() && zone != INSIDE {
                return Err(attachment.wrong("zone", &zone, "`inside` without [router.outside]"));
            }
            if interface.is_empty() {
                return missing("interface", "the name of an interface, `inside` or `outside`");
            }
            if config.addresses.is_empty() && !self.has_link_local_peer(name) {
                return missing("addresses", "the gateway's address, as in [\"10.0.1.1/24\"]");
            }
        }
        Ok(())
    }

    /// Checks that each frame has one attachment, and each interface one pair of addresses.
    fn check_links(&self, port: Option<PortNames<'_>>) -> Result<(), NodeConfigError> {
        let mut tags = BTreeMap::new();
        let mut macs: BTreeMap<LinkName<'_>, [Option<MacAddress>; 2]> = BTreeMap::new();
        for attachment in self.named().filter(|it| it.name != OUTSIDE || !self.has_one_side()) {
            let link = attachment.link(port);
            let config = attachment.config;
            if let (LinkName::Further(name), None) = (link, port) {
                let expected = "`inside` or `outside`: a port of this kind has no interfaces";
                return Err(attachment.wrong("interface", &name, expected));
            }
            if let Some(other) = tags.insert((link, config.vlan), attachment.name) {
                let found = config.vlan.map_or_else(|| "missing".to_owned(), |it| it.to_string());
                let expected = format!("another than that of {other}, on the same interface");
                return Err(attachment.wrong("vlan", &found, &expected));
            }
            let is_first = !macs.contains_key(&link);
            let known = macs.entry(link).or_insert([config.mac, config.node_mac]);
            for (key, own, known) in
                [("mac", config.mac, known[0]), ("node-mac", config.node_mac, known[1])]
            {
                if let Some(mac) = own.filter(|_| !is_first && own != known) {
                    let expected = "left out: the first attachment of an interface sets it for all";
                    return Err(attachment.wrong(key, &mac, expected));
                }
            }
            if let (Some(own), [Some(shared), Some(node)]) = (config.node_addresses.first(), *known)
                && shared == node
            {
                let expected = "left out while `node-mac` equals `mac`: it needs a second address";
                return Err(attachment.wrong("node-addresses", own, expected));
            }
        }
        at_most("interfaces", 2 + self.further_links(port).len(), LINKS_MAX)
    }

    /// Checks that a host has one attachment. Released versions let inside and outside overlap.
    fn check_networks(&self) -> Result<(), NodeConfigError> {
        let is_routed = |network: &Prefix| match network.address() {
            IpAddr::V4(first) => !first.is_link_local(),
            IpAddr::V6(first) => !first.is_unicast_link_local(),
        };
        let mut networks: Vec<(Prefix, usize, Named<'_>)> = Vec::new();
        for (at, attachment) in self.named().enumerate() {
            let own = attachment.config.addresses.iter().map(|own| own.network);
            networks.extend(own.filter(is_routed).map(|network| (network, at, attachment)));
        }
        networks.sort_by_key(|(it, ..)| (it.is_ipv4(), *it.span().start(), it.length()));
        for (position, (outer, at, first)) in networks.iter().enumerate() {
            let mut within = networks[position + 1..].iter().take_while(|it| outer.overlaps(&it.0));
            let is_other = |other: usize| other != *at && other.max(*at) >= 2;
            if let Some((inner, _, second)) = within.find(|(_, other, _)| is_other(*other)) {
                let expected = format!("a network that does not overlap {outer} at {}", first.name);
                return Err(second.wrong("addresses", inner, &expected));
            }
        }
        Ok(())
    }
}

pub(super) fn at_most(what: &str, count: usize, most: usize) -> Result<(), NodeConfigError> {
    if count <= most {
        return Ok(());
    }
    Err(range("router", &format!("one with {count} {what}"), &format!("one with at most {most}")))
}

pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}
