//! Finds the ports that have drained in the shards, so that the keeper of addresses can pass them
//! to other slots ([`crate::config::port_tables`]).

use crate::config::port_tables::Drained;
use crate::service::messages::nat::drained_ports::{DrainAnswer, DrainQuestion, RANGES_TOLD_MAX};
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use core::cmp::Reverse;
use core::time::Duration;
use nearstate_placement::Map;
use nearstate_store::ShardId;
use nearstate_store::host::clock::boot_now;

/// Timeout for the answer of a shard's owner.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the owners of all flow shards for their drained ports. A shard counts only if its pools
/// have this version, because with older ones it may give the ports out again.
pub(super) async fn ask_all(
    state: &NodeState,
    map: &Map,
    version: u64,
) -> Result<Vec<Drained>, Refusal> {
    let mut drained = Vec::new();
    for shard in (1..map.shards.len() as u16).map(ShardId) {
        let answer = ask(state, map, shard).await.ok_or_else(|| silent_owner(shard))?;
        if answer.version == version {
            drained.extend(answer.drained);
        }
    }
    Ok(drained)
}

pub(super) fn silent_owner(shard: ShardId) -> Refusal {
    Refusal::for_now(format!("the owner of {shard} does not answer"))
}

async fn ask(state: &NodeState, map: &Map, shard: ShardId) -> Option<DrainAnswer> {
    let (owner, _) = map.shard(shard)?.owner?;
    let question = DrainQuestion::DrainedPorts { shard: shard.0 };
    if owner == state.cluster.me {
        return answer(state, question).await.ok();
    }
    DrainAnswer::decode(&state.cluster.call(owner, question.encode(), TIMEOUT).await?)
}

/// Answers for a shard that this node owns.
pub(crate) async fn answer(
    state: &NodeState,
    DrainQuestion::DrainedPorts { shard }: DrainQuestion,
) -> Result<DrainAnswer, Refusal> {
    let shard = ShardId(shard);
    let not_here = || Refusal::for_now(format!("this node does not own {shard}"));
    let replica = state.tables.get(shard).ok_or_else(not_here)?;
    let found = state.cluster.running_store()?.drained_ports(shard).await;
    // Check the lease after the read.
    let mut found = found.filter(|_| boot_now() < replica.lease.until()).ok_or_else(not_here)?;
    found.ranges.sort_by_key(|(_, ports)| Reverse(ports.len()));
    let longest = found.ranges.into_iter().take(RANGES_TOLD_MAX);
    let drained = longest.map(|(pool, ports)| Drained { pool: pool.0, ports }).collect();
    Ok(DrainAnswer { version: found.version, drained })
}
