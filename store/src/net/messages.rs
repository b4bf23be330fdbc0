//! All messages between nodes and from clients, as `rkyv` archives that are validated on receipt.
//!
//! The archive's validation limits every length by the size of its frame. [`Request::check`] and
//! [`Response::check`] then check the ranges of numbers. Payloads are opaque here: the shard's
//! machine checks them. This file opens no sockets and does not name the consensus library.

use super::frame::FRAME_BODY_MAX;
pub use super::hello::{Hello, Refused, Welcome};
use crate::Entry;
pub use crate::batch::Transactions;
use crate::consensus::{
    GROUP_NODES_MAX, LOGGED_PAYLOAD_BYTES_MAX, PAYLOAD_BYTES_MAX, SNAPSHOT_BYTES_MAX,
};
use crate::key::{Key, Value};
use crate::limits::SEEN_NOTES_MAX;
pub use crate::payload::Payload;
use crate::payload::Reply;
use crate::transaction::{Outcome, SeenNote};
use crate::types::{ShardId, SlotId, Version};
use rkyv::api::high::to_bytes_in;
use rkyv::rancor;
use rkyv::ser::{Positional, Writer};
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

/// Log entries in one append.
pub const ENTRIES_MAX: usize = 256;
/// Payload bytes after which no entry is added to an append. One more payload still fits.
pub const APPEND_BYTES: usize = 512 << 10;
/// Transactions in one message. A log entry can hold the transactions of several messages.
pub const TRANSACTIONS_MAX: usize = 64;
/// Outcomes of one log entry.
pub const OUTCOMES_MAX: usize = 4096;
/// Keys in one batch of reads.
pub const KEYS_MAX: usize = 512;
/// Bytes of one snapshot chunk.
pub const CHUNK_BYTES: usize = 512 << 10;
/// Bytes of a message of the crates above the store.
pub const APP_BYTES_MAX: usize = FRAME_BODY_MAX - 1024;
/// Length of the path of a region.
pub const PATH_BYTES_MAX: usize = 4096;

const _: () = assert!(APPEND_BYTES + LOGGED_PAYLOAD_BYTES_MAX + (64 << 10) < FRAME_BODY_MAX);
const _: () = assert!(CHUNK_BYTES + (64 << 10) < FRAME_BODY_MAX);

/// A term and its candidate or leader.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ballot {
    /// The term.
    pub term: u64,
    /// The node id of the candidate or leader.
    pub node: u64,
    /// Whether a quorum granted the votes, which makes the node the leader.
    pub committed: bool,
}

/// A position in the log.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The term of the leader that wrote the entry.
    pub term: u64,
    /// The log index, from 0.
    pub index: u64,
}

/// The members of a shard's group: voters and learners.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Default)]
pub struct Members {
    /// One list of voters, or two during a membership change.
    pub configs: Vec<Vec<u64>>,
    /// All members, learners included.
    pub nodes: Vec<u64>,
}

/// The contents of a log entry.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum EntryBody {
    /// No contents: the first entry of a new leader.
    Blank,
    /// A payload for the shard's machine.
    Payload(Payload),
    /// New members of the group.
    Members(Members),
}

/// One log entry.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's position.
    pub at: Position,
    /// The entry's contents.
    pub body: EntryBody,
}

/// A candidate's request for a vote.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct AskVote {
    /// The term and the candidate.
    pub ballot: Ballot,
    /// Position of the last entry in the candidate's log.
    pub last_log: Option<Position>,
    /// Whether the leader asked for this election.
    pub transfer: bool,
    /// Whether this is a pre-vote: the voter only says whether it would grant the vote.
    pub pre: bool,
    /// Whether the candidate considers the leader of the previous term gone, because its
    /// connections broke. The voter checks that the leader's lease is over.
    pub orphaned: bool,
}

