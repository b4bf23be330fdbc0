//! What a peer does with a segment, and with the messages in it.

use super::ending::Ending;
use super::exchange::Exchange;
use super::peer::{Backoff, Peer};
use super::session::{Agreement, RACE_TIME, Session, Stage};
use super::{BGP_PORT, Shared};
use crate::bgp::{self, HEADER_BYTES, Kind, Message, Notification, Open};
use crate::report::Count;
use crate::tcp::{ACK, Connection, Phase, RST, SYN, Segment, Signature, mss_for};
use crate::time::Instant;

/// The most connections with one peer. A further one replaces the least advanced of the peer's.
const CONNECTIONS_MAX: usize = 4;

/// Whether a collision with the sender of this OPEN keeps the own connection.
fn keeps_outbound<R>(open: &Open, shared: &Shared<R>) -> bool {
    (shared.router_id, shared.asn) > (open.router_id, open.asn)
}

impl<E: Exchange> Peer<E> {
    pub(crate) fn on_segment(
        &mut self,
        now: Instant,
        segment: &Segment,
        shared: &mut Shared<E::Routes>,
    ) {
        if !self.is_authentic(segment, shared) {
            return;
        }
        let Some(index) = self.sessions.iter().position(|it| it.tcp.ends == segment.ends) else {
            return self.on_stray(now, segment, shared);
        };
        let session = &mut self.sessions[index];
        if session.tcp.phase == Phase::SynReceived && session.tcp.is_other_syn(segment) {
            self.sessions.remove(index);
            return self.on_stray(now, segment, shared);
        }
        if !session.on_segment(now, segment) {
            self.journal.add(Count::SegmentsRefused, 1);
        }
        if matches!(session.stage, Stage::Connect) && session.tcp.phase == Phase::Open {
            session.send_open(now, &self.config, shared);
        }
        self.read_session(now, index, shared);
        self.read_waiting(now, shared);
    }

    /// Returns to each OPEN that has waited for the fate of another connection.
    pub(super) fn read_waiting(&mut self, now: Instant, shared: &mut Shared<E::Routes>) {
        let waits = |it: &mut Session<E>| {
            matches!(it.stage, Stage::OpenSent(_)) && !it.tcp.received().is_empty()
        };
        // Each session moves to the end of the list when it is read.
        for _ in 0..self.sessions.len() {
            let Some(index) = self.sessions.iter_mut().position(waits) else { return };
            self.read_session(now, index, shared);
        }
    }

    fn read_session(&mut self, now: Instant, index: usize, shared: &mut Shared<E::Routes>) {
        // The session is outside the list meanwhile, so that it can end the others.
        let mut session = self.sessions.remove(index);
        let result = self.read(now, &mut session, shared);
        self.sessions.push(session);
        if let Err(ending) = result {
            self.end(now, self.sessions.len() - 1, &ending, shared);
        }
    }

    fn is_authentic(&mut self, segment: &Segment, shared: &mut Shared<E::Routes>) -> bool {
        let (count, text) = match segment.signature(self.config.key.as_ref()) {
            _ if self.config.checks_ttl && segment.ttl != u8::MAX => {
                (Count::WrongTtl, "segments come with a TTL below 255: enable TTL security there")
            }
            Signature::Good => return true,
            Signature::Wrong => (Count::WrongKey, "wrong key: set the same key on both sides"),
            Signature::Missing => {
                (Count::WrongKey, "the peer uses no key: set the same key on both sides")
            }
            Signature::Unexpected => {
                (Count::WrongKey, "the peer uses a key, and this node none: set it here too")
            }
        };
        // Kernels answer for closed sockets without their key and their TTL.
        if segment.header.has(RST) || !(segment.header.has(SYN) || self.knows(segment)) {
            self.journal.add(Count::SegmentsRefused, 1);
        } else {
            self.journal.add(count, 1);
            self.journal.report(&mut shared.events, true, text.to_owned());
        }
        false
    }

