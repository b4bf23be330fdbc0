//! The packets that the reassembler takes: whole frames, the segments of long ones, and datagrams.

use crate::packet::headers::ipv4::{self, PROTOCOL_ICMP};
use crate::packet::headers::ipv6::{self, PROTOCOL_ICMPV6};
use crate::packet::headers::tcp::{self, TcpSegment, flags};
use crate::packet::headers::udp;
use crate::packet::integers::get_u16;
use crate::packet::parsed::{IpVersion, Parsed};
use core::net::SocketAddr;
use nearstate_inspect::{Direction, Header, Packet};
use nearstate_placement::FlowTuple;
use nearstate_store::Endpoint;

const ICMP_HEADER_BYTES: usize = 8;

/// One packet of a flow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment<'a> {
    pub(super) tuple: FlowTuple,
    pub(super) header: Header,
    pub(super) payload: &'a [u8],
}

impl<'a> Segment<'a> {
    /// Reads a frame. `tuple` is its flow at the function's place in the chain.
    pub(super) fn of_frame(frame: &'a [u8], parsed: &Parsed, tuple: FlowTuple) -> Option<Self> {
        Self::new(frame, parsed, tuple, frame.get(parsed.transport_at.into()..parsed.end.into())?)
    }

    /// Reads the IP header of a frame, and a transport header with its payload.
    pub(super) fn new(
        frame: &[u8],
        parsed: &Parsed,
        tuple: FlowTuple,
        transport: &'a [u8],
    ) -> Option<Self> {
        let mut header = ip_fields(frame.get(parsed.ip.into()..)?, parsed.version)?;
        header.protocol = tuple.protocol;
        let header_bytes = match tuple.protocol {
            tcp::PROTOCOL => {
                let tcp = TcpSegment::new_unchecked(transport.get(..tcp::HEADER_BYTES)?);
                (header.tcp_flags, header.tcp_window) = (tcp.flags(), tcp.window());
                (header.tcp_seq, header.tcp_ack) = (tcp.sequence(), tcp.acknowledgement());
                tcp.header_len()
            }
            udp::PROTOCOL => udp::HEADER_BYTES,
            PROTOCOL_ICMP | PROTOCOL_ICMPV6 => {
                header.icmp = *transport.first_chunk()?;
                ICMP_HEADER_BYTES
            }
            _ => 0,
        };
        Some(Self { tuple, header, payload: transport.get(header_bytes..)? })
    }

    pub(super) const fn is_tcp(&self) -> bool {
        self.tuple.protocol == tcp::PROTOCOL
    }

    /// Whether the segment has any of these TCP flags.
    pub(super) const fn has(&self, flags: u8) -> bool {
        self.header.tcp_flags & flags != 0
    }

    /// Whether it is a segment that its sender repeats until it is acknowledged.
    pub(super) const fn takes_numbers(&self) -> bool {
        self.is_tcp() && (!self.payload.is_empty() || self.has(flags::SYN | flags::FIN))
    }

    pub(super) const fn is_bare_syn(&self) -> bool {
        self.has(flags::SYN) && !self.has(flags::ACK)
    }

    /// Returns the sequence number of the first byte of the payload.
    pub(super) const fn first_number(&self) -> u32 {
        self.header.tcp_seq.wrapping_add(self.has(flags::SYN) as u32)
    }

    /// Returns this head of a long frame and the segments of its tail, as a link would cut them.
    pub(super) fn with_tail(self, tail: &'a [u8]) -> impl Iterator<Item = Self> {
        let size = self.payload.len().max(1);
        let last = tail.len().div_ceil(size);
        let payloads = core::iter::once(self.payload).chain(tail.chunks(size));
        payloads.enumerate().map(move |(number, payload)| {
            let mut header = self.header;
            if self.is_tcp() {
                header.tcp_seq = header.tcp_seq.wrapping_add((number * size) as u32);
            }
            header.ip_id = header.ip_id.wrapping_add(number as u16);
            if number < last {
                header.tcp_flags &= !(flags::FIN | flags::PSH);
            }
            Self { header, payload, ..self }
        })
    }

    /// Returns the packet for a reader.
    pub(super) fn packet(&self, direction: Direction, is_established: bool) -> Packet<'a> {
        let has_ports = matches!(self.tuple.protocol, tcp::PROTOCOL | udp::PROTOCOL);
        let address =
            |end: Endpoint| SocketAddr::new(end.ip(), if has_ports { end.port } else { 0 });
        let source = address(self.tuple.source);
        let destination = address(self.tuple.destination);
        let mut packet = Packet::new(source, destination, self.header, direction, self.payload);
        packet.is_established = is_established;
        packet
    }
}

fn ip_fields(ip: &[u8], version: IpVersion) -> Option<Header> {
    let ip: &[u8; ipv4::HEADER_BYTES] = ip.first_chunk()?;
    let mut header = Header::default();
    if version == IpVersion::V4 {
        (header.ttl, header.tos) = (ip[ipv4::field::TTL], ip[ipv4::field::SERVICE]);
        header.ip_id = get_u16(ip, ipv4::field::IDENT);
        header.ip_fragment = get_u16(ip, ipv4::field::FLAGS_OFFSET);
    } else {
        header.ttl = ip[ipv6::field::HOP_LIMIT];
        header.tos = (get_u16(ip, ipv6::field::VERSION) >> 4) as u8;
    }
    Some(header)
}
