//! The parking place: a bounded set of packets that wait for the store.
//!
//! A packet keeps its place and its [`Token`] until it leaves or is dropped. The token includes the
//! generation of the place, so an answer that comes later matches no packet.
//!
//! Allocates only at creation. Never decides what happens to a packet.

use crate::extension::READS_MAX;
use crate::frame::Frame;
use crate::packet::parsed::Parsed;
use crate::pipe::fragments::Work;
use crate::pipe::settings_check::MarkerNeed;
use crate::pipe::walk::Counted;
use crate::pipe::{COMMIT_GIVE_UP_NS, GIVE_UP_NS, SHARD_SHARE};
use crate::state_access::Token;
use arrayvec::ArrayVec;
use nearstate_store::{Entry, Key, KeyHash, SlotId, Time};

/// What a parked packet waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// For an earlier packet of its flow, or for its turn to be processed.
    Waiting,
    /// For the answer to a read of this key.
    Reading(Key),
    /// For its transaction.
    Committing {
        /// When the transaction was sent.
        since: Time,
    },
    /// For a retry.
    Retrying,
    /// For the first fragment of its datagram.
    Early,
}

/// A completed read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer {
    pub(super) key: Key,
    pub(super) entry: Option<Entry>,
    pub(super) valid_until: Time,
    /// Number of packets parked before the read was requested.
    pub(super) parked_before: u64,
}

/// A received packet before any change.
#[derive(Debug)]
pub(super) struct Arrived {
    pub(super) frame: Frame,
    pub(super) parsed: Parsed,
    pub(super) slot: SlotId,
    pub(super) counted: Counted,
    pub(super) work: Work,
}

/// A parked packet.
#[derive(Debug)]
pub(super) struct Parked {
    pub(super) arrived: Arrived,
    /// The first key that the packet reads, once it is known.
    pub(super) first_key: Option<Key>,
    /// The stage of [`super::Stages::first_key`], if that has returned `first_key` for this chain.
    pub(super) first_stage: Option<u8>,
    /// Hash of `first_key`, if the packet has a `first_stage`.
    pub(super) hash: KeyHash,
    /// When the packet was parked.
    pub(super) since: Time,
    /// Serial number of the packet, counted over all parked packets.
    pub(super) number: u64,
    pub(super) phase: Phase,
    /// Number of transactions sent for the packet.
    pub(super) transactions: u8,
    /// Number of retries.
    pub(super) tries: u16,
    /// Number of packets parked before the pending read was requested.
    pub(super) parked_before: u64,
    /// The version of the settings that the slot's marker had before all reads of the packet, or 0.
    pub(super) marked_version: u64,
    pub(super) marker: MarkerNeed,
}

impl Parked {
    /// Sets the packet's slot. What it knows of another slot's marker does not hold there.
    pub(super) fn move_to(&mut self, slot: SlotId) {
        if core::mem::replace(&mut self.arrived.slot, slot) != slot {
            self.marked_version = 0;
        }
    }
}

/// Completed reads of a packet, so that it does not wait for them again. One is that of the marker.
pub(super) type Answers = ArrayVec<Answer, { READS_MAX + 1 }>;

impl Answer {
    /// Adds the read to a packet's answers. If there is no room, the oldest answer is removed.
    pub(super) fn keep_in(&self, answers: &mut Answers) {
        answers.retain(|kept| kept.key != self.key);
        if answers.is_full() {
            answers.remove(0);
        }
        answers.push(*self);
    }

    /// Returns the answer for a key if its lease is still valid.
    #[inline]
    pub(super) fn find<'a>(answers: &'a Answers, now: Time, key: &Key) -> Option<&'a Self> {
        answers.iter().find(|kept| kept.key == *key && kept.valid_until >= now)
    }
}

#[derive(Debug)]
struct Place {
    generation: u32,
    /// Shard of the parked packet when it was inserted.
    shard: u16,
    parked: Option<Parked>,
}

