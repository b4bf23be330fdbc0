//! A port with network interfaces: one for each side, one trunk for both, or more. This code is
//! common to all kinds of links.
//!
//! A link receives and sends the frames of one interface. The port receives from all links in
//! turn. An idle port waits until a frame arrives, the store rings the doorbell, or the timeout
//! ends.
//!
//! The port follows changes of its interfaces (`link_watch`). If an interface goes down, the port
//! waits for it. If the interface of a side is removed, the port ends with an error, and the node
//! leaves its cluster in good order. A further interface then only counts as down.

use crate::frame::{BURST_MAX, Burst, Frame, FramePool, LINKS_MAX, LinkNumber};
use crate::port::intake::{Intake, PacketSockets};
use crate::port::interface::InterfaceError;
use crate::port::link_watch::LinkState;
use crate::port::open_interface::{OpenInterface, PortLink};
use crate::port::xdp_link::QUEUES_MAX;
use crate::port::{LinkStatus, NewQueues, Port};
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
    #[error(
        "`port.inside` and `port.outside` are one interface: a node has one for each side, unless \
         both sides have VLANs"
    )]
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
#[doc(hidden)]
pub struct Wanted<'a> {
    pub name: &'a str,
    pub number: LinkNumber,
    /// The configured MTU. Only a DPDK device gets it; the kernel's interfaces have their own.
    pub mtu: Option<usize>,
    /// Whether the node would have a kernel path with packet sockets.
    pub has_kernel_path: bool,
}

impl Wanted<'_> {
    /// Adds the setting that names the interface to an error.
    pub(super) const fn error(&self, source: InterfaceError) -> LinkError {
        let key = match self.number.side() {
            Some(Side::Inside) => "port.inside",
            Some(Side::Outside) => "port.outside",
            None => "router.attachment.interface",
        };
        LinkError::Interface { key, source }
    }
}

/// A port with a link for each of its interfaces.
pub struct LinkPort {
    /// Inside, outside unless that is on the same trunk, then further ones.
    links: Vec<PortLink>,
    /// Whether there are further links, so that the side of a frame cannot name its link.
    notes_links: bool,
    /// Frames for a link that the port does not have, since the last report.
    unsent: u64,
    /// Whether this port reports the interfaces' own drops. Only the first one of a node does.
    counts_drops: bool,
    bell: Arc<Doorbell>,
    /// The link to receive from first in the next call.
    next: usize,
    has_ended: bool,
    failure: Option<InterfaceError>,
}

/// Interval at which the port polls a link without descriptors.
const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// Maximum number of descriptors: the doorbell, and each queue of each interface.
const DESCRIPTORS_MAX: usize = 1 + LINKS_MAX * QUEUES_MAX;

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
        let wanted = [Side::Inside, Side::Outside].map(|side| Wanted {
            name: names[side as usize],
            number: side.into(),
            mtu: None,
            has_kernel_path: false,
        });
        Self::open_wanted(kind, &wanted, pipes)
    }

    /// Does the same as [`LinkPort::open_all`] for any interfaces, with a configured MTU.
    #[doc(hidden)]
    pub fn open_wanted(
        kind: LinkKind<'_>,
        wanted: &[Wanted<'_>],
        pipes: usize,
    ) -> Result<Vec<Self>, LinkError> {
        if matches!(wanted, [first, second, ..] if first.name == second.name) {
            return Err(LinkError::OneForBoth);
        }
        let open = |it: &Wanted<'_>| OpenInterface::open(kind, *it, pipes).map_err(|e| it.error(e));
        let opened: Vec<OpenInterface> = wanted.iter().map(open).collect::<Result<_, _>>()?;
        let ports = opened.iter().map(OpenInterface::links_max).fold(pipes, usize::min);
        let mut dealt = Vec::new();
        for (interface, it) in opened.into_iter().zip(wanted) {
            dealt.push(interface.into_links(*it, ports)?.into_iter());
        }
        let port = |(number, links): (usize, Vec<PortLink>)| {
            Ok(Self {
                notes_links: has_further(&links),
                links,
                unsent: 0,
                counts_drops: number == 0,
                bell: Arc::new(Doorbell::with_event().map_err(LinkError::Bell)?),
                next: 0,
                has_ended: false,
                failure: None,
            })
        };
        let one_of_each = || dealt.iter_mut().map(Iterator::next).collect::<Option<Vec<_>>>();
        core::iter::from_fn(one_of_each).take(ports).enumerate().map(port).collect()
    }

    fn each_link(&mut self) -> impl Iterator<Item = &mut Box<dyn Link>> {
        self.links.iter_mut().map(|it| &mut it.link)
    }

    #[inline]
    fn place_of(&self, link: LinkNumber) -> Option<usize> {
        self.links.iter().position(|it| it.number == link)
    }

    /// Adds up to `room` frames of the link at a place to a burst.
    #[inline]
    fn receive_from(&mut self, at: usize, pool: &mut FramePool, burst: &mut Burst, room: usize) {
        let from = burst.len();
        let number = self.links[at].number;
        let room = room.min(burst.remaining_capacity());
        self.links[at].link.receive(pool, burst, room);
        for frame in &mut burst[from..] {
            frame.side = number.side().unwrap_or(Side::Inside);
            // The router refuses a frame that reaches into the note.
            if self.notes_links {
                frame.note_link(number);
            }
        }
    }

    /// Ends the port if the interface of a side was removed, and reports other removed ones.
    fn check_existence(&mut self) {
        for link in self.links.iter_mut().filter(|it| !it.is_gone && it.watched.is_removed()) {
            link.is_gone = true;
            if link.number.side().is_some() && !self.has_ended {
                self.has_ended = true;
                self.failure = Some(InterfaceError::Vanished(link.name.clone()));
            } else if self.counts_drops && !self.has_ended {
                tracing::warn!(
                    interface = link.name,
                    "the interface was removed and counts as down: create it again or remove its \
                     attachments, then run `nearstate reload`"
                );
            }
        }
    }
}

