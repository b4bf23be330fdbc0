//! Compares a flow of another gateway with this chain, and makes the entries that continue it.
//!
//! The trace of the flow's first packet decides, so no flow is copied that the chain would refuse.

use super::{ChainTracer, Departure, Found, Reads, TraceRecord, TraceRouter};
use crate::chain::Function;
use crate::frame::Frame;
use crate::nf::Changes;
use crate::packet::PacketBuilder;
use crate::packet::headers::{tcp, udp};
use crate::router::Arrival;
use crate::verdict::DropReason;
use nearstate_placement::FlowTuple;
use nearstate_store::{Key, ShardId};

/// The first packet of a flow at another gateway.
#[derive(Clone, Copy, Debug)]
pub struct Passage {
    pub arrives: FlowTuple,
    pub leaves: FlowTuple,
}

/// The transactions that continue a flow.
#[derive(Debug)]
pub struct Continuation {
    /// The steps of [`crate::Chain::adoption`].
    pub mapping: Vec<Changes>,
    /// It has no condition.
    pub firewall: Option<Changes>,
}

impl ChainTracer<'_> {
    /// Returns the entries of an open flow, or how the cluster would treat it differently.
    #[doc(hidden)]
    pub fn continuation(
        &self,
        Passage { arrives, leaves }: Passage,
        router: &mut TraceRouter,
    ) -> Result<Continuation, String> {
        let records = self.first_steps(&arrives, router)?;
        let own = match records.last() {
            Some(TraceRecord::Leaves(Departure { packet: Some((_, own)), .. })) => *own,
            Some(TraceRecord::Dropped(reason)) => return Err(drops(*reason)),
            _ => return Err("the cluster cannot decide on it without its packets".to_owned()),
        };
        if records.contains(&TraceRecord::TurnsRound) {
            return Err("it is a hairpin, which the cluster gives another source".to_owned());
        }
        if self.chain.balancer_addresses().contains(&arrives.destination.address)
            && self.chain.nat().is_none_or(|nat| {
                nat.static_map().inside_of(arrives.protocol, &arrives.destination).is_none()
            })
        {
            return Err("the cluster would choose a backend for it".to_owned());
        }
        if own.destination != leaves.destination {
            return Err("the cluster gives it another destination".to_owned());
        }
        router
            .inner()
            .own
            .route_to(&own.destination.address)
            .ok_or_else(|| drops(DropReason::NoRoute))?;
        // A protocol without ports gets its mapping from its next packet.
        let is_mapped = arrives.has_ports()
            && own.source != arrives.source
            && self.chain.may_map(&arrives, leaves.source);
        let mapping = match is_mapped {
            true => self
                .chain
                .adoption(self.steering, &arrives, leaves.source)
                .map_err(|it| it.to_string())?,
            false if own.source == leaves.source => Vec::new(),
            false => return Err("the cluster gives it another source".to_owned()),
        };
        Ok(Continuation { mapping, firewall: self.firewall_entry(&records) })
    }

    /// Traces the first packet of a flow in a cluster without entries.
    fn first_steps(
        &self,
        flow: &FlowTuple,
        router: &mut TraceRouter,
    ) -> Result<Vec<TraceRecord>, String> {
        let side = router.inner().own.side_of(&flow.source.address);
        let mut frame =
            Frame { side: side.ok_or("the cluster has no route to its source")?, ..Frame::new() };
        frame.copy_from(&first_packet(flow)).map_err(|_| drops(DropReason::FrameTooLong))?;
        let on = router.attach(&mut frame);
        router.readdress(&mut frame, on);
        match router.arrive(self.now, &mut frame) {
            Arrival::ForPipe => {}
            Arrival::Dropped(reason) | Arrival::Refused(reason) => return Err(drops(reason)),
            _ => return Err("the cluster answers it itself".to_owned()),
        }
        let mut absent = |_, _: &Key| Some(Found { entry: None, shard: ShardId(0), access: None });
        Ok(self.trace_routed(frame.side, frame.as_slice(), None, &mut Reads(&mut absent)))
    }

    fn firewall_entry(&self, records: &[TraceRecord]) -> Option<Changes> {
        let mut changes = Changes::default();
        let firewall = self.chain.built_in().iter().find_map(|it| match it {
            Function::Firewall(firewall) => Some(firewall),
            _ => None,
        })?;
        for record in records {
            match record {
                TraceRecord::Steered { slot } => changes.slot = *slot,
                TraceRecord::Writes(write) if changes.writes.is_empty() => {
                    changes.writes.extend(firewall.established(write));
                }
                _ => {}
            }
        }
        (!changes.writes.is_empty()).then_some(changes)
    }
}

fn drops(reason: DropReason) -> String {
    format!("the cluster drops it as {reason}")
}

fn first_packet(&FlowTuple { protocol, source, destination }: &FlowTuple) -> Vec<u8> {
    let builder = match protocol {
        tcp::PROTOCOL => PacketBuilder::tcp(source, destination).flags(tcp::flags::SYN),
        udp::PROTOCOL => PacketBuilder::udp(source, destination),
        other => PacketBuilder::other(source, destination, other),
    };
    builder.build()
}
