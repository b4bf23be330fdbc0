//! Frames: the format that separates messages in a byte stream.
//!
//! ```text
//! byte  0        4        8         9      10..12  12..20       20..
//!       length   crc32    version   kind   zero    request id   body (length bytes)
//! ```
//!
//! Numbers are little-endian. The checksum covers all bytes after it. The length is checked before
//! memory is allocated for the body. After a format error the rest of the stream is ignored,
//! because the start of the next frame is unknown. This file opens no sockets.

use rkyv::util::AlignedVec;
use thiserror::Error;

/// Version of frames and of the messages in them. Both ends must use the same version.
pub const WIRE_VERSION: u8 = 8;
/// Longest body in bytes. Snapshots are sent in chunks of at most this size.
pub const FRAME_BODY_MAX: usize = 1 << 20;
/// Bytes of the header, which precedes the body.
pub const FRAME_HEADER: usize = 20;

const CHECKED_FROM: usize = 8;

/// Kinds of frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// The first frame of each side: its identity.
    Hello,
    /// A request.
    Request,
    /// The response to the request with the same id.
    Response,
    /// A key agreement message. Both ends send one before the hello if the cluster has a key.
    Seal,
}

impl FrameKind {
    const fn to_byte(self) -> u8 {
        match self {
            Self::Hello => 1,
            Self::Request => 2,
            Self::Response => 3,
            Self::Seal => 4,
        }
    }

    const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Hello),
            2 => Some(Self::Request),
            3 => Some(Self::Response),
            4 => Some(Self::Seal),
            _ => None,
        }
    }
}

/// One decoded message. The body is aligned so that an archive can be read in place.
#[derive(Clone, Debug)]
pub struct Frame {
    /// The frame's kind.
    pub kind: FrameKind,
    /// Links a response to its request.
    pub id: u64,
    /// An archive of [`super::messages`], not validated yet.
    pub body: AlignedVec,
}

/// Reasons why a stream cannot be read further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The length exceeds the limit.
    #[error("a frame of {0} bytes is longer than the limit of {FRAME_BODY_MAX}")]
    TooLong(u32),
    /// The body is empty. Every message has at least one byte.
    #[error("a frame without a body")]
    Empty,
    /// The other end uses another version of the wire protocol.
    #[error("the other end speaks wire version {found}, this build speaks {WIRE_VERSION}")]
    Version {
        /// Version of the other end.
        found: u8,
    },
    /// The kind is unknown, or reserved bytes are not zero.
    #[error("a frame header that this version does not know")]
    Header,
    /// The data was damaged, or the other end uses another protocol.
    #[error("a frame's checksum is wrong")]
    Checksum,
}

/// Appends a frame to `out`.
///
/// # Panics
/// If the body is empty or too long: callers must check sizes first.
pub fn encode(kind: FrameKind, id: u64, body: &[u8], out: &mut Vec<u8>) {
    let Ok(()) = encode_with(kind, id, out, |out| {
        out.extend_from_slice(body);
        Ok::<_, !>(())
    });
}

/// Appends a frame. `write_body` writes the body in place. If it fails, nothing is appended.
///
/// # Errors
/// The error of `write_body`.
///
/// # Panics
/// If the body is empty or too long, like [`encode`].
pub(crate) fn encode_with<E>(
    kind: FrameKind,
    id: u64,
    out: &mut Vec<u8>,
    write_body: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let start = out.len();
    out.extend_from_slice(&[0; CHECKED_FROM]);
    out.extend_from_slice(&[WIRE_VERSION, kind.to_byte(), 0, 0]);
    out.extend_from_slice(&id.to_le_bytes());
    if let Err(error) = write_body(out) {
        out.truncate(start);
        return Err(error);
    }
    let length = out.len() - start - FRAME_HEADER;
    assert!(length > 0 && length <= FRAME_BODY_MAX, "a body of {length} bytes");
    let crc = crc32fast::hash(&out[start + CHECKED_FROM..]);
    out[start..start + 4].copy_from_slice(&(length as u32).to_le_bytes());
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    Ok(())
}

/// Decodes frames from bytes that arrive in pieces of any size.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    bytes: Vec<u8>,
    /// Bytes before this offset are decoded.
    start: usize,
    broken: Option<FrameError>,
}

