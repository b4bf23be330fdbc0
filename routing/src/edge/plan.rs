//! The settings of an edge. The speaker writes them to the log, so all nodes change at one entry.
//!
//! These types are part of the format of the log. They hold no secret.

use crate::names::{Distinguisher, Label, RouteTarget, TableId};
use crate::neighbour::Family;
use crate::policy::{Community, PrefixRule};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

/// All that the sessions and tables of an edge follow from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Plan {
    /// `None` while the cluster has no edge. It then has no tables either.
    pub core: Option<CorePlan>,
    /// The tables of the customers, and [`TableId::OWN`].
    pub tables: BTreeMap<TableId, TablePlan>,
}

/// The edge as the core sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CorePlan {
    /// The own autonomous system.
    pub asn: u32,
    /// The BGP identifier.
    pub router_id: Ipv4Addr,
    /// The next hop of the own VPN routes. Peers with labelled unicast get a route to it.
    pub address: Ipv4Addr,
    /// How long peers should keep the routes after a session has failed. 0 switches that off.
    pub restart_time_s: u16,
    /// The static ways to other edges. They win against learned ones of the same prefix.
    pub transports: Vec<Transport>,
}

impl CorePlan {
    /// Returns settings with the address as identifier, and two minutes for a restart.
    pub fn new(asn: u32, address: Ipv4Addr) -> Self {
        Self { asn, router_id: address, address, restart_time_s: 120, transports: Vec::new() }
    }
}

/// A static way to other edges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Transport {
    /// The addresses of these edges.
    pub to: IpNet,
    /// The next router.
    pub via: IpAddr,
    /// The label on top. A neighbouring edge needs none.
    pub label: Option<Label>,
}

impl Transport {
    /// Returns a way.
    pub fn new(to: IpNet, via: IpAddr, label: Option<Label>) -> Self {
        Self { to, via, label }
    }
}

/// One routing table with its sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TablePlan {
    /// The name of its tenant.
    pub name: String,
    /// Without it the routes stay in this table.
    pub vpn: Option<Vpn>,
    /// What the edge itself reaches in this table: networks, static routes, pools and services.
    pub routes: Vec<OwnRoute>,
    /// The networks of its attachments. Next hops of unicast routes must lie in them.
    pub networks: Vec<IpNet>,
    /// The own addresses in these networks. Routes with such a next hop are ignored.
    pub addresses: Vec<IpAddr>,
    /// Its neighbours, each address once.
    pub peers: Vec<PeerPlan>,
    /// The next hops that no node reaches, sorted. The log has them beside the table.
    #[serde(skip)]
    #[doc(hidden)]
    pub dead_hops: Vec<IpAddr>,
}

/// A route that the router of a table has by its settings. It wins against learned ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OwnRoute {
    /// The destination.
    pub prefix: IpNet,
    /// Whether the VPN and the table's peers get it.
    pub is_exported: bool,
}

impl OwnRoute {
    /// Returns a route.
    pub fn new(prefix: IpNet, is_exported: bool) -> Self {
        Self { prefix: prefix.trunc(), is_exported }
    }
}

/// The part of a table in a VPN.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vpn {
    /// The distinguisher of its routes, which no other table has.
    pub distinguisher: Distinguisher,
    /// The table takes the routes that have one of these targets.
    pub import: Vec<RouteTarget>,
    /// The targets of its routes.
    pub export: Vec<RouteTarget>,
    /// The labels that lead to it: for IPv4, and for IPv6.
    pub labels: [Label; 2],
    /// The routes of the table that the VPN gets, as a prefix list.
    pub announce: Vec<PrefixRule>,
}

impl Vpn {
    /// Returns a part without targets that announces all routes.
    pub fn new(distinguisher: Distinguisher, labels: [Label; 2]) -> Self {
        let (import, export) = Default::default();
        Self { distinguisher, import, export, labels, announce: vec![PrefixRule::ALL] }
    }
}

/// The timing of BFD with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BfdPlan {
    /// The time between packets.
    pub interval_ms: u32,
    /// The session fails after this many missing packets.
    pub multiplier: u8,
}

impl BfdPlan {
    /// Returns a timing.
    pub fn new(interval_ms: u32, multiplier: u8) -> Self {
        Self { interval_ms, multiplier }
    }
}

/// The settings for one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerPlan {
    /// The peer's address. Outside the table's networks, BFD follows RFC 5883.
    pub address: IpAddr,
    /// The peer's autonomous system.
    pub asn: u32,
    /// The own address of the session, which all nodes share.
    pub local: IpAddr,
    /// The families to exchange. Those with labels exist only in [`TableId::OWN`].
    pub families: Vec<Family>,
    /// The file with the MD5 key on each node.
    pub key_file: Option<String>,
    /// The hold time to propose: zero for none, or at least 3.
    pub hold_time_s: u16,
    /// Whether the speaker only waits for the peer to connect.
    pub is_passive: bool,
    /// With it, a failure of BFD ends the session.
    pub bfd: Option<BfdPlan>,
    /// Whether segments must arrive with a TTL of 255.
    pub checks_ttl: bool,
    /// The largest IP packet of the session.
    pub mtu: u16,
    /// The routes to take from the peer, as a prefix list. An empty one takes none.
    pub accept: Vec<PrefixRule>,
    /// The routes to give to the peer, as a prefix list. An empty one gives none.
    pub announce: Vec<PrefixRule>,
    /// Whether the peer also gets a default route in each unicast family.
    pub announces_default: bool,
    /// Whether the own AS replaces the peer's in paths, for sites that share one AS.
    pub overrides_as: bool,
    /// The communities that announced routes get.
    pub communities: Vec<Community>,
    /// How often the own AS is repeated in paths for an external peer.
    pub prepend: u8,
    /// The multi-exit discriminator of announced routes.
    pub med: Option<u32>,
    /// The preference of routes from this peer.
    pub local_preference: Option<u32>,
    /// More accepted routes than this end the session.
    pub prefixes_max: u32,
    /// The released format lacks these, so the log has them beside the table.
    #[serde(skip)]
    #[doc(hidden)]
    pub options: PeerOptions,
}

/// The settings for a peer that only clusters of level 3 have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct PeerOptions {
    pub allowas_in: u8,
    pub local_as: Option<u32>,
    /// The networks of the peer's link. Empty for all of the table.
    pub link: Vec<IpNet>,
    /// The static routes that lead back to the peer, which it must not get.
    pub returning: Vec<IpNet>,
    /// The addresses of other providers. The peer gets no own route within them.
    pub foreign: Vec<IpNet>,
    /// The networks off the link in which the next hops of the peer's routes may lie.
    pub beyond_link: Vec<IpNet>,
}

impl PeerPlan {
    /// Returns settings for the family of the peer's address, which exchange no routes.
    pub fn new(address: IpAddr, asn: u32, local: IpAddr) -> Self {
        Self {
            address,
            asn,
            local,
            families: vec![Family::of(address)],
            key_file: None,
            hold_time_s: 90,
            is_passive: false,
            bfd: None,
            checks_ttl: false,
            mtu: 1500,
            accept: Vec::new(),
            announce: Vec::new(),
            announces_default: false,
            overrides_as: false,
            communities: Vec::new(),
            prepend: 0,
            med: None,
            local_preference: None,
            prefixes_max: 2_000_000,
            options: PeerOptions::default(),
        }
    }
}
