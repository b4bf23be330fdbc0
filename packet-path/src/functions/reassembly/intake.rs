//! Adds one packet to its flow, and shows it to the reader. It commits nothing.
//!
//! Segments behind a hole are stored and pass, so that the receiver reports the loss at once. The
//! segment that fills the hole is read with both neighbours, and can still be dropped.
//!
//! **Invariant:** The first copy of a byte wins, and no other copy leaves while the receiver might
//! take it. Test: `receivers_get_the_bytes_that_the_reader_has_seen`.

use super::cache::View;
use super::connection::{BOTH, Connection, Phase};
use super::half::{Half, within};
use super::handshake::{Standing, opposite};
use super::reader::{Interest, Reading, StreamReader};
use super::segment::Segment;
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use core::ops::Range;
use nearstate_inspect::{Arrival, Direction};

/// A reader gets so many bytes on each side of new ones.
pub(super) const CONTEXT_BYTES: u64 = 1024;

/// Why a packet cannot pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It has other bytes than their first copy.
    Conflict,
    /// Its data has no place in the streams.
    Misplaced,
    /// Its direction has no room.
    Full,
    /// A reader has blocked its flow.
    Blocked,
}

/// Why the intake of a packet has stopped. The flow's draft is then useless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The pipe must load this part of the large value.
    Lacks(Range<u64>),
    Fault(Fault),
    /// The packet's only byte must become this one.
    Repair(u8),
}

impl From<Range<u64>> for Stop {
    fn from(range: Range<u64>) -> Self {
        Self::Lacks(range)
    }
}

/// What has happened during an intake.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Events {
    pub(super) has_findings: bool,
    pub(super) has_restarted: bool,
    pub(super) has_skipped: bool,
    /// The reader has seen a packet that must not block the flow.
    pub(super) is_apart: bool,
    /// A passive function has seen a [`Fault::Conflict`].
    pub(super) has_conflict: bool,
}

/// The means to take packets into a flow.
pub(super) struct Intake<'a, R: StreamReader> {
    pub(super) reader: &'a R,
    pub(super) memory: &'a mut R::Memory,
    pub(super) view: View<'a>,
    /// Most stored bytes of one direction.
    pub(super) direction_bytes: u64,
    pub(super) events: Events,
}

/// Data with its place in a stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placed<'a> {
    pub(super) direction: Direction,
    pub(super) start: u64,
    pub(super) bytes: &'a [u8],
}

impl<'a> Placed<'a> {
    pub(super) const fn range(&self) -> Range<u64> {
        self.start..self.start + self.bytes.len() as u64
    }

    fn part(&self, of: &Range<u64>) -> &'a [u8] {
        &self.bytes[(of.start - self.start) as usize..(of.end - self.start) as usize]
    }

    /// Returns the first stored byte that differs from this copy.
    pub(super) fn difference(
        &self,
        half: &Half,
        view: &mut View<'_>,
    ) -> Result<Option<u8>, Range<u64>> {
        let mut first = None;
        for stored in half.stored(self.range()) {
            let mut own = self.part(&stored);
            view.read(self.direction, stored, |piece| {
                let (now, later) = own.split_at(piece.len());
                if now != piece && first.is_none() {
                    first = piece.iter().zip(now).find(|(a, b)| a != b).map(|(byte, _)| *byte);
                }
                own = later;
            })?;
        }
        Ok(first)
    }

    /// Writes the unknown bytes into the cache. Returns the range from the first to the last one.
    pub(super) fn write(&self, half: &Half, view: &mut View<'_>) -> Option<Range<u64>> {
        let write = |part: &Range<u64>| view.write(self.direction, part.start, self.part(part));
        half.missing(self.range()).inspect(write).reduce(|first, next| first.start..next.end)
    }
}

