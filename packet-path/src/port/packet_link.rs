//! A link that uses packet sockets. It works on every Linux interface.
//!
//! One socket receives frames in a ring (`packet_ring`). Another one sends them: a batch with one
//! system call, and a long frame with a call of its own. The kernel cuts a long frame only if the
//! interface requires it.
//!
//! If the kernel stops filling the ring ([`ring_watch`](super::ring_watch)), this code opens a new
//! one.

use crate::frame::{Burst, Frame, FramePool};
use crate::packet::headers::ethernet::network_header;
use crate::port::batch::{BATCH_MAX, Batch};
use crate::port::intake::Intake;
use crate::port::interface::{self, FanoutGroup, Interface, InterfaceError};
use crate::port::link::Link;
use crate::port::link_watch::LinkState;
use crate::port::packet_ring::PacketRing;
use crate::port::ring_watch::RingState;
use crate::port::virtio::{self, NO_OFFLOAD};
use crate::verdict::DropReason;
use arrayvec::ArrayVec;
use rustix::io::Errno;
use rustix::net::{MMsgHdr, SendAncillaryBuffer, SendFlags, send, sendmmsg, sockopt};
use std::io::IoSlice;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// Socket buffer for frames to send.
const SOCKET_BYTES: usize = 8 << 20;
/// Attempts to send a frame that the kernel drops. It drops a frame for a full queue, which passes,
/// and with the same error one that is too long for the other end of a virtual link.
const ATTEMPTS_MAX: u32 = 64;

/// An interface with packet sockets.
#[derive(Debug)]
pub(super) struct PacketLink {
    intake: Arc<Intake>,
    incoming: PacketRing,
    outgoing: Outgoing,
    /// State of the ring at the last check.
    ring_state: RingState,
    /// Number of new rings since the last report.
    reopened: u64,
    /// The sockets that share the frames with this one, if there are several.
    group: Option<FanoutGroup>,
}

impl PacketLink {
    /// Opens links that share the frames of an interface. All packets of a flow in one direction
    /// arrive at the same link.
    pub(super) fn open(interface: &Interface, links: usize) -> Result<Vec<Self>, InterfaceError> {
        let mut all: Vec<Self> = Vec::new();
        let intake = Arc::new(Intake::new(interface.clone()));
        for _ in 0..links {
            let mut incoming = PacketRing::open(&intake)?;
            let outgoing = Outgoing::open(interface)?;
            let group = match all.first().and_then(|first| first.group) {
                _ if links == 1 => None,
                None => Some(incoming.begin_group(interface)?),
                Some(group) => {
                    incoming.join(interface, group)?;
                    Some(group)
                }
            };
            let intake = intake.clone();
            let ring_state = RingState::default();
            all.push(Self { intake, incoming, outgoing, ring_state, reopened: 0, group });
        }
        Ok(all)
    }

    /// Opens a new ring in place of the present one.
    fn open_ring(&self) -> Result<PacketRing, InterfaceError> {
        let mut incoming = PacketRing::open(&self.intake)?;
        self.group.map_or(Ok(()), |group| incoming.join(&self.intake.interface, group))?;
        Ok(incoming)
    }

    /// Opens a new ring if the kernel has stopped filling this one, or its long frames are out of
    /// step. `dropped` frames were lost since the last check. After a failure the next check tries
    /// again.
    fn keep_ring_alive(&mut self, dropped: u64) {
        let before = core::mem::replace(&mut self.ring_state, self.incoming.state());
        if !self.incoming.is_out_of_step && !self.ring_state.is_stuck(before, dropped) {
            return;
        }
        let interface = &self.intake.interface.name;
        match self.open_ring() {
            Ok(incoming) => {
                (self.incoming, self.ring_state) = (incoming, RingState::default());
                self.reopened += 1;
                tracing::warn!(
                    interface,
                    dropped,
                    "the kernel had stopped delivering the frames of this interface correctly; the \
                     node has reopened the interface"
                );
            }
            Err(error) => {
                tracing::warn!(interface, %error, "reopening failed; the node tries again")
            }
        }
    }
}

