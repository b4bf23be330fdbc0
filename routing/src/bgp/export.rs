//! Writes updates.

use super::attributes::{Attributes, write_attribute};
use super::prefixes::{DISTINGUISHER_BYTES, Route};
use super::update::{
    AS_PATH, AS4_PATH, BOTH, COMMUNITIES, Dialect, EXTENDED_COMMUNITIES, LARGE_COMMUNITIES,
    LOCAL_PREF, LONG, MED, MP_REACH, MP_UNREACH, NEXT_HOP, NextHop, OPTIONAL, ORIGIN, TRANSITIVE,
};
use super::{AS_TRANS, DEFAULT_PREFERENCE, Kind, MESSAGE_BYTES_MAX, afi, message, safi};
use crate::config::{COMMUNITIES_MAX, PeerConfig};
use crate::neighbour::{Family, is_link_local};
use crate::policy::Actions;
use ipnet::IpNet;
use std::net::{IpAddr, Ipv6Addr};

/// This many prefixes fit into a message beside the longest attributes of own routes.
pub(crate) const PREFIXES_PER_UPDATE: usize = 48;
/// The bytes of an update that headers and the longest next hop leave for attributes and prefixes.
const CONTENT_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 80;

/// The attributes that routes of one family are announced with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Export {
    family: Family,
    next_hop: NextHop,
    /// The written attributes, except for the multiprotocol one.
    attributes: Vec<u8>,
}

impl Export {
    /// Returns those of own routes, unless the settings have no next hop that the peer can use.
    pub(crate) fn new(
        asn: u32,
        config: &PeerConfig,
        dialect: Dialect,
        family: Family,
        has_extended_next_hop: bool,
        actions: &Actions,
    ) -> Option<Self> {
        let next_hop = NextHop::own(config, family, has_extended_next_hop)?;
        let own = Attributes { local_preference: config.local_preference, ..Attributes::default() };
        Some(Self::of(&own.for_peer(asn, config, dialect, actions), dialect, family, next_hop))
    }

    pub(crate) fn of(route: &Attributes, dialect: Dialect, family: Family, hop: NextHop) -> Self {
        let mut attributes = Vec::new();
        let mut write = |flags, code, value: &[u8]| {
            if code == AS_PATH || !value.is_empty() {
                write_attribute(flags, code, value, &mut attributes);
            }
        };
        let words = |all: &[u32]| all.iter().flat_map(|it| it.to_be_bytes()).collect::<Vec<_>>();
        let long = route.path.written(|asn, out| out.extend(asn.to_be_bytes()));
        let short = |asn, out: &mut Vec<u8>| {
            out.extend(u16::try_from(asn).unwrap_or(AS_TRANS).to_be_bytes());
        };
        write(TRANSITIVE, ORIGIN, &[route.origin]);
        match dialect.has_long_as {
            true => write(TRANSITIVE, AS_PATH, &long),
            false => write(TRANSITIVE, AS_PATH, &route.path.written(short)),
        }
        if let (Family::Ipv4, IpAddr::V4(address)) = (family, hop.address) {
            write(TRANSITIVE, NEXT_HOP, &address.octets());
        }
        write(OPTIONAL, MED, &words(route.med.as_slice()));
        write(TRANSITIVE, LOCAL_PREF, &words(route.local_preference.as_slice()));
        write(BOTH, COMMUNITIES, &words(&route.standard_communities));
        if let Some(extras) = &route.extras {
            let targets = extras.targets.iter().map(|target| target.to_community());
            let all = targets.chain(extras.extended_communities.iter().copied());
            write(BOTH, EXTENDED_COMMUNITIES, &all.flatten().collect::<Vec<_>>());
        }
        if !dialect.has_long_as && route.path.has_long_as() {
            write(BOTH, AS4_PATH, &long);
        }
        write(BOTH, LARGE_COMMUNITIES, &words(route.large_communities.as_flattened()));
        attributes.extend(route.extras.iter().flat_map(|extras| &extras.passed_on));
        Self { family, next_hop: hop, attributes }
    }

    /// Returns the update that announces these prefixes.
    pub(crate) fn announcement(&self, prefixes: &[IpNet]) -> Vec<u8> {
        self.update(&written(self.family, prefixes.iter().map(|prefix| Route::from(*prefix))))
    }

    /// Returns the updates that announce these routes, unless the attributes leave them no room.
    pub(crate) fn announcements(&self, routes: &[Route]) -> Option<Vec<Vec<u8>>> {
        let room = CONTENT_BYTES_MAX.saturating_sub(self.attributes.len());
        let each = Some(room / Route::bytes_max(self.family)).filter(|each| *each > 0)?;
        let update = |some: &[Route]| self.update(&written(self.family, some.iter().copied()));
        Some(routes.chunks(each).map(update).collect())
    }

