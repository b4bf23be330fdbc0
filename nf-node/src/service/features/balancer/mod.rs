//! Checks the health of the load balancer's backends, and counts their connections.
//!
//! Three nodes probe ([`prober`]), and write the verdict of their majority to the records
//! ([`jury`]). Each node gives the verdicts to its chains ([`avoidance`]). The probes of `default`
//! leave by the host, and those of further tenants by their own routers ([`relay`]).

mod avoidance;
mod census;
mod faults;
mod http;
mod jury;
mod metrics;
mod probe;
mod prober;
mod relay;
mod router_sockets;
#[cfg(test)]
mod tests;
mod tls;

use crate::service::messages::backends::{BackendId, Finding, Findings};
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::live::LiveAnswer;
use crate::service::messages::refusal::Refusal;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use avoidance::Avoidance;
use census::KeptCounts;
use core::time::Duration;
use futures::future::BoxFuture;
use nearstate_store::host::world;
use nearstate_store::{NodeId, TenantId};
use relay::{Relay, Relayed};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Mutex, watch};

/// The id that stands for the tenant `default`.
const DEFAULT: TenantId = TenantId(0);

/// A backend of a tenant. Others may have one with the same addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Target {
    /// See [`ServedTenant::mark`].
    tenant: u16,
    backend: BackendId,
}

impl Target {
    const fn tenant(self) -> TenantId {
        TenantId(self.tenant)
    }
}

type AllFindings = BTreeMap<Target, Finding>;

/// Clients write the first two as a `LiveQuestion`. Members ask the others from level 3 on.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Question {
    BackendFindings {},
    BackendCensus {
        /// The ids of further tenants, so that a round takes one message for all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        further: Vec<u16>,
    },
    /// The answer is a list with the finding on each.
    FindingsOn(Vec<Target>),
    /// Brings a prober the answers that have arrived at another node.
    ProbeAnswers(Vec<Relayed>),
}

#[derive(Default)]
pub(super) struct Balancer {
    /// What this node's probes have found.
    findings: watch::Sender<AllFindings>,
    avoidance: Avoidance,
    /// Set by the first further tenant with a check.
    relay: OnceLock<Arc<Relay>>,
    /// The last counts of this node. They are locked while the next ones are taken.
    counts: Arc<Mutex<KeptCounts>>,
}

impl Balancer {
    fn findings_of(&self, tenant: TenantId) -> Findings {
        let all = self.findings.borrow();
        let own = all.iter().filter(|(target, _)| target.tenant() == tenant);
        own.map(|(target, finding)| (target.backend, *finding)).collect()
    }

    fn findings_on(&self, targets: &[Target]) -> Vec<Option<Finding>> {
        let all = self.findings.borrow();
        targets.iter().map(|target| all.get(target).copied()).collect()
    }
}

impl Feature for Balancer {
    fn prepare(&self, node: &NodeState, tenant: &ServedTenant) {
        self.avoidance.impose(node, tenant);
    }

    fn on_published(&self, node: &NodeState) {
        self.avoidance.impose_all(node);
    }

    fn keep_chains<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(self.avoidance.follow(node))
    }

    /// The tasks only wait unless a service has a check or least connections.
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            // Probes need threads and sockets, so a simulation writes the verdicts itself.
            let probe = async {
                if !world::is_simulated() {
                    prober::run(self, node).await;
                }
            };
            tokio::join!(biased; probe, jury::run(self, node), census::feed_pipes(self, node));
        })
    }

    fn questions(&self) -> &'static [&'static str] {
        names_of::<Question>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let answer = match asked.decode()? {
                Question::BackendFindings {} => {
                    LiveAnswer::BackendFindings(self.findings_of(asked.tenant.mark()))
                }
                Question::FindingsOn(_) | Question::ProbeAnswers(_)
                    if asked.caller.node().is_none() =>
                {
                    return Err(Refusal::for_good("only members take part in health checks"));
                }
                Question::FindingsOn(targets) => return Ok(encode(&self.findings_on(&targets))),
                Question::ProbeAnswers(answers) => {
                    self.relay.get().into_iter().for_each(|relay| relay.on_relayed(&answers));
                    return Ok(encode(&()));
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
