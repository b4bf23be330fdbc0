//! Translates frames between IPv6 and IPv4 (RFC 7915): headers, checksums and quoted packets.
//!
//! The translation is done in the frame's buffer: the payload moves, and padding is cut off. As in
//! [`crate::packet::rewrite`], checksums of TCP, UDP and echoes are updated incrementally, so a
//! damaged payload stays detectable. Two are recomputed: those of UDP datagrams that have none over
//! IPv4 (section 4.5), and those of ICMP errors, because their length changes.
//!
//! *Fields.* Hop limit, time to live, traffic class and type of service are copied. A router has
//! decremented the hops before. Flow labels, IPv4 options and extension headers are lost. IPv4
//! packets of up to 1260 bytes may be fragmented on their path, longer ones may not (section 5.1),
//! because IPv6 hosts are told only MTUs from 1280 on. The *identification* is a hash of the first
//! transport bytes with their checksum. So all nodes give a packet the same one (P4), and outsiders
//! cannot predict it. An atomic fragment (RFC 6946) keeps its own.
//!
//! *ICMP errors* are translated together with the packets that they quote (`icmp_error`).
//!
//! *Fragments* of TCP and UDP stay fragments (section 5.1.1). Those of ICMP are refused, because
//! ICMPv6 checksums cover the whole length, and so are those of UDP without a checksum. Packets
//! without a counterpart, such as those of protocols without ports, are refused too.

mod icmp_error;
mod plain;
#[cfg(test)]
mod tests;

use crate::frame::FRAME_BYTES;
use crate::frame::NOTES_AT;
use crate::packet::checksum::{Sum, pseudo_header, pseudo_tail, update_at};
use crate::packet::ends::Ends;
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Extension, Extensions, Ipv6Packet};
use crate::packet::headers::{ethernet, icmp_message, tcp, udp};
use crate::packet::icmp_translation::{MTU_MIN, echo_type};
use crate::packet::integers::{get_array, get_u16, get_u32, set_u16, set_u32};
use crate::packet::nat64_prefix::Nat64Prefix;
use crate::packet::parsed::{IpVersion, Parsed, Transport};
use crate::verdict::DropReason;
use core::net::{Ipv4Addr, Ipv6Addr};
use icmp_error::IcmpError;
use nearstate_placement::{FlowTuple, steer_hash};
use nearstate_store::Endpoint;
pub(crate) use plain::{plain_to_v4, plain_to_v6};

/// Maximum length of an IPv4 packet that may be fragmented. As IPv6 it has the minimum MTU.
const FRAGMENTABLE_BYTES: usize = MTU_MIN as usize - ipv6::HEADER_BYTES + ipv4::HEADER_BYTES;
/// Transport bytes that the identification is computed from: a whole TCP header.
const IDENT_BYTES: usize = 20;
/// Bytes of a fragment header.
const FRAGMENT_BYTES: usize = 8;

/// Returns whether a packet leaves as a flow of the other IP version.
#[must_use]
#[inline]
pub fn is_needed(parsed: &Parsed, tuple: &FlowTuple) -> bool {
    (parsed.version == IpVersion::V4) != tuple.source.ipv4().is_some()
}

/// Returns why a fragment cannot be translated, if so. See the module documentation.
#[must_use]
pub fn refuses_piece(frame: &[u8], parsed: &Parsed) -> Option<DropReason> {
    let ip = usize::from(parsed.ip);
    let transport = usize::from(parsed.transport_at);
    let has_checksum = || get_u16(frame, transport + udp::field::CHECKSUM) != 0;
    let crosses = match (parsed.transport, parsed.version) {
        (Transport::LaterFragment, _) => {
            matches!(parsed.tuple.protocol, tcp::PROTOCOL | udp::PROTOCOL | ipv6::FRAGMENT)
        }
        (Transport::Udp, IpVersion::V4) if !has_checksum() => {
            return Some(DropReason::FragmentNoChecksum);
        }
        (Transport::Tcp { .. } | Transport::Udp, IpVersion::V4) => true,
        (Transport::Tcp { .. } | Transport::Udp, IpVersion::V6) => {
            extensions(&frame[ip..transport]).last().is_some_and(|last| last.kind == ipv6::FRAGMENT)
        }
        (Transport::Echo { .. } | Transport::IcmpError { .. } | Transport::Other, _) => false,
    };
    (!crosses).then_some(DropReason::Fragment)
}

