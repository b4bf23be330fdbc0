//! The settings of a node's BGP and BFD sessions.

use super::attachments::{GATEWAYS_MAX, Named, at_most};
use super::{PeerPolicy, Route, RouterConfig, peer_as};
use crate::config::node::{NodeConfigError, range};
use crate::duration;
use core::net::{IpAddr, Ipv4Addr};
use core::time::Duration;
use nearstate_routing::{Announce, Community, Family, PrefixRule, bfd};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;

const PEERS_MAX: usize = 256;
const COMMUNITIES_MAX: usize = 32;
pub(crate) const PREPEND_MAX: u8 = 16;
const DRAIN_MS_MAX: u64 = 60_000;
/// The AS number that stands for larger ones (RFC 6793).
const AS_TRANS: u32 = 23_456;

/// The timing of BFD sessions (RFC 5880).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
// Health checks have `interval_ms` too, and a key has one usual spelling. Files may use both.
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct BfdConfig {
    /// The shortest time between two packets, in both directions.
    #[serde(deserialize_with = "duration::milliseconds")]
    pub interval_ms: u64,
    /// The number of missed packets after which a peer takes the node for dead.
    pub multiplier: u8,
}

impl Default for BfdConfig {
    fn default() -> Self {
        Self { interval_ms: 300, multiplier: 3 }
    }
}

impl BfdConfig {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) const fn timing(self) -> bfd::Timing {
        bfd::Timing {
            interval: Duration::from_millis(self.interval_ms),
            multiplier: self.multiplier,
        }
    }
}

/// The BGP speaker of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct BgpConfig {
    /// The number of the cluster's autonomous system.
    #[serde(rename = "as")]
    pub asn: u32,
    /// The node's identifier. The default is its own IPv4 address, or is derived from its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router_id: Option<Ipv4Addr>,
    /// How long a node that leaves still forwards packets after the peers have its withdrawals.
    #[serde(default = "default_drain_ms", deserialize_with = "duration::milliseconds")]
    pub drain_ms: u64,
    /// Whether the node withdraws an address while none of its services has a healthy backend.
    #[serde(default)]
    pub withdraw_dead_services: bool,
    /// The routers.
    #[serde(default, rename = "peer")]
    pub peers: Vec<BgpPeer>,
}

const fn default_drain_ms() -> u64 {
    1000
}

/// A router with which the node has a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct BgpPeer {
    /// The router's address. Without one it is `fe80::`, and stands for the attachment's router.
    #[serde(default = "unnumbered")]
    pub address: IpAddr,
    /// The number of its autonomous system; 0 for any external one.
    #[serde(rename = "as", with = "peer_as")]
    pub asn: u32,
    /// The attachment. The default is the one that has the address in its networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attachment: Option<String>,
    /// The kinds of routes. The default is that of the address, and both for a link-local one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub families: Option<Vec<Family>>,
    /// The file with the key for TCP MD5 signatures (RFC 2385).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// Whether a BFD session watches the router.
    #[serde(default)]
    pub bfd: bool,
    /// The hold time that the node proposes.
    #[serde(default = "default_hold_time_s", deserialize_with = "duration::seconds")]
    pub hold_time_s: u16,
    /// Whether the node waits for the router to connect.
    #[serde(default)]
    pub passive: bool,
    /// Whether the node accepts only packets with a hop limit of 255 (RFC 5082).
    #[serde(default)]
    pub check_ttl: bool,
    /// What the node announces while it can forward. The default is nothing (RFC 8212).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub announce: Vec<Announce>,
    /// The communities of the announced routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub communities: Vec<Community>,
    /// How many more times the announced paths contain the cluster's AS.
    #[serde(default)]
    pub prepend: u8,
    /// The multi-exit discriminator of the announced routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub med: Option<u32>,
    /// The preference of this router's routes, and that of announced routes within the AS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_preference: Option<u32>,
    /// The routes that the node learns. The first matching rule decides. The default is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept: Vec<PrefixRule>,
    /// The number of accepted routes above which the node ends the session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefixes_max: Option<u32>,
    /// Whether the node needs the routes of this peer, or of another such one on its side, in
    /// order to forward. The default is whether it accepts routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed: Option<bool>,
    /// The first rule that matches an announced route changes its attributes, or holds it back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub export: Vec<PrefixRule>,
    /// How often the path of an accepted route may have the own AS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowas_in: Option<u8>,
    /// The AS that this external peer sees in the place of the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_as: Option<u32>,
    /// Whether other routes lead to the router and to its next hops.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub multihop: bool,
    /// The node's own end of such a session. The default is its address on the attachment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<IpAddr>,
    /// Whether the router's routes stay during its graceful restart. By default they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graceful_restart: Option<bool>,
}

