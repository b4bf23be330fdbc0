//! Tells whether hosts or routers would lose their last way to the cluster if this node ended.
//!
//! A restarted node votes long before a router that delays new sessions has its routes again.

use super::member_watch::ask_members;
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

/// Names the attachments that this node has, and that all other members lack.
async fn last_links(state: &NodeState) -> Vec<String> {
    let Some(routing) = state.routing() else { return Vec::new() };
    let others = ask_members(state).await.into_values().map(|it| it.lacking);
    let lacking = others.reduce(|common, it| &common & &it).unwrap_or_default();
    let layout = routing.layout();
    let own = layout.lacking(&state.served().default.chain.topology());
    let words = |name| format!("`{name}` works at no other node: see `nearstate status`");
    lacking.difference(&own).filter(|name| layout.named(name).is_some()).map(words).collect()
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
