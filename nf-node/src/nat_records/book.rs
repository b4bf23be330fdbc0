//! Decides which lines a node writes. It knows the holdings of each replica, so that a new file
//! begins with all of them, and the store need not be asked.

use super::line::{Cause, Day, FORMAT, Holding, HoldingKind, Line, Mark, Record, Utc};
use core::net::{Ipv4Addr, SocketAddrV4};
use std::collections::BTreeMap;

/// The wall clock has jumped if it gains or loses more than this in a round.
const JUMP_MS_MIN: u64 = 500;
/// The times of a follower's records are vague if its last mark is older than this.
const LAG_MS_MAX: u64 = 3_000;

/// What identifies a block or a mapping in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) slot: u16,
    pub(super) address: Ipv4Addr,
    pub(super) port: u16,
    pub(super) protocol: Option<u8>,
    pub(super) remote: Option<SocketAddrV4>,
}

/// A block or a mapping. A block that slots share may have several ranges of ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Placed {
    pub(super) place: Place,
    pub(super) holdings: Vec<Holding>,
}

/// As [`nearstate_store::flow::holdings::HoldingChange`].
#[derive(Clone, Debug)]
pub(super) enum Change {
    All(Vec<Placed>),
    Blocks(Vec<Placed>),
    /// These are all static mappings.
    Statics(Vec<Placed>),
    Adopted(Vec<Placed>),
    Given(Placed),
    Freed(Place),
    Sealed(u16),
    Unsealed,
    Left,
}

#[derive(Clone, Debug)]
pub(super) struct Update {
    pub(super) at: Utc,
    pub(super) index: u64,
    pub(super) change: Change,
}

/// What a replica has applied in a round.
#[derive(Clone, Debug)]
pub(super) struct ShardRound<U> {
    pub(super) shard: u16,
    pub(super) is_owned: bool,
    /// Whether the updates reach as far as the owner's log did when this node asked.
    pub(super) is_complete: bool,
    /// Whether updates before these were lost.
    pub(super) has_overflowed: bool,
    pub(super) updates: Vec<U>,
}

/// The clocks at the end of a round, and what other nodes have answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundFacts {
    pub(super) at: Utc,
    pub(super) boot_ms: u64,
    /// When this node began to ask the owners.
    pub(super) asked: Utc,
    /// Whether most nodes have the time of this one. `None` if the others are silent.
    pub(super) clock_agrees: Option<bool>,
    pub(super) shard_count: u16,
}

/// Lines for the file of one day.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) day: Day,
    /// Whether the first line is a [`Line::Begin`].
    pub(super) begins: bool,
    pub(super) bytes: Vec<u8>,
    /// The number of holdings in the lines.
    pub(super) records: u64,
}

/// The result of a round.
#[derive(Debug, Default)]
pub(super) struct Turn {
    pub(super) pages: Vec<Page>,
    pub(super) jump_ms: Option<i64>,
    pub(super) gaps: Vec<(u16, Cause)>,
}

#[derive(Debug, Default)]
struct Stream {
    held: BTreeMap<Place, Vec<Holding>>,
    sealed: Option<u16>,
    marked: Utc,
}

/// Writes lines, and keeps their checksum.
#[derive(Debug, Default)]
struct Pen {
    day: Option<Day>,
    check: u32,
    turn: Turn,
}

impl Pen {
    fn begin(&mut self, at: Utc) {
        let begin = Line::Begin { at, format: FORMAT, follows: self.day.map(|_| self.check) };
        let mut page = Page { day: at.day(), begins: true, bytes: Vec::new(), records: 0 };
        begin.write(&mut page.bytes);
        self.turn.pages.push(page);
        (self.day, self.check) = (Some(at.day()), 0);
    }

    fn write(&mut self, line: &Line) {
        let Some(day) = self.day else { return };
        if self.turn.pages.is_empty() {
            self.turn.pages.push(Page { day, begins: false, bytes: Vec::new(), records: 0 });
        }
        let Some(page) = self.turn.pages.last_mut() else { return };
        let start = page.bytes.len();
        line.write(&mut page.bytes);
        page.records += u64::from(matches!(line, Line::Held(_) | Line::Given(_) | Line::Freed(_)));
        self.check = crc32c::crc32c_append(self.check, &page.bytes[start..]);
    }

