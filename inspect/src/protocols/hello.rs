//! The first message of each end in TLS and QUIC (RFC 8446 section 4.1).

use super::context::Greeting;
use super::fingerprints::Fingerprints;
use super::limits::{Limit, Limits, NAME_BYTES_MAX};
use super::message::{Content, Message, bit};
use super::reader::Reader;
use crate::buffer::{Application, Buffer};

pub(super) const CLIENT_HELLO: u8 = 1;
pub(super) const SERVER_HELLO: u8 = 2;
pub(super) const SERVER_NAME: u16 = 0;
const SUPPORTED_VERSIONS: u16 = 43;
const RETRY_RANDOM: &[u8] = b"\xcf\x21\xad\x74\xe5\x9a\x61\x11";

#[derive(Clone, Copy)]
pub(super) struct Hello<'a> {
    pub(super) greeting: Greeting,
    /// Whether it is a HelloRetryRequest.
    pub(super) asks_again: bool,
    pub(super) legacy_version: u16,
    pub(super) ciphers: Reader<'a>,
    extensions: Reader<'a>,
    name: Option<&'a [u8]>,
    /// The version that it prefers.
    version: [u8; 2],
    pub(super) quic_version: Option<[u8; 4]>,
}

/// Whether a number is one that clients send only to keep servers tolerant (RFC 8701).
pub(super) const fn is_grease(number: u16) -> bool {
    number & 0x0f0f == 0x0a0a && number >> 8 == number & 0xff
}

/// Returns a list of numbers without those.
pub(super) fn numbers(list: Reader<'_>) -> impl Iterator<Item = u16> + Clone {
    list.0.as_chunks().0.iter().map(|it| u16::from_be_bytes(*it)).filter(|it| !is_grease(*it))
}

impl<'a> Hello<'a> {
    /// Checks the fixed part of a hello.
    pub(super) fn parse(mut message: Reader<'a>, quic_version: Option<[u8; 4]>) -> Option<Self> {
        let kind = message.take(1)?[0];
        let mut body = message.vector(3)?;
        let legacy_version = body.number(2)? as u16;
        let asks_again = body.take(32)?.starts_with(RETRY_RANDOM);
        if legacy_version < 0x300 || body.vector(1)?.0.len() > 32 {
            return None;
        }
        // A client lists its cipher suites and compressions. A server names one of each.
        let (greeting, ciphers, _compressions) = match kind {
            CLIENT_HELLO => (Greeting::ClientHello, body.vector(2)?, body.vector(1)?.0),
            _ => (Greeting::ServerHello, Reader(body.take(2)?), body.take(1)?),
        };
        let extensions = body.vector(2).unwrap_or_default();
        let bare = Self {
            greeting,
            asks_again,
            legacy_version,
            ciphers,
            extensions,
            name: None,
            version: [0; 2],
            quic_version,
        };
        let version = bare.versions().next().unwrap_or(legacy_version).to_be_bytes();
        Some(Self { name: bare.names().next().filter(|_| bare.is_of_client()), version, ..bare })
    }

    pub(super) fn is_of_client(&self) -> bool {
        self.greeting == Greeting::ClientHello
    }

    pub(super) fn extensions(&self) -> impl Iterator<Item = (u16, Reader<'a>)> + Clone + use<'a> {
        let mut rest = self.extensions;
        core::iter::from_fn(move || Some((rest.number(2)? as u16, rest.vector(2)?)))
    }

    /// Returns the list in an extension, without the bytes of its length.
    pub(super) fn list(&self, kind: u16, length_bytes: usize) -> Reader<'a> {
        let found = self.extensions().find(|it| it.0 == kind).map(|it| it.1);
        let inner =
            |mut it: Reader<'a>| if length_bytes == 0 { Some(it) } else { it.vector(length_bytes) };
        found.and_then(inner).unwrap_or_default()
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = u16> {
        numbers(self.list(SUPPORTED_VERSIONS, self.is_of_client().into()))
    }

    /// Returns the host names of RFC 6066, which allows only one.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let lists =
            self.extensions().filter(|it| it.0 == SERVER_NAME).filter_map(|mut it| it.1.vector(2));
        let all = lists.flat_map(|mut list| {
            core::iter::from_fn(move || Some((list.number(1)?, list.vector(2)?)))
        });
        all.filter(|(kind, _)| *kind == 0).map(|(_, name)| name.0)
    }

    /// Returns a buffer that needs no computation.
    pub(super) fn get(&self, buffer: Buffer) -> Option<&[u8]> {
        match buffer {
            Buffer::TlsSni | Buffer::QuicSni => {
                self.name.map(|it| &it[..it.len().min(NAME_BYTES_MAX)])
            }
            Buffer::TlsState if self.is_of_client() => Some(b"client_hello"),
            Buffer::TlsState => Some(b"server_hello"),
            Buffer::TlsVersion => Some(&self.version),
            Buffer::QuicVersion => Some(self.quic_version.as_ref()?),
            _ => None,
        }
    }

    pub(super) fn message(
        self,
        offset: u64,
        prints: &'a mut Fingerprints,
        limits: &mut Limits,
    ) -> Message<'a> {
        use Buffer::*;
        if self.name.is_some_and(|name| name.len() > NAME_BYTES_MAX) {
            limits.reach(Limit::Name);
        }
        let (application, name, mut present) = match self.quic_version {
            Some(_) => (Application::Quic, QuicSni, bit(QuicVersion)),
            None => (Application::Tls, TlsSni, bit(TlsState) | bit(TlsVersion)),
        };
        present |= self.name.map_or(0, |_| bit(name));
        present |= match self.is_of_client() {
            true => bit(Ja3Hash) | bit(Ja3String) | bit(Ja4Hash),
            false => bit(Ja3sHash) | bit(Ja3sString),
        };
        prints.clear();
        Message { application, offset, present, content: Content::Hello { hello: self, prints } }
    }
}
