//! NAT64 in a whole pipe, frame by frame: IPv6 packets leave as IPv4, and answers return.

use super::nat::{NOW, pipe_of, send};
use crate::counters::Event;
use crate::frame::{FRAME_BYTES, Frame, FramePool};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::tcp::flags::{ACK, SYN};
use crate::packet::{IpVersion, PacketBuilder, parse, translation};
use crate::pipe::tests::nat::Ends;
use crate::router::{Output, Router, RouterSettings};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Endpoint, Time};

const NAT64: &str = "functions = [\"firewall\", \"nat64\"]\n[nat64]\n\
                     prefix = \"2001:db8:64::/96\"\naddresses = [\"198.19.1.0/28\"]";

fn end(text: &str) -> Endpoint {
    let socket: core::net::SocketAddr = text.parse().unwrap();
    Endpoint::new(socket.ip(), socket.port())
}

/// Returns the only packet that left.
fn only(ends: &Ends) -> (Side, Vec<u8>) {
    assert_eq!((ends.left.len(), &ends.dropped[..]), (1, &[][..]));
    (ends.left[0].1, ends.frames[0].clone())
}

/// VPP's NAT64 cases dynamic, one_armed and icmp_error, byte by byte. The answers are equal to
/// those of an IPv6 peer.
#[test]
fn frames_leave_as_ipv4_and_their_answers_return_as_ipv6() {
    let host = end("[2001:db8::5]:4000");
    let web6 = end("[2001:db8:64::192.0.2.1]:80");
    let web = end("192.0.2.1:80");
    let pinged6 = Endpoint { port: 4000, ..web6 };
    let requests = [
        PacketBuilder::tcp(host, web6).flags(SYN).seq(5),
        PacketBuilder::udp(host, web6).payload(b"question"),
        PacketBuilder::echo_request(host, pinged6).payload(b"ping"),
    ];
    for request in requests {
        let mut pipe = pipe_of(NAT64, 16);
        let (side, out) = only(&send(&mut pipe, &[(Side::Inside, request.build())]));
        let parsed = parse(&out).unwrap();
        assert_eq!((side, parsed.version), (Side::Outside, IpVersion::V4));
        let external = parsed.tuple.source;
        assert_eq!(external.ipv4().unwrap().octets()[..3], [198, 19, 1]);
        assert_eq!(parsed.tuple.destination.address, web.address);
        // The same packet uses the mapping and leaves unchanged in every bit (P4).
        assert_eq!(only(&send(&mut pipe, &[(Side::Inside, request.build())])), (side, out.clone()));

        let pinged = Endpoint { port: external.port, ..web };
        let (answer, seen) = match parsed.tuple.protocol {
            6 => (
                PacketBuilder::tcp(web, external).flags(SYN | ACK).ack(6),
                PacketBuilder::tcp(web6, host).flags(SYN | ACK).ack(6),
            ),
            17 => (
                PacketBuilder::udp(web, external).no_checksum().payload(b"answer"),
                PacketBuilder::udp(web6, host).payload(b"answer"),
            ),
            _ => (
                PacketBuilder::echo_reply(pinged, external).payload(b"ping"),
                PacketBuilder::echo_reply(pinged6, host).payload(b"ping"),
            ),
        };
        let answered = only(&send(&mut pipe, &[(Side::Outside, answer.build())]));
        assert_eq!(answered, (Side::Inside, seen.build()));

        let router = end("10.1.1.1:1");
        let error = PacketBuilder::icmp_error(router, (11, 0), &out).build();
        let (_, icmp_error) = only(&send(&mut pipe, &[(Side::Outside, error)]));
        let router6 = end("[2001:db8:64::10.1.1.1]:1");
        let expected = PacketBuilder::icmp_error(router6, (3, 0), &request.build()).build();
        assert_eq!(icmp_error, expected);
        let counts = pipe.counters().snapshot();
        assert_eq!((counts.event(Event::PacketsIn), counts.event(Event::PacketsOut)), (4, 4));
    }
}

