//! Measures the latency of packets, and the longest latency around a kill.

use hdrhistogram::Histogram;
use nearstate_store::Time;

/// Packets that go in later than this after a kill do not count for the outage.
const AFTER_KILL_MS: u64 = 10_000;
/// Upper limit of recorded latencies.
const LATENCY_MAX_NS: u64 = 60_000_000_000;

/// Latencies and times of one run.
#[derive(Debug)]
pub(crate) struct Meter {
    latencies: Histogram<u64>,
    began: Option<Time>,
    ended: Option<Time>,
    killed: Option<Time>,
    outage_ns: u64,
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
pub(crate) struct LatencyUs {
    /// Median.
    pub(crate) p50: f64,
    /// 99th percentile.
    pub(crate) p99: f64,
    /// Maximum.
    pub(crate) max: f64,
}

impl Meter {
    /// Creates a meter without measurements.
    pub(crate) fn new() -> Self {
        let latencies = Histogram::new_with_bounds(1, LATENCY_MAX_NS, 3)
            .expect("1 to a minute with three digits is a histogram");
        Self { latencies, began: None, ended: None, killed: None, outage_ns: 0 }
    }

    /// Records the time of the first packet.
    pub(crate) fn handle_start(&mut self, now: Time) {
        self.began.get_or_insert(now);
    }

    /// Records the latency of a packet that left or was dropped.
    pub(crate) fn handle_answer(&mut self, now: Time, latency_ns: u64) {
        self.latencies.saturating_record(latency_ns.max(1));
        self.ended = Some(now);
        if let Some(killed) = self.killed
            && now.since_ns(killed.plus_ms(AFTER_KILL_MS)) <= latency_ns
        {
            self.outage_ns = self.outage_ns.max(latency_ns);
        }
    }

    /// Records the time of a kill.
    pub(crate) fn handle_kill(&mut self, now: Time) {
        self.killed = Some(now);
    }

    /// The longest latency of a packet around a kill, in milliseconds; 0 without a kill. It equals
    /// the interruption of the packet's flow, because no other packet of the flow goes in
    /// meanwhile.
    pub(crate) fn outage_ms(&self) -> f64 {
        round3(self.outage_ns as f64 / 1e6)
    }

    /// Seconds from the first packet to the last answer.
    pub(crate) fn elapsed_s(&self) -> f64 {
        match (self.began, self.ended) {
            (Some(began), Some(ended)) => ended.since_ns(began) as f64 / 1e9,
            _ => 0.0,
        }
    }

    /// Latencies of all packets.
    pub(crate) fn latency_us(&self) -> LatencyUs {
        let us = |ns: u64| round3(ns as f64 / 1e3);
        LatencyUs {
            p50: us(self.latencies.value_at_quantile(0.5)),
            p99: us(self.latencies.value_at_quantile(0.99)),
            max: us(self.latencies.max()),
        }
    }
}

/// Rounds to three decimal places.
pub(crate) fn round3(figure: f64) -> f64 {
    (figure * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_wait_around_a_kill_is_the_outage() {
        let mut meter = Meter::new();
        meter.handle_start(Time::from_ms(0));
        let mut answer = |ms, waited_ms: u64| {
            meter.handle_answer(Time::from_ms(ms), waited_ms * 1_000_000);
            meter.outage_ms()
        };
        assert_eq!(answer(500, 499), 0.0, "a wait before the kill");
        meter.handle_kill(Time::from_ms(510));
        let mut answer = |ms, waited_ms: u64| {
            meter.handle_answer(Time::from_ms(ms), waited_ms * 1_000_000);
            meter.outage_ms()
        };
        assert_eq!(answer(600, 300), 300.0, "it went in before the kill");
        assert_eq!(answer(810, 5), 300.0);
        assert_eq!(answer(10_900, 400), 400.0, "it went in just before the end of the window");
        assert_eq!(answer(30_000, 9_000), 400.0, "it went in long after the kill");
        assert_eq!(meter.elapsed_s(), 30.0);
    }

    #[test]
    fn latencies_are_reported_in_microseconds() {
        let mut meter = Meter::new();
        for us in 1..=100 {
            meter.handle_answer(Time(0), us * 1_000);
        }
        let latency = meter.latency_us();
        assert!((49.9..=50.1).contains(&latency.p50), "{latency:?}");
        assert!((98.9..=99.1).contains(&latency.p99), "{latency:?}");
        assert!((99.9..=100.1).contains(&latency.max), "{latency:?}");
    }
}
