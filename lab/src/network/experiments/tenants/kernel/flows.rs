//! Flows between a host and the server. Each tenant has its own bytes, and receivers check all.

use super::super::{TIMEOUT, failed, late};
use super::network::{HOST, Host, Network, SERVER, Site};
use crate::network::error::LabError;
use crate::network::experiments::CONGESTION_CONTROL;
use nearstate_sim::dice::Dice;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::{set_socket_linger, set_socket_reuseaddr, set_tcp_congestion};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

const SERVICE: SocketAddrV4 = SocketAddrV4::new(SERVER, 7000);
/// A download repeats its text after this prime, so that a misplaced segment differs.
const TEXT_BYTES: usize = 131_071;
/// Longest wait of a download, before its thread can look for the end of the measurement.
const WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
/// A datagram counts as lost after this time.
const LOST_AFTER: Duration = Duration::from_secs(2);

/// Opens a socket on a port that the sockets of other tenants may have too.
fn socket(kind: SocketType, address: Ipv4Addr, port: u16) -> io::Result<OwnedFd> {
    let socket = socket_with(AddressFamily::INET, kind, SocketFlags::CLOEXEC, None)?;
    set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddrV4::new(address, port))?;
    Ok(socket)
}

fn check_source(site: Site, source: SocketAddr) -> Result<(), LabError> {
    let is_own = source.ip() == site.external();
    if is_own { Ok(()) } else { Err(failed(format!("{} arrives as {source}", site.name))) }
}

/// Returns the result of a call, or 0 if the call would block.
fn moved(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        result => result,
    }
}

/// Both ends of an endless download.
pub(super) struct Download {
    site: Site,
    client: TcpStream,
    server: TcpStream,
    /// The text twice, so that a whole text begins at each offset.
    text: Vec<u8>,
    room: Vec<u8>,
    sent: usize,
    received: usize,
}

impl Download {
    /// Connects from a port of the host, or from any with 0.
    pub(super) fn open(network: &Network, host: &Host, port: u16) -> Result<Self, LabError> {
        let listener = network.server.open(|| {
            let listener = TcpListener::bind(SERVICE)?;
            // Hosts may prefer BBR, which spends processor time on its pacing timers.
            set_tcp_congestion(&listener, CONGESTION_CONTROL)?;
            Ok(listener)
        })?;
        let client = host.space.open(|| {
            let client = TcpStream::from(socket(SocketType::STREAM, HOST, port)?);
            client.set_write_timeout(Some(TIMEOUT))?;
            connect(&client, &SERVICE)?;
            Ok(client)
        })?;
        let limit = Timespec { tv_sec: TIMEOUT.as_secs().cast_signed(), tv_nsec: 0 };
        if poll(&mut [PollFd::new(&listener, PollFlags::IN)], Some(&limit)).map_err(failed)? == 0 {
            return Err(late("a handshake has not ended"));
        }
        let (server, source) = listener.accept().map_err(LabError::socket)?;
        check_source(host.site, source)?;
        for end in [&client, &server] {
            end.set_nonblocking(true).and(end.set_nodelay(true)).map_err(LabError::socket)?;
            // Closing resets the connection, so that its data does not reach the next measurement.
            set_socket_linger(end, Some(Duration::ZERO)).map_err(failed)?;
        }
        let mut dice = Dice::new(host.site.vlan.into());
        let text = Vec::from_iter((0..TEXT_BYTES).map(|_| dice.word() as u8)).repeat(2);
        let room = vec![0; TEXT_BYTES];
        Ok(Self { site: host.site, client, server, text, room, sent: 0, received: 0 })
    }

    /// Sends as much as the socket takes, and checks what has arrived. Returns its length.
    pub(super) fn step(&mut self) -> Result<usize, LabError> {
        self.step_until(usize::MAX)
    }

