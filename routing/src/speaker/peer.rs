//! One peer: when to connect, how sessions end, and what new settings change.
//!
//! A peer can have several connections while they open. At most one of them is established.

use super::ending::Ending;
use super::exchange::Exchange;
use super::journal::Journal;
use super::session::{Session, Stage, families_of};
use super::{BGP_PORT, Shared};
use crate::config::{ANY_EXTERNAL_AS, PeerConfig};
use crate::neighbour::Neighbour;
use crate::report::PeerReport;
use crate::tcp::{Connection, Ends, mss_for};
use crate::time::Instant;
use std::time::Duration;

/// The wait after the first failure. Each further failure doubles it.
const RETRY_FIRST: Duration = Duration::from_millis(200);
/// The longest wait after a failure to connect, which costs the peer next to nothing.
const RETRY_MAX: Duration = Duration::from_secs(4);
/// The longest wait after a failed session, during which the peer cannot connect either.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The wait after too many prefixes. The next session would most probably bring them again.
const OVERFLOW_WAIT: Duration = Duration::from_secs(300);
/// A session that has lasted this long ends the backoff.
const STABLE_TIME: Duration = Duration::from_secs(60);

/// A wait that doubles.
#[derive(Default)]
pub(crate) struct Backoff {
    failures: u32,
    pub(crate) until: Instant,
}

impl Backoff {
    fn fail<R>(&mut self, now: Instant, longest: Duration, shared: &mut Shared<R>) {
        let wait = (RETRY_FIRST * (1 << self.failures.min(16))).min(longest);
        self.until = now + shared.random.jitter(wait);
        self.failures = self.failures.saturating_add(1);
    }

    /// Begins again with the shortest wait, because the cause of the failures may be gone.
    pub(crate) fn hurry<R>(&mut self, now: Instant, shared: &mut Shared<R>) {
        self.until = self.until.min(now + shared.random.jitter(RETRY_FIRST));
        self.failures = 0;
    }
}

pub(crate) struct Peer<E> {
    pub(crate) config: PeerConfig,
    pub(crate) sessions: Vec<Session<E>>,
    pub(crate) journal: Journal,
    /// Holds back the own connections.
    pub(crate) retry: Backoff,
    /// Holds back connections in both directions.
    pub(crate) idle: Backoff,
    pub(crate) since: Instant,
    pub(crate) is_bfd_up: bool,
    /// The AS in the last accepted OPEN.
    pub(super) heard_as: Option<u32>,
}

impl<E: Exchange> Peer<E> {
    pub(crate) fn new(now: Instant, config: PeerConfig) -> Self {
        Self {
            journal: Journal::new(config.neighbour),
            config,
            sessions: Vec::new(),
            retry: Backoff::default(),
            idle: Backoff::default(),
            since: now,
            is_bfd_up: false,
            heard_as: None,
        }
    }

    pub(super) fn asn(&self) -> u32 {
        self.heard_as.filter(|_| self.config.asn == ANY_EXTERNAL_AS).unwrap_or(self.config.asn)
    }

    pub(crate) fn established(&self) -> Option<usize> {
        self.sessions.iter().position(|session| session.exchange().is_some())
    }

    pub(crate) fn is_enabled(&self, shared: &Shared<E::Routes>) -> bool {
        let Neighbour { link, address } = self.config.neighbour;
        let is_one_family = address.is_ipv4() == self.config.local.is_ipv4();
        is_one_family
            && !shared.is_shut_down
            && !shared.shut.contains(&self.config.neighbour)
            && !shared.closing.down_links.contains(&link)
    }

    fn connects_at(&self, shared: &Shared<E::Routes>) -> Instant {
        let is_under_way = |it: &Session<E>| it.is_outbound || it.agreement().is_some();
        let waits = self.config.is_passive || self.sessions.iter().any(is_under_way);
        if waits || !self.is_enabled(shared) {
            return Instant::NEVER;
        }
        self.retry.until.max(self.idle.until).max(self.held_back_until(true))
    }

