//! Decides whether a node may join. This node checks what it can check itself, then asks the system
//! shard. It also records the new address of a member that returns.
//!
//! A name belongs to one live node. This node asks the holder of the name whether it is alive. So a
//! second node of that name is refused at once and for good, and the replacement of a dead node
//! waits only until the death is detected. Neither case writes to the system shard's log.

use super::leaderless_shards;
use crate::service::join::move_member::{NewAddress, STILL_ANSWERS};
use crate::service::messages::control_message::Caller;
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::{Cluster, UNEXPECTED_REPLY};
use nearstate_placement::messages::api::Response;
use nearstate_placement::system::settings::{
    JoiningMember, SettingsCommand, SettingsRefusal, SettingsReply,
};
use nearstate_placement::system::{SystemCommand, SystemRefusal, SystemReply};
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::Epoch;

/// Longest wait for the map that has the new member.
const JOINED_MAP_WAIT_MS: u32 = 2_000;

/// Makes a node a member. Returns its id and the first map that has it.
pub(crate) async fn admit(cluster: &Cluster, joining: JoiningMember) -> Result<Response, Refusal> {
    let map = cluster.view.map();
    // Without a quorum no node can join or be declared dead. The caller should know that.
    check_majority(cluster, &map)?;
    // A retry of the member itself, which did not get the first answer, has the member's address,
    // where no other process can listen at the same time.
    let holder = map.live_member_named(&joining.name);
    if let Some(holder) = holder.filter(|holder| holder.address != joining.address) {
        if cluster.lives(holder).await {
            return Err(Refusal::for_good(in_use(holder)));
        }
        if matches!(holder.state, MemberState::Alive | MemberState::Leaving) {
            return Err(Refusal::for_now(not_yet_dead(holder)));
        }
    }
    join(cluster, joining).await
}

async fn join(cluster: &Cluster, joining: JoiningMember) -> Result<Response, Refusal> {
    let command = match joining.level {
        0 => {
            let JoiningMember { name, address, ports, nonce, .. } = joining;
            SystemCommand::Join { name, address, ports, nonce }.encode()
        }
        // The node knows the level from a member, so the log may have commands in text form.
        _ => SettingsCommand::Join(joining).encode(),
    };
    match cluster.ask_system(command).await? {
        SystemReply::Joined(id, epoch) => {
            let before = Epoch(epoch.0.saturating_sub(1));
            match cluster.view.newer_than(before, JOINED_MAP_WAIT_MS).await {
                Some(map) => Ok(Response::Joined { id, map: (*map).clone() }),
                None => Err(Refusal::for_now(
                    "this node does not have the new map yet; ask another one",
                )),
            }
        }
        SystemReply::Refused(refusal) => Err(match refusal {
            SystemRefusal::EpochMoved(_) => {
                Refusal::for_now("the level of the cluster has just risen; try again")
            }
            SystemRefusal::NameTaken(id) => Refusal::for_now(format!(
                "{} was alive a moment ago and has this name; try again if it has died",
                cluster.view.map().label(id)
            )),
            SystemRefusal::TooManyMembers => Refusal::for_good(refusal),
            _ => Refusal::for_now(refusal),
        }),
        SystemReply::Done(_) => Err(Refusal::for_now(UNEXPECTED_REPLY)),
    }
}

/// Records the new address of a durable node, unless another process with its id still answers.
/// Returns the epoch of the newest map. Without a majority only this node learns the address.
pub(crate) async fn move_member(
    cluster: &Cluster,
    caller: Caller,
    new: NewAddress,
) -> Result<Epoch, Refusal> {
    let map = cluster.view.map();
    if cluster.view.settings().level == 0 {
        return Err(Refusal::for_good(SettingsRefusal::NoSettings));
    }
    let Some(member) = map.member(new.node).filter(|member| member.state.is_live()) else {
        return Err(Refusal::for_good(SettingsRefusal::UnknownMember(new.node.0)));
    };
    if caller != Caller::Node(new.node) && cluster.lives(member).await {
        let reason = format!("{} {STILL_ANSWERS} {}", member.label(), member.address);
        return Err(Refusal::for_now(reason));
    }
    if new.node != cluster.me {
        cluster.view.record_address(new.node, new.address);
    }
    if new.is_that_of(member) {
        return Ok(map.epoch);
    }
    check_majority(cluster, &map)?;
    let NewAddress { node, address, ports } = new;
    let command = SettingsCommand::MoveMember { node: node.0, address, ports };
    match cluster.command_settings(&command).await? {
        SettingsReply::Done { .. } => Ok(cluster.view.map().epoch),
        SettingsReply::Refused(refusal) => Err(Refusal::for_good(refusal)),
    }
}

/// Refuses at once what needs the system shard, if that has no majority.
fn check_majority(cluster: &Cluster, map: &Map) -> Result<(), Refusal> {
    let store = cluster.store();
    let lost = store.and_then(|store| leaderless_shards::no_majority(&store, map, cluster.me));
    lost.map_or(Ok(()), |why| Err(Refusal::for_now(why)))
}

fn in_use(holder: &Member) -> String {
    format!(
        "the name `{}` is in use: {} at {} is alive; give this node another `name` in its \
         configuration, or end that one first",
        holder.name,
        holder.label(),
        holder.address
    )
}

fn not_yet_dead(holder: &Member) -> String {
    format!(
        "{} at {} has this name and does not answer, but is not yet declared dead; try again",
        holder.label(),
        holder.address
    )
}
