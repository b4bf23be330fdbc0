//! Warnings before a subscriber or a slot has used up its port blocks.
//!
//! Each record of a block that is given out says how many blocks its holder and its slot have then
//! ([`crate::pools::block_journal`]). The owner of the shard logs a warning at four fifths: once an
//! hour for each holder and pool, and at most [`WARNINGS_MAX`] an hour.

use crate::key::Address;
use crate::pools::block_journal::{BlockRecord, BlockShare};
use crate::types::PoolId;
use std::collections::BTreeMap;

/// Between two warnings about one holder or pool.
const AGAIN_MS: u64 = 3_600_000;
/// Warnings of one shard within that time.
pub(crate) const WARNINGS_MAX: usize = 32;

/// What a warning is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Holder(PoolId, [u8; 16]),
    Pool(PoolId),
}

/// See the module's text.
#[derive(Debug, Default)]
pub(crate) struct PortWarnings {
    /// When each was warned of, in the shard's time.
    told_ms: BTreeMap<Subject, u64>,
}

impl PortWarnings {
    /// What is to be logged because of a record.
    pub(crate) fn judge(&mut self, record: &BlockRecord) -> Vec<String> {
        let BlockRecord { pool, slot, holder, of_holder, of_slot, time_ms, is_given, .. } = *record;
        let mut said = Vec::new();
        if !is_given {
            return said;
        }
        if of_holder.is_nearly_used_up() && self.may_tell(Subject::Holder(pool, holder), time_ms) {
            let BlockShare { held, of } = of_holder;
            let holder = Address::from_octets(holder).ip();
            said.push(format!(
                "{holder} has {held} of the {of} port blocks that it can have, and will be refused \
                 new flows when it has used them up: raise `port_blocks_per_subscriber`, or give \
                 the NAT more `addresses` if {slot} has few free blocks; `nearstate nat \
                 subscribers` shows its ports"
            ));
        }
        if of_slot.is_nearly_used_up() && self.may_tell(Subject::Pool(pool), time_ms) {
            let BlockShare { held, of } = of_slot;
            said.push(format!(
                "{held} of the {of} port blocks of {slot} in {pool} are in use, and its hosts will \
                 be refused new flows when all are: give the NAT more `addresses`; `nearstate nat \
                 pools` tells how full it is"
            ));
        }
        if !said.is_empty() && self.told_ms.len() == WARNINGS_MAX {
            said.push("there may be more such warnings; they are left out for an hour".to_owned());
        }
        said
    }

    /// Whether this is to be said now; then it is noted.
    fn may_tell(&mut self, subject: Subject, now_ms: u64) -> bool {
        self.told_ms.retain(|_, told_ms| now_ms < *told_ms + AGAIN_MS);
        let may = self.told_ms.len() < WARNINGS_MAX && !self.told_ms.contains_key(&subject);
        if may {
            self.told_ms.insert(subject, now_ms);
        }
        may
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::SlotId;

    const fn share(held: u32, of: u32) -> BlockShare {
        BlockShare { held, of }
    }

    fn record(time_ms: u64, last: u8, of_holder: BlockShare, of_slot: BlockShare) -> BlockRecord {
        BlockRecord {
            time_ms,
            pool: PoolId(0),
            slot: SlotId(17),
            first: ([198, 19, 0, 7].into(), 1088),
            holder: Address::v4([10, 0, 0, last]).octets(),
            is_given: true,
            of_holder,
            of_slot,
        }
    }

    #[test]
    fn a_host_and_a_pool_are_warned_of_once_an_hour_before_they_run_out() {
        let mut warnings = PortWarnings::default();
        let mut judge = |record| warnings.judge(&record);
        assert!(judge(record(5, 7, share(102, 128), share(110, 252))).is_empty());
        let said = judge(record(5, 7, share(103, 128), share(111, 252)));
        assert!(said[0].starts_with("10.0.0.7 has 103 of the 128 port blocks"), "{said:?}");
        assert_eq!(said.len(), 1);
        assert!(judge(record(6, 7, share(104, 128), share(112, 252))).is_empty(), "once");
        let said = judge(record(7, 8, share(1, 128), share(202, 252)));
        assert!(said[0].starts_with("202 of the 252 port blocks of slot-17 in pool-0"), "{said:?}");
        let later = record(5 + AGAIN_MS, 7, share(128, 128), share(203, 252));
        assert!(judge(BlockRecord { is_given: false, ..later }).is_empty());
        assert_eq!(judge(later).len(), 1);
        // A holder that may have one block has all of them at once.
        assert!(judge(record(9, 9, share(1, 1), share(2, 252))).is_empty());
    }

    #[test]
    fn there_are_so_many_warnings_an_hour_and_the_last_says_so() {
        let mut warnings = PortWarnings::default();
        let said: Vec<_> = (0..100)
            .map(|last| warnings.judge(&record(1, last, share(4, 4), share(9, 252))))
            .collect();
        assert!(said[..WARNINGS_MAX - 1].iter().all(|said| said.len() == 1));
        assert_eq!(said[WARNINGS_MAX - 1].len(), 2);
        assert!(said[WARNINGS_MAX..].iter().all(Vec::is_empty));
        assert_eq!(warnings.judge(&record(1 + AGAIN_MS, 1, share(4, 4), share(9, 252))).len(), 1);
    }
}
