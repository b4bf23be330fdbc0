//! Decides whether a node is live, is ready, and may stop, for container engines and balancers.
//!
//! An engine restarts a node that is not live. So liveness depends only on the node's own threads,
//! never on other nodes. A rolling restart goes on once a node is ready. So readiness includes that
//! the node's replicas would count if another node ended now.

use super::node_series::Sources;
use crate::counters::Event;
use crate::service::members::isolation::is_isolated;
use crate::service::members::other_cluster::presence;
use crate::service::members::replica_standing::Replica;
use crate::service::state::control::Control;
use futures::future::join_all;
use nearstate_placement::{Map, MemberState, ShardPlacement};
use nearstate_store::NodeId;
use nearstate_store::host::clock::boot_now;

impl Sources<'_> {
    /// Returns why the node is not live. The store's thread runs, because it calls this.
    pub(super) fn obstacles_to_life(self) -> Vec<String> {
        let is_stalled = self.state.load.is_stalled();
        Vec::from_iter(is_stalled.then(|| "a packet thread has stalled".to_owned()))
    }

    /// Returns why the node is not ready. It asks the leaders of its shards.
    pub(super) async fn obstacles_to_readiness(self) -> Vec<String> {
        let Self { state, other_cluster, .. } = self;
        let cluster = &state.cluster;
        let Some(store) = cluster.store() else { return vec!["the node ends".to_owned()] };
        let me = cluster.me;
        let map = cluster.view.map();
        let mut pipes = state.pipes.get().into_iter().flat_map(|pipes| &pipes.counters);
        let has_link_down = pipes.any(|pipe| pipe.snapshot().event(Event::InterfacesDown) > 0);
        let is_blocked = state.routing().is_some_and(|it| it.layout().board.election.is_yielding());
        let is_cut_off = is_isolated(&map, me, boot_now(), &store.peer_contacts());
        let gives_way = presence(state, other_cluster).gives_way();
        let mut obstacles = self.obstacles_to_life();
        for (applies, words) in [
            (has_link_down, "an interface has no link"),
            (is_blocked, "an interface has its link, but passes no frames"),
            (is_cut_off, "the node hears no majority of the members"),
            (gives_way, "another cluster of this name serves"),
            (*state.lacks_chain.borrow(), "the node cannot use the settings"),
        ] {
            obstacles.extend(applies.then(|| words.to_owned()));
        }
        if map.state_of(me) != MemberState::Alive {
            obstacles.push(format!("the cluster lists the node as {}", map.state_of(me).name()));
        }
        let control = Control { me, store, view: cluster.view.clone() };
        let shards = map.shards.iter().map(|placement| async {
            let obstacle = if placement.replicas.contains(&me) {
                Replica::read(&control, placement.shard).await.obstacle(me)?
            } else {
                awaits_replica(&map, placement, me).then_some("the node has no replica yet")?
            };
            Some(format!("{}: {obstacle}", placement.shard))
        });
        obstacles.extend(join_all(shards).await.into_iter().flatten());
        obstacles
    }
}

/// Whether a shard lacks a replica that this node can hold.
fn awaits_replica(map: &Map, placement: &ShardPlacement, me: NodeId) -> bool {
    let live = placement.replicas.iter().filter(|node| map.state_of(**node).is_live());
    live.count() < usize::from(map.replicas_wanted) && map.hosts().any(|host| host.id == me)
}
