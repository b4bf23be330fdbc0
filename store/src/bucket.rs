//! Buckets: entries with a count that the log keeps within a bound.
//!
//! Limits of connections and rates use them. A condition on the version would make all clients of
//! one limit conflict, so each replica checks the bound when it applies the write.
//!
//! **Invariant:** No write raises a bucket's level above its bound. Test:
//! `a_bucket_refuses_what_exceeds_its_bound_until_it_has_drained`.

use crate::key::{Key, Value};
use crate::write::Write;

/// The offset that marks an addition to a bucket. The released [`Write`] can get no variant.
/// Releases before level 2 refuse this offset, so no log may get it before.
pub(crate) const BUCKET_AT: u8 = 0xb0;

/// The first four words of a bucket's value. The other words are free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bucket {
    /// The count after the last addition.
    pub level: u64,
    /// The highest level.
    pub bound: u64,
    /// The level falls by so much in each millisecond of the shard's time.
    pub drain_per_ms: u64,
    /// The shard's time at the last addition.
    pub added_ms: u64,
}

impl Bucket {
    /// Creates an empty bucket.
    #[must_use]
    pub const fn new(bound: u64, drain_per_ms: u64) -> Self {
        Self { level: 0, bound, drain_per_ms, added_ms: 0 }
    }

    /// Reads the value of an entry.
    #[must_use]
    pub const fn decode(value: &Value) -> Self {
        let [level, bound, drain_per_ms, added_ms, ..] = value.0;
        Self { level, bound, drain_per_ms, added_ms }
    }

    /// Returns the value of an entry with this bucket.
    #[must_use]
    pub const fn encode(self) -> Value {
        Value([self.level, self.bound, self.drain_per_ms, self.added_ms, 0, 0, 0, 0])
    }

    /// Returns the write that adds to the bucket under a key. It does nothing if there is no entry.
    ///
    /// If the amount does not fit, the shard refuses the transaction with
    /// [`crate::Refusal::QuotaReached`]. A negative amount always fits, and stops at level 0.
    #[must_use]
    pub const fn add(key: Key, amount: i64) -> Write {
        Write::Add { key, at: BUCKET_AT, amount }
    }

    /// Whether a write comes from [`Bucket::add`].
    #[must_use]
    pub const fn is_addition(write: &Write) -> bool {
        matches!(write, Write::Add { at: BUCKET_AT, .. })
    }

    /// Returns a bucket's value after an addition at the shard's time. `None` if it does not fit.
    #[must_use]
    pub fn after(value: &Value, amount: i64, time_ms: u64) -> Option<Value> {
        let old = Self::decode(value);
        // Shards have different times, so after a move of the slot the time can be earlier. A full
        // bucket must not wait for the old time then.
        let drained = time_ms.abs_diff(old.added_ms).saturating_mul(old.drain_per_ms);
        let level = old.level.saturating_sub(drained).saturating_add_signed(amount);
        let mut value = *value;
        value.0[..4].copy_from_slice(&Self { level, added_ms: time_ms, ..old }.encode().0[..4]);
        (amount <= 0 || level <= old.bound).then_some(value)
    }
}
