//! Decides what happens to a frame that arrives at the router.

use super::choice::Scope;
use super::wire;
use crate::edge_drop::EdgeDrop;
use crate::frame::{Frame, Mark};
use crate::packet::ends::Ends;
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::{mpls, multicast_listener, neighbour, pcp, tcp, udp};
use crate::packet::parsed::{Parsed, Transport};
use crate::packet::{self, Verify};
use crate::router::detours::{TYPE_PROBE, is_probe};
use crate::router::election::is_election;
use crate::router::errors::IcmpError;
use crate::router::interface::Interface;
use crate::router::layout::UnknownVlan;
use crate::router::tenants::SOCKET_PORTS;
use crate::router::{Arrival, Vrf, destination, is_link_local, messages, source};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Address, Time};

/// What follows the Ethernet header of a frame for the router.
#[derive(Clone, Copy, Debug)]
pub(in crate::router) struct Payload {
    pub(in crate::router) ether_type: u16,
    pub(in crate::router) is_group: bool,
}

/// What a VRF makes of a frame. Only the VRF of `default` has labels and detours.
#[derive(Clone, Copy, Debug)]
pub(in crate::router) enum Received {
    Decided(Arrival),
    /// A frame from the core. Its label names a customer.
    Labelled,
    DetourProbe,
}

impl Received {
    /// Returns the decision of a VRF that no router goes on with.
    #[inline(always)]
    pub(in crate::router) const fn alone(self) -> Arrival {
        match self {
            Self::Decided(arrival) => arrival,
            Self::Labelled | Self::DetourProbe => Arrival::Taken,
        }
    }
}

impl Vrf {
    /// Finds the attachment of a frame, and checks its Ethernet header.
    #[inline(always)]
    pub(in crate::router) fn receive(&mut self, frame: &mut Frame) -> Result<Payload, Arrival> {
        if !self.is_plain {
            self.attach(frame).map_err(Arrival::Dropped)?;
        }
        self.check_ethernet(frame)
    }

    /// Decides on a frame with a known attachment.
    #[inline(always)]
    pub(in crate::router) fn on_attached(&mut self, now: Time, frame: &mut Frame) -> Received {
        if self.has_one_side {
            self.sort_by_destination(frame);
        }
        let payload = self.check_ethernet(frame);
        payload.map_or_else(Received::Decided, |payload| self.on_payload(now, frame, payload))
    }

    #[inline(always)]
    fn check_ethernet(&mut self, frame: &Frame) -> Result<Payload, Arrival> {
        let header = frame.as_slice().first_chunk::<IP_AT>().ok_or(Arrival::ForPipe)?;
        let header = EthernetFrame::new_unchecked(header);
        let to = header.destination();
        let from = header.source();
        let interface = self.interface_of(frame);
        if (from == interface.shared_mac || from == interface.node_mac)
            && !is_election(header.ether_type(), &frame.as_slice()[IP_AT..])
        {
            if from == interface.shared_mac && !self.elects() {
                self.presence.on_other_node();
            }
            return Err(Arrival::Dropped(DropReason::OwnFrame));
        }
        if to != interface.shared_mac && to != interface.node_mac && !to.is_group() {
            return Err(Arrival::Dropped(DropReason::OtherStation));
        }
        Ok(Payload { ether_type: header.ether_type(), is_group: to.is_group() })
    }

    #[inline(always)]
    pub(in crate::router) fn on_payload(
        &mut self,
        now: Time,
        frame: &mut Frame,
        payload: Payload,
    ) -> Received {
        let Payload { ether_type, is_group } = payload;
        Received::Decided(match ether_type {
            ethernet::TYPE_IPV4 => self.on_ipv4(now, frame, is_group),
            ethernet::TYPE_IPV6 => self.on_ipv6(now, frame, is_group),
            ethernet::TYPE_ARP => self.on_arp(now, frame),
            ethernet::TYPE_VLAN => return self.on_tagged(now, frame),
            ethernet::TYPE_SERVICE_VLAN => Arrival::Dropped(DropReason::OtherVlan),
            mpls::ETHER_TYPE => return self.check_labelled(frame, is_group),
            TYPE_PROBE if is_election(ether_type, &frame.as_slice()[IP_AT..]) => {
                self.on_election(now, frame)
            }
            TYPE_PROBE if is_probe(frame) => return Received::DetourProbe,
            _ => Arrival::ForPipe,
        })
    }

