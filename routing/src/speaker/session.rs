//! One connection with a peer: its stage in BGP's state machine, and its timers.

use super::Shared;
use super::ending::Ending;
use super::exchange::Exchange;
use super::journal::Journal;
use crate::bgp::{self, Dialect, Kind, Notification, Open, Restart};
use crate::config::{ANY_EXTERNAL_AS, PeerConfig};
use crate::neighbour::Family;
use crate::tcp::{Connection, Phase, Segment};
use crate::time::Instant;
use std::net::Ipv4Addr;
use std::time::Duration;

/// A handshake of TCP gets five tries in this time.
const CONNECT_TIME: Duration = Duration::from_secs(4);
/// A call that is not answered in this time no longer holds back a call of the other side. TCP
/// repeats a SYN later than this, so two speakers that call at the same moment get through then.
const ANSWER_TIME: Duration = Duration::from_millis(200);
/// The time in which a connection becomes a session, even with a busy peer.
pub(super) const RACE_TIME: Duration = Duration::from_secs(4);
/// The longest wait for the peer's OPEN, and for its KEEPALIVE if there is no hold time.
const OPEN_TIME: Duration = Duration::from_secs(30);
/// Without a hold time, a peer may stop reading for this long (RFC 9687). Else for two hold times.
const SEND_HOLD_TIME: Duration = Duration::from_secs(480);
/// The longest timeout of a peer's TCP. It doubles with each try while no node is the speaker.
const REPETITION_TIME: Duration = Duration::from_secs(120);
/// Updates are written only while TCP's queue is shorter than this.
pub(crate) const QUEUE_BYTES_MAX: usize = 32 << 10;

/// What both OPEN messages have agreed on. This type is part of the format of an edge's log.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Agreement {
    pub(crate) router_id: Ipv4Addr,
    pub(crate) hold_time: Duration,
    pub(crate) families: Vec<Family>,
    pub(crate) dialect: Dialect,
    pub(crate) has_refresh: bool,
    pub(crate) has_extended_next_hop: bool,
    /// What the peer has said, if both sides have graceful restart.
    pub(crate) restart: Option<Restart>,
}

impl Agreement {
    pub(crate) fn new<E: Exchange>(own: &Open, open: &Open, peer_as: u32) -> Result<Self, Ending> {
        let is_expected = match peer_as {
            ANY_EXTERNAL_AS => ![0, own.asn].contains(&open.asn),
            _ => open.asn == peer_as,
        };
        if !is_expected {
            return Err(Ending::WrongAs(open.asn));
        }
        let is_internal = open.asn == own.asn;
        if is_internal && open.router_id == own.router_id {
            return Err(Ending::SameRouterId);
        }
        let mut families = own.families.clone();
        families.retain(|family| open.families.contains(family));
        if families.is_empty() {
            return Err(Ending::NoCommonFamily(own.missing_families()));
        }
        Ok(Self {
            router_id: open.router_id,
            hold_time: Duration::from_secs(own.hold_time_s.min(open.hold_time_s).into()),
            families,
            dialect: Dialect {
                has_long_as: open.has_long_as,
                is_internal,
                is_of_edge: E::IS_OF_EDGE,
            },
            has_refresh: open.has_refresh,
            has_extended_next_hop: own.has_extended_next_hop && open.has_extended_next_hop,
            restart: own.restart.and(open.restart),
        })
    }
}

/// Returns the configured families, each once and in order.
pub(crate) fn families_of(config: &PeerConfig) -> Vec<Family> {
    Family::ALL.into_iter().filter(|family| config.families.contains(family)).collect()
}

pub(crate) enum Stage<E> {
    /// The handshake of TCP runs.
    Connect,
    /// This OPEN was sent.
    OpenSent(Open),
    OpenConfirm(Agreement),
    Established(E),
}

pub(crate) struct Session<E> {
    pub(crate) tcp: Connection,
    pub(crate) is_outbound: bool,
    pub(crate) stage: Stage<E>,
    /// Until then no call of the other side begins beside this connection.
    pub(super) young_until: Instant,
    expires_at: Instant,
    keepalive_at: Instant,
    /// Until then the peer may still have to repeat what was lost in a takeover.
    awaits_repetition_until: Instant,
}

impl<E: Exchange> Session<E> {
    pub(crate) fn new(now: Instant, tcp: Connection) -> Self {
        Self {
            is_outbound: tcp.phase == Phase::SynSent,
            tcp,
            stage: Stage::Connect,
            young_until: now + ANSWER_TIME,
            expires_at: now + CONNECT_TIME,
            keepalive_at: Instant::NEVER,
            awaits_repetition_until: Instant::PAST,
        }
    }

    /// Goes on with a session of another process. The timers begin anew.
    pub(crate) fn resume(
        now: Instant,
        tcp: Connection,
        is_outbound: bool,
        stage: Stage<E>,
    ) -> Self {
        let mut session =
            Self { is_outbound, stage, young_until: Instant::PAST, ..Self::new(now, tcp) };
        session.restart_hold_timer(now);
        session.keepalive_at = session.hold_time().map_or(Instant::NEVER, |_| now);
        session.awaits_repetition_until = now + REPETITION_TIME;
        session
    }

