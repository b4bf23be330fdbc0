//! The measured path of packets: from memory through the production [`Pipe`] over some access to
//! state, and back to a frame pool. Its steps are copy, parse, steer, read, process, check the
//! clock, rewrite.

use super::traffic::Traffic;
use nearstate_packet_path::frame::{BURST_MAX, Burst, Frame, FramePool};
use nearstate_packet_path::pipe::driver::IDLE_ROUNDS;
use nearstate_packet_path::pipe::{
    DetourPair, Output, PARKED_MAX, Pipe, PipeSettings, SteeredChain,
};
use nearstate_packet_path::state_access::StateAccess;
use nearstate_packet_path::{CounterSnapshot, Counters, DropReason, Event};
use nearstate_store::link::LINK_CAPACITY;
use nearstate_store::{Doorbell, Time};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Longest sleep, which limits the delay after a lost doorbell ring.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Number of times that hosts retransmit their first packets.
const TRIES: u32 = 10;

/// Counts of processed packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Passed {
    /// Number of packets that left.
    pub left: u64,
    /// Number of bytes that left.
    pub bytes: u64,
    /// Reason of the last drop.
    pub dropped: Option<DropReason>,
}

/// Returns frames to their pool.
struct Sink {
    clock: fn() -> Time,
    pool: FramePool,
    passed: Passed,
}

impl Output for Sink {
    #[inline]
    fn clock(&mut self) -> Time {
        (self.clock)()
    }

    #[inline]
    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        self.passed.left += 1;
        self.passed.bytes += u64::from(frame.len);
        self.pool.give(frame);
        Ok(())
    }

    #[inline]
    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        self.passed.dropped = Some(reason);
        self.pool.give(frame);
    }
}

/// A pipe over some access to state, with its input and output.
pub struct Loopback<S> {
    pipe: Pipe<S>,
    sink: Sink,
    /// Doorbell that the store rings for answers. Without one the thread never sleeps.
    bell: Option<Arc<Doorbell>>,
    detours: Option<Box<DetourPair>>,
}

/// A measured path with any access to state.
pub trait Push {
    /// Sends `count` packets, beginning with packet `from` and wrapping around. Returns when no
    /// packet is left in the pipe.
    fn push(&mut self, traffic: &Traffic, from: usize, count: usize) -> Passed;

    fn counts(&self) -> CounterSnapshot;
}

/// Watches the rounds of a pipe.
pub trait Watch {
    /// Returns how many packets may arrive now, if there are `free` frames for them. For
    /// [`Push::push`] this is a constant, which the compiler uses.
    #[inline(always)]
    fn burst(&self, _free: usize) -> usize {
        BURST_MAX
    }

    /// Is called after each round with the time of its beginning, and the number of packets that
    /// have left so far. Returns whether more packets may arrive.
    fn see(&mut self, now: Time, left: u64) -> bool;
}

/// Watches nothing.
impl Watch for () {
    #[inline(always)]
    fn see(&mut self, _: Time, _: u64) -> bool {
        true
    }
}

impl<S: StateAccess> Loopback<S> {
    /// Creates the path over a table of this capacity. The pipe's flow cache has the same size, as
    /// in a node.
    pub fn new(chain: &SteeredChain, access: S, capacity: u32, clock: fn() -> Time) -> Self {
        Self::of_client(1, chain, access, capacity, clock)
    }

    /// Creates the path like [`Loopback::new`], for one of several pipes. Each has its own client
    /// number.
    pub fn of_client(
        client: u64,
        chain: &SteeredChain,
        access: S,
        capacity: u32,
        clock: fn() -> Time,
    ) -> Self {
        let shortcuts = capacity as usize;
        let settings = PipeSettings { client, parked_max: PARKED_MAX, seed: client, shortcuts };
        // The pool is as large as the store's request queue, so that no packet finds the queue
        // full.
        let pool = FramePool::new(LINK_CAPACITY);
        let sink = Sink { clock, pool, passed: Passed::default() };
        Self { pipe: Pipe::new(chain.clone(), access, settings), sink, bell: None, detours: None }
    }

    /// Lets the thread sleep at this doorbell when it is idle, as a node's pipe does.
    pub fn with_bell(self, bell: Arc<Doorbell>) -> Self {
        Self { bell: Some(bell), ..self }
    }

    /// Adds the work of two nodes for detours. The access must read the state as both owners do.
    pub fn with_detours(self, detours: DetourPair) -> Self {
        Self { detours: Some(Box::new(detours)), ..self }
    }

