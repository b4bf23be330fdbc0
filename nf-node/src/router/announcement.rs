//! Announces the shared addresses on each link.
//!
//! All nodes share one Ethernet address. A switch sends frames for it to the port that sent from it
//! last. If that node fails, the switch keeps sending frames there until another node sends from
//! the address. But the other nodes receive nothing, so they have nothing to answer. So they
//! announce the addresses when a node fails, like a host that takes over an address (RFC 5227
//! section 2.3, RFC 4861 section 7.2.6).
//!
//! The first node of a cluster also announces the addresses. Neighbours may still remember the
//! Ethernet address of an earlier gateway, and would send packets there for minutes. They remember
//! each IP address separately, so the node announces each one.

use crate::frame::{Frame, FramePool};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{self, MacAddress};
use crate::packet::headers::neighbour::{self, NeighbourMessage};
use crate::router::messages;
use crate::router::{OUTPUT_MAX, Output, Router};
use core::net::Ipv6Addr;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};

/// Announced addresses per side, the router's own first. Large NAT pools are usually routed to the
/// gateway, so neighbours do not resolve their addresses.
const ANNOUNCED_MAX: usize = 64;

impl Router {
    /// Announces the shared addresses on both sides, unless this node is hidden or muted.
    pub fn announce(&mut self, pool: &mut FramePool) {
        if self.presence.is_hidden() || self.is_muted {
            return;
        }
        let Self { own, external, routes, interfaces, output, .. } = self;
        let own = own.iter().map(|(own, _)| own);
        let others = external.iter().filter(|other| own.clone().all(|own| own != *other));
        for side in [Side::Inside, Side::Outside] {
            let all = own.clone().chain(others.clone());
            let on_link = all.filter(|address| routes.is_on_link(side, address));
            for address in on_link.take(ANNOUNCED_MAX) {
                let has_room = output.len() < OUTPUT_MAX;
                let Some(mut frame) = has_room.then(|| pool.take()).flatten() else { return };
                frame.side = side;
                write(&mut frame, interfaces[side as usize].shared_mac, address);
                output.push_back(Output::Send(frame, Time(u64::MAX)));
            }
        }
    }

    /// Sends a request for the router's own address on a side. Every other visible node answers.
    pub(super) fn look_for_other_nodes(&mut self, side: Side, pool: &mut FramePool) {
        let interface = *self.interface(side);
        // From the shared address, the request would draw the traffic to this node.
        if interface.has_one_mac() {
            return;
        }
        let Some(mut frame) = self.take_frame(side, pool) else { return };
        let own = interface.v4.unwrap_or(interface.v6);
        messages::write_request(&mut frame, interface.node_mac, interface.shared_mac, own, None);
        self.output.push_back(Output::Send(frame, Time(u64::MAX)));
    }
}

/// Writes the announcement of one address.
fn write(frame: &mut Frame, mac: MacAddress, address: &Address) {
    if let Some(own) = address.ipv4() {
        messages::write_arp_request(frame, mac, (own, mac), own, None);
    } else {
        let own = Ipv6Addr::from(address.octets());
        let all = neighbour::ALL_NODES;
        let flags = neighbour::FROM_ROUTER | neighbour::OVERRIDE;
        let announcement = NeighbourMessage { asks: false, target: own, mac: Some(mac), flags };
        let macs = Ends { source: mac, destination: neighbour::group_mac(all) };
        messages::write_ethernet_header(frame, macs, ethernet::TYPE_IPV6);
        messages::write_neighbour(frame, own, all, &announcement);
    }
}