fn has_further(links: &[PortLink]) -> bool {
    links.iter().any(|link| link.number.side().is_none())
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
        let count = self.links.len();
        self.next = if first + 1 == count { 0 } else { first + 1 };
        // The first link gets half of the burst, so that no link starves the others. Then all fill
        // the rest.
        self.receive_from(first, pool, burst, BURST_MAX / 2);
        for at in (first + 1..count).chain(0..=first) {
            self.receive_from(at, pool, burst, BURST_MAX);
        }
        burst.len() - before
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        let link = if self.notes_links { frame.noted_link() } else { frame.side.into() };
        let Some(at) = self.place_of(link) else {
            // The caller would wait for room if it got the frame back.
            self.unsent += 1;
            pool.give(frame);
            return Ok(());
        };
        self.links[at].link.send(frame, pool)
    }

    fn flush(&mut self) {
        self.each_link().for_each(|link| link.flush());
    }

    fn is_behind(&self) -> bool {
        self.links.iter().any(|it| it.link.is_behind())
    }

    fn report_drop(&mut self, _: u64, _: DropReason) {}

    fn bell(&self) -> Option<Arc<Doorbell>> {
        Some(self.bell.clone())
    }

    fn wait(&mut self, bell: &Doorbell, seen: u32, timeout: Duration) {
        let mut has_error = false;
        // The descriptor of a removed interface may end each wait at once.
        let present = self.links.iter().filter(|it| !it.is_gone);
        let needs_polling = present.clone().any(|it| it.link.descriptor(0).is_none());
        let timeout = if needs_polling { timeout.min(POLL_INTERVAL) } else { timeout };
        bell.wait_by(seen, |rung| {
            let of_links = present.flat_map(|it| descriptors(&*it.link));
            let all = core::iter::once(rung).chain(of_links);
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
            self.each_link().for_each(|link| link.clear_errors());
            self.check_existence();
        }
    }

    fn follow_links(&mut self) -> bool {
        self.check_existence();
        self.links.iter_mut().fold(false, |has_returned, link| link.follow() | has_returned)
    }

    fn mtu(&self, side: Side) -> Option<usize> {
        Some(self.links[self.place_of(side.into()).unwrap_or(0)].watched.read().mtu)
    }

    fn link_status(&self, link: LinkNumber) -> LinkStatus {
        let state = self.place_of(link).map(|at| self.links[at].watched.read());
        LinkStatus { mtu: state.map(|it| it.mtu), is_down: state.is_none_or(|it| it.is_down) }
    }

    fn replace_link(&mut self, number: LinkNumber, link: Option<PortLink>) -> Option<PortLink> {
        assert!(number.side().is_none(), "the interfaces of the sides stay");
        self.flush();
        let old = self.place_of(number).map(|at| self.links.remove(at));
        self.links.extend(link);
        (self.notes_links, self.next) = (has_further(&self.links), 0);
        old
    }

    fn is_link_gone(&self, number: LinkNumber) -> bool {
        self.place_of(number).is_some_and(|at| self.links[at].watched.is_removed())
    }

    fn lost(&mut self) -> u64 {
        self.check_existence();
        let counted = self.links.iter().filter(|_| self.counts_drops);
        let before_node: u64 = counted.map(|it| it.watched.take_dropped()).sum();
        let unsent = core::mem::take(&mut self.unsent);
        before_node + unsent + self.each_link().map(|link| link.lost()).sum::<u64>()
    }

    fn empty_fill_rings(&mut self) -> u64 {
        self.each_link().map(|link| link.empty_fill_rings()).sum()
    }

    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        self.each_link().find_map(|link| link.take_refused())
    }

    fn reopened(&mut self) -> u64 {
        self.each_link().map(|link| link.reopened()).sum()
    }

    fn take_new_queues(&mut self) -> NewQueues {
        let mut queues = NewQueues::default();
        self.each_link().for_each(|link| link.count_new_queues(&mut queues));
        queues
    }

    fn carries_tails(&self) -> bool {
        self.links.iter().all(|it| it.link.carries_tails())
    }

    fn packet_sockets(&self) -> Option<PacketSockets> {
        let intakes = self.links.iter().map(|it| Some((it.number, it.intake()?)));
        intakes.collect::<Option<_>>().map(PacketSockets)
    }

    fn down(&self) -> u64 {
        self.links.iter().filter(|it| it.watched.read().is_down).count() as u64
    }

    fn exhausted(&self) -> bool {
        self.has_ended
    }

    fn take_failure(&mut self) -> Option<InterfaceError> {
        self.failure.take()
    }
}
