//! The parking place: a bounded set of packets that wait for the store.
//!
//! A packet keeps its place and its [`Token`] until it leaves or is dropped. The token includes the
//! generation of the place, so an answer that comes later matches no packet.
//!
//! Allocates only at creation. Never decides what happens to a packet.

use crate::extension::READS_MAX;
use crate::frame::Frame;
use crate::nf::decisions::Decisions;
use crate::packet::parsed::Parsed;
use crate::pipe::fragments::Work;
use crate::pipe::settings_check::MarkerNeed;
use crate::pipe::walk::Counted;
use crate::pipe::{COMMIT_GIVE_UP_NS, GIVE_UP_NS, SHARD_SHARE};
use crate::state_access::Token;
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
    /// Those of its last pass through the plain loop.
    pub(super) decisions: Decisions,
}

impl Arrived {
    /// Returns a packet that has not passed the chain yet.
    pub(super) fn new(frame: Frame, parsed: Parsed, slot: SlotId, work: Work) -> Self {
        Self { frame, parsed, slot, counted: Counted::default(), work, decisions: Decisions::NONE }
    }
}

/// How far a packet is with a new flow, for the quota and the usage of its tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlowCount {
    Unasked,
    /// The quota has allowed one.
    Admitted,
    /// The changes of its last pass make one.
    Requested,
    /// The store has these changes.
    Submitted,
    Counted,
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
    /// Number of external ports that were taken, and that the packet does not try again.
    pub(super) ports_tried: u8,
    /// Number of retries.
    pub(super) tries: u16,
    /// Number of packets parked before the pending read was requested.
    pub(super) parked_before: u64,
    /// The version of the settings that the slot's marker had before all reads of the packet, or 0.
    pub(super) marked_version: u64,
    pub(super) marker: MarkerNeed,
    pub(super) flow: FlowCount,
}

impl Parked {
    /// Notes whether the store has the changes of the chain now.
    pub(super) fn note_submission(&mut self) {
        if self.flow == FlowCount::Requested && matches!(self.phase, Phase::Committing { .. }) {
            self.flow = FlowCount::Submitted;
        }
    }

    /// Sets the packet's slot. What it knows of another slot's marker does not hold there.
    pub(super) fn move_to(&mut self, slot: SlotId) {
        if core::mem::replace(&mut self.arrived.slot, slot) != slot {
            self.marked_version = 0;
        }
    }
}

/// Most answers of a packet. One is that of the marker.
const ANSWERS_MAX: usize = READS_MAX + 1;

/// Row `n` has answer `n` of each place. A row grows within its capacity when a packet needs it, so
/// the kernel allocates no pages for answers that no packet has had.
type AnswerRows = [Vec<Answer>; ANSWERS_MAX];

/// Completed reads of a packet, oldest first, so that it does not wait for them again.
#[derive(Debug)]
pub(super) struct Answers<'a> {
    rows: &'a mut AnswerRows,
    place: usize,
    count: &'a mut u8,
}

impl Answers<'_> {
    #[inline]
    pub(super) const fn clear(&mut self) {
        *self.count = 0;
    }

    /// Whether only the answers of one read and of the marker have room.
    pub(super) const fn is_nearly_full(&self) -> bool {
        *self.count as usize + 2 >= ANSWERS_MAX
    }

    #[inline]
    fn iter(&self) -> impl Iterator<Item = &Answer> {
        self.rows.iter().take((*self.count).into()).map(|row| &row[self.place])
    }
}

/// The same answers, without the right to change them.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownAnswers<'a> {
    rows: &'a [Vec<Answer>],
    place: usize,
}

impl<'a> KnownAnswers<'a> {
    /// Returns the answer for a key if its lease is still valid.
    #[inline]
    pub(super) fn find(self, now: Time, key: &Key) -> Option<&'a Answer> {
        let mut all = self.rows.iter().map(|row| &row[self.place]);
        all.find(|kept| kept.key == *key && kept.valid_until >= now)
    }
}

impl Answer {
    /// Adds the read to a packet's answers. If there is no room, the oldest answer is removed.
    pub(super) fn keep_in(&self, answers: Answers<'_>) {
        let same = answers.iter().position(|kept| kept.key == self.key);
        let Answers { rows, place, count } = answers;
        if let Some(removed) = same.or((usize::from(*count) == ANSWERS_MAX).then_some(0)) {
            *count -= 1;
            (removed..usize::from(*count)).for_each(|at| rows[at][place] = rows[at + 1][place]);
        }
        let row = &mut rows[usize::from(*count)];
        if row.len() <= place {
            row.resize(place + 1, *self);
        }
        row[place] = *self;
        *count += 1;
    }

