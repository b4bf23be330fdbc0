//! Parses frames: checks all lengths and checksums in one pass, and returns the reason if one is
//! wrong.
//!
//! Later code relies on the result: all headers lie inside the frame, and the addresses and ports
//! are valid. The common case, IPv4 without options with TCP or UDP, is short and inline. Other
//! cases have functions of their own.
//!
//! Parsing reads no state, changes no frame and allocates nothing.

use crate::frame::FRAME_BYTES;
use crate::packet::checksum::{Sum, pseudo_tail};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet;
use crate::packet::headers::icmp::{self, IcmpMessage};
use crate::packet::headers::icmpv6::{self, Icmpv6Message};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::tcp::{self, TcpSegment};
use crate::packet::headers::udp::{self, UdpDatagram};
use crate::packet::parsed::{IpVersion, Parsed, Transport};
use crate::packet::{fragment, quote};
use crate::verdict::DropReason;
use nearstate_placement::FlowTuple;
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::{Address, Endpoint};

/// The checksums to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verify {
    /// All checksums.
    All,
    /// Only those of IP headers. The source of the frame has verified those of TCP, UDP and ICMP.
    Headers,
}

/// Data from the IP header.
pub(crate) struct Network {
    version: IpVersion,
    /// Offset of the IP header.
    ip: usize,
    /// Offset of the transport header.
    pub(crate) transport_at: usize,
    /// Offset of the end of the packet.
    pub(crate) end: usize,
    protocol: u8,
    /// Addresses with port 0.
    source: Endpoint,
    destination: Endpoint,
    /// Sum of both addresses, for pseudo headers.
    addresses: Sum,
    verify: Option<Verify>,
}

/// Parses a frame and verifies all checksums.
///
/// # Errors
/// The reason to drop the frame. For [`DropReason::Fragment`], the caller should use
/// [`crate::packet::parse_fragment`].
#[inline]
pub fn parse(frame: &[u8]) -> Result<Parsed, DropReason> {
    parse_with(frame, Verify::All)
}

/// Parses a frame and verifies the chosen checksums.
///
/// # Errors
/// As [`parse`].
pub fn parse_with(frame: &[u8], verify: Verify) -> Result<Parsed, DropReason> {
    let mut parsed = Parsed::BLANK;
    parse_into(frame, verify, &mut parsed)?;
    Ok(parsed)
}

/// Parses a frame into a value of the caller, which saves a copy.
///
/// # Errors
/// The reason to drop the frame. The caller must then ignore `into`.
#[inline(always)]
pub fn parse_into(frame: &[u8], verify: Verify, into: &mut Parsed) -> Result<(), DropReason> {
    parse_verifying(frame, Some(verify), into)
}

/// Does [`parse_into`]. With `None` it verifies no checksum, because the caller has done that.
#[inline(always)]
pub(crate) fn parse_verifying(
    frame: &[u8],
    verify: Option<Verify>,
    into: &mut Parsed,
) -> Result<(), DropReason> {
    if frame.len() > FRAME_BYTES {
        return Err(DropReason::FrameTooLong);
    }
    let (ether_type, ip) = ethernet::network_header(frame)?;
    match ether_type {
        ethernet::TYPE_IPV4 => {
            let network = parse_ipv4(frame, ip, verify)?;
            let bytes = &frame[network.transport_at..network.end];
            match network.protocol {
                tcp::PROTOCOL => parse_tcp(bytes, &network, into),
                udp::PROTOCOL => parse_udp(bytes, &network, into),
                ipv4::PROTOCOL_ICMP => parse_icmp(frame, &network, into),
                _ => parse_other(frame, &network, into),
            }
        }
        ethernet::TYPE_IPV6 => parse_ipv6_packet(frame, ip, verify, into),
        _ => Err(DropReason::NotIp),
    }
}

