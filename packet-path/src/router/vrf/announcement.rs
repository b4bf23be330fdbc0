//! Announces the shared addresses on each link.
//!
//! All nodes share one Ethernet address. A switch sends frames for it to the port that sent from it
//! last. If that node fails, the switch keeps sending frames there until another node sends from
//! the address. But the other nodes receive nothing, so they have nothing to answer. So the
//! next active node announces the addresses, like a host that takes over an address (RFC 5227
//! section 2.3, RFC 4861 section 7.2.6). Below level 3 all nodes count as active.
//!
//! The first node of a cluster also announces the addresses. Neighbours may still remember the
//! Ethernet address of an earlier gateway, and would send packets there for minutes. They remember
//! each IP address separately, so the node announces each one.

use crate::frame::{AttachmentId, Frame, FramePool};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{self, MacAddress};
use crate::packet::headers::neighbour::{self, NeighbourMessage};
use crate::router::interface::Interface;
use crate::router::messages;
use crate::router::neighbours::Station;
use crate::router::{OUTPUT_MAX, Output, Role, Vrf};
use arrayvec::ArrayVec;
use core::net::Ipv6Addr;
use nearstate_store::{Address, Time};

/// Announced addresses per attachment, the router's own first. Large NAT pools are usually routed
/// to the gateway, so neighbours do not resolve their addresses.
const ANNOUNCED_MAX: usize = 64;

impl Vrf {
    /// Announces the shared addresses on all attachments, unless this node is hidden or muted.
    pub(in crate::router) fn announce(&mut self, pool: &mut FramePool) {
        self.begin_announcing();
        self.go_on_announcing(pool);
    }

    pub(in crate::router) fn begin_announcing(&mut self) {
        self.recheck_elections();
        self.announce_from(AttachmentId(0));
    }

    /// Schedules the announcements of an attachment, and of all later ones.
    pub(in crate::router) fn announce_from(&mut self, first: AttachmentId) {
        self.announcing = Some(self.announcing.map_or(first, |next| next.min(first)));
        self.advertising.begin_again();
    }

    /// Announces, and looks for other nodes, on as many attachments as there is room for.
    pub(in crate::router) fn go_on_announcing(&mut self, pool: &mut FramePool) {
        while let Some(id) = self.announcing {
            let is_over = usize::from(id.0) >= self.interfaces.len();
            if is_over || self.presence.is_hidden() || self.is_muted {
                self.announcing = None;
            } else if self.output.len() + ANNOUNCED_MAX > OUTPUT_MAX || !self.has_room(pool) {
                return;
            } else {
                self.announce_on(id, pool);
                self.announcing = Some(AttachmentId(id.0 + 1));
            }
        }
        while let Some(id) = self.probing.filter(|_| self.has_room(pool)) {
            self.look_for_other_nodes(id, pool);
            let next = AttachmentId(id.0 + 1);
            self.probing = (usize::from(next.0) < self.interfaces.len()).then_some(next);
        }
    }

    fn announce_on(&mut self, id: AttachmentId, pool: &mut FramePool) {
        let layout = self.layout.clone();
        let Interface { source_mac, shared_mac, .. } = *self.interface(id);
        let Some(attachment) = layout.attachment(id).filter(|_| source_mac == shared_mac) else {
            return;
        };
        let addresses = &attachment.config.addresses;
        let mut all = ArrayVec::<Address, ANNOUNCED_MAX>::new();
        let shared =
            addresses.iter().filter(|it| !attachment.config.node_addresses.contains(&it.address));
        let own = shared.map(|own| Address::from(own.address));
        let others = addresses.iter().flat_map(|own| {
            let below = |it: &Address| it.bits() < *own.network.span().start();
            let from = self.external.partition_point(below);
            self.external[from..].iter().copied().take_while(|it| own.network.holds(it))
        });
        for address in own.chain(others) {
            let is_new =
                !all.contains(&address) && layout.routes.is_on_link(Station::new(id, address));
            if is_new && all.try_push(address).is_err() {
                break;
            }
        }
        all.iter().for_each(|address| self.announce_one(id, shared_mac, address, pool));
    }

    /// Announces the addresses that only this node has. A node with another name, and so with
    /// another Ethernet address, may have had them before.
    pub(super) fn announce_node_addresses(&mut self, id: AttachmentId, pool: &mut FramePool) {
        let layout = self.layout.clone();
        let attachment =
            layout.attachment(id).filter(|_| self.role == Role::First && !self.is_standby);
        for address in attachment.iter().flat_map(|it| &it.config.node_addresses) {
            self.announce_one(id, self.interface(id).node_mac, &(*address).into(), pool);
        }
    }

    fn announce_one(
        &mut self,
        on: AttachmentId,
        mac: MacAddress,
        address: &Address,
        pool: &mut FramePool,
    ) {
        let Some(mut frame) = self.take_frame(on, pool) else { return };
        write_announcement(&mut frame, mac, address);
        self.output.push_back(Output::Send(frame, Time(u64::MAX)));
    }

    /// Sends a request for the router's own address. Every other visible node answers.
    fn look_for_other_nodes(&mut self, on: AttachmentId, pool: &mut FramePool) {
        let interface = *self.interface(on);
        // From the shared address, the request would draw the traffic to this node.
        if interface.has_one_mac() {
            return;
        }
        let Some(mut frame) = self.take_frame(on, pool) else { return };
        let own = interface.v4.unwrap_or(interface.v6);
        messages::write_request(&mut frame, interface.node_mac, interface.shared_mac, own, None);
        self.output.push_back(Output::Send(frame, Time(u64::MAX)));
    }
}

/// Writes the announcement of one address.
pub fn write_announcement(frame: &mut Frame, mac: MacAddress, address: &Address) {
    if let Some(own) = address.ipv4() {
        messages::write_arp_request(frame, mac, (own, mac), own, None);
    } else {
        let own = Ipv6Addr::from(address.octets());
        let all = neighbour::ALL_NODES;
        let flags = neighbour::FROM_ROUTER | neighbour::OVERRIDE;
        let announcement = NeighbourMessage { asks: false, target: own, mac: Some(mac), flags };
        let macs = Ends { source: mac, destination: neighbour::group_mac(all) };
        messages::write_ethernet_header(frame, macs, ethernet::TYPE_IPV6);
        messages::write_neighbour(frame, own, all, &announcement);
    }
}
