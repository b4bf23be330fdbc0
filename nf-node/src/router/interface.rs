//! The router's addresses and MTU on one side.

use crate::config::router::{MTU_MIN, RouterConfig, node_mac};
use crate::frame::Frame;
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::headers::neighbour;
use crate::router::RouterSettings;
use nearstate_placement::Side;
use nearstate_store::Address;

/// The smallest MTU of IPv4 (RFC 791 section 3.2).
const IPV4_MTU_MIN: usize = 68;

/// The router on one side.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interface {
    /// Ethernet address that all nodes share.
    pub(super) shared_mac: MacAddress,
    /// Ethernet address that only this node uses.
    pub(super) node_mac: MacAddress,
    /// MTU of the link.
    pub(super) mtu: usize,
    /// Longest IPv6 packet that is sent unfragmented if it was translated from IPv4 without "don't
    /// fragment". This is the minimum MTU of IPv6, unless the operator has configured an MTU (RFC
    /// 7915 section 4.1).
    pub(super) mtu_from_ipv4: usize,
    /// The MTU in the configuration.
    mtu_wanted: Option<usize>,
    /// Whether the MSS of TCP connections is lowered for a narrow link.
    pub(super) clamps_mss: bool,
    /// Source address of ICMP errors, for IPv4 and IPv6.
    pub(super) v4: Option<Address>,
    pub(super) v6: Address,
}

impl Interface {
    /// Whether the node uses only the shared Ethernet address.
    pub(super) fn has_one_mac(&self) -> bool {
        self.node_mac == self.shared_mac
    }

    /// Returns the maximum length of this packet without fragmentation.
    #[inline]
    pub(super) const fn longest_for(&self, frame: &Frame) -> usize {
        if frame.cut_as.is_some() { self.mtu_from_ipv4 } else { self.mtu }
    }

    /// Derives the longest packets from the link's MTU.
    pub(super) fn set_link_mtu(&mut self, link: usize) {
        let link = link.max(IPV4_MTU_MIN);
        self.mtu = self.mtu_wanted.unwrap_or(link).min(link);
        self.mtu_from_ipv4 = self.mtu_wanted.unwrap_or(MTU_MIN).min(link);
    }

    pub(super) fn new(config: &RouterConfig, side: Side, settings: RouterSettings<'_>) -> Self {
        let part = config.side(side);
        let RouterSettings { cluster, node, mtu, .. } = settings;
        let shared_mac = config.shared_mac(cluster, side);
        let node_mac = part.node_mac.unwrap_or_else(|| node_mac(cluster, side, node));
        let addresses = part.addresses.iter().map(|own| Address::from(own.address));
        let is_v4 = |address: &Address| address.ipv4().is_some();
        let v4 = addresses.clone().find(is_v4);
        let v6 = addresses.clone().find(|address| !is_v4(address));
        let link_local = Address::from_octets(neighbour::link_local(shared_mac).octets());
        let mut interface = Self {
            shared_mac,
            node_mac,
            mtu: 0,
            mtu_from_ipv4: 0,
            mtu_wanted: part.mtu,
            clamps_mss: config.clamp_mss,
            v4,
            v6: v6.unwrap_or(link_local),
        };
        interface.set_link_mtu(mtu[side as usize]);
        interface
    }
}
