//! Fuzz target: capture files of any program.

use crate::engine::Target;
use crate::seal;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::ethernet::HEADER_BYTES;
use nearstate_nf_node::port::capture::{
    CAPTURED_BYTES_MAX, CaptureReader, ETHERNET_FRAME_BYTES, Restoring,
};
use nearstate_store::Endpoint;
use std::io::Cursor;
use std::path::Path;

/// A capture file, read with the demo's settings.
pub(crate) const CAPTURES: Target =
    Target { name: "captures", samples, is_fresh: false, read: read_capture, seal: seal::nothing };

fn packets() -> [Vec<u8>; 3] {
    let a = Endpoint::v4([10, 0, 0, 1], 1234);
    let b = Endpoint::v4([192, 0, 2, 1], 80);
    let question = PacketBuilder::udp(a, b).payload(b"question").build();
    let error = PacketBuilder::icmp_error(b, (3, 1), &question).build();
    [question, error, PacketBuilder::tcp(b, a).payload(&[7; 3000]).build()]
}

/// A little-endian pcap file. `header` replaces the Ethernet header of each packet.
fn pcap(link: u32, header: &[u8], kept_max: usize) -> Vec<u8> {
    let mut file = [0xa1b2_c3d4, 0x0004_0002, 0, 0, 65_535, link].map(u32::to_le_bytes).concat();
    for packet in packets() {
        let frame = [header, &packet[HEADER_BYTES..]].concat();
        let kept = &frame[..frame.len().min(kept_max)];
        let words = [1, 2, kept.len() as u32, frame.len() as u32];
        file.extend(words.map(u32::to_le_bytes).concat());
        file.extend(kept);
    }
    file
}

fn block(kind: u32, body: &[u8]) -> Vec<u8> {
    let mut body = body.to_vec();
    body.resize(body.len().next_multiple_of(4), 0);
    let length = (body.len() as u32 + 12).to_be_bytes();
    [&kind.to_be_bytes(), &length, &body[..], &length].concat()
}

/// A big-endian pcapng file with two interfaces, options, and a packet block of each kind.
fn pcapng() -> Vec<u8> {
    let [question, error, long] = packets();
    let words =
        |words: &[u32]| words.iter().flat_map(|word| word.to_be_bytes()).collect::<Vec<_>>();
    let packet = |head: &[u32], packet: &[u8]| [&words(head), packet].concat();
    let length = |packet: &[u8]| packet.len() as u32;
    let options = [0, 9, 0, 1, 9, 0, 0, 0, 0, 14, 0, 8, 0, 0, 0, 0, 0, 0, 0, 60, 0, 0, 0, 0];
    let behind_raw = &error[HEADER_BYTES..];
    [
        block(0x0a0d_0d0a, &words(&[0x1a2b_3c4d, 0x0001_0000, u32::MAX, u32::MAX])),
        block(1, &[&words(&[0x0001_0000, 0])[..], &options].concat()),
        block(1, &words(&[0x0065_0000, 0])),
        block(6, &packet(&[0, 1, 2, length(&question), length(&question)], &question)),
        block(6, &packet(&[1, 1, 2, length(behind_raw), length(behind_raw)], behind_raw)),
        block(4, &[0, 1, 0, 5, 192, 0, 2, 1, b'a', 0]),
        block(3, &packet(&[length(&question)], &question)),
        block(2, &packet(&[0, 1, 2, length(&long), length(&long)], &long)),
    ]
    .concat()
}

fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let session = [&[2; 12][..], &[0x88, 0x64, 0x11, 0, 0, 9, 0, 42, 0, 0x21]].concat();
    let ethernet = [&[2; 12][..], &[8, 0]].concat();
    vec![
        ("ethernet", pcap(1, &ethernet, usize::MAX)),
        ("in-part", pcap(1, &ethernet, 70)),
        ("pppoe", pcap(1, &session, usize::MAX)),
        ("cooked", pcap(113, &[&[0; 14][..], &[8, 0]].concat(), usize::MAX)),
        ("loopback", pcap(0, &[2, 0, 0, 0], usize::MAX)),
        ("two", [pcap(101, &[], usize::MAX), pcap(1, &ethernet, usize::MAX)].concat()),
        ("pcapng", pcapng()),
    ]
}

fn read_capture(bytes: &[u8]) -> bool {
    let source = Cursor::new(bytes.to_vec());
    let Ok(reader) = CaptureReader::from_source(Path::new("fuzz"), source) else { return false };
    let restoring = Restoring { frame_bytes_max: ETHERNET_FRAME_BYTES, fills_payload: true };
    let mut reader = reader.restoring(restoring);
    let mut number = 0;
    let mut is_whole = true;
    while let Some(packet) = reader.next() {
        assert!(reader.packets() >= number && reader.packets() <= bytes.len() as u64);
        number = reader.packets();
        let Ok(packet) = packet else {
            is_whole = false;
            continue;
        };
        assert!(packet.bytes.len() <= CAPTURED_BYTES_MAX + HEADER_BYTES);
    }
    assert!(reader.next().is_none(), "the reader stays at the end");
    is_whole && number > 0
}
