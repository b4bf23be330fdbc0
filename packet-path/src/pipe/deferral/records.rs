//! The queue of a pipe's deferred steps, in the order of their deadlines, with an index by nonce.
//!
//! Records have rising numbers, and each names the previous one in its bucket. A number below that
//! of the oldest record ends such a list, so a removal need not touch the index.

use super::Touched;
use crate::functions::connection_tag::{ConnectionId, Sender, Steps, Tag};
use crate::kernel_path::{Forwarded, Memory, YoungLine};
use crate::packet::headers::tcp::Segment;
use crate::pipe::COMMIT_GIVE_UP_NS;
use crate::state_access::Token;
use nearstate_store::mutant::AnyMutant;
use nearstate_store::{Key, SlotId, Time};
use std::collections::VecDeque;

/// Time from the first step in a record to its transaction. Most short connections end within it.
pub(super) const DELAY_MS: u64 = 250;
/// Deadlines are multiples of this, so that many transactions share a log entry.
const TICK_NS: u64 = 1 << 25;
/// Most records that wait for the store. Packets need the rest of the link.
const IN_FLIGHT_MAX: usize = 256;
/// Attempts to store a record. The entry of a lost one keeps the long lifetime.
const ATTEMPTS_MAX: u8 = 32;
/// New records leave this share of the queue to further attempts.
const RETRY_SHARE: usize = 16;

/// What a pipe may do about the handshake of a young connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It has committed the SYN, and may defer the end of the handshake.
    Opener,
    /// It has acted on what it knew as the opener. A later end of the handshake must commit.
    FormerOpener,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Queued,
    Reading,
    /// The store has a transaction with these steps.
    Committing(Steps),
    Done,
}

/// The deferred steps of one connection in one function.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) key: Key,
    pub(super) slot: SlotId,
    pub(super) id: ConnectionId,
    pub(super) steps: Steps,
    pub(super) role: Role,
    /// The opener's SYN. While it is parked, its entry may be still to come.
    pub(super) syn: Option<Token>,
    pub(super) state: State,
    /// By [`Sender`]: the line of the kernel path that notes further steps.
    pub(super) lines: [Option<YoungLine>; 2],
    attempts: u8,
    /// When the next attempt begins, or when the present one has failed.
    deadline: Time,
    previous: u64,
}

impl Record {
    pub(super) const fn new(key: Key, slot: SlotId, id: ConnectionId) -> Self {
        Self {
            key,
            slot,
            id,
            steps: Steps::NONE,
            role: Role::Other,
            syn: None,
            state: State::Queued,
            lines: [None; 2],
            attempts: 0,
            deadline: Time(0),
            previous: 0,
        }
    }

    pub(super) const fn of(touched: &Touched) -> Self {
        let Tag { id, steps, .. } = touched.entry.tag;
        Self { steps, ..Self::new(touched.first_key, touched.slot, id) }
    }

    pub(super) const fn opened_by(self, syn: Token) -> Self {
        Self { role: Role::Opener, syn: Some(syn), ..self }
    }

    /// Adds the steps that the kernel path has noted so far.
    pub(super) fn follow_lines(&mut self, kernel: Option<&Memory>) {
        for (sender, line) in [Sender::Initiator, Sender::Responder].into_iter().zip(self.lines) {
            let segment = match line.zip(kernel).map(|(line, kernel)| line.forwarded(kernel)) {
                None | Some(Forwarded::Nothing) => continue,
                Some(Forwarded::Segments) => Segment::Other,
                Some(Forwarded::Fin) => Segment::Fin,
            };
            self.steps = self.steps | Steps::of(sender, segment);
        }
    }

    /// Takes the last steps from the kernel path. Further ones come to the pipe.
    pub(super) fn end_lines(&mut self, kernel: Option<&Memory>) {
        if let Some(kernel) = kernel.filter(|_| !AnyMutant::YoungLineOutlastsSettling.is_present())
        {
            self.lines.iter().flatten().for_each(|line| line.end(kernel));
        }
        self.follow_lines(kernel);
        self.lines = [None; 2];
    }

    /// Returns a stored tag with all that this pipe knows. The caller may write the result.
    pub(super) fn conclude(&mut self, stored: Tag) -> Tag {
        debug_assert!(self.lines == [None; 2], "the kernel path notes no more steps");
        if self.role == Role::Opener && !AnyMutant::OpenerDefersAfterSettling.is_present() {
            self.role = Role::FormerOpener;
        }
        Tag { is_young: stored.is_young && self.role == Role::Other, ..stored }.with(self.steps)
    }
}

