//! The packets of a node's own sessions: BGP, which the speaker's thread serves, and BFD.
//!
//! They go to addresses that only this node has, and only configured neighbours may send them. They
//! also pass while the node is hidden, because it must be able to withdraw its routes.

mod exchange;
mod fixed_table;
mod lanes;
mod sessions;

pub use exchange::Exchange;
pub(super) use lanes::{LaneRoom, Lanes};
pub(super) use sessions::Sessions;

use super::layout::FarPeer;
use super::neighbours::Station;
use super::{Arrival, IP_AT, Output, Role, Vrf, messages};
use crate::frame::{BURST_MAX, Frame, FramePool};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{self, MacAddress};
use crate::packet::headers::{ipv4, ipv6, udp};
use crate::packet::parsed::{IpVersion, Parsed, Transport};
use crate::packet::{self, Verify};
use crate::verdict::DropReason;
use core::net::IpAddr;
use nearstate_routing::{Instant, Neighbour, bfd};
use nearstate_store::{Address, Time};
use serde::{Deserialize, Serialize};

const BGP_PORT: u16 = 179;
/// The hop limit that proves that a packet comes from the link (RFC 5881 section 5).
const FROM_LINK: u8 = 255;

/// Both ends of a BFD session that is up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BfdEnds {
    pub(crate) attachment: String,
    pub(crate) own: IpAddr,
    pub(crate) peer: IpAddr,
    pub(crate) discriminators: bfd::Discriminators,
}

impl Vrf {
    /// Takes a packet of BGP, BFD or a tenant's socket. Returns `None` for all others.
    #[cold]
    pub(crate) fn on_session_packet(&mut self, now: Time, frame: &mut Frame) -> Option<Arrival> {
        let parsed = packet::parse_with(frame.as_slice(), Verify::All).ok()?;
        let taken = self.on_edge_packet(frame, &parsed);
        if let Some(arrival) = taken.or_else(|| self.on_socket_packet(frame, &parsed)) {
            return Some(arrival);
        }
        let from = parsed.tuple.source;
        let to = parsed.tuple.destination;
        let sender = Station::new(self.interface_of(frame).id, from.address);
        let is_to_node = self.layout.node_address_towards(sender) == Some(to.address);
        let gateway = self.layout.gateway(sender).filter(|_| is_to_node);
        match parsed.transport {
            Transport::Tcp { .. } if [from.port, to.port].contains(&BGP_PORT) => {
                let near = gateway.filter(|it| it.is_peer).map(|_| sender.into());
                let Some(peer) = near.or_else(|| self.far_peer(sender, to.address)) else {
                    // TCP repeats the SYN soon. After an error, the peer would wait for minutes.
                    return (is_to_node && self.note_router(sender))
                        .then_some(Arrival::Dropped(DropReason::ToRouter));
                };
                let packet = &frame.as_slice()[parsed.ip.into()..parsed.end.into()];
                let exchange = self.layout.exchange.as_ref().filter(|_| self.role != Role::Copy);
                let is_lost = exchange.is_some_and(|it| !it.lanes.deliver(peer, packet, 0));
                Some(if is_lost { Arrival::Dropped(DropReason::ToRouter) } else { Arrival::Taken })
            }
            Transport::Udp if gateway?.has_bfd && to.port == bfd::PORT => {
                self.on_bfd(now, sender, frame, &parsed);
                Some(Arrival::Taken)
            }
            _ => None,
        }
    }

    /// Returns the peer several hops away that has sent a packet. Any link of its side will do.
    fn far_peer(&self, sender: Station, to: Address) -> Option<Neighbour> {
        let side_of = |it: Station| self.interface(it.attachment).side;
        let is_it = |it: &&FarPeer| {
            it.station.address == sender.address
                && it.local == to
                && side_of(it.station) == side_of(sender)
        };
        self.layout.far_peers.iter().find(is_it).map(FarPeer::neighbour)
    }

    /// Reports a router that may be an unnumbered peer. Returns whether it may.
    pub(super) fn note_router(&self, router: Station) -> bool {
        let is_new = super::is_link_local(&router.address)
            && !self.layout.gateway(router).is_some_and(|it| it.is_peer);
        if is_new && self.role != Role::Copy {
            self.layout.board.routers.force_push(router);
        }
        is_new
    }

    /// Only the first router has sessions. It gets copies of the packets of the other threads.
    fn on_bfd(&mut self, now: Time, sender: Station, frame: &Frame, parsed: &Parsed) {
        let hop_limit_at = match parsed.version {
            IpVersion::V4 => ipv4::field::TTL,
            IpVersion::V6 => ipv6::field::HOP_LIMIT,
        };
        let bytes = &frame.as_slice()[..parsed.end.into()];
        let is_from_link = bytes[usize::from(parsed.ip) + hop_limit_at] == FROM_LINK;
        let payload = bytes.get(usize::from(parsed.transport_at) + udp::HEADER_BYTES..);
        let payload = payload.filter(|_| is_from_link).unwrap_or_default();
        if !self.sessions.on_packet(Instant(now.0), sender, payload) {
            self.layout.board.note_invalid_bfd_packet();
        }
        self.report_sessions();
    }