    /// Returns how long the only connection holds back a call in the opposite direction.
    ///
    /// Both sides call at once when BFD comes up. FRR ends a session that it has just established
    /// if a second handshake completes at that moment, and drops the routes of a graceful restart.
    /// Several connections hold nothing back, so a flood of SYNs cannot prevent the own call.
    pub(super) fn held_back_until(&self, is_outbound: bool) -> Instant {
        match &self.sessions[..] {
            [only] if only.is_outbound != is_outbound => only.young_until,
            _ => Instant::PAST,
        }
    }

    fn connect(&mut self, now: Instant, shared: &mut Shared<E::Routes>) {
        let PeerConfig { neighbour, local, mtu, ref key, .. } = self.config;
        let remote = (neighbour.address, BGP_PORT).into();
        let ends = Ends { local: (local, shared.random.port()).into(), remote };
        let sequence = shared.random.next() as u32;
        let tcp = Connection::connect(ends, sequence, mss_for(mtu, local), key.is_some());
        self.sessions.push(Session::new(now, tcp));
    }

    pub(crate) fn poll(&mut self, now: Instant, shared: &mut Shared<E::Routes>) {
        for index in (0..self.sessions.len()).rev() {
            let session = &mut self.sessions[index];
            let mut result = session.run_timers(now, shared);
            if let Stage::Established(exchange) = &mut session.stage {
                result = result.and(exchange.poll(&self.config, &mut self.journal, shared));
            }
            if let Err(ending) = result {
                self.end(now, index, &ending, shared);
            }
        }
        self.read_waiting(now, shared);
        if now >= self.connects_at(shared) {
            self.connect(now, shared);
        }
    }

    /// Writes the next packet. Returns false if there is none.
    pub(crate) fn poll_packet(&mut self, now: Instant, buffer: &mut Vec<u8>) -> bool {
        let segment = self.sessions.iter_mut().find_map(|session| {
            session.write_updates(now, &mut self.journal);
            session.tcp.poll_segment(now)
        });
        segment.map(|segment| segment.write(self.config.key.as_ref(), buffer)).is_some()
    }

    pub(crate) fn next_deadline(&self, shared: &Shared<E::Routes>) -> Instant {
        let sessions = self.sessions.iter().map(Session::next_deadline);
        sessions.fold(self.connects_at(shared), Instant::min)
    }

    pub(crate) fn end_all(
        &mut self,
        now: Instant,
        ending: &Ending,
        shared: &mut Shared<E::Routes>,
    ) {
        while !self.sessions.is_empty() {
            self.end(now, 0, ending, shared);
        }
        E::drop_stale(self.config.neighbour, &mut shared.routes);
    }

    /// Ends one session: tells the peer, gives up its routes, and reports the reason.
    pub(crate) fn end(
        &mut self,
        now: Instant,
        index: usize,
        ending: &Ending,
        shared: &mut Shared<E::Routes>,
    ) {
        let Session { mut tcp, stage, .. } = self.sessions.remove(index);
        let notification = match &stage {
            Stage::Connect => None,
            Stage::Established(exchange) => exchange.farewell(ending),
            _ => ending.notification(),
        };
        match notification {
            Some(notification) => {
                tcp.send(now, &notification.to_message());
                tcp.close(now);
            }
            None if tcp.has_ended() || matches!(ending, Ending::Notified(_)) => tcp.close(now),
            None => tcp.abort(),
        }
        shared.closing.add(now, self.config.neighbour, self.config.key.clone(), tcp);
        let mut text = ending.text(self.config.local_as.unwrap_or(shared.asn), &self.config);
        let was_established = matches!(stage, Stage::Established(_));
        if let Stage::Established(exchange) = stage {
            exchange.end(now, ending, &mut self.journal, shared);
            self.journal.refused = Default::default();
            if now.since(self.since) >= STABLE_TIME {
                self.idle = Backoff::default();
            }
            self.since = now;
            self.journal.forget();
            text = format!("session closed: {text}");
        }
        let is_passing = matches!(ending, Ending::NoAnswer | Ending::Refused | Ending::Collision);
        // The loss of a spare connection is no news, and must not hold back the other one.
        let has_other = self.sessions.iter().any(|it| !matches!(it.stage, Stage::Connect));
        let is_spare =
            !was_established && has_other && (is_passing || self.established().is_some());
        if let Some(count) = ending.count().filter(|_| !is_spare || *ending == Ending::Collision) {
            self.journal.add(count, 1);
        }
        if was_established || !(is_spare || ending.is_own_wish()) {
            self.journal.report(&mut shared.events, ending.is_fault(), text);
        }
        if is_spare || (!was_established && (is_passing || matches!(ending, Ending::Notified(_)))) {
            self.retry.fail(now, RETRY_MAX, shared);
        } else if ending.is_own_wish() || !ending.is_fault() {
            // The peer needs a moment to clear its side.
            self.retry.fail(now, RETRY_FIRST, shared);
        } else if *ending == Ending::TooManyPrefixes {
            self.idle.until = now + OVERFLOW_WAIT;
        } else {
            self.idle.fail(now, IDLE_MAX, shared);
        }
    }

