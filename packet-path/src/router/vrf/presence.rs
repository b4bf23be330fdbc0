//! Hides a node from its neighbours while it cannot forward packets: its other link is down, or it
//! is cut off from the other nodes.
//!
//! All nodes share an Ethernet address, and a switch sends frames to the port that sent from it
//! last. A node that cannot forward packets sends a request for the router's own address. If
//! another node answers, the switch sends all frames to that node. The first node then answers no
//! requests until it can forward again. If no node answers, or the other node stops answering, this
//! node stays visible. With an election, the hellos of a fit node take the place of the answers.

use crate::router::Vrf;

/// Visibility of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::router) enum Presence {
    /// The node can forward packets.
    #[default]
    Visible,
    /// The node cannot forward packets, and looks for another node.
    Probing,
    /// The node cannot forward packets, and another node has answered.
    Hidden,
    /// As [`Presence::Hidden`], and the node checks whether the other node still answers.
    Rechecking,
}

impl Presence {
    pub(in crate::router) fn is_hidden(self) -> bool {
        matches!(self, Self::Hidden | Self::Rechecking)
    }

    /// Records that another node has sent a frame from the shared address.
    pub(in crate::router) fn on_other_node(&mut self) {
        if *self != Self::Visible {
            *self = Self::Hidden;
        }
    }
}

impl Vrf {
    /// Stops or allows announcements. A node with a stalled thread may miss the answers of other
    /// nodes, and must not take the address back for that.
    pub(crate) const fn set_muted(&mut self, is_muted: bool) {
        self.is_muted = is_muted;
    }
}
