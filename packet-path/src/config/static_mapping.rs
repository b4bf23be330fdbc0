//! Static mappings of a NAT in the configuration, and their checks.
//!
//! ```toml
//! [[nat.static]]                  # a port of an external address
//! external = "198.19.0.1:443"
//! inside = "10.0.0.5:8443"
//! protocol = "tcp"
//! [[nat.static]]                  # a range of ports
//! external = "198.19.0.1:5000-5099"
//! inside = "10.0.0.6:6000-6099"   # or only the first port
//! protocol = "udp"
//! [[nat.static]]                  # a whole address, for all protocols
//! external = "203.0.113.9"
//! inside = "10.0.0.9"
//! [[nat64.static]]                # a NAT64 has IPv6 addresses inside
//! external = "198.19.1.1:443"
//! inside = "[2001:db8::5]:8443"
//! protocol = "tcp"
//! ```
//!
//! The pool never gives out an external endpoint of a static mapping. Its address is not in the
//! pool, or the pool reserves the block of its port. So no port has two holders (RFC 4787 REQ-3).

use crate::config::chain::{ChainConfigError, ItemName, ServiceProtocol};
use crate::packet::parsed::IpVersion;
use core::fmt;
use core::net::{IpAddr, SocketAddr};
use core::ops::RangeInclusive;
use core::str::FromStr;
use nearstate_placement::StaticMapping;
use nearstate_store::PoolSpec;
use nearstate_store::pools::spec::BLOCK_PORTS;
use serde::{Deserialize, Serialize};

/// An address, or one of its ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StaticEnd {
    /// The address.
    pub address: IpAddr,
    /// The port, or `None` for the whole address.
    pub port: Option<u16>,
}

impl FromStr for StaticEnd {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(end) = text.parse::<SocketAddr>() {
            return match end.port() {
                0 => Err(format!("'{text}': there is no port 0")),
                port => Ok(Self { address: end.ip(), port: Some(port) }),
            };
        }
        let address = text.parse().map_err(|_| {
            format!("'{text}' is neither an address nor one with a port, as 10.0.0.5:443")
        })?;
        Ok(Self { address, port: None })
    }
}

impl TryFrom<String> for StaticEnd {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for StaticEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => SocketAddr::new(self.address, port).fmt(f),
            None => write!(f, "{}", self.address),
        }
    }
}

impl From<StaticEnd> for String {
    fn from(end: StaticEnd) -> Self {
        end.to_string()
    }
}

/// An address, one of its ports, or a range of them such as `10.0.0.5:5000-5099`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct StaticPorts {
    /// The address, with the first port.
    pub first: StaticEnd,
    /// The number of ports after the first one.
    pub further_ports: u16,
}

impl StaticPorts {
    /// Returns the ports, or `None` for a whole address.
    #[must_use]
    pub fn ports(self) -> Option<RangeInclusive<u16>> {
        self.first.port.map(|first| first..=first.saturating_add(self.further_ports))
    }
}

impl FromStr for StaticPorts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((first, last)) = text.split_once('-') else {
            return Ok(Self { first: text.parse()?, further_ports: 0 });
        };
        let wrong =
            || format!("'{text}' is no address with a range of ports, as 10.0.0.5:5000-5099");
        let first: StaticEnd = first.trim().parse().map_err(|_| wrong())?;
        let last: u16 = last.trim().parse().map_err(|_| wrong())?;
        let further_ports = last.checked_sub(first.port.ok_or_else(wrong)?);
        let further_ports =
            further_ports.ok_or_else(|| format!("'{text}': put the lower port first"))?;
        Ok(Self { first, further_ports })
    }
}

impl TryFrom<String> for StaticPorts {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for StaticPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ports().filter(|_| self.further_ports > 0) {
            Some(ports) => write!(f, "{}-{}", self.first, ports.end()),
            None => self.first.fmt(f),
        }
    }
}

impl From<StaticPorts> for String {
    fn from(ports: StaticPorts) -> Self {
        ports.to_string()
    }
}

/// Refuses several external ports that lead to an inside range of one port, such as `1234-1234`.
///
/// The parser takes that for the first port of a range, as stored documents of releases need.
///
/// # Errors
/// Returns the reason.
#[doc(hidden)]
pub fn check_single_port(external: &str, inside: &str) -> Result<(), String> {
    let further_ports = |text: &str| text.parse::<StaticPorts>().map(|it| it.further_ports);
    if inside.contains('-') && matches!([external, inside].map(further_ports), [Ok(1..), Ok(0)]) {
        return Err(unequal_ranges(external, inside));
    }
    Ok(())
}

