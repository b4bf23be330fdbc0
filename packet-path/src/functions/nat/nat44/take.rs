//! The request for an external port, which names the rows of the flow's pool and uplinks.

use super::{Inside, Nat};
use nearstate_placement::FlowTuple;
use nearstate_store::{Take, Wish};

impl<I: Inside> Nat<I> {
    /// Returns the request for an external port, for a flow with its external protocol.
    #[inline]
    pub(crate) fn take(&self, flow: &FlowTuple, wish: Wish) -> Take {
        self.take_like(flow, flow.source.port, wish)
    }

    /// Does the same for any port of the flow's host.
    #[inline(always)]
    pub(super) fn take_like(&self, flow: &FlowTuple, like_port: u16, wish: Wish) -> Take {
        let FlowTuple { protocol, source, .. } = *flow;
        let holder = self.pool.holder_of(&source.address);
        // The pipe replaces `dice` by a random number.
        let take = Take { pool: self.pool.nat(), protocol, holder, like_port, dice: 0, wish };
        if self.pools.is_none() && self.uplinks.is_none() { take } else { self.narrow(take, flow) }
    }

    /// Keeps a take from other pools, and from uplinks that are down unless that leaves no row.
    #[inline(never)]
    fn narrow(&self, take: Take, flow: &FlowTuple) -> Take {
        let allowed = self.pools.as_ref().map_or(u64::MAX, |pools| pools.of(flow).rows);
        let avoided = !allowed | self.uplinks.as_ref().map_or(0, |it| it.avoided_among(allowed));
        let take = if avoided == 0 { take } else { take.avoiding(avoided as u16) };
        let preferred =
            self.uplinks.as_ref().map_or(0, |it| it.preferred_for(&take.holder, !avoided));
        if preferred == 0 {
            return take;
        }
        let left = (0..u16::BITS).filter(|row| avoided >> row & 1 == 0).enumerate();
        take.preferring(left.fold(0, |all, (at, row)| all | ((preferred >> row) as u16 & 1) << at))
    }
}
