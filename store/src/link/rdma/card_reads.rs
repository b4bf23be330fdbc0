//! Finds entries in the tables of another host with a network card.
//!
//! | a key | reads |
//! |---|---|
//! | in a known cell | the cell: 128 bytes |
//! | in an unknown cell | its neighbourhood: 1 KiB |
//! | absent | its neighbourhood, twice |
//! | in the overflow area | the caller asks the owner |
//!
//! Each round ends with fenced reads of slot words: 8 bytes that tell whether 32 slots still have
//! the same owner. All keys of a round share them. While a round is in flight, further keys are
//! collected for the next one. So a single key is read at once, and many keys together.
//!
//! The writer may move an entry from a cell that is not copied yet to one that is. A key is thus
//! absent only if the second round does not find it either, and the move counter of its home is
//! even and the same at the end of both rounds.

use super::{Card, CardRead, ROUND_MAX};
use crate::key::Key;
use crate::link::ReadGrant;
use crate::link::remote_read::{
    Found, RemoteAnswer, RemoteError, RemoteFull, RemoteReads, check_slot,
};
use crate::table::cell::{self, CELL_WORDS, Torn};
use crate::table::layout::{Hasher, KeyHash, Layout, NEIGHBOURHOOD, SlotState};
use crate::table::location_cache::LocationCache;
use crate::table::lookup::NO_CELL;
use crate::table::place::TablePlace;
use crate::table::reader::{READ_BURST, ReadError};
use crate::types::{ShardId, SlotId, Time};
use arrayvec::ArrayVec;
use core::sync::atomic::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

/// Words of the buffer for each key.
const PLACE_WORDS: usize = NEIGHBOURHOOD as usize * CELL_WORDS;
/// The first word of the buffer after the places of all keys.
const CHECKS_AT: usize = READ_BURST * PLACE_WORDS;
/// Most slot words and move counters of a round.
const CHECKS_MAX: usize = 2 * READ_BURST;
/// Words of a card's buffer.
pub const BUFFER_WORDS: usize = CHECKS_AT + CHECKS_MAX;
/// Most rounds for a key. After them, its entry changes too often.
const ATTEMPTS: u8 = 4;
/// Keys without an answer, and answers that are not taken yet.
pub const KEYS_MAX: usize = 1024;

const _: () = assert!(READ_BURST + CHECKS_MAX <= ROUND_MAX);

/// A table of another host, with the read lease for it.
#[derive(Debug)]
pub struct CardTable {
    grant: Arc<ReadGrant>,
    place: TablePlace,
    layout: Layout,
    hasher: Hasher,
    cells: LocationCache,
}

impl CardTable {
    /// Returns a table that remembers the cells of about `known` keys. `None` if no table has this
    /// capacity.
    #[must_use]
    pub fn new(place: TablePlace, grant: Arc<ReadGrant>, known: usize) -> Option<Self> {
        let layout = Layout::new(place.capacity)?;
        let hasher = Hasher::new(place.hash_key);
        Some(Self { grant, place, layout, hasher, cells: LocationCache::new(known) })
    }

    /// Returns whether the table has this place.
    #[must_use]
    pub fn is_at(&self, place: &TablePlace) -> bool {
        self.place == *place
    }

    /// Returns the read lease of the table.
    #[must_use]
    pub const fn grant(&self) -> &Arc<ReadGrant> {
        &self.grant
    }

    /// Replaces the read lease by a later one for the same memory.
    pub fn renew(&mut self, grant: Arc<ReadGrant>) {
        self.grant = grant;
    }

    /// A read of `words` words from word `at` of the table on.
    const fn read(&self, at: usize, words: usize, into: usize) -> CardRead {
        let address = self.place.address + at as u64 * 8;
        CardRead { key: self.place.key, address, words, into, is_fenced: false }
    }
}

/// A read as the caller has posted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The caller's token.
    pub token: u64,
    /// The shard of the key.
    pub shard: ShardId,
    /// The slot of the key.
    pub slot: SlotId,
    /// The key.
    pub key: Key,
    /// When the caller no longer needs an answer.
    pub deadline: Time,
}

/// A key that is to be read.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    asked: Asked,
    hash: u64,
    /// The cell that is read. [`NO_CELL`] stands for the whole neighbourhood.
    cell: u32,
    /// Numbers of the slot word and of the home's move counter in the round.
    checks: [usize; 2],
    /// The generation and the move counter at the end of the last round, if no entry was being
    /// moved then.
    still: Option<(u64, u64)>,
    /// Rounds that were inconclusive.
    attempts: u8,
    /// End of the read lease when the round was sent.
    until: Time,
}

/// Number of reads and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CardCounts {
    /// Rounds of reads.
    pub rounds: u64,
    /// Reads in all rounds.
    pub reads: u64,
    /// Bytes in all rounds.
    pub bytes: u64,
    /// Keys that had to be read again, because their entry was being written or had moved.
    pub again: u64,
}

