//! Adapts a router to what changes while it runs: links, layouts, zones, BFD and learned routes.

use super::groups::Groups;
use crate::frame::{AttachmentId, LinkNumber};
use crate::nf::topology::Topology;
use crate::port::LinkStatus;
use crate::router::interface::Interface;
use crate::router::layout::{BfdStanding, Layout};
use crate::router::neighbours::{Room, Station};
use crate::router::{ChainAddresses, MTU_USUAL, Output, Role, Vrf};
use nearstate_placement::Side;
use nearstate_store::{Address, Time};
use std::sync::Arc;

/// Shortest time between two reports of changed learned routes. Each ends the kernel's lines.
const LEARNED_CHANGES_MS: u64 = 1000;

/// The changes of the forwarding table that a router has reported.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LearnedChanges {
    seen: u64,
    not_before: Time,
}

impl Vrf {
    /// Replaces the addresses of the chain after a change of the settings. The router announces the
    /// new ones.
    pub(in crate::router) fn set_chain_addresses(&mut self, chain: ChainAddresses) {
        let ChainAddresses { mut external, mut services, answers_pcp } = chain;
        external.sort_unstable();
        services.sort_unstable();
        // Source NAT has addresses on the inside, which may be those of the router.
        let is_inside = |address: &&Address| external.binary_search(address).is_err();
        self.sources = services.iter().filter(is_inside).copied().collect();
        external.extend(&self.sources);
        external.sort_unstable();
        let is_new = external != self.external;
        (self.external, self.services, self.answers_pcp) = (external, services, answers_pcp);
        self.find_shared_addresses();
        if is_new {
            self.route_changes += 1;
            self.groups = Groups::new(&self.layout, &self.external);
            self.choose_error_sources();
        }
    }

    fn find_shared_addresses(&mut self) {
        self.shares_inside = self.sources.iter().any(|source| self.is_own(source));
        self.shares_external = self.layout.own.iter().any(|own| self.is_of_chain(&own.address));
    }

    /// Follows the zones and uplinks of a new chain.
    pub(in crate::router) fn set_topology(&mut self, topology: Topology) {
        let is_new = !self.topology.routes_like(&topology);
        self.topology = topology;
        if is_new {
            self.derive_interfaces();
        }
        self.adopt_probes();
        self.follow_gateways();
    }

    /// Follows a new configuration. The router keeps what it knows about unchanged attachments.
    #[doc(hidden)]
    pub fn adopt(&mut self, layout: Arc<Layout>) {
        if self.is_plain {
            // From now on the note may count.
            for output in &mut self.output {
                if let Output::Send(frame, _) = output {
                    frame.note_attachment(frame.side.into());
                }
            }
        }
        self.neighbours.grow(Room::of(self.tenant, &layout));
        let before = core::mem::replace(&mut self.layout, layout.clone());
        let place = |layout: &Layout, id| layout.attachment(id).map(|it| (it.link, it.vlan));
        self.neighbours.keep_learned(|id| place(&before, id) == place(&layout, id));
        for attachment in layout.attachments() {
            for fixed in &attachment.config.neighbours {
                let station = Station::new(attachment.id, fixed.address.into());
                self.neighbours.add_static(station, fixed.mac);
            }
        }
        self.elections.keep(|id| place(&before, id) == place(&layout, id));
        if self.role == Role::First {
            self.sessions.adopt(&layout);
            self.advertising.adopt(&before, &layout);
        }
        self.groups = Groups::new(&layout, &self.external);
        self.find_shared_addresses();
        self.derive_interfaces();
        self.watch_next_hops();
    }

