//! The backends and the clients of a run. Clients keep their rate, however slow the answers are.
//!
//! A request is one byte, and so is its answer.

use super::script::{DELAY, Phase, Script};
use crate::network::address_plan::{Host, client};
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use serde::Serialize;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep, timeout};

pub(super) const SERVICE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(203, 0, 113, 30), 80);
pub(super) const PORTS: [u16; 4] = [8081, 8082, 8083, 8084];
pub(super) const GREEDY: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 99);
const GOOD_CLIENTS: u64 = 8;
/// New connections a second of all good clients, and of the greedy one.
const GOOD_PER_S: u32 = 200;
const GREEDY_PER_S: u32 = 400;
/// Each backend serves about 100 requests a second, and refuses those that wait too long.
const WORKERS: usize = 2;
const WORK: Duration = Duration::from_millis(20);
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Connections that last the whole run. Their requests need no worker.
pub(super) const LONG_FLOWS: u64 = 16;
const LONG_PAUSE: Duration = Duration::from_millis(500);
const LONG_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST: u8 = b'?';
const PING: u8 = b'.';

/// The requests that the good clients have begun in one second.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Second {
    pub(super) fast: u64,
    pub(super) slow: u64,
    pub(super) failed: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct Measured {
    pub(super) seconds: Vec<Second>,
    pub(super) broken_flows: u64,
}

/// The sockets of the backends. They pass health checks from now on.
pub(super) struct Backends(Vec<std::net::TcpListener>);

fn good_client(number: u64) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 100 + (number % GOOD_CLIENTS) as u8)
}

/// Returns the lines for `ip -batch` that add or remove the addresses of the clients.
pub(super) fn addresses(verb: &str) -> String {
    let all = (0..GOOD_CLIENTS).map(good_client).chain([GREEDY]);
    all.map(|address| format!("addr {verb} {address}/32 dev lo\n")).collect()
}

impl Backends {
    pub(super) fn listen(lab: &Lab) -> Result<Self, LabError> {
        let bind = |port: &u16| {
            let listener = std::net::TcpListener::bind((client(0), *port))?;
            listener.set_nonblocking(true).map(|()| listener)
        };
        lab.at(Host::Clients, || PORTS.iter().map(bind).collect()).map(Self)
    }

    /// Serves and sends requests until the script ends.
    pub(super) fn run(self, lab: &Lab, script: Script) -> Result<Measured, LabError> {
        lab.at(Host::Servers, || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
                let clock = Clock { script, began: Instant::now() };
                for (number, listener) in self.0.into_iter().enumerate() {
                    tokio::spawn(serve(TcpListener::from_std(listener)?, number, clock));
                }
                tokio::spawn(be_greedy(clock));
                let long: JoinSet<_> =
                    (0..LONG_FLOWS).map(|number| stay(good_client(number), clock)).collect();
                let seconds = be_good(clock).await;
                let broken = long.join_all().await.into_iter().filter(Result::is_err);
                Ok(Measured { seconds, broken_flows: broken.count() as u64 })
            })
        })
    }
}

#[derive(Clone, Copy)]
struct Clock {
    script: Script,
    began: Instant,
}

impl Clock {
    /// Returns the second of the script, until it ends.
    fn second(self) -> Option<u64> {
        Some(self.began.elapsed().as_secs()).filter(|second| *second < self.script.length_s())
    }
}

async fn serve(listener: TcpListener, number: usize, clock: Clock) {
    let workers = Arc::new(Semaphore::new(WORKERS));
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(WORK).await;
            continue;
        };
        let workers = workers.clone();
        tokio::spawn(async move {
            while stream.read_u8().await? == PING {
                stream.write_u8(number as u8).await?;
            }
            let worker = timeout(QUEUE_TIMEOUT, workers.acquire()).await?;
            sleep(WORK).await;
            drop(worker);
            if clock.second().is_some_and(|second| clock.script.is_slow(number, second)) {
                sleep(DELAY).await;
            }
            stream.write_u8(number as u8).await
        });
    }
}

async fn connect(from: Ipv4Addr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((from, 0).into())?;
    socket.connect(SERVICE.into()).await
}

/// Returns the time of a request on a new connection, if it gets an answer.
async fn request(from: Ipv4Addr) -> Option<Duration> {
    let began = Instant::now();
    let exchange = async {
        let mut stream = connect(from).await?;
        stream.write_u8(REQUEST).await?;
        stream.read_u8().await
    };
    timeout(REQUEST_TIMEOUT, exchange).await.ok()?.ok().map(|_| began.elapsed())
}

async fn be_good(clock: Clock) -> Vec<Second> {
    let mut turns = interval(Duration::from_secs(1) / GOOD_PER_S);
    let mut requests = JoinSet::new();
    for number in 0.. {
        turns.tick().await;
        let Some(second) = clock.second() else { break };
        requests.spawn(async move { (second, request(good_client(number)).await) });
    }
    let mut seconds = vec![Second::default(); clock.script.length_s() as usize];
    for (second, time) in requests.join_all().await {
        let Second { fast, slow, failed } = &mut seconds[second as usize];
        *time.map_or(failed, |time| if time < DELAY { fast } else { slow }) += 1;
    }
    seconds
}

async fn be_greedy(clock: Clock) {
    let mut turns = interval(Duration::from_secs(1) / GREEDY_PER_S);
    while let Some(second) = clock.second() {
        turns.tick().await;
        if clock.script.seconds_of(Phase::Greedy).contains(&second) {
            tokio::spawn(request(GREEDY));
        }
    }
}

/// Keeps one connection to the end. It fails if that breaks, or changes its backend.
async fn stay(from: Ipv4Addr, clock: Clock) -> io::Result<()> {
    let mut stream = timeout(LONG_TIMEOUT, connect(from)).await??;
    let mut first = None;
    while clock.second().is_some() {
        stream.write_u8(PING).await?;
        let backend = timeout(LONG_TIMEOUT, stream.read_u8()).await??;
        if *first.get_or_insert(backend) != backend {
            return Err(io::Error::other("another backend answers"));
        }
        sleep(LONG_PAUSE).await;
    }
    Ok(())
}
