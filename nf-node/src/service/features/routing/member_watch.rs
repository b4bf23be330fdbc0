//! Compares this node's routing with that of the other members, for three decisions.
//!
//! An uplink or a next hop counts as dead for the cluster only if no member reaches it.
//!
//! A node that lacks an attachment which another one has withdraws its routes. If all lack it, they
//! go on, because the other attachments still work. For a blocked port it also hands the shared
//! addresses of its other links over. A node that starts behind a blocked port learns from the
//! other members that it should hear them there.
//!
//! The BFD peers of a member learn at once that its process has died. The kernel closes the
//! sessions of a killed routing daemon, but knows nothing of a node's. It does close the node's
//! connections to the other members, and then refuses new ones. One member then sends each peer the
//! packet of a failed session, in the name of the dead node.
#![expect(clippy::disallowed_methods, reason = "the edge: asks the host of another node")]

use super::flapping::TakeoverWatch;
use crate::pipe::Stages as _;
use crate::pipe::driver::errands::Edge;
use crate::router::peers::BfdEnds;
use crate::service::messages::routing_state::{RoutingQuestion, RoutingState, Standing};
use crate::service::routing::{Outages, Routing};
use crate::service::state::node_state::NodeState;
use core::net::SocketAddr;
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use nearstate_placement::{Map, MemberState};
use nearstate_store::NodeId;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, interval, timeout};

/// Interval between two questions to a member. Within it, all nodes notice a link that is down.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait for an answer, and for a dying process to close its sockets. BFD is then as fast.
const PATIENCE: Duration = Duration::from_millis(500);

/// Time in which a starting node gets its routes, and finds the silent next hops.
const NEW_MS: u64 = 20_000;

pub(super) type Standings = BTreeMap<NodeId, Standing>;

/// Whether an announcing member lacks only a part of what this node lacks. That order has no
/// circles, so some node always goes on.
fn is_outdone(lacking: &BTreeSet<String>, others: &Standings) -> bool {
    let lacks_less = |it: &Standing| it.lacking.is_subset(lacking) && it.lacking != *lacking;
    others.values().any(|other| other.is_announcing && lacks_less(other))
}

/// Gives up the shared addresses while a port is blocked, if another member does not lack that one.
fn yield_if_blocked(routing: &Routing, lacking: &BTreeSet<String>, others: &Standings) {
    let layout = routing.layout();
    let works_elsewhere = |name: &String| {
        others.values().any(|it| it.lacking.is_subset(lacking) && !it.lacking.contains(name))
    };
    let blocked = layout.blocked().find(|it| lacking.contains(*it) && works_elsewhere(it));
    if layout.board.election.set_yielding(blocked.is_some()) {
        routing.first_bell().ring();
        match blocked {
            Some(attachment) => tracing::warn!(
                %attachment,
                "no node and no host answers here, so other nodes take the traffic: check the \
                 switch's port"
            ),
            None => tracing::info!("this node no longer yields for a blocked port"),
        }
    }
}

/// Counts a member as lacking a port that is blocked here, unless it has a sign that its own works.
pub(super) fn doubt_unheard(blocked: &BTreeSet<String>, others: &mut Standings) {
    for other in others.values_mut() {
        other.lacking.extend(&other.unheard & blocked);
    }
}

/// Returns the attachments where this node has never met another one, and hears no host.
fn lonely(routing: &Routing) -> BTreeSet<String> {
    routing.layout().heard_so(|it| it.is_unheard && !it.has_met).cloned().collect()
}

/// Tells the election where other members have met, but this node has met none.
async fn expect_nodes(routing: &Routing, others: &Standings) {
    let mut names = lonely(routing);
    names.retain(|name| others.values().any(|it| it.shared.contains(name)));
    if !names.is_empty() {
        // The thread must not free the names.
        let tell = move |edge: &mut Edge<'_>| {
            names.iter().for_each(|name| edge.router.expect_nodes(name));
            names
        };
        routing.ask_pipe(tell).await;
    }
}

