//! Messages of the Port Control Protocol (RFC 6887). A host requests a mapping from its router,
//! which writes the response over the request.
//!
//! ```text
//! request   version 1, opcode 1, zero 2, lifetime 4, host address 16; then the opcode's fields
//! response  version 1, 0x80 | opcode 1, zero 1, result 1, lifetime 4, epoch 4, zero 12; the same
//! MAP       nonce 12, protocol 1, zero 3, inside port 2, external port 2, external address 16
//! option    code 1, zero 1, length 2, its data, and zeros up to a multiple of 4
//! ```
//!
//! [`read`] returns a valid request, the error code for an invalid one, or `None` if no response is
//! due. Of the mandatory options, `PREFER_FAILURE` is supported and all others are refused
//! ([`ErrorCode`]). PEER is not supported: a mapping is the same for all remote endpoints, so MAP
//! is enough.
//!
//! This file decides nothing about mappings. No response is longer than both a MAP message and the
//! request.

use crate::frame::{FRAME_BYTES, Frame};
use crate::packet::checksum::pseudo_header;
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::udp::{self, UdpDatagram};
use crate::packet::integers::{get_array, get_u16, get_u32, set_u16, set_u32};
use crate::packet::parsed::{IpVersion, Parsed};
use nearstate_store::{Address, Endpoint};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    ErrorCode as Flaw, Request as Question, build_request as ask, respond as answer,
    write_response as write_answer,
};

/// UDP port of the server.
pub const PORT: u16 = 5351;
/// Supported version.
pub const VERSION: u8 = 2;
/// Maximum length of a message (section 7).
pub const MESSAGE_BYTES_MAX: usize = 1100;
const _: () = assert!(MESSAGE_BYTES_MAX + 100 < FRAME_BYTES, "a response fits into a frame");

const HEADER_BYTES: usize = 24;
const MAP_BYTES: usize = 36;
const OPTION_HEADER_BYTES: usize = 4;
const IS_RESPONSE: u8 = 0x80;
const ANNOUNCE: u8 = 0;
const MAP: u8 = 1;
const PREFER_FAILURE: u8 = 2;
/// Options from this code on are optional: a server ignores those that it does not know (section
/// 7.3).
const FIRST_OPTIONAL: u8 = 128;
/// Hop limit of responses.
const HOPS: u8 = 64;

mod field {
    pub(super) const RESULT: usize = 3;
    pub(super) const LIFETIME: usize = 4;
    pub(super) const EPOCH: usize = 8;
    pub(super) const CLIENT: usize = 8;
    pub(super) const RESERVED: usize = 12;
    pub(super) const NONCE: usize = 24;
    pub(super) const PROTOCOL: usize = 36;
    pub(super) const INSIDE_PORT: usize = 40;
    pub(super) const EXTERNAL_PORT: usize = 42;
    pub(super) const EXTERNAL_ADDRESS: usize = 44;
}

/// Error codes of responses (section 7.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ErrorCode {
    /// The version is not [`VERSION`].
    UnsuppVersion = 1,
    /// The mapping belongs to another host or to the operator.
    NotAuthorized = 2,
    /// The message is too short, too long or not a multiple of four bytes, or has a port without a
    /// protocol.
    MalformedRequest = 3,
    /// The opcode is not supported.
    UnsuppOpcode = 4,
    /// A mandatory option is not supported.
    UnsuppOption = 5,
    /// An option has a wrong length, occurs twice or does not apply.
    MalformedOption = 6,
    /// No port or no table entry is free.
    NoResources = 8,
    /// The protocol has no mappings, or the request is for all protocols or ports.
    UnsuppProtocol = 9,
    /// The host has reached its quota of ports.
    UserExQuota = 10,
    /// The host accepts only one external endpoint, which is not available.
    CannotProvideExternal = 11,
    /// The address in the message is not that of the sender, so there is another NAT between them.
    AddressMismatch = 12,
}

impl ErrorCode {
    /// Returns for how many seconds a host may expect the same error: 30 s if it depends on other
    /// hosts, otherwise 30 minutes (section 7.4).
    #[must_use]
    pub const fn lifetime_s(self) -> u32 {
        match self {
            Self::NoResources | Self::UserExQuota | Self::CannotProvideExternal => 30,
            _ => 1800,
        }
    }

    /// Returns whether the request could not be parsed. The response then repeats the end of the
    /// host's address instead of zeros (section 7.2).
    const fn is_parse_error(self) -> bool {
        matches!(self, Self::UnsuppVersion | Self::MalformedRequest | Self::MalformedOption)
    }
}

/// A valid request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Asks whether the server has kept its state (section 14.1).
    Announce,
    /// Creates, renews or deletes a mapping (section 11).
    Map(Map),
}

/// The fields of a MAP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Map {
    /// Requested lifetime in seconds. 0 deletes the mapping.
    pub lifetime_s: u32,
    /// Proves that a later request comes from the host that created the mapping.
    pub nonce: [u8; 12],
    /// IP protocol: TCP or UDP, or 0 for all protocols.
    pub protocol: u8,
    /// Port of the host, or 0 for all ports.
    pub inside_port: u16,
    /// Suggested external endpoint. Address or port 0 means any.
    pub external: Endpoint,
    /// Whether the host accepts only the suggested endpoint.
    pub prefers_failure: bool,
}

