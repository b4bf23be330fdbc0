//! A port with two network interfaces, one for each side. This code is common to all kinds of
//! links.
//!
//! A link receives and sends the frames of one interface. The port receives from both links in
//! turn. An idle port waits until a frame arrives, the store rings the doorbell, or the timeout
//! ends.
//!
//! The port follows changes of its interfaces (`link_watch`). If an interface goes down, the port
//! waits for it. If an interface is removed, the port ends with an error, and the node leaves its
//! cluster in good order.

use crate::frame::{BURST_MAX, Burst, Frame, FramePool};
use crate::port::intake::{Intake, PacketSockets};
use crate::port::interface::InterfaceError;
use crate::port::link_watch::{self, LinkState, SharedState};
use crate::port::open_interface::OpenInterface;
use crate::port::xdp_link::QUEUES_MAX;
use crate::port::{NewQueues, Port};
use crate::verdict::DropReason;
use arrayvec::ArrayVec;
use core::time::Duration;
use nearstate_placement::Side;
use nearstate_store::Doorbell;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::Timespec;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use thiserror::Error;

/// Receives and sends the frames of one interface.
pub(super) trait Link: Send {
    /// Adds up to `room` received frames to the burst, in buffers from the pool.
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst, room: usize);

    /// Takes a frame to send. Returns its buffer or another one to the pool.
    ///
    /// # Errors
    /// Returns the frame if there is no room.
    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame>;

    /// Sends all frames that were taken.
    fn flush(&mut self);

    /// Whether frames are left that the last flush had no room for.
    fn is_behind(&self) -> bool;

    /// Returns the descriptor number `at`, counted from 0. It becomes readable when frames arrive.
    /// The port polls links without descriptors.
    fn descriptor(&self, at: usize) -> Option<BorrowedFd<'_>>;

    /// Clears the errors of the descriptors, so that the port can wait for them again.
    fn clear_errors(&mut self) {}

    /// Adapts the link to a new state of its interface.
    fn follow(&mut self, _: LinkState) {}

    /// Returns how many frames were lost in both directions since the last call, because there was
    /// no room.
    fn lost(&mut self) -> u64;

    /// See [`Port::empty_fill_rings`].
    fn empty_fill_rings(&mut self) -> u64 {
        0
    }

    /// See [`Port::take_refused`].
    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        None
    }

    /// See [`Port::carries_tails`].
    fn carries_tails(&self) -> bool {
        false
    }

    /// Returns what selects the frames of the interface's packet sockets, if the link has one.
    fn intake(&self) -> Option<Arc<Intake>> {
        None
    }

    /// Adds the receive queues that the interface got since the last call.
    fn count_new_queues(&mut self, _: &mut NewQueues) {}

    /// See [`Port::reopened`].
    fn reopened(&mut self) -> u64 {
        0
    }
}

/// Kind of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind<'a> {
    /// XDP sockets, which bypass the kernel's network stack.
    Xdp,
    /// Packet sockets.
    Packet,
    /// The kind of socket that is fastest for the interface's driver.
    Best,
    /// A TAP interface that the node creates.
    Tap,
    /// DPDK, started with these arguments.
    Dpdk(&'a [String]),
}

/// Why a port cannot be opened.
#[derive(Debug, Error)]
pub enum LinkError {
    /// An interface cannot be used.
    #[error("{source}")]
    Interface {
        /// The setting that names the interface.
        key: &'static str,
        /// The error of the interface.
        source: InterfaceError,
    },
    /// Both settings name the same interface.
    #[error("`port.inside` and `port.outside` are one interface: a node has one for each side")]
    OneForBoth,
    /// The doorbell that wakes the pipe cannot be created.
    #[error("no descriptor for the doorbell of the pipe: {0}")]
    Bell(io::Error),
    /// The node cannot follow the state of its interfaces.
    #[error(
        "cannot watch the interfaces: {0}; the node needs a netlink socket and a thread for that"
    )]
    Watch(io::Error),
}

/// An interface to open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'a> {
    pub(crate) name: &'a str,
    /// The configured MTU. Only a DPDK device gets it; the kernel's interfaces have their own.
    #[cfg_attr(not(feature = "dpdk"), expect(dead_code, reason = "only DPDK devices take it"))]
    pub(crate) mtu: Option<usize>,
    /// Whether the node would have a kernel path with packet sockets.
    pub(crate) has_kernel_path: bool,
}