    fn update(&self, routes: &[u8]) -> Vec<u8> {
        let mut hop = vec![0; usize::from(self.family.is_vpn()) * DISTINGUISHER_BYTES];
        match self.next_hop.address {
            IpAddr::V4(_) if self.family == Family::Ipv4 => {
                return update(&[], &self.attributes, routes);
            }
            IpAddr::V4(it) if self.family.is_ipv6() => hop.extend(it.to_ipv6_mapped().octets()),
            IpAddr::V4(it) => hop.extend(it.octets()),
            IpAddr::V6(it) => hop.extend(it.octets()),
        }
        hop.extend(self.next_hop.link_local.iter().flat_map(Ipv6Addr::octets));
        let value = [&[hop.len() as u8], &hop[..], &[0], routes].concat();
        // The prefixes come first, so that a flaw cannot hide them (RFC 7606, 5.1).
        let reach = multiprotocol(MP_REACH, self.family, &value);
        update(&[], &[&reach[..], &self.attributes].concat(), &[])
    }
}

impl Attributes {
    /// Returns the attributes as a peer gets them (RFC 4271, 5.1).
    pub(crate) fn for_peer(
        mut self,
        asn: u32,
        config: &PeerConfig,
        dialect: Dialect,
        actions: &Actions,
    ) -> Self {
        self.add_communities(&config.communities[..config.communities.len().min(COMMUNITIES_MAX)]);
        self.add_communities(&actions.communities);
        let med = actions.med.or(config.med);
        if dialect.is_internal {
            let preference = actions.local_preference.or(self.local_preference);
            // The other routers of the AS must leave the path too (RFC 8326, 4.1).
            self.local_preference =
                Some(if self.is_draining() { 0 } else { preference.unwrap_or(DEFAULT_PREFERENCE) });
            self.med = med.or(self.med);
        } else {
            let copies = 1 + usize::from(actions.prepend.unwrap_or(config.prepend));
            self.path.prepend(config.local_as.unwrap_or(asn), copies);
            (self.local_preference, self.med) = (None, med);
        }
        self
    }
}

impl NextHop {
    /// Returns the own next hop for a unicast family, if the peer can use any.
    pub(crate) fn own(config: &PeerConfig, family: Family, is_extended: bool) -> Option<Self> {
        let own_v4 = config.next_hop_v4.map(IpAddr::V4);
        match (family, own_v4.or(Some(config.local).filter(IpAddr::is_ipv4))) {
            (Family::Ipv4, Some(address)) => Some(Self { address, link_local: None }),
            (Family::Ipv4, None) if !is_extended => None,
            _ => next_hop_v6(config),
        }
    }
}

/// Returns the update that withdraws these prefixes. Without any, it is the End-of-RIB marker.
pub(crate) fn withdrawal(family: Family, prefixes: &[IpNet]) -> Vec<u8> {
    withdrawal_of(family, prefixes.iter().map(|prefix| Route::from(*prefix)))
}

/// Returns the updates that withdraw these routes.
pub(crate) fn withdrawals(family: Family, routes: &[Route]) -> impl Iterator<Item = Vec<u8>> {
    let unlabelled = |route: &Route| Route { label: None, ..*route };
    let pieces = routes.chunks(CONTENT_BYTES_MAX / Route::bytes_max(family));
    pieces.map(move |some| withdrawal_of(family, some.iter().map(unlabelled)))
}

fn withdrawal_of(family: Family, routes: impl Iterator<Item = Route>) -> Vec<u8> {
    let routes = written(family, routes);
    match family {
        Family::Ipv4 => update(&routes, &[], &[]),
        _ => update(&[], &multiprotocol(MP_UNREACH, family, &routes), &[]),
    }
}

fn next_hop_v6(config: &PeerConfig) -> Option<NextHop> {
    let local = |is_wanted_link_local| match config.local {
        IpAddr::V6(local) if is_link_local(config.local) == is_wanted_link_local => Some(local),
        _ => None,
    };
    let link_local = config.next_hop_link_local.or(local(true));
    let global = config.next_hop_v6.or(local(false));
    let address = global.or(link_local.and(Some(Ipv6Addr::UNSPECIFIED)))?.into();
    Some(NextHop { address, link_local })
}

fn written(family: Family, routes: impl Iterator<Item = Route>) -> Vec<u8> {
    let mut bytes = Vec::new();
    routes.for_each(|route| route.write(family, &mut bytes));
    bytes
}

fn multiprotocol(code: u8, family: Family, rest: &[u8]) -> Vec<u8> {
    let [high, low] = (3 + rest.len() as u16).to_be_bytes();
    [&[OPTIONAL | LONG, code, high, low, 0, afi(family), safi(family)], rest].concat()
}

pub(super) fn update(withdrawn: &[u8], attributes: &[u8], prefixes: &[u8]) -> Vec<u8> {
    let length = |field: &[u8]| (field.len() as u16).to_be_bytes();
    let parts = [&length(withdrawn), withdrawn, &length(attributes), attributes, prefixes];
    message(Kind::Update, &parts.concat())
}
