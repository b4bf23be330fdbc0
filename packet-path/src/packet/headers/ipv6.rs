//! IPv6 headers and the extension headers behind them (RFC 8200).

use crate::packet::integers::{get_array, get_u16, get_u32, set_u16, set_u32};
use crate::verdict::DropReason;
use core::fmt;
use core::net::Ipv6Addr;

/// Bytes of the fixed header.
pub const HEADER_BYTES: usize = 40;
/// Maximum number of extension headers. A packet with more is refused.
pub const EXTENSION_HEADERS_MAX: usize = 8;
/// Protocol number of ICMPv6.
pub const PROTOCOL_ICMPV6: u8 = 58;

const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
/// Protocol number of the fragment header.
pub const FRAGMENT: u8 = 44;
const DESTINATION_OPTIONS: u8 = 60;
/// Bytes of a fragment header. No extension header is shorter.
const FRAGMENT_BYTES: usize = 8;
/// Offset of the identification in a fragment header.
const FRAGMENT_IDENT: usize = 4;
/// Offset and "more fragments" bit in the third and fourth byte of a fragment header.
const FRAGMENT_MASK: u16 = 0xfff9;
/// Bits of the offset alone.
const OFFSET_MASK: u16 = 0xfff8;

pub(crate) mod field {
    use core::ops::Range;
    pub(crate) const VERSION: usize = 0;
    pub(crate) const PAYLOAD_LENGTH: usize = 4;
    pub(crate) const NEXT_HEADER: usize = 6;
    pub(crate) const HOP_LIMIT: usize = 7;
    pub(crate) const SOURCE: Range<usize> = 8..24;
    pub(crate) const DESTINATION: Range<usize> = 24..40;
}

/// The transport header behind the extension headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpperLayer {
    /// Protocol of the transport.
    pub protocol: u8,
    /// Offset of the transport header from the start of the packet.
    pub at: usize,
    /// Whether the packet is a first fragment: offset 0, and more fragments follow.
    pub first_fragment: bool,
}

/// Fields of a fragment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FragmentHeader {
    /// Offset of this header from the start of the packet.
    pub at: usize,
    /// Type of the next header, as the first fragment has it.
    pub next: u8,
    /// Offset of the fragment in its datagram, in units of eight bytes.
    pub offset: u16,
    /// Whether more fragments follow.
    pub more: bool,
    /// Identification of the datagram.
    pub ident: u32,
}

impl FragmentHeader {
    /// Returns the offset of the fragment's bytes from the start of the packet.
    #[must_use]
    pub const fn end(&self) -> usize {
        self.at + FRAGMENT_BYTES
    }

    /// Returns the offset of the identification from the start of the packet.
    #[must_use]
    pub const fn ident_at(&self) -> usize {
        self.at + FRAGMENT_IDENT
    }
}

/// An extension header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extension<'a> {
    pub(crate) kind: u8,
    /// Offset from the start of the IPv6 header.
    pub(crate) at: usize,
    /// The first eight bytes. The first byte is the type of the next header.
    pub(crate) head: &'a [u8],
}

impl Extension<'_> {
    /// Returns the offset and "more fragments" bits of a fragment header. They are 0 in an atomic
    /// fragment, which is a whole packet (RFC 6946). For all other headers the result is 0.
    pub(crate) fn fragment_word(&self) -> u16 {
        if self.kind == FRAGMENT { get_u16(self.head, 2) & FRAGMENT_MASK } else { 0 }
    }
}

/// Iterates over extension headers. Callers stop at the first error.
pub(crate) struct Extensions<'a> {
    packet: &'a [u8],
    /// Type and offset of the next header. Behind the last extension, it is the transport header.
    next: u8,
    at: usize,
    seen: usize,
}

impl<'a> Extensions<'a> {
    /// Starts behind the IPv6 header that `packet` begins with.
    pub(crate) fn of(packet: &'a [u8]) -> Result<Self, DropReason> {
        let next = *packet.get(field::NEXT_HEADER).ok_or(DropReason::BadIpHeader)?;
        Ok(Self { packet, next, at: HEADER_BYTES, seen: 0 })
    }

