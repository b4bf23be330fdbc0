//! Decides which routes of a peer enter the RIB.

use crate::bgp::NextHop;
use crate::config::PeerConfig;
use crate::neighbour::{Neighbour, is_host, is_link_local};
use crate::policy::{self, PrefixRule};
use ipnet::IpNet;
use std::net::IpAddr;

/// The settings that the routes of a peer depend on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Import {
    pub(super) peer: Neighbour,
    pub(super) local_preference: Option<u32>,
    accept: Vec<PrefixRule>,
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
            on_link: config.on_link.clone(),
            own_addresses,
        }
    }

    pub(crate) fn accepts(&self, prefix: IpNet) -> bool {
        policy::accepts(&self.accept, prefix)
    }

    fn is_own(&self, address: IpAddr) -> bool {
        self.own_addresses.binary_search(&address).is_ok()
    }

    pub(super) fn reaches(&self, via: IpAddr) -> bool {
        let is_on_link = via == self.peer.address
            || is_link_local(via)
            || self.on_link.iter().any(|network| network.contains(&via));
        is_on_link && is_host(via) && !self.is_own(via)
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
