//! Finds the range of ports that an endpoint lies in.

use core::ops::RangeInclusive;
use nearstate_store::{Address, Endpoint};

/// Consecutive ports of one address and protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct EndRange {
    pub protocol: u8,
    pub first: Endpoint,
    pub last_port: u16,
}

impl EndRange {
    pub const fn new(protocol: u8, address: Address, ports: &RangeInclusive<u16>) -> Self {
        Self {
            protocol,
            first: Endpoint { address, port: *ports.start() },
            last_port: *ports.end(),
        }
    }

    pub fn holds(&self, protocol: u8, end: &Endpoint) -> bool {
        (self.protocol, self.first.address) == (protocol, end.address)
            && (self.first.port..=self.last_port).contains(&end.port)
    }
}

/// Ranges, each with the port that stands for all of it. Those that overlap are joined.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct EndRanges(Vec<(EndRange, u16)>);

impl FromIterator<(EndRange, u16)> for EndRanges {
    fn from_iter<I: IntoIterator<Item = (EndRange, u16)>>(all: I) -> Self {
        let mut all = Vec::from_iter(all);
        all.sort_unstable();
        all.dedup_by(|(next, _), (kept, _)| {
            let overlaps = kept.holds(next.protocol, &next.first);
            if overlaps {
                kept.last_port = kept.last_port.max(next.last_port);
            }
            overlaps
        });
        Self(all)
    }
}

impl EndRanges {
    /// Returns the endpoint that stands for this one, if a range has it.
    #[inline]
    pub fn leader(&self, protocol: u8, end: &Endpoint) -> Option<Endpoint> {
        if self.0.is_empty() {
            return None;
        }
        self.search(protocol, end).map(|port| Endpoint { port, ..*end })
    }

    #[inline]
    pub fn has(&self, protocol: u8, end: &Endpoint) -> bool {
        self.leader(protocol, end).is_some()
    }

    #[cold]
    fn search(&self, protocol: u8, end: &Endpoint) -> Option<u16> {
        let later = self.0.partition_point(|(it, _)| (it.protocol, it.first) <= (protocol, *end));
        let (range, port) = self.0.get(later.checked_sub(1)?)?;
        range.holds(protocol, end).then_some(*port)
    }

    /// Returns the ranges in order.
    pub fn all(&self) -> impl Iterator<Item = EndRange> {
        self.0.iter().map(|(range, _)| *range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_inside_another_one_hides_none_of_its_ports() {
        let end = |port| Endpoint::v4([10, 0, 0, 1], port);
        let range = |ports| (EndRange::new(6, end(0).address, &ports), 1);
        let all = EndRanges::from_iter([9..=9, 3..=4, 2..=6, 6..=7].map(range));
        let found = (0..12).filter(|port| all.has(6, &end(*port)));
        assert_eq!(Vec::from_iter(found), [2, 3, 4, 5, 6, 7, 9]);
        assert!(!all.has(17, &end(9)) && !all.has(6, &Endpoint::v4([10, 0, 0, 2], 9)));
    }
}