/// Lets the store replace the owners on a host as soon as the election on a link misses that host.
pub(super) async fn follow_losses(state: &NodeState, store: &Store) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    let board = routing.layout().board.clone();
    loop {
        board.election.losses.notified().await;
        store.disconnect_silent_members().await;
    }
}

pub(super) fn is_new(state: &NodeState) -> bool {
    boot_now() < state.profile.started.plus_ms(NEW_MS)
}

/// Returns what neither this node nor another member reaches. On next hops, the new nodes have a
/// vote only if all are new.
fn common_outages(own: &Standing, others: &Standings) -> Outages {
    let all = || others.values().chain([own]);
    let are_new = all().all(|it| it.is_new);
    let mut voters = all().filter(|it| it.is_new == are_new);
    let mut hops = voters.next().unwrap_or(own).silent.clone();
    for voter in voters {
        for (tenant, dead) in &mut hops {
            dead.retain(|hop| voter.silent.get(tenant).is_some_and(|it| it.contains(hop)));
        }
    }
    let attachments = others.values().fold(own.lacking.clone(), |common, it| &common & &it.lacking);
    Outages { attachments, hops }
}

fn needs_standings(state: &NodeState, routing: &Routing) -> bool {
    let uplinks = state.served().default.chain.topology().uplinks;
    routing.bgp().is_some()
        || routing.layout().blocked().next().is_some()
        || !lonely(routing).is_empty()
        || routing.layout().gateways.iter().any(|it| it.has_bfd)
        || uplinks.iter().any(|it| it.is_down() && it.terms.end_after_s.is_some())
        || state.edge.thread.get().is_some() && (is_new(state) || !routing.silent_hops().is_empty())
}

/// Returns the only member that reports a dead one. With a second packet, BIRD misses the first.
fn reporter(map: &Map, dead: NodeId) -> Option<NodeId> {
    let alive = map.members.iter().filter(|it| it.state == MemberState::Alive && it.id != dead);
    alive.map(|member| member.id).min()
}

