//! Fuzz target: any segments and fragments of one TCP connection, through nodes that inspect it.
//!
//! ```text
//! input    options 1, then each segment:
//! segment  control 1, flags 1, sequence 2, acknowledgement 2, fragments 1, length 1, payload
//! ```
//!
//! Both numbers are signed, little-endian, and count from the first byte of their stream.

use crate::engine::Target;
use crate::seal;
use nearstate_nf_node::extension::{Fate, TestCluster};
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, RST, SYN, URG};
use nearstate_nf_node::packet::{PacketBuilder, cutter};
use nearstate_placement::Side;
use nearstate_store::Endpoint;

/// The bits of the options.
const IPV6: u8 = 1;
const FIREWALL: u8 = 2;
const ALERT_ONLY: u8 = 4;
const SHALLOW: u8 = 8;

/// The bits of a control byte. The two lowest ones select the node.
const FROM_SERVER: u8 = 4;
/// The segment races with the next one.
const RACES: u8 = 8;
/// The node is replaced afterwards.
const KILLS: u8 = 16;
/// The numbers count in units of 64 KiB.
const FAR: u8 = 32;
/// The two highest bits are the identification, so fragments of different segments meet.
const IDENT_AT: u8 = 6;

const HEAD_BYTES: usize = 8;
const SEGMENTS_MAX: usize = 48;
/// The sequence numbers of the first bytes of client and server. Both wrap soon.
const BASES: [u32; 2] = [u32::MAX - 5, u32::MAX - 300];

const RULES: &str = r#"rules = [
    'drop tcp any any -> any any (content:"forbidden"; sid:1;)',
    'alert http any any -> any any (http.uri; content:"word"; sid:2;)',
    'pass tcp any any -> any any (content:"trusted"; sid:3;)',
]"#;

pub(crate) const STREAMS: Target =
    Target { name: "streams", samples, is_fresh: false, read: read_segments, seal: seal::nothing };

fn segment(control: u8, flags: u8, numbers: [i16; 2], fragments: u8, payload: &[u8]) -> Vec<u8> {
    let [[a, b], [c, d]] = numbers.map(i16::to_le_bytes);
    [&[control, flags, a, b, c, d, fragments, payload.len() as u8][..], payload].concat()
}

fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let connection = |options: u8, segments: &[Vec<u8>]| {
        let syn = segment(0, SYN, [-1, 0], 0, b"");
        let answer = segment(FROM_SERVER | 1, SYN | ACK, [-1, 0], 0, b"");
        [vec![options], syn, answer, segments.concat()].concat()
    };
    let closed = [
        segment(RACES, ACK, [7, 0], 0, b"rd HTTP/1.1\r\n\r\n"),
        segment(KILLS | 1, ACK, [0, 0], 0, b"GET /wo"),
        segment(FROM_SERVER | 2, FIN | ACK, [0, 22], 0, b""),
        segment(0, FIN | ACK, [22, 1], 0, b""),
        segment(FROM_SERVER, ACK, [1, 23], 0, b""),
    ];
    let overlapping = [
        segment(0, URG | ACK, [0, 0], 0, b"a forb"),
        segment(1, ACK, [5, 0], 0, b"x"),
        segment(2, ACK, [4, 0], 0, b"rbidden"),
        segment(FROM_SERVER, RST, [0, 0], 0, b""),
    ];
    let cut = [
        segment(RACES, ACK, [0, 0], 0b1100_0000, b"some text that is forbidden here"),
        segment(1, ACK, [0, 0], 0b0010_0000, b"some text that is forbidden here"),
    ];
    vec![
        ("closed", connection(FIREWALL, &closed)),
        ("fragments", connection(IPV6, &cut)),
        ("overlapping", connection(0, &overlapping)),
    ]
}

fn cluster(options: u8) -> TestCluster {
    let firewall = if options & FIREWALL == 0 { "" } else { "'firewall', " };
    let mode = if options & ALERT_ONLY == 0 { "inline" } else { "alert-only" };
    let depth_bytes = if options & SHALLOW == 0 { 0 } else { 16 };
    let settings = format!(
        "[chain]\nfunctions = [{firewall}'ips']\n\
         [chain.ips]\nmode = '{mode}'\ndepth_bytes = {depth_bytes}\n{RULES}\n"
    );
    TestCluster::new(&settings).unwrap()
}

/// Returns the frames of a segment. Bits 5 to 7 of `fragments` select among its three fragments,
/// and the lower ones move the cuts. Without a selection the segment stays whole.
fn frames(options: u8, head: [u8; HEAD_BYTES], payload: &[u8]) -> Vec<Vec<u8>> {
    let [control, flags, a, b, c, d, fragments, _] = head;
    let hosts = match options & IPV6 {
        0 => [("10.0.0.1", 4000), ("192.0.2.1", 80)],
        _ => [("2001:db8::1", 4000), ("2001:db8:1::1", 80)],
    };
    let ends = hosts.map(|(address, port)| Endpoint::new(address.parse().unwrap(), port));
    let from = usize::from(control & FROM_SERVER != 0);
    let unit = if control & FAR == 0 { 1 } else { 1 << 16 };
    let number = |end: usize, bytes: [u8; 2]| {
        BASES[end].wrapping_add_signed(i32::from(i16::from_le_bytes(bytes)) * unit)
    };
    let ident = control >> IDENT_AT;
    let packet = PacketBuilder::tcp(ends[from], ends[1 - from]).flags(flags).ident(ident.into());
    let whole =
        packet.seq(number(from, [a, b])).ack(number(1 - from, [c, d])).payload(payload).build();
    let selected = fragments >> 5;
    if selected == 0 {
        return vec![whole];
    }
    // The first fragment has at least the header of TCP.
    let first_cut = 3 + u16::from(fragments & 3);
    let cuts = [first_cut, first_cut + 1 + u16::from(fragments >> 2 & 7)];
    let all = cutter::cut(&whole, ident.into(), &cuts).into_iter().enumerate();
    all.filter(|(at, _)| selected >> at & 1 == 1).map(|(_, frame)| frame).collect()
}

/// Returns whether any packet has left. The cluster itself checks that each packet has an end.
fn read_segments(bytes: &[u8]) -> bool {
    let Some((&options, mut rest)) = bytes.split_first() else { return false };
    let mut cluster = cluster(options);
    let mut racing: Vec<(usize, Side, Vec<u8>)> = Vec::new();
    let mut fates: Vec<Fate> = Vec::new();
    for _ in 0..SEGMENTS_MAX {
        let Some((&head, behind)) = rest.split_first_chunk::<HEAD_BYTES>() else { break };
        let [control, .., length] = head;
        let (payload, later) = behind.split_at(behind.len().min(length.into()));
        rest = later;
        let node = usize::from(control & 3) % TestCluster::NODES;
        let side = if control & FROM_SERVER == 0 { Side::Inside } else { Side::Outside };
        racing.extend(frames(options, head, payload).into_iter().map(|frame| (node, side, frame)));
        if control & RACES == 0 {
            fates.extend(cluster.send_all(&core::mem::take(&mut racing)));
        }
        if control & KILLS != 0 {
            cluster.kill(node);
        }
    }
    fates.extend(cluster.send_all(&racing));
    if options & ALERT_ONLY != 0 {
        assert!(!fates.contains(&Fate::Dropped("signature")), "{fates:?}");
    }
    fates.iter().any(|fate| matches!(fate, Fate::Left(..)))
}