#[derive(Debug)]
pub(super) struct Records {
    queue: VecDeque<Record>,
    capacity: usize,
    /// The number of each bucket's newest record.
    buckets: Box<[u64]>,
    /// The numbers of the oldest record, and of the first one without an attempt.
    oldest: u64,
    next: u64,
    in_flight: usize,
    next_deadline: Option<Time>,
}

impl Records {
    /// Reserves the memory. The kernel allocates no pages for it while nothing is deferred.
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            queue: VecDeque::with_capacity(capacity),
            capacity,
            buckets: vec![0; capacity.next_power_of_two()].into(),
            oldest: 1,
            next: 1,
            in_flight: 0,
            next_deadline: None,
        }
    }

    #[inline]
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.next_deadline
    }

    pub(super) fn room(&self) -> usize {
        (self.capacity - self.capacity / RETRY_SHARE).saturating_sub(self.queue.len())
    }

    pub(super) fn get(&mut self, number: u64) -> Option<&mut Record> {
        self.queue.get_mut(number.checked_sub(self.oldest)? as usize)
    }

    /// Returns the number of a record in the queue from its lower half.
    pub(super) const fn number_of(&self, low: u32) -> u64 {
        self.oldest + low.wrapping_sub(self.oldest as u32) as u64
    }

    fn bucket(&mut self, id: ConnectionId) -> &mut u64 {
        &mut self.buckets[id.nonce as usize & (self.buckets.len() - 1)]
    }

    pub(super) fn find(&mut self, key: &Key, id: ConnectionId) -> Option<&mut Record> {
        let mut number = *self.bucket(id);
        loop {
            let record = self.get(number)?;
            if record.id == id && record.key == *key && record.state != State::Done {
                return self.get(number);
            }
            number = record.previous;
        }
    }

    /// Adds steps to the record of their connection. Returns `false` if a new one has no room.
    pub(super) fn note(&mut self, now: Time, new: Record) -> bool {
        if let Some(record) = self.find(&new.key, new.id) {
            record.steps = record.steps | new.steps;
        } else if self.room() > 0 {
            self.push(now, new);
        } else {
            return false;
        }
        true
    }

    /// Queues a record. The caller has checked the room.
    pub(super) fn push(&mut self, now: Time, record: Record) {
        let number = self.oldest + self.queue.len() as u64;
        let previous = core::mem::replace(self.bucket(record.id), number);
        let deadline = Time(now.plus_ms(DELAY_MS).0.next_multiple_of(TICK_NS));
        self.queue.push_back(Record { state: State::Queued, deadline, previous, ..record });
        if number == self.next {
            self.set_deadline();
        }
    }

    /// Begins an attempt for the next record that is due. Returns its number.
    pub(super) fn begin(&mut self, now: Time) -> Option<u64> {
        let has_room = self.in_flight < IN_FLIGHT_MAX;
        let record = self.get(self.next).filter(|it| has_room && it.deadline <= now)?;
        record.state = State::Reading;
        record.attempts += 1;
        // A read and a transaction follow each other.
        record.deadline = now.plus_ns(2 * COMMIT_GIVE_UP_NS);
        self.in_flight += 1;
        self.next += 1;
        self.set_deadline();
        Some(self.next - 1)
    }

    /// Returns the number of the oldest attempt, if the store has not answered it in time.
    pub(super) fn timed_out(&self, now: Time) -> Option<u64> {
        let oldest = self.queue.front()?;
        (oldest.state != State::Queued && oldest.deadline <= now).then_some(self.oldest)
    }

    /// Ends an attempt, and removes its record.
    pub(super) fn finish(&mut self, number: u64) -> Option<Record> {
        let record = self.get(number)?;
        record.state = State::Done;
        let record = *record;
        self.in_flight -= 1;
        while self.queue.pop_front_if(|it| it.state == State::Done).is_some() {
            self.oldest += 1;
        }
        self.set_deadline();
        Some(record)
    }

    /// Ends an attempt, and queues another one. Returns `false` if the record is lost instead.
    pub(super) fn repeat(&mut self, now: Time, number: u64) -> bool {
        let record = self.finish(number).filter(|it| it.attempts < ATTEMPTS_MAX);
        let record = record.filter(|_| self.queue.len() < self.capacity);
        record.map(|record| self.push(now, record)).is_some()
    }

    fn set_deadline(&mut self) {
        let has_room = self.in_flight < IN_FLIGHT_MAX;
        let next = self.get(self.next).filter(|_| has_room).map(|it| it.deadline);
        self.next_deadline = self.queue.front().map(|it| it.deadline).into_iter().chain(next).min();
    }
}
