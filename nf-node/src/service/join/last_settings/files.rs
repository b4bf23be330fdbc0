//! The files with a node's saved settings. The edge: reads and writes them.
//!
//! `*.settings.toml` has the newest settings, and `*.settings.N.toml` are earlier ones, counted up.
//!
//! **Invariant:** The newest file is replaced only after its content has another name. Test:
//! `earlier_files_stay_and_the_last_one_of_a_cluster_stays_longest`.

use super::modified_ms;
use super::saved::{SAVED_BYTES_MAX, SavedSettings, lineage_of};
use crate::service::join::durable_files::{read, replace};
use crate::service::join::last_known_file::StateFile;
use nearstate_store::host::files::Files as _;
use nearstate_store::host::world;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

/// Earlier files that a node keeps.
const EARLIER_FILES_MAX: usize = 16;

/// The files of one node.
pub(super) struct SettingsFiles {
    directory: PathBuf,
    /// The beginning of all names.
    stem: String,
    /// The content of the newest file.
    newest: Option<SavedSettings>,
}

/// A file with earlier settings.
struct EarlierFile {
    number: u64,
    /// Empty if the file cannot be read.
    bytes: Vec<u8>,
}

impl SettingsFiles {
    /// Reads the newest file, which is beside the node's state file.
    pub(super) fn open(state: &StateFile) -> Self {
        let stem = format!("{}.settings.", state.name.trim_end_matches(".last-known"));
        let mut files = Self { directory: state.directory.clone(), stem, newest: None };
        let path = files.path();
        let bytes = files.read(&files.name());
        if bytes.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return files;
        }
        let modified_ms = modified_ms(&path).unwrap_or(0);
        files.newest = bytes.ok().and_then(|bytes| SavedSettings::decode(&bytes, modified_ms));
        if files.newest.is_none() {
            tracing::warn!(
                path = %path.display(),
                "the saved settings cannot be read: only those of other nodes count"
            );
        }
        files
    }

    pub(super) const fn newest(&self) -> Option<&SavedSettings> {
        self.newest.as_ref()
    }

    /// Returns the path of the newest file.
    pub(super) fn path(&self) -> PathBuf {
        self.directory.join(self.name())
    }

    fn name(&self) -> String {
        format!("{}toml", self.stem)
    }

    fn earlier_name(&self, number: u64) -> String {
        format!("{}{number}.toml", self.stem)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        read(&self.directory, name, SAVED_BYTES_MAX as u64)
    }

    /// Replaces the newest file durably, and keeps its content as an earlier one.
    pub(super) fn save(&mut self, next: SavedSettings) -> io::Result<()> {
        match self.read(&self.name()) {
            Ok(bytes) => drop(self.keep(&bytes)?),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            // An operator may still get something out of it.
            Err(_) => {
                let aside = self.earlier_name(next_number(&self.earlier()?));
                world::files(&self.directory, false)?.rename(&self.name(), &aside)?;
            }
        }
        replace(&self.directory, &self.name(), next.encode().as_bytes())?;
        self.newest = Some(next);
        Ok(())
    }

    /// Writes an earlier file, unless there is one with these bytes. Returns its path.
    pub(super) fn keep(&self, bytes: &[u8]) -> io::Result<PathBuf> {
        let mut earlier = self.earlier()?;
        if let Some(same) = earlier.iter().find(|file| file.bytes == bytes) {
            return Ok(self.directory.join(self.earlier_name(same.number)));
        }
        let number = next_number(&earlier);
        let name = self.earlier_name(number);
        replace(&self.directory, &name, bytes)?;
        earlier.push(EarlierFile { number, bytes: bytes.to_vec() });
        while earlier.len() > EARLIER_FILES_MAX {
            let name = self.earlier_name(earlier.remove(least_useful(&earlier)).number);
            // The next call tries again.
            let _ = world::files(&self.directory, false).and_then(|mut all| all.remove(&name));
        }
        Ok(self.directory.join(name))
    }

    /// Reads the earlier files, the oldest first.
    fn earlier(&self) -> io::Result<Vec<EarlierFile>> {
        let file = |name: &String| {
            let number = name.strip_prefix(&self.stem)?.strip_suffix(".toml")?.parse().ok()?;
            Some(EarlierFile { number, bytes: self.read(name).unwrap_or_default() })
        };
        let mut all: Vec<_> = world::names(&self.directory)?.iter().filter_map(file).collect();
        all.sort_unstable_by_key(|file| file.number);
        Ok(all)
    }
}

fn next_number(earlier: &[EarlierFile]) -> u64 {
    earlier.last().map_or(1, |last| last.number.saturating_add(1))
}

/// Returns the position of the oldest file that is not the last one of its cluster, else the first.
fn least_useful(earlier: &[EarlierFile]) -> usize {
    let lineages: Vec<_> = earlier.iter().map(|file| lineage_of(&file.bytes)).collect();
    (0..lineages.len()).find(|at| lineages[at + 1..].contains(&lineages[*at])).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::super::saved::tests::saved;
    use super::*;

    #[test]
    fn earlier_files_stay_and_the_last_one_of_a_cluster_stays_longest() {
        let directory = tempfile::tempdir().unwrap();
        let state = StateFile::at(directory.path(), "c.n1.last-known");
        let mut files = SettingsFiles::open(&state);
        files.save(saved(7, 2, 1)).unwrap();
        files.save(saved(7, 3, 1)).unwrap();
        let named = files.keep(saved(7, 3, 1).encode().as_bytes()).unwrap();
        for version in 2..=40 {
            files.save(saved(8, version, 2)).unwrap();
        }
        assert_eq!(SettingsFiles::open(&state).newest(), Some(&saved(8, 40, 2)));
        assert_eq!(std::fs::read_to_string(named).unwrap(), saved(7, 3, 1).encode());
        let version =
            |file: &EarlierFile| SavedSettings::decode(&file.bytes, 0).unwrap().stamp.version;
        let kept: Vec<u64> = files.earlier().unwrap().iter().map(version).collect();
        assert_eq!(kept, [3].into_iter().chain(25..40).collect::<Vec<_>>());
    }

    #[test]
    fn a_file_that_cannot_be_read_is_kept_too() {
        for damaged in ["[chai".to_owned(), "x".repeat(SAVED_BYTES_MAX + 1)] {
            let directory = tempfile::tempdir().unwrap();
            let path = |name| directory.path().join(name);
            std::fs::write(path("n1.settings.toml"), &damaged).unwrap();
            let mut files = SettingsFiles::open(&StateFile::at(directory.path(), "n1"));
            assert_eq!(files.newest(), None);
            files.save(saved(7, 2, 1)).unwrap();
            assert_eq!(std::fs::read_to_string(path("n1.settings.1.toml")).unwrap(), damaged);
        }
    }
}
