//! Sends a packet of a customer with a VPN: to a site, to another table, or into the core.
//!
//! The label of the VPN carries the packet's TTL, and that of the transport 255. So the core is one
//! hop, and its routers need no way to the customer for their errors (RFC 3443).
//!
//! **Invariant:** Only a packet that leaves outside gets labels or another table, and a packet from
//! the VPN leaves inside. Test: `a_packet_from_the_core_never_returns_to_it`.

use super::admission::Admitted;
use super::transports::Transport;
use crate::edge_drop::EdgeDrop;
use crate::frame::{Frame, FramePool, Mark};
use crate::packet::headers::ethernet::HEADER_BYTES as IP_AT;
use crate::packet::headers::mpls::{self, ENTRY_BYTES, Entry};
use crate::packet::headers::{ipv4, ipv6};
use crate::packet::mss;
use crate::router::Vrf;
use crate::router::errors::IcmpError;
use crate::router::flow_hash::Leaving;
use crate::router::interface::IPV4_MTU_MIN;
use crate::router::neighbours::Station;
use crate::router::vrf::leaving::{Left, length};
use crate::router::{Router, destination, write_macs};
use crate::verdict::DropReason;
use core::net::Ipv4Addr;
use nearstate_placement::Side;
use nearstate_routing::edge::{Label, Way};
use nearstate_routing::fib::{Found, Search};
use nearstate_store::{Address, TenantId, Time};

/// The labels and the next hop of a packet.
#[derive(Clone, Copy, Debug)]
struct Path {
    transport: Transport,
    label: Label,
}

impl Router {
    /// Returns the route of a customer's packet, unless only the customer's VRF decides.
    #[inline(always)]
    pub(super) fn way_of(&self, customer: &Vrf, frame: &Frame, to: &Address) -> Option<Found<Way>> {
        let side = frame.side;
        let may_go_far = side == Side::Outside && customer.is_outside(side, || *to);
        let is_usable = |way| match way {
            Way::Remote { edge, .. } => {
                let is_alive = |it: Transport| !self.own.gateways.is_dead(it.hop);
                may_go_far && self.transport_to(edge).is_some_and(is_alive)
            }
            Way::Table(_) => may_go_far,
            Way::Neighbour(via) => {
                customer.live_station(way).is_some() || customer.reaches_by_routes(via)
            }
            Way::Own => !customer.has_dead_route(to),
            Way::Core { .. } => true,
        };
        let table = customer.table()?;
        let search = Search { destination: to.ip(), length_min: 0, flow: &|| frame.flow_hash() };
        let usable = table.search(search, |way| is_usable(way).then_some(way));
        let found = usable.or_else(|| table.look_up(to.ip(), |_| false))?;
        let is_near = !customer.has_topology && matches!(found.via, Way::Neighbour(_));
        (may_go_far || is_near).then_some(found)
    }

    /// Does [`Router::on_leaving`] for a customer with a VPN.
    #[inline(always)]
    pub(in crate::router) fn on_leaving_vpn(
        &mut self,
        now: Time,
        (mut frame, valid_until): (Frame, Time),
        pool: &mut FramePool,
    ) -> Left {
        let mark = frame.mark();
        let to = destination(&frame);
        let Some(customer) = self.vrf_of(mark.tenant) else {
            return Err((frame, DropReason::NoRoute));
        };
        let hop = match self.way_of(customer, &frame, &to).map(|found| found.via) {
            Some(Way::Remote { edge, label }) => {
                frame.set_mark(Mark { is_on_own_wire: false, ..mark });
                return self.leave_for_edge(now, (frame, valid_until), edge, label, pool);
            }
            Some(Way::Table(table)) => {
                return self.pass_to_table(now, TenantId(table.0), frame, pool);
            }
            Some(way @ Way::Neighbour(via)) => customer
                .station_of(way)
                .or_else(|| customer.hop_inside_to(via, &to, &|| frame.flow_hash())),
            way => way.and_then(|way| customer.station_of(way)),
        };
        frame.set_mark(Mark { is_on_own_wire: true, ..mark });
        if mark.skips_chain {
            frame.side = Side::Inside;
        }
        self.leave_for_site(now, (frame, valid_until), hop, pool)
    }

    #[inline(always)]
    fn leave_for_site(
        &mut self,
        now: Time,
        packet: (Frame, Time),
        hop: Option<Station>,
        pool: &mut FramePool,
    ) -> Left {
        let id = packet.0.mark().tenant;
        let Some(customer) = self.vrf_of_mut(id) else {
            return Err((packet.0, DropReason::NoRoute));
        };
        let left = match hop {
            Some(hop) => customer.leave_by(now, packet, hop, pool),
            None => customer.leave_by_routes(now, packet, pool),
        };
        if !matches!(left, Ok(Some(_))) || customer.has_news() {
            self.with_tenant(id, |_| {});
        }
        left
    }

