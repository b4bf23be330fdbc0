//! The built-in functions as one type.

use crate::functions::balancer::hairpin::Hairpin;
use crate::functions::balancer::load_balancer::LoadBalancer;
use crate::functions::firewall::Firewall;
use crate::functions::nat::nat_filter::NatFilter;
use crate::functions::nat::nat44::Nat44;
use crate::functions::nat::nat44::by_address::Candidate;
use crate::functions::nat::nat64::{Ipv6Inside, Nat64};
use crate::nf::decisions::Decisions;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::verdict::Verdict;
use nearstate_store::transaction::{CONDITIONS_MAX, WRITES_MAX};
use nearstate_store::{Entry, Key, Time};

// A packet requests at most the changes of the firewall and of one other function with its filter:
// it passes either the NATs or the load balancer, and of two NATs only one translates it.
const _: () = assert!(
    Firewall::CONDITIONS_MAX + NatFilter::CONDITIONS_MAX + Nat44::CONDITIONS_MAX <= CONDITIONS_MAX
);
const _: () = assert!(
    Firewall::CONDITIONS_MAX + LoadBalancer::CONDITIONS_MAX + Hairpin::CONDITIONS_MAX
        <= CONDITIONS_MAX
);
const _: () = assert!(Firewall::CONDITIONS_MAX + Candidate::ENTRIES <= CONDITIONS_MAX);
const _: () = assert!(Firewall::WRITES_MAX + Candidate::ENTRIES <= WRITES_MAX);
const _: () =
    assert!(Firewall::WRITES_MAX + NatFilter::WRITES_MAX + Nat44::WRITES_MAX <= WRITES_MAX);
const _: () =
    assert!(Firewall::WRITES_MAX + LoadBalancer::WRITES_MAX + Hairpin::WRITES_MAX <= WRITES_MAX);

/// The built-in functions. The list is closed, so that the packet path makes no indirect call.
#[derive(Clone, Debug)]
// A tag of its own is read faster than one that is hidden in a field.
#[repr(u8)]
pub enum Function {
    /// The stateful firewall.
    Firewall(Firewall),
    /// The filter of a NAT44.
    NatFilter(NatFilter),
    /// NAT44.
    Nat44(Nat44),
    /// The filter of a NAT64.
    Nat64Filter(NatFilter<Ipv6Inside>),
    /// NAT64.
    Nat64(Nat64),
    /// The load balancer.
    LoadBalancer(LoadBalancer),
    /// Access to the balancer's services from inside.
    Hairpin(Hairpin),
}

impl NetworkFunction for Function {
    fn name(&self) -> &'static str {
        match self {
            Self::Firewall(function) => function.name(),
            Self::NatFilter(function) => function.name(),
            Self::Nat44(function) => function.name(),
            Self::Nat64Filter(function) => function.name(),
            Self::Nat64(function) => function.name(),
            Self::LoadBalancer(function) => function.name(),
            Self::Hairpin(function) => function.name(),
        }
    }

    // This is always inlined, so that the five words of a key are written directly to their
    // destination.
    #[inline(always)]
    fn key(&self, packet: &Packet<'_>) -> Option<Key> {
        match self {
            Self::Firewall(function) => function.key(packet),
            Self::NatFilter(function) => function.key(packet),
            Self::Nat44(function) => function.key(packet),
            Self::Nat64Filter(function) => function.key(packet),
            Self::Nat64(function) => function.key(packet),
            Self::LoadBalancer(function) => function.key(packet),
            Self::Hairpin(function) => function.key(packet),
        }
    }

    #[inline]
    fn process(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
    ) -> Verdict {
        self.decide(now, packet, state, changes, &mut { Decisions::NONE })
    }

    #[inline]
    fn decide(
        &self,
        now: Time,
        packet: &mut Packet<'_>,
        state: Option<&Entry>,
        changes: &mut Changes,
        decisions: &mut Decisions,
    ) -> Verdict {
        match self {
            Self::Firewall(function) => function.decide(now, packet, state, changes, decisions),
            Self::NatFilter(function) => function.decide(now, packet, state, changes, decisions),
            Self::Nat44(function) => function.decide(now, packet, state, changes, decisions),
            Self::Nat64Filter(function) => function.decide(now, packet, state, changes, decisions),
            Self::Nat64(function) => function.decide(now, packet, state, changes, decisions),
            Self::LoadBalancer(function) => function.decide(now, packet, state, changes, decisions),
            Self::Hairpin(function) => function.decide(now, packet, state, changes, decisions),
        }
    }
}
