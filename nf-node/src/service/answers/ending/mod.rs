//! Ends entries, and with them the TCP connections that they belong to: both ends get a reset.
//!
//! Any node may get the next segment of such a connection, so all learn of it before one asks the
//! hosts for segments.

mod connection;
mod dead_uplinks;
pub(crate) mod lost;
mod lost_forwards;

use crate::pipe::SteeredChain;
use crate::router::ended::EndedConnection;
use crate::service::messages::live::LiveQuestion;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::Served;
use crate::state_access::Access;
use crate::trace::Found;
use connection::{Connection, Search};
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::future::{join, join_all};
use nearstate_placement::limits::END_KEYS_MAX;
use nearstate_placement::messages::api::Request;
use nearstate_placement::messages::store_api::StoreRequest;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Key, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Most connections in one message. With IPv6 addresses they fit into a question.
const TOLD_MAX: usize = 96;
/// Timeout for another node's answer. A node that misses the message sends no resets.
const TELL_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for the owner of further entries. Those that it misses expire.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// What the end of some entries entails.
#[derive(Debug, Default)]
struct Consequences {
    connections: BTreeSet<EndedConnection>,
    entries: BTreeMap<ShardId, BTreeSet<Key>>,
}

/// Ends entries of a shard, by the chains that have written them. Returns `false`, without any
/// effect, if this node does not own the shard.
pub(super) async fn end(
    state: &NodeState,
    served: &Served,
    shard: ShardId,
    keys: Vec<Key>,
) -> bool {
    let Some(store) = state.cluster.store() else { return false };
    let Consequences { connections, entries } = consequences(state, served, shard, &keys);
    if !store.end_entries(shard, keys).await {
        return false;
    }
    join_all(entries.into_iter().map(|(shard, keys)| end_at_owner(state, shard, keys))).await;
    if let Some(routing) = state.routing().filter(|_| !connections.is_empty()) {
        let connections = Vec::from_iter(connections);
        let map = state.cluster.view.map();
        let others = map.alive().filter(|member| member.id != state.cluster.me);
        let messages = others.flat_map(|member| {
            connections.chunks(TOLD_MAX).map(|some| {
                let question = LiveQuestion::Ended(some.to_vec()).encode();
                state.cluster.call(member.id, question, TELL_TIMEOUT)
            })
        });
        join(join_all(messages), routing.note_ended(&connections)).await;
        let count = connections.len() as u64;
        if !routing.provoke(connections).await {
            state.load.second_probes_skipped.fetch_add(count, Ordering::Relaxed);
        }
    }
    true
}

fn consequences(state: &NodeState, served: &Served, shard: ShardId, keys: &[Key]) -> Consequences {
    let map = state.cluster.view.map();
    let mut all = Consequences::default();
    for key in keys {
        let Some(tenant) = served.with_id(key.tenant()) else { continue };
        let found = connection_of(state, &tenant.chain, shard, key);
        let tenant = tenant.mark().0;
        all.connections
            .extend(found.directions.map(|it| EndedConnection { tenant, directions: it }));
        // The account of a unit may lie in any shard.
        let shards = map.shards.iter().skip(1).map(|placement| placement.shard);
        let units = shards.flat_map(|shard| found.units.iter().map(move |unit| (shard, *unit)));
        for (shard, key) in found.entries.iter().copied().chain(units) {
            all.entries.entry(shard).or_default().insert(key);
        }
    }
    all.entries.entry(shard).or_default().retain(|key| !keys.contains(key));
    all
}

/// Returns the connection of an entry in a shard, by this node's replicas.
fn connection_of(state: &NodeState, chain: &SteeredChain, shard: ShardId, key: &Key) -> Connection {
    let map = state.cluster.view.map();
    let entry_in = |shard, key: &Key| state.tables.get(shard)?.reader.get(key);
    let read = |slot, key: &Key| {
        let shard = map.shard_of(slot)?;
        Some(Found { entry: entry_in(shard, key), shard, access: Some(Access::Local) })
    };
    let search = Search { chain, now: boot_now(), read: &read };
    entry_in(shard, key).map(|entry| search.connection(key, &entry)).unwrap_or_default()
}

async fn end_at_owner(state: &NodeState, shard: ShardId, keys: BTreeSet<Key>) {
    let cluster = &state.cluster;
    let owner = cluster.view.map().shard(shard).and_then(|placement| placement.owner);
    let Some(((owner, _), store)) = owner.zip(cluster.store()) else { return };
    for keys in Vec::from_iter(keys).chunks(END_KEYS_MAX).map(<[Key]>::to_vec) {
        let has_answered = if owner == cluster.me {
            store.end_entries(shard, keys).await
        } else {
            let request = Request::Store(StoreRequest::End { shard, keys }).encode();
            cluster.call(owner, request, END_TIMEOUT).await.is_some()
        };
        if !has_answered {
            return;
        }
    }
}

/// Ends the flows that have lost their backend, forward or uplink, for as long as the node runs.
pub(crate) async fn run(state: &NodeState) {
    tokio::select! {
        biased;
        () = lost::run(state) => {}
        () = dead_uplinks::run(state) => {}
    }
}
