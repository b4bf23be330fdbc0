//! Tells the network cards of other hosts where a table is.

use super::layout::{LAYOUT_VERSION, Layout, header};
use super::reader::TableReader;
use crate::byte_reader::ByteReader;
use core::sync::atomic::Ordering;

/// The memory of another host's table, as its card knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TablePlace {
    /// The key under which the memory is registered.
    pub key: u32,
    /// The first byte of the table, as an address of the other host.
    pub address: u64,
    /// Number of entries that the table can hold.
    pub capacity: u32,
    /// The number that selects the table's hash function.
    pub hash_key: u64,
}

impl TablePlace {
    /// Returns the place of a table in this process, which is registered under `key`.
    #[must_use]
    pub fn of(reader: &TableReader, key: u32) -> Self {
        let hash_key = reader.word(header::HASH_KEY).load(Ordering::Relaxed);
        let address = reader.region().address();
        let capacity = reader.capacity();
        Self { key, address, capacity, hash_key }
    }

    /// Encodes the place for other nodes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = (LAYOUT_VERSION as u32).to_le_bytes().to_vec();
        out.extend(self.key.to_le_bytes());
        out.extend(self.address.to_le_bytes());
        out.extend(self.capacity.to_le_bytes());
        out.extend(self.hash_key.to_le_bytes());
        out
    }

    /// Decodes the place of another node's table. `None` if that table has another layout.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = ByteReader(bytes);
        if u64::from(rest.u32().ok()?) != LAYOUT_VERSION {
            return None;
        }
        let key = rest.u32().ok()?;
        let address = rest.u64().ok()?;
        let capacity = rest.u32().ok()?;
        let hash_key = rest.u64().ok()?;
        // The last byte of the table must have an address.
        let bytes = Layout::new(capacity)?.words as u64 * 8;
        address.checked_add(bytes)?;
        Some(Self { key, address, capacity, hash_key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_decoded_as_encoded_and_impossible_ones_are_refused() {
        let place = TablePlace { key: 7, address: 1 << 40, capacity: 100, hash_key: u64::MAX };
        let mut bytes = place.encode();
        assert_eq!(TablePlace::decode(&bytes), Some(place));
        for length in 0..bytes.len() {
            assert_eq!(TablePlace::decode(&bytes[..length]), None);
        }
        bytes[0] ^= 1;
        assert_eq!(TablePlace::decode(&bytes), None, "another layout");
        let wrong = [
            TablePlace { capacity: 0, ..place },
            TablePlace { capacity: u32::MAX, ..place },
            TablePlace { address: u64::MAX - 7, ..place },
        ];
        for place in wrong {
            assert_eq!(TablePlace::decode(&place.encode()), None, "{place:?}");
        }
    }
}
