//! A chain: the network functions that a tenant's packets pass, in order.
//!
//! Packets from inside pass the functions in the order of the configuration, packets from outside
//! in the reverse order. So every function sees the same addresses of a flow in both directions.
//! All functions store a packet's state in the slot that the chain's affinity determines, so their
//! changes form one transaction. A chain has no state, all pipes share it, and it never waits. A
//! pipe runs the stages itself and parks packets between them; [`Chain::run`] is for callers that
//! can read entries at once.

mod addresses;
mod facts;
mod function;
pub mod live_pools;
mod named_pools;
#[doc(hidden)]
pub mod parts;
mod run;
#[doc(hidden)]
pub mod services;
pub(crate) mod tenant;
#[cfg(test)]
mod tests;

pub use function::Function;

use crate::config::chain::{ChainConfig, ChainConfigError, FunctionName};
use crate::extension::Program;
use crate::frame::Frame;
use crate::functions::balancer::hairpin::Hairpin;
use crate::functions::balancer::load_balancer::LoadBalancer;
use crate::functions::entry_rules::FunctionRules;
use crate::functions::nat::nat_filter::NatFilter;
use crate::functions::nat::nat44::Nat44;
use crate::functions::nat::nat44::by_address::{self, Candidate};
use crate::functions::nat::nat64::Nat64;
use crate::functions::nat::pcp::{PcpConfig, PcpServer};
use crate::nf::rules::RuleSet;
use crate::nf::source_check::SourceCheck;
use crate::nf::timeouts::Timeouts;
use crate::nf::topology::Topology;
use crate::nf::{Changes, NetworkFunction, Packet};
use crate::packet::nat64_prefix::Nat64Prefix;
use crate::packet::parsed::Parsed;
use crate::packet::rewrite;
use crate::packet::translation;
use crate::verdict::DropReason;
use facts::Facts;
use nearstate_placement::{Affinity, FlowTuple, ServiceMap, Side, Steering};
use nearstate_store::{Endpoint, Key, PoolId, PoolSpec, SlotId, SoftTerms, TenantId};
use std::sync::Arc;

/// The pool of a chain's NAT44.
const NAT_POOL: PoolId = PoolId(0);
/// The pool of a chain's NAT64.
const NAT64_POOL: PoolId = PoolId(1);

/// A chain of network functions.
#[derive(Clone, Debug)]
pub struct Chain {
    tenant: TenantId,
    slots: u32,
    /// The first of these slots. Only a tenant begins at another one than 0.
    first_slot: SlotId,
    functions: Vec<Function>,
    pools: Vec<PoolSpec>,
    affinity: Affinity,
    timeouts: Timeouts,
    /// The index of the NAT44 in `functions`.
    nat: Option<usize>,
    /// The index of the NAT64 in `functions`.
    nat64: Option<usize>,
    /// The index of the load balancer in `functions`.
    balancer: Option<usize>,
    service_map: Option<Arc<ServiceMap>>,
    sources: SourceCheck,
    /// Answers hosts that request mappings. Chains without a NAT have none.
    pcp: Option<PcpServer>,
    /// The order of all stages, if the chain has functions of [`crate::extension`].
    program: Option<Arc<Program>>,
    takes_detours: bool,
    topology: Topology,
    facts: Facts,
}

impl Chain {
    /// Creates the chain of this configuration for a cluster with `slots` slots.
    ///
    /// # Errors
    /// Returns the first error in the configuration.
    pub fn new(config: &ChainConfig, slots: u32) -> Result<Self, ChainConfigError> {
        Self::with_pools(config, slots, &[])
    }

    /// Creates the chain of this configuration with these pools. They contain all rows of both NATs
    /// ([`nearstate_store::pools::spec`]), with their closing addresses and reserved blocks. A NAT
    /// without a pool in the list has the addresses of the configuration.
    ///
    /// # Errors
    /// Returns the first contradiction in the configuration or with the pools.
    pub fn with_pools(
        config: &ChainConfig,
        slots: u32,
        pools: &[PoolSpec],
    ) -> Result<Self, ChainConfigError> {
        parts::check_not_empty(config)?;
        Self::build(config, pools, (SlotId(0), slots), None)
    }

    /// Returns this chain of [`Chain::new`] for another number of slots and the same configuration.
    /// It keeps the load balancer's tables, because they take long to build and do not depend on
    /// the slots.
    ///
    /// # Errors
    /// As [`Chain::new`].
    pub fn for_slots(mut self, config: &ChainConfig, slots: u32) -> Result<Self, ChainConfigError> {
        if slots == self.slots {
            return Ok(self);
        }
        let balancer = self.balancer.map(|at| self.functions.swap_remove(at));
        Self::build(config, &[], (SlotId(0), slots), balancer)
    }