    fn report_sessions(&mut self) {
        if self.sessions.take_news() {
            self.follow_gateways();
            self.layout.exchange.iter().for_each(|exchange| exchange.lanes.bell.ring());
        }
    }

    /// Tells the BFD peers that this node ends on purpose.
    pub fn end_sessions(&mut self) {
        self.sessions.end();
    }

    /// Tells a BFD peer of this node that its session with another node is down. Returns whether a
    /// packet leaves.
    pub fn report_dead(&mut self, now: Time, dead: &BfdEnds, pool: &mut FramePool) -> bool {
        let Some(attachment) = self.layout.named(&dead.attachment) else { return false };
        let ends = Ends { source: dead.own.into(), destination: dead.peer.into() };
        let peer = Station::new(attachment.id, ends.destination);
        if self.is_own(&ends.source) || !self.layout.gateway(peer).is_some_and(|it| it.has_bfd) {
            return false;
        }
        let mut session = bfd::Session::failed(self.layout.bfd_timing, dead.discriminators);
        let Some(payload) = session.poll(Instant(now.0)) else { return false };
        let mut is_sent = false;
        self.send_from_node(now, peer, pool, |frame| {
            messages::write_bfd(frame, ends, session.source_port(), &payload);
            is_sent = true;
        });
        is_sent
    }

    /// Returns when to call [`Vrf::serve_peers`].
    #[inline]
    pub(super) fn peers_due(&self) -> Option<Time> {
        let exchange = self.layout.exchange.as_ref().filter(|_| self.role == Role::First);
        if exchange.is_some_and(|it| it.lanes.has_outgoing()) {
            return Some(Time(0));
        }
        self.sessions.next_deadline().map(|at| Time(at.0))
    }

    /// Sends the due packets of BFD, and those of the speaker.
    pub(super) fn serve_peers(&mut self, now: Time, pool: &mut FramePool) {
        while self.has_room(pool)
            && let Some(due) = self.sessions.poll(Instant(now.0))
        {
            self.send_from_node(now, due.to, pool, |frame| {
                messages::write_bfd(frame, due.ends, due.source_port, &due.payload);
            });
        }
        self.report_sessions();
        let Some(exchange) = self.layout.exchange.clone().filter(|_| self.role == Role::First)
        else {
            return;
        };
        for _ in 0..BURST_MAX {
            let has_sent = self.has_room(pool)
                && exchange.lanes.take_outgoing(|parcel| {
                    let write = |frame: &mut Frame| messages::write_packet(frame, &parcel.packet);
                    if let Some(hop) = self.hop_to(parcel.party) {
                        self.send_from_node(now, hop, pool, write);
                    }
                });
            if !has_sent {
                return;
            }
        }
    }

    /// Sends an IP packet from the node's own Ethernet address. While the neighbour's address is
    /// unknown, the packet is lost: both protocols repeat theirs.
    fn send_from_node(
        &mut self,
        now: Time,
        to: Station,
        pool: &mut FramePool,
        write: impl FnOnce(&mut Frame),
    ) {
        self.send_from(now, to, self.interface(to.attachment).node_mac, pool, write);
    }

    /// Does the same from any Ethernet address.
    pub(super) fn send_from(
        &mut self,
        now: Time,
        to: Station,
        source: MacAddress,
        pool: &mut FramePool,
        write: impl FnOnce(&mut Frame),
    ) {
        if self.is_standby || to.is_blackhole() {
            return;
        }
        let Some(destination) = self.mac_of(now, to, pool) else {
            return self.refresh(now, to, pool);
        };
        let Some(mut frame) = self.take_frame(to.attachment, pool) else { return };
        write(&mut frame);

        let kind =
            if frame.bytes[IP_AT] >> 4 == 4 { ethernet::TYPE_IPV4 } else { ethernet::TYPE_IPV6 };
        messages::write_ethernet_header(&mut frame, Ends { source, destination }, kind);
        self.output.push_back(Output::Send(frame, Time(u64::MAX)));
    }
}

/// Whether the bytes behind an Ethernet header of this type look like a packet of BFD.
#[inline]
pub(super) fn is_bfd(ether_type: u16, packet: &[u8]) -> bool {
    let (protocol_at, hop_limit_at, udp_at) = match ether_type {
        ethernet::TYPE_IPV4 => (ipv4::field::PROTOCOL, ipv4::field::TTL, ipv4::HEADER_BYTES),
        ethernet::TYPE_IPV6 => {
            (ipv6::field::NEXT_HEADER, ipv6::field::HOP_LIMIT, ipv6::HEADER_BYTES)
        }
        _ => return false,
    };
    let port_at = udp_at + udp::field::DESTINATION_PORT;
    packet.get(hop_limit_at) == Some(&FROM_LINK)
        && packet.get(protocol_at) == Some(&udp::PROTOCOL)
        && packet.get(port_at..port_at + 2) == Some(&bfd::PORT.to_be_bytes()[..])
}
