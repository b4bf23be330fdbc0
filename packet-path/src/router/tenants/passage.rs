//! The way of a packet through a router with tenants: to its tenant, its quota, and out again.

use super::Tenants;
use super::shortcuts::RouteKey;
use crate::frame::Wire;
use crate::frame::{Frame, FramePool, Mark, NOTES_AT};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::mpls;
use crate::router::Vrf;
use crate::router::vrf::arrival::is_ping;
use crate::router::vrf::wire;
use crate::router::{Arrival, Router, destination, source};
use crate::tail::TailSize;
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::{Address, TenantId, Time};

/// The routes of fewer tenants stay in the processor's cache.
const PREFETCHED_MIN: usize = 16;

/// What a frame adds to the usage of its tenant once it has left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    tenant: TenantId,
    side: Side,
    packets: u64,
    bytes: u64,
}

/// Returns the length of the IP packet in a frame without a tag, if it has a whole IP header.
#[inline]
pub(in crate::router) fn ip_bytes(frame: &Frame) -> Option<usize> {
    let (header, packet) = frame.as_slice().split_first_chunk::<IP_AT>()?;
    match EthernetFrame::new_unchecked(header).ether_type() {
        ethernet::TYPE_IPV4 if packet.len() >= ipv4::HEADER_BYTES => {
            Some(Ipv4Packet::new_unchecked(packet).total_len())
        }
        ethernet::TYPE_IPV6 if packet.len() >= ipv6::HEADER_BYTES => {
            Some(Ipv6Packet::new_unchecked(packet).total_len())
        }
        _ => None,
    }
}

/// Does the same for a packet behind labels. The router has removed its padding.
fn labelled_bytes(frame: &Frame) -> Option<usize> {
    let stack = frame.as_slice().get(IP_AT..).filter(|_| mpls::is_labelled(frame))?;
    Some(stack.len() - mpls::payload(stack)?.1)
}

impl Router {
    /// Does [`Router::on_arrival`] in a router with tenants, and marks the frame.
    #[inline(never)]
    pub(in crate::router) fn on_arrival_among_tenants(
        &mut self,
        now: Time,
        frame: &mut Frame,
    ) -> Arrival {
        if usize::from(frame.len) > NOTES_AT {
            frame.set_mark(Mark::of(Mark::CLUSTER));
            return Arrival::Dropped(DropReason::FrameTooLong);
        }
        let (link, tag) = self.own.wire_of(frame);
        let Some(tenants) = self.tenants.as_deref_mut() else { return Arrival::ForPipe };
        let attached = tag.and_then(|vlan| tenants.directory.attachment_at(link, vlan));
        let Tenants { all, shortcuts, .. } = tenants;
        let Some((attached, summary)) =
            attached.and_then(|it| Some((it, shortcuts.summary(it.tenant)?)))
        else {
            frame.set_mark(Mark::of(Mark::CLUSTER));
            return match self.on_own_arrival(now, frame) {
                // A label has named its customer already.
                Arrival::ForPipe if frame.mark().tenant != Mark::CLUSTER => Arrival::ForPipe,
                Arrival::ForPipe => self.on_shared_outside(now, frame),
                arrival => arrival,
            };
        };
        frame.set_mark(Mark { is_on_own_wire: true, ..Mark::of(attached.tenant) });
        frame.note_attachment(attached.attachment);
        let Some(Some(tenant)) = all.get_mut(usize::from(attached.tenant.0)) else {
            return Arrival::Dropped(DropReason::OtherVlan);
        };
        let has_shortcut = summary.wire(attached.attachment).is_some();
        let side = match attached.attachment.0 {
            0 if has_shortcut => Some(Side::Inside),
            1 if has_shortcut => Some(Side::Outside),
            _ => tenant.vrf.interface_of(frame).side,
        };
        let Some(side) = side else { return Arrival::Dropped(DropReason::OtherVlan) };
        frame.side = side;
        wire::remove_tag(frame);
        if !summary.admits(now) {
            let arrival = tenant.vrf.on_beyond_quota(now, frame);
            if arrival != Arrival::Dropped(DropReason::QuotaReached) {
                self.with_tenant(attached.tenant, |_| {});
            }
            return arrival;
        }
        let is_forwarded = match self.own.layout.link(link) {
            Some(link) if has_shortcut => summary.forwards(frame, link),
            _ => false,
        };
        if !is_forwarded {
            let arrival = tenant.vrf.on_attached(now, frame).alone();
            if arrival != Arrival::ForPipe {
                self.with_tenant(attached.tenant, |_| {});
                return arrival;
            }
        }
        match summary.is_special {
            true => tenant.vrf.admit_from_wire(now, frame, &summary.counts),
            false => Arrival::ForPipe,
        }
    }

