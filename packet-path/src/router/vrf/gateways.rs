//! The next hops of static and learned routes and the BGP peers, and whether they answer.
//!
//! The router requests the address of each gateway at its start, and then regularly, also without
//! traffic. A gateway is silent after a request has failed, and until its next message. It is *cut*
//! while its link or its BFD session is down. Gateways with a static Ethernet address get no
//! requests.

use crate::router::layout::{GatewayStatus, Layout};
use crate::router::neighbours::Station;
use nearstate_store::Time;
use std::sync::Arc;

/// Interval between the checks of a gateway that shares a prefix with another one.
pub(in crate::router) const FAILOVER_CHECK_MS: u64 = 1000;
/// Interval between the checks of other gateways. Their result is only reported.
pub(in crate::router) const CHECK_MS: u64 = 5000;
/// Mean time between the checks of two learned next hops. An exchange has hundreds on one link.
const LEARNED_CHECK_GAP_MS: u64 = 30;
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
    /// Watches the gateways of a layout and learned next hops. Keeps what is known about them.
    pub(in crate::router) fn adopt(&mut self, layout: &Layout, mut learned: Vec<Station>) {
        let usual_ms = match learned.len() as u64 {
            0 => CHECK_MS,
            count => FAILOVER_CHECK_MS.max(count * LEARNED_CHECK_GAP_MS),
        };
        learned.extend(layout.gateways.iter().map(|it| it.station));
        learned.sort_unstable();
        learned.dedup();
        let next = |station: Station| {
            let configured = layout.gateway(station);
            let known = self.find(station);
            let (reach, check_at) = match known.filter(|known| known.check_at != NEVER) {
                _ if layout.is_fixed(station) => (Reach::Answers, NEVER),
                Some(known) => (known.reach, known.check_at),
                None => (Reach::Unknown, Time(0)),
            };
            let status = configured.map(|it| &it.status).or(known.map(|it| &it.status));
            Gateway {
                station,
                reach,
                is_cut: known.is_some_and(|known| known.is_cut),
                interval_ms: match configured {
                    Some(it) if it.has_rival => FAILOVER_CHECK_MS,
                    Some(_) => usual_ms.min(CHECK_MS),
                    None => usual_ms,
                },
                check_at,
                status: status.cloned().unwrap_or_default(),
            }
        };
        self.all = learned.into_iter().map(next).collect();
        self.plan();
    }

    pub(super) fn stations(&self) -> impl Iterator<Item = Station> {
        self.all.iter().map(|one| one.station)
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = Station> {
        self.all.iter().filter(|one| one.reach == Reach::Silent).map(|one| one.station)
    }

    #[inline(always)]
    pub(in crate::router) const fn has_dead(&self) -> bool {
        self.has_dead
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
    pub(in crate::router) fn believe_reports(&mut self, silent: &[Station]) {
        for gateway in &mut self.all {
            let is_silent = gateway.status.is_silent() || silent.contains(&gateway.station);
            gateway.reach = if is_silent { Reach::Silent } else { Reach::Answers };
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
