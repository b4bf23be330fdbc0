//! The settings of a speaker, and what its node offers.

use crate::neighbour::LinkId;
use crate::neighbour::{Family, Neighbour};
use crate::policy::{Announce, Community, PrefixRule};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// A speaker sends at most this many communities with a route, so that each update fits.
pub const COMMUNITIES_MAX: usize = 128;
/// Stands in the place of a peer's AS for each one but the own.
#[doc(hidden)]
pub const ANY_EXTERNAL_AS: u32 = 0;
const KEY_BYTES_MAX: usize = 80;

/// The settings of a speaker.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SpeakerConfig {
    /// The own autonomous system.
    pub asn: u32,
    /// The BGP identifier, which must differ between nodes.
    pub router_id: Ipv4Addr,
    /// The peers. Of two with the same neighbour, the first counts.
    pub peers: Vec<PeerConfig>,
}

impl SpeakerConfig {
    /// Returns settings without peers.
    pub fn new(asn: u32, router_id: Ipv4Addr) -> Self {
        Self { asn, router_id, peers: Vec::new() }
    }
}

/// The settings for one peer.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct PeerConfig {
    /// The peer's link and address.
    pub neighbour: Neighbour,
    /// The peer's autonomous system.
    pub asn: u32,
    /// The own address of the session. It is also the next hop, unless one of its kind is set.
    pub local: IpAddr,
    /// The next hop of IPv4 routes. Without one, a session over IPv6 follows RFC 8950.
    pub next_hop_v4: Option<Ipv4Addr>,
    /// The global next hop of IPv6 routes.
    pub next_hop_v6: Option<Ipv6Addr>,
    /// The link-local next hop of IPv6 routes.
    pub next_hop_link_local: Option<Ipv6Addr>,
    /// The families of routes to exchange.
    pub families: Vec<Family>,
    /// The key that signs each segment (RFC 2385).
    pub key: Option<Md5Key>,
    /// The hold time to propose: zero for none, or 3 to 65,535 seconds.
    pub hold_time: Duration,
    /// Whether the speaker only waits for the peer to connect.
    pub is_passive: bool,
    /// Whether a failure of BFD ends the session.
    pub has_bfd: bool,
    /// Whether segments must arrive with a TTL of 255 (RFC 5082).
    pub checks_ttl: bool,
    /// The largest IP packet of the link.
    pub mtu: usize,
    /// What the speaker announces. An empty list announces nothing.
    pub announce: Vec<Announce>,
    /// The communities of announced routes, at most [`COMMUNITIES_MAX`].
    pub communities: Vec<Community>,
    /// How often the own AS is repeated in paths for an external peer.
    pub prepend: u8,
    /// The multi-exit discriminator of announced routes.
    pub med: Option<u32>,
    /// The preference of routes from this peer, and of routes sent to an internal peer.
    pub local_preference: Option<u32>,
    /// The first rule that matches decides on a route. Without a match, the route is refused.
    pub accept: Vec<PrefixRule>,
    /// More accepted routes than this end the session.
    pub prefixes_max: u32,
    /// The networks of the link. Other next hops must be link-local, or the peer itself.
    pub on_link: Vec<IpNet>,
    /// Routes with one of these next hops are ignored.
    pub own_addresses: Vec<IpAddr>,
    /// The first rule that matches an announced route changes it, or holds it back.
    pub export: Vec<PrefixRule>,
    /// How often the path of an accepted route may have the own AS.
    pub allowas_in: u8,
    /// The AS that this external peer sees in the place of the own one.
    pub local_as: Option<u32>,
    /// Whether the peer's routes stay during its graceful restart (RFC 4724).
    pub helps_restart: bool,
    /// Next hops in these networks are off the link, but other routes lead to them.
    #[doc(hidden)]
    pub beyond_link: Vec<IpNet>,
    /// The own ends of other sessions. They stay announced while the node cannot forward.
    #[doc(hidden)]
    pub loopbacks: Vec<IpNet>,
}

impl PeerConfig {
    /// Returns settings for the family of the peer's address, which exchange no routes.
    pub fn new(neighbour: Neighbour, asn: u32, local: IpAddr) -> Self {
        Self {
            neighbour,
            asn,
            local,
            next_hop_v4: None,
            next_hop_v6: None,
            next_hop_link_local: None,
            families: vec![Family::of(neighbour.address)],
            key: None,
            hold_time: Duration::from_secs(90),
            is_passive: false,
            has_bfd: false,
            checks_ttl: false,
            mtu: 1500,
            announce: Vec::new(),
            communities: Vec::new(),
            prepend: 0,
            med: None,
            local_preference: None,
            accept: Vec::new(),
            prefixes_max: 2_000_000,
            on_link: Vec::new(),
            own_addresses: Vec::new(),
            export: Vec::new(),
            allowas_in: 0,
            local_as: None,
            helps_restart: true,
            beyond_link: Vec::new(),
            loopbacks: Vec::new(),
        }
    }
}

/// A key for TCP's MD5 signatures. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Md5Key(Box<[u8]>);

impl Md5Key {
    /// Accepts 1 to 80 bytes.
    pub fn new(bytes: &[u8]) -> Result<Self, String> {
        match bytes.len() {
            1..=KEY_BYTES_MAX => Ok(Self(bytes.into())),
            _ => Err(format!("write a key of 1 to {KEY_BYTES_MAX} bytes")),
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Md5Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Md5Key(..)")
    }
}

/// The prefixes that single peers do not get at present, because the node cannot serve them.
#[doc(hidden)]
pub type Withheld = BTreeMap<Neighbour, BTreeSet<IpNet>>;

/// The traffic that the node can take at present.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offer {
    /// Without this, the speaker announces nothing.
    pub can_forward: bool,
    /// The prefixes for [`Announce::Pools`].
    pub pools: Vec<IpNet>,
    /// The prefixes that take the place of `pools` for the peers on some links.
    pub pools_by_link: BTreeMap<LinkId, Vec<IpNet>>,
    /// The prefixes for [`Announce::Services`].
    pub services: Vec<IpNet>,
}

impl Offer {
    /// Returns the prefixes of a line of `announce` for a peer, in the peer's families.
    #[doc(hidden)]
    pub fn prefixes(&self, line: Announce, peer: &PeerConfig) -> Vec<IpNet> {
        let of_link = self.pools_by_link.get(&peer.neighbour.link.near());
        let all: &[IpNet] = match line {
            Announce::Prefix(own) if peer.loopbacks.contains(&own) => &[own],
            _ if !self.can_forward => &[],
            Announce::Pools => of_link.unwrap_or(&self.pools),
            Announce::Services => &self.services,
            Announce::Default => &Family::UNICAST.map(Family::default_route),
            Announce::Prefix(prefix) => &[prefix],
        };
        let exchanged = all.iter().filter(|it| peer.families.contains(&Family::of(it.addr())));
        exchanged.map(IpNet::trunc).collect()
    }
}
