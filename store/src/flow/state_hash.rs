//! The hash of a flow machine's state, by which replicas and copies of files are compared.
//!
//! Replicas of different releases compare their hashes, so the result must never change. The
//! function is public, and senders of packets can make it collide. Tables do not use it.

use super::{FlowMachine, pool_change, snapshot_format};
use crate::Entry;
use crate::key::Value;
use crate::splitmix::{fold, splitmix64};

/// The numbers that [`hash`] mixes into its words.
pub(super) const MASKS: [u64; 5] = masks(0x6e65_6172_7374_6174);

const fn masks(mut state: u64) -> [u64; 5] {
    let mut masks = [0; 5];
    let mut at = 0;
    while at < masks.len() {
        masks[at] = splitmix64(&mut state);
        at += 1;
    }
    masks
}

/// Hashes five words.
pub(super) const fn hash([a, b, c, d, e]: [u64; 5]) -> u64 {
    let mixed = fold(a ^ MASKS[0], b ^ MASKS[1]) ^ e;
    let second = fold(c ^ MASKS[2], d ^ MASKS[3]);
    fold(mixed ^ MASKS[4], mixed.rotate_left(29) ^ second ^ MASKS[0].rotate_left(32))
}

impl FlowMachine {
    /// Scans the entries and sums their hashes, independent of their order. Adds the hash of the
    /// other state and of each large value, in their snapshot format.
    pub(super) fn hash_state(&self) -> u64 {
        let mut sum = 0_u64;
        for (key, entry, life) in self.table.iter_living() {
            let Entry { value: Value(v), version, slot } = entry;
            let meta = version.0 << 16 | u64::from(slot.0);
            let first = hash([v[0], v[1], v[2], v[3], meta]);
            let second = hash([v[4], v[5], v[6], v[7], first]);
            let third = hash([life.to_word(), second, 0, 0, 0]);
            sum = sum.wrapping_add(hash(key.0) ^ third.rotate_left(1));
        }
        let rest = [
            snapshot_format::write_meta(&self.meta()),
            self.pools_section(),
            snapshot_format::write_memory(self.memory.iter()),
            snapshot_format::write_moves(&self.moving),
        ];
        // Replicas of release 0.1 hash the founding pools like this as well.
        let pools = (self.specs.version() > 0).then(|| pool_change::encode_pools(&self.specs));
        let tenants = (!self.tenants.is_empty()).then(|| self.tenants.section());
        for bytes in rest.into_iter().chain(pools).chain(tenants) {
            sum = hash([sum, u64::from(crc32fast::hash(&bytes)), 0, 0, 0]);
        }
        self.large.checksums().fold(sum, |sum, crc| hash([sum, crc.into(), 1, 0, 0]))
    }
}
