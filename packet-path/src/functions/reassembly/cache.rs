//! What a pipe remembers of the flows that it follows, so that it need not load its own bytes.
//!
//! Each commit gives the entry a new tag. A pipe writes the bytes and the record of its commit into
//! its pages beforehand. If the entry then has that tag, they are right. With any other new tag,
//! another pipe may have stored other bytes, so this one begins a new copy.
//!
//! **Invariant:** A function reads no byte that the store has not taken, except those of the
//! packets in its own transaction. Test: `nodes_that_race_agree_on_the_first_copy`.

use super::connection::{Head, NotesAt, RECORD_AT, place};
use super::pages::{CopyId, PAGE_BYTES, Pages};
use core::ops::Range;
use nearstate_inspect::{Direction, STREAM_READ_BYTES_MAX, Stream};
use nearstate_store::large::LargeAnswer;
use nearstate_store::splitmix::mix;
use nearstate_store::{Entry, Key, Version};

/// Most flows that a pipe remembers.
const LINES: usize = 1 << 15;
const WAYS: usize = 4;

/// The place of a line in the cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct LineAt(usize);

/// What the pipe knows of one flow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Line {
    key: Key,
    /// The newest entry that the pipe has seen.
    entry: Option<Entry>,
    /// The tag of the commit that the pipe has requested last, until it sees that tag.
    pending: Option<u64>,
    /// The commit's record lies in the other one of two pages.
    is_record_second: bool,
    /// The copy is that of a new connection, which no commit has confirmed yet.
    is_restarted: bool,
    copy: CopyId,
    /// Names the bytes for the caches of readers, which also see bytes that are never committed.
    pub(super) reading_id: u64,
    /// Acknowledgements that wait for the next commit.
    pub(super) acked: [u64; 2],
    used_at: u64,
}

impl Line {
    const fn new(key: Key, id: u64) -> Self {
        Self {
            key,
            entry: None,
            pending: None,
            is_record_second: false,
            is_restarted: false,
            copy: CopyId(id),
            reading_id: id,
            acked: [0; 2],
            used_at: id,
        }
    }

    const fn record_at(is_second: bool) -> u64 {
        RECORD_AT + is_second as u64 * PAGE_BYTES as u64
    }
}

/// See the module documentation.
pub(super) struct Cache {
    lines: Box<[Line]>,
    pages: Pages,
    /// Room for bytes that a reader wants in one piece.
    staging: Box<[u8]>,
    /// Rises with each use. Ids and times of use come from it.
    clock: u64,
}

fn tag_of(entry: &Entry) -> u64 {
    Head::decode(&entry.value).tag
}

impl Cache {
    pub(super) fn new() -> Self {
        Self {
            lines: vec![Line::new(Key([0; 5]), 0); LINES].into(),
            pages: Pages::new(),
            staging: vec![0; STREAM_READ_BYTES_MAX].into(),
            clock: 0,
        }
    }

    const fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the line of a flow, which is empty if the pipe does not know it.
    pub(super) fn find(&mut self, key: &Key) -> LineAt {
        let hash = key.0.iter().fold(0, |hash, word| mix(hash ^ word));
        let first = hash as usize % (LINES / WAYS) * WAYS;
        let rank = |at: &usize| (self.lines[*at].key != *key, self.lines[*at].used_at);
        let at = (first..first + WAYS).min_by_key(rank).unwrap_or(first);
        let now = self.tick();
        if self.lines[at].key != *key {
            self.lines[at] = Line::new(*key, now);
        }
        self.lines[at].used_at = now;
        LineAt(at)
    }

    /// Takes the result of a read. Returns it, or a newer entry that the pipe has loaded.
    pub(super) fn update(&mut self, at: LineAt, read: Option<Entry>) -> Option<Entry> {
        let line = &mut self.lines[at.0];
        let version = |entry: Option<Entry>| entry.map_or(Version(0), |entry| entry.version);
        let tag = read.as_ref().map(tag_of);
        if read.is_some() && version(read) < version(line.entry) {
            return line.entry;
        }
        if tag.is_some() && tag == line.pending {
            (line.pending, line.is_record_second) = (None, !line.is_record_second);
            line.is_restarted = false;
        } else if tag != line.entry.as_ref().map(tag_of) {
            self.forget(at);
        }
        self.lines[at.0].entry = read;
        read
    }

    /// Begins a new copy of a flow's bytes.
    fn forget(&mut self, at: LineAt) {
        let id = self.tick();
        self.lines[at.0] = Line::new(self.lines[at.0].key, id);
    }

    /// Keeps the bytes of a load, unless the pipe knows a newer version.
    pub(super) fn fill(&mut self, answer: &LargeAnswer) {
        let at = self.find(&answer.key());
        if self.update(at, answer.entry()) != answer.entry() {
            return;
        }
        let Line { copy, is_record_second, .. } = self.lines[at.0];
        for (offset, bytes) in answer.pieces() {
            let own = if offset == RECORD_AT { Line::record_at(is_record_second) } else { offset };
            self.pages.write(copy, own, bytes);
        }
    }