#[inline(never)]
fn parse_ipv6_packet(
    frame: &[u8],
    ip: usize,
    verify: Option<Verify>,
    into: &mut Parsed,
) -> Result<(), DropReason> {
    let network = parse_ipv6(frame, ip, verify)?;
    let bytes = &frame[network.transport_at..network.end];
    match network.protocol {
        tcp::PROTOCOL => parse_tcp(bytes, &network, into),
        udp::PROTOCOL => parse_udp(bytes, &network, into),
        ipv6::PROTOCOL_ICMPV6 => parse_icmpv6(frame, &network, into),
        _ => parse_other(frame, &network, into),
    }
}

#[inline(always)]
fn parse_ipv4(frame: &[u8], ip: usize, verify: Option<Verify>) -> Result<Network, DropReason> {
    let packet = check_ipv4(&frame[ip..], verify)?;
    // Without ports, the IP header tells the flow, and every fragment has it.
    if packet.is_fragment() && has_ports(packet.protocol()) {
        return Err(DropReason::Fragment);
    }
    Ok(Network {
        version: IpVersion::V4,
        ip,
        transport_at: ip + packet.header_len(),
        end: ip + packet.total_len(),
        protocol: packet.protocol(),
        source: Endpoint::v4(packet.source().octets(), 0),
        destination: Endpoint::v4(packet.destination().octets(), 0),
        addresses: packet.addresses(),
        verify,
    })
}

fn parse_ipv6(frame: &[u8], ip: usize, verify: Option<Verify>) -> Result<Network, DropReason> {
    let packet = checked_ipv6(&frame[ip..])?;
    let end = ip + packet.total_len();
    let source = packet.source().octets();
    let destination = packet.destination().octets();
    let upper = ipv6::skip_extensions(&frame[ip..end])?;
    if upper.first_fragment {
        return Err(DropReason::Fragment);
    }
    Ok(Network {
        version: IpVersion::V6,
        ip,
        transport_at: ip + upper.at,
        end,
        protocol: upper.protocol,
        source: Endpoint { address: Address::from_octets(source), port: 0 },
        destination: Endpoint { address: Address::from_octets(destination), port: 0 },
        addresses: Sum::of(&source).bytes(&destination),
        verify,
    })
}

/// Checks an IPv4 header: lengths, checksum, options, addresses and time to live. The packet may be
/// a fragment.
#[inline(always)]
pub(crate) fn checked_ipv4(bytes: &[u8]) -> Result<Ipv4Packet<&[u8]>, DropReason> {
    check_ipv4(bytes, Some(Verify::Headers))
}

#[inline(always)]
fn check_ipv4(bytes: &[u8], verify: Option<Verify>) -> Result<Ipv4Packet<&[u8]>, DropReason> {
    let packet = Ipv4Packet::new_checked(bytes)?;
    if verify.is_some() && !packet.verify_checksum() {
        return Err(DropReason::BadIpChecksum);
    }
    if packet.header_len() > ipv4::HEADER_BYTES {
        ipv4::check_options(packet.options())?;
    }
    let source = packet.source().octets();
    let destination = packet.destination().octets();
    if is_martian_source_v4(source) || is_martian_destination_v4(destination) {
        return Err(DropReason::MartianAddress);
    }
    if packet.ttl() == 0 {
        return Err(DropReason::TtlExpired);
    }
    Ok(packet)
}

/// Checks an IPv6 header like [`checked_ipv4`], but not its extension headers.
#[inline]
pub(crate) fn checked_ipv6(bytes: &[u8]) -> Result<Ipv6Packet<&[u8]>, DropReason> {
    let packet = Ipv6Packet::new_checked(bytes)?;
    let source = packet.source().octets();
    let destination = packet.destination().octets();
    if is_martian_source_v6(source) || is_martian_destination_v6(destination) {
        return Err(DropReason::MartianAddress);
    }
    if packet.hop_limit() == 0 {
        return Err(DropReason::TtlExpired);
    }
    Ok(packet)
}

