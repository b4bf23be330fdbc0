//! Splits datagrams into fragments, which cross different nodes, and reassembles what leaves the
//! cluster.

use crate::traffic::frame_view::{ETHERNET, IPV4, TCP, sum, write_checksum};
use nearstate_nf_node::packet::cutter;
use nearstate_placement::Side;
use std::collections::BTreeMap;

/// Bytes per unit of a fragment offset.
const OFFSET_UNIT: usize = 8;
const MORE_FRAGMENTS: u16 = 0x2000;
const OFFSET_MASK: u16 = 0x1fff;

/// Splits a frame that [`parse`](crate::traffic::frame_view::parse) can read. The first fragment
/// ends with the TCP or UDP header, the others share the rest. A frame without payload stays whole.
pub(crate) fn split(mut frame: Vec<u8>, ident: u16) -> Vec<Vec<u8>> {
    frame[ETHERNET + 4..][..2].copy_from_slice(&ident.to_be_bytes());
    write_checksum(&mut frame[ETHERNET..][..IPV4]);
    let rest = &frame[ETHERNET + IPV4..];
    let is_tcp = frame[ETHERNET + 9] == TCP;
    let header = if is_tcp { usize::from(rest[12] >> 4) * 4 } else { OFFSET_UNIT };
    let first = header.div_ceil(OFFSET_UNIT);
    let all = rest.len().div_ceil(OFFSET_UNIT);
    let half = first + all.saturating_sub(first) / 2;
    let splits: &[u16] = if half > first { &[first as u16, half as u16] } else { &[first as u16] };
    cutter::cut(&frame, 0, splits)
}

/// Received fragments, by datagram number and offset.
#[derive(Default)]
pub(crate) struct Reassembly(BTreeMap<u64, BTreeMap<usize, (Side, Vec<u8>)>>);

impl Reassembly {
    /// Adds a fragment. Returns the datagram once it is complete, or an empty frame if its
    /// fragments do not match.
    pub(crate) fn put(&mut self, number: u64, side: Side, fragment: Vec<u8>) -> Option<Vec<u8>> {
        let word =
            |fragment: &[u8]| u16::from_be_bytes([fragment[ETHERNET + 6], fragment[ETHERNET + 7]]);
        let at = usize::from(word(&fragment) & OFFSET_MASK) * OFFSET_UNIT;
        let fragments = self.0.entry(number).or_default();
        fragments.insert(at, (side, fragment));
        let mut whole = Vec::new();
        let mut is_last = false;
        for (at, (_, fragment)) in &*fragments {
            if *at != whole.len() {
                return None;
            }
            let length = usize::from(u16::from_be_bytes([fragment[16], fragment[17]]));
            whole.extend_from_slice(&fragment[ETHERNET + IPV4..ETHERNET + length]);
            is_last = word(fragment) & MORE_FRAGMENTS == 0;
        }
        if !is_last {
            return None;
        }
        let fragments = self.0.remove(&number)?;
        // The fields that all fragments share: identification, protocol, source and destination.
        let datagram = |(side, fragment): &(Side, Vec<u8>)| {
            let header = &fragment[ETHERNET..][..IPV4];
            let datagram = [&header[4..6], &header[9..10], &header[12..]].concat();
            (*side, datagram, sum(header, 0))
        };
        let (_, first) = &fragments[&0];
        if fragments.values().any(|fragment| datagram(fragment) != datagram(&fragments[&0])) {
            return Some(Vec::new());
        }
        let mut frame = [&first[..ETHERNET + IPV4], &whole].concat();
        let length = (IPV4 + whole.len()) as u16;
        frame[ETHERNET + 2..][..2].copy_from_slice(&length.to_be_bytes());
        frame[ETHERNET + 6..][..2].fill(0);
        write_checksum(&mut frame[ETHERNET..][..IPV4]);
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::frame_view::parse;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_store::Endpoint;

    const ENDS: (Endpoint, Endpoint) =
        (Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 53));

    #[test]
    fn fragments_are_reassembled_in_any_order_and_mismatches_are_rejected() {
        let long = [7; 100];
        for (frame, count) in [
            (PacketBuilder::udp(ENDS.0, ENDS.1).payload(b"eight by").build(), 2),
            (PacketBuilder::udp(ENDS.0, ENDS.1).payload(&long).build(), 3),
            (PacketBuilder::tcp(ENDS.0, ENDS.1).payload(&long).build(), 3),
            (PacketBuilder::tcp(ENDS.0, ENDS.1).build(), 1),
        ] {
            let fragments = split(frame.clone(), 77);
            assert_eq!(fragments.len(), count);
            let mut gathered = Reassembly::default();
            let mut put = |fragment: &Vec<u8>| gathered.put(5, Side::Inside, fragment.clone());
            for fragment in &fragments[1..] {
                assert_eq!(put(fragment), None);
            }
            let whole = put(&fragments[0]).unwrap();
            assert_eq!(parse(&whole), parse(&frame));
            let Some(last) = fragments.get(1..).and_then(<[_]>::last) else { continue };
            let mut other = last.clone();
            other[ETHERNET + 19] ^= 1;
            write_checksum(&mut other[ETHERNET..][..IPV4]);
            fragments[..count - 1].iter().for_each(|fragment| assert_eq!(put(fragment), None));
            assert_eq!(put(&other), Some(Vec::new()), "another destination");
        }
    }
}
