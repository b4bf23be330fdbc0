//! Reads one packet of a capture.

use nearstate_nf_node::port::capture::{CaptureError, CaptureReader, Restoring};
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why a packet cannot be read.
#[derive(Debug, Error)]
pub(super) enum PacketError {
    /// The capture cannot be read.
    #[error(transparent)]
    Capture(#[from] CaptureError),
    /// The capture has fewer packets.
    #[error(
        "the capture {} has {packets} {}; there is no packet {number}",
        path.display(),
        if *is_cut_off { "whole packets and is cut off after them" } else { "packets" }
    )]
    NoSuchPacket {
        /// The capture.
        path: PathBuf,
        /// The number of the wanted packet.
        number: u64,
        /// Number of packets in the capture.
        packets: u64,
        /// Whether the capture ends in the middle of the next packet.
        is_cut_off: bool,
    },
    /// The packet's interface has an unsupported link type.
    #[error(
        "packet {number} of the capture {} is from an interface with an unsupported link type; \
         choose a packet from an Ethernet interface",
        path.display()
    )]
    PacketLeftOut {
        /// The capture.
        path: PathBuf,
        /// The number of the wanted packet.
        number: u64,
    },
}

/// Reads one packet of a capture by its number, starting at 1 as in Wireshark. If the frame is too
/// long for a node, returns its first segment.
pub(super) fn load_one(path: &Path, number: u64) -> Result<Vec<u8>, PacketError> {
    let restoring = Restoring { fills_payload: true, ..Restoring::default() };
    let mut reader = CaptureReader::open(path)?.restoring(restoring);
    let no_such = |packets, is_cut_off| {
        let path = path.to_owned();
        Err(PacketError::NoSuchPacket { path, number, packets, is_cut_off })
    };
    while let Some(packet) = reader.next() {
        match packet {
            Ok(packet) if reader.packets() == number => return Ok(packet.bytes),
            Ok(_) if reader.packets() > number => break,
            Ok(_) => {}
            Err(CaptureError::CutOff { packets, .. }) => return no_such(packets, true),
            Err(error) => return Err(error.into()),
        }
    }
    if reader.packets() >= number {
        return Err(PacketError::PacketLeftOut { path: path.to_owned(), number });
    }
    no_such(reader.packets(), false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::port::capture::CaptureWriter;

    #[test]
    fn one_packet_is_found_by_its_number() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("two.pcap");
        let mut writer = CaptureWriter::create(&path).unwrap();
        writer.write(1, &[1; 60]).unwrap();
        writer.write(2, &[2; 60]).unwrap();
        writer.finish().unwrap();
        assert_eq!(load_one(&path, 2).unwrap(), [2; 60]);
        let error = load_one(&path, 3).unwrap_err().to_string();
        assert!(error.contains("has 2 packets"), "{error}");
    }
}
