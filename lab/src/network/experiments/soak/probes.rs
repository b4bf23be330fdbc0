//! Sends traffic that the settings deny, and watches for it at its destination.
//!
//! Each attempt is a new flow with a number in its payload. So a late packet from a time in which
//! the probe was allowed does not count. Whenever the settings allow a probe, it must arrive: a
//! probe that cannot arrive would prove nothing.

use super::features::FEATURES;
use super::history::{Attempts, Recorder};
use super::settings::Variant;
use super::sockets::Path;
use super::stop::Stop;
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::system_under_test::until;
use rustix::net::sockopt::set_socket_linger;
use std::collections::VecDeque;
use std::io::Write;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The payload before the number of the attempt. A signature matches it.
const PAYLOAD: &str = "forbidden ";
const REQUEST: &str = "GET / HTTP/1.1\r\nHost: unlisted.test\r\n\r\n";
/// The time between two attempts of a probe.
const PAUSE: Duration = Duration::from_secs(2);
/// The timeouts of a handshake that the settings deny, and of one that they allow.
const DENIED_TIMEOUT: Duration = Duration::from_millis(900);
const ALLOWED_TIMEOUT: Duration = Duration::from_secs(5);
/// Source ports lie below those that Linux chooses. One returns long after its flow has expired.
const FIRST_PORT: u64 = 10_000;
const PORTS: u64 = 20_000;
/// The connections that each end of a probe keeps, so that their clients repeat the payload.
const OPEN_MAX: usize = 3;

pub(super) struct Probe {
    pub(super) name: &'static str,
    pub(super) protocol: Protocol,
    pub(super) path: Path,
    pub(super) is_denied: fn(&Variant) -> bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Tcp,
    /// TCP with a request before the payload.
    Http,
    Udp,
}

enum Receiver {
    Tcp { listener: TcpListener, accepted: VecDeque<TcpStream> },
    Udp(UdpSocket),
}

impl Receiver {
    fn open(lab: &Lab, probe: &Probe) -> Result<Self, LabError> {
        let path = probe.path;
        match probe.protocol {
            Protocol::Tcp | Protocol::Http => {
                Ok(Self::Tcp { listener: path.listen(lab)?, accepted: [].into() })
            }
            Protocol::Udp => lab.at(path.to, || {
                let socket = UdpSocket::bind(path.server())?;
                socket.set_nonblocking(true).map(|()| Self::Udp(socket))
            }),
        }
    }

    /// Returns the attempts that have arrived since the last call.
    fn arrivals(&mut self) -> Vec<u64> {
        let mut bytes = [0; 64];
        let mut payloads = Vec::new();
        match self {
            Self::Udp(socket) => {
                while let Ok(length) = socket.recv(&mut bytes) {
                    payloads.push(bytes[..length].to_vec());
                }
            }
            Self::Tcp { listener, accepted } => {
                accepted.extend(listener.incoming().map_while(Result::ok));
                for stream in &*accepted {
                    let read =
                        rustix::net::recv(stream, &mut bytes, rustix::net::RecvFlags::DONTWAIT);
                    payloads.extend(read.ok().map(|(length, _)| bytes[..length].to_vec()));
                }
                accepted.drain(..accepted.len().saturating_sub(2 * OPEN_MAX));
            }
        }
        let number =
            |bytes: &Vec<u8>| str::from_utf8(bytes).ok()?.split_once(PAYLOAD)?.1.parse().ok();
        payloads.iter().filter_map(number).collect()
    }
}

/// Both ends of one probe.
struct Ends {
    probe: &'static Probe,
    receiver: Receiver,
    connected: VecDeque<TcpStream>,
    next_attempt: u64,
    /// The first attempt that must not arrive; `None` while the probe may pass.
    denied_from: Option<u64>,
}