/// Returns whether [`refuses_piece`] accepts a fragment.
#[doc(hidden)]
#[must_use]
pub fn crosses_in_pieces(frame: &[u8], parsed: &Parsed) -> bool {
    refuses_piece(frame, parsed).is_none()
}

/// Returns the identification for fragmenting an IPv4 packet after its translation to IPv6 (RFC
/// 7915 section 4), if its sender allows fragments.
#[must_use]
pub fn cut_as(frame: &[u8], parsed: &Parsed) -> Option<u16> {
    let packet = Ipv4Packet::new_unchecked(&frame[parsed.ip.into()..]);
    let may_be =
        parsed.version == IpVersion::V4 && packet.flags_offset() & ipv4::DONT_FRAGMENT == 0;
    may_be.then(|| packet.ident())
}

/// Translates the frame at the start of `buffer`, which `parsed` describes, to flow `tuple` of the
/// other IP version. Returns its new length. Both ports of an echo are its identifier.
///
/// # Errors
/// [`DropReason::NoTranslation`] if the other version has no counterpart,
/// [`DropReason::FrameTooLong`] if the result does not fit.
pub fn translate(
    buffer: &mut [u8],
    parsed: &Parsed,
    tuple: &FlowTuple,
    prefix: &Nat64Prefix,
) -> Result<usize, DropReason> {
    let outer = Place {
        ip: usize::from(parsed.ip),
        transport: usize::from(parsed.transport_at),
        end: usize::from(parsed.end),
    };
    let error = match parsed.transport {
        _ if !tuple.has_ports() => return Err(DropReason::NoTranslation),
        Transport::IcmpError { inner_ip, inner_transport, .. } => {
            let ip = inner_ip.into();
            let transport = inner_transport.into();
            Some(IcmpError { outer, quote: Place { ip, transport, end: outer.end } })
        }
        _ => None,
    };
    if is_piece(&buffer[outer.ip..outer.transport], parsed.version)
        && let Some(reason) = refuses_piece(buffer, parsed)
    {
        return Err(reason);
    }
    let ports = Ends { source: tuple.source.port, destination: tuple.destination.port };
    let change = match parsed.transport {
        Transport::LaterFragment => Change::Nothing { protocol: tuple.protocol },
        // The quoted packet went in the opposite direction.
        Transport::IcmpError { .. } => Change::Ports(ports.reversed()),
        _ => Change::Ports(ports),
    };
    let (place, ether_type) = match (Addresses::of(tuple), error) {
        (Addresses::V4(ends), None) => {
            (packet_to_v4(buffer, outer, ends, change), ethernet::TYPE_IPV4)
        }
        (Addresses::V6(ends), None) => {
            let place = packet_to_v6(buffer, outer, ends, change)?;
            if parsed.transport == Transport::Udp {
                complete_udp(&mut buffer[place.transport..place.end], ends);
            }
            (place, ethernet::TYPE_IPV6)
        }
        (Addresses::V4(ends), Some(error)) => {
            (error.translate_to_v4(buffer, ends, change)?, ethernet::TYPE_IPV4)
        }
        (Addresses::V6(ends), Some(error)) => {
            let router = Ipv4Packet::new_unchecked(&buffer[outer.ip..]).source();
            let from = prefix.embed(router).octets().into();
            (error.translate_to_v6(buffer, ends, from, change)?, ethernet::TYPE_IPV6)
        }
        (Addresses::Mixed, _) => {
            debug_assert!(false, "a flow is of one IP version: {tuple}");
            return Err(DropReason::StoreRefused);
        }
    };
    // The EtherType is directly before the IP header, behind any VLAN tags.
    set_u16(buffer, place.ip - 2, ether_type);
    Ok(place.end)
}

