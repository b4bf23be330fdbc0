//! Pages: texts under keys that are too large or too many for [`super::records`].
//!
//! Tenants and their usage are pages. A reader asks for those below one prefix, and gets only what
//! has changed ([`crate::messages::pages`]).
//!
//! **Invariant:** A change takes effect as a whole or not at all, and only if each page that it
//! expects is unchanged. Test: `a_refused_change_of_pages_writes_nothing`.

mod format;
#[cfg(test)]
mod tests;

pub(super) use format::{PIECE_BYTES, PageWriter, number_at, seal, unseal};

use crate::archive::{DecodeError, limit};
use nearstate_store::consensus::PAYLOAD_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use thiserror::Error;

/// Bytes of all pages apart from those of [`super::usage`].
pub const PAGES_BYTES_MAX: usize = 64 << 20;
/// Bytes of a key.
const KEY_BYTES_MAX: usize = 64;
/// The beginning of every encoded change.
const CHANGE_BEGINS: &[u8] = br#"{"change-pages":"#;

/// A text, and the revision that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The revision that wrote the text.
    pub revision: u64,
    /// The text.
    pub text: Arc<str>,
}

/// The pages of a cluster, or a copy of some of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pages {
    pub(crate) revision: u64,
    pub(crate) pages: BTreeMap<String, Page>,
}

/// Conditions and writes that take effect together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[must_use]
pub struct PageChange {
    expected: BTreeMap<String, u64>,
    /// `None` removes the page.
    writes: BTreeMap<String, Option<String>>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Command<C> {
    ChangePages(C),
}

/// Why a change of pages was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PageRefusal {
    /// The level of the cluster is too low.
    #[error(
        "the cluster cannot store this yet: run `nearstate upgrade confirm` once all nodes run \
         this release"
    )]
    LevelTooLow,
    /// A page that the change expects has changed.
    #[error("another change was faster: repeat the operation")]
    Changed,
    /// The pages would exceed their bytes.
    #[error("the files of all tenants and their histories would exceed 64 MiB: shorten some")]
    Full,
}

impl Pages {
    /// Number of changes so far. Newer pages of a cluster have a higher revision.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the page of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Page> {
        self.pages.get(key)
    }

    /// Returns the revision that wrote a page, or 0 if there is none.
    #[must_use]
    pub fn revision_of(&self, key: &str) -> u64 {
        self.get(key).map_or(0, |page| page.revision)
    }

    /// Returns the pages below a prefix, in order, with the rest of their keys.
    pub fn under<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a Page)> + Clone {
        let from = self.pages.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(key, page)| Some((key.strip_prefix(prefix)?, page)))
    }

    /// Returns the bytes of the pages below a prefix.
    pub(super) fn bytes_under(&self, prefix: &str) -> usize {
        self.under(prefix).map(|(key, page)| prefix.len() + key.len() + page.text.len()).sum()
    }

    /// Writes a page at the present revision.
    pub(super) fn put(&mut self, key: &str, text: &str) {
        self.pages.insert(key.to_owned(), Page { revision: self.revision, text: text.into() });
    }

    /// Applies a change, and returns the new revision.
    ///
    /// # Errors
    /// If an expected page has changed, or the pages would grow beyond their limit.
    pub fn apply(&mut self, change: &PageChange) -> Result<u64, PageRefusal> {
        if change.expected.iter().any(|(key, was)| self.revision_of(key) != *was) {
            return Err(PageRefusal::Changed);
        }
        let mut added = 0;
        let mut removed = 0;
        for (key, text) in &change.writes {
            added += text.as_ref().map_or(0, |text| key.len() + text.len());
            removed += self.get(key).map_or(0, |page| key.len() + page.text.len());
        }
        let present = self.bytes_under("") - self.bytes_under(super::usage::USAGE);
        if added > removed && present + added - removed > PAGES_BYTES_MAX {
            return Err(PageRefusal::Full);
        }
        self.revision += 1;
        for (key, text) in &change.writes {
            match text {
                Some(text) => self.put(key, text),
                None => drop(self.pages.remove(key)),
            }
        }
        Ok(self.revision)
    }
}

impl PageChange {
    /// Adds the condition that a page still has this revision. 0 expects that there is none.
    pub fn expect(mut self, key: impl Into<String>, revision: u64) -> Self {
        self.expected.insert(key.into(), revision);
        self
    }

    /// Writes a page.
    pub fn put(mut self, key: impl Into<String>, text: String) -> Self {
        self.writes.insert(key.into(), Some(text));
        self
    }

    /// Removes a page, if there is one.
    pub fn delete(mut self, key: impl Into<String>) -> Self {
        self.writes.insert(key.into(), None);
        self
    }

    pub(super) fn is_one(payload: &[u8]) -> bool {
        payload.starts_with(CHANGE_BEGINS)
    }

    /// Encodes the change for the log. No log may get it below level 2.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&Command::ChangePages(self)).expect("texts can be written as JSON")
    }

    /// Decodes a change.
    ///
    /// # Errors
    /// If the text is no change, or exceeds a limit.
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let Command::ChangePages::<Self>(change) = decode_command(text)?;
        let longest = change.writes.keys().map(String::len).max().unwrap_or(0);
        limit("bytes of a key", longest, KEY_BYTES_MAX)?;
        Ok(change)
    }

    /// Decodes the system shard's reply to a change or to a report of usage.
    #[must_use]
    pub fn decode_reply(text: &[u8]) -> Option<Result<u64, PageRefusal>> {
        decode_command(text).ok()
    }
}

pub(super) fn decode_command<T: serde::de::DeserializeOwned>(
    text: &[u8],
) -> Result<T, DecodeError> {
    limit("bytes of a text", text.len(), PAYLOAD_BYTES_MAX)?;
    serde_json::from_slice(text).map_err(|error| DecodeError::Inconsistent(error.to_string()))
}
