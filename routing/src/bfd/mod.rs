//! One session of BFD in asynchronous mode (RFC 5880, 5881), without echo or authentication.
//!
//! A packet thread runs it, so nothing here allocates or panics. The caller checks the TTL, and
//! passes all waiting packets before it polls.

#[cfg(test)]
mod tests;

use crate::random::{DYNAMIC_PORTS_FIRST, Random};
use crate::time::Instant;
use std::time::Duration;

/// The UDP port that control packets go to.
pub const PORT: u16 = 3784;
/// The same for a peer that is several hops away (RFC 5883).
pub const MULTIHOP_PORT: u16 = 4784;
/// The length of a control packet.
pub const PACKET_BYTES: usize = 24;

const VERSION: u8 = 1;
const POLL: u8 = 0x20;
const FINAL: u8 = 0x10;
const AUTHENTICATED: u8 = 0x04;
const DEMAND: u8 = 0x02;
const MULTIPOINT: u8 = 0x01;
/// The shortest interval between packets of a session that is not up.
const SLOW_US: u32 = 1_000_000;

const NO_DIAGNOSTIC: u8 = 0;
const DETECTION_TIME_EXPIRED: u8 = 1;
const NEIGHBOUR_SIGNALLED_DOWN: u8 = 3;
const PATH_DOWN: u8 = 5;
const ADMINISTRATIVELY_DOWN: u8 = 7;

/// How fast a session notices a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The wanted time between packets, in both directions.
    pub interval: Duration,
    /// The peer gives up after this many missing packets.
    pub multiplier: u8,
}

/// The state of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The operator has switched the session off.
    AdminDown,
    /// The peer is not heard.
    Down,
    /// The peer is heard, but does not hear this side yet.
    Init,
    /// Both sides hear each other.
    Up,
}

impl State {
    /// Returns the name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::AdminDown => "admin-down",
            Self::Down => "down",
            Self::Init => "init",
            Self::Up => "up",
        }
    }
}

/// Why a session ignores a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Invalid {
    /// The version, the length or a field is impossible.
    #[error("the BFD packet is malformed")]
    Malformed,
    /// The packet names another session, such as one from before a restart.
    #[error("the BFD packet belongs to another session")]
    Discriminator,
    /// The peer uses authentication.
    #[error("the BFD packet is authenticated: switch that off at the peer")]
    Authenticated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Intervals {
    send_us: u32,
    receive_us: u32,
}

/// What the latest packet of the peer said.
#[derive(Clone, Copy, Debug)]
struct Remote {
    state: State,
    flags: u8,
    multiplier: u8,
    discriminator: u32,
    intervals: Intervals,
}

impl Remote {
    const UNKNOWN: Self = Self {
        state: State::Down,
        flags: 0,
        multiplier: 0,
        discriminator: 0,
        intervals: Intervals { send_us: 0, receive_us: 1 },
    };

    fn parse(payload: &[u8], own_discriminator: u32) -> Result<Self, Invalid> {
        let bytes = payload.first_chunk::<PACKET_BYTES>().ok_or(Invalid::Malformed)?;
        let [first, flags, multiplier, length, ..] = *bytes;
        let words = bytes.as_chunks::<4>().0;
        let word = |at: usize| words.get(at).map_or(0, |word| u32::from_be_bytes(*word));
        let has_length = (PACKET_BYTES..=payload.len()).contains(&usize::from(length));
        let has_fields = multiplier != 0 && flags & MULTIPOINT == 0 && word(1) != 0;
        if first >> 5 != VERSION || !has_length || !has_fields {
            return Err(Invalid::Malformed);
        }
        let state = match flags >> 6 {
            0 => State::AdminDown,
            1 => State::Down,
            2 => State::Init,
            _ => State::Up,
        };
        let is_first = word(2) == 0 && matches!(state, State::AdminDown | State::Down);
        if word(2) != own_discriminator && !is_first {
            return Err(Invalid::Discriminator);
        }
        if flags & AUTHENTICATED != 0 {
            return Err(Invalid::Authenticated);
        }
        let intervals = Intervals { send_us: word(3), receive_us: word(4) };
        Ok(Self { state, flags, multiplier, discriminator: word(1), intervals })
    }
}

/// The numbers by which both ends know a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Discriminators {
    own: u32,
    remote: u32,
}

impl Discriminators {
    /// Returns both as one word, which is never 0.
    pub fn to_bits(self) -> u64 {
        u64::from(self.own) << 32 | u64::from(self.remote)
    }

    /// Reads the result of [`Self::to_bits`]. Returns `None` for 0.
    pub fn from_bits(bits: u64) -> Option<Self> {
        (bits != 0).then_some(Self { own: (bits >> 32) as u32, remote: bits as u32 })
    }
}

