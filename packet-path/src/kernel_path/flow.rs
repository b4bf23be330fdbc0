//! The key of a line, and what the program and a pipe both read from a plain packet.

use super::gate::Fingerprint;
use crate::frame::{Frame, Wire};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{self, HEADER_BYTES as IP_AT};
use crate::packet::headers::{ipv4, ipv6, tcp, udp};
use crate::packet::integers::{get_array, get_u16};
use crate::router::Passage;
use nearstate_placement::FlowTuple;
use nearstate_placement::Side;
use nearstate_store::{Address, Endpoint, TenantId};

const MIX: u64 = 0x9e37_79b9_7f4a_7c15;
/// A fingerprint covers these first bytes of a UDP payload, and the last word of a longer one.
/// Packets of QUIC and of tunnels begin alike.
const FINGERPRINT_BYTES: usize = 32;
const IPV4_IDENT_AT: usize = 4;

const fn mix(hash: u64, word: u64) -> u64 {
    let hash = (hash ^ word).wrapping_mul(MIX);
    hash ^ hash >> 32
}

/// One direction of a flow, with the bytes of its headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    /// Source and destination. Zeroes follow those of IPv4.
    pub(super) addresses: [u8; 32],
    pub(super) ports: [u8; 4],
    pub(super) protocol: u8,
    /// Where the packets arrive.
    pub(super) wire: Wire,
    pub(super) is_v6: bool,
}

/// One end of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Source,
    Destination,
}

impl Flow {
    /// Returns the flow of packets with this tuple.
    pub(crate) fn of_tuple(wire: Wire, tuple: &FlowTuple) -> Self {
        let is_v6 = tuple.source.ipv4().is_none();
        let FlowTuple { protocol, source, destination } = *tuple;
        let mut flow = Self { addresses: [0; 32], ports: [0; 4], protocol, wire, is_v6 };
        flow.set(End::Source, source);
        flow.set(End::Destination, destination);
        flow
    }

    const fn address_bytes(&self) -> usize {
        if self.is_v6 { 16 } else { 4 }
    }

    /// Returns the bytes of both addresses, as in the IP header.
    pub(super) fn header_addresses(&self) -> &[u8] {
        &self.addresses[..2 * self.address_bytes()]
    }

    pub(super) fn get(&self, end: End) -> Endpoint {
        let at = end as usize * self.address_bytes();
        let address = match self.is_v6 {
            true => Address::from_octets(get_array(&self.addresses, at)),
            false => Address::v4(get_array(&self.addresses, at)),
        };
        Endpoint { address, port: get_u16(&self.ports, end as usize * 2) }
    }

    pub(super) fn ends(&self) -> Ends<Address> {
        let [source, destination] =
            [End::Source, End::Destination].map(|end| self.get(end).address);
        Ends { source, destination }
    }

    pub(super) fn set(&mut self, end: End, Endpoint { address, port }: Endpoint) {
        let bytes = self.address_bytes();
        let octets = &address.octets()[16 - bytes..];
        self.addresses[end as usize * bytes..][..bytes].copy_from_slice(octets);
        self.ports[end as usize * 2..][..2].copy_from_slice(&port.to_be_bytes());
    }

    /// Returns how the packets pass the chain, if they leave as another flow.
    pub(super) fn passage(&self, tenant: TenantId, side: Side, leaves: &Self) -> Passage {
        Passage {
            tenant,
            wire: self.wire,
            side,
            arrives: self.ends(),
            leaves: leaves.ends(),
            ports: leaves.ports,
        }
    }

    pub(super) const fn is_tcp(&self) -> bool {
        self.protocol == tcp::PROTOCOL
    }

    pub(super) fn address_words(&self) -> [u64; 4] {
        [0, 8, 16, 24].map(|at| u64::from_le_bytes(get_array(&self.addresses, at)))
    }

    /// Returns ports, protocol, IP version and wire as one word.
    pub(super) fn rest_of_key(&self) -> u64 {
        let [a, b, c, d] = self.ports;
        let [low, high] = self.wire.0.to_le_bytes();
        u64::from_le_bytes([a, b, c, d, self.protocol, self.is_v6.into(), low, high])
    }

    /// Reads the results of [`Self::address_words`] and [`Self::rest_of_key`] back.
    pub(super) fn from_words(address_words: [u64; 4], rest_of_key: u64) -> Self {
        let [a, b, c, d, protocol, is_v6, low, high] = rest_of_key.to_le_bytes();
        Self {
            addresses: get_array(address_words.map(u64::to_le_bytes).as_flattened(), 0),
            ports: [a, b, c, d],
            protocol,
            wire: Wire(u16::from_le_bytes([low, high])),
            is_v6: is_v6 == 1,
        }
    }

