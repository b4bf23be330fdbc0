//! Checks the health of the load balancer's backends, and counts their connections.
//!
//! Three nodes probe ([`prober`]), and write the verdict of their majority to the records
//! ([`jury`]). Each node gives the verdicts to its chains ([`avoidance`]).

mod avoidance;
mod census;
mod faults;
mod http;
mod jury;
mod metrics;
mod probe;
mod prober;
mod questions;
mod stale_units;
#[cfg(test)]
mod tests;
mod tls;

use super::sockets::Sockets;
use crate::service::messages::backends::{Finding, Findings};
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::live::LiveAnswer;
use crate::service::messages::refusal::Refusal;
use crate::service::scrape::{Definition, Scrape};
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use avoidance::Avoidance;
pub(super) use census::Counts;
use futures::future::BoxFuture;
use nearstate_store::TenantId;
use nearstate_store::host::world;
use questions::{AllFindings, Question, Target, ask};

#[derive(Default)]
pub(super) struct Balancer {
    board: prober::Board,
    avoidance: Avoidance,
    sockets: Sockets,
    counts: Counts,
}

impl Balancer {
    pub(super) fn new(sockets: Sockets, counts: Counts) -> Self {
        Self { sockets, counts, ..Self::default() }
    }

    fn findings_of(&self, tenant: TenantId) -> Findings {
        let all = self.board.findings.borrow();
        let own = all.iter().filter(|(target, _)| target.tenant() == tenant);
        own.map(|(target, finding)| (target.backend, *finding)).collect()
    }

    fn findings_on(&self, targets: &[Target]) -> Vec<Option<Finding>> {
        let all = self.board.findings.borrow();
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

    /// The tasks only wait unless a service has a check, a limit or least connections.
    fn run<'a>(&'a self, node: &'a NodeState) -> BoxFuture<'a, ()> {
        Box::pin(async {
            // Probes need threads and sockets, so a simulation writes the verdicts itself.
            let probe = async {
                if !world::is_simulated() {
                    prober::run(self, node).await;
                }
            };
            let counts = census::feed_pipes(&self.counts, node);
            tokio::join!(biased; probe, jury::run(self, node), counts, stale_units::run(node));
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
                Question::FindingsOn(_) if asked.caller.node().is_none() => {
                    return Err(Refusal::for_good("only members take part in health checks"));
                }
                Question::FindingsOn(targets) => {
                    let answer = encode(&self.findings_on(&targets));
                    self.board.dispute(targets);
                    return Ok(answer);
                }
                Question::BackendCensus { further } => LiveAnswer::BackendCensus(
                    census::own(&self.counts, node, asked.tenant.id(), &further).await,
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
