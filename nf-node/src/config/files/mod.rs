//! Files that belong to the settings, and are too large for their document.
//!
//! An operator writes a path. The cluster's document has the path with the digest of the content,
//! as `blocked.txt@sha256:...`. So each version names exactly one content, wherever it comes from.
//!
//! **Invariant:** No chain is built without the content of its files. Test:
//! `a_chain_needs_the_content_of_its_files`.

mod content;
mod reading;

use crate::config::chain::ChainConfig;
pub use content::{Digest, FILE_BYTES_MAX, FileContent};
use core::fmt;
pub use reading::{digests_in, with_digests};
use serde::{Deserialize, Serialize};

/// Stands between the path and the digest.
const DIGEST_MARK: &str = "@sha256:";

/// A file as the settings name it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SettingsFile {
    path: String,
    digest: Option<Digest>,
    content: Option<FileContent>,
}

impl SettingsFile {
    /// Names a content by a path, which only serves people.
    #[must_use]
    pub fn new(path: impl Into<String>, content: FileContent) -> Self {
        Self { path: path.into(), digest: Some(content.digest()), content: Some(content) }
    }

    /// Returns the path that the operator has written.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns the digest of the content. `None` until a command or a node has read the path.
    #[must_use]
    pub const fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// Returns the content, if this process has it.
    #[must_use]
    pub const fn content(&self) -> Option<&FileContent> {
        self.content.as_ref()
    }

    /// Takes its content, if that is among these.
    pub fn supply(&mut self, contents: &[FileContent]) {
        if let Some(own) = contents.iter().find(|it| Some(it.digest()) == self.digest) {
            self.content = Some(own.clone());
        }
    }

    /// Returns the lines with their numbers, or says how to supply the content.
    pub(crate) fn lines(&self) -> Result<impl Iterator<Item = (usize, &str)>, String> {
        let content = self.content.as_ref().ok_or_else(|| {
            format!(
                "the content of {} is missing: name the file without a digest, and send it with \
                 `nearstate config apply`",
                self.path
            )
        })?;
        Ok((1..).zip(content.text().lines()))
    }
}

impl PartialEq for SettingsFile {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path && self.digest == other.digest
    }
}

impl Eq for SettingsFile {}

impl fmt::Display for SettingsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)?;
        self.digest.iter().try_for_each(|digest| write!(f, "{DIGEST_MARK}{digest}"))
    }
}

impl TryFrom<String> for SettingsFile {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (path, digest) = match text.rsplit_once(DIGEST_MARK) {
            Some((path, digest)) => (path.to_owned(), Some(digest.parse()?)),
            None => (text, None),
        };
        Ok(Self { path, digest, content: None })
    }
}

impl From<SettingsFile> for String {
    fn from(file: SettingsFile) -> Self {
        file.to_string()
    }
}

impl ChainConfig {
    /// Returns the files that the chain names.
    pub fn files(&self) -> impl Iterator<Item = &SettingsFile> {
        let of_rules = self.firewall.iter().flat_map(|firewall| &firewall.rules_file);
        self.sets.iter().flat_map(|set| &set.file).chain(of_rules)
    }

    /// Returns the same files, each with the path of its key below `chain`.
    fn files_mut(&mut self) -> impl Iterator<Item = (String, &mut SettingsFile)> {
        let of_rules = self.firewall.iter_mut().flat_map(|firewall| &mut firewall.rules_file);
        let sets = self.sets.iter_mut().enumerate();
        sets.filter_map(|(at, set)| Some((format!("set.{at}.file"), set.file.as_mut()?)))
            .chain(of_rules.map(|file| ("firewall.rules_file".to_owned(), file)))
    }

    /// Gives each file its content, if that is among these.
    pub fn supply_files(&mut self, contents: &[FileContent]) {
        self.files_mut().for_each(|(_, file)| file.supply(contents));
    }

    /// Returns the contents that the chain's files have.
    #[must_use]
    pub fn file_contents(&self) -> Vec<FileContent> {
        self.files().filter_map(SettingsFile::content).cloned().collect()
    }

    /// Leaves only the paths of the files, as an operator writes them.
    pub(crate) fn forget_digests(&mut self) {
        self.files_mut().for_each(|(_, file)| (file.digest, file.content) = (None, None));
    }

    /// Returns the chain as if its files were empty. It has the same pools and steering, but must
    /// not decide on packets.
    #[must_use]
    pub fn with_empty_files(&self) -> Self {
        let mut chain = self.clone();
        chain.files_mut().for_each(|(_, file)| file.content = Some(FileContent::new("")));
        chain
    }
}
