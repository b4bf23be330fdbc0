//! Tests of merging segments into a long frame, and of cutting it again.

use super::*;
use crate::packet::PacketBuilder;
use crate::tail::HEADROOM_BYTES;
use nearstate_store::{Address, Endpoint};
use proptest::prelude::*;

const STAMP: [u8; 12] = [1, 1, 8, 10, 1, 2, 3, 4, 5, 6, 7, 8];

/// Returns TCP segments of one flow that follow each other, with payloads of these lengths.
fn segments(
    is_v6: bool,
    mut sequence: u32,
    mut ident: u16,
    lengths: &[usize],
    last_flags: u8,
) -> Vec<Vec<u8>> {
    let end = |last: u8, port| match is_v6 {
        true => Endpoint { address: Address::from_octets([0x20 + last; 16]), port },
        false => Endpoint::v4([10, 0, 0, last], port),
    };

    let segment = |(number, length): (usize, &usize)| {
        let payload: Vec<u8> = (0..*length).map(|at| (at * 7 + number) as u8).collect();
        let flags = if number + 1 == lengths.len() { last_flags } else { flags::ACK };
        let builder = PacketBuilder::tcp(end(1, 4000), end(2, 80)).flags(flags).seq(sequence);
        let frame = builder.tcp_options(&STAMP).ident(ident).payload(&payload).build();
        (sequence, ident) = (sequence.wrapping_add(*length as u32), ident.wrapping_add(1));
        frame
    };
    lengths.iter().enumerate().map(segment).collect()
}

/// Merges as many segments as possible into a head with a tail. Returns also their number.
fn merge(segments: &[Vec<u8>], pool: &mut FramePool) -> (Frame, usize) {
    let mut head = pool.take().unwrap();
    head.copy_from(&segments[0]).unwrap();
    let mut run = Run::begin(head.as_slice()).expect("the first segment is plain");
    let headers = run.header_bytes;
    let mut payload = segments[0][headers..].to_vec();
    let mut count = 1;
    for segment in &segments[1..] {
        if run.is_over() || !run.add(&mut head, &segment[..headers], segment.len()) {
            break;
        }
        payload.extend_from_slice(&segment[headers..]);
        count += 1;
    }
    if count > 1 {
        let place = HEADROOM_BYTES + headers..HEADROOM_BYTES + headers + payload.len();
        let mut tail = pool.tails.take().unwrap();
        tail.bytes[place.clone()].copy_from_slice(&payload);
        pool.tails
            .attach(&mut head, Tail { payload: place, segment_bytes: run.segment_bytes, ..tail });
    }
    (head, count)
}

fn cut(head: &Frame, pool: &mut FramePool) -> Vec<Vec<u8>> {
    let mut split = Split::of(head, pool).expect("it has a tail");
    let mut frame = Frame::new();
    let mut segments = vec![];
    while !split.is_at_last() {
        split.cut(&mut frame);
        segments.push(frame.as_slice().to_vec());
    }
    split.finish(&mut frame, pool);
    segments.push(frame.as_slice().to_vec());
    segments
}

proptest! {
    #[test]
    fn merged_segments_are_cut_into_the_same_segments(
        is_v6: bool,
        sequence: u32,
        ident: u16,
        (size, count, last) in (1..1400_usize, 1..40_usize, 0..1400_usize),
        pushes: bool,
    ) {
        let lengths = [vec![size; count], vec![1 + last % size]].concat();
        let last_flags = if pushes { flags::ACK | flags::PSH } else { flags::ACK };
        let sent = segments(is_v6, sequence, ident, &lengths, last_flags);
        let mut pool = FramePool::new(1).with_tails(1);
        let (head, merged) = merge(&sent, &mut pool);
        prop_assert_eq!(merged, sent.len());
        let mut pieces = cut(&head, &mut pool);
        // The sum 0 has two forms, and a cut writes the one that UDP needs.
        let at = Run::begin(&sent[0]).unwrap().transport + tcp::field::CHECKSUM;
        for piece in pieces.iter_mut().filter(|piece| get_u16(piece, at) == 0xffff) {
            set_u16(piece, at, 0);
        }
        prop_assert_eq!(pieces, sent);
        prop_assert!(pool.tails.take().is_some());
    }

    /// Cutting would undo the difference.
    #[test]
    fn a_segment_with_any_other_header_bit_is_not_merged(is_v6: bool, bit in 0..86 * 8_usize) {
        let mut sent = segments(is_v6, 1, 1, &[500; 3], flags::ACK);
        let run = Run::begin(&sent[0]).unwrap();
        let at = bit / 8 % run.header_bytes;
        let mask = 1 << (bit % 8);
        let in_tcp = at.wrapping_sub(run.transport);
        // The caller verifies the checksum, and the last segment may push.
        let checksum = tcp::field::CHECKSUM..tcp::field::CHECKSUM + 2;
        prop_assume!(!checksum.contains(&in_tcp));
        prop_assume!((in_tcp, mask) != (tcp::field::FLAGS, flags::PSH));
        sent[2][at] ^= mask;
        prop_assert_eq!(merge(&sent, &mut FramePool::new(1).with_tails(1)).1, 2);
    }
}

#[test]
fn a_run_ends_at_the_limits_of_a_long_frame() {
    let merged = |lengths: &[usize]| {
        let sent = segments(false, 1, 1, lengths, flags::ACK);
        merge(&sent, &mut FramePool::new(1).with_tails(1)).1
    };
    assert_eq!(merged(&[100; 70]), SEGMENTS_MAX);
    assert_eq!(merged(&[1400; 50]), TRANSPORT_BYTES_MAX / 1400);
    assert_eq!(merged(&[100, 99, 100]), 2, "a shorter segment is the last");
    assert_eq!(merged(&[100, 101]), 1, "no segment is longer than the first");
    assert_eq!(merged(&[100, 0]), 1, "an acknowledgement stays separate");
    for flags in [flags::ACK | flags::FIN, flags::ACK | flags::PSH, flags::SYN] {
        assert!(Run::begin(&segments(false, 1, 1, &[100], flags)[0]).is_none(), "{flags}");
    }
}
