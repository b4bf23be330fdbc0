//! Takes a change of a tenant back unless it is confirmed in time.
//!
//! **Invariant:** The earlier file and the deadline are in the tenant's page, which one entry
//! changes. So a rollback outlives the node that took the order, and a confirmed change is never
//! taken back. Test: `an_unconfirmed_change_of_a_tenant_is_taken_back_after_a_kill`.

use super::admission::has_own_chain;
use super::changes::{self, CHANGE_TIMEOUT, TRIES_MAX};
use super::pause;
use crate::config::cluster_document::ClusterDocument;
use crate::config::tenant::{Rollback, Tenant, TenantError, TenantFile, TenantRecord};
use crate::service::messages::refusal::Refusal;
use crate::service::messages::tenants::{TenantChange, TenantOutcome};
use crate::service::state::node_state::NodeState;
use core::ops::RangeInclusive;
use core::time::Duration;
use nearstate_store::host::clock::wall_ms;
use std::collections::BTreeMap;

/// The times that a caller may take for a confirmation.
const CONFIRM_WITHIN_S: RangeInclusive<u32> = 1..=3600;
/// Time between two looks at the deadlines. The clock and the owner of the system shard may change.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Time until a refused rollback is tried again. Another tenant may have taken its VLAN.
const RETRY_MS: u64 = 10_000;
const DECIDED: &str = "no such change waits for its confirmation: it was confirmed or rolled \
    back; the tenant's history says which";
const OF_OPERATOR: &str = "a change of the operator waits for its confirmation: try again later";

/// Returns the rollback that a tenant has after a change to the record `new`. Pure.
pub(super) fn after_change(
    old: Option<&Tenant>,
    new: &TenantRecord,
    change: &TenantChange,
    now_s: u64,
) -> Result<Option<Rollback>, TenantError> {
    let refused = |why: &str| Err(TenantError::at("", why));
    let is_by_tenant = change.by_tenant.is_some();
    match old.and_then(|old| Some((old, old.record.rollback.as_ref()?))) {
        Some((old, pending)) if change.is_of_set => {
            return with_set(pending.clone(), &old.record, new, change).map(Some);
        }
        Some((_, pending)) if is_by_tenant && !pending.is_by_tenant => return refused(OF_OPERATOR),
        Some(_) if change.is_rollback => return Ok(None),
        None if change.is_rollback => return refused(DECIDED),
        // The operator may overrule, or a tenant could keep it out for ever.
        Some(_) if is_by_tenant || change.confirm_within_s.is_some() => {
            return refused("the last change is not confirmed: confirm or undo it first");
        }
        _ => {}
    }
    let Some(within_s) = change.confirm_within_s else { return Ok(None) };
    if !CONFIRM_WITHIN_S.contains(&within_s) {
        let (least, most) = CONFIRM_WITHIN_S.into_inner();
        return refused(&format!("give {least} to {most} seconds for the confirmation"));
    }
    let has_own_chain = old.is_some_and(has_own_chain);
    let Some(Tenant { record: old, .. }) = old else {
        return refused("a new tenant has no version to return to: add it without a confirmation");
    };
    let mut rollback = Rollback::default();
    rollback.restores = old.version.number;
    // The caller gets its whole time, whatever part of this second has passed.
    rollback.deadline_ms = (now_s + 1 + u64::from(within_s)) * 1000;
    rollback.is_by_tenant = is_by_tenant;
    rollback.document.clone_from(&old.version.document);
    rollback.grant = old.grant.clone();
    rollback.reserved_entries = old.reserved_entries;
    rollback.has_own_chain = has_own_chain;
    rollback.files.clone_from(&old.files);
    rollback.files.retain(|path, text| new.files.get(path) != Some(text));
    Ok(Some(rollback))
}

