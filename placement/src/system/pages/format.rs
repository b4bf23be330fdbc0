//! Pages in snapshots and backups. Each has its own checksum, so a snapshot can go on in pieces.
//!
//! ```text
//! head  revision 8, number of pages 4, CRC-32 of both 4
//! page  revision 8, length of the key 4, length of the text 4, key, text, CRC-32 of all 4
//! ```

use super::{Page, Pages};
use crate::limits::COUNTED_MAX;
use std::collections::btree_map;

const HEAD_BYTES: usize = 16;
const FRAME_BYTES: usize = 20;
/// Bytes after which a piece ends: about 100 microseconds.
pub(in crate::system) const PIECE_BYTES: usize = 256 << 10;

/// Encodes the pages of one moment in pieces.
#[derive(Debug)]
pub(in crate::system) struct PageWriter {
    head: Vec<u8>,
    pages: btree_map::IntoIter<String, Page>,
    /// The length of all pieces.
    pub(in crate::system) bytes: usize,
}

pub(in crate::system) fn seal(out: &mut Vec<u8>, from: usize) {
    let crc = crc32fast::hash(&out[from..]);
    out.extend_from_slice(&crc.to_le_bytes());
}

impl PageWriter {
    pub(in crate::system) fn new(pages: &Pages) -> Self {
        let mut head = pages.revision.to_le_bytes().to_vec();
        head.extend_from_slice(&(pages.pages.len() as u32).to_le_bytes());
        seal(&mut head, 0);
        let bytes = HEAD_BYTES + pages.pages.len() * FRAME_BYTES + pages.bytes_under("");
        Self { head, pages: pages.pages.clone().into_iter(), bytes }
    }

    /// Appends the next piece. Returns whether there is more.
    pub(in crate::system) fn piece(&mut self, out: &mut Vec<u8>) -> bool {
        let end = out.len() + PIECE_BYTES;
        out.append(&mut self.head);
        while out.len() < end
            && let Some((key, Page { revision, text })) = self.pages.next()
        {
            let from = out.len();
            out.extend_from_slice(&revision.to_le_bytes());
            out.extend(
                [key.len(), text.len()].into_iter().flat_map(|it| (it as u32).to_le_bytes()),
            );
            out.extend_from_slice(key.as_bytes());
            out.extend_from_slice(text.as_bytes());
            seal(out, from);
        }
        self.pages.len() > 0
    }
}

/// Takes `length` bytes and their checksum from the front.
pub(in crate::system) fn unseal<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (content, rest) = bytes.split_at_checked(length)?;
    let (crc, rest) = rest.split_first_chunk()?;
    *bytes = rest;
    (u32::from_le_bytes(*crc) == crc32fast::hash(content)).then_some(content)
}

pub(in crate::system) fn number_at(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

impl Pages {
    /// Encodes all pages.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = PageWriter::new(self);
        let mut out = Vec::with_capacity(writer.bytes);
        while writer.piece(&mut out) {}
        out
    }

    /// Decodes pages. Returns `None` if the bytes are damaged.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let head = unseal(&mut bytes, HEAD_BYTES - size_of::<u32>())?;
        let mut all =
            Self { revision: u64::from_le_bytes(*head.first_chunk()?), ..Self::default() };
        for _ in 0..number_at(head, 8)? {
            let [key_bytes, text_bytes] = [number_at(bytes, 8)?, number_at(bytes, 12)?];
            let (frame, texts) = unseal(&mut bytes, 16 + key_bytes + text_bytes)?.split_at(16);
            let (key, text) = str::from_utf8(texts).ok()?.split_at_checked(key_bytes)?;
            let revision = u64::from_le_bytes(*frame.first_chunk()?);
            let is_next = all.pages.last_key_value().is_none_or(|(last, _)| last.as_str() < key);
            if !is_next || !(1..=all.revision).contains(&revision) {
                return None;
            }
            all.pages.insert(key.to_owned(), Page { revision, text: text.into() });
        }
        (bytes.is_empty() && all.revision <= COUNTED_MAX).then_some(all)
    }
}