/// Returns whether an address is invalid as a source: "this network", loopback, multicast or
/// broadcast (RFC 1122 section 3.2.1.3, RFC 1812 section 5.3.7).
#[inline]
pub(crate) const fn is_martian_source_v4(address: [u8; 4]) -> bool {
    matches!(address, [0 | 127 | 224..240, ..] | [255, 255, 255, 255])
}

/// Returns whether packets to an address are never forwarded: "this network", loopback and the
/// limited broadcast (RFC 1812 section 5.3.5.1). Packets to multicast groups are. So are those to
/// 240.0.0.0/4, which operators use as private addresses.
#[inline]
pub(crate) const fn is_martian_destination_v4(address: [u8; 4]) -> bool {
    matches!(address, [0 | 127, ..] | [255, 255, 255, 255])
}

/// Returns whether an address is unspecified, loopback, IPv4-compatible or IPv4-mapped (RFC 4291
/// sections 2.5.2 to 2.5.5). Later code would take a mapped address for an IPv4 endpoint.
#[inline]
pub(crate) const fn is_martian_destination_v6(address: [u8; 16]) -> bool {
    let [a, b, c, d, e, f, g, h, i, j, k, l, ..] = address;
    let zeros = a | b | c | d | e | f | g | h | i | j == 0;
    zeros && matches!((k, l), (0, 0) | (0xff, 0xff))
}

/// Returns whether an address is invalid as a source: multicast, or invalid as a destination.
#[inline]
pub(crate) const fn is_martian_source_v6(address: [u8; 16]) -> bool {
    address[0] == 0xff || is_martian_destination_v6(address)
}

impl Network {
    /// Returns whether the checksum of these transport bytes is correct, or need not be verified.
    #[inline]
    fn checksum_is_right(&self, bytes: &[u8]) -> bool {
        match self.verify {
            None | Some(Verify::Headers) => true,
            Some(Verify::All) => {
                self.addresses.plus(pseudo_tail(self.protocol, bytes.len())).bytes(bytes).is_valid()
            }
        }
    }

    /// Writes the result with the ports of the transport header.
    #[inline(always)]
    fn with_ports(
        &self,
        ports: Ends<u16>,
        transport: Transport,
        into: &mut Parsed,
    ) -> Result<(), DropReason> {
        let tuple = FlowTuple {
            protocol: self.protocol,
            source: Endpoint { port: ports.source, ..self.source },
            destination: Endpoint { port: ports.destination, ..self.destination },
        };
        self.with_tuple(tuple, transport, into)
    }

    /// Writes the result. Refuses a packet with the same source and destination endpoint ("land").
    #[inline(always)]
    pub(crate) fn with_tuple(
        &self,
        tuple: FlowTuple,
        transport: Transport,
        into: &mut Parsed,
    ) -> Result<(), DropReason> {
        if tuple.source == tuple.destination {
            return Err(DropReason::MartianAddress);
        }
        *into = Parsed {
            version: self.version,
            ip: self.ip as u16,
            transport_at: self.transport_at as u16,
            end: self.end as u16,
            transport,
            is_stray: false,
            tuple,
        };
        Ok(())
    }

    /// Returns the destination address, with port 0.
    pub(crate) const fn destination(&self) -> Endpoint {
        self.destination
    }

    /// Returns the source address, with port 0.
    pub(crate) const fn source(&self) -> Endpoint {
        self.source
    }
}

#[inline(always)]
fn parse_tcp(bytes: &[u8], network: &Network, into: &mut Parsed) -> Result<(), DropReason> {
    let segment = TcpSegment::new_checked(bytes)?;
    tcp::check_options(segment.options())?;
    if !network.checksum_is_right(bytes) {
        return Err(DropReason::BadChecksum);
    }
    let ports = Ends { source: segment.source_port(), destination: segment.destination_port() };
    if ports.source == 0 || ports.destination == 0 {
        return Err(DropReason::PortZero);
    }
    let flags = segment.flags();
    if !tcp::flags_are_legal(flags) {
        return Err(DropReason::BadTcpFlags);
    }
    network.with_ports(ports, Transport::Tcp { flags }, into)
}

