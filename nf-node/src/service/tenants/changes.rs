//! Adds, changes and removes tenants, and waits until the members follow.
//!
//! **Invariant:** A change is one entry of the system shard, which expects the roster that it was
//! checked against. Test: `of_two_tenants_that_want_one_vlan_at_once_one_gets_it`.

use super::admission::{Admitted, Surroundings};
use super::customers::NO_LABELS;
use super::{edge_changes, status};
use crate::config::address_plan::AddressPlan;
use crate::config::router::RouterConfig;
use crate::config::tenant::{
    DEFAULT_TENANT, INDEX, Index, Roster, TENANTS, Tenant, TenantError, TenantRecord, TenantVersion,
};
use crate::functions::feedback::book::{self, Book};
use crate::router::layout::{Layout, LayoutParts};
use crate::service::changes::new_functions;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::tenants::{TenantChange, TenantOutcome};
use crate::service::state::cluster::Cluster;
use crate::service::state::in_force::InForce;
use crate::service::state::node_state::NodeState;
use crate::service::state::tenant_state::TENANTS_LEVEL;
pub(super) use crate::service::state::tenant_state::propose;
use core::time::Duration;
use nearstate_placement::messages::pages::PageCopy;
use nearstate_placement::system::pages::{PageChange, PageRefusal};
use nearstate_store::consensus::{PAYLOAD_BYTES_MAX, Timing};
use nearstate_store::host::clock::wall_ms;
use nearstate_store::host::world;
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Times that a change is checked again because another one was faster.
pub(super) const TRIES_MAX: usize = 32;
/// Timeout for the log entry of a change.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// The versions of a tenant that are kept, and their bytes together.
const VERSIONS_KEPT: usize = 16;
const HISTORY_BYTES_MAX: usize = 96 << 10;

pub(super) const IN_MEMORY: &str = "the nodes keep their state only in memory, so tenants, \
    their tokens and their usage are lost when all nodes end: set `durability = \"disk\"`, or \
    make backups";

pub(super) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain values can be written as JSON")
}

/// Begins a change that takes effect only on this roster.
pub(super) fn change_of(roster: &Roster, index: Index) -> PageChange {
    PageChange::default().expect(INDEX, roster.revision).put(INDEX, json(&index))
}

pub(super) fn with_record(change: PageChange, name: &str, record: &TenantRecord) -> PageChange {
    change.put([TENANTS, name].concat(), json(record))
}

/// Keeps a refusal that names a node from a tenant.
fn without_nodes(refusal: Refusal, change: &TenantChange) -> Refusal {
    match change.by_tenant {
        Some(_) => Refusal::for_now("not all nodes can serve this file: tell the operator"),
        None => refusal,
    }
}

pub(super) fn too_many_changes() -> Refusal {
    Refusal::for_now("the tenants keep changing; try again")
}

/// Returns the layout of this node, if it and its cluster can have tenants.
fn layout_for_tenants(state: &NodeState) -> Result<Arc<Layout>, Refusal> {
    if state.cluster.view.settings().level < TENANTS_LEVEL {
        return Err(Refusal::for_good(PageRefusal::LevelTooLow));
    }
    match (state.pipes.get(), state.routing()) {
        (None, _) if state.tenants.is_simulated => Ok(Arc::new(stand_in_layout())),
        (None, _) => Err(Refusal::for_now("this node is only starting; try again")),
        (_, None) => Err(Refusal::for_good(format!(
            "tenants and metering need [router] in the configuration of each node, and {} has none",
            state.profile.name
        ))),
        (_, Some(routing)) => Ok(routing.layout()),
    }
}

/// Returns a layout with only the two interfaces, for a node without packet threads.
fn stand_in_layout() -> Layout {
    let sides = "inside.addresses = ['169.254.1.1/32']\noutside.addresses = ['169.254.2.1/32']";
    let config: &RouterConfig = &toml::from_str(sides).expect("the text is a router's table");
    let (port, before, exchange) = Default::default();
    Layout::new(LayoutParts { config, cluster: "", node: "", port, before, exchange })
}

