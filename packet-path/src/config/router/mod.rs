//! The router's section of a node's configuration: its addresses on each side, and its routes.
//!
//! All nodes of a cluster have the same addresses, so a host has one gateway, whichever nodes are
//! alive. Each node may have its own routes, and addresses of its own for BGP and BFD.

mod advertisements;
mod attachments;
mod bgp;
#[cfg(test)]
mod error_tests;
mod peer_policy;
mod route;

pub use advertisements::Advertisements;
pub use attachments::{ATTACHMENTS_MAX, GATEWAYS_MAX};
pub(crate) use attachments::{LinkName, Named, PortNames, is_name};
pub use bgp::{BfdConfig, BgpConfig, BgpPeer};
pub(crate) use bgp::{PREPEND_MAX, check_asn};
pub(crate) use peer_policy::{PeerPolicy, peer_as};
pub use route::Route;

use crate::frame::FRAME_BYTES;
pub use crate::frame::side_name;
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::prefix::Prefix;
use crate::port::interface::MTU_MAX;
use core::fmt;
use core::net::IpAddr;
use core::str::FromStr;
use nearstate_placement::Side;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

/// The largest number of addresses on a side.
pub const ADDRESSES_MAX: usize = 16;
/// The largest number of static routes of an attachment.
pub const ROUTES_MAX: usize = 64;
/// The largest number of static neighbours on a side.
pub(crate) const STATIC_NEIGHBOURS_MAX: usize = 1024;
/// With this interval a backup takes over within 130 ms.
const POLL_MS: u64 = 20;
/// The smallest MTU. IPv6 requires links with at least this one (RFC 8200 section 5).
pub const MTU_MIN: usize = 1280;
const _: () = assert!(MTU_MAX < FRAME_BYTES && MTU_MIN < MTU_MAX);

/// The configuration of a node's router.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct RouterConfig {
    /// The side of the inside hosts.
    pub inside: RouterSide,
    /// The side of the outside. Without it, clients reach a balancer by the inside.
    #[serde(default, skip_serializing_if = "RouterSide::is_absent")]
    pub outside: RouterSide,
    /// Whether the router lowers the segment size of new TCP connections to fit the smaller link.
    #[serde(default = "yes", skip_serializing_if = "is_yes")]
    pub clamp_mss: bool,
    /// The interval at which a backup polls the active node of a switch. The default is 20 ms.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "crate::duration::optional_milliseconds"
    )]
    pub poll_ms: Option<u64>,
    /// Further interfaces and VLANs, each with a name and a zone.
    #[serde(default, rename = "attachment", skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<RouterSide>,
    /// The sessions by which the node attracts its traffic and learns routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bgp: Option<BgpConfig>,
    /// The timing of all BFD sessions.
    #[serde(default, skip_serializing_if = "BfdConfig::is_default")]
    pub bfd: BfdConfig,
}

const fn yes() -> bool {
    true
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
const fn is_yes(value: &bool) -> bool {
    *value
}

/// An attachment of the router: an interface, or one VLAN on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct RouterSide {
    /// The name of a further attachment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The zone of a further attachment: `inside`, `outside`, or one of the chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The interface of a further attachment. `inside` and `outside` stand for those of the port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The VLAN (IEEE 802.1Q). Without one the frames have no tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    /// The router's addresses, each with its network.
    pub addresses: Vec<InterfaceAddress>,
    /// The routes to other networks. Of several to one prefix, the first with an answering gateway
    /// applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The largest packet on the link. The default is that of the interface.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<usize>,
    /// The Ethernet address that all nodes share. The default is derived from the cluster's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<MacAddress>,
    /// The Ethernet address that only this node uses. The default is derived from the node's name.
    /// If it equals `mac`, the node uses no second address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_mac: Option<MacAddress>,
    /// The neighbours with a fixed Ethernet address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub neighbours: Vec<StaticNeighbour>,
    /// The addresses that only this node has, for BGP and BFD: at most one of each IP version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_addresses: Vec<IpAddr>,
    /// The sources of ICMP errors, if other networks would drop those from `addresses`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub icmp_sources: Vec<IpAddr>,
    /// The IPv6 router advertisements for the hosts on the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertisements: Option<Advertisements>,
}

/// A neighbour with a fixed Ethernet address, which the router never asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct StaticNeighbour {
    /// The IP address.
    pub address: IpAddr,
    /// The Ethernet address.
    pub mac: MacAddress,
}

/// An address of the router and its network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct InterfaceAddress {
    /// The address.
    pub address: IpAddr,
    /// The network.
    pub network: Prefix,
}

