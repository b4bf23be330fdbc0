//! A rule set of Netfilter without its syntax.

use super::ranges::{Ranges, Span};
use super::region::Region;
use crate::Place;
use core::cell::Cell;
use std::rc::Rc;

/// A kind of packet of a flow. Conditions on state, flags and ICMP types are constant for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    First,
    Answer,
    /// A later packet of the client.
    Later,
    Unreachable,
    TooBig,
    TimeExceeded,
    ParameterProblem,
}

impl Stage {
    pub(crate) const ALL: [Self; 7] = [
        Self::First,
        Self::Answer,
        Self::Later,
        Self::Unreachable,
        Self::TooBig,
        Self::TimeExceeded,
        Self::ParameterProblem,
    ];

    pub(crate) const fn is_error(self) -> bool {
        !matches!(self, Self::First | Self::Answer | Self::Later)
    }

    pub(crate) const fn icmp_type(self) -> &'static str {
        match self {
            Self::First | Self::Later => "echo-request",
            Self::Answer => "echo-reply",
            Self::Unreachable => "destination-unreachable",
            Self::TooBig => "packet-too-big",
            Self::TimeExceeded => "time-exceeded",
            Self::ParameterProblem => "parameter-problem",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Accept,
    Drop,
    Reject,
    Return,
    /// The number of a chain.
    Jump(usize),
    Goto(usize),
    Dnat {
        address: u128,
        ports: Option<Span>,
    },
    Snat(Span),
    Masquerade,
}

/// The statement that a rule comes from.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    pub(crate) place: Place,
    pub(crate) name: String,
    pub(crate) comments: Vec<String>,
    /// Whether a forwarded packet can match it.
    pub(crate) is_used: Cell<bool>,
}

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) origin: Rc<Origin>,
    /// It matches the flows in any of them.
    pub(crate) regions: Vec<Region>,
    pub(crate) stages: Vec<Stage>,
    /// Whether the flow must, or must not, have come through a port forward.
    pub(crate) is_forward: Option<bool>,
    /// A further condition that the settings cannot test.
    pub(crate) doubt: Option<String>,
    /// An interface in its conditions that the site lacks.
    pub(crate) stranger: Option<String>,
    /// What it does besides its action, if the settings cannot do that.
    pub(crate) effect: Option<String>,
    pub(crate) logs: bool,
    pub(crate) action: Option<Action>,
}

/// The places at which a forwarded packet meets chains, in its order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hook {
    /// A filter that sees the external destination.
    BeforeNat,
    Dnat,
    Filter,
    Snat,
}

#[derive(Debug)]
pub(crate) struct BaseChain {
    pub(crate) chain: usize,
    pub(crate) hook: Hook,
    /// The packets that it sees.
    pub(crate) scope: Region,
    pub(crate) policy: Action,
    pub(crate) origin: Rc<Origin>,
}

#[derive(Debug)]
pub(crate) struct NamedSet {
    pub(crate) origin: Rc<Origin>,
    pub(crate) values: Ranges,
}

#[derive(Debug, Default)]
pub(crate) struct Program {
    pub(crate) chains: Vec<Vec<Rule>>,
    /// In the order in which packets pass them.
    pub(crate) bases: Vec<BaseChain>,
    pub(crate) sets: Vec<NamedSet>,
}
