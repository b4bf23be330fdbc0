//! Measures the parts of a sweep.
//!
//! The shares of a part and its function without a store take turns, chunk by chunk, so that
//! disturbances of the machine affect all of them equally.

use super::choices;
use super::plan::{Part, Remote, SHARES};
use super::results::{Cost, Report, Series};
use super::selection::{Flows, SHARDS, slot_of};
use crate::bench::machine::machine;
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use nearstate_measure::locality::{Flow, Path as MeasuredPath, Pipes, without_store};
use nearstate_measure::packet_path::cluster::{Cluster, RemoteWay};
use nearstate_measure::packet_path::loopback::Passed;
use nearstate_measure::packet_path::tables::{Shape, shape};
use nearstate_measure::packet_path::traffic::Traffic;
use nearstate_nf_node::counters::ExtraEvent;
use nearstate_nf_node::frame::BURST_MAX;
use nearstate_nf_node::pipe::SteeredChain;
use nearstate_nf_node::state_access::Access;
use nearstate_nf_node::{CounterSnapshot, DropReason};
use nearstate_store::link::rdma::Cards;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Number of chunks per share, in quick and in full runs. The speed is their median.
const CHUNKS: [usize; 2] = [15, 25];
/// Duration of the two parts of a chunk. They are shorter than the time for which a system usually
/// gives the processor to another program, so that most chunks are undisturbed.
const SPEED_NS: u64 = 2_000_000;
const LATENCY_CHUNK: Duration = Duration::from_millis(3);
/// Duration of the first part for TCP, because answers take longer.
const TCP_SPEED_NS: u64 = 10_000_000;
/// Number of times that hosts retransmit their first packets.
const TRIES: u32 = 10;
/// Most measurements of a share with dropped packets.
const DISTURBED_MAX: u32 = 50;
/// Time limit until the reads use the measured way.
const SETTLE: Duration = Duration::from_secs(10);

type Failure = Box<dyn Error>;

/// Settings of a sweep.
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) parts: Vec<Part>,
    /// The ways to read for which the values of `remote` are compared.
    pub(crate) choices: Vec<Remote>,
    pub(crate) is_quick: bool,
    /// Number of flows that send packets.
    pub(crate) flows: u32,
}

/// Measures all parts. Their tables are in `directory`.
pub(crate) fn run(
    options: &Options,
    directory: &Path,
    bar: &ProgressBar,
) -> Result<Report, Failure> {
    let Options { parts, choices, is_quick, flows } = options;
    let mut report = Report {
        machine: machine(),
        is_quick: *is_quick,
        flows: *flows,
        series: vec![],
        choices: vec![],
        remarks: busy().into_iter().collect(),
    };
    let mut ways = parts.iter().map(|part| &part.remote).chain(choices);
    let card = ways.any(|via| *via == Remote::Rdma).then(open_card);
    let card = card.and_then(|card| {
        card.map_err(|reason| report.remarks.push(format!("rdma is not measured: {reason}"))).ok()
    });
    let is_possible = |via: &Remote| *via != Remote::Rdma || card.is_some();
    let parts: Vec<Part> = parts.iter().filter(|part| is_possible(&part.remote)).copied().collect();
    let choices: Vec<Remote> = choices.iter().copied().filter(is_possible).collect();
    let size = usize::from(!is_quick);
    bar.set_length((parts.len() * CHUNKS[size] + choices.len() * choices::CHUNKS[size]) as u64);
    let stores = |part: &Part| (part.kind.0, part.remote == Remote::Replica);
    for parts in parts.chunk_by(|one, other| stores(one) == stores(other)) {
        let setup = Setup::start(parts[0], *flows, directory).map_err(|error| {
            format!("{error} (this is for --flows {flows}; fewer flows need less memory)")
        })?;
        card.iter().for_each(|card| setup.cluster.use_card(card));
        setup.measure_all(parts, &mut report, bar)?;
    }
    for via in choices {
        bar.set_message(format!("auto {via}"));
        match choices::measure(via, *flows, *is_quick, directory, bar) {
            Ok(choices) => report.choices.extend(choices),
            Err(error) => report.remarks.push(format!("auto {via} is not measured: {error}")),
        }
    }
    if report.series.is_empty() && report.choices.is_empty() {
        return Err(report.remarks.join("; ").into());
    }
    Ok(report)
}

/// Returns a remark if other programs use the processors.
fn busy() -> Option<String> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let load: f64 =
        std::fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()?;
    (load > cores as f64 / 4.0).then(|| {
        format!(
            "Other programs were running (load {load} on {cores} processors). So latencies are too \
             high, and speeds with tcp too low."
        )
    })
}

#[cfg(feature = "rdma")]
fn open_card() -> Result<Arc<dyn Cards>, String> {
    use nearstate_store::link::rdma::verbs::{CardChoice, VerbsCards};
    let card = VerbsCards::open(CardChoice { name: None, address: None });
    card.map(|card| Arc::new(card) as Arc<dyn Cards>).map_err(|error| error.to_string())
}

