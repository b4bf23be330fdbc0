//! Checks the health of the load balancer's backends, and counts their connections.
//!
//! Three nodes probe ([`prober`]), and write the verdict of their majority to the records
//! ([`jury`]). `changes/live_settings.rs` gives the verdicts to the pipes of each node.

mod census;
mod faults;
mod jury;
mod metrics;
mod probe;
mod prober;
#[cfg(test)]
mod tests;
mod tls;

use crate::service::messages::backends::Findings;
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::live::LiveAnswer;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use census::KeptCounts;
use core::time::Duration;
use futures::future::{BoxFuture, join3};
use nearstate_store::NodeId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Clients write these as variants of `LiveQuestion`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Question {
    BackendFindings {},
    BackendCensus {
        /// The ids of further tenants, so that a round takes one message for all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        further: Vec<u16>,
    },
}

#[derive(Default)]
pub(super) struct Balancer {
    /// What this node's probes have found.
    findings: watch::Sender<Findings>,
    /// The last counts of this node. They are locked while the next ones are taken.
    counts: Arc<Mutex<KeptCounts>>,
}

impl Balancer {
    /// Probes leave by the host, which reaches only the backends of `default`.
    fn findings_of(&self, tenant: &ServedTenant) -> Findings {
        if tenant.is_default() { self.findings.borrow().clone() } else { Findings::new() }
    }
}

impl Feature for Balancer {
    /// The tasks only wait unless a service has a check or least connections.
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            join3(prober::run(self, node), jury::run(self, node), census::feed_pipes(self, node))
                .await;
        })
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<Question>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let answer = match asked.decode()? {
                Question::BackendFindings {} => {
                    LiveAnswer::BackendFindings(self.findings_of(&asked.tenant))
                }
                Question::BackendCensus { further } => LiveAnswer::BackendCensus(
                    census::own(self, node, asked.tenant.id(), &further).await,
                ),
            };
            Ok(answer.encode())
        })
    }

    fn status(&self, node: &NodeState, counts: &mut StatusCounts) {
        faults::add_to(counts, self, node);
    }

    fn families(&self) -> &'static [Definition] {
        metrics::Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(metrics::add_to(scrape, self, node))
    }
}

/// Returns the answer of another member, if it comes in time.
async fn ask(
    state: &NodeState,
    node: NodeId,
    question: Question,
    timeout: Duration,
) -> Option<LiveAnswer> {
    LiveAnswer::decode(&state.cluster.call(node, encode(&question), timeout).await?)
}
