//! The settings of a provider edge: its own file, the tables of customers' files, and the plan
//! that follows from all of them. This folder is pure.

mod labels;
mod peer;
mod plan;
mod site;
#[cfg(test)]
mod tests;
mod vpn;

pub use labels::{LabelRange, next_labels};
pub use peer::EdgePeer;
pub(crate) use peer::PEER_TABLE;
pub use plan::{check_plan_size, own_table, table_of};
pub use plan::{is_unreadable, plan_of};
pub use site::{DeadHops, OwnSide};
pub use vpn::VpnConfig;
pub(crate) use vpn::{VPN_TABLE, check_customer};

use crate::config::router::check_asn;
use crate::config::tenant::{TenantError, TenantVersion, require};
use crate::config::text::{self, Table};
use crate::duration;
use crate::packet::prefix::Prefix;
use core::net::{IpAddr, Ipv4Addr};
use nearstate_routing::edge::Label;
use serde::Deserialize;

/// The name of the edge's file in answers.
pub const EDGE: &str = "edge";
/// The longest restart time that an OPEN message can carry (RFC 4724, 3).
const RESTART_TIME_S_MAX: u16 = 4095;
/// Most static transports.
const TRANSPORTS_MAX: usize = 1024;
/// Most peers of the cluster's own table.
const OWN_PEERS_MAX: usize = 64;

const TABLES: &[Table] = &[
    ("", &["as", "address", "router-id", "labels", "restart-time-s", "transport", "peer"]),
    ("transport", &["to", "via", "label"]),
    PEER_TABLE,
];

/// The settings of the edge towards the core.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct EdgeFile {
    /// The number of the cluster's autonomous system.
    #[serde(rename = "as", alias = "asn")]
    pub asn: u32,
    /// The address that all nodes share towards the core: the next hop of the VPN routes.
    pub address: Ipv4Addr,
    /// The BGP identifier. The default is `address`.
    pub router_id: Option<Ipv4Addr>,
    /// The first and the last label that customers get.
    #[serde(default = "default_labels")]
    pub labels: [Label; 2],
    /// How long peers should keep the routes after a session has failed.
    #[serde(default = "default_restart_time_s", deserialize_with = "duration::seconds")]
    pub restart_time_s: u16,
    /// The static ways to other edges.
    #[serde(default, rename = "transport")]
    pub transports: Vec<TransportConfig>,
    /// The sessions of the cluster's own table.
    #[serde(default, rename = "peer")]
    pub peers: Vec<EdgePeer>,
}

const fn default_labels() -> [Label; 2] {
    [Label::from_bits(100_000), Label::from_bits(199_999)]
}

const fn default_restart_time_s() -> u16 {
    120
}

/// A static way to other edges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TransportConfig {
    /// The addresses of these edges.
    pub to: Prefix,
    /// The next router.
    pub via: IpAddr,
    /// The label on top. A neighbouring edge needs none.
    pub label: Option<Label>,
}

/// Whether a single host can have an address beyond its link.
fn is_routable(address: IpAddr) -> bool {
    let is_special = match address {
        IpAddr::V4(it) => it.is_link_local() || it.is_broadcast() || it.octets()[0] == 0,
        IpAddr::V6(it) => it.is_unicast_link_local() || it.to_ipv4_mapped().is_some(),
    };
    !is_special && !address.is_unspecified() && !address.is_loopback() && !address.is_multicast()
}

impl EdgeFile {
    /// Parses a file, and checks all that depends on no cluster.
    ///
    /// # Errors
    /// Names the line, the key and the allowed values.
    #[inline]
    pub fn parse(text: &str) -> Result<Self, TenantError> {
        let file: Self = text::read(text, &[TABLES]).map_err(|it| TenantError::at("", it))?;
        file.check().map_err(|error| Self::locate(error, text))?;
        Ok(file)
    }

    /// Adds the line of an error's key.
    #[doc(hidden)]
    pub fn locate(error: TenantError, text: &str) -> TenantError {
        error.in_text_with(text, &[TABLES])
    }

    #[doc(hidden)]
    pub const fn label_range(&self) -> LabelRange {
        LabelRange { first: self.labels[0].get(), last: self.labels[1].get() }
    }

