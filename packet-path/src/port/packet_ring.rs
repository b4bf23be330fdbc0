//! The receiving packet socket of a link. The kernel writes frames to a ring, and this code empties
//! it.
//!
//! The ring has format version 2. Version 3 delivers whole blocks, which delays packets on a quiet
//! link by a millisecond.
//!
//! Senders on the same host leave work to a network card that does not exist. They compute
//! checksums only partly, and send many segments as one long frame. The kernel queues a long frame
//! outside the ring, and marks its slot.
//!
//! TCP segments that wait in the ring behind each other are merged into a long frame. The node then
//! decides once and sends once, and the kernel cuts the same segments again. No segment waits for a
//! later one.

use crate::frame::{Burst, FRAME_BYTES, Frame, FramePool};
use crate::packet::headers::ethernet::{TAG_BYTES, TYPE_VLAN};
use crate::packet::long_frame::{HEADERS_MAX, Run};
use crate::port::intake::Intake;
use crate::port::interface::{self, FanoutGroup, Interface, InterfaceError};
use crate::port::long_input::{ADDRESSES_BYTES, LONG_FRAMES_AT_ONCE, LongInput};
use crate::port::next_burst::{self, FRAMES_AHEAD};
use crate::port::ring_watch::RingState;
use crate::port::virtio::{OFFLOAD_BYTES, Offload};
use crate::tail::HEADROOM_BYTES;
use core::mem::offset_of;
use core::sync::atomic::Ordering;
use libc::{
    TP_STATUS_COPY, TP_STATUS_KERNEL, TP_STATUS_USER, TP_STATUS_VLAN_TPID_VALID,
    TP_STATUS_VLAN_VALID, tpacket2_hdr,
};
use nearstate_store::Region;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv, sockopt};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

/// Number of slots in the ring.
const SLOTS: usize = 4096;
/// Length of a slot. It holds a header and an ordinary frame. Jumbo frames are queued outside the
/// ring.
const SLOT_BYTES: usize = 4096;
const BLOCK_BYTES: usize = 1 << 16;
/// Moves the frame in each slot, so that its data is aligned to words.
const RESERVED_BYTES: u32 = 4;
/// Socket buffer for long frames. The kernel doubles it, and then it holds about 1,000 of them.
const SOCKET_BYTES: usize = 32 << 20;

/// What fails if sockets cannot share frames.
const SHARE: &str = "divide the frames among several packet threads (set `pipes = 1`) of";

const _: () = assert!(BLOCK_BYTES.is_multiple_of(SLOT_BYTES));

/// Header of a slot.
struct SlotHeader {
    status: u32,
    /// Number of frame bytes in the slot.
    length: usize,
    /// Length of the frame, which may be more than the slot holds.
    whole_length: usize,
    /// Position of the frame in the ring.
    at: usize,
    /// The VLAN tag, which the kernel stores separately.
    tag: Option<[u8; TAG_BYTES]>,
    offload: Offload,
}

impl SlotHeader {
    /// Whether the slot holds a whole single frame.
    fn is_ordinary(&self) -> bool {
        self.whole_length <= self.length
            && self.offload.segment_bytes == 0
            && self.length + TAG_BYTES <= FRAME_BYTES
    }

    /// Whether the frame may be part of a run with its TCP header at this offset.
    fn may_be_merged(&self, transport: usize) -> bool {
        self.is_ordinary() && self.tag.is_none() && self.offload.vouches_for(transport)
    }
}

/// A packet socket with its ring.
#[derive(Debug)]
pub(super) struct PacketRing {
    pub(super) socket: Arc<OwnedFd>,
    ring: Region,
    /// Number of the next slot to read.
    next: usize,
    /// Whether a whole burst waited in the ring when the current call began.
    has_backlog: bool,
    /// Frames taken from the ring.
    taken: u64,
    /// Long frames for which the socket had no room, since the last report.
    lost: u64,
    /// Whether a queued frame did not belong to its slot. Later ones would not either.
    pub(super) is_out_of_step: bool,
    pub(super) long: LongInput,
}

