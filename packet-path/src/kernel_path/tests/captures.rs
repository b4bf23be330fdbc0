//! Compares program, twin and pipe on captures of real traffic.

use super::comparison::Comparison;
use super::kernel::{RUN_BYTES_MAX, with_program};
use super::node::{FIREWALL_AND_NAT, NAT, Packet, Receiver};
use crate::packet::{Verify, parse_with, rewrite};
use crate::port::capture::CaptureReader;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::table::lifetimes::MARK_NS;
use nearstate_store::{Address, Endpoint};
use std::collections::BTreeMap;

/// Returns an endpoint with the same lower bits, which the router finds on a side.
fn moved_to(side: Side, Endpoint { address, port }: Endpoint) -> Endpoint {
    let mut octets = address.octets();
    match (address.ipv4(), side) {
        (Some(_), Side::Inside) => octets[12] = 10,
        (Some(_), Side::Outside) => octets[12] = 11,
        (None, _) => octets[..6].copy_from_slice(&[0x20, 1, 0xd, 0xb8, 0, 1 + side as u8]),
    }
    Endpoint { address: Address::from_octets(octets), port }
}

/// Sends the first packets of a capture. The first sender of each flow becomes an inside host.
/// Returns the percentage of frames that left in the kernel, or `None` without the capture.
fn replay(name: &str, chain: &str, packets: usize, capacity: u32) -> Option<u64> {
    let path = nearstate_test_needs::capture(name)?;
    let mut nodes = Comparison::new(chain, capacity);
    // The side and the tuple with which the packets of a captured tuple arrive.
    let mut flows: BTreeMap<FlowTuple, (Side, FlowTuple)> = BTreeMap::new();
    let mut last_tick = None;
    let all = CaptureReader::open(&path).unwrap().take(packets).map(Result::unwrap);
    for mut captured in all.filter(|captured| captured.bytes.len() <= RUN_BYTES_MAX) {
        let tick = captured.time_ns / MARK_NS;
        if let Some(last) = last_tick.replace(tick).filter(|last| *last < tick) {
            nodes.wait(tick - last);
        }
        let Ok(parsed) = parse_with(&captured.bytes, Verify::Headers) else {
            nodes.send(&Packet::to_node(Side::Inside, captured.bytes));
            continue;
        };
        let (side, tuple) = *flows.entry(parsed.tuple).or_insert_with(|| {
            let source = moved_to(Side::Inside, parsed.tuple.source);
            let destination = moved_to(Side::Outside, parsed.tuple.destination);
            (Side::Inside, FlowTuple { source, destination, ..parsed.tuple })
        });
        rewrite::apply(&mut captured.bytes, &parsed, &tuple);
        let ends = nodes.send(&Packet::to_node(side, captured.bytes)).ends;
        if let ([Ok(left)], Side::Inside) = (&ends[..], side)
            && let (Ok(sent), Side::Outside) = (parse_with(&left.bytes, Verify::Headers), left.side)
        {
            flows.insert(parsed.tuple.reversed(), (Side::Outside, sent.tuple.reversed()));
        }
    }
    nodes.finish();
    Some(100 * nodes.in_kernel / nodes.frames)
}

#[test]
fn program_twin_and_pipe_agree_on_the_beginning_of_a_capture() {
    with_program(|| {
        let percent = replay("tcp-ooo.pcap", FIREWALL_AND_NAT, 3000, 2000);
        assert!(percent.is_none_or(|percent| percent >= 20), "{percent:?} % in the kernel");
    });
}

#[test]
#[ignore = "long: .ci/long captures"]
fn program_twin_and_pipe_agree_on_whole_captures() {
    for (name, percent_min) in [
        ("enterprise-mix.pcap", 30),
        ("tcp-ooo.pcap", 20),
        ("icmp-errors.pcap", 0),
        ("fragments.pcap", 0),
        ("malformed.pcap", 0),
    ] {
        for chain in [NAT, FIREWALL_AND_NAT] {
            with_program(|| {
                let percent = replay(name, chain, usize::MAX, 30_000);
                assert!(percent.is_none_or(|it| it >= percent_min), "{name}: {percent:?} %");
            });
        }
    }
}
