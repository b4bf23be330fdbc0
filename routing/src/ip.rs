//! The IP headers of the sessions' own packets.

use std::net::IpAddr;

const NETWORK_CONTROL: u8 = 0xc0;
const TTL: u8 = 255;

/// A packet that has arrived.
pub(crate) struct Packet<'a> {
    pub(crate) source: IpAddr,
    pub(crate) destination: IpAddr,
    pub(crate) ttl: u8,
    pub(crate) payload: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Reads a packet of a protocol. Refuses fragments and extension headers.
    pub(crate) fn parse(packet: &'a [u8], protocol: u8) -> Option<Self> {
        let number = |at: usize| bytes_at(packet, at).map(u16::from_be_bytes).map(usize::from);
        match packet.first()? >> 4 {
            4 => {
                let start = usize::from(packet[0] & 0xf) * 4;
                if start < 20 || *packet.get(9)? != protocol || number(6)? & 0x3fff != 0 {
                    return None;
                }
                let address = |at| bytes_at::<4>(packet, at).map(IpAddr::from);
                let payload = packet.get(start..number(2)?)?;
                Some(Self {
                    source: address(12)?,
                    destination: address(16)?,
                    ttl: packet[8],
                    payload,
                })
            }
            6 if *packet.get(6)? == protocol => {
                let address = |at| bytes_at::<16>(packet, at).map(IpAddr::from);
                let payload = packet.get(40..40 + number(4)?)?;
                Some(Self {
                    source: address(8)?,
                    destination: address(24)?,
                    ttl: packet[7],
                    payload,
                })
            }
            _ => None,
        }
    }
}

pub(crate) fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn write_addresses(source: IpAddr, destination: IpAddr, out: &mut Vec<u8>) {
    for address in [source, destination] {
        match address {
            IpAddr::V4(address) => out.extend(address.octets()),
            IpAddr::V6(address) => out.extend(address.octets()),
        }
    }
}

pub(crate) fn write_ip_header(
    protocol: u8,
    source: IpAddr,
    destination: IpAddr,
    bytes_behind: usize,
    packet: &mut Vec<u8>,
) {
    packet.clear();
    if source.is_ipv4() {
        let [high, low] = (20 + bytes_behind as u16).to_be_bytes();
        packet.extend([0x45, NETWORK_CONTROL, high, low, 0, 0, 0x40, 0, TTL, protocol, 0, 0]);
        write_addresses(source, destination, packet);
        let sum = checksum(&[packet]);
        packet[10..12].copy_from_slice(&sum);
    } else {
        let [high, low] = (bytes_behind as u16).to_be_bytes();
        packet.extend([0x60 | NETWORK_CONTROL >> 4, 0, 0, 0, high, low, protocol, TTL]);
        write_addresses(source, destination, packet);
    }
}

pub(crate) fn pseudo_header(
    protocol: u8,
    source: IpAddr,
    destination: IpAddr,
    bytes_behind: usize,
) -> Vec<u8> {
    let mut pseudo = Vec::with_capacity(40);
    write_addresses(source, destination, &mut pseudo);
    let [high, low] = (bytes_behind as u16).to_be_bytes();
    if source.is_ipv4() {
        pseudo.extend([0, protocol, high, low]);
    } else {
        pseudo.extend([0, 0, high, low, 0, 0, 0, protocol]);
    }
    pseudo
}

/// Returns the Internet checksum. Only the last part may have an odd length.
pub(crate) fn checksum(parts: &[&[u8]]) -> [u8; 2] {
    let pairs = parts.iter().flat_map(|part| part.chunks(2));
    let mut sum: u64 =
        pairs.map(|pair| u64::from(pair[0]) << 8 | u64::from(*pair.get(1).unwrap_or(&0))).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    (!(sum as u16)).to_be_bytes()
}
