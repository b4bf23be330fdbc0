//! SipHash-2-4, a keyed hash. Without the key, an input with a given hash cannot be found.
//!
//! The load balancer hashes flows with it, so that a client cannot choose ports that send all its
//! flows to one backend. The result is the same on every machine and in every version. The standard
//! library's hashers promise neither.

use siphasher::sip::SipHasher24;

/// A key of two words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKey(pub u64, pub u64);

/// Returns the SipHash-2-4 of `bytes`.
#[must_use]
pub fn siphash(HashKey(first, second): HashKey, bytes: &[u8]) -> u64 {
    SipHasher24::new_with_keys(first, second).hash(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_are_the_published_ones() {
        // Vectors of the reference implementation: key 00..0f; input 00, 01, 02 and so on.
        let key = HashKey(0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908);
        let input: Vec<u8> = (0..16).collect();
        let rows = [
            (0, 0x726f_db47_dd0e_0e31),
            (1, 0x74f8_39c5_93dc_67fd),
            (2, 0x0d6c_8009_d9a9_4f5a),
            (8, 0x93f5_f579_9a93_2462),
            (15, 0xa129_ca61_49be_45e5),
        ];
        for (length, hash) in rows {
            assert_eq!(siphash(key, &input[..length]), hash, "{length} bytes");
        }
    }
}
