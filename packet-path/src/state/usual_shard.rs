//! The *usual shard* of a pipe: the local shard that all recent packets of known flows were for.
//!
//! Most nodes own one shard and get only its packets. Their pipes check cached flows in its table
//! at once, without the way from slot to shard to replica.
//!
//! **Invariant:** A wrong guess costs only time. Each check needs the shard's lease, and the table
//! confirms only entries of slots that it holds. Test:
//! `a_usual_shard_needs_its_lease_and_the_slot`.

use super::cluster::LocalShard;
use nearstate_store::{ShardId, SlotId, Spot, TableReader, Tally, Time};

/// Checks in a row at one shard, after which it is the usual one. A packet of another shard then
/// waits for memory without a prefetch, so such packets must be rare.
const CHECKS_IN_A_ROW: u32 = 256;

/// See the module documentation.
pub(super) struct UsualShard {
    replica: Option<LocalShard>,
    /// The shard of the last check that went by the map, and the checks in a row before it.
    candidate: ShardId,
    checks: u32,
}

impl UsualShard {
    /// No shard is usual.
    pub(super) const NONE: Self = Self { replica: None, candidate: ShardId(0), checks: 0 };

    /// Returns the table of the usual shard. Only for prefetches.
    #[inline(always)]
    pub(super) fn table(&self) -> Option<&TableReader> {
        self.replica.as_ref().map(|replica| &replica.reader)
    }

    /// Checks entries in the usual shard, and returns the end of its lease. After `None` the caller
    /// must ask the shard that the map names.
    #[inline(always)]
    pub(super) fn look_again(
        &mut self,
        (now, tally): (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<Time> {
        let LocalShard { reader, lease } = self.replica.as_ref()?;
        let slot = spots.first()?.slot();
        let until = lease.until();
        if now < until && reader.look_again(slot, (spots, alive), (now, tally)) {
            return Some(until);
        }
        self.doubt(now, slot);
        None
    }

    /// Forgets the usual shard after a failed check, unless only an entry has changed.
    #[cold]
    fn doubt(&mut self, now: Time, slot: SlotId) {
        self.replica.take_if(|usual| !(usual.lease.is_valid(now) && usual.reader.holds(slot)));
    }

    /// Counts a check that went by the map, at this node's replica of a shard if it has one.
    #[inline(always)]
    pub(super) fn note(&mut self, now: Time, shard: ShardId, replica: Option<&LocalShard>) {
        // No branch, because packets of several shards come in random order.
        self.checks = self.checks.wrapping_add(1) * u32::from(shard == self.candidate);
        self.candidate = shard;
        if self.checks == CHECKS_IN_A_ROW {
            self.choose(now, replica);
        }
    }

    #[cold]
    fn choose(&mut self, now: Time, replica: Option<&LocalShard>) {
        self.replica = replica.filter(|replica| replica.lease.is_valid(now)).cloned();
        self.checks = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::shard::lease::LeaseCell;
    use nearstate_store::{Key, Region, RegionIdentity, Table, Value, Version};
    use std::sync::Arc;

    const SHARD: ShardId = ShardId(1);
    const SLOT: SlotId = SlotId(5);
    const KEY: Key = Key([1, 2, 3, 4, 5]);
    const NOW: Time = Time(1_000);
    const UNTIL: Time = Time(2_000);

    /// Returns an owner's table with one entry, its replica, and the spot of the entry.
    fn owner() -> (Table, LocalShard, Spot) {
        let region = Arc::new(Region::anonymous(Table::bytes_for(300).unwrap()).unwrap());
        let identity = RegionIdentity { cluster: 1, shard: SHARD };
        let mut table = Table::format(region, identity, 300, 3).unwrap();
        table.set_held(SLOT, true);
        table.put(&KEY, &Value([0; 8]), Version(1), SLOT).unwrap();
        let replica = LocalShard { reader: table.reader(), lease: Arc::new(LeaseCell::none()) };
        replica.lease.set(UNTIL);
        let spot = replica.reader.spot(&KEY, table.get(&KEY).unwrap().stamp()).unwrap();
        (table, replica, spot)
    }

    fn after_checks(shards: impl Iterator<Item = ShardId>, replica: &LocalShard) -> UsualShard {
        let mut usual = UsualShard::NONE;
        shards.for_each(|shard| usual.note(NOW, shard, Some(replica)));
        usual
    }

    #[test]
    fn a_usual_shard_needs_its_lease_and_the_slot() {
        type Change = fn(&mut Table, &LeaseCell);
        let rows: [(&str, Change, bool); 4] = [
            ("the lease is over", |_, lease| lease.set(NOW), false),
            ("the lease was given up", |_, lease| lease.set(Time(0)), false),
            ("the slot has left", |table, _| table.set_held(SLOT, false), false),
            ("the entry is gone", |table, _| assert!(table.remove(&KEY).is_some()), true),
        ];
        for (what, change, stays_usual) in rows {
            let (mut table, replica, spot) = owner();
            let mut usual = after_checks((0..=CHECKS_IN_A_ROW).map(|_| SHARD), &replica);
            let seen = (NOW, Tally::packet(64));
            assert_eq!(usual.look_again(seen, &[spot], 1), Some(UNTIL));
            change(&mut table, &replica.lease);
            assert_eq!(usual.look_again(seen, &[spot], 1), None, "{what}");
            assert_eq!(usual.table().is_some(), stays_usual, "{what}");
        }
    }

    #[test]
    fn no_shard_is_usual_among_packets_of_several_or_without_a_lease() {
        let (_table, replica, _) = owner();
        let mixed = (0..10_000).map(|check| ShardId(1 + u16::from(check % 100 == 0)));
        assert!(after_checks(mixed, &replica).table().is_none());
        replica.lease.set(Time(0));
        assert!(after_checks((0..10_000).map(|_| SHARD), &replica).table().is_none());
    }
}