    /// Processes a frame with a VLAN tag. A tag with VLAN 0 only carries a priority, and its frame
    /// belongs to the untagged network (IEEE 802.1Q).
    #[cold]
    fn on_tagged(&mut self, now: Time, frame: &mut Frame) -> Received {
        let Some(tag) = frame.as_slice()[IP_AT..].first_chunk::<{ ethernet::TAG_BYTES }>() else {
            return Received::Decided(Arrival::ForPipe);
        };
        let [priority, number, next @ ..] = *tag;
        let has_another = ethernet::is_tag(u16::from_be_bytes(next));
        if has_another || !self.is_plain {
            return Received::Decided(Arrival::Dropped(DropReason::OtherVlan));
        }
        if let vlan @ 1.. = u16::from_be_bytes([priority & 0xf, number]) {
            let unknown = UnknownVlan { link: frame.side.into(), vlan };
            return Received::Decided(Arrival::Dropped(self.on_unknown_vlan(unknown)));
        }
        wire::remove_tag(frame);
        self.on_attached(now, frame)
    }

    /// Checks where a frame with labels comes from. Without an edge the pipe drops it, as all that
    /// is not IP.
    #[inline(always)]
    fn check_labelled(&self, frame: &mut Frame, is_group: bool) -> Received {
        Received::Decided(if self.edge.is_none() {
            Arrival::ForPipe
        } else if self.tenant != Mark::CLUSTER || frame.side != Side::Outside {
            Arrival::Dropped(frame.note_drop(EdgeDrop::LabelledInside))
        } else if is_group {
            Arrival::Dropped(DropReason::NotRouted)
        } else {
            return Received::Labelled;
        })
    }

    #[inline]
    pub(in crate::router) fn on_ipv4(
        &mut self,
        now: Time,
        frame: &mut Frame,
        is_group: bool,
    ) -> Arrival {
        let side = frame.side;
        let Some(header) =
            frame.as_mut_slice()[IP_AT..].first_chunk_mut::<{ ipv4::HEADER_BYTES }>()
        else {
            return Arrival::ForPipe;
        };
        let mut packet = Ipv4Packet::new_unchecked(header);
        let to = packet.destination();
        if is_group || to.is_multicast() || to.is_broadcast() || to.is_link_local() {
            return self.on_unroutable(now, frame, is_group);
        }
        self.prefetch_route(to);
        let to = Address::v4(to.octets());
        let is_icmp = packet.protocol() == ipv4::PROTOCOL_ICMP;
        if self.topology.zones.is_some() {
            return self.on_zoned(now, frame, &to, is_icmp);
        }
        if packet.ttl() > 1 && self.is_forwarded(side, &to) {
            packet.take_hop();
            return self.on_forwarded(now, frame, &to, is_icmp);
        }
        self.on_not_forwarded(now, frame, &to)
    }

    #[inline]
    pub(in crate::router) fn on_ipv6(
        &mut self,
        now: Time,
        frame: &mut Frame,
        is_group: bool,
    ) -> Arrival {
        let Some(header) = frame.as_slice()[IP_AT..].first_chunk::<{ ipv6::HEADER_BYTES }>() else {
            return Arrival::ForPipe;
        };
        let packet = Ipv6Packet::new_unchecked(header);
        let from = packet.source();
        let to = packet.destination();
        let hops = packet.hop_limit();
        let is_icmp = packet.next_header() == ipv6::PROTOCOL_ICMPV6;
        let to_group = is_group || to.is_multicast();
        if to_group || to.is_unicast_link_local() || from.is_unicast_link_local() {
            return self.on_link_local(now, frame, to_group);
        }
        if hops == neighbour::HOP_LIMIT
            && is_icmp
            && let Some(arrival) = self.on_neighbour(now, frame)
        {
            return arrival;
        }
        let to = Address::from_octets(to.octets());
        if self.topology.zones.is_some() {
            return self.on_zoned(now, frame, &to, is_icmp);
        }
        if hops > 1 && self.is_forwarded(frame.side, &to) {
            Ipv6Packet::new_unchecked(&mut frame.bytes[IP_AT..]).set_hop_limit(hops - 1);
            return self.on_forwarded(now, frame, &to, is_icmp);
        }
        self.on_not_forwarded(now, frame, &to)
    }

