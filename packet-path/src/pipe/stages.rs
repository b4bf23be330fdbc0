//! A chain as a pipe sees it: its functions, and the steering of its packets.

use crate::chain::{Chain, Function};
use crate::frame::Frame;
use crate::functions::nat::nat44::by_address::Candidate;
use crate::functions::nat::pcp::PcpServer;
use crate::nf::fragments::FragmentNames;
use crate::nf::topology::Topology;
use crate::nf::{NetworkFunction, Packet};
use crate::packet::nat64_prefix::Nat64Prefix;
use crate::packet::parsed::Parsed;
use crate::packet::rewrite;
use crate::router::ChainAddresses;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side, Steering};
use nearstate_store::{Key, SlotId, TenantId};
use std::sync::Arc;

/// The chain that a pipe sends its packets through.
pub trait Stages {
    /// The type of the chain's functions.
    type Function: NetworkFunction;

    /// Returns the function at a stage, in the order for packets from `side`.
    fn function(&self, side: Side, stage: usize) -> Option<&Self::Function>;

    /// Returns the first key that a packet reads, and its stage. Earlier stages read nothing and
    /// translate nothing.
    #[inline]
    fn first_key(&self, packet: &Packet<'_>) -> (usize, Option<Key>) {
        (0, self.function(packet.side, 0).and_then(|first| first.key(packet)))
    }

    /// Returns the configured chain, if this is one. The pipe then also runs its functions of
    /// [`crate::extension`].
    fn steered(&self) -> Option<&SteeredChain> {
        None
    }

    /// Does the same for changes. No pipe calls it, but release 0.3.0 lets programs implement it.
    #[doc(hidden)]
    fn steered_mut(&mut self) -> Option<&mut SteeredChain> {
        None
    }

    /// Returns the tenant of the packets.
    fn tenant(&self) -> TenantId;

    /// Returns the slot of a packet.
    fn slot(&self, side: Side, tuple: &FlowTuple) -> SlotId;

    /// Returns the number of the settings that the chain was made from, and the number of slots. 0
    /// means that the settings have no versions.
    fn settings_version(&self) -> (u64, u32) {
        (0, 0)
    }

    /// Returns the addresses that the node's router answers for.
    fn router_addresses(&self) -> ChainAddresses {
        ChainAddresses::default()
    }

    /// Returns the zones and uplinks that the router must follow.
    fn topology(&self) -> Topology {
        Topology::default()
    }

    /// Whether the flow cache can be used. This requires that the functions treat plain packets
    /// ([`crate::packet::plain`]) of a flow alike while the entries that they read are unchanged.
    fn is_steady(&self) -> bool {
        false
    }

    /// Returns the hasher that names fragmented datagrams.
    fn fragment_names(&self) -> FragmentNames {
        FragmentNames::new(0)
    }

    /// Returns the reason to drop a packet if its source address is invalid on this side.
    #[inline]
    fn refuses_source(&self, _side: Side, _frame: &[u8], _parsed: &Parsed) -> Option<DropReason> {
        None
    }

    /// Whether a translated packet from this side is a hairpin, which is processed again as if from
    /// the other side.
    #[inline]
    fn turns_round(&self, _side: Side, _tuple: &FlowTuple) -> bool {
        false
    }

    /// Whether the chain can never forward this fragment.
    #[inline]
    fn ends_fragment(&self, _side: Side, _frame: &[u8], _parsed: &Parsed) -> bool {
        false
    }

    /// Returns the NAT64 prefix, if the chain has one.
    #[inline]
    fn prefix(&self) -> Option<&Nat64Prefix> {
        None
    }

    /// Returns the server for port mapping requests, if the chain has one.
    fn pcp(&self) -> Option<&PcpServer> {
        None
    }

    /// Returns a possible mapping for a new flow. `number` counts from 0. The caller asks
    /// for the next number if a mapping is taken.
    #[inline]
    fn candidate(&self, _tuple: &FlowTuple, _number: usize) -> Option<Candidate> {
        None
    }

