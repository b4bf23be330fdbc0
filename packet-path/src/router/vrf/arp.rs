//! Answers ARP requests and IPv6 neighbour solicitations for the addresses of the gateway. Learns
//! the Ethernet addresses of neighbours from them.
//!
//! An ARP reply to the shared Ethernet address reaches one node, and another node may have asked.
//! So a node relays such a reply to all nodes, even if it waits for the same neighbour itself.

use crate::frame::Frame;
use crate::packet::headers::arp::{self, ArpMessage};
use crate::packet::headers::ethernet::{EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::neighbour::{self, NeighbourMessage};
use crate::router::election::Duty;
use crate::router::neighbours::Station;
use crate::router::{Arrival, Vrf, errors, link_local, messages};
use crate::verdict::DropReason;
use core::net::Ipv6Addr;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};

impl Vrf {
    /// Processes an ARP message: answers requests for addresses of the router or the chain.
    pub(super) fn on_arp(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        let Some(message) = ArpMessage::new_checked(&frame.as_slice()[IP_AT..]) else {
            return Arrival::Dropped(DropReason::NotIp);
        };
        let sender = Address::v4(message.sender().octets());
        let mac = message.sender_mac();
        let target = Address::v4(message.target().octets());
        let asks = message.operation() == arp::REQUEST;
        let interface = *self.interface_of(frame);
        let target = Station::new(interface.id, target);
        let answer = self.mac_for(target).filter(|_| asks);
        if messages::is_probe(&message, interface.shared_mac) && answer.is_none() {
            self.neighbours.record_probe(now, target, mac);
        }
        let sender = Station::new(interface.id, sender);
        let must_relay = message.operation() == arp::REPLY
            && self.note_receiver(frame) == interface.shared_mac
            && !interface.has_one_mac()
            && self.may_be_neighbour(sender);
        self.learn(now, sender, mac, answer.is_some());
        match answer {
            None if must_relay => {
                messages::relay(frame, interface.node_mac, interface.shared_mac);
                Arrival::Answered
            }
            Some(mac) => self.answer(frame, mac, |frame| messages::answer_arp(frame, mac)),
            None => Arrival::Taken,
        }
    }

    /// Processes a neighbour discovery message. Returns `None` if the frame is none.
    pub(super) fn on_neighbour(&mut self, now: Time, frame: &mut Frame) -> Option<Arrival> {
        let (from, message) = read_neighbour_message(frame)?;
        let attachment = self.interface_of(frame).id;
        let station = Station::new(attachment, Address::from_octets(message.target.octets()));
        if !message.asks {
            self.note_receiver(frame);
            // The answer to a unicast solicitation may omit the address (RFC 4861 section 4.4).
            let is_solicited = message.flags & neighbour::SOLICITED != 0;
            let confirmed = self.neighbours.last_mac(station).filter(|_| is_solicited);
            if let Some(mac) = message.mac.or(confirmed) {
                self.learn(now, station, mac, false);
            }
            return Some(Arrival::Taken);
        }
        let answer = self.mac_for(station);
        if let Some(mac) = message.mac.filter(|_| !from.is_unspecified()) {
            let sender = Address::from_octets(from.octets());
            self.learn(now, Station::new(attachment, sender), mac, answer.is_some());
        }
        let Some(mac) = answer else { return Some(Arrival::Taken) };
        Some(
            self.answer(frame, mac, |frame| messages::answer_neighbour(frame, mac, message.target)),
        )
    }

    /// Lets `write` replace a request by the answer for an Ethernet address of the node. A backup
    /// answers for the shared one only if the active node has not got the request.
    pub(super) fn answer(
        &self,
        frame: &mut Frame,
        mac: MacAddress,
        write: impl FnOnce(&mut Frame),
    ) -> Arrival {
        let interface = self.interface_of(frame);
        let is_shared = mac == interface.shared_mac;
        let is_to_all = EthernetFrame::new_unchecked(frame.as_slice()).destination().is_group();
        if is_shared && is_to_all && interface.duty == Duty::Backup {
            return Arrival::Taken;
        }
        write(frame);
        if is_shared {
            EthernetFrame::new_unchecked(frame.as_mut_slice()).set_source(interface.source_mac);
        }
        Arrival::Answered
    }

    /// Returns the Ethernet address to answer with, if the router or the chain has this IP address.
    fn mac_for(&self, target: Station) -> Option<MacAddress> {
        let interface = self.interface(target.attachment);
        // Hosts of one VLAN learn nothing about the addresses of another one.
        let is_here = self.is_plain || self.layout.routes.is_on_link(target);
        let own = self.layout.own(&target.address).filter(|own| {
            is_here
                || [interface.shared_mac, interface.node_mac].map(link_local).contains(&own.address)
        });
        match own {
            Some(own) if own.is_of_node => Some(own.mac),
            _ if self.presence.is_hidden() => None,
            Some(own) => Some(own.mac),
            None if self.loopback == Some(target.address) => {
                self.layout.routes.is_on_link(target).then_some(interface.shared_mac)
            }
            None => {
                let is_served = is_here || interface.side == Some(Side::Outside);
                (is_served && self.is_external(&target.address)).then_some(interface.shared_mac)
            }
        }
    }

    /// Returns the Ethernet destination of an answer, and notes if it is the node's own address.
    fn note_receiver(&mut self, frame: &Frame) -> MacAddress {
        let to = EthernetFrame::new_unchecked(frame.as_slice()).destination();
        let at = usize::from(self.interface_of(frame).id.0);
        let interface = &mut self.interfaces[at];
        interface.is_node_mac_delivered |= to == interface.node_mac;
        to
    }
}

/// Reads a neighbour discovery message and its sender. Returns `None` if the message was forwarded
/// or its checksum is wrong.
pub(in crate::router) fn read_neighbour_message(
    frame: &Frame,
) -> Option<(Ipv6Addr, NeighbourMessage)> {
    let packet = Ipv6Packet::new_checked(&frame.as_slice()[IP_AT..]).ok()?;
    let is_from_link =
        packet.next_header() == ipv6::PROTOCOL_ICMPV6 && packet.hop_limit() == neighbour::HOP_LIMIT;
    let message = NeighbourMessage::read(packet.payload()).filter(|_| is_from_link)?;
    errors::is_checksum_right_v6(&packet).then_some((packet.source(), message))
}
