//! The steps of a slot's move from one shard to another, and their encoding in the shards' logs.
//!
//! Moves have rising numbers, and a cluster has one move in progress at a time. Each step is an
//! entry in the log of the source or of the target, decided in order with all other entries. The
//! shard answers each step. A repeated step gets the same answer and changes nothing:
//!
//! ```text
//! target  Begin    starts an import, and discards an earlier attempt unless its slot is shown
//! target  Piece    imports entries and outcomes, in order; they are not readable yet
//! source  Seal     stops the slot's transactions; the slot stays readable
//! target  Show     imports the last piece and makes the slot readable here as well
//! source  Close    stops reads of the slot
//! target  Adopt    holds the slot and serves its transactions
//! source  Drop     removes the rest of the slot
//!
//! source  Unseal   cancels the move: the slot is served as before
//! target  GiveUp   cancels the move: the imported entries are removed
//! ```
//!
//! Writes of the slot wait from the seal to the adoption. Reads never wait.
//!
//! **Invariant:** The source gives the slot up before the target adopts it. While both shards are
//! readable, no writes take place, so both have the same entries. Test:
//! `a_slot_moves_completely_despite_repeated_late_and_lost_steps`.
//!
//! Encoding: format 1, time 8, number 8, kind 1, and the fields of the kind, all little-endian. The
//! decoder is bounded and returns a step or an error for any input.

use super::machine::PayloadError;
pub use super::moves::large::{LargePiece, LargeTakenOut};
use super::snapshot_format::{read_outcome, write_outcome};
use crate::Entry;
use crate::batch::{self, STAMP_AT, check_time};
use crate::byte_reader::ByteReader;
use crate::consensus::PAYLOAD_BYTES_MAX;
use crate::key::{KEY_BYTES, Key, VALUE_BYTES, Value};
use crate::table::lifetimes::{Life, TTL_MAX_S};
use crate::transaction::{Outcome, TransactionId};
use crate::types::{ShardId, SlotId, Version};

/// Most entries in one piece, and most keys in one step.
pub const PIECE_KEYS_MAX: usize = 512;
/// Most outcomes in one piece.
pub const PIECE_OUTCOMES_MAX: usize = 2048;
/// Most bytes of pools in one piece.
pub const PIECE_POOL_BYTES_MAX: usize = 64 << 10;
/// Most bytes for the pools of one slot.
pub const POOLS_BYTES_MAX: usize = 64 << 20;
/// Imported entries that a target removes in one step.
pub const GIVE_UP_MAX: usize = 1024;

/// The first byte of a step. Batches start with another one.
pub(crate) const FORMAT: u8 = 6;
const _: () = assert!(FORMAT != batch::FORMAT);
const HEAD_BYTES: usize = 18;
const ENTRY_BYTES: usize = KEY_BYTES + VALUE_BYTES + 12;
const OUTCOME_BYTES: usize = 25;

const _: () = assert!(
    PIECE_KEYS_MAX * (ENTRY_BYTES + KEY_BYTES)
        + PIECE_OUTCOMES_MAX * OUTCOME_BYTES
        + PIECE_POOL_BYTES_MAX
        + 256
        <= PAYLOAD_BYTES_MAX
);

/// The first bit of the idle time in [`MovedEntry::ttl_s`].
const IDLE_SHIFT: u32 = TTL_MAX_S.count_ones();
/// Units of that idle time in one lifetime. Its bits hold four lifetimes, more than expiry needs.
const IDLE_UNITS: u64 = 1024;

/// A copied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MovedEntry {
    /// The entry's key.
    pub key: Key,
    /// The entry's value.
    pub value: Value,
    /// The entry's version, which the target keeps.
    pub version: Version,
    /// Lifetime in seconds after the entry was last seen. 0 means no end. In a cluster at level 3,
    /// the bits above [`TTL_MAX_S`] have the entry's idle time.
    pub ttl_s: u32,
}

impl MovedEntry {
    /// Copies an entry. It has its idle time, rounded down, if the source's time is given.
    pub(crate) fn new(key: Key, entry: Entry, life: Life, time_ms: Option<u64>) -> Self {
        let idle_ms = time_ms.map_or(0, |time_ms| time_ms.saturating_sub(life.seen_ms()));
        let idle = idle_ms.saturating_mul(IDLE_UNITS).checked_div(life.ttl_ms()).unwrap_or(0);
        let idle = idle.min((u32::MAX >> IDLE_SHIFT).into()) as u32;
        let ttl_s = idle << IDLE_SHIFT | life.ttl_s();
        Self { key, value: entry.value, version: entry.version, ttl_s }
    }

