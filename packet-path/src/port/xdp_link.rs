//! A link that uses XDP sockets (AF_XDP), which bypass the kernel's network stack.
//!
//! Each receive queue of the interface has its own socket and memory. The memory is divided into
//! chunks that hold one frame each. Chunks pass between this code and the kernel through four
//! rings: *fill* (free chunks for received frames), *receive* (received frames), *transmit* (frames
//! to send) and *completion* (sent frames). In zero-copy mode the driver uses the chunks directly;
//! otherwise the kernel copies the frames.
//!
//! The kernel receives no frames of the interface while the node runs, so do not use it for a
//! remote shell. This code completes checksums that senders on this host have left to a card. Long
//! frames with several segments do not arrive here, if the program runs in the interface's driver.
//! Otherwise the kernel merges segments before, and they are lost. XDP does not show VLAN tags that
//! a card or a virtual link stores separately. Turn that off with `rxvlan off` on the interface and
//! `txvlan off` on its peer.

use crate::frame::{Burst, FRAME_BYTES, Frame, FramePool};
use crate::packet::headers::ethernet::{HEADER_BYTES, TAG_BYTES, VLAN_TAGS_MAX};
use crate::packet::offload;
use crate::port::NewQueues;
use crate::port::interface::{Interface, InterfaceError};
use crate::port::link::Link;
use crate::port::link_watch::{DropCounters, LinkState, Watched};
use crate::port::next_burst::{self, FRAMES_AHEAD};
use crate::port::queue_watch::QueueWatch;
use crate::port::redirect::{Redirect, XdpMode};
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use nearstate_store::Region;
use rustix::io::Errno;
use rustix::net::xdp::{
    self, SocketAddrXdp, SocketAddrXdpFlags, XdpOptionsFlags, XdpRingFlags, XdpRingOffset,
    XdpUmemReg, XdpUmemRegFlags,
};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, send, socket_with,
    sockopt,
};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

/// Maximum number of receive queues of an interface.
pub(super) const QUEUES_MAX: usize = 1024;
/// Number of queues with chunks for frames to send. Each packet thread needs one of them.
const SENDING_QUEUES: u32 = 16;
/// Size of the transmit and completion rings.
const SEND_RING_SIZE: u32 = 1024;
/// Size of the fill and receive rings of the first queues. On a busy host the node may wait for a
/// processor, and the rings must hold all frames that arrive meanwhile. TCP senders that repeatedly
/// lose whole bursts end up with timeouts of many seconds.
const FIRST_RECEIVE_RING_SIZE: u32 = 4096;
/// Number of these queues.
const FIRST_QUEUES: u32 = 4;
/// Size of the fill and receive rings of every other queue. A card with many queues distributes the
/// frames.
const RECEIVE_RING_SIZE: u32 = 1024;
/// Length of a chunk: the kernel's headroom and a frame.
const CHUNK_BYTES: usize = 4096;
/// Bytes that the kernel reserves before each frame.
const HEADROOM_BYTES: usize = 256;
/// Longest IP packet that fits into a chunk.
pub(super) const MTU_MAX: usize =
    CHUNK_BYTES - HEADROOM_BYTES - HEADER_BYTES - VLAN_TAGS_MAX * TAG_BYTES;

/// An interface with XDP sockets.
#[derive(Debug)]
pub(super) struct XdpLink {
    interface: Interface,
    queues: Vec<Queue>,
    /// Delivers queues that are added later. Only the first link of an interface has it.
    watch: Option<QueueWatch<Queue>>,
    /// The queue to receive from next.
    next_queue: usize,
    is_down: bool,
    redirect: Arc<Redirect>,
    /// Keeps the interface promiscuous.
    _promiscuous: Arc<OwnedFd>,
}