    /// Gives a packet that this router has passed to the tenant that has its destination.
    #[inline]
    fn on_shared_outside(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        let Some(tenants) = self.tenants.as_deref().filter(|_| frame.side == Side::Outside) else {
            return Arrival::ForPipe;
        };
        let to = ip_bytes(frame).map(|_| destination(frame));
        let Some((id, to)) = to.and_then(|to| Some((tenants.directory.tenant_of(&to)?, to))) else {
            return Arrival::ForPipe;
        };
        // A packet from another zone must pass the cluster's own chain first.
        let zones = self.own.topology.zones.as_ref();
        if zones.is_some_and(|zones| self.own.interface_of(frame).zone != Some(zones.outside())) {
            return Arrival::ForPipe;
        }
        match self.enter_tenant(now, id, frame) {
            Err(reason) => Arrival::Dropped(reason),
            Ok(vrf) if is_ping(frame) && vrf.is_service(&to) => {
                self.own.on_packet_to_router(now, frame)
            }
            Ok(_) => Arrival::ForPipe,
        }
    }

    /// Marks a packet from the shared outside for a tenant, if that one may get it.
    #[inline]
    fn enter_tenant(&self, now: Time, id: TenantId, frame: &mut Frame) -> Result<&Vrf, DropReason> {
        frame.set_mark(Mark::of(id));
        let both =
            self.tenants.as_deref().and_then(|all| all.get(id).zip(all.shortcuts.summary(id)));
        let (tenant, summary) = both.filter(|it| !it.1.has_vpn).ok_or(DropReason::NotServed)?;
        if !summary.admits(now) {
            return Err(DropReason::QuotaReached);
        }
        if summary.is_special {
            tenant.vrf.admit_from_outside(frame).map_err(|refusal| refusal.reason)?;
        }
        let is_outside =
            summary.is_simple || tenant.vrf.is_outside(Side::Outside, || source(frame));
        is_outside.then_some(&tenant.vrf).ok_or(DropReason::SpoofedSource)
    }

    /// Charges the further segments of a long frame to the quota of its tenant.
    pub(crate) fn charge_tail(&self, now: Time, head: &Frame, tail: TailSize) {
        let counts = self.tenants.as_ref().and_then(|all| all.counts_of(head.mark().tenant));
        counts.iter().for_each(|counts| counts.packets.spend(now, tail.segments.into()));
    }

    /// Starts to load the routes of rewritten frames, so that their waits for memory overlap.
    #[inline]
    pub(crate) fn prefetch_routes(&self, frames: &[Frame]) {
        if let Some(tenants) = self.tenants.as_deref().filter(|it| it.ids.len() >= PREFETCHED_MIN) {
            let inbound = frames.iter().filter(|frame| frame.side == Side::Inside);
            inbound.for_each(|frame| tenants.shortcuts.prefetch(frame));
        }
    }

    /// Does [`Router::on_leaving`] in a router with tenants.
    #[inline(never)]
    pub(in crate::router) fn on_leaving_among_tenants(
        &mut self,
        now: Time,
        (mut frame, valid_until): (Frame, Time),
        pool: &mut FramePool,
    ) -> Result<Option<Frame>, (Frame, DropReason)> {
        let mark = Mark { is_on_own_wire: false, ..frame.mark() };
        let Some(tenants) = self.tenants.as_deref_mut() else { return Ok(Some(frame)) };
        let to = destination(&frame);
        if mark.tenant != Mark::CLUSTER {
            let Tenants { all, shortcuts, .. } = tenants;
            let tenant = all.get_mut(usize::from(mark.tenant.0)).and_then(Option::as_deref_mut);
            let Some((tenant, summary)) = tenant.zip(shortcuts.summary(mark.tenant)) else {
                return Err((frame, DropReason::NoRoute));
            };
            if summary.has_vpn {
                return self.on_leaving_vpn(now, (frame, valid_until), pool);
            }
            let vrf = &mut tenant.vrf;
            // An error about a packet between two sites returns to the first.
            if mark.skips_chain && frame.is_own && vrf.is_between_sites(Side::Inside, &to) {
                frame.side = Side::Inside;
            }
            let is_outside = || match summary.is_simple {
                true => frame.side == Side::Outside,
                false => vrf.is_outside(frame.side, || to),
            };
            if !summary.shares_outside || !is_outside() {
                frame.set_mark(Mark { is_on_own_wire: true, ..mark });
                let key = RouteKey::of(mark.tenant, &frame).filter(|_| summary.is_simple);
                let link = |wire: Wire| self.own.layout.link(wire.link());
                if key
                    .and_then(|key| shortcuts.address(now, (summary, key), &mut frame, link))
                    .is_some()
                {
                    return Ok(Some(frame));
                }
                let left = vrf.on_own_leaving(now, (frame, valid_until), pool);
                match &left {
                    Ok(Some(frame)) if !vrf.has_news() => {
                        key.inspect(|key| shortcuts.note(now, *key, vrf, frame));
                    }
                    _ => drop(self.with_tenant(mark.tenant, |_| {})),
                }
                return left;
            }
            // The router gives its own errors a source of its own.
            if tenants.directory.tenant_of(&source(&frame)) != Some(mark.tenant) && !frame.is_own {
                return Err((frame, DropReason::SpoofedSource));
            }
            frame.side = Side::Outside;
        }
        frame.set_mark(mark);
        let is_of_cluster =
            |vrf: &Vrf| vrf.is_of_chain(&to) || !vrf.is_outside(Side::Outside, || to);
        let next = match tenants.directory.tenant_of(&to) {
            Some(other) if other != mark.tenant && frame.side == Side::Outside => other,
            None if mark.tenant != Mark::CLUSTER && is_of_cluster(&self.own) => Mark::CLUSTER,
            _ => return self.own.on_own_leaving(now, (frame, valid_until), pool),
        };
        self.hand_over(now, next, frame, pool).map(|()| None)
    }

