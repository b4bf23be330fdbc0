//! Bad inputs 29 to 45, as far as they concern a NAT and a firewall: TCP.

use super::super::nat::send_at;
use super::*;
use crate::frame::{FRAME_BYTES, Frame};
use crate::packet::headers::tcp::flags::{FIN, PSH, RST, URG};
use nearstate_store::Time;

/// Bad segments of the connection, from both sides.
pub(super) fn segments(rig: &Rig) -> Vec<Row> {
    use DropReason as R;
    let all = |number: u8, what, end, change: &dyn Fn(PacketBuilder) -> Vec<u8>| {
        [OUT, IN].map(|side| (number, what, side, change(rig.segment(side)), end))
    };
    let flags = |what, flags| all(29, what, Drop(R::BadTcpFlags), &|s| s.flags(flags).build());
    let options = |what, options: &'static [u8]| {
        all(31, what, Drop(R::BadTcpHeader), &|s| s.tcp_options(options).build())
    };
    let offset = |what, bits| {
        all(30, what, Drop(R::BadTcpHeader), &|s| edited(s.build(), &[(L4 + 12, bits)]))
    };
    let harmless = |what, options: &'static [u8]| {
        all(31, what, Pass, &|s| s.flags(SYN).tcp_options(options).build())
    };
    let beyond = 1 << 30;
    [
        flags("no flag", 0),
        flags("FIN, PSH and URG", FIN | PSH | URG),
        flags("SYN and FIN", SYN | FIN),
        flags("SYN and RST", SYN | RST),
        flags("all flags", 0x3f),
        flags("all flags and those of ECN", 0xff),
        offset("a header of 16 bytes", 0x40),
        offset("a header beyond the segment", 0x60),
        options("an option of length 0", &[2, 0, 5, 0xb4]),
        options("an option of length 1", &[2, 1, 5, 0xb4]),
        options("an option past the end", &[2, 9, 5, 0xb4]),
        // RFC 7323 section 2.3: the receiver treats it as 14.
        harmless("a window scale of 15", &[3, 3, 15]),
        harmless("a segment size twice", &[2, 4, 5, 0xb4, 2, 4, 2, 0x18]),
        all(33, "a wrong checksum", Drop(R::BadChecksum), &|s| {
            edited(s.payload(b"data").build(), &[(L4 + 20, b'D')])
        }),
        // RFC 5961 section 4.2: the receiver answers with a challenge ACK. The flow does not
        // change.
        all(35, "a SYN in the middle", Pass, &|s| s.flags(SYN).seq(77).build()),
        all(35, "a SYN-ACK in the middle", Pass, &|s| s.flags(SYN | ACK).seq(77).build()),
        // RFC 5961 section 5.2: the receiver refuses it.
        all(36, "an ACK of what was never sent", Pass, &|s| s.ack(beyond).build()),
        all(36, "an ACK of long ago", Pass, &|s| s.ack(1_000_u32.wrapping_sub(beyond)).build()),
        all(41, "before the wrap", Pass, &|s| s.seq(u32::MAX).ack(u32::MAX).payload(b"ab").build()),
        all(41, "behind the wrap", Pass, &|s| s.seq(1).ack(1).payload(b"cd").build()),
    ]
    .concat()
}

pub(super) fn ports(rig: &Rig) -> Vec<Row> {
    let zero = |end| Endpoint { port: 0, ..end };
    let ends = [(OUT, (zero(HOST), WEB)), (OUT, (HOST, zero(WEB)))];
    let ends = ends.into_iter().chain([(IN, (zero(WEB), rig.tcp)), (IN, (WEB, zero(rig.tcp)))]);
    let rows = ends.flat_map(|(side, (from, to))| {
        [PacketBuilder::tcp, PacketBuilder::udp].map(|builder| {
            (32, "port 0", side, builder(from, to).build(), Drop(DropReason::PortZero))
        })
    });
    rows.collect()
}

