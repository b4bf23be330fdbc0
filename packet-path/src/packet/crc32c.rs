//! CRC32c, the checksum of SCTP (RFC 9260 section 6.8 and appendix A).
//!
//! Only packets that leave the checksum to a network card need it. It covers no addresses, so a NAT
//! does not change it.

/// Computes the checksum of bytes.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    ::crc32c::crc32c(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 3720 appendix B.4, and the usual check value.
    #[test]
    fn checksums_equal_the_published_values() {
        let rising: Vec<u8> = (0..32).collect();
        let rows: [(&[u8], u32); 4] = [
            (b"123456789", 0xe306_9283),
            (&[0; 32], 0x8a91_36aa),
            (&[0xff; 32], 0x62a8_ab43),
            (&rising, 0x46dd_794e),
        ];
        for (bytes, crc) in rows {
            assert_eq!(crc32c(bytes), crc);
        }
    }
}
