//! The file of a backup: the state of each flow shard of a cluster, and what a new cluster must
//! know to start with it.
//!
//! ```text
//! magic 8, format version 4
//! the state of each flow shard, one after the other
//! the files of the settings and the pages of the system shard, from level 2 on
//! description, as JSON text
//! length of the description 8, its CRC-32 4
//! ```
//!
//! Numbers are little-endian. The description contains the length and the CRC-32 of each state. It
//! is last, so the writer needs no lengths in advance, and a file that was cut off has none.
//! Readers ignore unknown fields of the description, so later versions may add some.
//!
//! **Invariant:** Readers refuse any file that differs from what was written. They allocate no more
//! memory than the file has bytes. Test: `damaged_and_cut_files_are_refused`.

use crate::limits::{SHARDS_MAX, SLOTS_MAX};
use crate::system::pages::Pages;
use crate::system::records::{RECORDS_BYTES_MAX, Records};
use crate::system::settings::{SETTINGS_BYTES_MAX, Settings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use thiserror::Error;

const MAGIC: [u8; 8] = *b"NSBACKUP";
/// Version of the format. It rises with every change that older readers would misunderstand.
pub const BACKUP_VERSION: u32 = 1;
const HEAD_BYTES: u64 = 12;
const END_BYTES: u64 = 12;
/// Bytes of a description: a number for each slot, the settings and the records.
const DESCRIPTION_BYTES_MAX: u64 = 5 << 20;
const _: () = assert!(
    SETTINGS_BYTES_MAX + RECORDS_BYTES_MAX + 16 * SLOTS_MAX < DESCRIPTION_BYTES_MAX as usize
);

/// Describes a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct BackupFacts {
    /// Name of the cluster.
    pub cluster: String,
    /// Lineage of the cluster.
    pub lineage: u64,
    /// When the backup began, in milliseconds since 1970.
    pub time_ms: u64,
    /// Number of slots.
    pub slots: u32,
    /// The settings with which the cluster was formed and on which its state depends, with a hash
    /// of each value.
    pub first_values: BTreeMap<String, u64>,
    /// All versions of the cluster's settings. Empty at level 0.
    pub settings: Settings,
    /// The flow shards, in the order of their states.
    pub shards: Vec<ShardFacts>,
}

/// Describes the state of a flow shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ShardFacts {
    /// Number of the shard.
    pub shard: u16,
    /// Index of the last log entry that the state contains.
    pub log_index: u64,
    /// Number of entries.
    pub entries: u64,
    /// The slots that the state contains.
    pub slots: Vec<u16>,
    /// Length of the state.
    pub bytes: u64,
    /// CRC-32 of the state.
    pub crc: u32,
}

/// Why a backup cannot be read.
#[derive(Debug, Error)]
pub enum BackupFileError {
    /// The file is no backup.
    #[error("it is no backup of a nearstate cluster")]
    Foreign,
    /// A later release has written the file.
    #[error(
        "it has format version {0}, and this program reads {BACKUP_VERSION}: use the release that \
         wrote it"
    )]
    Version(u32),
    /// The file is cut off, or its content has changed.
    #[error("it is cut off or damaged ({0}): use another copy of it")]
    Damaged(&'static str),
    /// The system reported an error.
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// Whether these first bytes of a file are those of a backup.
#[must_use]
pub fn is_backup(first_bytes: &[u8]) -> bool {
    first_bytes.starts_with(&MAGIC)
}

/// The text of a description.
#[derive(Serialize)]
struct Description<'a> {
    #[serde(flatten)]
    facts: &'a BackupFacts,
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<&'a Records>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    files: Vec<FileFacts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pages: Option<FileFacts>,
}

/// Describes a file of the settings, or the pages.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct FileFacts {
    bytes: u32,
    crc: u32,
}

