//! Sources of packets, with their rates and with counts of what became of the packets. Pure.

use super::sinks::Sinks;
use super::tenant::{Limits, Packet, Tenant};
use nearstate_nf_node::DropReason;
use nearstate_sim::dice::Dice;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Most packets under way. It stays below the parking places that one tenant gets.
const WINDOW: u64 = 512;
/// The same for known flows at full speed, which must keep a packet thread busy.
const FULL_WINDOW: u64 = 2560;
/// A flood has so many times the packets of its quota. A third of them are new flows.
pub(super) const FLOOD_FACTOR: u32 = 10;
/// More new flows than a flood sends, and fewer than its hosts have ports.
const FLOOD_FLOWS_MAX: u32 = 10_000_000;

#[derive(Debug)]
enum Source {
    /// These packets, again and again.
    List(Vec<Packet>),
    /// One packet of each new flow from this number on. The tenants take turns.
    NewFlows { tenants: Vec<Tenant>, first: u32 },
}

/// What became of the packets of a stream. Those at a node that has ended are only `sent`.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Tally {
    pub(super) sent: u64,
    pub(super) passed: u64,
    pub(super) dropped: BTreeMap<&'static str, u64>,
}

impl Tally {
    pub(super) fn over_quota(&self) -> u64 {
        self.dropped.get(DropReason::QuotaReached.name()).copied().unwrap_or(0)
    }
}

/// Packets that are sent at a rate, or as fast as the nodes take them.
#[derive(Debug)]
pub(super) struct Stream {
    source: Source,
    packets_max: u64,
    per_s: Option<u32>,
    window: u64,
    pub(super) under_way: u64,
    pub(super) tally: Tally,
}

impl Stream {
    fn new(source: Source, packets_max: u64, window: u64) -> Self {
        Self { source, packets_max, per_s: None, window, under_way: 0, tally: Tally::default() }
    }

    pub(super) fn once(packets: Vec<Packet>) -> Self {
        let count = packets.len() as u64;
        Self::new(Source::List(packets), count, WINDOW)
    }

    /// Repeats packets in one random order.
    pub(super) fn repeating(mut packets: Vec<Packet>) -> Self {
        Dice::new(1).shuffle(&mut packets);
        let packets_max = if packets.is_empty() { 0 } else { u64::MAX };
        Self::new(Source::List(packets), packets_max, FULL_WINDOW)
    }

    /// Both directions of the known flows of these tenants, all interleaved.
    pub(super) fn known(sinks: &Sinks, tenants: &[Tenant]) -> Self {
        let packets = tenants.iter().flat_map(|tenant| {
            let both = |(flow, external)| [tenant.request(flow), tenant.answer(flow, external)];
            sinks.of(tenant).mappings().flat_map(both)
        });
        Self::repeating(packets.collect())
    }

    /// So many further flows of each of these tenants, which have had equally many.
    pub(super) fn new_flows(sinks: &Sinks, tenants: &[Tenant], each: u32) -> Self {
        let first = sinks.of(&tenants[0]).flows_sent() as u32;
        let source = Source::NewFlows { tenants: tenants.to_vec(), first };
        Self::new(source, u64::from(each) * tenants.len() as u64, WINDOW)
    }

    /// The known and the new flows of a tenant that exceeds both its rates.
    pub(super) fn flood(sinks: &Sinks, tenant: Tenant, limits: Limits) -> [Self; 2] {
        let third = limits.packets_per_s * FLOOD_FACTOR / 3;
        let new = Self::new_flows(sinks, &[tenant], FLOOD_FLOWS_MAX);
        [Self::known(sinks, &[tenant]).at(2 * third), new.at(third)]
    }

    pub(super) fn at(self, per_s: u32) -> Self {
        Self { per_s: Some(per_s), window: WINDOW, ..self }
    }

    pub(super) const fn is_used_up(&self) -> bool {
        self.tally.sent == self.packets_max
    }

    /// Returns the number of packets to send, so long after the beginning.
    pub(super) fn due(&self, elapsed: Duration) -> u64 {
        let by_rate = |per_s| (elapsed.as_secs_f64() * f64::from(per_s)) as u64;
        let all = self.per_s.map_or(u64::MAX, by_rate).min(self.packets_max);
        all.saturating_sub(self.tally.sent).min(self.window.saturating_sub(self.under_way))
    }

    /// Returns the next packet, and counts it as sent.
    pub(super) fn next(&mut self, sinks: &mut Sinks) -> Packet {
        let number = self.tally.sent as usize;
        self.tally.sent += 1;
        self.under_way += 1;
        match &self.source {
            Source::List(packets) => packets[number % packets.len()],
            Source::NewFlows { tenants, first } => {
                let tenant = &tenants[number % tenants.len()];
                let flow = first + (number / tenants.len()) as u32;
                sinks.expect(tenant, flow);
                tenant.request(flow)
            }
        }
    }
}
