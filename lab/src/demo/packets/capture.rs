//! Reads the demo's packets from a capture.

use super::frames::Frames;
use super::script::FRAME_BYTES_MAX;
use crate::demo::DemoError;
use crate::demo::console::Console;
use nearstate_nf_node::port::capture::{CaptureError, CaptureReader, Restored, Restoring};
use std::path::Path;

/// Largest number of packets that the demo reads from a capture.
const PACKETS_MAX: usize = 20_000_000;
/// Largest total size of the packets, including bytes that the capture omitted.
const BYTES_MAX: usize = 16 << 30;

/// Reads all packets of a capture, and returns what was changed to restore them. A capture that
/// ends in the middle of a record is read up to there.
pub(crate) fn load(path: &Path, console: &Console) -> Result<(Frames, Restored), DemoError> {
    let restoring = Restoring { frame_bytes_max: FRAME_BYTES_MAX, fills_payload: true };
    let mut reader = CaptureReader::open(path)?.restoring(restoring);
    let mut frames = Frames::default();
    for packet in reader.by_ref() {
        match packet {
            Ok(packet) => {
                frames.push(&packet.bytes, packet.original_len, packet.time_ns / 1_000);
            }
            Err(error @ CaptureError::CutOff { .. }) => console.log_event(&format!("{error}")),
            Err(error) => return Err(error.into()),
        }
        check_size(&frames)?;
    }
    if frames.len() == 0 {
        return Err(DemoError::NoPackets(path.to_owned()));
    }
    let restored = reader.restored().clone();
    restored.sentences().iter().for_each(|done| console.log_event(&format!("capture: {done}")));
    Ok((frames, restored))
}

/// Refuses more packets than a run keeps in memory.
pub(crate) fn check_size(frames: &Frames) -> Result<(), DemoError> {
    if frames.len() > PACKETS_MAX || frames.bytes() > BYTES_MAX {
        return Err(DemoError::CaptureTooLarge { most: PACKETS_MAX, bytes_max: BYTES_MAX });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::port::capture::CaptureWriter;

    #[test]
    fn a_capture_without_packets_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("none.pcap");
        CaptureWriter::create(&path).unwrap().finish().unwrap();
        let error = load(&path, &Console::begin(true)).unwrap_err().to_string();
        assert!(error.contains("no packet"), "{error}");
    }
}
