//! Tests of expiry against the deadlines of a model that knows each packet.

use super::*;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Put(u16, u32),
    PutPair(u16, u32),
    Take(u16),
    Packet(u8, u16),
    Pass(u64),
    Upkeep,
    /// The proposals are collected, time passes, and only then they are sent.
    SlowUpkeep(u64),
    ChangeOwner(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let number = 0..12_u16;
    prop_oneof![
        2 => (number.clone(), 1..40_u32).prop_map(|(number, ttl)| Step::Put(number, ttl)),
        1 => (number.clone(), 1..40_u32).prop_map(|(number, ttl)| Step::PutPair(number, ttl)),
        1 => number.clone().prop_map(Step::Take),
        6 => (ALONE..=OUT, number).prop_map(|(kind, number)| Step::Packet(kind, number)),
        5 => prop_oneof![1..70_u64, 1..3_000_u64, 1..40_000_u64].prop_map(Step::Pass),
        6 => Just(Step::Upkeep),
        1 => (1..5_000_u64).prop_map(Step::SlowUpkeep),
        1 => (0..3_usize).prop_map(Step::ChangeOwner),
    ]
}

/// The real last-seen time of each entry, in the shard's time, and its lifetime.
#[derive(Default)]
struct Truth {
    seen: BTreeMap<Key, (u64, u64)>,
    /// Number of puts that made a new entry.
    born: u64,
    ended: u64,
}

impl Truth {
    /// Forgets the lost packets that came over two lifetimes after the last one in the log. They
    /// still count for lifetimes within a new owner's wait.
    fn forget_late_packets(&mut self, shard: &Shard) {
        for (key, (seen, ttl)) in self.seen.iter_mut().filter(|(_, it)| it.1 > NEW_OWNER_WAIT_MS) {
            let (_, life) = shard.replicas[shard.owner].table.get_living(key).unwrap();
            *seen = (*seen).min(life.seen_ms() + 2 * *ttl);
        }
    }

    /// Checks the end of an entry: neither the entry nor its partner may end early.
    fn end(&mut self, shard: &Shard, key: &Key, proposed_ms: u64) {
        let partner = match key.kind() {
            LEFT | RIGHT => Some(super::key(LEFT + RIGHT - key.kind(), key.ends().0.port)),
            _ => None,
        };
        for key in core::iter::once(*key).chain(partner) {
            let (seen, ttl) = self.seen.remove(&key).expect("an expired entry existed");
            assert!(
                proposed_ms >= seen + ttl,
                "{key:?} expired {} ms early",
                seen + ttl - proposed_ms
            );
            self.ended += 1;
            assert!(shard.replicas[0].table.get(&key).is_none());
        }
    }
}

/// Checks that replicas agree, and that each port in use has an entry.
fn check_replicas(shard: &Shard, truth: &Truth) {
    let hashes: Vec<u64> = shard.replicas.iter().map(Machine::state_hash).collect();
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]));
    let report = shard.replicas[shard.owner].pool_check().unwrap();
    let ports = truth.seen.keys().filter(|key| key.kind() == OUT).count();
    assert_eq!(report.live, ports as u64);
}

/// Checks that all entries end within the allowed time once no packets arrive.
fn check_all_ends(shard: &mut Shard, truth: &mut Truth) {
    let longest = 40_000;
    let end = shard.time_ms + longest + SOFT.within_ms + 3_000;
    while shard.time_ms < end {
        shard.time_ms += 100;
        for key in shard.upkeep() {
            truth.end(shard, &key, shard.time_ms);
        }
    }
    assert_eq!(truth.seen.len(), 0);
    assert_eq!((truth.born, shard.len()), (truth.ended, 0));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// T1: an entry expires at most once and never early, with any changes of owner, and every
    /// unused entry ends. N5: no port leaks.
    #[test]
    fn no_entry_expires_early_or_twice_with_any_changes_of_owner(
        steps in prop::collection::vec(step(), 1..120),
    ) {
        let mut shard = Shard::new(3, 60);
        let mut truth = Truth::default();
        for step in steps {
            let at = shard.time_ms;
            match step {
                Step::Put(number, ttl) => {
                    let key = key(ALONE, number);
                    if matches!(shard.write(&[put(key, ttl)]), Outcome::Committed(_)) {
                        let new = truth.seen.insert(key, (at, u64::from(ttl) * 1000));
                        truth.born += u64::from(new.is_none());
                    }
                }
                Step::PutPair(number, ttl) => {
                    let pair = [key(LEFT, number), key(RIGHT, number)];
                    let writes = pair.map(|key| put(key, ttl));
                    if matches!(shard.write(&writes), Outcome::Committed(_)) {
                        for key in pair {
                            let new = truth.seen.insert(key, (at, u64::from(ttl) * 1000));
                            truth.born += u64::from(new.is_none());
                        }
                    }
                }
                Step::Take(number) => if !truth.seen.contains_key(&key(OUT, number))
                    && matches!(shard.write(&take(number)), Outcome::Committed(_))
                {
                    truth.seen.insert(key(OUT, number), (at, 20_000));
                    truth.born += 1;
                },
                Step::Packet(kind, number) => {
                    let found = shard.packet(&key(kind, number));
                    let known = truth.seen.get_mut(&key(kind, number));
                    prop_assert_eq!(found, known.is_some());
                    if let Some((seen, _)) = known { *seen = at; }
                }
                Step::Pass(ms) => {
                    // The owner does its upkeep during this time.
                    let end = at + ms;
                    while shard.time_ms < end {
                        shard.time_ms = end.min(shard.time_ms + 200);
                        for key in shard.upkeep() { truth.end(&shard, &key, shard.time_ms); }
                    }
                }
                Step::Upkeep => {
                    for key in shard.upkeep() { truth.end(&shard, &key, at); }
                }
                Step::SlowUpkeep(ms) => {
                    let work = shard.work(true);
                    shard.time_ms += ms.min(SOFT.within_ms);
                    for key in shard.propose(work) { truth.end(&shard, &key, at); }
                }
                Step::ChangeOwner(owner) => {
                    shard.change_owner(owner);
                    truth.forget_late_packets(&shard);
                }
            }
            check_replicas(&shard, &truth);
        }
        check_all_ends(&mut shard, &mut truth);
    }
}
