//! Changes how many replicas each shard of a running cluster should have.
//!
//! The request only changes the map. The planner then adds or removes replicas one after the other,
//! while packets flow.

use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::{Cluster, UNEXPECTED_REPLY};
use nearstate_placement::Map;
use nearstate_placement::limits::REPLICAS_MAX;
use nearstate_placement::system::{SystemCommand, SystemRefusal, SystemReply};
use nearstate_store::Epoch;
use nearstate_store::host::clock::boot_now;

/// How long a change is tried again because the map has changed meanwhile.
const TRIES_MS: u64 = 2_000;
/// Longest wait of one try for a newer map.
const NEWER_MAP_WAIT_MS: u32 = 100;

/// Sets the wanted number of replicas of each shard. Returns the epoch of the map that has it.
pub(crate) async fn set_replicas(cluster: &Cluster, wanted: u16) -> Result<Epoch, Refusal> {
    if !(1..=REPLICAS_MAX).contains(&usize::from(wanted)) {
        let reason = format!("{wanted} replicas are impossible: give 1 to {REPLICAS_MAX}");
        return Err(Refusal::for_good(reason));
    }
    let has_more = || cluster.view.map().shards.iter().any(|shard| shard.replicas.len() > 1);
    if wanted == 1 && cluster.view.settings().level == 0 && has_more() {
        let reason = "a cluster at level 0 keeps two replicas: run `nearstate upgrade confirm` \
                      once all nodes run this release";
        return Err(Refusal::for_good(reason));
    }
    let deadline = boot_now().plus_ms(TRIES_MS);
    loop {
        let known = cluster.view.map();
        // This node may not know the newest number, so it proposes the map in any case.
        let mut map = Map { replicas_wanted: wanted, ..(*known).clone() };
        map.epoch.0 += 1;
        let command = SystemCommand::SetMap { expected: known.epoch, map };
        let reason = match cluster.ask_system(command.encode()).await? {
            SystemReply::Done(epoch) => return Ok(epoch),
            // After the death of an owner the planner has to change the map first.
            SystemReply::Refused(
                refusal @ (SystemRefusal::EpochMoved(_) | SystemRefusal::BadMap(_)),
            ) => refusal.to_string(),
            SystemReply::Refused(refusal) => return Err(Refusal::for_now(refusal)),
            SystemReply::Joined(..) => UNEXPECTED_REPLY.to_owned(),
        };
        if boot_now() >= deadline {
            return Err(Refusal::for_now(format!("the map keeps changing ({reason}); try again")));
        }
        cluster.view.newer_than(known.epoch, NEWER_MAP_WAIT_MS).await;
    }
}
