//! Keeps the counts of the last seconds, so that one question gives rates. Pure.

use crate::counters::{CounterSnapshot, Event};
use crate::service::messages::live::{PipeLoad, WayCounts};
use crate::state_access::Access;
use nearstate_store::Time;
use std::collections::{BTreeMap, VecDeque};

/// Shortest time between two readings that are kept.
const INTERVAL_MS: u64 = 500;
/// Number of readings that are kept. The oldest is about 2 s old.
const KEPT: usize = 4;

/// The totals of a node at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    pub(crate) at: Time,
    /// The counts of all pipes and of the kernel path.
    pub(crate) counts: CounterSnapshot,
    pub(crate) kernel_packets: u64,
    /// The time for which each pipe has been busy.
    pub(crate) busy_ns: Vec<u64>,
}

/// The last readings, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Readings(VecDeque<Reading>);

impl Readings {
    /// Takes and keeps a reading if one is due.
    pub(crate) fn keep_if_due(&mut self, now: Time, take: impl FnOnce() -> Reading) {
        if self.0.back().is_none_or(|last| now >= last.at.plus_ms(INTERVAL_MS)) {
            if self.0.len() == KEPT {
                self.0.pop_front();
            }
            self.0.push_back(take());
        }
    }

    /// Returns what has happened between the oldest reading and this one.
    pub(crate) fn until(&self, present: &Reading) -> PipeLoad {
        let past = self.0.front().unwrap_or(present);
        let rise = |count: &dyn Fn(&CounterSnapshot) -> u64| {
            count(&present.counts).saturating_sub(count(&past.counts))
        };
        let drops = present.counts.drop_reasons();
        let drops = drops.map(|(reason, _)| (reason, rise(&|it| it.drops(reason))));
        let drops = drops.filter(|(_, count)| *count > 0);
        let busy = present.busy_ns.iter().zip(&past.busy_ns);
        let named = [present, past].map(|it| BTreeMap::from_iter(it.counts.named()));
        let named_rise = |name: &str| {
            let [present, past] = named.each_ref().map(|it| it.get(name).copied().unwrap_or(0));
            present.saturating_sub(past)
        };
        PipeLoad {
            window_ns: present.at.since_ns(past.at),
            busy_ns: busy.map(|(present, past)| present.saturating_sub(*past)).collect(),
            packets: rise(&|it| it.event(Event::PacketsIn)),
            kernel_packets: present.kernel_packets.saturating_sub(past.kernel_packets),
            bytes: rise(&|it| it.event(Event::BytesIn)),
            drops: drops.map(|(reason, count)| (reason.name().to_owned(), count)).collect(),
            losses: rise(&|it| it.event(Event::PortLosses)),
            reads: rise(&|it| it.access_counts().map(|(_, reads)| reads).sum()),
            local_reads: rise(&|it| it.accesses(Access::Local)),
            ways: Some(WayCounts::of(named_rise)),
            ..PipeLoad::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::{Counters, ExtraEvent};
    use crate::verdict::DropReason;

    /// A node with one packet a millisecond, a pipe that is busy for a quarter of the time, and one
    /// that is always busy. It has dropped packets only at its start.
    fn reading(ms: u64) -> Reading {
        let counters = Counters::default();
        counters.add(Event::PacketsIn, ms);
        counters.add_drop(DropReason::NoState);
        counters.add_accesses(Access::Local, ms);
        counters.add_accesses(Access::RemoteTcp, ms);
        counters.add_extra(ExtraEvent::ReplicaReads, ms / 4);
        counters.add_extra(ExtraEvent::Detoured, ms / 5);
        let at = Time::from_ms(ms);
        let busy_ns = vec![at.0 / 4, at.0];
        Reading { at, counts: counters.snapshot(), kernel_packets: ms / 2, busy_ns }
    }

    #[test]
    fn the_load_is_that_of_the_last_two_seconds() {
        let mut readings = Readings::default();
        assert!(readings.until(&reading(7)).busy_shares().eq([0.0, 0.0]), "nothing is known yet");
        for ms in (0..10_000).step_by(100) {
            readings.keep_if_due(Time::from_ms(ms), || reading(ms));
        }
        let load = readings.until(&reading(10_000));
        assert_eq!((load.window_ns, load.packets, load.kernel_packets), (2e9 as u64, 2_000, 1_000));
        assert_eq!((load.local_reads, load.reads), (2_000, 4_000));
        let ways = load.ways.unwrap();
        assert_eq!([ways.owner_reads, ways.replica_reads, ways.asked_reads], [1_500, 500, 2_000]);
        assert_eq!([ways.processed, ways.detoured], [2_000, 400]);
        assert!(load.busy_shares().eq([0.25, 1.0]) && load.drops.is_empty(), "{load:?}");
    }
}
