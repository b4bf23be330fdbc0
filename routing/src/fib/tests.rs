//! Compares the table with a trie from a library, also while a reader runs.

use super::words::Numbers;
use super::*;
use crate::random::Random;
use ipnet::IpNet;
use prefix_trie::joint::JointPrefixMap;
use proptest::prelude::*;
use std::sync::atomic::AtomicBool;

fn hop(number: u16) -> Neighbour {
    let address = match number % 2 {
        0 => Ipv4Addr::from_bits(number.into()).into(),
        _ => Ipv6Addr::new(0xfe80, 1, 2, 3, 4, 5, 6, number).into(),
    };
    Neighbour { link: LinkId(number), address }
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn is_unused(writer: &FibWriter) -> bool {
    writer.groups.numbers.used()
        + writer.ipv4_nodes.used()
        + writer.ipv6_nodes.used()
        + writer.covering_nodes.used()
        == 0
}

/// Prefixes that often contain each other.
fn prefixes() -> impl Strategy<Value = IpNet> {
    (any::<bool>(), 0..4_u32, 0..128_u32, 0..=128_u8).prop_map(|(is_v4, bits, at, length)| {
        let (address, length) = match is_v4 {
            true => (Ipv4Addr::from_bits(bits << (at % 32)).into(), length % 33),
            false => (Ipv6Addr::from_bits(u128::from(bits) << at).into(), length),
        };
        IpNet::new_assert(address, length).trunc()
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn look_ups_agree_with_the_model(
        nets in prop::collection::vec(prefixes(), 24),
        steps in prop::collection::vec((0..24_usize, prop::option::weighted(0.6, 0..6_u16)), 80),
    ) {
        let (mut writer, mut model) = (FibWriter::new(), JointPrefixMap::<IpNet, u16>::new());
        let fib = writer.reader();
        for (index, number) in steps {
            let (prefix, changes) = (nets[index], fib.changes());
            writer.insert(prefix, number.map(hop).as_slice(), 1).unwrap();
            let old = match number {
                Some(number) => model.insert(prefix, number),
                None => model.remove(&prefix),
            };
            prop_assert_eq!(fib.changes() > changes, old != number);
            for address in nets.iter().flat_map(|net| [net.network(), net.broadcast()]) {
                let wanted = (model.get_lpm(&address.into()))
                    .map(|(net, number)| Found { length: net.prefix_len(), via: hop(*number) });
                prop_assert_eq!(fib.look_up(address, |_| true), wanted);
                let longest = wanted.map_or(0, |it| it.length);
                let covering = model.iter().filter(|(net, it)| net.contains(&address) && **it < 3);
                let lengths = covering.map(|(net, _)| net.prefix_len());
                let best = lengths.filter(|it| *it == longest || *it <= COVERING_LENGTH_MAX).max();
                let search = Search { destination: address, length_min: 0, flow: &|| 0 };
                let found = fib.search(search, |it| (it.link.0 < 3).then_some(()));
                prop_assert_eq!(found.map(|it| it.length), best);
            }
            for link in 0..6 {
                let is_used = model.values().any(|number| *number == link);
                prop_assert_eq!(fib.has_routes_on(LinkId(link)), is_used);
                let mut is_listed = false;
                fib.neighbours(|it| is_listed |= it == hop(link));
                prop_assert_eq!(is_listed, is_used);
            }
        }
        nets.iter().for_each(|prefix| writer.remove(*prefix));
        prop_assert!(is_unused(&writer));
    }
}

#[test]
fn equal_hops_share_the_traffic_and_backups_follow_in_order() {
    let table = |order: [u16; 5]| {
        let mut writer = FibWriter::new();
        writer.insert(net("0.0.0.0/0"), &order.map(hop), 3).unwrap();
        writer.reader()
    };
    let choices = |fib: &Fib, lost: &[u16]| -> Vec<u16> {
        let is_usable = |hop: Neighbour| !lost.contains(&hop.link.0);
        let choose = |bits: u32| fib.look_up(Ipv4Addr::from_bits(bits << 8).into(), is_usable);
        (0..3000).map(|bits| choose(bits).unwrap().via.link.0).collect()
    };
    let share = |choices: &[u16], link| choices.iter().filter(|it| **it == link).count();
    let fib = table([2, 4, 6, 10, 8]);
    let (all, without) = (choices(&fib, &[]), choices(&fib, &[4]));
    assert_eq!(all, choices(&table([6, 2, 4, 10, 8]), &[]));
    assert!([2, 4, 6].iter().all(|link| (900..1100).contains(&share(&all, *link))));
    assert!([2, 6].iter().all(|link| (1400..1600).contains(&share(&without, *link))));
    assert!(all.iter().zip(&without).all(|(before, after)| (before == after) != (*before == 4)));
    for (lost, wanted) in [(&[2, 4, 6][..], 10), (&[2, 4, 6, 10], 8), (&[2, 4, 6, 8, 10], 2)] {
        assert_eq!(share(&choices(&fib, lost), wanted), 3000);
    }
}

#[test]
fn a_full_table_stays_as_it_was() {
    let mut writer = FibWriter::new();
    (writer.ipv4_nodes, writer.groups.numbers) = (Numbers::new(3), Numbers::new(3));
    let fib = writer.reader();
    let via = |text: &str| fib.look_up(text.parse().unwrap(), |_| true).map(|found| found.via);
    writer.insert(net("10.0.0.0/24"), &[hop(1)], 1).unwrap();
    assert_eq!(writer.insert(net("11.0.0.1/32"), &[hop(2)], 1), Err(FibFull));
    assert_eq!((via("11.0.0.1"), writer.ipv4_nodes.used()), (None, 1));
    writer.insert(net("11.0.0.0/24"), &[hop(2)], 1).unwrap();
    assert_eq!(writer.insert(net("10.0.0.0/24"), &[hop(3)], 1), Err(FibFull));
    assert_eq!([via("10.0.0.1"), via("11.0.0.1")], [Some(hop(1)), Some(hop(2))]);
}

#[test]
fn a_reader_never_gets_the_hop_of_another_prefix() {
    let mut writer = FibWriter::new();
    writer.insert(net("10.0.0.0/8"), &[hop(999)], 1).unwrap();
    let (fib, is_done) = (writer.reader(), AtomicBool::new(false));
    let address = |number: u16| IpAddr::from([10, number as u8, number as u8, 1]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0..64).cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let found = fib.look_up(address(number), |_| true).unwrap();
                let own = Found { length: 32, via: hop(number) };
                assert!(found == own || found == Found { length: 8, via: hop(999) }, "{found:?}");
            }
        });
        let mut random = Random::new(1);
        for _ in 0..30_000 {
            let number = random.next() as u16 % 64;
            let hops = (random.next() & 1 == 0).then_some(hop(number));
            _ = writer.insert(address(number).into(), hops.as_slice(), 1);
        }
        is_done.store(true, Ordering::Relaxed);
    });
    assert!(fib.reuses.load(Ordering::Relaxed) > 100);
}

#[test]
fn a_reader_finds_a_route_while_a_short_and_a_long_prefix_replace_each_other() {
    let (short, long) = (net("::/0"), net("2001:db8::1/128"));
    let mut writer = FibWriter::new();
    // This prefix keeps the nodes, so that no reuse makes the reader repeat its look-up.
    writer.insert(net("2001:db8::2/128"), &[hop(1)], 1).unwrap();
    writer.insert(long, &[hop(1)], 1).unwrap();
    let (fib, is_done) = (writer.reader(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert!(fib.look_up(long.addr(), |_| true).is_some());
            }
        });
        for (new, old) in [(short, long), (long, short)].repeat(10_000) {
            _ = writer.insert(new, &[hop(1)], 1);
            writer.remove(old);
        }
        is_done.store(true, Ordering::Relaxed);
    });
}
