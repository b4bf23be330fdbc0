//! The resets of connections that an operator has ended.

use super::*;
use crate::packet::headers::tcp::TcpSegment;
use crate::packet::headers::tcp::flags::{ACK, RST, SYN};
use crate::router::ended::{Direction, EndedConnection};

const INSIDE: &str = "10.0.0.7";
const EXTERNAL: &str = "198.19.0.1";
const REMOTE: &str = "8.8.8.8";

/// A segment that the router has sent: its hosts, its flags and its sequence number.
type Sent = (String, u8, u32);

/// Returns a router that knows a connection through a NAT as ended, or else its mapping.
fn with_ended(remote: Option<&str>) -> (World, EndedConnection) {
    let mut world = world();
    world.add_neighbour(Side::Inside, INSIDE);
    world.add_neighbour(Side::Outside, "192.0.2.1");
    let known = |host: &str| Some((end(host).ip(), end(host).port).into());
    let remote = remote.and_then(known);
    let directions = [
        Direction { is_from_inside: true, source: known(INSIDE), destination: remote },
        Direction { is_from_inside: false, source: remote, destination: known(EXTERNAL) },
    ];
    let connection = EndedConnection { tenant: 0, directions };
    world.router.note_ended(world.now, &[connection]);
    (world, connection)
}

fn segment(world: &World, from: &str, to: &str, flags: u8) -> Frame {
    let packet = PacketBuilder::tcp(end(from), end(to)).flags(flags).seq(100).ack(200);
    let side = if from == REMOTE { Side::Outside } else { Side::Inside };
    let mut frame = world.frame(side, &packet.build());
    write_macs(&mut frame, HOST, world.router.mac(side));
    frame
}

fn is_taken(world: &mut World, from: &str, to: &str, flags: u8) -> bool {
    let mut frame = segment(world, from, to, flags);
    world.router.on_watched_arrival(world.now, &mut frame, &mut world.pool) != Arrival::ForPipe
}

fn all_sent(world: &mut World) -> Vec<Sent> {
    let describe = |(frame, _): (Frame, Time)| {
        let Parsed { tuple, transport_at, .. } = parsed(&frame);
        let segment = TcpSegment::new_unchecked(&frame.as_slice()[transport_at.into()..]);
        let hosts = format!("{} > {}", tuple.source.ip(), tuple.destination.ip());
        (hosts, segment.flags(), segment.sequence())
    };
    core::iter::from_fn(|| world.router.poll_leaving()).map(describe).collect()
}

fn sent(from: &str, to: &str, flags: u8, sequence: u32) -> Sent {
    (format!("{from} > {to}"), flags, sequence)
}

#[test]
fn the_answer_of_one_host_resets_both_ends() {
    let (mut world, connection) = with_ended(Some(REMOTE));
    world.router.provoke(world.now, &[connection], &mut world.pool);
    let both = |flags, [inward, outward]: [u32; 2]| {
        [sent(REMOTE, INSIDE, flags, inward), sent(EXTERNAL, REMOTE, flags, outward)]
    };
    assert_eq!(all_sent(&mut world), both(ACK, [0, 0]));
    assert!(is_taken(&mut world, INSIDE, REMOTE, ACK));
    assert_eq!(all_sent(&mut world), both(RST, [200, 100]));
    assert!(is_taken(&mut world, REMOTE, EXTERNAL, RST | ACK));
    assert_eq!(all_sent(&mut world), [sent(REMOTE, INSIDE, RST, 100)]);
    for (from, to, flags) in [(INSIDE, REMOTE, SYN), (INSIDE, REMOTE, ACK), (REMOTE, EXTERNAL, ACK)]
    {
        assert!(!is_taken(&mut world, from, to, flags), "it is of a new connection");
    }
}

#[test]
fn the_host_of_an_ended_mapping_resets_no_remote_host_after_a_minute() {
    let (mut world, _) = with_ended(None);
    world.now = world.now.plus_ms(60_000);
    world.add_neighbour(Side::Inside, INSIDE);
    let (frame, now) = (segment(&world, INSIDE, REMOTE, ACK), world.now);
    assert!(world.router.resets_dropped(now, &frame, DropReason::TcpMidstream, &mut world.pool));
    assert_eq!(all_sent(&mut world), [sent(REMOTE, INSIDE, RST, 200)]);
}

#[test]
fn a_later_segment_is_reset_only_if_the_chain_drops_it() {
    for remote in [Some(REMOTE), None] {
        let (mut world, _) = with_ended(remote);
        let now = world.now.plus_ms(1_000);
        assert!(!world.router.watches_ended(now));
        let mut dropped = |from, to, flags, reason| {
            let frame = segment(&world, from, to, flags);
            world.router.resets_dropped(now, &frame, reason, &mut world.pool);
            all_sent(&mut world).len()
        };
        assert_eq!(dropped(INSIDE, REMOTE, ACK, DropReason::StoreUnavailable), 0);
        assert_eq!(dropped(REMOTE, EXTERNAL, SYN, DropReason::NoMapping), 0);
        assert_eq!(dropped("10.0.0.8", REMOTE, ACK, DropReason::TcpMidstream), 0);
        assert_eq!(dropped(INSIDE, REMOTE, ACK, DropReason::TcpMidstream), 2);
        let resets = 1 + usize::from(remote.is_some());
        assert_eq!(dropped(REMOTE, EXTERNAL, ACK, DropReason::NoMapping), resets);
    }
}