/// The parking place. See the module documentation.
#[derive(Debug)]
pub(super) struct Parking {
    places: Box<[Place]>,
    /// Answers of the packet in each place. Separate from `places`, because they are large and
    /// mostly empty.
    answers: Box<[Answers]>,
    free: Vec<u32>,
    /// Number of packets of each shard.
    of_shard: Box<[u32; SHARD_COUNTERS]>,
    /// Number of packets parked so far.
    parked_total: u64,
}

/// Shards are counted by their number modulo this, which is higher than any shard number.
const SHARD_COUNTERS: usize = 128;
const _: () = assert!(SHARD_COUNTERS > crate::config::node::SHARDS_MAX as usize);

/// A token that matches no packet.
pub(super) const NO_TOKEN: Token = Token(u64::MAX);

impl Parking {
    pub(super) fn new(places: usize) -> Self {
        assert!(places < u32::MAX as usize, "place numbers have 32 bits");
        let place = |_| Place { generation: 0, shard: 0, parked: None };
        Self {
            places: (0..places).map(place).collect(),
            answers: (0..places).map(|_| Answers::new()).collect(),
            free: (0..places as u32).rev().collect(),
            of_shard: Box::new([0; SHARD_COUNTERS]),
            parked_total: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) const fn places(&self) -> usize {
        self.places.len()
    }

    /// Returns the number of packets parked so far, which [`Answer::parked_before`] refers to.
    pub(super) const fn parked_total(&self) -> u64 {
        self.parked_total
    }

    fn token(&self, place: u32) -> Token {
        Token(u64::from(self.places[place as usize].generation) << 32 | u64::from(place))
    }

    /// Returns the token of the next packet to be parked, or [`NO_TOKEN`] if there is no room.
    #[inline]
    pub(super) fn next_token(&self) -> Token {
        self.free.last().map_or(NO_TOKEN, |place| self.token(*place))
    }

    /// Invalidates the token that the next packet would have had.
    pub(super) fn invalidate_next_token(&mut self) {
        if let Some(place) = self.free.last() {
            let generation = &mut self.places[*place as usize].generation;
            *generation = generation.wrapping_add(1);
        }
    }

    /// Returns the token of the packet in a place.
    pub(super) fn token_of(&self, place: u32) -> Token {
        debug_assert!(self.places[place as usize].parked.is_some());
        self.token(place)
    }

    /// Whether there is no room for a packet of this shard. `None` stands for the only shard, which
    /// may use all places.
    #[inline]
    pub(super) fn is_full(&self, shard: Option<usize>) -> bool {
        let most = self.places.len().div_ceil(SHARD_SHARE);
        let has_share = |shard: usize| self.of_shard[shard % SHARD_COUNTERS] as usize >= most;
        self.free.is_empty() || shard.is_some_and(has_share)
    }

    /// Parks a packet and returns its place. The caller must check that there is room.
    #[inline(always)]
    pub(super) fn insert(&mut self, mut parked: Parked, shard: usize) -> u32 {
        let place = self.free.pop().expect("a free place");
        self.parked_total += 1;
        parked.number = self.parked_total;
        let shard = shard % SHARD_COUNTERS;
        self.of_shard[shard] += 1;
        let slot = &mut self.places[place as usize];
        (slot.shard, slot.parked) = (shard as u16, Some(parked));
        self.answers[place as usize].clear();
        place
    }

    /// Removes a packet. Its token matches no packet afterwards.
    #[inline(always)]
    pub(super) fn remove(&mut self, place: u32) -> Arrived {
        let slot = &mut self.places[place as usize];
        slot.generation = slot.generation.wrapping_add(1);
        self.of_shard[usize::from(slot.shard)] -= 1;
        self.free.push(place);
        slot.parked.take().expect("a parked packet").arrived
    }

    /// Returns the packet in a place.
    #[inline]
    pub(super) fn get_mut(&mut self, place: u32) -> &mut Parked {
        self.places[place as usize].parked.as_mut().expect("an occupied place")
    }

    /// Does the same without the right to change it.
    #[inline]
    pub(super) fn get(&self, place: u32) -> &Parked {
        self.places[place as usize].parked.as_ref().expect("an occupied place")
    }

    /// Returns the answers of the packet in a place.
    pub(super) fn answers(&self, place: u32) -> &Answers {
        &self.answers[place as usize]
    }

    /// Forgets what the packets know about the chain, when the pipe takes another one.
    pub(super) fn forget_chain(&mut self, slot_of: impl Fn(&Arrived) -> SlotId) {
        for parked in self.places.iter_mut().filter_map(|place| place.parked.as_mut()) {
            parked.first_stage = None;
            // Services, backends and forwards decide on slots.
            if matches!(parked.arrived.work, Work::Packet | Work::FirstFragment) {
                parked.move_to(slot_of(&parked.arrived));
            }
        }
    }

    /// Returns the answers of the packet in a place.
    pub(super) fn answers_mut(&mut self, place: u32) -> &mut Answers {
        &mut self.answers[place as usize]
    }

    /// Returns the packet in a place and its answers.
    #[inline]
    pub(super) fn both_mut(&mut self, place: u32) -> (&mut Parked, &mut Answers) {
        let parked = self.places[place as usize].parked.as_mut().expect("an occupied place");
        (parked, &mut self.answers[place as usize])
    }

    /// Copies the answers of a packet that leaves to the packet that waited for it. Copies only
    /// reads that were requested after the waiting packet arrived, because it must not see older
    /// state.
    pub(super) fn inherit_answers(&mut self, waiter: u32, from: u32) {
        let number = self.get_mut(waiter).number;
        let both = self.answers.get_disjoint_mut([waiter as usize, from as usize]);
        let [own, others] = both.expect("two different places");
        for answer in others.iter().filter(|answer| answer.parked_before >= number) {
            answer.keep_in(own);
        }
    }

    /// Returns the place of the packet with this token, if it is still parked.
    #[inline]
    pub(super) fn find(&self, token: Token) -> Option<u32> {
        let place = token.0 as u32;
        let found = self.places.get(place as usize)?;
        let same = found.parked.is_some() && u64::from(found.generation) == token.0 >> 32;
        same.then_some(place)
    }

    /// Returns the first place, starting at `from`, with a packet that has waited too long for an
    /// answer.
    pub(super) fn next_timed_out(&self, from: u32, now: Time) -> Option<u32> {
        let has_timed_out = |parked: &Parked| match parked.phase {
            Phase::Reading(_) => now.since_ns(parked.since) >= GIVE_UP_NS,
            Phase::Committing { since } => now.since_ns(since) >= COMMIT_GIVE_UP_NS,
            // Packets that wait for others depend on them, and retries have their own timeout.
            Phase::Waiting | Phase::Retrying | Phase::Early => false,
        };
        let mut places = self.places.iter().skip(from as usize);
        let found = places.position(|place| place.parked.as_ref().is_some_and(has_timed_out))?;
        Some(from + found as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::parsed::Parsed;

    #[test]
    fn packets_of_one_shard_leave_room_for_other_shards() {
        let mut parking = Parking::new(4);
        let parked = || Parked {
            marked_version: 0,
            marker: MarkerNeed::Required,
            arrived: Arrived {
                frame: Frame::new(),
                parsed: Parsed::BLANK,
                slot: SlotId(0),
                counted: Counted::default(),
                work: Work::Packet,
            },
            first_key: None,
            first_stage: None,
            hash: KeyHash::UNKNOWN,
            since: Time(0),
            number: 0,
            phase: Phase::Waiting,
            transactions: 0,
            tries: 0,
            parked_before: 0,
        };
        let first = parking.insert(parked(), 1);
        parking.insert(parked(), 1);
        assert!(parking.is_full(Some(1)) && !parking.is_full(Some(2)) && !parking.is_full(None));
        parking.remove(first);
        assert!(!parking.is_full(Some(1)));
        parking.insert(parked(), 2);
        parking.insert(parked(), 2);
        assert!(parking.is_full(Some(2)) && !parking.is_full(Some(1)));
    }
}