    /// Returns the entry's life in a target with this time.
    pub(crate) fn life(&self, time_ms: u64) -> Life {
        let ttl_s = self.ttl_s & TTL_MAX_S;
        let idle_ms = u64::from(self.ttl_s >> IDLE_SHIFT) * u64::from(ttl_s) * 1000 / IDLE_UNITS;
        Life::new(ttl_s, time_ms.saturating_sub(idle_ms))
    }
}

/// A part of a slot's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// The source's count of mutations. No entry has a higher version.
    pub mutations: u64,
    /// Entries that were added or changed.
    pub entries: Vec<MovedEntry>,
    /// Keys of removed entries.
    pub removed: Vec<Key>,
    /// Outcomes of the slot's transactions, so that the target recognises retries.
    pub outcomes: Vec<(TransactionId, Outcome)>,
    /// The next bytes of the slot's pools.
    pub pools: Vec<u8>,
}

impl Piece {
    /// Number of entries, keys and outcomes in the piece.
    #[must_use]
    pub fn items(&self) -> usize {
        self.entries.len() + self.removed.len() + self.outcomes.len()
    }
}

/// A step of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// At the target: starts an import. A new attempt at a move starts from the beginning, or
    /// continues with a slot that is already shown.
    Begin {
        /// A random number from the driver of the move. It marks the pieces of one attempt.
        attempt: u64,
        /// The slot that moves.
        slot: SlotId,
    },
    /// At the target: imports a piece.
    Piece {
        /// The attempt of this piece.
        attempt: u64,
        /// The number of this piece, from 0. It prevents duplicates and gaps.
        place: u32,
        /// The piece.
        piece: Piece,
    },
    /// At the target, after the source is sealed: imports the last piece and makes the slot
    /// readable.
    Show {
        /// The attempt of the import.
        attempt: u64,
        /// Number of previous pieces.
        pieces: u32,
        /// The last piece, with the changes up to the seal.
        last: Piece,
    },
    /// At the target, after the source is closed: holds the slot.
    Adopt {
        /// The attempt with the slot that is shown.
        attempt: u64,
    },
    /// At the target: cancels the move. One step removes a limited number of imported entries.
    GiveUp {
        /// The slot of the move.
        slot: SlotId,
    },
    /// At the source: stops the slot's transactions.
    Seal {
        /// The slot that moves.
        slot: SlotId,
        /// The target shard.
        to: ShardId,
    },
    /// At the source, after the target shows the slot: stops reads of the slot.
    Close {
        /// The slot that moves.
        slot: SlotId,
    },
    /// At the source: cancels the move and serves the slot again.
    Unseal {
        /// The slot of the move.
        slot: SlotId,
    },
    /// At the source, after the slot is closed: removes entries.
    Drop {
        /// Keys of the entries to remove.
        keys: Vec<Key>,
        /// Whether these are the last entries. The shard checks this.
        is_last: bool,
    },
}

/// A step of a move, as a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveEntry {
    /// The shard's time. Its owner sets it.
    pub time_ms: u64,
    /// The number of the move, from 1.
    pub number: u64,
    /// The step.
    pub step: Step,
}

/// A shard's answer to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveReply {
    /// The step is done.
    Done,
    /// A part of the step is done. The caller must repeat it.
    More,
    /// This move, or a later one, is over in this shard.
    Over {
        /// Whether the shard holds the slot.
        holds: bool,
    },
    /// Another attempt has started, or a piece is missing. The caller must start again.
    OtherAttempt,
    /// The move is not possible. Nothing was changed, and repeating the step does not help.
    Impossible(Obstacle),
    /// The step does not fit the state of the shard.
    OutOfTurn,
    /// An earlier attempt has shown the slot. This attempt continues from there.
    Shown,
}

/// Reasons why a move is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// The target's table is too full.
    #[error("the target's table has no room for the slot's entries: raise `table-capacity`")]
    TableFull,
    /// The target has an entry with the same key in another slot.
    #[error("the target has an entry of the same key in another slot")]
    KeyElsewhere,
    /// The source does not hold the slot.
    #[error("the source does not hold the slot")]
    NotHeld,
    /// The parts of the slot's data are inconsistent.
    #[error("the slot's data is inconsistent")]
    Contradiction,
}

