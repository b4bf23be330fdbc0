//! Follows the map of a cluster, for programs that act on each new one.

use super::connection::Connection;
use super::{ClusterClient, MAP_WAIT_MS, NodeAddress, RequestError};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use nearstate_placement::Map;
use nearstate_placement::messages::api::Request;
use nearstate_store::Epoch;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Timeout for a response. It is short, so that a follower soon learns that its map may be old.
const MAP_TIMEOUT: Duration = Duration::from_millis(1000);
/// Time without an answer after which another cluster may take the place of the known one.
const SUCCESSOR_AFTER: Duration = Duration::from_secs(2);
/// Pause before a failed request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The outcome of one request of a [`MapWatch`].
#[derive(Debug)]
#[non_exhaustive]
pub enum MapEvent {
    /// A node has sent a newer map.
    Newer(Map),
    /// A node confirms that it has no newer map.
    Unchanged,
    /// A node did not answer. The watch asks it again.
    Failed(RequestError),
}

/// Follows the map. It asks all nodes in parallel, so a stopped one delays nothing.
///
/// The watch begins with the nodes of the client's target, and goes on with the live members of
/// each new map. If they are all silent for 2 s and a new cluster of the same name has one of their
/// addresses, the watch follows that cluster. Its epochs begin again.
#[derive(Debug)]
pub struct MapWatch {
    client: ClusterClient,
    known: Known,
    /// The nodes that have failed since the last answer of any node.
    failed: Vec<NodeAddress>,
    polls: FuturesUnordered<BoxFuture<'static, Poll>>,
}

/// The last map of a watch.
#[derive(Clone, Copy, Debug)]
struct Known {
    epoch: Epoch,
    /// The lineage of its cluster, or 0.
    lineage: u64,
    /// When a node last sent or confirmed it.
    confirmed: Instant,
    /// Whether every node has failed since then. Time alone also passes while the caller stalls.
    all_have_failed: bool,
}

/// A finished request to one node.
struct Poll {
    node: NodeAddress,
    /// A connection is kept as long as it works, because a new one costs an exchange of keys.
    result: Result<(Connection, Option<Map>), RequestError>,
}

impl ClusterClient {
    /// Follows the maps after the epoch `known`. With `Epoch(0)`, the first one is the present map.
    #[must_use]
    pub fn watch_map(&self, known: Epoch) -> MapWatch {
        let known =
            Known { epoch: known, lineage: 0, confirmed: Instant::now(), all_have_failed: false };
        let mut watch = MapWatch {
            client: self.clone(),
            known,
            failed: Vec::new(),
            polls: FuturesUnordered::new(),
        };
        watch.ask_all();
        watch
    }

    async fn poll_map(
        &self,
        node: &NodeAddress,
        connection: Option<Connection>,
        known: Known,
    ) -> Result<(Connection, Option<Map>), RequestError> {
        // Other nodes may confirm the map while this connection is made.
        let is_silent = known.all_have_failed && known.confirmed.elapsed() > SUCCESSOR_AFTER;
        let connection = match connection {
            Some(connection) => connection,
            None => self.connect_named(node).await?,
        };
        let newer_than = if !connection.is_foreign_to(known.lineage) {
            known.epoch
        } else if is_silent {
            Epoch(0)
        } else {
            return Err(connection.foreign_error());
        };
        let request = Request::GetMap { newer_than, wait_ms: MAP_WAIT_MS };
        let reply = timeout(MAP_TIMEOUT, connection.send(&request)).await.map_err(|_| {
            let why = "the node did not respond in time".to_owned();
            RequestError::NoAnswer { node: connection.node().clone(), why }
        })??;
        Ok((connection, self.newer_map_in(reply, newer_than)?))
    }
}

impl MapWatch {
    /// Waits for the next answer or failure of any node. Without nodes it waits for ever.
    ///
    /// Dropping the future loses no map.
    pub async fn next_event(&mut self) -> MapEvent {
        let Some(Poll { node, result }) = self.polls.next().await else {
            return core::future::pending().await;
        };
        match result {
            Ok((_, Some(map))) => {
                (self.known.epoch, self.known.lineage) = (map.epoch, map.lineage);
                self.note_answer();
                if map.alive().next().is_some() {
                    self.client = self.client.through(map.alive().map(|member| member.address));
                }
                self.ask_all();
                MapEvent::Newer(map)
            }
            Ok((connection, None)) => {
                self.note_answer();
                self.ask(node, Some(connection), Duration::ZERO);
                MapEvent::Unchanged
            }
            Err(error) => {
                self.note_failure(&node);
                self.ask(node, None, RETRY_PAUSE);
                MapEvent::Failed(error)
            }
        }
    }

    /// Waits for a newer map, however many nodes fail meanwhile.
    pub async fn next_map(&mut self) -> Map {
        loop {
            if let MapEvent::Newer(map) = self.next_event().await {
                return map;
            }
        }
    }

    fn note_answer(&mut self) {
        self.failed.clear();
        (self.known.confirmed, self.known.all_have_failed) = (Instant::now(), false);
    }

    fn note_failure(&mut self, node: &NodeAddress) {
        if !self.failed.contains(node) {
            self.failed.push(node.clone());
        }
        let mut nodes = self.client.target.nodes.iter();
        self.known.all_have_failed = nodes.all(|node| self.failed.contains(node));
    }

    fn ask_all(&mut self) {
        self.polls.clear();
        for node in &self.client.target.nodes {
            self.ask(node.clone(), None, Duration::ZERO);
        }
    }

    fn ask(&self, node: NodeAddress, connection: Option<Connection>, pause: Duration) {
        let client = self.client.clone();
        let known = self.known;
        self.polls.push(Box::pin(async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            Poll { result: client.poll_map(&node, connection, known).await, node }
        }));
    }
}
