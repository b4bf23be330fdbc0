//! Adds shards to a running cluster.
//!
//! A node reserves its tables when it starts. So the settings first get the wanted number, and each
//! node that starts afterwards has a table for every future shard. Then the node that owns the
//! system shard does the rest, in this order:
//!
//! 1. It waits until all members that may return have enough tables.
//! 2. It adds the shards to the map, each with one replica. That node forms the shard's group.
//! 3. Once all shards have owners, it orders the moves of slots that give each shard its share.
//!
//! Each step can be repeated, so another node can continue at any time.
//!
//! **Invariant:** The map has no shard for which a member lacks a table. Test:
//! `a_running_cluster_gets_more_shards`.

use super::cluster_level::ask_levels;
use crate::config::address_plan::AddressPlan;
use crate::config::node::SHARDS_MAX;
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use nearstate_placement::messages::questions::{Answer, MemberLevel};
use nearstate_placement::system::settings::{Settings, SettingsRefusal};
use nearstate_placement::system::{SystemCommand, SystemReply};
use nearstate_placement::{Map, MovePhase};

/// Pause before the next look at members and shards.
const PAUSE: Duration = Duration::from_millis(500);

/// Returns the reason why the cluster cannot have this number of shards yet, if a member has fewer
/// tables.
fn obstacle(members: &[MemberLevel], shards: u16) -> Option<String> {
    members.iter().find_map(|member| match member {
        MemberLevel { level: None, member, .. } => Some(format!(
            "{member} does not answer, so the number of its tables is unknown: start it, or wait \
             until the cluster has given it up"
        )),
        MemberLevel { member, tables, .. } if *tables < shards => {
            Some(format!("{member} has tables for {tables} shards: restart it"))
        }
        _ => None,
    })
}

/// Records the wanted number of flow shards in the settings.
pub(crate) async fn set_shards(cluster: &Cluster, wanted: u16) -> Result<Answer, Refusal> {
    let settings = cluster.view.settings();
    let map = cluster.view.map();
    let now = map.flow_shards();
    let most = map.slots.min(SHARDS_MAX.into());
    if settings.first().is_none() {
        return Err(Refusal::for_good(SettingsRefusal::NoSettings));
    }
    if wanted < now {
        let reason = format!("the cluster has {now} shards, and a running cluster only gets more");
        return Err(Refusal::for_good(reason));
    }
    if u32::from(wanted) > most {
        let reason = format!("{wanted} shards are impossible: this cluster may have up to {most}");
        return Err(Refusal::for_good(reason));
    }
    let plan = AddressPlan::from_text(&settings.address_plan).map_err(Refusal::for_good)?;
    let next = plan.clone().with_shards(now, wanted);
    if next.wanted_shards == plan.wanted_shards {
        return Ok(Answer::Change { version: settings.number(), effects: Vec::new() });
    }
    let version = cluster.apply_plan(&settings, &next, format!("{wanted} shards")).await?;
    let effects = vec![format!("the cluster gets {wanted} shards instead of {now}")];
    Ok(Answer::Change { version, effects })
}

/// Adds the shards that the newest settings want while this node owns the system shard. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let mut all = state.cluster.view.follow_settings();
    let mut told = None;
    loop {
        let settings = all.borrow_and_update().clone();
        let plan = AddressPlan::from_text(&settings.address_plan).unwrap_or_default();
        if plan.wanted_shards == 0 {
            if all.changed().await.is_err() {
                return core::future::pending().await;
            }
            continue;
        }
        let reason = add_shards(state, &settings, plan).await.err();
        if reason != told
            && let Some(reason) = &reason
        {
            tracing::info!(%reason, "the cluster does not have all wanted shards yet");
        }
        told = reason;
        let _ = tokio::time::timeout(PAUSE, all.changed()).await;
    }
}

/// Does the next step. The error says what it waits for.
async fn add_shards(
    state: &NodeState,
    settings: &Settings,
    plan: AddressPlan,
) -> Result<(), Refusal> {
    let cluster = &state.cluster;
    if !cluster.owns_system_shard() {
        return Ok(());
    }
    let map = cluster.view.map();
    let wanted = plan.wanted_shards as u16;
    let now = map.flow_shards();
    if now < wanted {
        let next = map.with_flow_shards(wanted);
        let next = next.ok_or_else(|| Refusal::for_now("no node can hold a new shard"))?;
        return add_empty_shards(state, &map, next).await;
    }
    let unowned = map.shards.iter().find(|placement| placement.owner.is_none());
    if let Some(placement) = unowned {
        return Err(Refusal::for_now(format!("{} has no owner yet", placement.shard)));
    }
    if map.moves.iter().any(|order| order.phase != MovePhase::Cancelling) {
        return Ok(());
    }
    let moves = map.moves_to_level();
    if moves.is_empty() {
        let note = format!("{now} shards");
        let version = cluster.apply_plan(settings, &plan.with_shards(now, now), note).await?;
        tracing::info!(version, shards = now, "the cluster has all wanted shards");
    }
    for (to, slots) in moves {
        cluster.order(&SystemCommand::MoveSlots { slots, to }).await?;
    }
    Ok(())
}

/// Replaces a map by the next one, which has further shards without slots.
pub(super) async fn add_empty_shards(
    state: &NodeState,
    known: &Map,
    map: Map,
) -> Result<(), Refusal> {
    let cluster = &state.cluster;
    let now = known.flow_shards();
    let wanted = map.flow_shards();
    let settings = cluster.view.settings();
    let plan = AddressPlan::from_text(&settings.address_plan).map_err(Refusal::for_good)?;
    let version = match plan.formed_shards {
        0 => {
            let note = format!("{wanted} shards");
            cluster.apply_plan(&settings, &plan.with_shards(now, now), note).await?
        }
        _ => settings.number(),
    };
    let members = ask_levels(state, known).await;
    if let Some(reason) = obstacle(&members, wanted) {
        return Err(Refusal::for_now(reason));
    }
    // A joining node learns from any member with how many shards the cluster was formed.
    if let Some(late) = members.iter().find(|member| (1..version).contains(&member.settings)) {
        return Err(Refusal::for_now(format!("{} lacks the newest settings", late.member)));
    }
    let command = SystemCommand::SetMap { expected: known.epoch, map };
    match cluster.ask_system(command.encode()).await? {
        SystemReply::Refused(refusal) => Err(Refusal::for_now(refusal)),
        _ => {
            tracing::info!(shards = wanted, "the map has new shards");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_tables_or_answer_prevents_new_shards() {
        let member = |level, tables| {
            let member = format!("n{tables}");
            MemberLevel { member, level, tables, ..MemberLevel::default() }
        };
        let known = [member(Some(1), 4), member(Some(1), 3)];
        assert_eq!(obstacle(&known, 3), None);
        let few = obstacle(&known, 4).unwrap();
        assert!(few.contains("n3 has tables for 3 shards"), "{few}");
        assert!(obstacle(&[member(None, 0)], 1).unwrap().contains("does not answer"));
    }
}
