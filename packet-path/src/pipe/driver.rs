//! The thread of a pipe. It receives frames, calls the pipe, sends frames, and sleeps when idle.
//!
//! One thread carries a packet from its port to its port (run to completion). It does not sleep
//! while there is work. After some idle rounds it sleeps at its port until a packet arrives, the
//! store rings the doorbell, or the pipe's next deadline comes. An idle node therefore uses almost
//! no processor time, and several nodes can share a processor.
//!
//! This module reads the clock and makes no decisions about packets, with one exception: it returns
//! a packet to the pipe if the port stays full.
//!
//! **Invariant:** A packet that waited for a full port leaves only if its lease is still valid
//! then. Test: `no_frame_leaves_a_full_port_after_the_end_of_its_lease`.

mod announcer;
mod edge_path;
#[doc(hidden)]
pub mod errands;
#[doc(hidden)]
pub mod optimized;
mod polling;

pub use announcer::Announcer;
pub use announcer::Trouble;
pub use edge_path::EdgePath;

use crate::counters::{Counters, Event, ExtraEvent};
use crate::frame::{BURST_MAX, Burst, FramePool};
use crate::pipe::drop_log::DropLog;
use crate::pipe::kernel_offers::RoundEnd;
use crate::pipe::link_follower::{self, LinkFollower, Standing};
use crate::pipe::load_watch::{Load, LoadWatch};
use crate::pipe::next_hop_log;
use crate::pipe::pipe_output::{FromRouter, Ledger, PipeOutput};
use crate::pipe::siblings::Sibling;
use crate::pipe::{Output as _, Pipe, Stages, SteeredChain};
use crate::port::Port;
use crate::port::interface::InterfaceError;
use crate::router::Router;
use crate::router::election::Fitness;
use crate::state::cluster::ClusterAccess;
use crate::state::forwarding::Forwarding;
use crate::state_access::StateAccess;
use crate::tail::TAILS_MAX;
use crate::verdict::DropReason;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use errands::{Edge, Errands};
use nearstate_store::host::clock;
use nearstate_store::{Doorbell, TenantId, Time};
use polling::Polling;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// Idle rounds after which the thread sleeps.
pub const IDLE_ROUNDS: u32 = 200;
/// Longest sleep. Limits the delay until the thread sees a stop without a ring of the doorbell.
pub const SLEEP_MAX: Duration = Duration::from_millis(100);
/// First sleep while an RDMA card reads. It rings no bell, so the thread must look again. Each
/// further sleep takes twice as long, because a card in software needs the processor.
const CARD_SLEEP: Duration = Duration::from_micros(50);
/// Largest number of times that this sleep is doubled.
const CARD_SLEEPS_DOUBLED: u32 = 5;
/// Attempts to send a frame to a full port. Between them other threads may run.
pub const SEND_TRIES: u32 = 500;
/// Longest sleep while the port still has frames to send.
const BACKLOG_SLEEP_MAX: Duration = Duration::from_millis(1);
/// Time in which a stopping pipe still receives packets, because routers may not know yet.
const LAST_ARRIVALS_MS: u64 = 100;
/// Time that a stopping pipe has in all to process its packets.
const STOP_MS: u64 = 1_500;
/// Interval between reads of the port's loss counters.
const PORT_CHECK_MS: u64 = 1000;
/// Interval between reads of the state of the port's links, and between signs of life.
const LINK_CHECK_MS: u64 = 100;
/// Frames of a pipe for packets on their way in or out, in addition to the parked packets.
pub const FRAMES_MOVING: usize = 8 * BURST_MAX;

/// A handle to the thread of a pipe.
#[derive(Debug)]
pub struct PipeHandle {
    thread: JoinHandle<Result<(), InterfaceError>>,
    counters: Arc<Counters>,
    drops: Arc<DropLog>,
    bell: Arc<Doorbell>,
    stop: Arc<AtomicBool>,
    announcer: Announcer,
    #[doc(hidden)]
    pub errands: Arc<Errands>,
}

impl PipeHandle {
    /// Returns the control for announcements, for tasks that detect the failure of another node.
    #[must_use]
    pub fn announcer(&self) -> Announcer {
        self.announcer.clone()
    }

