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

    /// Reports the multicast groups again. A switch forgets them when its port goes down.
    pub(crate) fn report_groups_again(&mut self) {
        self.groups.report_again();
    }
}
