//! Generates small UDP packets in many flows, with a limit on the packets under way.
//!
//! The server answers each flow once, so that the gateway has seen both directions. After that its
//! kernel drops the packets on arrival, and its interface counts them. So no receiver needs a
//! processor. The limit keeps the senders from wasting time on packets that a full queue drops.

use super::meter::{self, Reading};
use super::route::Route;
use crate::network::error::LabError;
use crate::network::link_counter::LinkCounter;
use crate::network::namespaces::Lab;
use crate::network::probes::OVERHEAD;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, SocketAddrAny, sendmmsg};
use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Number of the clients' sockets.
const SOCKETS: u16 = 40;
/// Number of the server's ports. One system call sends a packet from a socket to each of them.
const PORTS: u16 = 25;
const FIRST_PORT: u16 = 20_000;
pub(super) const FLOWS: u16 = SOCKETS * PORTS;
/// Most packets under way.
pub(super) const WINDOW: u64 = 256;
/// Number of sending threads. With one, a gateway in the kernel could use only one processor.
const SENDERS: u16 = 2;
const PAYLOAD: [u8; 64 - OVERHEAD] = [0x55; _];
/// Pause of a sender while the window is full.
const PAUSE: Duration = Duration::from_micros(50);
/// If no packet arrives for this time, those under way count as lost.
const LOST_AFTER: Duration = Duration::from_millis(50);
/// Time after which the first packets of unanswered flows are sent again.
const REPEAT_AFTER: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
/// Timeout for opening the flows of one socket.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Removes the rule that drops the packets, if it exists.
const KEEP: &str = "table inet speed {\n}\ndelete table inet speed\n";

/// Measures the packets per second that reach the server.
pub(super) fn measure(lab: &Lab, route: Route, time: Duration) -> Result<Reading, LabError> {
    let server_host = route.server_host();
    let server = route.server_address();
    let ports = FIRST_PORT..FIRST_PORT + PORTS;
    let servers: Vec<_> = lab.at(server_host, || ports.map(|port| bind(server, port)).collect())?;
    let clients: Vec<_> = lab.at(route.client_host(), || {
        (0..SOCKETS).map(|number| bind(&route.client_address(lab, number), 0)).collect()
    })?;
    let targets: io::Result<Vec<_>> = servers.iter().map(UdpSocket::local_addr).collect();
    let targets = &targets.map_err(LabError::socket)?;
    // An interrupted run leaves its rule behind.
    lab.nft(server_host, KEEP)?;
    for client in &clients {
        open_flows(client, &servers, targets).map_err(LabError::socket)?;
    }
    let counter = route.server_counter(lab)?;
    let window = &Window::new(counter.received()?);
    let generator = |sockets| {
        // Threads would wait for each other at one open file.
        let counter = route.server_counter(lab);
        move |ended: &AtomicBool| send(sockets, targets, window, &counter?, ended)
    };
    lab.nft(server_host, &dropping_rule(server))?;
    let generators = clients.chunks(usize::from(SOCKETS / SENDERS)).map(generator);
    let reading = meter::measure(generators, || counter.received(), time);
    lab.nft(server_host, KEEP)?;
    reading
}

fn bind(address: &str, port: u16) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((address, port))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn dropping_rule(server: &str) -> String {
    let last = FIRST_PORT + PORTS - 1;
    format!(
        "table inet speed {{\n chain early {{\n  type filter hook prerouting priority raw\n  \
         ip daddr {server} udp dport {FIRST_PORT}-{last} drop\n }}\n}}\n"
    )
}

/// Sends a packet to each port of the server, and answers it, until the client has all answers.
fn open_flows(client: &UdpSocket, servers: &[UdpSocket], targets: &[SocketAddr]) -> io::Result<()> {
    let mut unanswered: BTreeSet<SocketAddr> = targets.iter().copied().collect();
    let sockets = servers.iter().chain([client]);
    let mut sockets: Vec<_> = sockets.map(|socket| PollFd::new(socket, PollFlags::IN)).collect();
    let mut bytes = PAYLOAD;
    let began = Instant::now();
    while began.elapsed() < OPEN_TIMEOUT {
        for target in &unanswered {
            client.send_to(&PAYLOAD, target)?;
        }
        while rustix::io::retry_on_intr(|| poll(&mut sockets, Some(&REPEAT_AFTER)))? > 0 {
            for server in servers {
                while let Ok((_, from)) = server.recv_from(&mut bytes) {
                    server.send_to(&PAYLOAD, from)?;
                }
            }
            while let Ok((_, from)) = client.recv_from(&mut bytes) {
                unanswered.remove(&from);
            }
            if unanswered.is_empty() {
                return Ok(());
            }
        }
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "the gateway did not pass all UDP flows"))
}

