//! Opens files for captures without destroying other data.
//!
//! Captures hold users' data, so only the owner of the file may read them. An existing file is
//! replaced only if it is empty, or a capture that this program wrote. Any other file may be the
//! only copy of its data. The file keeps its content until writing begins.

use super::capture::{CaptureError, CaptureWriter};
use nearstate_store::host::own_files::{self, PRIVATE, RunFiles};
use pcap_file::pcap::PcapWriter;
use std::fs::File;
use std::io::{self, BufWriter};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// An open file with its earlier content.
#[derive(Debug)]
pub struct CaptureFile {
    file: File,
    path: PathBuf,
}

impl CaptureFile {
    /// Opens or creates the file, and adds it to the files of this run.
    ///
    /// # Errors
    /// If this run already uses the file, if it holds anything but a capture of this program, if it
    /// is a symbolic link, or if the system reports an error.
    pub fn open(path: &Path, run: &mut RunFiles) -> Result<Self, CaptureError> {
        let opened = run.open(path, PRIVATE).and_then(|file| {
            check_replaceable(&file)?;
            Ok(file)
        });
        match opened {
            Ok(file) => Ok(Self { file, path: path.to_owned() }),
            Err(source) => {
                Err(CaptureError::Io { action: "create", path: path.to_owned(), source })
            }
        }
    }

    /// Empties the file and begins a capture in it.
    ///
    /// # Errors
    /// If writing fails.
    pub fn begin(self) -> Result<CaptureWriter, CaptureError> {
        let Self { file, path } = self;
        if let Err(source) = own_files::empty(&file) {
            return Err(CaptureError::Io { action: "empty", path, source });
        }
        CaptureWriter::to_sink(&path, BufWriter::new(file))
    }
}

/// Returns an error if the file holds anything but the output of an earlier run.
fn check_replaceable(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.len() == 0 {
        return Ok(());
    }
    let ours = PcapWriter::new(Vec::new()).map_err(io::Error::other)?.into_inner();
    let mut found = vec![0; ours.len()];
    if file.read_exact_at(&mut found, 0).is_ok() && found == ours {
        return Ok(());
    }
    Err(io::Error::other(
        "it exists, and is no capture that this program wrote; name another file, or remove it",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::port::capture::CaptureReader;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn only_an_earlier_output_is_replaced() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("out.pcap");
        for packets in [3, 1] {
            let mut writer = CaptureWriter::create(&path).unwrap();
            (0..packets).for_each(|time_ns| writer.write(time_ns, &[1; 60]).unwrap());
            writer.finish().unwrap();
            assert_eq!(CaptureReader::open(&path).unwrap().count() as u64, packets);
        }
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let mut of_another_program = std::fs::read(&path).unwrap();
        // The maximum packet length in the header. Other programs write a different one.
        of_another_program[16..20].copy_from_slice(&262_144_u32.to_ne_bytes());
        for content in [&b"my notes"[..], &of_another_program] {
            std::fs::write(&path, content).unwrap();
            let error = CaptureWriter::create(&path).unwrap_err().to_string();
            assert!(error.contains("no capture that this program wrote"), "{error}");
            assert_eq!(std::fs::read(&path).unwrap(), content);
        }
    }

    #[test]
    fn a_file_keeps_its_content_until_writing_begins() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("out.pcap");
        CaptureWriter::create(&path).unwrap().finish().unwrap();
        let before = std::fs::read(&path).unwrap();
        let mut run = RunFiles::default();
        let opened = CaptureFile::open(&path, &mut run).unwrap();
        assert!(CaptureFile::open(&path, &mut run).is_err(), "two outputs cannot share a file");
        drop(opened);
        assert_eq!(std::fs::read(&path).unwrap(), before);
    }
}