/// What the peer relies on in a session that is not down. It is part of an edge's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Standing {
    discriminators: Discriminators,
    pub(crate) is_up: bool,
}

/// A session with one neighbour.
#[derive(Clone, Debug)]
pub struct Session {
    timing: Timing,
    random: Random,
    discriminator: u32,
    state: State,
    diagnostic: u8,
    remote: Remote,
    /// The intervals in the packets that this side sends.
    advertised: Intervals,
    /// The intervals that the timers use. They differ only during a poll sequence.
    active: Intervals,
    is_polling: bool,
    owes_final: bool,
    heard_at: Option<Instant>,
    /// Without this, the next packet is due at once.
    sent_at: Option<Instant>,
    /// The part of the interval that passes before the next packet.
    jitter_percent: u32,
}

impl Session {
    /// Returns a session that is down. Each session and each start needs another seed.
    pub fn new(timing: Timing, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let intervals = wanted_intervals(timing, State::Down);
        Self {
            timing,
            discriminator: (random.next() as u32).max(1),
            random,
            state: State::Down,
            diagnostic: NO_DIAGNOSTIC,
            remote: Remote::UNKNOWN,
            advertised: intervals,
            active: intervals,
            is_polling: false,
            owes_final: false,
            heard_at: None,
            sent_at: None,
            jitter_percent: 100,
        }
    }

    /// Returns a session that has failed. Its next packet takes the peer's end down.
    pub fn failed(timing: Timing, Discriminators { own, remote }: Discriminators) -> Self {
        let remote = Remote { discriminator: remote, ..Remote::UNKNOWN };
        Self { discriminator: own, remote, diagnostic: PATH_DOWN, ..Self::new(timing, own.into()) }
    }

    pub(crate) fn standing(&self) -> Option<Standing> {
        let discriminators =
            Discriminators { own: self.discriminator, remote: self.remote.discriminator };
        let is_up = self.state == State::Up;
        (is_up || self.state == State::Init).then_some(Standing { discriminators, is_up })
    }

    /// Goes on with a session of another process. Until it hears the peer, it assumes a slow one.
    pub(crate) fn resume(&mut self, now: Instant, Standing { discriminators, is_up }: Standing) {
        self.state = if is_up { State::Up } else { State::Init };
        let wanted = wanted_intervals(self.timing, self.state);
        (self.advertised, self.active) = (wanted, wanted);
        (self.discriminator, self.heard_at) = (discriminators.own, Some(now));
        self.remote = Remote {
            multiplier: self.timing.multiplier.max(3),
            discriminator: discriminators.remote,
            intervals: Intervals { send_us: SLOW_US, ..wanted },
            ..Remote::UNKNOWN
        };
    }

    /// Returns the discriminators while the session is up.
    pub fn discriminators(&self) -> Option<Discriminators> {
        let both = Discriminators { own: self.discriminator, remote: self.remote.discriminator };
        (self.state == State::Up).then_some(both)
    }

    /// Takes the UDP payload of a packet from the neighbour.
    pub fn on_packet(&mut self, now: Instant, udp_payload: &[u8]) -> Result<(), Invalid> {
        self.remote = Remote::parse(udp_payload, self.discriminator)?;
        self.heard_at = Some(now);
        if self.is_polling && self.remote.flags & FINAL != 0 {
            self.is_polling = false;
            self.active = self.advertised;
        }
        match (self.state, self.remote.state) {
            (State::AdminDown, _) => return Ok(()),
            (State::Init | State::Up, State::AdminDown) | (State::Up, State::Down) => {
                self.enter(State::Down, NEIGHBOUR_SIGNALLED_DOWN);
            }
            (State::Down, State::Down) => self.enter(State::Init, self.diagnostic),
            (State::Down, State::Init) | (State::Init, State::Init | State::Up) => {
                self.enter(State::Up, NO_DIAGNOSTIC);
            }
            _ => {}
        }
        self.owes_final |= self.remote.flags & POLL != 0;
        Ok(())
    }

    /// Runs the timers, and returns a packet if one is due.
    pub fn poll(&mut self, now: Instant) -> Option<[u8; PACKET_BYTES]> {
        if now >= self.expires_at() {
            self.heard_at = None;
            // A peer that was switched off and fell silent has still not failed.
            let state = if self.is_peer_admin_down() { State::AdminDown } else { State::Down };
            self.remote = Remote { state, ..Remote::UNKNOWN };
            if matches!(self.state, State::Init | State::Up) {
                self.enter(State::Down, DETECTION_TIME_EXPIRED);
            }
        }
        if std::mem::take(&mut self.owes_final) {
            return Some(self.packet(FINAL));
        }
        if now < self.sends_at() {
            return None;
        }
        self.sent_at = Some(now);
        let choices = if self.timing.multiplier <= 1 { 16 } else { 26 };
        self.jitter_percent = 75 + (self.random.next() % choices) as u32;
        self.advertise();
        Some(self.packet(if self.is_polling { POLL } else { 0 }))
    }

