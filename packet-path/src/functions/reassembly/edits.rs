//! Changes segments so that every receiver takes the same bytes as the reader.

use crate::extension::{Call, Halt, Note};
use crate::frame::Frame;
use crate::packet::headers::tcp::{TcpSegment, flags};
use crate::packet::offload;

const CLEAR_URGENT: u64 = 0;
const SET_BYTE: u64 = 1;

/// Makes urgent data ordinary. Some receivers would take its last byte out of the stream.
pub(super) fn request_no_urgency(call: &mut Call<'_>) -> Result<(), Halt> {
    call.edit([CLEAR_URGENT, 0, 0, 0])
}

/// Replaces the only byte of a segment.
pub(super) fn request_byte(call: &mut Call<'_>, byte: u8) -> Result<(), Halt> {
    call.edit([SET_BYTE, byte.into(), 0, 0])
}

/// The pipe has verified the checksum, so computing it again hides no damage.
pub(super) fn apply(&[kind, byte, ..]: &Note, frame: &mut Frame) {
    let Some(headers) = offload::Transport::find(frame.as_slice()) else { return };
    let bytes = &mut frame.bytes[headers.at..headers.end];
    let mut segment = TcpSegment::new_unchecked(&mut *bytes);
    if kind == CLEAR_URGENT {
        segment.set_flags(segment.flags() & !flags::URG);
        segment.set_urgent(0);
    } else {
        let payload_at = segment.header_len();
        if let Some([only]) = bytes.get_mut(payload_at..) {
            *only = byte as u8;
        }
    }
    headers.write_checksum(frame.as_mut_slice());
}