    fn gap(&mut self, at: Utc, shard: u16, cause: Cause) {
        self.write(&Line::Gap { at, shard, cause });
        self.turn.gaps.push((shard, cause));
    }
}

/// What the records of one update have in common.
#[derive(Clone, Copy)]
struct Stamp {
    at: Utc,
    shard: u16,
    index: u64,
    is_transfer: bool,
    is_vague: bool,
}

impl Stamp {
    const fn on(self, holding: Holding) -> Record {
        let Self { at, shard, index, is_transfer, is_vague } = self;
        Record { at, shard, index, holding, is_transfer, is_vague }
    }
}

impl Stream {
    fn list(&self, pen: &mut Pen, stamp: Stamp, cause: Cause) {
        let Stamp { at, shard, .. } = stamp;
        if cause != Cause::Day {
            pen.gap(at, shard, cause);
        }
        pen.write(&Line::List { at, shard });
        for holding in self.held.values().flatten() {
            pen.write(&Line::Held(Stamp { index: 0, ..stamp }.on(holding.clone())));
        }
    }

    fn set(&mut self, pen: &mut Pen, stamp: Stamp, Placed { place, mut holdings }: Placed) {
        holdings.iter_mut().for_each(|it| it.is_moving = self.sealed == Some(place.slot));
        let before = self.held.remove(&place).unwrap_or_default();
        for ended in before.iter().filter(|it| !holdings.contains(it)) {
            pen.write(&Line::Freed(stamp.on(ended.clone())));
        }
        for begun in holdings.iter().filter(|it| !before.contains(it)) {
            pen.write(&Line::Given(stamp.on(begun.clone())));
        }
        if !holdings.is_empty() {
            self.held.insert(place, holdings);
        }
    }

    /// Replaces all holdings of a kind.
    fn replace(&mut self, pen: &mut Pen, stamp: Stamp, kind: HoldingKind, all: Vec<Placed>) {
        let of_kind = self.held.iter().filter(|(_, held)| held.iter().any(|it| it.kind == kind));
        let mut next: BTreeMap<_, _> = of_kind.map(|(place, _)| (*place, Vec::new())).collect();
        next.extend(all.into_iter().map(|it| (it.place, it.holdings)));
        next.into_iter()
            .for_each(|(place, holdings)| self.set(pen, stamp, Placed { place, holdings }));
    }

    /// Writes the holdings of a slot again after its seal has changed, or ends them.
    fn transfer(&mut self, pen: &mut Pen, stamp: Stamp, slot: Option<u16>, stays: bool) {
        let of_slot = self.held.iter().filter(|(place, _)| Some(place.slot) == slot);
        let of_slot: Vec<_> = of_slot.map(|(place, held)| (*place, held.clone())).collect();
        for (place, held) in of_slot {
            let holdings = if stays { held } else { Vec::new() };
            self.set(pen, stamp, Placed { place, holdings });
        }
    }

    fn apply(&mut self, pen: &mut Pen, stamp: Stamp, change: Change, cause: Cause) {
        let transfer = Stamp { is_transfer: true, ..stamp };
        match change {
            Change::All(all) => {
                let held = all.into_iter().map(|it| (it.place, it.holdings)).collect();
                let before = core::mem::replace(&mut self.held, held);
                self.sealed = None;
                self.list(pen, stamp, cause);
                // A collector of flows sees no list, and would keep them for ever.
                for (place, holdings) in before {
                    let stays =
                        |it: &Holding| self.held.get(&place).is_some_and(|now| now.contains(it));
                    let ended = holdings.into_iter().map(|it| Holding { is_moving: false, ..it });
                    ended
                        .filter(|it| !stays(it))
                        .for_each(|it| pen.write(&Line::Freed(stamp.on(it))));
                }
            }
            Change::Blocks(all) => self.replace(pen, stamp, HoldingKind::Block, all),
            Change::Statics(all) => self.replace(pen, stamp, HoldingKind::Static, all),
            Change::Adopted(all) => all.into_iter().for_each(|it| self.set(pen, transfer, it)),
            Change::Given(placed) => self.set(pen, stamp, placed),
            Change::Freed(place) => self.set(pen, stamp, Placed { place, holdings: Vec::new() }),
            Change::Sealed(slot) => {
                self.sealed = Some(slot);
                self.transfer(pen, transfer, Some(slot), true);
            }
            Change::Unsealed | Change::Left => {
                let slot = self.sealed.take();
                self.transfer(pen, transfer, slot, matches!(change, Change::Unsealed));
            }
        }
    }
}