    pub(crate) fn on_bfd(&mut self, now: Instant, is_up: bool, shared: &mut Shared<E::Routes>) {
        let was_up = std::mem::replace(&mut self.is_bfd_up, is_up);
        if is_up && !was_up {
            self.retry = Backoff::default();
        } else if was_up && !is_up && self.config.has_bfd {
            self.end_all(now, &Ending::BfdDown, shared);
        }
    }

    /// Takes new settings. `is_new_speaker` says that the own AS or router id has changed.
    pub(crate) fn reconfigure(
        &mut self,
        now: Instant,
        config: PeerConfig,
        is_new_speaker: bool,
        shared: &mut Shared<E::Routes>,
    ) {
        if config == self.config && !is_new_speaker {
            return;
        }
        let identity =
            |it: &PeerConfig| (it.asn, it.local_as, it.local, families_of(it), it.key.clone());
        let is_new_session = is_new_speaker || identity(&config) != identity(&self.config);
        // The operator may have mended the cause of the last failures.
        (self.retry, self.idle) = Default::default();
        self.journal.forget();
        if is_new_session {
            self.end_all(now, &Ending::Reconfigured, shared);
        }
        self.is_bfd_up &= config.has_bfd || !self.config.has_bfd;
        self.config = config;
        let mss = mss_for(self.config.mtu, self.config.local);
        self.sessions.iter_mut().for_each(|session| session.tcp.limit_mss(mss));
        if let Some(index) = self.established()
            && let Stage::Established(exchange) = &mut self.sessions[index].stage
            && let Err(ending) = exchange.reconfigure(&self.config, &mut self.journal, shared)
        {
            self.end(now, index, &ending, shared);
        }
        self.poll(now, shared);
    }

    pub(crate) fn is_flushed(&self) -> bool {
        self.sessions.iter().all(|session| {
            session.exchange().is_none_or(|it| !it.has_output() && session.tcp.queued_bytes() == 0)
        })
    }

    fn state(&self, now: Instant, shared: &Shared<E::Routes>) -> &'static str {
        let progress = self.sessions.iter().map(|session| match session.stage {
            Stage::Connect => (0, "connect"),
            Stage::OpenSent(_) => (1, "open-sent"),
            Stage::OpenConfirm(_) => (2, "open-confirm"),
            Stage::Established(_) => (3, "established"),
        });
        match progress.max() {
            Some((_, name)) => name,
            None if self.is_enabled(shared) && now >= self.idle.until => "active",
            None if shared.shut.contains(&self.config.neighbour) => "shut",
            None => "idle",
        }
    }

    pub(crate) fn exchange(&self) -> Option<&E> {
        self.sessions.iter().find_map(Session::exchange)
    }

    /// Returns the state, without the routes.
    pub(crate) fn report(&self, now: Instant, shared: &Shared<E::Routes>) -> PeerReport {
        let config = &self.config;
        let agreement = self.exchange().map(E::agreement);
        let families = agreement.map_or_else(|| families_of(config), |it| it.families.clone());
        PeerReport {
            link: config.neighbour.link.0,
            address: config.neighbour.address,
            asn: self.asn(),
            local: config.local,
            state: self.state(now, shared).to_owned(),
            since_s: now.since(self.since).as_secs(),
            router_id: agreement.map(|agreement| agreement.router_id),
            hold_time_s: agreement.map_or(config.hold_time, |it| it.hold_time).as_secs(),
            families: families.iter().map(ToString::to_string).collect(),
            last_error: self.journal.last_error.clone(),
            counts: self.journal.counts(),
            ..PeerReport::default()
        }
    }
}
