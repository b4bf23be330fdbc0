//! Files that belong to the settings, and are too large for their document.
//!
//! An operator writes a path. The cluster's document has the path with the digest of the content,
//! as `blocked.txt@sha256:...`. So each version names exactly one content, wherever it comes from.
//!
//! **Invariant:** No chain is built without the content of its files. Test:
//! `a_chain_needs_the_content_of_its_files`.

mod content;
mod of_functions;
mod raw_bytes;
mod reading;

use crate::config::chain::ChainConfig;
pub use content::{Digest, FILE_BYTES_MAX, FileContent};
use core::fmt;
pub(crate) use of_functions::TableFile;
pub use raw_bytes::raw_byte;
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

    /// Returns the content, or says how to supply it.
    fn supplied(&self) -> Result<&FileContent, String> {
        self.content.as_ref().ok_or_else(|| {
            format!(
                "the content of {} is missing: name the file without a digest, and send it with \
                 `nearstate config apply`",
                self.path
            )
        })
    }

    /// Returns the lines with their numbers, or says how to supply the content.
    pub(crate) fn lines(&self) -> Result<impl Iterator<Item = (usize, &str)>, String> {
        Ok((1..).zip(self.supplied()?.text().lines()))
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
        self.firewall_files().chain(self.extensions.files())
    }

    /// Returns the files of the sets and of the firewall's rules.
    pub fn firewall_files(&self) -> impl Iterator<Item = &SettingsFile> {
        let of_rules = self.firewall.iter().flat_map(|firewall| &firewall.rules_file);
        self.sets.iter().flat_map(|set| &set.file).chain(of_rules)
    }

    /// Returns the files in the tables of other functions.
    pub fn function_files(&self) -> impl Iterator<Item = &SettingsFile> {
        self.extensions.files()
    }

    /// Returns the content of a file in the table of a function, or says how to supply it.
    pub(crate) fn content_of(&self, file: &SettingsFile) -> Result<&FileContent, String> {
        let named = self.function_files().find(|named| *named == file);
        named.ok_or("the function must declare this key by `Definition::files`")?.supplied()
    }

    /// Lets `change` see each of [`ChainConfig::firewall_files`], with the path of its key.
    fn change_firewall_files(&mut self, mut change: impl FnMut(String, &mut SettingsFile)) {
        for (at, set) in self.sets.iter_mut().enumerate() {
            set.file.iter_mut().for_each(|file| change(format!("set.{at}.file"), file));
        }
        let of_rules = self.firewall.iter_mut().flat_map(|firewall| &mut firewall.rules_file);
        of_rules.for_each(|file| change("firewall.rules_file".to_owned(), file));
    }

    fn change_files(&mut self, mut change: impl FnMut(&mut SettingsFile)) {
        self.change_firewall_files(|_, file| change(file));
        self.extensions.change_files(|_, file| change(file));
    }

    /// Gives each file its content, if that is among these.
    pub fn supply_files(&mut self, contents: &[FileContent]) {
        self.change_files(|file| file.supply(contents));
    }

    /// Gives each file the content that its path has.
    pub(crate) fn supply_by_path(&mut self, find: impl Fn(&str) -> Option<FileContent>) {
        self.change_files(|file| {
            if let Some(content) = find(&file.path) {
                *file = SettingsFile::new(&file.path, content);
            }
        });
    }

    /// Returns the contents that the chain's files have.
    #[must_use]
    pub fn file_contents(&self) -> Vec<FileContent> {
        self.files().filter_map(SettingsFile::content).cloned().collect()
    }

    /// Leaves only the paths of the files, as an operator writes them.
    #[doc(hidden)]
    pub fn forget_digests(&mut self) {
        self.change_files(|file| (file.digest, file.content) = (None, None));
    }

    /// Returns the chain as if its files were empty. It has the same pools and steering, but must
    /// not decide on packets.
    #[must_use]
    pub fn with_empty_files(&self) -> Self {
        let mut chain = self.clone();
        chain.change_files(|file| file.content = Some(FileContent::new("")));
        chain.extensions.has_empty_files = self.function_files().next().is_some();
        chain
    }

    /// Whether [`ChainConfig::with_empty_files`] has emptied files of functions.
    pub(crate) const fn has_empty_files(&self) -> bool {
        self.extensions.has_empty_files
    }
}