/// The records of one process.
#[derive(Debug, Default)]
pub(super) struct Book {
    pen: Pen,
    streams: BTreeMap<u16, Stream>,
    /// The wall clock less the time since boot, in the last round.
    offset_ms: Option<i64>,
    clock_differs: bool,
}

impl Book {
    /// Whether this node's clock differs from that of most others. It writes no marks then.
    pub(super) const fn clock_differs(&self) -> bool {
        self.clock_differs
    }

    /// Begins again after pages were lost.
    pub(super) const fn restart(&mut self) {
        self.pen.day = None;
    }

    /// Returns the lines of a round. `shards` has all replicas of the node.
    pub(super) fn turn(&mut self, facts: RoundFacts, shards: Vec<ShardRound<Update>>) -> Turn {
        let at = facts.at;
        let cause = self.check_clock_and_day(facts);
        let has_jumped = self.pen.turn.jump_ms.is_some();
        let is_trusted = !self.clock_differs && !has_jumped;
        self.streams.retain(|shard, _| {
            let stays = shards.iter().any(|round| round.shard == *shard);
            if !stays {
                self.pen.gap(at, *shard, Cause::NoReplica);
            }
            stays
        });
        let mut marked = Vec::new();
        for ShardRound { shard, is_owned, is_complete, has_overflowed, updates } in shards {
            let last_mark = self.streams.get(&shard).map_or(0, |stream| stream.marked.0);
            let lags = !is_owned && at.0.saturating_sub(last_mark) > LAG_MS_MAX;
            let stamp =
                Stamp { at, shard, index: 0, is_transfer: false, is_vague: lags || !is_trusted };
            if let Some((stream, cause)) = self.streams.get(&shard).zip(cause) {
                stream.list(&mut self.pen, stamp, cause);
            }
            for Update { at, index, change } in updates {
                let cause = match self.streams.contains_key(&shard) {
                    false => Cause::Start,
                    true if has_overflowed => Cause::Overflow,
                    true => Cause::Snapshot,
                };
                let stream = self.streams.entry(shard).or_default();
                stream.apply(&mut self.pen, Stamp { at, index, ..stamp }, change, cause);
            }
            if let Some(stream) = self.streams.get_mut(&shard).filter(|_| is_complete && is_trusted)
            {
                stream.marked = facts.asked;
                marked.push(shard);
            }
        }
        if !marked.is_empty() {
            let complete = facts.asked;
            let of = facts.shard_count;
            let check = self.pen.check;
            self.pen.write(&Line::Mark(Mark { at, complete, shards: marked, of, check }));
        }
        core::mem::take(&mut self.pen.turn)
    }

    /// Begins a file if that is due. Returns why all holdings must be listed, if they must.
    fn check_clock_and_day(&mut self, facts: RoundFacts) -> Option<Cause> {
        let at = facts.at;
        let offset_ms = at.0 as i64 - facts.boot_ms as i64;
        let by_ms = offset_ms - self.offset_ms.replace(offset_ms).unwrap_or(offset_ms);
        let jump = (by_ms.unsigned_abs() > JUMP_MS_MIN).then_some(Line::Jump { at, by_ms });
        let mut cause = None;
        if self.pen.day != Some(at.day()) {
            cause = Some(if self.pen.day.is_some() { Cause::Day } else { Cause::Disk });
            // Both files have times of a clock that may be wrong.
            jump.iter().for_each(|jump| self.pen.write(jump));
            self.pen.begin(at);
        }
        if let Some(jump) = jump {
            self.pen.write(&jump);
            (self.pen.turn.jump_ms, cause) = (Some(by_ms), Some(Cause::ClockJump));
        }
        let differs = facts.clock_agrees.map_or(self.clock_differs, |agrees| !agrees);
        if core::mem::replace(&mut self.clock_differs, differs) != differs {
            cause = Some(Cause::ClocksDiffer);
        }
        cause
    }
}