/// Returns a translated copy of a frame. It allocates, so it is not for the packet path.
///
/// # Errors
/// As [`translate`].
pub fn translated(
    frame: &[u8],
    parsed: &Parsed,
    tuple: &FlowTuple,
    prefix: &Nat64Prefix,
) -> Result<Vec<u8>, DropReason> {
    let mut buffer = frame.to_vec();
    buffer.resize(FRAME_BYTES.max(frame.len()), 0);
    let length = translate(&mut buffer, parsed, tuple, prefix)?;
    buffer.truncate(length);
    Ok(buffer)
}

/// Returns whether this is the IP header of a fragment.
fn is_piece(header: &[u8], version: IpVersion) -> bool {
    match version {
        IpVersion::V4 => Ipv4Packet::new_unchecked(header).is_fragment(),
        IpVersion::V6 => fragment_of(header).is_some_and(|piece| piece.flags_offset != 0),
    }
}

/// The changes behind the IP header.
#[derive(Clone, Copy)]
enum Change {
    /// New ports, or the identifier of an echo, and the checksum.
    Ports(Ends<u16>),
    /// None, because the transport header is in another fragment.
    Nothing { protocol: u8 },
}

impl Change {
    /// Makes the change. Returns the protocol number in the other version.
    fn make(self, transport: &mut [u8], protocol: u8, pseudo: &PseudoHeaders) -> u8 {
        match self {
            Self::Ports(ports) => change_transport(transport, protocol, ports, pseudo),
            Self::Nothing { protocol } => protocol,
        }
    }
}

/// Offsets of a packet's headers and of its end.
#[derive(Clone, Copy, Debug)]
struct Place {
    ip: usize,
    transport: usize,
    end: usize,
}

/// Source and destination of a flow.
#[derive(Clone, Copy)]
enum Addresses {
    V4(Ends<Ipv4Addr>),
    V6(Ends<Ipv6Addr>),
    /// Addresses of both versions, which no flow has.
    Mixed,
}

impl Addresses {
    fn of(tuple: &FlowTuple) -> Self {
        let source = tuple.source;
        let destination = tuple.destination;
        match (source.ipv4(), destination.ipv4()) {
            (Some(source), Some(destination)) => Self::V4(Ends { source, destination }),
            (None, None) => {
                let of = |end: Endpoint| Ipv6Addr::from(end.address.octets());
                Self::V6(Ends { source: of(source), destination: of(destination) })
            }
            _ => Self::Mixed,
        }
    }
}

/// The fields that IP headers of both versions have.
struct Fields {
    /// Type of service or traffic class.
    service: u8,
    /// Time to live or hop limit.
    hops: u8,
    /// Transport protocol, in the version that was read.
    protocol: u8,
    /// Bytes of the transport, as the header says. A truncated quote has fewer.
    payload: usize,
    /// Identification for IPv4. See the module documentation.
    ident: u16,
    /// The fragment fields of a fragment, or of an atomic one (RFC 6946).
    piece: Option<Piece>,
}

/// Fragment fields in the format of IPv4. An IPv6 identification loses its upper half (RFC 7915
/// section 5.1.1).
#[derive(Clone, Copy)]
struct Piece {
    ident: u16,
    flags_offset: u16,
}

impl Fields {
    /// Returns the length of the IPv6 header and its fragment header.
    const fn header_v6_bytes(&self) -> usize {
        match self.piece {
            Some(_) => ipv6::HEADER_BYTES + FRAGMENT_BYTES,
            None => ipv6::HEADER_BYTES,
        }
    }
}

fn read_v6(buffer: &[u8], place: Place) -> Fields {
    let header = &buffer[place.ip..place.transport];
    let packet = Ipv6Packet::new_unchecked(header);
    let extensions = place.transport - place.ip - ipv6::HEADER_BYTES;
    Fields {
        service: (get_u32(header, 0) >> 20) as u8,
        hops: packet.hop_limit(),
        protocol: last_header(header),
        payload: packet.payload_len().saturating_sub(extensions),
        ident: identify(&buffer[place.transport..place.end]),
        piece: fragment_of(header),
    }
}

