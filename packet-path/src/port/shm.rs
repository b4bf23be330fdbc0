//! A port in a shared memory file. Another process exchanges frames with the node through it,
//! without any privilege.
//!
//! The node creates the file ([`ShmPort`]), and the other process opens it ([`ShmPeer`]). The file
//! has one ring for each direction, each with one producer and one consumer. A slot holds a
//! descriptor of two words and a frame. The producer fills slots, publishes them all by writing its
//! cursor, and rings the doorbell of the other end. A descriptor from the node with length 0
//! reports that the frame with its tag was dropped, and why.
//!
//! ```text
//! byte 0      magic, slots        one writer, before the file is used
//!      128    doorbell of the node         256   doorbell of the peer
//!      384    to node: head   512  tail    640   to peer: head   768  tail
//!      1024   slots to the node, then slots to the peer
//! ```
//!
//! Cursors only rise. The number of a slot is the cursor modulo the number of slots.
//!
//! Neither end trusts what the other has written. It takes an impossible cursor as an empty or full
//! ring, checks lengths against the slot, and masks indexes. So the worst that the other end can do
//! is to send wrong frames.

use crate::frame::{Burst, Frame, FramePool};
use crate::port::Port;
use crate::port::next_burst::FRAMES_AHEAD;
use crate::verdict::DropReason;
use core::sync::atomic::{AtomicU64, Ordering};
use nearstate_placement::Side;
use nearstate_store::{Doorbell, Region, RegionError};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// Maximum number of slots per direction.
pub const SLOTS_MAX: usize = 1 << 16;
/// Default number of slots per direction.
pub const SLOTS_DEFAULT: usize = 1024;

/// First word of the file: "nstport1".
const MAGIC: u64 = u64::from_le_bytes(*b"nstport1");
/// Distance between words that different ends write: two cache lines, because processors fetch them
/// in pairs.
const LINE_BYTES: usize = 128;
const WORD_MAGIC: usize = 0;
const WORD_SLOTS: usize = 1;
const BELL_NODE_AT: usize = LINE_BYTES;
const BELL_PEER_AT: usize = 2 * LINE_BYTES;
const CURSORS_TO_NODE_AT: usize = 3 * LINE_BYTES;
const CURSORS_TO_PEER_AT: usize = 5 * LINE_BYTES;
const SLOTS_AT: usize = 1024;
/// Length of a descriptor: the tag, and a word with length, side and drop reason.
const DESCRIPTOR_BYTES: usize = 16;
/// Longest frame that fits into a slot. Processes that use this port send frames of the usual MTU.
pub const SLOT_FRAME_BYTES: usize = 2048;
const SLOT_BYTES: usize = DESCRIPTOR_BYTES + SLOT_FRAME_BYTES;

const _: () = assert!(CURSORS_TO_PEER_AT + 2 * LINE_BYTES <= SLOTS_AT);
const _: () = assert!(SLOT_BYTES.is_multiple_of(8));

/// Returns the file of a node's packet thread, counted from 0. The first has the configured path.
#[must_use]
pub fn path_of_pipe(path: &Path, pipe: usize) -> PathBuf {
    if pipe == 0 {
        return path.to_owned();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{pipe}"));
    name.into()
}

/// Why a shared port cannot be created or opened.
#[derive(Debug, Error)]
pub enum ShmError {
    /// The number of slots is invalid.
    #[error("a shared port cannot have {0} slots: use a power of two up to {SLOTS_MAX}")]
    Slots(usize),
    /// The file cannot be created or opened.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// The file is no port, or the node has not finished creating it.
    #[error(
        "the file is not a packet port of this version, or its node has not finished creating it"
    )]
    NotAPort,
}

/// Why a frame cannot be pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PushError {
    /// All slots are in use until the node receives some frames.
    #[error("the port is full: wait until the node has received some frames")]
    Full,
    /// The frame is longer than a slot.
    #[error("a frame of {0} bytes does not fit: a slot takes {SLOT_FRAME_BYTES}")]
    TooLong(usize),
}

