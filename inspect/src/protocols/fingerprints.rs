//! JA3, JA3S and JA4, which tell programs apart by the lists in their hellos.

use super::hello::{Hello, SERVER_NAME, is_grease, numbers};
use super::limits::MESSAGE_BYTES_MAX;
use crate::buffer::Buffer;
use arrayvec::ArrayString;
use core::fmt::{self, Write};
use md5::{Digest as _, Md5};
use ring::digest::{SHA256, digest};

const GROUPS: u16 = 10;
const POINT_FORMATS: u16 = 11;
const SIGNATURE_ALGORITHMS: u16 = 13;
const ALPN: u16 = 16;
/// A byte of a hello becomes at most four characters.
const TEXT_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;

/// Those of the current hello. Each is empty until a rule needs it.
pub(super) struct Fingerprints {
    ja3: String,
    ja3_hash: ArrayString<32>,
    ja4: ArrayString<36>,
    sorted: Vec<u16>,
    hashed: String,
}

fn kinds(hello: &Hello<'_>) -> impl Iterator<Item = u16> + Clone {
    hello.extensions().map(|it| it.0).filter(|kind| !is_grease(*kind))
}

fn hex(out: &mut dyn Write, bytes: &[u8]) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
}

/// Pairs the numbers of a list with what stands before each.
fn separated(
    all: impl Iterator<Item = u16>,
    first: &'static str,
    other: &'static str,
) -> impl Iterator<Item = (u16, &'static str)> {
    all.zip(core::iter::once(first).chain(core::iter::repeat(other)))
}

impl Fingerprints {
    pub(super) fn new() -> Self {
        Self {
            ja3: String::with_capacity(TEXT_BYTES_MAX),
            ja3_hash: ArrayString::new(),
            ja4: ArrayString::new(),
            sorted: Vec::with_capacity(MESSAGE_BYTES_MAX / 2),
            hashed: String::with_capacity(TEXT_BYTES_MAX),
        }
    }

    pub(super) fn clear(&mut self) {
        self.ja3.clear();
        self.ja3_hash.clear();
        self.ja4.clear();
    }

    pub(super) fn get(&self, buffer: Buffer) -> Option<&[u8]> {
        match buffer {
            Buffer::Ja3String | Buffer::Ja3sString => Some(self.ja3.as_bytes()),
            Buffer::Ja3Hash | Buffer::Ja3sHash => Some(self.ja3_hash.as_bytes()),
            Buffer::Ja4Hash => Some(self.ja4.as_bytes()),
            _ => None,
        }
    }

    pub(super) fn prepare(&mut self, buffer: Buffer, hello: &Hello<'_>) {
        if self.get(buffer).is_some_and(<[u8]>::is_empty) {
            let written = if buffer == Buffer::Ja4Hash {
                self.write_ja4(hello)
            } else {
                self.write_ja3(hello)
            };
            debug_assert!(written.is_ok(), "each hash has its room");
        }
    }

    fn write_ja3(&mut self, hello: &Hello<'_>) -> fmt::Result {
        let text = &mut self.ja3;
        write!(text, "{}", hello.legacy_version)?;
        let mut add = |list: &mut dyn Iterator<Item = u16>| {
            text.push(',');
            separated(list, "", "-").try_for_each(|(number, mark)| write!(text, "{mark}{number}"))
        };
        add(&mut numbers(hello.ciphers))?;
        add(&mut kinds(hello))?;
        if hello.is_of_client() {
            add(&mut numbers(hello.list(GROUPS, 2)))?;
            add(&mut hello.list(POINT_FORMATS, 1).0.iter().map(|it| (*it).into()))?;
        }
        hex(&mut self.ja3_hash, &Md5::digest(&self.ja3))
    }

    fn write_ja4(&mut self, hello: &Hello<'_>) -> fmt::Result {
        let transport = if hello.quic_version.is_some() { 'q' } else { 't' };
        let version = hello.versions().max().unwrap_or(hello.legacy_version).wrapping_sub(0x300);
        let version = ["s3", "10", "11", "12", "13"].get(usize::from(version)).unwrap_or(&"00");
        let target = if kinds(hello).any(|it| it == SERVER_NAME) { 'd' } else { 'i' };
        let [ciphers, extensions] =
            [numbers(hello.ciphers).count(), kinds(hello).count()].map(|it| it.min(99));
        write!(self.ja4, "{transport}{version}{target}{ciphers:02}{extensions:02}")?;
        let protocol = hello.list(ALPN, 2).vector(1).unwrap_or_default().0;
        let ends @ [first, last] =
            [protocol.first(), protocol.last()].map(|it| *it.unwrap_or(&b'0'));
        match ends.iter().all(u8::is_ascii_alphanumeric) {
            true => write!(self.ja4, "{}{}", char::from(first), char::from(last))?,
            false => hex(&mut self.ja4, &[first & 0xf0 | last & 0xf])?,
        }
        self.add_hash(numbers(hello.ciphers), core::iter::empty())?;
        let steady = kinds(hello).filter(|kind| ![SERVER_NAME, ALPN].contains(kind));
        self.add_hash(steady, numbers(hello.list(SIGNATURE_ALGORITHMS, 2)))
    }

    /// Adds a part of JA4: the hash of a sorted list, and of one that keeps its order.
    fn add_hash(
        &mut self,
        list: impl Iterator<Item = u16>,
        ordered: impl Iterator<Item = u16>,
    ) -> fmt::Result {
        self.sorted.clear();
        self.sorted.extend(list);
        self.sorted.sort_unstable();
        self.hashed.clear();
        let mut all =
            separated(self.sorted.iter().copied(), "", ",").chain(separated(ordered, "_", ","));
        all.try_for_each(|(number, mark)| write!(self.hashed, "{mark}{number:04x}"))?;
        let hash = digest(&SHA256, self.hashed.as_bytes());
        self.ja4.write_char('_')?;
        hex(&mut self.ja4, if self.hashed.is_empty() { &[0; 6] } else { &hash.as_ref()[..6] })
    }
}
