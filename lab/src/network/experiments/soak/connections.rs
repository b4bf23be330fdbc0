//! Long TCP connections. The server returns all bytes, and the client verifies each one.

use super::adoption;
use super::history::{Recorder, Span, Transfers};
use super::sockets::Path;
use super::stop::Stop;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use nearstate_store::splitmix::mix;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::Scope;
use std::time::{Duration, Instant};

/// The bytes that a client sends at once: more than one segment.
const CHUNK_BYTES: usize = 2000;
/// A connection is lost if its echo takes this long. TCP doubles its pauses in an outage.
const LOST_AFTER: Duration = Duration::from_secs(120);
/// A wait of this length needs an outage as its excuse.
const STALL_MS: u64 = 10_000;
/// The time between two looks of a server at its socket and at the end of the run.
const SERVER_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Connection {
    pub(super) name: &'static str,
    pub(super) path: Path,
    pub(super) pace: Pace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// One connection sends all the time.
    Steady,
    /// One connection is silent through several faults, and then sends again.
    Quiet,
    /// A new connection replaces the old one, so faults also meet handshakes and inspection.
    Renewed,
}

impl Pace {
    const fn pause(self) -> Duration {
        match self {
            Self::Steady | Self::Renewed => Duration::from_millis(200),
            Self::Quiet => Duration::from_secs(45),
        }
    }

    const fn lifetime(self) -> Duration {
        match self {
            Self::Steady | Self::Quiet => Duration::MAX,
            Self::Renewed => Duration::from_secs(15),
        }
    }
}

/// The bytes of one connection. They differ between positions and between connections.
struct Content {
    seed: u64,
}

impl Content {
    fn chunk(&self, position: u64) -> Vec<u8> {
        let byte = |at: u64| mix(self.seed ^ (at / 8)).to_le_bytes()[(at % 8) as usize];
        (position..position + CHUNK_BYTES as u64).map(byte).collect()
    }

    /// Returns the position of the first wrong byte in an echo.
    fn first_wrong(&self, position: u64, echo: &[u8]) -> Option<u64> {
        let wrong = self.chunk(position).iter().zip(echo).position(|(sent, got)| sent != got);
        wrong.map(|at| position + at as u64)
    }
}

/// Returns the wait for an echo, without a timeout that an outage has inflated.
///
/// An outage may begin between the segments of a chunk. The first answer after it returns an old
/// timestamp, and TCP takes the whole wait for a round trip. It repeats the other segment after
/// 9/8 of that time (RFC 6298), and a timer of Linux may be another eighth late.
fn judged_wait(first_byte: Span, whole: Span) -> Span {
    let timeout_ms = first_byte.length_ms() * 81 / 64;
    // Only a stall is compared with the outages, so a shorter wait excuses nothing.
    let is_stall = first_byte.length_ms() >= STALL_MS;
    if is_stall && whole.to_ms <= first_byte.to_ms + timeout_ms { first_byte } else { whole }
}

/// Keeps one kind of connection open until the end of the run.
pub(super) struct Talker<'a> {
    pub(super) lab: &'a Lab,
    pub(super) recorder: &'a Recorder,
    pub(super) connection: &'static Connection,
    pub(super) stop: &'a Stop,
}

