//! A client's reads in its own node's replica, while another node owns the shard.

use super::{Client, index_of, seen};
use crate::evidence::follower_checks::Witness;
use crate::evidence::{KeyNumber, Kind, ReadRecord, Way};
use nearstate_store::{Entry, Tally, Time};

/// Time for which a client keeps an entry alive: well beyond its lifetime and the owner's patience.
const KEEPS_MS: u64 = 4_500;
/// A client takes another entry if it has not found the kept one for this time.
const GONE_MS: u64 = 500;
/// One of this many turns of such a client reads the kept entry.
const KEEPS_ONE_OF: u64 = 16;

/// How a client reads as a follower.
#[derive(Debug, Default)]
pub(super) struct AtFollower {
    /// The time of its first such read, by the common clock; `None`: it makes none.
    from: Option<Time>,
    witness: Option<Witness>,
    kept: Option<Kept>,
}

/// An expiring entry that a client keeps alive by its reads, with times of the common clock.
#[derive(Clone, Copy, Debug)]
struct Kept {
    key: KeyNumber,
    since: Time,
    found: Time,
}

impl Client {
    /// Makes a client that also reads its node's replicas of shards that other nodes own.
    #[must_use]
    pub fn that_reads_replicas(mut self) -> Self {
        self.at_follower.from = Some(Time(0));
        self
    }

    /// Makes a client that begins such reads at a time of the common clock, and has them checked.
    pub(crate) fn that_reads_replicas_from(self, from: Time, witness: Witness) -> Self {
        let at_follower = AtFollower { from: Some(from), witness: Some(witness), kept: None };
        Self { at_follower, ..self }
    }

    /// Decides whether the next read at a node that is no owner tries its replica first.
    pub(super) fn tries_replica(&mut self, at: Time) -> bool {
        self.at_follower.from.is_some_and(|from| at >= from) && self.dice.below(3) > 0
    }

    /// Reads as a pipe at a follower does. After `None` the client must read at the owner.
    pub(super) fn read_replica(&mut self, key: KeyNumber) -> Option<Entry> {
        let shard = self.shard_of(key);
        let reader = &self.place.replicas[index_of(shard)].reader;
        reader.want_replica_lease();
        let (now, from) = self.place.recorder.look();
        let is_kept = self.at_follower.kept.is_some_and(|kept| kept.key == key);
        let wanted = key.key();
        let mut entry = Entry::BLANK;
        let hashed = (&wanted, reader.hash(&wanted));
        let marks = is_kept.then_some(Tally::ZERO);
        let until = reader.get_as_follower(now, key.slot(), hashed, marks, &mut entry)?;
        if let Some(witness) = &self.at_follower.witness {
            witness.read(shard, &wanted, &entry);
            if is_kept {
                witness.marked(&entry);
            }
        }
        if let Some(kept) = self.at_follower.kept.as_mut().filter(|_| is_kept) {
            kept.found = from;
        } else if self.only_reads && key.kind() == Kind::Mortal {
            self.at_follower.kept.get_or_insert(Kept { key, since: from, found: from });
        }
        let (now, to) = self.place.recorder.look();
        if now >= until {
            return None;
        }
        let way = Way::Local;
        let seen = seen(key, Some(&entry));
        let term = ReadRecord::AT_FOLLOWER;
        self.told(ReadRecord { from, to, key, shard, way, seen, term });
        Some(entry)
    }

    /// Occasionally reads the entry that this client keeps alive.
    pub(super) fn keep_alive(&mut self, at: Time) {
        let is_over =
            |kept: &mut Kept| at >= kept.since.plus_ms(KEEPS_MS).min(kept.found.plus_ms(GONE_MS));
        self.at_follower.kept.take_if(is_over);
        if let Some(Kept { key, .. }) = self.at_follower.kept
            && self.dice.below(KEEPS_ONE_OF) == 0
        {
            self.read_replica(key);
        }
    }
}
