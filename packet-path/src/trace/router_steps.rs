//! The router's part of a trace, before and after the chain.
//!
//! A copy of the production router decides. The copy has no neighbours and sends nothing.

use crate::edge_drop::EdgeDrop;
use crate::frame::{AttachmentId, Frame, FramePool, Mark};
use crate::packet::builder::DESTINATION_MAC;
use crate::packet::headers::ethernet::{EthernetFrame, HEADER_BYTES, MacAddress};
use crate::router::edge::TracedWay;
use crate::router::vrf::Vrf;
use crate::router::vrf::report::NamedRoute;
use crate::router::{Arrival, Output, Router};
use crate::verdict::DropReason;
use nearstate_store::{TenantId, Time};

/// Frames for the router's output: enough for all fragments of the longest packet.
const FRAMES: usize = 32;

/// A copy of a node's router that sends nothing.
#[derive(Debug)]
pub struct TraceRouter {
    router: Router,
    pool: FramePool,
    /// The route of the last packet that has left the chain.
    route: Option<NamedRoute>,
    /// The mark of the traced packet, if it is a tenant's. The next fields then tell its end.
    pub(super) mark: Option<Mark>,
    pub(super) way: Option<TracedWay>,
    pub(super) edge_drop: Option<EdgeDrop>,
}

impl TraceRouter {
    /// Copies the configuration of a router.
    #[must_use]
    pub fn copy_of(router: &Router) -> Self {
        let mut copy = router.fresh();
        router.forwarding().into_iter().for_each(|tables| copy.set_forwarding(tables));
        Self::of(copy)
    }

    pub(super) fn of(router: Router) -> Self {
        let (route, mark, way, edge_drop) = Default::default();
        Self { router, pool: FramePool::new(FRAMES), route, mark, way, edge_drop }
    }

    pub(super) const fn inner(&self) -> &Router {
        &self.router
    }

    /// Does [`Self::attach`] and [`Self::readdress`] for a frame of a tenant.
    pub(super) fn place(&self, tenant: TenantId, frame: &mut Frame) -> Option<MacAddress> {
        let receiver = self.router.receiver_of(tenant, frame.side);
        frame.set_mark(Mark::of(Mark::CLUSTER));
        let on = receiver.place_on_wire(frame);
        readdress(receiver, frame, on)
    }

    /// Returns the route of the last packet that has left the chain.
    #[doc(hidden)]
    pub fn into_route(self) -> Option<NamedRoute> {
        self.route
    }

    /// Chooses the attachment by which a frame arrives, and gives the frame its tag.
    pub(super) fn attach(&self, frame: &mut Frame) -> AttachmentId {
        self.router.own.place_on_wire(frame)
    }

    /// Addresses a frame to the router if it is for another station, and returns that station.
    /// Frames that were typed in or captured elsewhere do not contain this router's address.
    pub(super) fn readdress(&self, frame: &mut Frame, on: AttachmentId) -> Option<MacAddress> {
        readdress(&self.router.own, frame, on)
    }

    /// Processes a frame that arrives, and changes it to what the chain receives.
    pub(super) fn arrive(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        self.router.on_arrival(now, frame)
    }

    /// Processes a packet that leaves the chain.
    pub(super) fn leave(&mut self, now: Time, mut frame: Frame) -> Arrival {
        if let Some(mark) = self.mark {
            frame.set_mark(mark);
            self.way = self.router.way_for_trace(&frame);
            // The copy has no other tenant.
            if matches!(self.way, Some(TracedWay::Table { .. })) {
                return Arrival::ForPipe;
            }
        } else {
            self.route = self.router.own.route_of(&frame);
        }
        let left = self.router.on_leaving(now, (frame, Time(u64::MAX)), &mut self.pool);
        self.edge_drop = left.as_ref().err().and_then(|it| self.router.edge_drop(&it.0, it.1));
        let mut drop_reason = left.err().map(|(_, reason)| reason);
        let mut sends_error = false;
        while let Some(output) = self.router.poll_output() {
            match output {
                Output::ForPipe(_) => sends_error = true,
                Output::Dropped(_, reason) => drop_reason = drop_reason.or(Some(reason)),
                Output::Send(..) | Output::Question(_) => {}
            }
        }
        match drop_reason {
            None => Arrival::ForPipe,
            Some(reason) if sends_error => Arrival::Refused(reason),
            Some(reason) => Arrival::Dropped(reason),
        }
    }
}

fn readdress(receiver: &Vrf, frame: &mut Frame, on: AttachmentId) -> Option<MacAddress> {
    let router = receiver.interface(on).shared_mac;
    let station = receiver.interface(on).node_mac;
    if frame.as_slice().len() < HEADER_BYTES {
        return None;
    }
    let mut header = EthernetFrame::new_unchecked(frame.as_mut_slice());
    let to = header.destination();
    if to == router || to == station || to.is_group() {
        return None;
    }
    header.set_destination(router);
    (to != DESTINATION_MAC).then_some(to)
}

/// Describes the router's decision.
pub(super) fn words(arrival: Arrival) -> String {
    let refusal = |reason: DropReason| format!("drops it, {reason}: {}", reason.meaning());
    match arrival {
        Arrival::ForPipe => "forwards it and lowers its hop limit".to_owned(),
        Arrival::Taken => {
            "accepts it: it is addressed to the router and needs no answer".to_owned()
        }
        Arrival::Question => "answers a host's request for a port mapping (PCP)".to_owned(),
        Arrival::Answered => "answers it: it is addressed to the router".to_owned(),
        Arrival::Dropped(reason) => refusal(reason),
        Arrival::Refused(reason) => format!("{} Its sender gets an ICMP error.", refusal(reason)),
    }
}

#[cfg(test)]
mod tests;