    /// Returns the pipe's counters.
    #[must_use]
    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// Returns the log of the last dropped packets.
    #[must_use]
    pub const fn drops(&self) -> &Arc<DropLog> {
        &self.drops
    }

    /// Whether the thread has ended: it was stopped, its port is exhausted, or it panicked.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Stops all pipes that share this stop flag. Each first processes its remaining packets, for
    /// at most one and a half seconds.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.bell.ring();
    }

    /// Waits for the end of the thread. Returns the port's failure, if it had one.
    ///
    /// # Errors
    /// If the thread panicked.
    pub fn join(self) -> thread::Result<Result<(), InterfaceError>> {
        self.thread.join()
    }
}

/// The connections of a pipe.
pub struct Wires {
    /// Receives and sends frames.
    pub port: Box<dyn Port>,
    /// The router between port and pipe, if the node is a router.
    pub router: Option<Router>,
    /// Forwarding to the pipes of other nodes, if it is configured.
    pub forwarding: Option<Forwarding>,
}

/// Starts the thread of a pipe. It ends when `stop` is set and `bell` rings, or when the port is
/// exhausted and no packet is parked. The store must ring `bell` for each answer to this pipe. If
/// the port has a doorbell, pass that one.
///
/// # Errors
/// If the system cannot start a thread.
pub fn spawn<S, C>(
    name: &str,
    pipe: Pipe<S, C>,
    wires: Wires,
    bell: Arc<Doorbell>,
    stop: Arc<AtomicBool>,
) -> io::Result<PipeHandle>
where
    S: StateAccess + Send + 'static,
    C: Stages + Send + 'static,
{
    spawn_sibling(name, pipe, wires, Sibling::group(&[bell]).remove(0), stop)
}

/// Starts the thread of one of several pipes, like [`spawn`]. The sibling contains its bell.
///
/// # Errors
/// If the system cannot start a thread.
pub fn spawn_sibling<S, C>(
    name: &str,
    pipe: Pipe<S, C>,
    wires: Wires,
    sibling: Sibling,
    stop: Arc<AtomicBool>,
) -> io::Result<PipeHandle>
where
    S: StateAccess + Send + 'static,
    C: Stages + Send + 'static,
{
    let mut driver = Driver::new(pipe, wires, sibling, stop.clone());
    let counters = driver.counters.clone();
    let drops = driver.drops.clone();
    let bell = driver.bell.clone();
    let announcer = driver.announcer.clone();
    let errands = driver.errands.clone();
    let thread = thread::Builder::new().name(name.to_owned()).spawn(move || driver.run())?;
    Ok(PipeHandle { thread, counters, drops, bell, stop, announcer, errands })
}

/// The driver of a pipe without a thread. The simulator runs its rounds.
#[doc(hidden)]
pub struct SteppedDriver(Driver<ClusterAccess, SteeredChain>);

impl SteppedDriver {
    /// Does [`spawn_sibling`] without starting a thread.
    #[must_use]
    pub fn new(pipe: Pipe<ClusterAccess>, wires: Wires, sibling: Sibling) -> Self {
        Self(Driver::new(pipe, wires, sibling, Arc::default()))
    }

    /// Runs one round. Returns whether there was work.
    pub fn round(&mut self) -> bool {
        self.0.round()
    }

    /// Returns when a thread would wake without a packet or a ring of its bell.
    #[must_use]
    pub fn wakes_at(&self) -> Time {
        self.0.next_deadline().into_iter().fold(self.0.next_link_check, Time::min)
    }

    /// Whether a network card reads, which rings no bell.
    pub fn must_poll(&mut self) -> bool {
        self.0.pipe.access_mut().must_poll()
    }

    /// Returns the version of the settings by which the pipe serves a tenant, if it does.
    #[must_use]
    pub fn version_of(&self, tenant: TenantId) -> Option<u64> {
        self.0.pipe.version_of(tenant)
    }

    /// Returns the pipe's counters.
    #[must_use]
    pub const fn counters(&self) -> &Arc<Counters> {
        &self.0.counters
    }

    /// Returns the log of the last dropped packets.
    #[must_use]
    pub const fn drops(&self) -> &Arc<DropLog> {
        &self.0.drops
    }

    /// Returns the control for announcements.
    #[must_use]
    pub fn announcer(&self) -> Announcer {
        self.0.announcer.clone()
    }