/// Descriptor before a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Descriptor {
    tag: u64,
    len: usize,
    side: Side,
    reason: u8,
}

impl Descriptor {
    fn word(self) -> u64 {
        let side = match self.side {
            Side::Inside => 0,
            Side::Outside => 1,
        };
        self.len as u64 | side << 16 | u64::from(self.reason) << 24
    }

    /// Returns `None` if the length exceeds a slot.
    fn from_words(tag: u64, word: u64) -> Option<Self> {
        let len = (word & 0xffff) as usize;
        let side = if word >> 16 & 1 == 0 { Side::Inside } else { Side::Outside };
        (len <= SLOT_FRAME_BYTES).then_some(Self { tag, len, side, reason: (word >> 24) as u8 })
    }
}

/// The ring of one direction, for both ends.
#[derive(Debug)]
struct Ring {
    region: Arc<Region>,
    cursors_at: usize,
    slots_at: usize,
    slots: u64,
}

impl Ring {
    fn new(region: &Arc<Region>, cursors_at: usize, slots: usize) -> Self {
        let index = usize::from(cursors_at == CURSORS_TO_PEER_AT);
        let slots_at = SLOTS_AT + index * slots * SLOT_BYTES;
        Self { region: region.clone(), cursors_at, slots_at, slots: slots as u64 }
    }

    /// Returns the consumer's cursor.
    fn head(&self) -> &AtomicU64 {
        &self.region.words()[self.cursors_at / 8]
    }

    /// Returns the producer's cursor.
    fn tail(&self) -> &AtomicU64 {
        &self.region.words()[(self.cursors_at + LINE_BYTES) / 8]
    }

    fn slot_at(&self, cursor: u64) -> usize {
        self.slots_at + (cursor & (self.slots - 1)) as usize * SLOT_BYTES
    }

    /// Returns the position of the slot one burst after `cursor`, if it lies before `end`. The
    /// other end may use the slots from there on, and a prefetch would take their lines from it.
    fn slot_ahead(&self, cursor: u64, end: u64) -> Option<usize> {
        let is_own = end.wrapping_sub(cursor) > FRAMES_AHEAD as u64;
        is_own.then(|| self.slot_at(cursor.wrapping_add(FRAMES_AHEAD as u64)))
    }

    /// Prefetches the first two lines of that slot. The processor fetches the others by itself.
    #[inline]
    fn prefetch_ahead(&self, cursor: u64, end: u64) {
        if let Some(at) = self.slot_ahead(cursor, end) {
            self.region.prefetch(at / 8);
            self.region.prefetch(at / 8 + 8);
        }
    }
}

#[derive(Debug)]
struct Producer {
    ring: Ring,
    tail: u64,
    published: u64,
    /// Last known cursor of the consumer. It is read again only when the ring seems full.
    head_seen: u64,
    /// Whether slots were published since the other end's doorbell last rang.
    needs_bell: bool,
}

impl Producer {
    fn new(ring: Ring) -> Self {
        let tail = ring.tail().load(Ordering::Relaxed);
        let head_seen = ring.head().load(Ordering::Acquire);
        Self { ring, tail, published: tail, head_seen, needs_bell: false }
    }

    /// Whether a slot is free. An impossible cursor of the consumer counts as a full ring.
    fn has_room(&mut self) -> bool {
        if self.tail.wrapping_sub(self.head_seen) < self.ring.slots {
            return true;
        }
        // The ring seems full. The consumer can free slots only after all written ones are
        // published.
        self.publish();
        self.head_seen = self.ring.head().load(Ordering::Acquire);
        self.tail.wrapping_sub(self.head_seen) < self.ring.slots
    }

