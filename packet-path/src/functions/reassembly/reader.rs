//! The interface for code that reads the streams of a [`super::Reassembler`].

use crate::extension::{Call, Halt, Local, Reason};
use core::fmt::Debug;
use core::panic::RefUnwindSafe;
use nearstate_inspect::{Arrival, Direction, Notes, Packet, Stream};
use nearstate_store::Key;

/// Most bytes of a reader's state for one flow.
pub const STATE_BYTES_MAX: usize = 400;

/// What a reader remembers of a flow. It is committed together with the flow's bytes.
pub trait StoredState: Clone + Default + PartialEq {
    /// Writes the state, and returns its length.
    fn encode(&self, into: &mut [u8; STATE_BYTES_MAX]) -> usize;

    /// Reads a state. After `None` the flow goes on with the default one.
    fn decode(bytes: &[u8]) -> Option<Self>;
}

impl StoredState for () {
    fn encode(&self, _: &mut [u8; STATE_BYTES_MAX]) -> usize {
        0
    }

    fn decode(_: &[u8]) -> Option<Self> {
        Some(())
    }
}

/// A packet for a reader.
#[non_exhaustive]
pub struct Reading<'a> {
    /// The headers and the payload.
    pub packet: &'a Packet<'a>,
    /// What a TCP segment adds to its stream, and the bytes of that stream.
    pub stream: Option<(&'a Arrival, &'a mut dyn Stream)>,
    /// The same number for all packets of the flow, at all nodes. It has 48 bits.
    pub flow_id: u64,
}

/// How much more of a flow a reader wants to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Interest {
    /// It goes on reading.
    More,
    /// It reads until the receivers have confirmed so many bytes, by [`Direction`].
    Until([u64; 2]),
    /// The flow passes unseen from now on.
    Nothing,
}

/// What happens to a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Ruling {
    /// It leaves, after its bytes are committed.
    #[default]
    Pass,
    /// It is dropped, and its bytes do not become part of the stream.
    Drop,
    /// The same, and its sender gets a reset or an ICMP error.
    Reject,
    /// It is dropped, and so are all later packets of its flow.
    Block,
    /// The same, and its sender is told.
    BlockAndReject,
}

/// Reads packets with their ordered streams, and decides on them.
///
/// A packet may be read several times and at several nodes, until its commit succeeds. So `read`
/// must have no effect but on its arguments, and `memory` may hold only findings and caches.
pub trait StreamReader: Debug + Send + Sync + RefUnwindSafe + 'static {
    /// The replicated state of a flow.
    type State: StoredState;
    /// The memory of one pipe.
    type Memory: Local;

    /// Creates the memory of one pipe. No other method may allocate.
    fn memory(&self) -> Self::Memory;

    /// Forgets the findings of the previous frame.
    fn begin(&self, _memory: &mut Self::Memory) {}

    /// Reads one segment of a frame, unless it only repeats known bytes. Returns whether it has
    /// left findings for [`StreamReader::settle`].
    fn read(
        &self,
        memory: &mut Self::Memory,
        state: &mut Self::State,
        reading: Reading<'_>,
    ) -> bool;

    /// Decides on a frame with findings, before its bytes are committed. `attempt` is the same in
    /// all passes of this frame, and differs for a repeat of it.
    ///
    /// # Errors
    /// If the packet must wait, or needs another transaction first.
    fn settle(
        &self,
        _memory: &mut Self::Memory,
        _call: &mut Call<'_>,
        _attempt: u32,
    ) -> Result<Ruling, Halt> {
        Ok(Ruling::Pass)
    }

    /// Returns the reason for the reader's drops. Without one they count as `rule-denied`.
    fn reason(&self) -> Option<Reason> {
        None
    }

    /// Returns the first byte that the reader needs again. It always gets 1 KiB before new bytes.
    fn keep_from(&self, _state: &Self::State, _direction: Direction) -> Option<u64> {
        None
    }

    /// Says whether the reader goes on, after so many ordered bytes in each direction.
    fn interest(&self, _state: &Self::State, _ordered: [u64; 2]) -> Interest {
        Interest::More
    }

    /// Whether the reader wants the packet's flow. Its entry would have this key.
    #[doc(hidden)]
    fn follows(&self, _call: &mut Call<'_>, _key: Key) -> Result<bool, Halt> {
        Ok(true)
    }

    /// May add to the changes that the firewall has requested for this packet.
    #[doc(hidden)]
    fn amend(&self, _call: &mut Call<'_>) -> Result<(), Halt> {
        Ok(())
    }

    /// Without this, a handshake has one commit: its second segment has the numbers of both ends.
    #[doc(hidden)]
    fn reads_handshake(&self) -> bool {
        true
    }

    /// Returns the room for bytes that the reader keeps beside a flow's state.
    #[doc(hidden)]
    fn notes<'m>(&self, _memory: &'m mut Self::Memory) -> Option<&'m mut Notes> {
        None
    }

    /// Reads the entries that the findings depend on. Returns whether to read the frame again.
    #[doc(hidden)]
    fn fetch(
        &self,
        _memory: &mut Self::Memory,
        _call: &mut Call<'_>,
        _attempt: u32,
    ) -> Result<bool, Halt> {
        Ok(false)
    }

    /// Whether the state that a dropped packet leaves is committed.
    #[doc(hidden)]
    fn keeps_dropped(&self) -> bool {
        false
    }

    /// Whether the reader judges repeated segments too. Only then may dropped bytes be stored.
    #[doc(hidden)]
    fn rereads(&self, _state: &Self::State) -> bool {
        false
    }

    /// Returns after how many bytes the segments of a direction come without their stream.
    #[doc(hidden)]
    fn depth_bytes(&self, _state: &Self::State, _direction: Direction) -> u64 {
        u64::MAX
    }

    /// Returns the number of the rule that blocks the frame's flow, or 0.
    #[doc(hidden)]
    fn blocking_rule(&self, _memory: &Self::Memory) -> u32 {
        0
    }

    /// Whether no packet may be dropped or changed, because the function only watches.
    fn is_passive(&self) -> bool {
        false
    }
}