/// Does [`check_single_port`] for all static mappings of a new document with a `[chain]`.
///
/// # Errors
/// Returns the reason.
#[doc(hidden)]
pub fn check_single_ports(document: &str) -> Result<(), String> {
    // Parsing a large document takes long, and few have such a range.
    let is_single = |word: &str| word.split_once('-').is_some_and(|(a, b)| a.trim() == b.trim());
    if !document.split([':', '"', '\'']).any(is_single) {
        return Ok(());
    }
    let document: toml::Table = document.parse().unwrap_or_default();
    let mappings = |nat| document.get("chain")?.get(nat)?.get("static")?.as_array();
    for mapping in ["nat", "nat64"].into_iter().filter_map(mappings).flatten() {
        let text = |key| mapping.get(key).and_then(toml::Value::as_str).unwrap_or_default();
        check_single_port(text("external"), text("inside"))?;
    }
    Ok(())
}

fn unequal_ranges(external: impl fmt::Display, inside: impl fmt::Display) -> String {
    format!("{external} and {inside} have different numbers of ports; give both the same")
}

/// Returns the first port of a range in each port block that it touches.
pub(crate) fn one_of_each_block(ports: RangeInclusive<u16>) -> impl Iterator<Item = u16> {
    let (first, last) = ports.into_inner();
    (first / BLOCK_PORTS..=last / BLOCK_PORTS).map(move |block| first.max(block * BLOCK_PORTS))
}

/// A static mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Written", into = "Written")]
pub struct StaticConfig {
    /// Its name.
    pub name: Option<ItemName>,
    /// The external endpoint.
    pub external: StaticEnd,
    /// The inside endpoint that it belongs to.
    pub inside: StaticEnd,
    /// The protocol of the ports. A mapping of a whole address has none.
    pub protocol: Option<ServiceProtocol>,
    /// The number of ports after these two that are mapped alike.
    pub further_ports: u16,
}

/// A static mapping as a configuration has it.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<ItemName>,
    external: StaticPorts,
    inside: StaticPorts,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    protocol: Option<ServiceProtocol>,
}

impl TryFrom<Written> for StaticConfig {
    type Error = String;

    fn try_from(Written { name, external, inside, protocol }: Written) -> Result<Self, String> {
        let further_ports = external.further_ports;
        if ![0, further_ports].contains(&inside.further_ports) {
            return Err(unequal_ranges(external, inside));
        }
        Ok(Self { name, external: external.first, inside: inside.first, protocol, further_ports })
    }
}

impl From<StaticConfig> for Written {
    fn from(config: StaticConfig) -> Self {
        let mut inside = config.inside_ports();
        // The first port says all, also about a range that `checked` refuses.
        inside.further_ports = 0;
        Self {
            name: config.name,
            external: config.external_ports(),
            inside,
            protocol: config.protocol,
        }
    }
}

impl StaticConfig {
    /// Returns the mapping for comparisons, so that a new name does not make it a new mapping.
    pub(crate) const fn unnamed(&self) -> Self {
        Self { name: None, ..*self }
    }

    /// Returns the external endpoint with its range.
    #[must_use]
    pub const fn external_ports(&self) -> StaticPorts {
        StaticPorts { first: self.external, further_ports: self.further_ports }
    }

    /// Returns the inside endpoint with its range.
    #[must_use]
    pub const fn inside_ports(&self) -> StaticPorts {
        StaticPorts { first: self.inside, further_ports: self.further_ports }
    }