/// Iterates over the extension headers between an IPv6 header and the transport. Parsing has
/// checked them.
fn extensions(header: &[u8]) -> impl Iterator<Item = Extension<'_>> {
    Extensions::of(header).into_iter().flatten().map_while(Result::ok)
}

/// Returns the protocol behind an IPv6 header and its extensions. `header` ends with them.
#[inline]
fn last_header(header: &[u8]) -> u8 {
    let next = header[ipv6::field::NEXT_HEADER];
    // Most packets have no extensions.
    if header.len() == ipv6::HEADER_BYTES {
        return next;
    }
    extensions(header).last().map_or(next, |extension| extension.head[0])
}

/// Reads the fragment header, if there is one.
#[inline]
fn fragment_of(header: &[u8]) -> Option<Piece> {
    if header.len() == ipv6::HEADER_BYTES {
        return None;
    }
    let fragment = extensions(header).find(|extension| extension.kind == ipv6::FRAGMENT)?;
    let word = fragment.fragment_word();
    let more = if word & 1 == 1 { ipv4::MORE_FRAGMENTS } else { 0 };
    Some(Piece { ident: get_u16(fragment.head, 6), flags_offset: word >> 3 | more })
}

fn read_v4(buffer: &[u8], place: Place) -> Fields {
    let packet = Ipv4Packet::new_unchecked(&buffer[place.ip..place.transport]);
    Fields {
        service: buffer[place.ip + ipv4::field::SERVICE],
        hops: packet.ttl(),
        protocol: packet.protocol(),
        payload: packet.total_len().saturating_sub(packet.header_len()),
        ident: packet.ident(),
        piece: packet.is_fragment().then(|| Piece {
            ident: packet.ident(),
            flags_offset: packet.flags_offset() & !ipv4::DONT_FRAGMENT,
        }),
    }
}

/// Writes the IPv4 header of a packet (RFC 7915 section 5.1).
fn write_v4(buffer: &mut [u8], ip: usize, fields: &Fields, ends: Ends<Ipv4Addr>) {
    let total = ipv4::HEADER_BYTES + fields.payload;
    let flags = if total > FRAGMENTABLE_BYTES { ipv4::DONT_FRAGMENT } else { 0 };
    let whole = Piece { ident: fields.ident, flags_offset: flags };
    let Piece { ident, flags_offset } = fields.piece.unwrap_or(whole);
    let mut packet = Ipv4Packet::new_unchecked(&mut buffer[ip..ip + ipv4::HEADER_BYTES]);
    packet.set_header_len(ipv4::HEADER_BYTES);
    packet.set_service(fields.service);
    // Only a quoted packet can have a length that does not fit.
    packet.set_total_len(u16::try_from(total).unwrap_or(u16::MAX));
    packet.set_ident(ident);
    packet.set_flags_offset(flags_offset);
    packet.set_ttl(fields.hops);
    packet.set_protocol(fields.protocol);
    packet.set_source(ends.source);
    packet.set_destination(ends.destination);
    packet.fill_checksum();
}

/// Writes the IPv6 header of a packet (RFC 7915 section 4.1), with a fragment header if needed.
fn write_v6(buffer: &mut [u8], ip: usize, fields: &Fields, ends: Ends<Ipv6Addr>) {
    let behind = fields.header_v6_bytes() - ipv6::HEADER_BYTES;
    set_u32(buffer, ip, 6 << 28 | u32::from(fields.service) << 20);
    let mut packet = Ipv6Packet::new_unchecked(&mut buffer[ip..ip + ipv6::HEADER_BYTES]);
    packet.set_payload_len(u16::try_from(fields.payload + behind).unwrap_or(u16::MAX));
    packet.set_next_header(fields.protocol);
    packet.set_hop_limit(fields.hops);
    packet.set_source(ends.source);
    packet.set_destination(ends.destination);
    if let Some(Piece { ident, flags_offset }) = fields.piece {
        packet.set_next_header(ipv6::FRAGMENT);
        let more = u16::from(flags_offset & ipv4::MORE_FRAGMENTS != 0);
        let at = ip + ipv6::HEADER_BYTES;
        set_u16(buffer, at, u16::from(fields.protocol) << 8);
        set_u16(buffer, at + 2, (flags_offset & ipv4::OFFSET_MASK) << 3 | more);
        set_u32(buffer, at + 4, ident.into());
    }
}

