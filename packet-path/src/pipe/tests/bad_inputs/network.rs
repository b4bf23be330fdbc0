//! Bad inputs 1 to 16: frames, IP headers, addresses.

use super::*;
use crate::frame::{Burst, FRAME_BYTES, Frame, FrameTooLong};
use nearstate_store::Address;

/// Returns the same defect for both directions.
fn both(
    rig: &Rig,
    number: u8,
    what: &'static str,
    end: End,
    change: impl Fn(PacketBuilder) -> Vec<u8>,
) -> [Row; 2] {
    [OUT, IN].map(|side| (number, what, side, change(rig.datagram(side)), end))
}

pub(super) fn frames_and_headers(rig: &Rig) -> Vec<Row> {
    use DropReason as R;
    let edit = |number, what, reason, edits: &'static [(usize, u8)]| {
        both(rig, number, what, Drop(reason), move |datagram| edited(datagram.build(), edits))
    };
    let options = |what, end, options: &'static [u8]| {
        both(rig, 11, what, end, move |datagram| datagram.ip_options(options).build())
    };
    let refused = Drop(R::BadIpOption);
    let length = |frame: &[u8]| (frame[IP + 3], frame.len());
    let longer = |datagram: PacketBuilder| {
        let frame = datagram.build();
        let (total, _) = length(&frame);
        header_edited(frame, &[(IP + 3, total + 1)])
    };
    [
        both(rig, 1, "no byte at all", Drop(R::ShortEthernet), |_| vec![]),
        both(rig, 2, "a runt of 13 bytes", Drop(R::ShortEthernet), |d| d.build()[..13].to_vec()),
        edit(4, "a header length of 16 bytes", R::BadIpHeader, &[(IP, 0x44)]),
        edit(5, "a header beyond the packet", R::BadIpHeader, &[(IP, 0x4f)]),
        edit(6, "a total length within the header", R::BadIpLength, &[(IP + 2, 0), (IP + 3, 19)]),
        both(rig, 7, "a total length beyond the frame", Drop(R::BadIpLength), longer),
        both(rig, 7, "padding behind the packet", Pass, |d| d.padding(18).build()),
        edit(8, "version 5", R::BadIpVersion, &[(IP, 0x55)]),
        edit(9, "a wrong checksum of the header", R::BadIpChecksum, &[(IP + 10, 0x99)]),
        both(rig, 10, "time to live 0", Drop(R::TtlExpired), |d| d.ttl(0).build()),
        // Without a router, the pipe does not lower the time to live.
        both(rig, 10, "time to live 1", Pass, |d| d.ttl(1).build()),
        options("loose source route", refused, &[131, 7, 4, 192, 0, 2, 9]),
        options("strict source route", refused, &[1, 137, 7, 4, 192, 0, 2, 9]),
        options("record route", refused, &[7, 7, 4, 0, 0, 0, 0]),
        options("timestamp", refused, &[68, 8, 5, 0, 0, 0, 0, 0]),
        options("an option of length 0", refused, &[148, 0]),
        options("an option of length 1", refused, &[148, 1]),
        options("an option of length 255", refused, &[148, 255]),
        options("router alert, which is none of these", Pass, &[148, 4, 0, 0]),
        both(rig, 15, "three VLAN tags", Drop(R::BadVlan), |d| d.vlan(1).vlan(2).vlan(3).build()),
        both(rig, 15, "two VLAN tags", Pass, |d| d.vlan(1).vlan(2).build()),
        edit(15, "an unknown EtherType", R::NotIp, &[(12, 0x88), (13, 0xb5)]),
    ]
    .concat()
}

