//! Asks other nodes for newer maps.
//!
//! The system shard's log reaches only its replicas, and those may be cut off, so every node asks.
//! A node that was declared dead is no peer of any member, but it must learn just that. So if no
//! peer answers, this module asks a member as a client would. The edge: pauses between retries.

use crate::service::state::system_view::SystemView;
use nearstate_placement::Map;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_store::server::client::{Client, Wanted};
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long another node may wait for a newer map before it answers.
const MAP_WAIT_MS: u32 = 500;
/// Timeout for the answer.
const MAP_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two tries without an answer.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Requests maps and passes them on.
pub(crate) struct MapFeed<'a> {
    /// This node.
    pub(crate) me: NodeId,
    /// Its cluster, for connections as a client.
    pub(crate) wanted: Wanted,
    /// The store with its connections to peers.
    pub(crate) store: &'a Arc<Store>,
    /// Gets the new maps.
    pub(crate) view: &'a SystemView,
}

impl MapFeed<'_> {
    /// Asks for newer maps. Never ends.
    pub(crate) async fn run(&self) {
        for turn in (0..=usize::MAX).cycle() {
            let map = self.view.map();
            let request = Request::GetMap { newer_than: map.epoch, wait_ms: MAP_WAIT_MS }.encode();
            let answer = match self.ask_peer(&map, turn, &request).await {
                Some(answer) => Some(answer),
                None => self.ask_as_client(&map, turn, &request).await,
            };
            match answer.and_then(|bytes| Response::decode(&bytes).ok()) {
                Some(Response::Map(map)) => self.view.publish(Arc::new(map)),
                Some(Response::NoNewerMap) => {}
                _ => pause().await,
            }
        }
    }

    /// Asks one replica of the system shard, the next one in each turn.
    async fn ask_peer(&self, map: &Map, turn: usize, request: &[u8]) -> Option<Vec<u8>> {
        let replicas = &map.shard(ShardId::SYSTEM)?.replicas;
        let others: Vec<NodeId> = replicas.iter().copied().filter(|id| *id != self.me).collect();
        let node = others.get(turn % others.len().max(1))?;
        self.store.call(*node, request.to_vec(), MAP_TIMEOUT).await.ok()
    }

    /// Asks one live member, the next one in each turn.
    async fn ask_as_client(&self, map: &Map, turn: usize, request: &[u8]) -> Option<Vec<u8>> {
        let others = map.members.iter().filter(|member| member.state.is_live());
        let others: Vec<SocketAddr> =
            others.filter(|member| member.id != self.me).map(|member| member.address).collect();
        let address = others.get(turn % others.len().max(1))?;
        let client = Client::connect_to(self.wanted.clone(), *address, MAP_TIMEOUT).await.ok()?;
        client.call(request.to_vec(), MAP_TIMEOUT).await.ok()
    }
}

#[expect(clippy::disallowed_methods, reason = "the edge: pauses between retries")]
async fn pause() {
    tokio::time::sleep(RETRY_PAUSE).await;
}