/// Reads from the tables of one other host with a card.
#[derive(Debug)]
pub struct CardReads<C> {
    card: C,
    /// Tables by shard number.
    tables: Vec<Option<CardTable>>,
    /// Keys for the next rounds.
    waiting: VecDeque<Wanted>,
    /// Keys of the round in flight.
    sent: ArrayVec<Wanted, READ_BURST>,
    /// Shard and index of each slot word and move counter in the round.
    checks: ArrayVec<(ShardId, usize), CHECKS_MAX>,
    answers: VecDeque<(Asked, Result<Found, RemoteError>)>,
    counts: CardCounts,
}

impl<C: Card> CardReads<C> {
    /// Returns reads over a card, for the shards below `shards`.
    ///
    /// # Panics
    /// If the card's buffer has fewer than [`BUFFER_WORDS`] words.
    #[must_use]
    pub fn new(card: C, shards: usize) -> Self {
        assert!(card.buffer().len() >= BUFFER_WORDS, "the card's buffer is too small");
        let sent = ArrayVec::new();
        let checks = ArrayVec::new();
        let tables = (0..shards).map(|_| None).collect();
        // Both have room for all keys, so the packet path allocates nothing.
        let waiting = VecDeque::with_capacity(KEYS_MAX);
        let answers = VecDeque::with_capacity(KEYS_MAX);
        let counts = CardCounts::default();
        Self { card, tables, waiting, sent, checks, answers, counts }
    }

    /// Returns the table of a shard.
    pub fn table_mut(&mut self, shard: ShardId) -> Option<&mut CardTable> {
        self.tables.get_mut(usize::from(shard.0))?.as_mut()
    }

    /// Sets the table of a shard.
    pub fn set_table(&mut self, shard: ShardId, table: Option<CardTable>) {
        if let Some(place) = self.tables.get_mut(usize::from(shard.0)) {
            *place = table;
        }
    }

    /// The card, for example to let it work.
    pub const fn card_mut(&mut self) -> &mut C {
        &mut self.card
    }