pub(super) fn addresses(_: &Rig) -> Vec<Row> {
    let martian = Drop(DropReason::MartianAddress);
    let sources: [(&str, [u8; 4]); 5] = [
        ("from this network", [0, 1, 2, 3]),
        ("from loopback", [127, 0, 0, 1]),
        ("from multicast", [224, 0, 0, 1]),
        ("from the last multicast group", [239, 255, 255, 255]),
        ("from the limited broadcast", [255; 4]),
    ];
    let mut rows = vec![];
    for (what, source) in sources {
        let source = Endpoint::v4(source, 1000);
        rows.push((12, what, OUT, PacketBuilder::udp(source, NTP).build(), martian));
        let syn = PacketBuilder::tcp(source, WEB).flags(SYN).build();
        rows.push((12, what, OUT, syn, martian));
    }
    rows
}

/// Packets with source addresses from the wrong side. A guarded chain has a list of inside
/// prefixes. Other chains know only their own addresses.
fn sources(rig: &Rig, is_guarded: bool) -> Vec<Row> {
    let own = Drop(DropReason::NatSource);
    let other = if is_guarded { Drop(DropReason::SpoofedSource) } else { Pass };
    let to_udp = |source| PacketBuilder::udp(source, rig.udp).build();
    let neighbour = Endpoint::v4([10, 0, 0, 2], 1000);
    let error = |router| {
        let left = PacketBuilder::udp(rig.udp, NTP).payload(b"asks").build();
        PacketBuilder::icmp_error(router, (3, 3), &left).build()
    };
    vec![
        (13, "from the pool, outside", IN, to_udp(Endpoint { port: 9, ..UNUSED }), own),
        (13, "from an address in use, outside", IN, to_udp(Endpoint { port: 9, ..rig.tcp }), own),
        (13, "an error of a router in the pool", IN, error(UNUSED), own),
        (13, "from inside, outside", IN, to_udp(neighbour), other),
        (13, "an error of a router with an inside address", IN, error(neighbour), Pass),
        (13, "from outside, outside", IN, to_udp(STRANGER), Pass),
        (13, "an error of a router outside", IN, error(ROUTER), Pass),
        (13, "from the pool, inside", OUT, PacketBuilder::udp(UNUSED, NTP).build(), own),
    ]
}

pub(super) fn guarded(rig: &Rig) -> Vec<Row> {
    let spoofed = Drop(DropReason::SpoofedSource);
    let fixed = Endpoint::v4([203, 0, 113, 9], 7);
    let six = |a: u8, last: u8| {
        let mut octets = [0x20, a, 0x0d, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, last];
        octets[4] = a;
        Endpoint { address: Address::from_octets(octets), port: 7 }
    };
    let udp = |a, b| PacketBuilder::udp(a, b).build();
    let mut rows = sources(rig, true);
    rows.extend([
        (13, "from a static end, outside", IN, udp(fixed, rig.udp), Drop(DropReason::NatSource)),
        (13, "from elsewhere, inside", OUT, udp(STRANGER, NTP), spoofed),
        (13, "IPv6 from elsewhere, inside", OUT, udp(six(9, 1), six(1, 1)), spoofed),
        (13, "IPv6 from inside, outside", IN, udp(six(1, 1), six(1, 2)), spoofed),
        (13, "IPv6 from inside", OUT, udp(six(1, 1), six(9, 2)), Pass),
    ]);
    rows
}

pub(super) fn lands(rig: &Rig) -> Vec<Row> {
    let martian = Drop(DropReason::MartianAddress);
    let syn = |end| PacketBuilder::tcp(end, end).flags(SYN).build();
    vec![
        (14, "source is destination", OUT, syn(HOST), martian),
        (14, "both are the mapping", IN, syn(rig.tcp), martian),
        (14, "both are an unused endpoint", IN, syn(UNUSED), martian),
        (14, "of UDP", IN, PacketBuilder::udp(rig.udp, rig.udp).build(), martian),
        // The packet would have the same external source and destination.
        (14, "to its own mapping", OUT, PacketBuilder::udp(HOST, rig.udp).build(), martian),
    ]
}