/// The part of a description that [`BackupFacts`] lacks.
#[derive(Deserialize)]
struct Additions {
    #[serde(default)]
    files: Vec<FileFacts>,
    #[serde(default)]
    records: Records,
    pages: Option<FileFacts>,
}

/// Writes a backup.
#[derive(Debug)]
pub struct BackupWriter<W> {
    to: W,
    shards: Vec<ShardFacts>,
}

impl<W: Write> BackupWriter<W> {
    /// Starts a file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn begin(mut to: W) -> io::Result<Self> {
        to.write_all(&MAGIC)?;
        to.write_all(&BACKUP_VERSION.to_le_bytes())?;
        Ok(Self { to, shards: Vec::new() })
    }

    /// Writes the state of the next shard. Sets its length and checksum.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn add(&mut self, facts: ShardFacts, state: &[u8]) -> io::Result<()> {
        let bytes = state.len() as u64;
        let crc = crc32fast::hash(state);
        self.shards.push(ShardFacts { bytes, crc, ..facts });
        self.to.write_all(state)
    }

    /// Writes the description, with the shards that were added. Returns the complete file and its
    /// description.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn finish(self, facts: BackupFacts) -> io::Result<(W, BackupFacts)> {
        self.finish_with_records(facts, &Records::default())
    }

    /// The same for a cluster with records.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn finish_with_records(
        self,
        facts: BackupFacts,
        records: &Records,
    ) -> io::Result<(W, BackupFacts)> {
        self.finish_with_files(facts, records, &[])
    }

    /// The same for settings that name files with these texts.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn finish_with_files(
        self,
        facts: BackupFacts,
        records: &Records,
        texts: &[&str],
    ) -> io::Result<(W, BackupFacts)> {
        self.finish_with_pages(facts, records, texts, &Pages::default())
    }

    /// The same for a cluster with tenants.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn finish_with_pages(
        self,
        facts: BackupFacts,
        records: &Records,
        texts: &[&str],
        pages: &Pages,
    ) -> io::Result<(W, BackupFacts)> {
        let Self { mut to, shards } = self;
        let mut write = |content: &[u8]| {
            let bytes = content.len().try_into().map_err(io::Error::other)?;
            to.write_all(content).map(|()| FileFacts { bytes, crc: crc32fast::hash(content) })
        };
        let files = texts.iter().map(|text| write(text.as_bytes())).collect::<Result<_, _>>()?;
        let pages = (pages.revision() > 0).then(|| write(&pages.encode())).transpose()?;
        let facts = BackupFacts { shards, ..facts };
        let records = (records.revision() > 0).then_some(records);
        let text = serde_json::to_vec(&Description { facts: &facts, records, files, pages })?;
        to.write_all(&text)?;
        to.write_all(&(text.len() as u64).to_le_bytes())?;
        to.write_all(&crc32fast::hash(&text).to_le_bytes())?;
        to.flush()?;
        Ok((to, facts))
    }
}

/// Reads a backup.
#[derive(Debug)]
pub struct BackupReader<R> {
    from: R,
    facts: BackupFacts,
    records: Records,
    files: Vec<FileFacts>,
    pages: Option<FileFacts>,
}