/// Reasons why the router's configuration is invalid.
#[derive(Debug, Error)]
pub enum RouterConfigError {
    /// A side has no address, so no host could reach the router.
    #[error("`router.{0}.addresses` is empty: give the gateway's address, as in \"10.0.0.1/24\"")]
    NoAddress(&'static str),
    /// A list has too many entries.
    #[error("`router.{side}.{key}` has {found} entries; there may be {most}")]
    TooMany {
        /// The side.
        side: &'static str,
        /// The key of the list.
        key: &'static str,
        /// The number of entries.
        found: usize,
        /// The largest number of entries.
        most: usize,
    },
    /// The MTU is not in the allowed range.
    #[error("`router.{side}.mtu` is {mtu}; it must be from {MTU_MIN} to {MTU_MAX}")]
    Mtu {
        /// The side.
        side: &'static str,
        /// The configured value.
        mtu: usize,
    },
    /// The next router of a route is in none of the side's networks.
    #[error(
        "`router.{side}.routes`: {route} goes through an address that is in none of the networks \
         of `router.{side}.addresses`; if it is on the link all the same, write \"{route} onlink\""
    )]
    FarGateway {
        /// The side.
        side: &'static str,
        /// The route.
        route: String,
    },
    /// The Ethernet address is a group address or zero.
    #[error("`router.{side}.mac` is {mac}: give the address of one station, as 02:00:00:00:00:01")]
    Mac {
        /// The side.
        side: &'static str,
        /// The configured value.
        mac: MacAddress,
    },
    /// The node's own Ethernet address is a group address or zero.
    #[error(
        "`router.{side}.node-mac` is {mac}: give the address of one station, as 02:00:00:00:00:01"
    )]
    NodeMac {
        /// The side.
        side: &'static str,
        /// The configured value.
        mac: MacAddress,
    },
    /// Two static neighbours have the same IP address.
    #[error("`router.{side}.neighbours` has {address} twice: keep one entry")]
    NeighbourTwice {
        /// The side.
        side: &'static str,
        /// The address.
        address: IpAddr,
    },
    /// The chain uses an address of the router as an external address.
    #[error(
        "the router's address {0} inside is an external address of the chain as well: take it out \
         of that pool, or give the router another one"
    )]
    OfChain(IpAddr),
}

impl RouterConfig {
    /// Returns the configuration of this side.
    #[must_use]
    pub const fn side(&self, side: Side) -> &RouterSide {
        match side {
            Side::Inside => &self.inside,
            Side::Outside => &self.outside,
        }
    }

    /// Returns the Ethernet address that all nodes of a cluster share on a side.
    #[must_use]
    pub fn shared_mac(&self, cluster: &str, side: Side) -> MacAddress {
        let derived = || MacAddress::drawn(0x02, &link_name(cluster, side));
        self.side(side).mac.unwrap_or_else(derived)
    }

    /// Whether the router has no outside.
    #[doc(hidden)]
    pub fn has_one_side(&self) -> bool {
        self.outside.is_absent() && !self.has_link_local_peer("outside")
    }

    pub(crate) fn poll_ms(&self) -> u64 {
        self.poll_ms.unwrap_or(POLL_MS)
    }

    /// Checks the configuration.
    ///
    /// # Errors
    /// Returns the first error in it.
    pub fn check(&self) -> Result<(), RouterConfigError> {
        let tables = ["inside", "outside"].into_iter().chain(core::iter::repeat("attachment"));
        for (table, it) in tables.zip(self.named()) {
            let may_lack =
                || self.has_link_local_peer(it.name) || table == "outside" && self.has_one_side();
            if it.config.addresses.is_empty() && !may_lack() {
                return Err(RouterConfigError::NoAddress(table));
            }
            it.config.check(table)?;
        }
        Ok(())
    }
}

/// Returns the Ethernet address that only one node uses on a side.
pub(crate) fn node_mac(cluster: &str, side: Side, node: &str) -> MacAddress {
    MacAddress::drawn(0x06, &format!("{}/{node}", link_name(cluster, side)))
}

/// Returns the shared address and the node's own on interfaces beyond the port's two. The names of
/// these interfaces may differ between nodes, so the addresses do not depend on them.
pub(crate) fn further_macs(cluster: &str, node: &str) -> [MacAddress; 2] {
    let name = format!("{cluster}/Further");
    [MacAddress::drawn(0x02, &name), MacAddress::drawn(0x06, &format!("{name}/{node}"))]
}

