//! The part of a [`Call`] for functions that keep bytes in the large value of an entry.

use super::Call;
use crate::extension::halt::{Cause, Halt};
use crate::extension::locals::{Local, Waiting};
use crate::nf::Changes;
use crate::outbox::Outbox;
use crate::verdict::DropReason;
use core::any::Any;
use nearstate_store::large::{LargeEdit, LargeRequest};
use nearstate_store::splitmix::{mix, splitmix64};
use nearstate_store::{Key, SlotId};

/// Most loads of all functions for one packet. With more, it is dropped as `contention`.
pub const LOADS_MAX: u8 = 64;

/// Large values. These calls need a function with a [`crate::extension::PacketFunction::local`].
impl<'a> Call<'a> {
    /// Lends the function its memory in this pipe. Returns `None` outside a pipe, as in a trace.
    pub fn with_local<L: Local, T>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut L) -> T,
    ) -> Option<T> {
        let number = usize::from(self.running.number);
        let mut local = self.output.reader.local_memory()?.locals[number].take()?;
        let any: &mut dyn Any = &mut *local;
        let result = any.downcast_mut().map(|local| work(self, local));
        self.output.reader.local_memory()?.locals[number] = Some(local);
        result
    }

    /// Returns a number that no call on any node has returned, except by a chance of one in 2^64.
    pub fn unique(&mut self) -> u64 {
        let drawn = self.output.reader.local_memory().map_or(0, |it| splitmix64(&mut it.uniques));
        mix(drawn ^ self.input.now.0)
    }

    /// Requests bytes of a large value for [`crate::extension::PacketFunction::loaded`]. The
    /// packet then passes the chain again.
    pub fn load(&mut self, request: &LargeRequest) -> Halt {
        let lasting = &mut self.output.pass.lasting;
        if self.must_wait || lasting.loads >= LOADS_MAX {
            return DropReason::Contention.into();
        }
        (lasting.loads, lasting.loader) = (lasting.loads + 1, Some(self.running.number));
        self.output.reader.load(request);
        self.wait()
    }

    /// Does [`Call::try_commit`] with an edit of the large value of a key that `fill` puts.
    pub fn try_commit_large(
        &mut self,
        slot: SlotId,
        fill: impl FnOnce(&mut Changes, &mut LargeEdit),
    ) -> Halt {
        self.begin_commit(slot, true);
        let Some(local_memory) = self.output.reader.local_memory() else {
            return DropReason::StoreRefused.into();
        };
        local_memory.edit.reset();
        fill(self.output.changes, &mut local_memory.edit);
        if let Some(own) = &mut self.output.pass.own_commit {
            own.has_edit = !local_memory.edit.is_empty();
        }
        Halt(Cause::Commit)
    }

    /// Whether another packet of this pipe waits for a transaction with its first condition on
    /// this key. One more such transaction would fail.
    #[must_use]
    pub fn is_being_changed(&self, key: &Key) -> bool {
        self.input.surroundings.is_being_changed(key)
    }

    /// Lets the packet pass the chain again in a moment. After 2 s of that it is dropped.
    pub const fn wait(&mut self) -> Halt {
        self.must_wait = true;
        Halt(Cause::Read)
    }

    /// Lets the later packets of the flow in this burst queue up, if there are any. The next pass
    /// finds them in [`Call::waiting`].
    pub(crate) fn gather(&mut self) -> Result<(), Halt> {
        if !self.input.surroundings.is_followed(&self.packet.parsed.tuple) {
            return Ok(());
        }
        self.output.reader.gather();
        Err(self.wait())
    }

    /// Returns the data of the segments behind the frame: see [`Call::tail`].
    #[must_use]
    pub fn tail_payload(&self) -> &'a [u8] {
        self.input.surroundings.tail_payload()
    }

    /// Returns the packets that wait for this one, in their order. A function may commit their
    /// changes too, so that they find them done. Nearly all are of the same flow.
    pub fn waiting(&self) -> impl Iterator<Item = Waiting<'a>> + use<'a> {
        let pipe = self.input.surroundings;
        core::iter::successors(pipe.waiting(None), |before| pipe.waiting(Some(before.place)))
    }

    /// Whether the packet is a fragment.
    #[must_use]
    pub const fn is_fragment(&self) -> bool {
        self.input.is_fragment
    }

    /// Returns the pipe's way to the node's file of alerts.
    pub(crate) fn alerts(&self) -> Option<&'a Outbox> {
        self.input.surroundings.alerts()
    }
}
