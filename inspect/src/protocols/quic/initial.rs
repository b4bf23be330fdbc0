//! Opens the Initial packets of a client. Their keys are public (RFC 9001 section 5).

use crate::protocols::limits::append;
use crate::protocols::reader::Reader;
use ring::aead::quic::{AES_128, HeaderProtectionKey};
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};

pub(super) const ID_BYTES_MAX: usize = 20;
pub(super) const LONG_HEADER: u8 = 0x80;

pub(super) struct Version {
    pub(super) number: [u8; 4],
    salt: &'static [u8; 20],
    label: &'static str,
    initial_type: u8,
}

/// Those of RFC 9001, of RFC 9369, and of draft 29.
static VERSIONS: [Version; 3] = [
    Version {
        number: [0, 0, 0, 1],
        label: "quic ",
        initial_type: 0,
        salt: b"\x38\x76\x2c\xf7\xf5\x59\x34\xb3\x4d\x17\x9a\xe6\xa4\xc8\x0c\xad\xcc\xbb\x7f\x0a",
    },
    Version {
        number: [0x6b, 0x33, 0x43, 0xcf],
        label: "quicv2 ",
        initial_type: 1,
        salt: b"\x0d\xed\xe3\xde\xf7\x00\xa6\xdb\x81\x93\x81\xbe\x6e\x26\x9d\xcb\xf9\xbd\x2e\xd9",
    },
    Version {
        number: [0xff, 0, 0, 29],
        label: "quic ",
        initial_type: 0,
        salt: b"\xaf\xbf\xec\x28\x99\x93\xd2\x4c\x9e\x97\x86\xf1\x9c\x61\x11\xe0\x43\x90\xa8\x99",
    },
];

impl Version {
    pub(super) fn known(number: [u8; 4]) -> Option<&'static Self> {
        VERSIONS.iter().find(|it| it.number == number)
    }
}

/// Reads a number of RFC 9000 section 16.
pub(super) fn varint(reader: &mut Reader<'_>) -> Option<usize> {
    let bytes = 1 << (reader.0.first()? >> 6);
    Some(reader.number(bytes)? & ((1 << (8 * bytes - 2)) - 1))
}

/// Reads such a number, and so many bytes.
pub(super) fn sized<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    varint(reader).and_then(|length| reader.take(length))
}

/// A packet with a long header.
pub(super) struct LongPacket<'a> {
    pub(super) version: &'static Version,
    pub(super) is_initial: bool,
    pub(super) is_handshake: bool,
    pub(super) destination: &'a [u8],
    bytes: &'a [u8],
    /// Where its number begins.
    number_at: usize,
}

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// HKDF-Expand-Label of RFC 8446 section 7.1.
fn expand<const N: usize>(secret: &Prk, prefix: &str, label: &str) -> Option<[u8; N]> {
    let lengths = [0, N as u8, (6 + prefix.len() + label.len()) as u8];
    let info = [&lengths[..], b"tls13 ", prefix.as_bytes(), label.as_bytes(), &[0]];
    let mut key = [0; N];
    secret.expand(&info, Length(N)).ok()?.fill(&mut key).ok().map(|()| key)
}

impl<'a> LongPacket<'a> {
    /// Takes the next packet of a datagram.
    pub(super) fn take(rest: &mut Reader<'a>) -> Option<Self> {
        let all = rest.0;
        let (first, number) = rest.take(5)?.split_first().filter(|it| it.0 & LONG_HEADER != 0)?;
        let version = Version::known(*number.first_chunk()?)?;
        let destination = rest.vector(1).filter(|id| id.0.len() <= ID_BYTES_MAX)?.0;
        let _source = rest.vector(1)?;
        let is_initial = first >> 4 & 3 == version.initial_type;
        if is_initial {
            let _token = sized(rest)?;
        }
        let protected = sized(rest)?;
        let bytes = &all[..all.len() - rest.0.len()];
        Some(Self {
            version,
            is_initial,
            is_handshake: first >> 4 & 3 == version.initial_type + 2,
            destination,
            bytes,
            number_at: bytes.len() - protected.len(),
        })
    }

    /// Decrypts the packet by the keys of a connection ID. Leaves its frames in `out`, and returns
    /// its number. `largest` is the highest number so far.
    pub(super) fn open(&self, id: &[u8], largest: u32, out: &mut Vec<u8>) -> Option<u32> {
        let Self { version: Version { salt, label, .. }, number_at, .. } = *self;
        let secret = expand::<32>(&Salt::new(HKDF_SHA256, *salt).extract(id), "", "client in")?;
        let secret = Prk::new_less_safe(HKDF_SHA256, &secret);
        let masker = HeaderProtectionKey::new(&AES_128, &expand::<16>(&secret, label, "hp")?);
        let mask = masker.ok()?.new_mask(self.bytes.get(number_at + 4..number_at + 20)?).ok()?;
        out.clear();
        append(out, self.bytes);
        out[0] ^= mask[0] & 0x0f;
        let number_bytes = usize::from(out[0] & 3) + 1;
        let (header, payload) = out.split_at_mut_checked(number_at + number_bytes)?;
        header[number_at..].iter_mut().zip(&mask[1..]).for_each(|(byte, mask)| *byte ^= mask);
        let number = whole_number(Reader(&header[number_at..]), largest)?;
        let mut nonce = expand::<NONCE_LEN>(&secret, label, "iv")?;
        nonce[4..].iter_mut().zip(number.to_be_bytes()).for_each(|(byte, own)| *byte ^= own);
        let key = UnboundKey::new(&AES_128_GCM, &expand::<16>(&secret, label, "key")?).ok()?;
        let nonce = Nonce::assume_unique_for_key(nonce);
        let length =
            LessSafeKey::new(key).open_in_place(nonce, Aad::from(header), payload).ok()?.len();
        out.drain(..number_at + number_bytes);
        out.truncate(length);
        Some(number.try_into().unwrap_or(u32::MAX))
    }
}

/// Returns the number with these low bytes that is nearest to the next one (RFC 9000 section 17.1).
fn whole_number(mut low: Reader<'_>, largest: u32) -> Option<u64> {
    let window = 1 << (8 * low.0.len());
    let least = (u64::from(largest) + 2).saturating_sub(window / 2);
    Some(least + (low.number(low.0.len())? as u64).wrapping_sub(least) % window)
}
