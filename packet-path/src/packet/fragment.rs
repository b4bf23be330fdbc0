//! Parses fragments: the datagram of a fragment, its position there, and the flow of a first
//! fragment.
//!
//! [`parse`](crate::packet::parse) refuses the packets that this file handles. A first fragment is
//! checked like a whole packet, except for the transport checksum, which covers other fragments
//! too. It must have the whole transport header (RFC 1858, RFC 7112). A later fragment has no
//! ports, so those of its flow are 0.
//!
//! Parsing reads no state, changes no frame and reassembles nothing.
//!
//! **Invariant:** IPv4 fragments of protocols without ports are ordinary packets, because their IP
//! header tells the flow. Test:
//! `fragments_of_protocols_without_ports_are_parsed_as_fragments_only_over_ipv6`.

use crate::frame::FRAME_BYTES;
use crate::packet::ends::Ends;
use crate::packet::headers::icmp::{self, IcmpMessage};
use crate::packet::headers::icmpv6::{self, Icmpv6Message};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::tcp::{self, TcpSegment};
use crate::packet::headers::udp::{self, UdpDatagram};
use crate::packet::headers::{ethernet, icmp_message, ipv4, ipv6};
use crate::packet::parse::{can_be_carried, checked_ipv4, checked_ipv6};
use crate::packet::parsed::{IpVersion, Parsed, Transport};
use crate::verdict::DropReason;
use nearstate_placement::FlowTuple;
use nearstate_placement::steering::ip_protocol::has_ports;
use nearstate_store::Endpoint;

/// Unit of fragment offsets, in bytes.
pub const UNIT_BYTES: usize = 8;
/// Maximum length of a datagram, in bytes.
const DATAGRAM_BYTES_MAX: usize = 65_535;

/// Identifies a datagram by the fields of its fragments (RFC 791 section 2.3, RFC 8200 section
/// 4.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// Its addresses, with ports 0. The protocol is that of the payload for IPv4. It is
    /// [`ipv6::FRAGMENT`] for IPv6, where later fragments need not name the payload's.
    pub tuple: FlowTuple,
    /// The identification.
    pub ident: u32,
}

/// The part of a datagram that a fragment has. It is never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Offset of its first byte, in units of [`UNIT_BYTES`].
    pub from: u16,
    /// Number of bytes.
    pub bytes: u16,
    /// Whether this is the last fragment.
    pub is_last: bool,
}

impl Piece {
    /// Checks the position of a fragment. `header_bytes` counts the IP header and other headers
    /// that each fragment repeats.
    fn new(
        from: u16,
        bytes: usize,
        is_last: bool,
        header_bytes: usize,
    ) -> Result<Self, DropReason> {
        let is_whole = is_last || bytes.is_multiple_of(UNIT_BYTES);
        let end = header_bytes + usize::from(from) * UNIT_BYTES + bytes;
        if bytes == 0 || !is_whole || end > DATAGRAM_BYTES_MAX {
            return Err(DropReason::FragmentLength);
        }
        Ok(Self { from, bytes: bytes as u16, is_last })
    }

    /// Offset behind the last byte, in bytes.
    #[must_use]
    pub const fn end_bytes(&self) -> u16 {
        // The constructor has checked that this is at most 65,535.
        self.from * UNIT_BYTES as u16 + self.bytes
    }

    /// Offset behind the last byte, in units of [`UNIT_BYTES`].
    #[must_use]
    pub const fn to(&self) -> u16 {
        self.from + self.bytes.div_ceil(UNIT_BYTES as u16)
    }

    /// Returns whether this is the first fragment.
    #[must_use]
    pub const fn is_first(&self) -> bool {
        self.from == 0
    }
}

/// A well-formed fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fragment {
    /// Positions of the headers. The transport of a later fragment is [`Transport::LaterFragment`].
    pub parsed: Parsed,
    /// The datagram that the fragment belongs to.
    pub datagram: Datagram,
    /// The part of the datagram that it has.
    pub piece: Piece,
}

/// Data from the IP header, and offsets in the frame.
struct Header {
    version: IpVersion,
    ip: usize,
    transport_at: usize,
    end: usize,
    protocol: u8,
    /// Source and destination, with port 0.
    ends: Ends<Endpoint>,
    ident: u32,
}

