//! Tests of a slot's pool against a model that tracks each port.

use super::*;
use crate::limits::PORT_HOLD_DOWN_MS;
use crate::pools::counted_bits::CountedBits;
use crate::types::PoolId;
use proptest::prelude::*;

fn spec(slots: u32, blocks_per_holder_max: u16) -> PoolSpec {
    let addresses = vec![Ipv4Addr::new(198, 19, 0, 1), Ipv4Addr::new(198, 19, 0, 2)];
    PoolSpec::new(PoolId(0), addresses, slots, blocks_per_holder_max).unwrap()
}

fn wish(holder: u8, protocol: u8, like_port: u16) -> Take {
    Take { pool: PoolId(0), protocol, holder: [holder; 16], like_port, dice: 0, wish: Wish::Any }
}

fn port(endpoint: [u8; 6]) -> u16 {
    u16::from_be_bytes([endpoint[4], endpoint[5]])
}

#[test]
fn parity_is_kept_while_there_is_room_and_then_given_up() {
    let spec = spec(1008, 1);
    let mut pool = SlotPool::new(&spec, SlotId(0));
    assert_eq!(pool.counts().blocks, 2);
    let mut seen = std::collections::BTreeSet::new();
    for i in 0..64 {
        let got = pool.take(&spec, &wish(1, 17, 5000), 0, i * 77_777).unwrap();
        assert!(seen.insert(got), "given twice");
        assert_eq!(port(got).is_multiple_of(2), i < 32, "port {i}");
    }
    assert_eq!(pool.take(&spec, &wish(1, 17, 5000), 0, 3), Err(Refusal::QuotaReached));
    assert_eq!(port(pool.take(&spec, &wish(1, 6, 5001), 0, 5).unwrap()) % 2, 1);
    pool.take(&spec, &wish(2, 1, 1), 0, 5).unwrap();
    assert_eq!(pool.take(&spec, &wish(3, 17, 1), 0, 5), Err(Refusal::PoolEmpty));
    assert_eq!(pool.take(&spec, &wish(3, 47, 1), 0, 5), Err(Refusal::Malformed));
}

#[test]
fn an_excluded_block_is_never_given_out() {
    let spec = spec(1008, 1);
    let address = Ipv4Addr::new(198, 19, 0, 1);
    let spec = spec.without_ports([(address, 1024)].into_iter()).unwrap();
    let mut pool = SlotPool::new(&spec, SlotId(0));
    let got = pool.take(&spec, &wish(1, 6, 1), 0, 0).unwrap();
    assert!(port(got) >= 1024 + BLOCK_PORTS, "{got:?}");
    assert_eq!(pool.take(&spec, &wish(2, 6, 1), 0, 0), Err(Refusal::PoolEmpty));
}

#[test]
fn a_returned_port_rests_and_its_block_is_free_after_it() {
    let spec = spec(2016, 1);
    let mut pool = SlotPool::new(&spec, SlotId(7));
    let got = pool.take(&spec, &wish(1, 6, 1), 1000, 9).unwrap();
    assert!(pool.owns(&spec, 6, got) && !SlotPool::new(&spec, SlotId(8)).owns(&spec, 6, got));
    assert_eq!(pool.give_back(&spec, 17, got, 1000), None, "it is no UDP port");
    assert_eq!(pool.give_back(&spec, 6, got, 1000), Some(1000 + PORT_HOLD_DOWN_MS));
    assert_eq!(pool.give_back(&spec, 6, got, 1000), None, "twice");
    for _ in 0..63 {
        assert_ne!(pool.take(&spec, &wish(1, 6, 1), 1000, 9).unwrap(), got);
    }
    let until = 1000 + PORT_HOLD_DOWN_MS;
    assert_eq!(pool.take(&spec, &wish(1, 6, 1), until - 1, 9), Err(Refusal::QuotaReached));
    assert_eq!(pool.take(&spec, &wish(1, 6, 1), until, 9), Ok(got));
}

