//! Measures packets per second for several kinds of state access with the same packets, in turn.
//!
//! A row is the median of [`CHUNKS`] chunks. The allocations of the measuring thread are counted as
//! well, and the share of reads that used the measured access.

use crate::allocations;
use nearstate_lab::packet_path::loopback::{Passed, Push};
use nearstate_lab::packet_path::traffic::Traffic;
use nearstate_nf_node::state_access::Access;
use nearstate_nf_node::{CounterSnapshot, DropReason, Event};
use std::time::Instant;

/// Number of timed chunks per row; the result is their median.
pub(crate) const CHUNKS: usize = 7;
/// Drops that a busy machine causes: it delays the renewal of leases. They lower the measured rate.
const LATE: [DropReason; 3] =
    [DropReason::StoreUnavailable, DropReason::ParkingFull, DropReason::LeaseOver];

/// A row during its measurement.
pub(crate) struct Candidate<'a> {
    /// Suffix of its row names, and its description.
    row: (&'static str, &'static str),
    loopback: &'a mut dyn Push,
    traffic: &'a Traffic,
    access: Access,
    /// Counters at the start of the measurement.
    opened: CounterSnapshot,
    times: [f64; CHUNKS],
    allocations: u64,
    passed: Passed,
}

/// The result of a measurement.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) row: (&'static str, &'static str),
    /// Nanoseconds per incoming packet.
    pub(crate) ns: f64,
    /// Allocations per incoming packet.
    pub(crate) allocations: f64,
    /// Share of the reads that used the measured access.
    pub(crate) share: f64,
    /// Share of the incoming packets that leave.
    pub(crate) left: f64,
    /// Packets that were dropped because the store's thread got no processor in time.
    pub(crate) late: u64,
    /// Packets that were dropped for any other reason.
    refused: u64,
    /// Bytes that leave per incoming packet.
    pub(crate) bytes: f64,
    /// Transactions per incoming packet.
    pub(crate) commits: f64,
}

impl Measured {
    /// Returns millions of outgoing packets per second.
    pub(crate) fn mpps(&self) -> f64 {
        self.left * 1e3 / self.ns
    }

    /// Returns outgoing gigabits per second.
    pub(crate) fn gbps(&self) -> f64 {
        self.bytes * 8.0 / self.ns
    }
}

/// Runs the chunks of all candidates in turn, with `count` packets each. So disturbances of the
/// machine affect all of them equally.
pub(crate) fn measure(candidates: &mut [Candidate<'_>], count: usize) -> Vec<Measured> {
    for candidate in &mut *candidates {
        // Warm-up: every flow sends a packet before the measurement, which is about established
        // flows.
        candidate.loopback.push(candidate.traffic, 0, count.max(candidate.traffic.len()));
        candidate.opened = candidate.loopback.counts();
    }
    for chunk in 0..CHUNKS {
        for candidate in &mut *candidates {
            candidate.run(chunk, count);
        }
    }
    candidates.iter_mut().map(|candidate| candidate.measured(count)).collect()
}

impl<'a> Candidate<'a> {
    pub(crate) fn new(
        row: (&'static str, &'static str),
        loopback: &'a mut dyn Push,
        traffic: &'a Traffic,
        access: Access,
    ) -> Self {
        let times = [0.0; CHUNKS];
        let passed = Passed::default();
        let opened = loopback.counts();
        Self { row, loopback, traffic, access, opened, times, allocations: 0, passed }
    }

    fn run(&mut self, chunk: usize, count: usize) {
        let began = Instant::now();
        let (passed, allocations) =
            allocations::watched(|| self.loopback.push(self.traffic, (chunk + 1) * count, count));
        self.times[chunk] = began.elapsed().as_nanos() as f64 / count as f64;
        self.allocations += allocations;
        self.passed.left += passed.left;
        self.passed.bytes += passed.bytes;
        self.passed.dropped = passed.dropped.or(self.passed.dropped);
    }

    fn measured(&mut self, count: usize) -> Measured {
        self.times.sort_by(f64::total_cmp);
        let opened = &self.opened;
        let now = self.loopback.counts();
        let reads = |counts: &CounterSnapshot| counts.access_counts().map(|(_, n)| n).sum::<u64>();
        let right = now.accesses(self.access) - opened.accesses(self.access);
        let came = (count * CHUNKS) as f64;
        let commits = now.event(Event::Commits) - opened.event(Event::Commits);
        let late = LATE.iter().map(|reason| now.drops(*reason) - opened.drops(*reason)).sum();
        Measured {
            late,
            refused: (count * CHUNKS) as u64 - self.passed.left - late,
            row: self.row,
            ns: self.times[CHUNKS / 2],
            allocations: self.allocations as f64 / came,
            share: right as f64 / (reads(&now) - reads(opened)) as f64,
            left: self.passed.left as f64 / came,
            bytes: self.passed.bytes as f64 / came,
            commits: commits as f64 / came,
        }
    }
}

/// Asserts that packets passed without an allocation or a commit, since all flows were open.
pub(crate) fn assert_open(measured: &[Measured]) {
    for Measured { row: (_, what), refused, commits, allocations, .. } in measured {
        assert!(*refused == 0, "{what}: {refused} packets were dropped");
        assert!(*commits == 0.0, "{what}: of the packets {commits} changed state");
        assert!(*allocations == 0.0, "{what}: {allocations} allocations a packet");
    }
}