/// Returns an IPv6 datagram with a number of extension headers of one kind.
fn headers(kind: u8, count: usize) -> Vec<u8> {
    let end = |last| {
        let octets = [0x20, 1, 0x0d, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, last];
        Endpoint { address: Address::from_octets(octets), port: 7 }
    };
    let mut frame = PacketBuilder::udp(end(1), end(2)).payload(b"x").build();
    let upper = frame[IP + 6];
    frame[IP + 6] = kind;
    let mut chain = vec![];
    for number in 1..=count {
        let next = if number == count { upper } else { kind };
        // Padding for options. In a routing header of type 0, this leaves one address.
        chain.extend_from_slice(&[next, 0, if kind == 43 { 0 } else { 1 }, 4, 0, 0, 0, 0]);
    }
    let length = frame.len() - IP - 40 + chain.len();
    frame[IP + 4..IP + 6].copy_from_slice(&(length as u16).to_be_bytes());
    frame.splice(IP + 40..IP + 40, chain);
    frame
}

pub(super) fn ipv6(_: &Rig) -> Vec<Row> {
    use DropReason as R;
    let plain = || headers(17, 0);
    let bad = Drop(R::BadExtensionHeader);
    let rows = [
        ("hop-by-hop headers, a hundred", headers(0, 100), bad),
        ("destination options, a hundred", headers(60, 100), bad),
        ("a routing header of type 0", headers(43, 1), bad),
        ("routing headers of type 0, repeated", headers(43, 3), bad),
        ("an unknown next header", edited(plain(), &[(IP + 6, 200)]), Pass),
        ("no next header", edited(plain(), &[(IP + 6, 59)]), Drop(R::UnknownProtocol)),
        ("a payload length of 0", edited(plain(), &[(IP + 5, 0)]), Drop(R::BadUdpHeader)),
        (
            "a jumbogram: hop-by-hop and no length",
            edited(headers(0, 1), &[(IP + 4, 0), (IP + 5, 0)]),
            bad,
        ),
        ("one hop-by-hop header", headers(0, 1), Pass),
    ];
    let rows = rows
        .into_iter()
        .flat_map(|(what, frame, end)| [OUT, IN].map(|side| (16, what, side, frame.clone(), end)));
    rows.collect()
}

/// Bad inputs 1, 2, 4 to 12, 14 to 16.
#[test]
fn bad_inputs_1_to_16_frames_and_headers_at_a_nat() {
    let numbers = (1..=16).filter(|number| ![3, 13].contains(number));
    check(numbers, &[(NAT, frames_and_headers), (NAT, addresses), (NAT, lands), (NAT, ipv6)]);
}

/// Bad input 3. The length in the header is either the original one or that of the cut frame.
#[test]
fn bad_input_3_packets_cut_at_every_byte() {
    let mut rig = Rig::new(FIREWALL);
    let bad = [
        DropReason::ShortEthernet,
        DropReason::BadIpHeader,
        DropReason::BadIpLength,
        DropReason::BadTcpHeader,
        DropReason::BadUdpHeader,
        DropReason::BadChecksum,
    ];
    for side in [OUT, IN] {
        for whole in [rig.segment(side).payload(b"data").build(), rig.datagram(side).build()] {
            for len in 0..whole.len() {
                let cut = whole[..len].to_vec();
                let mut frames = vec![cut.clone()];
                if len >= L4 {
                    frames.push(header_edited(cut, &[(IP + 3, (len - IP) as u8)]));
                }
                for frame in frames {
                    let reason = parse(&frame).expect_err("it is cut");
                    assert!(bad.contains(&reason), "{reason} at {len}");
                    rig.check(&[(3, "cut", side, frame, Drop(reason))]);
                }
            }
        }
    }
}