impl PacketRing {
    pub(super) fn open(intake: &Intake) -> Result<Self, InterfaceError> {
        let interface = &intake.interface;
        let socket = Arc::new(interface.packet_socket()?);
        let failed = |source| interface.error("set up the ring of", source);
        let set = |option, value: u32| {
            interface::set_packet_option(socket.as_fd(), option, &value).map_err(failed)
        };
        set(libc::PACKET_VERSION, libc::tpacket_versions::TPACKET_V2 as u32)?;
        set(libc::PACKET_VNET_HDR, 1)?;
        set(libc::PACKET_RESERVE, RESERVED_BYTES)?;
        set(libc::PACKET_COPY_THRESH, 1)?;
        set(libc::PACKET_IGNORE_OUTGOING, 1)?;
        // Without the capability for more, the kernel gives the default size.
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, SOCKET_BYTES);
        let request = libc::tpacket_req {
            tp_block_size: BLOCK_BYTES as u32,
            tp_block_nr: (SLOTS * SLOT_BYTES / BLOCK_BYTES) as u32,
            tp_frame_size: SLOT_BYTES as u32,
            tp_frame_nr: SLOTS as u32,
        };
        interface::set_packet_option(socket.as_fd(), libc::PACKET_RX_RING, &request)
            .map_err(failed)?;
        let ring = Region::of_kernel(socket.as_fd(), 0, SLOTS * SLOT_BYTES).map_err(failed)?;
        intake.add(&socket).map_err(failed)?;
        interface.make_promiscuous(&socket)?;
        interface.receive_on(&socket)?;
        let long = LongInput::default();
        Ok(Self {
            socket,
            ring,
            next: 0,
            has_backlog: false,
            taken: 0,
            lost: 0,
            is_out_of_step: false,
            long,
        })
    }

    /// Makes a group of sockets that share the frames of the interface.
    pub(super) fn begin_group(&self, interface: &Interface) -> Result<FanoutGroup, InterfaceError> {
        FanoutGroup::begin(self.socket.as_fd()).map_err(|source| interface.error(SHARE, source))
    }

    /// Joins a group of sockets that share the frames of the interface.
    pub(super) fn join(
        &mut self,
        interface: &Interface,
        group: FanoutGroup,
    ) -> Result<(), InterfaceError> {
        group.join(self.socket.as_fd()).map_err(|source| interface.error(SHARE, source))?;
        // Frames that arrived before also went to the other sockets.
        while let Some(header) = self.next_header() {
            if header.status & TP_STATUS_COPY != 0 {
                self.read_queued(&header);
            }
            self.release(&header);
        }
        Ok(())
    }

    /// Adds up to `room` frames to the burst.
    pub(super) fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst, room: usize) {
        let full = burst.len() + room;
        let mut long_frames = 0;
        self.has_backlog = self.status(FRAMES_AHEAD - 1) & TP_STATUS_USER != 0;
        while burst.len() < full && long_frames < LONG_FRAMES_AT_ONCE {
            let has_rest = self.long.has_rest();
            let header = if has_rest { None } else { self.next_header() };
            if header.is_none() && !has_rest {
                return;
            }
            let Some(mut frame) = pool.take() else { return };
            let is_taken = match header {
                Some(header) => self.take(&header, &mut frame, pool),
                None => self.long.take_rest(&mut frame, pool),
            };
            if is_taken {
                long_frames += usize::from(pool.tails.size_of(&frame).segments > 0);
                burst.push(frame);
            } else {
                pool.give(frame);
            }
        }
    }

    /// Returns the number of long frames that were lost since the last call.
    pub(super) fn take_lost(&mut self) -> u64 {
        core::mem::take(&mut self.lost)
    }

    pub(super) fn state(&self) -> RingState {
        RingState { taken: self.taken, is_empty: self.next_header().is_none() }
    }

    /// Returns the position of the slot that lies `ahead` slots after the next one.
    const fn slot_at(&self, ahead: usize) -> usize {
        (self.next + ahead) % SLOTS * SLOT_BYTES
    }

    fn status(&self, ahead: usize) -> u32 {
        let at = self.slot_at(ahead) + offset_of!(tpacket2_hdr, tp_status);
        self.ring.half(at / 4).load(Ordering::Acquire)
    }

    /// Returns the header of the next slot, if the kernel has filled it.
    fn next_header(&self) -> Option<SlotHeader> {
        let status = self.status(0);
        if status & TP_STATUS_USER == 0 {
            return None;
        }
        let slot = self.slot_at(0);
        let half = |field: usize| self.ring.half((slot + field) / 4).load(Ordering::Relaxed);
        // Each field is half a word: position of the frame, and VLAN tag.
        let at = half(offset_of!(tpacket2_hdr, tp_mac)) as u16;
        let tag = (status & TP_STATUS_VLAN_VALID != 0).then(|| {
            let vlan = half(offset_of!(tpacket2_hdr, tp_vlan_tci));
            let is_typed = status & TP_STATUS_VLAN_TPID_VALID != 0;
            let kind = if is_typed { (vlan >> 16) as u16 } else { TYPE_VLAN };
            (u32::from(kind) << 16 | vlan & 0xffff).to_be_bytes()
        });
        let at = slot + usize::from(at);
        let mut offload = [0; OFFLOAD_BYTES];
        self.ring.copy_out(at - OFFLOAD_BYTES, &mut offload);
        let length = half(offset_of!(tpacket2_hdr, tp_snaplen)) as usize;
        let whole_length = half(offset_of!(tpacket2_hdr, tp_len)) as usize;
        Some(SlotHeader { status, length, whole_length, at, tag, offload: Offload::read(offload) })
    }

    /// Returns the next slot to the kernel, and prefetches a slot of the next burst.
    fn release(&mut self, header: &SlotHeader) {
        self.ring.half(self.slot_at(0) / 4).store(TP_STATUS_KERNEL, Ordering::Release);
        if self.has_backlog {
            // The length is in the slot itself. Frames behind each other mostly have the same.
            let bytes = header.at % SLOT_BYTES + header.length;
            next_burst::prefetch(&self.ring, self.slot_at(FRAMES_AHEAD), bytes);
        }
        self.next = (self.next + 1) % SLOTS;
        self.taken += 1;
    }

    /// Takes the frame of the next slot, and those that continue it. Returns `false` if the frame
    /// is lost or refused.
    fn take(&mut self, header: &SlotHeader, frame: &mut Frame, pool: &mut FramePool) -> bool {
        if !header.is_ordinary() {
            let is_taken = self.take_long(header, frame, pool);
            self.release(header);
            return is_taken;
        }
        self.copy(header, frame);
        self.release(header);
        if let Some(run) = Run::begin(frame.as_slice())
            && header.may_be_merged(run.transport)
        {
            self.merge(run, frame, pool);
        }
        true
    }

    /// Copies an ordinary frame, inserts its VLAN tag, and completes the checksum.
    fn copy(&self, header: &SlotHeader, frame: &mut Frame) {
        let &SlotHeader { length, at, tag, offload, .. } = header;
        let moved = if let Some(tag) = tag.filter(|_| length >= ADDRESSES_BYTES) {
            let (addresses, rest) = frame.bytes.split_at_mut(ADDRESSES_BYTES);
            self.ring.copy_out(at, addresses);
            rest[..TAG_BYTES].copy_from_slice(&tag);
            let behind = &mut rest[TAG_BYTES..length - ADDRESSES_BYTES + TAG_BYTES];
            self.ring.copy_out(at + ADDRESSES_BYTES, behind);
            TAG_BYTES
        } else {
            self.ring.copy_out(at, &mut frame.bytes[..length]);
            0
        };
        frame.len = (length + moved) as u16;
        offload.moved(moved).complete_checksum(frame);
    }

    /// Makes the segments that continue a frame its tail.
    fn merge(&mut self, mut run: Run, head: &mut Frame, pool: &mut FramePool) {
        let Some(mut tail) = pool.tails.take() else { return };
        let start = HEADROOM_BYTES + run.header_bytes;
        let mut end = start + run.segment_bytes;
        let mut headers = [0; HEADERS_MAX];
        let headers = &mut headers[..run.header_bytes];
        while !run.is_over()
            && let Some(next) = self.next_header()
            && next.may_be_merged(run.transport)
            && next.length > headers.len()
        {
            self.ring.copy_out(next.at, headers);
            if !run.add(head, headers, next.length) {
                break;
            }
            let payload = &mut tail.bytes[end..][..next.length - headers.len()];
            self.ring.copy_out(next.at + headers.len(), payload);
            end += payload.len();
            self.release(&next);
        }
        if end == start + run.segment_bytes {
            return pool.tails.give(tail);
        }
        let first = &head.as_slice()[run.header_bytes..];
        tail.bytes[start..][..first.len()].copy_from_slice(first);
        (tail.payload, tail.segment_bytes) = (start..end, run.segment_bytes);
        pool.tails.attach(head, tail);
    }

    fn take_long(&mut self, header: &SlotHeader, frame: &mut Frame, pool: &mut FramePool) -> bool {
        if header.whole_length <= header.length {
            self.ring.copy_out(header.at, &mut self.long.room()[OFFLOAD_BYTES..][..header.length]);
        } else if header.status & TP_STATUS_COPY == 0 || !self.read_queued(header) {
            self.lost += 1;
            return false;
        }
        self.long.take_any(header.whole_length, header.offload, header.tag, frame, pool)
    }

    /// Reads the next frame that the kernel has queued outside the ring. Returns whether it is the
    /// frame of this slot.
    fn read_queued(&mut self, header: &SlotHeader) -> bool {
        let room = self.long.room_for(header.whole_length);
        let length = loop {
            match recv(&self.socket, &mut *room, RecvFlags::DONTWAIT | RecvFlags::TRUNC) {
                // The kernel reports once that the interface went down, and keeps the frame queued.
                Err(Errno::NETDOWN | Errno::INTR) => {}
                taken => break taken.map(|(_, length)| length),
            }
        };
        self.is_out_of_step |= length != Ok(OFFLOAD_BYTES + header.whole_length);
        !self.is_out_of_step
    }
}
