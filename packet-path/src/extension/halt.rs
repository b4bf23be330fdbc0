//! The ways in which a function ends a packet's pass through the chain.

use crate::function_counts::Counter;
use crate::term::Term;
use crate::verdict::DropReason;

/// The end of a pass: the packet is dropped, or waits for the store. Pass it on by `?`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Halt(pub(crate) Cause);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Drop(Dropping),
    /// The requested changes must be committed first.
    Commit,
    /// See [`crate::Verdict::Choose`].
    Choose,
    /// A read has no answer yet.
    Read,
}

/// How a packet is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dropping {
    pub(crate) class: DropReason,
    /// The counter of the function's own reason.
    pub(crate) own: Option<Counter>,
    pub(crate) tells_sender: bool,
}

impl Halt {
    /// Returns the class of the reason if the packet is dropped, and `None` if it waits.
    ///
    /// A function that wraps others may overrule their drops, and nothing else.
    #[must_use]
    #[inline]
    pub const fn dropped_as(self) -> Option<DropReason> {
        match self.0 {
            Cause::Drop(dropping) => Some(dropping.class),
            _ => None,
        }
    }

    /// Returns the counter of a function's own reason, if it drops the packet for one.
    pub(crate) const fn own_reason(self) -> Option<Counter> {
        match self.0 {
            Cause::Drop(dropping) => dropping.own,
            _ => None,
        }
    }

    /// Whether the packet is dropped, and its sender gets a reset or an error.
    pub(crate) const fn tells_sender(self) -> bool {
        matches!(self.0, Cause::Drop(Dropping { tells_sender: true, .. }))
    }

    /// Makes a drop tell the sender, as [`Reason::reject`] does.
    #[inline]
    pub const fn rejecting(mut self) -> Self {
        if let Cause::Drop(dropping) = &mut self.0 {
            dropping.tells_sender = true;
        }
        self
    }
}

impl From<DropReason> for Halt {
    #[inline]
    fn from(class: DropReason) -> Self {
        Self(Cause::Drop(Dropping { class, own: None, tells_sender: class.tells_sender() }))
    }
}

impl From<Dropping> for Halt {
    fn from(dropping: Dropping) -> Self {
        Self(Cause::Drop(dropping))
    }
}

/// A function's own reason to drop packets, from [`super::Setup::reason`].
///
/// A node counts such a drop under this reason, and under its class among the fixed reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reason {
    pub(super) class: DropReason,
    pub(super) counter: Counter,
}

impl Reason {
    /// Replaces the class, which is `rule-denied` at first.
    #[must_use]
    pub const fn of_class(self, class: DropReason) -> Self {
        Self { class, ..self }
    }

    /// Returns the counter of these drops, for [`super::Call::log`].
    #[must_use]
    pub const fn counter(self) -> Counter {
        self.counter
    }

    /// Drops the packet silently, and discards the changes that its pass has requested.
    #[inline]
    pub const fn drop(self) -> Halt {
        let own = Some(self.counter);
        Halt(Cause::Drop(Dropping { class: self.class, own, tells_sender: false }))
    }

    /// Drops the packet, and answers TCP by a reset. A router answers other packets by ICMP, and
    /// also resets the other end of an open connection.
    #[inline]
    pub const fn reject(self) -> Halt {
        self.drop().rejecting()
    }
}

/// Why a function has dropped a packet, for the pipe's [`crate::pipe::Output`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refused {
    /// The fixed reason under which the packet is counted.
    pub class: DropReason,
    /// The function's own reason.
    pub reason: Option<Term>,
    /// Whether the sender should get a reset or an ICMP error.
    pub tells_sender: bool,
}
