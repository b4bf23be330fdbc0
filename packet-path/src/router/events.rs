//! Tells the VRFs what changes while the router runs. Events of links concern all tenants.

use super::vrf::presence::Presence;
use super::{ChainAddresses, Router, Vrf};
use crate::frame::{AttachmentId, FramePool, LinkNumber};
use crate::nf::topology::Topology;
use crate::port::LinkStatus;

use nearstate_store::Time;

impl Router {
    /// Follows what other threads have found. Call this several times a second.
    pub(crate) fn follow(&mut self, now: Time) {
        self.own.follow(now);
        if self.has_customers() {
            self.tell_some_tenants(Vrf::has_new_next_hops, Vrf::watch_next_hops);
        }
    }

    /// Tells the node's other threads which next hops of all tenants are silent.
    pub(crate) fn report_silent_hops(&self) {
        if self.own.role == super::Role::First {
            self.own.layout.board.set_silent_hops(self.vrfs().flat_map(Vrf::silent_hops));
        }
    }

    /// Replaces the addresses of the chain after a change of the settings. The router announces the
    /// new ones.
    pub fn set_chain_addresses(&mut self, chain: ChainAddresses) {
        self.own.set_chain_addresses(chain);
    }

    /// Follows the zones and uplinks of a new chain.
    pub fn set_topology(&mut self, topology: Topology) {
        self.own.set_topology(topology);
    }

    /// Sets the state of an interface. A configured MTU stays in force if it is lower.
    pub(crate) fn set_link(&mut self, link: LinkNumber, status: LinkStatus) {
        if self.own.set_link(link, status) {
            let status = self.own.links[usize::from(link.0)];
            self.transports.forget();
            self.tell_tenants(|vrf| {
                vrf.set_link(link, status);
                vrf.follow_gateways();
            });
        }
    }

    #[cfg(test)]
    pub(crate) fn set_link_mtu(&mut self, side: nearstate_placement::Side, mtu: usize) {
        self.set_link(side.into(), LinkStatus { mtu: Some(mtu), is_down: false });
    }

    /// Starts again after a link has returned.
    #[doc(hidden)]
    pub fn on_link_return(&mut self) {
        self.own.doubt_elections(Time(0));
        self.own.on_link_return();
        self.tell_tenants(Vrf::on_link_return);
    }

    /// Announces the shared addresses on all attachments, unless this node is hidden or muted.
    pub fn announce(&mut self, pool: &mut FramePool) {
        self.tell_tenants(Vrf::begin_announcing);
        self.own.announce(pool);
    }

    /// Sets whether the node can forward packets. Call this about once a second: other nodes must
    /// answer before the next call.
    pub fn set_passable(&mut self, is_passable: bool, pool: &mut FramePool) {
        let before = self.own.presence;
        self.follow_passability(is_passable, pool);
        if (before, self.own.presence) != (Presence::Visible, Presence::Visible) {
            let presence = self.own.presence;
            self.tell_tenants(|vrf| {
                // The answer of another node makes a switch turn to it in each VLAN.
                vrf.probing =
                    (presence == Presence::Probing && !vrf.elects()).then_some(AttachmentId(0));
                vrf.presence = presence;
            });
        }
    }

    fn follow_passability(&mut self, is_passable: bool, pool: &mut FramePool) {
        match (is_passable, self.own.presence) {
            (true, Presence::Visible) => {}
            (true, _) => {
                self.own.presence = Presence::Visible;
                self.announce(pool);
            }
            (false, before) => {
                self.own.presence = match before {
                    Presence::Hidden => Presence::Rechecking,
                    _ => Presence::Probing,
                };
                if before == Presence::Rechecking {
                    // No other node has answered, so this node takes the address back.
                    self.announce(pool);
                }
                // With an election, the hellos of the active node tell of it.
                self.own.probing = (!self.own.elects()).then_some(AttachmentId(0));
                self.own.go_on_announcing(pool);
            }
        }
    }
}
