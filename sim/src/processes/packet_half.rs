//! The packet half of a simulated node: a production pipe with its chain, an input queue and the
//! results.

use crate::dice::Dice;
use crate::log;
use crate::processes::checked_access::CheckedAccess;
use crate::traffic::alerts::AlertLog;
use crate::traffic::frame_view::{FrameView, Ipv4Endpoint, parse};
use crate::traffic::test_flows::{PacketOutcome, SentPacket, name};
use crate::words;
use nearstate_nf_node::extension::Refused;
use nearstate_nf_node::frame::BURST_MAX;
use nearstate_nf_node::kernel_path::StandIn;
use nearstate_nf_node::pipe::{ChainUpdates, Output};
use nearstate_nf_node::state_access::StateAccess as _;
use nearstate_nf_node::{Burst, DropReason, Event, Frame, Pipe, PipeSettings, SteeredChain};
use nearstate_placement::FlowTuple;
use nearstate_store::host::clock;
use nearstate_store::{Doorbell, Endpoint, SlotId, Time};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Number of packets that the pipe may park.
pub(super) const PARKED_MAX: usize = 256;
/// Size of the pipe's flow cache.
pub(super) const SHORTCUTS: usize = 256;

/// Longest time between two looks for new settings. A real pipe looks after each burst, but other
/// nodes may get new settings much earlier.
const LOOKS_NS: u64 = 400_000_000;

/// Longest time between two steps of a network card. Other nodes may write in between. Timers of a
/// simulated process have a resolution of 1 ms, so large reads often outlive their read leases.
const CARD_STEP_NS: u64 = 100_000;

/// A packet that has left or was dropped: time, tag, the version of the settings that decided, and
/// the outcome.
pub(crate) type Ended = (Time, u64, u64, PacketOutcome);

/// The packet half; see the module documentation.
pub(crate) struct PacketHalf {
    pipe: Pipe<CheckedAccess>,
    /// The pipe's client number, and its commits that were taken.
    commits: (u64, u64),
    bell: Arc<Doorbell>,
    /// Whether a task will ring the bell, to look at the network card.
    will_ring: Arc<AtomicBool>,
    /// Count of the doorbell at the last check.
    seen: u32,
    waiting: VecDeque<SentPacket>,
    ended: Vec<Ended>,
    alerts: AlertLog,
    /// When the pipe next looks for new settings.
    looks_at: Time,
    dice: Dice,
}

/// Collects packets that leave the pipe, with the version of its settings.
struct Exit<'a>(&'a mut Vec<Ended>, u64);

impl Output for Exit<'_> {
    fn clock(&mut self) -> Time {
        clock::boot_now()
    }

    fn leave(&mut self, frame: Frame, _: Time) -> Result<(), (Frame, DropReason)> {
        // The simulated clock has not moved since the pipe read it.
        log::note(format!("{} leaves to {}", name(frame.tag), words::side(frame.side)));
        let left = PacketOutcome::Left(frame.side, frame.as_slice().to_vec());
        self.0.push((log::now(), frame.tag, self.1, left));
        Ok(())
    }

    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        log::note(format!("{} dropped: {reason}", name(frame.tag)));
        self.0.push((log::now(), frame.tag, self.1, PacketOutcome::Dropped(reason)));
    }

    fn refused(&mut self, frame: Frame, refused: Refused) {
        let reason = refused.reason.map_or(refused.class.to_string(), |term| term.name.to_owned());
        log::note(format!("{} dropped: {reason}", name(frame.tag)));
        self.0.push((log::now(), frame.tag, self.1, PacketOutcome::Refused(refused)));
    }
}

impl PacketHalf {
    /// Creates the packet half of a node. `client` is unique in the cluster.
    pub(crate) fn new(
        chain: SteeredChain,
        access: CheckedAccess,
        client: u64,
        seed: u64,
        bell: Arc<Doorbell>,
        alerts: AlertLog,
    ) -> Self {
        let settings = PipeSettings { client, parked_max: PARKED_MAX, seed, shortcuts: SHORTCUTS };
        let pipe = Pipe::new(chain, access, settings);
        let waiting = VecDeque::new();
        let ended = Vec::new();
        let looks_at = Time(0);
        let dice = Dice::new(seed);
        let will_ring = Arc::default();
        Self {
            pipe,
            commits: (client, 0),
            bell,
            will_ring,
            seen: 0,
            waiting,
            ended,
            alerts,
            looks_at,
            dice,
        }
    }

