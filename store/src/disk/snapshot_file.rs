//! The format of snapshot files, and how they are written and read.
//!
//! ```text
//! head      magic 8, format version 4, shard 2, zero 2, cluster 8, lineage 8, nonce 8, node 8,
//!           number 8, length of what follows 4: last entry, last membership change, members
//!           length of the content 8, CRC-32 of all before 4
//! content   as the shard's machine wrote it, then its CRC-32 4
//! ```
//!
//! A snapshot is written to a temporary file, synced and renamed, and the directory is synced. Only
//! then may the log drop the entries that the snapshot contains. After that the older snapshot is
//! removed. If the newest snapshot is damaged, the replica is damaged: an older snapshot does not
//! replace it.

use super::format::{FORMAT_VERSION, Identity, put_members, put_option, put_position};
use super::recovery::{Damage, RecoveryError};
use super::{DiskError, SNAPSHOT_FILE_BYTES_MAX};
use crate::byte_reader::ByteReader;
use crate::host::files::{Files, ReadFiles, is_full};
use crate::net::messages::{Members, Position};
use crate::types::{NodeId, ShardId};
use std::io;

const MAGIC: [u8; 8] = *b"NSTRSNP\0";
/// Bytes of the head before the part with a variable length.
const FIXED: usize = 60;
/// Bytes of the checksum that ends the file.
const CHECKSUM: usize = 4;
const UNFINISHED: &str = "snapshot.tmp";
/// Bytes that are written at a time.
const CHUNK: usize = 1 << 20;

/// Description of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotHead {
    /// The last log entry that the snapshot contains.
    pub(crate) last_log: Option<Position>,
    /// Position of the last membership change.
    pub(crate) members_at: Option<Position>,
    /// The members of the group.
    pub(crate) members: Members,
}

/// Returns the file name of a snapshot.
fn snapshot_name(number: u64) -> String {
    format!("snapshot-{number:016x}")
}

/// Returns the number of a snapshot from its file name, or `None` for other files.
fn snapshot_number(name: &str) -> Option<u64> {
    let number = u64::from_str_radix(name.strip_prefix("snapshot-")?, 16).ok()?;
    (snapshot_name(number) == name).then_some(number)
}

fn encode_head(identity: Identity, number: u64, head: &SnapshotHead, content: u64) -> Vec<u8> {
    let mut meta = Vec::new();
    put_option(head.last_log.as_ref(), put_position, &mut meta);
    put_option(head.members_at.as_ref(), put_position, &mut meta);
    put_members(&head.members, &mut meta);
    let mut out = Vec::new();
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
    out.extend_from_slice(&identity.shard.0.to_le_bytes());
    out.extend_from_slice(&[0; 2]);
    let Identity { cluster, lineage, life, node, .. } = identity;
    for word in [cluster, lineage, life, node.0, number] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    out.extend_from_slice(&(meta.len() as u32).to_le_bytes());
    assert_eq!(out.len(), FIXED, "the length of the fixed part has changed");
    out.extend_from_slice(&meta);
    out.extend_from_slice(&content.to_le_bytes());
    let crc = crc32fast::hash(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// Decodes a snapshot file. Returns its owner, its number, its head and its content.
pub(crate) fn decode<'a>(
    file: &str,
    bytes: &'a [u8],
) -> Result<(Identity, u64, SnapshotHead, &'a [u8]), RecoveryError> {
    let damaged = |what| Damage::File { file: file.to_owned(), what };
    let mut source = ByteReader(bytes);
    if source.array().map_err(damaged)? != MAGIC {
        return Err(damaged("it is not a snapshot").into());
    }
    let found = source.u32().map_err(damaged)?;
    let shard = ShardId(u16::from_le_bytes(source.array().map_err(damaged)?));
    source.array::<2>().map_err(damaged)?;
    let mut word = || source.u64().map_err(damaged);
    let cluster = word()?;
    let lineage = word()?;
    let life = word()?;
    let node = NodeId(word()?);
    let number = word()?;
    let meta = source.u32().map_err(damaged)? as usize;
    let meta_bytes = source.slice(meta).map_err(damaged)?;
    let length = source.u64().map_err(damaged)?;
    // The checksum is verified before any covered value is used.
    if crc32fast::hash(&bytes[..FIXED + meta + 8]) != source.u32().map_err(damaged)? {
        return Err(damaged("the checksum of its head does not fit").into());
    }
    // The version is checked after the checksum, so that a damaged version number counts as damage.
    if found != FORMAT_VERSION {
        return Err(RecoveryError::Version { file: file.to_owned(), found });
    }
    let length = usize::try_from(length).map_err(|_| damaged("it is too long"))?;
    let content = source.slice(length).map_err(damaged)?;
    let crc = source.u32().map_err(damaged)?;
    source.end().map_err(damaged)?;
    if crc32fast::hash(content) != crc {
        return Err(damaged("the checksum of its content does not fit").into());
    }
    let mut meta = ByteReader(meta_bytes);
    let head = SnapshotHead {
        last_log: meta.option(ByteReader::position).map_err(damaged)?,
        members_at: meta.option(ByteReader::position).map_err(damaged)?,
        members: meta.members().map_err(damaged)?,
    };
    meta.end().map_err(damaged)?;
    Ok((Identity { cluster, lineage, life, node, shard }, number, head, content))
}

/// Reads the newest snapshot of a directory. Returns its number, its head and its content.
pub(crate) fn read_newest(
    files: &mut impl ReadFiles,
    names: &[String],
    expected: Option<Identity>,
) -> Result<Option<(u64, SnapshotHead, Vec<u8>)>, DiskError> {
    let Some(newest) = names.iter().filter_map(|name| snapshot_number(name)).max() else {
        return Ok(None);
    };
    let file = snapshot_name(newest);
    let mut bytes = match files.read(&file, SNAPSHOT_FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            let what = "it is longer than a snapshot can be";
            return Err(RecoveryError::from(Damage::File { file, what }).into());
        }
        other => other?,
    };
    let (found, number, head, content) = decode(&file, &bytes)?;
    let length = content.len();
    if expected.is_some_and(|expected| expected != found) {
        return Err(RecoveryError::Foreign { file, found }.into());
    }
    if number != newest {
        let what = "it is another snapshot under this name";
        return Err(RecoveryError::from(Damage::File { file, what }).into());
    }
    // The content stays in this buffer: moving a large snapshot costs less than new memory.
    bytes.truncate(bytes.len() - CHECKSUM);
    bytes.drain(..bytes.len() - length);
    Ok(Some((newest, head, bytes)))
}

