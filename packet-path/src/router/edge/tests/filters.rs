//! The access list and the policer.

use super::*;
use crate::packet::cutter;

#[test]
fn an_access_list_decides_on_each_packet_in_both_directions() {
    let rules = "access-list.rules = ['deny out udp port 23', 'reject out tcp', \
        'deny in icmp type echo-request', 'allow in icmp type time-exceeded,echo-reply', \
        'allow in udp port 53', 'deny in any']";
    let mut world = World::new(&[in_vpn(1, rules), in_vpn(2, "")]);
    let kinds = [[(11, 0), (3, 3), (3, 13)], [(3, 0), (1, 4), (1, 1)]];
    for ([host, _, far], [expired, no_port, (kind, code)]) in ENDS.into_iter().zip(kinds) {
        let to = |from, to, port| PacketBuilder::udp(end(from, 9), end(to, port)).payload(&[7; 40]);
        let error = |kind| PacketBuilder::icmp_error(end(far, 0), kind, &udp(host, far).build());
        let pieces = |packet: PacketBuilder| cutter::cut(&packet.build(), 5, &[2]);
        let passes = |outcome: Outcome| outcome.dropped.is_empty() && outcome.sent.len() == 1;
        assert!(passes(world.gets(101, to(host, far, 24).build())));
        assert!(passes(world.gets(102, to(host, far, 23).build())), "another customer");
        let out = pieces(to(host, far, 23)).into_iter().map(|it| passes(world.gets(101, it)));
        assert_eq!(out.collect::<Vec<_>>(), [false, true], "a later fragment has no ports");
        let refused = world.gets(101, PacketBuilder::tcp(end(host, 9), end(far, 80)).build());
        assert_eq!((refused.only().vlan, refused.only().icmp().1), (101, [kind, code]));
        for (packet, is_allowed) in [
            (to(far, host, 53), true),
            (to(far, host, 54), false),
            (PacketBuilder::echo_request(end(far, 0), end(host, 0)), false),
            (PacketBuilder::echo_reply(end(far, 0), end(host, 0)), true),
            (error(expired), true),
            (error(no_port), false),
            (PacketBuilder::other(end(far, 0), end(host, 0), 47), false),
        ] {
            assert_eq!(passes(world.gets_for(1, host, &packet)), is_allowed, "{packet:?}");
        }
        let head = labelled(&[(label_for(1, host), 64)], &udp(far, host))[..IP_AT + 4].to_vec();
        for piece in pieces(to(far, host, 53)) {
            assert!(passes(world.gets(CORE, [&head, &piece[IP_AT..]].concat())));
        }
    }
    assert_eq!(world.drops(1), [("access-list", 12)]);
}

#[test]
fn a_policer_passes_its_burst_and_its_rate() {
    let policer = "policer = { bits-per-s = 800_000, burst-bytes = 20_000 }";
    let mut world = World::new(&[in_vpn(1, policer), in_vpn(2, "")]);
    let (out, back) = (udp("10.1.0.2", "10.2.0.9").payload(&[7; 972]), udp("10.2.0.9", "10.1.0.2"));
    let mut passed = 0;
    for _ in 0..1000 {
        world.now = world.now.plus_ms(1);
        passed +=
            world.gets(101, out.build()).sent.iter().filter(|it| it.labels.len() == 2).count();
        assert!(world.gets(102, out.build()).dropped.is_empty());
        assert!(world.gets_for(1, "", &back).dropped.is_empty());
    }
    assert!((119..=121).contains(&passed), "{passed}");
    assert_eq!(world.drops(1), [("policer", 1000 - passed as u64)]);
    assert_eq!(world.path.counts[1].bytes.offered(), 1_000_000);
}