const fn unnumbered() -> IpAddr {
    IpAddr::V6(core::net::Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0))
}

const fn default_hold_time_s() -> u16 {
    90
}

/// Whether the node talks to this neighbour from its own link-local address.
fn is_link_local_v6(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(six) if six.is_unicast_link_local())
}

impl BgpPeer {
    /// Whether only its attachment names the peer.
    #[doc(hidden)]
    pub fn is_unnumbered(&self) -> bool {
        self.address == unnumbered()
    }

    #[doc(hidden)]
    pub fn families(&self) -> Vec<Family> {
        self.families.clone().unwrap_or_else(|| match self.address {
            IpAddr::V4(_) => vec![Family::Ipv4],
            address if is_link_local_v6(address) => vec![Family::Ipv4, Family::Ipv6],
            IpAddr::V6(_) => vec![Family::Ipv6],
        })
    }

    #[doc(hidden)]
    pub fn is_needed(&self) -> bool {
        self.needed.unwrap_or(!self.accept.is_empty())
    }

    fn wrong(&self, key: &'static str, found: &impl ToString, expected: &str) -> NodeConfigError {
        let name = match &self.attachment {
            Some(name) if self.is_unnumbered() => format!("on {name}"),
            _ => self.address.to_string(),
        };
        range(key, &format!("{} for the peer {name}", found.to_string()), expected)
    }

    fn check_policy(&self, own_as: u32) -> Result<(), NodeConfigError> {
        if let Some(rule) = self.export.iter().find(|it| it.has_conditions()) {
            let expected = "without `community` or `path` before `set`: own routes have neither";
            return Err(self.wrong("export", &format!("\"{rule}\""), expected));
        }
        let policy = PeerPolicy {
            own_as,
            peer_as: self.asn,
            local_as: self.local_as,
            allowas_in: self.allowas_in.unwrap_or(0),
            accept: &self.accept,
            export_key: "export",
            export: &self.export,
        };
        policy.check().map_err(|it| self.wrong(it.key, &it.found, &it.expected))
    }