pub(super) async fn apply(
    state: &NodeState,
    change: TenantChange,
    is_durable: bool,
) -> Result<TenantOutcome, Refusal> {
    let cluster = &state.cluster;
    let change = Arc::new(change);
    for _ in 0..TRIES_MAX {
        let roster = state.tenants.fetch(cluster, 0).await?;
        let Admitted { tenant, index, is_unchanged, effects, mut warnings, room } =
            decide(state, roster.clone(), change.clone(), |it, change| it.admit(change)).await?;
        let name = tenant.file.name.clone();
        let old = roster.tenants.get(&*name);
        let mut version = old.map_or(0, |old| old.record.version.number);
        let is_for_operator = change.by_tenant.is_none();
        warnings.extend((!is_durable && is_for_operator).then(|| IN_MEMORY.to_owned()));
        if is_for_operator {
            warnings.extend(edge_changes::unreadable_keys(state, &tenant.file.peers));
        }
        if !is_unchanged {
            let had = old.map_or_else(Vec::new, |old| old.file.chain.function_names());
            let added = new_functions::foreign(&had, &tenant.file.chain);
            let checked = new_functions::check_members(cluster, &added).await;
            checked.map_err(|refusal| without_nodes(refusal, &change))?;
        }
        if !is_unchanged && !change.is_trial {
            if old.is_none() {
                forget_decisions(cluster, &name).await?;
            }
            let entry = entry_for(cluster, change_of(&roster, index), &tenant).await?;
            let Some(revision) = propose(cluster, entry, CHANGE_TIMEOUT).await? else { continue };
            version = tenant.record.version.number;
            tracing::info!(tenant = name, version, "a tenant has a new version");
            let late = status::wait_for_members(state, &name, revision).await;
            warnings.extend(late.into_iter().filter(|_| is_for_operator));
        }
        let rollback_at_ms = tenant.record.rollback.as_ref().map(|it| it.deadline_ms);
        return Ok(TenantOutcome {
            name,
            version,
            is_unchanged,
            effects,
            warnings,
            room,
            rollback_at_ms,
        });
    }
    Err(too_many_changes())
}

/// Removes the decisions that an earlier tenant of this name has left.
async fn forget_decisions(cluster: &Cluster, name: &str) -> Result<(), Refusal> {
    let records = cluster.view.records();
    let left = book::read(&records, name);
    if left.is_empty() {
        return Ok(());
    }
    let mut book = Book::open(&records);
    left.iter().for_each(|decision| book.remove(name, decision));
    for change in book.changes() {
        cluster.change_records(&change).await?.map_err(Refusal::for_now)?;
    }
    Ok(())
}

/// Runs a check of a change, in the surroundings that this node knows.
pub(super) async fn decide<T: Send + 'static>(
    state: &NodeState,
    roster: Arc<Roster>,
    change: Arc<TenantChange>,
    check: fn(&Surroundings<'_>, &TenantChange) -> Result<T, TenantError>,
) -> Result<T, Refusal> {
    let layout = layout_for_tenants(state).map_err(|refusal| without_nodes(refusal, &change))?;
    let map = state.cluster.view.map();
    let settings = state.cluster.view.settings();
    let own = state.own_side();
    let usual = Timing::default();
    // Followers wait for the longest election time, and then for up to another one.
    let failover_ms =
        2 * usual.election_max_ms * state.profile.timing.election_ms / usual.election_min_ms;
    let decided = world::compute(async move {
        let in_force = InForce::read(&settings).map_err(|error| TenantError::at("", error))?;
        let InForce { newest: chain, plan: AddressPlan { closing, .. }, .. } = &in_force;
        let closing = &closing.iter().map(|range| range.prefix()).collect::<Vec<_>>();
        let capacity = in_force.parts().settings.table_capacity();
        let now_s = wall_ms() / 1000;
        let roster = &*roster;
        let map = &*map;
        let layout = &*layout;
        let own = &own;
        let level = settings.level;
        let around = Surroundings {
            roster,
            map,
            layout,
            chain,
            closing,
            capacity,
            now_s,
            level,
            own,
            failover_ms,
        };
        check(&around, &change)
    });
    decided.await.map_err(Refusal::for_now)?.map_err(|error| {
        if error.key() == NO_LABELS {
            state.tenants.labels_exhausted.fetch_add(1, Ordering::Relaxed);
        }
        Refusal::for_good(error)
    })
}

