//! The trace of a tenant's packet: its label, its access list, its chain if it needs one, and its
//! way with labels and next hop.

use super::passes::NO_KEY;
use super::{ChainTracer, Departure, TraceRecord, TraceRouter, TraceStore, parse, received};
use crate::config::tenant::{Policer, Tenant};
use crate::frame::{Frame, FramePool, Mark};
use crate::router::edge::TracedWay;
use crate::router::tenants::{Directory, Listing, TenantRouting};
use crate::router::{Arrival, Router};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_routing::edge::Label;
use nearstate_store::TenantId;
use std::sync::Arc;

/// The tenant of a trace.
#[derive(Clone, Copy)]
#[doc(hidden)]
pub struct TracedTenant<'a> {
    pub tenant: &'a Tenant,
    pub routing: &'a TenantRouting,
    /// Names another tenant.
    pub name_of: &'a (dyn Fn(TenantId) -> String + Sync),
}

fn remark(word: &str, text: &str) -> TraceRecord {
    let text = text.replace(char::is_control, " ");
    TraceRecord::Read { key: NO_KEY, found: None, meaning: format!("{word:<10}{text}") }
}

impl TracedTenant<'_> {
    /// Gives a copy of the node's router this tenant, and no other.
    fn install(self, mut router: Router) -> TraceRouter {
        let tenant = self.tenant.id();
        let prefixes = &self.tenant.shared_claims();
        let listing = Listing { tenant, layout: &self.routing.layout, prefixes };
        let directory = Directory::new(router.layout(), [listing].into_iter());
        router.set_directory(Arc::new(directory), &Arc::default());
        router.put_tenant(tenant, self.routing.clone(), Arc::default(), &mut FramePool::new(0));
        TraceRouter::of(router)
    }

    fn way_records(self, way: Option<TracedWay>) -> Vec<TraceRecord> {
        let text = match way {
            None => return Vec::new(),
            Some(TracedWay::Near(route)) => route.to_string(),
            Some(TracedWay::Table { prefix, tenant }) => {
                let name = (self.name_of)(tenant);
                format!("{prefix} to the customer {name}: trace it there, from outside")
            }
            Some(TracedWay::Far { prefix, edge, labels, hop }) => {
                let mut all = vec![remark("route", &format!("{prefix} (vpn) to the edge {edge}"))];
                if let Some((via, on)) = hop.and_then(|it| Some((it.via?, it.attachment))) {
                    let labels: Vec<_> = labels.iter().map(Label::to_string).collect();
                    all.push(remark("labels", &format!("pushes {}", labels.join(" over "))));
                    all.push(remark("next hop", &format!("{via} on the attachment {on}")));
                }
                return all;
            }
        };
        vec![remark("route", &text)]
    }

    /// Describes what comes between the router and the chain.
    fn admission_records(self, router: &Router, packet: &Frame) -> Vec<TraceRecord> {
        let rule = router.rule_for_trace(self.tenant.id(), packet);
        let policer = self.tenant.file.policer.filter(|_| packet.side == Side::Inside);
        let policer = policer.map(|Policer { bits_per_s, .. }| {
            remark("policer", &format!("passes it within {bits_per_s} bit/s at all nodes together"))
        });
        rule.map(|rule| remark("list", &rule)).into_iter().chain(policer).collect()
    }
}

impl ChainTracer<'_> {
    /// Traces a frame of a tenant, which has this chain. `router` is a copy of the node's.
    #[doc(hidden)]
    pub fn trace_of_tenant(
        &self,
        (side, bytes): (Side, &[u8]),
        traced: TracedTenant<'_>,
        router: Router,
        store: &mut dyn TraceStore,
    ) -> Vec<TraceRecord> {
        let id = traced.tenant.id();
        let mut router = traced.install(router);
        let [mut frame, mut packet] = [(); 2].map(|()| Frame { side, ..Frame::new() });
        if frame.copy_from(bytes).is_err() {
            return vec![received(side, bytes), TraceRecord::Dropped(DropReason::FrameTooLong)];
        }
        let labels = traced.tenant.record.labels.filter(|_| side == Side::Outside);
        labels.into_iter().for_each(|labels| Router::label_for_trace(&mut frame, labels));
        let _ = packet.copy_from(frame.as_slice());
        let label = router.inner().unwrap_for_trace(&mut packet);
        let mut records = vec![received(side, packet.as_slice())];
        records.extend(router.place(id, &mut frame).map(TraceRecord::Readdressed));
        records.extend(label.map(|label| remark("labels", &format!("pops {label}"))));
        let arrival = router.arrive(self.now, &mut frame);
        let mark = frame.mark();
        if mark.tenant != id && (mark.tenant != Mark::CLUSTER || arrival == Arrival::ForPipe) {
            records.push(remark("tenant", "neither its VLAN, label nor address leads to this one"));
            return records;
        }
        if let Arrival::Dropped(reason) | Arrival::Refused(reason) = arrival {
            let exact = router.inner().edge_drop(&frame, reason);
            if reason == DropReason::RuleDenied {
                records
                    .extend(traced.admission_records(router.inner(), &packet).into_iter().take(1));
            }
            records.extend(exact.map(|it| remark("edge", &words_of(it.term()))));
            records.extend([TraceRecord::Routed(arrival), TraceRecord::Dropped(reason)]);
            return records;
        }
        records.push(TraceRecord::Routed(arrival));
        if arrival != Arrival::ForPipe {
            return records;
        }
        records.extend(traced.admission_records(router.inner(), &packet));
        router.mark = Some(mark);
        let mut rest = match mark.skips_chain {
            true => self.skip_chain(frame, traced.tenant.file.has_vpn(), &mut router),
            false => self
                .trace_routed(frame.side, frame.as_slice(), Some(&mut router), store)
                .split_off(1),
        };
        let is_end =
            |it: &TraceRecord| matches!(it, TraceRecord::Leaves(_) | TraceRecord::Routed(_));
        let end = rest.split_off(rest.iter().position(is_end).unwrap_or(rest.len()));
        let exact = router.edge_drop.map(|it| remark("edge", &words_of(it.term())));
        records
            .extend(rest.into_iter().chain(traced.way_records(router.way)).chain(exact).chain(end));
        records
    }

    fn skip_chain(
        &self,
        mut frame: Frame,
        has_vpn: bool,
        router: &mut TraceRouter,
    ) -> Vec<TraceRecord> {
        let mut records = vec![remark("chain", "none: the packet needs no state")];
        let parsed = parse(frame.as_slice()).ok();
        let bytes = frame.as_slice().len();
        frame.side = frame.side.opposite();
        let side = frame.side;
        match router.leave(self.now, frame) {
            routed @ (Arrival::Dropped(reason) | Arrival::Refused(reason)) => {
                records.extend([TraceRecord::Routed(routed), TraceRecord::Dropped(reason)]);
            }
            _ => records.push(match parsed {
                Some((parsed, _)) => {
                    let is_near = has_vpn && matches!(router.way, Some(TracedWay::Near(_)));
                    let side = if is_near { Side::Inside } else { side };
                    let packet = Some((parsed.transport, parsed.tuple));
                    let before = parsed.tuple;
                    TraceRecord::Leaves(Departure {
                        side,
                        bytes,
                        packet,
                        before,
                        after_commit: None,
                    })
                }
                None => remark("leaves", &format!("{bytes} bytes, unchanged")),
            }),
        }
        records
    }
}

fn words_of(term: crate::extension::Term) -> String {
    format!("{}: {}", term.name, term.meaning)
}

#[cfg(test)]
mod tests;