    /// Derives everything that depends on both the layout and the topology.
    pub(in crate::router) fn derive_interfaces(&mut self) {
        let layout = &self.layout;
        let topology = &self.topology;
        let derive = |id: AttachmentId| {
            let known = self.interfaces.get(usize::from(id.0));
            let is_node_mac_delivered = known.is_some_and(|it| it.is_node_mac_delivered);
            Interface { is_node_mac_delivered, ..Interface::new(id, layout, topology) }
        };
        let interfaces: Vec<Interface> = layout.ids().map(derive).collect();
        let learns_on = |side| {
            layout.learning.iter().any(|id| interfaces[usize::from(id.0)].side == Some(side))
                || self.table().is_some() && interfaces.iter().any(|it| it.side == Some(side))
        };
        self.learns = [Side::Inside, Side::Outside].map(learns_on);
        let named = |name: &str| layout.named(name).map(|attachment| attachment.id);
        self.uplinks = topology.uplinks.iter().map(|uplink| named(&uplink.attachment)).collect();
        self.has_one_side = layout.has_one_side;
        self.has_topology =
            self.has_one_side || topology.zones.is_some() || !topology.uplinks.is_empty();
        self.is_plain = layout.is_plain();
        self.notes_links = layout.has_further_links();
        self.interfaces = interfaces;
        self.route_changes += 1;
        self.derive_mtus();
        self.choose_error_sources();
        self.follow_duties();
    }

    /// Sets the state of an interface, and returns whether that is new. A configured MTU stays in
    /// force if it is lower.
    pub(in crate::router) fn set_link(&mut self, link: LinkNumber, status: LinkStatus) -> bool {
        let known = &mut self.links[usize::from(link.0)];
        let status = LinkStatus { mtu: status.mtu.or(known.mtu), ..status };
        let is_new = core::mem::replace(known, status) != status;
        if is_new {
            self.derive_mtus();
            self.follow_duties();
            self.neighbours.change_all();
        }
        is_new
    }

    /// Takes the state of all interfaces from another VRF.
    pub(super) fn copy_links(&mut self, other: &Self) {
        for link in other.layout.link_numbers() {
            self.set_link(link, other.links[usize::from(link.0)]);
        }
    }

    fn derive_mtus(&mut self) {
        for interface in &mut self.interfaces {
            let link = self.links[usize::from(interface.link.0)];
            interface.set_link_mtu(link.mtu.unwrap_or(MTU_USUAL));
            interface.is_down = link.is_down;
        }
        // A connection that leaves by one attachment has most often come by one of these.
        let counts = |it: &&Interface| it.side == Some(Side::Outside) || it.id.0 == 0;
        let narrowest = self.interfaces.iter().filter(counts).map(|it| it.mtu).min();
        for interface in &mut self.interfaces {
            let shorter = interface.mtu.min(narrowest.unwrap_or(MTU_USUAL));
            interface.clamp_mss_to =
                (self.layout.clamps_mss && shorter < MTU_USUAL).then_some(shorter);
        }
    }

    /// Starts again after a link has returned. Its switch has forgotten the multicast groups, and
    /// other devices may have the addresses of its neighbours now.
    pub(in crate::router) fn on_link_return(&mut self) {
        self.groups.report_again();
        self.neighbours.doubt_all();
    }

    /// Follows what other threads have found. Call this several times a second.
    pub(crate) fn follow(&mut self, now: Time) {
        if self.has_new_next_hops() {
            self.watch_next_hops();
        }
        self.follow_gateways();
        let changes = self.layout.exchange.as_ref().map_or(0, |exchange| exchange.fib.changes());
        let changes = changes + self.table().map_or(0, |table| table.changes());
        if changes != self.learned_changes.seen && now >= self.learned_changes.not_before {
            let not_before = now.plus_ms(LEARNED_CHANGES_MS);
            self.learned_changes = LearnedChanges { seen: changes, not_before };
            self.route_changes += 1;
        }
    }

    /// Avoids the gateways behind dead links and BFD sessions, and tells the chain's uplinks.
    pub(in crate::router) fn follow_gateways(&mut self) {
        let Self { layout, interfaces, gateways, .. } = self;
        let has_changed = gateways.cut(|station| {
            let has_failed = |it: &crate::router::layout::Gateway| {
                it.has_bfd && it.status.bfd() == BfdStanding::Down
            };
            interfaces[usize::from(station.attachment.0)].is_down
                || layout.gateway(station).is_some_and(has_failed)
        });
        if has_changed {
            self.choose_gateways();
        }
        self.report_uplinks();
    }

    /// Lets a copy decide as the routers of the packet threads do now.
    #[doc(hidden)]
    pub fn catch_up(&mut self, layout: Arc<Layout>) {
        self.adopt(layout.clone());
        for link in layout.link_numbers() {
            self.set_link(link, layout.board.link(link));
        }
        self.believe_reports();
        self.follow_gateways();
    }
}
