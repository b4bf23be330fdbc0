//! Frames that the router writes: address requests, their answers, group reports and echo replies.
//!
//! An answer replaces its request, and returns to the Ethernet address that sent it.
//!
//! A first request comes from the node's own Ethernet address. An answer to the shared address
//! could reach another node. An ARP request also carries an IP address of its sender, and all
//! receivers store the pair. So the node leaves the IP address out, as in the probes of RFC 5227.
//! Hosts answer probes, but store nothing.
//!
//! A host that probes for the same address at that time would take this request for a conflict. So
//! the node sends no probes for such an address for a while.

use crate::frame::Frame;
use crate::packet::checksum::pseudo_header;
use crate::packet::ends::Ends;
use crate::packet::headers::arp::{self, ArpMessage};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::headers::icmp::{self, IcmpMessage};
use crate::packet::headers::icmpv6::{self, Icmpv6Message};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::multicast_listener::{self, ReportReason};
use crate::packet::headers::neighbour::{self, NeighbourMessage};
use crate::packet::headers::udp::{self, UdpDatagram};
use crate::packet::parsed::{IpVersion, Parsed};
use crate::router::errors::{TTL, fill_checksum_v6};
use core::net::{Ipv4Addr, Ipv6Addr};
use nearstate_routing::bfd;
use nearstate_store::Address;

/// The class of service CS6 (RFC 4594).
const NETWORK_CONTROL: u8 = 0xc0;
const ARP_BYTES: usize = IP_AT + arp::MESSAGE_BYTES;
const NEIGHBOUR_BYTES: usize = IP_AT + ipv6::HEADER_BYTES + neighbour::MESSAGE_BYTES;

pub(super) fn write_ethernet_header(frame: &mut Frame, ends: Ends<MacAddress>, ether_type: u16) {
    let mut header = EthernetFrame::new_unchecked(&mut frame.bytes[..]);
    header.set_destination(ends.destination);
    header.set_source(ends.source);
    header.set_ether_type(ether_type);
}

/// Copies an IP packet behind the Ethernet header, as far as it fits.
pub(super) fn write_packet(frame: &mut Frame, packet: &[u8]) {
    let length = packet.len().min(frame.bytes.len() - IP_AT);
    frame.bytes[IP_AT..][..length].copy_from_slice(&packet[..length]);
    frame.len = (IP_AT + length) as u16;
}

/// Addresses a frame to its sender.
pub(super) fn return_to_sender(frame: &mut Frame, from: MacAddress) {
    let mut header = EthernetFrame::new_unchecked(frame.as_mut_slice());
    header.set_destination(header.source());
    header.set_source(from);
}

/// Replaces an ARP request with its reply.
pub(super) fn answer_arp(frame: &mut Frame, mac: MacAddress) {
    return_to_sender(frame, mac);
    let mut message = ArpMessage::new_unchecked(&mut frame.as_mut_slice()[IP_AT..]);
    let target = message.target();
    let sender = (message.sender(), message.sender_mac());
    message.fill(arp::REPLY, (target, mac), sender);
}

/// Whether a host probes if an IPv4 address is free (RFC 5227 section 2.1.1). Requests of other
/// nodes look alike, but carry the `shared` Ethernet address.
pub(super) fn is_probe<T: AsRef<[u8]>>(message: &ArpMessage<T>, shared: MacAddress) -> bool {
    let asks = message.operation() == arp::REQUEST && message.sender().is_unspecified();
    asks && message.target_mac() != shared
}

/// Writes an ARP request or a neighbour solicitation for `station`. It goes to all hosts, or to the
/// Ethernet address that the station had `last`. `node` is this node's own Ethernet address; all
/// nodes have the `shared` one.
pub(super) fn write_request(
    frame: &mut Frame,
    node: MacAddress,
    shared: MacAddress,
    station: Address,
    last: Option<MacAddress>,
) {
    if let Some(station) = station.ipv4() {
        frame.len = ARP_BYTES as u16;
        let to = last.unwrap_or(MacAddress::BROADCAST);
        write_ethernet_header(frame, Ends { source: node, destination: to }, ethernet::TYPE_ARP);
        let no_address = Ipv4Addr::UNSPECIFIED;
        ArpMessage::new_unchecked(&mut frame.bytes[IP_AT..ARP_BYTES]).fill(
            arp::REQUEST,
            (no_address, node),
            (station, shared),
        );
    } else {
        let station = Ipv6Addr::from(station.octets());
        let group = neighbour::solicited_node(station);
        let (to, to_mac) = last.map_or((group, neighbour::group_mac(group)), |mac| (station, mac));
        let solicitation =
            NeighbourMessage { asks: true, target: station, mac: Some(node), flags: 0 };
        write_ethernet_header(
            frame,
            Ends { source: node, destination: to_mac },
            ethernet::TYPE_IPV6,
        );
        write_neighbour(frame, neighbour::link_local(node), to, &solicitation);
    }
}

