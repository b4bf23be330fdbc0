//! Sources and destinations of frames: the trait that a pipe uses, and its implementations.
//!
//! A port has two sides, inside and outside. A received frame names the side that it came in on,
//! and a sent frame the side that it leaves on. Calls never block. A port that cannot take a frame
//! returns it to the pipe, which decides what to do and counts drops.

mod batch;
pub mod capture;
pub mod capture_output;
pub mod capture_port;
#[cfg(feature = "dpdk")]
mod dpdk_link;
mod fanout_program;
pub mod intake;
pub mod interface;
pub mod link;
mod link_watch;
mod long_input;
pub mod memory;
#[doc(hidden)]
pub mod netlink;
mod next_burst;
mod open_interface;
mod packet_link;
mod packet_ring;
mod queue_watch;
mod redirect;
mod ring_watch;
pub mod shm;
mod tap_link;
mod virtio;
mod xdp_link;

use crate::frame::{Burst, Frame, FramePool, LinkNumber};
use crate::port::intake::PacketSockets;
use crate::port::interface::InterfaceError;
use crate::verdict::DropReason;
#[doc(hidden)]
pub use capture_port as pcap;
use core::time::Duration;
use nearstate_placement::Side;
use nearstate_store::Doorbell;
pub use open_interface::PortLink;
use std::sync::Arc;

/// Numbers of receive queues that an interface got while the node ran.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewQueues {
    /// All new queues.
    pub added: u64,
    /// Those of them that no packet thread drains.
    pub undrained: u64,
}

/// The state of one interface of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The MTU, if the port knows it.
    pub mtu: Option<usize>,
    /// Whether the interface passes no frames.
    pub is_down: bool,
}

/// A source and sink of frames, owned by one thread.
pub trait Port: Send {
    /// Fills the free room of the burst with received frames, in buffers from the pool. Returns the
    /// number of frames. `Frame.side` is the side that a frame came in on.
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize;

    /// Sends a frame out of `frame.side`, and returns its buffer to the pool.
    ///
    /// # Errors
    /// Returns the frame if there is no room.
    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame>;

    /// Hands all sent frames to the receiver. Until then a port may keep them.
    fn flush(&mut self);

    /// Whether frames are left that the last flush had no room for.
    fn is_behind(&self) -> bool {
        false
    }

    /// Reports to the other end that the frame with this tag was dropped, if the port supports
    /// that.
    fn report_drop(&mut self, tag: u64, reason: DropReason);

    /// Does the same for a packet of the pipe. `name` is a function's own reason.
    #[doc(hidden)]
    fn report_refusal(
        &mut self,
        tag: u64,
        class: DropReason,
        _name: Option<&'static str>,
        _tells_sender: bool,
    ) {
        self.report_drop(tag, class);
    }

    /// Returns the doorbell that the other end rings when frames arrive, if there is one. An idle
    /// pipe waits for it.
    fn bell(&self) -> Option<Arc<Doorbell>>;

    /// Waits until the bell has rung after `seen` was read, frames arrive, or the timeout ends. It
    /// may return earlier.
    fn wait(&mut self, bell: &Doorbell, seen: u32, timeout: Duration) {
        bell.wait(seen, timeout);
    }

    /// Adapts the port to changes of its interfaces. Returns whether a link has come up or failed
    /// over since the last call.
    fn follow_links(&mut self) -> bool {
        false
    }

    /// Returns the MTU of a side, if the port knows it.
    fn mtu(&self, _side: Side) -> Option<usize> {
        None
    }

    /// Returns the state of an interface.
    fn link_status(&self, link: LinkNumber) -> LinkStatus {
        LinkStatus { mtu: link.side().and_then(|side| self.mtu(side)), is_down: false }
    }

    /// Adds, replaces or removes one of the interfaces beyond the port's two. Returns the link that
    /// the port does not use. Closing it may take milliseconds.
    fn replace_link(&mut self, _number: LinkNumber, link: Option<PortLink>) -> Option<PortLink> {
        link
    }

    /// Whether an interface of the port no longer exists.
    fn is_link_gone(&self, _number: LinkNumber) -> bool {
        false
    }

    /// Returns the number of frames lost since the last call because the node or the link was too
    /// slow. It includes frames that the kernel or the card dropped before the node.
    fn lost(&mut self) -> u64 {
        0
    }

    /// Returns how often a driver found no free buffer of an XDP socket since the last call.
    fn empty_fill_rings(&mut self) -> u64 {
        0
    }

    /// Returns how often an interface was reopened since the last call, because the kernel had
    /// stopped delivering its frames.
    fn reopened(&mut self) -> u64 {
        0
    }

    /// Returns the receive queues that were added to the interfaces since the last call.
    fn take_new_queues(&mut self) -> NewQueues {
        NewQueues::default()
    }

    /// Returns the number of received frames that the port had to drop since the last call, and the
    /// reason. Each call returns one reason.
    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        None
    }

    /// Returns the number of interfaces that are down.
    fn down(&self) -> u64 {
        0
    }

    /// Whether the port receives and sends long frames in one piece, if the pool has tails
    /// ([`crate::tail`]).
    fn carries_tails(&self) -> bool {
        false
    }

    /// Returns the packet sockets of the node, if all its interfaces have some.
    fn packet_sockets(&self) -> Option<PacketSockets> {
        None
    }

    /// Whether frames that are not received now stay available, as in a capture. The pipe then
    /// receives no frame that it might have no room to park.
    fn can_wait(&self) -> bool {
        false
    }

    /// Whether no more frames will come, as at the end of a capture.
    fn exhausted(&self) -> bool {
        false
    }

    /// Returns the error that ended the port, if there was one. Only the first call returns it.
    fn take_failure(&mut self) -> Option<InterfaceError> {
        None
    }
}