/// VPP's NAT64 case hairpinning, byte by byte.
#[test]
fn hairpins_connect_two_hosts_behind_a_nat64() {
    let mut pipe = pipe_of(NAT64, 16);
    let host = end("[2001:db8::5]:4000");
    let guest = end("[2001:db8::6]:5000");
    let web6 = end("[2001:db8:64::192.0.2.1]:80");
    let udp = |from, to| (Side::Inside, PacketBuilder::udp(from, to).payload(b"hello").build());
    let external = send(&mut pipe, &[udp(host, web6)]).left[0].2.tuple.source;
    let behind = |end: Endpoint| {
        let text = format!("[2001:db8:64::{}]:{}", end.ip(), end.port);
        text.parse::<core::net::SocketAddr>()
            .map(|end| Endpoint::new(end.ip(), end.port()))
            .unwrap()
    };
    // The firewall accepts packets only from endpoints that the host has contacted.
    let refused = send(&mut pipe, &[udp(guest, behind(external))]);
    assert_eq!(refused.dropped, [(0, DropReason::NoState)]);
    let guest_external = send(&mut pipe, &[udp(guest, web6)]).left[0].2.tuple.source;
    send(&mut pipe, &[udp(host, behind(guest_external))]);
    let ends = send(&mut pipe, &[udp(guest, behind(external)), udp(guest, behind(external))]);
    assert_eq!((ends.left.len(), ends.dropped.len()), (2, 0));
    for ((_, side, _), frame) in ends.left.iter().zip(&ends.frames) {
        assert_eq!(*side, Side::Inside);
        let seen = PacketBuilder::udp(behind(guest_external), host).payload(b"hello").build();
        assert_eq!(*frame, seen);
    }
}

/// IPv4 and IPv6 hosts inside, IPv4 outside. Each uses its own NAT, and they reach each other.
#[test]
fn hosts_of_both_families_share_a_chain() {
    let both = format!(
        "functions = [\"nat\", \"nat64\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]\n{}",
        NAT64.split_once('\n').unwrap().1
    );
    for order in [both.clone(), both.replace("[\"nat\", \"nat64\"]", "[\"nat64\", \"nat\"]")] {
        let mut pipe = pipe_of(&order, 16);
        let four = end("10.0.0.1:1000");
        let six = end("[2001:db8::5]:4000");
        let web = end("192.0.2.1:80");
        let web6 = end("[2001:db8:64::192.0.2.1]:80");
        let udp = |from, to| (Side::Inside, PacketBuilder::udp(from, to).build());
        let ends = send(&mut pipe, &[udp(four, web), udp(six, web6)]);
        assert!(ends.dropped.is_empty(), "{:?}", ends.dropped);
        let external = |tag| {
            let (.., parsed) = ends.left.iter().find(|(at, ..)| *at == tag).unwrap();
            assert_eq!((parsed.version, parsed.tuple.destination), (IpVersion::V4, web));
            parsed.tuple.source
        };
        let of_four = external(0);
        let of_six = external(1);
        assert_eq!(of_four.ipv4().unwrap().octets()[..3], [198, 19, 0]);
        assert_eq!(of_six.ipv4().unwrap().octets()[..3], [198, 19, 1]);
        let back = |to| (Side::Outside, PacketBuilder::udp(web, to).build());
        let ends = send(&mut pipe, &[back(of_four), back(of_six), udp(four, of_six)]);
        let to: Vec<_> = ends.left.iter().map(|(.., parsed)| parsed.tuple.destination).collect();
        assert_eq!((to, &ends.dropped[..]), (vec![four, six, six], &[][..]));
        let caller = ends.left[2].2.tuple.source;
        let ends = send(&mut pipe, &[udp(six, caller)]);
        assert_eq!(ends.left[0].2.tuple.destination, four);
    }
}

