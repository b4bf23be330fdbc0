//! Sends the lines of a node's files to collectors, each from a thread of its own.
//!
//! A cursor beside the files says how much of each one a collector has got. No format has
//! acknowledgements, so bytes count as delivered when no error has followed for a while. After an
//! error or a restart, the export goes on from the cursor, and the collector may get lines twice.

#![expect(clippy::disallowed_methods, reason = "the edge to the collectors")]

mod flow_export;
mod syslog;

use super::line::{Day, Line, Utc};
use super::search::next_line;
use super::status::{CollectorStatus, RecordsStatus};
use crate::config::nat_records::{CollectorConfig, ExportFormat, ExportTransport};
use crate::port::interface::report_all_errors;
use core::net::{Ipv4Addr, Ipv6Addr};
use core::sync::atomic::Ordering::Relaxed;
use core::time::Duration;
use crossbeam::channel::{self, Receiver, Sender};
use flow_export::FlowEncoder;
use nearstate_store::Time;
use nearstate_store::fnv::fnv;
use nearstate_store::host::clock::{boot_now, wall_ms};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// The pause of an exporter that has sent everything, or has failed.
const PAUSE: Duration = Duration::from_secs(1);
/// Messages in a burst, and the pause behind it. A collector's socket has little room.
const BURST_MESSAGES_MAX: usize = 64;
const BURST_PAUSE: Duration = Duration::from_millis(2);
/// Lines that are read at once.
const LINES_AT_ONCE: usize = 4_096;
/// Timeout of a connection without acknowledgements.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without an error after which sent bytes count as delivered. A router still sends to a dead
/// host for most of a minute before it reports an error.
const UDP_SETTLES: Duration = Duration::from_secs(60);
const TCP_SETTLES: Duration = Duration::from_secs(15);
/// Time without an error after which a failure is over. A router gives up ARP after 3 s.
const UDP_RECOVERS: Duration = Duration::from_secs(4);

/// A length for each file.
type Offsets = BTreeMap<Day, u64>;

/// The threads of all collectors. They send what is left when they are dropped.
pub(super) struct Exporters {
    runs: Option<Sender<()>>,
    threads: Vec<JoinHandle<()>>,
}

impl Exporters {
    pub(super) fn start(status: &Arc<RecordsStatus>) -> Self {
        let (runs, ended) = channel::bounded(0);
        let start = |(at, collector): (usize, &CollectorStatus)| {
            let status = status.clone();
            let ended = ended.clone();
            let run = move || Exporter::new(&status, &status.collectors[at]).run(&ended);
            let failed = |error: &io::Error| fail(collector, error);
            thread::Builder::new().name("nat-export".to_owned()).spawn(run).inspect_err(failed).ok()
        };
        let threads = status.collectors.iter().enumerate().filter_map(start).collect();
        Self { runs: Some(runs), threads }
    }
}

