//! Reads and writes IP packets with TCP segments, and their signatures (RFC 2385).

use crate::config::Md5Key;
use crate::ip::{Packet, bytes_at, checksum, pseudo_header, write_ip_header};
use md5::{Digest, Md5};
use std::net::{IpAddr, SocketAddr};

pub(super) const FIN: u8 = 0x01;
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(super) const PSH: u8 = 0x08;
pub(crate) const ACK: u8 = 0x10;

const PROTOCOL: u8 = 6;
const HEADER_BYTES: usize = 20;
const DIGEST_BYTES: usize = 16;
/// The option with the digest, and its padding.
pub(super) const SIGNATURE_BYTES: usize = 20;

const OPTION_END: u8 = 0;
const OPTION_NONE: u8 = 1;
const OPTION_MSS: u8 = 2;
const OPTION_SCALE: u8 = 3;
const OPTION_MD5: u8 = 19;

/// Returns the largest payload of a segment without options on a link.
pub(crate) fn mss_for(mtu: usize, address: IpAddr) -> u16 {
    let ip_bytes = if address.is_ipv4() { 20 } else { 40 };
    (mtu.clamp(256, usize::from(u16::MAX)) - ip_bytes - HEADER_BYTES) as u16
}

/// The two ends of a connection, of one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Ends {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) sequence: u32,
    pub(crate) acknowledged: u32,
    pub(crate) flags: u8,
    pub(crate) window: u16,
    pub(crate) mss: Option<u16>,
    pub(crate) scale: Option<u8>,
}

impl Header {
    pub(crate) fn has(&self, flags: u8) -> bool {
        self.flags & flags != 0
    }
}

/// How the signature of a segment fits the configured key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signature {
    Good,
    Wrong,
    Missing,
    Unexpected,
}

/// A segment that has arrived.
#[derive(Debug)]
pub(crate) struct Segment<'a> {
    pub(crate) ends: Ends,
    pub(crate) ttl: u8,
    pub(crate) header: Header,
    pub(crate) payload: &'a [u8],
    whole: &'a [u8],
    digest: Option<&'a [u8]>,
}

impl<'a> Segment<'a> {
    /// Reads a packet without checking its checksums. Refuses fragments and extension headers.
    pub(crate) fn parse(packet: &'a [u8]) -> Option<Self> {
        let Packet { source, destination, ttl, payload: whole } = Packet::parse(packet, PROTOCOL)?;
        let start = usize::from(whole.get(12)? >> 4) * 4;
        let options = whole.get(HEADER_BYTES..start)?;
        let short = |at| bytes_at(whole, at).map(u16::from_be_bytes);
        let header = Header {
            sequence: u32::from_be_bytes(bytes_at(whole, 4)?),
            acknowledged: u32::from_be_bytes(bytes_at(whole, 8)?),
            flags: whole[13],
            window: short(14)?,
            ..Header::default()
        };
        let ends =
            Ends { local: (destination, short(2)?).into(), remote: (source, short(0)?).into() };
        let mut segment = Self { ends, ttl, header, payload: &whole[start..], whole, digest: None };
        segment.read_options(options)?;
        Some(segment)
    }

    fn read_options(&mut self, mut options: &'a [u8]) -> Option<()> {
        loop {
            options = match *options {
                [] | [OPTION_END, ..] => return Some(()),
                [OPTION_NONE, ..] => &options[1..],
                [_] => return None,
                [kind, length, ..] => {
                    match (kind, options.get(2..usize::from(length))?) {
                        (OPTION_MSS, &[high, low]) => {
                            self.header.mss = Some(u16::from_be_bytes([high, low]));
                        }
                        (OPTION_SCALE, &[scale]) => self.header.scale = Some(scale.min(14)),
                        (OPTION_MD5, digest) => self.digest = Some(digest),
                        _ => {}
                    }
                    &options[usize::from(length)..]
                }
            };
        }
    }

