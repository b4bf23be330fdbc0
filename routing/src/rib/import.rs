//! Decides which routes of a peer enter the RIB.

use crate::bgp::{Attributes, NextHop};
use crate::config::PeerConfig;
use crate::neighbour::{BLACKHOLE, Neighbour, is_host, is_link_local};
use crate::policy::{self, Actions, PrefixRule};
use crate::report::Count;
use ipnet::IpNet;
use std::net::IpAddr;

/// The settings that the routes of a peer depend on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Import {
    pub(crate) peer: Neighbour,
    pub(super) local_preference: Option<u32>,
    accept: Vec<PrefixRule>,
    has_clauses: bool,
    allowas_in: u8,
    on_link: Vec<IpNet>,
    own_addresses: Vec<IpAddr>,
}

impl Import {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        let mut own_addresses = config.own_addresses.clone();
        own_addresses.push(config.local);
        own_addresses.extend(config.next_hop_v4.map(IpAddr::V4));
        own_addresses.extend(config.next_hop_v6.map(IpAddr::V6));
        own_addresses.extend(config.next_hop_link_local.map(IpAddr::V6));
        own_addresses.sort_unstable();
        Self {
            peer: config.neighbour,
            local_preference: config.local_preference,
            accept: config.accept.clone(),
            has_clauses: config.accept.iter().any(PrefixRule::has_clauses),
            allowas_in: config.allowas_in,
            on_link: config.on_link.clone(),
            own_addresses,
        }
    }

    /// Returns why a route stays outside the RIB. A next hop that is unusable is [`BLACKHOLE`].
    pub(super) fn refusal(&self, prefix: IpNet, via: IpAddr, route: &Attributes) -> Option<Count> {
        match policy::decide(&self.accept, prefix, route) {
            None => Some(Count::RoutesFiltered),
            Some(actions) if actions.is_blackhole => None,
            Some(_) => (via == BLACKHOLE).then_some(Count::RoutesUnusable),
        }
    }

    /// Returns the actions for an accepted route, if any rule has some.
    pub(super) fn actions(&self, prefix: IpNet, route: &Attributes) -> Option<&Actions> {
        self.has_clauses.then(|| policy::decide(&self.accept, prefix, route))?
    }

    /// Tells whether these settings may refuse other routes than the old ones.
    pub(crate) fn filters_unlike(&self, old: &Self) -> bool {
        self.accept != old.accept
    }

    /// Tells whether other paths count as loops. The RIB cannot check that again.
    pub(crate) fn finds_other_loops(&self, old: &Self) -> bool {
        self.allowas_in != old.allowas_in
    }

    fn is_own(&self, address: IpAddr) -> bool {
        self.own_addresses.binary_search(&address).is_ok()
    }

    pub(super) fn reaches(&self, via: IpAddr) -> bool {
        let is_on_link = via == self.peer.address
            || is_link_local(via)
            || self.on_link.iter().any(|network| network.contains(&via));
        let has_way = if self.peer.link.is_far() { !is_link_local(via) } else { is_on_link };
        has_way && is_host(via) && !self.is_own(via)
    }

    /// Returns the address to forward to. The peer's own one is best, since BFD watches it.
    pub(crate) fn choose(&self, hop: NextHop) -> Option<IpAddr> {
        let second = hop.link_local.map(IpAddr::V6).filter(|second| is_link_local(*second));
        let both = || [hop.address].into_iter().chain(second);
        if both().any(|address| self.is_own(address)) {
            return None;
        }
        both().filter(|via| self.reaches(*via)).min_by_key(|via| *via != self.peer.address)
    }

    /// Tells whether these settings may accept a prefix that the old ones refused.
    pub(crate) fn accepts_more_than(&self, old: &Self) -> bool {
        self.accept != old.accept && policy::is_wider(&self.accept, &old.accept)
    }

    /// Tells whether these settings may use a next hop that the old ones could not.
    pub(crate) fn reaches_more_than(&self, old: &Self) -> bool {
        self.has_network_beyond(old)
            || !old.own_addresses.iter().all(|address| self.is_own(*address))
    }

    /// Tells whether these settings have addresses on the link that the other ones lack.
    pub(crate) fn has_network_beyond(&self, other: &Self) -> bool {
        let is_known = |network| other.on_link.iter().any(|known| known.contains(network));
        !self.on_link.iter().all(is_known)
    }
}
