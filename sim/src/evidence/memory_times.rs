//! Dates each read in another process's memory by the state that it found there.
//!
//! A simulated process that is held up does all its work at once, with later times than the others
//! have reached. A one-sided read in between finds that later state. A real read finds it only if
//! it lasts until then, so its record must end no earlier.

use super::record::{ReadRecord, Record, Way};
use nearstate_store::{NodeId, ShardId, Term, Time};
use std::collections::BTreeMap;

/// The time of each replica's memory in one cluster.
#[derive(Debug, Default)]
pub(crate) struct MemoryTimes {
    owners: BTreeMap<(ShardId, Term), NodeId>,
    /// When a replica began to apply its newest entry.
    changed: BTreeMap<(ShardId, NodeId), Time>,
}

impl MemoryTimes {
    /// Takes a node's record in the order of execution, and returns it with the right times.
    pub(crate) fn date(&mut self, node: NodeId, record: Record) -> Record {
        match record {
            Record::Owner { shard, term, .. } => _ = self.owners.insert((shard, term), node),
            Record::Entered { at, shard, .. } => _ = self.changed.insert((shard, node), at),
            Record::Read(read) if read.way == Way::Mapped => {
                let owner = self.owners.get(&(read.shard, read.term));
                let changed = owner.and_then(|owner| self.changed.get(&(read.shard, *owner)));
                let to = changed.map_or(read.to, |changed| read.to.max(*changed));
                return Record::Read(ReadRecord { to, ..read });
            }
            _ => {}
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::{KeyNumber, Seen};
    use nearstate_store::LogIndex;

    const OWNER: NodeId = NodeId(1);
    const FOLLOWER: NodeId = NodeId(2);
    const READER: NodeId = NodeId(3);
    const SHARD: ShardId = ShardId(1);

    fn entered(shard: ShardId, at: u64) -> Record {
        Record::Entered { at: Time(at), shard, index: LogIndex(1) }
    }

    fn read(way: Way, to: u64) -> Record {
        let from = Time(10);
        let to = Time(to);
        let key = KeyNumber(4);
        let seen = Seen::Nothing;
        Record::Read(ReadRecord { from, to, key, shard: SHARD, way, seen, term: Term(1) })
    }

    #[test]
    fn a_read_lasts_longer_only_if_it_finds_a_later_state_of_its_owner() {
        let mut times = MemoryTimes::default();
        times.date(OWNER, Record::Owner { at: Time(1), shard: SHARD, term: Term(1) });
        times.date(OWNER, entered(SHARD, 5));
        times.date(OWNER, entered(ShardId(2), 40));
        times.date(FOLLOWER, entered(SHARD, 50));
        assert_eq!(times.date(READER, read(Way::Mapped, 11)), read(Way::Mapped, 11));

        times.date(OWNER, entered(SHARD, 40));
        assert_eq!(times.date(READER, read(Way::Mapped, 11)), read(Way::Mapped, 40));
        assert_eq!(times.date(READER, read(Way::Mapped, 41)), read(Way::Mapped, 41));
        for way in [Way::Local, Way::Asked, Way::Tcp] {
            assert_eq!(times.date(READER, read(way, 11)), read(way, 11));
        }
    }
}
