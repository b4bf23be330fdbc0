//! An entry that counts units, and refuses one above a bound.

use crate::nf::Changes;
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{Bucket, Condition, Entry, Fill, Key, Value, Write};

/// The owner looks so often whether a count is zero, and can go.
pub(crate) const TTL_S: u32 = 15;
/// The bound in every count's bucket. See [`add_one`].
const BOUND: u32 = u32::MAX;

pub(crate) fn empty() -> Value {
    Bucket::new(BOUND.into(), 0).encode()
}

pub(crate) fn put(key: Key, value: Value) -> Write {
    Write::Put { key, value, fill: Fill::default(), ttl_s: TTL_S }
}

/// Requests that a bucket is created, or requires that it still exists.
pub(crate) fn provide(key: Key, create: Option<Write>, changes: &mut Changes) {
    changes.conditions.push(create.map_or(Condition::Present(key), |_| Condition::Absent(key)));
    changes.writes.extend(create);
}

/// Returns the writes that raise a count, or fail if it has reached `most`.
pub(crate) fn add_one(count: Key, most: u32) -> [Write; 2] {
    // The transaction brings its own bound, so a new limit needs no change of a busy entry.
    let excess = i64::from(BOUND - most);
    [Bucket::add(count, excess + 1), Bucket::add(count, -excess)]
}

pub(crate) fn end(key: &Key, entry: &Entry, ending: &mut Ending) {
    let is_zero = Bucket::decode(&entry.value).level == 0;
    ending.writes.push(if is_zero { Write::Delete(*key) } else { put(*key, entry.value) });
}
