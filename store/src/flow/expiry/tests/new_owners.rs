//! Tests of expiry with owners and shards that change more often than once in a lifetime.

use super::*;
use crate::flow::move_steps::{MoveEntry, MoveReply, Step, TakeOut, TakenOut};

const TTL_S: u32 = 240;
const OWNER_S: u32 = 50;
const SLOT: SlotId = SlotId(1);

impl Shard {
    /// Does the upkeep of some seconds. Returns the keys that expired.
    fn serve(&mut self, seconds: u32) -> Vec<Key> {
        let mut expired = self.upkeep();
        for _ in 0..seconds * 4 {
            self.time_ms += 250;
            expired.extend(self.upkeep());
        }
        expired
    }

    fn lose_owner(&mut self) {
        self.change_owner(1 - self.owner);
    }

    fn step(&mut self, number: u64, step: Step) {
        self.index += 1;
        let payload = MoveEntry { time_ms: self.time_ms, number, step }.encode();
        for machine in &mut self.replicas {
            let reply = machine.apply(LogIndex(self.index), &payload);
            assert_eq!(reply, Reply::System(MoveReply::Done.encode()));
        }
    }

    /// Moves the slot to a shard with another time and an old owner, and goes on with that shard.
    fn move_slot(&mut self) {
        let mut target = Self::new(2, 200);
        (target.time_ms, target.serial) = (self.time_ms + 3_600_000, self.serial);
        target.replicas.iter_mut().for_each(|it| it.slots.remove(SLOT));
        let number = self.replicas[0].moving.over + 1;
        self.step(number, Step::Seal { slot: SLOT, to: ShardId(2) });
        let asks = [TakeOut::Watch(SLOT), TakeOut::Pools { number }, TakeOut::Next];
        let taken = asks.map(|ask| self.replicas[self.owner].take_out(ask));
        let [_, TakenOut::Pools(pools), TakenOut::Piece(mut last, true)] = taken else {
            panic!("{taken:?}");
        };
        last.pools = pools;
        target.step(number, Step::Begin { attempt: 1, slot: SLOT });
        target.step(number, Step::Show { attempt: 1, pieces: 0, last: *last });
        target.step(number, Step::Adopt { attempt: 1 });
        *self = target;
    }

    fn move_slot_at_level_3(&mut self) {
        self.replicas[self.owner].moves.allow_idle_times();
        self.move_slot();
    }
}

const CHANGES: [fn(&mut Shard); 2] = [Shard::lose_owner, Shard::move_slot_at_level_3];

#[test]
fn unused_mappings_expire_although_no_owner_lasts_a_lifetime() {
    for change in CHANGES {
        let mut shard = Shard::new(2, 200);
        shard.write(&[put(key(ALONE, 1), TTL_S)]);
        for number in 0..40_u16 {
            let mut mapping = take(number);
            let Write::Put { ttl_s, .. } = &mut mapping[1] else { panic!("{mapping:?}") };
            *ttl_s = TTL_S;
            assert!(matches!(shard.write(&mapping), Outcome::Committed(_)));
            assert!(number % 4 != 0 || shard.packet(&key(ALONE, 1)), "a quiet flow stays");
            let oldest = number.checked_sub((3 * TTL_S / OWNER_S) as u16);
            assert_eq!(shard.serve(OWNER_S), Vec::from_iter(oldest.map(|it| key(OUT, it))));
            change(&mut shard);
        }
        assert_eq!(shard.replicas[shard.owner].pool_check().unwrap().live, 14);
    }
}

#[test]
fn a_flow_outlasts_two_owners_that_each_lose_its_only_packet() {
    for change in CHANGES {
        let mut shard = Shard::new(2, 200);
        // The partner's timer must not end the pair either.
        shard.write(&[put(key(LEFT, 1), 10), put(key(RIGHT, 1), TTL_S)]);
        for _ in 0..2 {
            assert_eq!(shard.serve(TTL_S - 1), []);
            assert!(shard.packet(&key(RIGHT, 1)));
            change(&mut shard);
        }
        assert_eq!(shard.serve(TTL_S), []);
        assert_eq!((shard.serve(1).len(), shard.len()), (1, 0));
    }
}

#[test]
fn flows_have_time_to_send_again_after_a_long_outage() {
    let mut shard = Shard::new(2, 200);
    shard.write(&[put(key(ALONE, 1), TTL_S), put(key(ALONE, 2), TTL_S)]);
    shard.time_ms += 3_600_000;
    shard.lose_owner();
    assert_eq!(shard.serve(30), []);
    assert!(shard.packet(&key(ALONE, 1)));
    assert_eq!(shard.serve(1), [key(ALONE, 2)]);
    assert_eq!(shard.serve(TTL_S - 1), []);
}

#[test]
fn below_level_3_a_move_copies_no_idle_times() {
    let mut shard = Shard::new(2, 200);
    shard.write(&[put(key(ALONE, 1), TTL_S)]);
    shard.serve(OWNER_S);
    shard.move_slot();
    let (_, life) = shard.replicas[0].table.get_living(&key(ALONE, 1)).unwrap();
    assert_eq!(life, Life::new(TTL_S, shard.time_ms));
}
