//! What a pipe lends to functions that work on bytes: own memory, an edit, and waiting packets.

use crate::outbox::Outbox;
use crate::packet::parsed::Parsed;
use core::any::Any;
use core::fmt;
use core::panic::{RefUnwindSafe, UnwindSafe};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Key;
use nearstate_store::large::LargeEdit;

/// Memory of any type that a function has in each pipe: see [`super::PacketFunction::local`].
pub trait Local: Any + Send + Sync + UnwindSafe + RefUnwindSafe {}

impl<T: Any + Send + Sync + UnwindSafe + RefUnwindSafe> Local for T {}

/// The memory of one pipe for functions with a [`Local`].
pub(crate) struct LocalMemory {
    /// By the number of the function. A running function has taken its own.
    pub(crate) locals: Box<[Option<Box<dyn Local>>]>,
    /// The edit of the transaction that the current packet requests.
    pub(crate) edit: LargeEdit,
    /// The state of the generator for [`super::Call::unique`].
    pub(crate) uniques: u64,
}

impl fmt::Debug for LocalMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalMemory").finish_non_exhaustive()
    }
}

/// A packet that waits behind the current one. No function has seen it yet.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Waiting<'a> {
    /// The frame as it came in.
    pub frame: &'a [u8],
    /// The positions of its headers, and its flow before any translation.
    pub parsed: &'a Parsed,
    /// The side that it came in on.
    pub side: Side,
    /// The data of further segments, if the frame is the head of a long one.
    pub tail_payload: &'a [u8],
    pub(crate) place: u32,
}

/// What a pass can see of its pipe besides the packet.
pub(crate) trait Surroundings {
    /// Returns the data of the segments behind the packet.
    fn tail_payload(&self) -> &[u8] {
        &[]
    }

    /// Returns the whole packet that waits behind the one in a place, or behind the current one.
    fn waiting(&self, _behind: Option<u32>) -> Option<Waiting<'_>> {
        None
    }

    /// Whether the burst has a later packet of the same flow and direction.
    fn is_followed(&self, _tuple: &FlowTuple) -> bool {
        false
    }

    /// Whether another packet waits for a transaction with a first condition on this key.
    fn is_being_changed(&self, _key: &Key) -> bool {
        false
    }

    fn alerts(&self) -> Option<&Outbox> {
        None
    }
}

/// The surroundings of a pass outside a pipe.
pub(crate) struct Alone;

impl Surroundings for Alone {}
