//! What a trace needs of a router with one tenant: the frame as it would arrive, and the decisions.

use super::from_core::Stack;
use crate::frame::{Frame, Mark};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT};
use crate::packet::headers::mpls::{self, Entry};
use crate::packet::prefix::Prefix;
use crate::router::Vrf;
use crate::router::vrf::report::NamedRoute;
use crate::router::{Router, destination};
use core::net::Ipv4Addr;
use nearstate_placement::Side;
use nearstate_routing::edge::{Forwarding, Label, Way};
use nearstate_store::TenantId;
use std::sync::Arc;

/// Where a tenant's packet goes.
#[derive(Clone, Debug)]
pub(crate) enum TracedWay {
    /// To a neighbour.
    Near(NamedRoute),
    /// To another customer of this edge.
    Table { prefix: Prefix, tenant: TenantId },
    /// To another edge. Without a transport it has no next hop.
    Far { prefix: Prefix, edge: Ipv4Addr, labels: Vec<Label>, hop: Option<NamedRoute> },
}

impl Router {
    /// Returns the tables of the edge.
    pub fn forwarding(&self) -> Option<Arc<Forwarding>> {
        self.own.edge.as_ref().map(|edge| edge.forwarding.clone())
    }

    /// Returns the VRF of the wires by which a tenant's packets come from a side.
    pub(crate) fn receiver_of(&self, tenant: TenantId, side: Side) -> &Vrf {
        let own = self.vrf_of(tenant);
        own.filter(|it| side == Side::Inside || it.layout.has_outside()).unwrap_or(&self.own)
    }

    /// Gives a traced IP packet from outside the label of its customer, as another edge does.
    pub(crate) fn label_for_trace(frame: &mut Frame, labels: [Label; 2]) {
        let label = match EthernetFrame::new_unchecked(&frame.bytes[..]).ether_type() {
            ethernet::TYPE_IPV4 => labels[0],
            ethernet::TYPE_IPV6 => labels[1],
            _ => return,
        };
        // The arrival reports a frame that is too short or too long.
        let _ = mpls::push(frame, None, Entry { label, is_bottom: true, ttl: u8::MAX });
    }

    /// Removes the tag and the labels of a traced frame, as far as the router would. Returns the
    /// last label.
    pub(crate) fn unwrap_for_trace(&self, frame: &mut Frame) -> Option<Label> {
        if self.own.wire_of(frame).1.is_some() {
            crate::router::vrf::wire::remove_tag(frame);
        }
        let edge = self.own.edge.as_ref().filter(|_| usize::from(frame.len) >= IP_AT)?;
        let stack = mpls::is_labelled(frame).then(|| Stack::read(frame, &edge.forwarding))?.ok()?;
        stack.pop(frame);
        Some(stack.bottom.label)
    }

    /// Describes what a tenant's access list says about an IP packet, if it has one.
    pub(crate) fn rule_for_trace(&self, tenant: TenantId, frame: &Frame) -> Option<String> {
        let list = self.vrf_of(tenant)?.treatment.access_list.as_ref()?;
        let mut copy = Frame::new();
        copy.copy_from(frame.as_slice()).ok()?;
        super::admission::check_header(&mut copy).ok()?;
        let position = list.position_of_packet(frame.side, &copy.as_slice()[IP_AT..]).ok()?;
        Some(position.map_or_else(|| "no rule matches: pass".to_owned(), |at| list.words_for(at)))
    }

    /// Returns the way of a marked packet that leaves the chain.
    pub(crate) fn way_for_trace(&self, frame: &Frame) -> Option<TracedWay> {
        let Mark { tenant, skips_chain, .. } = frame.mark();
        let to = destination(frame);
        let customer = self.vrf_of(tenant)?;
        if !customer.treatment.has_vpn {
            let is_own_wire = self.tenant_towards(frame, destination).is_some();
            return if is_own_wire { customer } else { &self.own }
                .route_of(frame)
                .map(TracedWay::Near);
        }
        let found = self.way_of(customer, frame, &to);
        let prefix = found.and_then(|it| Prefix::around(to.ip(), it.length).ok());
        match found.map(|it| it.via).zip(prefix) {
            Some((Way::Remote { edge, label }, prefix)) => {
                let transport = self.transport_to(edge);
                let labels = transport.and_then(|it| it.label).into_iter().chain([label]).collect();
                let hop = transport.map(|it| self.own.name_learned(prefix, it.hop));
                Some(TracedWay::Far { prefix, edge, labels, hop })
            }
            Some((Way::Table(table), prefix)) => {
                Some(TracedWay::Table { prefix, tenant: TenantId(table.0) })
            }
            Some((way @ Way::Neighbour(_), prefix)) => {
                Some(TracedWay::Near(customer.name_learned(prefix, customer.station_of(way)?)))
            }
            _ if skips_chain => customer.route_to(&to).map(TracedWay::Near),
            _ => customer.route_of(frame).map(TracedWay::Near),
        }
    }
}
