//! Tells the BFD peers of a member that its process has died, long before their timers would.
//!
//! The kernel closes the sessions of a routing daemon that is killed, but knows nothing of a node's.
//! It does close the node's connections to the other members, and then refuses new ones. A member
//! that sees both sends each peer the packet of a session that is down, in the name of the dead one.
#![expect(clippy::disallowed_methods, reason = "the edge: asks the host of another node")]

use crate::service::messages::routing_state::{BfdEnds, RoutingQuestion, RoutingState};
use crate::service::routing::Routing;
use crate::service::state::node_state::NodeState;
use core::net::SocketAddr;
use core::time::Duration;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use nearstate_placement::MemberState;
use nearstate_store::NodeId;
use nearstate_store::server::driver::Store;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// Interval between two questions for the sessions of a member, and their timeout.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which a dying process closes all its sockets. After it, BFD is about as fast.
const DYING_MAX: Duration = Duration::from_millis(500);

/// Whether the host of a node says that no process listens at its address.
async fn has_died(address: SocketAddr) -> bool {
    let probe = async {
        if let Ok(mut stream) = TcpStream::connect(address).await {
            // A living node waits for a hello. The listener of a dying one resets the connection.
            let _ = stream.read(&mut [0]).await;
        }
        let again = TcpStream::connect(address).await;
        again.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    timeout(DYING_MAX, probe).await.unwrap_or(false)
}

/// Returns the sessions of the members that answer.
async fn ask_members(state: &NodeState, routing: &Routing) -> Vec<(NodeId, Vec<BfdEnds>)> {
    let (map, me) = (state.cluster.view.map(), state.cluster.me);
    let has_bfd = routing.layout().gateways.iter().any(|gateway| gateway.has_bfd);
    let others = map.members.iter().filter(|it| has_bfd && it.id != me && it.state.is_live());
    let ask = async |node| {
        let answer = state.cluster.call(node, RoutingQuestion::Bfd {}.encode(), ASK_INTERVAL).await;
        Some((node, RoutingState::decode(&answer?)?.bfd))
    };
    join_all(others.map(|member| ask(member.id))).await.into_iter().flatten().collect()
}

/// Watches the connections to the other members. Never ends.
pub(crate) async fn run(state: &NodeState, store: &Store) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    let mut connections = store.connection_changes();
    let mut ticks = interval(ASK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sessions: BTreeMap<NodeId, Vec<BfdEnds>> = BTreeMap::new();
    let (mut questions, mut probes) = (FuturesUnordered::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            _ = ticks.tick() => questions.push(ask_members(state, routing)),
            Some(answers) = questions.next() => sessions.extend(answers),
            Some(()) = probes.next() => {}
            Ok(()) = connections.changed() => {}
        }
        let map = state.cluster.view.map();
        for (node, ends) in sessions.extract_if(.., |node, _| !store.is_connected(*node)) {
            // A node that leaves has ended its sessions itself.
            let is_unexpected =
                |state: MemberState| state.is_live() && state != MemberState::Leaving;
            let member = map.member(node).filter(|it| is_unexpected(it.state) && !ends.is_empty());
            let Some(address) = member.map(|member| member.address) else { continue };
            let label = map.label(node);
            probes.push(async move {
                if has_died(address).await {
                    routing.report_dead(ends).await;
                    tracing::info!(node = %label, "told the BFD peers that a node has died");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn only_a_host_that_refuses_connections_proves_a_death() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(!has_died(address).await, "a node that is busy or stopped");
        drop(listener);
        assert!(has_died(address).await);
    }
}
