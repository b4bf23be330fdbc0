//! The records that processes write.
//!
//! A record has eight words, with times of the common clock. This module defines the format of
//! records, not their meaning for the checks.

use crate::dice::mix;
use nearstate_store::{
    Endpoint, Key, LogIndex, NodeId, Outcome, Refusal, ShardId, SlotId, TenantId, Term, Time,
    Value, Version,
};

/// Number of flow shards; their numbers begin with 1.
pub const SHARDS: u16 = 2;
/// Number of slots.
pub const SLOTS: u32 = 64;
/// Number of words in a record.
pub const WORDS: usize = 8;

/// A key as a number, which keeps records short. Its high bits contain the kind of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyNumber(pub u64);

/// Kinds of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Entries stay until they are deleted.
    Lasting,
    /// Entries expire unless a client writes them again.
    Mortal,
    /// Entries hold a port of the slot's pool.
    Port,
}

/// Lifetime of expiring entries in seconds.
pub const TTL_S: u32 = 2;
/// First bit of a key's kind.
pub(super) const KIND_AT: u32 = 40;
/// The word of a value that contains the entry's port.
const PORT_WORD: usize = 7;
/// Byte offset of the port in a value.
pub const PORT_AT: u8 = 8 * PORT_WORD as u8;

impl KeyNumber {
    /// Creates a key number of a kind.
    #[must_use]
    pub const fn new(kind: Kind, number: u64) -> Self {
        Self((kind as u64) << KIND_AT | number)
    }

    /// Returns the kind of the key.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self.0 >> KIND_AT & 3 {
            0 => Kind::Lasting,
            1 => Kind::Mortal,
            _ => Kind::Port,
        }
    }

    /// Returns the key for the store.
    #[must_use]
    pub fn key(self) -> Key {
        let [a, b, c, d, e, f, ..] = self.0.to_le_bytes();
        let inside = Endpoint::v4([10, c, b, a], u16::from_le_bytes([d, e]));
        Key::new(3, 17, TenantId(u16::from(f)), (inside, Endpoint::v4([192, 0, 2, 1], 53)))
    }

    /// Converts a key that [`KeyNumber::key`] returned back to its number.
    #[must_use]
    pub fn of(key: &Key) -> Self {
        let (inside, _) = key.ends();
        let [_, c, b, a] = inside.ipv4().map_or([0; 4], |address| address.octets());
        let [d, e] = inside.port.to_le_bytes();
        let f = key.tenant().0 as u8;
        Self(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
    }

    /// Returns the slot of the key. Keys with ports share one slot in each shard, so that its pool
    /// runs out of ports.
    #[must_use]
    pub fn slot(self) -> SlotId {
        let slots = if self.kind() == Kind::Port { u32::from(SHARDS) } else { SLOTS };
        SlotId((self.0 % u64::from(slots)) as u16)
    }

    /// Returns the initial shard of the key's slot.
    #[must_use]
    pub fn shard(self) -> ShardId {
        shard_of(self.slot())
    }
}

/// Returns the initial shard of a slot.
#[must_use]
pub const fn shard_of(slot: SlotId) -> ShardId {
    ShardId(1 + slot.0 % SHARDS)
}

/// An operation: the number of its client, and its serial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

impl OpId {
    /// Creates the id of a client's operation.
    #[must_use]
    pub const fn new(client: u64, serial: u64) -> Self {
        assert!(client < 1 << 32 && serial < 1 << 32);
        Self(client << 32 | serial)
    }
}

/// Returns the value that an operation writes to a key. Every word depends on both, so a mixture of
/// two values is invalid. The port is an exception, since the store fills it in.
#[must_use]
pub fn value_of(op: OpId, key: KeyNumber) -> Value {
    let mut words = [0; 8];
    for (at, word) in words.iter_mut().enumerate().skip(2) {
        *word = mix(op.0 ^ mix(key.0).rotate_left(at as u32));
    }
    (words[0], words[1]) = (op.0, key.0);
    if key.kind() == Kind::Port {
        words[PORT_WORD] = 0;
    }
    Value(words)
}

/// Returns the operation that wrote a value; `None` if no operation writes this value.
#[must_use]
pub fn writer_of(value: &Value, key: KeyNumber) -> Option<OpId> {
    let op = OpId(value.0[0]);
    let mut value = *value;
    if key.kind() == Kind::Port {
        value.0[PORT_WORD] = 0;
    }
    (value_of(op, key) == value).then_some(op)
}

