//! The zones and uplinks of a chain: their tables, and the checks that they fit together.

use super::{ChainConfig, ChainConfigError, FunctionName};
use crate::config::address_plan::addresses_of;
use crate::config::node::NAME_BYTES_MAX;
use crate::duration;
use crate::nf::topology::{INSIDE, OUTSIDE, Uplink, UplinkTerms, Zone, ZoneId, Zones};
use crate::packet::prefix::Prefix;
use core::net::{IpAddr, Ipv4Addr};
use nearstate_placement::Side;
use nearstate_store::pools::spec::ADDRESSES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Most zones of a chain, without `outside`.
const ZONES_MAX: usize = 1024;
/// Most networks of all zones together.
const NETWORKS_MAX: usize = 16_384;
/// Most uplinks of a chain.
const UPLINKS_MAX: usize = 16;
/// Most hosts that an uplink probes.
const PROBES_MAX: usize = 4;
/// Most prefixes of all uplinks together. The router looks through them for each packet.
const UPLINK_PREFIXES_MAX: usize = 64;
/// Words that have another meaning where a rule names zones.
const RESERVED: [&str; 3] = [OUTSIDE, "any", "not"];

/// The side of a zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ZoneSide {
    /// Its hosts may open flows to the other side, and a NAT translates their addresses.
    #[default]
    Inside,
    /// Its hosts are remote ends, like those of the Internet.
    Outside,
}

/// A named group of networks, which rules and attachments can name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ZoneConfig {
    /// The name in rules and attachments.
    pub name: String,
    /// The side.
    #[serde(default)]
    pub side: ZoneSide,
    /// The networks. The longest one of all zones decides for an address.
    pub networks: Vec<Prefix>,
    /// Whether NATs translate the flows between this zone and the other side.
    #[serde(default = "translates")]
    pub nat: bool,
}

const fn translates() -> bool {
    true
}

/// An attachment that alone carries the packets from some addresses to the zone `outside`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct UplinkConfig {
    /// The name of the attachment in each node's `[router]`.
    pub attachment: String,
    /// The sources of its packets: addresses of a NAT, or routed prefixes.
    pub addresses: Vec<Prefix>,
    /// Its share of the hosts. The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u8>,
    /// Whether it gets new mappings only while all other uplinks are down.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub backup: bool,
    /// Hosts beyond the gateway. The uplink is down while none of them answers pings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub probes: Vec<Ipv4Addr>,
    /// The time after which the mappings of an uplink that is down end. The default is never.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "duration::optional_seconds"
    )]
    pub end_after_s: Option<u32>,
}

impl UplinkConfig {
    /// Whether it has a key that release 0.3.0 cannot read.
    #[doc(hidden)]
    pub const fn needs_level_3(&self) -> bool {
        self.weight.is_some()
            || self.backup
            || !self.probes.is_empty()
            || self.end_after_s.is_some()
    }

    fn terms(&self, at: usize) -> Result<UplinkTerms, ChainConfigError> {
        let Self { weight, backup: is_backup, probes, end_after_s, .. } = self.clone();
        if weight == Some(0) {
            return Err(wrong(format!("uplink.{at}.weight"), "write 1 to 255, or backup = true"));
        }
        let names_no_host = |it: &Ipv4Addr| {
            it.is_unspecified() || it.is_loopback() || it.is_multicast() || it.is_broadcast()
        };
        if probes.len() > PROBES_MAX || probes.iter().any(names_no_host) {
            return Err(wrong(
                format!("uplink.{at}.probes"),
                format!("name up to {PROBES_MAX} hosts beyond the gateway"),
            ));
        }
        Ok(UplinkTerms { weight, is_backup, probes, end_after_s })
    }
}

fn wrong(key: impl Into<String>, message: impl Into<String>) -> ChainConfigError {
    ChainConfigError::Function { key: key.into(), message: message.into() }
}

fn at_most(key: &str, what: &str, count: usize, most: usize) -> Result<(), ChainConfigError> {
    if count > most {
        return Err(wrong(key, format!("a chain has at most {most} {what}, not {count}")));
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("{name:?} is no name: write 1 to {NAME_BYTES_MAX} letters, digits and hyphens"))
}

impl ZoneConfig {
    fn zone(&self) -> Zone {
        let side = match self.side {
            ZoneSide::Inside => Side::Inside,
            ZoneSide::Outside => Side::Outside,
        };
        Zone { name: self.name.clone(), side, networks: self.networks.clone() }
    }
}

impl ChainConfig {
    /// Builds the chain's zones. Returns `None` if it has none.
    pub(crate) fn built_zones(&self) -> Result<Option<Zones>, ChainConfigError> {
        if self.zones.is_empty() {
            return Ok(None);
        }
        self.check_zones()?;
        if self.functions.first() != Some(&FunctionName::Firewall) {
            let message = "zones need a firewall that sees the hosts' own addresses: list \
                           \"firewall\" before \"nat\", \"nat64\" and \"load-balancer\"";
            return Err(wrong("functions", message));
        }
        let routed = (0..).zip(&self.zones).filter(|(_, zone)| !zone.nat);
        let zones = Zones::new(self.zones.iter().map(ZoneConfig::zone).collect())
            .without_nat(routed.map(|(id, _)| ZoneId(id)).collect());
        Ok(Some(zones.with_external(&self.external_prefixes())))
    }

