//! Answers requests at a node's address before the node has an id.
//!
//! Without answers, a starting node would look like one that hangs, and nodes that search for their
//! cluster could not distinguish the two. So the node listens from the start and serves clients
//! only. It passes the listener to the store once there is one.

use super::driver::AppHandler;
use super::serve::Server;
use crate::host::world::{Bound, Listener};
use crate::net::cluster_key::ClusterKey;
use crate::net::transport::{Identity, Transport};
use crate::types::NodeId;
use core::fmt;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use tokio::task::JoinHandle;

/// Answers clients until the node has an id. Dropping it closes its connections and its listener.
pub struct Lobby {
    transport: Arc<Transport>,
    _server: Arc<Server>,
    accepting: JoinHandle<Box<dyn Listener>>,
}

impl fmt::Debug for Lobby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lobby").finish_non_exhaustive()
    }
}

impl Lobby {
    /// Starts to answer clients of this cluster, with this key if there is one.
    ///
    /// # Errors
    /// If the system cannot listen on the socket.
    pub fn open(
        listener: impl Bound + 'static,
        (cluster, key): (u64, Option<ClusterKey>),
        app: Arc<dyn AppHandler>,
    ) -> io::Result<Self> {
        let identity = Identity { cluster, lineage: 0, node: NodeId(0), nonce: 0, key };
        let transport = Transport::new(identity);
        let shards = Arc::new(BTreeMap::new());
        let cards = Arc::default();
        let names = Arc::default();
        let server = Arc::new(Server { shards, app, cards, names, grants_replica_leases: true });
        let serve: Weak<Server> = Arc::downgrade(&server);
        let accepting = transport.run(Box::new(listener), serve)?;
        Ok(Self { transport, _server: server, accepting })
    }

    /// Closes all connections, and returns the listener for the store. New connections are not
    /// refused meanwhile.
    ///
    /// # Errors
    /// If the runtime ends.
    pub async fn close(mut self) -> io::Result<Box<dyn Listener>> {
        self.transport.stop();
        (&mut self.accepting).await.map_err(io::Error::other)
    }
}

impl Drop for Lobby {
    fn drop(&mut self) {
        self.transport.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::client::{Client, Wanted};
    use core::time::Duration;
    use futures::future::BoxFuture;
    use std::net::TcpListener;

    /// Answers every request with a fixed text.
    struct FixedAnswer(&'static str);

    impl AppHandler for FixedAnswer {
        fn handle(&self, _: Option<NodeId>, _: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
            let words = self.0.into();
            Box::pin(async move { words })
        }
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "it plays the host")]
    async fn a_lobby_answers_clients_of_any_lineage_and_passes_its_listener_on() {
        let timeout = Duration::from_secs(60);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let wanted = |lineage| Wanted { cluster: 7, lineage, key: None };
        let lobby = Lobby::open(listener, (7, None), Arc::new(FixedAnswer("first"))).unwrap();
        let client = Client::connect_to(wanted(5), address, timeout).await.unwrap();
        assert_eq!((client.node(), client.lineage()), (NodeId(0), 0));
        assert_eq!(client.call(vec![1], timeout).await.unwrap(), b"first");

        let listener = lobby.close().await.unwrap();
        assert!(client.call(vec![1], timeout).await.is_err(), "its connections ended");
        let _next = Lobby::open(listener, (7, None), Arc::new(FixedAnswer("second"))).unwrap();
        let client = Client::connect_to(wanted(0), address, timeout).await.unwrap();
        assert_eq!(client.call(vec![1], timeout).await.unwrap(), b"second");
    }
}