/// Returns the port of an entry: IPv4 address and port in network order.
#[must_use]
pub fn port_of(value: &Value) -> [u8; 6] {
    let [a, b, c, d, e, f, ..] = value.0[PORT_WORD].to_le_bytes();
    [a, b, c, d, e, f]
}

/// The requested change of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write unconditionally.
    Put,
    /// Write if the key has no entry. Takes a port if the key is one for ports.
    Create,
    /// Write if the entry was written by this operation, with this version.
    Swap(OpId, Version),
    /// Delete if there is an entry.
    Delete,
    /// Delete if the entry was written by this operation, with this version, and return its port.
    Free(OpId, Version),
    /// Delete the entry with this version if it was unused for its lifetime. Only owners request
    /// this.
    Expire(Version),
    /// Delete the entry with this version. An owner requests this for an operator.
    End(Version),
}

impl Action {
    /// Returns whether owners request this, not clients.
    #[must_use]
    pub const fn is_an_owners(self) -> bool {
        matches!(self, Self::Expire(_) | Self::End(_))
    }
}

/// Ways to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// In place, in the owner's process.
    Local,
    /// One-sided, in another process's memory.
    Mapped,
    /// By a request over TCP.
    Tcp,
    /// By a request over a link, in the owner's process.
    Asked,
}

impl Way {
    /// All ways, in order.
    pub const ALL: [Self; 4] = [Self::Local, Self::Mapped, Self::Tcp, Self::Asked];
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// No entry.
    Nothing,
    /// An entry: the operation that wrote it, and its version.
    Entry(OpId, Version),
    /// A value that no operation writes to this key.
    Nonsense,
}

/// A read with a valid result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRecord {
    /// When it was requested.
    pub from: Time,
    /// When its lease was last known to be valid.
    pub to: Time,
    /// The key.
    pub key: KeyNumber,
    /// The shard of the table.
    pub shard: ShardId,
    /// The way of the read.
    pub way: Way,
    /// The result.
    pub seen: Seen,
    /// The owner's term if the way of the read provides it, otherwise 0. See also
    /// [`ReadRecord::AT_FOLLOWER`].
    pub term: Term,
}

impl ReadRecord {
    /// Stands in the place of the term if a follower has read in place, under its replica lease.
    pub const AT_FOLLOWER: Term = Term(u64::MAX);
}

/// A record; see the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "a field is what its type says; `at` is when")]
pub enum Record {
    /// A client is about to request an operation.
    Invoked { at: Time, op: OpId, key: KeyNumber, action: Action },
    /// A client got an answer. Without an outcome the result is unknown.
    Answered { at: Time, op: OpId, outcome: Option<Outcome> },
    /// A client read a key.
    Read(ReadRecord),
    /// This process is about to append a payload to its log.
    Received { at: Time, payload: u64 },
    /// An entry was applied, from `at` on. The records of its transactions follow.
    Applied { at: Time, shard: ShardId, index: LogIndex, term: Term, payload: u64 },
    /// A transaction of the previous entry.
    Decided { op: OpId, outcome: Outcome },
    /// The owner requested the previous transaction because an entry's lifetime was over.
    Expired { op: OpId, key: KeyNumber, version: Version },
    /// The owner requested the previous transaction because an operator ended an entry.
    Ended { op: OpId, key: KeyNumber, version: Version },
    /// The previous entry was a step of a slot move, after which the shard has this number of
    /// mutations.
    Moved { mutations: Version },
    /// The previous transaction gave this port to an entry.
    Given { key: KeyNumber, port: u64 },
    /// A node is about to apply an entry. Reads of its effects come after this record.
    Entered { at: Time, shard: ShardId, index: LogIndex },
    /// The hash of the state after an entry.
    Hashed { shard: ShardId, index: LogIndex, hash: u64 },
    /// This process becomes the owner of a shard.
    Owner { at: Time, shard: ShardId, term: Term },
    /// The leader of a shard, as this process sees it.
    Leader { at: Time, shard: ShardId, term: Term, leader: NodeId },
    /// Other nodes may ask this node for its vote from now on.
    Promoted { at: Time, node: NodeId },
    /// An entry of the table at the end.
    Final { key: KeyNumber, op: OpId, version: Version },
    /// The end of the table's entries, with their number.
    FinalEnd { shard: ShardId, applied: LogIndex, entries: u64 },
}