/// A port with one link for each side.
pub struct LinkPort {
    /// Inside, then outside.
    links: [Box<dyn Link>; 2],
    names: [String; 2],
    /// What the watch knows about the interfaces.
    watched: Arc<[SharedState; 2]>,
    /// The state that the links have adapted to.
    states: [LinkState; 2],
    /// Whether this port reports the interfaces' own drops. Only the first one of a node does.
    counts_drops: bool,
    bell: Arc<Doorbell>,
    /// The side to receive from first in the next call.
    next: usize,
    has_ended: bool,
    failure: Option<InterfaceError>,
}

/// Interval at which the port polls a link without descriptors.
const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// Maximum number of descriptors: the doorbell, and each queue of two interfaces.
const DESCRIPTORS_MAX: usize = 1 + 2 * QUEUES_MAX;
const SIDES: [Side; 2] = [Side::Inside, Side::Outside];

impl LinkPort {
    /// Opens both interfaces.
    ///
    /// # Errors
    /// If an interface cannot be used. The error names it, and says what to do.
    pub fn open(kind: LinkKind<'_>, names: [&str; 2]) -> Result<Self, LinkError> {
        Ok(Self::open_all(kind, names, 1)?.remove(0))
    }

    /// Opens both interfaces for several packet threads, each with a port of its own. Returns fewer
    /// ports than `pipes` if an interface has fewer queues.
    ///
    /// # Errors
    /// If an interface cannot be used. The error names it, and says what to do.
    pub fn open_all(
        kind: LinkKind<'_>,
        names: [&str; 2],
        pipes: usize,
    ) -> Result<Vec<Self>, LinkError> {
        Self::open_wanted(
            kind,
            names.map(|name| Wanted { name, mtu: None, has_kernel_path: false }),
            pipes,
        )
    }

    /// Does the same as [`LinkPort::open_all`] for interfaces with a configured MTU.
    pub(crate) fn open_wanted(
        kind: LinkKind<'_>,
        [inside, outside]: [Wanted<'_>; 2],
        pipes: usize,
    ) -> Result<Vec<Self>, LinkError> {
        if inside.name == outside.name {
            return Err(LinkError::OneForBoth);
        }
        let names = [inside.name, outside.name];
        let of = |key| move |source| LinkError::Interface { key, source };
        let inside = OpenInterface::open(kind, inside, pipes).map_err(of("port.inside"))?;
        let outside = OpenInterface::open(kind, outside, pipes).map_err(of("port.outside"))?;
        let ports = pipes.min(inside.links_max()).min(outside.links_max());
        let inside = inside.deal(ports).map_err(of("port.inside"))?;
        let outside = outside.deal(ports).map_err(of("port.outside"))?;
        let watched =
            link_watch::start([inside.watched, outside.watched]).map_err(LinkError::Watch)?;
        let port = |(number, (inside, outside))| {
            let mut links: [Box<dyn Link>; 2] = [inside, outside];
            let states = watched.each_ref().map(SharedState::read);
            links.iter_mut().zip(states).for_each(|(link, state)| link.follow(state));
            Ok(Self {
                links,
                names: names.map(str::to_owned),
                watched: watched.clone(),
                states,
                counts_drops: number == 0,
                bell: Arc::new(Doorbell::with_event().map_err(LinkError::Bell)?),
                next: 0,
                has_ended: false,
                failure: None,
            })
        };
        inside.links.into_iter().zip(outside.links).enumerate().map(port).collect()
    }

    fn link(&mut self, side: Side) -> &mut dyn Link {
        &mut *self.links[side as usize]
    }

    /// Ends the port if an interface was removed.
    fn check_existence(&mut self) {
        if !self.has_ended
            && let Some(at) = self.watched.iter().position(SharedState::is_removed)
        {
            self.has_ended = true;
            self.failure = Some(InterfaceError::Vanished(self.names[at].clone()));
        }
    }
}

fn descriptors(link: &dyn Link) -> impl Iterator<Item = BorrowedFd<'_>> {
    (0..).map_while(|at| link.descriptor(at))
}