    /// Passes so many further bytes.
    pub(super) fn pass(&mut self, bytes: usize) -> Result<(), LabError> {
        let began = Instant::now();
        let end = self.sent + bytes;
        while self.received < end {
            if began.elapsed() > TIMEOUT {
                return Err(late(format!("the download of {} does not go on", self.site.name)));
            }
            self.step_until(end)?;
        }
        Ok(())
    }

    fn step_until(&mut self, end: usize) -> Result<usize, LabError> {
        let name = self.site.name;
        let broken = |error: io::Error| failed(format!("the download of {name} broke: {error}"));
        let due = &self.text[self.sent % TEXT_BYTES..][..TEXT_BYTES.min(end - self.sent)];
        let sent =
            if due.is_empty() { 0 } else { moved(self.server.write(due)).map_err(broken)? };
        let got = moved(self.client.read(&mut self.room)).map_err(broken)?;
        if self.room[..got] != self.text[self.received % TEXT_BYTES..][..got] {
            return Err(failed(format!("{name} got wrong data after {} bytes", self.received)));
        }
        self.sent += sent;
        self.received += got;
        if sent + got == 0 {
            // The sender's socket has room again only after the receiver has got something.
            let _ = poll(&mut [PollFd::new(&self.client, PollFlags::IN)], Some(&WAIT));
        }
        Ok(got)
    }
}

/// Both ends of a UDP flow. UDP repeats nothing, so it shows each loss.
pub(super) struct Datagrams {
    site: Site,
    /// Of the host and of the server. Both are connected, so a new mapping ends the flow.
    ends: [UdpSocket; 2],
}

impl Datagrams {
    pub(super) fn open(network: &Network, host: &Host, port: u16) -> Result<Self, LabError> {
        let open = |address, port| socket(SocketType::DGRAM, address, port).map(UdpSocket::from);
        let client = host.space.open(|| open(HOST, port))?;
        let server = network.server.open(|| open(SERVER, SERVICE.port()))?;
        let greet = || {
            client.set_read_timeout(Some(LOST_AFTER))?;
            server.set_read_timeout(Some(LOST_AFTER))?;
            client.connect(SERVICE)?;
            client.send(&[host.site.vlan])?;
            let (_, source) = server.recv_from(&mut [0])?;
            server.connect(source).map(|()| source)
        };
        let began = Instant::now();
        let source = loop {
            match greet() {
                Err(it) if it.kind() == ErrorKind::WouldBlock && began.elapsed() < TIMEOUT => {}
                source => break source.map_err(LabError::socket)?,
            }
        };
        check_source(host.site, source)?;
        Ok(Self { site: host.site, ends: [client, server] })
    }

    /// Sends a datagram in each direction, and does not wait.
    pub(super) fn send(&self) -> Result<(), LabError> {
        let send = |end: &UdpSocket| end.send(&[self.site.vlan]).map(drop);
        self.ends.iter().try_for_each(send).map_err(LabError::socket)
    }

    /// Sends a datagram in each direction, one after the other. Returns whether both have arrived.
    pub(super) fn exchange(&self, turn: u64) -> Result<bool, LabError> {
        // The length tells the turns apart. Short frames may get padding, which is no usage.
        let text = vec![self.site.vlan; 2 + turn as usize % 1400];
        let [client, server] = &self.ends;
        Ok(self.pass(&text, client, server)? && self.pass(&text, server, client)?)
    }

    fn pass(&self, text: &[u8], from: &UdpSocket, to: &UdpSocket) -> Result<bool, LabError> {
        from.send(text).map_err(LabError::socket)?;
        let mut room = [0; 1500];
        loop {
            let got = match to.recv(&mut room) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                length => &room[..length.map_err(LabError::socket)?],
            };
            if got.iter().any(|byte| *byte != self.site.vlan) {
                return Err(failed(format!("{} got a datagram of another", self.site.name)));
            }
            if got == text {
                return Ok(true);
            }
        }
    }
}
