//! Frames and the pool that holds them.
//!
//! A node allocates its frames once, at start. After that they only move: from the pool to a port,
//! through a pipe, out of a port and back to the pool. An empty pool is normal: the port receives
//! nothing until a frame comes back.

use crate::edge_drop::EdgeDrop;
use crate::tail::Tails;
use crate::verdict::DropReason;
use arrayvec::ArrayVec;
use core::fmt;
use nearstate_placement::Side;
use nearstate_store::TenantId;
use thiserror::Error;

/// Size of a frame's buffer, and the longest frame that a node forwards. It holds jumbo frames of
/// links with an MTU of 9,000 bytes.
pub const FRAME_BYTES: usize = 9728;
/// Most frames that a port returns at once.
pub const BURST_MAX: usize = 32;

const _: () = assert!(FRAME_BYTES <= u16::MAX as usize, "offsets in a frame are 16 bits");

/// Where the notes about a frame begin in its buffer. A frame with one tag ends before them.
pub(crate) const NOTES_AT: usize = FRAME_BYTES - 6;
/// The byte with the flags of a [`Mark`], and above them with an [`EdgeDrop`].
const FLAGS_AT: usize = NOTES_AT + 3;
const SKIPS_CHAIN: u8 = 8;
const DROP_SHIFT: u32 = 4;

/// Names an attachment of the router. The numbers of inside and outside are those of their sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct AttachmentId(pub u16);

impl From<Side> for AttachmentId {
    #[inline]
    fn from(side: Side) -> Self {
        Self(side as u16)
    }
}

/// The largest number of interfaces of a port.
pub const LINKS_MAX: usize = 16;

/// Names an interface of a port. The numbers of the first two are those of their sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct LinkNumber(pub(crate) u8);

impl From<Side> for LinkNumber {
    #[inline]
    fn from(side: Side) -> Self {
        Self(side as u8)
    }
}

impl LinkNumber {
    /// Returns the side that names this interface, if it is one of the first two.
    #[inline]
    #[must_use]
    pub const fn side(self) -> Option<Side> {
        match self.0 {
            0 => Some(Side::Inside),
            1 => Some(Side::Outside),
            _ => None,
        }
    }
}

/// An interface with one of its VLANs, or with 0 for its frames without a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Wire(pub(crate) u16);

impl Wire {
    const LINK_BITS: u32 = LINKS_MAX.ilog2();

    pub(crate) const fn new(link: LinkNumber, vlan: u16) -> Self {
        Self(link.0 as u16 | vlan << Self::LINK_BITS)
    }

    pub(crate) const fn link(self) -> LinkNumber {
        LinkNumber((self.0 % LINKS_MAX as u16) as u8)
    }

    pub(crate) const fn vlan(self) -> u16 {
        self.0 >> Self::LINK_BITS
    }
}

const _: () = assert!(LINKS_MAX == 16, "a wire has 16 bits, and the kernel path has this number");

impl From<Side> for Wire {
    #[inline]
    fn from(side: Side) -> Self {
        Self(side as u16)
    }
}

/// What a router with tenants notes about each frame. Without tenants the note is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) tenant: TenantId,
    /// Whether the noted attachment is one of the tenant's router, and not of the node's.
    pub(crate) is_on_own_wire: bool,
    /// Whether the frame counts for the tenant's usage when it leaves.
    pub(crate) is_metered: bool,
    /// Whether the pipe has made it as its answer to a packet.
    pub(crate) is_answer: bool,
    /// Whether the driver takes it past the pipe.
    pub(crate) skips_chain: bool,
}

impl Mark {
    /// Stands for the cluster's own chain, whichever id its keys have.
    pub(crate) const CLUSTER: TenantId = TenantId(0);

    pub(crate) const fn of(tenant: TenantId) -> Self {
        let is_on_own_wire = false;
        let is_metered = false;
        let is_answer = false;
        let skips_chain = false;
        Self { tenant, is_on_own_wire, is_metered, is_answer, skips_chain }
    }
}

/// The frames of one receive call.
pub type Burst = ArrayVec<Frame, BURST_MAX>;