    /// Checks the keys that say how the node reaches the peer.
    fn check_way(
        &self,
        router: &RouterConfig,
        attachment: Named<'_>,
    ) -> Result<(), NodeConfigError> {
        if self.multihop && (self.bfd || self.check_ttl || is_link_local_v6(self.address)) {
            let expected = "left out with `bfd`, `check-ttl` or a link-local address";
            return Err(self.wrong("multihop", &true, expected));
        }
        if self.is_unnumbered() && attachment.config.serves_hosts() {
            let expected = "given on an attachment with `advertisements` for hosts";
            return Err(self.wrong("address", &"missing", expected));
        }
        let Some(local) = self.local else {
            return router.check_source(attachment, self.address, "the BGP peer");
        };
        let is_taken = |it: Named<'_>| {
            it.config.is_on_link(local) && !router.node_addresses_of(it).contains(&local)
        };
        if !self.multihop
            || local.is_ipv4() != self.address.is_ipv4()
            || local == self.address
            || local.is_unspecified()
            || router.named().any(is_taken)
        {
            let expected =
                "a loopback address of this node in the peer's IP version, with `multihop`";
            return Err(self.wrong("local", &local, expected));
        }
        Ok(())
    }

    fn check(&self, attachment: Named<'_>) -> Result<(), NodeConfigError> {
        let config = attachment.config;
        let own = config.addresses.iter().map(|own| own.address);
        if own.chain(config.node_addresses.iter().copied()).any(|own| own == self.address) {
            let expected = "the address of a router, and none of this node";
            return Err(range("router.bgp.peer.address", &self.address, expected));
        }
        if self.families().is_empty() {
            return Err(self.wrong("router.bgp.peer.families", &"empty", "ipv4, ipv6 or both"));
        }
        if let Some(family) = self.families().into_iter().find(|family| family.has_labels()) {
            let expected = "ipv4, ipv6 or both: only sessions of the whole cluster have labels, so \
                            move the peer to the file of `nearstate edge apply`";
            return Err(self.wrong("router.bgp.peer.families", &family, expected));
        }
        if self.hold_time_s == 1 || self.hold_time_s == 2 {
            let expected = "0 or at least 3";
            return Err(self.wrong("router.bgp.peer.hold-time-s", &self.hold_time_s, expected));
        }
        if self.prepend > PREPEND_MAX {
            let expected = format!("at most {PREPEND_MAX}");
            return Err(self.wrong("router.bgp.peer.prepend", &self.prepend, &expected));
        }
        if self.communities.len() > COMMUNITIES_MAX {
            let found = format!("a list of {}", self.communities.len());
            let expected = format!("one of at most {COMMUNITIES_MAX}");
            return Err(self.wrong("router.bgp.peer.communities", &found, &expected));
        }
        Ok(())
    }
}

pub(crate) fn check_asn(asn: u32) -> Result<(), &'static str> {
    match asn {
        0 | AS_TRANS | u32::MAX => Err("the number of an autonomous system, as 65001"),
        _ => Ok(()),
    }
}

impl RouterConfig {
    #[doc(hidden)]
    pub fn peers(&self) -> &[BgpPeer] {
        self.bgp.as_ref().map_or(&[], |bgp| &bgp.peers)
    }

