//! Adapts a router to links that change while it runs.

use crate::router::{MTU_USUAL, Router};
use nearstate_placement::Side;

impl Router {
    /// Sets the MTU of a side's link. A configured MTU stays in force if it is lower.
    pub(crate) fn set_link_mtu(&mut self, side: Side, mtu: usize) {
        self.interfaces[side as usize].set_link_mtu(mtu);
        let shorter = self.interfaces[0].mtu.min(self.interfaces[1].mtu);
        let clamps_mss = self.interface(side).clamps_mss;
        self.clamp_mss_to = (clamps_mss && shorter < MTU_USUAL).then_some(shorter);
    }

    /// Starts again after a link has returned. Its switch has forgotten the multicast groups, and
    /// other devices may have the addresses of its neighbours now.
    pub(crate) fn on_link_return(&mut self) {
        self.groups.report_again();
        self.neighbours.doubt_all();
    }
}