/// Writes an ordinary ARP request (RFC 826) in a frame from `source`. The reply goes to `sender`.
pub(super) fn write_arp_request(
    frame: &mut Frame,
    source: MacAddress,
    sender: (Ipv4Addr, MacAddress),
    wanted: Ipv4Addr,
    last: Option<MacAddress>,
) {
    frame.len = ARP_BYTES as u16;
    let destination = last.unwrap_or(MacAddress::BROADCAST);
    write_ethernet_header(frame, Ends { source, destination }, ethernet::TYPE_ARP);
    let mut message = ArpMessage::new_unchecked(&mut frame.bytes[IP_AT..ARP_BYTES]);
    message.fill(arp::REQUEST, sender, (wanted, MacAddress([0; 6])));
}

/// Addresses a reply to all nodes. It goes to the group form of the `shared` address, which
/// switches flood and the cards of hosts ignore.
pub(super) fn relay(frame: &mut Frame, node: MacAddress, shared: MacAddress) {
    let mut destination = shared;
    destination.0[0] |= 1;
    super::write_macs(frame, node, destination);
}

/// Replaces a neighbour solicitation with its advertisement. If the sender has no address yet,
/// because it checks for duplicates, the answer goes to all nodes.
pub(super) fn answer_neighbour(frame: &mut Frame, mac: MacAddress, target: Ipv6Addr) {
    let sender = Ipv6Packet::new_unchecked(&frame.as_slice()[IP_AT..]).source();
    let all = neighbour::ALL_NODES;
    let ((to, to_mac), solicited) = if sender.is_unspecified() {
        ((all, neighbour::group_mac(all)), 0)
    } else {
        let back = EthernetFrame::new_unchecked(frame.as_slice()).source();
        ((sender, back), neighbour::SOLICITED)
    };
    let flags = neighbour::FROM_ROUTER | neighbour::OVERRIDE | solicited;
    let advertisement = NeighbourMessage { asks: false, target, mac: Some(mac), flags };
    write_ethernet_header(frame, Ends { source: mac, destination: to_mac }, ethernet::TYPE_IPV6);
    write_neighbour(frame, target, to, &advertisement);
}

/// Writes a neighbour message behind the Ethernet header.
pub(super) fn write_neighbour(
    frame: &mut Frame,
    from: Ipv6Addr,
    to: Ipv6Addr,
    message: &NeighbourMessage,
) {
    frame.len = NEIGHBOUR_BYTES as u16;
    let bytes = &mut frame.bytes[IP_AT..NEIGHBOUR_BYTES];
    write_ipv6_header(bytes, Ends { source: from, destination: to }, ipv6::PROTOCOL_ICMPV6);
    if let Some(place) = bytes[ipv6::HEADER_BYTES..].first_chunk_mut() {
        message.write(place);
    }
    fill_checksum_v6(bytes);
}

/// Writes the header of an IPv6 packet for the link that fills all of `bytes`.
pub(super) fn write_ipv6_header(bytes: &mut [u8], ends: Ends<Ipv6Addr>, protocol: u8) {
    let payload_bytes = bytes.len() - ipv6::HEADER_BYTES;
    bytes[..ipv6::HEADER_BYTES].fill(0);
    let mut packet = Ipv6Packet::new_unchecked(bytes);
    packet.set_version();
    packet.set_payload_len(payload_bytes as u16);
    packet.set_next_header(protocol);
    packet.set_hop_limit(neighbour::HOP_LIMIT);
    packet.set_source(ends.source);
    packet.set_destination(ends.destination);
}

/// Does the same for IPv4.
fn write_ipv4_header(bytes: &mut [u8], ends: Ends<Ipv4Addr>, protocol: u8) {
    let length = bytes.len() as u16;
    bytes[..ipv4::HEADER_BYTES].fill(0);
    let mut packet = Ipv4Packet::new_unchecked(bytes);
    packet.set_header_len(ipv4::HEADER_BYTES);
    packet.set_service(NETWORK_CONTROL);
    packet.set_total_len(length);
    packet.set_ttl(neighbour::HOP_LIMIT);
    packet.set_protocol(protocol);
    packet.set_source(ends.source);
    packet.set_destination(ends.destination);
    packet.fill_checksum();
}

