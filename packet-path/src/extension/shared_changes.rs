//! Adds to the transaction that the functions of a chain share.
//!
//! The built-in functions alone always fit. A function of another program may have used their room.

use super::halt::Halt;
use crate::nf::Changes;
use crate::verdict::DropReason;

/// Adds what `fill` requests. Drops the packet if the transaction has no room for it.
#[inline(always)]
pub(crate) fn append<T>(
    shared: &mut Changes,
    fill: impl FnOnce(&mut Changes) -> T,
) -> Result<T, Halt> {
    let is_first = shared.conditions.is_empty() && shared.writes.is_empty();
    let mut apart = None;
    let filled = fill(if is_first { &mut *shared } else { apart.insert(Changes::default()) });
    apart.as_ref().map_or(Ok(()), |more| merge(shared, more)).map(|()| filled)
}

#[inline(never)]
fn merge(shared: &mut Changes, more: &Changes) -> Result<(), Halt> {
    let conditions = shared.conditions.try_extend_from_slice(&more.conditions);
    conditions.and_then(|()| shared.writes.try_extend_from_slice(&more.writes)).map_err(|_| {
        // A function that ignores the error must not commit a part of the changes.
        shared.clear();
        DropReason::StoreRefused.into()
    })
}
