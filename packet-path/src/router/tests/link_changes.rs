//! Tests of a router with links that change their MTU.

use super::*;
use crate::packet::headers::tcp::flags;

/// Returns the MTU that the router reports for a long packet, and the MSS that it leaves in a SYN.
fn limits(world: &mut World, side: Side, to: &str) -> (u16, u16) {
    let from = "198.19.0.1";
    world.add_neighbour(side, to);
    let mut long = udp(from, to).payload(&[0; 9500]).build();
    Ipv4Packet::new_unchecked(&mut long[IP_AT..]).set_flags_offset(0x4000);
    assert_eq!(world.leaves(side, &long).err(), Some(DropReason::TooBig));
    let Some(Output::ForPipe(error)) = world.router.poll_output() else { panic!("no error") };
    let syn = PacketBuilder::tcp(end(from), end(to)).flags(flags::SYN);
    let syn = world.leaves(side, &syn.tcp_options(&[2, 4, 0x23, 0]).build()).unwrap().unwrap();
    let word = |frame: &Frame, at| packet::integers::get_u16(frame.as_slice(), IP_AT + 20 + at);
    (word(&error, 6), word(&syn, 22))
}

#[test]
fn errors_and_the_mss_follow_the_mtu_up_to_the_configured_one() {
    let mut world = world();
    // The outside has `mtu = 1400`.
    for (side, link, expected) in [
        (Side::Outside, 1300, (1300, 1260)),
        (Side::Outside, 9000, (1400, 1360)),
        (Side::Inside, 1280, (1280, 1240)),
        (Side::Inside, 9000, (9000, 1360)),
    ] {
        world.router.set_link_mtu(side, link);
        let to = if side == Side::Inside { "10.0.0.7" } else { "192.0.2.9" };
        assert_eq!(limits(&mut world, side, to), expected, "{side:?} {link}");
    }
}

#[test]
fn a_packet_is_fragmented_for_a_tiny_mtu_or_dropped() {
    for (mtu, payload, expected) in [(576, 9000, Ok(17)), (68, 9000, Err(DropReason::TooBig))] {
        let mut world = world();
        world.add_neighbour(Side::Inside, "10.0.0.7");
        world.router.set_link_mtu(Side::Inside, mtu);
        let mut long = udp("192.0.2.9", "10.0.0.7").payload(&vec![0; payload]).build();
        Ipv4Packet::new_unchecked(&mut long[IP_AT..]).set_flags_offset(0);
        let left = world.leaves(Side::Inside, &long);
        let fragments = left.map(|_| core::iter::from_fn(|| world.router.poll_output()).count());
        assert_eq!(fragments, expected, "{mtu}");
    }
}
