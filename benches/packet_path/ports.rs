//! Measures packets that wait in the ring of a real port: the copy out of the ring, and the pipe.
//!
//! A sender on another processor fills the ring. Then the pipe's thread empties it under the clock.
//! The kernel's work and the sending are not counted; `nearstate lab run throughput` includes them.
//! The baseline is the same pipe with the same frames from its own memory, in turn.
//!
//! Each measurement is a process. Sockets get a network namespace of their own, which needs root.

use crate::rows::Rows;
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::{Traffic, shuffled};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::frame::{BURST_MAX, Burst, Frame, FramePool};
use nearstate_nf_node::pipe::{Output, PARKED_MAX, Pipe, PipeSettings};
use nearstate_nf_node::port::Port;
use nearstate_nf_node::port::link::{LinkKind, LinkPort};
use nearstate_nf_node::port::shm::{ShmPeer, ShmPort};
use nearstate_nf_node::state::baseline::Baseline;
use nearstate_store::Time;
use nearstate_store::host::clock;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

/// The first argument of a measuring process.
pub(crate) const ARGUMENT: &str = "--port";
const NAME: &str = "nat44_port";
const SHM: &str = "shm";
const XDP: &str = "xdp";
const KINDS: [&str; 3] = [SHM, XDP, "packet"];
/// Lengths of frames in bytes.
const LENGTHS: [usize; 2] = [64, 1514];
/// Frames in the ring at the start of a round, each of another flow.
const FRAMES: usize = 1024;
/// Number of timed rounds; the result is their median.
const ROUNDS: usize = 201;
/// Creates two links without traffic of their own, and runs its arguments.
const LINKS: &str = "echo 1 > /proc/sys/net/ipv6/conf/default/disable_ipv6; set -e; \
    for side in in out; do ip link add $side type veth peer name $side-peer; \
    ip link set $side up; ip link set $side-peer up; done; exec \"$@\"";

type Failure = Box<dyn Error>;
/// Puts frames into the ring of a port.
type Sender = Box<dyn FnMut(&Traffic) + Send>;

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Failure> {
    for (kind, len) in KINDS.into_iter().flat_map(|kind| LENGTHS.map(|len| (kind, len))) {
        let name = format!("{NAME}_{kind}_{len}");
        if !rows.report.wants(&name) {
            continue;
        }
        if kind != SHM && !in_namespace().arg("true").output().is_ok_and(|ran| ran.status.success())
        {
            rows.report.skip(format!("{name}_mpps"), "needs root, `unshare` and `ip`");
            continue;
        }
        let [ns, baseline_ns] = measure(kind, len)?;
        for (suffix, ns, what) in [("_baseline", baseline_ns, "own memory"), ("", ns, "ring")] {
            let beside = format!("{ns:>12.1} {:>9} {what}", "");
            rows.figure(&format!("{name}{suffix}_mpps"), 1e3 / ns, "Mpps", &beside);
        }
    }
    Ok(())
}

fn in_namespace() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", LINKS, "sh"]);
    command
}

/// Returns nanoseconds per packet from the port, and from memory.
fn measure(kind: &str, len: usize) -> Result<[f64; 2], Failure> {
    let mut command = if kind == SHM { Command::new("env") } else { in_namespace() };
    command.arg(std::env::current_exe()?).args([ARGUMENT, kind, &len.to_string()]);
    let output = command.output()?;
    let text = String::from_utf8(output.stdout)?;
    let failed = || format!("port {kind}: {}", String::from_utf8_lossy(&output.stderr));
    let (ns, baseline_ns) = text.trim().split_once(' ').ok_or_else(failed)?;
    Ok([ns.parse()?, baseline_ns.parse()?])
}