    pub(super) fn hash(&self, seed: u64) -> u64 {
        let words = self.address_words();
        let used = if self.is_v6 { &words[..] } else { &words[..1] };
        let hash = used.iter().fold(seed, |hash, word| mix(hash, *word));
        mix(hash, self.rest_of_key()).wrapping_mul(MIX)
    }
}

/// An untagged frame with a fixed IP header and at least eight bytes behind it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IpPacket<'a> {
    /// The bytes from the IP header on.
    pub(super) ip: &'a [u8],
    pub(super) is_v6: bool,
    wire: Wire,
}

impl<'a> IpPacket<'a> {
    /// Returns the packet of a frame that has come by the interface of its side, without a tag.
    #[inline]
    pub(crate) fn of(frame: &'a Frame) -> Option<Self> {
        let (header, ip) = frame.as_slice().split_first_chunk::<IP_AT>()?;
        let is_v6 = match get_u16(header, IP_AT - 2) {
            ethernet::TYPE_IPV4 => false,
            ethernet::TYPE_IPV6 => true,
            _ => return None,
        };
        let packet = Self { ip, is_v6, wire: frame.side.into() };
        (ip.len() >= packet.ip_bytes() + udp::HEADER_BYTES).then_some(packet)
    }

    /// Returns the same packet from another wire.
    #[inline]
    pub(super) const fn at(self, wire: Wire) -> Self {
        Self { wire, ..self }
    }

    pub(super) const fn ip_bytes(&self) -> usize {
        if self.is_v6 { ipv6::HEADER_BYTES } else { ipv4::HEADER_BYTES }
    }

    pub(super) const fn addresses_at(&self) -> usize {
        if self.is_v6 { ipv6::field::SOURCE.start } else { ipv4::field::SOURCE.start }
    }

    pub(super) const fn protocol(&self) -> u8 {
        self.ip[if self.is_v6 { ipv6::field::NEXT_HEADER } else { ipv4::field::PROTOCOL }]
    }

    /// Returns the bytes behind the fixed IP header, with the frame's padding.
    pub(super) fn transport(&self) -> &'a [u8] {
        &self.ip[self.ip_bytes()..]
    }

    /// Returns the length of the packet according to its IP header.
    pub(super) fn length(&self) -> usize {
        match self.is_v6 {
            true => ipv6::HEADER_BYTES + usize::from(get_u16(self.ip, ipv6::field::PAYLOAD_LENGTH)),
            false => get_u16(self.ip, ipv4::field::TOTAL_LENGTH).into(),
        }
    }

    /// Returns the flow of a packet without IP options and extension headers.
    #[inline]
    pub(crate) fn flow(&self) -> Flow {
        self.flow_with(self.protocol(), get_array(self.transport(), 0))
    }

    #[inline]
    pub(super) fn flow_with(&self, protocol: u8, ports: [u8; 4]) -> Flow {
        let both = &self.ip[self.addresses_at()..self.ip_bytes()];
        let mut addresses = [0; 32];
        addresses[..both.len()].copy_from_slice(both);
        Flow { addresses, ports, protocol, wire: self.wire, is_v6: self.is_v6 }
    }

    /// Returns the fingerprint of a plain packet. `tail_bytes` is the payload of further segments.
    pub(super) fn fingerprint(&self, tail_bytes: u32) -> Fingerprint {
        let transport = &self.ip[self.ip_bytes()..self.length()];
        if self.protocol() == tcp::PROTOCOL {
            let number = |at| u32::from_be_bytes(get_array(transport, at));
            let header_bytes = usize::from(transport[tcp::field::OFFSET] >> 4) * 4;
            let payload_bytes = (transport.len() - header_bytes) as u32 + tail_bytes;
            let next = number(tcp::field::SEQUENCE).wrapping_add(payload_bytes);
            return Fingerprint::of_tcp(next, number(tcp::field::ACKNOWLEDGEMENT));
        }
        let payload = &transport[udp::HEADER_BYTES..];
        let mut first = [0; FINGERPRINT_BYTES];
        first.iter_mut().zip(payload).for_each(|(to, byte)| *to = *byte);
        let last = payload.last_chunk().filter(|_| payload.len() > FINGERPRINT_BYTES);
        let ident = if self.is_v6 { [0; 2] } else { get_array(self.ip, IPV4_IDENT_AT) };
        let start = (payload.len() as u64) << 16 | u64::from(u16::from_le_bytes(ident));
        let words = first.as_chunks().0.iter().chain([last.unwrap_or(&[0; 8])]);
        Fingerprint::of_hash(words.map(|word| u64::from_le_bytes(*word)).fold(start, mix))
    }
}