    pub(crate) fn signature(&self, key: Option<&Md5Key>) -> Signature {
        match (key, self.digest) {
            (None, None) => Signature::Good,
            (None, Some(_)) => Signature::Unexpected,
            (Some(_), None) => Signature::Missing,
            (Some(key), Some(found)) => {
                let Ends { local, remote } = self.ends;
                let pseudo = pseudo_header(PROTOCOL, remote.ip(), local.ip(), self.whole.len());
                let wanted = digest(&pseudo, self.whole, self.payload, key);
                // The time of the comparison must not tell how many bytes were right.
                let difference = wanted.iter().zip(found).fold(0, |sum, (a, b)| sum | (a ^ b));
                let is_good = difference == 0 && found.len() == DIGEST_BYTES;
                if is_good { Signature::Good } else { Signature::Wrong }
            }
        }
    }

    /// Returns the reset for a segment that belongs to no connection, unless it is a reset itself.
    pub(crate) fn reset(&self) -> Option<Outgoing> {
        let seen = &self.header;
        let header = if seen.has(ACK) {
            Header { sequence: seen.acknowledged, flags: RST, ..Header::default() }
        } else {
            let length = self.payload.len() as u32 + (seen.flags & (SYN | FIN)).count_ones();
            let acknowledged = seen.sequence.wrapping_add(length);
            Header { acknowledged, flags: RST | ACK, ..Header::default() }
        };
        (!seen.has(RST)).then_some(Outgoing { ends: self.ends, header, payload: Vec::new() })
    }
}

/// A segment to send.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) ends: Ends,
    pub(crate) header: Header,
    pub(crate) payload: Vec<u8>,
}

impl Outgoing {
    /// Replaces the content of `packet` by the whole IP packet.
    pub(crate) fn write(&self, key: Option<&Md5Key>, packet: &mut Vec<u8>) {
        let Self { ends: Ends { local, remote }, header, payload } = self;
        let options = usize::from(header.mss.is_some()) * 4
            + usize::from(header.scale.is_some()) * 4
            + usize::from(key.is_some()) * SIGNATURE_BYTES;
        let length = HEADER_BYTES + options + payload.len();
        write_ip_header(PROTOCOL, local.ip(), remote.ip(), length, packet);
        let start = packet.len();
        packet.extend(local.port().to_be_bytes());
        packet.extend(remote.port().to_be_bytes());
        packet.extend(header.sequence.to_be_bytes());
        packet.extend(header.acknowledged.to_be_bytes());
        packet.extend([((HEADER_BYTES + options) as u8 / 4) << 4, header.flags]);
        packet.extend(header.window.to_be_bytes());
        packet.extend([0; 4]);
        let pseudo = pseudo_header(PROTOCOL, local.ip(), remote.ip(), length);
        if let Some(key) = key {
            let digest = digest(&pseudo, &packet[start..], payload, key);
            packet.extend([OPTION_NONE, OPTION_NONE, OPTION_MD5, 2 + DIGEST_BYTES as u8]);
            packet.extend(digest);
        }
        if let Some(mss) = header.mss {
            packet.extend([OPTION_MSS, 4]);
            packet.extend(mss.to_be_bytes());
        }
        if let Some(scale) = header.scale {
            packet.extend([OPTION_NONE, OPTION_SCALE, 3, scale]);
        }
        packet.extend(payload);
        let sum = checksum(&[&pseudo, &packet[start..]]);
        packet[start + 16..start + 18].copy_from_slice(&sum);
    }
}

/// Returns the digest, which covers neither the checksum nor the options.
fn digest(pseudo: &[u8], header: &[u8], payload: &[u8], key: &Md5Key) -> [u8; DIGEST_BYTES] {
    let parts = [pseudo, &header[..16], &[0, 0], &header[18..HEADER_BYTES], payload, key.bytes()];
    parts.iter().fold(Md5::new(), Md5::chain_update).finalize().into()
}