#[cfg(not(feature = "rdma"))]
fn open_card() -> Result<Arc<dyn Cards>, String> {
    Err("this program was built without the feature `rdma`".to_owned())
}

/// Sends packets with remote state until all reads go the measured way.
fn settle(path: &mut dyn MeasuredPath, traffic: &Traffic, remote: Remote) -> Result<(), String> {
    let count = |counts: &CounterSnapshot| match remote {
        Remote::Shm => counts.accesses(Access::RemoteShm),
        Remote::Tcp => counts.accesses(Access::RemoteTcp),
        Remote::Rdma | Remote::Distance(_) => counts.accesses(Access::RemoteRdma),
        Remote::Detour => counts.extra(ExtraEvent::DetoursReceived),
        Remote::Replica => counts.accesses(Access::Local),
    };
    let until = Instant::now() + SETTLE;
    while Instant::now() < until {
        let before = path.counts();
        path.push(traffic, 0, BURST_MAX);
        if count(&path.counts()) - count(&before) >= BURST_MAX as u64 {
            return Ok(());
        }
    }
    Err(format!("{remote} is not measured: the nodes read remote state in another way"))
}

/// The stores for one function, with its flows and packets.
struct Setup {
    chain: SteeredChain,
    shape: Shape,
    cluster: Cluster,
    /// The function without a store.
    alone: Box<dyn MeasuredPath>,
    /// Packets for each of [`SHARES`].
    traffic: Vec<Traffic>,
}

impl Setup {
    /// Starts the stores for a part. Only reads at a replica get stores that replicate.
    fn start(part: Part, flows: u32, directory: &Path) -> Result<Self, Failure> {
        let (name, _, function) = part.kind;
        let follows = part.remote == Remote::Replica;
        let tables = directory.join(format!("{name}-{}", part.remote));
        let (chain, shape) = function.chain(flows, shape(tables))?;
        let selected = Flows::select(flows as usize, |flow| slot_of(function, &chain, flow));
        let mixed = |percent| function.packets(&selected.mixed(percent));
        let traffic: Vec<Traffic> = SHARES.into_iter().map(mixed).collect();
        let mut alone = without_store(&chain, &shape)?;
        send_all(&mut *alone, traffic.last().expect("there are shares"))?;
        let cluster = Cluster::start_with(&shape, SHARDS, follows)?;
        let setup = Self { chain, shape, cluster, alone, traffic };
        send_all(&mut *setup.path(Remote::Shm)?, &function.packets(&selected.all()))?;
        Ok(setup)
    }

    /// Creates a pipe at the first node that reads remote state in this way.
    fn path(&self, remote: Remote) -> Result<Box<dyn MeasuredPath>, Failure> {
        let Self { chain, shape, cluster, .. } = self;
        let pipes = Pipes { chain, shape, cluster, shards: SHARDS };
        match remote {
            Remote::Shm => pipes.reading(RemoteWay::Mapped, false),
            Remote::Tcp => pipes.reading(RemoteWay::Asked, false),
            Remote::Replica => pipes.reading(RemoteWay::Asked, true),
            Remote::Rdma => pipes.reading(RemoteWay::Card, false),
            Remote::Distance(us) => pipes.at_distance(u64::from(us) * 1_000),
            Remote::Detour => pipes.with_detours(),
        }
    }

    /// Adds the results of this function's parts to the report, and ends the stores.
    fn measure_all(
        mut self,
        parts: &[Part],
        report: &mut Report,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        for parts in parts.chunk_by(|one, other| one.remote == other.remote) {
            let mut path = self.path(parts[0].remote)?;
            if let Err(reason) = settle(&mut *path, &self.traffic[0], parts[0].remote) {
                report.remarks.push(reason);
                continue;
            }
            for part in parts {
                bar.set_message(part.to_string());
                match self.measure(*part, &mut *path, report.is_quick, bar) {
                    Ok(series) => report.series.push(series),
                    Err(error) => report.remarks.push(format!("{part} is not measured: {error}")),
                }
            }
        }
        self.cluster.stop();
        Ok(())
    }