/// Segments without a connection: to an unused endpoint, and to a mapping of a host that has not
/// contacted the sender. `to_mapping` is the result for the latter.
pub(super) fn unexpected(rig: &Rig, to_mapping: End) -> Vec<Row> {
    let new = Endpoint { port: 1001, ..HOST };
    let segment = |flags, ends: (Endpoint, Endpoint)| {
        PacketBuilder::tcp(ends.0, ends.1).flags(flags).seq(1).ack(1).build()
    };
    let midstream = Drop(DropReason::TcpMidstream);
    let no_mapping = Drop(DropReason::NoMapping);
    let kinds = [
        (37, "an ACK of no connection", ACK),
        (37, "data of no connection", ACK | PSH),
        (37, "a FIN of no connection", FIN | ACK),
        (37, "a RST of no connection", RST),
        (38, "a SYN-ACK of no connection", SYN | ACK),
        (43, "a FIN before its SYN", FIN | ACK | PSH),
    ];
    let rows = kinds.into_iter().flat_map(|(number, what, flags)| {
        [
            (number, what, OUT, segment(flags, (new, WEB)), midstream),
            (number, what, IN, segment(flags, (STRANGER, UNUSED)), no_mapping),
            (number, what, IN, segment(flags, (STRANGER, rig.tcp)), to_mapping),
        ]
    });
    rows.collect()
}

/// Bad inputs 29 to 33, 35, 36 and 41, with a NAT alone and with a firewall: bad segments of a
/// connection.
#[test]
fn bad_inputs_29_to_41_segments_of_a_connection() {
    let numbers = [29, 30, 31, 32, 33, 35, 36, 41];
    check(numbers, &[(NAT, segments), (NAT, ports)]);
    check(numbers, &[(FIREWALL, segments), (FIREWALL, ports)]);
    check(numbers, &[(STRICT, segments), (STRICT, ports)]);
}

/// Bad inputs 37, 38 and 43. A NAT alone accepts packets of all senders to a mapping (RFC 4787
/// REQ-8).
#[test]
fn bad_inputs_37_38_and_43_segments_of_no_connection() {
    use DropReason as R;
    check([37, 38, 43], &[(NAT, |rig| unexpected(rig, Pass))]);
    check([37, 38, 43], &[(STRICT, |rig| unexpected(rig, Drop(R::Filtered)))]);
    check([37, 38, 43], &[(FIREWALL, |rig| unexpected(rig, Drop(R::TcpMidstream)))]);
}

/// Bad input 43: a FIN that overtakes its SYN does not block the SYN.
#[test]
fn bad_input_43_a_connection_opens_after_its_own_early_fin() {
    let mut rig = Rig::new(FIREWALL);
    let new = Endpoint { port: 1001, ..HOST };
    let segment = |flags| PacketBuilder::tcp(new, WEB).flags(flags).seq(5).build();
    assert_eq!(rig.send(OUT, segment(FIN | ACK)).dropped, [(0, DropReason::TcpMidstream)]);
    let ends = rig.send(OUT, segment(SYN));
    let external = ends.left[0].2.tuple.source;
    let answer = PacketBuilder::tcp(WEB, external).flags(SYN | ACK).seq(9).ack(6).build();
    assert_eq!(rig.send(IN, answer).left.len(), 1);
    assert_eq!(rig.send(OUT, segment(ACK)).left.len(), 1);
    assert_eq!(rig.send(OUT, segment(FIN | ACK)).left.len(), 1);
    rig.check_flows();
}

/// Bad input 33: a dropped packet keeps no entry alive.
#[test]
fn bad_input_33_a_bad_checksum_refreshes_nothing() {
    let after = |s: u64| Time(NOW.0 + s * 1_000_000_000);
    for spoils in [false, true] {
        let mut rig = Rig::new(FIREWALL);
        let question = rig.datagram(OUT).build();
        let frame = if spoils { edited(question, &[(L4 + 8, b'A')]) } else { question };
        let ends = send_at(&mut rig.pipe, after(200), &[(OUT, frame)]);
        assert_eq!(ends.dropped.is_empty(), !spoils, "{:?}", ends.dropped);
        rig.pipe.on_completions(after(310), &mut Ends::default());
        // After this time, only a refreshed entry still exists.
        let answer = rig.datagram(IN).build();
        let ends = send_at(&mut rig.pipe, after(310), &[(IN, answer)]);
        let expected = if spoils { vec![(0, DropReason::NoMapping)] } else { vec![] };
        assert_eq!(ends.dropped, expected, "spoils: {spoils}");
    }
}

