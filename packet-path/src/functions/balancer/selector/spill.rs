//! Passes a new flow on from a backend that has reached its limit of connections.

use super::Request;
use crate::extension::{Call, Halt};
use crate::functions::balancer::choice::Candidates;
use crate::functions::balancer::limits::Limits;
use nearstate_store::splitmix::mix;

/// Most other backends that one packet tries. Each needs a read.
const SPILLS_MAX: usize = 12;
/// After about half a second, a repeated packet tries other ones.
const ROUND_BITS: u32 = 29;

impl Request<'_> {
    /// Returns the method's backend if it has room, or else one of the `others`.
    #[inline(never)]
    pub(super) fn with_room(
        &self,
        call: &mut Call<'_>,
        limits: &Limits,
        first: usize,
        others: Option<Candidates<'_>>,
    ) -> Result<Option<usize>, Halt> {
        // A copy of the packet, or an earlier pass, may have taken the last unit for this flow.
        let held =
            limits.backend_of_unit(call, self.flow)?.and_then(|it| self.table.number_of(&it));
        let is_usable = |it: &usize| *it == first || others.is_some_and(|all| all.contains(*it));
        if let Some(held) = held.filter(is_usable) {
            call.count_commit(limits.spilled, (held != first).into());
            return Ok(Some(held));
        }
        let dice = mix(self.hash() ^ (call.now().0 >> ROUND_BITS));
        let others = others.map(|all| all.without(Some(first)));
        let further = others.into_iter().flat_map(|all| {
            let start = all.by_hash(dice).unwrap_or(0);
            all.circle_from(start).filter(is_usable).take(SPILLS_MAX)
        });
        for backend in core::iter::once(first).chain(further) {
            if limits.has_room(call, self.table, backend)? {
                return Ok(Some(backend));
            }
        }
        Ok(None)
    }
}
