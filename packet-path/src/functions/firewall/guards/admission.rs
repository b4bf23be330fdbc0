//! Admits the flows that the firewall allows, as far as the limits have room.
//!
//! A packet changes the accounts of its limits first, one transaction for each, and its flow last.
//! Packets that change no state read no account, and never wait for one.
//!
//! **Invariant:** No flow opens before each of its limits has committed its unit and its draw on
//! the rate. Test: `nodes_that_race_admit_exactly_the_limit`.

use super::claim::{self, Claim, RENEWAL_S};
use super::dead_backend::DeadBackend;
use super::ledger::Identity;
use super::limit::Limit;
use super::passage::{Passage, Turn};
use crate::config::guards::LimitConfig;
use crate::extension::{
    CachedPacket, Call, Counter, Halt, PacketFunction, SettingsError, Setup, Term,
};
use crate::functions::firewall;
use crate::functions::service_lifetimes::ServiceLifetimes;
use crate::nf::rules::Selector;
use arrayvec::ArrayVec;
use nearstate_placement::Side;
use std::sync::Arc;

/// Most limits of a firewall.
const LIMITS_MAX: usize = 64;
/// Most limits of one flow, besides the budget. Each needs one of its packet's transactions.
const APPLIED_MAX: usize = 4;

pub(super) const SKIPPED: Term = Term::new(
    "limits-skipped",
    "Connections that matched more than four limits. The further limits did not apply.",
);

pub(super) fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let chain = setup.chain();
    let Some(section) = &chain.firewall else { return Ok(()) };
    if section.limits.is_empty() && section.half_open.is_none() {
        return Ok(());
    }
    let mut budget = None;
    if let Some(config) = section.half_open {
        budget = Some(Budget {
            inside: Limit::budget(config, Side::Inside, setup)?,
            outside: Limit::budget(config, Side::Outside, setup)?,
            timeout_s: config.timeout_s,
        });
    }
    let limits = selected_limits(&section.limits, setup)?;
    let skipped = setup.counter(&SKIPPED, "");
    // The chain reports wrong tables itself.
    let lifetimes = ServiceLifetimes::of(chain).ok().flatten().map(Arc::new);
    let admission = Admission { limits: limits.into(), budget, lifetimes, skipped };
    if !section.limits.is_empty() && chain.services().iter().any(|it| it.check.is_some()) {
        let transitory_s = chain.timeouts.tcp_transitory_s;
        setup.wrap("chain", DeadBackend { admission: admission.clone(), transitory_s });
    }
    setup.wrap_whole(admission);
    Ok(())
}

fn selected_limits(
    configs: &[LimitConfig],
    setup: &mut Setup<'_>,
) -> Result<Vec<Selected>, SettingsError> {
    if configs.len() > LIMITS_MAX {
        let message =
            format!("there are {} limits; use sets to stay at {LIMITS_MAX}", configs.len());
        return Err(SettingsError::new(format!("limit.{LIMITS_MAX}"), message));
    }
    if configs.is_empty() {
        // Large sets take long to build.
        return Ok(Vec::new());
    }
    let sets = setup.chain().sets().map_err(|error| SettingsError::new("", error.to_string()))?;
    let mut names = [Side::Inside, Side::Outside].map(Identity::budget_name).to_vec();
    let mut limits = Vec::new();
    for (number, config) in configs.iter().enumerate() {
        let at = format!("limit.{number}");
        let limit = Limit::new(config, &at, setup)?;
        let name = &config.name;
        if names.iter().any(|other| other.eq_ignore_ascii_case(name)) {
            let message = format!("the name {name:?} is in use; give each limit its own");
            return Err(SettingsError::new(format!("{at}.name"), message));
        }
        names.push(name);
        let selector = Selector::parse(&config.selector, &sets).map_err(|error| {
            SettingsError::new(format!("{at}.match"), format!("limit {name:?}: {error}"))
        })?;
        limits.push(Selected { selector, limit });
    }
    // A source above its own rate must not use up a rate that it shares with others.
    limits.sort_by_key(|selected| selected.limit.scope);
    Ok(limits)
}

#[derive(Debug)]
struct Selected {
    selector: Selector,
    limit: Limit,
}

#[derive(Clone, Debug)]
struct Budget {
    inside: Limit,
    outside: Limit,
    timeout_s: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Admission {
    limits: Arc<[Selected]>,
    budget: Option<Budget>,
    /// A unit must not outlast its flow.
    lifetimes: Option<Arc<ServiceLifetimes>>,
    skipped: Counter,
}

impl PacketFunction for Admission {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let passage = Passage::begin(call)?;
        call.inner()?;
        let Some(mut turn) = Turn::of(&passage, call) else { return Ok(()) };
        if let Some(budget) = &self.budget
            && firewall::is_half_open(&turn.after)
        {
            // `half_open` finds the flow by this condition.
            passage.require_unchanged(call)?;
            turn.ttl_s = turn.ttl_s.map(|_| budget.timeout_s);
        }
        if let Some(lifetimes) = &self.lifetimes {
            turn.ttl_s = turn.ttl_s.map(|it| lifetimes.shortened(&passage.key, &turn.after, it));
        }
        let claims = self.claims(&turn, call);
        if turn.ttl_s.is_some() {
            passage.require_unchanged(call)?;
            claim::pay_all(&claims, call)?;
            claims.iter().try_for_each(|claim| claim.settle(call))?;
        }
        if turn.opens {
            claims.iter().for_each(|claim| call.count_commit(claim.admitted, 1));
            if self.matching(&turn).count() > APPLIED_MAX {
                call.count_commit(self.skipped, 1);
            }
        }
        if turn.ttl_s.is_some() || call.packet().keeps_alive(&passage.key) {
            renew(&claims, call);
        }
        Ok(())
    }

    fn memory_words(&self) -> usize {
        claim::MEMORY_WORDS
    }

    fn passes_cached(&self, packet: &mut CachedPacket<'_>) -> bool {
        packet.now.0 < packet.note[0]
    }
}

impl Admission {
    fn matching(&self, turn: &Turn) -> impl Iterator<Item = &Limit> {
        let is_selected = |it: &&Selected| it.selector.matches(turn.opened_from, &turn.opening);
        self.limits.iter().filter(is_selected).map(|selected| &selected.limit)
    }

    pub(super) fn claims(
        &self,
        turn: &Turn,
        call: &Call<'_>,
    ) -> ArrayVec<Claim, { APPLIED_MAX + 1 }> {
        let budget = self.budget.as_ref().map(|budget| match turn.opened_from {
            Side::Inside => &budget.inside,
            Side::Outside => &budget.outside,
        });
        let applied = self.matching(turn).take(APPLIED_MAX).chain(budget);
        applied.filter_map(|limit| Claim::new(limit, turn, call)).collect()
    }
}

/// Keeps the units of a flow alive, and brings a later packet here to do it again.
fn renew(claims: &[Claim], call: &mut Call<'_>) {
    let mut far = claims.iter().filter(|it| it.counts && !it.unit.is_beside_flow).peekable();
    if far.peek().is_some() {
        call.watch([call.now().plus_ms(u64::from(RENEWAL_S) * 1000).0, 0, 0, 0]);
    }
    far.for_each(|claim| call.renew(claim.slot, &claim.unit.key()));
}