impl XdpLink {
    pub(super) fn open(interface: Interface) -> Result<Self, InterfaceError> {
        if interface.mtu > MTU_MAX {
            return Err(InterfaceError::XdpMtu { name: interface.name, mtu: interface.mtu });
        }
        let failed = |source: io::Error| match source.raw_os_error() {
            Some(libc::ENOBUFS) => InterfaceError::LockedMemory(interface.name.clone()),
            _ => interface.error("open an XDP socket on", source),
        };
        let promiscuous = interface.packet_socket()?;
        interface.make_promiscuous(&promiscuous)?;
        if interface.receive_queues().is_some_and(|queues| queues > QUEUES_MAX) {
            return Err(InterfaceError::Queues(interface.name));
        }
        // The map has room for the queues that may be added later.
        let queues_max = interface.receive_queues_max()?.clamp(1, QUEUES_MAX);
        let redirect = Redirect::attach(&interface, queues_max as u32)?;
        // A bond runs the program in its members, and a socket refuses frames of other interfaces.
        // In generic mode the program runs after the frames have reached the interface itself.
        if redirect.mode == XdpMode::Native && interface.is_stacked()? {
            return Err(InterfaceError::Stacked(interface.name));
        }
        let mut queues = Vec::new();
        // The kernel refuses a socket for a queue that does not exist.
        while queues.len() < queues_max {
            match Queue::open(&interface, queues.len() as u32, redirect.mode) {
                Ok(queue) => queues.push(queue),
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) && !queues.is_empty() => {
                    break;
                }
                Err(error) => return Err(failed(error)),
            }
        }
        for (queue, number) in queues.iter().zip(0..) {
            redirect.set(number, &queue.socket).map_err(failed)?;
        }
        let zero_copy = queues.iter().all(|queue| queue.is_zero_copy);
        let in_driver = redirect.mode == XdpMode::Native;
        let name = &interface.name;
        let queues_used = queues.len();
        tracing::info!(
            interface = name,
            queues = queues_used,
            zero_copy,
            in_driver,
            "XDP sockets opened"
        );
        let redirect = Arc::new(redirect);
        let _promiscuous = Arc::new(promiscuous);
        Ok(Self {
            interface,
            queues,
            watch: None,
            next_queue: 0,
            is_down: false,
            redirect,
            _promiscuous,
        })
    }

    /// Whether the XDP program runs in the interface's driver.
    pub(super) fn is_in_driver(&self) -> bool {
        self.redirect.mode == XdpMode::Native
    }

    /// Returns this link, and warns if it loses frames.
    pub(super) fn or_warn(self) -> Self {
        if !self.is_in_driver() {
            let interface = &self.interface.name;
            tracing::warn!(
                interface,
                "the driver of this interface cannot run XDP programs. The kernel then merges TCP \
                 segments before the node gets them, and merged ones are lost: use `kind = \
                 \"af-packet\"`, or run `ethtool -K {interface} gro off`, also for the \
                 interfaces below this one"
            );
        }
        self
    }

    /// Returns the largest number of links that the queues can be dealt to.
    pub(super) fn links_max(&self) -> usize {
        self.queues.len().min(SENDING_QUEUES as usize)
    }

    /// Returns how to watch the interface.
    pub(super) fn watched(&self) -> Watched {
        // In copy mode drivers also count the frames that a socket has refused and counted.
        let is_zero_copy = self.queues.iter().all(|queue| queue.is_zero_copy);
        let drops = if is_zero_copy { DropCounters::Received } else { DropCounters::Missed };
        Watched::of_kernel(&self.interface, MTU_MAX, drops)
    }

    /// Deals the queues out to several links, at most one for each queue. The card chooses the
    /// queue of a packet by its flow.
    pub(super) fn deal(mut self, links: usize) -> Vec<Self> {
        assert!(links <= self.links_max(), "each link needs a queue");
        let mut watch = self.watch_queues();
        let mut all: Vec<Vec<Queue>> = (0..links).map(|_| Vec::new()).collect();
        for (at, queue) in self.queues.drain(..).enumerate() {
            all[at % links].push(queue);
        }
        let link = |queues| Self {
            interface: self.interface.clone(),
            queues,
            watch: watch.take(),
            next_queue: 0,
            is_down: false,
            redirect: self.redirect.clone(),
            _promiscuous: self._promiscuous.clone(),
        };
        all.into_iter().map(link).collect()
    }

    fn watch_queues(&self) -> Option<QueueWatch<Queue>> {
        // The program must leave the interface as soon as the links end.
        let interface = self.interface.clone();
        let redirect = Arc::downgrade(&self.redirect);
        QueueWatch::start(self.interface.clone(), self.queues.len(), move |number| {
            if number as usize >= QUEUES_MAX {
                return Err(io::Error::other(format!("a node serves {QUEUES_MAX} queues")));
            }
            let redirect = redirect.upgrade().ok_or(io::ErrorKind::NotConnected)?;
            let queue = Queue::open(&interface, number, redirect.mode)?;
            redirect.set(number, &queue.socket).map(|()| queue)
        })
    }
}

