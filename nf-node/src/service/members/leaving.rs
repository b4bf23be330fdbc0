//! Ends a node in order: it announces that it leaves, waits until other nodes own its shards, and
//! reports that it has left.
//!
//! This module hands nothing over itself. Once the system shard lists this node as `leaving`, the
//! planner chooses other owners, and this node's placement loops transfer its groups to replicas
//! that have caught up. This module only waits for that, for [`HANDOVER_MS_MAX`] at most. If no
//! node can take over, it does not wait: the last node of a cluster just ends. If a group would
//! have no quorum without this node, it also waits until the group is smaller. That includes a
//! group in which this node is about to become a voter.

use super::leaderless_shards::names;
use crate::service::state::control::Control;
use crate::service::state::system_view::SystemView;
use nearstate_placement::planning::reconcile::HANDOVER_SILENCE_MS_MAX;
use nearstate_placement::planning::service::ClusterControl;
use nearstate_placement::planning::stalls;
use nearstate_placement::system::SystemCommand;
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::consensus::Role;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId};
use std::time::Duration;
use tokio::time::timeout;

/// Longest time in which a node that is told to end hands over its shards.
const HANDOVER_MS_MAX: u64 = 4_000;
/// Timeout for the report that this node has left, and for a contact with another node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest time between two checks of what the node still owns.
const CHECK_INTERVAL_MS: u64 = 20;

/// Resolves when this node owns no shard, when no other node could take over, or after the timeout.
/// Returns the number of shards that others have taken over.
pub(crate) async fn hand_over(control: &Control) -> usize {
    let Control { me, store, view } = control;
    let me = *me;
    wait_for_contact(store, view, me).await;
    let before = shards_to_hand_over(store, &view.map(), me);
    if before.is_empty() && !is_needed(control).await {
        return 0;
    }
    let all = async {
        let leaving = SystemCommand::SetMember { id: me, state: MemberState::Leaving };
        let mut is_told = false;
        loop {
            // No node takes over without this command, and a change of the owner may lose it.
            is_told = is_told || store.propose(ShardId::SYSTEM, leaving.encode()).await.is_ok();
            wait_for_contact(store, view, me).await;
            if shards_to_hand_over(store, &view.map(), me).is_empty() && !is_needed(control).await {
                break;
            }
            view.wait(view.changes(), CHECK_INTERVAL_MS).await;
        }
    };
    let in_time = timeout(Duration::from_millis(HANDOVER_MS_MAX), all).await.is_ok();
    let kept: Vec<ShardId> = led_shards(store).collect();
    if !in_time {
        let kept = names(&kept);
        tracing::warn!(kept, "not everything was handed over in time, or a group needs this node");
    }
    before.iter().filter(|shard| !kept.contains(shard)).count()
}

/// Waits a moment for a recent contact with another member. A node may be told to end right after
/// its start, or after a pause of its host. It would then take itself for the last one.
async fn wait_for_contact(store: &Store, view: &SystemView, me: NodeId) {
    let is_cut_off = || {
        let map = view.map();
        map.alive().any(|member| member.id != me) && !has_other_members(store, &map, me)
    };
    let heard = async {
        while is_cut_off() {
            view.wait(view.changes(), CHECK_INTERVAL_MS).await;
        }
    };
    // Without any contact this node is the last one.
    let _ = timeout(REPORT_TIMEOUT, heard).await;
}

/// Tells the system shard that this node has left, so that the others need not detect its silence.
/// The node takes no packets any more. `handed_over` shards have other owners now.
pub(crate) async fn report_departure(
    store: &Store,
    view: &SystemView,
    me: NodeId,
    handed_over: usize,
) {
    let map = view.map();
    if !map.is_formed() || !map.state_of(me).is_live() || !has_other_members(store, &map, me) {
        tracing::info!(node = %map.label(me), "ends; no other node runs that could take over");
        return;
    }
    store.expect_refusals();
    let left = SystemCommand::SetMember { id: me, state: MemberState::Left };
    // The other nodes close their connections to this one as soon as they know, so the answer may
    // be lost. It is enough that the command was sent.
    let told = store.propose_within(ShardId::SYSTEM, left.encode(), REPORT_TIMEOUT).await;
    if let Err(error) = told {
        tracing::debug!(%error, "the report that this node has left got no answer");
    }
    let node = map.label(me);
    tracing::info!(%node, shards = handed_over, "handed over what it owned, left the cluster");
}

