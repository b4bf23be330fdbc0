//! Limits for the number of fragmented datagrams at the same time, in whole pipes.

use super::fragments::{NAT, host, pieces, question};
use super::nodes::Nodes;
use crate::nf::fragments::DATAGRAMS_MAX;
use crate::packet::PacketBuilder;
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::Endpoint;

/// R4787-14a: datagrams of which only the first fragment arrives use a limited number of entries.
/// Datagrams of other slots still pass. After the records have expired, all datagrams pass.
#[test]
fn r4787_14a_the_number_of_fragment_records_is_limited() {
    let mut nodes = Nodes::new(1, NAT, 0, 64);
    let mut full = 0;
    for ident in 0..10_000 {
        let first = &pieces(&question(host(66, 1000), ident), 0, 20)[0];
        nodes.send(0, ident.into(), Side::Inside, first);
        let reason = nodes.ends.dropped.get(&ident.into());
        assert!(reason.is_none_or(|reason| *reason == DropReason::FragmentsFull), "{reason:?}");
        full += usize::from(reason.is_some());
    }
    assert!((10_000 - DATAGRAMS_MAX..8_000).contains(&full), "{full}");
    assert_eq!(nodes.counters().drops(DropReason::FragmentsFull), full as u64);
    // There is one entry for each list and each datagram in it, and two for the mapping.
    assert!(nodes.entries() <= (DATAGRAMS_MAX + DATAGRAMS_MAX / 7 + 2) as u64);
    let mut crosses = |last, tag| {
        for (tag, part) in (tag..).zip(&pieces(&question(host(last, 1000), 1), 0, 20)) {
            nodes.send(0, tag, Side::Inside, part);
            assert!(nodes.ends.left.contains_key(&tag), "{:?}", nodes.ends.dropped.get(&tag));
        }
        nodes.wait_ns(20_000_000_000);
    };
    crosses(1, 20_000);
    crosses(66, 20_010);
}

/// Number of datagrams that a host sends at the same time.
const DATAGRAMS: u16 = 1000;

/// The first fragments of many datagrams of one host arrive before all second ones.
#[test]
fn the_allowed_number_of_concurrent_datagrams_passes() {
    for (count, late, seed) in [(1, 0, 1), (1, 0, 2), (1, 0, 3), (3, 50, 4)] {
        let mut nodes = Nodes::new(count, NAT, late, 4096);
        let parts: Vec<_> = (0..DATAGRAMS)
            .map(|number| {
                let to = Endpoint::v4([192, 0, seed, number as u8], 53);
                let whole = PacketBuilder::udp(host(1, 1000 + number), to).ident(number);
                pieces(&whole.payload(&[7; 400]).build(), 0, 30)
            })
            .collect();
        for turn in 0..2 {
            for (number, part) in parts.iter().map(|parts| &parts[turn]).enumerate() {
                let tag = (turn * parts.len() + number) as u64;
                nodes.push(number % count, tag, Side::Inside, part);
            }
        }
        nodes.run_dry();
        let left = nodes.ends.left.len();
        let dropped = &nodes.ends.dropped;
        assert_eq!(left, 2 * parts.len(), "seed {seed}: {:?}", dropped.first_key_value());
    }
}
