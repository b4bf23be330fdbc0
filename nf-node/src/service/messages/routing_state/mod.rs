//! Asks a node for its routes, its neighbours and its BGP sessions. All messages are JSON text. A
//! node of an earlier release refuses the questions.

pub mod sessions;

use super::detours::encode;
use super::typed::{Declined, TypedQuestion};
use crate::config::edge::DeadHops;
use crate::packet::prefix::Prefix;
use crate::router::peers::BfdEnds;
use core::net::{IpAddr, Ipv4Addr};
use core::str::FromStr;
use nearstate_routing::{IpNet, RouteQuery};
use nearstate_store::net::answer_parts::ANSWER_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Most routes, neighbours or attachments in the answer of one node.
pub const ROWS_MAX: usize = 1000;
/// Most peers in an answer.
pub(crate) const PEERS_MAX: usize = 256;
/// Most announced prefixes that an answer names for one peer.
pub(crate) const ANNOUNCED_MAX: usize = 16;
/// Most characters of an AS path or an error.
const TEXT_CHARS_MAX: usize = 300;
const QUESTION_BYTES_MAX: usize = 1 << 10;

/// Selects routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Destination {
    /// The routes that lead to this address.
    Address(IpAddr),
    /// The routes to this prefix and to its parts.
    Within(Prefix),
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('/') {
            return text.parse::<Prefix>().map(Self::Within).map_err(|error| error.to_string());
        }
        let address = text.parse().map(Self::Address);
        address.map_err(|_| "write an IP address, or a prefix such as 10.0.0.0/8".to_owned())
    }
}

/// Returns the query for at most `limit` learned routes.
pub(crate) fn query(to: Option<Destination>, limit: usize) -> RouteQuery {
    let mut query = RouteQuery::new(limit);
    match to {
        Some(Destination::Address(address)) => query.to = Some(address),
        Some(Destination::Within(it)) => query.within = IpNet::new(it.address(), it.length()).ok(),
        None => {}
    }
    query
}

/// A question that a [`RoutingState`] answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RoutingQuestion {
    /// Asks for routes.
    Routes {
        /// `None` selects all.
        to: Option<Destination>,
        /// Most routes, up to [`ROWS_MAX`].
        limit: usize,
    },
    /// Asks for attachments and neighbours.
    Neighbours {
        /// Most neighbours, up to [`ROWS_MAX`].
        limit: usize,
    },
    /// Asks for the routes of a tenant.
    TenantRoutes {
        /// The id of the tenant.
        id: u16,
        /// `None` selects all.
        to: Option<Destination>,
        /// Most routes, up to [`ROWS_MAX`].
        limit: usize,
    },
    /// Asks for the attachments and neighbours of a tenant.
    TenantNeighbours {
        /// The id of the tenant.
        id: u16,
        /// Most neighbours, up to [`ROWS_MAX`].
        limit: usize,
    },
    /// Asks for the routes of a tenant's peers that the node or the edge has refused.
    #[doc(hidden)]
    RefusedRoutes { id: u16, to: Option<Destination>, limit: usize },
    /// Asks for the state of BGP.
    Bgp {},
    /// Another member asks how the node stands.
    #[doc(hidden)]
    Standing {},
}

impl RoutingQuestion {
    /// Returns the bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Reads a question. Returns `None` for any other message.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        (text.len() <= QUESTION_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
    }
}

/// The answer of a node. It has only the parts that the question asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RoutingState {
    /// Whether the node's configuration has `[router]`.
    pub has_router: bool,
    /// Whether a list has reached its limit, and lacks rows.
    pub is_cut: bool,
    /// Connected, static and learned routes.
    pub routes: Vec<RouteRow>,
    /// The attachments.
    pub attachments: Vec<AttachmentRow>,
    /// Gateways, peers and hosts.
    pub neighbours: Vec<NeighbourRow>,
    /// The state of BGP, if the node has peers.
    pub bgp: Option<BgpState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) standing: Option<Standing>,
}

/// What members with BGP or BFD know about each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    pub(crate) is_announcing: bool,
    /// The attachments with a link or an uplink that is down.
    pub(crate) lacking: BTreeSet<String>,
    /// The attachments where nothing shows the node that its port works.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unheard: BTreeSet<String>,
    /// The attachments where it has heard another node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) shared: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "DeadHops::is_empty")]
    pub(crate) silent: DeadHops,
    /// Whether the node has just started, so that `silent` may be incomplete.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) is_new: bool,
    pub(crate) bfd: Vec<BfdEnds>,
    /// The ids of the members that the node has a connection to.
    pub(crate) connected: Vec<u64>,
}

impl RoutingState {
    /// Reads a node's answer. Returns `None` for a refusal.
    #[must_use]
    pub fn decode(text: &[u8]) -> Option<Self> {
        (text.len() <= ANSWER_BYTES_MAX).then(|| serde_json::from_slice(text).ok())?
    }
}

