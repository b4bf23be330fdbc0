//! Reads a capture as a load: its flows and packet sizes, in their order.
//!
//! The lab sends all packets as UDP from the inside to the outside, whatever their protocol was,
//! because they are only counted.

use super::error::LabError;
use nearstate_nf_node::packet::parse;
use nearstate_nf_node::port::capture::{
    CaptureError, CaptureReader, ETHERNET_FRAME_BYTES, Restoring,
};
use nearstate_placement::FlowKey;
use nearstate_store::TenantId;
use std::collections::BTreeMap;
use std::path::Path;

/// Length of the Ethernet checksum, which captures do not contain.
const CHECKSUM_BYTES: usize = 4;

/// A packet of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MixPacket {
    /// Number of the flow, starting at 0.
    pub(crate) flow: usize,
    /// Frame length with the checksum.
    pub(crate) frame_bytes: usize,
}

/// Reads a capture. Packets without a flow are skipped.
pub(crate) fn read_mix(path: &Path) -> Result<Vec<MixPacket>, LabError> {
    let failed = |error: &dyn ToString| LabError::Failed(error.to_string());
    let mut flows = BTreeMap::new();
    let mut packets = Vec::new();
    let restoring = Restoring { frame_bytes_max: ETHERNET_FRAME_BYTES, fills_payload: true };
    for packet in CaptureReader::open(path).map_err(|error| failed(&error))?.restoring(restoring) {
        let packet = match packet {
            Err(error @ CaptureError::CutOff { .. }) => {
                eprintln!("{error}");
                break;
            }
            packet => packet.map_err(|error| failed(&error))?,
        };
        let Ok(parsed) = parse(&packet.bytes) else { continue };
        let count = flows.len();
        let flow = *flows.entry(FlowKey::canonical(TenantId(0), &parsed.tuple)).or_insert(count);
        packets.push(MixPacket { flow, frame_bytes: packet.bytes.len() + CHECKSUM_BYTES });
    }
    if packets.is_empty() {
        return Err(LabError::Failed(format!("{} has no flows", path.display())));
    }
    Ok(packets)
}