/// Returns the log entry with a tenant and as much of its history as fits.
async fn entry_for(
    cluster: &Cluster,
    change: PageChange,
    new: &Tenant,
) -> Result<Vec<u8>, Refusal> {
    let name = &new.file.name;
    let key = TenantVersion::history_key(name);
    let mut copy = PageCopy::new(&key);
    if new.record.version.number > 1 {
        copy.absorb(cluster.ask_pages(copy.question()).await?);
    }
    let mut history = TenantVersion::history(copy.pages(), name);
    history.push(new.record.version.clone());
    let change = with_record(change, name, &new.record);
    let mut kept = (history.len().saturating_sub(VERSIONS_KEPT)..=history.len())
        .map(|first| json(&&history[first..]))
        .filter(|text| text.len() <= HISTORY_BYTES_MAX)
        .map(|text| change.clone().put(&key, text).encode());
    let entry = kept.find(|entry| entry.len() <= PAYLOAD_BYTES_MAX);
    entry.ok_or_else(|| {
        Refusal::for_good("the files have too many special characters: shorten them")
    })
}

pub(super) async fn remove(
    state: &NodeState,
    name: String,
    seen: Option<u64>,
) -> Result<TenantOutcome, Refusal> {
    if name == DEFAULT_TENANT {
        return Err(Refusal::for_good("the tenant default is the cluster's own chain, and stays"));
    }
    for _ in 0..TRIES_MAX {
        let roster = state.tenants.fetch(&state.cluster, 0).await?;
        if !roster.tenants.contains_key(&*name) && !roster.unreadable.contains_key(&*name) {
            return Err(Refusal::for_good(roster.lacks(&name)));
        }
        check_seen(seen, roster.tenants.get(&*name).map(|it| it.record.version.number))?;
        let change = change_of(&roster, roster.index).delete([TENANTS, &name].concat());
        let entry = change.delete(TenantVersion::history_key(&name)).encode();
        if let Some(revision) = propose(&state.cluster, entry, CHANGE_TIMEOUT).await? {
            tracing::info!(tenant = name, "a tenant is removed");
            let warnings = status::wait_for_members(state, &name, revision).await;
            let effects =
                vec!["its flows end without resets; its usage and its NAT records stay".to_owned()];
            return Ok(TenantOutcome { name, effects, warnings, ..TenantOutcome::default() });
        }
    }
    Err(too_many_changes())
}

/// Refuses a removal if the caller has seen another version than the present one.
pub(super) fn check_seen(seen: Option<u64>, present: Option<u64>) -> Result<(), Refusal> {
    match seen.zip(present).filter(|(seen, present)| seen != present) {
        Some((seen, present)) => Err(Refusal::for_good(format!(
            "the file is at version {present}, not {seen}: look at that version first"
        ))),
        None => Ok(()),
    }
}

/// Writes an empty roster, unless the cluster has one.
pub(super) async fn start_metering(
    state: &NodeState,
    is_durable: bool,
) -> Result<TenantOutcome, Refusal> {
    layout_for_tenants(state)?;
    let entry = change_of(&Roster::default(), Index::default()).encode();
    let started = propose(&state.cluster, entry, CHANGE_TIMEOUT).await?;
    let mut warnings = status::wait_for_members(state, DEFAULT_TENANT, started.unwrap_or(0)).await;
    warnings.extend((!is_durable).then(|| IN_MEMORY.to_owned()));
    let name = DEFAULT_TENANT.to_owned();
    let is_unchanged = started.is_none();
    Ok(TenantOutcome { name, is_unchanged, warnings, ..TenantOutcome::default() })
}
