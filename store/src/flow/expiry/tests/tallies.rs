//! Packet counts: from the owner that counts to every replica.

use super::*;

/// Packets and bytes that a replica knows.
fn totals(machine: &FlowMachine, key: &Key) -> (u64, u64) {
    let Value([.., packets, bytes]) = machine.table.get(key).unwrap().value;
    (packets, bytes)
}

#[test]
fn packet_counts_reach_every_replica_within_their_time_and_add_up() {
    let mut shard = Shard::new(2, 100);
    let keys: Vec<Key> = (1..60).map(|number| key(ALONE, number)).collect();
    for key in &keys {
        shard.write(&[put(*key, 800)]);
    }
    shard.write(&[put(key(ALONE, 60), 0)]);
    let version = shard.replicas[1].table.get(&keys[0]).unwrap().version;
    let passes = u64::from(TALLY_PASSES);
    let mut most = 0;
    for round in 1..=3 {
        for (number, key) in (1..).zip(&keys) {
            assert!(shard.counted_packet(key, Tally::packet(100)));
            assert!(shard.counted_packet(key, Tally::packet(number)));
        }
        assert!(
            shard.counted_packet(&key(ALONE, 60), Tally::packet(1)),
            "entries without a lifetime count too"
        );
        // A pass ends at the first call after its time.
        for _ in 0..passes * 6 {
            shard.time_ms += SOFT.within_ms / 5;
            let work = shard.work(true);
            most = most.max(work.seen.len());
            shard.propose(work);
        }
        for machine in &shard.replicas {
            for (number, key) in (1..).zip(&keys) {
                assert_eq!(totals(machine, key), (2 * round, round * (100 + number)));
            }
            assert_eq!(totals(machine, &key(ALONE, 60)), (round, round));
        }
        assert_eq!(shard.work(true).seen, [], "once");
    }
    assert!(most < keys.len() / 2, "each call reports only a part: {most}");
    assert_eq!(shard.replicas[1].table.get(&keys[0]).unwrap().version, version, "no new version");
    assert_eq!(shard.replicas[0].state_hash(), shard.replicas[1].state_hash());
    // A put by a client that read older totals leaves the totals unchanged.
    shard.write(&[put(keys[0], 800)]);
    assert_eq!(totals(&shard.replicas[1], &keys[0]), (6, 303));
    // An entry that is deleted and made again counts from zero.
    shard.write(&[Write::Delete(keys[0])]);
    shard.write(&[put(keys[0], 800)]);
    assert_eq!(totals(&shard.replicas[1], &keys[0]), (0, 0));
}

#[test]
fn an_owner_reports_all_counts_before_a_transfer_and_loses_unreported_ones_if_it_fails() {
    let mut shard = Shard::new(2, 100);
    shard.write(&[put(key(ALONE, 1), 800), put(key(ALONE, 2), 800)]);
    assert!(shard.counted_packet(&key(ALONE, 1), Tally::packet(70)));
    let clock = UpkeepClock { time_ms: shard.time_ms, now: shard.now(0), term: Term(1) };
    let mut work = Upkeep { tells_all_from: Some(0), ..Upkeep::new() };
    shard.replicas[0].upkeep(&clock, &mut work);
    assert!(!work.is_more, "one call reports a small table");
    shard.propose(work);
    assert!(shard.counted_packet(&key(ALONE, 2), Tally::packet(90)));
    shard.change_owner(1);
    assert_eq!(totals(&shard.replicas[1], &key(ALONE, 1)), (1, 70));
    assert_eq!(totals(&shard.replicas[1], &key(ALONE, 2)), (0, 0));
    // A large tally is reported in the next pass.
    assert!(shard.counted_packet(&key(ALONE, 2), Tally::new(u64::MAX, 5)));
    let told = (0..12).any(|_| {
        shard.time_ms += SOFT.within_ms / 5;
        shard.work(true).seen.iter().any(|note| note.tally.is_large())
    });
    assert!(told);
}