impl MoveReply {
    /// Encodes the reply as a machine returns it.
    #[must_use]
    pub fn encode(self) -> Box<[u8]> {
        let (kind, detail) = match self {
            Self::Done => (0, 0),
            Self::More => (1, 0),
            Self::Over { holds } => (2, u8::from(holds)),
            Self::OtherAttempt => (3, 0),
            Self::Impossible(obstacle) => (4, obstacle as u8),
            Self::OutOfTurn => (5, 0),
            Self::Shown => (6, 0),
        };
        Box::new([kind, detail])
    }

    /// Decodes a reply. `None` if the bytes are invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Some(match *bytes {
            [0, 0] => Self::Done,
            [1, 0] => Self::More,
            [2, holds @ 0..=1] => Self::Over { holds: holds == 1 },
            [3, 0] => Self::OtherAttempt,
            [4, 0] => Self::Impossible(Obstacle::TableFull),
            [4, 1] => Self::Impossible(Obstacle::KeyElsewhere),
            [4, 2] => Self::Impossible(Obstacle::NotHeld),
            [4, 3] => Self::Impossible(Obstacle::Contradiction),
            [5, 0] => Self::OutOfTurn,
            [6, 0] => Self::Shown,
            _ => return None,
        })
    }
}

/// Whether a payload is a step of a move.
pub(crate) fn is_move(payload: &[u8]) -> bool {
    payload.first() == Some(&FORMAT) && payload.len() >= HEAD_BYTES
}

impl MoveEntry {
    /// Makes a step without a time, which the shard's owner will set.
    #[must_use]
    pub const fn new(number: u64, step: Step) -> Self {
        Self { time_ms: 0, number, step }
    }

    /// Encodes the step for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        debug_assert_eq!(out.len(), STAMP_AT);
        put_u64(&mut out, self.time_ms);
        put_u64(&mut out, self.number);
        match &self.step {
            Step::Begin { attempt, slot } => {
                out.push(0);
                put_u64(&mut out, *attempt);
                out.extend_from_slice(&slot.0.to_le_bytes());
            }
            Step::Piece { attempt, place, piece } => {
                out.push(1);
                put_u64(&mut out, *attempt);
                put_u32(&mut out, *place);
                write_piece(&mut out, piece);
            }
            Step::Show { attempt, pieces, last } => {
                out.push(2);
                put_u64(&mut out, *attempt);
                put_u32(&mut out, *pieces);
                write_piece(&mut out, last);
            }
            Step::Adopt { attempt } => {
                out.push(8);
                put_u64(&mut out, *attempt);
            }
            Step::GiveUp { slot } => put_slot(&mut out, 3, *slot),
            Step::Seal { slot, to } => {
                put_slot(&mut out, 4, *slot);
                out.extend_from_slice(&to.0.to_le_bytes());
            }
            Step::Unseal { slot } => put_slot(&mut out, 5, *slot),
            Step::Close { slot } => put_slot(&mut out, 7, *slot),
            Step::Drop { keys, is_last } => {
                out.extend_from_slice(&[6, u8::from(*is_last)]);
                put_keys(&mut out, keys);
            }
        }
        out
    }

    /// Decodes a step.
    ///
    /// # Errors
    /// If the bytes are invalid or exceed a limit.
    pub fn decode(payload: &[u8]) -> Result<Self, PayloadError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            let count = payload.len();
            let limit = PAYLOAD_BYTES_MAX;
            return Err(PayloadError::TooMany { count, limit });
        }
        let mut reader = ByteReader(payload);
        if reader.array::<1>()? != [FORMAT] {
            return Err("not a step of a move".into());
        }
        let time_ms = reader.u64()?;
        let number = reader.u64()?;
        check_time(time_ms)?;
        let [kind] = reader.array()?;
        let step = read_step(&mut reader, kind)?;
        reader.end()?;
        if number == 0 {
            return Err("moves are counted from 1".into());
        }
        Ok(Self { time_ms, number, step })
    }
}