/// The result that a response tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Success, with the lifetime in seconds, and the external endpoint if there is one.
    Done(u32, Option<Endpoint>),
    /// An error, and for how many seconds it holds.
    Refused(ErrorCode, u32),
}

impl From<ErrorCode> for Reply {
    fn from(error: ErrorCode) -> Self {
        Self::Refused(error, error.lifetime_s())
    }
}

/// Reads a message that a host has sent from address `sender`. Returns `None` if no response is
/// due.
#[must_use]
pub fn read(message: &[u8], sender: &Address) -> Option<Result<Request, ErrorCode>> {
    let [version, opcode, ..] = *message else { return None };
    // A response to a response could cause an endless loop (section 8.2).
    if opcode & IS_RESPONSE != 0 {
        return None;
    }
    if version != VERSION {
        return Some(Err(ErrorCode::UnsuppVersion));
    }
    // A message without a whole header gets no response (section 8.2).
    (message.len() >= HEADER_BYTES).then(|| read_request(message, opcode, sender))
}

fn read_request(message: &[u8], opcode: u8, sender: &Address) -> Result<Request, ErrorCode> {
    if message.len() > MESSAGE_BYTES_MAX || !message.len().is_multiple_of(4) {
        return Err(ErrorCode::MalformedRequest);
    }
    if !matches!(opcode, ANNOUNCE | MAP) {
        return Err(ErrorCode::UnsuppOpcode);
    }
    if Address::from_octets(get_array(message, field::CLIENT)) != *sender {
        return Err(ErrorCode::AddressMismatch);
    }
    if opcode == ANNOUNCE {
        // ANNOUNCE suggests no endpoint.
        let prefers_failure = read_options(&message[HEADER_BYTES..])?;
        return if prefers_failure { Err(ErrorCode::UnsuppOption) } else { Ok(Request::Announce) };
    }
    let options = message.get(HEADER_BYTES + MAP_BYTES..).ok_or(ErrorCode::MalformedRequest)?;
    let prefers_failure = read_options(options)?;
    let map = Map {
        lifetime_s: get_u32(message, field::LIFETIME),
        nonce: get_array(message, field::NONCE),
        protocol: message[field::PROTOCOL],
        inside_port: get_u16(message, field::INSIDE_PORT),
        external: Endpoint {
            address: Address::from_octets(get_array(message, field::EXTERNAL_ADDRESS)),
            port: get_u16(message, field::EXTERNAL_PORT),
        },
        prefers_failure,
    };
    // A host that deletes a mapping or suggests no port has no external endpoint to prefer
    // (sections 11.3 and 13.2).
    let has_preference = map.lifetime_s != 0 && map.external.port != 0;
    match (map.protocol, map.inside_port) {
        (0, 1..) => Err(ErrorCode::MalformedRequest),
        (0 | 6 | udp::PROTOCOL, _) if prefers_failure && !has_preference => {
            Err(ErrorCode::MalformedOption)
        }
        (0 | 6 | udp::PROTOCOL, _) => Ok(Request::Map(map)),
        _ => Err(ErrorCode::UnsuppProtocol),
    }
}

/// Checks the options. Returns whether `PREFER_FAILURE` is among them.
fn read_options(mut rest: &[u8]) -> Result<bool, ErrorCode> {
    let mut prefers_failure = false;
    while let [code, _, high, low, ..] = *rest {
        let length = usize::from(u16::from_be_bytes([high, low]));
        let whole = OPTION_HEADER_BYTES + length.next_multiple_of(4);
        rest = rest.get(whole..).ok_or(ErrorCode::MalformedOption)?;
        match code {
            PREFER_FAILURE if length != 0 || prefers_failure => {
                return Err(ErrorCode::MalformedOption);
            }
            PREFER_FAILURE => prefers_failure = true,
            0..FIRST_OPTIONAL => return Err(ErrorCode::UnsuppOption),
            FIRST_OPTIONAL.. => {}
        }
    }
    Ok(prefers_failure)
}

/// Builds the message of a request. It allocates, so it is not for the packet path.
#[must_use]
pub fn build_request(host: &Address, request: &Request) -> Vec<u8> {
    let mut message = vec![0; HEADER_BYTES];
    message[0] = VERSION;
    message[field::CLIENT..].copy_from_slice(&host.octets());
    let Request::Map(map) = request else { return message };
    message.resize(HEADER_BYTES + MAP_BYTES, 0);
    message[1] = MAP;
    set_u32(&mut message, field::LIFETIME, map.lifetime_s);
    message[field::NONCE..field::PROTOCOL].copy_from_slice(&map.nonce);
    message[field::PROTOCOL] = map.protocol;
    set_u16(&mut message, field::INSIDE_PORT, map.inside_port);
    set_u16(&mut message, field::EXTERNAL_PORT, map.external.port);
    message[field::EXTERNAL_ADDRESS..].copy_from_slice(&map.external.address.octets());
    if map.prefers_failure {
        message.extend([PREFER_FAILURE, 0, 0, 0]);
    }
    message
}

