//! Tests of the routers of several packet threads in one node.

use super::*;
use crate::frame::Burst;
use crate::pipe::siblings::Sibling;
use nearstate_store::Doorbell;
use nearstate_store::mutant::{self, Mutant};
use std::sync::Arc;

/// Whether a packet leaves one packet thread after another thread has received the answer of its
/// next hop.
fn leaves_after_answer_to_sibling(to: &str, next_hop: &str) -> bool {
    let mut world = world();
    let bell = Arc::new(Doorbell::new().unwrap());
    let siblings = Sibling::group(&[bell.clone(), bell]);
    let packet = udp("198.51.100.1", to).build();
    assert!(world.leaves(Side::Inside, &packet).unwrap().is_none(), "the packet waits");
    world.sent();
    let mut burst = Burst::new();
    burst.push(world.answer_to_request(Side::Inside, next_hop));
    burst.push(world.frame(Side::Inside, &packet));
    siblings[0].pass_on(&burst);
    assert!(
        !siblings[0].hear(world.now, &mut world.router, &mut world.pool),
        "a thread hears only the others"
    );
    let has_heard = siblings[1].hear(world.now, &mut world.router, &mut world.pool);
    let left = world.router.poll_leaving().map(|(frame, _)| macs(&frame).1);
    assert_eq!(left, has_heard.then_some(HOST));
    assert!(!siblings[1].hear(world.now, &mut world.router, &mut world.pool), "once");
    has_heard
}

#[test]
fn the_answer_of_a_neighbour_reaches_all_packet_threads() {
    assert!(leaves_after_answer_to_sibling("10.0.0.7", "10.0.0.7"));
    // The check finds the fault if it is put back. A release has no faults to put back.
    mutant::set(Some(Mutant::HearsAlone));
    let is_heard = leaves_after_answer_to_sibling("10.0.0.7", "10.0.0.7");
    mutant::set(None);
    assert_eq!(is_heard, !cfg!(debug_assertions));
}

#[test]
fn only_messages_of_neighbours_concern_all_packet_threads() {
    let world = world();
    for address in ["10.0.0.7", "2001:db8:1::7"] {
        let mut frame = world.answer_to_request(Side::Inside, address);
        assert!(is_neighbour_message(frame.as_slice()), "{address}");
        // With a tag that carries only a priority.
        let length = usize::from(frame.len);
        frame.bytes.copy_within(12..length, 16);
        frame.bytes[12..16].copy_from_slice(&[0x81, 0, 0x60, 0]);
        frame.len += 4;
        assert!(is_neighbour_message(frame.as_slice()), "{address} with a tag");
    }
    for packet in [udp("10.0.0.7", "8.8.8.8"), udp("2001:db8:1::7", "2001:db8:9::1")] {
        assert!(!is_neighbour_message(&packet.build()));
    }
    (0..20).for_each(|length| assert!(!is_neighbour_message(&vec![0x81; length])));
}