fn read_step(reader: &mut ByteReader<'_>, kind: u8) -> Result<Step, PayloadError> {
    let slot = |reader: &mut ByteReader<'_>| reader.u16().map(SlotId);
    Ok(match kind {
        0 => Step::Begin { attempt: reader.u64()?, slot: slot(reader)? },
        1 => {
            Step::Piece { attempt: reader.u64()?, place: reader.u32()?, piece: read_piece(reader)? }
        }
        2 => {
            Step::Show { attempt: reader.u64()?, pieces: reader.u32()?, last: read_piece(reader)? }
        }
        3 => Step::GiveUp { slot: slot(reader)? },
        4 => Step::Seal { slot: slot(reader)?, to: ShardId(reader.u16()?) },
        5 => Step::Unseal { slot: slot(reader)? },
        6 => Step::Drop { is_last: reader.flag()?, keys: read_keys(reader)? },
        7 => Step::Close { slot: slot(reader)? },
        8 => Step::Adopt { attempt: reader.u64()? },
        _ => return Err("a step of an unknown kind".into()),
    })
}

fn put_u64(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn put_u32(out: &mut Vec<u8>, number: u32) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn put_slot(out: &mut Vec<u8>, kind: u8, slot: SlotId) {
    out.push(kind);
    out.extend_from_slice(&slot.0.to_le_bytes());
}

fn put_keys(out: &mut Vec<u8>, keys: &[Key]) {
    put_u32(out, keys.len() as u32);
    keys.iter().for_each(|key| out.extend_from_slice(&key.to_bytes()));
}

fn write_piece(out: &mut Vec<u8>, piece: &Piece) {
    put_u64(out, piece.mutations);
    put_u32(out, piece.entries.len() as u32);
    for MovedEntry { key, value, version, ttl_s } in &piece.entries {
        out.extend_from_slice(&key.to_bytes());
        out.extend_from_slice(&value.to_bytes());
        put_u64(out, version.0);
        put_u32(out, *ttl_s);
    }
    put_keys(out, &piece.removed);
    put_u32(out, piece.outcomes.len() as u32);
    piece.outcomes.iter().for_each(|(id, outcome)| write_outcome(out, *id, *outcome));
    put_u32(out, piece.pools.len() as u32);
    out.extend_from_slice(&piece.pools);
}

fn read_piece(reader: &mut ByteReader<'_>) -> Result<Piece, PayloadError> {
    let mut piece = Piece { mutations: reader.u64()?, ..Piece::default() };
    for _ in 0..count(reader, PIECE_KEYS_MAX)? {
        let entry = MovedEntry {
            key: Key::from_bytes(&reader.array()?),
            value: Value::from_bytes(&reader.array()?),
            version: Version(reader.u64()?),
            ttl_s: reader.u32()?,
        };
        let idles_without_end = entry.ttl_s != 0 && entry.ttl_s & TTL_MAX_S == 0;
        if entry.key.kind() == 0 || entry.version.0 > piece.mutations || idles_without_end {
            return Err("an invalid moved entry".into());
        }
        piece.entries.push(entry);
    }
    piece.removed = read_keys(reader)?;
    for _ in 0..count(reader, PIECE_OUTCOMES_MAX)? {
        piece.outcomes.push(read_outcome(reader)?);
    }
    let length = count(reader, PIECE_POOL_BYTES_MAX)?;
    piece.pools = reader.slice(length)?.to_vec();
    if piece.mutations > crate::table::cell::VERSION_MAX {
        return Err("too many mutations".into());
    }
    Ok(piece)
}

fn read_keys(reader: &mut ByteReader<'_>) -> Result<Vec<Key>, PayloadError> {
    let count = count(reader, PIECE_KEYS_MAX)?;
    (0..count).map(|_| Ok(Key::from_bytes(&reader.array()?))).collect()
}

fn count(reader: &mut ByteReader<'_>, limit: usize) -> Result<usize, PayloadError> {
    let count = reader.u32()? as usize;
    if count > limit { Err(PayloadError::TooMany { count, limit }) } else { Ok(count) }
}

/// Requests to this node's own replica of the source while a slot moves. They change no replicated
/// state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeOut {
    /// Starts a copy: records the changes of the slot from now on, and lets [`TakeOut::Next`] start
    /// at the first entry.
    Watch(SlotId),
    /// Returns the next piece: first the existing entries, then the changes since the copy started.
    Next,
    /// Returns the slot's pools, if this replica has applied the seal. All changes before the seal
    /// are then known here, so the following [`TakeOut::Next`] requests return the rest of the
    /// slot.
    Pools {
        /// The number of the move.
        number: u64,
    },
    /// Ends the copy and its record of changes.
    Forget,
}

