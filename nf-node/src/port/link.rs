//! A port with two network interfaces, one for each side. This code is common to all kinds of
//! links.
//!
//! A link receives and sends the frames of one interface. The port receives from both links in
//! turn. An idle port waits until a frame arrives, the store rings the doorbell, or the timeout
//! ends.
//!
//! If an interface goes down, the port waits for it. If an interface is removed, the port ends with
//! an error, and the node leaves its cluster in good order.

use crate::frame::{BURST_MAX, Burst, Frame, FramePool};
use crate::port::interface::{Interface, InterfaceError};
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

    /// Checks the state of the interface. The port calls this regularly, and when a descriptor
    /// reports an error.
    ///
    /// # Errors
    /// If the interface was removed.
    fn check(&mut self) -> Result<(), InterfaceError>;

    /// Returns the MTU of the interface.
    fn mtu(&self) -> usize;

    /// Returns how many frames were lost in both directions since the last call, because there was
    /// no room.
    fn lost(&mut self) -> u64;

    /// See [`Port::take_refused`].
    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        None
    }

    /// See [`Port::carries_tails`].
    fn carries_tails(&self) -> bool {
        false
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
}

/// A port with one link for each side.
pub struct LinkPort {
    /// Inside, then outside.
    links: [Box<dyn Link>; 2],
    names: [String; 2],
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
        let [inside, outside] = names;
        if inside == outside {
            return Err(LinkError::OneForBoth);
        }
        let of = |key| move |source| LinkError::Interface { key, source };
        let inside = OpenInterface::open(kind, inside, pipes).map_err(of("port.inside"))?;
        let outside = OpenInterface::open(kind, outside, pipes).map_err(of("port.outside"))?;
        let ports = pipes.min(inside.links_max()).min(outside.links_max());
        let inside = inside.deal(ports).map_err(of("port.inside"))?;
        let outside = outside.deal(ports).map_err(of("port.outside"))?;
        let port = |links| {
            let bell = Arc::new(Doorbell::with_event().map_err(LinkError::Bell)?);
            let names = names.map(str::to_owned);
            Ok(Self { links, names, bell, next: 0, has_ended: false, failure: None })
        };
        inside.into_iter().zip(outside).map(|(inside, outside)| port([inside, outside])).collect()
    }

    fn link(&mut self, side: Side) -> &mut dyn Link {
        &mut *self.links[side as usize]
    }

    /// Checks both links. An error ends the port.
    fn check(&mut self) {
        for link in &mut self.links {
            if let Err(error) = link.check() {
                self.has_ended = true;
                self.failure.get_or_insert(error);
            }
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
            let mut all: ArrayVec<_, DESCRIPTORS_MAX> = all.map(ready).collect();
            let timeout = Timespec::try_from(timeout).ok();
            // After a timeout or an interruption the caller checks for frames anyway.
            let _ = poll(&mut all, timeout.as_ref());
            let errors = PollFlags::ERR | PollFlags::HUP | PollFlags::NVAL;
            has_error = all.iter().any(|one| one.revents().intersects(errors));
        });
        if has_error {
            self.check();
        }
    }

    fn mtu(&self, side: Side) -> Option<usize> {
        Some(self.links[side as usize].mtu())
    }

    fn lost(&mut self) -> u64 {
        // Some sockets do not report that their interface was removed.
        self.check();
        self.links.iter_mut().map(|link| link.lost()).sum()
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

    fn down(&self) -> u64 {
        let is_down = |name: &&String| Interface::is_passable(name) == Some(false);
        self.names.iter().filter(is_down).count() as u64
    }

    fn exhausted(&self) -> bool {
        self.has_ended
    }

    fn take_failure(&mut self) -> Option<InterfaceError> {
        self.failure.take()
    }
}