/// Bad input 34: a reset passes with any sequence number and ends nothing at once. The connection
/// lives for four more minutes (RFC 7857 section 2). The mapping lives for its usual time if its
/// inside host sends again. The chain does not check sequence numbers (docs/bad-inputs.md).
#[test]
fn bad_input_34_no_reset_ends_a_mapping_within_four_minutes() {
    let after = |s: u64| Time(NOW.0 + s * 1_000_000_000);
    let upkeep = |rig: &mut Rig, s| {
        while rig.pipe.on_completions(after(s), &mut Ends::default()) > 0 {}
    };
    // Zero, in the window, off by one, and exact.
    for sequence in [0, 6000, 4999, 5000] {
        for chain in [NAT, FIREWALL] {
            let mut rig = Rig::new(chain);
            let reset = rig.segment(IN).flags(RST).seq(sequence).build();
            assert_eq!(rig.send(IN, reset).left.len(), 1, "RFC 7857: the reset is translated");
            upkeep(&mut rig, 50);
            let data = rig.segment(IN).payload(b"data").build();
            let ends = send_at(&mut rig.pipe, after(230), &[(IN, data)]);
            assert_eq!(ends.left.len(), 1, "{sequence}: {:?}", ends.dropped);
            let answer = rig.segment(OUT).build();
            let ends = send_at(&mut rig.pipe, after(230), &[(OUT, answer)]);
            assert_eq!(ends.left[0].2.tuple.source, rig.tcp, "{sequence}");
        }
        // The inside host still sends, so the reset was not genuine.
        let mut rig = Rig::new(NAT);
        let reset = rig.segment(IN).flags(RST).seq(sequence).build();
        assert_eq!(rig.send(IN, reset).left.len(), 1);
        assert_eq!(rig.send(OUT, rig.segment(OUT).build()).left.len(), 1);
        (1..15).for_each(|minutes| upkeep(&mut rig, minutes * 60));
        let data = rig.segment(IN).payload(b"data").build();
        let ends = send_at(&mut rig.pipe, after(900), &[(IN, data)]);
        assert_eq!(ends.left.len(), 1, "{sequence}: {:?}", ends.dropped);
    }
}

/// Bad input 39: both hosts open the connection at the same time, or the server answers a SYN with
/// separate ACK and SYN segments. Both are valid (RFC 5382 REQ-2, REQ-2a) and create one
/// connection.
#[test]
fn bad_input_39_simultaneous_opens_and_split_handshakes() {
    let openings: [(&str, &[(Side, u8)]); 2] = [
        ("simultaneous", &[(OUT, SYN), (IN, SYN), (OUT, SYN | ACK), (IN, SYN | ACK), (OUT, ACK)]),
        ("split", &[(OUT, SYN), (IN, ACK), (IN, SYN), (OUT, SYN | ACK), (IN, ACK), (OUT, ACK)]),
    ];
    for (what, segments) in openings {
        let mut rig = Rig::new(FIREWALL);
        let (entries, live, _) = rig.state_summary();
        let new = Endpoint { port: 1001, ..HOST };
        let mut external = UNUSED;
        for (side, flags) in segments {
            let (from, to) = if *side == OUT { (new, WEB) } else { (WEB, external) };
            let segment = PacketBuilder::tcp(from, to).flags(*flags).seq(7).ack(8).build();
            let ends = rig.send(*side, segment);
            assert!(ends.dropped.is_empty(), "{what}: {:?}", ends.dropped);
            if *side == OUT {
                external = ends.left[0].2.tuple.source;
            }
        }
        let (entries_now, live_now, _) = rig.state_summary();
        assert_eq!((entries_now, live_now), (entries + 3, live + 1), "{what}");
        rig.check_flows();
    }
}

/// Bad input 40: a SYN with data opens a connection like any other, and the node does not answer
/// it. A SYN that is longer than a buffer is dropped. In fragments it is an ordinary fragmented
/// datagram.
#[test]
fn bad_input_40_syns_with_data() {
    let mut rig = Rig::new(NAT);
    let syn = |port, bytes| {
        let from = Endpoint { port, ..HOST };
        PacketBuilder::tcp(from, WEB).flags(SYN).payload(&vec![1; bytes]).build()
    };
    let (entries, live, _) = rig.state_summary();
    let ends = rig.send(OUT, syn(1001, 1400));
    assert_eq!((ends.left.len(), ends.left[0].1), (1, IN));
    let (entries_now, live_now, _) = rig.state_summary();
    assert_eq!((entries_now, live_now), (entries + 2, live + 1));
    let large = syn(1002, 60_000);
    assert_eq!(parse(&large), Err(DropReason::FrameTooLong));
    assert!(large.len() > FRAME_BYTES && Frame::new().copy_from(&large).is_err());
}