/// Computes an identification from the transport before its translation. The external port must not
/// count, because each node could choose another one.
#[inline]
fn identify(transport: &[u8]) -> u16 {
    let whole = transport.as_chunks().0;
    let word = |at: usize| whole.get(at).map_or(0, |bytes| u32::from_be_bytes(*bytes));
    let words: [u32; IDENT_BYTES / 4] = core::array::from_fn(word);
    (steer_hash(transport.len() as u32, &words) >> 16) as u16
}

/// Moves the transport of a packet behind an IP header of another length.
fn move_transport(buffer: &mut [u8], place: Place, header: usize) -> Result<Place, DropReason> {
    let transport = place.ip + header;
    let end = transport + (place.end - place.transport);
    // The router's notes follow, and name the frame's tenant.
    if end > buffer.len().min(NOTES_AT) {
        return Err(DropReason::FrameTooLong);
    }
    buffer.copy_within(place.transport..place.end, transport);
    Ok(Place { transport, end, ..place })
}

/// Joins both addresses of an IPv4 header.
fn pair_v4(ends: Ends<Ipv4Addr>) -> [u8; 8] {
    (u64::from(ends.source.to_bits()) << 32 | u64::from(ends.destination.to_bits())).to_be_bytes()
}

/// Joins both addresses of an IPv6 header.
fn pair_v6(ends: Ends<Ipv6Addr>) -> [u8; 32] {
    let mut pair = [0; 32];
    pair[..16].copy_from_slice(&ends.source.octets());
    pair[16..].copy_from_slice(&ends.destination.octets());
    pair
}

/// Returns the difference for a checksum that no longer covers these bytes: `~m` of RFC 1624.
fn removal_of<const N: usize>(bytes: &[u8; N]) -> Sum {
    Sum::ZERO.change(bytes, &[0; N])
}

/// Differences for checksums when the pseudo header changes its version. For TCP and UDP only the
/// addresses count. ICMP has a pseudo header only over IPv6.
struct PseudoHeaders {
    ports: Sum,
    icmp: Sum,
}

impl PseudoHeaders {
    fn to_v4(old: &[u8; 32], new: Ends<Ipv4Addr>, payload: usize) -> Self {
        let old = removal_of(old);
        let tail = Sum::ZERO
            .change_word(ipv6::PROTOCOL_ICMPV6.into(), 0)
            .change_word((payload >> 16) as u16, 0)
            .change_word(payload as u16, 0);
        Self { ports: old.bytes(&pair_v4(new)), icmp: old.plus(tail) }
    }

    fn to_v6(old: &[u8; 8], new: Ends<Ipv6Addr>, payload: usize) -> Self {
        let new = Sum::of(&pair_v6(new));
        let tail = pseudo_tail(ipv6::PROTOCOL_ICMPV6, payload);
        Self { ports: removal_of(old).plus(new), icmp: new.plus(tail) }
    }
}