/// RFC 6887 sections 11.3 and 13.2.
#[test]
fn a_requested_port_is_given_if_it_is_free_in_a_block_of_the_holder() {
    let spec = spec(1008, 1);
    let mut pool = SlotPool::new(&spec, SlotId(0));
    let mut take =
        |holder, wish| pool.take(&spec, &Take { wish, ..self::wish(holder, 17, 7) }, 0, 5);
    let mine = take(1, Wish::Any).unwrap();
    let theirs = take(2, Wish::Any).unwrap();
    let near = |[a, b, c, d, high, low]: [u8; 6]| [a, b, c, d, high, low ^ 4];
    let anywhere = |[.., high, low]: [u8; 6]| [0, 0, 0, 0, high, low];
    assert_eq!(take(1, Wish::Only(near(mine))), Ok(near(mine)));
    assert_eq!(take(1, Wish::Only(near(mine))), Err(Refusal::PoolEmpty), "it is taken");
    assert_eq!(take(1, Wish::Only(near(theirs))), Err(Refusal::PoolEmpty), "another's block");
    assert_eq!(take(3, Wish::Only(near(theirs))), Err(Refusal::PoolEmpty), "no block");
    assert_eq!(take(2, Wish::Rather(anywhere(near(theirs)))), Ok(near(theirs)));
    let other = take(1, Wish::Rather(near(theirs))).unwrap();
    assert_eq!(spec.block_of([198, 19, 0, 1].into(), port(mine)), {
        spec.block_of([198, 19, 0, 1].into(), port(other))
    });
}

#[test]
fn a_holder_stays_on_one_address_while_it_can() {
    let spec = spec(1, 100);
    let mut pool = SlotPool::new(&spec, SlotId(0));
    let first = pool.take(&spec, &wish(1, 17, 2), 0, 1 << 40 | 12345).unwrap();
    for seed in 0..1000_u64 {
        let got =
            pool.take(&spec, &wish(1, 17, 2), 0, seed.wrapping_mul(0x9e37_79b9_7f4a)).unwrap();
        assert_eq!(got[..4], first[..4]);
    }
}

/// RFC 7857 section 4. The slot has 16 blocks of each of two addresses.
#[test]
fn a_holder_whose_address_is_used_up_is_refused_unless_a_second_one_is_allowed() {
    for has_second_address in [false, true] {
        let spec = spec(63, 2000).with_second_address(has_second_address);
        let mut pool = SlotPool::new(&spec, SlotId(31));
        let mut addresses = std::collections::BTreeSet::new();
        pool.take(&spec, &wish(1, 17, 2), 0, 0).unwrap();
        let in_reach = pool.blocks_in_reach(&spec, [1; 16]);
        let refusal = (0..).find_map(|seed| match pool.take(&spec, &wish(1, 17, 2), 0, seed) {
            Ok([a, b, c, d, ..]) => {
                addresses.insert([a, b, c, d]);
                None
            }
            Err(refusal) => Some(refusal),
        });
        let found = (addresses.len(), pool.counts().live, refusal);
        assert_eq!((in_reach, pool.open_blocks(&spec, [1; 16])), (found.1 as u32 / 64, in_reach));
        let (addresses, ports) = if has_second_address { (2, 2048) } else { (1, 1024) };
        assert_eq!(found, (addresses, ports, Some(Refusal::PoolEmpty)));
        // The next holder gets the address that has room.
        let next = pool.take(&spec, &wish(2, 17, 2), 0, 5);
        assert_eq!(next.is_ok(), !has_second_address, "{next:?}");
    }
}

/// A slot of 94 blocks, some of them on the next address: no holder begins where there are few.
#[test]
fn a_first_block_is_on_the_address_with_most_free_blocks() {
    let addresses = (1..=3).map(|last| Ipv4Addr::new(198, 19, 0, last)).collect();
    let spec = PoolSpec::new(PoolId(0), addresses, 32, 40).unwrap().with_second_address(false);
    for slot in (0..32).map(SlotId) {
        let run = spec.blocks_of(slot);
        let on =
            |address| run.clone().filter(|block| spec.block_start(*block).0 == address).count();
        let mut pool = SlotPool::new(&spec, slot);
        let [a, b, c, d, ..] = pool.take(&spec, &wish(1, 17, 2), 0, 77).unwrap();
        assert!(on(Ipv4Addr::new(a, b, c, d)) * 2 >= run.len(), "{slot}: {run:?}");
    }
}

