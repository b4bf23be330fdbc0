//! Reads a flow from the store or the pipe's cache, and commits its next version.

use super::cache::View;
use super::connection::{BOTH, Connection, Head, NOTES, Phase, RECORD_AT, Record, place};
use super::encoding::RECORD_BYTES_MAX;
use super::memo::Memo;
use super::reader::StoredState;
use crate::extension::{Call, Halt};
use core::ops::Range;
use nearstate_inspect::Direction;
use nearstate_store::large::{LargeEdit, LargeQuota, LargeRequest};
use nearstate_store::{Condition, Entry, Fill, Key, SlotId, Write};

/// A pipe that loads a record also takes so many bytes of the packet's direction.
const GUESSED_BYTES: u64 = 160 << 10;
const RECORD: Range<u64> = RECORD_AT..RECORD_AT + RECORD_BYTES_MAX as u64;

/// The place of a flow or datagram in the store, and its entry there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    pub(super) slot: SlotId,
    pub(super) key: Key,
    pub(super) entry: Option<Entry>,
}

/// A change of a flow.
pub(super) struct Change<'a, S> {
    pub(super) old: &'a Connection<S>,
    pub(super) new: &'a Connection<S>,
    /// Whether the new flow is another connection.
    pub(super) has_restarted: bool,
    pub(super) needed_from: [u64; 2],
    pub(super) ttl_s: u32,
    pub(super) quota: LargeQuota,
    /// A condition on another entry of the slot.
    pub(super) guard: Option<Condition>,
}

impl Found {
    pub(super) fn head(&self) -> Option<Head> {
        self.entry.map(|entry| Head::decode(&entry.value))
    }

    /// Returns the condition that the entry is still the same.
    pub(super) fn unchanged(&self) -> Condition {
        self.entry
            .map_or(Condition::Absent(self.key), |it| Condition::Version(self.key, it.version))
    }

    /// Returns the flow, if it exists. `sent` is the direction of a packet with data.
    pub(super) fn open<S: StoredState>(
        &self,
        call: &mut Call<'_>,
        view: &mut View<'_>,
        sent: Option<Direction>,
    ) -> Result<Option<Connection<S>>, Halt> {
        let Some(Head { summary, record_bytes, needed_from, .. }) = self.head() else {
            return Ok(None);
        };
        let record = view.record(record_bytes).map(|it| Record::decode(it).unwrap_or_default());
        let Some(record) = record.ok().filter(|it| view.notes(it.notes).is_some()) else {
            let guess = |direction: Direction| {
                let from = needed_from[direction as usize];
                place(direction, from..from + GUESSED_BYTES)
            };
            return Err(self.load(call, sent.map_or(0..0, guess)));
        };
        Ok(Some(Connection { summary, record }))
    }

    /// Requests the record, the notes and these bytes.
    pub(super) fn load(&self, call: &mut Call<'_>, bytes: Range<u64>) -> Halt {
        Memo::change(call, |memo| memo.has_loaded = true);
        let version = self.entry.unwrap_or(Entry::BLANK).version;
        let ranges = if bytes.is_empty() { &[RECORD, NOTES][..] } else { &[RECORD, NOTES, bytes] };
        call.load(&LargeRequest::new(self.slot, self.key, version, ranges))
    }

    /// Requests the commit of a change. The cache has its new bytes. Returns their number too.
    pub(super) fn commit<S: StoredState>(
        &self,
        call: &mut Call<'_>,
        view: &mut View<'_>,
        change: &Change<'_, S>,
    ) -> (Halt, u64) {
        let Change { new, needed_from, ttl_s, quota, .. } = *change;
        let record = new.record.encode().0;
        let head = Head {
            tag: call.unique() | 1,
            summary: new.summary,
            record_bytes: record.len() as u16,
            needed_from,
            ordered: new.record.halves.each_ref().map(|half| half.ordered),
        };
        let had_record = self.head().is_some_and(|head| head.record_bytes > 0);
        let mut written = Some(0);
        let halt = call.try_commit_large(self.slot, |changes, edit| {
            if had_record || !record.is_empty() {
                edit.begin(self.key, quota);
                written = change.write(view, edit, &record);
            }
            // A transaction without writes drops the packet.
            if written.is_some() {
                changes.conditions.push(self.unchanged());
                changes.conditions.extend(change.guard);
                let key = self.key;
                let value = head.encode();
                let fill = Fill::default();
                changes.writes.push(Write::Put { key, value, fill, ttl_s });
            }
        });
        view.expect(head.tag, &record);
        (halt, written.unwrap_or(0))
    }
}

impl<S: StoredState> Change<'_, S> {
    /// Fills the edit, and returns the number of new bytes.
    fn write(&self, view: &mut View<'_>, edit: &mut LargeEdit, record: &[u8]) -> Option<u64> {
        let begins_anew = self.has_restarted || self.new.summary.phase != Phase::Followed;
        edit.clear(if begins_anew { 0..NOTES.end } else { RECORD }).ok()?;
        let notes = self.new.record.notes;
        if notes != self.old.record.notes {
            edit.clear(NOTES).ok()?;
            if notes.length > 0 {
                edit.write(notes.range().start, view.notes(notes)?).ok()?;
            }
        }
        let mut written = 0;
        for direction in BOTH {
            let empty = Default::default();
            let old = if begins_anew { &empty } else { self.old.half(direction) };
            let new = self.new.half(direction);
            if new.kept_from > old.kept_from {
                edit.clear(place(direction, old.kept_from..new.kept_from)).ok()?;
            }
            for part in new.runs().flat_map(|run| old.missing(run)) {
                let mut at = Some(place(direction, part.clone()).start);
                written += part.end - part.start;
                let append = |piece: &[u8]| {
                    at = at
                        .filter(|at| edit.write(*at, piece).is_ok())
                        .map(|at| at + piece.len() as u64);
                };
                view.read(direction, part, append).ok().and(at)?;
            }
        }
        (record.is_empty() || edit.write(RECORD_AT, record).is_ok()).then_some(written)
    }
}
