//! The packets of the sessions that belong to the cluster.
//!
//! They use the shared addresses, so any node may get one, and any node may be the speaker. No
//! list, policer, quota or chain applies to them, and they keep their hop count.

use super::EdgeLink;
use crate::edge_drop::EdgeDrop;
use crate::frame::{BURST_MAX, Frame, FramePool, Mark};
use crate::packet;
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::packet::parsed::{Parsed, Transport};
use crate::router::Vrf;
use crate::router::detours::TYPE_PROBE;
use crate::router::interface::Interface;
use crate::router::neighbours::Station;
use crate::router::tenants::ip_bytes;
use crate::router::vrf::choice::Origin;
use crate::router::vrf::gateways::FAILOVER_CHECK_MS;
use crate::router::{
    Arrival, Output, Role, Router, destination, is_neighbour_message, messages, return_hop, source,
    write_macs,
};
use crate::verdict::DropReason;
use nearstate_routing::edge::TableId;
use nearstate_routing::{BGP_PORT, bfd};
use nearstate_store::{Address, TenantId, Time};

/// The port of BFD over several hops (RFC 5883).
const BFD_MULTIHOP_PORT: u16 = 4784;

/// This node's link for a packet is down, or its next hop does not answer here.
#[derive(PartialEq, Eq)]
struct Stranded;

fn has_session_port(parsed: &Parsed) -> bool {
    let from = parsed.tuple.source.port;
    let to = parsed.tuple.destination.port;
    match parsed.transport {
        Transport::Tcp { .. } => [from, to].contains(&BGP_PORT),
        Transport::Udp => [bfd::PORT, BFD_MULTIHOP_PORT].contains(&to),
        _ => false,
    }
}

impl Router {
    /// Whether packets of the edge wait for this router.
    #[inline]
    pub(in crate::router) fn has_edge_packets(&self) -> bool {
        let lanes = self.own.edge.as_ref().and_then(|edge| edge.lanes.as_ref());
        lanes.is_some_and(|it| self.own.role == Role::First && it.has_outgoing())
    }

    /// Sends the packets of the edge, each by the VRF of its table.
    pub(in crate::router) fn send_edge_packets(&mut self, now: Time, pool: &mut FramePool) {
        let edge = self.own.edge.as_ref().filter(|_| self.has_edge_packets());
        let Some(lanes) = edge.and_then(|edge| edge.lanes.clone()) else { return };
        for _ in 0..BURST_MAX {
            let has_sent = self.own.has_room(pool)
                && lanes.lanes.take_outgoing(|parcel| {
                    let mut send = |it: &mut Vrf| {
                        if it.send_session(now, &parcel.packet, pool) == Some(Stranded) {
                            lanes.strand(parcel.party, &parcel.packet);
                        }
                    };
                    match parcel.party {
                        TableId::OWN => send(&mut self.own),
                        TableId(id) => self.with_tenant(TenantId(id), send).unwrap_or(()),
                    }
                });
            if !has_sent {
                return;
            }
        }
    }
}

impl Vrf {
    /// Takes a verified packet from an attachment, if it belongs to a session of this table.
    pub(in crate::router) fn on_edge_packet(
        &self,
        frame: &mut Frame,
        parsed: &Parsed,
    ) -> Option<Arrival> {
        let edge = self.edge.as_ref()?;
        let from = parsed.tuple.source.address.ip();
        let to = parsed.tuple.destination.address.ip();
        let table = self.table_id();
        if !has_session_port(parsed) || !edge.forwarding.has_session(table, from, to) {
            return None;
        }
        // The other threads get copies of packets of BFD, which must not count again.
        let lanes = edge.lanes.as_ref().filter(|_| !frame.is_own);
        if lanes.is_some() && !self.comes_from_its_way(frame, &parsed.tuple.source.address) {
            return Some(Arrival::Dropped(DropReason::SpoofedSource));
        }
        let packet = &frame.as_slice()[parsed.ip.into()..parsed.end.into()];
        Some(match lanes.is_none_or(|lanes| lanes.deliver(table, packet)) {
            true => Arrival::Taken,
            false => Arrival::Dropped(frame.note_drop(EdgeDrop::SessionQueue)),
        })
    }

    /// A neighbour must use its own link, and a peer further away the side of its route.
    fn comes_from_its_way(&self, frame: &Frame, peer: &Address) -> bool {
        let arrived = self.interface_of(frame);
        self.best_anywhere(peer).is_some_and(|back| match back.origin {
            Origin::Connected => back.hop.attachment == arrived.id,
            _ => self.interface(back.hop.attachment).side == arrived.side,
        })
    }