/// Runs the measuring process, which prints both results of [`measure`].
pub(crate) fn probe(mut arguments: impl Iterator<Item = String>) -> Result<(), Failure> {
    let kind = arguments.next().ok_or("the kind of port is missing")?;
    let len = arguments.next().ok_or("the length of frames is missing")?.parse()?;
    let directory = Rows::directory()?;
    let (mut port, mut send) = open_port(&kind, &directory.path().join("port"))?;
    let (chain, shape) = NAT44.chain(FRAMES as u32, shape(directory.path().join(NAME)))?;
    let mut traffic = Traffic::default();
    for flow in shuffled(FRAMES as u32) {
        traffic.push(NAT44.side(), &NAT44.packet(flow, len));
    }
    let shortcuts = shape.capacity as usize;
    let settings = PipeSettings { client: 1, parked_max: PARKED_MAX, seed: 1, shortcuts };
    let mut pipe = Pipe::new(chain, baseline(&shape)?, settings);
    let mut sink = Sink::new();
    let [own, other] = two_processors()?;
    sched_setaffinity(None, &own)?;
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let fill = || sched_setaffinity(None, &other).map(|()| send(&traffic));
        std::thread::scope(|scope| scope.spawn(fill).join().expect("the ring has room"))?;
        let of_port = sink.drain(&mut pipe, |pool, burst| port.receive(pool, burst));
        let mut numbers = 0..FRAMES;
        let of_memory = sink.drain(&mut pipe, |pool, burst| {
            burst.extend(numbers.by_ref().take(BURST_MAX).map(|at| copy(&traffic, at, pool)));
            burst.len()
        });
        rounds.push([of_port, of_memory]);
    }
    let [ns, baseline_ns] = [0, 1].map(|which| {
        rounds.sort_by(|a, b| a[which].total_cmp(&b[which]));
        rounds[ROUNDS / 2][which]
    });
    assert!(ns.is_finite(), "the port has received no frames");
    println!("{ns} {baseline_ns}");
    Ok(())
}

/// Returns frames to their pool, and counts them.
struct Sink {
    pool: FramePool,
    left: usize,
}

impl Sink {
    fn new() -> Self {
        Self { pool: FramePool::new(FRAMES), left: 0 }
    }

    /// Passes frames through the pipe until `receive` has no more. Returns nanoseconds per packet.
    fn drain(
        &mut self,
        pipe: &mut Pipe<Baseline>,
        mut receive: impl FnMut(&mut FramePool, &mut Burst) -> usize,
    ) -> f64 {
        let began = Instant::now();
        let mut burst = Burst::new();
        self.left = 0;
        while receive(&mut self.pool, &mut burst) > 0 {
            let now = self.clock();
            pipe.on_burst(now, &mut burst, self);
            pipe.on_completions(now, self);
        }
        began.elapsed().as_nanos() as f64 / self.left as f64
    }
}

impl Output for Sink {
    fn clock(&mut self) -> Time {
        clock::boot_now()
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.left += 1;
        self.pool.give(frame);
        Ok(())
    }

    fn dropped(&mut self, _: Frame, reason: DropReason) {
        panic!("a packet was dropped: {reason:?}");
    }
}

fn copy(traffic: &Traffic, number: usize, pool: &mut FramePool) -> Frame {
    let mut frame = pool.take().expect("there is a frame for each packet");
    traffic.fill(number, &mut frame);
    frame
}

/// Returns the first and the last processor of this process.
fn two_processors() -> Result<[CpuSet; 2], Failure> {
    let allowed = sched_getaffinity(None)?;
    let numbers = || (0..CpuSet::MAX_CPU).filter(|number| allowed.is_set(*number));
    Ok([numbers().min(), numbers().max()].map(|number| {
        let mut set = CpuSet::new();
        set.set(number.expect("this process runs on one"));
        set
    }))
}

fn open_port(kind: &str, path: &Path) -> Result<(Box<dyn Port>, Sender), Failure> {
    if kind == SHM {
        let port = ShmPort::create(path, FRAMES)?;
        let mut peer = ShmPeer::open(path)?;
        let send = move |traffic: &Traffic| {
            for (side, bytes) in (0..FRAMES).map(|number| traffic.frame(number)) {
                peer.push(side, 0, bytes).expect("the ring is empty");
            }
            peer.flush();
        };
        return Ok((Box::new(port), Box::new(send)));
    }
    let kind = if kind == XDP { LinkKind::Xdp } else { LinkKind::Packet };
    let port = LinkPort::open(kind, ["in", "out"])?;
    let mut peer = LinkPort::open(LinkKind::Packet, ["in-peer", "out-peer"])?;
    let mut pool = FramePool::new(FRAMES);
    let send = move |traffic: &Traffic| {
        for number in 0..FRAMES {
            let frame = copy(traffic, number, &mut pool);
            peer.send(frame, &mut pool).expect("a virtual link takes all frames");
        }
        peer.flush();
    };
    Ok((Box::new(port), Box::new(send)))
}