/// Returns the text from which the Ethernet addresses of a side are derived. Neighbours remember
/// these addresses over an upgrade, so the text never changes.
fn link_name(cluster: &str, side: Side) -> String {
    match side {
        Side::Inside => format!("{cluster}/Inside"),
        Side::Outside => format!("{cluster}/Outside"),
    }
}

impl RouterSide {
    /// Names a setting that release 0.3.0 cannot read in the file of a tenant.
    pub(crate) fn needs_level_3(&self) -> Option<&'static str> {
        let is_new = |it: &Route| it.weight > 0 || it.is_blackhole() && !it.is_onlink;
        let of_routes = self.routes.iter().any(is_new).then_some("`weight` or `blackhole`");
        of_routes.or(self.icmp_sources.first().map(|_| "`icmp-sources`"))
    }

    /// Whether its router advertisements configure hosts.
    pub(crate) fn serves_hosts(&self) -> bool {
        self.advertisements.as_ref().is_some_and(|it| {
            it.managed || it.other || !it.dns.is_empty() || !it.prefixes_on(self).is_empty()
        })
    }

    /// Returns the addresses in networks that have room for only one node beside its router.
    fn point_to_point(&self) -> impl Iterator<Item = IpAddr> {
        let is_small = |it: &&InterfaceAddress| {
            matches!(it.network.span().end() - it.network.span().start(), 1 | 3)
        };
        self.addresses.iter().filter(is_small).map(|it| it.address)
    }

    fn is_absent(&self) -> bool {
        *self == Self::default()
    }

    fn check(&self, side: &'static str) -> Result<(), RouterConfigError> {
        for (key, found, most) in [
            ("addresses", self.addresses.len(), ADDRESSES_MAX),
            ("routes", self.routes.len(), ROUTES_MAX),
            ("icmp-sources", self.icmp_sources.len(), 2),
            ("neighbours", self.neighbours.len(), STATIC_NEIGHBOURS_MAX),
        ] {
            if found > most {
                return Err(RouterConfigError::TooMany { side, key, found, most });
            }
        }
        if let Some(mtu) = self.mtu.filter(|mtu| !(MTU_MIN..=MTU_MAX).contains(mtu)) {
            return Err(RouterConfigError::Mtu { side, mtu });
        }
        if let Some(mac) = self.mac.filter(|mac| !is_of_station(*mac)) {
            return Err(RouterConfigError::Mac { side, mac });
        }
        if let Some(mac) = self.node_mac.filter(|mac| !is_of_station(*mac)) {
            return Err(RouterConfigError::NodeMac { side, mac });
        }
        let mut seen = BTreeSet::new();
        if let Some(again) = self.neighbours.iter().find(|one| !seen.insert(one.address)) {
            return Err(RouterConfigError::NeighbourTwice { side, address: again.address });
        }
        match self
            .routes
            .iter()
            .find(|route| !route.is_onlink && !route.is_blackhole() && !self.is_on_link(route.via))
        {
            Some(route) => Err(RouterConfigError::FarGateway { side, route: route.to_string() }),
            None => Ok(()),
        }
    }

    /// Whether a host is in a network of this side. Link-local addresses are on every link.
    pub(crate) fn is_on_link(&self, host: IpAddr) -> bool {
        let is_link_local = match host {
            IpAddr::V4(four) => four.is_link_local(),
            IpAddr::V6(six) => six.is_unicast_link_local(),
        };
        let is_of_family = |own: &&InterfaceAddress| own.address.is_ipv4() == host.is_ipv4();
        let mut own = self.addresses.iter().filter(is_of_family);
        is_link_local || own.any(|own| own.network.holds(&host.into()))
    }
}

/// Whether one station can have this Ethernet address.
fn is_of_station(mac: MacAddress) -> bool {
    !mac.is_group() && mac.0 != [0; 6]
}

impl FromStr for StaticNeighbour {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let example = "write 10.0.0.2 at 02:00:00:00:00:01";
        let [address, "at", mac] = text.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(example.to_owned());
        };
        let address =
            address.parse().map_err(|_| format!("'{address}' is not an IP address; {example}"))?;
        let mac = mac.parse()?;
        if !is_of_station(mac) {
            return Err(format!("{mac} is not the address of one station; {example}"));
        }
        Ok(Self { address, mac })
    }
}

impl fmt::Display for StaticNeighbour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.address, self.mac)
    }
}

