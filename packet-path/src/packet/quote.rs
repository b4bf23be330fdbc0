//! Parses the packet that an ICMP error quotes, which tells the flow of the error.
//!
//! Quotes are often truncated. So lengths are only compared with the quoted bytes, and the
//! transport checksum is not validated (RFC 5508 REQ-3c). A protocol with ports needs at least
//! eight bytes of its transport header.

use crate::packet::headers::ipv4::{self, Ipv4Packet, OFFSET_MASK};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::{icmp, icmp_message, icmpv6, tcp, udp};
use crate::packet::integers::get_u16;
use crate::packet::parse::{
    Network, can_be_carried, is_martian_destination_v4, is_martian_destination_v6,
};
use crate::packet::parsed::{IpVersion, Parsed, Transport};
use crate::verdict::DropReason;
use nearstate_placement::FlowTuple;
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::{Address, Endpoint};

/// Minimum bytes of a quoted transport header with ports.
const TRANSPORT_BYTES_MIN: usize = 8;

/// Returns how many bytes a quoted packet of this protocol needs behind its IP header.
const fn least_bytes(protocol: u8) -> usize {
    if has_ports(protocol) { TRANSPORT_BYTES_MIN } else { 0 }
}

/// Data from a quoted IP header. Offsets count from the frame's first byte.
struct Quoted {
    ip: usize,
    transport: usize,
    protocol: u8,
    source: Endpoint,
    destination: Endpoint,
}

/// Parses an error that quotes an IPv4 packet.
pub(crate) fn parse_v4(
    frame: &[u8],
    network: &Network,
    into: &mut Parsed,
) -> Result<(), DropReason> {
    let ip = network.transport_at + icmp_message::HEADER_BYTES;
    let quote = &frame[ip..network.end];
    if quote.len() < ipv4::HEADER_BYTES {
        return Err(DropReason::BadIcmpHeader);
    }
    let packet = Ipv4Packet::new_unchecked(quote);
    let header_len = packet.header_len();
    let least = header_len + least_bytes(packet.protocol());
    let fits = packet.version() == 4
        && header_len >= ipv4::HEADER_BYTES
        && least <= quote.len()
        && least <= packet.total_len();
    if !fits {
        return Err(DropReason::BadIcmpHeader);
    }
    // RFC 5508 REQ-3a. Options are skipped by the header's length (REQ-3b).
    if !packet.verify_checksum() {
        return Err(DropReason::BadIpChecksum);
    }
    // Only the first fragment has the ports.
    if packet.flags_offset() & OFFSET_MASK != 0 && has_ports(packet.protocol()) {
        return Err(DropReason::BadIcmpHeader);
    }
    if is_martian_destination_v4(packet.destination().octets()) {
        return Err(DropReason::MartianAddress);
    }
    let quoted = Quoted {
        ip,
        transport: ip + header_len,
        protocol: packet.protocol(),
        source: Endpoint::v4(packet.source().octets(), 0),
        destination: Endpoint::v4(packet.destination().octets(), 0),
    };
    finish(frame, network, &quoted, into)
}

/// Parses an error that quotes an IPv6 packet.
pub(crate) fn parse_v6(
    frame: &[u8],
    network: &Network,
    into: &mut Parsed,
) -> Result<(), DropReason> {
    let ip = network.transport_at + icmp_message::HEADER_BYTES;
    let quote = &frame[ip..network.end];
    if quote.len() < ipv6::HEADER_BYTES {
        return Err(DropReason::BadIcmpHeader);
    }
    let packet = Ipv6Packet::new_unchecked(quote);
    if packet.version() != 6 {
        return Err(DropReason::BadIcmpHeader);
    }
    let end = packet.total_len().min(quote.len());
    let upper = ipv6::skip_extensions(&quote[..end]).map_err(|_| DropReason::BadIcmpHeader)?;
    if upper.at + least_bytes(upper.protocol) > end {
        return Err(DropReason::BadIcmpHeader);
    }
    let source = packet.source().octets();
    let destination = packet.destination().octets();
    // Later code would take an IPv4-mapped address for an IPv4 endpoint.
    if is_martian_destination_v6(source) || is_martian_destination_v6(destination) {
        return Err(DropReason::MartianAddress);
    }
    let quoted = Quoted {
        ip,
        transport: ip + upper.at,
        protocol: upper.protocol,
        source: Endpoint { address: Address::from_octets(source), port: 0 },
        destination: Endpoint { address: Address::from_octets(destination), port: 0 },
    };
    finish(frame, network, &quoted, into)
}

/// Reads the quoted ports, and writes the flow reversed, because an error is an answer.
fn finish(
    frame: &[u8],
    network: &Network,
    quoted: &Quoted,
    into: &mut Parsed,
) -> Result<(), DropReason> {
    // A real error goes to the sender of the quoted packet. A forged one could reach a host behind
    // the NAT that its sender cannot address.
    if quoted.source.address != network.destination().address {
        return Err(DropReason::BadIcmpHeader);
    }
    let header = &frame[quoted.transport..];
    let version = match quoted.source.ipv4() {
        Some(_) => IpVersion::V4,
        None => IpVersion::V6,
    };
    let (source_port, destination_port) = match quoted.protocol {
        tcp::PROTOCOL | udp::PROTOCOL => {
            let ports = (get_u16(header, 0), get_u16(header, 2));
            if ports.0 == 0 || ports.1 == 0 {
                return Err(DropReason::PortZero);
            }
            ports
        }
        ipv4::PROTOCOL_ICMP | ipv6::PROTOCOL_ICMPV6 => {
            let ident = echo_ident(quoted.protocol, network, header)?;
            (ident, ident)
        }
        protocol if can_be_carried(version, protocol) => (0, 0),
        _ => return Err(DropReason::UnknownProtocol),
    };
    let tuple = FlowTuple {
        protocol: quoted.protocol,
        source: Endpoint { port: destination_port, ..quoted.destination },
        destination: Endpoint { port: source_port, ..quoted.source },
    };
    let transport = Transport::IcmpError {
        inner_ip: quoted.ip as u16,
        inner_transport: quoted.transport as u16,
        inner_protocol: quoted.protocol,
    };
    network.with_tuple(tuple, transport, into)
}

/// Returns the identifier of a quoted echo. An error about an error is refused (RFC 1122 section
/// 3.2.2, RFC 4443 section 2.4 (e)).
fn echo_ident(protocol: u8, network: &Network, header: &[u8]) -> Result<u16, DropReason> {
    let is_v4 = network.source().ipv4().is_some();
    let is_echo = match protocol {
        ipv4::PROTOCOL_ICMP => is_v4 && matches!(header[0], icmp::ECHO_REQUEST | icmp::ECHO_REPLY),
        _ => !is_v4 && matches!(header[0], icmpv6::ECHO_REQUEST | icmpv6::ECHO_REPLY),
    };
    if is_echo {
        Ok(get_u16(header, icmp_message::field::IDENT))
    } else {
        Err(DropReason::BadIcmpHeader)
    }
}
