//! Parses and edits frames independently of the nodes' code, as an end host does.

use core::fmt;

/// An IPv4 address and a port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ipv4Endpoint(pub(crate) [u8; 4], pub(crate) u16);

impl Ipv4Endpoint {
    /// Returns address and port as one number.
    pub(crate) fn number(self) -> u64 {
        u64::from(u32::from_be_bytes(self.0)) << 16 | u64::from(self.1)
    }
}

impl fmt::Debug for Ipv4Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self([a, b, c, d], port) = self;
        write!(f, "{a}.{b}.{c}.{d}:{port}")
    }
}

pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;

/// The contents of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameView<'a> {
    pub(crate) protocol: u8,
    pub(crate) from: Ipv4Endpoint,
    pub(crate) to: Ipv4Endpoint,
    /// The TCP or UDP header without ports and checksum: the part before the checksum and the part
    /// after.
    pub(crate) header: [&'a [u8]; 2],
    pub(crate) payload: &'a [u8],
}

impl core::fmt::Display for Ipv4Endpoint {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        core::net::SocketAddrV4::new(self.0.into(), self.1).fmt(f)
    }
}

impl core::fmt::Display for FrameView<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Self { protocol, from, to, header, payload } = self;
        write!(f, "protocol {protocol} from {from} to {to}, header ")?;
        header.concat().iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        write!(f, ", {} bytes with the sum {:04x}", payload.len(), sum(payload, 0))
    }
}

/// Length of an Ethernet header, and of an IPv4 header without options.
pub(crate) const ETHERNET: usize = 14;
pub(crate) const IPV4: usize = 20;

/// Returns the checksum sum of RFC 1071; all ones if the bytes contain a correct checksum.
pub(crate) fn sum(bytes: &[u8], more: u32) -> u16 {
    let (pairs, odd) = bytes.as_chunks::<2>();
    let pairs = pairs.iter().map(|pair| u32::from(u16::from_be_bytes(*pair)));
    let odd = odd.first().map_or(0, |byte| u32::from(*byte) << 8);
    let sum = pairs.sum::<u32>() + odd + more;
    let folded = (sum & 0xffff) + (sum >> 16);
    ((folded & 0xffff) + (folded >> 16)) as u16
}

/// Returns the offset of the checksum in a TCP or UDP header.
const fn checksum_at(protocol: u8) -> usize {
    if protocol == TCP { 16 } else { 6 }
}

/// Parses a frame. `None` if a length or checksum is wrong, or if it is not unfragmented TCP or UDP
/// over IPv4.
pub(crate) fn parse(frame: &[u8]) -> Option<FrameView<'_>> {
    let packet = frame.get(ETHERNET..)?;
    let header = packet.get(..IPV4)?;
    let length = usize::from(u16::from_be_bytes([header[2], header[3]]));
    let rest = packet.get(IPV4..length)?;
    let is_piece = u16::from_be_bytes([header[6], header[7]]) & 0x3fff != 0;
    let is_plain = frame[12..ETHERNET] == [8, 0] && header[0] == 0x45 && !is_piece;
    if !is_plain || sum(header, 0) != 0xffff {
        return None;
    }
    let protocol = header[9];
    let addresses = u32::from(sum(&header[12..], 0));
    if sum(rest, addresses + u32::from(protocol) + rest.len() as u32) != 0xffff {
        return None;
    }
    let port = |at: usize| Some(u16::from_be_bytes([*rest.get(at)?, *rest.get(at + 1)?]));
    let address = |at: usize| [header[at], header[at + 1], header[at + 2], header[at + 3]];
    let begins = match protocol {
        TCP => usize::from(*rest.get(12)? >> 4) * 4,
        UDP => 8,
        _ => return None,
    };
    let from = Ipv4Endpoint(address(12), port(0)?);
    let to = Ipv4Endpoint(address(16), port(2)?);
    let checksum = checksum_at(protocol);
    let header = [rest.get(4..checksum)?, rest.get(checksum + 2..begins)?];
    Some(FrameView { protocol, from, to, header, payload: rest.get(begins..)? })
}

/// Writes the checksum into an IPv4 header.
pub(crate) fn write_checksum(header: &mut [u8]) {
    header[10..12].fill(0);
    let checksum = !sum(header, 0);
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
}

/// Replaces the endpoints of a frame that [`parse`] can read.
pub(crate) fn set_endpoints(frame: &mut [u8], from: Ipv4Endpoint, to: Ipv4Endpoint) {
    let length = usize::from(u16::from_be_bytes([frame[ETHERNET + 2], frame[ETHERNET + 3]]));
    let (header, rest) = frame[ETHERNET..][..length].split_at_mut(IPV4);
    header[12..16].copy_from_slice(&from.0);
    header[16..20].copy_from_slice(&to.0);
    write_checksum(header);
    rest[..2].copy_from_slice(&from.1.to_be_bytes());
    rest[2..4].copy_from_slice(&to.1.to_be_bytes());
    let at = checksum_at(header[9]);
    rest[at..at + 2].fill(0);
    let above = u32::from(sum(&header[12..], 0)) + u32::from(header[9]) + rest.len() as u32;
    // A checksum of zero means that there is none (RFC 768).
    let checksum = Some(!sum(rest, above)).filter(|sum| *sum != 0).unwrap_or(0xffff);
    rest[at..at + 2].copy_from_slice(&checksum.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_store::Endpoint;

    #[test]
    fn frames_are_parsed_and_every_flipped_bit_is_detected() {
        let from = Ipv4Endpoint([10, 0, 0, 1], 4000);
        let to = Ipv4Endpoint([192, 0, 2, 1], 53);
        let ends = (Endpoint::v4(from.0, from.1), Endpoint::v4(to.0, to.1));
        for protocol in [TCP, UDP] {
            let packet = match protocol {
                TCP => PacketBuilder::tcp(ends.0, ends.1),
                _ => PacketBuilder::udp(ends.0, ends.1),
            };
            let frame = packet.payload(b"seven b").build();
            let seen = parse(&frame).unwrap();
            let FrameView { payload, .. } = seen;
            assert_eq!(
                (seen.protocol, seen.from, seen.to, payload),
                (protocol, from, to, b"seven b" as &[u8])
            );
            let mut other = frame.clone();
            set_endpoints(&mut other, to, from);
            assert_eq!(parse(&other), Some(FrameView { from: to, to: from, ..seen }));
            for at in ETHERNET..ETHERNET + IPV4 + 15 {
                let mut wrong = frame.clone();
                wrong[at] ^= 4;
                assert_eq!(parse(&wrong), None, "byte {at}");
            }
        }
    }
}
