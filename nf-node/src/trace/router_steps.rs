//! The router's part of a trace, before and after the chain.
//!
//! A copy of the production router decides. The copy has no neighbours and sends nothing.

use crate::frame::{AttachmentId, Frame, FramePool};
use crate::packet::builder::DESTINATION_MAC;
use crate::packet::headers::ethernet::{EthernetFrame, HEADER_BYTES, MacAddress};
use crate::router::report::NamedRoute;
use crate::router::{Arrival, Output, Router};
use crate::verdict::DropReason;
use nearstate_store::Time;

/// Frames for the router's output: enough for all fragments of the longest packet.
const FRAMES: usize = 32;

/// A copy of a node's router that sends nothing.
#[derive(Debug)]
pub struct TraceRouter {
    router: Router,
    pool: FramePool,
    /// The route of the last packet that has left the chain.
    route: Option<NamedRoute>,
}

impl TraceRouter {
    /// Copies the configuration of a router.
    #[must_use]
    pub fn copy_of(router: &Router) -> Self {
        Self { router: router.fresh(), pool: FramePool::new(FRAMES), route: None }
    }

    /// Returns the route of the last packet that has left the chain.
    pub(crate) fn into_route(self) -> Option<NamedRoute> {
        self.route
    }

    /// Chooses the attachment by which a frame arrives, and gives the frame its tag.
    pub(super) fn attach(&self, frame: &mut Frame) -> AttachmentId {
        self.router.place_on_wire(frame)
    }

    /// Addresses a frame to the router if it is for another station, and returns that station.
    /// Frames that were typed in or captured elsewhere do not contain this router's address.
    pub(super) fn readdress(&self, frame: &mut Frame, on: AttachmentId) -> Option<MacAddress> {
        let router = self.router.interface(on).shared_mac;
        let station = self.router.interface(on).node_mac;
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

    /// Processes a frame that arrives, and changes it to what the chain receives.
    pub(super) fn arrive(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        self.router.on_arrival(now, frame)
    }

    /// Processes a packet that leaves the chain.
    pub(super) fn leave(&mut self, now: Time, frame: Frame) -> Arrival {
        self.route = self.router.route_of(&frame);
        let left = self.router.on_leaving(now, (frame, Time(u64::MAX)), &mut self.pool);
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