    /// Writes a slot. The consumer sees it after the next [`Producer::publish`]. Returns `false` if
    /// there is no room.
    fn write(&mut self, descriptor: Descriptor, bytes: &[u8]) -> bool {
        debug_assert!(bytes.len() <= SLOT_FRAME_BYTES);
        if !self.has_room() {
            return false;
        }
        self.ring.prefetch_ahead(self.tail, self.head_seen.wrapping_add(self.ring.slots));
        let at = self.ring.slot_at(self.tail);
        let words = self.ring.region.words();
        words[at / 8].store(descriptor.tag, Ordering::Relaxed);
        words[at / 8 + 1].store(descriptor.word(), Ordering::Relaxed);
        self.ring.region.copy_in(at + DESCRIPTOR_BYTES, bytes);
        self.tail = self.tail.wrapping_add(1);
        true
    }

    /// Makes all written slots visible to the consumer.
    fn publish(&mut self) {
        if self.published != self.tail {
            self.ring.tail().store(self.tail, Ordering::Release);
            self.published = self.tail;
            self.needs_bell = true;
        }
    }

    /// Publishes all written slots, and rings the other end's doorbell if there are new ones.
    fn publish_and_ring(&mut self, bell: &Doorbell) {
        self.publish();
        if core::mem::take(&mut self.needs_bell) {
            bell.ring();
        }
    }
}

#[derive(Debug)]
struct Consumer {
    ring: Ring,
    head: u64,
    /// Last known cursor of the producer.
    tail_seen: u64,
}

impl Consumer {
    fn new(ring: Ring) -> Self {
        let head = ring.head().load(Ordering::Relaxed);
        let tail_seen = ring.tail().load(Ordering::Acquire);
        Self { ring, head, tail_seen }
    }

    /// Whether a slot can be read. An impossible cursor of the producer counts as an empty ring.
    fn has_more(&mut self) -> bool {
        if self.tail_seen == self.head {
            self.tail_seen = self.ring.tail().load(Ordering::Acquire);
        }
        let waiting = self.tail_seen.wrapping_sub(self.head);
        if waiting > self.ring.slots {
            self.tail_seen = self.head;
            return false;
        }
        waiting > 0
    }

    /// Reads the next slot's frame into `bytes`. Skips an invalid descriptor and returns `None`.
    /// Call this only after [`Consumer::has_more`].
    fn read(&mut self, bytes: &mut [u8]) -> Option<Descriptor> {
        let at = self.ring.slot_at(self.head);
        let words = self.ring.region.words();
        let tag = words[at / 8].load(Ordering::Relaxed);
        let word = words[at / 8 + 1].load(Ordering::Relaxed);
        self.ring.prefetch_ahead(self.head, self.tail_seen);
        self.head = self.head.wrapping_add(1);
        let descriptor = Descriptor::from_words(tag, word)?;
        self.ring.region.copy_out(at + DESCRIPTOR_BYTES, &mut bytes[..descriptor.len]);
        Some(descriptor)
    }

    /// Releases all slots that were read, so that the producer can use them again.
    fn release(&self) {
        self.ring.head().store(self.head, Ordering::Release);
    }
}

/// The node's end of a shared port.
#[derive(Debug)]
pub struct ShmPort {
    incoming: Consumer,
    outgoing: Producer,
    bell: Arc<Doorbell>,
    peer_bell: Doorbell,
    /// Drop reports that wait for a slot. While there are any, the port receives no frames. So
    /// their number never exceeds the number of frames in the node.
    drops: VecDeque<(u64, DropReason)>,
}

impl ShmPort {
    /// Creates the file. The port removes it when it is dropped. A port that a killed node has left
    /// is replaced. Any other file of that name stays.
    ///
    /// # Errors
    /// If the number of slots is no power of two up to [`SLOTS_MAX`], or the file cannot be
    /// created.
    pub fn create(path: &Path, slots: usize) -> Result<Self, ShmError> {
        if !slots.is_power_of_two() || slots > SLOTS_MAX {
            return Err(ShmError::Slots(slots));
        }
        let bytes = SLOTS_AT + 2 * slots * SLOT_BYTES;
        let region = Arc::new(Region::create_marked(path, bytes, MAGIC)?);
        region.words()[WORD_SLOTS].store(slots as u64, Ordering::Relaxed);
        // The magic word is written last, and the peer reads it first. So the peer sees all earlier
        // words.
        region.words()[WORD_MAGIC].store(MAGIC, Ordering::Release);
        Ok(Self {
            incoming: Consumer::new(Ring::new(&region, CURSORS_TO_NODE_AT, slots)),
            outgoing: Producer::new(Ring::new(&region, CURSORS_TO_PEER_AT, slots)),
            bell: Arc::new(Doorbell::in_region(region.clone(), BELL_NODE_AT / 4)),
            peer_bell: Doorbell::in_region(region, BELL_PEER_AT / 4),
            drops: VecDeque::with_capacity(slots),
        })
    }