/// Whether the host of a node says that no process listens at its address.
async fn is_refused(address: SocketAddr) -> bool {
    let probe = async {
        if let Ok(mut stream) = TcpStream::connect(address).await {
            // A living node waits for a hello. The listener of a dying one resets the connection.
            let _ = stream.read(&mut [0]).await;
        }
        let again = TcpStream::connect(address).await;
        again.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    timeout(PATIENCE, probe).await.unwrap_or(false)
}

/// Returns the standings of the members that answer.
pub(super) async fn ask_members(state: &NodeState) -> Standings {
    let map = state.cluster.view.map();
    let me = state.cluster.me;
    let others = map.members.iter().filter(|it| it.id != me && it.state.is_live());
    let ask = async |node| {
        let answer =
            state.cluster.call(node, RoutingQuestion::Standing {}.encode(), PATIENCE).await;
        Some((node, RoutingState::decode(&answer?)?.standing?))
    };
    join_all(others.map(|member| ask(member.id))).await.into_iter().flatten().collect()
}

/// Reports the sessions of a member to their peers, if it has died.
async fn report_if_dead(state: &NodeState, routing: &Routing, node: NodeId, ends: Vec<BfdEnds>) {
    let map = state.cluster.view.map();
    // A node that leaves has ended its sessions itself.
    let member =
        map.member(node).filter(|it| it.state.is_live() && it.state != MemberState::Leaving);
    let is_ours = !ends.is_empty() && reporter(&map, node) == Some(state.cluster.me);
    let Some(member) = member.filter(|_| is_ours) else { return };
    if !is_refused(member.address).await {
        return;
    }
    // A firewall refuses connections too, so another member must have lost the node as well.
    let witnesses = ask_members(state).await;
    if !witnesses.is_empty() && witnesses.values().all(|it| !it.connected.contains(&node.0)) {
        let peers = routing.report_dead(ends).await;
        tracing::info!(node = %member.label(), peers, "reported a dead node to its BFD peers");
    }
}

/// Watches the other members while a decision depends on them. Never ends.
pub(crate) async fn run(state: &NodeState, store: &Store) {
    let Some(routing) = state.routing() else { return core::future::pending().await };
    let mut connections = store.connection_changes();
    let mut ticks = interval(ASK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut known = Standings::new();
    let mut lacked = BTreeSet::new();
    let mut takeovers = TakeoverWatch::default();
    let mut questions = FuturesUnordered::new();
    let mut reports = FuturesUnordered::new();
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let count = routing.layout().board.election.takeovers();
                routing.is_flapping.store(takeovers.is_flapping(count), Ordering::Relaxed);
                // The answers must be younger than a fault, which may have hit all nodes.
                let lacking = routing.layout().lacking(&state.served().default.chain.topology());
                let lasting = &core::mem::replace(&mut lacked, lacking) & &lacked;
                if needs_standings(state, routing) {
                    questions.push(async move {
                        let answers = ask_members(state).await;
                        expect_nodes(routing, &answers).await;
                        (lasting, answers)
                    });
                } else {
                    routing.outages.send_replace(Outages::default());
                    yield_if_blocked(routing, &lasting, &Standings::new());
                }
            }
            Some((lasting, mut answers)) = questions.next() => {
                doubt_unheard(&routing.layout().blocked().cloned().collect(), &mut answers);
                routing.layout().board.set_outdone(is_outdone(&lasting, &answers));
                known.extend(answers);
                // One late answer must not turn these decisions.
                let map = state.cluster.view.map();
                let mut live = known.clone();
                live.retain(|node, _| map.member(*node).is_some_and(|it| it.state.is_live()));
                yield_if_blocked(routing, &lasting, &live);
                let own = Standing { lacking: lasting, ..super::answers::standing(state, routing) };
                routing.outages.send_replace(common_outages(&own, &live));
            }
            Some(()) = reports.next() => {}
            Ok(()) = connections.changed() => {}
        }
        for (node, standing) in known.extract_if(.., |node, _| !store.is_connected(*node)) {
            reports.push(report_if_dead(state, routing, node, standing.bfd));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_node_that_is_busy_or_stopped_refuses_no_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert!(!is_refused(address).await);
        drop(listener);
        assert!(is_refused(address).await);
    }

    #[test]
    fn a_node_that_has_just_started_revives_no_dead_next_hop() {
        let silent = [(1, [[10, 0, 0, 2].into()].into())].into();
        let old = Standing { silent, ..Standing::default() };
        let new = Standing { is_new: true, ..Standing::default() };
        let dead = |own, other: &Standing| {
            common_outages(own, &[(NodeId(2), other.clone())].into())
                .hops
                .values()
                .flatten()
                .count()
        };
        assert_eq!(
            [dead(&old, &new), dead(&new, &old), dead(&old, &Standing::default())],
            [1, 1, 0]
        );
    }

    #[test]
    fn a_node_with_a_silent_port_gives_way_only_to_one_that_hears_frames_there() {
        let inside = BTreeSet::from(["inside".to_owned()]);
        for (unheard, gives_way) in [(BTreeSet::new(), true), (inside.clone(), false)] {
            let other = Standing { unheard, is_announcing: true, ..Standing::default() };
            let mut others = [(NodeId(2), other)].into();
            doubt_unheard(&inside, &mut others);
            assert_eq!(is_outdone(&inside, &others), gives_way);
        }
    }

    #[test]
    fn a_node_withdraws_only_for_one_that_announces_and_lacks_less() {
        let names = |letters: &str| letters.chars().map(String::from).collect();
        for (own, other, is_announcing, withdraws) in [
            ("a", "", true, true),
            ("ab", "b", true, true),
            ("a", "", false, false),
            ("a", "a", true, false),
            ("a", "b", true, false),
            ("", "", true, false),
        ] {
            let other = Standing { lacking: names(other), is_announcing, ..Standing::default() };
            assert_eq!(is_outdone(&names(own), &[(NodeId(2), other)].into()), withdraws, "{own}");
        }
    }
}
