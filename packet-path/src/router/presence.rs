//! Hides a node from its neighbours while it cannot forward packets: its other link is down, or it
//! is cut off from the other nodes.
//!
//! All nodes share an Ethernet address, and a switch sends frames to the port that sent from it
//! last. A node that cannot forward packets sends a request for the router's own address. If
//! another node answers, the switch sends all frames to that node. The first node then answers no
//! requests until it can forward again. If no node answers, or the other node stops answering, this
//! node stays visible.

use crate::frame::{AttachmentId, FramePool};
use crate::router::Router;

/// Visibility of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Presence {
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
    pub(super) fn is_hidden(self) -> bool {
        matches!(self, Self::Hidden | Self::Rechecking)
    }

    /// Records that another node has sent a frame from the shared address.
    pub(super) fn on_other_node(&mut self) {
        if *self != Self::Visible {
            *self = Self::Hidden;
        }
    }
}

impl Router {
    /// Stops or allows announcements. A node with a stalled thread may miss the answers of other
    /// nodes, and must not take the address back for that.
    pub(crate) const fn set_muted(&mut self, is_muted: bool) {
        self.is_muted = is_muted;
    }

    /// Sets whether the node can forward packets. Call this about once a second: other nodes must
    /// answer before the next call.
    pub fn set_passable(&mut self, is_passable: bool, pool: &mut FramePool) {
        let before = self.presence;
        self.follow_passability(is_passable, pool);
        if (before, self.presence) != (Presence::Visible, Presence::Visible) {
            let presence = self.presence;
            self.tell_tenants(|router| {
                // The answer of another node makes a switch turn to it in each VLAN.
                router.probing = (presence == Presence::Probing).then_some(AttachmentId(0));
                router.presence = presence;
            });
        }
    }

    fn follow_passability(&mut self, is_passable: bool, pool: &mut FramePool) {
        match (is_passable, self.presence) {
            (true, Presence::Visible) => {}
            (true, _) => {
                self.presence = Presence::Visible;
                self.announce(pool);
            }
            (false, before) => {
                self.presence = match before {
                    Presence::Hidden => Presence::Rechecking,
                    _ => Presence::Probing,
                };
                if before == Presence::Rechecking {
                    // No other node has answered, so this node takes the address back.
                    self.announce(pool);
                }
                self.probing = Some(AttachmentId(0));
                self.go_on_announcing(pool);
            }
        }
    }
}