    /// Measures all shares of a part.
    fn measure(
        &mut self,
        part: Part,
        path: &mut dyn MeasuredPath,
        is_quick: bool,
        bar: &ProgressBar,
    ) -> Result<Series, Failure> {
        let Self { alone, traffic, .. } = self;
        let alone = &mut **alone;
        let sleeps = part.remote == Remote::Tcp;
        let speed_ns = if sleeps { TCP_SPEED_NS } else { SPEED_NS };
        let mut without = Course::begin(alone, traffic.last().expect("there are shares"), sleeps)?;
        let courses = traffic.iter().map(|traffic| Course::begin(path, traffic, sleeps));
        let mut courses = courses.collect::<Result<Vec<_>, _>>()?;
        for _ in 0..CHUNKS[usize::from(!is_quick)] {
            without.run(alone, part.burst, speed_ns)?;
            for course in courses.iter_mut().rev() {
                course.run(path, part.burst, speed_ns)?;
            }
            bar.inc(1);
        }
        let points = SHARES.into_iter().zip(courses.into_iter().map(Course::cost)).collect();
        if part.remote == Remote::Replica && !self.cluster.has_first_owners() {
            return Err("the follower has become the owner; end other programs".into());
        }
        Ok(Series { part, points, alone: without.cost() })
    }
}

/// Sends a packet of each flow, which opens new flows. Packets that the store answered too late are
/// retransmitted, as by real hosts.
fn send_all(path: &mut dyn MeasuredPath, traffic: &Traffic) -> Result<(), Failure> {
    let mut dropped = None;
    for _ in 0..TRIES {
        let passed = path.push(traffic, 0, traffic.len());
        if passed.left == traffic.len() as u64 {
            return Ok(());
        }
        dropped = passed.dropped;
    }
    Err(lost(dropped))
}

fn lost(dropped: Option<DropReason>) -> Failure {
    let reason = dropped.map_or("unknown reason", DropReason::name);
    format!(
        "packets were dropped ({reason}), probably because this machine is too busy; end other \
         programs and try again"
    )
    .into()
}

/// The measurement of one share.
struct Course<'a> {
    traffic: &'a Traffic,
    /// Whether the thread sleeps while it waits for answers. If not, its processor time gives the
    /// speed on a machine without other programs.
    sleeps: bool,
    /// Number of the next packet.
    next: usize,
    /// Nanoseconds per packet of each chunk.
    times: Vec<f64>,
    latency: Histogram<u64>,
    /// Number of measurements with dropped packets. Those of the speed were repeated.
    disturbed: u32,
    /// The sum of all chunks.
    total: Flow,
}

impl<'a> Course<'a> {
    /// Sends a packet of each flow, which fills the pipe's flow cache.
    fn begin(
        path: &mut dyn MeasuredPath,
        traffic: &'a Traffic,
        sleeps: bool,
    ) -> Result<Self, Failure> {
        send_all(path, traffic)?;
        let latency = Histogram::new(3)?;
        let total = Flow::default();
        Ok(Self { traffic, sleeps, next: 0, times: vec![], latency, disturbed: 0, total })
    }

    /// Measures the speed with many packets under way, then the latency with one burst under way.
    fn run(
        &mut self,
        path: &mut dyn MeasuredPath,
        burst: usize,
        speed_ns: u64,
    ) -> Result<(), Failure> {
        let flow = loop {
            let (passed, flow) = path.stream(self.traffic, self.next, burst, speed_ns);
            self.total.dropped += flow.dropped;
            if self.advance(passed)? {
                break flow;
            }
        };
        let ns = if self.sleeps { flow.ns } else { flow.cpu_ns[0] };
        self.times.push(ns as f64 / flow.packets as f64);
        let sum = |one: [u64; 2], other: [u64; 2]| [one[0] + other[0], one[1] + other[1]];
        self.total = Flow {
            ns: self.total.ns + flow.ns,
            packets: self.total.packets + flow.packets,
            dropped: self.total.dropped,
            reads: sum(self.total.reads, flow.reads),
            cpu_ns: sum(self.total.cpu_ns, flow.cpu_ns),
        };
        let began = Instant::now();
        while began.elapsed() < LATENCY_CHUNK {
            let passed = path.time(self.traffic, self.next, burst, &mut self.latency);
            self.advance(passed)?;
        }
        Ok(())
    }

    /// Goes on behind the packets that have left. Returns whether none was dropped: on a busy
    /// machine a packet may wait too long for the store.
    fn advance(&mut self, passed: Passed) -> Result<bool, Failure> {
        self.next = (self.next + passed.left as usize) % self.traffic.len();
        self.disturbed += u32::from(passed.dropped.is_some());
        if self.disturbed > DISTURBED_MAX {
            return Err(lost(passed.dropped));
        }
        Ok(passed.dropped.is_none())
    }

    /// Returns the results.
    fn cost(mut self) -> Cost {
        self.times.sort_by(f64::total_cmp);
        let Flow { packets, dropped, reads, cpu_ns, .. } = self.total;
        let per_packet = |count: u64| count as f64 / packets as f64;
        let quantile_us = |part| self.latency.value_at_quantile(part) as f64 / 1e3;
        Cost {
            ns: self.times[self.times.len() / 2],
            packets,
            dropped,
            latency_us: [quantile_us(0.5), quantile_us(0.99)],
            reads: reads.map(per_packet),
            cpu_ns: cpu_ns.map(per_packet),
        }
    }
}
