//! Changes the IP version of plain packets, for the fast path. The results equal those of
//! [`super::translate`]. The caller then writes the ports and updates the transport's checksum.

use super::{FRAGMENTABLE_BYTES, identify};
use crate::frame::Frame;
use crate::packet::checksum::Sum;
use crate::packet::headers::{ethernet, ipv4, ipv6};
use crate::packet::integers::{get_array, get_u16, set_u16};

/// Replaces the IPv6 header at `ip` by an IPv4 header with these addresses.
#[inline(always)]
pub(crate) fn plain_to_v4(frame: &mut Frame, ip: u8, addresses: [u8; 8]) {
    let ip = usize::from(ip);
    let bytes = &mut *frame.bytes;
    let [first, second, _, _, high, low, protocol, hops] = get_array(bytes, ip);
    let payload = usize::from(u16::from_be_bytes([high, low]));
    let transport = ip + ipv6::HEADER_BYTES..ip + ipv6::HEADER_BYTES + payload;
    let ident = identify(&bytes[transport.clone()]);
    bytes.copy_within(transport, ip + ipv4::HEADER_BYTES);
    let total = ipv4::HEADER_BYTES + payload;
    let flags = if total > FRAGMENTABLE_BYTES { ipv4::DONT_FRAGMENT } else { 0 };
    let version_and_service = 0x4500 | u64::from(first << 4 | second >> 4);
    let start = version_and_service << 48 | (total as u64) << 32;
    let start = (start | u64::from(ident) << 16 | u64::from(flags)).to_be_bytes();
    let checksum = Sum::of(&start).bytes(&addresses).word(u16::from_be_bytes([hops, protocol]));
    let [high, low] = checksum.checksum().to_be_bytes();
    set_u16(bytes, ip.wrapping_sub(2), ethernet::TYPE_IPV4);
    bytes[ip..][..8].copy_from_slice(&start);
    bytes[ip + ipv4::field::TTL..][..4].copy_from_slice(&[hops, protocol, high, low]);
    bytes[ip + ipv4::field::SOURCE.start..][..8].copy_from_slice(&addresses);
    (frame.len, frame.cut_as) = ((ip + total) as u16, None);
}

/// Replaces the IPv4 header at `ip` by an IPv6 header with these addresses. The longer frame must
/// fit into its buffer.
#[inline(always)]
pub(crate) fn plain_to_v6(frame: &mut Frame, ip: u8, addresses: &[u8; 32]) {
    let ip = usize::from(ip);
    let bytes = &mut *frame.bytes;
    let [_, service, _, _, high, low, flags, _, hops, protocol] = get_array(bytes, ip);
    let may_be_cut = u16::from(flags) << 8 & ipv4::DONT_FRAGMENT == 0;
    frame.cut_as = may_be_cut.then_some(u16::from_be_bytes([high, low]));
    let total = usize::from(get_u16(bytes, ip + ipv4::field::TOTAL_LENGTH));
    bytes.copy_within(ip + ipv4::HEADER_BYTES..ip + total, ip + ipv6::HEADER_BYTES);
    let payload = total - ipv4::HEADER_BYTES;
    let [high, low] = (payload as u16).to_be_bytes();
    let start = [0x60 | service >> 4, service << 4, 0, 0, high, low, protocol, hops];
    set_u16(bytes, ip.wrapping_sub(2), ethernet::TYPE_IPV6);
    bytes[ip..][..8].copy_from_slice(&start);
    bytes[ip + ipv6::field::SOURCE.start..][..32].copy_from_slice(addresses);
    frame.len = (ip + ipv6::HEADER_BYTES + payload) as u16;
}
