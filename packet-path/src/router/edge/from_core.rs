//! Frames with labels: pops them, and gives the packet to the customer that holds the last one.

use super::admission::{Admitted, Refusal};
use crate::edge_drop::EdgeDrop;
use crate::frame::{Frame, Mark};
use crate::packet::headers::ethernet::{self, HEADER_BYTES as IP_AT};
use crate::packet::headers::mpls::{self, ENTRY_BYTES, Entry};
use crate::router::Vrf;
use crate::router::{Arrival, Router};
use crate::verdict::DropReason;
use nearstate_routing::edge::{Forwarding, Label, TableId};
use nearstate_store::{TenantId, Time};

/// What a stack of labels leads to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stack {
    pub(super) depth: usize,
    pub(super) table: TableId,
    pub(super) is_ipv6: bool,
    pub(super) bottom: Entry,
}

impl Stack {
    /// Reads the labels of a frame. Only explicit nulls may lie above the last one (RFC 4182).
    #[inline(always)]
    pub(super) fn read(frame: &Frame, forwarding: &Forwarding) -> Result<Self, EdgeDrop> {
        for (depth, entry) in (1..).zip(mpls::entries(&frame.as_slice()[IP_AT..])) {
            let (table, is_ipv6) = match entry.label {
                Label::EXPLICIT_NULL_V4 => (TableId::OWN, false),
                Label::EXPLICIT_NULL_V6 => (TableId::OWN, true),
                label => {
                    let holder = forwarding.holder(label).ok_or(EdgeDrop::UnknownLabel)?;
                    (holder.table, holder.is_ipv6)
                }
            };
            if entry.is_bottom {
                return Ok(Self { depth, table, is_ipv6, bottom: entry });
            }
            if table != TableId::OWN {
                break;
            }
        }
        Err(EdgeDrop::LabelStack)
    }

    #[inline(always)]
    pub(super) fn pop(self, frame: &mut Frame) {
        let ether_type = if self.is_ipv6 { ethernet::TYPE_IPV6 } else { ethernet::TYPE_IPV4 };
        mpls::pop(frame, self.depth, ether_type);
    }
}

impl Router {
    /// Processes a frame with labels that has come from the core.
    #[inline(never)]
    pub(in crate::router) fn on_labelled(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        let Some(edge) = &self.own.edge else { return Arrival::ForPipe };
        let stack = match Stack::read(frame, &edge.forwarding) {
            Ok(stack) => stack,
            Err(why) => return Arrival::Dropped(frame.note_drop(why)),
        };
        stack.pop(frame);
        if stack.table == TableId::OWN {
            return self.on_unlabelled(now, frame);
        }
        // The answers to the packet will need two labels on this link.
        let longest = self.own.interface_of(frame).mtu - 2 * ENTRY_BYTES;
        let id = TenantId(stack.table.0);
        match self.enter_from_vpn(now, id, frame, Some(stack.bottom.ttl)) {
            Ok(Admitted::Packet) => {
                self.clamp_mss_of(id, frame, longest);
                Arrival::ForPipe
            }
            Ok(Admitted::Answer) => Arrival::Answered,
            Err(refusal) => self.refuse_from_vpn(now, id, frame, refusal),
        }
    }

    #[cold]
    fn on_unlabelled(&mut self, now: Time, frame: &mut Frame) -> Arrival {
        let received = self.own.on_attached(now, frame);
        self.take_rest(now, received, frame)
    }

    /// Marks a packet from the VPN for a customer, if that one may get it.
    #[inline(always)]
    pub(super) fn enter_from_vpn(
        &self,
        now: Time,
        id: TenantId,
        frame: &mut Frame,
        label_ttl: Option<u8>,
    ) -> Result<Admitted, Refusal> {
        frame.set_mark(Mark::of(id));
        let customer = self.tenant_with_counts(id).filter(|(it, _)| it.treatment.has_vpn);
        let (router, counts) = customer.ok_or(DropReason::NotServed)?;
        if !counts.packets.admits(now) {
            return Err(DropReason::QuotaReached.into());
        }
        router.admit_from_vpn(frame, label_ttl)
    }

    /// The error takes the customer's routes back through the VPN.
    #[cold]
    fn refuse_from_vpn(
        &mut self,
        now: Time,
        id: TenantId,
        frame: &mut Frame,
        refusal: Refusal,
    ) -> Arrival {
        let refuse = |router: &mut Vrf| {
            router.note_any_attachment(frame);
            frame.skip_chain();
            router.refuse(now, frame, refusal)
        };
        let arrival = refusal.error.and_then(|_| self.with_tenant(id, refuse));
        arrival.unwrap_or(Arrival::Dropped(refusal.reason))
    }
}
