//! Links, neighbours and address families.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

/// The caller's number for an interface or a VLAN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u16);

#[doc(hidden)]
impl LinkId {
    const FAR: u16 = 1 << 15;

    /// Returns the number for peers and next hops that other routes on this link's side lead to.
    #[must_use]
    pub const fn far(self) -> Self {
        Self(self.0 | Self::FAR)
    }

    /// Reverses [`Self::far`].
    #[inline]
    #[must_use]
    pub const fn near(self) -> Self {
        Self(self.0 & !Self::FAR)
    }

    #[inline]
    pub const fn is_far(self) -> bool {
        self.0 & Self::FAR != 0
    }
}

/// The next hop of a route that discards its packets.
#[doc(hidden)]
pub const BLACKHOLE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);

/// An address on a link: a peer or a next hop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Neighbour {
    /// The link that reaches the neighbour.
    pub link: LinkId,
    /// Its address, which may be link-local.
    pub address: IpAddr,
}

/// A family of routes. Only the sessions of an [edge](crate::edge) have those with labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Family {
    /// IPv4 unicast.
    Ipv4,
    /// IPv6 unicast.
    Ipv6,
    /// IPv4 routes of VPNs (RFC 4364).
    Vpnv4,
    /// IPv6 routes of VPNs (RFC 4659).
    Vpnv6,
    /// IPv4 unicast with labels (RFC 8277).
    #[serde(rename = "ipv4-labelled", alias = "ipv4-labeled")]
    Ipv4Labelled,
}

/// A set of families. This type is part of the format of an edge's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Families(u8);

impl Families {
    /// Returns the families with a property.
    pub(crate) fn with(has_it: impl Fn(Family) -> bool) -> Self {
        Self(Family::ALL.into_iter().filter(|it| has_it(*it)).map(|it| 1 << it as u8).sum())
    }

    pub(crate) fn contains(self, family: Family) -> bool {
        self.0 & 1 << family as u8 != 0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl Family {
    pub(crate) const UNICAST: [Self; 2] = [Self::Ipv4, Self::Ipv6];
    pub(crate) const ALL: [Self; 5] =
        [Self::Ipv4, Self::Ipv6, Self::Vpnv4, Self::Vpnv6, Self::Ipv4Labelled];

    /// Tells whether the routes have labels.
    pub fn has_labels(self) -> bool {
        !Self::UNICAST.contains(&self)
    }

    pub(crate) fn is_vpn(self) -> bool {
        matches!(self, Self::Vpnv4 | Self::Vpnv6)
    }

    pub(crate) fn is_ipv6(self) -> bool {
        matches!(self, Self::Ipv6 | Self::Vpnv6)
    }

    /// Returns the family of an address.
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::Ipv4 } else { Self::Ipv6 }
    }

    /// Returns the name in configurations and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ipv4 => "ipv4",
            Self::Ipv6 => "ipv6",
            Self::Vpnv4 => "vpnv4",
            Self::Vpnv6 => "vpnv6",
            Self::Ipv4Labelled => "ipv4-labelled",
        }
    }

    #[doc(hidden)]
    pub fn default_route(self) -> IpNet {
        if self.is_ipv6() { IpNet::V6(Default::default()) } else { IpNet::V4(Default::default()) }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

pub(crate) fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// Tells whether a single host on a link can have this address.
pub(crate) fn is_host(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(address) => address.is_broadcast() || address.octets()[0] == 0,
        IpAddr::V6(address) => address.is_unspecified() || address.to_ipv4_mapped().is_some(),
    };
    !is_special && !address.is_loopback() && !address.is_multicast()
}