impl Talker<'_> {
    pub(super) fn run(&self) {
        loop {
            if let Err(error) = self.talk() {
                let name = self.connection.name;
                let event = self.recorder.note(&format!("lost the connection \"{name}\": {error}"));
                self.record(|transfers| transfers.lost.push(event));
                self.stop.comes_within(Duration::from_secs(5));
            }
            if self.stop.has_come() {
                return;
            }
        }
    }

    /// Opens a connection, uses it for its lifetime, and closes it.
    fn talk(&self) -> Result<(), LabError> {
        let from_ms = self.recorder.now_ms();
        let port = adoption::prepare(self.lab, self.connection)?;
        let stream = self.connection.path.connect(self.lab, port, LOST_AFTER)?;
        self.waited(self.recorder.since(from_ms));
        self.record(|transfers| transfers.opened += 1);
        let source = stream.local_addr().map_err(LabError::socket)?;
        self.exchange(stream, &Content { seed: mix(from_ms << 16 | u64::from(source.port())) })
            .map_err(|error| LabError::Failed(format!("from {source}: {}", describe(&error))))?;
        self.record(|transfers| transfers.closed += 1);
        Ok(())
    }

    fn exchange(&self, mut stream: TcpStream, content: &Content) -> io::Result<()> {
        let began = Instant::now();
        let pace = self.connection.pace;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(LOST_AFTER))?;
        let mut echo = [0; CHUNK_BYTES];
        let mut is_last = false;
        for position in (0..).step_by(CHUNK_BYTES) {
            let from_ms = self.recorder.now_ms();
            stream.write_all(&content.chunk(position))?;
            stream.read_exact(&mut echo[..1])?;
            let first_byte = self.recorder.since(from_ms);
            stream.read_exact(&mut echo[1..])?;
            if let Some(at) = content.first_wrong(position, &echo) {
                return Err(io::Error::other(format!("byte {at} is corrupted")));
            }
            self.waited(judged_wait(first_byte, self.recorder.since(from_ms)));
            self.record(|transfers| transfers.verified_bytes += CHUNK_BYTES as u64);
            if is_last {
                break;
            }
            is_last = self.stop.comes_within(pace.pause()) || began.elapsed() > pace.lifetime();
        }
        stream.shutdown(Shutdown::Write)?;
        match stream.read(&mut echo)? {
            0 => Ok(()),
            _ => Err(io::Error::other("bytes have come that the client never sent")),
        }
    }

    fn waited(&self, wait: Span) {
        self.record(|transfers| {
            transfers.longest_wait_ms = transfers.longest_wait_ms.max(wait.length_ms());
            transfers.stalls.extend((wait.length_ms() >= STALL_MS).then_some(wait));
        });
    }

    fn record(&self, change: impl FnOnce(&mut Transfers)) {
        let name = self.connection.name;
        self.recorder.with(|history| change(history.connections.entry(name).or_default()));
    }
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock => format!("no answer for {} s", LOST_AFTER.as_secs()),
        ErrorKind::UnexpectedEof => "it has ended before its last byte".to_owned(),
        _ => error.to_string(),
    }
}

/// Returns the bytes of all connections to a listener, each in a thread of its own.
pub(super) fn serve<'s>(scope: &'s Scope<'s, '_>, listener: &TcpListener, stop: &'s Stop) {
    while !stop.comes_within(SERVER_PAUSE) {
        while let Ok((stream, _)) = listener.accept() {
            // The client notices and reports each failure.
            scope.spawn(move || drop(echo(stream, stop)));
        }
    }
}

fn echo(mut stream: TcpStream, stop: &Stop) -> io::Result<()> {
    if adoption::has_lost_port(stream.local_addr()?, stream.peer_addr()?) {
        return Ok(());
    }
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(5 * SERVER_PAUSE))?;
    stream.set_write_timeout(Some(LOST_AFTER))?;
    let mut bytes = [0; CHUNK_BYTES];
    while !stop.has_come() {
        match stream.read(&mut bytes) {
            Ok(0) => break,
            Ok(length) => stream.write_all(&bytes[..length])?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_shifted_or_foreign_echo_is_wrong() {
        let content = Content { seed: mix(1) };
        let mut echo = content.chunk(4000);
        assert_eq!(content.first_wrong(4000, &echo), None);
        assert!(content.first_wrong(4008, &echo).is_some());
        assert!(Content { seed: mix(2) }.first_wrong(4000, &echo).is_some());
        echo[CHUNK_BYTES - 1] ^= 1;
        assert_eq!(content.first_wrong(4000, &echo), Some(5999));
    }

    #[test]
    fn the_rest_of_an_echo_may_take_one_inflated_timeout_and_no_longer() {
        let wait = |to_ms| Span { from_ms: 12_180, to_ms };
        let judged = |first_ms, whole_ms| judged_wait(wait(first_ms), wait(whole_ms)).to_ms;
        assert_eq!(judged(38_810, 70_300), 38_810, "the times of a capture");
        assert_eq!(judged(38_810, 73_000), 73_000, "the rest is later than the timeout");
        assert_eq!(judged(12_190, 25_000), 25_000, "no outage came before");
        assert_eq!(judged(21_180, 32_000), 32_000, "the first wait needs no outage");
    }
}