/// Answers to [`TakeOut`] requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakenOut {
    /// The request is done.
    Watching,
    /// A piece, and whether it is the last one so far.
    Piece(Box<Piece>, bool),
    /// All pools of the slot, encoded for [`Piece::pools`].
    Pools(Vec<u8>),
    /// This replica has not applied the seal yet.
    NotYet,
    /// The record of changes is lost, because a snapshot was installed or there were too many
    /// changes. The copy must start again.
    Lost,
}

/// Converts a copied entry to a table entry.
pub(crate) const fn entry_of(moved: &MovedEntry, slot: SlotId) -> Entry {
    Entry { value: moved.value, version: moved.version, slot }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogIndex;
    use proptest::prelude::*;

    fn steps() -> Vec<Step> {
        let key = Key([1, 2, 3, 4, 5]);
        let entry = MovedEntry { key, value: Value([9; 8]), version: Version(7), ttl_s: 30 };
        let id = |serial| TransactionId { client: 4, serial };
        let piece = Piece {
            mutations: 8,
            entries: vec![entry; 3],
            removed: vec![key],
            outcomes: vec![
                (id(1), Outcome::Committed(LogIndex(5))),
                (id(2), Outcome::ConditionFailed(3)),
            ],
            pools: vec![1, 2, 3],
        };
        vec![
            Step::Begin { attempt: 3, slot: SlotId(9) },
            Step::Piece { attempt: 3, place: 2, piece: piece.clone() },
            Step::Show { attempt: 3, pieces: 4, last: piece },
            Step::Close { slot: SlotId(9) },
            Step::Adopt { attempt: 3 },
            Step::GiveUp { slot: SlotId(9) },
            Step::Seal { slot: SlotId(9), to: ShardId(2) },
            Step::Unseal { slot: SlotId(9) },
            Step::Drop { keys: vec![key, key], is_last: true },
        ]
    }

    #[test]
    fn encoded_steps_and_replies_decode_to_the_same_values() {
        for step in steps() {
            let entry = MoveEntry { time_ms: 77, number: 5, step };
            assert_eq!(MoveEntry::decode(&entry.encode()), Ok(entry));
        }
        let obstacles = [
            Obstacle::TableFull,
            Obstacle::KeyElsewhere,
            Obstacle::NotHeld,
            Obstacle::Contradiction,
        ];
        let replies = [
            MoveReply::Done,
            MoveReply::More,
            MoveReply::Over { holds: true },
            MoveReply::Over { holds: false },
            MoveReply::OtherAttempt,
            MoveReply::OutOfTurn,
        ];
        for reply in replies.into_iter().chain(obstacles.map(MoveReply::Impossible)) {
            assert_eq!(MoveReply::decode(&reply.encode()), Some(reply));
        }
        assert_eq!(MoveReply::decode(&[9, 9]), None);
    }

    #[test]
    fn invalid_steps_are_refused() {
        let refused = |step: Step| MoveEntry::decode(&MoveEntry::new(1, step).encode()).is_err();
        let key = Key([1; 5]);
        let moved = |version, ttl_s| Step::Piece {
            attempt: 1,
            place: 0,
            piece: Piece {
                mutations: 5,
                entries: vec![MovedEntry {
                    key,
                    value: Value::ZERO,
                    version: Version(version),
                    ttl_s,
                }],
                ..Piece::default()
            },
        };
        assert!(!refused(moved(5, 1)));
        assert!(refused(moved(6, 1)), "a version above the count of mutations");
        assert!(refused(moved(5, TTL_MAX_S + 1)));
        let keys = vec![key; PIECE_KEYS_MAX + 1];
        assert!(refused(Step::Drop { keys, is_last: false }));
        assert!(
            MoveEntry::decode(&MoveEntry::new(0, Step::GiveUp { slot: SlotId(9) }).encode())
                .is_err()
        );
    }

    proptest! {
        #[test]
        fn damaged_steps_never_panic(
            which in 0_usize..7, at in any::<usize>(), bit in 0_u8..8, cut in 0_usize..40,
        ) {
            let mut bytes = MoveEntry::new(2, steps().swap_remove(which)).encode();
            let at = at % bytes.len();
            let end = bytes.len().saturating_sub(cut);
            bytes[at] ^= 1 << bit;
            let _ = MoveEntry::decode(&bytes[..end]);
        }
    }
}