impl FrameDecoder {
    /// Returns a decoder without any bytes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds received bytes. Call [`FrameDecoder::next_frame`] until it returns `None` before adding
    /// more, so that at most one incomplete frame is buffered.
    pub fn feed(&mut self, bytes: &[u8]) {
        if self.start > 0 {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns whether all received bytes have been decoded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start == self.bytes.len()
    }

    /// Returns the next complete frame, if there is one.
    ///
    /// # Errors
    /// If the stream is invalid. All later calls return the same error.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        if let Some(error) = self.broken {
            return Err(error);
        }
        let result = self.cut();
        if let Err(error) = result {
            self.broken = Some(error);
            self.bytes = Vec::new();
            self.start = 0;
        }
        result
    }

    fn cut(&mut self) -> Result<Option<Frame>, FrameError> {
        let rest = &self.bytes[self.start..];
        let Some((header, after)) = rest.split_first_chunk::<FRAME_HEADER>() else {
            return Ok(None);
        };
        let [l0, l1, l2, l3, c0, c1, c2, c3, version, kind, z0, z1, id @ ..] = *header;
        // The version is checked first: in another version the other fields may differ.
        if version != WIRE_VERSION {
            return Err(FrameError::Version { found: version });
        }
        let length = u32::from_le_bytes([l0, l1, l2, l3]);
        if length as usize > FRAME_BODY_MAX {
            return Err(FrameError::TooLong(length));
        }
        if length == 0 {
            return Err(FrameError::Empty);
        }
        let kind = FrameKind::from_byte(kind).ok_or(FrameError::Header)?;
        if [z0, z1] != [0, 0] {
            return Err(FrameError::Header);
        }
        let Some(body) = after.get(..length as usize) else {
            return Ok(None);
        };
        let checked = &rest[CHECKED_FROM..FRAME_HEADER + body.len()];
        if crc32fast::hash(checked) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(FrameError::Checksum);
        }
        let mut aligned = AlignedVec::with_capacity(body.len());
        aligned.extend_from_slice(body);
        self.start += FRAME_HEADER + body.len();
        Ok(Some(Frame { kind, id: u64::from_le_bytes(id), body: aligned }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn three() -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(FrameKind::Hello, 0, b"hello", &mut bytes);
        encode(FrameKind::Request, 7, &[9; 300], &mut bytes);
        encode(FrameKind::Response, u64::MAX, &[1], &mut bytes);
        bytes
    }

    fn read_all(bytes: &[u8], piece: usize) -> Result<Vec<(FrameKind, u64, Vec<u8>)>, FrameError> {
        let mut decoder = FrameDecoder::new();
        let mut out = Vec::new();
        for piece in bytes.chunks(piece) {
            decoder.feed(piece);
            while let Some(frame) = decoder.next_frame()? {
                out.push((frame.kind, frame.id, frame.body.to_vec()));
            }
        }
        Ok(out)
    }

    #[test]
    fn frames_are_decoded_from_pieces_of_any_size() {
        let expected = vec![
            (FrameKind::Hello, 0, b"hello".to_vec()),
            (FrameKind::Request, 7, vec![9; 300]),
            (FrameKind::Response, u64::MAX, vec![1]),
        ];
        let bytes = three();
        for piece in [1, 2, 3, 19, 20, 21, 100, bytes.len()] {
            assert_eq!(read_all(&bytes, piece).unwrap(), expected, "pieces of {piece}");
        }
    }

    #[test]
    fn every_flipped_bit_is_an_error_or_an_incomplete_frame() {
        let mut bytes = Vec::new();
        encode(FrameKind::Request, 7, &[9; 40], &mut bytes);
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut bad = bytes.clone();
                bad[at] ^= 1 << bit;
                let read = read_all(&bad, bad.len());
                // A longer length waits for more bytes. Every other change is an error.
                assert!(read.is_err() || read == Ok(vec![]), "byte {at} bit {bit}: {read:?}");
            }
        }
    }

    #[test]
    fn lengths_out_of_bounds_are_refused_before_their_bytes_come() {
        let mut bytes = Vec::new();
        encode(FrameKind::Request, 7, &[9; 40], &mut bytes);
        for (length, error) in [
            (0, FrameError::Empty),
            (FRAME_BODY_MAX as u32 + 1, FrameError::TooLong(FRAME_BODY_MAX as u32 + 1)),
            (u32::MAX, FrameError::TooLong(u32::MAX)),
        ] {
            let mut bad = bytes[..FRAME_HEADER].to_vec();
            bad[..4].copy_from_slice(&length.to_le_bytes());
            assert_eq!(read_all(&bad, 64), Err(error));
        }
    }

    #[test]
    fn another_version_is_an_error_that_all_later_reads_repeat() {
        let mut bytes = three();
        bytes[8] = 9;
        let mut decoder = FrameDecoder::new();
        decoder.feed(&bytes);
        let error = Err(FrameError::Version { found: 9 });
        assert_eq!(decoder.next_frame().map(|_| ()), error);
        decoder.feed(&three());
        assert_eq!(decoder.next_frame().map(|_| ()), error);
    }

    #[test]
    fn the_longest_body_passes() {
        let mut bytes = Vec::new();
        encode(FrameKind::Response, 1, &vec![3; FRAME_BODY_MAX], &mut bytes);
        assert_eq!(read_all(&bytes, 1 << 16).unwrap().len(), 1);
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let _ = read_all(&bytes, 7);
        }
    }
}