    fn write_drops(&mut self) {
        while let Some((tag, reason)) = self.drops.front().copied() {
            let descriptor = Descriptor { tag, len: 0, side: Side::Inside, reason: reason as u8 };
            if !self.outgoing.write(descriptor, &[]) {
                return;
            }
            self.drops.pop_front();
        }
    }
}

impl Port for ShmPort {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
        if !self.drops.is_empty() {
            self.flush();
            if !self.drops.is_empty() {
                return 0;
            }
        }
        let before = burst.len();
        while !burst.is_full() && self.incoming.has_more() {
            let Some(mut frame) = pool.take() else { break };
            match self.incoming.read(&mut frame.bytes[..]) {
                Some(descriptor) => {
                    frame.len = descriptor.len as u16;
                    frame.side = descriptor.side;
                    frame.tag = descriptor.tag;
                    burst.push(frame);
                }
                None => pool.give(frame),
            }
        }
        self.incoming.release();
        burst.len() - before
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        debug_assert!(frame.len > 0, "the peer would take an empty frame for a drop report");
        if usize::from(frame.len) > SLOT_FRAME_BYTES {
            // A translation has made the frame longer than a slot.
            self.report_drop(frame.tag, DropReason::FrameTooLong);
            pool.give(frame);
            return Ok(());
        }
        let descriptor =
            Descriptor { tag: frame.tag, len: usize::from(frame.len), side: frame.side, reason: 0 };
        if !self.outgoing.write(descriptor, frame.as_slice()) {
            return Err(frame);
        }
        pool.give(frame);
        Ok(())
    }

    fn flush(&mut self) {
        self.write_drops();
        self.outgoing.publish_and_ring(&self.peer_bell);
    }

    fn report_drop(&mut self, tag: u64, reason: DropReason) {
        self.drops.push_back((tag, reason));
        self.write_drops();
    }

    fn bell(&self) -> Option<Arc<Doorbell>> {
        Some(self.bell.clone())
    }
}

/// A frame or a drop report from the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShmEvent<'a> {
    /// The node has sent a frame.
    Packet {
        /// The side that the frame left on.
        side: Side,
        /// The tag that the frame was pushed with.
        tag: u64,
        /// The bytes of the frame as the node sent it.
        bytes: &'a [u8],
    },
    /// The node has dropped a frame.
    Dropped {
        /// The tag that the frame was pushed with.
        tag: u64,
        /// The reason for the drop.
        reason: DropReason,
    },
}

/// The other process's end of a shared port.
#[derive(Debug)]
pub struct ShmPeer {
    incoming: Consumer,
    outgoing: Producer,
    bell: Arc<Doorbell>,
    node_bell: Doorbell,
    buffer: Box<[u8; SLOT_FRAME_BYTES]>,
}

impl ShmPeer {
    /// Opens the file that a node has created. A file may have only one peer.
    ///
    /// # Errors
    /// If the file does not exist, or is no port of this version.
    pub fn open(path: &Path) -> Result<Self, ShmError> {
        Self::over(Arc::new(Region::open_shared(path)?))
    }