/// Sends from each socket in turn to all targets, as fast as the window allows.
fn send(
    sockets: &[UdpSocket],
    targets: &[SocketAddr],
    window: &Window,
    counter: &LinkCounter,
    ended: &AtomicBool,
) -> Result<(), LabError> {
    let targets: Vec<SocketAddrAny> = targets.iter().map(|target| (*target).into()).collect();
    let payload = [IoSlice::new(&PAYLOAD)];
    let mut controls: Vec<_> = targets.iter().map(|_| SendAncillaryBuffer::default()).collect();
    let messages = targets.iter().zip(&mut controls);
    let mut messages: Vec<_> =
        messages.map(|(to, control)| MMsgHdr::new_with_addr(to, &payload, control)).collect();
    let mut sockets = sockets.iter().cycle();
    pace(window, PORTS.into(), counter, ended, || {
        // Packets that the kernel refuses never arrive, and so count as lost.
        let _ = sendmmsg(sockets.next().expect("a cycle"), &mut messages, SendFlags::empty());
    })
}

/// Calls `send` whenever the window has room for its `packets`, until the flag is set.
pub(crate) fn pace(
    window: &Window,
    packets: u64,
    counter: &LinkCounter,
    ended: &AtomicBool,
    mut send: impl FnMut(),
) -> Result<(), LabError> {
    let mut arrived = 0;
    let mut arrived_at = Instant::now();
    while !ended.load(Relaxed) {
        if window.admit(packets, arrived) {
            send();
            continue;
        }
        let before = core::mem::replace(&mut arrived, counter.received()?);
        if arrived > before {
            arrived_at = Instant::now();
            window.take_back_losses(arrived);
        } else if arrived_at.elapsed() > LOST_AFTER {
            arrived_at = Instant::now();
            window.give_up(arrived);
        }
        if window.under_way(arrived) > WINDOW / 2 {
            std::thread::sleep(PAUSE);
        }
    }
    Ok(())
}

/// Counts the packets under way for all senders. `arrived` is a reading of the server's counter.
pub(crate) struct Window {
    /// The value that the counter reaches if all sent packets arrive.
    sent: AtomicU64,
    lost: AtomicU64,
}

impl Window {
    pub(crate) const fn new(arrived: u64) -> Self {
        Self { sent: AtomicU64::new(arrived), lost: AtomicU64::new(0) }
    }

    /// Counts packets as sent if they fit into the window.
    fn admit(&self, packets: u64, arrived: u64) -> bool {
        let limit = arrived + self.lost.load(Relaxed) + WINDOW;
        let add = |sent| (sent + packets <= limit).then_some(sent + packets);
        self.sent.try_update(Relaxed, Relaxed, add).is_ok()
    }

    fn missing(&self, arrived: u64) -> u64 {
        self.sent.load(Relaxed).saturating_sub(arrived)
    }

    fn under_way(&self, arrived: u64) -> u64 {
        self.missing(arrived).saturating_sub(self.lost.load(Relaxed))
    }

    /// Counts all packets under way as lost.
    fn give_up(&self, arrived: u64) {
        self.lost.store(self.missing(arrived), Relaxed);
    }

    /// Corrects the losses by packets that were only late. They would widen the window for good.
    fn take_back_losses(&self, arrived: u64) {
        self.lost.fetch_min(self.missing(arrived), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_keeps_its_size_after_lost_and_late_packets() {
        let window = Window::new(1_000);
        let fill = |arrived| (0..).take_while(|_| window.admit(1, arrived)).count() as u64;
        assert_eq!(fill(1_000), WINDOW);
        assert_eq!(fill(1_010), 10);
        window.give_up(1_010);
        assert_eq!(fill(1_010), WINDOW);
        let all = 1_010 + 2 * WINDOW;
        window.take_back_losses(all);
        assert_eq!(fill(all), WINDOW);
    }
}
