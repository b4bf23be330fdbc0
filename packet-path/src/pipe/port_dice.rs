//! Random numbers for the ports of new flows, which outsiders cannot predict (RFC 6056).

use siphasher::sip::SipHasher13;

/// A keyed hash of a counter. Each hash gives two numbers.
#[derive(Debug)]
pub(super) struct PortDice {
    hasher: SipHasher13,
    hashes: u64,
    /// The unused half of the last hash.
    spare: Option<u32>,
}

impl PortDice {
    pub(super) fn new(seed: u64, client: u64) -> Self {
        Self { hasher: SipHasher13::new_with_keys(seed, client), hashes: 0, spare: None }
    }

    /// Returns the next number.
    #[inline]
    pub(super) fn roll(&mut self) -> u32 {
        self.spare.take().unwrap_or_else(|| {
            self.hashes = self.hashes.wrapping_add(1);
            let hash = self.hasher.hash(&self.hashes.to_le_bytes());
            self.spare = Some((hash >> 32) as u32);
            hash as u32
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn numbers_do_not_repeat_within_a_pipe_or_between_pipes() {
        let rolls = |(seed, client)| {
            let mut dice = PortDice::new(seed, client);
            (0..100).map(move |_| dice.roll())
        };
        let all: BTreeSet<u32> = [(1, 1), (1, 2), (2, 1)].into_iter().flat_map(rolls).collect();
        assert_eq!(all.len(), 300);
    }
}