const UNKNOWN: (u64, u64) = (0, 0);
const REFUSALS: [Refusal; 7] = [
    Refusal::TableFull,
    Refusal::PoolEmpty,
    Refusal::QuotaReached,
    Refusal::NotThisSlot,
    Refusal::IdForgotten,
    Refusal::Malformed,
    Refusal::VersionsUsedUp,
];

fn outcome_words(outcome: Option<Outcome>) -> (u64, u64) {
    match outcome {
        None => UNKNOWN,
        Some(Outcome::Committed(index)) => (1, index.0),
        Some(Outcome::ConditionFailed(number)) => (2, number.into()),
        Some(Outcome::Refused(refusal)) => {
            let number = REFUSALS.iter().position(|known| *known == refusal);
            (3, number.expect("all refusals are listed") as u64)
        }
        Some(Outcome::Elsewhere(shard)) => (4, shard.0.into()),
    }
}

fn outcome_of(kind: u64, detail: u64) -> Option<Outcome> {
    match (kind, detail) {
        (1, index) => Some(Outcome::Committed(LogIndex(index))),
        (2, number) => Some(Outcome::ConditionFailed(number as u8)),
        (3, number) => Some(Outcome::Refused(*REFUSALS.get(number as usize)?)),
        (4, shard) => Some(Outcome::Elsewhere(ShardId(shard as u16))),
        _ => None,
    }
}

impl Record {
    /// Converts the record to words.
    #[must_use]
    pub fn to_words(self) -> [u64; WORDS] {
        match self {
            Self::Invoked { at, op, key, action } => {
                let (kind, expected, version) = match action {
                    Action::Put => (0, 0, 0),
                    Action::Create => (1, 0, 0),
                    Action::Swap(expected, version) => (2, expected.0, version.0),
                    Action::Delete => (3, 0, 0),
                    Action::Free(expected, version) => (4, expected.0, version.0),
                    Action::Expire(version) => (5, 0, version.0),
                    Action::End(version) => (6, 0, version.0),
                };
                [1, at.0, op.0, key.0, kind, expected, version, 0]
            }
            Self::Answered { at, op, outcome } => {
                let (kind, detail) = outcome_words(outcome);
                [2, at.0, op.0, kind, detail, 0, 0, 0]
            }
            Self::Read(ReadRecord { from, to, key, shard, way, seen, term }) => {
                let (kind, op, version) = match seen {
                    Seen::Nothing => (0, 0, 0),
                    Seen::Entry(op, version) => (1, op.0, version.0),
                    Seen::Nonsense => (2, 0, 0),
                };
                let head = 3 | kind << 8 | (way as u64) << 16;
                [head, from.0, to.0, key.0, op, version, term.0, shard.0.into()]
            }
            Self::Received { at, payload } => [4, at.0, payload, 0, 0, 0, 0, 0],
            Self::Applied { at, shard, index, term, payload } => {
                [5, at.0, shard.0.into(), index.0, term.0, payload, 0, 0]
            }
            Self::Decided { op, outcome } => {
                let (kind, detail) = outcome_words(Some(outcome));
                [6, op.0, kind, detail, 0, 0, 0, 0]
            }
            Self::Owner { at, shard, term } => [7, at.0, shard.0.into(), term.0, 0, 0, 0, 0],
            Self::Leader { at, shard, term, leader } => {
                [8, at.0, shard.0.into(), term.0, leader.0, 0, 0, 0]
            }
            Self::Promoted { at, node } => [9, at.0, node.0, 0, 0, 0, 0, 0],
            Self::Final { key, op, version } => [10, key.0, op.0, version.0, 0, 0, 0, 0],
            Self::Entered { at, shard, index } => [13, at.0, shard.0.into(), index.0, 0, 0, 0, 0],
            Self::Hashed { shard, index, hash } => [12, shard.0.into(), index.0, hash, 0, 0, 0, 0],
            Self::Expired { op, key, version } => [14, op.0, key.0, version.0, 0, 0, 0, 0],
            Self::Ended { op, key, version } => [17, op.0, key.0, version.0, 0, 0, 0, 0],
            Self::Moved { mutations } => [16, mutations.0, 0, 0, 0, 0, 0, 0],
            Self::Given { key, port } => [15, key.0, port, 0, 0, 0, 0, 0],
            Self::FinalEnd { shard, applied, entries } => {
                [11, shard.0.into(), applied.0, entries, 0, 0, 0, 0]
            }
        }
    }