    /// Returns the next header if it is a supported extension header.
    fn step(&mut self) -> Result<Option<Extension<'a>>, DropReason> {
        if !matches!(self.next, HOP_BY_HOP | ROUTING | FRAGMENT | DESTINATION_OPTIONS) {
            return Ok(None);
        }
        let kind = self.next;
        let at = self.at;
        let wrong = DropReason::BadExtensionHeader;
        let head = self.packet.get(at..at + FRAGMENT_BYTES).ok_or(wrong)?;
        let length = match kind {
            _ if self.seen == EXTENSION_HEADERS_MAX => return Err(wrong),
            FRAGMENT => FRAGMENT_BYTES,
            // RFC 8200 section 4.1: only directly behind the IPv6 header.
            HOP_BY_HOP if self.seen > 0 => return Err(wrong),
            ROUTING if head[2] == 0 || head[3] != 0 => return Err(wrong),
            _ => (usize::from(head[1]) + 1) * 8,
        };
        if at + length > self.packet.len() {
            return Err(wrong);
        }
        (self.next, self.at, self.seen) = (head[0], at + length, self.seen + 1);
        Ok(Some(Extension { kind, at, head }))
    }
}

impl<'a> Iterator for Extensions<'a> {
    type Item = Result<Extension<'a>, DropReason>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

/// Finds the header that marks a packet as a fragment. `packet` is as for [`skip_extensions`].
///
/// # Errors
/// [`DropReason::BadExtensionHeader`] as there, [`DropReason::Fragment`] if the packet is not a
/// fragment.
pub fn fragment_header(packet: &[u8]) -> Result<FragmentHeader, DropReason> {
    for extension in Extensions::of(packet)? {
        let extension = extension?;
        let word = extension.fragment_word();
        if word != 0 {
            return Ok(FragmentHeader {
                at: extension.at,
                next: extension.head[0],
                offset: (word & OFFSET_MASK) / 8,
                more: word & !OFFSET_MASK != 0,
                ident: get_u32(extension.head, FRAGMENT_IDENT),
            });
        }
    }
    Err(DropReason::Fragment)
}

/// Skips extension headers. `packet` begins with the IPv6 header and ends where the packet does. A
/// first fragment is accepted and reported, because ICMP errors may quote one.
///
/// # Errors
/// [`DropReason::BadExtensionHeader`] if a header does not fit, there are more than
/// [`EXTENSION_HEADERS_MAX`], hop-by-hop options are not the first, or a routing header is of type
/// 0 (RFC 5095) or has segments left, because the destination address is then not the last one.
/// [`DropReason::Fragment`] for a later fragment, which has no transport header.
pub fn skip_extensions(packet: &[u8]) -> Result<UpperLayer, DropReason> {
    let mut extensions = Extensions::of(packet)?;
    let mut first_fragment = false;
    while let Some(extension) = extensions.step()? {
        // RFC 8200 section 4.1: at most one. Atomic fragments do not count (RFC 6946).
        if extension.kind == FRAGMENT && first_fragment {
            return Err(DropReason::BadExtensionHeader);
        }
        let word = extension.fragment_word();
        if word & OFFSET_MASK != 0 {
            return Err(DropReason::Fragment);
        }
        first_fragment |= word != 0;
    }
    Ok(UpperLayer { protocol: extensions.next, at: extensions.at, first_fragment })
}

/// A view of an IPv6 packet.
#[derive(Clone, Copy, Debug)]
pub struct Ipv6Packet<T>(T);

impl<T: AsRef<[u8]>> Ipv6Packet<T> {
    /// Creates a view without checks. Getters panic if the bytes are too short.
    #[inline]
    pub const fn new_unchecked(bytes: T) -> Self {
        Self(bytes)
    }

    /// Creates a view after checking that the header and the payload length fit into the bytes.
    ///
    /// # Errors
    /// [`DropReason::BadIpHeader`], [`DropReason::BadIpVersion`] or [`DropReason::BadIpLength`].
    pub fn new_checked(bytes: T) -> Result<Self, DropReason> {
        let packet = Self(bytes);
        let available = packet.0.as_ref().len();
        if available < HEADER_BYTES {
            return Err(DropReason::BadIpHeader);
        }
        if packet.version() != 6 {
            return Err(DropReason::BadIpVersion);
        }
        if packet.total_len() > available {
            return Err(DropReason::BadIpLength);
        }
        Ok(packet)
    }

    /// The version field.
    #[inline]
    pub fn version(&self) -> u8 {
        self.0.as_ref()[field::VERSION] >> 4
    }

    /// Bytes behind the fixed header.
    #[inline]
    pub fn payload_len(&self) -> usize {
        usize::from(get_u16(self.0.as_ref(), field::PAYLOAD_LENGTH))
    }