impl Link for XdpLink {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst, room: usize) {
        let full = burst.len() + room;
        // The next call begins where this one ends, so that a flooded queue starves no other.
        for _ in 0..self.queues.len() {
            if burst.len() == full {
                return;
            }
            self.queues[self.next_queue].receive(pool, burst, full - burst.len());
            self.next_queue += 1;
            if self.next_queue == self.queues.len() {
                self.next_queue = 0;
            }
        }
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        // The ring would keep a frame until the link returns. A frame is longer than a chunk if the
        // other link has a larger MTU, and no router has fragmented the packet.
        if self.is_down || usize::from(frame.len) > CHUNK_BYTES {
            self.queues[0].unsent += 1;
            pool.give(frame);
            return Ok(());
        }
        // All queues send through the same interface, so one is enough.
        self.queues[0].send(frame, pool)
    }

    fn flush(&mut self) {
        self.queues[0].flush();
    }

    fn is_behind(&self) -> bool {
        let transmit = &self.queues[0].transmit;
        !self.is_down && transmit.is_pending() && transmit.needs_wakeup()
    }

    fn descriptor(&self, at: usize) -> Option<BorrowedFd<'_>> {
        Some(self.queues.get(at)?.socket.as_fd())
    }

    fn follow(&mut self, state: LinkState) {
        self.is_down = state.is_down;
    }

    fn count_new_queues(&mut self, count: &mut NewQueues) {
        for queue in self.watch.iter().flat_map(QueueWatch::added) {
            count.added += 1;
            count.undrained += u64::from(queue.is_none());
            self.queues.extend(queue);
        }
    }

    fn lost(&mut self) -> u64 {
        self.queues.iter_mut().map(Queue::lost).sum()
    }

    fn empty_fill_rings(&mut self) -> u64 {
        self.queues.iter_mut().map(Queue::empty_fill_rings).sum()
    }
}

/// A ring that this code shares with the kernel. Cursors only rise. One side adds entries, the
/// other removes them.
#[derive(Debug)]
struct Ring {
    map: Region,
    offsets: XdpRingOffset,
    /// Number of words in an entry.
    entry_words: usize,
    /// Number of entries, a power of two.
    size: u32,
    /// This code's cursor.
    own_cursor: u32,
    /// Last known cursor of the kernel.
    kernel_cursor: u32,
}

impl Ring {
    /// Maps the ring at offset `at`, with `size` entries of `entry_words` words.
    fn map(
        socket: &OwnedFd,
        at: u64,
        offsets: XdpRingOffset,
        size: u32,
        entry_words: usize,
    ) -> io::Result<Self> {
        let bytes = offsets.desc as usize + size as usize * entry_words * 8;
        let map = Region::of_kernel(socket.as_fd(), at, bytes)?;
        Ok(Self { map, offsets, entry_words, size, own_cursor: 0, kernel_cursor: 0 })
    }

    fn cursor(&self, at: u64) -> &AtomicU32 {
        self.map.half(at as usize / 4)
    }

    /// Returns a word of the entry at this code's cursor.
    fn word(&self, word: usize) -> &AtomicU64 {
        self.word_at(self.own_cursor, word)
    }

    fn word_at(&self, cursor: u32, word: usize) -> &AtomicU64 {
        let place = (cursor & (self.size - 1)) as usize * self.entry_words;
        &self.map.words()[self.offsets.desc as usize / 8 + place + word]
    }

    /// Returns address and length of the frame `ahead` entries after the cursor of a receive ring,
    /// if the kernel has added it.
    fn frame(&self, ahead: u32) -> Option<(usize, usize)> {
        let cursor = self.own_cursor.wrapping_add(ahead);
        let word = |word| self.word_at(cursor, word).load(Ordering::Relaxed);
        // A frame longer than a buffer is truncated.
        (ahead < self.kernel_cursor.wrapping_sub(self.own_cursor))
            .then(|| (word(0) as usize, (word(1) as u32 as usize).min(FRAME_BYTES)))
    }

    /// Whether the ring has room for another entry.
    fn has_room(&mut self) -> bool {
        if self.own_cursor.wrapping_sub(self.kernel_cursor) < self.size {
            return true;
        }
        self.kernel_cursor = self.cursor(self.offsets.consumer).load(Ordering::Acquire);
        self.own_cursor.wrapping_sub(self.kernel_cursor) < self.size
    }

    /// Whether the ring has another entry to read.
    fn has_more(&mut self) -> bool {
        if self.own_cursor == self.kernel_cursor {
            self.kernel_cursor = self.cursor(self.offsets.producer).load(Ordering::Acquire);
        }
        self.own_cursor != self.kernel_cursor
    }

    fn advance(&mut self) {
        self.own_cursor = self.own_cursor.wrapping_add(1);
    }

    /// Makes all added entries visible to the kernel.
    fn publish(&self) {
        self.cursor(self.offsets.producer).store(self.own_cursor, Ordering::Release);
    }

    /// Returns all entries that were read to the kernel.
    fn release(&self) {
        self.cursor(self.offsets.consumer).store(self.own_cursor, Ordering::Release);
    }

