//! The format of a log segment: a header, then records. Header and records have checksums.
//!
//! ```text
//! header    magic 8, format version 4, shard 2, zero 2, cluster 8, lineage 8, nonce 8, node 8,
//!           segment number 8, serial of the first record 8, zero 4, CRC-32 of all before 4
//! record    length of body 4, CRC-32 of everything else 4, serial 8, durable 8, kind 1, body,
//!           zeroes up to a multiple of 8
//! ```
//!
//! All versions have this header length, with the checksum at this place. So a damaged version
//! number is recognised as damage, not as another version.
//!
//! All numbers are little-endian. Records are numbered through the whole log without gaps.
//! `durable` tells which records were on the disk when this record was written: all with a smaller
//! serial. This separates a torn tail from damage: if a later record proves that a bad one was on
//! the disk, no crash tore it. A record's checksum starts from the checksum of its segment's
//! header, so a record of another segment, shard, node or incarnation never matches.
//!
//! Decoding any bytes returns a value or an error, and allocates no more memory than the input has.

use crate::byte_reader::ByteReader;
use crate::consensus::{GROUP_NODES_MAX, LOGGED_PAYLOAD_BYTES_MAX};
use crate::net::messages::{Ballot, Members, Position};
use crate::types::{NodeId, ShardId};
use rkyv::util::AlignedVec;
use std::sync::Arc;

const MAGIC: [u8; 8] = *b"NSTRLOG\0";
/// Version of segments and snapshot files. Increased with every change of their format.
pub const FORMAT_VERSION: u32 = 2;
/// Bytes of a segment's header.
pub(crate) const HEADER_BYTES: usize = 72;
/// Bytes of a record before its body.
pub(crate) const RECORD_HEAD: usize = 25;
/// Records start at multiples of this number of bytes.
pub(crate) const ALIGNMENT: usize = 8;
/// Longest body of a record: a payload and its position.
pub(crate) const BODY_BYTES_MAX: usize = LOGGED_PAYLOAD_BYTES_MAX + 64;

const _: () = assert!(3 * (1 + 8 * GROUP_NODES_MAX) + 32 < BODY_BYTES_MAX);

/// The replica that files belong to. Every file contains it; files of another replica are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: u64,
    /// The random number of the cluster's formation.
    pub lineage: u64,
    /// The incarnation of the node that wrote the files: its nonce. A node that lost its memory has
    /// another.
    pub life: u64,
    /// The node.
    pub node: NodeId,
    /// The shard.
    pub shard: ShardId,
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) identity: Identity,
    pub(crate) number: u64,
    pub(crate) first_serial: u64,
}

/// Reasons why a header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    /// The header is cut, has another magic number, or a wrong checksum.
    Damaged(&'static str),
    /// The header has another version of the format.
    Version(u32),
}

impl Header {
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        out.extend_from_slice(&self.identity.shard.0.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        let Identity { cluster, lineage, life, node, .. } = self.identity;
        for word in [cluster, lineage, life, node.0, self.number, self.first_serial] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&[0; 4]);
        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        let mut bytes = [0; HEADER_BYTES];
        bytes.copy_from_slice(&out);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, BadHeader> {
        let bytes =
            bytes.get(..HEADER_BYTES).ok_or(BadHeader::Damaged("its header is incomplete"))?;
        let mut source = ByteReader(bytes);
        let damaged = |_| BadHeader::Damaged("its header is incomplete");
        if source.array().map_err(damaged)? != MAGIC {
            return Err(BadHeader::Damaged("it does not begin like a segment"));
        }
        let version = source.u32().map_err(damaged)?;
        let crc = u32::from_le_bytes([bytes[68], bytes[69], bytes[70], bytes[71]]);
        if crc != crc32fast::hash(&bytes[..68]) {
            return Err(BadHeader::Damaged("the checksum of its header does not fit"));
        }
        if version != FORMAT_VERSION {
            return Err(BadHeader::Version(version));
        }
        let shard = ShardId(u16::from_le_bytes(source.array().map_err(damaged)?));
        source.array::<2>().map_err(damaged)?;
        let mut word = || source.u64().map_err(damaged);
        let cluster = word()?;
        let lineage = word()?;
        let life = word()?;
        let node = NodeId(word()?);
        let number = word()?;
        let first_serial = word()?;
        let identity = Identity { cluster, lineage, life, node, shard };
        Ok(Self { identity, number, first_serial })
    }

    /// Returns the start value for the checksums of the segment's records.
    pub(crate) fn seed(&self) -> u32 {
        crc32fast::hash(&self.encode())
    }
}

/// The contents of a log entry.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    Blank,
    Payload(Arc<AlignedVec>),
    Members(Members),
}

impl PartialEq for Body {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Blank, Self::Blank) => true,
            (Self::Payload(one), Self::Payload(two)) => one.as_slice() == two.as_slice(),
            (Self::Members(one), Self::Members(two)) => one == two,
            _ => false,
        }
    }
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) at: Position,
    pub(crate) body: Body,
}