    /// Bytes of the packet, fixed header included.
    #[inline]
    pub fn total_len(&self) -> usize {
        HEADER_BYTES + self.payload_len()
    }

    /// Type of the header behind the fixed one.
    #[inline]
    pub fn next_header(&self) -> u8 {
        self.0.as_ref()[field::NEXT_HEADER]
    }

    /// The hop limit.
    #[inline]
    pub fn hop_limit(&self) -> u8 {
        self.0.as_ref()[field::HOP_LIMIT]
    }

    /// The source address.
    #[inline]
    pub fn source(&self) -> Ipv6Addr {
        Ipv6Addr::from(get_array::<16>(self.0.as_ref(), field::SOURCE.start))
    }

    /// The destination address.
    #[inline]
    pub fn destination(&self) -> Ipv6Addr {
        Ipv6Addr::from(get_array::<16>(self.0.as_ref(), field::DESTINATION.start))
    }

    /// The bytes behind the fixed header, without padding.
    pub fn payload(&self) -> &[u8] {
        &self.0.as_ref()[HEADER_BYTES..self.total_len()]
    }
}

impl<T: AsRef<[u8]> + AsMut<[u8]>> Ipv6Packet<T> {
    /// Sets version 6, traffic class 0 and flow label 0.
    pub fn set_version(&mut self) {
        set_u32(self.0.as_mut(), field::VERSION, 6 << 28);
    }

    /// Sets the length of the bytes behind the fixed header.
    pub fn set_payload_len(&mut self, bytes: u16) {
        set_u16(self.0.as_mut(), field::PAYLOAD_LENGTH, bytes);
    }

    /// Sets the type of the header behind the fixed one.
    pub fn set_next_header(&mut self, protocol: u8) {
        self.0.as_mut()[field::NEXT_HEADER] = protocol;
    }

    /// Sets the hop limit.
    pub fn set_hop_limit(&mut self, hops: u8) {
        self.0.as_mut()[field::HOP_LIMIT] = hops;
    }

    /// Sets the source address.
    pub fn set_source(&mut self, address: Ipv6Addr) {
        self.0.as_mut()[field::SOURCE].copy_from_slice(&address.octets());
    }

    /// Sets the destination address.
    pub fn set_destination(&mut self, address: Ipv6Addr) {
        self.0.as_mut()[field::DESTINATION].copy_from_slice(&address.octets());
    }
}

impl<T: AsRef<[u8]>> fmt::Display for Ipv6Packet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "IP6 {} > {}: next-header {}, hlim {}, payload length {}",
            self.source(),
            self.destination(),
            self.next_header(),
            self.hop_limit(),
            self.payload_len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKET_BYTES: [u8; 44] = [
        0x60, 0, 0, 0, 0, 4, 17, 64, 0x20, 0x01, 0x0d, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1,
        0x20, 0x01, 0x0d, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0xaa, 0xbb, 0xcc, 0xdd,
    ];

    #[test]
    fn header_fields_are_read() {
        let packet = Ipv6Packet::new_checked(&PACKET_BYTES).unwrap();
        assert_eq!((packet.payload_len(), packet.total_len()), (4, 44));
        assert_eq!((packet.next_header(), packet.hop_limit()), (17, 64));
        assert_eq!(packet.source().to_string(), "2001:db8::1");
        assert_eq!(packet.destination().to_string(), "2001:db8::2");
        assert_eq!(packet.payload(), [0xaa, 0xbb, 0xcc, 0xdd]);
        assert_eq!(
            packet.to_string(),
            "IP6 2001:db8::1 > 2001:db8::2: next-header 17, hlim 64, payload length 4"
        );
    }

    #[test]
    fn header_fields_are_written() {
        let mut bytes = PACKET_BYTES;
        bytes[..40].fill(0xee);
        let mut packet = Ipv6Packet::new_unchecked(&mut bytes);
        packet.set_version();
        packet.set_payload_len(4);
        packet.set_next_header(17);
        packet.set_hop_limit(64);
        packet.set_source("2001:db8::1".parse().unwrap());
        packet.set_destination("2001:db8::2".parse().unwrap());
        assert_eq!(bytes, PACKET_BYTES);
    }

