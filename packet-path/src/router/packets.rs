//! Gives a packet to the VRF that decides on it: on arrival, on departure, and after a drop.

use super::errors::IcmpError;
use super::vrf::arrival::{Payload, Received};
use super::vrf::refusals::copy_for_answer;
use super::vrf::wire::put_on;
use super::{Arrival, Router, destination};
use crate::frame::{Frame, FramePool, Mark};
use crate::packet::headers::ethernet::{TYPE_IPV4, TYPE_IPV6};
use crate::verdict::DropReason;
use nearstate_store::{Address, TenantId, Time};

impl Router {
    /// Decides what happens to a frame. For a packet that goes to the pipe, this reduces the hop
    /// count by one.
    #[inline]
    pub fn on_arrival(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        if self.has_tenants() {
            return self.on_arrival_among_tenants(now, frame);
        }
        self.on_own_arrival(now, frame)
    }

    /// Does the same for a frame on a wire of the tenant `default`.
    #[inline(always)]
    pub(super) fn on_own_arrival(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        // Each arm ends in a call, so that the usual packet saves no register here.
        match self.own.receive(frame) {
            Ok(Payload { ether_type: TYPE_IPV4, is_group }) => {
                self.own.on_ipv4(now, frame, is_group)
            }
            Ok(Payload { ether_type: TYPE_IPV6, is_group }) => {
                self.own.on_ipv6(now, frame, is_group)
            }
            Ok(payload) => self.on_other_payload(now, frame, payload),
            Err(arrival) => arrival,
        }
    }

    #[inline(never)]
    fn on_other_payload(&mut self, now: Time, frame: &mut Frame, payload: Payload) -> Arrival {
        let received = self.own.on_payload(now, frame, payload);
        self.take_rest(now, received, frame)
    }

    /// Processes the frames that a VRF leaves to the router.
    #[inline(always)]
    pub(super) fn take_rest(
        &mut self,
        now: Time,
        received: Received,
        frame: &mut Frame,
    ) -> Arrival {
        match received {
            Received::Decided(arrival) => arrival,
            Received::Labelled => self.on_labelled(now, frame),
            Received::DetourProbe => self.on_probe(now, frame),
        }
    }

    /// Turns a packet that the pipe has dropped into an ICMP error for its sender, if the reason
    /// calls for one. Returns whether it did. Drops are usually silent (RFC 5508 REQ-9). But
    /// without this error a host would not learn that its tunnel has no external address.
    #[inline]
    pub fn on_dropped(&mut self, now: Time, frame: &mut Frame, reason: DropReason) -> bool {
        reason == DropReason::AddressTaken
            && self.reject_late(now, frame, IcmpError::Prohibited, reason)
    }

    /// Turns a packet that a function has rejected into "port unreachable". Returns whether it did.
    #[cold]
    pub(crate) fn on_rejected(&mut self, now: Time, frame: &mut Frame, reason: DropReason) -> bool {
        self.reject_late(now, frame, IcmpError::PortUnreachable, reason)
    }

    #[cold]
    fn reject_late(
        &mut self,
        now: Time,
        frame: &mut Frame,
        error: IcmpError,
        reason: DropReason,
    ) -> bool {
        self.answer_sender(frame, |vrf, frame| {
            vrf.note_any_attachment(frame);
            matches!(vrf.reject(now, frame, error, reason), Arrival::Refused(_))
        })
    }

    /// Returns the ICMP error for an arrived packet without a route, if its sender may get one.
    #[cold]
    pub(crate) fn no_route_error(
        &mut self,
        now: Time,
        frame: &Frame,
        pool: &mut FramePool,
    ) -> Option<Frame> {
        let mut copy = copy_for_answer(frame, pool)?;
        if self.reject_late(now, &mut copy, IcmpError::NoRoute, DropReason::NoRoute) {
            return Some(copy);
        }
        pool.give(copy);
        None
    }

    /// Returns a packet ready to be sent, or `None` if it waits for its next hop or leaves in
    /// fragments. With VLANs or further attachments it needs [`Router::to_wire`] as the last step.
    ///
    /// # Errors
    /// Returns the dropped frame and the reason. Its sender gets an ICMP error if there is a buffer
    /// for one.
    #[inline]
    pub fn on_leaving(
        &mut self,
        now: Time,
        packet: (Frame, Time),
        pool: &mut FramePool,
    ) -> Result<Option<Frame>, (Frame, DropReason)> {
        if self.has_tenants() {
            return self.on_leaving_among_tenants(now, packet, pool);
        }
        self.own.on_own_leaving(now, packet, pool)
    }

    /// Prepares a frame of this router for the port: adds its tag, and names its interface. Call
    /// it once, for each answer and each frame to send. Without VLANs and further attachments it
    /// does nothing.
    ///
    /// # Errors
    /// If the frame's attachment carries nothing any longer.
    #[inline(always)]
    pub fn to_wire(&self, frame: &mut Frame) -> Result<(), DropReason> {
        if let Some(wire) = self.known_wire(frame) {
            return put_on(frame, wire.link(), wire.vlan());
        }
        self.vrf_of_wire(frame).ok_or(DropReason::NoRoute)?.put_on_wire(frame)
    }

    /// Takes the tag from a frame again that the port has not accepted.
    #[cold]
    pub(crate) fn undo_wire(&self, frame: &mut Frame) {
        if let Some(vrf) = self.vrf_of_wire(frame) {
            vrf.undo_wire(frame);
        }
    }

    /// Whether an answer to a packet that has been in the pipe must take the routes. Such a packet
    /// may have come from another node, so its attachment is not known.
    pub(crate) fn routes_late_answers(&self) -> bool {
        !self.own.is_plain || self.has_tenants()
    }

    /// Whether an arrived packet has no route to a destination, whichever source it gets.
    #[inline]
    pub(crate) fn lacks_route(&self, frame: &Frame, to: &Address) -> bool {
        match self.has_tenants() && frame.mark().tenant != Mark::CLUSTER {
            true => self.lacks_route_of_tenant(frame, to),
            false => self.own.lacks_own_route(frame.side.opposite(), to),
        }
    }

    /// Takes a segment behind one that this router has taken, or the VRF of a tenant.
    pub(crate) fn on_further_segment(
        &mut self,
        now: Time,
        tenant: Option<TenantId>,
        frame: &mut Frame,
    ) {
        match tenant {
            Some(id) => self.with_tenant(id, |it| it.on_session_packet(now, frame)).flatten(),
            None => self.own.on_session_packet(now, frame),
        };
    }

    /// Whether a packet will leave in fragments, or may get labels.
    #[must_use]
    pub fn will_fragment(&self, frame: &Frame) -> bool {
        let of_tenant = self.tenant_towards(frame, destination).and_then(|it| self.vrf_of(it));
        of_tenant.unwrap_or(&self.own).will_fragment(frame)
    }

    /// Drops the packets that have waited longest for a next hop, to free `missing` buffers.
    #[cold]
    pub(crate) fn free_buffers(&mut self, missing: usize) {
        self.own.free_buffers(missing);
        self.free_buffers_of_tenants(missing);
    }
}