/// Parses a frame that has a fragment.
///
/// # Errors
/// The reason to drop the frame. It is [`DropReason::Fragment`] if the packet is not a fragment.
#[cold]
pub fn parse_fragment(frame: &[u8]) -> Result<Fragment, DropReason> {
    if frame.len() > FRAME_BYTES {
        return Err(DropReason::FrameTooLong);
    }
    let (ether_type, ip) = ethernet::network_header(frame)?;
    let (header, piece) = match ether_type {
        ethernet::TYPE_IPV4 => header_v4(frame, ip)?,
        ethernet::TYPE_IPV6 => header_v6(frame, ip)?,
        _ => return Err(DropReason::NotIp),
    };
    if header.version == IpVersion::V4 && !has_ports(header.protocol) {
        return Err(DropReason::Fragment);
    }
    if piece.is_first() { first(frame, &header, piece) } else { later(&header, piece) }
}

fn header_v4(frame: &[u8], ip: usize) -> Result<(Header, Piece), DropReason> {
    let packet = checked_ipv4(&frame[ip..])?;
    let header_len = packet.header_len();
    let source = packet.source().octets();
    let destination = packet.destination().octets();
    if !packet.is_fragment() {
        return Err(DropReason::Fragment);
    }
    let piece = piece_v4(&packet)?;
    let header = Header {
        version: IpVersion::V4,
        ip,
        transport_at: ip + header_len,
        end: ip + packet.total_len(),
        protocol: packet.protocol(),
        ends: Ends { source: Endpoint::v4(source, 0), destination: Endpoint::v4(destination, 0) },
        ident: packet.ident().into(),
    };
    Ok((header, piece))
}

fn piece_v4(packet: &Ipv4Packet<&[u8]>) -> Result<Piece, DropReason> {
    let word = packet.flags_offset();
    let header_len = packet.header_len();
    let from = word & ipv4::OFFSET_MASK;
    let is_last = word & ipv4::MORE_FRAGMENTS == 0;
    Piece::new(from, packet.total_len() - header_len, is_last, header_len)
}

/// Checks the position of a fragment. `packet` begins with a valid IPv4 header; a whole packet
/// passes.
pub(crate) fn check_piece_v4(packet: &[u8]) -> Result<(), DropReason> {
    let packet = Ipv4Packet::new_unchecked(packet);
    if packet.is_fragment() { piece_v4(&packet).map(drop) } else { Ok(()) }
}

fn header_v6(frame: &[u8], ip: usize) -> Result<(Header, Piece), DropReason> {
    let packet = checked_ipv6(&frame[ip..])?;
    let end = ip + packet.total_len();
    let source = packet.source().octets();
    let destination = packet.destination().octets();
    let fragment = ipv6::fragment_header(&frame[ip..end])?;
    let at = ip + fragment.end();
    let unfragmented = fragment.at - ipv6::HEADER_BYTES;
    let piece = Piece::new(fragment.offset, end - at, !fragment.more, unfragmented)?;
    let (transport_at, protocol) = if piece.is_first() {
        let upper = ipv6::skip_extensions(&frame[ip..end])?;
        (ip + upper.at, upper.protocol)
    } else {
        (at, fragment.next)
    };
    let header = Header {
        version: IpVersion::V6,
        ip,
        transport_at,
        end,
        protocol,
        ends: Ends {
            source: Endpoint::new(source.into(), 0),
            destination: Endpoint::new(destination.into(), 0),
        },
        ident: fragment.ident,
    };
    Ok((header, piece))
}

impl Header {
    fn fragment(
        &self,
        piece: Piece,
        ports: Ends<u16>,
        transport: Transport,
    ) -> Result<Fragment, DropReason> {
        let Ends { source, destination } = self.ends;
        let name = match self.version {
            IpVersion::V4 => self.protocol,
            IpVersion::V6 => ipv6::FRAGMENT,
        };
        let protocol = if transport == Transport::LaterFragment { name } else { self.protocol };
        let tuple = FlowTuple {
            protocol,
            source: Endpoint { port: ports.source, ..source },
            destination: Endpoint { port: ports.destination, ..destination },
        };
        if tuple.source == tuple.destination {
            return Err(DropReason::MartianAddress);
        }
        let parsed = Parsed {
            version: self.version,
            ip: self.ip as u16,
            transport_at: self.transport_at as u16,
            end: self.end as u16,
            transport,
            is_stray: false,
            tuple,
        };
        let tuple = FlowTuple { protocol: name, source, destination };
        Ok(Fragment { parsed, datagram: Datagram { tuple, ident: self.ident }, piece })
    }
}