    /// Drops a frame beyond its tenant's quota, unless a session or a socket needs it.
    #[cold]
    pub(in crate::router) fn on_beyond_quota(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        let has_sockets = self.treatment.sockets.is_some();
        let is_of_nodes = EthernetFrame::new_unchecked(&frame.bytes[..]).ether_type() == TYPE_PROBE;
        if (self.edge.is_some() || has_sockets || is_of_nodes)
            && is_neighbour_message(frame.as_slice())
        {
            return match self.on_attached(now, frame).alone() {
                Arrival::ForPipe => Arrival::Dropped(DropReason::QuotaReached),
                arrival => arrival,
            };
        }
        let is_ip = ip_bytes(frame).is_some();
        let has_session = |edge: &EdgeLink| {
            let from = source(frame).ip();
            let to = destination(frame).ip();
            edge.forwarding.has_session(self.table_id(), from, to)
        };
        let is_needed = self.edge.as_ref().is_some_and(|edge| is_ip && has_session(edge))
            || has_sockets && is_ip && self.is_own(&destination(frame));
        let taken = is_needed.then(|| self.on_session_packet(now, frame)).flatten();
        taken.unwrap_or(Arrival::Dropped(DropReason::QuotaReached))
    }

    /// Keeps a packet from the chain if it belongs to a session on an address that both have.
    #[inline(never)]
    pub(in crate::router) fn on_shared_with_chain(
        &self,
        frame: &mut Frame,
        to: &Address,
    ) -> Arrival {
        let has_session = |edge: &EdgeLink| {
            edge.forwarding.has_session(self.table_id(), source(frame).ip(), to.ip())
        };
        if !self.edge.as_ref().is_some_and(has_session) {
            return Arrival::ForPipe;
        }
        let Ok(parsed) = packet::parse(frame.as_slice()) else { return Arrival::ForPipe };
        if !has_session_port(&parsed) {
            return Arrival::ForPipe;
        }
        return_hop(frame);
        self.on_edge_packet(frame, &parsed).unwrap_or(Arrival::Taken)
    }

    fn send_session(&mut self, now: Time, packet: &[u8], pool: &mut FramePool) -> Option<Stranded> {
        let (frame, hop) = self.route_own_packet(packet, pool)?;
        // A link can fail and keep its carrier. A copy by another node does no harm.
        let is_silent = |hop| self.requests.is_open(hop) || self.neighbours.last_mac(hop).is_none();
        let stranded = hop.is_ok_and(is_silent).then_some(Stranded);
        let sent = match hop {
            Ok(hop) if self.interface(hop.attachment).is_down => {
                pool.give(frame);
                return Some(Stranded);
            }
            // Below level 3 the shared address turns a switch away from a dead speaker.
            Ok(hop) if !self.presence.is_hidden() => {
                self.send_own_packet(now, (frame, hop), |it| it.source_mac, pool)
            }
            Ok(hop) => self.send_own_packet(now, (frame, hop), |it| it.node_mac, pool),
            Err(reason) => Err((frame, reason)),
        };
        sent.unwrap_or_else(|(frame, why)| self.output.push_back(Output::Dropped(frame, why)));
        stranded
    }

    /// Makes a frame of an IP packet from one of this router's addresses, and finds its next hop.
    pub(in crate::router) fn route_own_packet(
        &self,
        packet: &[u8],
        pool: &mut FramePool,
    ) -> Option<(Frame, Result<Station, DropReason>)> {
        let (checked, ether_type) = match packet.first().map(|byte| byte >> 4) {
            Some(4) => (packet::checked_ipv4(packet).map(drop), ethernet::TYPE_IPV4),
            _ => (packet::checked_ipv6(packet).map(drop), ethernet::TYPE_IPV6),
        };
        let mut frame = (!self.is_standby).then(|| pool.take())??;
        EthernetFrame::new_unchecked(&mut frame.bytes[..]).set_ether_type(ether_type);
        messages::write_packet(&mut frame, packet);
        frame.is_own = true;
        let is_on_own_wire = self.tenant != Mark::CLUSTER;
        frame.set_mark(Mark { is_on_own_wire, ..Mark::of(self.tenant) });
        let route = |()| self.best_anywhere(&destination(&frame)).ok_or(DropReason::NoRoute);
        let hop = checked.and_then(route).map(|it| it.hop);
        Some((frame, hop))
    }

    /// Sends such a frame from an Ethernet address of its attachment. It waits for a new neighbour.
    pub(in crate::router) fn send_own_packet(
        &mut self,
        now: Time,
        (mut frame, hop): (Frame, Station),
        source: fn(&Interface) -> MacAddress,
        pool: &mut FramePool,
    ) -> Result<(), (Frame, DropReason)> {
        let interface = *self.interface(hop.attachment);
        if usize::from(frame.len) > IP_AT + interface.mtu {
            return Err((frame, DropReason::TooBig));
        }
        frame.side = interface.side.unwrap_or(frame.side);
        self.neighbours.doubt_after(now, hop, FAILOVER_CHECK_MS);
        let Some(mac) = self.mac_of(now, hop, pool) else {
            return self.wait_for_neighbour(now, hop, frame, pool);
        };
        write_macs(&mut frame, source(&interface), mac);
        self.direct(&mut frame, hop.attachment);
        self.output.push_back(Output::Send(frame, Time(u64::MAX)));
        Ok(())
    }
}
