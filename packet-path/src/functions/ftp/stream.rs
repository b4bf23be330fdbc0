//! Reads one direction of a control connection: each byte once, and in order.
//!
//! **Invariant:** Only a whole line outside a multi-line reply is an announcement, wherever the
//! segments end. Test: `no_division_into_segments_turns_other_text_into_an_announcement`.

use super::announcement::{self, Announcement, CODE_BYTES, Malformed, Role};
use crate::packet::integers::{get_array, get_u16, get_u32, set_u16, set_u32};

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: &[u8] = &[0x16];
/// A web page can make a browser send this, and then any lines.
const HTTP_POST: &[u8] = b"POST";

type Code = [u8; CODE_BYTES];

/// What the helper knows about the bytes that it has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stream {
    /// The sequence number of the first unread byte.
    pub(super) next: u32,
    /// The port of the last announcement, or 0.
    pub(super) last_port: u16,
    /// Bytes of the current line, counted up to the one behind `head`.
    column: u8,
    /// The first bytes of the current line.
    head: Code,
    /// The code of an unfinished multi-line reply (RFC 959 section 4.2).
    open_reply: Option<Code>,
}

/// What some bytes mean to the helper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Nothing,
    /// The line at this sequence number is an announcement.
    Line {
        at: u32,
        parsed: Result<Announcement, Malformed>,
    },
    /// The stream continues in another protocol.
    OtherProtocol,
}

impl Stream {
    pub(super) const BYTES: usize = 13;

    pub(super) fn beginning_at(next: u32) -> Self {
        Self { next, ..Self::default() }
    }

    /// Reads bytes that begin at `next`, up to the second finding. Returns the first one.
    pub(super) fn read(&mut self, sender: Role, bytes: &[u8]) -> Finding {
        let mut finding = Finding::Nothing;
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            match self.judge(sender, piece) {
                Finding::Nothing => {}
                _ if finding != Finding::Nothing => break,
                first => finding = first,
            }
            piece.iter().for_each(|byte| self.advance(sender, *byte));
        }
        finding
    }

    /// Judges the next bytes, which end with their line or their segment.
    fn judge(&self, sender: Role, piece: &[u8]) -> Finding {
        if self.column != 0 || self.open_reply.is_some() {
            return Finding::Nothing;
        }
        if piece.starts_with(TLS_HANDSHAKE) || piece.starts_with(HTTP_POST) {
            return Finding::OtherProtocol;
        }
        let line = |parsed| Finding::Line { at: self.next, parsed };
        announcement::parse(sender, piece).map_or(Finding::Nothing, line)
    }

    fn advance(&mut self, sender: Role, byte: u8) {
        self.next = self.next.wrapping_add(1);
        match usize::from(self.column) {
            column @ ..CODE_BYTES => self.head[column] = byte,
            CODE_BYTES if sender == Role::Server => self.follow_reply(byte),
            _ => {}
        }
        self.column = if byte == b'\n' { 0 } else { self.column.min(CODE_BYTES as u8) + 1 };
    }

    fn follow_reply(&mut self, separator: u8) {
        self.open_reply = match (self.open_reply, separator) {
            (None, b'-') if self.head.iter().all(u8::is_ascii_digit) => Some(self.head),
            (Some(code), b' ' | b'\r' | b'\n') if code == self.head => None,
            (open, _) => open,
        };
    }

    pub(super) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        set_u32(&mut bytes, 0, self.next);
        set_u16(&mut bytes, 4, self.last_port);
        bytes[6] = self.column;
        bytes[7..10].copy_from_slice(&self.head);
        bytes[10..].copy_from_slice(&self.open_reply.unwrap_or_default());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        Self {
            next: get_u32(bytes, 0),
            last_port: get_u16(bytes, 4),
            column: bytes[6],
            head: get_array(bytes, 7),
            open_reply: (bytes[10] != 0).then(|| get_array(bytes, 10)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_division_into_segments_turns_other_text_into_an_announcement() {
        let text =
            b"550 no file 229 (|||2000|)\r\n211-Status\r\n212 x\r\n229 (|||2000|)\r\n211 End\r\n";
        for size in 1..=text.len() {
            let mut stream = Stream::beginning_at(0);
            for segment in text.chunks(size) {
                assert_eq!(stream.read(Role::Server, segment), Finding::Nothing);
                stream = Stream::decode(&stream.encode());
            }
            let real = stream.read(Role::Server, b"229 (|||3000|)\r\n");
            assert!(matches!(real, Finding::Line { parsed: Ok(_), .. }), "{size}: {real:?}");
        }
    }
}