    /// Returns the time of the next call of [`Self::poll`]. It may be in the past.
    #[inline]
    pub fn next_deadline(&self) -> Instant {
        if self.owes_final { Instant::PAST } else { self.sends_at().min(self.expires_at()) }
    }

    /// Returns the state of this side.
    #[inline]
    pub fn state(&self) -> State {
        self.state
    }

    /// Tells whether the peer last said that it is switched off, which is no failure of the path.
    #[inline]
    pub fn is_peer_admin_down(&self) -> bool {
        self.remote.state == State::AdminDown
    }

    /// Changes the timing. A session that is up agrees on it with the peer, and stays up.
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Switches the session off or on, and tells the peer.
    pub fn set_admin_down(&mut self, is_down: bool) {
        match (is_down, self.state == State::AdminDown) {
            (true, false) => self.enter(State::AdminDown, ADMINISTRATIVELY_DOWN),
            (false, true) => self.enter(State::Down, self.diagnostic),
            _ => {}
        }
    }

    /// Returns the UDP source port of all packets of this session.
    pub fn source_port(&self) -> u16 {
        // A node that reports the session of a dead one knows the discriminator.
        self.discriminator as u16 | DYNAMIC_PORTS_FIRST
    }

    /// Returns the silence after which the session fails, or zero while the peer is not heard.
    pub fn detection_time(&self) -> Duration {
        let interval_us = self.active.receive_us.max(self.remote.intervals.send_us);
        Duration::from_micros(u64::from(interval_us) * u64::from(self.remote.multiplier))
    }

    fn expires_at(&self) -> Instant {
        self.heard_at.map_or(Instant::NEVER, |at| at + self.detection_time())
    }

    fn sends_at(&self) -> Instant {
        let Some(sent_at) = self.sent_at else { return Instant::PAST };
        let Remote { state, flags, intervals, .. } = self.remote;
        let is_on_demand = flags & DEMAND != 0 && state == State::Up && self.state == State::Up;
        if intervals.receive_us == 0 || (is_on_demand && !self.is_polling) {
            return Instant::NEVER;
        }
        let interval_us = u64::from(self.active.send_us.max(intervals.receive_us));
        sent_at + Duration::from_micros(interval_us * u64::from(self.jitter_percent) / 100)
    }

    fn enter(&mut self, state: State, diagnostic: u8) {
        self.state = state;
        self.diagnostic = diagnostic;
        self.sent_at = None;
        if state != State::Up {
            // The answer to a poll comes first, and must already have the slow interval.
            self.advertise();
        }
    }

    /// Takes up the wanted intervals. Those that could cause a false alarm wait for the peer.
    fn advertise(&mut self) {
        let wanted = wanted_intervals(self.timing, self.state);
        if self.state != State::Up {
            (self.advertised, self.active, self.is_polling) = (wanted, wanted, false);
        } else if wanted != self.advertised && !self.is_polling {
            (self.advertised, self.is_polling) = (wanted, true);
            self.active.send_us = self.active.send_us.min(wanted.send_us);
            self.active.receive_us = self.active.receive_us.max(wanted.receive_us);
        }
    }

    fn packet(&self, flags: u8) -> [u8; PACKET_BYTES] {
        let head = [
            VERSION << 5 | self.diagnostic,
            (self.state as u8) << 6 | flags,
            self.timing.multiplier.max(1),
            PACKET_BYTES as u8,
        ];
        let Intervals { send_us, receive_us } = self.advertised;
        let head = u32::from_be_bytes(head);
        let words = [head, self.discriminator, self.remote.discriminator, send_us, receive_us];
        let mut packet = [0; PACKET_BYTES];
        for (bytes, word) in packet.as_chunks_mut::<4>().0.iter_mut().zip(words) {
            *bytes = word.to_be_bytes();
        }
        packet
    }
}

fn wanted_intervals(timing: Timing, state: State) -> Intervals {
    let receive_us = u32::try_from(timing.interval.as_micros()).unwrap_or(u32::MAX).max(1);
    let send_us = if state == State::Up { receive_us } else { receive_us.max(SLOW_US) };
    Intervals { send_us, receive_us }
}