impl<R: Read + Seek> BackupReader<R> {
    /// Reads and checks the description.
    ///
    /// # Errors
    /// If the file is no complete backup of a known version.
    pub fn open(mut from: R) -> Result<Self, BackupFileError> {
        use BackupFileError::{Damaged, Foreign, Version};
        let length = from.seek(SeekFrom::End(0))?;
        from.rewind()?;
        let mut magic = [0; MAGIC.len()];
        if length < MAGIC.len() as u64 {
            return Err(Foreign);
        }
        from.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(Foreign);
        }
        if length < HEAD_BYTES + END_BYTES {
            return Err(Damaged("it is too short"));
        }
        let version = u32::from_le_bytes(array(&mut from)?);
        if version != BACKUP_VERSION {
            return Err(Version(version));
        }
        from.seek(SeekFrom::Start(length - END_BYTES))?;
        let text_bytes = u64::from_le_bytes(array(&mut from)?);
        let crc = u32::from_le_bytes(array(&mut from)?);
        let states = length - HEAD_BYTES - END_BYTES;
        if text_bytes > states.min(DESCRIPTION_BYTES_MAX) {
            return Err(Damaged("its end is missing"));
        }
        from.seek(SeekFrom::Start(length - END_BYTES - text_bytes))?;
        let text = read(&mut from, text_bytes)?;
        if crc32fast::hash(&text) != crc {
            return Err(Damaged("the checksum of its description is wrong"));
        }
        let facts: BackupFacts =
            serde_json::from_slice(&text).map_err(|_| Damaged("its description is not valid"))?;
        let additions = serde_json::from_slice::<Additions>(&text).ok();
        let additions = additions.filter(|it| it.records.validate().is_ok());
        let Additions { files, records, pages } =
            additions.ok_or(Damaged("its records are not valid"))?;
        let file_bytes: u64 = files.iter().chain(&pages).map(|file| u64::from(file.bytes)).sum();
        let states = states.checked_sub(text_bytes + file_bytes);
        facts.check(states.ok_or(Damaged("a file is missing"))?).map_err(Damaged)?;
        Ok(Self { from, facts, records, files, pages })
    }

    /// Reads and checks the texts of the files that the settings name.
    ///
    /// # Errors
    /// If one is damaged or cannot be read.
    pub fn files(&mut self) -> Result<Vec<String>, BackupFileError> {
        let states: u64 = self.facts.shards.iter().map(|shard| shard.bytes).sum();
        self.from.seek(SeekFrom::Start(HEAD_BYTES + states))?;
        let texts = self.files.iter().map(|file| {
            let text = String::from_utf8(read(&mut self.from, file.bytes.into())?).ok();
            text.filter(|text| crc32fast::hash(text.as_bytes()) == file.crc)
                .ok_or(BackupFileError::Damaged("the checksum of a file is wrong"))
        });
        texts.collect()
    }

    /// Reads and checks the pages, which hold the tenants and their usage.
    ///
    /// # Errors
    /// If they are damaged or cannot be read.
    pub fn pages(&mut self) -> Result<Pages, BackupFileError> {
        let Some(FileFacts { bytes, .. }) = self.pages else { return Ok(Pages::default()) };
        let states = self.facts.shards.iter().map(|shard| shard.bytes);
        let before: u64 = states.chain(self.files.iter().map(|file| file.bytes.into())).sum();
        self.from.seek(SeekFrom::Start(HEAD_BYTES + before))?;
        let pages = Pages::decode(&read(&mut self.from, bytes.into())?);
        pages.ok_or(BackupFileError::Damaged("its tenants or their usage are damaged"))
    }

    /// The records of the cluster.
    pub const fn records(&self) -> &Records {
        &self.records
    }

    /// The description.
    pub const fn facts(&self) -> &BackupFacts {
        &self.facts
    }

    /// Reads the state of a shard, by its place in the description, and checks it.
    ///
    /// # Errors
    /// If the state is damaged or cannot be read.
    ///
    /// # Panics
    /// If the description has no such place.
    pub fn state(&mut self, place: usize) -> Result<Vec<u8>, BackupFileError> {
        let before: u64 = self.facts.shards[..place].iter().map(|shard| shard.bytes).sum();
        let ShardFacts { bytes, crc, .. } = self.facts.shards[place];
        self.from.seek(SeekFrom::Start(HEAD_BYTES + before))?;
        let state = read(&mut self.from, bytes)?;
        if crc32fast::hash(&state) != crc {
            return Err(BackupFileError::Damaged("the checksum of a shard is wrong"));
        }
        Ok(state)
    }
}

