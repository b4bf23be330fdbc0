//! Reads the files that an operator names, and writes their digests into a document. The edge.

use super::{DIGEST_MARK, Digest, FILE_BYTES_MAX, FileContent, SettingsFile};
use crate::config::chain::{ChainConfig, ChainConfigError};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use toml::de::{DeTable, DeValue};

type Decoder = fn(&[u8]) -> Result<FileContent, String>;

impl FileContent {
    /// Reads an operator's file, as [`FileContent::decode`] does.
    ///
    /// # Errors
    /// Names the file and the cause.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::read_by(path, Self::decode)
    }

    fn read_by(path: &Path, decode: Decoder) -> Result<Self, String> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
        decode(&bytes).map_err(|why| format!("{}, {why}", path.display()))
    }
}

impl ChainConfig {
    /// Reads each file that has no digest. Paths count from the directory of `document`.
    ///
    /// # Errors
    /// Names the first file that cannot be read.
    pub fn read_files(&mut self, document: &Path) -> Result<(), ChainConfigError> {
        let directory = document.parent().unwrap_or(document);
        let mut outcome = Ok(());
        let mut read = |key, file: &mut SettingsFile, decode: Decoder| {
            if outcome.is_ok() && file.digest.is_none() {
                outcome = FileContent::read_by(&directory.join(&file.path), decode)
                    .map(|content| *file = SettingsFile::new(&file.path, content))
                    .map_err(|message| ChainConfigError::Function { key, message });
            }
        };
        self.change_firewall_files(|key, file| read(key, file, FileContent::decode));
        self.extensions.change_files(|key, file| read(key, file, FileContent::decode_any));
        outcome
    }
}

/// A file's name in a document.
struct Mention {
    place: core::ops::Range<usize>,
    text: String,
}

/// Finds the values of all keys that end in `file`, also in tables of unknown functions.
fn mentions(document: &str) -> Vec<Mention> {
    let Ok(top) = DeTable::parse(document) else { return Vec::new() };
    let mut open: Vec<_> = top.get_ref().iter().collect();
    let mut found = Vec::new();
    while let Some((key, value)) = open.pop() {
        match value.get_ref() {
            DeValue::Table(table) => open.extend(table.iter()),
            DeValue::Array(list) => open.extend(list.iter().map(|entry| (key, entry))),
            DeValue::String(text) if key.get_ref().ends_with("file") => {
                found.push(Mention { place: value.span(), text: text.to_string() });
            }
            _ => {}
        }
    }
    found.sort_by_key(|mention| mention.place.start);
    found
}

/// Returns the digests of the files that a document names.
#[must_use]
pub fn digests_in(document: &str) -> BTreeSet<Digest> {
    let all = if document.contains(DIGEST_MARK) { mentions(document) } else { Vec::new() };
    all.into_iter().filter_map(|it| SettingsFile::try_from(it.text).ok()?.digest).collect()
}

/// Returns a document with the digests of the files that its chain has read. All else stays.
#[must_use]
pub fn with_digests(document: &str, chain: &ChainConfig) -> String {
    let mut document = document.to_owned();
    for Mention { place, text } in mentions(&document).into_iter().rev() {
        if let Some(file) = chain.files().find(|it| it.path == text && it.content.is_some()) {
            document.replace_range(place, &toml::Value::from(file.to_string()).to_string());
        }
    }
    document
}