    /// Processes an IPv4 packet to an address that routers do not forward to. Sessions may use
    /// link-local addresses.
    #[cold]
    fn on_unroutable(&mut self, now: Time, frame: &mut Frame, is_group: bool) -> Arrival {
        let is_own = !is_group && self.is_own(&destination(frame));
        let taken = is_own.then(|| self.on_session_packet(now, frame)).flatten();
        taken
            .or_else(|| self.on_probe_answer(frame))
            .unwrap_or(Arrival::Dropped(DropReason::NotRouted))
    }

    /// Processes a packet in a chain with zones. It may stay on its side.
    #[inline(never)]
    fn on_zoned(&mut self, now: Time, frame: &mut Frame, to: &Address, is_icmp: bool) -> Arrival {
        let is_external = self.is_external(to);
        if !is_external && self.is_own(to) {
            return self.on_packet_to_router(now, frame);
        }
        let side = match self.side_in_chain(frame, to, is_icmp) {
            Ok(side) => side,
            Err(reason) => return Arrival::Dropped(reason),
        };
        let bytes = &mut frame.as_mut_slice()[IP_AT..];
        let hops_at = if to.ipv4().is_some() { ipv4::field::TTL } else { ipv6::field::HOP_LIMIT };
        if bytes[hops_at] <= 1 {
            return self.on_last_hop(now, frame, to, false);
        }
        match to.ipv4() {
            Some(_) => Ipv4Packet::new_unchecked(bytes).take_hop(),
            None => bytes[hops_at] -= 1,
        }
        let arrival = self.on_forwarded(now, frame, to, is_icmp);
        if arrival == Arrival::ForPipe {
            frame.side = side;
        }
        arrival
    }

    /// Checks the source of a packet against its attachment's zone, and returns the side that the
    /// chain sees it come from.
    fn side_in_chain(
        &self,
        frame: &Frame,
        to: &Address,
        is_icmp: bool,
    ) -> Result<Side, DropReason> {
        // For an ICMP error the quoted packet counts, because routers may have any address.
        let next_header = frame.bytes[IP_AT + ipv6::field::NEXT_HEADER];
        let may_quote = is_icmp
            || to.ipv4().is_none() && ![tcp::PROTOCOL, udp::PROTOCOL].contains(&next_header);
        let quoted = may_quote.then(|| packet::parse_with(frame.as_slice(), Verify::Headers).ok());
        let from = quoted.flatten().map_or_else(|| source(frame), |it| it.tuple.source.address);
        self.side_between(self.interface_of(frame), &from, to)
    }

    #[inline]
    fn side_between(
        &self,
        interface: &Interface,
        from: &Address,
        to: &Address,
    ) -> Result<Side, DropReason> {
        let own_side = interface.side.ok_or(DropReason::OtherVlan)?;
        let Some(zones) = &self.topology.zones else { return Ok(own_side) };
        if !self.is_of_zone(interface, from) {
            return Err(DropReason::SpoofedSource);
        }
        let zone = zones.of(to);
        if self.is_external(to) || zones.get(zone).side != own_side {
            return Ok(own_side);
        }
        let stays =
            || self.best(Scope::Zone(zone), to).is_some_and(|it| it.hop.attachment == interface.id);
        let side =
            zones.lateral_side(from, to).filter(|_| interface.zone != Some(zone) || !stays());
        side.ok_or(DropReason::SameSide)
    }