    /// Opens a port in memory that a node has initialized.
    ///
    /// # Errors
    /// If the memory holds no port of this version.
    pub fn over(region: Arc<Region>) -> Result<Self, ShmError> {
        if region.len_bytes() < SLOTS_AT
            || region.words()[WORD_MAGIC].load(Ordering::Acquire) != MAGIC
        {
            return Err(ShmError::NotAPort);
        }
        let slots = region.words()[WORD_SLOTS].load(Ordering::Relaxed);
        let slots = usize::try_from(slots).map_err(|_| ShmError::NotAPort)?;
        if !slots.is_power_of_two()
            || slots > SLOTS_MAX
            || region.len_bytes() < SLOTS_AT + 2 * slots * SLOT_BYTES
        {
            return Err(ShmError::NotAPort);
        }
        Ok(Self {
            incoming: Consumer::new(Ring::new(&region, CURSORS_TO_PEER_AT, slots)),
            outgoing: Producer::new(Ring::new(&region, CURSORS_TO_NODE_AT, slots)),
            bell: Arc::new(Doorbell::in_region(region.clone(), BELL_PEER_AT / 4)),
            node_bell: Doorbell::in_region(region, BELL_NODE_AT / 4),
            buffer: Box::new([0; SLOT_FRAME_BYTES]),
        })
    }

    /// Writes a frame that the node will receive on `side`. The node sees it after
    /// [`ShmPeer::flush`].
    ///
    /// # Errors
    /// If no slot is free, or the frame is longer than a slot.
    pub fn push(&mut self, side: Side, tag: u64, bytes: &[u8]) -> Result<(), PushError> {
        if bytes.len() > SLOT_FRAME_BYTES {
            return Err(PushError::TooLong(bytes.len()));
        }
        let descriptor = Descriptor { tag, len: bytes.len(), side, reason: 0 };
        if self.outgoing.write(descriptor, bytes) { Ok(()) } else { Err(PushError::Full) }
    }

    /// Makes all pushed frames visible, and wakes the node.
    pub fn flush(&mut self) {
        self.outgoing.publish_and_ring(&self.node_bell);
    }