    #[inline(always)]
    fn leave_for_edge(
        &mut self,
        now: Time,
        (mut frame, valid_until): (Frame, Time),
        edge: Ipv4Addr,
        label: Label,
        pool: &mut FramePool,
    ) -> Left {
        let Some(transport) = self.take_transport_to(edge) else {
            let reason = frame.note_drop(EdgeDrop::NoTransport);
            return Err(self.report_to_customer(now, frame, IcmpError::NoRoute, reason, pool));
        };
        let interface = self.own.interface(transport.hop.attachment);
        let labels_bytes = ENTRY_BYTES + transport.label.map_or(0, |_| ENTRY_BYTES);
        let mtu = (interface.mtu - labels_bytes).min(interface.longest_for(&frame));
        let bytes = length(&frame).0;
        let path = Path { transport, label };
        frame.len = frame.len.min((IP_AT + bytes) as u16);
        self.clamp_mss_of(frame.mark().tenant, &mut frame, mtu);
        if bytes > mtu {
            return self.cut_for_core(now, (frame, valid_until), path, mtu.max(IPV4_MTU_MIN), pool);
        }
        self.own.push_labels(now, frame, path, pool)
    }

    /// Fragments a packet that would exceed the MTU with its labels, or tells its sender.
    #[cold]
    fn cut_for_core(
        &mut self,
        now: Time,
        (frame, valid_until): (Frame, Time),
        path: Path,
        mtu: usize,
        pool: &mut FramePool,
    ) -> Left {
        match length(&frame) {
            (bytes, _) if bytes <= mtu => Err((frame, DropReason::TooBig)),
            (_, true) => self.own.leave_in_fragments(
                (frame, valid_until),
                mtu,
                pool,
                |vrf, fragment, pool| vrf.push_labels(now, fragment, path, pool),
            ),
            (_, false) => {
                let error = IcmpError::TooBig(mtu);
                Err(self.report_to_customer(now, frame, error, DropReason::TooBig, pool))
            }
        }
    }

    /// Lowers the segment size in a SYN of a customer, for the core and for its own links.
    #[inline(always)]
    pub(super) fn clamp_mss_of(&self, id: TenantId, frame: &mut Frame, longest: usize) {
        if mss::may_be_syn(&frame.as_slice()[IP_AT..])
            && let Some(customer) = self.vrf_of(id).filter(|it| it.layout.clamps_mss)
        {
            let longest = longest.min(customer.interface(Side::Inside).mtu);
            mss::clamp(&mut frame.as_mut_slice()[IP_AT..], longest);
        }
    }

    /// Lets the VRF of a packet's customer send the error about it.
    #[cold]
    fn report_to_customer(
        &mut self,
        now: Time,
        frame: Frame,
        error: IcmpError,
        reason: DropReason,
        pool: &mut FramePool,
    ) -> (Frame, DropReason) {
        self.with_tenant(frame.mark().tenant, |it| it.send_error_about(now, &frame, error, pool));
        (frame, reason)
    }

    /// Passes a packet to another customer, as if it had come with that one's label.
    #[inline(never)]
    fn pass_to_table(
        &mut self,
        now: Time,
        next: TenantId,
        mut frame: Frame,
        pool: &mut FramePool,
    ) -> Left {
        self.meter_hand_over(&mut frame, pool);
        match self.enter_from_vpn(now, next, &mut frame, None) {
            Ok(Admitted::Packet) => {}
            Ok(Admitted::Answer) => (frame.side, frame.is_own) = (Side::Inside, true),
            Err(refusal) => {
                let Some(error) = refusal.error else { return Err((frame, refusal.reason)) };
                // The error is to leave outside, as that about a packet on its way inside does.
                frame.side = Side::Inside;
                frame.skip_chain();
                let (mut frame, reason) =
                    self.report_to_customer(now, frame, error, refusal.reason, pool);
                frame.side = Side::Outside;
                return Err((frame, reason));
            }
        }
        self.own.pass_to_pipe(frame).map(|()| None)
    }
}

impl Vrf {
    #[inline(always)]
    fn push_labels(
        &mut self,
        now: Time,
        mut frame: Frame,
        path: Path,
        pool: &mut FramePool,
    ) -> Left {
        let Path { transport: Transport { hop, label: top }, label } = path;
        let is_v4 = frame.bytes[IP_AT] >> 4 == 4;
        let ttl =
            frame.bytes[IP_AT + if is_v4 { ipv4::field::TTL } else { ipv6::field::HOP_LIMIT }];
        let top = top.map(|label| Entry { label, is_bottom: false, ttl: u8::MAX });
        if let Err(reason) = mpls::push(&mut frame, top, Entry { label, is_bottom: true, ttl }) {
            return Err((frame, reason));
        }
        let Some(mac) = self.mac_of(now, hop, pool) else {
            return self.wait_for_neighbour(now, hop, frame, pool).map(|()| None);
        };
        write_macs(&mut frame, self.interface(hop.attachment).source_mac, mac);
        self.direct(&mut frame, hop.attachment);
        Ok(Some(frame))
    }

    #[inline(never)]
    fn leave_by_routes(&mut self, now: Time, packet: (Frame, Time), pool: &mut FramePool) -> Left {
        self.on_own_leaving(now, packet, pool)
    }
}