/// Keeps a change of a set through the rollback. A ban is no decision on the unconfirmed change.
fn with_set(
    mut pending: Rollback,
    old: &TenantRecord,
    new: &TenantRecord,
    change: &TenantChange,
) -> Result<Rollback, TenantError> {
    if let Some(document) = &change.rollback_document {
        TenantFile::parse(document)?;
        pending.document = ClusterDocument::clean(document);
    }
    pending.files.retain(|path, _| new.files.get(path) == old.files.get(path));
    Ok(pending)
}

/// Returns the warning for a change of the operator that overrules an unconfirmed one.
pub(super) fn cancelled(old: Option<&Tenant>, change: &TenantChange) -> Option<String> {
    let pending = old?.record.rollback.as_ref()?;
    (!change.is_of_set && !change.is_rollback).then(|| {
        format!(
            "the last change was not confirmed, and version {} will not return",
            pending.restores
        )
    })
}

/// Keeps the change with this deadline. A second copy of the order succeeds as well.
pub(super) async fn confirm(
    state: &NodeState,
    name: String,
    deadline_ms: u64,
    is_by_tenant: bool,
) -> Result<TenantOutcome, Refusal> {
    for _ in 0..TRIES_MAX {
        let roster = state.tenants.fetch(&state.cluster, 0).await?;
        let tenant = roster.tenants.get(&*name);
        let mut record =
            tenant.ok_or_else(|| Refusal::for_good(roster.lacks(&name)))?.record.clone();
        let version = record.version.number;
        let outcome = TenantOutcome { name: name.clone(), version, ..TenantOutcome::default() };
        match record.rollback.take().filter(|pending| pending.deadline_ms == deadline_ms) {
            None if record.confirmed_deadline_ms == Some(deadline_ms) => return Ok(outcome),
            None => return Err(Refusal::for_good(DECIDED)),
            Some(pending) if is_by_tenant && !pending.is_by_tenant => {
                return Err(Refusal::for_good(OF_OPERATOR));
            }
            Some(_) => record.confirmed_deadline_ms = Some(deadline_ms),
        }
        let change =
            changes::with_record(changes::change_of(&roster, roster.index), &name, &record);
        if changes::propose(&state.cluster, change.encode(), CHANGE_TIMEOUT).await?.is_some() {
            return Ok(outcome);
        }
    }
    Err(changes::too_many_changes())
}

/// Rolls back each change at its deadline, while this node owns the system shard. Never ends.
pub(super) async fn run(state: &NodeState) {
    let mut rosters = state.tenants.roster.subscribe();
    // By the revision of a tenant's page.
    let mut refused_at_ms = BTreeMap::<u64, u64>::new();
    loop {
        let is_pending = |tenant: &Tenant| tenant.record.rollback.is_some();
        // The state has the sender, so the wait cannot fail.
        let _ = rosters.wait_for(|roster| roster.tenants.values().any(|it| is_pending(it))).await;
        let now_ms = wall_ms();
        refused_at_ms.retain(|_, at_ms| at_ms.abs_diff(now_ms) < RETRY_MS);
        for tenant in state.tenants.roster().tenants.values() {
            let is_due = tenant.record.rollback.as_ref().is_some_and(|it| it.deadline_ms <= now_ms)
                && !refused_at_ms.contains_key(&tenant.revision);
            if is_due && state.cluster.owns_system_shard() && !try_rollback(state, tenant).await {
                refused_at_ms.insert(tenant.revision, now_ms);
            }
        }
        pause(LOOK_INTERVAL).await;
    }
}

/// Tries the rollback of a tenant. Returns `false` if the cluster refuses it.
async fn try_rollback(state: &NodeState, tenant: &Tenant) -> bool {
    let Some(mut change) = TenantChange::rollback_of(tenant) else { return true };
    change.note = "not confirmed in time".to_owned();
    let name = &tenant.file.name;
    match changes::apply(state, change, true).await {
        Ok(_) => tracing::warn!(tenant = name, "an unconfirmed change is taken back"),
        Err(refusal) if refusal.may_pass() => {}
        Err(refusal) => {
            tracing::error!(tenant = name, "an unconfirmed change is not taken back: {refusal}");
            return false;
        }
    }
    true
}