    /// Whether packets of other owners go to the owner's own Ethernet address.
    #[doc(hidden)]
    pub const fn takes_detours(&self) -> bool {
        self.takes_detours
    }

    /// Returns the zones and uplinks.
    #[doc(hidden)]
    pub const fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Creates a chain. `balancer` is the load balancer of this configuration, if it exists
    /// already.
    fn build(
        config: &ChainConfig,
        given_pools: &[PoolSpec],
        (first_slot, slots): (SlotId, u32),
        mut balancer: Option<Function>,
    ) -> Result<Self, ChainConfigError> {
        parts::check(config, slots)?;
        let timeouts = config.timeouts;
        let rules = config.rule_set()?;
        let uplinks = config.built_uplinks()?.into();
        let facts = Facts::of(config)?;
        let topology = Topology { zones: rules.zones().cloned(), uplinks };
        let mut functions = Vec::with_capacity(config.functions.len() + 1);
        let mut pools = vec![];
        for name in &config.functions {
            let missing = || ChainConfigError::NoSection(*name);
            let function = match name {
                FunctionName::Firewall => {
                    let firewall = parts::firewall(config.firewall.as_ref(), rules.clone());
                    Function::Firewall(firewall.with_timeouts(timeouts))
                }
                FunctionName::Nat => {
                    let section = config.nat.as_ref().ok_or_else(missing)?;
                    let nat = parts::nat_with_pools(section, config, slots, given_pools)?;
                    let nat = nat.with_topology(&topology, &facts.level).with_timeouts(timeouts);
                    pools.extend(nat.rows().cloned());
                    let filter = NatFilter::new(&nat, section.filtering, timeouts);
                    functions.extend(filter.map(Function::NatFilter));
                    Function::Nat44(nat)
                }
                FunctionName::Nat64 => {
                    let section = config.nat64.as_ref().ok_or_else(missing)?;
                    let nat = parts::nat64(section, config, slots, given_pools)?;
                    let nat = nat.with_topology(&topology, &facts.level).with_timeouts(timeouts);
                    pools.extend(nat.rows().cloned());
                    let filter = NatFilter::new(&nat, section.filtering, timeouts);
                    functions.extend(filter.map(Function::Nat64Filter));
                    Function::Nat64(nat)
                }
                FunctionName::LoadBalancer => match balancer.take() {
                    Some(balancer) => balancer,
                    None => Function::LoadBalancer(parts::load_balancer(config)?),
                },
            };
            functions.push(function);
        }
        functions.extend(parts::hairpin(&functions, timeouts));
        let find = |is_it: fn(&Function) -> bool| functions.iter().position(is_it);
        let chain = Self {
            tenant: TenantId(config.tenant),
            slots,
            first_slot,
            nat: find(|function| matches!(function, Function::Nat44(_))),
            nat64: find(|function| matches!(function, Function::Nat64(_))),
            balancer: find(|function| matches!(function, Function::LoadBalancer(_))),
            functions,
            pools,
            affinity: parts::affinity(&config.functions),
            timeouts,
            service_map: services::service_map(config),
            sources: SourceCheck::new(vec![], &[]),
            pcp: None,
            takes_detours: config.detours,
            program: None,
            topology,
            facts,
        };
        chain.completed(config)
    }

    /// Adds the parts that depend on all built-in functions.
    fn completed(mut self, config: &ChainConfig) -> Result<Self, ChainConfigError> {
        self.check_nats()?;
        self.check_services(config)?;
        self.topology.zones = self.firewall_rules().and_then(RuleSet::zones).cloned();
        parts::let_rules_judge_hairpins(&mut self.functions, config);
        self.pcp = self.pcp_server(&config.pcp);
        self.sources = self.source_check(&config.inside)?;
        self.program = Program::build(config, &self)?.map(Arc::new);
        Ok(self)
    }

    fn pcp_server(&self, config: &PcpConfig) -> Option<PcpServer> {
        let nats =
            (self.nat().filter(|nat| !nat.maps_connections()).cloned(), self.nat64().cloned());
        let is_wanted = config.enabled && (nats.0.is_some() || nats.1.is_some());
        let rules = self.firewall_rules().cloned();
        is_wanted.then(|| PcpServer::new(nats, rules, config.lifetime_max_s))
    }

    /// Returns the server for hosts that request mappings (RFC 6887), if it is enabled.
    #[must_use]
    pub const fn pcp(&self) -> Option<&PcpServer> {
        self.pcp.as_ref()
    }