/// The frame does not fit into a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the frame has {0} bytes, the maximum is {FRAME_BYTES}")]
pub struct FrameTooLong(pub usize);

/// Returns the name of a side in configurations, logs and reports.
#[doc(hidden)]
pub const fn side_name(side: Side) -> &'static str {
    match side {
        Side::Inside => "inside",
        Side::Outside => "outside",
    }
}

/// An Ethernet frame in its own buffer.
pub struct Frame {
    /// The buffer. The frame is in its first `len` bytes.
    pub bytes: Box<[u8; FRAME_BYTES]>,
    /// Length of the frame, at most [`FRAME_BYTES`].
    pub len: u16,
    /// The side that the frame came in on. After the verdict, the side that it leaves on.
    pub side: Side,
    /// Identification for the fragments of an IPv6 packet. Set if the packet comes from an IPv4
    /// host that allows fragmentation.
    pub cut_as: Option<u16>,
    /// The node itself made this packet, so its source address is not checked.
    pub is_own: bool,
    /// Set by the port that received the frame, and returned to it with the frame.
    pub tag: u64,
}

impl Frame {
    /// Returns an empty frame.
    #[must_use]
    pub fn new() -> Self {
        // Allocated as a vector of zeroes: the kernel maps its pages on first use. Most frames are
        // short, so the end of a buffer needs no memory.
        let bytes = vec![0; FRAME_BYTES].into_boxed_slice();
        let bytes = bytes.try_into().expect("it is as long as it was made");
        Self { bytes, len: 0, side: Side::Inside, cut_as: None, is_own: false, tag: 0 }
    }

    /// Returns the bytes of the frame.
    #[inline]
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }

    /// Returns the bytes of the frame for changes.
    #[inline]
    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.bytes[..usize::from(self.len)]
    }

    /// Copies `bytes` into the frame.
    ///
    /// # Errors
    /// If `bytes` do not fit. The frame is then unchanged.
    pub fn copy_from(&mut self, bytes: &[u8]) -> Result<(), FrameTooLong> {
        let room = self.bytes.get_mut(..bytes.len()).ok_or(FrameTooLong(bytes.len()))?;
        room.copy_from_slice(bytes);
        self.len = bytes.len() as u16;
        Ok(())
    }
}

/// The notes lie at the end of the buffer, because programs build a `Frame` from all its fields.
/// They cost a cache line, so a node with two untagged interfaces uses only `side`.
impl Frame {
    /// Returns the attachment that the router has noted.
    #[inline]
    pub(crate) fn noted_attachment(&self) -> AttachmentId {
        AttachmentId(u16::from_ne_bytes([self.bytes[NOTES_AT], self.bytes[NOTES_AT + 1]]))
    }

    #[inline]
    pub(crate) fn note_attachment(&mut self, attachment: AttachmentId) {
        self.bytes[NOTES_AT..NOTES_AT + 2].copy_from_slice(&attachment.0.to_ne_bytes());
    }

    /// Returns the interface that port or router have noted, if the port has more than two.
    #[inline]
    pub(crate) fn noted_link(&self) -> LinkNumber {
        LinkNumber(self.bytes[NOTES_AT + 2])
    }

    #[inline]
    pub(crate) fn note_link(&mut self, link: LinkNumber) {
        self.bytes[NOTES_AT + 2] = link.0;
    }

    #[inline]
    pub(crate) fn mark(&self) -> Mark {
        let &[.., flags, low, high] = &*self.bytes;
        let tenant = TenantId(u16::from_le_bytes([low, high]));
        Mark {
            tenant,
            is_on_own_wire: flags & 1 != 0,
            is_metered: flags & 2 != 0,
            is_answer: flags & 4 != 0,
            skips_chain: flags & SKIPS_CHAIN != 0,
        }
    }

    #[inline]
    pub(crate) fn set_mark(&mut self, mark: Mark) {
        let Mark { tenant, is_on_own_wire, is_metered, is_answer, skips_chain } = mark;
        let [low, high] = tenant.0.to_le_bytes();
        let flags = u8::from(is_on_own_wire) | u8::from(is_metered) << 1 | u8::from(is_answer) << 2;
        let flags = flags | if skips_chain { SKIPS_CHAIN } else { 0 };
        self.bytes[FLAGS_AT..].copy_from_slice(&[flags, low, high]);
    }

