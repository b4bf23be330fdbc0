//! Ranges of external addresses, as reports show them.

use core::fmt;
use serde::{Serialize, Serializer};
use std::net::Ipv4Addr;

/// Consecutive external addresses. They serialize as their text, `FIRST-LAST` or one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AddressRange {
    /// The first address.
    pub first: Ipv4Addr,
    /// The last address.
    pub last: Ipv4Addr,
}

impl AddressRange {
    /// Joins consecutive addresses of a sorted list.
    pub(crate) fn all_of(sorted: impl IntoIterator<Item = Ipv4Addr>) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for address in sorted {
            match ranges.last_mut() {
                Some(range) if range.last.to_bits().checked_add(1) == Some(address.to_bits()) => {
                    range.last = address;
                }
                _ => ranges.push(Self { first: address, last: address }),
            }
        }
        ranges
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last } = self;
        if first == last { write!(f, "{first}") } else { write!(f, "{first}-{last}") }
    }
}

impl Serialize for AddressRange {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}
