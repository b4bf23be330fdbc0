//! The settings of the IPv6 router advertisements on one attachment (RFC 4861 section 6.2.1).

use super::RouterSide;
use crate::config::node::{NodeConfigError, range};
use crate::duration;
use crate::packet::prefix::Prefix;
use core::net::Ipv6Addr;
use serde::{Deserialize, Serialize};

/// Most prefixes of an advertisement. With as many former ones it still fits the smallest MTU.
const PREFIXES_MAX: usize = 8;
/// Most servers, and most domains, of an advertisement.
const NAMES_MAX: usize = 3;
const DOMAIN_BYTES_MAX: usize = 100;
/// The lengths of NAT64 prefixes, in the order of their codes (RFC 8781 section 4).
const NAT64_LENGTHS: [u8; 6] = [96, 64, 56, 48, 40, 32];

/// What the router tells the IPv6 hosts on a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
#[non_exhaustive]
pub struct Advertisements {
    /// The networks on the link. The default are the IPv6 networks of the attachment's addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefixes: Option<Vec<Prefix>>,
    /// The DNS servers (RFC 8106).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<Ipv6Addr>,
    /// The domains in which hosts search for short names (RFC 8106).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub search: Vec<String>,
    /// The prefix of a NAT64 (RFC 8781).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nat64_prefix: Option<Prefix>,
    /// Whether hosts get their addresses by DHCPv6, and do not form them from the prefixes.
    pub managed: bool,
    /// Whether hosts get other settings by DHCPv6.
    pub other: bool,
    /// The longest time between two advertisements of a node.
    #[serde(deserialize_with = "duration::seconds")]
    pub interval_s: u16,
    /// How long hosts use the router as their default. With 0 they never do.
    #[serde(deserialize_with = "duration::seconds")]
    pub lifetime_s: u16,
}

impl Default for Advertisements {
    fn default() -> Self {
        Self {
            prefixes: None,
            dns: Vec::new(),
            search: Vec::new(),
            nat64_prefix: None,
            managed: false,
            other: false,
            interval_s: 600,
            lifetime_s: 1800,
        }
    }
}

impl Advertisements {
    /// Returns the advertised networks of an attachment.
    pub(crate) fn prefixes_on(&self, attachment: &RouterSide) -> Vec<Prefix> {
        self.prefixes.clone().unwrap_or_else(|| {
            let is_global = |network: &Prefix| match network.address() {
                core::net::IpAddr::V6(first) => !first.is_unicast_link_local(),
                core::net::IpAddr::V4(_) => false,
            };
            let mut networks: Vec<Prefix> = Vec::new();
            for network in attachment.addresses.iter().map(|own| own.network).filter(is_global) {
                if !networks.contains(&network) {
                    networks.push(network);
                }
            }
            networks
        })
    }

    /// Returns the code for the length of the NAT64 prefix, if it has a valid one.
    pub(crate) fn nat64_code(&self) -> Option<u16> {
        let prefix = self.nat64_prefix.filter(|prefix| !prefix.is_ipv4())?;
        (0..).zip(NAT64_LENGTHS).find(|(_, length)| *length == prefix.length()).map(|it| it.0)
    }

    pub(super) fn check(&self, name: &str, attachment: &RouterSide) -> Result<(), NodeConfigError> {
        let wrong = |key, found: String, expected: &str| {
            Err(range(key, &format!("{found} at the attachment {name}"), expected))
        };
        let prefixes = self.prefixes_on(attachment);
        if let Some(prefix) = prefixes.iter().find(|prefix| prefix.is_ipv4()) {
            return wrong("advertisements.prefixes", prefix.to_string(), "a prefix of IPv6");
        }
        for (key, count, most) in [
            ("advertisements.prefixes", prefixes.len(), PREFIXES_MAX),
            ("advertisements.dns", self.dns.len(), NAMES_MAX),
            ("advertisements.search", self.search.len(), NAMES_MAX),
        ] {
            if count > most {
                return wrong(key, format!("a list of {count}"), &format!("one of at most {most}"));
            }
        }
        if let Some(domain) = self.search.iter().find(|domain| !is_domain(domain)) {
            let expected = format!("a domain of up to {DOMAIN_BYTES_MAX} bytes, as example.com");
            return wrong("advertisements.search", format!("{domain:?}"), &expected);
        }
        if let Some(prefix) = self.nat64_prefix.filter(|_| self.nat64_code().is_none()) {
            let expected = "a prefix of IPv6 with 32, 40, 48, 56, 64 or 96 bits";
            return wrong("advertisements.nat64-prefix", prefix.to_string(), expected);
        }
        if !(4..=1800).contains(&self.interval_s) {
            let found = self.interval_s.to_string();
            return wrong("advertisements.interval-s", found, "from 4 to 1800");
        }
        if self.lifetime_s != 0 && !(self.interval_s..=9000).contains(&self.lifetime_s) {
            let found = self.lifetime_s.to_string();
            return wrong("advertisements.lifetime-s", found, "0, or from `interval-s` to 9000");
        }
        Ok(())
    }
}

fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    text.len() <= DOMAIN_BYTES_MAX && text.trim_end_matches('.').split('.').all(is_label)
}