    /// Returns the way to give the pipe new settings, and the bell that wakes it.
    pub(crate) fn updates(&self) -> (Arc<ChainUpdates<SteeredChain>>, Arc<Doorbell>) {
        (self.pipe.updates(), self.bell.clone())
    }

    /// Returns the version of the settings by which the pipe decides.
    pub(crate) fn settings_version(&self) -> u64 {
        self.pipe.chain().version()
    }

    /// Lets the pipe, with this number in its node, give flows to the node's kernel path.
    pub(crate) fn use_kernel(&mut self, kernel: &StandIn, pipe: u8) {
        self.pipe.use_stand_in(kernel, pipe);
    }

    /// Returns the slot of a whole packet, by the pipe's settings.
    pub(crate) fn slot_of(&self, sent: &SentPacket) -> Option<SlotId> {
        let FrameView { protocol, from, to, .. } = parse(&sent.frame)?;
        let [source, destination] =
            [from, to].map(|Ipv4Endpoint(address, port)| Endpoint::v4(address, port));
        let chain = self.pipe.chain();
        let tuple = FlowTuple { protocol, source, destination };
        Some(chain.steering().slot(chain.chain().tenant(), sent.side, &tuple))
    }

    /// Queues a packet.
    pub(crate) fn put(&mut self, sent: SentPacket) {
        self.waiting.push_back(sent);
    }

    /// Runs the pipe as a packet thread does. Returns whether there was any work.
    pub(crate) fn turn(&mut self) -> bool {
        let now = clock::boot_now();
        let has_worked = self.work(now);
        if has_worked {
            self.alerts.collect(&self.pipe.counters());
        }
        self.pipe.settle_stand_in(now);
        has_worked
    }

    fn work(&mut self, now: Time) -> bool {
        let Self { pipe, bell, will_ring, seen, waiting, ended, looks_at, dice, .. } = self;
        let count = bell.count();
        if now >= *looks_at {
            *looks_at = now.plus_ns(dice.below(LOOKS_NS));
            if pipe.take_update() {
                log::note(format!("decides by settings {}", pipe.chain().version()));
                return true;
            }
        }
        let room = if pipe.places() - pipe.parked() >= BURST_MAX { BURST_MAX } else { 0 };
        let mut burst: Burst =
            waiting.drain(..room.min(waiting.len())).map(|sent| frame(&sent)).collect();
        let is_due = pipe.next_deadline().is_some_and(|at| at <= now);
        if burst.is_empty() && count == *seen && !is_due {
            return false;
        }
        *seen = count;
        let mut exit = Exit(ended, pipe.chain().version());
        if !burst.is_empty() {
            pipe.on_burst(now, &mut burst, &mut exit);
        }
        pipe.on_completions(now, &mut exit);
        if is_due {
            pipe.on_deadline(now, &mut exit);
        }
        if pipe.access_mut().must_poll() {
            ring_for_card(bell, will_ring, dice);
        }
        true
    }

    /// Returns the client number, and how many commits the pipe was told since the last call.
    pub(crate) fn take_commits(&mut self) -> (u64, u64) {
        let (client, before) = self.commits;
        self.commits.1 = self.pipe.counters().snapshot().event(Event::Commits);
        (client, self.commits.1 - before)
    }

    /// Takes the results since the last call.
    pub(crate) fn take_ended(&mut self) -> Vec<Ended> {
        core::mem::take(&mut self.ended)
    }
}

/// Rings a pipe's bell after the next step of its network card, unless a task will do so.
pub(super) fn ring_for_card(bell: &Arc<Doorbell>, will_ring: &Arc<AtomicBool>, dice: &mut Dice) {
    if will_ring.swap(true, Ordering::Relaxed) {
        return;
    }
    let delay = Duration::from_nanos(1 + dice.below(CARD_STEP_NS));
    let bell = bell.clone();
    let will_ring = will_ring.clone();
    drop(tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        will_ring.store(false, Ordering::Relaxed);
        bell.ring();
    }));
}

pub(super) fn frame(sent: &SentPacket) -> Frame {
    let mut frame = Frame { side: sent.side, tag: sent.tag, ..Frame::new() };
    frame.copy_from(&sent.frame).expect("packets of test flows are short");
    frame
}
