//! The byte stream of one connection: plain frames, or encrypted ones if the cluster has a key.
//!
//! The two messages of the key agreement are plain frames of kind [`FrameKind::Seal`]. Refusals
//! before the agreement are plain frames too, so an end with a missing or wrong key learns the
//! reason. Dialler and acceptor both use this file.
//!
//! **Invariant:** An end with a key decodes only frames that were encrypted with it, for this
//! connection and in this order. The only exceptions are the key agreement and its refusal, which
//! ends the connection and has no other effect. Test:
//! `replayed_or_altered_connections_are_refused_and_change_no_state`.

use super::cluster_key::{ClusterKey, Secret};
use super::frame::{self, Frame, FrameDecoder, FrameKind};
use super::hello::{Refused, Welcome};
use super::seal::{KeyAgreement, Opener, SealError, Sealer, answer};
use crate::host::world::Stream;
use std::io;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const READ_BYTES: usize = 64 << 10;

/// Sends and receives frames on one connection.
pub(crate) struct Channel {
    reader: Reader,
    writer: Writer,
    /// The cluster's key with which the connection was opened.
    key: Option<Secret>,
}

/// Reasons why a handshake failed.
#[derive(Debug, Error)]
pub(crate) enum HandshakeError {
    #[error("refused: {0}")]
    Refused(Refused),
    /// The other end sent a frame that is invalid at this point.
    #[error(transparent)]
    Frame(io::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<HandshakeError> for io::Error {
    fn from(error: HandshakeError) -> Self {
        match error {
            HandshakeError::Refused(reason) => Self::new(io::ErrorKind::ConnectionRefused, reason),
            HandshakeError::Frame(error) | HandshakeError::Io(error) => error,
        }
    }
}

pub(crate) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Channel {
    /// Wraps a new connection. Nothing is encrypted yet.
    pub(crate) fn new(Stream { read, write }: Stream) -> Self {
        let decoder = FrameDecoder::new();
        Self {
            reader: Reader { stream: read, bytes: vec![0; READ_BYTES], decoder, opener: None },
            writer: Writer { stream: write, sealer: None },
            key: None,
        }
    }

    /// Returns the cluster's key with which the connection was opened.
    pub(crate) const fn key(&self) -> Option<Secret> {
        self.key
    }

    /// Agrees on connection keys as the dialler, if this end has a cluster key.
    pub(crate) async fn initiate_encryption(
        &mut self,
        key: Option<Secret>,
    ) -> Result<(), HandshakeError> {
        let Some(secret) = key else { return Ok(()) };
        self.key = key;
        let (agreement, message) = KeyAgreement::begin(&secret);
        self.writer.send(FrameKind::Seal, &message).await?;
        let frame = self.reader.frame().await.map_err(HandshakeError::Frame)?;
        if frame.kind == FrameKind::Seal {
            let agreed = agreement.finish(&frame.body);
            let (sealer, opener) = agreed.map_err(|error| HandshakeError::Frame(invalid(error)))?;
            return self.seal(sealer, opener);
        }
        // This frame is not authenticated. It ends this connection and has no other effect.
        match Welcome::decode(&frame.body) {
            Ok(Welcome::Refused(reason)) if reason.is_about_keys() => {
                Err(HandshakeError::Refused(reason))
            }
            _ => Err(HandshakeError::Frame(invalid(SealError))),
        }
    }

    /// Agrees on connection keys as the acceptor, with any of the cluster's keys. Returns the first
    /// frame after the agreement.
    pub(crate) async fn accept_encryption(
        &mut self,
        keys: Option<&ClusterKey>,
    ) -> Result<Frame, HandshakeError> {
        let first = self.reader.frame().await.map_err(HandshakeError::Frame)?;
        let agreed = match (keys, first.kind) {
            (None, FrameKind::Seal) => Err(Refused::Keyless),
            (None, _) => return Ok(first),
            (Some(keys), FrameKind::Seal) => {
                let agree = |key| Some((key, answer(&key, &first.body).ok()?));
                keys.secrets().find_map(agree).ok_or(Refused::OtherKey)
            }
            (Some(_), _) => Err(Refused::NoKey),
        };
        let (key, (message, (sealer, opener))) = agreed.map_err(HandshakeError::Refused)?;
        self.key = Some(key);
        self.writer.send(FrameKind::Seal, &message).await?;
        self.seal(sealer, opener)?;
        self.reader.frame().await.map_err(HandshakeError::Frame)
    }

    fn seal(&mut self, sealer: Sealer, opener: Opener) -> Result<(), HandshakeError> {
        if !self.reader.decoder.is_empty() {
            // The other end sent data before the agreement was complete.
            return Err(HandshakeError::Frame(invalid(SealError)));
        }
        self.writer.sealer = Some(sealer);
        self.reader.opener = Some(opener);
        Ok(())
    }

    /// Waits for a whole frame.
    pub(crate) async fn frame(&mut self) -> io::Result<Frame> {
        self.reader.frame().await
    }

    /// Sends a frame that belongs to no request.
    pub(crate) async fn send(&mut self, kind: FrameKind, body: &[u8]) -> io::Result<()> {
        self.writer.send(kind, body).await
    }

    /// Splits the channel so that reading and writing do not wait for each other.
    pub(crate) fn split(self) -> (Reader, Writer) {
        (self.reader, self.writer)
    }
}

/// Receives and decrypts frames.
pub(crate) struct Reader {
    stream: Box<dyn AsyncRead + Send + Unpin>,
    bytes: Vec<u8>,
    decoder: FrameDecoder,
    opener: Option<Opener>,
}

impl Reader {
    /// Returns the next complete frame among the received bytes.
    ///
    /// # Errors
    /// Of the kind `InvalidData` if the bytes are not a valid frame.
    pub(crate) fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        self.decoder.next_frame().map_err(invalid)
    }

    /// Waits for more bytes. Returns `false` at the end of the stream.
    ///
    /// # Errors
    /// Of the kind `InvalidData` if the other end did not encrypt the bytes.
    pub(crate) async fn receive(&mut self) -> io::Result<bool> {
        let received = self.stream.read(&mut self.bytes).await?;
        let bytes = &self.bytes[..received];
        match &mut self.opener {
            None => self.decoder.feed(bytes),
            Some(opener) => opener.open(bytes, &mut self.decoder).map_err(invalid)?,
        }
        Ok(received > 0)
    }

    async fn frame(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.next_frame()? {
                return Ok(frame);
            }
            if !self.receive().await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Encrypts and sends frames.
pub(crate) struct Writer {
    stream: Box<dyn AsyncWrite + Send + Unpin>,
    sealer: Option<Sealer>,
}

impl Writer {
    /// Sends the bytes of whole frames, in one system call if they fit.
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.sealer {
            None => self.stream.write_all(bytes).await,
            Some(sealer) => self.stream.write_all(sealer.seal(bytes)).await,
        }
    }

    async fn send(&mut self, kind: FrameKind, body: &[u8]) -> io::Result<()> {
        let mut bytes = Vec::new();
        frame::encode(kind, 0, body, &mut bytes);
        self.write(&bytes).await
    }
}
