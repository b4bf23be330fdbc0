//! Clients that make one request from each new socket, so many at a time, in one thread.

use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The last bytes of the clients' addresses.
pub(super) const HOSTS: Range<u8> = 50..250;
/// The body of each HTTP answer, and the address in each DNS answer.
pub(super) const BODY: &str = "done";
pub(super) const ANSWERED_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 80);
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: lab.test\r\nConnection: close\r\n\r\n";
const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03lab\x04test\0\0\x01\0\x01";
/// Time for an exchange. TCP repeats a lost segment several times within it.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a resolver repeats its query.
const REPETITION: Duration = Duration::from_secs(1);
const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Dns,
}

/// What the clients do.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    pub(super) protocol: Protocol,
    pub(super) at_once: usize,
    /// The first three bytes of their addresses.
    pub(super) network: [u8; 3],
    /// Each client calls them in turn.
    pub(super) servers: Vec<SocketAddrV4>,
}

/// The ended exchanges.
#[derive(Debug, Default)]
pub(super) struct Exchanges {
    /// The duration of each one with the right answer.
    pub(super) times_us: Vec<u32>,
    pub(super) failed: u64,
}

struct Exchange {
    socket: OwnedFd,
    began: Instant,
    sent: Option<Instant>,
    answer: Vec<u8>,
}

impl Clients {
    /// Begins exchanges until `ended` is set, and waits for the last ones. Counts in `answered`.
    pub(super) fn run(&self, ended: &AtomicBool, answered: &AtomicU64) -> io::Result<Exchanges> {
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let mut numbers = 0..;
        let mut begin = |place| self.begin(&poller, place, numbers.next().unwrap_or(0));
        let all = (0..self.at_once).map(|place| begin(place).map(Some));
        let mut open = all.collect::<io::Result<Vec<_>>>()?;
        let mut events = Vec::with_capacity(self.at_once);
        let mut ready = Vec::new();
        let mut exchanges = Exchanges::default();
        let mut swept = Instant::now();
        while open.iter().any(Option::is_some) {
            rustix::io::retry_on_intr(|| {
                epoll::wait(&poller, spare_capacity(&mut events), Some(&TICK))
            })?;
            ready.extend(events.drain(..).map(|event| event.data.u64() as usize));
            if swept.elapsed() > REPETITION / 4 {
                swept = Instant::now();
                ready.extend(0..self.at_once);
            }
            for place in ready.drain(..) {
                let Some(exchange) = &mut open[place] else { continue };
                match exchange.advance(self.protocol) {
                    Err(Errno::AGAIN) if exchange.began.elapsed() < TIMEOUT => continue,
                    Ok(true) => {
                        exchanges.times_us.push(exchange.began.elapsed().as_micros() as u32);
                        answered.fetch_add(1, Ordering::Relaxed);
                    }
                    Ok(false) | Err(_) => exchanges.failed += 1,
                }
                open[place] = None;
                if !ended.load(Ordering::Relaxed) {
                    open[place] = Some(begin(place)?);
                }
            }
        }
        Ok(exchanges)
    }

    fn begin(&self, poller: &OwnedFd, place: usize, number: usize) -> io::Result<Exchange> {
        let host = HOSTS.start + (number % HOSTS.len()) as u8;
        let server = self.servers[(number + number / HOSTS.len()) % self.servers.len()];
        let began = Instant::now();
        let kind =
            if self.protocol == Protocol::Http { SocketType::STREAM } else { SocketType::DGRAM };
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket = net::socket_with(AddressFamily::INET, kind, flags, None)?;
        let [a, b, c] = self.network;
        net::bind(&socket, &SocketAddrV4::new([a, b, c, host].into(), 0))?;
        match net::connect(&socket, &server) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(error) => return Err(error.into()),
        }
        let wanted = epoll::EventFlags::IN | epoll::EventFlags::OUT | epoll::EventFlags::ET;
        epoll::add(poller, &socket, epoll::EventData::new_u64(place as u64), wanted)?;
        Ok(Exchange { socket, began, sent: None, answer: Vec::new() })
    }
}

impl Exchange {
    /// Returns whether the whole answer is right, or `AGAIN` while it is still to come.
    fn advance(&mut self, protocol: Protocol) -> Result<bool, Errno> {
        if self.sent.is_none_or(|at| protocol == Protocol::Dns && at.elapsed() > REPETITION) {
            let request = if protocol == Protocol::Http { REQUEST } else { QUERY };
            net::send(&self.socket, request, SendFlags::NOSIGNAL)?;
            self.sent = Some(Instant::now());
            return Err(Errno::AGAIN);
        }
        let mut buffer = [0; 512];
        loop {
            let (bytes, _) = net::recv(&self.socket, &mut buffer, RecvFlags::empty())?;
            match protocol {
                Protocol::Dns => return Ok(buffer[..bytes].ends_with(&ANSWERED_ADDRESS.octets())),
                Protocol::Http if bytes == 0 => return Ok(self.answer.ends_with(BODY.as_bytes())),
                Protocol::Http => self.answer.extend_from_slice(&buffer[..bytes]),
            }
        }
    }
}
