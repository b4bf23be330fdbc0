//! The trait that a function implements for packets.

use super::call::Call;
use super::halt::Halt;
use super::locals::Local;
use crate::frame::Frame;
use crate::function_counts::{Counter, PipeCounts};
use crate::packet::parsed::Parsed;
use crate::tail::TailSize;
use core::any::Any;
use core::fmt::Debug;
use core::panic::RefUnwindSafe;
use nearstate_store::Time;
use nearstate_store::large::LargeAnswer;

/// What a function tells itself about a packet or flow, for a later call.
pub type Note = [u64; 4];

/// A network function with its settings. All pipes of a node share it.
///
/// No method may block, allocate, read a clock or draw a random number.
pub trait PacketFunction: Any + Debug + Send + Sync + RefUnwindSafe {
    /// Decides on a packet. With `Ok` the packet goes on to the next function.
    ///
    /// After each commit and each slow read, the packet passes the chain again from its start. So
    /// a packet must request no change that it finds done. The flow cache repeats the decision for
    /// later packets while the entries of [`Call::read`] are unchanged, except SYN, FIN and RST.
    ///
    /// # Errors
    /// Returns a [`Halt`] if the packet is dropped, or must wait.
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt>;

    /// Returns the length of [`Call::memory`].
    fn memory_words(&self) -> usize {
        0
    }

    /// Creates the memory for [`Call::with_local`], once for each pipe and version of the settings.
    /// Only this method may allocate.
    fn local(&self) -> Option<Box<dyn Local>> {
        None
    }

    /// Takes the answer to [`Call::load`] into that memory.
    fn loaded(&self, _local: &mut dyn Any, _answer: &LargeAnswer) {}

    /// Whether `process` also gets the later fragments of datagrams, after their first one. Such a
    /// fragment has no ports, is not translated, and passes no other function.
    fn sees_later_fragments(&self) -> bool {
        false
    }

    /// Changes a frame that leaves, as [`Call::edit`] has requested. The frame has its new
    /// addresses and ports. The function must keep lengths and checksums right.
    fn edit(&self, _note: &Note, _frame: &mut Frame, _parsed: &Parsed) {}

    /// Whether a packet of a flow with [`Call::watch`] may leave by the flow cache. If not, it
    /// passes the chain.
    fn passes_cached(&self, _packet: &mut CachedPacket<'_>) -> bool {
        false
    }
}

/// A plain TCP or UDP packet for which the flow cache has a decision. The pipe checks the
/// entries of that decision afterwards: see [`Call::has_passed_cached`].
#[derive(Debug)]
pub struct CachedPacket<'a> {
    /// The time of the burst, by this node's clock.
    pub now: Time,
    /// The frame as it came in.
    pub frame: &'a Frame,
    /// Offset of the transport header in the frame.
    pub transport_at: usize,
    /// The segments behind the frame, if it is the head of a long one.
    pub tail: TailSize,
    /// The note of [`Call::watch`]. Changes last until the chain renews the cached decision.
    pub note: &'a mut Note,
    /// The words of [`Call::memory`].
    pub memory: &'a mut [u64],
    pub(crate) counts: &'a PipeCounts,
}

impl CachedPacket<'_> {
    /// Adds to a counter.
    #[inline]
    pub fn count(&self, counter: Counter, amount: u64) {
        self.counts.add(counter, amount);
    }
}