/// Writes the snapshots of one replica.
pub(crate) struct SnapshotWriter<F> {
    files: F,
    identity: Identity,
    /// The number of the newest snapshot.
    number: u64,
    /// Whether room for the next snapshot is reserved in the temporary file.
    reserved: bool,
}

impl<F: Files> SnapshotWriter<F> {
    /// Returns a writer that continues after the snapshot of this number.
    pub(crate) const fn new(files: F, identity: Identity, number: u64) -> Self {
        Self { files, identity, number, reserved: false }
    }

    /// Reserves room for a snapshot of `content` bytes. Returns `false` if the disk has too little.
    pub(crate) fn reserve(&mut self, content: usize) -> io::Result<bool> {
        match self.files.create(UNFINISHED, content as u64 + (64 << 10)) {
            Ok(()) => {
                self.reserved = true;
                Ok(true)
            }
            Err(error) if is_full(&error) => {
                self.files.remove(UNFINISHED)?;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Saves a snapshot as the newest one. When this returns, the file and its name are synced.
    pub(crate) fn save(&mut self, head: &SnapshotHead, content: &[u8]) -> io::Result<()> {
        if !core::mem::take(&mut self.reserved) && !self.reserve(content.len())? {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.reserved = false;
        let number = self.number + 1;
        if let Err(error) = self.fill(number, head, content) {
            // The first error is the one to report.
            let _ = self.files.remove(UNFINISHED);
            return Err(error);
        }
        self.files.rename(UNFINISHED, &snapshot_name(number))?;
        self.files.sync_names()?;
        let old: Vec<String> = self.files.list()?;
        let is_old = |name: &&String| snapshot_number(name).is_some_and(|found| found < number);
        for name in old.iter().filter(is_old) {
            self.files.remove(name)?;
        }
        self.number = number;
        Ok(())
    }

    fn fill(&mut self, number: u64, head: &SnapshotHead, content: &[u8]) -> io::Result<()> {
        let first = encode_head(self.identity, number, head, content.len() as u64);
        self.files.write(UNFINISHED, 0, &first)?;
        let mut at = first.len() as u64;
        let crc = crc32fast::hash(content).to_le_bytes();
        for chunk in content.chunks(CHUNK).chain([&crc[..]]) {
            self.files.write(UNFINISHED, at, chunk)?;
            at += chunk.len() as u64;
        }
        self.files.sync(UNFINISHED)
    }
}
