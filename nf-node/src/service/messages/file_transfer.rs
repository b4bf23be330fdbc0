//! The messages that carry files of the settings, part by part.
//!
//! ```text
//! 0xac, kind 1, digest 32, length of the file 4, offset 4, bytes of the part
//! ```
//!
//! Numbers are little-endian. A refusal has the form of release 0.1.0.

use super::typed::{Declined, QUESTION_TIMEOUT, Terms, TypedQuestion};
use crate::config::files::{Digest, FILE_BYTES_MAX, FileContent};
use nearstate_placement::messages::api::Request;
use nearstate_store::net::messages::APP_BYTES_MAX;

const FIRST_BYTE: u8 = 0xac;
/// Most bytes of a part. Heartbeats share the connection, and must not wait for long.
const PART_BYTES_MAX: usize = 128 << 10;
const _: () = assert!(PART_BYTES_MAX + 64 <= APP_BYTES_MAX);

/// A question about a file, or its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileMessage {
    /// Asks for the part at this offset.
    Get(Digest, u32),
    /// Answers `Get`, or gives a node a part. The node then answers `Get` or `Held`.
    Part(FilePart),
    /// Asks a node to fetch a file from other members, and to save it.
    Hold(Digest),
    /// The node has the whole file.
    Held(Digest),
}

/// Consecutive bytes of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilePart {
    pub(crate) digest: Digest,
    total: u32,
    offset: u32,
    bytes: Vec<u8>,
}

impl FilePart {
    /// Returns the part that begins at an offset. `None` behind the end.
    #[must_use]
    pub fn of(content: &FileContent, offset: u32) -> Option<Self> {
        let all = content.text().as_bytes();
        let rest = all.get(offset as usize..)?;
        let bytes = rest[..rest.len().min(PART_BYTES_MAX)].to_vec();
        Some(Self { digest: content.digest(), total: all.len() as u32, offset, bytes })
    }
}

impl FileMessage {
    /// Encodes the message for the network.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (kind, digest, numbers, bytes) = match self {
            Self::Get(digest, offset) => (1, digest, [0, *offset], &[][..]),
            Self::Part(part) => (2, &part.digest, [part.total, part.offset], &part.bytes[..]),
            Self::Hold(digest) => (3, digest, [0; 2], &[][..]),
            Self::Held(digest) => (4, digest, [0; 2], &[][..]),
        };
        let numbers = numbers.map(u32::to_le_bytes);
        [&[FIRST_BYTE, kind][..], &digest.0, numbers.as_flattened(), bytes].concat()
    }

    /// Decodes a message. Returns `None` for any other bytes.
    #[must_use]
    pub fn decode(message: &[u8]) -> Option<Self> {
        let (kind, rest) = message.strip_prefix(&[FIRST_BYTE])?.split_first()?;
        let (digest, rest) = rest.split_first_chunk()?;
        let (total, rest) = rest.split_first_chunk()?;
        let (offset, bytes) = rest.split_first_chunk()?;
        let digest = Digest(*digest);
        let [total, offset] = [*total, *offset].map(u32::from_le_bytes);
        let is_part = total as usize <= FILE_BYTES_MAX
            && total.checked_sub(offset).map(|left| PART_BYTES_MAX.min(left as usize))
                == Some(bytes.len());
        match kind {
            1 => Some(Self::Get(digest, offset)),
            2 if is_part => {
                Some(Self::Part(FilePart { digest, total, offset, bytes: bytes.into() }))
            }
            3 => Some(Self::Hold(digest)),
            4 => Some(Self::Held(digest)),
            _ => None,
        }
    }
}

/// A file of which the first parts have arrived.
#[derive(Debug)]
pub struct PartialFile {
    pub(crate) digest: Digest,
    bytes: Vec<u8>,
    is_complete: bool,
}

impl PartialFile {
    /// Begins to collect the file with this digest.
    #[must_use]
    pub const fn new(digest: Digest) -> Self {
        Self { digest, bytes: Vec::new(), is_complete: false }
    }

    /// Returns the question for the next part, or `None` after the last one.
    #[must_use]
    pub fn question(&self) -> Option<FileMessage> {
        (!self.is_complete).then_some(FileMessage::Get(self.digest, self.bytes.len() as u32))
    }

    /// Adds a part if it is the next one, and returns whether it is.
    pub fn add(&mut self, part: &FilePart) -> bool {
        let is_next = self.question() == Some(FileMessage::Get(part.digest, part.offset));
        if is_next {
            self.bytes.extend(&part.bytes);
            self.is_complete = self.bytes.len() == part.total as usize;
        }
        is_next
    }

    /// Returns the content if it has the digest. This takes long for a large file.
    #[must_use]
    pub fn finish(self) -> Option<FileContent> {
        FileContent::verified(self.digest, &self.bytes)
    }
}

impl TypedQuestion for FileMessage {
    type Answer = Self;

    fn to_bytes(&self) -> Vec<u8> {
        self.encode()
    }

    fn read_answer(bytes: &[u8]) -> Result<Self, Declined> {
        Self::decode(bytes)
            .ok_or_else(|| Request::read_answer(bytes).err().unwrap_or(Declined::Unexpected))
    }

    /// A file changes nothing until a version names it.
    fn terms(&self) -> Terms {
        Terms::reads(QUESTION_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_any_length_arrives_whole_or_not_at_all() {
        for length in [0, 1, PART_BYTES_MAX, 2 * PART_BYTES_MAX + 1] {
            let content = FileContent::new(&"x".repeat(length));
            let mut file = PartialFile::new(content.digest());
            while let Some(FileMessage::Get(_, offset)) = file.question() {
                let sent = FileMessage::Part(FilePart::of(&content, offset).unwrap()).encode();
                assert_eq!(FileMessage::decode(&sent[..sent.len() - 1]), None);
                let Some(FileMessage::Part(part)) = FileMessage::decode(&sent) else { panic!() };
                assert_eq!([file.add(&part), file.add(&part)], [true, false]);
            }
            let longer = PartialFile { bytes: [&file.bytes[..], b"x"].concat(), ..file };
            assert_eq!([file.finish(), longer.finish()], [Some(content), None]);
        }
    }
}