    /// Returns the side from which the pipe gets TCP and UDP packets of an attachment, if it does.
    pub(in crate::router) fn side_for_pipe(
        &self,
        interface: &Interface,
        ends: Ends<Address>,
    ) -> Option<Side> {
        let Ends { source, destination: to } = &ends;
        let side = self.side_between(interface, source, to).ok()?;
        let side = if self.has_one_side { self.side_by_destination(to) } else { side };
        let is_forwarded = match self.topology.zones {
            Some(_) => self.is_external(to) || !self.is_own(to),
            None => self.is_forwarded(side, to),
        };
        is_forwarded.then_some(side)
    }

    /// Whether a source belongs to the zone of an attachment. Without zones it does.
    #[inline]
    fn is_of_zone(&self, interface: &Interface, from: &Address) -> bool {
        interface.zone == self.topology.zones.as_ref().map(|zones| zones.of(from))
    }

    /// Keeps pings and PCP requests from the pipe, if they go to an address of the chain.
    #[inline(always)]
    fn on_forwarded(
        &mut self,
        now: Time,
        frame: &mut Frame,
        to: &Address,
        is_icmp: bool,
    ) -> Arrival {
        if is_icmp {
            return self.on_icmp(now, frame, to);
        }
        if self.shares_inside && self.is_own(to) && self.is_to_own_port(frame, to) {
            return self.on_packet_to_router(now, frame);
        }
        if self.shares_external && self.edge.is_some() {
            return self.on_shared_with_chain(frame, to);
        }
        Arrival::ForPipe
    }

    /// Processes an ICMP packet. The router answers pings to service addresses, and to addresses
    /// that it shares with the chain. The chain gets all other packets.
    fn on_icmp(&mut self, now: Time, frame: &mut Frame, to: &Address) -> Arrival {
        let is_shared = self.shares_external && self.is_own(to);
        if (is_shared || self.is_service(to)) && is_ping(frame) {
            return self.on_packet_to_router(now, frame);
        }
        is_shared.then(|| self.on_probe_answer(frame)).flatten().unwrap_or(Arrival::ForPipe)
    }

    pub(in crate::router) fn is_service(&self, address: &Address) -> bool {
        self.services.binary_search(address).is_ok()
    }

    /// Whether the pipe gets packets to this address. It gets none that are for the router itself,
    /// or that lead back to their own side. It gets all packets to external addresses.
    #[inline]
    fn is_forwarded(&self, side: Side, to: &Address) -> bool {
        self.is_external(to) || {
            let place = self.layout.routes.place_of(to);
            let may_be_own = self.layout.routes.may_be_own(place) || self.loopback.is_some();
            let is_own = may_be_own && self.is_own(to);
            !is_own && (self.joins_sites(side) || !self.leads_back(place, side, to))
        }
    }

    /// Processes a packet that is not forwarded: it is for the router, has no hops left, or leads
    /// back to its own side.
    #[cold]
    fn on_not_forwarded(&mut self, now: Time, frame: &mut Frame, to: &Address) -> Arrival {
        self.on_last_hop(now, frame, to, !self.is_forwarded(frame.side, to))
    }

    #[cold]
    fn on_last_hop(
        &mut self,
        now: Time,
        frame: &mut Frame,
        to: &Address,
        leads_back: bool,
    ) -> Arrival {
        let is_own = self.is_own(to);
        if is_own && !self.is_external(to) || (is_own || self.is_service(to)) && is_ping(frame) {
            return self.on_packet_to_router(now, frame);
        }
        if is_own && let Some(arrival) = self.on_session_packet(now, frame) {
            return arrival;
        }
        // Malformed packets get no ICMP error. The pipe drops them with the exact reason.
        let checked = match to.ipv4() {
            Some(_) => packet::checked_ipv4(&frame.as_slice()[IP_AT..]).map(drop),
            None => packet::checked_ipv6(&frame.as_slice()[IP_AT..]).map(drop),
        };
        if checked.is_err() {
            return Arrival::ForPipe;
        }
        if leads_back {
            return Arrival::Dropped(DropReason::SameSide);
        }
        self.reject(now, frame, IcmpError::TimeExceeded, DropReason::TtlExpired)
    }