    /// Returns the attachment of a peer.
    #[doc(hidden)]
    pub fn attachment_of(&self, peer: &BgpPeer) -> Option<Named<'_>> {
        let address = peer.address.into();
        let near = self.named().find(|it| match &peer.attachment {
            Some(name) => it.name == name && (peer.multihop || it.config.is_on_link(peer.address)),
            None if is_link_local_v6(peer.address) => false,
            None => it.config.addresses.iter().any(|own| own.network.holds(&address)),
        });
        let routes =
            self.named().flat_map(|it| it.config.routes.iter().map(move |route| (it, route.to)));
        let leading =
            routes.filter(|(_, to)| to.is_ipv4() == peer.address.is_ipv4() && to.holds(&address));
        match near {
            None if peer.multihop && peer.attachment.is_none() => {
                leading.max_by_key(|(_, to)| to.length()).map(|(it, _)| it)
            }
            near => near,
        }
    }

    /// Whether an attachment has a peer with a link-local IPv6 address, or with none.
    pub(crate) fn has_link_local_peer(&self, attachment: &str) -> bool {
        self.peers()
            .iter()
            .any(|it| is_link_local_v6(it.address) && it.attachment.as_deref() == Some(attachment))
    }

    /// Whether the router advertisements of an attachment are for a link-local BGP peer. Beside a
    /// peer with an address, hosts inside may need them for the shared default router.
    pub(crate) fn advertises_to_peer(&self, on: Named<'_>) -> bool {
        let is_router = on.zone != "outside"
            && on.config.advertisements.as_ref().is_some_and(|it| it.lifetime_s > 0);
        let mut peers = self.peers().iter().filter(|it| it.attachment.as_deref() == Some(on.name));
        peers.any(|it| it.is_unnumbered() || is_link_local_v6(it.address) && !is_router)
    }

    /// Returns the addresses that only this node has on an attachment. A point-to-point link has
    /// no room for a second address, so a session makes the first one the node's.
    #[doc(hidden)]
    pub fn node_addresses_of(&self, attachment: Named<'_>) -> Vec<IpAddr> {
        let Named { name, config, .. } = attachment;
        let mut all = config.node_addresses.clone();
        for own in config.point_to_point() {
            let is_alike =
                |other: &IpAddr| other.is_ipv4() == own.is_ipv4() && !is_link_local_v6(*other);
            let is_here = |it: &&BgpPeer| {
                it.local.is_none_or(|it| it == own)
                    && self.attachment_of(it).is_some_and(|it| it.name == name)
            };
            let peers = self.peers().iter().filter(is_here).map(|it| &it.address);
            let watched = config.routes.iter().filter(|it| it.has_bfd).map(|it| &it.via);
            if !all.iter().any(is_alike) && peers.chain(watched).any(is_alike) {
                all.push(own);
            }
        }
        all
    }

    /// Checks that the node has an address of its own for a session with a neighbour.
    fn check_source(
        &self,
        attachment: Named<'_>,
        other: IpAddr,
        what: &str,
    ) -> Result<(), NodeConfigError> {
        let own = self.node_addresses_of(attachment);
        if is_link_local_v6(other) || own.iter().any(|it| it.is_ipv4() == other.is_ipv4()) {
            return Ok(());
        }
        let version = if other.is_ipv4() { "IPv4" } else { "IPv6" };
        let expected = format!("an address that only this node has, for {what} {other}");
        Err(attachment.wrong("node-addresses", &format!("without {version}"), &expected))
    }

    /// Checks BGP, BFD and the number of gateways.
    pub(crate) fn check_sessions(&self) -> Result<(), NodeConfigError> {
        let BfdConfig { interval_ms, multiplier } = self.bfd;
        if !(10..=60_000).contains(&interval_ms) {
            return Err(range("router.bfd.interval-ms", &interval_ms, "from 10 to 60000"));
        }
        if !(10..=1000).contains(&self.poll_ms()) {
            return Err(range("router.poll-ms", &self.poll_ms(), "from 10 to 1000"));
        }
        if multiplier == 0 {
            return Err(range("router.bfd.multiplier", &multiplier, "from 1 to 255"));
        }
        let mut gateways = BTreeSet::new();
        for attachment in self.named() {
            for Route { via, has_bfd, .. } in &attachment.config.routes {
                gateways.insert((attachment.name, *via));
                if *has_bfd {
                    self.check_source(attachment, *via, "BFD with")?;
                }
            }
        }
        let peers = self.bgp.as_ref().map(|bgp| self.check_bgp(bgp)).transpose()?;
        gateways.extend(peers.unwrap_or_default());
        at_most("gateways and BGP peers", gateways.len(), GATEWAYS_MAX)
    }

    /// Returns the peers with the names of their attachments.
    fn check_bgp(&self, bgp: &BgpConfig) -> Result<BTreeSet<(&str, IpAddr)>, NodeConfigError> {
        check_asn(bgp.asn).map_err(|expected| range("router.bgp.as", &bgp.asn, expected))?;
        if let Some(id) = bgp.router_id.filter(Ipv4Addr::is_unspecified) {
            return Err(range("router.bgp.router-id", &id, "another address, or left out"));
        }
        if bgp.drain_ms > DRAIN_MS_MAX {
            let expected = format!("at most {DRAIN_MS_MAX}");
            return Err(range("router.bgp.drain-ms", &bgp.drain_ms, &expected));
        }
        at_most("BGP peers", bgp.peers.len(), PEERS_MAX)?;
        let mut seen = BTreeSet::new();
        for peer in &bgp.peers {
            let Some(attachment) = self.attachment_of(peer) else {
                let expected = "in a network of an attachment, or behind a route with `multihop`. \
                                A link-local or missing one needs `attachment`, as in \"outside\"";
                let found =
                    if peer.is_unnumbered() { "missing".into() } else { peer.address.to_string() };
                return Err(range("router.bgp.peer.address", &found, expected));
            };
            if !seen.insert((attachment.name, peer.address)) {
                let expected = "an address that no other peer has: keep one of the two";
                return Err(range("router.bgp.peer.address", &peer.address, expected));
            }
            peer.check_policy(bgp.asn)?;
            peer.check_way(self, attachment)?;
            peer.check(attachment)?;
        }
        Ok(seen)
    }
}