/// The state of the log at one record. Each segment starts with it, so older segments can be
/// removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogState {
    pub(crate) vote: Option<Ballot>,
    pub(crate) committed: Option<Position>,
    pub(crate) purged: Option<Position>,
    /// The last entry, or the last purged one.
    pub(crate) last: Option<Position>,
    /// The index of the first entry in the log, or of the next one if the log is empty.
    pub(crate) first: u64,
}

impl LogState {
    /// Returns the index of the next entry.
    pub(crate) fn next(&self) -> u64 {
        self.last.map_or(self.first, |last| last.index + 1).max(self.first)
    }

    /// Applies a record to the state.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<(), &'static str> {
        match record {
            Record::Base(base) => *self = *base,
            Record::Vote(vote) => self.vote = Some(*vote),
            Record::Committed(committed) => self.committed = *committed,
            Record::Closed => {}
            Record::Entry(entry) => {
                let at = entry.at;
                if self.next() == self.first && at.index > self.first {
                    // An empty log may start after a snapshot.
                    self.first = at.index;
                }
                if at.index > self.next() || at.index < self.first {
                    return Err("an entry would leave a gap");
                }
                self.last = Some(at);
            }
            Record::Truncate(keep) => {
                if keep.map_or(0, |keep| keep.index + 1) < self.next() {
                    self.last = keep.filter(|keep| keep.index >= self.first).or(self.purged);
                }
            }
            Record::Purge(upto) => {
                if self.purged.is_none_or(|purged| purged.index < upto.index) {
                    if upto.index >= self.next() {
                        self.last = Some(*upto);
                    }
                    self.first = upto.index + 1;
                    self.purged = Some(*upto);
                }
            }
        }
        Ok(())
    }
}

/// A change of the log. Records are stored in the order of the changes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Record {
    /// The first record of every segment.
    Base(LogState),
    Entry(Entry),
    Vote(Ballot),
    Committed(Option<Position>),
    /// Removes all entries after this position.
    Truncate(Option<Position>),
    /// Removes all entries up to this position, because a snapshot contains them.
    Purge(Position),
    /// The replica was closed normally.
    Closed,
}

/// A record's serial number, and the number of records that were durable when it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) serial: u64,
    pub(crate) durable: u64,
}

/// Reasons why bytes are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadRecord {
    /// The record is incomplete, or its length is invalid.
    Cut,
    /// The checksum is wrong.
    Checksum,
    /// The checksum is right but the contents are invalid. A crash never causes this.
    Content(&'static str),
}

/// Appends a record to `out`.
pub(crate) fn encode(seed: u32, place: Place, record: &Record, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&place.serial.to_le_bytes());
    out.extend_from_slice(&place.durable.to_le_bytes());
    out.push(kind(record));
    encode_body(record, out);
    let body = out.len() - start - RECORD_HEAD;
    assert!(body <= BODY_BYTES_MAX, "a record of {body} bytes was to be written");
    out.resize(start + padded(body), 0);
    out[start..start + 4].copy_from_slice(&(body as u32).to_le_bytes());
    let crc = checksum(seed, &out[start..]);
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
}

/// Returns the length of a whole record with a body of this length.
const fn padded(body: usize) -> usize {
    (RECORD_HEAD + body).next_multiple_of(ALIGNMENT)
}

fn checksum(seed: u32, record: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&seed.to_le_bytes());
    hasher.update(&record[..4]);
    hasher.update(&record[8..]);
    hasher.finalize()
}

/// Decodes the first record of these bytes. Returns the record and its length.
pub(crate) fn decode(seed: u32, bytes: &[u8]) -> Result<(Place, Record, usize), BadRecord> {
    let (place, length) = check(seed, bytes)?;
    let body = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize;
    let content = &bytes[RECORD_HEAD..RECORD_HEAD + body];
    let record = decode_body(bytes[24], ByteReader(content)).map_err(BadRecord::Content)?;
    Ok((place, record, length))
}

/// Checks whether a whole record starts here. Returns its place and length.
pub(crate) fn check(seed: u32, bytes: &[u8]) -> Result<(Place, usize), BadRecord> {
    let mut source = ByteReader(bytes);
    let cut = |_| BadRecord::Cut;
    let body = source.u32().map_err(cut)? as usize;
    let crc = source.u32().map_err(cut)?;
    let place = Place { serial: source.u64().map_err(cut)?, durable: source.u64().map_err(cut)? };
    if body > BODY_BYTES_MAX {
        return Err(BadRecord::Cut);
    }
    let whole = bytes.get(..padded(body)).ok_or(BadRecord::Cut)?;
    if checksum(seed, whole) != crc {
        return Err(BadRecord::Checksum);
    }
    if place.durable > place.serial {
        return Err(BadRecord::Content("its durable serial is larger than its own"));
    }
    Ok((place, whole.len()))
}

const fn kind(record: &Record) -> u8 {
    match record {
        Record::Base(_) => 1,
        Record::Entry(_) => 2,
        Record::Vote(_) => 3,
        Record::Committed(_) => 4,
        Record::Truncate(_) => 5,
        Record::Purge(_) => 6,
        Record::Closed => 7,
    }
}

