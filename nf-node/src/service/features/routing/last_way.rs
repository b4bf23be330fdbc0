//! Tells whether hosts or routers would lose their last way to the cluster if this node ended.
//!
//! A restarted node votes long before a router that delays new sessions has its routes again.

use super::member_watch::{ask_members, doubt_unheard};
use crate::pipe::Stages as _;
use crate::service::messages::routing_state::{BgpState, RoutingQuestion, RoutingState};
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use futures::future::join_all;
use std::collections::BTreeSet;

const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn obstacles(state: &NodeState) -> Vec<String> {
    let (links, routes) = tokio::join!(last_links(state), last_routes(state));
    [links, routes].concat()
}

async fn last_links(state: &NodeState) -> Vec<String> {
    let Some(routing) = state.routing() else { return Vec::new() };
    let mut others = ask_members(state).await;
    let layout = routing.layout();
    doubt_unheard(&layout.blocked().cloned().collect(), &mut others);
    let others = Vec::from_iter(others.into_values().map(|it| it.lacking));
    let mut own = layout.lacking(&state.served().default.chain.topology());
    // Without hosts, a working port is as silent as the blocked ones of the other nodes.
    if !layout.board.election.is_yielding() {
        layout.blocked().for_each(|name| _ = own.remove(name));
    }
    let has = |name: &str| layout.named(name).is_some() && !own.contains(name);
    let words =
        |name| format!("each other node lacks a link, such as `{name}`: see `nearstate status`");
    needed_links(has, &others).into_iter().map(words).collect()
}

/// Returns what the other members lack of this node's attachments, unless one of them lacks none.
fn needed_links(has: impl Fn(&str) -> bool, lacking: &[BTreeSet<String>]) -> BTreeSet<&str> {
    let lacks_one = |other: &BTreeSet<String>| other.iter().any(|name| has(name));
    let is_needed = lacking.iter().all(lacks_one);
    lacking.iter().flatten().map(String::as_str).filter(|name| is_needed && has(name)).collect()
}

/// Names the attachments where other members have BGP peers too, but only this node announces.
async fn last_routes(state: &NodeState) -> Vec<String> {
    let Some(own) = state.routing().and_then(super::answers::bgp) else {
        return Vec::new();
    };
    let cluster = &state.cluster;
    let ask = async |node| {
        let answer = cluster.call(node, RoutingQuestion::Bgp {}.encode(), ANSWER_TIMEOUT).await;
        RoutingState::decode(&answer?)?.bgp
    };
    let map = cluster.view.map();
    let others = map.alive().filter(|it| it.id != cluster.me).map(|it| ask(it.id));
    let others = Vec::from_iter(join_all(others).await.into_iter().flatten());
    let is_needed = |name: &&str| {
        others.iter().flat_map(|it| &it.peers).any(|it| it.attachment == *name)
            && !others.iter().any(|it| announcing(it).contains(name))
    };
    let words = |name| format!("no other node announces routes on `{name}`: see `nearstate bgp`");
    announcing(&own).into_iter().filter(is_needed).map(words).collect()
}

/// Returns the attachments on which a node attracts packets.
fn announcing(bgp: &BgpState) -> BTreeSet<&str> {
    let served = bgp.peers.iter().filter(|it| it.is_established() && it.announced > 0);
    served.filter(|_| bgp.obstacle.is_none()).map(|it| it.attachment.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_needed_unless_one_other_has_all_of_its_attachments() {
        let names = |letters: &str| letters.chars().map(String::from).collect();
        for (own, others, needed) in [
            ("ab", &["a", "a"][..], "a"),
            ("ab", &["a", "b"], "ab"),
            ("ab", &["a", ""], ""),
            ("b", &["a", "b"], ""),
            ("ab", &[], ""),
        ] {
            let lacking = Vec::from_iter(others.iter().copied().map(names));
            let found = String::from_iter(needed_links(|name| own.contains(name), &lacking));
            assert_eq!(found, needed, "{own} beside {others:?}");
        }
    }
}
