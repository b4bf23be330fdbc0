//! Measures speed and latency of a path.

use super::WINDOW;
use crate::packet_path::loopback::{Loopback, Passed, Push, Watch};
use crate::packet_path::traffic::Traffic;
use hdrhistogram::Histogram;
use nearstate_packet_path::state_access::{Access, StateAccess};
use nearstate_packet_path::{CounterSnapshot, Counters, Event};
use nearstate_store::Time;
use nearstate_store::host::clock;
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;

/// A measured path with any access to state. Both methods send packets from number `from` on, in
/// bursts of `burst`, and return when all of them have left.
pub trait Path: Push {
    /// Measures at least for this time how fast packets leave while new ones arrive. Begins after a
    /// quarter of the time.
    fn stream(
        &mut self,
        traffic: &Traffic,
        from: usize,
        burst: usize,
        duration_ns: u64,
    ) -> (Passed, Flow);

    /// Sends one burst. Records for each packet the nanoseconds from its arrival to the end of the
    /// round in which it left, when a port sends.
    fn time(
        &mut self,
        traffic: &Traffic,
        from: usize,
        burst: usize,
        times: &mut Histogram<u64>,
    ) -> Passed;
}

impl<S: StateAccess> Path for Loopback<S> {
    fn stream(
        &mut self,
        traffic: &Traffic,
        from: usize,
        burst: usize,
        duration_ns: u64,
    ) -> (Passed, Flow) {
        let state = State::WarmUp(None);
        let mut stream = Stream { counters: self.counters(), burst, duration_ns, state };
        let passed = self.run(traffic, from, usize::MAX, &mut stream);
        let State::Over(flow) = stream.state else { unreachable!("packets arrive until then") };
        (passed, flow)
    }

    fn time(
        &mut self,
        traffic: &Traffic,
        from: usize,
        burst: usize,
        times: &mut Histogram<u64>,
    ) -> Passed {
        let mut timer = Timer { times, burst, arrived: None, left: 0 };
        self.run(traffic, from, burst, &mut timer)
    }
}

/// Records the latency of one burst.
struct Timer<'a> {
    times: &'a mut Histogram<u64>,
    burst: usize,
    arrived: Option<Time>,
    /// Number of packets that have left.
    left: u64,
}

impl Watch for Timer<'_> {
    fn burst(&self, free: usize) -> usize {
        if free < self.burst { 0 } else { self.burst }
    }

    fn see(&mut self, now: Time, left: u64) -> bool {
        let arrived = *self.arrived.get_or_insert(now);
        if left > self.left {
            let ns = clock::boot_now().since_ns(arrived);
            self.times.record_n(ns, left - self.left).expect("the histogram grows");
            self.left = left;
        }
        true
    }
}

/// Measures the speed of a stream of packets.
struct Stream {
    counters: Arc<Counters>,
    burst: usize,
    duration_ns: u64,
    state: State,
}

enum State {
    /// The time of the first round.
    WarmUp(Option<Time>),
    Measuring(Box<Mark>),
    Over(Flow),
}

impl Watch for Stream {
    fn burst(&self, free: usize) -> usize {
        if free < self.burst { 0 } else { self.burst }
    }

    fn see(&mut self, now: Time, left: u64) -> bool {
        match &mut self.state {
            State::WarmUp(first) => {
                let warm_up_ns = now.since_ns(*first.get_or_insert(now));
                if left >= WINDOW as u64 && warm_up_ns >= self.duration_ns / 4 {
                    self.state = State::Measuring(Box::new(Mark::now(&self.counters, left)));
                }
            }
            State::Measuring(mark) if now.since_ns(mark.time) >= self.duration_ns => {
                if left > mark.left {
                    self.state = State::Over(Mark::now(&self.counters, left).since(mark));
                }
            }
            State::Measuring(_) => {}
            State::Over(_) => return false,
        }
        true
    }
}

/// What happened during a measurement of the speed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flow {
    pub ns: u64,
    /// Number of packets that left, and of dropped ones.
    pub packets: u64,
    pub dropped: u64,
    /// Reads of state: all, and those of remote state.
    pub reads: [u64; 2],
    /// Processor time of this thread, and of this process.
    pub cpu_ns: [u64; 2],
}

/// The counters at a moment.
struct Mark {
    time: Time,
    left: u64,
    counts: CounterSnapshot,
    cpu_ns: [u64; 2],
}

impl Mark {
    fn now(counters: &Counters, left: u64) -> Self {
        let cpu_ns = [ClockId::ThreadCPUTime, ClockId::ProcessCPUTime].map(|clock| {
            let time = clock_gettime(clock);
            time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
        });
        Self { time: clock::boot_now(), left, counts: counters.snapshot(), cpu_ns }
    }

    /// Returns what has happened since an earlier moment.
    fn since(&self, before: &Self) -> Flow {
        let [old, new] = [&before.counts, &self.counts];
        assert_eq!(old.event(Event::Commits), new.event(Event::Commits), "all flows are known");
        let reads = |counts: &CounterSnapshot| counts.access_counts().map(|(_, n)| n).sum::<u64>();
        let all = reads(new) - reads(old);
        let local = new.accesses(Access::Local) - old.accesses(Access::Local);
        Flow {
            ns: self.time.since_ns(before.time),
            packets: self.left - before.left,
            dropped: new.drops_total() - old.drops_total(),
            reads: [all, all - local],
            cpu_ns: [0, 1].map(|at| self.cpu_ns[at] - before.cpu_ns[at]),
        }
    }
}
