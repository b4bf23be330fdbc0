//! Handles members that never return, on an administrator's word. This node continues without them
//! in a shard that has lost its majority, or has them declared dead. It refuses both while one of
//! them answers.

use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use nearstate_placement::MemberState;
use nearstate_placement::system::SystemCommand;
use nearstate_store::{Epoch, NodeId, ShardId, Term};

/// Makes this node the only voter of a shard. `seen` is the highest term of the lost voters.
pub(crate) async fn go_on_without(
    cluster: &Cluster,
    shard: ShardId,
    gone: &[NodeId],
    seen: Term,
) -> Result<Epoch, Refusal> {
    check_silent(cluster, gone).await?;
    let next = Epoch(cluster.view.map().epoch.0 + 1);
    match cluster.store() {
        Some(store) if store.go_on_without(shard, gone, seen) => Ok(next),
        _ => Err(Refusal::for_good(format!("this node has no vote in {shard}"))),
    }
}

/// Has a member declared dead.
pub(crate) async fn give_up(cluster: &Cluster, id: NodeId) -> Result<Epoch, Refusal> {
    check_silent(cluster, &[id]).await?;
    cluster.order(&SystemCommand::SetMember { id, state: MemberState::Dead }).await
}

async fn check_silent(cluster: &Cluster, nodes: &[NodeId]) -> Result<(), Refusal> {
    let map = cluster.view.map();
    for member in nodes.iter().filter_map(|node| map.member(*node)) {
        if cluster.lives(member).await {
            let reason = format!("{} at {} is alive", member.label(), member.address);
            return Err(Refusal::for_good(reason));
        }
    }
    Ok(())
}