/// A leader's log entries for a follower. Without entries it is a heartbeat.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The leader's term.
    pub ballot: Ballot,
    /// Position of the entry before the first one sent.
    pub prev: Option<Position>,
    /// The entries, with consecutive indexes.
    pub entries: Vec<LogEntry>,
    /// The last position that the leader knows to be committed.
    pub commit: Option<Position>,
}

/// One chunk of a snapshot.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The leader's term.
    pub ballot: Ballot,
    /// Distinguishes two transmissions of snapshots.
    pub transfer: u64,
    /// Position of the last log entry that the snapshot contains.
    pub last_log: Option<Position>,
    /// Position of the last membership change.
    pub members_at: Option<Position>,
    /// The members of the group.
    pub members: Members,
    /// Size of the whole snapshot in bytes.
    pub total: u64,
    /// Checksum of the whole snapshot.
    pub crc: u32,
    /// Offset of this chunk in the snapshot.
    pub offset: u64,
    /// The chunk's bytes.
    pub bytes: Vec<u8>,
}

/// A leader's request that a caught-up follower take over the leadership.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandOver {
    /// The leader's term.
    pub ballot: Ballot,
    /// The node id of the follower.
    pub to: u64,
    /// The last position that the follower's log must contain.
    pub last_log: Option<Position>,
}

/// Requests of a node or client.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Asks for a vote.
    Vote(ShardId, AskVote),
    /// Appends log entries, or sends a heartbeat.
    Append(ShardId, Append),
    /// Sends a chunk of a snapshot.
    Snapshot(ShardId, SnapshotChunk),
    /// Offers the leadership to a follower.
    HandOver(ShardId, HandOver),
    /// Asks the owner to append a payload to the log.
    Propose(ShardId, Vec<u8>),
    /// Asks the owner to commit transactions. The owner batches those of several requests.
    Transactions(ShardId, Transactions),
    /// Asks for a read lease.
    ReadLease(ShardId),
    /// Reads from the owner's table. Each key comes with its slot.
    Reads(ShardId, Vec<(SlotId, Key)>),
    /// A message of the crates above the store.
    App(Vec<u8>),
    /// Reports entries that packets on the sender's node have found.
    Seen(ShardId, Vec<SeenNote>),
    /// Asks whether the node could lead the shard.
    CanLead(ShardId),
}

/// The response to [`Append`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appended {
    /// All entries were appended.
    Success,
    /// Entries up to this position were appended.
    Partial(Option<Position>),
    /// The follower's log does not contain the entry before the first one.
    Conflict,
    /// The follower knows a newer leader or candidate.
    Newer(Ballot),
}

/// The response to [`AskVote`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voted {
    /// The voter's term and vote after the request.
    pub ballot: Ballot,
    /// Whether the vote was granted.
    pub granted: bool,
    /// Position of the last entry in the voter's log.
    pub last_log: Option<Position>,
}

/// A read lease: the owner's permission to read its region one-sided.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Path of the region on the owner's host.
    pub path: String,
    /// The owner's term. The region contains it as well.
    pub generation: u64,
    /// Duration of the lease, from the moment the request was sent.
    pub left_ns: u64,
}

/// An entry that was read.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The entry's value.
    pub value: Value,
    /// The entry's version.
    pub version: Version,
    /// The entry's slot.
    pub slot: SlotId,
}

/// The result of reading one key.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// The key has no entry.
    Absent,
    /// The key's entry.
    Found(Found),
    /// The shard does not hold the key's slot. Contains the shard that the slot is moving to, if
    /// any.
    NotHere(Option<ShardId>),
}

impl From<Option<Entry>> for Reading {
    fn from(entry: Option<Entry>) -> Self {
        entry.map_or(Self::Absent, |entry| Self::Found(entry.into()))
    }
}

/// The results of a batch of reads, and the time for which they are valid.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Readings {
    /// Results in the order of the keys.
    pub found: Vec<Reading>,
    /// Validity in nanoseconds, from the moment the request was sent.
    pub left_ns: u64,
}