/// Makes a take. Some of them ask for a certain port.
fn wanted(what: u8, holder: u8, like: u16) -> Take {
    let [high, low] = (1024 + like % 8192).to_be_bytes();
    let wish = match what {
        1 => Wish::Rather([0, 0, 0, 0, high, low]),
        2 => Wish::Only([198, 19, 0, 1, high, low]),
        _ => Wish::Any,
    };
    Take { wish, ..self::wish(holder, [6, 17, 1][usize::from(like % 3)], like) }
}

proptest! {
    #[test]
    fn no_port_has_two_holders_and_none_is_lost(
        steps in prop::collection::vec((0_u8..10, 0_u8..4, any::<u16>(), any::<u64>()), 1..400),
    ) {
        let spec = spec(400, 2);
        let mut pool = SlotPool::new(&spec, SlotId(3));
        let mut live: Vec<(u8, u8, [u8; 6])> = Vec::new();
        let mut resting: Vec<(u64, u8, [u8; 6])> = Vec::new();
        let mut now = 0;
        for (what, holder, like, seed) in steps {
            now += seed % 20_000;
            let protocol = [6, 17, 1][usize::from(like % 3)];
            match what {
                0..6 => if let Ok(got) = pool.take(&spec, &wanted(what, holder, like), now, seed) {
                    resting.retain(|(until, ..)| *until > now);
                    prop_assert!(!live.iter().any(|(_, p, e)| (*p, *e) == (protocol, got)));
                    prop_assert!(!resting.iter().any(|(_, p, e)| (*p, *e) == (protocol, got)));
                    if what == 0 {
                        let before = pool.clone();
                        pool.undo_take(&spec, protocol, got);
                        let again = pool.take(&spec, &wanted(what, holder, like), now, seed);
                        prop_assert_eq!(again, Ok(got));
                        prop_assert_eq!(&pool, &before);
                    }
                    live.push((holder, protocol, got));
                },
                _ if !live.is_empty() => {
                    let (_, protocol, got) = live.swap_remove(seed as usize % live.len());
                    let until = now + PORT_HOLD_DOWN_MS;
                    prop_assert_eq!(pool.give_back(&spec, protocol, got, now), Some(until));
                    resting.push((now + PORT_HOLD_DOWN_MS, protocol, got));
                }
                _ => {}
            }
            pool.release_rested(now);
            resting.retain(|(until, ..)| *until > now);
            let counts = pool.counts();
            prop_assert_eq!(counts.live, live.len() as u64);
            prop_assert_eq!(counts.resting, resting.len() as u64);
        }
        let blocks = pool.blocks().collect();
        let rest = pool.resting().clone();
        let copy = SlotPool::new(&spec, SlotId(3)).with_parts(&spec, blocks, rest);
        prop_assert_eq!(copy.as_ref(), Some(&pool));
        pool.release_rested(u64::MAX);
        for (_, protocol, got) in live {
            pool.give_back(&spec, protocol, got, 0);
        }
        pool.release_rested(u64::MAX);
        prop_assert_eq!(pool, SlotPool::new(&spec, SlotId(3)));
    }
}

proptest! {
    #[test]
    fn each_set_bit_of_a_word_is_found_by_its_number(bits: u64, mask: u64) {
        for word in [bits, bits & mask, bits | mask, u64::MAX, 1 << (bits % 64)] {
            prop_assert_eq!(CountedBits::new(word).count(), u64::from(word.count_ones()));
            for (nth, bit) in (0..).zip((0..64).filter(|bit| word >> bit & 1 == 1)) {
                prop_assert_eq!(CountedBits::new(word).nth(nth), bit);
            }
        }
    }
}