    /// Whether this mapping has all external ports of another one.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let both = self.external_ports().ports().zip(other.external_ports().ports());
        (self.external.address, self.protocol) == (other.external.address, other.protocol)
            && both.is_some_and(|(own, it)| own.contains(it.start()) && own.contains(it.end()))
    }

    /// Returns a mapping that a chain has accepted, in the form of a [`StaticMap`]'s rows.
    ///
    /// [`StaticMap`]: nearstate_placement::StaticMap
    #[doc(hidden)]
    #[must_use]
    pub fn range(&self) -> Option<nearstate_placement::StaticRange> {
        let IpAddr::V4(external) = self.external.address else { return None };
        let port = self.protocol.zip(self.external.port.zip(self.inside.port));
        let port = port.map(|(protocol, (outer, inner))| (protocol.number(), outer, inner));
        let first = StaticMapping { external, inside: self.inside.address, port };
        Some(nearstate_placement::StaticRange::new(first, self.further_ports))
    }

    /// Checks a mapping against the NAT's pool and the IP version of its inside hosts.
    ///
    /// # Errors
    /// Returns the reason why the mapping is invalid.
    pub fn checked(
        &self,
        pool: &PoolSpec,
        family: IpVersion,
    ) -> Result<StaticMapping, ChainConfigError> {
        let Self { external, inside, protocol, further_ports, .. } = *self;
        let wrong = |why: &str| {
            let external = self.external_ports().to_string();
            Err(ChainConfigError::Static { external, why: why.to_owned() })
        };
        let port = match (external.port, inside.port, protocol) {
            (None, None, None) => None,
            (Some(outer), Some(inner), _) if further_ports > u16::MAX - outer.max(inner) => {
                return wrong("its ports would end above 65535; begin at a lower one");
            }
            (Some(outer), Some(inner), Some(protocol)) => Some((protocol.number(), outer, inner)),
            (Some(_), Some(_), None) => return wrong("ports need a protocol, \"tcp\" or \"udp\""),
            (None, None, Some(_)) => {
                return wrong("a whole address has no protocol; leave it out, or give both ports");
            }
            _ => return wrong("give a port to both ends or to none"),
        };
        let IpAddr::V4(address) = external.address else {
            return wrong("its external address is not an IPv4 address");
        };
        match (family, inside.address) {
            (IpVersion::V4, IpAddr::V4(inside)) if pool.holds(inside) => {
                return wrong("its inside address is in the pool");
            }
            (IpVersion::V4, IpAddr::V4(_)) | (IpVersion::V6, IpAddr::V6(_)) => {}
            (IpVersion::V4, IpAddr::V6(_)) => {
                return wrong(
                    "its inside address is an IPv6 address; such mappings belong to [chain.nat64]",
                );
            }
            (IpVersion::V6, IpAddr::V4(_)) => {
                return wrong(
                    "its inside address is an IPv4 address; such mappings belong to [chain.nat]",
                );
            }
        }
        if pool.holds(address) && external.port.is_none() {
            return wrong(
                "the pool gives out ports of this address; name a port, or an address that is not \
                 in the pool",
            );
        }
        Ok(StaticMapping { external: address, inside: inside.address, port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::PoolId;

    fn config(external: &str, inside: &str, protocol: Option<ServiceProtocol>) -> StaticConfig {
        let end = |text: &str| text.parse().unwrap();
        StaticConfig {
            name: None,
            external: end(external),
            inside: end(inside),
            protocol,
            further_ports: 0,
        }
    }

    #[test]
    fn static_mappings_are_checked_against_the_pool_and_the_ip_version() {
        let tcp = Some(ServiceProtocol::Tcp);
        let pool = PoolSpec::new(PoolId(0), vec![[198, 19, 0, 1].into()], 16, 4).unwrap();
        let rows = [
            (config("198.19.0.1:443", "10.0.0.5:8443", tcp), Ok(Some((6, 443, 8443)))),
            (config("203.0.113.9:8443", "10.0.0.5:8443", tcp), Ok(Some((6, 8443, 8443)))),
            (config("203.0.113.9", "10.0.0.9", None), Ok(None)),
            (config("198.19.0.1:8443", "10.0.0.5:443", tcp), Ok(Some((6, 8443, 443)))),
            (config("198.19.0.1", "10.0.0.5", None), Err("name a port")),
            (config("203.0.113.9:1", "10.0.0.5:1", None), Err("ports need a protocol")),
            (config("203.0.113.9", "10.0.0.5", tcp), Err("leave it out")),
            (config("203.0.113.9:1", "10.0.0.5", tcp), Err("both ends or to none")),
            (config("203.0.113.9", "198.19.0.1", None), Err("its inside address is in the pool")),
            (config("203.0.113.9", "2001:db8::5", None), Err("belong to [chain.nat64]")),
            (config("2001:db8::5", "10.0.0.5", None), Err("not an IPv4 address")),
        ];
        for (config, expected) in rows {
            match (config.checked(&pool, IpVersion::V4), expected) {
                (Ok(mapping), Ok(port)) => assert_eq!(mapping.port, port, "{config:?}"),
                (Err(error), Err(words)) => {
                    assert!(error.to_string().contains(words), "{config:?}: {error}");
                }
                (found, _) => panic!("{config:?}: {found:?}"),
            }
        }
        let six = config("198.19.0.1:443", "[2001:db8::5]:8443", tcp);
        assert_eq!(six.checked(&pool, IpVersion::V6).unwrap().port, Some((6, 443, 8443)));
        let four = config("203.0.113.9", "10.0.0.5", None).checked(&pool, IpVersion::V6);
        assert!(four.unwrap_err().to_string().contains("belong to [chain.nat]"));
    }

    #[test]
    fn endpoints_are_read_and_written_back() {
        for text in ["10.0.0.5", "10.0.0.5:443", "2001:db8::5", "[2001:db8::5]:443"] {
            assert_eq!(text.parse::<StaticEnd>().unwrap().to_string(), text);
        }
        for text in ["", "10.0.0", "10.0.0.5:0", "10.0.0.5:65536", "[::1]:0", "host:1"] {
            assert!(text.parse::<StaticEnd>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_new_document_cannot_send_a_range_to_a_range_of_one_port() {
        let check = |external: &str, inside: &str| {
            check_single_ports(&format!(
                "[[chain.nat.static]]\nexternal = '198.19.0.1:{external}'\n\
                 inside = '10.0.0.5:{inside}'"
            ))
        };
        assert!(check("3000-5000", "1234-1234").unwrap_err().contains("different numbers"));
        for (external, inside) in [("3000-5000", "1234"), ("80-80", "81-81"), ("80", "81 - 81")] {
            assert_eq!(check(external, inside), Ok(()));
        }
    }
}
