//! What an edge tells its operator about its sessions, tables and routes.

use crate::names::TableId;
use crate::report::PeerReport;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// One session, as the speaker sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SessionReport {
    /// The name of its table.
    pub table: String,
    /// Its state. The list of announced prefixes is empty, and the counters are this speaker's.
    pub peer: PeerReport,
    /// The state of BFD, if the peer has it.
    pub bfd: Option<String>,
    /// Routes of an earlier session that stay during a graceful restart.
    pub stale: u64,
    /// How often another node has taken the present session over.
    pub takeovers: u64,
    /// Whether the peer has been sent all routes and all changes.
    pub is_up_to_date: bool,
}

/// One table, as each node has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TableReport {
    /// Its number.
    pub id: TableId,
    /// The name of its tenant.
    pub name: String,
    /// Its route distinguisher.
    pub distinguisher: Option<String>,
    /// The targets that it takes.
    pub import: Vec<String>,
    /// The targets of its routes.
    pub export: Vec<String>,
    /// Its labels for IPv4 and IPv6.
    pub labels: Vec<u32>,
    /// The number of its prefixes.
    pub prefixes: u64,
    /// How often its forwarding table had no room for a prefix.
    pub table_full: u64,
    /// Equal at all nodes that have the same routes with the same next hops and labels.
    pub digest: u64,
}

/// One path of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PathReport {
    /// The destination.
    pub prefix: String,
    /// `own`, `peer`, `vpn`, `transport`, or `table` for a route of another customer.
    pub kind: String,
    /// The next hop: a neighbour, or another edge.
    pub via: Option<IpAddr>,
    /// The table that the route comes from, if that is another one of this edge.
    pub from_table: Option<String>,
    /// The peer that announced the path.
    pub peer: Option<IpAddr>,
    /// The distinguisher of a VPN route.
    pub distinguisher: Option<String>,
    /// The labels that packets get, the top one first.
    pub labels: Vec<u32>,
    /// Whether a VPN route lacks a transport to its edge, and so cannot be used.
    pub is_unreachable: bool,
    /// Whether no other path is better. Several can be best.
    pub is_best: bool,
    /// Whether its session has failed, and it stays during a graceful restart.
    pub is_stale: bool,
    /// The autonomous systems on the way, with sets in braces.
    pub as_path: String,
    /// The preference that the choice used.
    pub local_preference: u32,
    /// The multi-exit discriminator.
    pub med: Option<u32>,
    /// Standard and large communities.
    pub communities: Vec<String>,
    /// The route targets.
    pub targets: Vec<String>,
}