    /// Converts words to a record; `None` if they are invalid.
    #[must_use]
    pub fn of_words([head, a, b, c, d, e, f, g]: [u64; WORDS]) -> Option<Self> {
        let shard = |word| ShardId(word as u16);
        Some(match head & 0xff {
            1 => {
                let action = match d {
                    0 => Action::Put,
                    1 => Action::Create,
                    2 => Action::Swap(OpId(e), Version(f)),
                    3 => Action::Delete,
                    4 => Action::Free(OpId(e), Version(f)),
                    5 => Action::Expire(Version(f)),
                    6 => Action::End(Version(f)),
                    _ => return None,
                };
                Self::Invoked { at: Time(a), op: OpId(b), key: KeyNumber(c), action }
            }
            2 => Self::Answered { at: Time(a), op: OpId(b), outcome: outcome_of(c, d) },
            3 => {
                let seen = match head >> 8 & 0xff {
                    0 => Seen::Nothing,
                    1 => Seen::Entry(OpId(d), Version(e)),
                    _ => Seen::Nonsense,
                };
                let way = *Way::ALL.get((head >> 16) as usize)?;
                let from = Time(a);
                let to = Time(b);
                let key = KeyNumber(c);
                let term = Term(f);
                Self::Read(ReadRecord { from, to, key, shard: shard(g), way, seen, term })
            }
            4 => Self::Received { at: Time(a), payload: b },
            5 => {
                let index = LogIndex(c);
                let term = Term(d);
                Self::Applied { at: Time(a), shard: shard(b), index, term, payload: e }
            }
            6 => Self::Decided { op: OpId(a), outcome: outcome_of(b, c)? },
            7 => Self::Owner { at: Time(a), shard: shard(b), term: Term(c) },
            8 => {
                let leader = NodeId(d);
                Self::Leader { at: Time(a), shard: shard(b), term: Term(c), leader }
            }
            9 => Self::Promoted { at: Time(a), node: NodeId(b) },
            10 => Self::Final { key: KeyNumber(a), op: OpId(b), version: Version(c) },
            11 => Self::FinalEnd { shard: shard(a), applied: LogIndex(b), entries: c },
            13 => Self::Entered { at: Time(a), shard: shard(b), index: LogIndex(c) },
            12 => Self::Hashed { shard: shard(a), index: LogIndex(b), hash: c },
            14 => Self::Expired { op: OpId(a), key: KeyNumber(b), version: Version(c) },
            17 => Self::Ended { op: OpId(a), key: KeyNumber(b), version: Version(c) },
            16 => Self::Moved { mutations: Version(a) },
            15 => Self::Given { key: KeyNumber(a), port: b },
            _ => return None,
        })
    }
}

/// Returns the hash that identifies a payload in the records.
#[must_use]
pub fn payload_name(payload: &[u8]) -> u64 {
    let (words, rest) = payload.as_chunks::<8>();
    let fold = |name: u64, word: u64| mix(name ^ word).wrapping_add(1);
    let name = words.iter().fold(payload.len() as u64, |n, w| fold(n, u64::from_le_bytes(*w)));
    rest.iter().fold(name, |name, byte| fold(name, u64::from(*byte)))
}

#[test]
fn a_key_converts_to_its_number_and_back() {
    for kind in [Kind::Lasting, Kind::Mortal, Kind::Port] {
        for number in [0, 1, 0xfedc_ba98] {
            let key = KeyNumber::new(kind, number);
            assert_eq!((KeyNumber::of(&key.key()), key.kind()), (key, kind));
        }
    }
}

#[test]
fn a_value_mixed_from_two_is_rejected() {
    let key = KeyNumber(3);
    let one = OpId::new(1, 1);
    let two = OpId::new(1, 2);
    let first = value_of(one, key);
    let second = value_of(two, key);
    assert_eq!((writer_of(&first, key), writer_of(&second, key)), (Some(one), Some(two)));
    assert_eq!(writer_of(&first, KeyNumber(4)), None, "another key's");
    for cut in 1..8 {
        let mut mixed = first;
        mixed.0[cut..].copy_from_slice(&second.0[cut..]);
        // The second word depends only on the key, so it is equal in both values.
        assert_eq!(writer_of(&mixed, key), None, "cut at {cut}");
    }
}
