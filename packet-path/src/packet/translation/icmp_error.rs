//! Translates ICMP errors together with the packets that they quote.
//!
//! Errors get types and codes of the other protocol (`icmp_translation`). The source of an inbound
//! error is embedded in the prefix, even a private one (RFC 7915 section 4.1). That of an outbound
//! error becomes the NAT's (RFC 5508 REQ-5c). Extensions (RFC 4884) are cut off, and ICMPv6 errors
//! are cut to 1280 bytes (RFC 4443, 2.4 (c)).

use super::{
    Change, Place, move_transport, packet_to_v4, packet_to_v6, read_v4, read_v6, write_v4, write_v6,
};
use crate::packet::checksum::{Sum, pseudo_header};
use crate::packet::ends::Ends;
use crate::packet::headers::{icmp_message, ipv4, ipv6};
use crate::packet::icmp_translation::{
    Head, MTU_MIN, error_to_v4, error_to_v6, quoted_before_extension,
};
use crate::packet::integers::{get_u16, get_u32, set_u16, set_u32};
use crate::verdict::DropReason;
use core::net::{Ipv4Addr, Ipv6Addr};

/// Bytes of a quoted transport that parsing guarantees.
const QUOTED_TRANSPORT_MIN: usize = 8;
/// Maximum length of the quote in an ICMPv6 error.
const QUOTE_MAX: usize = MTU_MIN as usize - ipv6::HEADER_BYTES - icmp_message::HEADER_BYTES;

/// Positions of an ICMP error and of the packet that it quotes.
#[derive(Clone, Copy)]
pub(super) struct IcmpError {
    pub(super) outer: Place,
    pub(super) quote: Place,
}

impl IcmpError {
    /// Translates an ICMPv6 error to ICMP (RFC 7915 sections 5.2 and 5.3). `ends` are those of the
    /// error's flow. `change` is that of the quoted packet.
    pub(super) fn translate_to_v4(
        self,
        buffer: &mut [u8],
        ends: Ends<Ipv4Addr>,
        change: Change,
    ) -> Result<Place, DropReason> {
        let Self { outer, quote } = self;
        let head = head_of(buffer, outer.transport);
        let new_head = error_to_v4(head).ok_or(DropReason::NoTranslation)?;
        let mut fields = read_v6(buffer, outer);
        let quote = without_extension(quote, false, head);
        let quote = packet_to_v4(buffer, quote, ends.reversed(), change);
        let place = move_transport(buffer, Place { end: quote.end, ..outer }, ipv4::HEADER_BYTES)?;
        let message = &mut buffer[place.transport..place.end];
        write_head(message, new_head);
        let checksum = Sum::of(message).checksum();
        set_u16(message, icmp_message::field::CHECKSUM, checksum);
        (fields.protocol, fields.payload) = (ipv4::PROTOCOL_ICMP, message.len());
        write_v4(buffer, place.ip, &fields, ends);
        Ok(place)
    }

    /// Translates an ICMP error to ICMPv6 (RFC 7915 sections 4.2 and 4.3). `from` is its new
    /// source.
    pub(super) fn translate_to_v6(
        self,
        buffer: &mut [u8],
        ends: Ends<Ipv6Addr>,
        from: Ipv6Addr,
        change: Change,
    ) -> Result<Place, DropReason> {
        let Self { outer, quote } = self;
        let head = head_of(buffer, outer.transport);
        let quoted_len = get_u16(buffer, quote.ip + ipv4::field::TOTAL_LENGTH);
        let new_head = error_to_v6(head, quoted_len).ok_or(DropReason::NoTranslation)?;
        let mut fields = read_v4(buffer, outer);
        let quote = without_extension(quote, true, head);
        let most = QUOTE_MAX - read_v4(buffer, quote).header_v6_bytes();
        let quote = Place { end: quote.end.min(quote.transport + most), ..quote };
        let quote = packet_to_v6(buffer, quote, ends.reversed(), change)?;
        let place = move_transport(buffer, Place { end: quote.end, ..outer }, ipv6::HEADER_BYTES)?;
        let message = &mut buffer[place.transport..place.end];
        write_head(message, new_head);
        let source = from.octets();
        let destination = ends.destination.octets();
        let pseudo = pseudo_header(&source, &destination, ipv6::PROTOCOL_ICMPV6, message.len());
        let checksum = pseudo.bytes(message).checksum();
        set_u16(message, icmp_message::field::CHECKSUM, checksum);
        (fields.protocol, fields.payload) = (ipv6::PROTOCOL_ICMPV6, message.len());
        write_v6(buffer, place.ip, &fields, Ends { source: from, ..ends });
        Ok(place)
    }
}

fn head_of(buffer: &[u8], icmp: usize) -> Head {
    Head { kind: buffer[icmp], code: buffer[icmp + 1], rest: get_u32(buffer, icmp + 4) }
}

/// Writes the first eight bytes of an ICMP message, with a checksum of 0.
fn write_head(message: &mut [u8], head: Head) {
    message[icmp_message::field::TYPE] = head.kind;
    message[icmp_message::field::CODE] = head.code;
    set_u16(message, icmp_message::field::CHECKSUM, 0);
    set_u32(message, icmp_message::field::IDENT, head.rest);
}

/// Cuts off the extension behind a quote, if the message announces a valid one.
fn without_extension(quote: Place, is_v4: bool, head: Head) -> Place {
    let least = quote.transport + QUOTED_TRANSPORT_MIN;
    let end = quoted_before_extension(is_v4, head).map_or(quote.end, |bytes| quote.ip + bytes);
    Place { end: if end < least { quote.end } else { end.min(quote.end) }, ..quote }
}
