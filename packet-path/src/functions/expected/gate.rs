//! Overrules the refusal of a firewall, or of a NAT's filter, for an expected connection.
//!
//! Only refused first packets read an expectation. Later ones find the ordinary entries of their
//! flow, so the flow cache and the kernel take it. The listener's answer opens the filter.

use super::{Expectations, PORT_MIN};
use crate::chain::Function;
use crate::config::chain::ChainConfig;
use crate::extension::{Call, Halt, PacketFunction, Setup};
use crate::functions::firewall::Firewall;
use crate::nf::rules::RuleSet;
use crate::verdict::DropReason;

pub(super) const FIREWALL: &str = "firewall";

/// Returns the names of the chain's functions that refuse connections from outside.
pub(super) fn guards(setup: &Setup<'_>) -> Vec<&'static str> {
    let name = |function: &Function| match function {
        Function::Firewall(_) => Some(FIREWALL),
        Function::NatFilter(_) => Some("nat"),
        Function::Nat64Filter(_) => Some("nat64"),
        _ => None,
    };
    setup.built().built_in().iter().filter_map(name).collect()
}

/// The wrapper of one such function.
#[derive(Debug)]
pub(super) struct Gate {
    expectations: Expectations,
    may_begin: fn(&Call<'_>) -> bool,
    /// Writes the entry of a flow that the configured firewall has refused.
    without_rules: Firewall,
}

impl Gate {
    pub(super) fn new(
        config: &ChainConfig,
        expectations: Expectations,
        may_begin: fn(&Call<'_>) -> bool,
    ) -> Self {
        let epoch = config.firewall.as_ref().map_or(0, |firewall| firewall.rule_epoch);
        let without_rules = Firewall::new(RuleSet::default(), epoch).with_timeouts(config.timeouts);
        Self { expectations, may_begin, without_rules }
    }

    #[cold]
    fn overrule(&self, call: &mut Call<'_>, halt: Halt) -> Result<(), Halt> {
        let is_of_firewall = match halt.dropped_as() {
            Some(DropReason::Filtered) => false,
            Some(DropReason::NoState) => true,
            Some(DropReason::RuleDenied) if self.expectations.before_rules => true,
            _ => return Err(halt),
        };
        let listener = call.tuple().destination;
        let may_be_expected = listener.port >= PORT_MIN && (self.may_begin)(call);
        if !may_be_expected || is_lateral(call) || !self.expectations.take_for(call, listener)? {
            return Err(halt);
        }
        call.remark(|| "the connection is expected, so it passes".to_owned());
        call.packet_mut().is_invited = true;
        if is_of_firewall { call.run(&self.without_rules) } else { Ok(()) }
    }
}

/// Whether a flow stays on its side. Only rules open such flows.
fn is_lateral(call: &Call<'_>) -> bool {
    let Some(Function::Firewall(firewall)) = call.built_in().first() else { return false };
    firewall.rules().stays_in_zone(&call.tuple()).is_some()
}

impl PacketFunction for Gate {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        call.inner().or_else(|halt| self.overrule(call, halt))
    }
}
