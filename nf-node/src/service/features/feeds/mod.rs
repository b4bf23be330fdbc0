//! Keeps the [feeds](crate::config::feeds) of all tenants current.
//!
//! One node, the first prober, resolves, downloads and lets elements expire ([`jobs`]). Each write
//! names the revision that it replaces, so two nodes that both take themselves for it do no harm.

mod dns;
mod downloads;
mod faults;
mod feeder;
mod http;
mod jobs;
mod lookups;
#[cfg(test)]
mod tests;
mod timed;

use super::balancer::Counts;
use super::sockets::Sockets;
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::feeds::FeedQuestion;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use feeder::Feeder;
use futures::future::BoxFuture;
use nearstate_store::TenantId;
use tokio::sync::Mutex;

pub(super) struct Feeds {
    sockets: Sockets,
    counts: Counts,
    /// Changes of timed elements take turns, because each would make the others start again.
    /// Those of `default` never wait for further tenants.
    turns: [Mutex<()>; 2],
}

impl Feeds {
    pub(super) fn new(sockets: Sockets, counts: Counts) -> Self {
        Self { sockets, counts, turns: Default::default() }
    }
}

impl Feature for Feeds {
    fn keep_chains<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(node.feeds.follow(&node.cluster))
    }

    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(jobs::run(Feeder { node, sockets: &self.sockets, counts: &self.counts }))
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<FeedQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            Ok(encode(&match asked.decode()? {
                FeedQuestion::ChangeTimed { set, change, waits } => {
                    let turn = self.turns[usize::from(asked.tenant.is_default())].lock().await;
                    timed::change_set(node, &asked.tenant, &set, change).await?;
                    drop(turn);
                    waits && feeder::until_all_use(node, asked.tenant.mark()).await
                }
                FeedQuestion::FeedsInUse { tenant, revision } => {
                    feeder::until_in_use(node, TenantId(tenant), revision).await
                }
            }))
        })
    }

    fn status(&self, node: &NodeState, counts: &mut StatusCounts) {
        faults::add_to_status(counts, node);
    }

    fn families(&self) -> &'static [Definition] {
        faults::Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async { faults::add_to_scrape(scrape, node) })
    }
}