/// Writes ports (or an echo's type and identifier) into a transport, and updates its checksum if it
/// is there. A UDP checksum of 0 is kept. Returns the protocol number in the other version.
fn change_transport(
    transport: &mut [u8],
    protocol: u8,
    ports: Ends<u16>,
    pseudo: &PseudoHeaders,
) -> u8 {
    match protocol {
        tcp::PROTOCOL | udp::PROTOCOL => {
            let before: [u8; 4] = get_array(transport, 0);
            set_u16(transport, udp::field::SOURCE_PORT, ports.source);
            set_u16(transport, udp::field::DESTINATION_PORT, ports.destination);
            let difference = pseudo.ports.change(&before, &get_array(transport, 0));
            if protocol == tcp::PROTOCOL {
                if transport.len() >= tcp::field::CHECKSUM + 2 {
                    update_at(transport, tcp::field::CHECKSUM, difference);
                }
            } else if get_u16(transport, udp::field::CHECKSUM) != 0 {
                update_at(transport, udp::field::CHECKSUM, difference);
                replace_zero_checksum(transport);
            }
            protocol
        }
        _ => {
            let before = get_u16(transport, icmp_message::field::TYPE);
            transport[icmp_message::field::TYPE] = echo_type(transport[icmp_message::field::TYPE]);
            let old_ident = get_u16(transport, icmp_message::field::IDENT);
            set_u16(transport, icmp_message::field::IDENT, ports.source);
            let difference = pseudo
                .icmp
                .change_word(before, get_u16(transport, icmp_message::field::TYPE))
                .change_word(old_ident, ports.source);
            update_at(transport, icmp_message::field::CHECKSUM, difference);
            if protocol == ipv4::PROTOCOL_ICMP {
                ipv6::PROTOCOL_ICMPV6
            } else {
                ipv4::PROTOCOL_ICMP
            }
        }
    }
}

/// Replaces a computed UDP checksum of 0 by all ones (RFC 768).
fn replace_zero_checksum(transport: &mut [u8]) {
    if get_u16(transport, udp::field::CHECKSUM) == 0 {
        set_u16(transport, udp::field::CHECKSUM, u16::MAX);
    }
}

/// Translates an IPv6 packet, or a quoted one, to IPv4. It gets shorter, so it always fits.
fn packet_to_v4(buffer: &mut [u8], place: Place, ends: Ends<Ipv4Addr>, change: Change) -> Place {
    let mut fields = read_v6(buffer, place);
    let addresses = get_array(buffer, place.ip + ipv6::field::SOURCE.start);
    let pseudo = PseudoHeaders::to_v4(&addresses, ends, fields.payload);
    let transport = &mut buffer[place.transport..place.end];
    fields.protocol = change.make(transport, fields.protocol, &pseudo);
    let length = place.end - place.transport;
    let transport = place.ip + ipv4::HEADER_BYTES;
    buffer.copy_within(place.transport..place.end, transport);
    write_v4(buffer, place.ip, &fields, ends);
    Place { ip: place.ip, transport, end: transport + length }
}

/// Translates an IPv4 packet, or a quoted one, to IPv6. The transport moves first, so that the old
/// header stays readable until the longer new one is written.
fn packet_to_v6(
    buffer: &mut [u8],
    old: Place,
    ends: Ends<Ipv6Addr>,
    change: Change,
) -> Result<Place, DropReason> {
    let mut fields = read_v4(buffer, old);
    let place = move_transport(buffer, old, fields.header_v6_bytes())?;
    let addresses = get_array(buffer, old.ip + ipv4::field::SOURCE.start);
    let pseudo = PseudoHeaders::to_v6(&addresses, ends, fields.payload);
    let transport = &mut buffer[place.transport..place.end];
    fields.protocol = change.make(transport, fields.protocol, &pseudo);
    write_v6(buffer, place.ip, &fields, ends);
    Ok(place)
}

/// Computes the checksum of a UDP datagram that has none (RFC 7915 section 4.5).
fn complete_udp(transport: &mut [u8], ends: Ends<Ipv6Addr>) {
    if get_u16(transport, udp::field::CHECKSUM) != 0 {
        return;
    }
    let length = usize::from(get_u16(transport, udp::field::LENGTH)).min(transport.len());
    let source = ends.source.octets();
    let destination = ends.destination.octets();
    let pseudo = pseudo_header(&source, &destination, udp::PROTOCOL, length);
    let checksum = pseudo.bytes(&transport[..length]).checksum();
    set_u16(transport, udp::field::CHECKSUM, checksum);
    replace_zero_checksum(transport);
}
