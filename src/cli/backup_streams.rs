//! Backups in pipes and devices: standard input and output (`-`), named pipes, and `/dev/fd/N`.

use nearstate_control::{BackupError, BackupReport, read_backup};
use nearstate_placement::messages::backup_file::is_backup;
use rustix::fs::{Mode, OFlags, fcntl_setfl};
use rustix::io::Errno;
use std::fs::{File, Metadata};
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use thiserror::Error;

/// The name of standard input and of standard output.
pub(super) const STANDARD: &str = "-";
/// How long a named pipe may have no reader.
const READER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two looks for a reader.
const READER_PAUSE: Duration = Duration::from_millis(20);
/// Bytes that tell a backup from other input.
const FIRST_BYTES: u64 = 64;
/// The first bytes of the format of gzip.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Why a stream cannot carry a backup.
#[derive(Debug, Error)]
pub(super) enum StreamError {
    #[error("{0} is a terminal, and a backup is no text: name a file, or use a pipe")]
    Terminal(String),
    #[error("no program reads the named pipe {0}: start the reader first")]
    NoReader(String),
    #[error("{0} is compressed: unpack it with `zcat FILE | nearstate ...`, and name it as `-`")]
    Compressed(String),
    #[error("{name} cannot be opened: {source}")]
    Open { name: String, source: io::Error },
    #[error(
        "{name} cannot be copied to a temporary file in {} (TMPDIR): {source}",
        std::env::temp_dir().display()
    )]
    Copy { name: String, source: io::Error },
}

/// Names a backup that a command writes.
pub(super) fn output_name(path: &Path) -> String {
    if path == STANDARD { "standard output".to_owned() } else { path.display().to_string() }
}

/// Opens the stream that `path` names for writing. `None` if it names an ordinary file, or none.
pub(super) fn open_output(path: &Path) -> Result<Option<File>, StreamError> {
    let name = output_name(path);
    let failed = |source| StreamError::Open { name: output_name(path), source };
    let standard = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(failed)?);
    let is_standard = |found: &Metadata| {
        standard.metadata().is_ok_and(|it| (it.dev(), it.ino()) == (found.dev(), found.ino()))
    };
    let stream = match path.metadata() {
        _ if path == STANDARD => standard,
        Ok(found) if is_standard(&found) => standard,
        Ok(found) if found.file_type().is_fifo() => {
            open_pipe(path).map_err(failed)?.ok_or_else(|| StreamError::NoReader(name.clone()))?
        }
        Ok(found) if found.file_type().is_char_device() || is_descriptor(path, &found) => {
            File::options().append(true).open(path).map_err(failed)?
        }
        _ => return Ok(None),
    };
    if stream.is_terminal() { Err(StreamError::Terminal(name)) } else { Ok(Some(stream)) }
}

/// Whether a name such as `/dev/fd/3` or `/dev/stderr` stands for a file that the shell has opened.
fn is_descriptor(path: &Path, found: &Metadata) -> bool {
    let directory = path.parent().and_then(|parent| parent.canonicalize().ok());
    let is_of_kernel = |it: PathBuf| it.starts_with("/proc") || it == Path::new("/dev");
    found.is_file() && path.is_symlink() && directory.is_some_and(is_of_kernel)
}

/// Opens a named pipe once it has a reader. `None` if none comes.
fn open_pipe(path: &Path) -> io::Result<Option<File>> {
    let began = Instant::now();
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    while began.elapsed() < READER_TIMEOUT {
        match rustix::fs::open(path, flags, Mode::empty()) {
            Err(Errno::NXIO) => std::thread::sleep(READER_PAUSE),
            opened => {
                let pipe = opened?;
                // Writes are to wait for a slow reader.
                fcntl_setfl(&pipe, OFlags::empty())?;
                return Ok(Some(pipe.into()));
            }
        }
    }
    Ok(None)
}

/// A backup that a command reads. Its description is at its end, so a stream is copied first.
pub(super) struct BackupInput {
    /// What the operator has named.
    pub(super) name: PathBuf,
    /// The copy of a stream. It has no name, so it ends with the process.
    copy: Option<File>,
}

impl BackupInput {
    /// Takes an ordinary file as it is, and reads a stream to its end.
    pub(super) fn open(path: &Path) -> Result<Self, StreamError> {
        let input = Self::take(path)?;
        let mut first = [0; GZIP_MAGIC.len()];
        // The reader of the backup reports a file that cannot be read.
        let read = File::open(input.path()).and_then(|mut file| file.read_exact(&mut first));
        if read.is_ok() && first == GZIP_MAGIC {
            return Err(StreamError::Compressed(input.name.display().to_string()));
        }
        Ok(input)
    }

    fn take(path: &Path) -> Result<Self, StreamError> {
        let is_stream = |found: Metadata| !found.is_file() && !found.is_dir();
        let (name, stream) = if path == STANDARD {
            (Path::new("standard input"), io::stdin().as_fd().try_clone_to_owned().map(File::from))
        } else if path.metadata().is_ok_and(is_stream) {
            (path, File::open(path))
        } else {
            return Ok(Self { name: path.to_owned(), copy: None });
        };
        let text = || name.display().to_string();
        let stream = stream.map_err(|source| StreamError::Open { name: text(), source })?;
        if stream.is_terminal() {
            return Err(StreamError::Terminal(text()));
        }
        let copy = copy_of(stream).map_err(|source| StreamError::Copy { name: text(), source })?;
        Ok(Self { name: name.to_owned(), copy: Some(copy) })
    }

    /// Whether the backup came from a stream.
    pub(super) const fn is_stream(&self) -> bool {
        self.copy.is_some()
    }

    /// A path at which this process can read the backup while this value lives.
    pub(super) fn path(&self) -> PathBuf {
        let of_copy = |copy: &File| format!("/proc/self/fd/{}", copy.as_raw_fd()).into();
        self.copy.as_ref().map_or_else(|| self.name.clone(), of_copy)
    }

    /// Checks all of the backup, and describes it.
    pub(super) fn read(&self) -> Result<BackupReport, BackupError> {
        read_backup(&self.path()).map_err(|error| match error {
            BackupError::Unreadable { source, .. } => {
                BackupError::Unreadable { path: self.name.clone(), source }
            }
            other => other,
        })
    }
}

/// Copies a stream to a temporary file. Of other input than a backup it takes only the beginning.
fn copy_of(mut stream: File) -> io::Result<File> {
    let mut first = Vec::new();
    (&stream).take(FIRST_BYTES).read_to_end(&mut first)?;
    let mut copy = tempfile::tempfile()?;
    copy.write_all(&first)?;
    if is_backup(&first) {
        io::copy(&mut stream, &mut copy)?;
    }
    Ok(copy)
}