    #[inline]
    pub(crate) fn skip_chain(&mut self) {
        self.bytes[FLAGS_AT] |= SKIPS_CHAIN;
    }

    /// Notes why the edge drops this frame, until its next mark. Returns the fixed reason.
    pub(crate) fn note_drop(&mut self, why: EdgeDrop) -> DropReason {
        let flags = self.bytes[FLAGS_AT] % (1 << DROP_SHIFT);
        self.bytes[FLAGS_AT] = flags | (why as u8 + 1) << DROP_SHIFT;
        why.class()
    }

    pub(crate) fn noted_drop(&self) -> Option<EdgeDrop> {
        EdgeDrop::ALL.get(usize::from(self.bytes[FLAGS_AT] >> DROP_SHIFT).checked_sub(1)?).copied()
    }
}

impl Default for Frame {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Frame({} bytes, {:?}, tag {})", self.len, self.side, self.tag)
    }
}

/// A bounded pool of frames, for one thread.
#[derive(Debug)]
pub struct FramePool {
    free: Vec<Frame>,
    capacity: usize,
    /// The tails of long frames.
    pub tails: Tails,
}

impl FramePool {
    /// Creates a pool with `capacity` frames.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let mut free = Vec::with_capacity(capacity);
        free.resize_with(capacity, Frame::new);
        Self { free, capacity, tails: Tails::default() }
    }

    /// Adds buffers for the tails of long frames.
    #[must_use]
    pub fn with_tails(self, count: u16) -> Self {
        Self { tails: Tails::new(count), ..self }
    }

    /// Takes a free frame, if there is one. Its length is 0; its buffer still holds old bytes.
    pub fn take(&mut self) -> Option<Frame> {
        let mut frame = self.free.pop()?;
        (frame.len, frame.cut_as, frame.is_own) = (0, None, false);
        Some(frame)
    }

    /// Returns a frame to the pool. Frees it if the pool is full, so the pool never grows.
    #[inline(always)]
    pub fn give(&mut self, frame: Frame) {
        // The compiler sees from this test that the vector does not grow.
        if self.free.len() != self.free.capacity() && !self.tails.are_in_use() {
            return self.free.push(frame);
        }
        self.give_with_care(frame);
    }

    #[inline(never)]
    fn give_with_care(&mut self, frame: Frame) {
        self.tails.discard(&frame);
        if self.free.len() < self.capacity {
            self.free.push(frame);
        }
    }

    /// Returns the number of free frames.
    #[must_use]
    pub fn free(&self) -> usize {
        self.free.len()
    }

    /// Returns the number of frames that the pool can hold.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_bounded_both_ways() {
        let mut pool = FramePool::new(2);
        let first = pool.take().unwrap();
        let second = pool.take().unwrap();
        assert!(pool.take().is_none());
        pool.give(first);
        pool.give(second);
        pool.give(Frame::new());
        assert_eq!((pool.free(), pool.capacity()), (2, 2));
    }

    #[test]
    fn a_frame_keeps_its_bytes_if_new_ones_do_not_fit() {
        let mut frame = Frame::new();
        frame.copy_from(&[1, 2, 3]).unwrap();
        assert_eq!(frame.copy_from(&[0; FRAME_BYTES + 1]), Err(FrameTooLong(FRAME_BYTES + 1)));
        assert_eq!(frame.as_slice(), [1, 2, 3]);
        frame.copy_from(&[7; FRAME_BYTES]).unwrap();
        assert_eq!(frame.as_mut_slice().len(), FRAME_BYTES);
    }

    #[test]
    fn a_taken_frame_is_empty() {
        let mut pool = FramePool::new(1);
        let mut frame = pool.take().unwrap();
        frame.copy_from(&[9; 100]).unwrap();
        pool.give(frame);
        assert!(pool.take().unwrap().as_slice().is_empty());
    }
}
