//! Applies and removes the file of the edge, in the order of the changes of tenants.

use super::changes::{
    CHANGE_TIMEOUT, IN_MEMORY, TRIES_MAX, change_of, decide, json, propose, too_many_changes,
};
use super::customers::{AdmittedEdge, obstacle_to_removal};
use super::status;
use crate::config::edge::{EDGE, EdgePeer};
use crate::config::tenant::{DEFAULT_TENANT, EDGE_PAGE};
use crate::service::messages::refusal::Refusal;
use crate::service::messages::tenants::{TenantChange, TenantOutcome};
use crate::service::routing::read_key;
use crate::service::state::node_state::NodeState;
use std::path::Path;
use std::sync::Arc;

/// Warns of the keys that this node cannot read.
pub(super) fn unreadable_keys(state: &NodeState, peers: &[EdgePeer]) -> Vec<String> {
    let warning = |peer: &EdgePeer| {
        let path = peer.key_file.as_deref()?;
        read_key(Path::new(path)).err()?;
        Some(format!(
            "{} finds no key of 1 to 80 bytes for the peer {} in {path:?}: put the file on every \
             node, or the session fails when such a node becomes the speaker",
            state.profile.name, peer.address
        ))
    };
    peers.iter().filter_map(warning).collect()
}

pub(super) async fn apply(
    state: &NodeState,
    change: TenantChange,
    is_durable: bool,
) -> Result<TenantOutcome, Refusal> {
    let change = Arc::new(change);
    for _ in 0..TRIES_MAX {
        let roster = state.tenants.fetch(&state.cluster, 0).await?;
        let AdmittedEdge { edge, is_unchanged, effects, mut warnings } =
            decide(state, roster.clone(), change.clone(), |it, change| it.admit_edge(change))
                .await?;
        warnings.extend(unreadable_keys(state, &edge.file.peers));
        warnings.extend((!is_durable).then(|| IN_MEMORY.to_owned()));
        let mut version = edge.version.number - 1;
        if !is_unchanged && !change.is_trial {
            let entry = change_of(&roster, roster.index).put(EDGE_PAGE, json(&edge.version));
            let proposed = propose(&state.cluster, entry.encode(), CHANGE_TIMEOUT).await?;
            let Some(revision) = proposed else { continue };
            version = edge.version.number;
            tracing::info!(version, "the edge has a new version");
            warnings.extend(status::wait_for_members(state, DEFAULT_TENANT, revision).await);
        }
        return Ok(TenantOutcome {
            room: None,
            rollback_at_ms: None,
            name: EDGE.to_owned(),
            version,
            is_unchanged,
            effects,
            warnings,
        });
    }
    Err(too_many_changes())
}

pub(super) async fn remove(state: &NodeState, seen: Option<u64>) -> Result<TenantOutcome, Refusal> {
    for _ in 0..TRIES_MAX {
        let roster = state.tenants.fetch(&state.cluster, 0).await?;
        if let Some(obstacle) = obstacle_to_removal(&roster) {
            return Err(Refusal::for_good(obstacle));
        }
        super::changes::check_seen(seen, roster.edge.as_ref().map(|it| it.version.number))?;
        let entry = change_of(&roster, roster.index).delete(EDGE_PAGE).encode();
        if let Some(revision) = propose(&state.cluster, entry, CHANGE_TIMEOUT).await? {
            tracing::info!("the edge is removed");
            let warnings = status::wait_for_members(state, DEFAULT_TENANT, revision).await;
            let name = EDGE.to_owned();
            let effects = vec!["its sessions end".to_owned()];
            return Ok(TenantOutcome { name, effects, warnings, ..TenantOutcome::default() });
        }
    }
    Err(too_many_changes())
}