/// Bad input 7: bytes after the packet are not taken as part of it.
#[test]
fn bad_input_7_padding_is_ignored() {
    let mut rig = Rig::new(NAT);
    for side in [OUT, IN] {
        let mut padded = rig.datagram(side).padding(18).build();
        let len = padded.len();
        padded[len - 18..].fill(0xee);
        let ends = rig.send(side, padded);
        let frame = &ends.frames[0];
        let packet = Ipv4Packet::new_unchecked(&frame[IP..]);
        assert_eq!(packet.total_len(), len - IP - 18, "{side:?}");
        // The parser has verified the checksum of the packet without the padding.
        let parsed = parse(frame).unwrap();
        assert_eq!(usize::from(parsed.end), len - 18);
    }
}

/// Bad input 13.
#[test]
fn bad_input_13_sources_on_the_wrong_side() {
    check([13], &[(NAT, |rig| sources(rig, false)), (GUARDED, guarded)]);
    // A static endpoint as the source from inside, with a chain that has no list of inside
    // prefixes.
    let chain =
        format!("{NAT}\nstatic = [{{ external = \"203.0.113.9\", inside = \"10.0.0.9\" }}]");
    check(
        [13],
        &[(&chain, |_| {
            let fixed = Endpoint::v4([203, 0, 113, 9], 7);
            let frame = PacketBuilder::udp(fixed, NTP).build();
            vec![(13, "from a static end, inside", OUT, frame, Drop(DropReason::NatSource))]
        })],
    );
}

/// The router's outside address may belong to the chain. Its ICMP errors come from this address and
/// must not be dropped as forged.
#[test]
fn icmp_errors_of_the_nodes_own_router_pass() {
    let mut rig = Rig::new(NAT);
    let [a, b, c, d] = rig.udp.ipv4().unwrap().octets();
    let router = Endpoint::v4([a, b, c, d], 0);
    let about = PacketBuilder::udp(rig.udp, NTP).build();
    let error = PacketBuilder::icmp_error(router, (3, 4), &about).build();
    rig.check(&[(
        13,
        "an error of another router",
        IN,
        error.clone(),
        Drop(DropReason::NatSource),
    )]);
    let mut frame = Frame { side: IN, is_own: true, ..Frame::new() };
    frame.copy_from(&error).unwrap();
    let mut ends = Ends::default();
    rig.pipe.on_burst(NOW, &mut Burst::from_iter([frame]), &mut ends);
    assert_eq!((ends.dropped.len(), ends.left.len()), (0, 1), "the error reaches the host");
}

/// Bad input 13 in fragments: a first and a later one.
#[test]
fn bad_input_13_forged_sources_in_fragments() {
    let mut rig = Rig::new(NAT);
    let [.., last] = rig.udp.ipv4().unwrap().octets();
    let forged = Endpoint::v4([198, 19, 0, last ^ 1], 9);
    let forged = PacketBuilder::udp(forged, rig.udp).ident(7).payload(&[1; 64]).build();
    let pieces = crate::packet::cutter::cut(&forged, 7, &[4]);
    assert_eq!(pieces.len(), 2);
    for piece in pieces {
        rig.check(&[(13, "a piece", IN, piece, Drop(DropReason::NatSource))]);
    }
}

/// Bad input 15: a jumbo frame that is longer than usual MTUs does not fit into a buffer, and
/// cannot be parsed.
#[test]
fn bad_input_15_jumbo_frames() {
    let jumbo = PacketBuilder::udp(HOST, NTP).payload(&[1; 9800]).build();
    assert_eq!(parse(&jumbo), Err(DropReason::FrameTooLong));
    assert_eq!(Frame::new().copy_from(&jumbo), Err(FrameTooLong(jumbo.len())));
    let longest = FRAME_BYTES - L4 - 8;
    for (payload, is_carried) in [(longest, true), (longest + 1, false)] {
        let frame = PacketBuilder::udp(HOST, NTP).payload(&vec![1; payload]).build();
        assert_eq!(Frame::new().copy_from(&frame).is_ok(), is_carried);
    }
}