impl<R: StreamReader> Intake<'_, R> {
    /// Takes the segments of a frame into the draft of their flow.
    pub(super) fn take_frame(
        &mut self,
        flow: &mut Connection<R::State>,
        head: Segment<'_>,
        tail: &[u8],
    ) -> Result<(), Stop> {
        head.with_tail(tail).try_for_each(|segment| self.take(flow, &segment))
    }

    /// Takes only the acknowledgement of a segment. The reader gets the segment later.
    pub(super) fn take_ack(&self, flow: &mut Connection<R::State>, segment: &Segment<'_>) {
        let direction = opposite(flow.summary.direction_of(&segment.tuple));
        let half = &mut flow.record.halves[direction as usize];
        if segment.has(ACK) && !segment.has(RST) && !half.is_ambiguous && !half.is_ignored {
            // Then the receiver has no byte that the backup lacked.
            let is_believed = self.acknowledge(half, segment.header.tcp_ack);
            flow.summary.is_restored[direction as usize] &= !is_believed;
        }
    }

    fn take(&mut self, flow: &mut Connection<R::State>, segment: &Segment<'_>) -> Result<(), Stop> {
        if segment.is_tcp() {
            self.take_tcp(flow, segment)?;
        } else if flow.summary.phase == Phase::Followed {
            flow.summary.has_spoken[flow.summary.direction_of(&segment.tuple) as usize] = true;
            self.show(flow, segment, None);
        }
        match flow.summary.phase {
            Phase::Followed => self.review(flow),
            Phase::Released => {}
            // Resets let both ends clean up, and a SYN may begin another connection.
            Phase::Blocked
                if segment.payload.is_empty() && (segment.has(RST) || segment.is_bare_syn()) => {}
            Phase::Blocked => self.refuse(Fault::Blocked)?,
        }
        Ok(())
    }

    /// Stops the packet, unless the function is passive.
    fn refuse(&self, fault: Fault) -> Result<(), Stop> {
        if self.reader.is_passive() { Ok(()) } else { Err(Stop::Fault(fault)) }
    }

    fn take_tcp(
        &mut self,
        flow: &mut Connection<R::State>,
        segment: &Segment<'_>,
    ) -> Result<(), Stop> {
        let is_passive = self.reader.is_passive();
        let mut standing = flow.shake_hands(segment, is_passive);
        if standing == Standing::Restarts {
            let new = Connection::begun_by(segment);
            // Late copies of its own handshake must not free a blocked connection.
            if flow.summary.phase == Phase::Blocked && flow.summary.flow_id == new.summary.flow_id {
                return Ok(());
            }
            *flow = new;
            self.view.restart();
            self.events.has_restarted = true;
            standing = flow.shake_hands(segment, is_passive);
        }
        if flow.summary.phase != Phase::Followed && !segment.is_bare_syn() {
            let is_released = flow.summary.phase == Phase::Released;
            flow.summary.is_closing |= is_released && segment.has(FIN | RST);
            return Ok(());
        }
        if standing == Standing::Belongs {
            return self.take_into_streams(flow, segment);
        }
        if standing == Standing::Contradicts || !segment.payload.is_empty() {
            self.refuse(Fault::Misplaced)?;
        }
        if segment.is_bare_syn() {
            self.show_alone(segment)
        } else {
            self.show_apart(flow, segment)
        }
        Ok(())
    }

    fn take_into_streams(
        &mut self,
        flow: &mut Connection<R::State>,
        segment: &Segment<'_>,
    ) -> Result<(), Stop> {
        let direction = flow.summary.direction_of(&segment.tuple);
        self.take_ack(flow, segment);
        let own = flow.half(direction);
        let start = own.offset_of(segment.first_number()).filter(|_| !own.is_ignored);
        if segment.has(RST) {
            let next = own.high() as i64;
            flow.summary.is_closing |= start.is_none_or(|at| (next..=next + 1).contains(&at));
            // Receivers take no data from a reset.
            self.show_apart(flow, segment);
            return Ok(());
        }
        match start.filter(|_| segment.has(FIN) || !segment.payload.is_empty()) {
            Some(start) => self.take_data(flow, segment, start)?,
            None => self.show(flow, segment, None),
        }
        flow.summary.has_spoken[direction as usize] |= !segment.is_bare_syn();
        if flow.half(direction).is_ignored && segment.has(FIN) {
            flow.record.halves[direction as usize].ignore(true);
        }
        flow.summary.is_closing = flow.record.halves.iter().all(|half| half.end.is_some());
        Ok(())
    }

    /// Whether a receiver could take data with these numbers. Otherwise one forged segment could
    /// spoil a stream without knowing them (RFC 5961 section 5).
    fn is_plausible(&self, flow: &Connection<R::State>, segment: &Segment<'_>, start: i64) -> bool {
        // Without room a passive function skips holes. One stray segment must not make it do that.
        let reach = self.direction_bytes / if self.reader.is_passive() { 2 } else { 1 };
        let direction = flow.summary.direction_of(&segment.tuple);
        let own = flow.half(direction);
        let peer = flow.half(opposite(direction));
        let end = start + segment.payload.len() as i64;
        let reach = reach as i64;
        let is_near = (-reach..=own.high().max(own.acked) as i64 + reach).contains(&start);
        // The reader has been told of an end, so it would miss what follows.
        let fits_end = own.end.is_none_or(|known| end <= known as i64);
        let acks = peer.acked as i64 - reach..=peer.high() as i64 + 1;
        let ack = peer.offset_of(segment.header.tcp_ack).filter(|_| !peer.is_midstream);
        let fits_ack =
            segment.has(SYN) || segment.has(ACK) && ack.is_none_or(|at| acks.contains(&at));
        is_near && (self.reader.is_passive() || fits_end && fits_ack)
    }

    /// A function in the path has seen all that a receiver has, so it believes no more than that.
    /// Returns whether it believes this number.
    fn acknowledge(&self, half: &mut Half, number: u32) -> bool {
        let Some(Ok(offset)) = half.offset_of(number).map(u64::try_from) else { return false };
        let seen = half.ordered + u64::from(half.end == Some(half.ordered));
        let is_believed = offset <= seen || half.is_midstream || self.reader.is_passive();
        if is_believed {
            half.acked = half.acked.max(offset);
        }
        is_believed
    }

    fn take_data(
        &mut self,
        flow: &mut Connection<R::State>,
        segment: &Segment<'_>,
        start: i64,
    ) -> Result<(), Stop> {
        let direction = flow.summary.direction_of(&segment.tuple);
        let half = flow.half(direction);
        let before_stream = start.min(0).unsigned_abs() as usize;
        let bytes = segment.payload.get(before_stream..).unwrap_or_default();
        let data = Placed { direction, start: start.max(0) as u64, bytes };
        let is_implausible = !self.is_plausible(flow, segment, start);
        // The receiver may have the bytes of the hole, and would take these without a reader.
        let follows_backup =
            flow.summary.is_restored[direction as usize] && data.start > half.ordered;
        if is_implausible || follows_backup {
            self.refuse(Fault::Misplaced)?;
        }
        if is_implausible || (start < 0 && bytes.is_empty()) {
            self.show_apart(flow, segment);
            return Ok(());
        }
        let conflict = data.difference(half, &mut self.view)?;
        let rereads = self.reader.rereads(&flow.record.state);
        match conflict {
            None => {}
            Some(_) if self.reader.is_passive() => self.events.has_conflict = true,
            // Some hosts send any byte as a keep-alive, and end the connection without an answer.
            Some(first) if segment.payload.len() == 1 && !rereads => {
                return Err(Stop::Repair(first));
            }
            Some(_) => return Err(Stop::Fault(Fault::Conflict)),
        }
        match self.place(flow, data, segment.has(FIN))? {
            Some(arrival) => self.show(flow, segment, Some(&arrival)),
            None if conflict.is_some() || start < 0 => self.show_apart(flow, segment),
            None if rereads => self.show(flow, segment, None),
            None => {}
        }
        Ok(())
    }

    /// Adds data to its stream. Returns what is new, and has checked that the cache has its run.
    fn place(
        &mut self,
        flow: &mut Connection<R::State>,
        data: Placed<'_>,
        is_last: bool,
    ) -> Result<Option<Arrival>, Stop> {
        let Range { start, end } = data.range();
        let half = flow.half(data.direction);
        let is_full = end > half.high() && end - half.kept_from > self.direction_bytes
            || (start > half.ordered && !half.has_room_for(&data.range()));
        if is_full {
            self.refuse(Fault::Full)?;
        }
        let keep_from = self.reader.keep_from(&flow.record.state, data.direction);
        let half = &mut flow.record.halves[data.direction as usize];
        if is_full {
            half.acked = half.acked.max(start);
        }
        let mut arrival = Arrival::default();
        let resumed_at = half.skip_to(half.acked.min(start));
        let ordered_from = resumed_at.unwrap_or(half.ordered);
        let was_complete = half.end == Some(half.ordered);
        let fresh = data.write(half, &mut self.view);
        let run = match &fresh {
            Some(_) => half.add(data.range()).map_err(|_| Stop::Fault(Fault::Full))?,
            None => half.kept_from..half.ordered,
        };
        // An end that the sender has passed was not meant for the receiver.
        let old_end = half.end;
        let ends = [old_end, is_last.then_some(end)];
        half.end = ends.into_iter().flatten().find(|end| *end >= half.high());
        if fresh.is_none() && resumed_at.is_none() && half.end == old_end {
            return Ok(None);
        }
        arrival.cache_id = self.view.line().reading_id;
        arrival.fresh = fresh.unwrap_or(half.ordered..half.ordered);
        arrival.ordered = ordered_from..half.ordered;
        arrival.follows_gap = resumed_at.is_some();
        arrival.is_last = half.end == Some(half.ordered) && (!was_complete || is_last);
        let mut needed =
            arrival.fresh.start.saturating_sub(CONTEXT_BYTES)..arrival.fresh.end + CONTEXT_BYTES;
        if run.end == half.ordered {
            needed = needed.start.min(keep_from.unwrap_or(u64::MAX)).min(ordered_from)..run.end;
        }
        arrival.run = within(&run, &needed);
        self.view.read(data.direction, arrival.run.clone(), |_| {})?;
        self.events.has_skipped |= arrival.follows_gap;
        Ok(Some(arrival))
    }

    /// Shows the reader a packet that belongs to no flow.
    pub(super) fn show_alone(&mut self, segment: &Segment<'_>) {
        self.show(&mut Connection::begun_by(segment), segment, None);
    }

    /// Shows the reader a packet that its receiver ignores. Anyone can send such a packet, so it
    /// changes nothing in the flow.
    fn show_apart(&mut self, flow: &Connection<R::State>, segment: &Segment<'_>) {
        self.events.is_apart = true;
        self.show(&mut flow.clone(), segment, None);
    }

    fn show(
        &mut self,
        flow: &mut Connection<R::State>,
        segment: &Segment<'_>,
        arrival: Option<&Arrival>,
    ) {
        let direction = flow.summary.direction_of(&segment.tuple);
        let packet = &segment.packet(direction, flow.is_established_at(segment));
        let at = flow.record.notes;
        if at.length > 0
            && let Some((notes, bytes)) = self.reader.notes(self.memory).zip(self.view.notes(at))
        {
            notes.load(bytes);
        }
        let mut bytes = self.view.stream(direction);
        let stream = arrival.map(|arrival| (arrival, &mut bytes as _));
        let reading = Reading { packet, stream, flow_id: flow.summary.flow_id };
        self.events.has_findings |= self.reader.read(self.memory, &mut flow.record.state, reading);
        drop(bytes);
        if let Some(new) = self.reader.notes(self.memory).and_then(|notes| notes.changed()) {
            flow.record.notes = self.view.replace_notes(at, new);
        }
    }

    /// Frees the bytes that no longer matter.
    pub(super) fn trim(&self, flow: &mut Connection<R::State>) {
        let record = &mut flow.record;
        for direction in BOTH {
            let wanted = self.needed_from(
                record.halves[direction as usize].ordered,
                &record.state,
                direction,
            );
            let half = &mut record.halves[direction as usize];
            half.kept_from = half.kept_from.max(wanted.min(half.acked));
        }
    }

    /// Does that, and releases a flow that is over.
    fn review(&self, flow: &mut Connection<R::State>) {
        self.trim(flow);
        let record = &mut flow.record;
        for (half, direction) in record.halves.iter_mut().zip(BOTH) {
            if half.base.is_some()
                && half.settled() >= self.reader.depth_bytes(&record.state, direction)
            {
                half.ignore(false);
            }
        }
        let ordered = record.halves.each_ref().map(|half| half.ordered);
        let interest = self.reader.interest(&record.state, ordered);
        if let Interest::Until(offsets) = interest {
            record.released_at.get_or_insert(offsets);
        }
        let [a, b] = &record.halves;
        let is_settled = |[to_a, to_b]: [u64; 2]| a.settled() >= to_a && b.settled() >= to_b;
        let is_closed = [a, b].iter().all(|half| half.is_closed() || half.is_ignored);
        if is_closed || interest == Interest::Nothing || record.released_at.is_some_and(is_settled)
        {
            flow.summary.is_passed = interest == Interest::Nothing;
            flow.end_as(Phase::Released);
        }
    }

    /// Returns the first byte that the next ordered segment needs.
    pub(super) fn needed_from(&self, ordered: u64, state: &R::State, direction: Direction) -> u64 {
        let context = ordered.saturating_sub(CONTEXT_BYTES);
        self.reader.keep_from(state, direction).map_or(context, |from| from.min(context))
    }
}