    pub fn errands(&self) -> Arc<Errands> {
        self.0.errands.clone()
    }
}

struct Driver<S, C> {
    pipe: Pipe<S, C>,
    port: Box<dyn Port>,
    router: Option<Router>,
    forwarding: Option<Forwarding>,
    /// Whether the pipe receives no more packets, because it is about to end.
    is_closed: bool,
    pool: FramePool,
    burst: Burst,
    bell: Arc<Doorbell>,
    stop: Arc<AtomicBool>,
    /// Time of the next read of the port's loss counters.
    next_port_check: Time,
    /// Time of the next read of the state of its links.
    next_link_check: Time,
    links: LinkFollower,
    errands: Arc<Errands>,
    load: LoadWatch,
    polling: Polling,
    /// Requests of other threads for the router.
    announcer: Announcer,
    /// The connection to the other packet threads of the node.
    sibling: Sibling,
    counters: Arc<Counters>,
    drops: Arc<DropLog>,
}

impl<S: StateAccess, C: Stages + 'static> Driver<S, C> {
    fn new(pipe: Pipe<S, C>, wires: Wires, sibling: Sibling, stop: Arc<AtomicBool>) -> Self {
        let Wires { port, router, forwarding } = wires;
        let announcer = sibling.announcer().clone();
        let tails = if port.carries_tails() { TAILS_MAX } else { 0 };
        Self {
            pool: FramePool::new(pipe.places() + FRAMES_MOVING).with_tails(tails),
            burst: Burst::new(),
            counters: pipe.counters(),
            pipe,
            port,
            router,
            forwarding,
            is_closed: false,
            bell: announcer.bell.clone(),
            stop,
            next_port_check: Time(0),
            next_link_check: Time(0),
            links: LinkFollower::default(),
            errands: Arc::default(),
            load: LoadWatch::new(),
            polling: Polling::default(),
            announcer,
            sibling,
            drops: Arc::default(),
        }
    }

    fn run(&mut self) -> Result<(), InterfaceError> {
        let mut idle = 0;
        while !self.stop.load(Ordering::Acquire) {
            if !self.round_or_sleep(&mut idle) && self.port.exhausted() && self.pipe.parked() == 0 {
                break;
            }
        }
        // Changes of the parked packets may already be committed, so their packets should leave.
        let stopped = clock::boot_now();
        idle = 0;
        while (self.round_or_sleep(&mut idle) || self.pipe.parked() > 0)
            && clock::boot_now() < stopped.plus_ms(STOP_MS)
        {
            self.is_closed = clock::boot_now() >= stopped.plus_ms(LAST_ARRIVALS_MS);
        }
        self.pipe.on_end();
        self.port.flush();
        count_refused(&mut *self.port, &self.counters);
        self.port.take_failure().map_or(Ok(()), Err)
    }

    /// Runs one round, and sleeps after many idle rounds. Returns whether there was work.
    fn round_or_sleep(&mut self, idle: &mut u32) -> bool {
        // Must come before the search for work, so that a ring in between prevents the sleep.
        let seen = self.bell.count();
        if self.round() {
            *idle = 0;
            return true;
        }
        self.load.note_idle();
        if self.yields() {
            *idle = IDLE_ROUNDS - 1;
            return false;
        }
        *idle += 1;
        if *idle < IDLE_ROUNDS {
            core::hint::spin_loop();
        } else {
            let must_poll = self.pipe.access_mut().must_poll();
            let slept = (*idle - IDLE_ROUNDS).min(CARD_SLEEPS_DOUBLED);
            let longest = if must_poll { CARD_SLEEP * (1 << slept) } else { SLEEP_MAX };
            let timeout = self.time_to_sleep().min(longest);
            self.port.wait(&self.bell, seen, timeout);
        }
        false
    }

    /// Lets other threads run, if this one is to poll. Returns whether it did.
    fn yields(&mut self) -> bool {
        let Some(last_handshake) = self.pipe.deferral.last_handshake else { return false };
        let now = clock::boot_now();
        if !self.polling.is_on(now, last_handshake) {
            self.pipe.deferral.last_handshake = None;
            return false;
        }
        thread::yield_now();
        self.polling.note_yield(now, clock::boot_now());
        true
    }

    /// Receives packets if there is room for them. Returns their number.
    #[inline]
    fn receive(&mut self) -> usize {
        let Self { pipe, port, pool, burst, .. } = self;
        let is_room = pipe.places() - pipe.parked() >= BURST_MAX;
        let receives = !self.is_closed && (is_room || !port.can_wait());
        if receives { port.receive(pool, burst) } else { 0 }
    }

    /// Runs one round. Returns whether there was work.
    fn round(&mut self) -> bool {
        if self.pipe.take_update() {
            self.update_router();
        }
        let now = clock::boot_now();
        let received = self.receive();
        let is_standby = self.announcer.is_standby.load(Ordering::Relaxed);
        let has_heard = self.talk_to_siblings(now, is_standby);
        let announcement = &self.announcer.is_requested;
        if !is_standby
            && announcement.load(Ordering::Relaxed)
            && announcement.swap(false, Ordering::Acquire)
        {
            self.router.iter_mut().for_each(|router| router.announce(&mut self.pool));
        }
        let has_work = self.process(now, is_standby);
        let has_errand = self.errands.are_waiting();
        if now >= self.next_link_check || has_errand {
            self.counters.activity.beat();
            self.check_links(now, is_standby);
            self.pipe.access_mut().report_old_counts(now);
            let replica_reads = self.pipe.access_mut().take_replica_reads();
            self.counters.add_extra(ExtraEvent::ReplicaReads, replica_reads);
            if now >= self.next_port_check {
                self.check_port(now);
                self.check_load();
                self.router.iter_mut().for_each(next_hop_log::log_changes);
            }
        }
        if self.pipe.kernel.is_some() {
            self.settle_kernel(now, is_standby);
        }
        let is_busy = received > 0 || has_work || has_heard || has_errand;
        self.counters.activity.note_round(now, is_busy);
        is_busy
    }

    fn settle_kernel(&mut self, now: Time, is_standby: bool) {
        let Some(router) = &mut self.router else { return };
        // The kernel would lose the packets for a link that is down without a count. With further
        // attachments others may still work, and the router stops only the next hops on that link.
        let is_cut = router.own.layout_unless_plain().is_none() && self.port.down() > 0;
        let end = match is_standby || is_cut {
            true => RoundEnd::Standby,
            false if self.port.is_behind() => RoundEnd::Behind,
            false => RoundEnd::Sent,
        };
        self.pipe.settle_kernel(now, router, end);
    }

    /// Passes the received frames and everything else that is due to the pipe. Returns whether
    /// there was more than these frames.
    #[inline]
    fn process(&mut self, now: Time, is_standby: bool) -> bool {
        let Self { pipe, port, router, forwarding, pool, burst, counters, drops, .. } = self;
        let ledger = Ledger { counters, drops };
        let mut output = PipeOutput::new(&mut **port, router.as_mut(), pool, now, ledger);
        // The answer that another thread has heard may have released packets.
        output.send_ready();
        if is_standby {
            output.drop_all(burst);
        } else if !burst.is_empty() {
            output.on_arrivals(burst);
            output.send_detours(pipe, burst);
            if let Some(forwarding) = forwarding {
                // Tenants read at replicas and owners.
                let mut staying = pipe.take_frames_of_tenants(burst);
                forwarding.on_arrivals(now, burst, (pipe.access_mut(), output.pool), counters);
                burst.extend(staying.drain(..));
            }
            output.count_tails(burst);
            output.send_past_chain(burst);
            pipe.on_burst(now, burst, &mut output);
        }
        let mut forwarded = 0;
        if let Some(forwarding) = forwarding {
            forwarding.receive(output.pool, burst);
            forwarded = burst.len();
            pipe.on_forwarded_burst(now, burst, &mut output);
        }
        let answered = pipe.on_completions(now, &mut output);
        let is_due = pipe.next_deadline().is_some_and(|at| at <= now);
        if is_due {
            pipe.on_deadline(now, &mut output);
        }
        while let Some(input) = output.serve_router() {
            match input {
                FromRouter::Packet(frame) | FromRouter::PcpRequest(frame)
                    if !pipe.serves(&frame) =>
                {
                    counters.add_drop(DropReason::NotServed);
                    output.dropped(frame, DropReason::NotServed);
                }
                FromRouter::Packet(frame) => {
                    burst.push(frame);
                    pipe.on_burst(now, burst, &mut output);
                }
                FromRouter::PcpRequest(frame) => pipe.on_pcp_request(now, frame, &mut output),
            }
        }
        output.flush();
        forwarded + answered > 0 || is_due
    }

    /// Reads the state of the port's links, and passes it to the router.
    #[cold]
    fn check_links(&mut self, now: Time, is_standby: bool) {
        let Self { pipe, port, router, links, pool, counters, announcer, .. } = self;
        self.next_link_check = now.plus_ms(LINK_CHECK_MS);
        let has_link_returned = port.follow_links();
        let down = port.down();
        counters.note_down(down);
        let Some(router) = router else { return };
        pipe.sweep_tenants();
        self.errands.run(&mut Edge { now, router, port: &mut **port, pool, pipe });
        link_follower::follow_links(&**port, router);
        router.follow(now);
        let is_stalled = announcer.is_stalled.load(Ordering::Relaxed);
        let is_passable = down == 0 && !is_stalled && !announcer.is_cut_off.load(Ordering::Relaxed);
        router.set_fitness(match is_passable {
            _ if is_standby || is_stalled => Fitness::Deaf,
            true => Fitness::Fit,
            false => Fitness::Unfit,
        });
        if !is_standby {
            pipe.refresh_kernel_hops(now, router, pool);
            router.probe_members(now, pool);
            router.own.set_muted(is_stalled);
            links.follow_standing(now, Standing { is_passable, has_link_returned }, router, pool);
        }
        if router.follow_election(now) {
            announcer.ring_all();
        }
    }

    /// Reads the port's counters.
    #[cold]
    fn check_port(&mut self, now: Time) {
        let Self { pipe, port, forwarding, counters, .. } = self;
        self.next_port_check = now.plus_ms(PORT_CHECK_MS);
        let lost_between_nodes = forwarding.as_ref().map_or(0, Forwarding::lost);
        counters.add(Event::PortLosses, pipe.real_losses(port.lost()) + lost_between_nodes);
        counters.add(Event::InterfacesReopened, port.reopened());
        let queues = port.take_new_queues();
        counters.add(Event::QueuesAdded, queues.added);
        counters.add(Event::QueuesUndrained, queues.undrained);
        counters.add_extra(ExtraEvent::EmptyFillRings, port.empty_fill_rings());
        count_refused(&mut **port, counters);
    }

    /// Counts and reports saturation. A capture is always read as fast as possible.
    #[cold]
    fn check_load(&mut self) {
        let load = self.load.check();
        if load == Load::Bearable || self.port.can_wait() {
            return;
        }
        self.counters.add(Event::SecondsSaturated, 1);
        if load == Load::NewlySaturated {
            tracing::warn!(
                thread = thread::current().name(),
                "a packet thread is saturated. If all are, raise `pipes` or add nodes. If only one \
                 is, it has a very large flow, which only one thread can serve"
            );
        }
    }

    /// Exchanges messages of neighbours with the other threads. Returns whether any came.
    #[inline]
    fn talk_to_siblings(&mut self, now: Time, is_standby: bool) -> bool {
        let Some(router) = &mut self.router else { return false };
        router.own.set_standby(is_standby);
        if router.follow_election(now) {
            self.announcer.ring_all();
        }
        self.sibling.pass_on(&self.burst);
        self.sibling.hear(now, router, &mut self.pool)
    }

    /// Gives the router the addresses of a new chain.
    #[cold]
    fn update_router(&mut self) {
        if let Some(router) = &mut self.router {
            router.set_chain_addresses(self.pipe.chain().router_addresses());
            router.set_topology(self.pipe.chain().topology());
            self.announcer.is_requested.store(true, Ordering::Relaxed);
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        if self.router.as_ref().is_some_and(Router::has_election_news) {
            return Some(Time(0));
        }
        let of_router = self.router.as_ref().and_then(Router::next_deadline);
        self.pipe.next_deadline().into_iter().chain(of_router).min()
    }

    fn time_to_sleep(&self) -> Duration {
        let until = |at: Time| Duration::from_nanos(at.since_ns(clock::boot_now()));
        let longest = if self.port.is_behind() { BACKLOG_SLEEP_MAX } else { SLEEP_MAX };
        self.next_deadline().map_or(longest, until).min(longest)
    }
}

