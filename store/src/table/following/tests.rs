//! Tests of a follower's lease and stamps, with a real table.

use super::*;
use crate::host::region::Region;
use crate::key::Value;
use crate::table::Table;
use crate::table::reader::RegionIdentity;
use crate::types::{ShardId, Version};

const SLOT: SlotId = SlotId(3);
const CAPACITY: u32 = 256;
const END: Time = Time(1000);

const fn key(number: u64) -> Key {
    Key([1, number, 0, 0, 0])
}

struct Follower {
    table: Table,
    reader: TableReader,
    export: TableExport,
}

impl Follower {
    fn new() -> Self {
        let region = |bytes| Region::anonymous(bytes).unwrap();
        let cells = TableExport::cells_for(CAPACITY).unwrap() as usize;
        let standing = region(TableExport::STANDING_WORDS * 8);
        let export = TableExport::new(standing, region(cells * TableExport::CELL_BYTES));
        let memory = Arc::new(region(Table::bytes_for(CAPACITY).unwrap()));
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let table = Table::format_exported(memory, identity, CAPACITY, 7, Some(export.clone()));
        let table = table.unwrap();
        table.set_held(SLOT, true);
        Self { reader: table.reader(), table, export }
    }

    fn lease(&self, floor: u64, until: Time) -> bool {
        let request = self.reader.following().request().unwrap();
        let grant = ReplicaGrant { floor: LogIndex(floor), until };
        self.reader.following().grant(request, grant, Time(0));
        request.is_first
    }

    fn append(&self, index: u64, number: u64) {
        self.reader.change_notes().unwrap().change(LogIndex(index), &key(number));
    }

    /// Applies an entry that puts a key, with its index as the version.
    fn apply(&mut self, index: u64, number: u64) {
        let following = self.table.following().clone();
        self.table.swap_changing(&mut following.lock());
        self.table.put(&key(number), &Value::ZERO, Version(index), SLOT).unwrap();
        self.table.swap_changing(&mut following.lock());
        self.reader.note_applied(LogIndex(index));
    }

    /// Returns the version that the follower serves. The kernel's view must agree.
    fn serves(&self, number: u64) -> Option<u64> {
        let (key, mut entry) = (key(number), Entry::BLANK);
        let wanted = (&key, KeyHash::UNKNOWN);
        let until = self.reader.get_as_follower(Time(1), SLOT, wanted, None, &mut entry);
        let spot = self.reader.get(&key).and_then(|entry| self.reader.spot(&key, entry.stamp()));
        let stands = spot.is_some_and(|spot| self.export.stands(spot));
        assert_eq!(until.is_some(), stands && Time(1) < self.export.lease_end());
        until.map(|_| entry.version.0)
    }
}

#[test]
fn a_follower_serves_no_key_between_its_append_and_its_apply() {
    let mut follower = Follower::new();
    follower.lease(0, END);
    // The key is not in the table yet, and its insertion must not give it a stamp.
    follower.append(1000, 0);
    follower.apply(1, 0);
    assert_eq!(follower.serves(0), None);
    // Neither may the moves of entries in a table that fills up.
    let changing = (1..u64::from(CAPACITY)).filter(|number| number % 2 == 0);
    changing.for_each(|number| follower.append(1000, number));
    (1..u64::from(CAPACITY)).for_each(|number| follower.apply(1 + number, number));
    assert!(follower.table.stats().displacements > 0);
    for number in 0..u64::from(CAPACITY) {
        assert_eq!(follower.serves(number), (number % 2 == 1).then_some(1 + number));
    }
    follower.append(1001, 1);
    follower.apply(1000, 0);
    assert_eq!([0, 1, 2].map(|number| follower.serves(number)), [Some(1000), None, Some(3)]);
    assert_eq!(follower.serves(999), None, "only the owner answers misses");
    follower.append(1000, 0);
    assert_eq!(follower.serves(0), Some(1000), "a repeated append changes nothing");
}

#[test]
fn a_lease_counts_from_its_floor_and_not_while_the_follower_is_closed() {
    let mut follower = Follower::new();
    follower.apply(1, 0);
    assert!(follower.reader.change_notes().is_none());
    assert!(follower.lease(2, END) && follower.lease(3, Time(2000)));
    assert_eq!(follower.serves(0), None);
    follower.apply(2, 1);
    assert_eq!((follower.serves(0), follower.reader.replica_lease_end()), (Some(1), END));
    assert!(!follower.lease(3, Time(2000)) && follower.export.is_replica_lease());
    follower.reader.change_notes().unwrap().close(LogIndex(4));
    follower.apply(3, 1);
    assert_eq!(follower.serves(0), None);
    follower.apply(4, 1);
    assert_eq!(follower.reader.replica_lease_end(), Time(2000));
}

#[test]
fn a_stop_keeps_changing_keys_and_discards_the_answers_to_earlier_requests() {
    let mut follower = Follower::new();
    follower.apply(1, 0);
    follower.lease(1, END);
    follower.append(2, 0);
    let following = follower.reader.following().clone();
    let early = following.request().unwrap();
    following.stop();
    assert!(following.request().unwrap().is_first);
    following.grant(early, ReplicaGrant { floor: LogIndex(1), until: END }, Time(0));
    assert_eq!(follower.reader.replica_lease_end(), Time(0));
    follower.lease(1, END);
    assert_eq!(follower.serves(0), None);
    assert_eq!((following.begin_install(), following.request()), (END, None));
    follower.reader.note_applied(LogIndex(9));
    assert!(follower.lease(9, END));
    assert_eq!(follower.serves(0), Some(1));
}

#[test]
fn too_many_waiting_changes_close_the_follower() {
    let mut follower = Follower::new();
    follower.apply(1, 0);
    follower.lease(1, END);
    (0..CHANGES_MAX as u64 + 2).for_each(|number| follower.append(2, 1 + number));
    assert_eq!((follower.serves(0), follower.reader.following().closings()), (None, 1));
    follower.apply(2, 1);
    assert_eq!(follower.serves(0), Some(1));
}

#[test]
fn a_key_that_was_changing_before_a_snapshot_is_taken_out_of_service_again() {
    let mut follower = Follower::new();
    follower.apply(1, 0);
    follower.lease(1, END);
    follower.append(5, 0);
    follower.reader.following().begin_install();
    follower.table.put(&key(0), &Value::ZERO, Version(3), SLOT).unwrap();
    follower.reader.note_applied(LogIndex(3));
    follower.lease(5, END);
    follower.append(6, 0);
    follower.apply(5, 1);
    assert_eq!([0, 1].map(|number| follower.serves(number)), [None, Some(5)]);
}
