//! The flow map and the hops at their limits and with several writers, and the counts of losses.

use super::kernel::{Kernel, Reader, with_each_reader, with_program};
use super::node::{FOREVER, Node, Packet, START};
use super::talk::{THERE, Talk};
use super::writer_rig::{CAPACITY, Decider, WriterRig, datagram, hop};
use crate::frame::Wire;
use crate::kernel_path::flow::{Flow, IpPacket};
use crate::kernel_path::flow_map::{FlowMap, Home, IDLE_NS, LINE_WORDS, WAYS};
use crate::kernel_path::gate::Gate;
use crate::kernel_path::hops::HOPS_PER_PIPE;
use crate::kernel_path::line::{Change, Line};
use crate::kernel_path::{Doubt, FlowWriter, Reads};
use crate::packet::headers::udp;
use crate::packet::parse;
use core::sync::atomic::Ordering;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::splitmix::splitmix64;
use nearstate_store::{Address, Endpoint, ShardId, Spot};
use std::collections::BTreeMap;
use std::thread;

#[test]
fn a_line_is_read_as_it_was_written() {
    let mut seed = 1;
    let mut random = || splitmix64(&mut seed);
    for number in 0..240_usize {
        let mut endpoint = || {
            let bits = u128::from(random()) << 64 | u128::from(random());
            let address = match number % 2 {
                0 => Address::v4((bits as u32).to_be_bytes()),
                _ => Address::from_octets(bits.to_be_bytes()),
            };
            Endpoint { address, port: random() as u16 }
        };
        let (source, destination, to) = (endpoint(), endpoint(), endpoint());
        let tuple = FlowTuple { protocol: random() as u8, source, destination };
        let spots = (0..number / 2 % 4).map(|_| Spot { cell: random() as u32, stamp: random() });
        let spots = spots.collect();
        let both = to.ipv4().map(|_| Change::Both { source: to, destination: source });
        let changes = [None, Some(Change::Source(to)), Some(Change::Destination(to)), both];
        let line = Line {
            is_young: false,
            flow: Flow::of_tuple(Wire(random() as u16), &tuple),
            side: [Side::Inside, Side::Outside][number % 5 % 2],
            change: changes[number / 8 % 4],
            reads: Reads { shard: ShardId(1 + number as u16), spots, alive: random() as u8 % 8 },
            pipe: random() as u8,
            epoch: random() as u32,
            hop: random() as u16,
        };
        assert_eq!(Line::decode(&line.encode()), line);
    }
}

/// Returns the first `count` flows that have the same `key`.
fn rivals(count: usize, key: impl Fn(Home) -> (usize, u16)) -> Vec<Packet> {
    let kernel = Kernel::new(Reader::Twin, CAPACITY);
    let mut groups: BTreeMap<_, Vec<Packet>> = BTreeMap::new();
    let complete = (0..=u16::MAX.into()).map(datagram).find_map(|packet| {
        let flow = IpPacket::of(&packet.frame()).unwrap().flow();
        let group = groups.entry(key(FlowMap(&kernel.memory).home_of(&flow))).or_default();
        group.push(packet);
        (group.len() == count).then(|| group.clone())
    });
    complete.unwrap()
}

#[test]
fn a_flow_without_room_stays_in_the_pipe_until_a_line_is_idle() {
    let of_one_set = rivals(WAYS + 1, |home| (home.set, 0));
    let of_one_tag = rivals(2, |home| (home.set, home.tag));
    with_each_reader(|reader| {
        for flows in [&of_one_set, &of_one_tag] {
            let mut rig = WriterRig::new(reader);
            let [first, others @ .., last] = &flows[..] else { unreachable!("two or more") };
            assert!(rig.warm(first).is_some() && others.iter().all(|it| rig.warm(it).is_some()));
            assert_eq!(rig.warm(last), None);
            assert!(rig.kernel.memory.counts().map_full > 0);

            rig.now = rig.now.plus_ns(IDLE_NS * 3 / 4);
            assert!(rig.warm(last).is_none() && others.iter().all(|it| rig.warm(it).is_some()));
            rig.now = rig.now.plus_ns(IDLE_NS / 2);
            rig.decider.hop = hop(2);
            assert_eq!(rig.warm(last).unwrap().receiver(), hop(2).mac);
            assert_eq!(rig.warm(first), None);
            for other in others {
                assert_eq!(rig.kernel.run(rig.now, other).unwrap().receiver(), hop(1).mac);
            }
            assert_eq!(rig.kernel.memory.counts().lines_added, flows.len() as u64);
        }
    });
}

