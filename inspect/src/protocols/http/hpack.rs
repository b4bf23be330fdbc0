//! Decodes the fields of HTTP/2 (RFC 7541).
//!
//! The notes have the dynamic entries of both directions, the newest first: direction 1, name and
//! value each behind a length of 2 bytes. An index counts from the newest entry, so a table that
//! keeps more than the sender's needs to know no size.

use super::huffman;
use crate::input::Direction;
use crate::protocols::Notes;
use crate::protocols::limits::{HEAD_BYTES_MAX, Limit, Limits, MESSAGE_BYTES_MAX, append};
use crate::protocols::reader::Reader;

/// The size of one table, by the count of section 4.1. That is twice the default.
const TABLE_BYTES_MAX: usize = 8 << 10;
const _: () = assert!(2 * TABLE_BYTES_MAX <= Notes::BYTES_MAX);
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// Appendix A. A value follows its name behind a space.
#[rustfmt::skip]
const STATIC: [&str; 61] = [
    ":authority", ":method GET", ":method POST", ":path /", ":path /index.html", ":scheme http",
    ":scheme https", ":status 200", ":status 204", ":status 206", ":status 304", ":status 400",
    ":status 404", ":status 500", "accept-charset", "accept-encoding gzip, deflate",
    "accept-language", "accept-ranges", "accept", "access-control-allow-origin", "age", "allow",
    "authorization", "cache-control", "content-disposition", "content-encoding",
    "content-language", "content-length", "content-location", "content-range", "content-type",
    "cookie", "date", "etag", "expect", "expires", "from", "host", "if-match",
    "if-modified-since", "if-none-match", "if-range", "if-unmodified-since", "last-modified",
    "link", "location", "max-forwards", "proxy-authenticate", "proxy-authorization", "range",
    "referer", "refresh", "retry-after", "server", "set-cookie", "strict-transport-security",
    "transfer-encoding", "user-agent", "vary", "via", "www-authenticate",
];

#[derive(Clone, Copy)]
pub(super) struct Field<'a> {
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
}

impl Field<'_> {
    const fn size(self) -> usize {
        self.name.len() + self.value.len() + ENTRY_OVERHEAD_BYTES
    }

    const fn stored_bytes(self) -> usize {
        self.name.len() + self.value.len() + 5
    }
}

fn entry<'a>(rest: &mut Reader<'a>) -> Option<(u8, Field<'a>)> {
    Some((rest.take(1)?[0], Field { name: rest.vector(2)?.0, value: rest.vector(2)?.0 }))
}

/// The table of one direction.
pub(super) struct Table<'a> {
    pub(super) notes: &'a mut Notes,
    pub(super) direction: Direction,
    pub(super) limits: &'a mut Limits,
}

impl Table<'_> {
    /// Returns `None` if the entry has had no room.
    fn get(&mut self, index: usize) -> Option<Field<'_>> {
        if let Some(text) = STATIC.get(index.checked_sub(1)?) {
            let (name, value) = text.split_once(' ').unwrap_or((text, ""));
            return Some(Field { name: name.as_bytes(), value: value.as_bytes() });
        }
        let mut rest = Reader(self.notes.get());
        let mut own =
            core::iter::from_fn(|| entry(&mut rest)).filter(|it| it.0 == self.direction as u8);
        let found = own.nth(index - 1 - STATIC.len());
        if found.is_none() {
            self.limits.reach(Limit::HttpHead);
        }
        found.map(|it| it.1)
    }

    fn insert(&mut self, field: Field<'_>) {
        let notes = self.notes.edit();
        let direction = self.direction as u8;
        let mut size = field.size();
        let mut at = 0;
        while let Some((owner, old)) = entry(&mut Reader(&notes[at..])) {
            let end = at + old.stored_bytes();
            size += if owner == direction { old.size() } else { 0 };
            if owner == direction && size > TABLE_BYTES_MAX {
                notes.drain(at..end);
            } else {
                at = end;
            }
        }
        if field.size() <= TABLE_BYTES_MAX && notes.len() + field.size() <= Notes::BYTES_MAX {
            notes.push(direction);
            for part in [field.name, field.value] {
                notes.extend((part.len() as u16).to_be_bytes().iter().chain(part));
            }
            notes.rotate_right(field.stored_bytes());
        }
    }
}

/// Reads a number that has so many bits in its first byte (section 5.1).
fn integer(block: &mut Reader<'_>, bits: u32) -> Option<usize> {
    let full = (1 << bits) - 1;
    let mut number = block.number(1)? & full;
    let mut goes_on = number == full;
    let mut weight: usize = 1;
    while goes_on {
        let byte = block.number(1)?;
        number = number.saturating_add((byte & 0x7f).saturating_mul(weight));
        weight = weight.saturating_mul(0x80);
        goes_on = byte >= 0x80;
    }
    Some(number)
}

fn literal(block: &mut Reader<'_>, out: &mut Vec<u8>) -> Option<()> {
    let is_coded = *block.0.first()? >= 0x80;
    let bytes = integer(block, 7).and_then(|length| block.take(length))?;
    if is_coded {
        return huffman::decode(bytes, out);
    }
    append(out, bytes);
    Some(())
}

pub(super) struct FieldDecoder {
    /// Room for one field.
    text: Vec<u8>,
    /// The size of the fields that it may still decode. One byte can stand for a whole table.
    pub(super) budget_bytes: usize,
}

impl FieldDecoder {
    pub(super) fn new() -> Self {
        Self { text: Vec::with_capacity(HEAD_BYTES_MAX), budget_bytes: MESSAGE_BYTES_MAX }
    }

    /// Visits the fields of a block. Returns `None` at the first wrong one.
    pub(super) fn decode(
        &mut self,
        block: &[u8],
        table: &mut Table<'_>,
        mut visit: impl FnMut(Field<'_>),
    ) -> Option<()> {
        let block = &mut Reader(block);
        while let Some(first) = block.0.first() {
            let field = match first {
                0x80.. => table.get(integer(block, 7)?),
                0x40.. => Some(self.literal_field(integer(block, 6)?, block, table)?)
                    .inspect(|field| table.insert(*field)),
                0x20.. => integer(block, 5).map(|_| None)?,
                _ => Some(self.literal_field(integer(block, 4)?, block, table)?),
            };
            let size = field.inspect(|field| visit(*field)).map_or(0, Field::size);
            self.budget_bytes = self.budget_bytes.checked_sub(size)?;
        }
        Some(())
    }

    fn literal_field(
        &mut self,
        name_index: usize,
        block: &mut Reader<'_>,
        table: &mut Table<'_>,
    ) -> Option<Field<'_>> {
        let text = &mut self.text;
        text.clear();
        match name_index {
            0 => literal(block, text)?,
            index => append(text, table.get(index).map_or(&[], |it| it.name)),
        }
        let name_bytes = text.len();
        literal(block, text)?;
        let (name, value) = text.split_at(name_bytes);
        Some(Field { name, value })
    }
}
