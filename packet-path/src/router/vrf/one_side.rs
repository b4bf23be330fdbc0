//! A router with one interface, on which both the clients and the backends of a balancer arrive.
//!
//! The chain still has two sides. All services have source NAT, so the destination tells the side:
//! clients send to a service, and backends to an address of source NAT.

use crate::frame::Frame;
use crate::router::tenants::ip_bytes;
use crate::router::{Vrf, destination};
use nearstate_placement::Side;
use nearstate_store::Address;

impl Vrf {
    pub(super) fn side_by_destination(&self, to: &Address) -> Side {
        let is_of_client = self.is_external(to) && self.sources.binary_search(to).is_err();
        if is_of_client { Side::Outside } else { Side::Inside }
    }

    /// Gives a frame without a tag the side from which the chain sees it come.
    #[inline(never)]
    pub(super) fn sort_by_destination(&self, frame: &mut Frame) {
        if ip_bytes(frame).is_some() {
            frame.side = self.side_by_destination(&destination(frame));
        }
    }

    /// Returns the side of the attachments that carry the packets of a side of the chain.
    #[inline]
    pub(super) const fn carrying_side(&self, side: Side) -> Side {
        if self.has_one_side { Side::Inside } else { side }
    }
}