    /// Whether the card is reading.
    #[must_use]
    pub const fn is_reading(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Whether reads have no answer yet, or an answer that is not taken yet.
    #[must_use]
    pub fn has_reads(&self) -> bool {
        self.is_reading() || !self.waiting.is_empty() || !self.answers.is_empty()
    }

    /// Ends the reads. Returns the card, and passes the reads without an answer to `unanswered`.
    pub fn end(self, unanswered: impl FnMut(Asked)) -> C {
        let answered = self.answers.into_iter().map(|(asked, _)| asked);
        let open = self.sent.into_iter().chain(self.waiting).map(|wanted| wanted.asked);
        answered.chain(open).for_each(unanswered);
        self.card
    }

    /// Returns the next answer with the read that it is for.
    pub fn take(&mut self) -> Option<(Asked, Result<Found, RemoteError>)> {
        self.complete_round();
        self.answers.pop_front()
    }

    /// Ends the round in flight if the card has completed it. Returns whether no round is left.
    pub fn complete_round(&mut self) -> bool {
        if !self.sent.is_empty() {
            match self.card.poll() {
                None => {}
                Some(Ok(())) => self.judge(),
                Some(Err(_)) => {
                    for wanted in core::mem::take(&mut self.sent) {
                        self.answer(wanted.asked, Err(RemoteError::NoAnswer));
                    }
                }
            }
        }
        self.sent.is_empty()
    }

    /// Number of reads so far.
    #[must_use]
    pub const fn counts(&self) -> CardCounts {
        self.counts
    }

    fn answer(&mut self, asked: Asked, found: Result<Found, RemoteError>) {
        self.answers.push_back((asked, found));
    }

    /// Returns the number of a word at the end of the round, and adds the word if it is new.
    fn check_of(&mut self, shard: ShardId, word: usize) -> usize {
        let check = (shard, word);
        self.checks.iter().position(|other| *other == check).unwrap_or_else(|| {
            self.checks.push(check);
            self.checks.len() - 1
        })
    }

    /// Sends the next round.
    fn send(&mut self, now: Time) {
        let mut round: ArrayVec<CardRead, ROUND_MAX> = ArrayVec::new();
        self.checks.clear();
        let next = self.waiting.len().min(READ_BURST);
        for mut wanted in self.waiting.drain(..next).collect::<ArrayVec<_, READ_BURST>>() {
            let Asked { shard, slot, .. } = wanted.asked;
            let table = self.tables.get(usize::from(shard.0)).and_then(Option::as_ref);
            wanted.until = table.map_or(Time(0), |table| table.grant.valid_until());
            let Some(table) = table.filter(|_| wanted.until > now) else {
                self.answer(wanted.asked, Err(RemoteError::Revoked));
                continue;
            };
            let (cell, words) = match wanted.cell {
                NO_CELL => (table.layout.home(wanted.hash), PLACE_WORDS),
                cell => (cell, CELL_WORDS),
            };
            let at = table.layout.cells_at + cell as usize * CELL_WORDS;
            round.push(table.read(at, words, self.sent.len() * PLACE_WORDS));
            let slot_word = self.check_of(shard, SlotState::word(slot));
            // A key that is in its known cell needs no move counter.
            let moves_word = match wanted.cell {
                NO_CELL => self.check_of(shard, Layout::moves_word(cell)),
                _ => slot_word,
            };
            wanted.checks = [slot_word, moves_word];
            self.sent.push(wanted);
        }
        let first = round.len();
        for (into, (shard, at)) in (CHECKS_AT..).zip(&self.checks) {
            let table = self.tables[usize::from(shard.0)].as_ref().expect("a key was just read");
            round.push(table.read(*at, 1, into));
        }
        let Some(check) = round.get_mut(first) else { return };
        // Owner and slot must still be the same after the value was read.
        check.is_fenced = true;
        self.counts.rounds += 1;
        self.counts.reads += round.len() as u64;
        self.counts.bytes += round.iter().map(|read| read.words as u64 * 8).sum::<u64>();
        self.card.send(&round);
    }

    /// Judges the copies of a complete round.
    fn judge(&mut self) {
        for (at, mut wanted) in core::mem::take(&mut self.sent).into_iter().enumerate() {
            match self.found(at, &mut wanted) {
                Ok(Some(found)) => self.answer(wanted.asked, Ok(found)),
                Err(error) => self.answer(wanted.asked, Err(error)),
                Ok(None) => {
                    self.counts.again += 1;
                    (wanted.cell, wanted.attempts) = (NO_CELL, wanted.attempts + 1);
                    if wanted.attempts < ATTEMPTS {
                        self.waiting.push_back(wanted);
                    } else {
                        self.answer(wanted.asked, Err(ReadError::Busy.into()));
                    }
                }
            }
        }
    }

    /// Returns the entry of a key from the copy at a place. `None` if the key must be read again.
    fn found(&mut self, at: usize, wanted: &mut Wanted) -> Result<Option<Found>, RemoteError> {
        let (cells, checks) = self.card.buffer().split_at(CHECKS_AT);
        let Asked { shard, slot, key, .. } = wanted.asked;
        let table = self.tables.get_mut(usize::from(shard.0)).and_then(Option::as_mut);
        let table = table.ok_or(RemoteError::Revoked)?;
        let [slot_word, moves] = wanted.checks.map(|at| checks[at].load(Ordering::Relaxed));
        check_slot(SlotState::new(slot_word, slot), &table.grant)?;
        let (first, count) = match wanted.cell {
            NO_CELL => (table.layout.home(wanted.hash), NEIGHBOURHOOD as usize),
            cell => (cell, 1),
        };
        let (cells, _) = cells[at * PLACE_WORDS..].as_chunks();
        match cell::find_in_copy(&cells[..count], &key) {
            Ok(Some((distance, entry))) => {
                table.cells.remember(wanted.hash, first + distance);
                Ok(Some((Some(entry), wanted.until)))
            }
            // Only the owner reads the overflow area.
            Ok(None) if wanted.cell == NO_CELL && cell::has_overflow(&cells[0]) => {
                Err(ReadError::Busy.into())
            }
            Ok(None) if wanted.cell == NO_CELL => {
                let now = (moves & 1 == 0).then_some((table.grant.generation, moves));
                let is_absent = now.is_some() && wanted.still == now;
                wanted.still = now;
                Ok(is_absent.then_some((None, wanted.until)))
            }
            Ok(None) | Err(Torn::BeingWritten | Torn::Checksum) => {
                wanted.still = None;
                Ok(None)
            }
        }
    }
}

impl<C: Card> RemoteReads for CardReads<C> {
    fn post(
        &mut self,
        token: u64,
        (shard, slot): (ShardId, SlotId),
        (key, _): (&Key, KeyHash),
        (_, deadline): (Time, Time),
    ) -> Result<Option<Found>, RemoteFull> {
        if self.waiting.len() + self.sent.len() + self.answers.len() >= KEYS_MAX {
            return Err(RemoteFull);
        }
        let table = self.tables.get(usize::from(shard.0)).and_then(Option::as_ref);
        let (hash, cell) = table.map_or((0, NO_CELL), |table| {
            let hash = table.hasher.hash(key);
            (hash, table.cells.recall(hash))
        });
        let asked = Asked { token, shard, slot, key: *key, deadline };
        let checks = [0; 2];
        let still = None;
        let attempts = 0;
        let until = Time(0);
        self.waiting.push_back(Wanted { asked, hash, cell, checks, still, attempts, until });
        Ok(None)
    }

    fn flush(&mut self, now: Time) {
        if self.sent.is_empty() && !self.waiting.is_empty() {
            self.send(now);
        }
    }

    fn poll(&mut self) -> Option<RemoteAnswer> {
        self.take().map(|(Asked { token, .. }, found)| RemoteAnswer { token, found })
    }
}