    /// Limits the number of packets that are under way.
    pub fn with_window(mut self, packets: usize) -> Self {
        self.sink.pool = FramePool::new(packets);
        self
    }

    /// Returns the first `len` bytes of the frame that left last.
    pub fn last(&mut self, len: usize) -> Vec<u8> {
        let frame = self.sink.pool.take().expect("all have come back");
        let bytes = frame.bytes[..len].to_vec();
        self.sink.pool.give(frame);
        bytes
    }

    /// Returns the pipe's counters.
    pub fn counters(&self) -> Arc<Counters> {
        self.pipe.counters()
    }

    /// Does [`Push::push`] under watch.
    #[inline(always)]
    pub fn run(
        &mut self,
        traffic: &Traffic,
        from: usize,
        count: usize,
        watch: &mut impl Watch,
    ) -> Passed {
        let Self { pipe, sink, bell, detours } = self;
        sink.passed = Passed::default();
        let mut next = from % traffic.len();
        let mut coming = count;
        let mut idle = 0;
        let mut burst = Burst::new();
        loop {
            // Read the count before looking for work, so that a ring in between prevents the sleep.
            let seen = bell.as_ref().map_or(0, |bell| bell.count());
            let most = watch.burst(sink.pool.free());
            while burst.len() < most && coming > 0 {
                let Some(mut frame) = sink.pool.take() else { break };
                traffic.fill(next, &mut frame);
                burst.push(frame);
                coming -= 1;
                next = if next + 1 == traffic.len() { 0 } else { next + 1 };
            }
            if burst.is_empty() && pipe.parked() == 0 {
                return sink.passed;
            }
            let now = (sink.clock)();
            let came = burst.len();
            if let Some(detours) = detours {
                detours.carry(now, pipe, &mut burst);
            }
            // This must be the only call, as in a node: a second caller changes the compiler's
            // inlining.
            pipe.on_burst(now, &mut burst, sink);
            let answered = pipe.on_completions(now, sink);
            if pipe.next_deadline().is_some_and(|at| at <= now) {
                pipe.on_deadline(now, sink);
            }
            if !watch.see(now, sink.passed.left) {
                coming = 0;
            }
            if came + answered > 0 {
                idle = 0;
            } else if !pipe.access_mut().must_poll() {
                idle += 1;
                wait_for_work(bell.as_deref(), idle, seen);
            }
        }
    }
}

/// Yields the processor after `idle` rounds without work.
fn wait_for_work(bell: Option<&Doorbell>, idle: u32, seen: u32) {
    match bell {
        Some(bell) if idle >= IDLE_ROUNDS => drop(bell.wait(seen, SLEEP_MAX)),
        Some(_) => core::hint::spin_loop(),
        // The store's threads may need this processor.
        None => std::thread::yield_now(),
    }
}

impl<S: StateAccess> Push for Loopback<S> {
    fn push(&mut self, traffic: &Traffic, from: usize, count: usize) -> Passed {
        self.run(traffic, from, count, &mut ())
    }

    fn counts(&self) -> CounterSnapshot {
        self.pipe.counters().snapshot()
    }
}

/// Sends packets, all of which must leave.
pub fn push_all(
    loopback: &mut (impl Push + ?Sized),
    traffic: &Traffic,
    from: usize,
    count: usize,
) -> Passed {
    let passed = loopback.push(traffic, from, count);
    assert_eq!(passed.dropped, None, "no packet may be dropped");
    assert_eq!(passed.left, count as u64, "every packet leaves");
    passed
}

/// Opens a flow with each packet. Returns nanoseconds per flow. Packets that the store answered too
/// late are reported and retransmitted, as by real hosts.
pub fn open(loopback: &mut impl Push, traffic: &Traffic, from: usize, count: usize) -> f64 {
    let before = loopback.counts().event(Event::Commits);
    let began = Instant::now();
    let passed = loopback.push(traffic, from, count);
    let late = count as u64 - passed.left;
    if late > 0 {
        let why = passed.dropped.map_or_else(String::new, |reason| format!(" ({reason})"));
        println!("    {late} of {count} new flows waited too long{why}");
        let is_whole = |_| loopback.push(traffic, from, count).left == count as u64;
        assert!((0..TRIES).any(is_whole), "every host is served in the end");
    }
    let ns = began.elapsed().as_nanos() as f64 / count as f64;
    let made = loopback.counts().event(Event::Commits) - before;
    assert!(late > 0 || made == count as u64, "each packet is new");
    ns
}
