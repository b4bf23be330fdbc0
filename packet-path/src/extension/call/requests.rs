//! The transaction that the built-in functions and their parts share in the slot of the flow.
//!
//! The built-in functions alone always fit. A function of another program may have used their room.

use super::Call;
use crate::extension::halt::Halt;
use crate::nf::decisions::Decisions;
use crate::nf::state_key::KeyKind;
use crate::nf::{Changes, key_in};
use crate::verdict::DropReason;
use nearstate_store::{Condition, Key, Value, Write};

/// The value and the lifetime that a function wants to write.
#[derive(Debug)]
pub(crate) struct Requested<'a> {
    pub(crate) value: &'a mut Value,
    pub(crate) ttl_s: u32,
}

impl Call<'_> {
    /// Returns what the firewall and the balancer have decided in this pass so far.
    #[inline]
    pub(crate) const fn decisions(&mut self) -> &mut Decisions {
        &mut self.decisions
    }

    /// Whether the packet waits for a commit, and then passes again.
    #[inline]
    pub(crate) fn has_requests(&self) -> bool {
        !self.output.changes.is_empty()
    }

    /// Adds what `fill` requests. Drops the packet if the transaction has no room for it.
    #[inline(always)]
    pub(crate) fn request<T>(&mut self, fill: impl FnOnce(&mut Changes) -> T) -> Result<T, Halt> {
        append(self.output.changes, fill)
    }

    /// Does the same if two writes, these conditions and that of the settings have room. Otherwise
    /// the transaction is not empty, so the packet can ask again after its commit.
    #[inline]
    pub(crate) fn request_if_room(
        &mut self,
        conditions: usize,
        fill: impl FnOnce(&mut Changes),
    ) -> bool {
        let changes = &mut *self.output.changes;
        let has_room = changes.conditions.remaining_capacity() > conditions
            && changes.writes.remaining_capacity() >= 2;
        if has_room {
            fill(changes);
        }
        has_room
    }

    /// Returns what a function wants to write under a key.
    pub(crate) fn requested(&mut self, wanted: &Key) -> Option<Requested<'_>> {
        self.output.changes.writes.iter_mut().find_map(|write| match write {
            Write::Put { key, value, ttl_s, .. } if key == wanted => {
                Some(Requested { value, ttl_s: *ttl_s })
            }
            _ => None,
        })
    }

    /// Bounds the lifetime in the requested write of a key.
    pub(crate) fn limit_lifetime(&mut self, wanted: &Key, most_s: u32) {
        for write in &mut self.output.changes.writes {
            if let Write::Put { key, ttl_s, .. } = write
                && key == wanted
            {
                *ttl_s = most_s.min(*ttl_s);
            }
        }
    }

    /// Adds a condition, in the place of an earlier one on the same key.
    pub(crate) fn require(&mut self, new: Condition) -> Result<(), Halt> {
        match self.output.changes.conditions.iter_mut().find(|it| key_in(it) == key_in(&new)) {
            Some(condition) => *condition = new,
            None => self.request(|changes| changes.conditions.push(new))?,
        }
        Ok(())
    }

    /// Returns the first key of a kind that has a condition.
    pub(crate) fn required_key(&self, kind: KeyKind) -> Option<Key> {
        self.output
            .changes
            .conditions
            .iter()
            .map(key_in)
            .copied()
            .find(|key| key.kind() == kind as u8)
    }

    /// Gives each requested entry with one lifetime another one.
    pub(crate) fn replace_lifetime(&mut self, from_s: u32, to_s: u32) {
        for write in &mut self.output.changes.writes {
            if let Write::Put { ttl_s, .. } = write
                && *ttl_s == from_s
            {
                *ttl_s = to_s;
            }
        }
    }
}

#[inline(always)]
pub(super) fn append<T>(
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