    fn knows(&self, segment: &Segment) -> bool {
        self.sessions.iter().any(|session| session.tcp.ends == segment.ends)
    }

    /// Takes an authentic segment that belongs to no connection.
    fn on_stray(&mut self, now: Instant, segment: &Segment, shared: &mut Shared<E::Routes>) {
        let config = &self.config;
        let is_call = segment.header.has(SYN) && !segment.header.has(ACK | RST);
        let is_for_speaker = segment.ends.local == (config.local, BGP_PORT).into();
        if !is_call || !is_for_speaker || !self.is_enabled(shared) {
            shared.closing.refuse_peer(now, config.neighbour, config.key.as_ref(), segment);
            if !segment.payload.is_empty() {
                // This reset ends a session from before a restart, which blocked a new one.
                self.retry.hurry(now, shared);
            }
            return;
        }
        if let Some(index) = self.established() {
            // If the peer has restarted, this draws the reset that makes room for its call.
            self.sessions[index].send_keepalive(now, shared);
        }
        if now < self.idle.until.max(self.held_back_until(false)) {
            // TCP repeats the SYN soon. After a reset, the peer would wait for minutes.
            return;
        }
        let sequence = shared.random.next() as u32;
        let mss = mss_for(config.mtu, config.local);
        let tcp = Connection::accept(segment, sequence, mss, config.key.is_some());
        if self.sessions.len() >= CONNECTIONS_MAX {
            let spare = (0..self.sessions.len()).min_by_key(|index| {
                let session = &self.sessions[*index];
                let is_connected = !matches!(session.stage, Stage::Connect);
                (session.agreement().is_some(), session.is_outbound, is_connected)
            });
            self.end(now, spare.unwrap_or(0), &Ending::Collision, shared);
        }
        self.sessions.push(Session::new(now, tcp));
    }

    /// Handles all complete messages of a session, and then the end of its stream.
    fn read(
        &mut self,
        now: Instant,
        session: &mut Session<E>,
        shared: &mut Shared<E::Routes>,
    ) -> Result<(), Ending> {
        let mut stream = std::mem::take(session.tcp.received());
        let mut start = 0;
        while let Some(message) = bgp::first_message(&stream[start..]).map_err(Ending::Violation)? {
            if self.must_wait(session, &message, shared) {
                break;
            }
            start += HEADER_BYTES + message.body.len();
            self.on_message(now, session, &message, shared)?;
        }
        stream.drain(..start);
        *session.tcp.received() = stream;
        match session.agreement() {
            _ if !session.tcp.has_ended() => Ok(()),
            Some(_) => Err(Ending::ConnectionLost),
            None => Err(Ending::Refused),
        }
    }

    fn on_message(
        &mut self,
        now: Instant,
        session: &mut Session<E>,
        message: &Message,
        shared: &mut Shared<E::Routes>,
    ) -> Result<(), Ending> {
        match (&mut session.stage, message.kind) {
            (_, Kind::Notification) => {
                return Err(match Notification::parse(message.body) {
                    notification if notification.is(&Notification::COLLISION) => Ending::Collision,
                    notification => Ending::Notified(notification),
                });
            }
            (Stage::OpenSent(own), Kind::Open) => {
                let open = Open::parse(message.body).map_err(Ending::Violation)?;
                // With `local-as` the own OPEN does not have the real AS.
                if self.config.asn == crate::config::ANY_EXTERNAL_AS && open.asn == shared.asn {
                    return Err(Ending::WrongAs(open.asn));
                }
                let agreement = Agreement::new::<E>(own, &open, self.config.asn)?;
                self.resolve_collisions(now, session.is_outbound, &open, shared)?;
                self.heard_as = Some(open.asn);
                session.confirm(now, agreement, shared);
                return Ok(());
            }
            (Stage::OpenConfirm(agreement), Kind::Keepalive) => {
                session.stage = Stage::Established(self.establish(now, agreement.clone(), shared));
            }
            (Stage::Established(_), Kind::Keepalive) => {}
            (Stage::Established(exchange), Kind::Update) => {
                exchange.on_update(message.body, &self.config, &mut self.journal, shared)?;
            }
            (Stage::Established(exchange), Kind::RouteRefresh) => {
                exchange.on_refresh(bgp::refreshed_family(message.body));
            }
            (_, kind) => return Err(session.unexpected(kind)),
        }
        session.restart_hold_timer(now);
        Ok(())
    }