    /// Does [`Router::lacks_route`] for a tenant. The routes of a VPN are not looked up twice.
    #[inline(never)]
    pub(in crate::router) fn lacks_route_of_tenant(&self, frame: &Frame, to: &Address) -> bool {
        let id = frame.mark().tenant;
        let side = frame.side.opposite();
        let both =
            self.tenants.as_deref().and_then(|all| all.get(id).zip(all.shortcuts.summary(id)));
        both.is_some_and(|(tenant, summary)| {
            let is_shared = summary.shares_outside && tenant.vrf.is_outside(side, || *to);
            match is_shared {
                _ if summary.has_vpn => false,
                true => self.own.lacks_own_route(Side::Outside, to),
                false => tenant.vrf.lacks_own_route(side, to),
            }
        })
    }

    /// Passes a packet to another tenant on the shared outside, as if it came from there.
    #[cold]
    fn hand_over(
        &mut self,
        now: Time,
        next: TenantId,
        mut frame: Frame,
        pool: &FramePool,
    ) -> Result<(), (Frame, DropReason)> {
        self.meter_hand_over(&mut frame, pool);
        frame.set_mark(Mark::of(next));
        if next != Mark::CLUSTER
            && let Err(reason) = self.enter_tenant(now, next, &mut frame)
        {
            return Err((frame, reason));
        }
        self.own.pass_to_pipe(frame)
    }

    /// Ends the way of a packet through its first tenant.
    pub(in crate::router) fn meter_hand_over(&self, frame: &mut Frame, pool: &FramePool) {
        let reading = self.reading(frame, pool.tails.size_of(frame));
        reading.into_iter().for_each(|reading| self.meter(reading));
        frame.note_attachment(Side::Outside.into());
        (frame.is_own, frame.cut_as) = (false, None);
    }

    /// Returns the wire of a tenant's frame, if that is known without the tenant's VRF.
    #[inline(always)]
    pub(in crate::router) fn known_wire(&self, frame: &Frame) -> Option<Wire> {
        let tenants = self.tenants.as_ref().filter(|_| frame.mark().is_on_own_wire)?;
        tenants.shortcuts.summary(frame.mark().tenant)?.wire(frame.noted_attachment())
    }

    /// Returns the VRF of a frame's attachment.
    #[inline(always)]
    pub(in crate::router) fn vrf_of_wire(&self, frame: &Frame) -> Option<&Vrf> {
        let mark = self.has_tenants().then(|| frame.mark()).filter(|mark| mark.is_on_own_wire);
        mark.map_or(Some(&self.own), |mark| self.vrf_of(mark.tenant))
    }

    /// Returns the tenant with the VRF that reaches an end of a packet on this side.
    pub(in crate::router) fn tenant_towards(
        &self,
        frame: &Frame,
        end: fn(&Frame) -> Address,
    ) -> Option<TenantId> {
        let tenants = self.tenants.as_ref()?;
        let id = frame.mark().tenant;
        let tenant = tenants.get(id)?;
        (!tenants.shortcuts.summary(id)?.shares_outside
            || !tenant.vrf.is_outside(frame.side, || end(frame)))
        .then_some(id)
    }

    /// Lets the VRF that reaches the sender of a dropped packet write the error.
    pub(in crate::router) fn answer_sender(
        &mut self,
        frame: &mut Frame,
        answer: impl FnOnce(&mut Vrf, &mut Frame) -> bool,
    ) -> bool {
        match self.tenant_towards(frame, source) {
            Some(id) => self.with_tenant(id, |vrf| answer(vrf, frame)).unwrap_or(false),
            None => answer(&mut self.own, frame),
        }
    }

    /// Returns what a frame that is about to leave will add to the usage.
    #[inline(always)]
    pub(crate) fn reading(&self, frame: &Frame, tail: TailSize) -> Option<Reading> {
        let mark = self.has_tenants().then(|| frame.mark()).filter(|mark| mark.is_metered)?;
        let segments = u64::from(tail.segments);
        let behind = tail.frame_bytes(frame).saturating_sub(segments * IP_AT as u64);
        let bytes = ip_bytes(frame).or_else(|| labelled_bytes(frame))? as u64 + behind;
        Some(Reading { tenant: mark.tenant, side: frame.side, packets: 1 + segments, bytes })
    }

    /// Adds a frame that has left to the usage of its tenant.
    #[inline]
    pub(crate) fn meter(&self, Reading { tenant, side, packets, bytes }: Reading) {
        if let Some(counts) = self.tenants.as_ref().and_then(|all| all.counts_of(tenant)) {
            counts.add_left(side, packets, bytes);
        }
    }
}