/// Writes an echo request behind the Ethernet header. No mapping of a NAT has its identifier.
pub(super) fn write_ping(frame: &mut Frame, ends: Ends<Ipv4Addr>, sequence: u16, payload: &[u8]) {
    let [high, low] = sequence.to_be_bytes();
    let header = [icmp::ECHO_REQUEST, 0, 0, 0, 0, 1, high, low];
    frame.len = (IP_AT + ipv4::HEADER_BYTES + header.len() + payload.len()) as u16;
    let bytes = &mut frame.as_mut_slice()[IP_AT..];
    write_ipv4_header(bytes, ends, ipv4::PROTOCOL_ICMP);
    let message = &mut bytes[ipv4::HEADER_BYTES..];
    message[..header.len()].copy_from_slice(&header);
    message[header.len()..].copy_from_slice(payload);
    IcmpMessage::new_unchecked(message).fill_checksum();
}

/// Writes a packet of BFD behind the Ethernet header (RFC 5881).
pub(super) fn write_bfd(frame: &mut Frame, ends: Ends<Address>, source_port: u16, payload: &[u8]) {
    let v4 = ends.source.ipv4().zip(ends.destination.ipv4());
    let ip_bytes = if v4.is_some() { ipv4::HEADER_BYTES } else { ipv6::HEADER_BYTES };
    let udp_bytes = udp::HEADER_BYTES + payload.len();
    frame.len = (IP_AT + ip_bytes + udp_bytes) as u16;
    let bytes = &mut frame.as_mut_slice()[IP_AT..];
    bytes.fill(0);
    let [source, destination] = [ends.source, ends.destination].map(|address| address.octets());
    let sum = if let Some((from, to)) = v4 {
        write_ipv4_header(bytes, Ends { source: from, destination: to }, udp::PROTOCOL);
        pseudo_header(&from.octets(), &to.octets(), udp::PROTOCOL, udp_bytes)
    } else {
        let ends = Ends { source: source.into(), destination: destination.into() };
        write_ipv6_header(bytes, ends, udp::PROTOCOL);
        // The traffic class begins in the middle of the first byte.
        bytes[0] |= NETWORK_CONTROL >> 4;
        pseudo_header(&source, &destination, udp::PROTOCOL, udp_bytes)
    };
    let bytes = &mut bytes[ip_bytes..];
    bytes[udp::HEADER_BYTES..].copy_from_slice(payload);
    let mut datagram = UdpDatagram::new_unchecked(&mut *bytes);
    datagram.set_source_port(source_port);
    datagram.set_destination_port(bfd::PORT);
    datagram.set_length(udp_bytes as u16);
    let checksum = sum.bytes(bytes).checksum();
    UdpDatagram::new_unchecked(bytes).set_checksum(if checksum == 0 { u16::MAX } else { checksum });
}

/// Writes a report of the multicast groups that a node has joined.
pub(super) fn write_report(
    frame: &mut Frame,
    node: MacAddress,
    groups: &[Ipv6Addr],
    reason: ReportReason,
) {
    let from = neighbour::link_local(node);
    let length = multicast_listener::write_report(&mut frame.bytes[IP_AT..], from, groups, reason);
    frame.len = (IP_AT + length) as u16;
    let to = Ipv6Packet::new_unchecked(&frame.bytes[IP_AT..]).destination();
    write_ethernet_header(
        frame,
        Ends { source: node, destination: neighbour::group_mac(to) },
        ethernet::TYPE_IPV6,
    );
}

/// Replaces an echo request with its reply.
pub(super) fn answer_echo(frame: &mut Frame, parsed: &Parsed, mac: MacAddress) {
    return_to_sender(frame, mac);
    let [ip, at, end] = [parsed.ip, parsed.transport_at, parsed.end].map(usize::from);
    frame.len = parsed.end;
    let bytes = &mut frame.bytes[ip..end];
    match parsed.version {
        IpVersion::V4 => {
            let mut packet = Ipv4Packet::new_unchecked(&mut *bytes);
            let source = packet.source();
            let destination = packet.destination();
            packet.set_source(destination);
            packet.set_destination(source);
            packet.set_ttl(TTL);
            packet.fill_checksum();
            let mut message = IcmpMessage::new_unchecked(&mut bytes[at - ip..]);
            message.set_kind(icmp::ECHO_REPLY, 0);
            message.fill_checksum();
        }
        IpVersion::V6 => {
            let mut packet = Ipv6Packet::new_unchecked(&mut *bytes);
            let source = packet.source();
            let destination = packet.destination();
            packet.set_source(destination);
            packet.set_destination(source);
            packet.set_hop_limit(TTL);
            let mut message = Icmpv6Message::new_unchecked(&mut bytes[at - ip..]);
            message.set_kind(icmpv6::ECHO_REPLY, 0);
            // The message directly follows the header. Pings with extension headers get a wrong
            // checksum, and so no valid reply.
            fill_checksum_v6(bytes);
        }
    }
}
