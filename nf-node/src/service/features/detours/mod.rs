//! Detours: the ways to the owners of shards, and their state for members and operators.

mod ways;

use crate::router::Router;
use crate::service::messages::detours::{DetourQuestion, DetourReport, OwnAddresses, encode};
use crate::service::messages::envelope::names_of;
use crate::service::scrape::{Definition, Scrape, families};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use futures::future::BoxFuture;

families! {
    /// Shards with a living owner that frames cannot reach by a detour. Absent without detours.
    DetoursBlocked: Gauge "nearstate_detours_blocked_shards" [],
}

pub(super) struct Detours;

impl Feature for Detours {
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let Some(store) = node.cluster.store() else { return };
            ways::run(node, &store).await;
        })
    }

    fn needs_real_host(&self) -> bool {
        true
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<DetourQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            Ok(match asked.decode()? {
                DetourQuestion::OwnAddresses {} => {
                    let router = node.pipes.get().and_then(|pipes| pipes.router.as_ref());
                    encode(&OwnAddresses {
                        own_macs: router.map(Router::own_macs).unwrap_or_default(),
                    })
                }
                DetourQuestion::Detours {} => encode(&report(node)),
            })
        })
    }

    fn status(&self, node: &NodeState, counts: &mut StatusCounts) {
        counts.add("detours_blocked", report(node).blocked());
    }

    fn families(&self) -> &'static [Definition] {
        Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async {
            let report = report(node);
            if report.is_on {
                scrape.add(Family::DetoursBlocked, &[], report.blocked());
            }
        })
    }
}

fn report(node: &NodeState) -> DetourReport {
    node.pipes.get().map(|pipes| pipes.detour_report.borrow().clone()).unwrap_or_default()
}