    #[test]
    fn lengths_are_checked() {
        for cut in 0..PACKET_BYTES.len() {
            assert!(Ipv6Packet::new_checked(&PACKET_BYTES[..cut]).is_err(), "cut at {cut}");
        }
        let mut bytes = PACKET_BYTES;
        bytes[0] = 0x45;
        assert_eq!(Ipv6Packet::new_checked(&bytes).err(), Some(DropReason::BadIpVersion));
    }

    /// Type and bytes 1 to 3 of an extension header of 8 bytes.
    type Header = (u8, [u8; 3]);

    /// Builds a fixed header and extension headers.
    fn chain(headers: &[Header], last: u8) -> Vec<u8> {
        let mut bytes = vec![0; HEADER_BYTES];
        let kinds = headers.iter().map(|header| header.0).chain([last]);
        let mut at = field::NEXT_HEADER;
        for (kind, rest) in kinds.zip(headers.iter().map(|h| h.1).chain([[0; 3]])) {
            bytes[at] = kind;
            at = bytes.len();
            bytes.extend([0, rest[0], rest[1], rest[2], 0, 0, 0, 0]);
        }
        bytes
    }

    #[test]
    fn extension_headers_are_skipped_up_to_the_limit() {
        let options = (DESTINATION_OPTIONS, [0; 3]);
        let bad = Err(DropReason::BadExtensionHeader);
        let found = |at, first_fragment| Ok(UpperLayer { protocol: 6, at, first_fragment });
        let cases: Vec<(&str, Vec<Header>, Result<UpperLayer, DropReason>)> = vec![
            ("none", vec![], found(40, false)),
            ("hop-by-hop, options", vec![(HOP_BY_HOP, [0; 3]), options], found(56, false)),
            ("hop-by-hop second", vec![options, (HOP_BY_HOP, [0; 3])], bad),
            ("as many as allowed", vec![options; EXTENSION_HEADERS_MAX], found(104, false)),
            ("one more", vec![options; EXTENSION_HEADERS_MAX + 1], bad),
            ("a hundred", vec![options; 100], bad),
            ("routing type 0", vec![(ROUTING, [0, 0, 0])], bad),
            ("routing with segments left", vec![(ROUTING, [0, 4, 1])], bad),
            ("routing, arrived", vec![(ROUTING, [0, 4, 0])], found(48, false)),
            ("beyond the packet", vec![(DESTINATION_OPTIONS, [9, 0, 0])], bad),
            ("atomic fragment", vec![(FRAGMENT, [0xff, 0, 0])], found(48, false)),
            ("first fragment", vec![(FRAGMENT, [0, 0, 1])], found(48, true)),
            ("later fragment", vec![(FRAGMENT, [0, 1, 0])], Err(DropReason::Fragment)),
            ("two of them", vec![(FRAGMENT, [0, 0, 1]), (FRAGMENT, [0, 0, 1])], bad),
        ];
        for (what, headers, expected) in cases {
            assert_eq!(skip_extensions(&chain(&headers, 6)), expected, "{what}");
        }
        let cut = chain(&[options], 6);
        assert_eq!(skip_extensions(&cut[..44]), bad);
    }

    #[test]
    fn fragment_headers_are_found_behind_other_extensions_and_atomic_ones_are_skipped() {
        let options = (DESTINATION_OPTIONS, [0; 3]);
        let found = |at, offset, more| Ok(FragmentHeader { at, next: 6, offset, more, ident: 0 });
        let atomic = (FRAGMENT, [0xff, 0, 0]);
        let cases: Vec<(&str, Vec<Header>, Result<FragmentHeader, DropReason>)> = vec![
            ("none", vec![options], Err(DropReason::Fragment)),
            ("atomic", vec![atomic], Err(DropReason::Fragment)),
            ("first", vec![options, (FRAGMENT, [0, 0, 1])], found(48, 0, true)),
            ("later", vec![(FRAGMENT, [0, 0x12, 0x31])], found(40, 0x1230 / 8, true)),
            ("last", vec![atomic, (FRAGMENT, [0, 0, 8])], found(48, 1, false)),
            ("reserved bits", vec![(FRAGMENT, [0xff, 0, 0xe])], found(40, 1, false)),
            ("too many", vec![options; 10], Err(DropReason::BadExtensionHeader)),
        ];
        for (what, headers, expected) in cases {
            assert_eq!(fragment_header(&chain(&headers, 6)), expected, "{what}");
        }
        let first = chain(&[(FRAGMENT, [0, 0, 1])], 6);
        assert_eq!(fragment_header(&first[..47]), Err(DropReason::BadExtensionHeader));
    }
}