fn later(header: &Header, piece: Piece) -> Result<Fragment, DropReason> {
    // RFC 1858 section 3.2.2: a later fragment must not overwrite the flags that a filter has seen.
    if header.protocol == tcp::PROTOCOL && piece.from == 1 {
        return Err(DropReason::FragmentTcpOffset);
    }
    // An IPv6 host ignores the protocol in later fragments (RFC 8200 section 4.5).
    let can_follow = header.version == IpVersion::V6
        || matches!(header.protocol, tcp::PROTOCOL | udp::PROTOCOL | ipv4::PROTOCOL_ICMP);
    if !can_follow {
        return Err(DropReason::UnknownProtocol);
    }
    header.fragment(piece, Ends::both(0), Transport::LaterFragment)
}

fn first(frame: &[u8], header: &Header, piece: Piece) -> Result<Fragment, DropReason> {
    let bytes = &frame[header.transport_at..header.end];
    let (ports, transport) = match (header.version, header.protocol) {
        (_, tcp::PROTOCOL) => first_of_tcp(bytes)?,
        (version, udp::PROTOCOL) => first_of_udp(bytes, version)?,
        (IpVersion::V4, ipv4::PROTOCOL_ICMP) | (IpVersion::V6, ipv6::PROTOCOL_ICMPV6) => {
            first_of_icmp(bytes, header.version)?
        }
        (version, protocol) if can_be_carried(version, protocol) => {
            (Ends::both(0), Transport::Other)
        }
        _ => return Err(DropReason::UnknownProtocol),
    };
    header.fragment(piece, ports, transport)
}

type Found = (Ends<u16>, Transport);

fn ports_of(ports: Ends<u16>, transport: Transport) -> Result<Found, DropReason> {
    if ports.source == 0 || ports.destination == 0 {
        return Err(DropReason::PortZero);
    }
    Ok((ports, transport))
}

fn first_of_tcp(bytes: &[u8]) -> Result<Found, DropReason> {
    if bytes.len() < tcp::HEADER_BYTES {
        return Err(DropReason::FragmentTiny);
    }
    let header_len = TcpSegment::new_unchecked(bytes).header_len();
    if header_len > bytes.len() {
        return Err(DropReason::FragmentTiny);
    }
    let segment = TcpSegment::new_checked(bytes)?;
    tcp::check_options(segment.options())?;
    let flags = segment.flags();
    if !tcp::flags_are_legal(flags) {
        return Err(DropReason::BadTcpFlags);
    }
    ports_of(
        Ends { source: segment.source_port(), destination: segment.destination_port() },
        Transport::Tcp { flags },
    )
}

fn first_of_udp(bytes: &[u8], version: IpVersion) -> Result<Found, DropReason> {
    if bytes.len() < udp::HEADER_BYTES {
        return Err(DropReason::FragmentTiny);
    }
    let datagram = UdpDatagram::new_unchecked(bytes);
    if datagram.length() < udp::HEADER_BYTES {
        return Err(DropReason::BadUdpHeader);
    }
    if datagram.checksum() == 0 && version == IpVersion::V6 {
        return Err(DropReason::BadChecksum);
    }
    ports_of(
        Ends { source: datagram.source_port(), destination: datagram.destination_port() },
        Transport::Udp,
    )
}

fn first_of_icmp(bytes: &[u8], version: IpVersion) -> Result<Found, DropReason> {
    if bytes.len() < icmp_message::HEADER_BYTES {
        return Err(DropReason::FragmentTiny);
    }
    let (kind, ident, is_error, request) = match version {
        IpVersion::V4 => {
            let message = IcmpMessage::new_checked(bytes)?;
            let kind = message.kind();
            (kind, message.ident(), icmp::is_error(kind), icmp::ECHO_REQUEST)
        }
        IpVersion::V6 => {
            let message = Icmpv6Message::new_checked(bytes)?;
            let kind = message.kind();
            (kind, message.ident(), icmpv6::is_error(kind), icmpv6::ECHO_REQUEST)
        }
    };
    let reply = match version {
        IpVersion::V4 => icmp::ECHO_REPLY,
        IpVersion::V6 => icmpv6::ECHO_REPLY,
    };
    if kind == request || kind == reply {
        return Ok((Ends::both(ident), Transport::Echo { request: kind == request }));
    }
    Err(if is_error { DropReason::FragmentIcmpError } else { DropReason::IcmpType })
}

#[cfg(test)]
mod tests;
