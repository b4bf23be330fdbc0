//! Joins what the nodes say about a port into one answer, which claims no more than they know.

use super::line::Holding;
use super::messages::{Account, PartialAccount, PortQuery, Tenure, Testimony};
use crate::config::tenant::DEFAULT_TENANT;
use std::collections::BTreeMap;

/// What the records say about a port in a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// One subscriber had it throughout, and no other one had it.
    Held,
    /// Only one subscriber can have had it, but perhaps not throughout.
    PartlyHeld,
    /// Several subscribers may have had it.
    Ambiguous,
    /// No subscriber had it.
    Free,
    /// Records are missing.
    Gap,
}

/// A verdict with its grounds.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Judgement {
    /// The verdict.
    pub verdict: Verdict,
    /// The possible holders. Empty for a gap, because the true one may be missing.
    pub tenures: Vec<Tenure>,
    /// Whether there are more possible holders than listed.
    pub is_cut: bool,
    /// Shards with a part of the period that no node has records of. 0 stands for static mappings.
    pub missing_shards: Vec<u16>,
}

impl Judgement {
    /// Judges the answers of all nodes that have answered.
    #[must_use]
    pub fn of(query: &PortQuery, testimonies: &[Testimony]) -> Self {
        let mut by_shard = BTreeMap::<u16, Vec<&Account>>::new();
        for account in testimonies.iter().flat_map(|it| &it.accounts) {
            by_shard.entry(account.shard).or_default().push(account);
        }
        let shard_count = testimonies.iter().map(|it| it.shard_count).max().unwrap_or(0).max(2);
        let parts = || testimonies.iter().flat_map(|it| &it.parts);
        let lacking = (0..shard_count).filter(|shard| !by_shard.contains_key(shard));
        let of_shard = |shard| Vec::from_iter(parts().filter(|it| it.account.shard == shard));
        let combined = Vec::from_iter(lacking.filter_map(|it| combine(query, &of_shard(it))));
        by_shard.extend(combined.iter().map(|account| (account.shard, vec![account])));
        // A node with a steady clock knows better than one after a jump.
        for accounts in by_shard.values_mut() {
            let least = accounts.iter().map(|it| it.margin_ms).min();
            accounts.retain(|it| Some(it.margin_ms) == least);
        }
        let missing_shards: Vec<u16> =
            (0..shard_count).filter(|shard| !by_shard.contains_key(shard)).collect();
        let certain: Vec<&Tenure> = by_shard.values().flat_map(|it| agreed(it)).collect();
        let accounts = || by_shard.values().flatten();
        let is_cut = accounts().any(|it| it.is_cut);
        let possible = || accounts().flat_map(|it| &it.tenures);
        let is_alone = |one: &Tenure, others: &[&Tenure]| {
            others.iter().all(|other| other.holding.has_same_subscriber(&one.holding))
        };
        // A tenant's forward does not wait for a block, and a removed tenant's blocks end late.
        let is_sole = |one: &Tenure| {
            let Holding { kind, tenant_id, tenant, .. } = &one.holding;
            let is_rival = |it: &&Tenure| {
                it.is_throughout || (it.holding.kind, it.holding.tenant_id) != (*kind, *tenant_id)
            };
            let may_have_forward = tenant != DEFAULT_TENANT && missing_shards.contains(&0);
            !may_have_forward && is_alone(one, &possible().filter(is_rival).collect::<Vec<_>>())
        };
        let settled = certain.iter().find(|it| query.is_settled_by(&it.holding));
        if let Some(one) = settled.filter(|one| is_sole(one)) {
            let tenures = vec![(*one).clone()];
            return Self { verdict: Verdict::Held, tenures, is_cut: false, missing_shards };
        }
        if !missing_shards.is_empty() {
            return Self { verdict: Verdict::Gap, tenures: vec![], is_cut: false, missing_shards };
        }
        let all: Vec<&Tenure> = possible().collect();
        let verdict = match all.first() {
            _ if is_cut => Verdict::Ambiguous,
            None => Verdict::Free,
            Some(one) if !is_alone(one, &all) => Verdict::Ambiguous,
            Some(_) if certain.is_empty() => Verdict::PartlyHeld,
            Some(_) => Verdict::Held,
        };
        Self { verdict, tenures: joined(&all), is_cut, missing_shards }
    }
}

/// Makes one account of a shard's partial ones, if they leave no moment of the period out.
fn combine(query: &PortQuery, parts: &[&PartialAccount]) -> Option<Account> {
    let mut chain = Vec::<&Account>::new();
    let mut next_ms = query.first_ms;
    while next_ms <= query.last_ms {
        let covering = parts.iter().filter(|it| it.covered_ms.contains(&next_ms));
        let longest = covering.max_by_key(|it| it.covered_ms.end)?;
        chain.push(&longest.account);
        next_ms = longest.covered_ms.end;
    }
    let lasts_in = |account: &Account, holding: &Holding| {
        account.tenures.iter().any(|it| it.is_throughout && it.holding == *holding)
    };
    let tenures = chain.iter().flat_map(|it| &it.tenures).map(|tenure| Tenure {
        is_throughout: chain.iter().all(|account| lasts_in(account, &tenure.holding)),
        ..tenure.clone()
    });
    Some(Account {
        shard: chain.first()?.shard,
        margin_ms: chain.iter().map(|it| it.margin_ms).max()?,
        tenures: tenures.collect(),
        is_cut: chain.iter().any(|it| it.is_cut),
    })
}

/// Returns the holdings that one replica is certain of, and that no other one denies.
fn agreed<'a>(accounts: &[&'a Account]) -> Vec<&'a Tenure> {
    let is_allowed = |tenure: &Tenure, by: &Account| {
        by.is_cut || by.tenures.iter().any(|it| it.holding.has_same_subscriber(&tenure.holding))
    };
    let certain = accounts.iter().flat_map(|it| &it.tenures).filter(|it| it.is_throughout);
    certain.filter(|tenure| accounts.iter().all(|by| is_allowed(tenure, by))).collect()
}

/// Makes one tenure of all that replicas and shards report for the same holding.
fn joined(all: &[&Tenure]) -> Vec<Tenure> {
    let mut joined = Vec::<Tenure>::new();
    for tenure in all {
        let mut tenure = (*tenure).clone();
        tenure.holding.is_moving = false;
        let Some(known) = joined.iter_mut().find(|it| it.holding == tenure.holding) else {
            joined.push(tenure);
            continue;
        };
        known.given_ms = known.given_ms.min(tenure.given_ms);
        known.freed_ms = known.freed_ms.zip(tenure.freed_ms).map(|(one, other)| one.max(other));
        known.is_throughout |= tenure.is_throughout;
    }
    joined.sort_by_key(|tenure| tenure.given_ms);
    joined
}
