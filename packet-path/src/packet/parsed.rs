//! The result of parsing a frame: the positions of its headers, and its flow.

use nearstate_placement::FlowTuple;
use nearstate_store::Endpoint;

/// The kind of a packet, by its transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// TCP with its flag byte ([`crate::packet::headers::tcp::flags`]).
    Tcp {
        /// The flag byte.
        flags: u8,
    },
    /// UDP.
    Udp,
    /// ICMP or ICMPv6 echo. The flow has the identifier in place of both ports.
    Echo {
        /// Whether it is a request. Otherwise it is a reply.
        request: bool,
    },
    /// Any other protocol, which the flow names. Its ports are 0. IPv4 fragments of such a protocol
    /// are parsed as this too.
    Other,
    /// An ICMP or ICMPv6 error that quotes a packet of one of these kinds.
    IcmpError {
        /// Offset of the quoted IP header in the frame.
        inner_ip: u16,
        /// Offset of the quoted transport header in the frame.
        inner_transport: u16,
        /// Transport protocol of the quoted packet.
        inner_protocol: u8,
    },
    /// A fragment other than the first. Its ports are 0 here, because the first fragment holds the
    /// transport header ([`crate::packet::fragment`]).
    LaterFragment,
}

/// IP version of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpVersion {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

/// The positions of the headers in a well-formed frame. Offsets count from the frame's first byte,
/// and all headers lie inside the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parsed {
    /// IP version.
    pub version: IpVersion,
    /// Offset of the IP header.
    pub ip: u16,
    /// Offset of the transport header.
    pub transport_at: u16,
    /// Offset of the end of the IP packet. Padding follows.
    pub end: u16,
    /// The kind of the packet.
    pub transport: Transport,
    /// Whether this is a TCP reset that does not have the next sequence number of its sender (RFC
    /// 5961 section 3.2). Parsing leaves it false. The pipe sets it if it knows that number.
    pub is_stray: bool,
    /// The flow. For an ICMP error it is that of an answer to the quoted packet: `source` is the
    /// quoted destination, `destination` is the quoted source, and `protocol` is that of the quoted
    /// packet (`inner_protocol`), not ICMP.
    pub tuple: FlowTuple,
}

impl Parsed {
    /// A placeholder, which [`crate::packet::parse_into`] overwrites.
    pub const BLANK: Self = Self {
        version: IpVersion::V4,
        ip: 0,
        transport_at: 0,
        end: 0,
        transport: Transport::Udp,
        is_stray: false,
        tuple: FlowTuple { protocol: 0, source: UNSPECIFIED, destination: UNSPECIFIED },
    };
}

const UNSPECIFIED: Endpoint = Endpoint::v4([0; 4], 0);