    /// Returns the next frame or drop report from the node, if there is one.
    pub fn pop(&mut self) -> Option<ShmEvent<'_>> {
        loop {
            if !self.incoming.has_more() {
                return None;
            }
            let descriptor = self.incoming.read(&mut self.buffer[..]);
            self.incoming.release();
            let Some(Descriptor { tag, len, side, reason }) = descriptor else { continue };
            if len > 0 {
                return Some(ShmEvent::Packet { side, tag, bytes: &self.buffer[..len] });
            }
            if let Some(reason) = DropReason::ALL.get(usize::from(reason)) {
                return Some(ShmEvent::Dropped { tag, reason: *reason });
            }
        }
    }

    /// Returns the doorbell that the node rings when it has sent frames or drop reports.
    #[must_use]
    pub fn bell(&self) -> Arc<Doorbell> {
        self.bell.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    fn ends(slots: usize) -> (tempfile::TempDir, ShmPort, ShmPeer) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("port");
        let port = ShmPort::create(&path, slots).unwrap();
        let peer = ShmPeer::open(&path).unwrap();
        (dir, port, peer)
    }

    #[test]
    fn frames_and_drop_reports_reach_the_other_end() {
        let (_dir, mut port, mut peer) = ends(4);
        let mut pool = FramePool::new(8);
        let mut burst = Burst::new();
        peer.push(Side::Inside, 7, b"to drop").unwrap();
        peer.push(Side::Outside, 8, b"to send").unwrap();
        assert_eq!(port.receive(&mut pool, &mut burst), 0, "not flushed yet");
        peer.flush();
        assert_eq!(port.receive(&mut pool, &mut burst), 2);
        let mut second = burst.pop().unwrap();
        let first = burst.pop().unwrap();
        assert_eq!((first.tag, first.side, first.as_slice()), (7, Side::Inside, &b"to drop"[..]));
        assert_eq!(second.side, Side::Outside);
        pool.give(first);
        port.report_drop(7, DropReason::RuleDenied);
        second.side = Side::Inside;
        port.send(second, &mut pool).unwrap();
        assert_eq!(peer.pop(), None, "not flushed yet");
        port.flush();
        assert_eq!(peer.pop(), Some(ShmEvent::Dropped { tag: 7, reason: DropReason::RuleDenied }));
        assert_eq!(
            peer.pop(),
            Some(ShmEvent::Packet { side: Side::Inside, tag: 8, bytes: b"to send" })
        );
        assert_eq!(peer.pop(), None);
        assert_eq!(pool.free(), 8);
    }

    #[test]
    fn a_slot_is_prefetched_only_if_the_other_end_does_not_use_it() {
        let (_dir, port, _peer) = ends(64);
        let ring = &port.incoming.ring;
        let burst = FRAMES_AHEAD as u64;
        for cursor in [0, 40, u64::MAX - 3] {
            let after = |slots| cursor.wrapping_add(slots);
            assert_eq!(ring.slot_ahead(cursor, after(burst)), None);
            assert_eq!(ring.slot_ahead(cursor, after(burst + 1)), Some(ring.slot_at(after(burst))));
        }
    }

    #[test]
    fn a_full_ring_refuses_frames_and_loses_no_drop_report() {
        let (_dir, mut port, mut peer) = ends(2);
        let mut pool = FramePool::new(8);
        let mut burst = Burst::new();
        peer.push(Side::Inside, 0, b"a").unwrap();
        peer.push(Side::Inside, 1, b"b").unwrap();
        assert_eq!(peer.push(Side::Inside, 2, b"c"), Err(PushError::Full));
        peer.flush();
        port.receive(&mut pool, &mut burst);
        for tag in 0..5 {
            port.report_drop(tag, DropReason::NoState);
        }
        let frame = burst.pop().unwrap();
        let frame = port.send(frame, &mut pool).unwrap_err();
        pool.give(frame);
        peer.push(Side::Inside, 2, b"c").unwrap();
        peer.flush();
        assert_eq!(port.receive(&mut pool, &mut burst), 0, "drop reports are waiting");
        let mut tags = Vec::new();
        for _ in 0..4 {
            port.flush();
            while let Some(ShmEvent::Dropped { tag, .. }) = peer.pop() {
                tags.push(tag);
            }
        }
        assert_eq!(tags, [0, 1, 2, 3, 4]);
        assert_eq!(port.receive(&mut pool, &mut burst), 1);
    }

    #[test]
    fn empty_and_longest_frames_are_received_and_longer_ones_refused() {
        let (_dir, mut port, mut peer) = ends(4);
        let mut pool = FramePool::new(8);
        let mut burst = Burst::new();
        let too_long = peer.push(Side::Inside, 0, &[0; SLOT_FRAME_BYTES + 1]);
        assert_eq!(too_long, Err(PushError::TooLong(SLOT_FRAME_BYTES + 1)));
        peer.push(Side::Inside, 1, &[]).unwrap();
        peer.push(Side::Inside, 2, &[9; SLOT_FRAME_BYTES]).unwrap();
        peer.flush();
        assert_eq!(port.receive(&mut pool, &mut burst), 2);
        assert_eq!((burst[0].len, burst[1].len), (0, SLOT_FRAME_BYTES as u16));
    }

    #[test]
    fn a_frame_that_has_outgrown_its_slot_is_reported_as_dropped() {
        let (_dir, mut port, mut peer) = ends(4);
        let mut pool = FramePool::new(1);
        let mut frame = pool.take().unwrap();
        frame.copy_from(&[1; SLOT_FRAME_BYTES + 1]).unwrap();
        frame.tag = 7;
        port.send(frame, &mut pool).unwrap();
        port.flush();
        assert_eq!(pool.free(), 1);
        let reason = DropReason::FrameTooLong;
        assert_eq!(peer.pop(), Some(ShmEvent::Dropped { tag: 7, reason }));
    }

    #[test]
    fn invalid_words_in_the_file_do_no_harm() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("port");
        let mut port = ShmPort::create(&path, 4).unwrap();
        let mut peer = ShmPeer::open(&path).unwrap();
        let region = Region::open_shared(&path).unwrap();
        let mut pool = FramePool::new(8);
        let mut burst = Burst::new();
        let tail = &region.words()[(CURSORS_TO_NODE_AT + LINE_BYTES) / 8];
        for cursor in [5, u64::MAX, 1 << 40] {
            tail.store(cursor, Ordering::Release);
            assert_eq!(port.receive(&mut pool, &mut burst), 0, "cursor {cursor}");
        }
        // The port skips a descriptor with a length beyond the slot.
        region.words()[SLOTS_AT / 8 + 1].store(0xffff, Ordering::Relaxed);
        tail.store(1, Ordering::Release);
        assert_eq!(port.receive(&mut pool, &mut burst), 0);
        assert_eq!(pool.free(), 8);
        // The peer skips a report with an unknown reason.
        let back = SLOTS_AT + 4 * SLOT_BYTES;
        region.words()[back / 8 + 1].store(255 << 24, Ordering::Relaxed);
        region.words()[(CURSORS_TO_PEER_AT + LINE_BYTES) / 8].store(1, Ordering::Release);
        assert_eq!(peer.pop(), None);
        // A consumer cursor beyond the producer's only makes the ring look full.
        region.words()[CURSORS_TO_PEER_AT / 8].store(1 << 50, Ordering::Release);
        for tag in 0..8 {
            port.report_drop(tag, DropReason::NoState);
        }
        port.flush();
    }

    #[test]
    fn only_a_complete_port_of_this_version_is_opened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("port");
        assert!(matches!(ShmPort::create(&path, 3), Err(ShmError::Slots(3))));
        assert!(matches!(ShmPeer::open(&path), Err(ShmError::Region(RegionError::Missing(_)))));
        let other = Region::create_shared(&path, 4096).unwrap();
        assert!(matches!(ShmPeer::open(&path), Err(ShmError::NotAPort)));
        other.words()[WORD_SLOTS].store(1 << 10, Ordering::Relaxed);
        other.words()[WORD_MAGIC].store(MAGIC, Ordering::Relaxed);
        assert!(
            matches!(ShmPeer::open(&path), Err(ShmError::NotAPort)),
            "the file is too short for its number of slots"
        );
    }

    #[test]
    fn two_threads_exchange_frames_in_order() {
        const FRAMES: u64 = 20_000;
        const LONG: Duration = Duration::from_secs(60);
        let (_dir, mut port, mut peer) = ends(16);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let mut pool = FramePool::new(64);
                let mut burst = Burst::new();
                let bell = port.bell().unwrap();
                let mut waiting: VecDeque<Frame> = VecDeque::new();
                let mut done = 0;
                while done < FRAMES {
                    let seen = bell.count();
                    let got = port.receive(&mut pool, &mut burst);
                    waiting.extend(burst.drain(..));
                    while let Some(frame) = waiting.pop_front() {
                        match port.send(frame, &mut pool) {
                            Ok(()) => done += 1,
                            Err(frame) => {
                                waiting.push_front(frame);
                                break;
                            }
                        }
                    }
                    port.flush();
                    if got == 0 && waiting.is_empty() && done < FRAMES {
                        bell.wait(seen, LONG);
                    }
                }
            });
            let bell = peer.bell();
            let mut pushed = 0;
            let mut popped = 0u64;
            while popped < FRAMES {
                let seen = bell.count();
                while pushed < FRAMES
                    && peer.push(Side::Inside, pushed, &pushed.to_be_bytes()).is_ok()
                {
                    pushed += 1;
                }
                peer.flush();
                let before = popped;
                while let Some(event) = peer.pop() {
                    let bytes = &popped.to_be_bytes()[..];
                    let expected = ShmEvent::Packet { side: Side::Inside, tag: popped, bytes };
                    assert_eq!(event, expected);
                    popped += 1;
                }
                if popped == before && popped < FRAMES {
                    bell.wait(seen, LONG);
                }
            }
        });
    }
}
