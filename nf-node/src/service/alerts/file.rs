//! Appends lines to the file of alerts, and follows its rotation. The edge.
//!
//! **Invariant:** A new line never continues a torn one. Test:
//! `lines_follow_a_torn_line_and_a_rotation`.

use super::TARGET;
use crate::config::node::NodeConfig;
use rustix::fs::OFlags;
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// The path that means the standard output.
const STANDARD_OUTPUT: &str = "-";
/// Size from which the node begins a new file, unless the configuration has another one.
const FILE_BYTES: u64 = 256 << 20;
/// The group may read a new file, so that a collector needs no more rights than that.
const MODE: u32 = 0o640;

/// Where a node writes its alerts.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    pub(super) path: PathBuf,
    /// 0 leaves the rotation to another program.
    pub(super) bytes_max: u64,
}

impl Destination {
    /// Reads a configuration. The file is in `directory`, unless the configuration names one.
    pub(crate) fn of(config: &NodeConfig, directory: &Path) -> Self {
        let usual = || directory.join(format!("{}.{}.eve.json", config.cluster, config.name));
        Self {
            path: config.alerts_file.clone().unwrap_or_else(usual),
            bytes_max: config.alerts_file_bytes.unwrap_or(FILE_BYTES),
        }
    }

    fn is_standard_output(&self) -> bool {
        self.path == Path::new(STANDARD_OUTPUT)
    }
}

/// A write that has failed.
#[derive(Debug)]
pub(super) struct Failure {
    /// Length of the whole lines that were written before.
    pub(super) written_bytes: usize,
    pub(super) error: io::Error,
}

/// The file of alerts.
#[derive(Debug)]
pub(super) struct AlertFile {
    pub(super) destination: Destination,
    open: Option<Opened>,
    /// Whether the last rotation has failed, which the log then has.
    is_overfull: bool,
}

#[derive(Debug)]
struct Opened {
    file: File,
    metadata: Metadata,
}

impl AlertFile {
    pub(super) const fn new(destination: Destination) -> Self {
        Self { destination, open: None, is_overfull: false }
    }

    /// Appends whole lines. One system call writes them all, unless the disk fails.
    pub(super) fn append(&mut self, lines: &[u8]) -> Result<(), Failure> {
        let mut rest = lines;
        let mut write = || {
            let mut file = self.current()?;
            while !rest.is_empty() {
                match file.write(rest) {
                    Ok(0) => return Err(ErrorKind::WriteZero.into()),
                    Ok(bytes) => rest = &rest[bytes..],
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        write().map_err(|error| {
            self.open = None;
            let written = &lines[..lines.len() - rest.len()];
            let end = written.iter().rposition(|byte| *byte == b'\n');
            Failure { written_bytes: end.map_or(0, |at| at + 1), error }
        })
    }

    /// Lets go of a file that another program may remove. The reader of a pipe must see no end.
    pub(super) fn rest(&mut self) {
        self.open.take_if(|open| open.metadata.is_file());
    }

    /// Returns the file that the path names now. A full file gets `.1` behind its name.
    fn current(&mut self) -> io::Result<&File> {
        let Destination { path, bytes_max } = &self.destination;
        if !self.destination.is_standard_output() {
            let mut found = path.symlink_metadata().ok();
            if found.as_ref().is_some_and(|it| it.is_file() && (1..=it.len()).contains(bytes_max)) {
                let renamed = std::fs::rename(path, path.with_added_extension("1"));
                match &renamed {
                    Ok(()) => found = None,
                    Err(_) if self.is_overfull => {}
                    Err(error) => tracing::warn!(
                        target: TARGET,
                        "the full file of alerts {} cannot be renamed, and keeps growing: {error}; \
                         let the node write its directory, or set alerts-file-bytes = 0 and rotate \
                         it with another program",
                        path.display()
                    ),
                }
                self.is_overfull = renamed.is_err();
            }
            let place = |metadata: &Metadata| (metadata.dev(), metadata.ino());
            self.open.take_if(|open| found.as_ref().map(place) != Some(place(&open.metadata)));
        }
        let open = self.open.take().map_or_else(|| Opened::new(&self.destination), Ok)?;
        Ok(&self.open.insert(open).file)
    }
}

impl Opened {
    fn new(destination: &Destination) -> io::Result<Self> {
        let path = &destination.path;
        if destination.is_standard_output() {
            let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
            return Ok(Self { metadata: file.metadata()?, file });
        }
        let kind = path.symlink_metadata().map(|found| found.file_type());
        if kind.as_ref().is_ok_and(|kind| kind.is_symlink() || kind.is_block_device()) {
            return Err(io::Error::other("it is a symbolic link or a disk; name a file"));
        }
        // A pipe that the node could read itself would swallow lines without a reader.
        let is_pipe = kind.is_ok_and(|kind| kind.is_fifo());
        let mut options = OpenOptions::new();
        options.read(!is_pipe).append(true).create(true).mode(MODE);
        let mut file = options.custom_flags(OFlags::NOFOLLOW.bits() as i32).open(path)?;
        let metadata = file.metadata()?;
        if let Some(at) = metadata.len().checked_sub(1).filter(|_| metadata.is_file()) {
            let mut last = *b"\n";
            file.read_at(&mut last, at)?;
            if last != *b"\n" {
                file.write_all(b"\n")?;
            }
        }
        Ok(Self { file, metadata })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn lines_follow_a_torn_line_and_a_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let read = |name| fs::read_to_string(at(name)).unwrap();
        let mut file = AlertFile::new(Destination { path: at("eve"), bytes_max: 10 });
        fs::write(at("eve"), "{\"to").unwrap();
        file.append(b"a\n").unwrap();
        fs::rename(at("eve"), at("moved")).unwrap();
        file.append(b"b\n").unwrap();
        assert_eq!([read("moved"), read("eve")], ["{\"to\na\n", "b\n"]);
        // Another program has copied the file, and empties it.
        fs::write(at("eve"), "").unwrap();
        file.append(b"123456789\n").unwrap();
        file.append(b"c\n").unwrap();
        assert_eq!([read("eve.1"), read("eve")], ["123456789\n", "c\n"]);

        fs::remove_file(at("eve")).unwrap();
        std::os::unix::fs::symlink(at("moved"), at("eve")).unwrap();
        assert!(file.append(b"d\n").unwrap_err().error.to_string().contains("symbolic link"));
    }

    #[test]
    fn a_full_file_that_cannot_be_renamed_gets_further_lines() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let read = |name| fs::read_to_string(at(name)).unwrap();
        let mut file = AlertFile::new(Destination { path: at("eve"), bytes_max: 2 });
        fs::create_dir(at("eve.1")).unwrap();
        for line in [b"a\n", b"b\n", b"c\n"] {
            file.append(line).unwrap();
        }
        fs::remove_dir(at("eve.1")).unwrap();
        file.append(b"d\n").unwrap();
        assert_eq!([read("eve.1"), read("eve")], ["a\nb\nc\n", "d\n"]);
    }
}
