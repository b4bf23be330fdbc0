//! What a speaker tells its operator: events, counters, peers and routes.

use crate::neighbour::{Family, Neighbour};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

macro_rules! counts {
    ($($variant:ident $name:literal,)*) => {
        /// A counter of a peer; its number is its place in [`PEER_COUNTS`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Count {
            $($variant,)*
        }

        /// The keys of [`PeerReport::counts`].
        pub const PEER_COUNTS: &[&str] = &[$($name,)*];
    };
}

counts! {
    SessionsEstablished "sessions-established",
    UpdatesReceived "updates-received",
    UpdatesSent "updates-sent",
    RoutesFiltered "routes-filtered",
    RoutesUnusable "routes-unusable",
    RoutesLooped "routes-looped",
    UpdatesMalformed "updates-malformed",
    AttributesDiscarded "attributes-discarded",
    WrongAs "wrong-as",
    WrongKey "wrong-key",
    WrongTtl "wrong-ttl",
    TooManyPrefixes "too-many-prefixes",
    HoldExpired "hold-expired",
    SendStalled "send-stalled",
    BfdDown "bfd-down",
    LinkDown "link-down",
    TableFull "table-full",
    NoAnswer "no-answer",
    NoNextHop "no-next-hop",
    ConnectionsLost "connections-lost",
    Collisions "collisions",
    ProtocolErrors "protocol-errors",
    NotificationsReceived "notifications-received",
    SegmentsRefused "segments-refused",
    EventsLost "events-lost",
    RefusalsUnlisted "refusals-unlisted",
    RestartsHelped "restarts-helped",
}

/// Something that happened with a peer. `Display` gives a line for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The peer.
    pub peer: Neighbour,
    /// Whether the operator should look into it.
    pub is_fault: bool,
    /// What happened and what to do, without the peer's address.
    pub text: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BGP peer {}: {}", self.peer.address, self.text)
    }
}

/// The state of one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PeerReport {
    /// The peer's link.
    pub link: u16,
    /// The peer's address.
    pub address: IpAddr,
    /// The peer's AS; 0 for any external one, until the peer has named it.
    pub asn: u32,
    /// The own address of the session.
    pub local: IpAddr,
    /// `shut`, `idle`, `connect`, `active`, `open-sent`, `open-confirm` or `established`.
    pub state: String,
    /// Seconds since a session last began or ended, or since the peer was configured.
    pub since_s: u64,
    /// The peer's identifier in the present session.
    pub router_id: Option<Ipv4Addr>,
    /// The agreed hold time, or the configured one without a session.
    pub hold_time_s: u64,
    /// The agreed families, or the configured ones without a session.
    pub families: Vec<String>,
    /// The number of accepted routes.
    pub accepted: u64,
    /// The prefixes that the speaker announces to the peer.
    pub announced: Vec<String>,
    /// The latest fault, which may be over.
    pub last_error: Option<String>,
    /// The counters of [`PEER_COUNTS`].
    pub counts: BTreeMap<String, u64>,
}

impl Default for PeerReport {
    fn default() -> Self {
        Self {
            link: 0,
            address: Ipv4Addr::UNSPECIFIED.into(),
            asn: 0,
            local: Ipv4Addr::UNSPECIFIED.into(),
            state: String::new(),
            since_s: 0,
            router_id: None,
            hold_time_s: 0,
            families: Vec::new(),
            accepted: 0,
            announced: Vec::new(),
            last_error: None,
            counts: BTreeMap::new(),
        }
    }
}

/// Says that a peer has given routes of a family with this next hop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Supply {
    pub peer: Neighbour,
    pub family: Family,
    pub via: IpAddr,
}

/// A route that a speaker has not accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct RefusedRoute {
    pub peer: Neighbour,
    pub prefix: IpNet,
    pub via: IpAddr,
    pub as_path: String,
    pub reason: String,
}

/// Chooses learned routes for a report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouteQuery {
    /// The largest number of paths to return.
    pub limit: usize,
    /// Only the paths of the longest prefix that has this address.
    pub to: Option<IpAddr>,
    /// Only prefixes within this one.
    pub within: Option<IpNet>,
    /// Only `within` itself. A search below it would pass all paths of a session that has ended.
    #[doc(hidden)]
    pub is_exact: bool,
}

impl RouteQuery {
    /// Returns a query for the first paths of the table.
    pub fn new(limit: usize) -> Self {
        Self { limit, to: None, within: None, is_exact: false }
    }
}

/// One learned path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RouteReport {
    /// The destination.
    pub prefix: String,
    /// The link of the next hop.
    pub link: u16,
    /// The next hop.
    pub via: IpAddr,
    /// The peer that announced the path.
    pub peer: IpAddr,
    /// Whether no other path is better. Several can be best.
    pub is_best: bool,
    /// The autonomous systems on the way, with sets in braces.
    pub as_path: String,
    /// The preference that the choice used.
    pub local_preference: u32,
    /// The multi-exit discriminator.
    pub med: Option<u32>,
    /// Standard and large communities.
    pub communities: Vec<String>,
}

impl Default for RouteReport {
    fn default() -> Self {
        Self {
            prefix: String::new(),
            link: 0,
            via: Ipv4Addr::UNSPECIFIED.into(),
            peer: Ipv4Addr::UNSPECIFIED.into(),
            is_best: false,
            as_path: String::new(),
            local_preference: 0,
            med: None,
            communities: Vec::new(),
        }
    }
}
