//! Brings the cluster's entries in step with the flows of the old gateway.
//!
//! Each round reads the whole table, and sends what has changed. It uses no events of conntrack,
//! so none can be lost.

use super::conntrack::{Conntrack, TCP, Tracked};
use super::hold::OldGateway;
use crate::cli::setup::Fallible;
use futures::{StreamExt, TryStreamExt, stream};
use nearstate_control::ClusterClient;
use nearstate_nf_node::service::adoption::{ADOPTED_MAX, Adopted};
use nearstate_nf_node::service::take_over::{FlowOrder, TakeOverQuestion, TrackedFlow};
use nearstate_placement::steering::ip_protocol::Named;
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

const QUESTIONS_AT_ONCE: usize = 4;

/// What becomes of the open flows.
#[derive(Debug, Default, Serialize)]
pub(super) struct Comparison {
    /// The number of those that go on.
    pub(super) same: usize,
    /// The others, by the reason.
    pub(super) different: BTreeMap<String, Vec<String>>,
}

pub(super) struct Copier<'a> {
    client: &'a ClusterClient,
    gateway: &'a OldGateway,
    conntrack: Conntrack,
    order: FlowOrder,
    known: HashMap<TrackedFlow, Adopted>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        client: &'a ClusterClient,
        gateway: &'a OldGateway,
        order: FlowOrder,
    ) -> Fallible<Self> {
        Ok(Self { client, gateway, conntrack: Conntrack::open()?, order, known: HashMap::new() })
    }

    /// Returns `None` for a flow that the take-over does not touch.
    fn judge(&self, Tracked { flow, is_shifted }: &Tracked) -> Option<Adopted> {
        let ends = [flow.arrives.source.ip(), flow.leaves.destination.ip()];
        let is_own =
            |end: IpAddr| end.is_loopback() || self.gateway.links.iter().any(|it| it.has(end));
        match ends.map(is_own) {
            [false, false] if flow.protocol != TCP && self.is_to_all(ends[1]) => None,
            [false, false] if *is_shifted => {
                Some(Err("Linux changes its sequence numbers".to_owned()))
            }
            [false, false] => Some(Ok(())),
            [true, true] => None,
            _ => ends.iter().any(|it| self.gateway.moved.contains(it)).then(|| {
                Err("it ends at a program of this host, at an address that moves".to_owned())
            }),
        }
    }

    fn is_to_all(&self, to: IpAddr) -> bool {
        let mut networks = self.gateway.links.iter().flat_map(|it| it.addresses());
        to.is_multicast()
            || to == IpAddr::from([255; 4])
            || networks.any(|it| it.prefix_len() < 31 && it.broadcast() == to)
    }

    async fn send(&self, order: FlowOrder, all: &[TrackedFlow]) -> Fallible<Vec<Adopted>> {
        let ask = async |some: &[TrackedFlow]| {
            self.client
                .take_over(&TakeOverQuestion::TrackedFlows { order, flows: some.to_vec() })
                .await
                .map(|it| it.outcomes)
        };
        Ok(stream::iter(all.chunks(ADOPTED_MAX))
            .map(ask)
            .buffered(QUESTIONS_AT_ONCE)
            .try_concat()
            .await?)
    }

    /// Returns the number of flows that have begun or ended since the last round.
    pub(super) async fn round(&mut self) -> Fallible<usize> {
        let mut ended = std::mem::take(&mut self.known);
        let mut new = Vec::new();
        for tracked in self.conntrack.open_flows()? {
            match ended.remove(&tracked.flow) {
                Some(outcome) => drop(self.known.insert(tracked.flow, outcome)),
                None => match self.judge(&tracked) {
                    Some(Ok(())) => new.push(tracked.flow),
                    other => self.known.extend(other.map(|it| (tracked.flow, it))),
                },
            }
        }
        // These come first, because a new flow may have their ports.
        let ended = Vec::from_iter(
            ended.into_iter().filter(|(_, outcome)| outcome.is_ok()).map(|(flow, _)| flow),
        );
        self.send(FlowOrder::Remove, &ended).await?;
        let outcomes = self.send(self.order, &new).await?;
        self.known.extend(new.iter().copied().zip(outcomes));
        Ok(ended.len() + new.len())
    }

    pub(super) fn comparison(&self) -> Comparison {
        let mut all = Comparison::default();
        for (flow, outcome) in &self.known {
            match outcome {
                Ok(()) => all.same += 1,
                Err(why) => all.different.entry(why.clone()).or_default().push(words(flow)),
            }
        }
        all.different.values_mut().for_each(|it| it.sort());
        all
    }
}

fn words(TrackedFlow { protocol, arrives, leaves }: &TrackedFlow) -> String {
    let translated =
        (arrives != leaves).then(|| format!(", here as {} {}", leaves.source, leaves.destination));
    format!(
        "{} {} {}{}",
        Named(*protocol),
        arrives.source,
        arrives.destination,
        translated.unwrap_or_default()
    )
}