/// Writes a response over the request of `length` bytes at the start of `buffer`, which has room
/// for [`MESSAGE_BYTES_MAX`]. Returns the length of the response.
pub fn write_response(buffer: &mut [u8], length: usize, (epoch_s, reply): (u32, Reply)) -> usize {
    let is_parsed = !matches!(reply, Reply::Refused(error, _) if error.is_parse_error());
    let (result, lifetime_s, length) = match reply {
        Reply::Done(lifetime_s, external) => {
            if let Some(end) = external {
                set_u16(buffer, field::EXTERNAL_PORT, end.port);
                buffer[field::EXTERNAL_ADDRESS..][..16].copy_from_slice(&end.address.octets());
            }
            (0, lifetime_s, response_bytes(buffer, length))
        }
        // An error response repeats the request (section 8.2).
        Reply::Refused(error, lifetime_s) => {
            let whole = length.clamp(HEADER_BYTES, MESSAGE_BYTES_MAX).next_multiple_of(4);
            buffer[length.min(whole)..whole].fill(0);
            (error as u8, lifetime_s, whole)
        }
    };
    buffer[0] = VERSION;
    buffer[1] |= IS_RESPONSE;
    buffer[2] = 0;
    buffer[field::RESULT] = result;
    set_u32(buffer, field::LIFETIME, lifetime_s);
    set_u32(buffer, field::EPOCH, epoch_s);
    if is_parsed {
        buffer[field::RESERVED..HEADER_BYTES].fill(0);
    }
    length
}

/// Returns the length of a successful response, which leaves out ignored options.
fn response_bytes(buffer: &mut [u8], length: usize) -> usize {
    if buffer[1] != MAP {
        return HEADER_BYTES;
    }
    let options_at = HEADER_BYTES + MAP_BYTES;
    let options = buffer.get(options_at..length).map(read_options);
    if options != Some(Ok(true)) {
        return options_at;
    }
    buffer[options_at..][..OPTION_HEADER_BYTES].copy_from_slice(&[PREFER_FAILURE, 0, 0, 0]);
    options_at + OPTION_HEADER_BYTES
}

/// Turns the frame of a request into that of the response, from the server to the host. It removes
/// IPv4 options and extension headers, and keeps the Ethernet addresses.
pub fn respond(frame: &mut Frame, parsed: &Parsed, response: (u32, Reply)) {
    let [ip, at] = [parsed.ip, parsed.transport_at].map(usize::from);
    let header = match parsed.version {
        IpVersion::V4 => ipv4::HEADER_BYTES,
        IpVersion::V6 => ipv6::HEADER_BYTES,
    };
    let requested = UdpDatagram::new_unchecked(&frame.as_slice()[at..]).payload().len();
    let message_at = ip + header + udp::HEADER_BYTES;
    let from = at + udp::HEADER_BYTES;
    frame.bytes.copy_within(from..from + requested, message_at);
    let length = write_response(&mut frame.bytes[message_at..], requested, response);
    frame.len = (message_at + length) as u16;
    let (headers, message) = frame.as_mut_slice()[ip..].split_at_mut(header + udp::HEADER_BYTES);
    headers.fill(0);
    let source = parsed.tuple.destination;
    let destination = parsed.tuple.source;
    let bytes = udp::HEADER_BYTES + message.len();
    let (ip_header, udp_header) = headers.split_at_mut(header);
    match (source.ipv4(), destination.ipv4()) {
        (Some(from), Some(to)) => {
            let mut packet = Ipv4Packet::new_unchecked(ip_header);
            packet.set_header_len(ipv4::HEADER_BYTES);
            packet.set_total_len((ipv4::HEADER_BYTES + bytes) as u16);
            packet.set_ttl(HOPS);
            packet.set_protocol(udp::PROTOCOL);
            packet.set_source(from);
            packet.set_destination(to);
            packet.fill_checksum();
        }
        _ => {
            let mut packet = Ipv6Packet::new_unchecked(ip_header);
            packet.set_version();
            packet.set_payload_len(bytes as u16);
            packet.set_next_header(udp::PROTOCOL);
            packet.set_hop_limit(HOPS);
            packet.set_source(source.address.octets().into());
            packet.set_destination(destination.address.octets().into());
        }
    }
    let mut datagram = UdpDatagram::new_unchecked(&mut *udp_header);
    datagram.set_source_port(source.port);
    datagram.set_destination_port(destination.port);
    datagram.set_length(bytes as u16);
    // An IPv4-mapped address adds 0xffff to the sum, which does not change it.
    let ends = (source.address.octets(), destination.address.octets());
    let sum = pseudo_header(&ends.0, &ends.1, udp::PROTOCOL, bytes).bytes(udp_header);
    let checksum = match sum.bytes(message).checksum() {
        0 => u16::MAX,
        checksum => checksum,
    };
    UdpDatagram::new_unchecked(udp_header).set_checksum(checksum);
}

#[cfg(test)]
mod tests;