    /// Whether the kernel needs a system call to process new entries.
    fn needs_wakeup(&self) -> bool {
        let flags = self.offsets.flags.map(|at| self.cursor(at).load(Ordering::Relaxed));
        flags.is_none_or(|flags| flags & XdpRingFlags::XDP_RING_NEED_WAKEUP.bits() != 0)
    }

    /// Whether the kernel has not yet read all entries.
    fn is_pending(&self) -> bool {
        self.cursor(self.offsets.consumer).load(Ordering::Acquire) != self.own_cursor
    }
}

/// Returns the flags to bind a socket. In generic mode the kernel must copy the frames: some
/// drivers accept zero-copy sockets without a native program, but then never send.
fn bind_flags(mode: XdpMode) -> SocketAddrXdpFlags {
    match mode {
        XdpMode::Native => SocketAddrXdpFlags::XDP_USE_NEED_WAKEUP,
        XdpMode::Generic => SocketAddrXdpFlags::XDP_USE_NEED_WAKEUP | SocketAddrXdpFlags::XDP_COPY,
    }
}

/// The socket of a receive queue, with its memory and rings.
#[derive(Debug)]
struct Queue {
    socket: OwnedFd,
    memory: Region,
    fill: Ring,
    receive: Ring,
    transmit: Ring,
    completion: Ring,
    /// Offsets of the free chunks for frames to send.
    free: Vec<u64>,
    /// Whether the driver uses the chunks directly.
    is_zero_copy: bool,
    lost_before: u64,
    empty_before: u64,
    /// Frames that could not be sent, since the last report.
    unsent: u64,
}