    /// Returns the answer for a key if its lease is still valid.
    #[inline]
    pub(super) fn find<'a>(answers: &'a Answers<'_>, now: Time, key: &Key) -> Option<&'a Self> {
        KnownAnswers { rows: &answers.rows[..(*answers.count).into()], place: answers.place }
            .find(now, key)
    }
}

#[derive(Debug)]
struct Place {
    generation: u32,
    /// Shard of the parked packet when it was inserted.
    shard: u16,
    /// Number of its [`Answers`].
    answers: u8,
    parked: Option<Parked>,
}

/// The parking place. See the module documentation.
#[derive(Debug)]
pub(super) struct Parking {
    places: Box<[Place]>,
    answers: Box<AnswerRows>,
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
        let place = |_| Place { generation: 0, shard: 0, answers: 0, parked: None };
        Self {
            places: (0..places).map(place).collect(),
            answers: Box::new(core::array::from_fn(|_| Vec::with_capacity(places))),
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
        (slot.shard, slot.answers, slot.parked) = (shard as u16, 0, Some(parked));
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
    #[inline]
    pub(super) fn answers(&self, place: u32) -> KnownAnswers<'_> {
        let place = place as usize;
        KnownAnswers { rows: &self.answers[..self.places[place].answers.into()], place }
    }

    /// Forgets what packets know about their chain, when the pipe takes another one. `slot_of`
    /// returns the new slot of those in a place that belong to this chain.
    pub(super) fn forget_chain(
        &mut self,
        mut slot_of: impl FnMut(u32, &Arrived) -> Option<SlotId>,
    ) {
        for (place, it) in (0..).zip(&mut self.places) {
            let Some(parked) = &mut it.parked else { continue };
            let Some(slot) = slot_of(place, &parked.arrived) else { continue };
            parked.first_stage = None;
            parked.arrived.decisions = Decisions::NONE;
            // Services, backends and forwards decide on slots.
            if matches!(parked.arrived.work, Work::Packet | Work::FirstFragment) {
                parked.move_to(slot);
            }
        }
    }

    pub(super) fn frames_mut(&mut self) -> impl Iterator<Item = &mut Frame> {
        self.places.iter_mut().filter_map(|it| Some(&mut it.parked.as_mut()?.arrived.frame))
    }

    /// Returns the answers of the packet in a place.
    #[inline]
    pub(super) fn answers_mut(&mut self, place: u32) -> Answers<'_> {
        let place = place as usize;
        Answers { rows: &mut self.answers, place, count: &mut self.places[place].answers }
    }

    /// Returns the packet in a place and its answers.
    #[inline]
    pub(super) fn both_mut(&mut self, place: u32) -> (&mut Parked, Answers<'_>) {
        let place = place as usize;
        let Place { parked, answers: count, .. } = &mut self.places[place];
        let parked = parked.as_mut().expect("an occupied place");
        (parked, Answers { rows: &mut self.answers, place, count })
    }

    /// Copies the answers of a packet that leaves to the packet that waited for it. Copies only
    /// reads that were requested after the waiting packet arrived, because it must not see older
    /// state.
    pub(super) fn inherit_answers(&mut self, waiter: u32, from: u32) {
        let number = self.get_mut(waiter).number;
        for row in 0..usize::from(self.places[from as usize].answers) {
            let answer = self.answers[row][from as usize];
            if answer.parked_before >= number {
                answer.keep_in(self.answers_mut(waiter));
            }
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
    fn a_place_keeps_its_newest_answers_and_fills_only_their_rows() {
        let mut parking = Parking::new(4);
        let mut keep = |place, numbers: &[u64]| {
            for number in numbers.iter().copied() {
                let key = Key([number; 5]);
                let answer = Answer { key, entry: None, valid_until: Time(0), parked_before: 0 };
                answer.keep_in(parking.answers_mut(place));
            }
            let kept: Vec<u64> = parking.answers_mut(place).iter().map(|it| it.key.0[0]).collect();
            (kept, parking.answers.iter().map(Vec::len).sum::<usize>())
        };
        assert_eq!(keep(1, &[]), (vec![], 0));
        assert_eq!(keep(1, &[5, 6, 7, 5]), (vec![6, 7, 5], 6));
        let many: Vec<u64> = (0..=ANSWERS_MAX as u64).collect();
        assert_eq!(keep(0, &many).0, many[1..]);
        assert_eq!(keep(1, &[]).0, [6, 7, 5]);
    }

    #[test]
    fn packets_of_one_shard_leave_room_for_other_shards() {
        let mut parking = Parking::new(4);
        let parked = || Parked {
            flow: FlowCount::Unasked,
            marked_version: 0,
            marker: MarkerNeed::Required,
            arrived: Arrived {
                decisions: Decisions::NONE,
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
            ports_tried: 0,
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