impl Drop for Exporters {
    fn drop(&mut self) {
        self.runs = None;
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn fail(status: &CollectorStatus, error: &io::Error) {
    if !status.is_failing.swap(true, Relaxed) {
        tracing::error!(
            collector = %status.config,
            "NAT records do not reach a collector: {error}; they wait in their files"
        );
    }
}

enum Link {
    Udp(UdpSocket),
    Tcp(TcpStream),
}

impl Link {
    fn open(config: &CollectorConfig) -> io::Result<Self> {
        if config.transport == ExportTransport::Tcp {
            let stream = TcpStream::connect_timeout(&config.address, TCP_TIMEOUT)?;
            stream.set_write_timeout(Some(TCP_TIMEOUT))?;
            rustix::net::sockopt::set_tcp_user_timeout(&stream, TCP_TIMEOUT.as_millis() as u32)?;
            return Ok(Self::Tcp(stream));
        }
        let any: IpAddr = match config.address.is_ipv4() {
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => Ipv6Addr::UNSPECIFIED.into(),
        };
        // Only a connected socket learns that the collector's port is closed.
        let socket = UdpSocket::bind((any, 0))?;
        report_all_errors(socket.as_fd(), config.address.is_ipv4())?;
        socket.connect(config.address)?;
        Ok(Self::Udp(socket))
    }

    fn send(&mut self, message: &[u8]) -> io::Result<()> {
        match self {
            Self::Udp(socket) => socket.send(message).map(drop),
            Self::Tcp(stream) => stream.write_all(message),
        }
    }

    /// Returns the error that earlier messages have caused, if any.
    fn check(&mut self) -> io::Result<()> {
        match self {
            Self::Udp(socket) => socket.take_error()?.map_or(Ok(()), Err),
            Self::Tcp(stream) => {
                stream.set_nonblocking(true)?;
                let read = stream.read(&mut [0; 512]);
                stream.set_nonblocking(false)?;
                match read {
                    Ok(0) => Err(io::Error::other("the collector has closed the connection")),
                    Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
                    _ => Ok(()),
                }
            }
        }
    }
}

struct Exporter<'a> {
    records: &'a RecordsStatus,
    status: &'a CollectorStatus,
    link: Option<Link>,
    flows: FlowEncoder,
    cursor_file: PathBuf,
    delivered: Offsets,
    sent: Offsets,
    /// What had been sent at recent times.
    unsettled: VecDeque<(Time, Day, u64)>,
    /// The lengths of the files at the last look.
    lengths: Offsets,
    is_unsaved: bool,
}

impl<'a> Exporter<'a> {
    fn new(records: &'a RecordsStatus, status: &'a CollectorStatus) -> Self {
        let archive = &records.archive;
        let cursor_file = archive.own(&format!("{}.cursor", status.config));
        let domain = fnv(format!("{}.{}", archive.cluster, archive.node)) as u32;
        let flows = FlowEncoder::new(status.config.format, domain).over(status.config.transport);
        let (link, delivered, sent, unsettled, lengths, is_unsaved) = Default::default();
        Self {
            records,
            status,
            link,
            flows,
            cursor_file,
            delivered,
            sent,
            unsettled,
            lengths,
            is_unsaved,
        }
    }

    fn run(mut self, ended: &Receiver<()>) {
        self.load_cursor();
        let mut is_last = false;
        loop {
            let has_more = self.step().unwrap_or_else(|error| {
                fail(self.status, &error);
                self.link = None;
                self.sent = self.delivered.clone();
                self.unsettled.clear();
                false
            });
            let waiting =
                self.lengths.iter().map(|(day, end)| end.saturating_sub(offset(&self.sent, *day)));
            self.status.waiting_bytes.store(waiting.sum(), Relaxed);
            if is_last {
                return;
            }
            let pause = if has_more { BURST_PAUSE } else { PAUSE };
            is_last = ended.recv_timeout(pause).is_err_and(|error| error.is_disconnected());
        }
    }

    fn load_cursor(&mut self) {
        self.lengths = self.own_files().unwrap_or_default();
        self.delivered = match fs::read(&self.cursor_file) {
            // A collector gets all files again if its cursor is damaged.
            Ok(text) => serde_json::from_slice(&text).unwrap_or_default(),
            // A new collector begins with the file of today, which lists all holdings.
            Err(_) => {
                self.lengths.range(..Utc(wall_ms()).day()).map(|(d, end)| (*d, *end)).collect()
            }
        };
        (self.sent, self.is_unsaved) = (self.delivered.clone(), true);
    }

    fn save_cursor(&mut self) {
        let new = self.cursor_file.with_extension("new");
        let saved = fs::write(&new, super::messages::encode(&self.delivered));
        // The writer reports a disk that fails. An old cursor only repeats lines.
        self.is_unsaved = saved.and_then(|()| fs::rename(new, &self.cursor_file)).is_err();
    }

    fn own_files(&self) -> io::Result<Offsets> {
        let archive = &self.records.archive;
        let files = match archive.files() {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            files => files?,
        };
        let own = files.into_iter().filter(|file| file.node == archive.node);
        Ok(own.filter_map(|file| Some((file.day, fs::metadata(file.path).ok()?.len()))).collect())
    }