#[test]
fn a_pipe_with_too_many_hops_ends_its_lines_before_it_reuses_their_places() {
    with_each_reader(|reader| {
        let mut rig = WriterRig::new(reader);
        let (old, new) = (datagram(1), datagram(2));
        assert_eq!(rig.warm(&old).unwrap().receiver(), hop(1).mac);
        for number in 2..=HOPS_PER_PIPE as u32 {
            rig.decider.hop = hop(number);
            rig.decider.decide(rig.now, &new, &new);
        }
        assert_eq!(rig.warm(&new).unwrap().receiver(), rig.decider.hop.mac, "the last place");
        assert_eq!(rig.kernel.memory.counts().hops_full, 0);

        rig.decider.hop = hop(0);
        assert_eq!(rig.warm(&datagram(3)).unwrap().receiver(), hop(0).mac);
        assert_eq!(rig.kernel.memory.counts().hops_full, 1);
        rig.kernel.assert_stops(rig.now, &old, Doubt::Epoch);
        rig.decider.hop = hop(1);
        assert_eq!(rig.warm(&old).unwrap().receiver(), hop(1).mac);
    });
}

#[test]
fn a_line_counts_only_with_an_even_version_and_each_word_of_its_key() {
    with_each_reader(|reader| {
        let mut node = Node::new(reader, "functions = ['firewall']");
        let (client, server) = ("[2001:db8:1::7]:4000", "[2001:db8:7::1]:5000");
        let mut talk = Talk::between(Side::Inside, udp::PROTOCOL, client, server);
        assert!(talk.open(&mut node));
        // The version, the ports, and the four words of the addresses.
        for word in [0, 3, 4, 11, 12, 13] {
            assert!(talk.warm(&mut node, THERE));
            let packet = talk.plain(THERE);
            let number = node.kernel.line_of(&packet).unwrap().place.number;
            let changed = &node.kernel.memory.lines.words()[number * LINE_WORDS + word];
            changed.fetch_xor(1, Ordering::Release);
            assert_eq!(node.run_kernel(&packet), None, "word {word}");
            changed.fetch_xor(1, Ordering::Release);
        }
    });
}

#[test]
fn no_reader_sees_a_line_that_two_pipes_have_written_in_parts() {
    const WRITES: u32 = 4000;
    with_each_reader(|reader| {
        let kernel = Kernel::new(reader, CAPACITY);
        let packet = datagram(0);
        let mut deciders = [0, 1].map(|pipe| Decider::new(&kernel, pipe));
        (0..2).for_each(|pipe| kernel.memory.deadline(pipe).store(FOREVER.0, Ordering::Release));
        deciders[0].decide(START, &packet, &datagram(1));
        let place = kernel.line_of(&packet).unwrap().place;
        // Each decision has its own source, port and next hop, all from one number.
        let is_forwarded = || {
            place.set_gate(Gate::Open);
            let Some(left) = kernel.run_at_any_time(START, &packet) else { return false };
            let [.., high, low] = left.receiver().0;
            let expected = datagram(u16::from_be_bytes([high, low]).into());
            assert_eq!(parse(&left.bytes).unwrap().tuple, parse(&expected.bytes).unwrap().tuple);
            true
        };
        thread::scope(|scope| {
            let write = |(first, decider): (u32, &mut Decider)| {
                for number in first..first + WRITES {
                    decider.hop = hop(number);
                    decider.decide(START, &packet, &datagram(number));
                }
            };
            let work = [1, 1 + WRITES].into_iter().zip(&mut deciders);
            let writers: Vec<_> = work.map(|work| scope.spawn(move || write(work))).collect();
            while !writers.iter().all(|writer| writer.is_finished()) {
                is_forwarded();
            }
        });
        assert!(is_forwarded(), "the last line is whole");
    });
}

#[test]
fn frames_of_foreign_protocols_excuse_losses_for_two_reports() {
    with_program(|| {
        let kernel = Kernel::new(Reader::Program, CAPACITY);
        let mut writers = [0, 1].map(|pipe| FlowWriter::new(kernel.memory.clone(), pipe));
        let mut lldp = datagram(1);
        lldp.bytes[..6].copy_from_slice(&[1, 0x80, 0xc2, 0, 0, 0xe]);
        lldp.bytes[12..14].copy_from_slice(&[0x88, 0xcc]);
        for (what, foreign, lost, real) in [
            ("no foreign frames", 0, 4, 4),
            ("in the same report", 3, 5, 2),
            ("each excuses one loss", 0, 1, 1),
            ("the kernel counts later", 3, 0, 0),
            ("in the next report", 0, 2, 0),
            ("in the report after that", 0, 1, 1),
        ] {
            (0..foreign).for_each(|_| assert_eq!(kernel.run(START, &lldp), None));
            assert_eq!(kernel.run(START, &datagram(1)), None);
            assert_eq!(writers[1].real_losses(lost), lost, "only the first pipe has these losses");
            assert_eq!(writers[0].real_losses(lost), real, "{what}");
        }
    });
}