impl FromStr for InterfaceAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let example = "write the router's address and its network's length, as in 10.0.0.1/24";
        let (address, length) = text.split_once('/').ok_or(example)?;
        let address: IpAddr =
            address.parse().map_err(|_| format!("'{address}' is not an IP address; {example}"))?;
        let length: u8 =
            length.parse().map_err(|_| format!("'{length}' is not a prefix length; {example}"))?;
        let network = Prefix::around(address, length).map_err(|error| error.to_string())?;
        if let Some(kind) = reserved_address(address, length) {
            return Err(format!("{address}/{length} is {kind}; {example}"));
        }
        Ok(Self { address, network })
    }
}

/// Returns why no host can have this address in its network: it is the network or broadcast
/// address.
fn reserved_address(address: IpAddr, length: u8) -> Option<&'static str> {
    let IpAddr::V4(address) = address else { return None };
    // Networks with one or two addresses have neither of them (RFC 3021).
    let host = u32::MAX.checked_shr(length.into()).filter(|host| *host > 1)?;
    match address.to_bits() & host {
        0 => Some("the network itself"),
        bits if bits == host => Some("the network's broadcast address"),
        _ => None,
    }
}

impl fmt::Display for InterfaceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.network.length())
    }
}

macro_rules! as_text {
    ($($name:ident)*) => {$(
        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    )*};
}

as_text!(InterfaceAddress Route StaticNeighbour);

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::Address;

    const GOOD: &str = r#"
        [inside]
        addresses = ["10.0.0.1/24", "2001:db8:1::1/64"]
        routes = ["10.1.0.0/16 via 10.0.0.2", "10.2.0.0/16 via 10.9.9.9 onlink"]
        neighbours = ["10.0.0.2 at 02:00:00:00:00:07", "10.0.0.3 at 02:00:00:00:00:08"]
        node-mac = "06:00:00:00:00:01"
        mac = "02:00:5e:00:00:01"
        [outside]
        addresses = ["192.0.2.2/28"]
        routes = ["default via 192.0.2.1"]
        mtu = 1400
    "#;

    #[test]
    fn a_valid_configuration_is_read_and_written_back() {
        let config: RouterConfig = toml::from_str(GOOD).unwrap();
        config.check().unwrap();
        assert_eq!(config.outside.routes[0].to.to_string(), "0.0.0.0/0");
        assert!(config.inside.addresses[0].network.holds(&Address::v4([10, 0, 0, 77])));
        let text = toml::to_string(&config).unwrap();
        assert!(text.contains("default via 192.0.2.1") && text.contains("2001:db8:1::1/64"));
        assert_eq!(toml::from_str::<RouterConfig>(&text).unwrap(), config);
    }

    #[test]
    fn an_error_names_the_wrong_setting() {
        for (from, to, said) in [
            ("192.0.2.2/28", "192.0.2.2", "its network's length, as in 10.0.0.1/24"),
            ("192.0.2.2/28", "192.0.2.2/33", "at most 32 bits"),
            ("192.0.2.2/28", "192.0.2.0/28", "192.0.2.0/28 is the network itself"),
            ("192.0.2.2/28", "192.0.2.15/28", "is the network's broadcast address"),
            ("\"192.0.2.2/28\"", "", "`router.outside.addresses` is empty"),
            ("default via 192.0.2.1", "default 192.0.2.1", "write 10.1.0.0/16 via"),
            ("default via 192.0.2.1", "default via 192.0.2.17", "in none of the networks"),
            ("default via 192.0.2.1", "::/0 via 192.0.2.1", "different IP versions"),
            ("mtu = 1400", "mtu = 10000", "from 1280 to"),
            ("02:00:5e", "03:00:5e", "the address of one station"),
            ("02:00:5e", "02-00-5e", "is not an Ethernet address"),
            (" onlink", "", "write \"10.2.0.0/16 via 10.9.9.9 onlink\""),
            ("06:00", "07:00", "`router.inside.node-mac` is 07:"),
            ("10.0.0.3 at", "10.0.0.2 at", "has 10.0.0.2 twice"),
            ("10.0.0.3 at", "10.0.0.3", "write 10.0.0.2 at 02:"),
            ("3 at 02", "3 at 03", "not the address of one station"),
            ("mtu = 1400", "mtus = 1400", "unknown field"),
        ] {
            assert!(GOOD.contains(from), "the test replaces nothing");
            let read = toml::from_str::<RouterConfig>(&GOOD.replace(from, to));
            let message = match read {
                Err(error) => error.to_string(),
                Ok(config) => config.check().unwrap_err().to_string(),
            };
            assert!(message.contains(said), "{message:?} does not say {said:?}");
        }
    }
}