    /// Looks at the files, and counts what was deleted too early.
    fn survey(&mut self) -> io::Result<()> {
        let lengths = self.own_files()?;
        for (day, before) in core::mem::replace(&mut self.lengths, lengths) {
            if self.lengths.get(&day).is_some_and(|now| *now >= before) {
                continue;
            }
            let bytes = before.saturating_sub(self.sent.remove(&day).unwrap_or(0));
            self.delivered.remove(&day);
            self.unsettled.retain(|(_, of, _)| *of != day);
            self.is_unsaved = true;
            if bytes > 0 {
                self.status.lost_bytes.fetch_add(bytes, Relaxed);
                let collector = &self.status.config;
                tracing::error!(%collector, %day, bytes, "unexported NAT records were deleted");
            }
        }
        Ok(())
    }

    /// Sends the next lines. Returns whether there may be more.
    fn step(&mut self) -> io::Result<bool> {
        self.survey()?;
        if self.is_unsaved {
            self.save_cursor();
        }
        let mut link = match self.link.take() {
            Some(link) => link,
            None => {
                self.flows.restart();
                Link::open(&self.status.config)?
            }
        };
        link.check()?;
        self.settle();
        let mut has_more = false;
        for (day, end) in self.lengths.clone() {
            let from = offset(&self.sent, day);
            if from < end && !has_more {
                let (lines, to) = self.read(day, from)?;
                self.send(&mut link, &lines)?;
                if to > from {
                    self.sent.insert(day, to);
                    self.unsettled.push_back((boot_now(), day, to));
                }
                has_more = lines.len() == LINES_AT_ONCE;
            }
        }
        self.link = Some(link);
        Ok(has_more)
    }

    fn settle(&mut self) {
        let is_tcp = self.status.config.transport == ExportTransport::Tcp;
        let settles_ns = if is_tcp { TCP_SETTLES } else { UDP_SETTLES }.as_nanos() as u64;
        let now = boot_now();
        while let Some((_, day, to)) =
            self.unsettled.pop_front_if(|it| now.since_ns(it.0) > settles_ns)
        {
            self.delivered.insert(day, to);
            self.is_unsaved = true;
        }
        let recovers_ns = if is_tcp { TCP_TIMEOUT } else { UDP_RECOVERS }.as_nanos() as u64;
        if self.unsettled.front().is_some_and(|it| now.since_ns(it.0) > recovers_ns)
            && self.status.is_failing.swap(false, Relaxed)
        {
            let collector = &self.status.config;
            tracing::info!(%collector, "NAT records reach a collector again");
        }
    }

    /// Reads whole lines. Returns them, and the place behind them.
    fn read(&self, day: Day, mut at: u64) -> io::Result<(Vec<Line>, u64)> {
        let mut file = BufReader::new(File::open(self.records.archive.path(day))?);
        file.seek(SeekFrom::Start(at))?;
        let mut lines = Vec::new();
        let mut text = Vec::new();
        let mut pieces = 0;
        while lines.len() < LINES_AT_ONCE && next_line(&mut file, &mut text)? {
            pieces += text.len() as u64;
            if text.ends_with(b"\n") {
                at += core::mem::take(&mut pieces);
                lines.extend(Line::decode(&text));
            }
        }
        Ok((lines, at))
    }

    fn send(&mut self, link: &mut Link, lines: &[Line]) -> io::Result<()> {
        let config = self.status.config;
        let batch = match config.format {
            ExportFormat::Syslog => syslog::encode(lines, &self.records.archive, config.transport),
            _ => self.flows.encode(lines, wall_ms()),
        };
        for burst in batch.messages.chunks(BURST_MESSAGES_MAX) {
            burst.iter().try_for_each(|message| link.send(message))?;
            thread::sleep(BURST_PAUSE);
        }
        link.check()?;
        self.status.sent.fetch_add(batch.records, Relaxed);
        self.status.skipped.fetch_add(batch.skipped, Relaxed);
        Ok(())
    }
}

fn offset(offsets: &Offsets, day: Day) -> u64 {
    offsets.get(&day).copied().unwrap_or(0)
}

/// Lines in the form of a collector.
#[derive(Debug, Default)]
struct Batch {
    messages: Vec<Vec<u8>>,
    records: u64,
    skipped: u64,
}