impl Link for PacketLink {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst, room: usize) {
        self.incoming.receive(pool, burst, room);
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        self.outgoing.send(frame, pool)
    }

    fn flush(&mut self) {
        self.outgoing.flush();
    }

    fn is_behind(&self) -> bool {
        !self.outgoing.batch.frames().is_empty()
    }

    fn descriptor(&self, at: usize) -> Option<BorrowedFd<'_>> {
        (at == 0).then(|| self.incoming.socket.as_fd())
    }

    fn clear_errors(&mut self) {
        // The kernel reports once that the interface went down. Until then each wait ends at once.
        let _ = sockopt::socket_error(&self.incoming.socket);
    }

    fn follow(&mut self, state: LinkState) {
        self.outgoing.mtu = state.mtu;
    }

    fn lost(&mut self) -> u64 {
        let late = interface::packets_lost(self.incoming.socket.as_fd());
        let long = self.incoming.take_lost();
        self.keep_ring_alive(late);
        late + long + core::mem::take(&mut self.outgoing.lost)
    }

    fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        self.incoming.long.take_refused()
    }

    fn carries_tails(&self) -> bool {
        true
    }

    fn intake(&self) -> Option<Arc<Intake>> {
        Some(self.intake.clone())
    }

    fn reopened(&mut self) -> u64 {
        core::mem::take(&mut self.reopened)
    }
}

#[derive(Debug)]
struct Outgoing {
    socket: OwnedFd,
    mtu: usize,
    batch: Batch,
    /// How often the kernel has dropped the first frame of the batch.
    attempts: u32,
    lost: u64,
}

impl Outgoing {
    fn open(interface: &Interface) -> Result<Self, InterfaceError> {
        let socket = interface.packet_socket()?;
        // Without the capability for more, the kernel gives the default size.
        let _ = sockopt::set_socket_send_buffer_size_force(&socket, SOCKET_BYTES);
        interface::set_packet_option(socket.as_fd(), libc::PACKET_VNET_HDR, &1_u32)
            .map_err(|source| interface.error("open a socket on", source))?;
        Ok(Self { socket, mtu: interface.mtu, batch: Batch::new(), attempts: 0, lost: 0 })
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        if pool.tails.size_of(&frame).segments > 0 {
            return self.send_long(frame, pool);
        }
        if self.batch.is_full() {
            self.flush();
        }
        self.batch.push(frame, pool)
    }

    /// Sends a head with its tail, after all earlier frames.
    fn send_long(&mut self, head: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        self.flush();
        if !self.batch.frames().is_empty() {
            return Err(head);
        }
        // The kernel does not compare segments with the MTU.
        let fits = |(_, ip_at)| usize::from(head.len) <= ip_at + self.mtu;
        let tail = pool.tails.of(&head).filter(|_| network_header(head.as_slice()).is_ok_and(fits));
        let message = tail.and_then(|tail| virtio::long_message(&head, tail));
        match message.map(|bytes| past_old_error(|| send(&self.socket, bytes, SendFlags::DONTWAIT)))
        {
            Some(Ok(_)) => {}
            Some(Err(Errno::AGAIN | Errno::INTR)) => return Err(head),
            // After ENOBUFS some segments may have left, so they are not sent again.
            Some(Err(_)) | None => self.lost += 1 + u64::from(pool.tails.size_of(&head).segments),
        }
        pool.give(head);
        Ok(())
    }

    /// Sends the batch until it is empty or the kernel has no room.
    fn flush(&mut self) {
        while !self.batch.frames().is_empty() {
            let (sent, lost) = match past_old_error(|| send_all(&self.socket, self.batch.frames()))
            {
                Ok(sent) => (sent, 0),
                Err(Errno::AGAIN | Errno::INTR) => return,
                Err(Errno::NOBUFS) if self.attempts < ATTEMPTS_MAX => return self.attempts += 1,
                // The frame is too long for the link.
                Err(Errno::NOBUFS | Errno::MSGSIZE) => (0, 1),
                // The interface is down or was removed.
                Err(_) => (0, self.batch.frames().len()),
            };
            self.batch.remove(sent + lost);
            self.lost += lost as u64;
            self.attempts = 0;
        }
    }
}

/// Repeats a call that says the interface is down. A socket says so once after it has come up.
fn past_old_error(send: impl Fn() -> Result<usize, Errno>) -> Result<usize, Errno> {
    match send() {
        Err(Errno::NETDOWN) => send(),
        result => result,
    }
}

/// Sends frames with one system call. Returns how many were sent.
fn send_all(socket: &OwnedFd, frames: &[Frame]) -> Result<usize, Errno> {
    let bytes: ArrayVec<[IoSlice<'_>; 2], BATCH_MAX> =
        frames.iter().map(|frame| [&NO_OFFLOAD, frame.as_slice()].map(IoSlice::new)).collect();
    let mut no_control: [SendAncillaryBuffer<'_, '_, '_>; BATCH_MAX] =
        core::array::from_fn(|_| SendAncillaryBuffer::default());
    let mut messages: ArrayVec<MMsgHdr<'_>, BATCH_MAX> = bytes
        .iter()
        .zip(&mut no_control)
        .map(|(bytes, no_control)| MMsgHdr::new(bytes, no_control))
        .collect();
    sendmmsg(socket, &mut messages, SendFlags::DONTWAIT)
}