    /// Returns the bytes of one flow.
    pub(super) const fn view(&mut self, at: LineAt) -> View<'_> {
        View { cache: self, at }
    }
}

/// The cached bytes of one flow. An `Err` names the part of the large value that must be loaded.
pub(super) struct View<'a> {
    cache: &'a mut Cache,
    at: LineAt,
}

impl View<'_> {
    pub(super) fn line(&mut self) -> &mut Line {
        &mut self.cache.lines[self.at.0]
    }

    /// Gives up the pipe's last commit, and all that readers have derived from uncommitted bytes.
    pub(super) fn abandon(&mut self) {
        let reading_id = self.cache.tick();
        let line = self.line();
        (line.pending, line.reading_id) = (None, reading_id);
    }

    /// Marks the line before bytes are added. Until [`View::expect`], no commit confirms them.
    pub(super) fn begin_draft(&mut self) {
        if self.line().is_restarted {
            self.begin_copy();
        } else if self.line().pending.is_some() {
            self.abandon();
        }
    }

    /// Notes that readers have seen bytes which no commit has yet.
    pub(super) fn taint(&mut self) {
        self.line().pending.get_or_insert(0);
    }

    /// Begins a new copy for another connection under the same key.
    pub(super) fn restart(&mut self) {
        self.begin_copy();
        self.line().is_restarted = true;
    }

    fn begin_copy(&mut self) {
        let entry = self.line().entry;
        self.cache.forget(self.at);
        self.line().entry = entry;
    }

    /// Keeps the record of a commit that the pipe requests.
    pub(super) fn expect(&mut self, tag: u64, record: &[u8]) {
        let line = self.line();
        line.pending = Some(tag);
        let copy = line.copy;
        let at = Line::record_at(!line.is_record_second);
        self.cache.pages.write(copy, at, record);
    }

    /// Returns the record of the line's entry.
    pub(super) fn record(&mut self, length: u16) -> Result<&[u8], Range<u64>> {
        let Line { copy, is_record_second, .. } = *self.line();
        let into = &mut self.cache.staging[..length.into()];
        let copied = self.cache.pages.copy(copy, Line::record_at(is_record_second), into);
        copied.map(|()| &*into).map_err(|_| RECORD_AT..RECORD_AT + u64::from(length))
    }

    pub(super) fn notes(&mut self, at: NotesAt) -> Option<&[u8]> {
        let copy = self.line().copy;
        let into = &mut self.cache.staging[..at.length.into()];
        self.cache.pages.copy(copy, at.range().start, into).ok().map(|()| &*into)
    }

    /// Writes the next version of the notes, and returns its place.
    pub(super) fn replace_notes(&mut self, old: NotesAt, bytes: &[u8]) -> NotesAt {
        let offset = mix(self.cache.tick() ^ mix(old.offset)) >> 19 << 16;
        let new = NotesAt { offset, length: bytes.len() as u16 };
        let copy = self.line().copy;
        self.cache.pages.write(copy, new.range().start, bytes);
        if bytes.is_empty() { NotesAt::default() } else { new }
    }

    pub(super) fn write(&mut self, direction: Direction, offset: u64, bytes: &[u8]) {
        let copy = self.line().copy;
        self.cache.pages.write(copy, place(direction, offset..offset).start, bytes);
        self.taint();
    }

    /// Passes bytes of a direction to `take`, in pieces.
    pub(super) fn read(
        &mut self,
        direction: Direction,
        range: Range<u64>,
        take: impl FnMut(&[u8]),
    ) -> Result<(), Range<u64>> {
        let copy = self.line().copy;
        self.cache.pages.read(copy, place(direction, range), take)
    }

    /// Returns a direction for a reader. The caller has checked that the cache has its bytes.
    pub(super) fn stream(&mut self, direction: Direction) -> impl Stream + '_ {
        let copy = self.line().copy;
        CachedStream {
            pages: &mut self.cache.pages,
            staging: &mut self.cache.staging,
            copy,
            direction,
        }
    }
}

struct CachedStream<'a> {
    pages: &'a mut Pages,
    staging: &'a mut [u8],
    copy: CopyId,
    direction: Direction,
}

impl Stream for CachedStream<'_> {
    fn bytes(&mut self, range: Range<u64>) -> &[u8] {
        let length = range.end.saturating_sub(range.start).min(STREAM_READ_BYTES_MAX as u64);
        let into = &mut self.staging[..length as usize];
        if self.pages.copy(self.copy, place(self.direction, range).start, into).is_err() {
            debug_assert!(false, "a reader stays within the run");
            into.fill(0);
        }
        into
    }
}