    /// Whether this is an OPEN that would end a connection on which a KEEPALIVE has left.
    ///
    /// The peer may have established that one, and would drop the routes that it keeps through a
    /// graceful restart (RFC 4724, 4.2). So the peer decides, by its KEEPALIVE or its NOTIFICATION.
    fn must_wait(
        &self,
        session: &Session<E>,
        message: &Message,
        shared: &Shared<E::Routes>,
    ) -> bool {
        let is_confirmed = |other: &Session<E>| {
            matches!(other.stage, Stage::OpenConfirm(_)) && other.is_outbound != session.is_outbound
        };
        let is_preferred = |open: Open| keeps_outbound(&open, shared) == session.is_outbound;
        matches!((&session.stage, message.kind), (Stage::OpenSent(_), Kind::Open))
            && self.sessions.iter().any(is_confirmed)
            && Open::parse(message.body).is_ok_and(is_preferred)
    }

    /// Chooses between the session that got an OPEN and the others (RFC 4271, 6.8; RFC 6286).
    ///
    /// It does not wait for the second OPEN, since the peer may decide before that one arrives.
    fn resolve_collisions(
        &mut self,
        now: Instant,
        is_outbound: bool,
        open: &Open,
        shared: &mut Shared<E::Routes>,
    ) -> Result<(), Ending> {
        let has_restarted = |at: &usize| {
            let agreed = self.sessions[*at].agreement().and_then(|it| it.restart);
            !is_outbound && agreed.and(open.restart).is_some() && now.since(self.since) > RACE_TIME
        };
        // The peer's kernel may have reset the old connection in vain (RFC 4724, 4.2).
        if let Some(index) = self.established().filter(has_restarted) {
            self.end(now, index, &Ending::ConnectionLost, shared);
        }
        let keeps_outbound = keeps_outbound(open, shared);
        let wins = |other: &Session<E>| match other.stage {
            Stage::Connect => false,
            Stage::Established(_) => true,
            _ => other.is_outbound != is_outbound && other.is_outbound == keeps_outbound,
        };
        if self.sessions.iter().any(wins) {
            return Err(Ending::Collision);
        }
        // A call of the peer that is under way stays, since the peer may prefer it.
        let loses =
            |other: &Session<E>| other.is_outbound || !matches!(other.stage, Stage::Connect);
        while let Some(index) = self.sessions.iter().position(loses) {
            let mut tcp = self.sessions.remove(index).tcp;
            if tcp.phase == Phase::Open {
                self.journal.add(Count::Collisions, 1);
                tcp.send(now, &Notification::COLLISION.to_message());
            }
            tcp.close(now);
            shared.closing.add(now, self.config.neighbour, self.config.key.clone(), tcp);
        }
        Ok(())
    }

    fn establish(
        &mut self,
        now: Instant,
        agreement: Agreement,
        shared: &mut Shared<E::Routes>,
    ) -> E {
        let families: Vec<_> = agreement.families.iter().map(|family| family.name()).collect();
        let text = format!(
            "session established with AS {}, router id {}, for {}",
            self.asn(),
            agreement.router_id,
            families.join(" and ")
        );
        (self.since, self.retry) = (now, Backoff::default());
        self.journal.add(Count::SessionsEstablished, 1);
        self.journal.forget();
        self.journal.report(&mut shared.events, false, text);
        E::begin(agreement, &self.config, &mut self.journal, shared)
    }
}
