//! Backups in files. A file appears under its name only when it is complete.

use super::{BackupError, BackupProgress, BackupReport, blocking};
use crate::client::ClusterClient;
use nearstate_placement::messages::backup_file::{BackupFileError, BackupReader};
use std::fs::File;
use std::io;
use std::path::Path;
use tempfile::NamedTempFile;

impl ClusterClient {
    /// Does [`Self::backup`] into a file that only this user can read. The complete file replaces
    /// an earlier backup of the same name.
    ///
    /// # Errors
    /// If the backup fails, or the name is that of another kind of file.
    pub async fn backup_to_file(
        &self,
        path: &Path,
        on_progress: &mut (dyn FnMut(BackupProgress) + Send),
    ) -> Result<BackupReport, BackupError> {
        let failed = |source| BackupError::File { path: path.to_owned(), source };
        let name = path.to_owned();
        let unfinished = blocking(move || begin(&name)).await?;
        let writer = unfinished.as_file().try_clone().map_err(failed)?;
        let report = match self.backup(Box::new(writer), on_progress).await {
            Err(BackupError::Write(source)) => return Err(failed(source)),
            written => written?,
        };
        let name = path.to_owned();
        blocking(move || publish(unfinished, &name)).await.map_err(failed)?;
        Ok(report)
    }
}

/// Reads and checks all of a backup, and describes it. It blocks the thread meanwhile.
///
/// # Errors
/// If the file is no complete backup of a known version.
pub fn read_backup(path: &Path) -> Result<BackupReport, BackupError> {
    let unreadable = |source| BackupError::Unreadable { path: path.to_owned(), source };
    let mut file = open(path).map_err(unreadable)?;
    for place in 0..file.facts().shards.len() {
        file.state(place).map_err(unreadable)?;
    }
    Ok(BackupReport::new(file.facts()))
}

fn open(path: &Path) -> Result<BackupReader<File>, BackupFileError> {
    BackupReader::open(File::open(path)?)
}

/// Creates a temporary file beside `path`. Dropping it removes it.
fn begin(path: &Path) -> Result<NamedTempFile, BackupError> {
    if !may_replace(path) {
        return Err(BackupError::OtherFile(path.to_owned()));
    }
    let created = tempfile::Builder::new().prefix(".backup-").tempfile_in(directory_of(path));
    created.map_err(|source| BackupError::File { path: path.to_owned(), source })
}

/// Whether a new backup may have this name. Only backups and empty files are replaced.
fn may_replace(path: &Path) -> bool {
    use BackupFileError::{Foreign, Io};
    match path.symlink_metadata() {
        Ok(found) if found.is_file() && found.len() == 0 => true,
        Ok(_) => !matches!(open(path), Err(Foreign | Io(_))),
        // Other errors than a missing file are reported when the backup is written.
        Err(_) => true,
    }
}

/// Gives a complete file its name, so that both survive a power failure.
fn publish(file: NamedTempFile, path: &Path) -> io::Result<()> {
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(directory_of(path))?.sync_all()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