fn encode_body(record: &Record, out: &mut Vec<u8>) {
    match record {
        Record::Base(state) => {
            put_option(state.vote.as_ref(), put_ballot, out);
            for position in [state.committed, state.purged, state.last] {
                put_option(position.as_ref(), put_position, out);
            }
            out.extend_from_slice(&state.first.to_le_bytes());
        }
        Record::Entry(Entry { at, body }) => {
            put_position(at, out);
            match body {
                Body::Blank => out.push(0),
                Body::Payload(bytes) => {
                    out.push(1);
                    out.extend_from_slice(bytes);
                }
                Body::Members(members) => {
                    out.push(2);
                    put_members(members, out);
                }
            }
        }
        Record::Vote(ballot) => put_ballot(ballot, out),
        Record::Committed(at) | Record::Truncate(at) => {
            put_option(at.as_ref(), put_position, out);
        }
        Record::Purge(upto) => put_position(upto, out),
        Record::Closed => {}
    }
}

fn decode_body(kind: u8, mut source: ByteReader<'_>) -> Result<Record, &'static str> {
    let record = match kind {
        1 => Record::Base(LogState {
            vote: source.option(ByteReader::ballot)?,
            committed: source.option(ByteReader::position)?,
            purged: source.option(ByteReader::position)?,
            last: source.option(ByteReader::position)?,
            first: source.u64()?,
        }),
        2 => {
            let at = source.position()?;
            let body = match source.array()? {
                [0] => Body::Blank,
                [1] => {
                    let bytes = core::mem::take(&mut source.0);
                    let mut aligned = AlignedVec::with_capacity(bytes.len());
                    aligned.extend_from_slice(bytes);
                    Body::Payload(Arc::new(aligned))
                }
                [2] => Body::Members(source.members()?),
                _ => return Err("an entry of an unknown kind"),
            };
            Record::Entry(Entry { at, body })
        }
        3 => Record::Vote(source.ballot()?),
        4 => Record::Committed(source.option(ByteReader::position)?),
        5 => Record::Truncate(source.option(ByteReader::position)?),
        6 => Record::Purge(source.position()?),
        7 => Record::Closed,
        _ => return Err("a record of an unknown kind"),
    };
    source.end()?;
    Ok(record)
}

pub(crate) fn put_option<T>(value: Option<&T>, put: fn(&T, &mut Vec<u8>), out: &mut Vec<u8>) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(value, out);
    }
}

pub(crate) fn put_position(at: &Position, out: &mut Vec<u8>) {
    out.extend_from_slice(&at.term.to_le_bytes());
    out.extend_from_slice(&at.index.to_le_bytes());
}

fn put_ballot(ballot: &Ballot, out: &mut Vec<u8>) {
    out.extend_from_slice(&ballot.term.to_le_bytes());
    out.extend_from_slice(&ballot.node.to_le_bytes());
    out.push(u8::from(ballot.committed));
}

pub(crate) fn put_members(members: &Members, out: &mut Vec<u8>) {
    // Groups are limited to `GROUP_NODES_MAX` members, which fits into a byte.
    out.push(members.configs.len() as u8);
    for list in members.configs.iter().chain([&members.nodes]) {
        out.push(list.len() as u8);
        for node in list {
            out.extend_from_slice(&node.to_le_bytes());
        }
    }
}

impl ByteReader<'_> {
    pub(crate) fn option<T>(
        &mut self,
        read: fn(&mut Self) -> Result<T, &'static str>,
    ) -> Result<Option<T>, &'static str> {
        if self.flag()? { read(self).map(Some) } else { Ok(None) }
    }

    pub(crate) fn position(&mut self) -> Result<Position, &'static str> {
        let at = Position { term: self.u64()?, index: self.u64()? };
        if at.term == u64::MAX || at.index >= u64::MAX - 1 {
            return Err("a log position is out of bounds");
        }
        Ok(at)
    }

    fn ballot(&mut self) -> Result<Ballot, &'static str> {
        let ballot = Ballot { term: self.u64()?, node: self.u64()?, committed: self.flag()? };
        if ballot.term == u64::MAX { Err("a vote is out of bounds") } else { Ok(ballot) }
    }

    pub(crate) fn members(&mut self) -> Result<Members, &'static str> {
        let [count] = self.array()?;
        if count > 2 {
            return Err("a group has more than two lists of voters");
        }
        let configs = (0..count).map(|_| self.nodes()).collect::<Result<Vec<_>, _>>()?;
        let nodes = self.nodes()?;
        if configs.iter().flatten().any(|node| !nodes.contains(node)) {
            return Err("a voter is not a member");
        }
        Ok(Members { configs, nodes })
    }

    fn nodes(&mut self) -> Result<Vec<u64>, &'static str> {
        let [count] = self.array()?;
        if usize::from(count) > GROUP_NODES_MAX {
            return Err("a group has too many members");
        }
        (0..count).map(|_| self.u64()).collect()
    }
}