    /// Returns the function for packets from this side at this stage, counted from 0, if any.
    #[must_use]
    #[inline]
    pub fn function(&self, side: Side, stage: usize) -> Option<&Function> {
        match side {
            Side::Inside => self.functions.get(stage),
            Side::Outside => {
                let at = self.functions.len().checked_sub(stage + 1)?;
                self.functions.get(at)
            }
        }
    }

    /// Returns the built-in functions, in the order for packets from inside.
    #[inline]
    #[doc(hidden)]
    pub fn built_in(&self) -> &[Function] {
        &self.functions
    }

    /// Returns the rules of the firewall, if the chain has one.
    #[inline]
    pub(crate) fn firewall_rules(&self) -> Option<&RuleSet> {
        self.functions.iter().find_map(|function| match function {
            Function::Firewall(firewall) => Some(firewall.rules()),
            _ => None,
        })
    }

    /// Returns all stages, if the chain has functions of [`crate::extension`].
    #[doc(hidden)]
    pub const fn program(&self) -> Option<&Arc<Program>> {
        self.program.as_ref()
    }

    /// Returns the number of built-in functions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.functions.len()
    }

    /// Whether the chain has no built-in functions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.functions.is_empty()
    }

    /// Returns what determines the slot of a packet.
    #[must_use]
    pub const fn affinity(&self) -> Affinity {
        self.affinity
    }

    /// Returns the tenant of the packets.
    #[must_use]
    pub const fn tenant(&self) -> TenantId {
        self.tenant
    }

    pub(crate) fn nat(&self) -> Option<&Nat44> {
        match self.functions.get(self.nat?)? {
            Function::Nat44(nat) => Some(nat),
            _ => None,
        }
    }

    fn nat64(&self) -> Option<&Nat64> {
        match self.functions.get(self.nat64?)? {
            Function::Nat64(nat) => Some(nat),
            _ => None,
        }
    }

    pub(crate) fn balancer(&self) -> Option<&LoadBalancer> {
        match self.functions.get(self.balancer?)? {
            Function::LoadBalancer(balancer) => Some(balancer),
            _ => None,
        }
    }

    /// Returns the function for clients inside. It is the outermost one of a chain with a load
    /// balancer.
    #[inline]
    fn hairpin(&self) -> Option<&Hairpin> {
        match self.functions.last()? {
            Function::Hairpin(hairpin) => Some(hairpin),
            _ => None,
        }
    }

    /// Returns the first key that a packet reads, and the stage that reads it. Earlier stages read
    /// no entry and do not translate the packet.
    #[inline(always)]
    #[must_use]
    pub fn first_key(&self, packet: &Packet<'_>) -> (usize, Option<Key>) {
        let passes = |hairpin: &Hairpin| hairpin.key(packet).is_none();
        let is_second = packet.side == Side::Outside && self.hairpin().is_some_and(passes);
        let stage = usize::from(is_second);
        (stage, self.function(packet.side, stage).and_then(|function| function.key(packet)))
    }

    /// Returns the mapping with this number from the list of candidates for a new flow.
    /// The best candidate has number 0.
    #[must_use]
    pub fn candidate(
        &self,
        steering: &Steering,
        tuple: &FlowTuple,
        number: usize,
    ) -> Option<Candidate> {
        by_address::candidate(self.nat()?, steering, self.tenant, tuple, number)
    }

    /// Requests the first candidate that no other host has.
    ///
    /// # Errors
    /// Returns an error if other hosts have all of them.
    pub fn choose(
        &self,
        steering: &Steering,
        tuple: &FlowTuple,
        is_taken: &mut dyn FnMut(&Key) -> bool,
        changes: &mut Changes,
    ) -> Result<(), DropReason> {
        let mut candidates = (0..).map_while(|number| self.candidate(steering, tuple, number));
        let free = candidates.find(|candidate| !is_taken(candidate.rival()));
        free.map(|free| free.ask(changes)).ok_or(by_address::all_taken(tuple))
    }

    /// Returns why the source of a packet that arrives on this side is refused, or `None` if it is
    /// valid.
    #[inline]
    #[must_use]
    pub fn refuses_source(&self, side: Side, frame: &[u8], parsed: &Parsed) -> Option<DropReason> {
        if self.sources.is_clear(side, parsed) {
            return None;
        }
        let is_own = |protocol: u8, end: &Endpoint| self.is_own(protocol, end);
        let reason = self.sources.judge(side, (frame, parsed), is_own)?;
        // The router has checked the source of a lateral packet against its attachment.
        let from = &parsed.tuple.source.address;
        let to = &parsed.tuple.destination.address;
        let is_excused =
            reason == DropReason::SpoofedSource && self.topology.is_lateral_from(side, from, to);
        (!is_excused).then_some(reason)
    }

    /// Whether this endpoint is one of the chain's external endpoints.
    fn is_own(&self, protocol: u8, end: &Endpoint) -> bool {
        self.nat().is_some_and(|nat| nat.is_own(protocol, end))
            || self.nat64().is_some_and(|nat| nat.is_own(protocol, end))
            || self.hairpin().is_some_and(|hairpin| hairpin.has_address(&end.address))
    }

    /// Changes a frame to its flow after the chain.
    ///
    /// # Errors
    /// Returns an error if the frame needs another IP version and cannot be translated.
    #[inline]
    pub fn rewrite(
        &self,
        frame: &mut Frame,
        parsed: &Parsed,
        tuple: &FlowTuple,
    ) -> Result<(), DropReason> {
        if translation::is_needed(parsed, tuple) {
            return self.translate(frame, parsed, tuple);
        }
        rewrite::apply(frame.as_mut_slice(), parsed, tuple);
        Ok(())
    }

    #[cold]
    fn translate(
        &self,
        frame: &mut Frame,
        parsed: &Parsed,
        tuple: &FlowTuple,
    ) -> Result<(), DropReason> {
        let Some(nat64) = self.nat64() else {
            debug_assert!(false, "only a NAT64 makes {tuple} of {}", parsed.tuple);
            return Err(DropReason::StoreRefused);
        };
        let prefix = &nat64.inside().prefix;
        frame.cut_as = translation::cut_as(frame.as_slice(), parsed);
        frame.len = translation::translate(&mut frame.bytes[..], parsed, tuple, prefix)? as u16;
        Ok(())
    }

    /// Whether a packet from this side, with this tuple after its first pass, needs a second one as
    /// from outside. It does if it goes to an endpoint of the chain's own NAT (hairpinning, RFC
    /// 4787 REQ-9), or is between a host inside and a service.
    #[must_use]
    #[inline(always)]
    pub fn turns_round(&self, side: Side, tuple: &FlowTuple) -> bool {
        let protocol = tuple.protocol;
        let to = &tuple.destination;
        side == Side::Inside
            && (self.nat().is_some_and(|nat| nat.is_own(protocol, to))
                || self.nat64().is_some_and(|nat| nat.is_own(protocol, to))
                || self.hairpin().is_some_and(|hairpin| hairpin.turns_round(tuple)))
    }

    /// Whether a fragment that came in on this side needs the NAT64 and cannot be translated. The
    /// caller drops it without creating state.
    #[must_use]
    pub fn ends_fragment(&self, side: Side, frame: &[u8], parsed: &Parsed) -> bool {
        let tuple = &parsed.tuple;
        let crosses = self.nat64().is_some_and(|nat| match side {
            Side::Inside => nat.inside().prefix.holds(&tuple.destination.address),
            Side::Outside => nat.is_own(tuple.protocol, &tuple.destination),
        });
        crosses && translation::refuses_piece(frame, parsed).is_some()
    }

    /// Returns the prefix that represents IPv4 hosts to IPv6 hosts.
    #[must_use]
    pub fn prefix(&self) -> Option<&Nat64Prefix> {
        self.nat64().map(|nat| &nat.inside().prefix)
    }

    /// Returns the rules for the end of the functions' entries.
    #[must_use]
    pub const fn entry_rules(&self) -> FunctionRules {
        FunctionRules::new(self.timeouts)
    }

    /// Returns how much soft state the store may lose.
    #[must_use]
    pub const fn soft(&self) -> SoftTerms {
        self.timeouts.soft()
    }

    /// Returns the number of slots of the cluster.
    #[must_use]
    pub const fn slots(&self) -> u32 {
        self.slots
    }

    /// Returns the steering of this chain's packets.
    #[must_use]
    pub fn steering(&self, seed: u32) -> Steering {
        // This never fails here, because `build` has checked the mappings.
        let static_map = self.static_map().unwrap_or_default();
        Steering::new(seed, self.slots, self.affinity, self.pools.clone())
            .with_first_slot(self.first_slot)
            .with_static_map(static_map)
            .with_connections_of(
                self.nat().filter(|it| it.maps_connections()).map(|it| it.pool().nat()),
            )
            .with_service_map(self.service_map.clone())
    }

    /// Creates a packet that enters this chain. Functions write its translation to `translated`.
    #[must_use]
    pub fn packet<'a>(
        &self,
        side: Side,
        frame: &'a [u8],
        parsed: &'a Parsed,
        translated: &'a mut Option<FlowTuple>,
    ) -> Packet<'a> {
        Packet::new((frame, side), parsed, self.tenant, translated)
    }
}