    /// Processes a packet to the router itself. Besides its sessions it answers pings, and rejects
    /// TCP and UDP.
    pub(in crate::router) fn on_packet_to_router(
        &mut self,
        now: Time,
        frame: &mut Frame,
    ) -> Arrival {
        if let Some(arrival) =
            self.on_session_packet(now, frame).or_else(|| self.on_probe_answer(frame))
        {
            return arrival;
        }
        if self.presence.is_hidden() {
            return Arrival::Dropped(DropReason::ToRouter);
        }
        let parsed = match packet::parse_with(frame.as_slice(), Verify::All) {
            Ok(parsed) => parsed,
            Err(reason) => return Arrival::Dropped(reason),
        };
        match parsed.transport {
            Transport::Echo { request: true } => {
                let mac = self.interface_of(frame).source_mac;
                messages::answer_echo(frame, &parsed, mac);
                Arrival::Answered
            }
            Transport::Udp if self.is_pcp_request(frame.side, &parsed) => {
                match self.is_of_zone(self.interface_of(frame), &parsed.tuple.source.address) {
                    true => Arrival::Question,
                    false => Arrival::Dropped(DropReason::SpoofedSource),
                }
            }
            Transport::Tcp { .. } | Transport::Udp => {
                self.reject(now, frame, IcmpError::PortUnreachable, DropReason::ToRouter)
            }
            _ => Arrival::Dropped(DropReason::ToRouter),
        }
    }

    /// Whether this is a PCP request that the pipe answers. Hosts outside may not send any (RFC
    /// 6887 section 18.1), and link-local addresses have no mappings.
    fn is_pcp_request(&self, side: Side, parsed: &Parsed) -> bool {
        side == Side::Inside
            && parsed.tuple.destination.port == pcp::PORT
            && !is_link_local(&parsed.tuple.source.address)
            && self.answers_pcp[parsed.version as usize]
    }

    /// Processes packets that must stay on their link: neighbour discovery, pings to the router,
    /// and multicast listener queries.
    fn on_link_local(&mut self, now: Time, frame: &mut Frame, to_group: bool) -> Arrival {
        let arrival = self.on_neighbour(now, frame).or_else(|| self.on_router_message(now, frame));
        if let Some(arrival) = arrival {
            return arrival;
        }
        if !to_group && self.is_own(&destination(frame)) {
            return self.on_packet_to_router(now, frame);
        }
        if to_group && multicast_listener::is_query(&frame.as_slice()[IP_AT..]) {
            self.groups.on_query(self.interface_of(frame).id);
            return Arrival::Taken;
        }
        Arrival::Dropped(DropReason::NotRouted)
    }

    /// Replaces a frame with the ICMP error for its sender, if the sender may get one.
    pub(in crate::router) fn reject(
        &mut self,
        now: Time,
        frame: &mut Frame,
        error: IcmpError,
        reason: DropReason,
    ) -> Arrival {
        if !self.write_error(now, frame, error) {
            return Arrival::Dropped(reason);
        }
        messages::return_to_sender(frame, self.interface_of(frame).source_mac);
        Arrival::Refused(reason)
    }

    /// Whether a frame goes to the port of PCP or of a socket. Source NAT uses none of these.
    #[inline(never)]
    fn is_to_own_port(&self, frame: &Frame, to: &Address) -> bool {
        packet::parse_with(frame.as_slice(), Verify::Headers).is_ok_and(|parsed| {
            let port = parsed.tuple.destination.port;
            frame.side == Side::Inside && port == pcp::PORT
                || self.treatment.sockets.is_some()
                    && SOCKET_PORTS.contains(&port)
                    && self.sources.contains(to)
        })
    }
}

/// Whether a frame is an ICMP echo request.
#[cold]
pub(in crate::router) fn is_ping(frame: &Frame) -> bool {
    let parsed = packet::parse_with(frame.as_slice(), Verify::All);
    parsed.is_ok_and(|parsed| matches!(parsed.transport, Transport::Echo { request: true }))
}
