//! What the caller shows the engine: a packet, and its place in the stream.

use core::net::SocketAddr;
use core::ops::Range;

/// Most bytes of one [`Stream::bytes`].
pub const STREAM_READ_BYTES_MAX: usize = 128 << 10;

/// The direction of a packet in its flow. The client has opened the flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client.
    ToServer,
    /// From the server.
    ToClient,
}

/// The fields of IP and of the transport header that rules can test. Missing ones are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Header {
    /// The number of the IP protocol.
    pub protocol: u8,
    /// The time to live, or the hop limit.
    pub ttl: u8,
    /// The type of service, or the traffic class.
    pub tos: u8,
    /// The identification of IPv4.
    pub ip_id: u16,
    /// The flags and the fragment offset of IPv4.
    pub ip_fragment: u16,
    /// The flags of TCP.
    pub tcp_flags: u8,
    /// The sequence number of TCP.
    pub tcp_seq: u32,
    /// The acknowledgement number of TCP.
    pub tcp_ack: u32,
    /// The window of TCP, not scaled.
    pub tcp_window: u16,
    /// The first 8 bytes of ICMP: type, code, checksum, identifier and sequence number.
    pub icmp: [u8; 8],
}

/// A whole packet. The caller has joined its fragments.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Packet<'a> {
    /// The sender. The port is 0 if the protocol has none.
    pub source: SocketAddr,
    /// The receiver.
    pub destination: SocketAddr,
    /// The header fields.
    pub header: Header,
    /// The direction.
    pub direction: Direction,
    /// Whether TCP's handshake is over, or both ends of another protocol have sent.
    pub is_established: bool,
    /// The bytes behind the transport header.
    pub payload: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Creates the packet of a flow that is not established.
    #[must_use]
    pub const fn new(
        source: SocketAddr,
        destination: SocketAddr,
        header: Header,
        direction: Direction,
        payload: &'a [u8],
    ) -> Self {
        Self { source, destination, header, direction, is_established: false, payload }
    }
}

/// What a TCP segment adds to the stream of its direction. The stream's first byte has offset 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Arrival {
    /// Names the flow for caches. Equal numbers promise equal bytes at equal offsets.
    pub cache_id: u64,
    /// From the first to the last byte that was not known before. It is empty without such bytes.
    pub fresh: Range<u64>,
    /// The readable bytes around `fresh` and `ordered`, up to the next hole on each side.
    pub run: Range<u64>,
    /// The bytes that now follow all earlier ones without a hole. It is empty for an early segment.
    pub ordered: Range<u64>,
    /// Whether bytes before `ordered` are missing for good.
    pub follows_gap: bool,
    /// Whether the stream ends with `ordered`.
    pub is_last: bool,
}

/// The stored bytes of one direction.
pub trait Stream {
    /// Returns a part of [`Arrival::run`], of at most [`STREAM_READ_BYTES_MAX`].
    fn bytes(&mut self, range: Range<u64>) -> &[u8];
}

/// A slice that holds a stream from its start.
impl Stream for &[u8] {
    fn bytes(&mut self, range: Range<u64>) -> &[u8] {
        &self[range.start as usize..range.end as usize]
    }
}
