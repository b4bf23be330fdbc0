//! The gateways of the routes and the BGP peers, and whether they answer.
//!
//! The router requests the address of each gateway at its start, and then regularly, also without
//! traffic. A gateway is silent after a request has failed, and until its next message. It is *cut*
//! while its link or its BFD session is down. Gateways with a static Ethernet address get no
//! requests.

use crate::router::layout::{self, GatewayStatus};
use crate::router::neighbours::Station;
use nearstate_store::Time;
use std::sync::Arc;

/// Interval between the checks of a gateway that shares a prefix with another one.
pub(in crate::router) const FAILOVER_CHECK_MS: u64 = 1000;
/// Interval between the checks of other gateways. Their result is only reported.
pub(in crate::router) const CHECK_MS: u64 = 5000;
const NEVER: Time = Time(u64::MAX);

/// What the router knows about a gateway, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::router) enum Reach {
    Answers,
    Unknown,
    Silent,
}

/// A gateway as the node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct NextHop {
    pub station: Station,
    pub is_silent: bool,
}

#[derive(Clone, Debug)]
struct Gateway {
    station: Station,
    reach: Reach,
    is_cut: bool,
    interval_ms: u64,
    check_at: Time,
    status: Arc<GatewayStatus>,
}

impl Gateway {
    const fn reach(&self) -> Reach {
        if self.is_cut { Reach::Silent } else { self.reach }
    }
}

/// The watched gateways of a router.
#[derive(Debug, Default)]
pub(in crate::router) struct Gateways {
    /// Sorted by station.
    all: Vec<Gateway>,
    /// The earliest time of a check.
    next_check: Option<Time>,
    /// Whether any gateway is silent or cut.
    has_dead: bool,
}

impl Gateways {
    /// Watches the gateways of a layout, and keeps what is known about those that stay.
    pub(in crate::router) fn adopt(&mut self, wanted: &[layout::Gateway]) {
        let next = |wanted: &layout::Gateway| {
            let known = self.find(wanted.station).filter(|known| known.check_at != NEVER);
            let (reach, check_at) = match known {
                _ if wanted.is_fixed => (Reach::Answers, NEVER),
                Some(known) => (known.reach, known.check_at),
                None => (Reach::Unknown, Time(0)),
            };
            Gateway {
                station: wanted.station,
                reach,
                is_cut: self.find(wanted.station).is_some_and(|known| known.is_cut),
                interval_ms: if wanted.has_rival { FAILOVER_CHECK_MS } else { CHECK_MS },
                check_at,
                status: wanted.status.clone(),
            }
        };
        self.all = wanted.iter().map(next).collect();
        self.plan();
    }

    #[inline]
    fn position(&self, station: Station) -> Option<usize> {
        self.all.binary_search_by_key(&station, |one| one.station).ok()
    }

    #[inline]
    fn find(&self, station: Station) -> Option<&Gateway> {
        self.all.get(self.position(station)?)
    }

    /// Returns what is known about a gateway. One that is not watched counts as answering.
    #[inline]
    pub(in crate::router) fn reach(&self, station: Station) -> Reach {
        self.find(station).map_or(Reach::Answers, Gateway::reach)
    }

    /// Whether a gateway is silent or cut.
    #[inline]
    pub(in crate::router) fn is_dead(&self, station: Station) -> bool {
        self.has_dead && self.reach(station) == Reach::Silent
    }

    /// Whether a gateway has not answered its last request.
    pub(in crate::router) fn is_silent(&self, station: Station) -> bool {
        self.find(station).is_some_and(|one| one.reach == Reach::Silent)
    }

    /// Records a message of a neighbour, or a failed request. Returns whether a gateway changed.
    pub(in crate::router) fn record(&mut self, now: Time, station: Station, reach: Reach) -> bool {
        let Some(at) = self.position(station).filter(|at| self.all[*at].check_at != NEVER) else {
            return false;
        };
        let gateway = &mut self.all[at];
        let pause_ms = if reach == Reach::Answers { gateway.interval_ms } else { 0 };
        gateway.check_at = now.plus_ms(pause_ms);
        let before = core::mem::replace(&mut gateway.reach, reach);
        self.plan();
        before != reach
    }

    /// Sets which gateways are cut. Returns whether a gateway changed.
    pub(in crate::router) fn cut(&mut self, is_cut: impl Fn(Station) -> bool) -> bool {
        let mut has_changed = false;
        for gateway in &mut self.all {
            let is_cut = is_cut(gateway.station);
            has_changed |= core::mem::replace(&mut gateway.is_cut, is_cut) != is_cut;
        }
        if has_changed {
            self.plan();
        }
        has_changed
    }

    /// Takes over what the first router has reported, for a copy that hears no answers.
    pub(in crate::router) fn believe_reports(&mut self) {
        for gateway in &mut self.all {
            gateway.reach = if gateway.status.is_silent() { Reach::Silent } else { Reach::Answers };
        }
        self.plan();
    }

    fn plan(&mut self) {
        self.next_check = self.all.iter().map(|one| one.check_at).filter(|at| *at != NEVER).min();
        self.has_dead = self.all.iter().any(|one| one.reach() == Reach::Silent);
    }

    /// Returns when to call [`Gateways::next_due`].
    pub(in crate::router) const fn next_deadline(&self) -> Option<Time> {
        self.next_check
    }

    /// Returns a gateway that the caller must check now.
    pub(super) fn next_due(&mut self, now: Time) -> Option<Station> {
        self.next_check.filter(|at| *at <= now)?;
        let gateway = self.all.iter_mut().find(|one| one.check_at <= now)?;
        gateway.check_at = now.plus_ms(gateway.interval_ms);
        let station = gateway.station;
        self.plan();
        Some(station)
    }

    /// Reports and returns a gateway that fell silent or returned since its last report.
    pub(super) fn take_change(&self) -> Option<NextHop> {
        self.all.iter().find_map(|gateway| {
            let is_silent = gateway.reach == Reach::Silent;
            let is_news = gateway.status.report_silence(is_silent);
            is_news.then_some(NextHop { station: gateway.station, is_silent })
        })
    }
}