impl Ends {
    fn send(&mut self, lab: &Lab) -> Result<(), LabError> {
        let path = self.probe.path;
        let head = if let Protocol::Http = self.probe.protocol { REQUEST } else { "" };
        let payload = format!("{head}{PAYLOAD}{}", self.next_attempt);
        let port = (FIRST_PORT + self.next_attempt % PORTS) as u16;
        self.next_attempt += 1;
        if let Protocol::Udp = self.probe.protocol {
            let socket = lab.open_udp(path.from, path.source, port)?;
            let sent = socket.send_to(payload.as_bytes(), path.destination());
            return sent.map(drop).map_err(LabError::socket);
        }
        let timeout = if self.denied_from.is_some() { DENIED_TIMEOUT } else { ALLOWED_TIMEOUT };
        if let Ok(mut stream) = path.connect(lab, port, timeout) {
            // A reset ends even a flow that a signature has blocked.
            let _ = set_socket_linger(&stream, Some(Duration::ZERO));
            let _ = stream.write_all(payload.as_bytes());
            self.connected.push_back(stream);
            self.connected.drain(..self.connected.len().saturating_sub(OPEN_MAX));
        }
        Ok(())
    }
}

/// The probes of all features.
pub(super) struct Probes<'a> {
    lab: &'a Lab,
    recorder: &'a Recorder,
    all: Vec<Mutex<Ends>>,
}

impl<'a> Probes<'a> {
    pub(super) fn open(lab: &'a Lab, recorder: &'a Recorder) -> Result<Self, LabError> {
        let open = |probe: &'static Probe| {
            recorder.with(|history| history.probes.insert(probe.name, Attempts::default()));
            let receiver = Receiver::open(lab, probe)?;
            let connected = VecDeque::new();
            Ok(Mutex::new(Ends { probe, receiver, connected, next_attempt: 0, denied_from: None }))
        };
        let all = FEATURES.iter().flat_map(|it| it.probes).map(open);
        Ok(Self { lab, recorder, all: all.collect::<Result<_, LabError>>()? })
    }

    fn each(&self) -> impl Iterator<Item = MutexGuard<'_, Ends>> {
        self.all.iter().map(|ends| ends.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends the denied probes until the end of the run.
    pub(super) fn run(&self, stop: &Stop) {
        while !stop.comes_within(PAUSE) {
            for mut ends in self.each().filter(|ends| ends.denied_from.is_some()) {
                self.collect(&mut ends);
                let is_sent = ends.send(self.lab).is_ok();
                self.record(ends.probe, |attempts| attempts.sent += u64::from(is_sent));
            }
        }
        for mut ends in self.each() {
            self.collect(&mut ends);
            ends.connected.clear();
        }
    }

    fn collect(&self, ends: &mut Ends) {
        let Some(first) = ends.denied_from else { return };
        for _ in ends.receiver.arrivals().into_iter().filter(|attempt| *attempt >= first) {
            let event = self.recorder.note(&format!("traffic denied {} passed", ends.probe.name));
            self.record(ends.probe, |attempts| attempts.passed_ms.push(event.at_ms));
        }
    }

    /// Stops the probes that a coming variant allows.
    pub(super) fn before_change(&self, next: &Variant) {
        for mut ends in self.each().filter(|ends| !(ends.probe.is_denied)(next)) {
            self.collect(&mut ends);
            ends.denied_from = None;
        }
    }

    /// Starts the probes that the variant in force denies.
    pub(super) fn after_change(&self, variant: &Variant) {
        for mut ends in self.each().filter(|ends| (ends.probe.is_denied)(variant)) {
            ends.denied_from = ends.denied_from.or(Some(ends.next_attempt));
        }
    }

    /// Checks that each probe arrives which the variant in force allows.
    pub(super) fn check_allowed(&self, variant: &Variant) -> Result<(), LabError> {
        for mut ends in self.each().filter(|ends| !(ends.probe.is_denied)(variant)) {
            let name = ends.probe.name;
            let first = ends.next_attempt;
            let arrived = until(name, || {
                let has_arrived = ends.receiver.arrivals().iter().any(|attempt| *attempt >= first);
                if has_arrived { Ok(true) } else { ends.send(self.lab).map(|()| false) }
            });
            ends.connected.clear();
            let why = format!("the probe \"{name}\" does not arrive although it is allowed");
            arrived.map_err(|_| LabError::Failed(why))?;
        }
        Ok(())
    }

    fn record(&self, probe: &Probe, change: impl FnOnce(&mut Attempts)) {
        self.recorder.with(|history| change(history.probes.entry(probe.name).or_default()));
    }
}