impl Queue {
    fn open(interface: &Interface, number: u32, mode: XdpMode) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC;
        let socket = socket_with(AddressFamily::XDP, SocketType::RAW, flags, None)?;
        let received =
            if number < FIRST_QUEUES { FIRST_RECEIVE_RING_SIZE } else { RECEIVE_RING_SIZE };
        let sent = if number < SENDING_QUEUES { SEND_RING_SIZE } else { 0 };
        // The memory holds first the chunks for received frames, then those for frames to send.
        let bytes = (received + sent) as usize * CHUNK_BYTES;
        let memory = Region::anonymous(bytes).map_err(io::Error::other)?;
        let chunks = XdpUmemReg {
            addr: memory.address(),
            len: bytes as u64,
            chunk_size: CHUNK_BYTES as u32,
            headroom: 0,
            flags: XdpUmemRegFlags::empty(),
            tx_metadata_len: 0,
        };
        sockopt::set_xdp_umem_reg(&socket, chunks)?;
        sockopt::set_xdp_umem_fill_ring_size(&socket, received)?;
        sockopt::set_xdp_umem_completion_ring_size(&socket, SEND_RING_SIZE)?;
        sockopt::set_xdp_rx_ring_size(&socket, received)?;
        sockopt::set_xdp_tx_ring_size(&socket, SEND_RING_SIZE)?;
        let offsets = sockopt::xdp_mmap_offsets(&socket)?;
        let mut queue = Self {
            fill: Ring::map(&socket, xdp::XDP_UMEM_PGOFF_FILL_RING, offsets.fr, received, 1)?,
            receive: Ring::map(&socket, xdp::XDP_PGOFF_RX_RING, offsets.rx, received, 2)?,
            transmit: Ring::map(&socket, xdp::XDP_PGOFF_TX_RING, offsets.tx, SEND_RING_SIZE, 2)?,
            completion: Ring::map(
                &socket,
                xdp::XDP_UMEM_PGOFF_COMPLETION_RING,
                offsets.cr,
                SEND_RING_SIZE,
                1,
            )?,
            free: (u64::from(received)..u64::from(received + sent))
                .map(|chunk| chunk * CHUNK_BYTES as u64)
                .collect(),
            socket,
            memory,
            is_zero_copy: false,
            lost_before: 0,
            empty_before: 0,
            unsent: 0,
        };
        for chunk in 0..u64::from(received) {
            queue.add_to_fill(chunk * CHUNK_BYTES as u64);
        }
        queue.fill.publish();
        bind(&queue.socket, &SocketAddrXdp::new(bind_flags(mode), interface.index, number))?;
        let options = sockopt::xdp_options(&queue.socket);
        queue.is_zero_copy =
            options.is_ok_and(|flags| flags.contains(XdpOptionsFlags::XDP_OPTIONS_ZEROCOPY));
        Ok(queue)
    }

    /// Adds a chunk for received frames to the fill ring, which has room for all of them.
    fn add_to_fill(&mut self, address: u64) {
        self.fill.word(0).store(address, Ordering::Relaxed);
        self.fill.advance();
    }

    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst, room: usize) {
        let before = burst.len();
        while burst.len() < before + room
            && self.receive.has_more()
            && let Some((address, length)) = self.receive.frame(0)
        {
            let Some(mut frame) = pool.take() else { break };
            if let Some((address, length)) = self.receive.frame(FRAMES_AHEAD as u32) {
                next_burst::prefetch(&self.memory, address, length);
            }
            self.memory.copy_out(address, &mut frame.bytes[..length]);
            frame.len = length as u16;
            offload::complete_partial_checksum(frame.as_mut_slice());
            burst.push(frame);
            self.receive.advance();
            self.add_to_fill((address - address % CHUNK_BYTES) as u64);
        }
        if burst.len() > before {
            self.receive.release();
            self.fill.publish();
            if self.fill.needs_wakeup() {
                // This call only tells the kernel about the new chunks.
                let _ = recv(&self.socket, &mut [0; 0], RecvFlags::DONTWAIT);
            }
        }
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        if self.free.is_empty() {
            while self.completion.has_more() {
                self.free.push(self.completion.word(0).load(Ordering::Relaxed));
                self.completion.advance();
            }
            self.completion.release();
        }
        if !self.transmit.has_room() {
            return Err(frame);
        }
        let Some(address) = self.free.pop() else { return Err(frame) };
        self.memory.copy_in(address as usize, frame.as_slice());
        self.transmit.word(0).store(address, Ordering::Relaxed);
        self.transmit.word(1).store(frame.len.into(), Ordering::Relaxed);
        self.transmit.advance();
        pool.give(frame);
        Ok(())
    }

    /// Makes the kernel send all frames in the transmit ring.
    fn flush(&mut self) {
        self.transmit.publish();
        // In copy mode the kernel sends at most 32 frames per call. Otherwise a call only wakes the
        // driver, and some drivers ask for that all the time.
        let calls = if self.is_zero_copy { 1 } else { SEND_RING_SIZE / 32 };
        for _ in 0..calls {
            if !self.transmit.needs_wakeup() || !self.transmit.is_pending() {
                return;
            }
            match send(&self.socket, &[], SendFlags::DONTWAIT) {
                Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {}
                // The next flush continues, also after the interface was down.
                Err(_) => return,
            }
        }
    }

    /// Returns how many frames were lost since the last call, because the rings were full or a
    /// frame could not be sent.
    fn lost(&mut self) -> u64 {
        let unsent = core::mem::take(&mut self.unsent);
        let Ok(counts) = sockopt::xdp_statistics(&self.socket) else { return unsent };
        let lost = counts.rx_dropped + counts.rx_ring_full.unwrap_or(0);
        unsent + lost.saturating_sub(core::mem::replace(&mut self.lost_before, lost))
    }

    /// Returns how often the kernel found the fill ring empty since the last call.
    fn empty_fill_rings(&mut self) -> u64 {
        let Ok(counts) = sockopt::xdp_statistics(&self.socket) else { return 0 };
        let empty = counts.rx_fill_ring_empty_descs.unwrap_or(0);
        empty.saturating_sub(core::mem::replace(&mut self.empty_before, empty))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ring_shows_frames_ahead_only_after_the_kernel_has_added_them() {
        let offsets = XdpRingOffset { producer: 0, consumer: 64, desc: 128, flags: None };
        let map = Region::anonymous(4096).unwrap();
        let first = u32::MAX - 1;
        let mut ring =
            Ring { map, offsets, entry_words: 2, size: 8, own_cursor: first, kernel_cursor: first };
        for number in 0..3 {
            let cursor = first.wrapping_add(number);
            ring.word_at(cursor, 0).store(u64::from(number) * 4096, Ordering::Relaxed);
            ring.word_at(cursor, 1).store(u64::from(number) + 60, Ordering::Relaxed);
        }
        ring.publish();
        assert!(!ring.has_more() && ring.frame(0).is_none());
        ring.cursor(offsets.producer).store(first.wrapping_add(3), Ordering::Release);
        assert!(ring.has_more());
        let frames = [0, 2, 3].map(|ahead| ring.frame(ahead));
        assert_eq!(frames, [Some((0, 60)), Some((8192, 62)), None]);
    }

    #[test]
    fn the_kernel_copies_frames_in_generic_mode() {
        assert!(bind_flags(XdpMode::Generic).contains(SocketAddrXdpFlags::XDP_COPY));
        assert!(!bind_flags(XdpMode::Native).contains(SocketAddrXdpFlags::XDP_COPY));
    }
}
