//! An attachment as one router knows it: its addresses, its present MTU, its side and its zone.

use super::election::Duty;
use super::layout::{Layout, UNTAGGED};
use super::link_local;
use crate::config::router::MTU_MIN;
use crate::frame::{AttachmentId, Frame, LinkNumber, Wire};
use crate::nf::topology::{Topology, ZoneId};
use crate::packet::headers::ethernet::MacAddress;
use nearstate_placement::Side;
use nearstate_store::Address;

/// The smallest MTU of IPv4 (RFC 791 section 3.2).
pub(super) const IPV4_MTU_MIN: usize = 68;

/// The router on one attachment.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Interface {
    pub(crate) id: AttachmentId,
    pub(crate) link: LinkNumber,
    pub(crate) vlan: u16,
    /// `None` if the attachment carries nothing: it was removed, or the chain lacks its zone.
    pub(crate) side: Option<Side>,
    /// The zone, if the chain has zones.
    pub(super) zone: Option<ZoneId>,
    /// Ethernet address that all nodes share.
    pub(crate) shared_mac: MacAddress,
    /// Ethernet address that only this node uses.
    pub(crate) node_mac: MacAddress,
    /// The one of these two that the node's frames come from.
    pub(crate) source_mac: MacAddress,
    pub duty: Duty,
    /// MTU of the link.
    pub mtu: usize,
    /// Longest IPv6 packet that is sent unfragmented if it was translated from IPv4 without "don't
    /// fragment". This is the minimum MTU of IPv6, unless the operator has configured an MTU (RFC
    /// 7915 section 4.1).
    pub(super) mtu_from_ipv4: usize,
    /// The MTU in the configuration.
    pub(super) mtu_wanted: Option<usize>,
    /// MTU to which the MSS of TCP connections that leave here is clamped, if it is clamped.
    pub(super) clamp_mss_to: Option<usize>,
    pub(crate) is_down: bool,
    /// Whether an answer has arrived at the node's own Ethernet address.
    pub(super) is_node_mac_delivered: bool,
    /// The first addresses of the attachment.
    pub(super) v4: Option<Address>,
    pub(super) v6: Address,
    /// The sources of ICMP errors.
    pub(super) errors_v4: Option<Address>,
    pub(super) errors_v6: Address,
}

impl Interface {
    pub(super) const fn wire(&self) -> Wire {
        Wire::new(self.link, self.vlan)
    }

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

    /// Returns the attachment with a number of the layout. It lacks its MTU and sources of errors.
    pub(super) fn new(id: AttachmentId, layout: &Layout, topology: &Topology) -> Self {
        let attachment = layout.attachment(id);
        let link = attachment.and_then(|it| layout.link(it.link));
        let shared_mac = link.map_or(MacAddress([0; 6]), |link| link.shared_mac);
        let addresses = attachment.iter().flat_map(|it| &it.config.addresses);
        let mut addresses = addresses.map(|own| Address::from(own.address));
        let is_v4 = |address: &Address| address.ipv4().is_some();
        Self {
            id,
            link: attachment.map_or(LinkNumber(0), |it| it.link),
            vlan: attachment.map_or(UNTAGGED, |it| it.vlan),
            side: attachment.and_then(|it| topology.side_of(&it.zone)),
            zone: attachment.and_then(|it| topology.zones.as_ref()?.named(&it.zone)),
            shared_mac,
            node_mac: link.map_or(shared_mac, |link| link.node_mac),
            source_mac: shared_mac,
            duty: Duty::Active,
            mtu: 0,
            mtu_from_ipv4: 0,
            mtu_wanted: attachment.and_then(|it| it.config.mtu),
            clamp_mss_to: None,
            is_down: false,
            is_node_mac_delivered: false,
            errors_v4: None,
            errors_v6: link_local(shared_mac),
            v4: addresses.clone().find(is_v4),
            v6: addresses.find(|address| !is_v4(address)).unwrap_or(link_local(shared_mac)),
        }
    }
}