impl From<Entry> for Found {
    fn from(Entry { value, version, slot }: Entry) -> Self {
        Self { value, version, slot }
    }
}

impl From<Found> for Entry {
    fn from(Found { value, version, slot }: Found) -> Self {
        Self { value, version, slot }
    }
}

/// A [`Reply`] as it is sent.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum WireReply {
    /// No reply.
    None,
    /// The outcomes, one for each transaction.
    Outcomes(Vec<Outcome>),
    /// The reply of the system machine.
    System(Vec<u8>),
}

impl From<Reply> for WireReply {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::None => Self::None,
            Reply::Outcomes(outcomes) => Self::Outcomes(outcomes.into_vec()),
            Reply::System(bytes) => Self::System(bytes.into_vec()),
        }
    }
}

impl From<WireReply> for Reply {
    fn from(reply: WireReply) -> Self {
        match reply {
            WireReply::None => Self::None,
            WireReply::Outcomes(outcomes) => Self::Outcomes(outcomes.into()),
            WireReply::System(bytes) => Self::System(bytes.into()),
        }
    }
}

/// Reasons why a request was not served.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotServed {
    /// This node is not the owner, and did nothing. Contains the owner's id, or 0 if it is unknown.
    #[error("not the owner (node-{0} may be)")]
    NotOwner(u64),
    /// Too many requests are being served. The node did nothing.
    #[error("too busy")]
    Busy,
    /// The node accepted the request, but its outcome is unknown.
    #[error("its outcome is unknown")]
    Unknown,
    /// This node has no replica of the shard.
    #[error("no such shard")]
    NoSuchShard,
    /// The request is invalid, or the sender may not make it.
    #[error("the request is invalid")]
    Malformed,
    /// The node or the shard's replica has stopped.
    #[error("stopped")]
    Stopped,
    /// The node's disk is full. The node did nothing.
    #[error("the node's disk is full: free some space there; the node then continues by itself")]
    DiskFull,
}

/// Responses to requests.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Response to [`Request::Vote`].
    Vote(Voted),
    /// Response to [`Request::Append`].
    Append(Appended),
    /// Response to [`Request::Snapshot`]: `None` if the chunk was received. Otherwise the
    /// receiver's term, after it installed or refused the whole snapshot.
    Snapshot(Option<Ballot>),
    /// Response to [`Request::HandOver`]: whether the follower will stand for election.
    HandOver(bool),
    /// Response to [`Request::Propose`].
    Proposed(WireReply),
    /// Response to [`Request::Transactions`], in their order.
    Outcomes(Vec<Outcome>),
    /// Response to [`Request::ReadLease`].
    ReadLease(Grant),
    /// Response to [`Request::Reads`].
    Reads(Readings),
    /// Response to [`Request::App`].
    App(Vec<u8>),
    /// Refusal of any request.
    NotServed(NotServed),
    /// Response to [`Request::Seen`].
    Noted,
    /// Response to [`Request::CanLead`].
    CanLead(bool),
}

/// Reasons why a message is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The bytes are not a valid archive.
    #[error("not a valid archive: {0}")]
    Archive(String),
    /// The archive is valid, but a number in it is out of bounds.
    #[error("{0} out of bounds")]
    Bounds(&'static str),
}

fn archive_error(error: &rancor::Error) -> WireError {
    WireError::Archive(error.to_string())
}

fn bound(holds: bool, what: &'static str) -> Result<(), WireError> {
    if holds { Ok(()) } else { Err(WireError::Bounds(what)) }
}

impl Ballot {
    fn check(&self) -> Result<(), WireError> {
        // No later election could follow the largest term.
        bound(self.term < u64::MAX && self.node != 0, "ballot")
    }
}

fn check_position(position: Option<Position>) -> Result<(), WireError> {
    bound(position.is_none_or(|at| at.term < u64::MAX && at.index < u64::MAX - 1), "log position")
}