    /// Rewrites a frame to the flow `tuple`.
    ///
    /// # Errors
    /// The reason if the frame cannot be translated.
    fn rewrite(
        &self,
        frame: &mut Frame,
        parsed: &Parsed,
        tuple: &FlowTuple,
    ) -> Result<(), DropReason> {
        rewrite::apply(frame.as_mut_slice(), parsed, tuple);
        Ok(())
    }
}

/// A chain together with the steering of its packets.
#[derive(Clone, Debug)]
pub struct SteeredChain {
    chain: Arc<Chain>,
    steering: Steering,
    /// Number of the settings that the chain was made from, or 0.
    version: u64,
}

impl SteeredChain {
    /// Combines a chain with the steering of a cluster that has this seed.
    #[must_use]
    pub fn new(chain: Arc<Chain>, seed: u32) -> Self {
        let steering = chain.steering(seed);
        Self { chain, steering, version: 0 }
    }

    /// Sets the number of the settings that the chain was made from.
    #[must_use]
    pub const fn with_version(mut self, version: u64) -> Self {
        self.version = version;
        self
    }

    /// Returns the number of the settings that the chain was made from, or 0.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns the chain.
    #[must_use]
    pub fn chain(&self) -> &Chain {
        &self.chain
    }

    /// Returns the steering.
    #[must_use]
    pub const fn steering(&self) -> &Steering {
        &self.steering
    }
}

impl Stages for SteeredChain {
    type Function = Function;

    #[inline]
    fn function(&self, side: Side, stage: usize) -> Option<&Function> {
        self.chain.function(side, stage)
    }

    #[inline(always)]
    fn first_key(&self, packet: &Packet<'_>) -> (usize, Option<Key>) {
        self.chain.first_key(packet)
    }

    fn steered(&self) -> Option<&SteeredChain> {
        Some(self)
    }

    fn steered_mut(&mut self) -> Option<&mut SteeredChain> {
        Some(self)
    }

    fn tenant(&self) -> TenantId {
        self.chain.tenant()
    }

    #[inline(always)]
    fn slot(&self, side: Side, tuple: &FlowTuple) -> SlotId {
        self.steering.slot(self.chain.tenant(), side, tuple)
    }

    fn settings_version(&self) -> (u64, u32) {
        (self.version, self.chain.slots())
    }

    fn router_addresses(&self) -> ChainAddresses {
        ChainAddresses {
            external: self.chain.external_addresses(),
            services: self.chain.balancer_addresses(),
            answers_pcp: self.chain.pcp().map_or([false; 2], PcpServer::families),
        }
    }

    fn topology(&self) -> Topology {
        self.chain.topology().clone()
    }

    fn is_steady(&self) -> bool {
        true
    }

    fn fragment_names(&self) -> FragmentNames {
        FragmentNames::new(self.steering.seed())
    }

    #[inline]
    fn ends_fragment(&self, side: Side, frame: &[u8], parsed: &Parsed) -> bool {
        self.chain.ends_fragment(side, frame, parsed)
    }

    #[inline]
    fn prefix(&self) -> Option<&Nat64Prefix> {
        self.chain.prefix()
    }

    #[inline]
    fn refuses_source(&self, side: Side, frame: &[u8], parsed: &Parsed) -> Option<DropReason> {
        self.chain.refuses_source(side, frame, parsed)
    }

    fn pcp(&self) -> Option<&PcpServer> {
        self.chain.pcp()
    }

    #[inline]
    fn candidate(&self, tuple: &FlowTuple, number: usize) -> Option<Candidate> {
        self.chain.candidate(&self.steering, tuple, number)
    }

    #[inline(always)]
    fn turns_round(&self, side: Side, tuple: &FlowTuple) -> bool {
        self.chain.turns_round(side, tuple)
    }

    #[inline]
    fn rewrite(
        &self,
        frame: &mut Frame,
        parsed: &Parsed,
        tuple: &FlowTuple,
    ) -> Result<(), DropReason> {
        self.chain.rewrite(frame, parsed, tuple)
    }
}