impl BackupFacts {
    /// Checks the description of states with this length in all.
    fn check(&self, states: u64) -> Result<(), &'static str> {
        let lengths = self.shards.iter().map(|shard| shard.bytes);
        let sum = lengths.into_iter().try_fold(0_u64, u64::checked_add);
        if sum != Some(states) {
            return Err("its parts do not have the described lengths");
        }
        let slots = self.shards.iter().flat_map(|shard| &shard.slots);
        let has_slots = self.slots as usize <= SLOTS_MAX
            && slots.into_iter().all(|slot| u32::from(*slot) < self.slots);
        if !has_slots || self.shards.len() >= SHARDS_MAX || self.settings.validate().is_err() {
            return Err("its description is not valid");
        }
        Ok(())
    }
}

fn array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Reads this many bytes. The caller has checked that the file has them.
fn read(from: &mut impl Read, bytes: u64) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    let length = usize::try_from(bytes).map_err(io::Error::other)?;
    all.try_reserve_exact(length).map_err(io::Error::other)?;
    from.take(bytes).read_to_end(&mut all)?;
    if all.len() == length { Ok(all) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::io::Cursor;

    fn written(states: &[Vec<u8>]) -> (Vec<u8>, BackupFacts) {
        let facts = BackupFacts {
            cluster: "c".to_owned(),
            lineage: u64::MAX,
            time_ms: 7,
            slots: 64,
            first_values: BTreeMap::from([("steer-seed".to_owned(), u64::MAX)]),
            settings: Settings::default(),
            shards: Vec::new(),
        };
        let mut writer = BackupWriter::begin(Vec::new()).unwrap();
        for (shard, state) in (1..).zip(states) {
            let facts = ShardFacts { shard, slots: vec![shard], ..ShardFacts::default() };
            writer.add(facts, state).unwrap();
        }
        writer.finish(facts).unwrap()
    }

    /// Reads all of a file, as a node does before it starts with it.
    fn read_all(file: &[u8]) -> Result<(Vec<Vec<u8>>, BackupFacts), BackupFileError> {
        let mut reader = BackupReader::open(Cursor::new(file))?;
        let places = 0..reader.facts().shards.len();
        let states = places.map(|place| reader.state(place)).collect::<Result<_, _>>()?;
        Ok((states, reader.facts().clone()))
    }

    fn states() -> impl Strategy<Value = Vec<Vec<u8>>> {
        prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..4)
    }

    proptest! {
        #[test]
        fn damaged_and_cut_files_are_refused(
            states in states(), at in any::<prop::sample::Index>(), change in 1..=255_u8,
        ) {
            let (mut file, facts) = written(&states);
            prop_assert_eq!(read_all(&file).unwrap(), (states, facts));
            let at = at.index(file.len());
            prop_assert!(read_all(&file[..at]).is_err(), "cut at {at}");
            file[at] ^= change;
            prop_assert!(read_all(&file).is_err(), "changed at {at}");
        }
    }

    #[test]
    fn errors_say_what_the_file_is_and_unknown_fields_are_ignored() {
        let (file, _) = written(&[vec![1; 9]]);
        let error = |file: &[u8]| read_all(file).unwrap_err().to_string();
        assert!(error(b"").contains("no backup") && error(b"[chain]\nx = 1").contains("no backup"));
        assert!(error(&file[..20]).contains("cut off") && error(&file[..60]).contains("cut off"));
        let mut later = file.clone();
        later[8] = 2;
        assert!(error(&later).contains("version 2"), "{}", error(&later));

        let text = br#"{"cluster":"c","mood":{"good":true}}"#;
        let mut later = file[..12].to_vec();
        later.extend_from_slice(text);
        later.extend_from_slice(&(text.len() as u64).to_le_bytes());
        later.extend_from_slice(&crc32fast::hash(text).to_le_bytes());
        let (_, facts) = read_all(&later).unwrap();
        assert_eq!(facts, BackupFacts { cluster: "c".to_owned(), ..BackupFacts::default() });
    }
}
