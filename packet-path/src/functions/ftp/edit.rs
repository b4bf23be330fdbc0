//! Writes the replacements of a control connection into its frames.
//!
//! The pipe has verified the checksums, so computing them again hides no damage.

use super::replacements::{OPEN_MAX, Overlap, Replacements, TEXT_BYTES_MAX};
use crate::extension::{Call, Halt, Note};
use crate::frame::{Frame, NOTES_AT};
use crate::packet::headers::tcp::{self, TcpSegment, field, flags};
use crate::packet::integers::{get_array, get_u16, get_u32, set_u32};
use crate::packet::{Parsed, Transport, offload};
use crate::verdict::DropReason;
use nearstate_placement::Side;

const OPTION_NOP: u8 = 1;
const OPTION_SACK: u8 = 5;

/// Requests [`apply`] for the packet.
pub(super) fn request(call: &mut Call<'_>, replacements: &Replacements) -> Result<(), Halt> {
    if call.packet().frame.len() + OPEN_MAX * TEXT_BYTES_MAX > NOTES_AT {
        return Err(DropReason::FrameTooLong.into());
    }
    let mut words = [[0; 8]; 4];
    let bytes = words.as_flattened_mut();
    bytes[0] = u8::from(call.side() == Side::Inside);
    bytes[1..=Replacements::BYTES].copy_from_slice(&replacements.encode());
    call.edit(words.map(u64::from_le_bytes))
}

pub(super) fn apply(note: &Note, frame: &mut Frame, parsed: &Parsed) {
    let words = note.map(u64::to_le_bytes);
    let is_from_inside = words[0][0] == 1;
    let replacements = Replacements::decode(&get_array(words.as_flattened(), 1));
    let Some(mut headers) = offload::Transport::find(frame.as_slice()) else { return };
    match (parsed.transport, is_from_inside) {
        (Transport::Tcp { flags }, _) if flags & flags::SYN != 0 => return,
        (Transport::Tcp { .. }, true) => {
            let room = &mut frame.bytes[headers.at..];
            headers.end = headers.at + send_out(&replacements, room, headers.end - headers.at);
            frame.len = headers.end as u16;
            headers.write_ip(frame.as_mut_slice(), 0);
        }
        (Transport::Tcp { flags }, false) if flags & flags::ACK != 0 => {
            let_in(&replacements, &mut frame.bytes[headers.at..headers.end]);
        }
        // Hosts ignore an error unless it quotes a sequence number that is under way.
        (Transport::IcmpError { inner_transport, .. }, false) => {
            let quote = &mut frame.bytes[inner_transport.into()..];
            shift_back(&replacements, &mut quote[field::SEQUENCE..]);
        }
        _ => return,
    }
    headers.write_checksum(frame.as_mut_slice());
}

/// Edits the segment in the first `length` bytes of a buffer. Returns its new length.
fn send_out(replacements: &Replacements, buffer: &mut [u8], mut length: usize) -> usize {
    let urgent = get_u16(buffer, field::URGENT);
    let mut segment = TcpSegment::new_unchecked(&mut *buffer);
    let start = segment.sequence();
    segment.set_sequence(replacements.to_outside(start));
    if segment.flags() & flags::URG != 0 {
        let mark = replacements.to_outside(start.wrapping_add(urgent.into()));
        segment.set_urgent(mark.wrapping_sub(segment.sequence()) as u16);
    }
    let payload_at = segment.header_len();
    let payload_bytes = length - payload_at;
    // The last one comes first, so that the offsets of earlier ones stay valid.
    for replacement in replacements.latest.iter().rev() {
        let Some(Overlap { in_payload, in_text }) = replacement.overlap(start, payload_bytes)
        else {
            continue;
        };
        let text = replacement.text();
        let text = &text.as_bytes()[in_text];
        let at = payload_at + in_payload.start;
        buffer.copy_within(at + in_payload.len()..length, at + text.len());
        buffer[at..at + text.len()].copy_from_slice(text);
        length = length + text.len() - in_payload.len();
    }
    length
}

/// Corrects the acknowledgement and the SACK blocks of a segment from outside.
fn let_in(replacements: &Replacements, segment: &mut [u8]) {
    shift_back(replacements, &mut segment[field::ACKNOWLEDGEMENT..]);
    let header_bytes = TcpSegment::new_unchecked(&*segment).header_len();
    let mut options = &mut segment[tcp::HEADER_BYTES..header_bytes];
    loop {
        let length = match *options {
            [OPTION_NOP, ..] => 1,
            [2..=u8::MAX, length @ 2..=u8::MAX, ..] => length.into(),
            _ => return,
        };
        let Some((option, rest)) = options.split_at_mut_checked(length) else { return };
        if let [OPTION_SACK, _, edges @ ..] = option {
            edges.as_chunks_mut::<4>().0.iter_mut().for_each(|edge| shift_back(replacements, edge));
        }
        options = rest;
    }
}

fn shift_back(replacements: &Replacements, number: &mut [u8]) {
    set_u32(number, 0, replacements.to_inside(get_u32(number, 0)));
}