impl Members {
    /// Checks sizes, and that every voter is a member.
    fn check(&self) -> Result<(), WireError> {
        let sizes = self.configs.len() <= 2
            && self.nodes.len() <= GROUP_NODES_MAX
            && self.configs.iter().all(|config| {
                !config.is_empty()
                    && config.len() <= GROUP_NODES_MAX
                    && config.iter().all(|node| self.nodes.contains(node))
            });
        bound(sizes && self.nodes.iter().all(|node| *node != 0), "group")
    }
}

impl Append {
    fn check(&self) -> Result<(), WireError> {
        self.ballot.check()?;
        check_position(self.prev)?;
        check_position(self.commit)?;
        bound(self.ballot.committed, "leader's ballot")?;
        bound(self.entries.len() <= ENTRIES_MAX, "number of entries")?;
        let mut next = self.prev.map_or(0, |prev| prev.index + 1);
        let mut term = self.prev.map_or(0, |prev| prev.term);
        for entry in &self.entries {
            check_position(Some(entry.at))?;
            bound(entry.at.index == next, "entry index")?;
            bound(entry.at.term >= term && entry.at.term <= self.ballot.term, "entry term")?;
            (next, term) = (next + 1, entry.at.term);
            match &entry.body {
                EntryBody::Blank => {}
                EntryBody::Payload(payload) => {
                    bound(payload.0.len() <= LOGGED_PAYLOAD_BYTES_MAX, "payload")?
                }
                EntryBody::Members(members) => {
                    bound(!members.configs.is_empty(), "group")?;
                    members.check()?;
                }
            }
        }
        Ok(())
    }
}

impl SnapshotChunk {
    fn check(&self) -> Result<(), WireError> {
        self.ballot.check()?;
        bound(self.ballot.committed, "leader's ballot")?;
        check_position(self.last_log)?;
        check_position(self.members_at)?;
        self.members.check()?;
        bound(self.total <= SNAPSHOT_BYTES_MAX as u64, "snapshot size")?;
        bound(self.bytes.len() <= CHUNK_BYTES, "piece of a snapshot")?;
        let end = self.offset.checked_add(self.bytes.len() as u64);
        bound(end.is_some_and(|end| end <= self.total), "piece of a snapshot")
    }
}

impl Request {
    /// Checks that all numbers are within bounds.
    ///
    /// # Errors
    /// Names the first value that is out of bounds.
    pub fn check(&self) -> Result<(), WireError> {
        match self {
            Self::Vote(_, ask) => {
                ask.ballot.check()?;
                bound(!ask.ballot.committed, "candidate's ballot")?;
                check_position(ask.last_log)
            }
            Self::Append(_, append) => append.check(),
            Self::Snapshot(_, chunk) => chunk.check(),
            Self::HandOver(_, hand_over) => {
                hand_over.ballot.check()?;
                bound(hand_over.ballot.committed && hand_over.to != 0, "leader's ballot")?;
                check_position(hand_over.last_log)
            }
            Self::Propose(_, payload) => bound(payload.len() <= PAYLOAD_BYTES_MAX, "payload"),
            Self::Transactions(_, list) => {
                bound((1..=TRANSACTIONS_MAX).contains(&list.len()), "number of transactions")?;
                bound(list.check().is_ok(), "transactions")
            }
            Self::ReadLease(_) | Self::CanLead(_) => Ok(()),
            Self::Reads(_, keys) => bound((1..=KEYS_MAX).contains(&keys.len()), "number of keys"),
            Self::App(bytes) => bound(bytes.len() <= APP_BYTES_MAX, "message"),
            Self::Seen(_, notes) => bound(notes.len() <= SEEN_NOTES_MAX, "number of notes"),
        }
    }
}

