//! Finds the directions of a capture in which no packet passed.
//!
//! A direction is a side of the nodes, or a pair of addresses. The addresses come from the frames
//! themselves, because packets with wrong checksums belong to no flow.

use crate::demo::packets::script::Script;
use crate::demo::sending::outcome::{Outcome, Outcomes};
use core::net::IpAddr;
use nearstate_nf_node::packet::headers::ethernet::{TYPE_IPV4, TYPE_IPV6, network_header};
use nearstate_placement::Side;
use std::collections::BTreeMap;

/// Lost directions count if their conversations have one in this many packets. Most captures have a
/// few unwanted packets, which a chain drops rightly.
const SHARE_THAT_COUNTS: usize = 10;

/// Returns the source and the destination of a frame, however invalid the rest is.
pub(super) fn addresses(frame: &[u8]) -> Option<[IpAddr; 2]> {
    fn pair<const BYTES: usize>(bytes: &[u8]) -> Option<[IpAddr; 2]>
    where
        IpAddr: From<[u8; BYTES]>,
    {
        let (source, rest) = bytes.split_first_chunk::<BYTES>()?;
        Some([*source, *rest.first_chunk()?].map(IpAddr::from))
    }
    match network_header(frame).ok()? {
        (TYPE_IPV4, ip) => pair::<4>(frame.get(ip + 12..)?),
        (TYPE_IPV6, ip) => pair::<16>(frame.get(ip + 8..)?),
        _ => None,
    }
}

/// Returns the numbers of the packets in lost directions. It is empty if these hardly matter.
pub(super) fn find(script: &Script, outcomes: &Outcomes) -> Vec<u32> {
    let all = || 0..outcomes.len() as u32;
    let has_left = |number: &u32| matches!(outcomes.get(*number), Outcome::Left { .. });
    for side in [Side::Inside, Side::Outside] {
        let of_side: Vec<u32> = all().filter(|number| script.side(*number) == side).collect();
        if !of_side.is_empty() && !of_side.iter().any(has_left) {
            return of_side;
        }
    }
    let mut directions = BTreeMap::<[IpAddr; 2], Vec<u32>>::new();
    for number in all() {
        if let Some(pair) = addresses(script.frame(number)) {
            directions.entry(pair).or_default().push(number);
        }
    }
    let mut lost = Vec::new();
    let mut answers = 0;
    for ([from, to], numbers) in &directions {
        let Some(back) = directions.get(&[*to, *from]) else { continue };
        if !numbers.iter().any(has_left) && back.iter().any(has_left) {
            lost.extend(numbers);
            answers += back.len();
        }
    }
    if (lost.len() + answers) * SHARE_THAT_COUNTS >= outcomes.len() { lost } else { Vec::new() }
}
