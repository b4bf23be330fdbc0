//! The Huffman code of RFC 7541 appendix B. It is canonical, so the lengths define it.

use crate::protocols::limits::append;

/// The number of codes with 1 to 30 bits.
const COUNTS: [u32; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 3,
];
/// The bytes in the order of their codes.
const BYTES: &[u8; 256] = b"\
    012aceiost\x20%-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz&*,;XZ!\"()?'+|#>\x00\
    $@[]~^}<`{\\\xc3\xd0\x80\x82\x83\xa2\xb8\xc2\xe0\xe2\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\
    \xe3\xe5\xe6\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\
    \xbe\xc4\xc6\xe4\xe8\xe9\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\
    \xa6\xa8\xae\xaf\xb4\xb6\xb7\xbc\xbf\xc5\xe7\xef\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\
    \xed\xc7\xcf\xea\xeb\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff\xcb\xcc\xd3\
    \xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe\x02\x03\x04\x05\x06\x07\x08\
    \x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\x1f\x7f\xdc\xf9\x0a\
    \x0d\x16";

/// Appends the decoded bytes, as far as they have room. Fails at the code for the end.
pub(super) fn decode(coded: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // The code so far counts from the first one of its length, which has this place in `BYTES`.
    let [mut code, mut place, mut bits] = [0; 3];
    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1)) {
        code = code << 1 | u32::from(bit);
        let count = *COUNTS.get(bits as usize)?;
        [code, place, bits] = if code < count {
            append(out, &[BYTES[(place + code) as usize]]);
            [0; 3]
        } else {
            [code - count, place + count, bits + 1]
        };
    }
    Some(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn codes_from_the_shortest_to_the_longest_decode() {
        let mut text = Vec::with_capacity(99);
        super::decode(
            b"\xc6\x74\x25\x74\x95\x09\x63\xff\xbf\xf8\xff\xff\xff\xf3\xff\xff\xee",
            &mut text,
        )
        .unwrap();
        assert_eq!(text, b"Host.test/~\0\n\xff");
        assert_eq!(super::decode(&[0xff; 4], &mut text), None);
    }
}