impl Port for LinkPort {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
        if self.has_ended {
            return 0;
        }
        let before = burst.len();
        let first = self.next;
        self.next ^= 1;
        // The first side gets half of the burst, so that neither side starves the other. Then both
        // fill the rest.
        for (at, room) in [(first, BURST_MAX / 2), (first ^ 1, BURST_MAX), (first, BURST_MAX)] {
            let from = burst.len();
            let room = room.min(burst.remaining_capacity());
            self.links[at].receive(pool, burst, room);
            for frame in &mut burst[from..] {
                frame.side = SIDES[at];
            }
        }
        burst.len() - before
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        self.link(frame.side).send(frame, pool)
    }

    fn flush(&mut self) {
        self.links.iter_mut().for_each(|link| link.flush());
    }

    fn is_behind(&self) -> bool {
        self.links.iter().any(|link| link.is_behind())
    }

    fn report_drop(&mut self, _: u64, _: DropReason) {}

    fn bell(&self) -> Option<Arc<Doorbell>> {
        Some(self.bell.clone())
    }

    fn wait(&mut self, bell: &Doorbell, seen: u32, timeout: Duration) {
        let mut has_error = false;
        let [inside, outside] = &self.links;
        let needs_polling = [inside, outside].iter().any(|link| link.descriptor(0).is_none());
        let timeout = if needs_polling { timeout.min(POLL_INTERVAL) } else { timeout };
        bell.wait_by(seen, |rung| {
            let all =
                core::iter::once(rung).chain(descriptors(&**inside)).chain(descriptors(&**outside));
            let ready = |descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN);
            let waited = all.map(ready);
            let mut all = ArrayVec::<_, DESCRIPTORS_MAX>::new();
            all.extend(waited);
            let timeout = Timespec::try_from(timeout).ok();
            // After a timeout or an interruption the caller checks for frames anyway.
            let _ = poll(&mut all, timeout.as_ref());
            let errors = PollFlags::ERR | PollFlags::HUP | PollFlags::NVAL;
            has_error = all.iter().any(|one| one.revents().intersects(errors));
        });
        if has_error {
            self.links.iter_mut().for_each(|link| link.clear_errors());
            self.check_existence();
        }
    }

    fn follow_links(&mut self) -> bool {
        self.check_existence();
        let mut has_returned = false;
        for ((link, known), watched) in
            self.links.iter_mut().zip(&mut self.states).zip(&*self.watched)
        {
            let state = watched.read();
            if state != *known {
                has_returned |= state.returns != known.returns;
                *known = state;
                link.follow(state);
            }
        }
        has_returned
    }

    fn mtu(&self, side: Side) -> Option<usize> {
        Some(self.watched[side as usize].read().mtu)
    }

    fn lost(&mut self) -> u64 {
        self.check_existence();
        let counted = self.watched.iter().filter(|_| self.counts_drops);
        let before_node: u64 = counted.map(SharedState::take_dropped).sum();
        before_node + self.links.iter_mut().map(|link| link.lost()).sum::<u64>()
    }

    fn empty_fill_rings(&mut self) -> u64 {
        self.links.iter_mut().map(|link| link.empty_fill_rings()).sum()
    }

    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        self.links.iter_mut().find_map(|link| link.take_refused())
    }

    fn reopened(&mut self) -> u64 {
        self.links.iter_mut().map(|link| link.reopened()).sum()
    }

    fn take_new_queues(&mut self) -> NewQueues {
        let mut queues = NewQueues::default();
        self.links.iter_mut().for_each(|link| link.count_new_queues(&mut queues));
        queues
    }

    fn carries_tails(&self) -> bool {
        self.links.iter().all(|link| link.carries_tails())
    }

    fn packet_sockets(&self) -> Option<PacketSockets> {
        let [inside, outside] = &self.links;
        Some(PacketSockets([inside.intake()?, outside.intake()?]))
    }

    fn down(&self) -> u64 {
        self.watched.iter().filter(|watched| watched.read().is_down).count() as u64
    }

    fn exhausted(&self) -> bool {
        self.has_ended
    }

    fn take_failure(&mut self) -> Option<InterfaceError> {
        self.failure.take()
    }
}
