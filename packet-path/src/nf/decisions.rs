//! What the firewall and the load balancer have decided in one pass of a packet.
//!
//! Their parts, the pipe and traces read this. None of them searches the rules again, or infers a
//! decision from the requested changes.

use core::num::NonZeroU16;

/// The decisions of one pass. It fits one register, because every pass of a packet writes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(align(4))]
pub struct Decisions {
    /// The rule that has opened a flow, denied the packet, or allowed an answer of ICMP.
    pub(crate) rule: Option<RuleNumber>,
    /// Whether the firewall requests the entry for the first packet of a flow or connection.
    pub(crate) opens_flow: bool,
    pub(crate) balancing: Option<BalancerStep>,
}

impl Decisions {
    pub(crate) const NONE: Self = Self { rule: None, opens_flow: false, balancing: None };
}

/// The number of a firewall rule, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RuleNumber(NonZeroU16);

impl RuleNumber {
    #[inline]
    pub(crate) const fn at(position: usize) -> Self {
        Self(NonZeroU16::MIN.saturating_add(position as u16))
    }

    #[inline]
    pub(crate) const fn position(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// The change that the load balancer requests for a packet of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BalancerStep {
    /// None of the others. In a chain with a NAT, each packet of a service begins with this.
    Stays,
    /// A flow without an entry gets a backend.
    Opens,
    /// A flow leaves its backend for another one.
    Moves,
    /// The client has ended its handshake.
    Establishes,
}