    /// Does [`Connection::on_segment`]. A peer is not silent if a takeover has lost its messages.
    pub(crate) fn on_segment(&mut self, now: Instant, segment: &Segment) -> bool {
        let is_taken = self.tcp.on_segment(now, segment);
        if is_taken && now < self.awaits_repetition_until && self.tcp.lacks_bytes_before(segment) {
            self.restart_hold_timer(now);
        }
        is_taken
    }

    pub(crate) fn exchange(&self) -> Option<&E> {
        if let Stage::Established(exchange) = &self.stage { Some(exchange) } else { None }
    }

    pub(crate) fn agreement(&self) -> Option<&Agreement> {
        match &self.stage {
            Stage::Connect | Stage::OpenSent(_) => None,
            Stage::OpenConfirm(agreement) => Some(agreement),
            Stage::Established(exchange) => Some(exchange.agreement()),
        }
    }

    fn hold_time(&self) -> Option<Duration> {
        self.agreement().map(|agreement| agreement.hold_time).filter(|time| !time.is_zero())
    }

    pub(crate) fn send_open(
        &mut self,
        now: Instant,
        config: &PeerConfig,
        shared: &Shared<E::Routes>,
    ) {
        let families = families_of(config);
        let hold_time_s = match config.hold_time {
            Duration::ZERO => 0,
            time => time.as_secs().clamp(3, u16::MAX.into()) as u16,
        };
        let open = Open {
            asn: config.local_as.unwrap_or(shared.asn),
            hold_time_s,
            router_id: shared.router_id,
            has_long_as: true,
            has_refresh: true,
            has_extended_next_hop: config.local.is_ipv6() && families.contains(&Family::Ipv4),
            families,
            restart: E::restart(config, &shared.routes),
        };
        self.tcp.send(now, &open.to_message());
        self.stage = Stage::OpenSent(open);
        self.expires_at = now + OPEN_TIME;
        self.young_until = now + RACE_TIME;
    }

    pub(crate) fn confirm(
        &mut self,
        now: Instant,
        agreement: Agreement,
        shared: &mut Shared<E::Routes>,
    ) {
        self.stage = Stage::OpenConfirm(agreement);
        self.expires_at = now + self.hold_time().unwrap_or(OPEN_TIME);
        self.send_keepalive(now, shared);
    }

    pub(crate) fn restart_hold_timer(&mut self, now: Instant) {
        self.expires_at = self.hold_time().map_or(Instant::NEVER, |time| now + time);
    }

    pub(crate) fn send_keepalive(&mut self, now: Instant, shared: &mut Shared<E::Routes>) {
        if self.tcp.queued_bytes() < QUEUE_BYTES_MAX {
            self.tcp.send(now, &bgp::message(Kind::Keepalive, &[]));
        }
        let interval = self.hold_time().map(|time| shared.random.jitter(time / 3));
        self.keepalive_at = interval.map_or(Instant::NEVER, |interval| now + interval);
    }

    /// Returns the end for a message that this stage does not allow.
    pub(crate) fn unexpected(&self, kind: Kind) -> Ending {
        let notification = match self.stage {
            Stage::Connect | Stage::OpenSent(_) => Notification::UNEXPECTED_IN_OPEN_SENT,
            Stage::OpenConfirm(_) => Notification::UNEXPECTED_IN_OPEN_CONFIRM,
            Stage::Established(_) => Notification::UNEXPECTED_IN_ESTABLISHED,
        };
        Ending::Violation(notification.with(&[kind as u8]))
    }

    fn stalls_at(&self) -> Instant {
        let limit = self.hold_time().map_or(SEND_HOLD_TIME, |time| 2 * time);
        self.tcp.waits_since().map_or(Instant::NEVER, |since| since + limit)
    }

    pub(crate) fn run_timers(
        &mut self,
        now: Instant,
        shared: &mut Shared<E::Routes>,
    ) -> Result<(), Ending> {
        if now >= self.expires_at {
            let is_connected = !matches!(self.stage, Stage::Connect);
            return Err(if is_connected { Ending::HoldExpired } else { Ending::NoAnswer });
        }
        if now >= self.stalls_at() {
            return Err(Ending::SendStalled);
        }
        if now >= self.keepalive_at {
            self.send_keepalive(now, shared);
        }
        self.tcp.run_timer(now);
        Ok(())
    }

    /// Passes waiting updates to TCP while it has room.
    pub(crate) fn write_updates(&mut self, now: Instant, journal: &mut Journal) {
        while let Stage::Established(exchange) = &mut self.stage
            && self.tcp.queued_bytes() < QUEUE_BYTES_MAX
            && let Some(message) = exchange.next_message(journal)
        {
            self.tcp.send(now, &message);
        }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        let has_room = self.tcp.queued_bytes() < QUEUE_BYTES_MAX;
        if has_room && self.exchange().is_some_and(E::has_output) {
            return Instant::PAST;
        }
        self.expires_at.min(self.keepalive_at).min(self.stalls_at()).min(self.tcp.next_deadline())
    }
}
