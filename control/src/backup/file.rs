//! Backups in files. A file has no name until it is complete, so the kernel removes it if the
//! process ends before, even by SIGKILL.

use super::{BackupError, BackupProgress, BackupReport};
use crate::blocking::blocking;
use crate::client::ClusterClient;
use nearstate_placement::messages::backup_file::{BackupFileError, BackupReader};
use rustix::fs::{AtFlags, CWD, linkat};
use std::fs::{File, Permissions};
use std::io::{self, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::{NamedTempFile, TempPath};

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
        let writer = unfinished.try_clone().map_err(failed)?;
        let report = match self.backup(Box::new(writer), on_progress).await {
            Err(BackupError::Write(source)) => return Err(failed(source)),
            written => written?,
        };
        let name = path.to_owned();
        blocking(move || publish(&unfinished, &name)).await.map_err(failed)?;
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
    file.files().map_err(unreadable)?;
    Ok(BackupReport::new(file.facts()))
}

fn open(path: &Path) -> Result<BackupReader<File>, BackupFileError> {
    BackupReader::open(File::open(path)?)
}

/// Creates a file without a name in the directory of `path`.
fn begin(path: &Path) -> Result<File, BackupError> {
    if !may_replace(path) {
        return Err(BackupError::OtherFile(path.to_owned()));
    }
    let create = || {
        let file = tempfile::tempfile_in(directory_of(path))?;
        // File systems such as FAT have no permissions.
        let _ = file.set_permissions(Permissions::from_mode(0o600));
        Ok(file)
    };
    create().map_err(|source| BackupError::File { path: path.to_owned(), source })
}

/// Whether a new backup may have this name. Only backups and empty files are replaced.
fn may_replace(path: &Path) -> bool {
    use BackupFileError::{Foreign, Io};
    match path.metadata() {
        // To open a named pipe would block.
        Ok(found) if !found.is_file() => false,
        Ok(found) if found.len() == 0 => true,
        Ok(_) => !matches!(open(path), Err(Foreign | Io(_))),
        // Other errors than a missing file are reported when the backup is written.
        Err(_) => true,
    }
}

/// Gives a complete file its name, so that both survive a power failure.
fn publish(file: &File, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    let directory = directory_of(path);
    let mut beside = tempfile::Builder::new();
    beside.prefix(".backup-");
    if link(file, path).is_err() {
        // Only a rename replaces an earlier backup at once.
        let named = match beside.make_in(directory, |name| link(file, name)) {
            Ok(linked) => linked.into_temp_path(),
            // File systems such as NFS cannot name a file later.
            Err(_) => copy(file, beside.tempfile_in(directory)?)?,
        };
        named.persist(path)?;
    }
    File::open(directory)?.sync_all()
}

/// Gives a name to a file that has none.
fn link(file: &File, name: &Path) -> io::Result<()> {
    let descriptor = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok(linkat(CWD, descriptor, CWD, name, AtFlags::SYMLINK_FOLLOW)?)
}

fn copy(mut file: &File, mut to: NamedTempFile) -> io::Result<TempPath> {
    file.rewind()?;
    io::copy(&mut file, to.as_file_mut())?;
    to.as_file().sync_all()?;
    Ok(to.into_temp_path())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn a_file_has_no_name_until_it_is_published_even_where_links_fail() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("flows.backup");
        let names = || scratch.path().read_dir().unwrap().count();
        let [first, second] = [(); 2].map(|()| begin(&path).unwrap());
        // A file that had a name cannot get one again.
        let removed = NamedTempFile::new_in(scratch.path()).unwrap().into_file();
        assert_eq!(names(), 0);
        for (mut file, content) in [(first, "new"), (second, "replaces"), (removed, "copied")] {
            file.write_all(content.as_bytes()).unwrap();
            publish(&file, &path).unwrap();
            assert_eq!((names(), std::fs::read_to_string(&path).unwrap()), (1, content.into()));
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}