/// R7915-4.1m, R4787-13: a translated packet is too long for the inside link. Its sender gets an
/// IPv4 error with an MTU that is 20 bytes lower than the link's. A packet that allows
/// fragmentation is fragmented instead.
#[test]
fn a_sender_of_too_long_packets_gets_an_error_unless_it_allows_fragments() {
    let mut pipe = pipe_of(NAT64, 16);
    let host = end("[2001:db8:1::5]:4000");
    let web6 = end("[2001:db8:64::192.0.2.1]:80");
    let request = PacketBuilder::udp(host, web6).build();
    let (_, out) = only(&send(&mut pipe, &[(Side::Inside, request)]));
    let parsed = parse(&out).unwrap();
    let long =
        PacketBuilder::udp(parsed.tuple.destination, parsed.tuple.source).payload(&[7; 1472]);
    let with_flags = |flags| {
        let mut frame = long.build();
        let mut header = Ipv4Packet::new_unchecked(&mut frame[14..]);
        header.set_flags_offset(flags);
        header.fill_checksum();
        frame
    };
    let config = "inside = { addresses = [\"2001:db8:1::1/64\"] }\n\
                  outside = { addresses = [\"192.0.2.2/24\"] }";
    let settings = RouterSettings { cluster: "test", node: "n1", mtu: [1500; 2], seed: 9 };
    let mut router = Router::new(&toml::from_str(config).unwrap(), vec![], settings).unwrap();
    let mut pool = FramePool::new(8);
    for (frame, expects_error) in [(with_flags(ipv4::DONT_FRAGMENT), true), (with_flags(0), false)]
    {
        let ends = send(&mut pipe, &[(Side::Outside, frame.clone())]);
        assert_eq!((ends.left.len(), ends.frames[0].len()), (1, 14 + 1520));
        let mut grown = Frame::new();
        grown.copy_from(&ends.frames[0]).unwrap();
        grown.cut_as = translation::cut_as(&frame, &parse(&frame).unwrap());
        let left = router.on_leaving(NOW, (grown, Time(u64::MAX)), &mut pool);
        let reason = left.map_err(|(_, reason)| reason).map(|waits| waits.is_none());
        if !expects_error {
            assert_eq!(reason, Ok(true), "the fragments wait for the host's address");
            continue;
        }
        assert_eq!(reason, Err(DropReason::TooBig));
        let Some(Output::ForPipe(error)) = router.poll_output() else { panic!("no ICMP error") };
        let (side, icmp_error) = only(&send(&mut pipe, &[(error.side, error.as_slice().to_vec())]));
        let message = &icmp_error[14 + 20..];
        assert_eq!(
            (side, &message[..8]),
            (Side::Outside, &[3, 4, message[2], message[3], 0, 0, 5, 200][..])
        );
        assert_eq!(parse(&icmp_error).unwrap().tuple, parse(&frame).unwrap().tuple.reversed());
    }
}

/// RFC 7915 sections 4 and 5: packets without an equivalent in the other IP version are dropped
/// with a reason, and nothing else is sent.
#[test]
fn untranslatable_frames_are_dropped_with_a_reason() {
    let mut pipe = pipe_of(&NAT64.replace("\"firewall\", ", ""), 16);
    let host = end("[2001:db8::5]:4000");
    let web6 = end("[2001:db8:64::192.0.2.1]:80");
    let web = end("192.0.2.1:80");
    let request = PacketBuilder::udp(host, web6).build();
    let (_, out) = only(&send(&mut pipe, &[(Side::Inside, request)]));
    let external = parse(&out).unwrap().tuple.source;
    let rows = [
        (
            Side::Outside,
            PacketBuilder::udp(web, external).payload(&[0; FRAME_BYTES - 50]).build(),
            DropReason::FrameTooLong,
        ),
        (
            Side::Outside,
            PacketBuilder::icmp_error(web, (3, 14), &out).build(),
            DropReason::NoTranslation,
        ),
        (
            Side::Inside,
            PacketBuilder::icmp_error(host, (4, 2), &PacketBuilder::udp(web6, host).build())
                .build(),
            DropReason::NoTranslation,
        ),
        (
            Side::Inside,
            PacketBuilder::other(host, web6, 132).payload(&[0; 20]).build(),
            DropReason::NoTranslation,
        ),
    ];
    for (side, frame, reason) in rows {
        let ends = send(&mut pipe, &[(side, frame)]);
        assert_eq!((ends.left.len(), &ends.dropped[..]), (0, &[(0, reason)][..]));
    }
}
