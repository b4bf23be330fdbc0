//! Clients that count answers and time pauses while something happens, and wrk and pgbench.

use super::site::{SERVICE, Site, USER};
use crate::network::error::LabError;
use crate::network::system_under_test::until;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// TCP repeats a segment six times within it.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The time between two questions of a client.
const PAUSE: Duration = Duration::from_millis(40);
/// Good answers in a row that show each client that a system has settled.
const SETTLED: u64 = 25;
/// The connections of pgbench, and of the clients beside it.
pub(super) const SESSIONS: usize = 8;

/// A request, and texts that tell its answers apart.
#[derive(Clone, Copy)]
pub(super) struct Question {
    pub(super) port: u16,
    pub(super) send: &'static str,
    pub(super) good: &'static str,
    of_standby: Option<&'static str>,
    /// Whether a client keeps its connection for the next question.
    stays: bool,
}

pub(super) const WEB: Question = Question {
    port: 80,
    send: "GET / HTTP/1.0\r\n\r\n",
    good: "done",
    of_standby: None,
    stays: false,
};
/// Logs in, and out again.
pub(super) const POSTGRES: Question = Question {
    port: 5432,
    send: "\0\0\0\x17\0\x03\0\0user\0postgres\0\0X\0\0\0\x04",
    good: "in_hot_standby\0off",
    of_standby: Some("in_hot_standby\0on"),
    stays: false,
};
pub(super) const REDIS: Question = Question {
    port: 6379,
    send: "INFO replication\r\nQUIT\r\n",
    good: "role:master",
    of_standby: Some("role:slave"),
    stays: false,
};
pub(super) const PING: Question =
    Question { send: "PING\r\n", good: "PONG\r\n", stays: true, ..REDIS };

impl Question {
    /// Returns false if a standby answers.
    pub(super) fn ask(self, host: &str) -> io::Result<bool> {
        self.ask_on(&self.connect(host)?)
    }

    fn connect(self, host: &str) -> io::Result<TcpStream> {
        let server = SocketAddr::new(host.parse().expect("an address"), self.port);
        let stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT)).map(|()| stream)
    }

    fn ask_on(self, mut stream: &TcpStream) -> io::Result<bool> {
        stream.write_all(self.send.as_bytes())?;
        let mut answer = String::new();
        let mut bytes = [0; 2048];
        while !answer.contains(self.good) && self.of_standby.is_none_or(|it| !answer.contains(it)) {
            match stream.read(&mut bytes)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => answer += &String::from_utf8_lossy(&bytes[..length]),
            }
        }
        Ok(answer.contains(self.good))
    }
}

/// What all clients have seen.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) good: AtomicU64,
    pub(super) at_standby: AtomicU64,
    pub(super) failed: AtomicU64,
    /// Those of the failed questions that began after the event.
    pub(super) failed_later: AtomicU64,
    /// The longest time between two good answers of a client.
    pub(super) pause_ms: AtomicU64,
}

impl Seen {
    /// Asks until the service has settled after `has_happened`.
    fn keep_asking(&self, question: Question, has_happened: &AtomicBool) -> io::Result<()> {
        let mut kept = None;
        let mut in_a_row = 0;
        let mut answered_at = Instant::now();
        let mut happened_at = Instant::now();
        while in_a_row < SETTLED {
            let is_later = has_happened.load(Relaxed);
            if !is_later {
                in_a_row = 0;
                happened_at = Instant::now();
            } else if happened_at.elapsed() > 2 * TIMEOUT {
                return Err(io::Error::other(format!("port {} does not settle", question.port)));
            }
            let stream = kept.take().map_or_else(|| question.connect(SERVICE), Ok);
            let answer = stream.and_then(|stream| Ok(question.ask_on(&stream)?.then_some(stream)));
            in_a_row = if matches!(answer, Ok(Some(_))) { in_a_row + 1 } else { 0 };
            let count = match answer {
                Ok(Some(stream)) => {
                    self.pause_ms.fetch_max(answered_at.elapsed().as_millis() as u64, Relaxed);
                    answered_at = Instant::now();
                    kept = question.stays.then_some(stream);
                    &self.good
                }
                Ok(None) => &self.at_standby,
                Err(_) => {
                    self.failed_later.fetch_add(is_later.into(), Relaxed);
                    &self.failed
                }
            };
            count.fetch_add(1, Relaxed);
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Runs a client for each question, during an event and until all have settled after it.
    pub(super) fn around<T>(
        &self,
        site: &Site<'_>,
        questions: &[Question],
        event: impl FnOnce() -> Result<T, LabError>,
    ) -> Result<T, LabError> {
        let has_happened = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let client = |it| move || site.lab.at(USER, || self.keep_asking(it, has_happened));
            // Clients in step would all have a question under way at the event, or none would.
            let spread = questions.iter().inspect(|_| std::thread::sleep(PAUSE / SESSIONS as u32));
            let clients = Vec::from_iter(spread.map(|it| scope.spawn(client(*it))));
            let outcome = event();
            has_happened.store(true, Relaxed);
            let ended = clients.into_iter().try_for_each(|it| it.join().expect("no client panics"));
            outcome.and_then(|outcome| ended.map(|()| outcome))
        })
    }

    pub(super) fn wait_for_answers(&self) -> Result<(), LabError> {
        until("the service", || Ok(self.good.load(Relaxed) >= SETTLED))
    }
}

/// Returns the requests a second that wrk gets answered on open connections.
pub(super) fn rate(
    site: &Site<'_>,
    path: &str,
    connections: u32,
    time: Duration,
) -> Result<f64, LabError> {
    let seconds = time.as_secs().max(1);
    let said =
        site.run(USER, &format!("wrk -t2 -c{connections} -d{seconds} http://{SERVICE}{path}"))?;
    let rate = said.lines().find_map(|it| it.strip_prefix("Requests/sec:")?.trim().parse().ok());
    let has_broken = said.contains("Socket errors") && !said.contains("read 0, write 0");
    let is_valid = |rate: &f64| *rate > 0.0 && !has_broken && !said.contains("Non-2xx");
    rate.filter(is_valid).ok_or_else(|| LabError::Failed(format!("requests of wrk fail: {said}")))
}

/// Loses the active host under pgbench. Returns the failed transactions; each ends its session.
pub(super) fn fail_over(site: &Site<'_>) -> Result<u64, LabError> {
    let load = format!("-nN -c{SESSIONS} -R200 -T4 -P1");
    let words = format!("timeout 40 pgbench -h {SERVICE} -U postgres {load} postgres");
    let running = site.command(USER, &words).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let mut running = running.map_err(LabError::file("pgbench"))?;
    let mut lines =
        BufReader::new(running.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    let lost = match lines.next() {
        Some(line) if line.starts_with("progress") => site.lose_active_host(),
        said => Err(LabError::Failed(format!("pgbench does not start: {said:?}"))),
    };
    let aborted = lines.filter(|it| it.contains("client") && it.contains("aborted")).count();
    let status = running.wait().map_err(LabError::file("pgbench"))?;
    lost.map(|()| (aborted as u64).max((!status.success()).into()))
}