    fn check(&self) -> Result<(), TenantError> {
        let Self { asn, address, .. } = self;
        check_asn(*asn).or_else(|what| require(false, "as", || format!("must be {what}")))?;
        require(is_routable((*address).into()), "address", || {
            format!("is {address}: give an address that the core can route to this cluster")
        })?;
        require(self.router_id != Some(Ipv4Addr::UNSPECIFIED), "router-id", || {
            "is 0.0.0.0: give another address, or leave it out".into()
        })?;
        let [first, last] = self.labels;
        require(Label::FIRST <= first && first < last, "labels", || {
            format!("must be the first and the last of at least two labels, from {}", Label::FIRST)
        })?;
        require(self.restart_time_s <= RESTART_TIME_S_MAX, "restart-time-s", || {
            format!("must be at most {RESTART_TIME_S_MAX}")
        })?;
        self.check_transports()?;
        peer::check_all(&self.peers, OWN_PEERS_MAX)?;
        for (at, peer) in self.peers.iter().enumerate() {
            peer.check_policy(at, *asn)?;
            let labelled = peer.families().into_iter().find(|family| family.has_labels());
            if let Some(family) = labelled.filter(|_| peer.asn != *asn) {
                return require(false, &format!("peer.{at}.families"), || {
                    format!("has {family}, which only a peer within the own AS {asn} can exchange")
                });
            }
        }
        Ok(())
    }

    fn check_transports(&self) -> Result<(), TenantError> {
        require(self.transports.len() <= TRANSPORTS_MAX, "transport", || {
            format!("stands more than {TRANSPORTS_MAX} times: learn them by ipv4-labelled")
        })?;
        for (at, TransportConfig { to, via, label }) in self.transports.iter().enumerate() {
            let key = |key| format!("transport.{at}.{key}");
            require(to.is_ipv4(), &key("to"), || {
                format!("is {to}: edges have IPv4 addresses, also for VPNv6")
            })?;
            require(is_routable(*via), &key("via"), || {
                format!("is {via}: give the address of the next router, and no link-local one")
            })?;
            let is_usual = |label: Label| {
                label >= Label::FIRST
                    || [Label::EXPLICIT_NULL_V4, Label::IMPLICIT_NULL].contains(&label)
            };
            require(label.is_none_or(is_usual), &key("label"), || {
                format!("is reserved: give one from {}, 0 for explicit null, or none", Label::FIRST)
            })?;
            let is_new = self.transports[..at].iter().all(|it| (it.to, it.via) != (*to, *via));
            require(is_new, &key("to"), || format!("has {to} via {via} again: keep one"))?;
        }
        Ok(())
    }

    /// Checks the file against the router of a node.
    #[doc(hidden)]
    pub fn check_beside(&self, own: &OwnSide) -> Result<(), TenantError> {
        let address = IpAddr::from(self.address);
        require(!own.is_taken(address), "address", || {
            format!("is {address}, which a node, a gateway or the chain has: give a free one")
        })?;
        for (at, TransportConfig { via, .. }) in self.transports.iter().enumerate() {
            let is_neighbour = own.is_outside(*via) && !own.has(*via);
            require(is_neighbour, &format!("transport.{at}.via"), || {
                format!("is {via}, which is no neighbour in a network of the nodes' outside")
            })?;
        }
        for (at, peer) in self.peers.iter().enumerate() {
            let (key, other) = (|key| format!("peer.{at}.{key}"), peer.address);
            require(!own.has(other) && other != address, &key("address"), || {
                format!("is {other}, an address of this cluster: give that of the router")
            })?;
            let local = peer.local_in(own, Some(self.address));
            require(local.is_some_and(|it| it == address || own.has(it)), &key("local"), || {
                "must be the edge's `address`, or one of an attachment's `addresses`: all nodes \
                 share the session, unlike one of [[router.bgp.peer]]"
                    .into()
            })?;
            let is_near = own.address_towards(other).is_some();
            require(is_near || !peer.check_ttl, &key("check-ttl"), || {
                format!("needs a peer on the link, and {other} is in no network of [router]")
            })?;
        }
        Ok(())
    }
}

/// The edge of a cluster, as its page has it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EdgeSettings {
    /// The content of the page.
    pub version: TenantVersion,
    /// The file in it.
    pub file: EdgeFile,
}

impl EdgeSettings {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(version: TenantVersion, file: EdgeFile) -> Self {
        Self { version, file }
    }

    /// Reads the text of the page.
    ///
    /// # Errors
    /// If this release cannot read it.
    #[inline]
    pub fn read(text: &str) -> Result<Self, TenantError> {
        let version: TenantVersion =
            serde_json::from_str(text).map_err(|error| TenantError::at("", error))?;
        Ok(Self { file: EdgeFile::parse(&version.document)?, version })
    }
}