/// Counts frames that the port received but dropped.
fn count_refused(port: &mut dyn Port, counters: &Counters) {
    while let Some((reason, count)) = port.take_refused() {
        counters.add(Event::PacketsIn, count);
        counters.add_drops(reason, count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::Chain;
    use crate::config::chain::ChainConfig;
    use crate::frame::Frame;
    use crate::packet::PacketBuilder;
    use crate::pipe::{Output, PipeSettings, SteeredChain};
    use crate::state::baseline::{Baseline, BaselineConfig};
    use crate::verdict::DropReason;
    use nearstate_placement::Side;
    use nearstate_store::Endpoint;
    use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};

    const LONG: Duration = Duration::from_secs(60);

    /// The tag of a frame, and the side that it left on or the reason for its drop.
    type Ended = (u64, Result<Side, DropReason>);

    /// A port with channels in place of a network.
    struct ChannelPort {
        input: Receiver<(u64, Side, Vec<u8>)>,
        output: Sender<Ended>,
        room: usize,
        exhausted: bool,
    }

    impl Port for ChannelPort {
        fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
            while !burst.is_full() {
                match self.input.try_recv() {
                    Ok((tag, side, bytes)) => {
                        let mut frame = pool.take().expect("a frame for each packet");
                        frame.copy_from(&bytes).unwrap();
                        (frame.tag, frame.side) = (tag, side);
                        burst.push(frame);
                    }
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => {
                        self.exhausted = true;
                        break;
                    }
                }
            }
            burst.len()
        }

        fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
            if self.room == 0 {
                return Err(frame);
            }
            self.room -= 1;
            self.output.send((frame.tag, Ok(frame.side))).unwrap();
            pool.give(frame);
            Ok(())
        }

        fn flush(&mut self) {}

        fn report_drop(&mut self, tag: u64, reason: DropReason) {
            self.output.send((tag, Err(reason))).unwrap();
        }

        fn bell(&self) -> Option<Arc<Doorbell>> {
            None
        }

        fn exhausted(&self) -> bool {
            self.exhausted
        }
    }

    /// A port that is full for some attempts. Its last flush before that ends lasts until
    /// `busy_until`, as if the thread were not scheduled.
    struct SlowPort {
        full_for: usize,
        busy_until: Time,
        sent: Vec<u64>,
    }

    impl Port for SlowPort {
        fn receive(&mut self, _: &mut FramePool, _: &mut Burst) -> usize {
            0
        }

        fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
            if self.full_for > 0 {
                self.full_for -= 1;
                return Err(frame);
            }
            self.sent.push(frame.tag);
            pool.give(frame);
            Ok(())
        }

        fn flush(&mut self) {
            while self.full_for == 0 && clock::boot_now() <= self.busy_until {
                thread::yield_now();
            }
        }

        fn report_drop(&mut self, _: u64, _: DropReason) {}

        fn bell(&self) -> Option<Arc<Doorbell>> {
            None
        }
    }

    fn tagged(tag: u64) -> Frame {
        Frame { tag, ..Frame::new() }
    }

    #[test]
    fn a_frame_that_waits_for_a_full_port_leaves_under_a_valid_lease() {
        let mut port = SlowPort { full_for: 3, busy_until: Time(0), sent: vec![] };
        let mut pool = FramePool::new(0);
        let drops = DropLog::default();
        let ledger = Ledger { counters: &Counters::default(), drops: &drops };
        let mut pipe_output = PipeOutput::new(&mut port, None, &mut pool, Time(0), ledger);
        let long = pipe_output.clock().plus_ms(3_600_000);
        for tag in 0..2 {
            pipe_output.leave(tagged(tag), long).expect("the port gets room in time");
        }
        assert_eq!(port.sent, [0, 1]);
    }

    #[test]
    fn no_frame_leaves_a_full_port_after_the_end_of_its_lease() {
        let short = clock::boot_now().plus_ns(1_000_000);
        let mut port = SlowPort { full_for: 3, busy_until: short, sent: vec![] };
        let mut pool = FramePool::new(0);
        let drops = DropLog::default();
        let ledger = Ledger { counters: &Counters::default(), drops: &drops };
        let mut pipe_output = PipeOutput::new(&mut port, None, &mut pool, Time(0), ledger);
        let long = short.plus_ms(3_600_000);
        let reason = |left: Result<(), (Frame, DropReason)>| left.map_err(|(_, reason)| reason);
        assert_eq!(reason(pipe_output.leave(tagged(0), short)), Err(DropReason::LeaseOver));
        // The pipe checked these frames before the wait, so the driver checks them again.
        assert_eq!(reason(pipe_output.leave(tagged(1), short)), Err(DropReason::LeaseOver));
        assert_eq!(reason(pipe_output.leave(tagged(2), long)), Ok(()));
        assert_eq!(port.sent, [2]);
    }

    struct Running {
        input: Sender<(u64, Side, Vec<u8>)>,
        output: Receiver<Ended>,
        bell: Arc<Doorbell>,
        handle: PipeHandle,
    }

    fn start(room: usize) -> Running {
        let chain = Chain::new(&ChainConfig::named(&["firewall"]).unwrap(), 64).unwrap();
        let baseline = Baseline::new(BaselineConfig {
            capacity: 1000,
            slots: 64,
            pools: vec![],
            hash_key: 5,
            pending_max: 16,
        });
        let settings = PipeSettings { client: 1, parked_max: 16, seed: 1, shortcuts: 64 };
        let chain = SteeredChain::new(Arc::new(chain), 9);
        let pipe = Pipe::new(chain, baseline.unwrap(), settings);
        let (input, frames) = channel();
        let (ended, output) = channel();
        let port = ChannelPort { input: frames, output: ended, room, exhausted: false };
        let bell = Arc::new(Doorbell::new().unwrap());
        let handle = spawn(
            "test",
            pipe,
            Wires { port: Box::new(port), router: None, forwarding: None },
            bell.clone(),
            Arc::default(),
        )
        .unwrap();
        Running { input, output, bell, handle }
    }

    fn udp(port: u16) -> Vec<u8> {
        let outside = Endpoint::v4([192, 0, 2, 1], 53);
        PacketBuilder::udp(Endpoint::v4([10, 0, 0, 7], port), outside).build()
    }

    #[test]
    fn packets_pass_one_by_one_and_a_stop_ends_the_thread() {
        let running = start(usize::MAX);
        for tag in 0..200u16 {
            running.input.send((tag.into(), Side::Inside, udp(4000 + tag % 7))).unwrap();
            running.bell.ring();
            let ended = running.output.recv_timeout(LONG).expect("the packet leaves");
            assert_eq!(ended, (tag.into(), Ok(Side::Outside)));
        }
        running.input.send((900, Side::Inside, vec![1, 2, 3])).unwrap();
        running.bell.ring();
        let ended = running.output.recv_timeout(LONG).expect("the drop is reported");
        assert_eq!(ended, (900, Err(DropReason::ShortEthernet)));
        let counters = running.handle.counters().clone();
        running.handle.stop();
        running.handle.join().unwrap().unwrap();
        let counts = counters.snapshot();
        assert_eq!(counts.event(Event::PacketsIn), 201);
        assert_eq!(counts.event(Event::PacketsOut), 200);
        assert_eq!(counts.event(Event::Commits), 7);
        assert!(running.output.recv().is_err(), "the port was dropped");
    }

    #[test]
    fn a_stopped_pipe_processes_received_packets_first() {
        let running = start(usize::MAX);
        for tag in 0..BURST_MAX as u64 {
            running.input.send((tag, Side::Inside, udp(4000))).unwrap();
        }
        running.handle.stop();
        running.handle.join().unwrap().unwrap();
        assert_eq!(running.output.iter().count(), BURST_MAX);
    }

    #[test]
    fn an_exhausted_port_ends_the_thread_and_a_full_port_drops_packets() {
        let running = start(2);
        for tag in 0..5 {
            running.input.send((tag, Side::Inside, udp(4000))).unwrap();
        }
        drop(running.input);
        running.bell.ring();
        running.handle.join().unwrap().unwrap();
        let ended: Vec<Ended> = running.output.iter().collect();
        let expected: Vec<Ended> = (0..5)
            .map(|tag| (tag, if tag < 2 { Ok(Side::Outside) } else { Err(DropReason::OutputFull) }))
            .collect();
        assert_eq!(ended, expected);
    }
}