#[inline(always)]
fn parse_udp(bytes: &[u8], network: &Network, into: &mut Parsed) -> Result<(), DropReason> {
    let datagram = UdpDatagram::new_checked(bytes)?;
    if datagram.checksum() == 0 {
        // RFC 768: 0 means that there is no checksum. RFC 8200 section 8.1 forbids that over IPv6.
        if network.version == IpVersion::V6 {
            return Err(DropReason::BadChecksum);
        }
    } else if !network.checksum_is_right(&bytes[..datagram.length()]) {
        return Err(DropReason::BadChecksum);
    }
    let ports = Ends { source: datagram.source_port(), destination: datagram.destination_port() };
    if ports.source == 0 || ports.destination == 0 {
        return Err(DropReason::PortZero);
    }
    network.with_ports(ports, Transport::Udp, into)
}

/// Parses a packet of a protocol without ports. Only its IP header is read.
#[inline(never)]
fn parse_other(frame: &[u8], network: &Network, into: &mut Parsed) -> Result<(), DropReason> {
    if !can_be_carried(network.version, network.protocol) {
        return Err(DropReason::UnknownProtocol);
    }
    if network.version == IpVersion::V4 {
        fragment::check_piece_v4(&frame[network.ip..])?;
    }
    network.with_ports(Ends::both(0), Transport::Other, into)
}

/// Returns whether a packet of this IP version can carry this protocol. Extension headers of IPv6
/// and "no next header" (59) are no protocols, and each version has its own ICMP.
pub(crate) const fn can_be_carried(version: IpVersion, protocol: u8) -> bool {
    match protocol {
        0 | 43 | ipv6::FRAGMENT | 59 | 60 => false,
        ipv4::PROTOCOL_ICMP => matches!(version, IpVersion::V4),
        ipv6::PROTOCOL_ICMPV6 => matches!(version, IpVersion::V6),
        _ => true,
    }
}

#[inline(never)]
fn parse_icmp(frame: &[u8], network: &Network, into: &mut Parsed) -> Result<(), DropReason> {
    let message = IcmpMessage::new_checked(&frame[network.transport_at..network.end])?;
    // RFC 5508 REQ-3: an error with a wrong checksum is dropped silently.
    if network.verify == Some(Verify::All) && !message.verify_checksum() {
        return Err(DropReason::BadChecksum);
    }
    match message.kind() {
        kind @ (icmp::ECHO_REQUEST | icmp::ECHO_REPLY) => {
            let transport = Transport::Echo { request: kind == icmp::ECHO_REQUEST };
            network.with_ports(Ends::both(message.ident()), transport, into)
        }
        kind if icmp::is_error(kind) => quote::parse_v4(frame, network, into),
        _ => Err(DropReason::IcmpType),
    }
}

#[inline(never)]
fn parse_icmpv6(frame: &[u8], network: &Network, into: &mut Parsed) -> Result<(), DropReason> {
    let bytes = &frame[network.transport_at..network.end];
    let message = Icmpv6Message::new_checked(bytes)?;
    if !network.checksum_is_right(bytes) {
        return Err(DropReason::BadChecksum);
    }
    match message.kind() {
        kind @ (icmpv6::ECHO_REQUEST | icmpv6::ECHO_REPLY) => {
            let transport = Transport::Echo { request: kind == icmpv6::ECHO_REQUEST };
            network.with_ports(Ends::both(message.ident()), transport, into)
        }
        kind if icmpv6::is_error(kind) => quote::parse_v6(frame, network, into),
        _ => Err(DropReason::IcmpType),
    }
}

#[cfg(test)]
mod tests;