impl Response {
    /// Checks that all numbers are within bounds.
    ///
    /// # Errors
    /// Names the first value that is out of bounds.
    pub fn check(&self) -> Result<(), WireError> {
        match self {
            Self::Vote(voted) => {
                voted.ballot.check()?;
                check_position(voted.last_log)
            }
            Self::Append(Appended::Partial(at)) => check_position(*at),
            Self::Append(Appended::Newer(ballot)) | Self::Snapshot(Some(ballot)) => ballot.check(),
            Self::Append(Appended::Success | Appended::Conflict) => Ok(()),
            Self::Snapshot(None)
            | Self::HandOver(_)
            | Self::NotServed(_)
            | Self::Noted
            | Self::CanLead(_) => Ok(()),
            Self::Proposed(WireReply::None) => Ok(()),
            Self::Proposed(WireReply::Outcomes(outcomes)) | Self::Outcomes(outcomes) => {
                bound(outcomes.len() <= OUTCOMES_MAX, "number of outcomes")
            }
            Self::Proposed(WireReply::System(bytes)) | Self::App(bytes) => {
                bound(bytes.len() <= APP_BYTES_MAX, "message")
            }
            Self::ReadLease(grant) => bound(grant.path.len() <= PATH_BYTES_MAX, "path"),
            Self::Reads(readings) => bound(readings.found.len() <= KEYS_MAX, "number of entries"),
        }
    }
}

/// Appends an archive to existing bytes. Positions count from the archive's start.
struct Appending<'a> {
    out: &'a mut Vec<u8>,
    start: usize,
}

impl Positional for Appending<'_> {
    fn pos(&self) -> usize {
        self.out.len() - self.start
    }
}

impl<E> Writer<E> for Appending<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), E> {
        self.out.extend_from_slice(bytes);
        Ok(())
    }
}

macro_rules! message {
    ($type:ty) => {
        impl $type {
            /// Returns the message's bytes.
            ///
            /// # Errors
            /// If a number is out of bounds or the message does not fit into a frame.
            pub fn encode(&self) -> Result<AlignedVec, WireError> {
                let mut bytes = Vec::new();
                self.append_to(&mut bytes)?;
                let mut aligned = AlignedVec::with_capacity(bytes.len());
                aligned.extend_from_slice(&bytes);
                Ok(aligned)
            }

            /// Appends the message's bytes to `out`.
            pub(crate) fn append_to(&self, out: &mut Vec<u8>) -> Result<(), WireError> {
                self.check()?;
                let writer = Appending { start: out.len(), out };
                let written = to_bytes_in::<_, rancor::Error>(self, writer);
                let written = written.map_err(|error| archive_error(&error))?;
                bound(written.pos() <= FRAME_BODY_MAX, "message")
            }

            /// Decodes and checks a received message.
            ///
            /// # Errors
            /// If the bytes are not a valid message.
            pub fn decode(bytes: &AlignedVec) -> Result<Self, WireError> {
                let message = rkyv::from_bytes::<Self, rancor::Error>(bytes)
                    .map_err(|error| archive_error(&error))?;
                message.check()?;
                Ok(message)
            }
        }
    };
}

message!(Request);
message!(Response);

macro_rules! greeting {
    ($type:ty) => {
        impl $type {
            /// Returns the message's bytes.
            ///
            /// # Errors
            /// If memory is exhausted.
            pub fn encode(&self) -> Result<AlignedVec, WireError> {
                rkyv::to_bytes::<rancor::Error>(self).map_err(|error| archive_error(&error))
            }

            /// Decodes a received message.
            ///
            /// # Errors
            /// If the bytes are not a valid message.
            pub fn decode(bytes: &AlignedVec) -> Result<Self, WireError> {
                rkyv::from_bytes::<Self, rancor::Error>(bytes)
                    .map_err(|error| archive_error(&error))
            }
        }
    };
}

greeting!(Hello);
greeting!(Welcome);

#[cfg(test)]
mod tests;
