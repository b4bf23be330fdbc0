//! The directory of the records: a file `CLUSTER.NODE.DATE.jsonl` for each day in UTC.
//!
//! A search also reads the files of other nodes there. So an operator can keep the records of a
//! node that is gone by copying them to any other one.

use super::line::{Day, Utc};
use super::messages::{PortQuery, Testimony};
use super::search::Search;
use crate::config::nat_records::NatRecordsConfig;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// A search reads the file of another day if the period comes this close to it.
const NEAR_MS: u64 = 60_000;

/// The files of a cluster in a directory.
#[derive(Clone, Debug)]
pub(crate) struct Archive {
    pub(super) directory: PathBuf,
    pub(super) cluster: String,
    pub(super) node: String,
    retention_days: u32,
}

/// A file in the directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DayFile {
    pub(super) node: String,
    pub(super) day: Day,
    pub(super) path: PathBuf,
}

impl Archive {
    pub(super) fn new(config: &NatRecordsConfig, cluster: &str, node: &str) -> Self {
        let NatRecordsConfig { directory, retention_days, .. } = config.clone();
        Self { directory, cluster: cluster.to_owned(), node: node.to_owned(), retention_days }
    }

    /// Returns the path of one of this node's files.
    pub(super) fn own(&self, rest: &str) -> PathBuf {
        self.directory.join(format!("{}.{}.{rest}", self.cluster, self.node))
    }

    pub(super) fn path(&self, day: Day) -> PathBuf {
        self.own(&format!("{day}.jsonl"))
    }

    /// Opens a file for appending. Other users of the host cannot read it.
    pub(super) fn open(&self, day: Day) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o750).create(&self.directory)?;
        OpenOptions::new().read(true).append(true).create(true).mode(0o640).open(self.path(day))
    }

    /// Returns the files of all nodes, sorted.
    pub(super) fn files(&self) -> io::Result<Vec<DayFile>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            files.extend(self.day_file(&entry?.path()));
        }
        files.sort_unstable();
        Ok(files)
    }

    fn day_file(&self, path: &Path) -> Option<DayFile> {
        let name = path.file_name()?.to_str()?.strip_suffix(".jsonl")?;
        let (node, date) = name.strip_prefix(&self.cluster)?.strip_prefix('.')?.rsplit_once('.')?;
        let day = Utc::parse(&format!("{date}T00:00:00Z"))?.day();
        Some(DayFile { node: node.to_owned(), day, path: path.to_owned() })
    }

    /// Deletes the files that have passed the retention time.
    pub(super) fn expire(&self, today: Day) -> io::Result<()> {
        let files = self.files()?;
        // A clock that jumps ahead must not delete the records. So age counts from the last day
        // before today that has a file, and the operator has until midnight to correct the clock.
        let Some(last) = files.iter().map(|it| it.day).filter(|day| *day < today).max() else {
            return Ok(());
        };
        for file in files.iter().filter(|it| it.day.0 + u64::from(self.retention_days) <= last.0) {
            match fs::remove_file(&file.path) {
                Ok(()) => tracing::info!(file = %file.path.display(), "NAT records have expired"),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads what the files say about a port.
    pub(crate) fn testify(&self, query: &PortQuery) -> Testimony {
        let files = match self.files() {
            Ok(files) => files,
            Err(error) => {
                let directory = self.directory.display();
                return Testimony::empty(&format!("{directory} cannot be read: {error}"));
            }
        };
        let first = Utc(query.first_ms.saturating_sub(NEAR_MS)).day();
        let days = first..=Utc(query.last_ms.saturating_add(NEAR_MS)).day();
        let mut testimony = Testimony::default();
        let mut searches = BTreeMap::new();
        for DayFile { node, path, .. } in files.iter().filter(|it| days.contains(&it.day)) {
            let search = searches.entry(node).or_insert_with(|| Search::new(query));
            let file = File::open(path).map(|file| BufReader::with_capacity(1 << 16, file));
            if let Err(error) = file.and_then(|file| search.read(file)) {
                testimony.notes.push(format!("{} cannot be read: {error}", path.display()));
            }
        }
        if searches.is_empty() {
            testimony.notes.push(match files.iter().map(|it| it.day).min() {
                Some(oldest) if oldest > first => format!(
                    "its oldest records are of {oldest}, and it keeps them for {} days",
                    self.retention_days
                ),
                _ => "it has no records of that day".to_owned(),
            });
        }
        searches.into_values().for_each(|search| search.finish(&mut testimony));
        testimony
    }
}
