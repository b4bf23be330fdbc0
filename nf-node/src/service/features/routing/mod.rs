//! Routes, neighbours, BGP and BFD of the node's router: what it announces, and its reports.

mod announcements;
mod answers;
mod flapping;
mod last_way;
mod member_watch;
mod metrics;
pub(crate) mod orders;
mod tenant_faults;

use crate::pipe::Stages as _;
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::routing_state::RoutingQuestion;
use crate::service::routing::misfits;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use core::sync::atomic::Ordering;
use futures::future::BoxFuture;

pub(super) struct Routing;

impl Feature for Routing {
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let Some(store) = node.cluster.store() else { return };
            tokio::select! {
                () = announcements::run(node) => {}
                () = member_watch::run(node, &store) => {}
                () = member_watch::follow_losses(node, &store) => {}
            }
        })
    }

    fn needs_real_host(&self) -> bool {
        true
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<RoutingQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move { Ok(encode(&answers::answer(node, asked.decode()?).await?)) })
    }

    fn status(&self, node: &NodeState, counts: &mut StatusCounts) {
        let topology = node.served().default.chain.topology();
        counts
            .add("uplinks_down", topology.uplinks.iter().filter(|it| it.is_down()).count() as u64);
        let down = topology.uplinks.iter().filter(|it| it.is_down());
        counts.0.extend(down.map(|it| (format!("uplink_down:{}", it.attachment), 1)));
        let Some(routing) = node.routing() else { return };
        counts.add("attachments_misplaced", misfits(&routing.layout(), &topology).len() as u64);
        counts.add("ports_blocked", routing.layout().board.election.is_yielding().into());
        let layout = routing.layout();
        let silent = layout.heard_so(|it| it.is_cut_off);
        counts.0.extend(silent.map(|name| (format!("port_silent:{name}"), 1)));
        tenant_faults::add_to(counts, &routing.layout(), &node.served().roster);
        counts.add("address_flaps", routing.is_flapping.load(Ordering::Relaxed).into());
        if let Some(bgp) = answers::bgp(routing) {
            let down = bgp.peers.iter().filter(|peer| !peer.is_established());
            counts.add("bgp_announces_nothing", bgp.obstacle.is_some().into());
            counts.add("bgp_sessions_down", down.count() as u64);
        }
    }

    fn obstacles_to_stop<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, Vec<String>> {
        Box::pin(last_way::obstacles(node))
    }

    fn families(&self) -> &'static [Definition] {
        metrics::Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async { metrics::add_to(scrape, node) })
    }
}
