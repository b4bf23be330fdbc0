//! Describes the reports of the routing crate, for the OpenAPI document.
#![expect(dead_code, reason = "only the schemas of these types are used")]

use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A BGP session that belongs to the cluster.
#[derive(ToSchema)]
pub(super) struct EdgeSession {
    /// The name of its customer, or `default`.
    table: String,
    peer: EdgePeer,
    /// The state of BFD, if the peer has it.
    bfd: Option<String>,
    /// Routes of an earlier session that stay during a graceful restart.
    stale: u64,
    /// How often another node has taken the present session over.
    takeovers: u64,
    /// Whether the peer has been sent all routes and all changes.
    is_up_to_date: bool,
}

/// The other end of a session.
#[derive(ToSchema)]
struct EdgePeer {
    address: String,
    asn: u64,
    /// The own address of the session.
    local: String,
    /// `idle`, `connect`, `active`, `open-sent`, `open-confirm` or `established`.
    state: String,
    /// Time since a session last began or ended.
    since_s: u64,
    /// Its BGP identifier.
    router_id: Option<String>,
    hold_time_s: u64,
    /// The agreed families, or the configured ones without a session.
    families: Vec<String>,
    /// The number of routes that the edge has accepted from it.
    accepted: u64,
    /// The latest fault, which may be over.
    last_error: Option<String>,
    /// The events at the present speaker, by their names.
    counts: BTreeMap<String, u64>,
}

/// A routing table of the edge at one node.
#[derive(ToSchema)]
pub(super) struct EdgeTable {
    /// The id of its tenant; 0 for the cluster's own table.
    id: u16,
    name: String,
    distinguisher: Option<String>,
    /// The route targets that it takes.
    import: Vec<String>,
    /// The targets of its routes.
    export: Vec<String>,
    /// Its labels for IPv4 and IPv6.
    labels: Vec<u32>,
    prefixes: u64,
    /// How often its forwarding table had no room for a prefix.
    table_full: u64,
    /// Equal at all nodes that have the same routes with the same next hops and labels.
    #[schema(value_type = f64)]
    digest: u64,
}

/// One path of a table.
#[derive(ToSchema)]
pub(super) struct EdgePath {
    prefix: String,
    /// `own`, `peer`, `vpn`, `transport`, or `table` for a route of another customer.
    kind: String,
    /// The next hop: a neighbour, or another edge.
    via: Option<String>,
    /// The customer that the route comes from, if that is another one of this edge.
    from_table: Option<String>,
    /// The peer that announced the path.
    peer: Option<String>,
    distinguisher: Option<String>,
    /// The labels that packets get, the top one first.
    labels: Vec<u32>,
    /// Whether a VPN route lacks a transport to its edge, and so cannot be used.
    is_unreachable: bool,
    /// Whether no other path is better.
    is_best: bool,
    /// Whether its session has failed, and it stays during a graceful restart.
    is_stale: bool,
    as_path: String,
    local_preference: u64,
    med: Option<u64>,
    communities: Vec<String>,
    targets: Vec<String>,
}
