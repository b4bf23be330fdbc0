//! The gateways of the routes, and whether they answer.
//!
//! The router requests the address of each gateway at its start, and then regularly, also without
//! traffic. A gateway is silent after a request has failed, and until its next message. Gateways
//! with a static Ethernet address are not watched.

use super::neighbours::Station;
use core::sync::atomic::{AtomicBool, Ordering};
use nearstate_store::Time;
use std::sync::Arc;

/// Interval between the checks of a gateway that shares a prefix with another one.
pub(super) const FAILOVER_CHECK_MS: u64 = 1000;
/// Interval between the checks of other gateways. Their result is only reported.
pub(super) const CHECK_MS: u64 = 5000;

/// What the router knows about a gateway, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    Answers,
    Unknown,
    Silent,
}

/// A gateway as the node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NextHop {
    pub(crate) station: Station,
    pub(crate) is_silent: bool,
}

#[derive(Clone, Copy, Debug)]
struct Gateway {
    station: Station,
    reach: Reach,
    interval_ms: u64,
    check_at: Time,
}

/// The watched gateways of a router.
#[derive(Debug, Default)]
pub(super) struct Gateways {
    all: Vec<Gateway>,
    /// The earliest time of a check.
    next_check: Option<Time>,
    /// Whether each gateway was last reported as silent. All copies of a router share this.
    reported: Arc<[AtomicBool]>,
    /// Whether this is the original. It hears all answers, so the copies report nothing.
    reports: bool,
}

impl Gateways {
    /// Watches these gateways. `has_rival` tells whether one shares a prefix with another.
    pub(super) fn new(
        stations: impl Iterator<Item = Station>,
        has_rival: impl Fn(Station) -> bool,
    ) -> Self {
        let mut all: Vec<Gateway> = Vec::new();
        for station in stations {
            if all.iter().all(|other| other.station != station) {
                let interval_ms = if has_rival(station) { FAILOVER_CHECK_MS } else { CHECK_MS };
                let reach = Reach::Unknown;
                all.push(Gateway { station, reach, interval_ms, check_at: Time(0) });
            }
        }
        let reported = all.iter().map(|_| AtomicBool::new(false)).collect();
        Self { next_check: all.first().map(|_| Time(0)), all, reported, reports: true }
    }

    /// Returns a copy that knows nothing about the gateways yet.
    pub(super) fn fresh(&self) -> Self {
        let fresh = |one: &Gateway| Gateway { reach: Reach::Unknown, check_at: Time(0), ..*one };
        Self {
            all: self.all.iter().map(fresh).collect(),
            next_check: self.all.first().map(|_| Time(0)),
            reported: self.reported.clone(),
            reports: false,
        }
    }

    /// Returns what is known about a gateway. One that is not watched counts as answering.
    pub(super) fn reach(&self, station: Station) -> Reach {
        self.all.iter().find(|one| one.station == station).map_or(Reach::Answers, |one| one.reach)
    }

    /// Records a message of a neighbour, or a failed request. Returns whether a gateway changed.
    pub(super) fn record(&mut self, now: Time, station: Station, reach: Reach) -> bool {
        let Some(gateway) = self.all.iter_mut().find(|one| one.station == station) else {
            return false;
        };
        let pause_ms = if reach == Reach::Answers { gateway.interval_ms } else { 0 };
        gateway.check_at = now.plus_ms(pause_ms);
        let before = core::mem::replace(&mut gateway.reach, reach);
        self.plan();
        before != reach
    }

    fn plan(&mut self) {
        self.next_check = self.all.iter().map(|one| one.check_at).min();
    }

    /// Returns when to call [`Gateways::next_due`].
    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.next_check
    }

    /// Returns a gateway that the caller must check now.
    pub(super) fn next_due(&mut self, now: Time) -> Option<Station> {
        let gateway = self.all.iter_mut().find(|one| one.check_at <= now)?;
        gateway.check_at = now.plus_ms(gateway.interval_ms);
        let station = gateway.station;
        self.plan();
        Some(station)
    }

    /// Returns a gateway that fell silent or returned since its last report.
    pub(super) fn take_change(&mut self) -> Option<NextHop> {
        let mut all = self.all.iter().zip(&*self.reported).filter(|_| self.reports);
        all.find_map(|(gateway, reported)| {
            let is_silent = gateway.reach == Reach::Silent;
            let has_changed = reported.swap(is_silent, Ordering::Relaxed) != is_silent;
            has_changed.then_some(NextHop { station: gateway.station, is_silent })
        })
    }

    /// Returns all gateways as the original has last reported them.
    pub(super) fn reported(&self) -> impl Iterator<Item = NextHop> {
        self.all.iter().zip(&*self.reported).map(|(gateway, reported)| NextHop {
            station: gateway.station,
            is_silent: reported.load(Ordering::Relaxed),
        })
    }
}
