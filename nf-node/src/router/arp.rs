//! Answers ARP requests and IPv6 neighbour solicitations for the addresses of the gateway. Learns
//! the Ethernet addresses of neighbours from them.

use super::{Arrival, Output, Router, errors, is_link_local, messages};
use crate::frame::Frame;
use crate::packet::headers::arp::{self, ArpMessage};
use crate::packet::headers::ethernet::{HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::neighbour::{self, NeighbourMessage};
use crate::router::neighbours::Station;
use crate::verdict::DropReason;
use core::net::Ipv6Addr;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};

impl Router {
    /// Processes an ARP message: answers requests for addresses of the router or the chain.
    pub(super) fn on_arp(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        let Some(message) = ArpMessage::new_checked(&frame.as_slice()[IP_AT..]) else {
            return Arrival::Dropped(DropReason::NotIp);
        };
        let sender = Address::v4(message.sender().octets());
        let mac = message.sender_mac();
        let target = Address::v4(message.target().octets());
        let asks = message.operation() == arp::REQUEST;
        let answer = self.mac_for(frame.side, &target).filter(|_| asks);
        if messages::is_probe(&message, self.interface(frame.side).shared_mac) && answer.is_none() {
            self.neighbours.record_probe(now, Station { side: frame.side, address: target }, mac);
        }
        self.learn(now, Station { side: frame.side, address: sender }, mac, answer.is_some());
        match answer {
            Some(mac) => {
                messages::answer_arp(frame, mac);
                Arrival::Answered
            }
            None => Arrival::Taken,
        }
    }

    /// Processes a neighbour discovery message. Returns `None` if the frame is none.
    pub(super) fn on_neighbour(&mut self, now: Time, frame: &mut Frame) -> Option<Arrival> {
        let (from, message) = read_neighbour_message(frame)?;
        let target = Address::from_octets(message.target.octets());
        if !message.asks {
            if let Some(mac) = message.mac {
                self.learn(now, Station { side: frame.side, address: target }, mac, false);
            }
            return Some(Arrival::Taken);
        }
        let answer = self.mac_for(frame.side, &target);
        if let Some(mac) = message.mac.filter(|_| !from.is_unspecified()) {
            let sender = Address::from_octets(from.octets());
            self.learn(now, Station { side: frame.side, address: sender }, mac, answer.is_some());
        }
        let Some(mac) = answer else { return Some(Arrival::Taken) };
        messages::answer_neighbour(frame, mac, message.target);
        Some(Arrival::Answered)
    }

    /// Returns the Ethernet address to answer with, if the router or the chain has this IP address.
    fn mac_for(&self, side: Side, target: &Address) -> Option<MacAddress> {
        if self.presence.is_hidden() {
            return None;
        }
        let own = self.own.iter().find(|(own, _)| own == target).map(|(_, mac)| *mac);
        let is_external = || self.is_external(target);
        own.or_else(|| is_external().then_some(self.interface(side).shared_mac))
    }

    /// Stores the Ethernet address of a neighbour, and sends the packets that waited for it.
    fn learn(&mut self, now: Time, station: Station, mac: MacAddress, may_add: bool) {
        let Station { side, address } = station;
        let may_be_neighbour = is_link_local(&address) || self.routes.is_on_link(side, &address);
        if mac.is_group() || !may_be_neighbour || self.is_own(&address) {
            return;
        }
        self.neighbours.learn(now, station, mac, may_add);
        while let Some(packet) = self.neighbours.take_waiting(station) {
            let mut frame = packet.frame;
            self.write_macs(&mut frame, mac);
            self.output.push_back(Output::Send(frame, packet.valid_until));
        }
    }
}

/// Reads a neighbour discovery message and its sender. Returns `None` if the message was forwarded
/// or its checksum is wrong.
pub(super) fn read_neighbour_message(frame: &Frame) -> Option<(Ipv6Addr, NeighbourMessage)> {
    let packet = Ipv6Packet::new_checked(&frame.as_slice()[IP_AT..]).ok()?;
    let is_from_link =
        packet.next_header() == ipv6::PROTOCOL_ICMPV6 && packet.hop_limit() == neighbour::HOP_LIMIT;
    let message = NeighbourMessage::read(packet.payload()).filter(|_| is_from_link)?;
    errors::is_checksum_right_v6(&packet).then_some((packet.source(), message))
}