    fn check_zones(&self) -> Result<(), ChainConfigError> {
        at_most("zone", "zones", self.zones.len(), ZONES_MAX)?;
        let networks = self.zones.iter().map(|zone| zone.networks.len()).sum();
        at_most("zone", "networks in its zones", networks, NETWORKS_MAX)?;
        let mut names = BTreeSet::new();
        let mut owners = BTreeMap::new();
        for (at, ZoneConfig { name, networks, .. }) in self.zones.iter().enumerate() {
            let at_name = |message: String| wrong(format!("zone.{at}.name"), message);
            let at_networks = |message: String| wrong(format!("zone.{at}.networks"), message);
            check_name(name).map_err(at_name)?;
            if RESERVED.iter().any(|word| word.eq_ignore_ascii_case(name)) {
                return Err(at_name(format!("the name '{name}' is reserved: choose another")));
            }
            if !names.insert(name) {
                return Err(at_name(format!("two zones have the name '{name}': rename one")));
            }
            if networks.is_empty() {
                return Err(at_networks(format!("zone '{name}' needs at least one network")));
            }
            for network in networks {
                if let Some(other) = owners.insert((network.address(), network.length()), name) {
                    let message = format!("zone '{other}' has {network} already: list it once");
                    return Err(at_networks(message));
                }
            }
        }
        if !self.zones.iter().any(|zone| zone.name == INSIDE && zone.side == ZoneSide::Inside) {
            let message = "[router.inside] needs its zone: add one with name = \"inside\", on the \
                           side \"inside\"";
            return Err(wrong("zone", message));
        }
        Ok(())
    }

    /// Returns the addresses that the chain translates, and that no host has.
    fn external_prefixes(&self) -> Vec<Prefix> {
        let mut addresses: Vec<IpAddr> = Vec::new();
        let nat = self.nat.iter().map(|nat| (&nat.addresses, &nat.static_mappings));
        let nat64 = self.nat64.iter().map(|nat| (&nat.addresses, &nat.static_mappings));
        for (ranges, mappings) in nat.chain(nat64) {
            addresses.extend(addresses_of(ranges).take(ADDRESSES_MAX).map(IpAddr::V4));
            let moved = mappings.iter().filter(|it| it.external.address != it.inside.address);
            addresses.extend(moved.map(|mapping| mapping.external.address));
        }
        for service in self.services() {
            let address = service.address.ip();
            if service.backends.iter().all(|backend| backend.endpoint.ip() != address) {
                addresses.push(address);
            }
        }
        let alone = |it: IpAddr| Prefix::new(it, if it.is_ipv4() { 32 } else { 128 }).ok();
        let of_nat64 =
            self.nat64.iter().filter_map(|it| it.prefix.to_string().parse::<Prefix>().ok());
        let mut prefixes: Vec<Prefix> = of_nat64.collect();
        prefixes.extend(addresses.into_iter().filter_map(alone));
        prefixes
    }

    /// Builds the chain's uplinks.
    pub(crate) fn built_uplinks(&self) -> Result<Vec<Uplink>, ChainConfigError> {
        at_most("uplink", "uplinks", self.uplinks.len(), UPLINKS_MAX)?;
        let prefixes = self.uplinks.iter().map(|uplink| uplink.addresses.len()).sum();
        at_most("uplink", "prefixes in its uplinks", prefixes, UPLINK_PREFIXES_MAX)?;
        let mut uplinks: Vec<Uplink> = Vec::new();
        for (at, uplink @ UplinkConfig { attachment, addresses, .. }) in
            self.uplinks.iter().enumerate()
        {
            let at_name = |message: String| wrong(format!("uplink.{at}.attachment"), message);
            let at_addresses = |message: String| wrong(format!("uplink.{at}.addresses"), message);
            check_name(attachment).map_err(at_name)?;
            if addresses.is_empty() {
                return Err(at_addresses(format!("uplink '{attachment}' needs an address")));
            }
            for Uplink { attachment: other, sources, .. } in &uplinks {
                if other == attachment {
                    return Err(at_name(format!("two uplinks name '{other}': join them")));
                }
                let is_taken = |own: &&Prefix| {
                    sources.iter().any(|it| it.is_ipv4() == own.is_ipv4() && it.overlaps(own))
                };
                if let Some(own) = addresses.iter().find(is_taken) {
                    let message = format!("{own} overlaps uplink '{other}': give it to one");
                    return Err(at_addresses(message));
                }
            }
            uplinks
                .push(Uplink::new(attachment.clone(), addresses.clone()).with(uplink.terms(at)?));
        }
        Ok(uplinks)
    }
}