/// Whether this node leads no shard.
pub(crate) fn leads_nothing(store: &Store) -> bool {
    led_shards(store).next().is_none()
}

fn led_shards(store: &Store) -> impl Iterator<Item = ShardId> + '_ {
    let statuses = (0..).map(ShardId).map_while(|shard| store.status(shard));
    statuses.filter(|status| status.role == Role::Leader).map(|status| status.shard)
}

/// Returns the shards that this node leads, or gets packets for, and that another replica could
/// lead.
fn shards_to_hand_over(store: &Store, map: &Map, me: NodeId) -> Vec<ShardId> {
    let heard = recent_contacts(store);
    let can_take = |node: &NodeId| {
        *node != me && map.state_of(*node) == MemberState::Alive && heard.contains(node)
    };
    let taken = |shard: &ShardId| {
        map.shard(*shard).is_some_and(|placement| placement.replicas.iter().any(can_take))
    };
    let mut shards: Vec<ShardId> = led_shards(store).collect();
    let owned = map.shards.iter().filter(|s| s.owner.is_some_and(|(owner, _)| owner == me));
    shards.extend(owned.map(|placement| placement.shard));
    shards.sort_unstable();
    shards.dedup();
    shards.retain(taken);
    shards
}

/// Whether a group may have no quorum without this node, with its present voters or with its next
/// ones. The planner then removes this node from the group.
async fn is_needed(control: &Control) -> bool {
    let Control { me, store, view } = control;
    let map = view.map();
    if may_be_chosen(store, &map, *me) {
        return true;
    }
    let heard = recent_contacts(store);
    let stalled = stalls::listed(&view.records());
    let works = |node: &NodeId| match map.state_of(*node) {
        MemberState::Suspected => stalled.contains(node),
        state => state == MemberState::Alive,
    };
    let stays = |node: &NodeId| works(node) && heard.contains(node);
    for status in (0..).map(ShardId).map_while(|shard| store.status(shard)) {
        let wanted = map.shard(status.shard).map_or(&[][..], |placement| &placement.replicas);
        let is_needed_now = status.voters.contains(me) && quorum_needs(*me, &status.voters, stays);
        if is_needed_now || quorum_needs(*me, wanted, stays) {
            // A replica learns of its promotion late, and of its removal never, so ask the leader.
            let Some(said) = control.ask_status(status.shard).await else { return true };
            if said.is_changing || said.voters.contains(me) || said.learners.contains(me) {
                return true;
            }
        }
    }
    false
}

/// Whether the planner may still choose this node as a replica, which it does at any moment until
/// the map says that the node leaves.
fn may_be_chosen(store: &Store, map: &Map, me: NodeId) -> bool {
    let is_candidate = |member: &Member| {
        matches!(member.state, MemberState::Alive | MemberState::Suspected)
            && !member.replays_capture()
    };
    map.member(me).is_some_and(is_candidate) && has_other_members(store, map, me)
}

/// Whether a group of these nodes and `me` has no quorum without `me`, although another one stays.
fn quorum_needs(me: NodeId, nodes: &[NodeId], stays: impl Fn(&NodeId) -> bool) -> bool {
    let others = nodes.iter().filter(|node| **node != me);
    let staying = others.clone().filter(|node| stays(node)).count();
    staying > 0 && staying * 2 <= others.count() + 1
}

/// Whether another member runs that should know. If all others leave as well, there is none.
fn has_other_members(store: &Store, map: &Map, me: NodeId) -> bool {
    let heard = recent_contacts(store);
    map.alive().any(|member| member.id != me && heard.contains(&member.id))
}

/// Returns the nodes with recent contact.
fn recent_contacts(store: &Store) -> Vec<NodeId> {
    let now = boot_now();
    let contacts = store.peer_contacts().into_iter();
    let fresh = contacts.filter(|(_, at)| now <= at.plus_ms(HANDOVER_SILENCE_MS_MAX));
    fresh.map(|(node, _)| node).collect()
}