/// Sends many frames in bursts.
fn flood(rig: &mut Rig, side: Side, frames: impl Iterator<Item = Vec<u8>>) -> (usize, usize) {
    let mut left = 0;
    let mut dropped = 0;
    let mut frames = frames.peekable();
    while frames.peek().is_some() {
        let burst: Vec<_> = frames.by_ref().take(32).map(|frame| (side, frame)).collect();
        let ends = send(&mut rig.pipe, &burst);
        assert_eq!(ends.left.len() + ends.dropped.len(), burst.len(), "every packet ends once");
        left += ends.left.len();
        dropped += ends.dropped.len();
    }
    (left, dropped)
}

/// Returns one of many hosts in a /8 network.
fn one_of_many(net: u8, number: u32) -> Endpoint {
    let [_, b, c, d] = (number + 256).to_be_bytes();
    Endpoint::v4([net, b, c, d], 2000)
}

/// Bad input 44 from outside: SYN and ACK segments to an unused endpoint and to a mapping, ten
/// times as many as the table has entries. None of them creates state.
#[test]
fn bad_input_44_floods_from_outside_create_no_state() {
    const COUNT: usize = 10_000;
    for (chain, reason) in
        [(NAT, None), (STRICT, Some(DropReason::Filtered)), (FIREWALL, Some(DropReason::NoState))]
    {
        let mut rig = Rig::new(chain);
        let state_summary = rig.state_summary();
        let before = rig.counts();
        let segment = |to, flags| {
            move |number| {
                PacketBuilder::tcp(one_of_many(100, number), to).flags(flags).seq(number).build()
            }
        };
        for flags in [SYN, ACK] {
            let sent = flood(&mut rig, IN, (0..COUNT as u32).map(segment(UNUSED, flags)));
            assert_eq!(sent, (0, COUNT));
        }
        let mapping = rig.tcp;
        let to_mapping = flood(&mut rig, IN, (0..COUNT as u32).map(segment(mapping, SYN)));
        let counts = rig.counts();
        let drops = |reason| counts.drops(reason) - before.drops(reason);
        assert_eq!(drops(DropReason::NoMapping), 2 * COUNT as u64);
        match reason {
            // The host has a mapping without a filter, so it can be reached.
            None => assert_eq!(to_mapping, (COUNT, 0)),
            Some(reason) => {
                assert_eq!((to_mapping, drops(reason)), ((0, COUNT), COUNT as u64));
            }
        }
        assert_eq!(rig.state_summary(), state_summary, "{chain}");
        rig.check_flows();
    }
}

/// Bad input 44 from inside, with ten times as many sources as the table has entries. New flows are
/// refused when the table is full, and old flows continue. With a list of inside prefixes, the
/// packets are dropped earlier.
#[test]
fn bad_input_44_a_flood_from_inside_is_refused_when_the_table_is_full() {
    const COUNT: usize = 10_000;
    let syns =
        |number| PacketBuilder::tcp(one_of_many(11, number), WEB).flags(SYN).seq(number).build();
    let mut rig = Rig::new(NAT);
    let (left, dropped) = flood(&mut rig, OUT, (0..COUNT as u32).map(syns));
    assert_eq!(rig.counts().drops(DropReason::TableFull), dropped as u64);
    let (entries, live, _) = rig.state_summary();
    let capacity = rig.pipe.access_mut().machine().table_stats().capacity;
    assert!(dropped > COUNT * 9 / 10 && entries <= capacity, "{entries} entries, {left} left");
    assert_eq!(
        (entries, live),
        (2 * live as u32, left as u64 + 3),
        "refused packets leave no state"
    );
    rig.check_flows();
    let mut rig = Rig::new(GUARDED);
    let state_summary = rig.state_summary();
    assert_eq!(flood(&mut rig, OUT, (0..COUNT as u32).map(syns)), (0, COUNT));
    assert_eq!(rig.counts().drops(DropReason::SpoofedSource), COUNT as u64);
    assert_eq!(rig.state_summary(), state_summary);
    rig.check_flows();
}

/// Bad input 44, one byte at a time: the node stores no segments.
#[test]
fn bad_input_44_a_slow_stream_of_single_bytes_stores_no_data() {
    const COUNT: usize = 100_000;
    let mut rig = Rig::new(FIREWALL);
    let state_summary = rig.state_summary();
    let builder = rig.segment(OUT).payload(b"x");
    let bytes = (0..COUNT as u32).map(|number| builder.clone().seq(1000 + number).build());
    assert_eq!(flood(&mut rig, OUT, bytes), (COUNT, 0));
    assert_eq!(rig.state_summary(), state_summary);
    assert_eq!(rig.pipe.parked(), 0);
}