/// One route of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RouteRow {
    /// The destination.
    pub prefix: String,
    /// `connected`, `static` or `learned`.
    pub origin: String,
    /// The attachment by which packets leave. Empty for a route to another edge or table.
    pub attachment: String,
    /// The next hop, unless the destination is on the link.
    pub via: Option<IpAddr>,
    /// `up`, `idle`, `link-down`, `silent`, `bfd-down`, `unresolved`, `blackhole` or `refused`.
    pub state: String,
    /// Whether the router prefers it for its prefix, or takes it to the address in the question.
    pub is_used: bool,
    /// The autonomous systems on the way of a learned route.
    pub as_path: Option<String>,
    /// The peer of a refused route, and the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

/// One attachment of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttachmentRow {
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// The name of its interface, or `port.inside` or `port.outside`.
    pub interface: String,
    /// Its VLAN, if its frames have a tag.
    pub vlan: Option<u16>,
    /// The length of its longest IP packet.
    pub mtu: usize,
    /// `up`, `link-down`, or `idle` if the chain lacks its zone.
    pub state: String,
    /// `active`, `backup` or `candidate`, if the nodes elect one for the shared Ethernet address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
}

/// One neighbour of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NeighbourRow {
    /// Its attachment.
    pub attachment: String,
    /// Its IP address.
    pub address: IpAddr,
    /// Its Ethernet address, if the node knows it.
    pub mac: Option<String>,
    /// `static`, `reachable`, `stale` or `unresolved`.
    pub kind: String,
    /// Time since it last told its Ethernet address, if the node knows that.
    pub age_s: Option<u64>,
    /// For a gateway or a peer: `up`, `idle`, `link-down`, `silent` or `bfd-down`.
    pub gateway: Option<String>,
    /// With BFD: `up`, `down` or `admin-down`.
    pub bfd: Option<String>,
}

/// The BGP speaker of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BgpState {
    /// The node's AS.
    pub asn: u32,
    /// The node's identifier.
    pub router_id: Ipv4Addr,
    /// Why the node announces nothing.
    pub obstacle: Option<String>,
    /// The number of learned routes.
    pub routes: u64,
    /// Its peers.
    pub peers: Vec<PeerRow>,
}

/// One BGP peer of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerRow {
    /// Its attachment.
    pub attachment: String,
    /// Its address.
    pub address: IpAddr,
    /// Its configured AS.
    pub asn: u32,
    /// `shut`, `idle`, `connect`, `active`, `open-sent`, `open-confirm` or `established`.
    pub state: String,
    /// Time since a session last began or ended.
    pub since_s: u64,
    /// With BFD: `up`, `down` or `admin-down`.
    pub bfd: Option<String>,
    /// The number of routes that the node has accepted from it.
    pub accepted: u64,
    /// The number of prefixes that the node announces to it.
    pub announced: u64,
    /// The first 16 of those.
    pub first_announced: Vec<String>,
    /// The first prefixes that the node holds back because it cannot serve them, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<String>,
    /// The latest fault, which may be over.
    pub last_error: Option<String>,
    /// Its counters that are not 0.
    pub counts: BTreeMap<String, u64>,
}

impl PeerRow {
    /// Whether the session is up.
    #[must_use]
    pub fn is_established(&self) -> bool {
        self.state == "established"
    }
}

/// Shortens a text that a peer may have chosen, and leaves only printable ASCII in it.
pub(crate) fn printable(text: &str) -> String {
    let visible = |letter: char| if matches!(letter, ' '..='~') { letter } else { '?' };
    let mut letters = text.chars();
    let kept: String = letters.by_ref().take(TEXT_CHARS_MAX).map(visible).collect();
    if letters.next().is_some() { kept + "..." } else { kept }
}

impl TypedQuestion for RoutingQuestion {
    type Answer = RoutingState;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<RoutingState, Declined> {
        RoutingState::decode(bytes).ok_or_else(|| Declined::too_old_if_final(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_routing_messages_keep_their_text_and_a_refusal_is_no_answer() {
        let question = RoutingQuestion::Routes { to: "10.0.0.0/8".parse().ok(), limit: 5 };
        let text = br#"{"routes":{"to":{"within":"10.0.0.0/8"},"limit":5}}"#;
        assert_eq!(question.encode(), text);
        assert_eq!(RoutingQuestion::decode(text), Some(question));
        let state = RoutingState::default();
        assert_eq!(RoutingState::decode(&encode(&state)), Some(state));
        assert_eq!(RoutingState::decode(br#"{"refused":{"reason":"no","retry":false}}"#), None);
    }

    #[test]
    fn text_of_peers_is_short_and_moves_no_cursor() {
        assert_eq!(printable("a\x1b[2J\n\u{202e}b"), "a?[2J??b");
        assert_eq!(printable(&"x".repeat(5000)).len(), TEXT_CHARS_MAX + 3);
    }
}
