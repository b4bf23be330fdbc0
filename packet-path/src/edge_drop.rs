//! Why a provider edge drops a packet. [`DropReason`] cannot grow, so each of these reasons also
//! counts under a fixed one.

use crate::counters::ExtraEvent;
use crate::term::Term;
use crate::verdict::DropReason;

/// A frame's note has four bits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EdgeDrop {
    UnknownLabel,
    LabelStack,
    LabelledInside,
    NoTransport,
    AccessList,
    Policer,
    SessionQueue,
}

impl EdgeDrop {
    /// All reasons in the order of their numbers.
    pub(crate) const ALL: [Self; 7] = [
        Self::UnknownLabel,
        Self::LabelStack,
        Self::LabelledInside,
        Self::NoTransport,
        Self::AccessList,
        Self::Policer,
        Self::SessionQueue,
    ];

    const fn parts(self) -> (&'static str, DropReason, ExtraEvent) {
        use {DropReason as Class, ExtraEvent as Event};
        match self {
            Self::UnknownLabel => ("unknown-label", Class::NoRoute, Event::UnknownLabels),
            Self::LabelStack => ("label-stack", Class::NotIp, Event::BadLabelStacks),
            Self::LabelledInside => ("labelled-inside", Class::NotIp, Event::LabelledInside),
            Self::NoTransport => ("no-transport", Class::NoRoute, Event::WithoutTransport),
            Self::AccessList => ("access-list", Class::RuleDenied, Event::DeniedByAccessList),
            Self::Policer => ("policer", Class::QuotaReached, Event::Policed),
            Self::SessionQueue => ("session-queue", Class::ToRouter, Event::SessionQueueFull),
        }
    }

    /// Returns the fixed reason that it counts under.
    pub(crate) const fn class(self) -> DropReason {
        self.parts().1
    }

    /// Returns its counter at a node.
    pub(crate) const fn event(self) -> ExtraEvent {
        self.parts().2
    }

    /// Returns its stable name and its meaning.
    pub(crate) const fn term(self) -> Term {
        Term::new(self.parts().0, self.event().meaning())
    }
}
