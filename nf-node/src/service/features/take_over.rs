//! Compares and copies the flows of the gateway that a silent cluster replaces.

use super::adoption::{Adoption, entries_of};
use crate::pipe::Stages as _;
use crate::service::messages::detours::encode;
use crate::service::messages::envelope::names_of;
use crate::service::messages::nat::adoption::{ADOPTED_MAX, Adopted};
use crate::service::messages::nat::take_over::{
    FlowOrder, PacketEnds, TakeOverAnswer, TakeOverQuestion, TrackedFlow,
};
use crate::service::messages::refusal::Refusal;
use crate::service::state::feature::{Answering, Asked, Feature, StatusCounts};
use crate::service::state::node_state::NodeState;
use crate::trace::take_over::{Continuation, Passage};
use crate::trace::{ChainTracer, TraceRouter};
use core::net::{IpAddr, SocketAddr};
use futures::future::try_join_all;
use nearstate_placement::FlowTuple;
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::{Endpoint, Outcome, Write};

/// Flows that the node traces before it lets the store renew its leases.
const TRACED_AT_ONCE: usize = 32;

#[derive(Default)]
pub(super) struct TakeOver(Adoption);

impl Feature for TakeOver {
    fn questions(&self) -> &'static [&'static str] {
        names_of::<TakeOverQuestion>()
    }

    fn answer<'a>(&'a self, node: &'a NodeState, asked: Asked<'a>) -> Answering<'a> {
        Box::pin(async move {
            let mut answer = TakeOverAnswer {
                is_silent: node.is_silent(),
                clock_ms: wall_ms(),
                ..Default::default()
            };
            match asked.decode()? {
                TakeOverQuestion::SilenceAndClock {} => {}
                TakeOverQuestion::GatewayAddresses {} => answer.addresses = addresses(node)?,
                TakeOverQuestion::TrackedFlows { order, flows } => {
                    answer.outcomes = self.carry_out(node, order, &flows).await?;
                }
            }
            Ok(encode(&answer))
        })
    }

    fn status(&self, node: &NodeState, counts: &mut StatusCounts) {
        counts.add("silent", node.is_silent().into());
    }
}

fn lacks_router() -> Refusal {
    Refusal::for_good("the node has no `[router]`, or has not started it yet")
}

fn addresses(node: &NodeState) -> Result<Vec<IpAddr>, Refusal> {
    let layout = node.routing().ok_or_else(lacks_router)?.layout();
    let own = layout.attachments().flat_map(|it| &it.config.addresses).map(|it| it.address);
    let external = node.served().default.chain.router_addresses().external;
    Ok(own.chain(external.iter().map(|it| it.ip())).collect())
}

fn passage(&TrackedFlow { protocol, arrives, leaves }: &TrackedFlow) -> Result<Passage, String> {
    if arrives.source.ip().to_canonical().is_ipv4()
        != arrives.destination.ip().to_canonical().is_ipv4()
    {
        return Err("its ends have different IP versions".to_owned());
    }
    let end = |it: SocketAddr| Endpoint::new(it.ip(), it.port());
    let tuple = |it: PacketEnds| FlowTuple {
        protocol,
        source: end(it.source),
        destination: end(it.destination),
    };
    Ok(Passage { arrives: tuple(arrives), leaves: tuple(leaves) })
}

impl TakeOver {
    async fn carry_out(
        &self,
        node: &NodeState,
        order: FlowOrder,
        flows: &[TrackedFlow],
    ) -> Result<Vec<Adopted>, Refusal> {
        if flows.len() > ADOPTED_MAX {
            return Err(Refusal::for_good(format!("send at most {ADOPTED_MAX} flows")));
        }
        if order != FlowOrder::Compare && !node.is_silent() {
            return Err(Refusal::for_good("the cluster is not silent, so its own flows stay"));
        }
        let mut router = TraceRouter::copy_of(&node.present_router().ok_or_else(lacks_router)?);
        let chain = node.served().default.chain;
        let tracer =
            ChainTracer { chain: chain.chain(), steering: chain.steering(), now: boot_now() };
        let mut plans = Vec::new();
        for some in flows.chunks(TRACED_AT_ONCE) {
            plans.extend(some.iter().map(|it| tracer.continuation(passage(it)?, &mut router)));
            tokio::task::yield_now().await;
        }
        let running = plans.into_iter().map(|plan| async move {
            match (order, plan) {
                (FlowOrder::Copy, Ok(plan)) => self.copy(node, tracer, plan).await,
                (FlowOrder::Remove, Ok(plan)) => self.remove(node, plan).await.map(Ok),
                (_, plan) => Ok(plan.map(drop)),
            }
        });
        try_join_all(Vec::from_iter(running)).await
    }

    async fn copy(
        &self,
        node: &NodeState,
        tracer: ChainTracer<'_>,
        plan: Continuation,
    ) -> Result<Adopted, Refusal> {
        let mut outcome = self.0.take_all(node, &plan.mapping).await?;
        if outcome.is_err() {
            // A silent cluster has only copies, and the old gateway has ended the flow of a rival.
            for step in &plan.mapping {
                for rival in entries_of(node, step).await? {
                    for step in
                        tracer.chain.adoption_of(tracer.steering, &rival.key, &rival.entry.value)
                    {
                        self.0.undo(node, &step).await?;
                    }
                }
            }
            outcome = self.0.take_all(node, &plan.mapping).await?;
        }
        let Some(entry) = plan.firewall.filter(|_| outcome.is_ok()) else { return Ok(outcome) };
        Ok(match self.0.0.commit(node, entry).await? {
            Outcome::Committed(_) => Ok(()),
            _ => Err("the table or the quota has no room".to_owned()),
        })
    }

    async fn remove(&self, node: &NodeState, plan: Continuation) -> Result<(), Refusal> {
        for step in plan.mapping.iter().rev() {
            self.0.undo(node, step).await?;
        }
        if let Some(mut entry) = plan.firewall
            && let [Write::Put { key, .. }] = entry.writes[..]
        {
            entry.writes[0] = Write::Delete(key);
            self.0.0.commit(node, entry).await?;
        }
        Ok(())
    }
}
