//! The packets of the measurement: a capture, and downloads by HTTP.

use super::Failure;
use crate::demo::DemoError;
use crate::demo::packets::capture::check_size;
use crate::demo::packets::frames::Frames;
use crate::demo::packets::script::FRAME_BYTES_MAX;
use crate::inspection::Source;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, PSH, SYN};
use nearstate_store::Endpoint;
use std::path::Path;

const DOWNLOADS: usize = 16;
const SEGMENT_BYTES: usize = 1460;
/// A client confirms so many segments at once.
const SEGMENTS_PER_ACK: usize = 2;
/// A server sends so many segments before it is another one's turn.
const SEGMENTS_PER_TURN: usize = 16;
/// The time between two packets.
const PAUSE_US: u64 = 10;
const BEGIN_US: u64 = 1_700_000_000_000_000;
const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 80], 80);

/// Reads the mended packets of a capture.
pub(super) fn read(path: &Path) -> Result<Frames, Failure> {
    let mut source = Source::open(path, FRAME_BYTES_MAX, false)?;
    let mut frames = Frames::default();
    while let Some((_, packet)) = source.next()? {
        frames.push(&packet.bytes, packet.original_len, packet.time_ns / 1_000);
        check_size(&frames)?;
    }
    if frames.len() == 0 { Err(DemoError::NoPackets(path.to_owned()).into()) } else { Ok(frames) }
}

/// Both ends of a TCP connection.
pub(super) struct Connection {
    /// The client, as it names itself and as the server sees it.
    pub(super) client: [Endpoint; 2],
    /// The next sequence numbers of client and server.
    next: [u32; 2],
}

impl Connection {
    pub(super) const fn new(number: usize) -> Self {
        let client = Endpoint::v4([10, 0, (number / 200) as u8, (number % 200) as u8 + 1], 40_000);
        Self { client: [client; 2], next: [1_000, 2_000] }
    }

    /// Returns the client's next segment.
    pub(super) fn request(&mut self, flags: u8, payload: &[u8]) -> Vec<u8> {
        self.segment(0, PacketBuilder::tcp(self.client[0], SERVER), flags, payload)
    }

    /// Returns the server's next segment.
    pub(super) fn response(&mut self, flags: u8, payload: &[u8]) -> Vec<u8> {
        self.segment(1, PacketBuilder::tcp(SERVER, self.client[1]), flags, payload)
    }

    fn segment(&mut self, end: usize, packet: PacketBuilder, flags: u8, payload: &[u8]) -> Vec<u8> {
        let ack = if flags & ACK == 0 { 0 } else { self.next[1 - end] };
        let packet = packet.flags(flags).seq(self.next[end]).ack(ack).window(u16::MAX);
        self.next[end] += payload.len() as u32 + u32::from(flags & (SYN | FIN) != 0);
        packet.payload(payload).build()
    }
}

/// Returns downloads of about so many megabytes together. Their bodies repeat the payloads.
pub(super) fn bulk(payloads: &[&[u8]], megabytes: u32) -> Frames {
    let turn_bytes = SEGMENTS_PER_TURN * SEGMENT_BYTES;
    let turns = (megabytes as usize * 1_000_000).div_ceil(DOWNLOADS * turn_bytes);
    let request = b"GET /file HTTP/1.1\r\nHost: www.example.com\r\nUser-Agent: curl/8.0\r\n\r\n";
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: {}\r\n\r\n",
        turns * turn_bytes
    );
    let mut content = payloads.iter().copied().flatten().copied().chain([0]).cycle();
    let mut frames = Frames::default();
    let mut send =
        |frame: Vec<u8>| frames.push_whole(&frame, BEGIN_US + frames.len() as u64 * PAUSE_US);
    let mut all: Vec<_> = (0..DOWNLOADS).map(Connection::new).collect();
    for one in &mut all {
        send(one.request(SYN, &[]));
        send(one.response(SYN | ACK, &[]));
        send(one.request(ACK, &[]));
        send(one.request(ACK | PSH, request));
        send(one.response(ACK, head.as_bytes()));
    }
    for turn in 0..turns * DOWNLOADS {
        let one = &mut all[turn % DOWNLOADS];
        for number in 1..=SEGMENTS_PER_TURN {
            send(one.response(ACK, &content.by_ref().take(SEGMENT_BYTES).collect::<Vec<_>>()));
            if number % SEGMENTS_PER_ACK == 0 {
                send(one.request(ACK, &[]));
            }
        }
    }
    for one in &mut all {
        send(one.response(FIN | ACK, &[]));
        send(one.request(FIN | ACK, &[]));
        send(one.response(ACK, &[]));
    }
    frames
}
